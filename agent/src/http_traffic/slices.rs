//! The EndpointSlices that send the requests of a sleeping site to the agent.
//!
//! They are the only state: a new leader finds them, and replaces the address in them with its own.

use super::routes::Routes;
use crate::connected_cluster::host_namespace::{LABEL_SITE, delete_wake_slices};
use hanse_k8s::{ApiClient, ApiError, Metadata, Selection};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::ControlFlow;

const LABEL_SERVICE: &str = "kubernetes.io/service-name";
/// Label that keeps Kubernetes' controller away from a slice, and its value.
const LABEL_MANAGER: &str = "endpointslice.kubernetes.io/managed-by";
const MANAGER: &str = "agent.hanse.dev";
/// End of the name of a slice. ingress-nginx finds only slices whose names begin with that of their Service.
const SUFFIX: &str = "-hanse-wake";
/// Maximum number of the agent's slices that one pass handles.
const MAX_SLICES: usize = 512;

/// The state of a site, as far as its slices are concerned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// Each Service behind a route needs a slice, unless one of its pods is still ready.
    Asleep,
    /// It has just woken. A Service keeps its slice until one of its pods is ready.
    Starting,
    /// No Service has a slice, so that visitors see the real error of one that does not start.
    Awake,
}

#[derive(Deserialize)]
struct Slice {
    metadata: SliceMetadata,
    endpoints: Option<Vec<Endpoint>>,
    ports: Option<Vec<Port>>,
}

#[derive(Deserialize)]
struct SliceMetadata {
    name: String,
    #[serde(default)]
    labels: BTreeMap<String, String>,
}

#[derive(Deserialize)]
struct Endpoint {
    addresses: Vec<String>,
    #[serde(default)]
    conditions: EndpointConditions,
}

#[derive(Default, Deserialize)]
struct EndpointConditions {
    ready: Option<bool>,
}

/// A port of a Service or of a slice.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Port {
    name: String,
    port: u16,
    protocol: String,
}

#[derive(Deserialize)]
struct Service {
    metadata: Metadata,
    spec: ServiceSpec,
}

#[derive(Deserialize)]
struct ServiceSpec {
    #[serde(default)]
    ports: Vec<Port>,
}

/// A Service that needs a slice.
pub(super) struct Target {
    name: String,
    uid: String,
    /// Names of the ports to which routes lead.
    ports: Vec<String>,
}

/// What a namespace has and needs.
pub(super) struct Plan {
    /// The agent's slices, by name.
    existing: BTreeMap<String, Slice>,
    pub(super) targets: Vec<Target>,
}

/// The slices of one site.
pub(super) struct Slices<'a> {
    pub(super) api: &'a ApiClient,
    pub(super) namespace: &'a str,
    pub(super) site: &'a str,
}

