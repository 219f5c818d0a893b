//! The flags that fill in a `LogOptions`.

use clap::Args;
use starling_api::job::log_options::{LogOption, LogOptions, option};

#[derive(Args, Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogArgs {
    /// local and json-file keep rotated files on the node, which `starling logs` reads; none keeps no output
    #[arg(long, value_name = "DRIVER", value_parser = ["local", "json-file", "none"], help_heading = "Process")]
    log_driver: Option<String>,
    /// Set log rotation: max-size=8m (64k to 1g), max-file=2 (1 to 1000)
    #[arg(long, value_name = "NAME=VALUE", value_parser = option, help_heading = "Process")]
    log_opt: Vec<LogOption>,
}

impl From<LogArgs> for LogOptions {
    fn from(args: LogArgs) -> Self {
        Self { log_driver: args.log_driver, log_opt: args.log_opt }
    }
}
