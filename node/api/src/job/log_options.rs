//! `--log-driver` and `--log-opt`: Docker's flags for a task's output.

use gossip_core::resources::parse_bytes;
use gossip_core::spec::LogSpec;
use runtime::LogLimits;

use super::options::{one_of, options};

options! {
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct LogOptions {
        /// Log driver; local and json-file keep rotated files for `starling logs` on the node, and none keeps no output
        log_driver: Option<String> = one_of(&["local", "json-file", "none"]),
        /// Set log rotation: max-size=8m (64k to 1g), max-file=2 (1 to 1000)
        log_opt: Vec<LogOption> = option,
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogOption {
    MaxSize(u64),
    MaxFile(u32),
}

impl LogOptions {
    /// Whether the output is discarded, if these flags decide it.
    pub fn discards_output(&self) -> Option<bool> {
        self.log_driver.as_ref().map(|driver| driver == "none")
    }

    /// The limits after these flags are applied to the current ones.
    pub fn over(&self, current: Option<LogSpec>) -> Option<LogSpec> {
        if self.log_opt.is_empty() {
            return current;
        }
        let LogLimits { file_bytes, files } = LogLimits::default();
        let mut log = current.unwrap_or(LogSpec { file_bytes, files });
        for option in &self.log_opt {
            match *option {
                LogOption::MaxSize(bytes) => log.file_bytes = bytes,
                LogOption::MaxFile(files) => log.files = files,
            }
        }
        // Rotation needs two files; two halves keep the same total.
        Some(if log.files == 1 {
            LogSpec { file_bytes: log.file_bytes / 2, files: 2 }
        } else {
            log
        })
    }
}

pub fn option(text: &str) -> Result<LogOption, String> {
    match text.split_once('=') {
        Some(("max-size", size)) => {
            parse_bytes(size).map(LogOption::MaxSize).map_err(|e| e.to_string())
        }
        Some(("max-file", count)) => {
            count.parse().map(LogOption::MaxFile).map_err(|e| e.to_string())
        }
        _ => Err("supported options are max-size=BYTES and max-file=N".to_owned()),
    }
}
