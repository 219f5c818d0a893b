//! The daemon's log.

use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

pub(super) fn init(path: std::path::PathBuf) {
    let queue = runtime::QueuedLog::start(path);
    let log = tracing_subscriber::fmt::layer().with_ansi(false).with_writer(move || queue.clone());
    let filter = Targets::new().with_target("mirror", tracing::Level::INFO);
    tracing_subscriber::registry().with(log).with(filter).init();
}
