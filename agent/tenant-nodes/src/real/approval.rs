//! Approves a kubelet's certificates, but only for the name of its own claim and for its own addresses.
//!
//! Kubernetes' own approver would give the holder of any bootstrap token a certificate for any node, and approves no
//! serving certificates. It gets no permission to act here. Requests of other users are left to the tenant.

use super::directory::{RealNode, UNSUPPORTED_HOST};
use super::ranges::ClusterRanges;
use super::request::{self, Names};
use super::{Desired, PASS_PAUSE, cluster_ranges, current_nodes, real_claims};
use crate::observed::size::ENTRY_BYTES;
use crate::observed::table::{Summary, Table};
use crate::observed::wire::Object;
use crate::session::{self, Session, ignore_race};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hanse_api::nodes::intent::{NodeIntent, NodesIntent};
use hanse_k8s::ApiError;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;
use std::net::IpAddr;
use tokio::sync::watch;

const CLIENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client-kubelet";
const SERVING_SIGNER: &str = "kubernetes.io/kubelet-serving";
const NODE_USER: &str = "system:node:";
const BOOTSTRAP_USER: &str = "system:bootstrap:";
const NODES_GROUP: &str = "system:nodes";
/// Maximum number of requests that one pass decides.
const MAX_DECISIONS: usize = 32;

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Spec {
    request: String,
    signer_name: String,
    /// The authenticated requester. The API server sets it.
    username: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Status {
    conditions: Vec<IgnoredAny>,
}

/// A kubelet's request that is neither approved nor denied.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Pending {
    resource_version: String,
    user: String,
    is_serving: bool,
    /// `None` if the request is malformed.
    names: Option<Names>,
}

impl Summary for Pending {
    type Spec = Spec;
    type Status = Status;
    const PATH: &'static str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
    /// Enough for several requests of each of 1,000 nodes.
    const MAX_BYTES: usize = 4 << 20;

    fn of(
        Object {
            metadata, spec, status, ..
        }: Object<Spec, Status>,
    ) -> Option<Self> {
        let is_kubelet = spec.username.starts_with(NODE_USER) || spec.username.starts_with(BOOTSTRAP_USER);
        let is_serving = spec.signer_name == SERVING_SIGNER;
        if !is_kubelet || !(is_serving || spec.signer_name == CLIENT_SIGNER) || !status.conditions.is_empty() {
            return None;
        }
        Some(Self {
            resource_version: metadata.resource_version,
            names: STANDARD.decode(&spec.request).ok().and_then(|pem| request::parse(&pem)),
            user: spec.username,
            is_serving,
        })
    }

    fn heap_bytes(&self) -> usize {
        let names = self.names.as_ref().map_or(0, |names| {
            let texts = names.common_names.iter().chain(&names.organizations).chain(&names.dns);
            texts.map(|text| text.len() + ENTRY_BYTES).sum::<usize>() + size_of_val(names.ips.as_slice())
        });
        self.resource_version.len() + self.user.len() + names
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Decision {
    Approve,
    Deny(String),
}

/// What decisions depend on.
struct Cluster<'a> {
    intent: &'a NodesIntent,
    nodes: &'a [RealNode],
    ranges: ClusterRanges,
    is_confined: bool,
}

impl Cluster<'_> {
    fn claim_of(&self, user: &str) -> Option<&NodeIntent> {
        let name = user.strip_prefix(NODE_USER);
        let token_id = user.strip_prefix(BOOTSTRAP_USER);
        real_claims(self.intent).find(|claim| {
            let id = claim.bootstrap_token.split_once('.').map(|(id, _)| id);
            name == Some(claim.name.as_str()) || (id.is_some() && id == token_id)
        })
    }

