//! `--log-driver` and `--log-opt`: Docker's flags for log rotation.

use clap::Args;
use gossip_core::resources::parse_bytes;
use gossip_core::spec::LogSpec;
use runtime::LogLimits;

#[derive(Args, Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogArgs {
    /// Both drivers keep rotated files on the node, which `starling logs` reads
    #[arg(long, value_name = "DRIVER", value_parser = ["local", "json-file"], help_heading = "Process")]
    log_driver: Option<String>,
    /// Set log rotation: max-size=8m (64k to 1g), max-file=2 (1 to 1000)
    #[arg(long, value_name = "NAME=VALUE", value_parser = option, help_heading = "Process")]
    log_opt: Vec<LogOption>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LogOption {
    MaxSize(u64),
    MaxFile(u32),
}

impl LogArgs {
    /// The limits after these flags are applied to the current ones.
    pub(crate) fn over(&self, current: Option<LogSpec>) -> Option<LogSpec> {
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

fn option(text: &str) -> Result<LogOption, String> {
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
