//! ClusterAccess: grants direct access to connected clusters.

use crate::admission::{AuthzContext, KindHooks, TypedChange};
use async_trait::async_trait;
use hanse_api::kinds::{CLUSTER_ACCESSES, CLUSTERS, KindName};
use hanse_api::resources::{ClusterAccess, ClusterAccessSpec, cluster_access};
use hanse_api::status::{ApiResult, Cause};
use hanse_apiserver::kind::schema::KindSchemas;
use hanse_apiserver::kind::{Column, Kind, cell, check, column, wide_column};
use serde_json::{Value, json};

pub(super) struct ClusterAccesses;

impl Kind for ClusterAccesses {
    fn names(&self) -> &'static KindName {
        &CLUSTER_ACCESSES
    }

    fn singular(&self) -> &'static str {
        "clusteraccess"
    }

    fn description(&self) -> &'static str {
        "Grants users and teams direct access to connected clusters, as opposed to the tenant clusters that run \
         there. Granting access requires the `bind` permission on each cluster."
    }

    fn example(&self) -> Value {
        json!({
            "metadata": { "name": "operators" },
            "spec": {
                "clusters": ["eu"],
                "localClusterAccessTemplate": {
                    "spec": { "users": [{ "user": "ann" }], "clusterRoles": [{ "name": "cluster-admin" }] },
                },
            },
        })
    }

    fn has_status(&self) -> bool {
        false
    }

    fn schemas(&self) -> KindSchemas {
        KindSchemas::of::<ClusterAccessSpec, ()>()
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            column("Clusters", "Connected clusters that it applies to"),
            wide_column("Display Name", "Human-readable name"),
        ];
        COLUMNS
    }

    fn cells(&self, object: &Value) -> Vec<Value> {
        let clusters = object["spec"]["clusters"]
            .as_array()
            .map(Vec::as_slice)
            .unwrap_or_default();
        let names: Vec<&str> = clusters.iter().filter_map(Value::as_str).collect();
        vec![names.join(",").into(), cell(object, "/spec/displayName")]
    }

    fn validate(&self, object: &Value) -> Vec<Cause> {
        check(object, cluster_access::validate)
    }
}

#[async_trait]
impl KindHooks for ClusterAccesses {
    /// Granting access to a cluster requires `bind` on that cluster.
    async fn admit_change(&self, authz_context: AuthzContext<'_>, old: Option<&Value>, new: &Value) -> ApiResult<()> {
        let change = TypedChange::<ClusterAccess>::decode(old, new)?;
        let (before, after) = (&change.old.spec, &change.new.spec);
        if before.clusters == after.clusters
            && before.local_cluster_access_template == after.local_cluster_access_template
        {
            return Ok(());
        }
        for cluster in after.clusters.iter().map(String::as_str) {
            let name = Some(cluster).filter(|name| *name != "*");
            authz_context.require("bind", &CLUSTERS, None, ("", name)).await?;
        }
        Ok(())
    }
}
