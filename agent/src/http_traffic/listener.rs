//! Receives the requests to a sleeping site.
//!
//! Each site has a port of its own, and that alone decides which one a request wakes: any client can choose the `Host`
//! header. Of a request, only its user agent is kept.

use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use hanse_api::fleet::intent::{MAX_MESSAGE_BYTES, printable_prefix};
use hanse_api::tenants::http_traffic::MAX_USER_AGENTS;
use hanse_base::clock::{SharedClock, timeout};
use hanse_shares::{Eviction, Holder, Pool};
use hanse_telemetry::metrics::IntCounterVec;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, RETRY_AFTER, USER_AGENT};
use http::{HeaderValue, Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::ops::Range;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, watch};

/// The ports for sites. There are more than a host can have sites. The charts' NetworkPolicy opens them.
const PORTS: Range<u16> = 16_000..19_000;
/// Maximum size of the head of a request, in bytes.
const MAX_HEAD_BYTES: usize = 64 << 10;
/// Maximum duration of a connection.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time for which a request waits to learn whether it has woken the site.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// Delay after a connection could not be accepted.
const ACCEPT_RETRY: Duration = Duration::from_secs(1);

/// Binds a free port. The search starts at one that depends on the UID of the `site`, so that after a restart, an
/// outdated EndpointSlice is unlikely to lead to another site.
pub(super) async fn bind(address: IpAddr, site: &str) -> io::Result<TcpListener> {
    let offset = site
        .bytes()
        .fold(0_usize, |hash, byte| (hash * 31 + usize::from(byte)) % PORTS.len());
    for port in PORTS.skip(offset).chain(PORTS.take(offset)) {
        match TcpListener::bind((address, port)).await {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            bound => return bound,
        }
    }
    Err(io::ErrorKind::AddrInUse.into())
}

/// What a visitor is told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// The site is awake, and its pods are not ready yet.
    Starting,
    /// The request may not wake it.
    Asleep,
    /// No server has answered.
    Unknown,
}

impl Answer {
    const fn label(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Asleep => "asleep",
            Self::Unknown => "unknown",
        }
    }

    /// Returns a page that reloads itself. Anyone can read it, so it says nothing about the site.
    fn response(self) -> Response<String> {
        let (seconds, text): (u32, &str) = match self {
            Self::Starting => (3, "This site was asleep, and is starting."),
            Self::Asleep => (60, "This site is asleep. Its owner can wake it."),
            Self::Unknown => (10, "This site is asleep, and cannot be woken at the moment."),
        };
        let mut response = Response::new(format!(
            "<!doctype html>\n<html lang=\"en\">\n<meta name=\"viewport\" content=\"width=device-width\">\n\
             <meta http-equiv=\"refresh\" content=\"{seconds}\">\n<title>Please wait</title>\n\
             <p>{text} This page reloads every {seconds} seconds.</p>\n</html>\n"
        ));
        *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;

        let headers = response.headers_mut();
        headers.insert(RETRY_AFTER, HeaderValue::from(seconds));
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
        response
    }
}

/// The requests to one site. They share one call to a server, so their number does not affect the servers.
pub(super) struct Visitors {
    clock: SharedClock,
    /// The connections of all sites, and this site's place among their holders.
    connections: Pool,
    holder: Holder,
    requests: IntCounterVec,
    /// User agents of the requests that wait for an answer.
    waiting: Mutex<BTreeSet<String>>,
    arrived: Notify,
    answer: watch::Sender<Answer>,
}

impl Visitors {
    pub(super) fn new(clock: SharedClock, connections: Pool, holder: Holder, requests: IntCounterVec) -> Self {
        Self {
            clock,
            connections,
            holder,
            requests,
            waiting: Mutex::default(),
            arrived: Notify::new(),
            answer: watch::Sender::new(Answer::Unknown),
        }
    }

    /// Waits for requests, and returns their user agents. The caller then calls [`Self::answer`].
    pub(super) async fn next(&self) -> BTreeSet<String> {
        loop {
            self.arrived.notified().await;
            let user_agents = std::mem::take(&mut *self.waiting.lock());
            if !user_agents.is_empty() {
                return user_agents;
            }
        }
    }

    /// Responds to the requests that wait.
    pub(super) fn answer(&self, answer: Answer) {
        self.answer.send_replace(answer);
    }

    /// Serves the connections of `listener`.
    pub(super) async fn serve(&self, listener: &TcpListener) -> Infallible {
        let mut connections = FuturesUnordered::new();
        loop {
            // Evicted connections end before further ones are accepted.
            tokio::select! {
                biased;
                Some(()) = connections.next() => {}
                accepted = listener.accept() => match accepted {
                    Ok((stream, _peer)) => {
                        connections.push(self.serve_connection(stream));
                        // The other sites share this task, so they get a turn after each connection.
                        tokio::task::yield_now().await;
                    }
                    Err(error) => {
                        tracing::warn!(%error, "failed to accept a connection to a sleeping site");
                        self.clock.sleep(ACCEPT_RETRY).await;
                    }
                },
            }
        }
    }

    async fn serve_connection(&self, stream: TcpStream) {
        let eviction = Eviction::default();
        let _share = self.connections.displace(&self.holder, 1, &eviction);

        let service = service_fn(move |request: Request<Incoming>| {
            let user_agent = request.headers().get(USER_AGENT).and_then(|value| value.to_str().ok());
            self.respond(printable_prefix(user_agent.unwrap_or_default(), MAX_MESSAGE_BYTES))
        });
        let connection: BoxFuture<'_, hyper::Result<()>> = Box::pin(
            http1::Builder::new()
                .keep_alive(false)
                .max_buf_size(MAX_HEAD_BYTES)
                .serve_connection(TokioIo::new(stream), service),
        );
        let served = eviction.run(timeout(&*self.clock, CONNECTION_TIMEOUT, connection));

        // A proxy that speaks TLS or HTTP/2 to the Service gets no page, but it has a visitor all the same.
        if matches!(served.await, Ok(Ok(Err(error))) if error.is_parse()) {
            self.announce(String::new());
        }
    }

    fn respond(&self, user_agent: String) -> BoxFuture<'_, Result<Response<String>, Infallible>> {
        let mut answers = self.answer.subscribe();
        self.announce(user_agent);

        Box::pin(async move {
            let answer = match timeout(&*self.clock, ANSWER_TIMEOUT, answers.changed()).await {
                Ok(_changed) => *self.answer.borrow(),
                Err(_elapsed) => Answer::Unknown,
            };
            self.requests.with_label_values(&[answer.label()]).inc();
            Ok(answer.response())
        })
    }

    fn announce(&self, user_agent: String) {
        let mut waiting = self.waiting.lock();
        if waiting.len() < MAX_USER_AGENTS {
            waiting.insert(user_agent);
        }
        self.arrived.notify_one();
    }
}
