//! An HTTP server or proxy on loopback, for tests of the agent's own requests.

use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

/// A URL, and a future that answers one request with 429 and `Retry-After: 120`. The future
/// returns the request's head. The request must have no body.
pub(crate) async fn busy() -> (String, impl Future<Output = String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    let serve = async move {
        let mut stream = BufReader::new(listener.accept().await.expect("a client").0);
        let mut head = String::new();
        while stream.read_line(&mut head).await.expect("a line") > "\r\n".len() {}
        let response = b"HTTP/1.1 429 Busy\r\nRetry-After: 120\r\nContent-Length: 0\r\n\r\n";
        stream.write_all(response).await.expect("sent");
        head
    };
    let within = std::time::Duration::from_secs(60);
    (url, async move { tokio::time::timeout(within, serve).await.expect("a request") })
}
