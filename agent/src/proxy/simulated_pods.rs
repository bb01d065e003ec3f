//! HTTP stub for simulated pods. Each tenant has one, and `kubectl port-forward` to any of its pods connects there.
//!
//! kwok does not pass on the end of a stream, so the stub never learns that a client has gone. It therefore closes each
//! connection after one response, and closes idle connections when it is at its limit.

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use hanse_base::clock::{Clock, SharedClock};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};

/// Maximum number of concurrent connections per tenant. Further connections wait in the listen queue.
const MAX_CONNECTIONS: usize = 128;
/// Time for which a connection is kept even at the limit.
const MIN_LIFETIME: Duration = Duration::from_secs(1);
/// Maximum lifetime of a connection, in multiples of [`MIN_LIFETIME`].
const MAX_LIFETIMES: u32 = 300;
/// Pause after a failure to accept, such as a lack of file descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// Body of every response.
const RESPONSE_BODY: &str = "This pod is simulated: no container runs.\n";

/// Serves `listener` forever. Dropping the future closes all connections.
pub(crate) async fn serve(listener: TcpListener, clock: SharedClock) {
    let full = AtomicBool::new(false);
    let mut connections = FuturesUnordered::new();
    loop {
        let has_capacity = connections.len() < MAX_CONNECTIONS;
        full.store(!has_capacity, Ordering::Relaxed);
        let accepted = tokio::select! {
            Some(()) = connections.next() => continue,
            accepted = listener.accept(), if has_capacity => accepted,
        };
        match accepted {
            Ok((stream, _peer)) => connections.push(serve_connection(stream, &full, &*clock)),
            Err(error) => {
                tracing::warn!(%error, "failed to accept a connection to a simulated pod");
                clock.sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

async fn serve_connection(stream: TcpStream, full: &AtomicBool, clock: &dyn Clock) {
    let connection = hyper::server::conn::http1::Builder::new()
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service_fn(respond));
    let evicted = async {
        for _ in 0..MAX_LIFETIMES {
            clock.sleep(MIN_LIFETIME).await;
            if full.load(Ordering::Relaxed) {
                break;
            }
        }
    };
    tokio::select! {
        () = evicted => {}
        // Connection errors concern only the client.
        _ended = connection => {}
    }
}

async fn respond(request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
    // Closing with unread data would reset the connection, and kubectl then ends the whole port-forward.
    let mut body = request.into_body();
    while let Some(Ok(_frame)) = body.frame().await {}
    let mut response = Response::new(Full::new(Bytes::from_static(RESPONSE_BODY.as_bytes())));
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_base::clock::SystemClock;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test]
    async fn idle_connections_do_not_block_requests() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(serve(listener, SystemClock::shared()));
        let mut idle = Vec::new();
        for _ in 0..MAX_CONNECTIONS + 10 {
            idle.push(TcpStream::connect(address).await.unwrap());
        }
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
        let mut response = String::new();
        let closed = tokio::time::timeout(Duration::from_secs(60), stream.read_to_string(&mut response));
        closed.await.unwrap().unwrap();
        assert!(response.ends_with(RESPONSE_BODY), "{response}");
    }
}
