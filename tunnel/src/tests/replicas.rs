//! Tests of an agent with several replicas.

use super::relay::Relay;
use super::*;
use crate::error_code::Code;
use crate::frame::Kind;
use crate::identity::Protocol;
use crate::interface::Uplink;
use crate::wire::{self, Hello};
use futures::FutureExt;
use http_body_util::{BodyExt, StreamBody};

/// Starts a replica that responds with its name in a header, and echoes the body as it arrives.
fn start(fixture: &Fixture, name: &str, server: (&str, SocketAddr)) -> AgentHandle {
    let own = name.to_owned();
    let handler: Handler = Box::new(move |_, body| {
        Box::pin(std::future::ready(
            Response::builder().header("replica", &own).body(body).unwrap(),
        ))
    });
    fixture.replica_of(
        name,
        fixture.pki.agent("eu").unwrap(),
        fixture.servers(&[server]),
        handler,
    )
}

fn serving(fixture: &Fixture, name: &str, server: (&str, SocketAddr)) -> AgentHandle {
    let replica = start(fixture, name, server);
    replica.dialer.set_serving();
    replica
}

fn tenant() -> Target {
    Target::Tenant { id: "t1".into() }
}

/// Sends four requests, which must succeed, and returns the sorted names of the replicas that responded.
async fn responders(hub: &Hub, target: Target) -> String {
    let head = RequestHead { target, ..request("/") };
    let mut names = Vec::new();
    for _ in 0..4 {
        let response = soon("response", hub.request("eu", head.clone(), empty_body()))
            .await
            .unwrap();
        names.push(response.headers()["replica"].to_str().unwrap().to_owned());
    }
    names.sort();
    names.concat()
}

