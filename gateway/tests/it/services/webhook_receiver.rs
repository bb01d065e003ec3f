//! Test receiver for audit webhooks, with fault injection.
#![allow(dead_code, reason = "not every test uses every part")]

use hanse_testkit::lease_port;
use http::header::AUTHORIZATION;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Empty};
use hyper::body::{Bytes, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rustls::ServerConfig;
use serde_json::Value;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio_rustls::TlsAcceptor;

/// Bearer token that the sink must send. It is a canary that must not appear anywhere else.
pub const TOKEN: &str = "canary-webhook-token-0123456789abcdef";

/// The events received so far, and the failures to inject.
#[derive(Default)]
pub struct State {
    /// Sequence numbers of the received events, in order of arrival.
    pub received: Vec<u64>,
    /// Number of upcoming deliveries to reject.
    pub reject: u32,
    /// Number of upcoming deliveries to accept without acknowledging them.
    pub drop_ack: u32,
    /// Descriptions of the invalid requests received.
    pub violations: Vec<String>,
}

impl State {
    /// Returns the number of events that arrived in order and without gaps, ignoring duplicates. Returns an error if an
    /// event arrived early or a request was invalid.
    pub fn in_order(&self) -> Result<u64, String> {
        let mut last = 0;
        for number in &self.received {
            match *number {
                next if next == last + 1 => last = next,
                again if again <= last => {}
                early => return Err(format!("{early} came after {last}: {:?}", self.received)),
            }
        }
        match self.violations.first() {
            Some(violations) => Err(violations.clone()),
            None => Ok(last),
        }
    }
}

pub struct Receiver {
    address: SocketAddr,
    tls: TlsAcceptor,
    state: Arc<Mutex<State>>,
    serving: Option<JoinHandle<()>>,
}

impl Receiver {
    /// Listens on a leased port of loopback, which stays free while the receiver is stopped.
    pub async fn start(tls: ServerConfig) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", lease_port()))
            .await
            .expect("failed to bind a free port");
        let mut receiver = Self {
            address: listener.local_addr().expect("failed to get the listener's address"),
            tls: TlsAcceptor::from(Arc::new(tls)),
            state: Arc::default(),
            serving: None,
        };
        receiver.serve(listener);
        receiver
    }

    pub fn url(&self) -> String {
        format!("https://{}/audit", self.address)
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stops listening and closes all connections.
    pub async fn stop(&mut self) {
        if let Some(serving) = self.serving.take() {
            serving.abort();
            assert!(serving.await.is_err(), "the server task should have been cancelled");
        }
    }

    /// Listens again on the same address.
    pub async fn restart(&mut self) {
        let listener = TcpListener::bind(self.address)
            .await
            .expect("failed to bind the same port again");
        self.serve(listener);
    }

    fn serve(&mut self, listener: TcpListener) {
        let tls = self.tls.clone();
        let state = Arc::clone(&self.state);
        self.serving = Some(tokio::spawn(async move {
            let mut connections = tokio::task::JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                connections.spawn(connection(tls.clone(), stream, Arc::clone(&state)));
                while connections.try_join_next().is_some() {}
            }
        }));
    }
}

async fn connection(tls: TlsAcceptor, stream: TcpStream, state: Arc<Mutex<State>>) {
    // A client that disconnects will retry.
    let Ok(stream) = tls.accept(stream).await else { return };
    let service = service_fn(|request| handle(request, Arc::clone(&state)));
    let served = hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service);
    let _ended = served.await.is_ok();
}

/// Handles one delivery. An error closes the connection without a response.
async fn handle(request: Request<Incoming>, state: Arc<Mutex<State>>) -> Result<Response<Empty<Bytes>>, String> {
    let (head, body) = request.into_parts();
    let body = body.collect().await.map_err(|e| e.to_string())?.to_bytes();
    let mut state = state.lock().unwrap_or_else(PoisonError::into_inner);
    if head
        .headers
        .get(AUTHORIZATION)
        .is_none_or(|sent| sent != format!("Bearer {TOKEN}").as_str())
    {
        state.violations.push(format!("without the token: {head:?}"));
    }
    if state.reject > 0 {
        state.reject -= 1;
        return respond(StatusCode::SERVICE_UNAVAILABLE);
    }
    let list: Value = serde_json::from_slice(&body).unwrap_or_default();
    if list["kind"] != "EventList" || list["apiVersion"] != "audit.k8s.io/v1" {
        state.violations.push(format!("no list: {list}"));
    }
    for event in list["items"].as_array().into_iter().flatten() {
        let number = event["annotations"]["audit.hanse.dev/sequence"].as_str();
        match number.and_then(|number| number.parse().ok()) {
            Some(number) if event["kind"] == "Event" => state.received.push(number),
            _ => state.violations.push(format!("no event: {event}")),
        }
    }
    if state.drop_ack > 0 {
        state.drop_ack -= 1;
        return Err("accepted without acknowledgement".to_owned());
    }
    respond(StatusCode::OK)
}

fn respond(code: StatusCode) -> Result<Response<Empty<Bytes>>, String> {
    let response = Response::builder().status(code).body(Empty::new());
    response.map_err(|e| e.to_string())
}
