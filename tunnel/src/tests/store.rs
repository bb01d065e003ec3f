//! Tests of store calls and their failover.

use super::relay::Relay;
use super::*;
use crate::interface::Uplink;
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Instant;

const READ: &str = "KV/Range";
const WRITE: &str = "KV/Txn";
const WATCH: &str = "Watch/Watch";

async fn call_store(agent: &AgentHandle, method: &str) -> Result<String, TunnelError> {
    let response = agent.dialer.store_call(store_call(method), full_body("q")).await?;
    let server = response.headers()["server"].to_str().unwrap().to_owned();
    assert_eq!(response.headers()["tenant"], "t1");
    assert_eq!(response.into_body().collect().await?.to_bytes(), "q");
    Ok(server)
}

/// Returns a handler that behaves like a watch: it echoes each message until the request ends.
fn streaming(name: &'static str) -> StoreHandler {
    Box::new(move |_, body| {
        Box::pin(async move {
            let mut trailers = HeaderMap::new();
            trailers.insert("grpc-status", "0".parse().unwrap());
            Response::builder()
                .header("server", name)
                .body(body.with_trailers(async { Some(Ok(trailers)) }).boxed_unsync())
                .unwrap()
        })
    })
}

async fn streams_run_both_ways_and_end_with_trailers(transport: Transport) {
    let fixture = Fixture::over(transport);
    let server = fixture.server_at("s1", any_port(), streaming("s1"));
    let agent = fixture.agent("eu", &[("s1", server.address)], echo());
    agent.connected(2).await;
    let (feed, fed) = mpsc::channel(1);
    let fed = futures::stream::unfold(fed, |mut fed| async move { Some((fed.recv().await?, fed)) });
    let body = StreamBody::new(fed).boxed_unsync();
    feed.send(Ok(Frame::data(Bytes::from_static(b"first")))).await.unwrap();
    let call = agent.dialer.store_call(store_call(WATCH), body);
    let mut response = soon("head", call).await.unwrap().into_body();
    let first = soon("first", response.frame()).await.unwrap().unwrap();
    assert_eq!(first.into_data().unwrap(), "first");
    for n in 0..20 {
        let message = Bytes::from(format!("event {n}"));
        feed.send(Ok(Frame::data(message.clone()))).await.unwrap();
        assert_eq!(
            soon("event", response.frame())
                .await
                .unwrap()
                .unwrap()
                .into_data()
                .unwrap(),
            message
        );
    }
    drop(feed);
    let last = soon("trailers", response.frame()).await.unwrap().unwrap();
    assert_eq!(last.into_trailers().unwrap()["grpc-status"], "0");
    assert!(response.frame().await.is_none());
}

async fn open_watch(agent: &AgentHandle) -> Result<Response<Body>, TunnelError> {
    let first = futures::stream::iter([Ok(Frame::data(Bytes::from_static(b"w")))]);
    let body = StreamBody::new(futures::StreamExt::chain(first, futures::stream::pending())).boxed_unsync();
    let mut response = soon("head", agent.dialer.store_call(store_call(WATCH), body)).await?;
    soon("first", response.body_mut().frame()).await.unwrap()?;
    Ok(response)
}

#[tokio::test]
async fn large_agent_leaves_a_reserve_on_each_server_and_moves_to_the_next() {
    let mut fixture = Fixture::over(Transport::Quic);
    fixture.settings.exchanges_max = 40;
    let servers = ["s1", "s2"].map(|name| fixture.server_at(name, any_port(), streaming(name)));
    let addresses = [("s1", servers[0].address), ("s2", servers[1].address)];
    let agents = ["eu", "us"].map(|name| fixture.agent(name, &addresses, echo()));
    let mut watches = Vec::new();
    // Each gets three quarters of what is left.
    for (agent, total) in agents.iter().zip([60, 76]) {
        agent.connected(4).await;
        for _ in 0..70 {
            watches.extend(open_watch(agent).await.ok());
        }
        assert_eq!(watches.len(), total);
    }
}

async fn many_watches_can_be_open_concurrently(transport: Transport) {
    let mut fixture = Fixture::over(transport);
    fixture.settings.store_streams = 16;
    let server = fixture.server_at("s1", any_port(), streaming("s1"));
    let agent = fixture.agent("eu", &[("s1", server.address)], echo());
    agent.connected(2).await;
    // The default capacity of an agent, and the watches of one API server.
    let mut watches = Vec::new();
    for _ in 0..250 {
        let tenant = futures::future::try_join_all((0..60).map(|_| open_watch(&agent)));
        watches.push(tenant.await.unwrap());
    }
    let one_more = soon("head", agent.dialer.store_call(store_call(READ), full_body("x")))
        .await
        .unwrap();
    assert_eq!(
        soon("body", one_more.into_body().collect()).await.unwrap().to_bytes(),
        "x"
    );
}

