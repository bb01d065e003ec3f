//! Connected clusters.

pub(crate) mod agent_revocation;

use super::placement::survival::{Proposal, removal_warnings};
use crate::admission::{AuthzContext, Change, TypedKind};
use crate::columns::{Column, cell, column, wide_column};
use crate::kinds::access::grants::admit_grants;
use async_trait::async_trait;
use hanse_api::fleet::{Cluster, cluster};
use hanse_api::kinds::{CLUSTERS, SPACE_INSTANCES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::status::{ApiResult, Cause};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::hooks::DeletePlan;
use hanse_apiserver::kind::{KindInfo, Listing, Subresource};
use serde_json::{Value, json};

pub(crate) struct Clusters;

#[async_trait]
impl TypedKind for Clusters {
    type Object = Cluster;

    const INFO: KindInfo = KindInfo {
        description: "A connected cluster, which runs the control planes of tenant clusters. Its agent enrols with a \
            token (subresource `enrolmenttoken`) and dials out to the servers.",
        example: || {
            json!({
                "metadata": { "name": "lab" },
                "spec": { "displayName": "Lab", "networkPeer": true, "region": "eu" },
            })
        },
        has_status: true,
        subresources: &[
            Subresource {
                name: "accesskey",
                kind: "ClusterAccessKey",
                verbs: &["get"],
                description: "Creates a one-time enrolment token for the cluster's agent, in the format of vCluster \
                    Platform.",
            },
            crate::kinds::tenants::adoption::ADOPTION_PLAN,
            Subresource {
                name: "agentconfig",
                kind: "ClusterAgentConfig",
                verbs: &["get"],
                description: "The settings that the cluster's agent needs.",
            },
            Subresource {
                name: "agentrevocation",
                kind: "AgentRevocation",
                verbs: &["create"],
                description: "Revokes the cluster's agent. Every server closes its sessions and rejects it until an \
                    agent enrols with a new token. The keys of the tenant clusters that it had are replaced. \
                    `status.tenants` names them, also in a dry run. In an administrator's dry run, `status.lowers` \
                    says which tenant clusters would survive less. The old keys are rejected at once, or with \
                    `spec.destroyed` after 30 days.",
            },
            Subresource {
                name: "enrolmenttoken",
                kind: "EnrolmentToken",
                verbs: &["create"],
                description: "Creates a one-time token with which the cluster's agent enrols. It is shown once.",
            },
            Subresource {
                name: "members",
                kind: "ClusterMembers",
                verbs: &["get"],
                description: "The users and teams that have permissions on the cluster.",
            },
        ],
        listing: Listing::Copied,
        ..KindInfo::of::<Self::Object>(&CLUSTERS)
    };
    const COLUMNS: &[Column<Self::Object>] = &[
        column("Region", "Region of the cluster", |cluster| cell(&cluster.spec.region)),
        column("Phase", "Lifecycle phase of the cluster", |cluster| {
            cell(&cluster.status.phase)
        }),
        column("Online", "Whether the agent is connected", |cluster| {
            cell(cluster.status.online)
        }),
        wide_column("Message", "Description of the current problem", |cluster| {
            cell(&cluster.status.message)
        }),
    ];

    fn validate(_old: Option<&Cluster>, new: &Cluster) -> Vec<Cause> {
        cluster::validate(new)
    }

    /// Changing the owner or access list controls who may use the cluster and read its keys, so it needs extra
    /// permissions.
    async fn admit_change(authz: AuthzContext<'_>, change: Change<'_, Cluster>) -> ApiResult<()> {
        let Change { written, .. } = change;
        if !written.changes_grants() {
            return Ok(());
        }
        admit_grants(authz, &CLUSTERS, written).await
    }

    async fn admit_delete(
        backend: &Backend,
        authz: Option<AuthzContext<'_>>,
        object: &Cluster,
    ) -> ApiResult<DeletePlan> {
        let name = object.name();
        let hosted = |tenant: &Value| super::placement::host_of(tenant) == name;

        let mut prefix = format!("cluster {name:?} still hosts tenant clusters");
        if !object.status.online {
            prefix.push_str("; revoke its agent to let the sleeping ones fail over, and see which remain");
        }
        backend
            .ensure_unused(&VIRTUAL_CLUSTER_INSTANCES, &prefix, hosted)
            .await?;

        super::placement::standby::ensure_none_on(&backend.objects, name).await?;

        let prefix = format!("cluster {name:?} still hosts spaces");
        backend.ensure_unused(&SPACE_INSTANCES, &prefix, hosted).await?;

        // Revoke the agent, because a new cluster may reuse the name.
        let revocation = agent_revocation::revocation_op(backend, name, agent_revocation::Cause::Deletion).await?;
        let mut plan = DeletePlan {
            guards: vec![revocation],
            ..DeletePlan::default()
        };

        // The owner of a connected cluster may delete it, but may not see the tenant clusters of every project.
        if let Some(authz) = authz.filter(AuthzContext::is_admin) {
            plan.warnings = removal_warnings(authz.context, Proposal::RemoveHost(name)).await;
        }
        Ok(plan)
    }
}
