//! Tests of relaying between hubs.

use super::*;
use crate::hub::{BlockedAgents, PeerRelay};
use crate::interface::refuse;
use futures::StreamExt;
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// Lets `from` relay through `to`, until the task is aborted.
pub(super) fn link(fixture: &Fixture, from: (&str, &ServerHandle), to: (&str, &ServerHandle)) -> JoinHandle<()> {
    let [near, far] = [from, to].map(|(name, server)| PeerRelay {
        hub: server.hub.clone(),
        credentials: fixture.pki.server(name).unwrap(),
    });
    let from = from.0.to_owned();
    let to = to.0.to_owned();
    let [first, second] = [(); 2].map(|()| tokio::io::duplex(1 << 20));
    tokio::spawn(async move {
        let ended = tokio::try_join!(
            near.follow(&to, [TunnelIo::new(first.0), TunnelIo::new(second.0)]),
            far.serve(&from, TunnelIo::new(first.1)),
            far.serve(&from, TunnelIo::new(second.1)),
        );
        panic!("the relay ended: {ended:?}");
    })
}

/// The agent `eu`, which is connected only to `far`, and the server `near`, which relays to it.
struct Setup {
    fixture: Fixture,
    near: ServerHandle,
    far: ServerHandle,
    link: JoinHandle<()>,
    _agent: AgentHandle,
}

impl Setup {
    async fn new(handler: Handler) -> Self {
        let fixture = Fixture::new();
        let near = fixture.server("near");
        let far = fixture.server("far");
        let link = link(&fixture, ("near", &near), ("far", &far));
        let _agent = fixture.agent("eu", &[("far", far.address)], handler);
        eventually("announcement", async || near.hub.reachable().contains("eu"))
            .await
            .unwrap();
        Self {
            fixture,
            near,
            far,
            link,
            _agent,
        }
    }

    async fn get(&self, path: &str) -> Result<Response<Body>, TunnelError> {
        soon("response", self.near.hub.request("eu", request(path), empty_body())).await
    }

    async fn assert_unreachable(&self) {
        assert!(self.near.hub.reachable().is_empty() && self.near.hub.is_silent("eu"));
        assert!(matches!(self.get("/").await, Err(TunnelError::NotConnected { .. })));
    }
}

/// Responds with one chunk of a body that never ends. `dropped` is cancelled when that body is dropped.
fn watch(dropped: CancellationToken) -> Handler {
    Box::new(move |_, _| {
        let guard = dropped.clone().drop_guard();
        let chunks = futures::stream::iter([Bytes::from_static(b"event")]).chain(futures::stream::pending());
        let frames = chunks.map(move |chunk| {
            let _guard = &guard;
            Ok::<_, TunnelError>(Frame::data(chunk))
        });
        Box::pin(std::future::ready(Response::new(
            StreamBody::new(frames).boxed_unsync(),
        )))
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bodies_upgrades_and_liveness_are_relayed() {
    let setup = Setup::new(echo()).await;
    let hub = &setup.near.hub;
    assert!(hub.sessions().is_empty() && hub.has_relay("eu"));
    let before = hub.activity();
    eventually("activity", async || hub.activity() != before).await.unwrap();
    eventually("a keep-alive", async || !hub.is_silent("eu")).await.unwrap();
    let Ok(UpgradeOutcome::Switched { mut io, .. }) = soon("101", hub.upgrade("eu", request("/switch"))).await else {
        panic!("the protocol was not switched");
    };
    let mut echoed = String::new();
    io.write_all(b"ping").await.unwrap();
    io.shutdown().await.unwrap();
    soon("echo", io.read_to_string(&mut echoed)).await.unwrap();
    assert_eq!(echoed, "ping");
    let rejected = soon("403", hub.upgrade("eu", request("/other"))).await;
    assert!(matches!(rejected, Ok(UpgradeOutcome::NotSwitched(response)) if response.status() == 403));
    // This exceeds the window of a stream.
    let large = Bytes::from(vec![7; 5 << 20]);
    let response = soon("response", hub.request("eu", request("/"), full_body(large.clone()))).await;
    assert!(soon("body", response.unwrap().collect()).await.unwrap().to_bytes() == large);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn errors_keep_their_delivery_status() {
    let setup = Setup::new(Box::new(|head, _| {
        let peer = "upstream".to_owned();
        let error = match head.path_and_query.as_str() {
            "/busy" => TunnelError::Busy { peer },
            _ => TunnelError::UpstreamReset { peer },
        };
        Box::pin(std::future::ready(refuse(error)))
    }))
    .await;
    assert!(setup.get("/busy").await.unwrap_err().certainly_not_delivered());
    assert!(!setup.get("/reset").await.unwrap_err().certainly_not_delivered());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_ends_with_its_client_its_relay_or_the_revocation_of_its_agent() {
    for cause in ["client", "relay", "revocation"] {
        let dropped = CancellationToken::new();
        let setup = Setup::new(watch(dropped.clone())).await;
        let mut body = setup.get("/").await.unwrap().into_body();
        assert!(soon("event", body.frame()).await.unwrap().is_ok());
        match cause {
            "client" => body = empty_body(),
            "relay" => setup.link.abort(),
            _ => setup.far.hub.set_agent_keys([("eu".into(), String::new())].into()),
        }
        soon(cause, dropped.cancelled()).await;
        if cause != "client" {
            assert!(soon(cause, body.collect()).await.is_err());
            eventually(cause, async || setup.near.hub.reachable().is_empty())
                .await
                .unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drill_and_revocation_apply_before_the_other_server_knows_of_them() {
    let setup = Setup::new(echo()).await;
    let hub = &setup.near.hub;
    for blocked in [BlockedAgents::All, BlockedAgents::Clusters(["eu".into()].into())] {
        hub.block_agents(blocked);
        setup.assert_unreachable().await;
    }
    hub.block_agents(BlockedAgents::None);
    setup.get("/").await.unwrap();
    hub.set_agent_keys([("eu".into(), "another".into())].into());
    setup.assert_unreachable().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_is_not_reached_over_two_hops() {
    let setup = Setup::new(echo()).await;
    let third = setup.fixture.server("third");
    let _link = link(&setup.fixture, ("third", &third), ("near", &setup.near));
    let _us = setup.fixture.agent("us", &[("near", setup.near.address)], echo());
    eventually("announcement", async || third.hub.reachable().contains("us"))
        .await
        .unwrap();
    let outcome = third.hub.request("eu", request("/"), empty_body()).await;
    assert!(matches!(outcome, Err(TunnelError::NotConnected { .. })));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_waits_for_the_agent_of_a_draining_server() {
    let setup = Setup::new(echo()).await;
    let moved = async {
        eventually("drain notice", async || !setup.near.hub.has_relay("eu"))
            .await
            .unwrap();
        let mut waiting = Box::pin(setup.get("/"));
        assert!(futures::FutureExt::now_or_never(&mut waiting).is_none());
        let _agent = setup.fixture.agent("eu", &[("near", setup.near.address)], echo());
        setup.near.wait_for_agents(&["eu"]).await;
        waiting.await.unwrap();
    };
    tokio::join!(setup.far.hub.drain(), moved);
}