#[tokio::test]
async fn stream_goes_to_the_server_that_it_names_if_that_is_connected() {
    let world = three_servers(Fixture::over(Transport::Quic)).await;
    for name in ["s3", "s2", "s1", "absent"] {
        let mut head = store_call(WATCH);
        head.headers
            .insert(crate::StoreHead::SERVER_HEADER, name.parse().unwrap());
        eventually("the server to respond", async || {
            let response = world.agent.dialer.store_call(head.clone(), full_body("q")).await;
            response.is_ok_and(|response| name == "absent" || response.headers()["server"] == name)
        })
        .await
        .unwrap();
    }
}

struct ThreeServers {
    _world: Fixture,
    servers: Vec<ServerHandle>,
    relays: Vec<Relay>,
    agent: AgentHandle,
}

async fn three_servers(fixture: Fixture) -> ThreeServers {
    let transport = fixture.transport;
    let names = ["s1", "s2", "s3"];
    let servers: Vec<ServerHandle> = names.iter().map(|name| fixture.server(name)).collect();
    let mut relays = Vec::new();
    for server in &servers {
        relays.push(Relay::over(transport, server.address).await);
    }
    let addresses: Vec<_> = names
        .into_iter()
        .zip(relays.iter().map(|relay| relay.address))
        .collect();
    let agent = fixture.agent("eu", &addresses, echo());
    agent.connected(6).await;
    ThreeServers {
        _world: fixture,
        servers,
        relays,
        agent,
    }
}

async fn calls_fail_over_when_a_server_is_unresponsive(transport: Transport) {
    let three = three_servers(Fixture::detecting_silence(transport)).await;
    let prefers_s1 = async || call_store(&three.agent, READ).await.unwrap() == "s1";
    eventually("a read from s1", prefers_s1).await.unwrap();
    let watch_body = StreamBody::new(futures::stream::pending::<Result<Frame<Bytes>, TunnelError>>()).boxed_unsync();
    let hanging = StoreHead {
        path: "/etcdserverpb.Watch/Watch".into(),
        ..store_call(WATCH)
    };
    let dialer = three.agent.dialer.clone();
    let watch = tokio::spawn(async move { dialer.store_call(hanging, watch_body).await.map(|_| ()) });
    three.relays[0].cut();
    let began = Instant::now();
    let (read, write) = tokio::join!(
        async { (soon("read", call_store(&three.agent, READ)).await, began.elapsed()) },
        async { (soon("write", call_store(&three.agent, WRITE)).await, began.elapsed()) },
    );
    // The read was retried on another server. The outcome of the write is unknown.
    assert_ne!(read.0.unwrap(), "s1");
    let error = write.0.unwrap_err();
    assert!(!error.certainly_not_delivered() && error.retryable(), "{error}");
    assert_eq!(error.grpc_status().0, 14);
    let lost = soon("watch", watch).await.unwrap().unwrap_err();
    assert!(lost.retryable(), "{lost}");
    // New calls go to a live server at once.
    let began_again = Instant::now();
    assert_ne!(soon("write", call_store(&three.agent, WRITE)).await.unwrap(), "s1");
    let again = began_again.elapsed();
    let read = read.1;
    let write = write.1;
    println!("server silent: read answered after {read:?}, write failed after {write:?}, next write took {again:?}");
    // The server recovers and is preferred again.
    three.relays[0].redirect_to(three.servers[0].address);
    three.agent.connected(6).await;
    eventually("a read from s1", prefers_s1).await.unwrap();
}

async fn draining_server_loses_no_call(transport: Transport) {
    let three = three_servers(Fixture::over(transport)).await;
    let (served_in, mut served) = mpsc::channel(4096);
    let dialer = three.agent.dialer.clone();
    let calling = tokio::spawn(async move {
        // Ends when the receiver is dropped.
        loop {
            let response = dialer.store_call(store_call(WRITE), full_body("q")).await.unwrap();
            let server = response.headers()["server"].to_str().unwrap().to_owned();
            assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), "q");
            if served_in.send(server).await.is_err() {
                return;
            }
        }
    });
    for _ in 0..50 {
        assert_eq!(soon("call", served.recv()).await.unwrap(), "s1");
    }
    three.servers[0].supervisor.shut_down(TIMEOUT).await;
    three.agent.connected(4).await;
    soon("another server", async {
        while served.recv().await.unwrap() == "s1" {}
    })
    .await;
    for _ in 0..50 {
        assert_ne!(soon("call", served.recv()).await.unwrap(), "s1");
    }
    drop(served);
    soon("caller", calling).await.unwrap();
}

