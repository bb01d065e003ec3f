//! Tests of peer authentication on the Raft port.

use super::harness::{Cluster, leaf, now, patient};
use hanse_consensus::codec::pb::{self, consensus_client::ConsensusClient};
use hanse_consensus::transport::channel;
use hanse_consensus::transport::tls::Tls;
use hanse_consensus::{Member, MemberKeys, PeerKeys, Settings, TlsPem, Trust};
use hanse_crypto::pki::{cert_key_sha256, load_certs};
use hanse_testkit::TIMEOUT;
use std::collections::BTreeSet;
use tonic::Code;
use tonic::transport::Channel;

/// Returns a client for the Raft port of `member`.
pub fn client(tls: &Tls, member: &Member) -> ConsensusClient<Channel> {
    ConsensusClient::new(channel(tls, member, TIMEOUT).unwrap())
}

/// Sends one ReadIndex request on a new stream.
pub async fn read_index(
    client: &mut ConsensusClient<Channel>,
    request: pb::ReadIndexRequest,
) -> tonic::Result<pb::ReadIndexReply> {
    let mut replies = client.read_indexes(tokio_stream::once(request)).await?.into_inner();
    Ok(replies.message().await?.unwrap())
}

fn key_of(pem: &TlsPem) -> String {
    cert_key_sha256(&load_certs(&pem.cert).unwrap()[0]).unwrap()
}

/// Covers the peer authentication modes that are used when the store replaces etcd.
#[tokio::test]
async fn clusters_work_with_host_based_and_open_trust() {
    for trust in [Trust::Hosts, Trust::Open] {
        let settings = Settings { trust, ..patient() };
        let cluster = Cluster::start(3, false, settings).await;
        for writer in 1..=3 {
            let key = format!("k{writer}");
            cluster.put(writer, &key, "v").await.unwrap();
        }
        assert_eq!(cluster.get(1, "k3").await.unwrap().as_deref(), Some("v"), "{trust:?}");
        cluster.assert_consistent().await;
    }
}

#[tokio::test]
async fn only_server_certificates_from_the_ca_are_accepted() {
    let cluster = Cluster::start(1, false, patient()).await;
    let address = cluster.machines[&1].member.address.clone();
    let fetch_name = |tls: Tls, name: &'static str| {
        let address = address.clone();
        async move {
            let name = name.to_owned();
            client(&tls, &Member { name, address })
                .status(pb::StatusRequest::default())
                .await
                .ok()
                .map(|reply| reply.into_inner().name)
        }
    };
    let ours = Tls::new(&leaf(&cluster.ca, "hanse://server/x"), "x").unwrap();
    assert_eq!(fetch_name(ours.clone(), "s1").await.as_deref(), Some("s1"));
    assert_eq!(
        fetch_name(ours, "s2").await,
        None,
        "a certificate for another server name must be rejected"
    );
    let other_ca = hanse_crypto::pki::Ca::generate("other", 10, now()).unwrap();
    let mut untrusted = leaf(&other_ca, "hanse://server/x");
    untrusted.ca = cluster.ca.cert_pem().to_owned();
    assert_eq!(
        fetch_name(Tls::new(&untrusted, "x").unwrap(), "s1").await,
        None,
        "a certificate of another CA must be rejected"
    );
    let mut agent = leaf(&cluster.ca, "hanse://server/x");
    let as_agent = leaf(&cluster.ca, "hanse://agent/x");
    (agent.cert, agent.key) = (as_agent.cert, as_agent.key);
    assert!(
        Tls::new(&agent, "x").is_err(),
        "an agent's certificate must be rejected at setup"
    );
}