async fn wait_for_responders(hub: &Hub, target: Target, want: &'static str) {
    let matches = async || hub.reachable().contains("eu") && responders(hub, target.clone()).await == want;
    eventually(want, matches).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn serving_replicas_share_requests_and_all_get_intents_and_revocations() {
    let fixture = Fixture::new();
    let server = fixture.server("s1");
    let mut replicas = ["a", "b", "c"].map(|name| start(&fixture, name, ("s1", server.address)));
    server.wait_for_agents(&["eu"; 3]).await;
    replicas[0].dialer.set_serving();
    replicas[1].dialer.set_serving();
    replicas[1].dialer.set_term(1);
    wait_for_responders(&server.hub, tenant(), "aabb").await;
    wait_for_responders(&server.hub, Target::GpuSamples, "bbbb").await;
    assert!(server.hub.send_intent("eu", "intent".into()));
    for replica in &mut replicas {
        assert_eq!(soon("intent", replica.intents.recv()).await.unwrap().1, "intent");
    }
    server.hub.set_agent_keys([("eu".into(), String::new())].into());
    for replica in &replicas {
        soon("revocation", replica.dialer.revoked().wait_for(|revoked| *revoked))
            .await
            .unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_highest_term_reports() {
    let mut fixture = Fixture::new();
    let server = fixture.server("s1");
    let [old, new, follower] = ["a", "b", "c"].map(|name| serving(&fixture, name, ("s1", server.address)));
    follower.connected(2).await;
    follower.dialer.report("follower".into());
    old.dialer.set_term(1);
    old.dialer.report("first".into());
    assert_eq!(soon("report", fixture.reports.recv()).await.unwrap().2, "first");
    new.dialer.set_term(2);
    soon("successor", old.dialer.deposed()).await;
    old.dialer.report("stale".into());
    for report in ["second", "third"] {
        new.dialer.report(report.into());
        assert_eq!(soon("report", fixture.reports.recv()).await.unwrap().2, report);
    }
    for replica in [new, follower] {
        eventually("term", async || replica.dialer.highest_term() == 2)
            .await
            .unwrap();
        assert!(replica.dialer.deposed().now_or_never().is_none());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drain_fails_no_request_and_waits_for_those_in_flight() {
    let fixture = Fixture::new();
    let server = fixture.server("s1");
    let leaving = serving(&fixture, "a", ("s1", server.address));
    server.wait_for_agents(&["eu"]).await;
    let (upload, frames) = futures::channel::mpsc::channel::<Result<http_body::Frame<Bytes>, TunnelError>>(1);
    let open = server
        .hub
        .request("eu", request("/"), StreamBody::new(frames).boxed_unsync());
    let open = soon("response", open).await.unwrap();
    let _staying = serving(&fixture, "b", ("s1", server.address));
    wait_for_responders(&server.hub, tenant(), "aabb").await;
    let mut drain = Box::pin(leaving.dialer.drain(2 * TIMEOUT));
    tokio::select! {
        () = &mut drain => panic!("the drain ended with a request in flight"),
        () = async {
            wait_for_responders(&server.hub, tenant(), "bbbb").await;
            leaving.dialer.drain(4 * crate::hub::DRAIN_NOTICE).await;
            leaving.dialer.store_call(store_call("KV/Range"), empty_body()).await.unwrap();
        } => {}
    }
    drop(upload);
    soon("body", open.collect()).await.unwrap();
    soon("drain", drain).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_leader_is_given_up_without_probes_or_idle_timeouts() {
    let mut fixture = Fixture::detecting_silence(Transport::Quic);
    let settings = &mut fixture.settings;
    let never = 10 * TIMEOUT;
    (settings.liveness_timeout, settings.store.idle, settings.control.idle) = (never, never, never);
    let server = fixture.server("s1");
    let relay = Relay::to(server.address).await;
    let killed = serving(&fixture, "a", ("s1", relay.address));
    let _alive = serving(&fixture, "b", ("s1", server.address));
    killed.dialer.set_term(1);
    killed.connected(2).await;
    wait_for_responders(&server.hub, tenant(), "aabb").await;
    wait_for_responders(&server.hub, Target::Cluster, "aaaa").await;
    let mut changes = server.hub.changes();
    relay.cut();
    let avoided = async {
        soon("silence", changes.changed()).await.unwrap();
        assert_eq!(responders(&server.hub, Target::Cluster).await, "bbbb");
    };
    let (lost, ()) = tokio::join!(
        soon("failure", server.hub.request("eu", request("/"), empty_body())),
        avoided
    );
    assert!(matches!(lost, Err(TunnelError::Lost { .. })));
    server.wait_for_agents(&["eu"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_is_relayed_only_to_a_more_suitable_replica() {
    let fixture = Fixture::new();
    let near = fixture.server("near");
    let far = fixture.server("far");
    let _link = peers::link(&fixture, ("near", &near), ("far", &far));
    let local = start(&fixture, "a", ("near", near.address));
    wait_for_responders(&near.hub, tenant(), "aaaa").await;
    let remote = serving(&fixture, "b", ("far", far.address));
    remote.dialer.set_term(1);
    wait_for_responders(&near.hub, tenant(), "bbbb").await;
    local.dialer.set_serving();
    wait_for_responders(&near.hub, tenant(), "aaaa").await;
    wait_for_responders(&near.hub, Target::GpuSamples, "bbbb").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_are_limited_and_an_agent_without_replicas_replaces_them() {
    const MAX: usize = crate::hub::REPLICAS_MAX;
    let fixture = Fixture::new();
    let server = fixture.server("s1");
    let _admitted = Vec::from_iter((0..MAX).map(|n| start(&fixture, &n.to_string(), ("s1", server.address))));
    server.wait_for_agents(&["eu"; MAX]).await;
    let connector = crate::quic::Connector::new(&fixture.pki.agent("eu").unwrap(), &fixture.settings, None).unwrap();
    let conn = connector
        .connect("s1", &server.dial_address, Protocol::Control)
        .await
        .unwrap();
    let (mut send, _recv) = conn.open(0).await.unwrap();
    let mut frame = bytes::BytesMut::new();
    let hello = Hello {
        replica: "extra".into(),
        format: hanse_base::format::VERSION,
        ..Hello::default()
    };
    wire::put(Kind::Hello, &hello, &mut frame).unwrap();
    tokio::io::AsyncWriteExt::write_all(&mut send, &frame).await.unwrap();
    assert_eq!(soon("rejection", conn.closed()).await.code, Some(Code::Busy));
    let _sole = start(&fixture, "", ("s1", server.address));
    server.wait_for_agents(&["eu"]).await;
}
