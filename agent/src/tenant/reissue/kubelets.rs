//! Gives the kubelets of real nodes the trusted CAs, and a client certificate of the one that signs.
//!
//! The exchange uses the tunnel, in which the node and the agent have identities of the installation. It therefore
//! works when the API server rejects the kubelet's certificate, and the previous CA's key gives no access to it.

use crate::proxy::node_relay::dial_from_node;
use crate::tenant::Host;
use futures::{StreamExt as _, stream};
use hanse_api::Timestamp;
use hanse_api::fleet::intent::{TenantIntent, TenantPki};
use hanse_api::nodes::kubelet_keys::{ADDRESS, MAX_MESSAGE_BYTES, Offer, Response};
use hanse_api::nodes::labels::{CLAIM_UID, SIMULATED};
use hanse_base::BoxError;
use hanse_base::clock::timeout;
use hanse_crypto::pki::{Ca, LeafSpec};
use hanse_k8s::{ApiClient, ApiError, Metadata, Selection};
use hanse_tunnel::TunnelIo;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};

/// Maximum number of nodes that are read: five times the maximum number of a tenant's nodes.
const MAX_NODES: usize = 5000;
/// Number of nodes that are updated at the same time.
const CONCURRENCY: usize = 8;
/// Timeout of the exchange with one node, which may restart its kubelet.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(30);
/// Lifetime of a kubelet's certificate, as with the controller manager. The kubelet renews it itself.
const CERTIFICATE_DAYS: u32 = 365;
/// Time within which pods use new tokens after their kubelet has restarted. It projects tokens again within 90 s, and
/// client-go reads them once a minute.
const TOKEN_DELAY: Duration = Duration::from_secs(180);

#[derive(Deserialize)]
struct Node {
    metadata: Metadata,
    #[serde(default)]
    status: NodeStatus,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct NodeStatus {
    conditions: Vec<NodeCondition>,
}

#[derive(Deserialize)]
struct NodeCondition {
    r#type: String,
    status: String,
}

/// A real node that may have outdated certificates.
struct Unchecked {
    name: String,
    uid: String,
    is_ready: bool,
}

/// What is known about the kubelets of one tenant.
#[derive(Default)]
pub(super) struct Kubelets {
    /// The CAs that `current` refers to.
    ca_bundle: String,
    /// UIDs of the nodes that trust those, and have their certificates from the first.
    current: BTreeSet<String>,
    /// Monotonic time at which the pods on those nodes have tokens of the key that signs.
    tokens_at: Duration,
}

impl Kubelets {
    /// Updates the nodes that are not known to be current. Returns a description of what remains.
    ///
    /// A node that is not ready is tried too, but holds up nothing. It is updated when it returns.
    pub(super) async fn renew(
        &mut self,
        host: &Host,
        api: &ApiClient,
        intent: &TenantIntent,
        pki: &TenantPki,
    ) -> Result<Option<String>, ApiError> {
        let ca_bundle = pki.ca_bundle();
        if self.ca_bundle != ca_bundle {
            self.ca_bundle = ca_bundle;
            self.current.clear();
        }

        let nodes = self.list_unchecked(api).await?;
        let updates = Vec::from_iter(nodes.iter().map(|node| update(host, intent, pki, &node.name)));
        let outcomes: Vec<_> = stream::iter(updates).buffered(CONCURRENCY).collect().await;

        let now = host.clock.mono();
        let mut pending = None;
        for (Unchecked { name, uid, is_ready }, outcome) in nodes.into_iter().zip(outcomes) {
            match outcome {
                Ok(Response::Current) => {
                    self.current.insert(uid);
                    self.tokens_at = now + TOKEN_DELAY;
                }
                _ if !is_ready => {}
                Ok(_) => {
                    pending.get_or_insert(format!("waiting for the new certificates of the node {name}"));
                }
                Err(error) => pending = Some(format!("cannot renew the certificates of the node {name}: {error}")),
            }
        }

        let has_old_tokens = pki.trusts_previous() && now < self.tokens_at;
        Ok(pending.or_else(|| has_old_tokens.then(|| "waiting three minutes for pods to load new tokens".to_owned())))
    }