#[tokio::test]
async fn revoked_key_is_rejected_on_new_and_existing_connections() {
    let cluster = Cluster::start(1, false, patient()).await;
    let client = |pem: &TlsPem| client(&Tls::new(pem, "x").unwrap(), &cluster.machines[&1].member);
    let removed = leaf(&cluster.ca, "hanse://server/x");
    let other = leaf(&cluster.ca, "hanse://server/x");
    let mut removed_client = client(&removed);
    let mut other_client = client(&other);
    let request = pb::ReadIndexRequest::default;
    read_index(&mut removed_client, request()).await.unwrap();
    read_index(&mut other_client, request()).await.unwrap();
    cluster.processes[&1].node.revoke(BTreeSet::from([key_of(&removed)]));
    for mut rejected in [removed_client.clone(), client(&removed)] {
        let status = read_index(&mut rejected, request()).await.unwrap_err();
        assert_eq!(status.code(), tonic::Code::PermissionDenied, "{status:?}");
        let vote = rejected.vote(pb::VoteRequest::default()).await.unwrap_err();
        assert_eq!(vote.code(), tonic::Code::PermissionDenied, "{vote:?}");
        // Status requests still work, so that the server can learn of its removal.
        let reply = rejected
            .status(pb::StatusRequest::default())
            .await
            .unwrap()
            .into_inner();
        let members = &reply.groups[0].membership.as_ref().unwrap().members;
        assert!(reply.version.is_empty() && members[&1].address.is_empty(), "{reply:?}");
    }
    read_index(&mut other_client, request()).await.unwrap();
}

/// Calls every RPC, and asserts that each is rejected before its request is looked at.
async fn assert_every_call_is_denied(mut client: ConsensusClient<Channel>) {
    use futures::stream::empty;
    let outcomes = [
        client.append(empty()).await.map(drop),
        client.forward(empty()).await.map(drop),
        client.read_indexes(empty()).await.map(drop),
        client.snapshot(empty()).await.map(drop),
        client.vote(pb::VoteRequest::default()).await.map(drop),
        client.pre_vote(pb::VoteRequest::default()).await.map(drop),
        client
            .snapshot_progress(pb::SnapshotProgressRequest::default())
            .await
            .map(drop),
        client.transfer_leader(pb::TransferRequest::default()).await.map(drop),
        client.status(pb::StatusRequest::default()).await.map(drop),
        client.change(pb::ChangeRequest::default()).await.map(drop),
        client.rejoin(pb::RejoinRequest::default()).await.map(drop),
    ];
    let codes = outcomes.map(|outcome| outcome.err().map(|status| status.code()));
    assert_eq!(codes, [Some(Code::PermissionDenied); 11]);
}

fn pinned(keys: &PeerKeys) -> Settings {
    Settings {
        peer_keys: Some(keys.clone()),
        ..patient()
    }
}

#[tokio::test]
async fn ping_has_no_details_and_has_the_member_keys_only_if_they_differ() {
    let keys = PeerKeys::new(MemberKeys::default());
    let cluster = Cluster::start(1, false, pinned(&keys)).await;
    let node = &cluster.processes[&1].node;
    node.set_status_extra(|| vec![0; 10_000]);

    let pem = leaf(&cluster.ca, "hanse://server/x");
    let accepted = MemberKeys {
        keys: [("x".to_owned(), key_of(&pem))].into(),
        ..MemberKeys::default()
    };
    keys.set(accepted.clone());
    let mut member = client(&Tls::new(&pem, "x").unwrap(), &cluster.machines[&1].member);

    let full = member.status(pb::StatusRequest::default()).await.unwrap().into_inner();
    assert_eq!(full.extra.len(), 10_000);
    assert_eq!(full.member_keys.len(), 1);

    for (known, sent_keys) in [(accepted, 0), (MemberKeys::default(), 1)] {
        let request = pb::StatusRequest {
            is_ping: true,
            member_keys_digest: known.digest(),
        };
        let reply = member.status(request).await.unwrap().into_inner();
        assert_eq!(reply.member_keys.len(), sent_keys);
        assert!(reply.extra.is_empty());
        assert_eq!(reply.groups.len(), full.groups.len());
        assert!(reply.groups.iter().all(|group| group.membership.is_none()));
    }
}

#[tokio::test]
async fn only_the_names_and_keys_of_members_may_call() {
    let keys = PeerKeys::new(MemberKeys::default());
    let cluster = Cluster::start(1, false, pinned(&keys)).await;
    let connect = |pem: &TlsPem, name: &str| client(&Tls::new(pem, name).unwrap(), &cluster.machines[&1].member);
    let real = leaf(&cluster.ca, "hanse://server/x");
    keys.set(MemberKeys {
        keys: [("x".to_owned(), key_of(&real))].into(),
        ..MemberKeys::default()
    });
    for name in ["x", "s1", "new"] {
        let forged = leaf(&cluster.ca, &format!("hanse://server/{name}"));
        assert_every_call_is_denied(connect(&forged, name)).await;
    }
    let mut member = connect(&real, "x");
    let (requests, stream) = tokio::sync::mpsc::channel(1);
    let stream = tokio_stream::wrappers::ReceiverStream::new(stream);
    let mut replies = member.read_indexes(stream).await.unwrap().into_inner();
    requests.send(pb::ReadIndexRequest::default()).await.unwrap();
    assert!(replies.message().await.unwrap().is_some());
    keys.set(MemberKeys::default());
    requests.send(pb::ReadIndexRequest::default()).await.unwrap();
    assert_eq!(replies.message().await.unwrap_err().code(), Code::PermissionDenied);
    assert_every_call_is_denied(member).await;
}

