//! The resource kinds that the soak test writes through kube-apiserver.

use anyhow::Result;
use hanse_e2e::api_server::{ApiServer, crd_resource, create_if_absent};
use kube::Client;
use kube::api::{Api, ApiResource, DynamicObject, ListParams};
use serde_json::{Value, json};
use std::time::Duration;

/// Namespace of all objects.
pub(super) const NAMESPACE: &str = "soak";
/// Time to live of Events.
pub(super) const EVENT_TTL: Duration = Duration::from_secs(20);
/// Interval between compactions of the store. It is much shorter than the default.
pub(super) const COMPACTION_INTERVAL: &str = "30s";

/// A resource kind of the workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ResourceKind {
    ConfigMap,
    Lease,
    /// A custom resource that the test defines.
    Widget,
    /// Events are never deleted explicitly. They expire by their TTL.
    Event,
}

impl ResourceKind {
    pub(super) const ALL: [Self; 4] = [Self::ConfigMap, Self::Lease, Self::Widget, Self::Event];

    pub(super) const fn plural(self) -> &'static str {
        match self {
            Self::ConfigMap => "configmaps",
            Self::Lease => "leases",
            Self::Widget => "widgets",
            Self::Event => "events",
        }
    }

    fn resource(self) -> ApiResource {
        let (group, kind) = match self {
            Self::ConfigMap => ("", "ConfigMap"),
            Self::Lease => ("coordination.k8s.io", "Lease"),
            Self::Widget => ("soak.hanse.dev", "Widget"),
            Self::Event => ("", "Event"),
        };
        let api_version = if group.is_empty() {
            "v1".to_owned()
        } else {
            format!("{group}/v1")
        };
        ApiResource {
            group: group.to_owned(),
            version: "v1".to_owned(),
            api_version,
            kind: kind.to_owned(),
            plural: self.plural().to_owned(),
        }
    }

    pub(super) fn api(self, client: &Client) -> Api<DynamicObject> {
        Api::namespaced_with(client.clone(), NAMESPACE, &self.resource())
    }

    /// Builds the object `name` of `writer`, with sequence number `n` as its content.
    pub(super) fn object(self, name: &str, writer: &str, n: u64) -> DynamicObject {
        const FILLER: usize = 256;

        let filler = "x".repeat(FILLER);
        let data = match self {
            Self::ConfigMap => json!({ "data": { "n": n.to_string(), "filler": filler } }),
            Self::Lease => {
                json!({ "spec": { "holderIdentity": writer, "leaseDurationSeconds": 40, "leaseTransitions": n } })
            }
            Self::Widget => json!({ "spec": { "n": n, "filler": filler } }),
            Self::Event => json!({
                "involvedObject": { "kind": "Widget", "namespace": NAMESPACE, "name": writer },
                "reason": "Soaked", "message": filler, "type": "Normal", "count": n,
            }),
        };

        let mut object = DynamicObject::new(name, &self.resource()).data(data);
        object.metadata.labels = Some([("writer".to_owned(), writer.to_owned())].into());
        object
    }

    /// Extracts the sequence number from an object.
    pub(super) fn sequence_number(self, object: &DynamicObject) -> Option<u64> {
        match self {
            Self::ConfigMap => object.data["data"]["n"].as_str()?.parse().ok(),
            Self::Lease => object.data["spec"]["leaseTransitions"].as_u64(),
            Self::Widget => object.data["spec"]["n"].as_u64(),
            Self::Event => object.data["count"].as_u64(),
        }
    }
}

/// Creates the namespace and the CRD, and waits until all kinds are served.
pub(super) async fn set_up(server: &mut ApiServer) -> Result<()> {
    let namespaces = ApiResource {
        group: String::new(),
        version: "v1".into(),
        api_version: "v1".into(),
        kind: "Namespace".into(),
        plural: "namespaces".into(),
    };
    let namespace = DynamicObject::new(NAMESPACE, &namespaces);
    let kind = DynamicObject::new("widgets.soak.hanse.dev", &crd_resource()).data(widget_crd());
    server
        .wait_ready(async |client| {
            create_if_absent(client, &namespaces, &namespace).await?;
            create_if_absent(client, &crd_resource(), &kind).await?;
            for kind in ResourceKind::ALL {
                kind.api(client).list(&ListParams::default()).await?;
            }
            Ok(())
        })
        .await
}

fn widget_crd() -> Value {
    let schema = json!({
        "type": "object",
        "properties": { "spec": {
            "type": "object",
            "properties": { "n": { "type": "integer" }, "filler": { "type": "string" } },
        } },
    });
    json!({ "spec": {
        "group": "soak.hanse.dev", "scope": "Namespaced",
        "names": { "plural": "widgets", "singular": "widget", "kind": "Widget", "listKind": "WidgetList" },
        "versions": [{ "name": "v1", "served": true, "storage": true, "schema": { "openAPIV3Schema": schema } }],
    } })
}
