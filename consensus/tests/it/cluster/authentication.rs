//! Tests of peer authentication on the Raft port.

use super::harness::{Cluster, leaf, now};
use hanse_consensus::transport::tls::Tls;
use hanse_consensus::{Settings, Trust};
use std::collections::BTreeSet;

/// Covers the peer authentication modes that are used when the store replaces etcd.
#[tokio::test]
async fn clusters_work_with_host_based_and_open_trust() {
    for trust in [Trust::Hosts, Trust::Open] {
        let settings = Settings {
            trust,
            ..Settings::default()
        };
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
    use hanse_consensus::codec::pb;
    let cluster = Cluster::start(1, false, Settings::default()).await;
    let address = cluster.machines[&1].member.address.clone();
    let fetch_name = |tls: Tls, name: &'static str| {
        let address = address.clone();
        async move {
            let endpoint = tonic::transport::Endpoint::from_shared(format!("https://{address}")).unwrap();
            let channel = tls.configure_endpoint(endpoint, name).unwrap().connect().await.ok()?;
            let mut client = pb::consensus_client::ConsensusClient::new(channel);
            client
                .status(pb::StatusRequest {})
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
    let other_ca = hanse_runtime::pki::Ca::generate("other", 10, now()).unwrap();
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
    use hanse_consensus::codec::pb;
    use hanse_runtime::pki::{cert_key_sha256, load_certs};
    let cluster = Cluster::start(1, false, Settings::default()).await;
    let url = format!("https://{}", cluster.machines[&1].member.address);
    let client = |pem: &hanse_consensus::TlsPem| {
        let tls = Tls::new(pem, "x").unwrap();
        let endpoint = tonic::transport::Endpoint::from_shared(url.clone()).unwrap();
        let channel = tls.configure_endpoint(endpoint, "s1").unwrap().connect_lazy();
        pb::consensus_client::ConsensusClient::new(channel)
    };
    let (removed, other) = (
        leaf(&cluster.ca, "hanse://server/x"),
        leaf(&cluster.ca, "hanse://server/x"),
    );
    let (mut removed_client, mut other_client) = (client(&removed), client(&other));
    let request = pb::ReadIndexRequest::default;
    removed_client.read_index(request()).await.unwrap();
    other_client.read_index(request()).await.unwrap();
    let key = cert_key_sha256(&load_certs(&removed.cert).unwrap()[0]).unwrap();
    cluster.processes[&1].node.revoke(BTreeSet::from([key]));
    for mut rejected in [removed_client.clone(), client(&removed)] {
        let status = rejected.read_index(request()).await.unwrap_err();
        assert_eq!(status.code(), tonic::Code::PermissionDenied, "{status:?}");
        let vote = rejected.vote(pb::VoteRequest::default()).await.unwrap_err();
        assert_eq!(vote.code(), tonic::Code::PermissionDenied, "{vote:?}");
        // Status requests still work, so that the server can learn of its removal.
        rejected.status(pb::StatusRequest {}).await.unwrap();
    }
    other_client.read_index(request()).await.unwrap();
}
