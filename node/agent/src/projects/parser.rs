//! Parses users' files on a thread of their own, one file at a time.
//!
//! A large file takes long. On the runtime's workers, a few of them would delay the heartbeats
//! until other nodes consider this one dead.

use std::sync::Arc;

use tokio::sync::Mutex;

use crate::error::{Gone, ServiceError};

#[derive(Clone, Debug, Default)]
pub(super) struct Parser(Arc<Mutex<()>>);

impl Parser {
    pub(super) async fn run<T: Send + 'static>(
        &self,
        parse: impl FnOnce() -> Result<T, ServiceError> + Send + 'static,
    ) -> Result<T, ServiceError> {
        // The thread holds the lock, because it goes on if the client leaves.
        let lock = Arc::clone(&self.0).lock_owned().await;
        let thread = tokio::task::spawn_blocking(move || {
            let _lock = lock;
            parse()
        });
        match thread.await.map_err(tokio::task::JoinError::try_into_panic) {
            Ok(result) => result,
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            Err(Err(_cancelled)) => Err(Gone.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "current_thread")]
    async fn the_runtime_goes_on_during_a_parse() {
        let (parser, (heartbeat, heard)) = (Parser::default(), std::sync::mpsc::channel());
        let parse = parser.run(move || Ok(heard.recv_timeout(std::time::Duration::from_secs(60))));
        let beat = async {
            tokio::task::yield_now().await;
            heartbeat.send(())
        };
        assert!(matches!(tokio::join!(parse, beat), (Ok(Ok(())), Ok(()))));
    }
}