async fn server_whose_store_is_unavailable_is_avoided(transport: Transport) {
    let fixture = Fixture::over(transport);
    let cut_off: StoreHandler = Box::new(|_, _| {
        let response = Response::builder()
            .header("server", "s1")
            .header("tenant", "t1")
            .header("grpc-status", "14");
        Box::pin(async move { response.body(full_body("q")).unwrap() })
    });
    let one = fixture.server_at("s1", any_port(), cut_off);
    let lonely = fixture.agent("us", &[("s1", one.address)], echo());
    lonely.connected(2).await;
    // With no other server to try, the UNAVAILABLE response is returned.
    assert_eq!(soon("read", call_store(&lonely, READ)).await.unwrap(), "s1");
    let two = fixture.server("s2");
    let agent = fixture.agent("eu", &[("s1", one.address), ("s2", two.address)], echo());
    agent.connected(4).await;
    // A write is not retried, because the store may have applied it. Later calls avoid the server for a while.
    assert_eq!(soon("write", call_store(&agent, WRITE)).await.unwrap(), "s1");
    assert_eq!(soon("write", call_store(&agent, WRITE)).await.unwrap(), "s2");
    let agent = fixture.agent("ap", &[("s1", one.address), ("s2", two.address)], echo());
    agent.connected(4).await;
    assert_eq!(soon("read", call_store(&agent, READ)).await.unwrap(), "s2");
}

async fn rejected_call_is_retried_on_the_next_server(transport: Transport) {
    let fixture = Fixture::over(transport);
    let behind: StoreHandler = Box::new(|_, _| {
        let error = TunnelError::NotDialed {
            peer: "s1".into(),
            reason: "behind".into(),
        };
        Box::pin(async move { crate::interface::refuse(error) })
    });
    let one = fixture.server_at("s1", any_port(), behind);
    let two = fixture.server("s2");
    let agent = fixture.agent("eu", &[("s1", one.address), ("s2", two.address)], echo());
    agent.connected(4).await;
    for method in [READ, WRITE] {
        assert_eq!(soon("call", call_store(&agent, method)).await.unwrap(), "s2");
    }
}

async fn without_any_server_a_call_fails_as_undelivered(transport: Transport) {
    let mut fixture = Fixture::over(transport);
    fixture.settings.connect_timeout = Duration::from_millis(100);
    let unused_socket = std::net::UdpSocket::bind(any_port()).unwrap();
    let agent = fixture.agent("eu", &[("s1", unused_socket.local_addr().unwrap())], echo());
    for method in [READ, WRITE, WATCH] {
        let error = soon("failure", call_store(&agent, method)).await.unwrap_err();
        assert!(error.certainly_not_delivered(), "{error}");
        assert_eq!(error.grpc_status(), (14, "there is no connection available"));
    }
}

/// Returns a handler that rejects calls with `needs_leader` while `no_leader` is set. `waiting_calls` counts the calls
/// without that flag.
fn leaderless(name: &'static str, no_leader: &Arc<AtomicBool>, waiting_calls: &Arc<AtomicUsize>) -> StoreHandler {
    let no_leader = Arc::clone(no_leader);
    let waiting_calls = Arc::clone(waiting_calls);
    let echo = echo_store(name);
    Box::new(move |head, body| {
        if no_leader.load(Ordering::SeqCst) && head.needs_leader {
            let error = TunnelError::NoLeader { peer: name.into() };
            return Box::pin(async move { crate::interface::refuse(error) });
        }
        waiting_calls.fetch_add(usize::from(!head.needs_leader), Ordering::SeqCst);
        echo(head, body)
    })
}