impl Slices<'_> {
    fn collection(&self) -> String {
        format!("/apis/discovery.k8s.io/v1/namespaces/{}/endpointslices", self.namespace)
    }

    /// Finds the Services that need a slice in this `phase`.
    pub(super) async fn plan(&self, routes: &Routes, phase: Phase) -> Result<Plan, ApiError> {
        let mut existing = BTreeMap::new();
        let mut unserved = BTreeSet::from_iter(routes.backends.iter().map(|backend| backend.service.clone()));
        let sort = |slice: Slice| {
            let label = |key: &str| slice.metadata.labels.get(key).map_or("", String::as_str);
            if label(LABEL_MANAGER) != MANAGER {
                if slice.has_ready_endpoint() {
                    unserved.remove(label(LABEL_SERVICE));
                }
            } else if existing.len() < MAX_SLICES {
                existing.insert(slice.metadata.name.clone(), slice);
            }
            ControlFlow::Continue(())
        };
        self.api.for_each(&Selection::at(self.collection()), sort).await?;

        unserved.retain(|service| match phase {
            Phase::Asleep => true,
            Phase::Starting => existing.contains_key(&format!("{service}{SUFFIX}")),
            Phase::Awake => false,
        });

        let mut targets = Vec::new();
        if !unserved.is_empty() {
            let add = |service: Service| {
                if unserved.contains(&service.metadata.name) {
                    targets.extend(Target::of(service, routes));
                }
                ControlFlow::Continue(())
            };
            let services = format!("/api/v1/namespaces/{}/services", self.namespace);
            self.api.for_each(&Selection::at(services), add).await?;
        }
        Ok(Plan { existing, targets })
    }

    /// Makes the targets of `plan` lead to `address`, and deletes all other slices of the agent.
    pub(super) async fn apply(&self, plan: Plan, address: Option<SocketAddr>) -> Result<(), ApiError> {
        let mut obsolete = plan.existing;
        let mut outdated = Vec::new();
        if let Some(address) = address {
            for target in &plan.targets {
                let name = format!("{}{SUFFIX}", target.name);
                let is_current = obsolete.remove(&name).is_some_and(|slice| slice.leads(target, address));
                if !is_current {
                    outdated.push((self.manifest(&name, target, address), name));
                }
            }
        }

        let collection = self.collection();
        for name in obsolete.into_keys() {
            let path = format!("{collection}/{name}");
            self.api.delete_with(&path, &json!({})).await?;
        }
        for (manifest, name) in outdated {
            self.api.apply(&format!("{collection}/{name}"), &manifest).await?;
        }
        Ok(())
    }

    /// Deletes the slices that were made for this site. The namespace need not be its own any more.
    pub(super) async fn withdraw(&self) -> Result<(), ApiError> {
        delete_wake_slices(self.api, self.namespace, self.site).await
    }

    fn manifest(&self, name: &str, target: &Target, address: SocketAddr) -> Value {
        let port = |name: &String| json!({ "name": name, "port": address.port(), "protocol": "TCP" });
        let ports = Vec::from_iter(target.ports.iter().map(port));
        let family = if address.is_ipv4() { "IPv4" } else { "IPv6" };
        json!({
            "apiVersion": "discovery.k8s.io/v1",
            "kind": "EndpointSlice",
            "metadata": {
                "name": name,
                "labels": { LABEL_SERVICE: target.name, LABEL_MANAGER: MANAGER, LABEL_SITE: self.site },
                "ownerReferences": [{ "apiVersion": "v1", "kind": "Service", "name": target.name, "uid": target.uid }],
            },
            "addressType": family,
            "endpoints": [{
                "addresses": [address.ip().to_string()],
                "conditions": { "ready": true, "serving": true },
            }],
            "ports": ports,
        })
    }
}

impl Slice {
    fn has_ready_endpoint(&self) -> bool {
        let mut endpoints = self.endpoints.iter().flatten();
        endpoints.any(|endpoint| endpoint.conditions.ready != Some(false))
    }

    /// Returns true if it leads the ports of `target` to `address`, and nowhere else.
    fn leads(&self, target: &Target, address: SocketAddr) -> bool {
        let addresses = self.endpoints.iter().flatten().flat_map(|endpoint| &endpoint.addresses);
        let ports = self.ports.iter().flatten().map(|port| (&port.name, port.port));
        let wanted = target.ports.iter().map(|name| (name, address.port()));
        addresses.cloned().eq([address.ip().to_string()]) && ports.eq(wanted)
    }
}

impl Target {
    /// Returns `None` if no route leads to a TCP port of `service`.
    fn of(service: Service, routes: &Routes) -> Option<Self> {
        let Metadata { name, uid, .. } = service.metadata;
        let is_routed = |port: &Port| port.protocol == "TCP" && routes.lead_to(&name, &port.name, port.port);
        let ports = Vec::from_iter(service.spec.ports.into_iter().filter(is_routed).map(|port| port.name));
        (!ports.is_empty()).then_some(Self { name, uid, ports })
    }
}