#[tokio::test]
async fn outgoing_connection_ends_when_the_peer_has_another_key_than_the_member() {
    let cluster = Cluster::start(1, false, patient()).await;
    let keys = PeerKeys::new(MemberKeys {
        unpinned: ["s1".to_owned()].into(),
        ..MemberKeys::default()
    });
    let tls = Tls::from_settings(&pinned(&keys), &leaf(&cluster.ca, "hanse://server/x"), "x").unwrap();
    let mut open = client(&tls, &cluster.machines[&1].member);
    open.status(pb::StatusRequest::default()).await.unwrap();
    keys.set(MemberKeys {
        keys: [("s1".to_owned(), "another".to_owned())].into(),
        ..MemberKeys::default()
    });
    for mut rejected in [open, client(&tls, &cluster.machines[&1].member)] {
        rejected.status(pb::StatusRequest::default()).await.unwrap_err();
    }
}

#[tokio::test]
async fn relays_and_calls_fail_once_their_peer_is_blocked_or_not_a_member() {
    use std::io::ErrorKind;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let keys = PeerKeys::new(MemberKeys::default());
    let accept_only = |names: &[&str]| {
        keys.set(MemberKeys {
            unpinned: names.iter().map(|name| (*name).to_owned()).collect(),
            ..MemberKeys::default()
        });
    };
    accept_only(&["s1", "s2"]);
    let cluster = Cluster::start(2, false, pinned(&keys)).await;
    let first = &cluster.processes[&1].node;
    let second = &cluster.processes[&2].node;
    let mut accepted = first.accept_relays();
    let mut outgoing = second.connect_relay("s1").await.unwrap();
    outgoing.write_all(b"abc").await.unwrap();
    outgoing.flush().await.unwrap();
    let mut incoming = accepted.recv().await.unwrap();
    assert_eq!(incoming.name(), "s2");
    assert_eq!(incoming.read_u8().await.unwrap(), b'a');
    first.serve_calls("echo", |request| {
        Box::pin(async { http::Response::new(request.into_body()) })
    });
    let is_served = || async {
        let call = second.call_member(1, "echo", http::HeaderMap::new(), tonic::body::Body::empty());
        call.await
            .is_ok_and(|response| !response.headers().contains_key("grpc-status"))
    };
    assert!(is_served().await);

    first.block_peers(["s2".to_owned()].into());
    assert_eq!(
        incoming.read_u8().await.unwrap_err().kind(),
        ErrorKind::ConnectionAborted
    );
    first.connect_relay("s2").await.unwrap_err();
    assert!(!is_served().await);
    first.block_peers(BTreeSet::new());

    accept_only(&["s1"]);
    assert_eq!(
        incoming.read_u8().await.unwrap_err().kind(),
        ErrorKind::PermissionDenied
    );
    assert!(!is_served().await);
    let mut rejected = second.connect_relay("s1").await.unwrap();
    tokio::select! {
        closed = rejected.read_u8() => assert!(closed.is_err()),
        _stream = accepted.recv() => panic!("a former member may relay"),
    }
}

#[tokio::test]
async fn server_of_an_older_build_is_refused() {
    let settings = Settings {
        trust: Trust::Open,
        ..patient()
    };
    let cluster = Cluster::start(1, false, settings).await;
    let address = format!("http://{}", cluster.machines[&1].member.address);
    let mut older = ConsensusClient::new(Channel::from_shared(address).unwrap().connect_lazy());

    let refusal = older.vote(pb::VoteRequest::default()).await.unwrap_err();
    assert!(refusal.message().contains("an older build"), "{refusal}");
}