async fn leaderless_server_is_avoided_unless_all_are_leaderless(transport: Transport) {
    let fixture = Fixture::over(transport);
    let one_leaderless = Arc::new(AtomicBool::new(true));
    let two_leaderless = Arc::new(AtomicBool::new(false));
    let waiting_calls = Arc::new(AtomicUsize::new(0));
    let one = fixture.server_at("s1", any_port(), leaderless("s1", &one_leaderless, &waiting_calls));
    let two = fixture.server_at("s2", any_port(), leaderless("s2", &two_leaderless, &waiting_calls));
    let agent = fixture.agent("eu", &[("s1", one.address), ("s2", two.address)], echo());
    agent.connected(4).await;
    for method in [WRITE, READ, WRITE] {
        assert_eq!(soon("call", call_store(&agent, method)).await.unwrap(), "s2");
    }
    assert_eq!(waiting_calls.load(Ordering::SeqCst), 0);
    // Now neither knows of a leader. The call waits at the one that had a leader last, because the other may be
    // partitioned.
    two_leaderless.store(true, Ordering::SeqCst);
    for method in [WRITE, READ] {
        assert_eq!(soon("patient call", call_store(&agent, method)).await.unwrap(), "s2");
    }
    assert_eq!(waiting_calls.load(Ordering::SeqCst), 2);
}

async fn each_store_group_has_its_own_choice_of_server(transport: Transport) {
    let fixture = Fixture::over(transport);
    // The ID of a tenant is also the header of its group. Group 2 is down on s1. A first call learns the group.
    let [one, two] = ["s1", "s2"].map(|name| {
        let handler: StoreHandler = Box::new(move |head, _| {
            let is_down = name == "s1" && head.tenant == "2";
            let response = Response::builder()
                .header("server", name)
                .header("grpc-status", if is_down { "14" } else { "0" })
                .header(StoreHead::GROUP_HEADER, head.tenant.replace('-', " "));
            Box::pin(async { response.body(full_body("")).unwrap() })
        });
        fixture.server_at(name, any_port(), handler)
    });
    let agent = fixture.agent("eu", &[("s1", one.address), ("s2", two.address)], echo());
    agent.connected(4).await;
    for (tenant, server) in [
        ("1", "s1"),
        ("3-s2", "s1"),
        ("3-s2", "s2"),
        ("2", "s1"),
        ("2", "s1"),
        ("2", "s2"),
        ("1", "s1"),
    ] {
        let mut head = store_call(WRITE);
        head.tenant = tenant.into();
        let response = soon("call", agent.dialer.store_call(head, full_body("q"))).await;
        assert_eq!(response.unwrap().headers()["server"], server, "{tenant}");
    }
}

/// Servers detect their leader's death long before an agent considers its connection suspect.
async fn during_an_election_no_call_goes_to_the_dead_leader(transport: Transport) {
    for elected in [true, false] {
        let mut fixture = Fixture::detecting_silence(transport);
        if elected {
            // The calls must succeed because a new leader was elected, not because the old one timed out.
            fixture.settings.suspect_after = Duration::from_secs(600);
            fixture.settings.hedge_after = Duration::from_secs(600);
        }
        let refusals = if elected { 8 } else { usize::MAX };
        let electing = |name: &'static str| {
            let probes = AtomicUsize::new(0);
            let echo = echo_store(name);
            let handler: StoreHandler = Box::new(move |head, body| {
                if head.needs_leader && probes.fetch_add(1, Ordering::SeqCst) < refusals {
                    return Box::pin(
                        async move { crate::interface::refuse(TunnelError::NoLeader { peer: name.into() }) },
                    );
                }
                echo(head, body)
            });
            fixture.server_at(name, any_port(), handler)
        };
        let one = electing("s1");
        let two = electing("s2");
        let leader = fixture.server("s3");
        let relay = Relay::over(transport, leader.address).await;
        let servers = [("s1", one.address), ("s2", two.address), ("s3", relay.address)];
        let agent = fixture.agent("eu", &servers, echo());
        agent.connected(6).await;
        relay.cut();
        for methods in [[WRITE, READ], [WRITE, WATCH]] {
            let calls = futures::future::try_join_all(methods.map(|method| call_store(&agent, method)));
            let responses = soon("calls", calls).await;
            assert!(responses.is_ok(), "elected: {elected}, {methods:?}: {responses:?}");
        }
    }
}

over_both_transports! {
    streams_run_both_ways_and_end_with_trailers,
    many_watches_can_be_open_concurrently,
    calls_fail_over_when_a_server_is_unresponsive,
    draining_server_loses_no_call,
    server_whose_store_is_unavailable_is_avoided,
    rejected_call_is_retried_on_the_next_server,
    without_any_server_a_call_fails_as_undelivered,
    leaderless_server_is_avoided_unless_all_are_leaderless,
    each_store_group_has_its_own_choice_of_server,
    during_an_election_no_call_goes_to_the_dead_leader,
}
