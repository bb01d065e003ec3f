//! ClusterAccess: grants direct access to connected clusters.

use crate::admission::{AuthzContext, Change, TypedKind};
use crate::columns::{Column, cell, column, wide_column};
use async_trait::async_trait;
use hanse_api::access::{ClusterAccess, cluster_access};
use hanse_api::kinds::{CLUSTER_ACCESSES, CLUSTERS};
use hanse_api::status::{ApiResult, Cause};
use hanse_apiserver::kind::KindInfo;
use serde_json::json;

pub(crate) struct ClusterAccesses;

#[async_trait]
impl TypedKind for ClusterAccesses {
    type Object = ClusterAccess;

    const INFO: KindInfo = KindInfo {
        description: "Grants users and teams direct access to connected clusters, as opposed to the tenant clusters \
            that run there. Granting access requires the `bind` permission on each cluster.",
        example: || {
            json!({
                "metadata": { "name": "operators" },
                "spec": {
                    "clusters": ["eu"],
                    "localClusterAccessTemplate": {
                        "spec": { "users": [{ "user": "ann" }], "clusterRoles": [{ "name": "cluster-admin" }] },
                    },
                },
            })
        },
        ..KindInfo::of::<Self::Object>(&CLUSTER_ACCESSES)
    };
    const COLUMNS: &[Column<Self::Object>] = &[
        column("Clusters", "Connected clusters that it applies to", |access| {
            access.spec.clusters.join(",")
        }),
        wide_column("Display Name", "Human-readable name", |access| {
            cell(&access.spec.display_name)
        }),
    ];

    fn validate(_old: Option<&ClusterAccess>, new: &ClusterAccess) -> Vec<Cause> {
        cluster_access::validate(new)
    }

    /// Granting access to a cluster requires `bind` on that cluster.
    async fn admit_change(authz: AuthzContext<'_>, change: Change<'_, ClusterAccess>) -> ApiResult<()> {
        let before = &change.old.spec;
        let after = &change.new.spec;
        if before.clusters == after.clusters
            && before.local_cluster_access_template == after.local_cluster_access_template
        {
            return Ok(());
        }
        for cluster in after.clusters.iter().map(String::as_str) {
            let name = Some(cluster).filter(|name| *name != "*");
            authz.require("bind", &CLUSTERS, None, "", name).await?;
        }
        Ok(())
    }
}
