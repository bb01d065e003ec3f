//! Connected clusters.

pub(crate) mod agent_revocation;

use super::grants::admit_grants;
use crate::admission::{AuthzContext, KindHooks};
use async_trait::async_trait;
use hanse_api::access::changes_grants;
use hanse_api::kinds::{ANNOTATION_REGION, CLUSTERS, KindName, SPACE_INSTANCES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::resources::cluster;
use hanse_api::status::{ApiResult, Cause};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::hooks::DeletePlan;
use hanse_apiserver::kind::schema::KindSchemas;
use hanse_apiserver::kind::{Column, Kind, Subresource, cell, check, column, wide_column};
use hanse_apiserver::object;
use serde_json::{Value, json};

pub(super) struct Clusters;

impl Kind for Clusters {
    fn names(&self) -> &'static KindName {
        &CLUSTERS
    }

    fn singular(&self) -> &'static str {
        "cluster"
    }

    fn description(&self) -> &'static str {
        "A connected cluster, which runs the control planes of tenant clusters. Its agent enrols with a token \
         (subresource `enrolmenttoken`) and dials out to the servers."
    }

    fn example(&self) -> Value {
        json!({
            "metadata": { "name": "lab", "annotations": { ANNOTATION_REGION: "eu" } },
            "spec": { "displayName": "Lab", "networkPeer": true },
        })
    }

    fn subresources(&self) -> &'static [Subresource] {
        const fn sub(
            name: &'static str,
            kind: &'static str,
            verbs: &'static [&'static str],
            description: &'static str,
        ) -> Subresource {
            Subresource {
                name,
                kind,
                verbs,
                description,
            }
        }
        const SUBRESOURCES: &[Subresource] = &[
            sub(
                "accesskey",
                "ClusterAccessKey",
                &["get"],
                "Creates a one-time enrolment token for the cluster's agent, in the format of vCluster Platform.",
            ),
            sub(
                "agentconfig",
                "ClusterAgentConfig",
                &["get"],
                "The settings that the cluster's agent needs.",
            ),
            sub(
                "agentrevocation",
                "AgentRevocation",
                &["create"],
                "Revokes the cluster's agent. Every server closes its sessions and rejects it until an agent \
                 enrols with a new token.",
            ),
            sub(
                "enrolmenttoken",
                "EnrolmentToken",
                &["create"],
                "Creates a one-time token with which the cluster's agent enrols. It is shown once.",
            ),
            sub(
                "members",
                "ClusterMembers",
                &["get"],
                "The users and teams that have permissions on the cluster.",
            ),
        ];
        SUBRESOURCES
    }

    fn schemas(&self) -> KindSchemas {
        KindSchemas::of::<hanse_api::resources::ClusterSpec, hanse_api::resources::ClusterStatus>()
    }

    fn is_served_as_stored(&self, _extended: bool) -> bool {
        true
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            column("Region", "Region of the cluster"),
            column("Phase", "Lifecycle phase of the cluster"),
            column("Online", "Whether the agent is connected"),
            wide_column("Message", "Description of the current problem"),
        ];
        COLUMNS
    }

    fn cells(&self, object: &Value) -> Vec<Value> {
        let region = object["metadata"]["annotations"][ANNOTATION_REGION]
            .as_str()
            .unwrap_or_default();
        vec![
            region.into(),
            cell(object, "/status/phase"),
            cell(object, "/status/online"),
            cell(object, "/status/message"),
        ]
    }

    fn validate(&self, object: &Value) -> Vec<Cause> {
        check(object, cluster::validate)
    }
}

#[async_trait]
impl KindHooks for Clusters {
    /// Changing the owner or access list controls who may use the cluster and read its keys, so it needs extra
    /// permissions.
    async fn admit_change(&self, authz_context: AuthzContext<'_>, old: Option<&Value>, new: &Value) -> ApiResult<()> {
        if old.is_none() && !changes_grants(&Value::Null, &new["spec"]) {
            return Ok(());
        }
        admit_grants(authz_context, &CLUSTERS, old, new).await
    }

    async fn admit_delete(
        &self,
        backend: &Backend,
        _authz_context: Option<AuthzContext<'_>>,
        object: &Value,
    ) -> ApiResult<DeletePlan> {
        let name = object::name(object);
        let hosted = |tenant: &Value| super::placement::host_of(tenant) == name;
        let prefix = format!("cluster {name:?} still hosts tenant clusters");
        backend
            .ensure_unused(&VIRTUAL_CLUSTER_INSTANCES, &prefix, hosted)
            .await?;
        let prefix = format!("cluster {name:?} still hosts spaces");
        backend.ensure_unused(&SPACE_INSTANCES, &prefix, hosted).await?;
        // Revoke the agent, because a new cluster may reuse the name.
        Ok(DeletePlan {
            guards: vec![agent_revocation::revocation_op(backend, name).await?],
            ..DeletePlan::default()
        })
    }
}
