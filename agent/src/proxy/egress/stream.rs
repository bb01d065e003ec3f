//! Reading the start of a connection, rejecting it, and relaying it.

use hanse_base::clock::{Clock, timeout};
use serde_json::json;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// Time that one side has to finish after the other has closed. Without it, a server that never closes would hold one
/// of the tenant's connections forever.
const LINGER: Duration = Duration::from_secs(5);

/// Reads the head of an HTTP/1.1 request, including the empty line. Fails if it is longer than `limit` bytes.
pub(super) async fn read_head(stream: &mut (impl AsyncBufRead + Unpin), limit: u64) -> io::Result<Vec<u8>> {
    let mut stream = stream.take(limit);
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        if stream.read_until(b'\n', &mut head).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(head)
}

/// Returns the method and the request target of `head`.
pub(super) fn request_line(head: &[u8]) -> Option<(&str, &str)> {
    let line = std::str::from_utf8(head.split(|byte| *byte == b'\r').next()?).ok()?;
    line.strip_suffix(" HTTP/1.1")?.split_once(' ')
}

/// Sends a Kubernetes `Status`. `message` is also the reason phrase, because that is all that kube-apiserver reports of
/// a failed CONNECT.
pub(super) async fn reject(stream: &mut (impl AsyncWrite + Unpin), status: u16, message: &str) -> io::Result<()> {
    let body = json!({ "apiVersion": "v1", "kind": "Status", "status": "Failure", "code": status, "message": message });
    let body = body.to_string();
    let response = format!(
        "HTTP/1.1 {status} {message}\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\
         Connection: close\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(response.as_bytes()).await?;
    stream.shutdown().await
}

/// Copies in both directions until one side has closed, and the other has closed too or [`LINGER`] has passed.
pub(super) async fn relay(client: impl AsyncRead + AsyncWrite, server: impl AsyncRead + AsyncWrite, clock: &dyn Clock) {
    let (client_read, client_write) = tokio::io::split(client);
    let (server_read, server_write) = tokio::io::split(server);
    let send = std::pin::pin!(forward(client_read, server_write, clock));
    let receive = std::pin::pin!(forward(server_read, client_write, clock));
    let _finished = match futures::future::select(send, receive).await {
        futures::future::Either::Left(((), receive)) => timeout(clock, LINGER, receive).await.is_ok(),
        futures::future::Either::Right(((), send)) => timeout(clock, LINGER, send).await.is_ok(),
    };
}

async fn forward(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin, clock: &dyn Clock) {
    // An error ends this direction as the end of the stream does, and the peers report it.
    let _copied = tokio::io::copy(&mut from, &mut to).await.is_ok();
    let _closed = timeout(clock, LINGER, to.shutdown()).await.is_ok();
}