    /// Decides a request. Returns `None` if it belongs to no claim, or if its addresses are not yet known to be right.
    fn decide(&self, request: &Pending) -> Option<Decision> {
        let name = &self.claim_of(&request.user)?.name;

        let deny = |reason: &str| Some(Decision::Deny(reason.to_owned()));
        if !self.is_confined {
            return deny(UNSUPPORTED_HOST);
        }
        let Some(names) = &request.names else {
            return deny("the request is malformed, or contains more than the names and addresses of a node");
        };

        let user = format!("{NODE_USER}{name}");
        if names.common_names != [user.as_str()] || names.organizations != [NODES_GROUP] {
            return deny(&format!(
                "these credentials are valid only for the node {name}; start the kubelet with that host name"
            ));
        }

        if !request.is_serving {
            if !names.dns.is_empty() || !names.ips.is_empty() {
                return deny("a client certificate must not contain DNS names or IP addresses");
            }
            return Some(Decision::Approve);
        }

        if request.user != user {
            return deny("only the node itself can request its serving certificate");
        }
        if names.dns.iter().any(|dns| dns != name || is_reserved(dns)) {
            return deny("the only DNS name of a node is its own, and it must not be that of a Service or localhost");
        }
        if let Some(ip) = names.ips.iter().find(|ip| !self.ranges.allows_node_address(**ip)) {
            return deny(&format!(
                "the address {ip} is reserved, or in the range of pods or Services; set the kubelet's --node-ip"
            ));
        }

        let is_own = |ip: &IpAddr| {
            let owners = self.nodes.iter().filter(|node| node.addresses.contains(ip));
            owners.map(|node| &node.name).eq([name])
        };
        names.ips.iter().all(is_own).then_some(Decision::Approve)
    }
}

/// Returns true if a certificate for `dns` from the tenant's CA could pass for that of the API server or a webhook.
fn is_reserved(dns: &str) -> bool {
    let mut labels = dns.split('.');
    matches!(labels.next(), Some("kubernetes" | "localhost")) || labels.any(|label| label == "svc")
}

/// Decides requests until the future is dropped. `is_confined` is false on a host that refuses real nodes.
pub(super) async fn run(
    session: &Session,
    requests: &watch::Sender<Table<Pending>>,
    desired: &Desired,
    is_confined: bool,
) {
    let mut intents = session.intent.subscribe();
    let mut nodes = session.nodes.subscribe();
    let mut changes = requests.subscribe();
    let mut backoff = session::backoff();

    loop {
        let (decided, pause) = session.measure(|| decide_all(session, &requests.borrow(), desired, is_confined));

        let mut has_failed = false;
        for Decided {
            name,
            resource_version,
            decision,
        } in decided.unwrap_or_default()
        {
            if let Err(error) = ignore_race(record(session, &name, &resource_version, decision).await) {
                tracing::warn!(tenant = session.tenant, %error, "failed to decide a kubelet's certificate request");
                has_failed = true;
            }
        }

        session.clock.sleep(pause + PASS_PAUSE).await;
        if has_failed {
            session.clock.sleep(backoff.next(&*session.rng)).await;
            continue;
        }

        backoff.reset();
        tokio::select! {
            _ = changes.changed() => {}
            _ = intents.changed() => {}
            _ = nodes.changed() => {}
        }
    }
}

/// The decision for one version of a request.
struct Decided {
    name: String,
    resource_version: String,
    decision: Decision,
}

/// Returns the decisions of one pass. Returns `None` if there are no requests, or a part of the state is unknown.
fn decide_all(
    session: &Session,
    requests: &Table<Pending>,
    desired: &Desired,
    is_confined: bool,
) -> Option<Vec<Decided>> {
    if requests.entries().is_empty() {
        return None;
    }

    let intent = session.intent.borrow().clone();
    let nodes = current_nodes(session)?;
    let cluster = Cluster {
        intent: intent.as_deref()?,
        nodes: &nodes,
        ranges: cluster_ranges(desired)?,
        is_confined,
    };

    let decided = requests.entries().iter().filter_map(|(name, request)| {
        Some(Decided {
            name: name.clone(),
            resource_version: request.resource_version.clone(),
            decision: cluster.decide(request)?,
        })
    });
    let decided: Vec<Decided> = decided.take(MAX_DECISIONS).collect();
    Some(decided)
}

