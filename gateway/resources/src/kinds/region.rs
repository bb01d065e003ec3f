//! Regions.

use crate::admission::{AuthzContext, KindHooks};
use crate::context::Context;
use async_trait::async_trait;
use hanse_api::access::Principal;
use hanse_api::kinds::{ANNOTATION_REGION, CLUSTERS, KindName, REGIONS};
use hanse_api::resources::region;
use hanse_api::status::{ApiResult, Cause};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::hooks::DeletePlan;
use hanse_apiserver::kind::schema::KindSchemas;
use hanse_apiserver::kind::{Column, Kind, Subresource, cell, check, column};
use hanse_apiserver::object;
use serde_json::{Value, json};

pub(super) struct Regions;

impl Kind for Regions {
    fn names(&self) -> &'static KindName {
        &REGIONS
    }

    fn singular(&self) -> &'static str {
        "region"
    }

    fn description(&self) -> &'static str {
        "A region: a failure domain with its own servers and connected clusters. It cannot be deleted while it has \
         connected clusters."
    }

    fn example(&self) -> Value {
        json!({ "metadata": { "name": "north" }, "spec": { "displayName": "North" } })
    }

    fn subresources(&self) -> &'static [Subresource] {
        &[
            Subresource {
                name: "jointoken",
                kind: "JoinToken",
                verbs: &["create"],
                description: "Creates a one-time token with which a server joins the region. It is shown once. For administrators.",
            },
            super::placement::drain::DRAIN_PLAN,
        ]
    }

    fn schemas(&self) -> KindSchemas {
        KindSchemas::of::<hanse_api::resources::RegionSpec, hanse_api::resources::RegionStatus>()
    }

    fn is_served_as_stored(&self, _extended: bool) -> bool {
        true
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            column("Coordinator", "Server that runs the region's controllers"),
            column("Drain", "Whether the region is drained"),
        ];
        COLUMNS
    }

    fn cells(&self, object: &Value) -> Vec<Value> {
        vec![cell(object, "/status/coordinator"), cell(object, "/spec/drain")]
    }

    fn validate(&self, object: &Value) -> Vec<Cause> {
        check(object, region::validate)
    }
}

#[async_trait]
impl KindHooks for Regions {
    /// A drain is admitted here, because only this hook can ask for the live status of the servers.
    async fn mutate(
        &self,
        context: &Context,
        _principal: &Principal,
        old: Option<&Value>,
        new: &mut Value,
    ) -> ApiResult<()> {
        super::placement::drain::admit(context, old, new).await
    }

    async fn admit_delete(
        &self,
        backend: &Backend,
        _authz_context: Option<AuthzContext<'_>>,
        object: &Value,
    ) -> ApiResult<DeletePlan> {
        let name = object::name(object);
        let in_region = |cluster: &Value| cluster["metadata"]["annotations"][ANNOTATION_REGION] == name;
        let prefix = format!("region {name:?} still has connected clusters");
        backend.ensure_unused(&CLUSTERS, &prefix, in_region).await?;
        Ok(DeletePlan::default())
    }
}