    /// Returns the real nodes that are not known to be current, and forgets those that are gone.
    async fn list_unchecked(&mut self, api: &ApiClient) -> Result<Vec<Unchecked>, ApiError> {
        let mut current = BTreeSet::new();
        let mut unchecked = Vec::new();
        let visit = |Node { metadata, status }: Node| {
            if self.current.contains(&metadata.uid) {
                current.insert(metadata.uid);
            } else {
                let mut conditions = status.conditions.iter();
                unchecked.push(Unchecked {
                    is_ready: conditions.any(|it| it.r#type == "Ready" && it.status == "True"),
                    name: metadata.name,
                    uid: metadata.uid,
                });
            }

            if current.len() + unchecked.len() < MAX_NODES {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        };
        let real = Selection::at("/api/v1/nodes").labels(&format!("{CLAIM_UID},!{SIMULATED}"));
        api.for_each(&real, visit).await?;

        self.current = current;
        Ok(unchecked)
    }
}

/// Offers the CAs of `pki` to the node `name`. The servers connect only to the machine whose claim has that name.
async fn update(host: &Host, intent: &TenantIntent, pki: &TenantPki, name: &str) -> Result<Response, BoxError> {
    let work = async {
        let stream = dial_from_node(&*host.uplink, &intent.tenant, intent.epoch, name, ADDRESS).await?;
        exchange(stream, pki, name, host.clock.wall()).await
    };
    timeout(&*host.clock, EXCHANGE_TIMEOUT, Box::pin(work)).await?
}

async fn exchange(stream: TunnelIo, pki: &TenantPki, name: &str, now: Timestamp) -> Result<Response, BoxError> {
    let mut stream = BufReader::new(stream);
    let offer = Offer {
        ca_bundle: pki.ca_bundle(),
    };
    let request = match call(&mut stream, &offer).await? {
        Response::Request(request) => request,
        other => return Ok(other),
    };

    // The request contributes only its key.
    let spec = LeafSpec {
        common_name: format!("system:node:{name}"),
        organizations: vec!["system:nodes".to_owned()],
        client: true,
        days: CERTIFICATE_DAYS,
        ..LeafSpec::default()
    };
    let certificate = Ca::load(&pki.ca.cert, &pki.ca.key)?.sign_csr(&request, &spec, now)?;
    call(&mut stream, &certificate).await
}

async fn call(stream: &mut BufReader<TunnelIo>, message: &(impl Serialize + Sync)) -> Result<Response, BoxError> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    stream.write_all(&line).await?;
    stream.flush().await?;

    let mut response = Vec::new();
    stream.take(MAX_MESSAGE_BYTES).read_until(b'\n', &mut response).await?;
    serde_json::from_slice(&response).map_err(|_chosen_by_the_node| "see the log of `hanse node run` there".into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_crypto::pki::{cert_spec, generate_csr, load_certs};

    #[tokio::test]
    async fn node_gets_a_certificate_only_for_its_own_name() {
        let now = Timestamp::from_millis(1_790_000_000_000);
        let pki = TenantPki {
            ca: Ca::generate("tenant", 10, now).unwrap().key_pair(),
            ..TenantPki::default()
        };
        let (agent, mut node) = tokio::io::duplex(1 << 16);
        let (_, request) = generate_csr("system:node:another").unwrap();
        for response in [Response::Request(request), Response::Waiting] {
            let line = format!("{}\n", serde_json::json!(response));
            node.write_all(line.as_bytes()).await.unwrap();
        }

        let outcome = exchange(TunnelIo::new(agent), &pki, "a", now).await;
        assert_eq!(outcome.unwrap(), Response::Waiting);

        let mut sent = String::new();
        node.read_to_string(&mut sent).await.unwrap();
        let certificate: String = serde_json::from_str(sent.lines().nth(1).unwrap()).unwrap();
        let spec = cert_spec(&load_certs(&certificate).unwrap()[0]).unwrap();
        assert_eq!(spec.common_name, "system:node:a");
        assert!(spec.organizations == ["system:nodes"] && !spec.server);
    }
}