/// Records a decision, unless the request has been changed or replaced since `version`.
async fn record(session: &Session, name: &str, version: &str, decision: Decision) -> Result<(), ApiError> {
    let (kind, message) = match decision {
        Decision::Approve => ("Approved", "The request matches the node's claim.".to_owned()),
        Decision::Deny(message) => ("Denied", message),
    };
    let condition = json!({ "type": kind, "status": "True", "reason": format!("Hanse{kind}"), "message": message });
    let patch = json!({ "metadata": { "resourceVersion": version }, "status": { "conditions": [condition] } });
    let path = format!(
        "{}/{}/approval",
        Pending::PATH,
        utf8_percent_encode(name, NON_ALPHANUMERIC)
    );
    session.api.merge(&path, &patch).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::fleet::intent::ControlPlaneConfig;

    /// Decides a request of `user` for `subject`. It is for a serving certificate if it has alternative names.
    fn decide(user: &str, subject: &str, alternatives: &str, is_confined: bool) -> Option<bool> {
        let claims = json!({ "nodes": [
            { "name": "a", "bootstrapToken": "aaaaaa.secret" },
            { "name": "b" },
            { "name": "kubernetes" },
            { "name": "simulated", "simulated": {} },
        ] });
        let nodes = [("a", [1, 3]), ("b", [2, 3])].map(|(name, hosts)| RealNode {
            name: name.to_owned(),
            addresses: hosts.map(|host| IpAddr::from([192, 0, 2, host])).to_vec(),
            pods: None,
            is_available: true,
        });
        let mut names = Names {
            common_names: subject.split(' ').map(|name| format!("{NODE_USER}{name}")).collect(),
            organizations: vec![NODES_GROUP.to_owned()],
            ..Names::default()
        };
        for name in alternatives.split_whitespace() {
            match name.parse() {
                Ok(ip) => names.ips.push(ip),
                Err(_) => names.dns.push(name.to_owned()),
            }
        }
        let intent: NodesIntent = serde_json::from_value(claims).unwrap();
        let cluster = Cluster {
            intent: &intent,
            nodes: &nodes,
            ranges: ClusterRanges::of(&ControlPlaneConfig::default()),
            is_confined,
        };
        let request = Pending {
            resource_version: String::new(),
            user: format!("system:{user}"),
            is_serving: !alternatives.is_empty(),
            names: Some(names),
        };
        cluster.decide(&request).map(|decision| decision == Decision::Approve)
    }

    #[test]
    fn kubelet_gets_certificates_only_for_its_own_claim() {
        let approved = Some(true);
        let denied = Some(false);
        let pending = None;
        for (user, subject, alternatives, expected) in [
            ("bootstrap:aaaaaa", "a", "", approved),
            ("node:b", "b", "", approved),
            ("node:a", "a", "a 192.0.2.1", approved),
            ("bootstrap:aaaaaa", "b", "", denied),
            ("bootstrap:aaaaaa", "a b", "", denied),
            ("bootstrap:aaaaaa", "a", "a 192.0.2.1", denied),
            ("node:a", "b", "", denied),
            ("node:a", "a", "b 192.0.2.1", denied),
            ("node:a", "a", "a 10.96.0.1", denied),
            ("node:a", "a", "a 127.0.0.1", denied),
            ("node:a", "a", "a 240.0.20.25", denied),
            ("node:kubernetes", "kubernetes", "kubernetes", denied),
            ("node:a", "a", "a 192.0.2.2", pending),
            ("node:a", "a", "a 192.0.2.3", pending),
            ("node:a", "a", "a 192.0.2.4", pending),
            ("bootstrap:", "b", "", pending),
            ("bootstrap:zzzzzz", "a", "", pending),
            ("node:released", "released", "", pending),
            ("node:simulated", "simulated", "", pending),
        ] {
            let actual = decide(user, subject, alternatives, true);
            assert_eq!(actual, expected, "{user} for {subject} {alternatives}");
        }
        assert_eq!(decide("bootstrap:aaaaaa", "a", "", false), denied);
    }
}
