//! Regions.

use crate::admission::{AuthzContext, Change, TypedKind};
use crate::columns::{Column, cell, cell_if_set, column};
use async_trait::async_trait;
use hanse_api::fleet::{Region, region};
use hanse_api::kinds::{CLUSTERS, REGIONS};
use hanse_api::status::{ApiResult, Cause};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::hooks::DeletePlan;
use hanse_apiserver::kind::{KindInfo, Listing, Subresource};
use hanse_apiserver::object;
use serde_json::{Value, json};
use std::time::Duration;

/// Longest time from the admission of a change to its commit, which is the timeout of a request.
const MAX_COMMIT_DELAY: Duration = Duration::from_secs(60);

pub(crate) struct Regions;

#[async_trait]
impl TypedKind for Regions {
    type Object = Region;

    const INFO: KindInfo = KindInfo {
        description: "A region: a failure domain with its own servers and connected clusters. It cannot be deleted \
            while it has connected clusters.",
        example: || json!({ "metadata": { "name": "north" }, "spec": { "displayName": "North" } }),
        has_status: true,
        subresources: &[
            Subresource {
                name: "jointoken",
                kind: "JoinToken",
                verbs: &["create"],
                description: "Creates a token with which `spec.uses` servers join the region, by default one. With the \
                    name `-`, each states its own region. The token is shown once. For administrators.",
            },
            super::placement::drain::DRAIN_PLAN,
            super::replacement::REPLACE_PLAN,
            super::write_off::WRITE_OFF,
        ],
        listing: Listing::Copied,
        ..KindInfo::of::<Self::Object>(&REGIONS)
    };
    const COLUMNS: &[Column<Self::Object>] = &[
        column("Coordinator", "Server that runs the region's controllers", |region| {
            cell(&region.status.coordinator)
        }),
        column("Drain", "Whether the region is drained", |region| {
            cell_if_set(region.spec.drain)
        }),
    ];

    fn validate(_old: Option<&Region>, new: &Region) -> Vec<Cause> {
        region::validate(new)
    }

    /// Records how long the previous autonomy can last, because a server that is cut off misses its reduction too.
    async fn mutate(authz: AuthzContext<'_>, old: Option<&Region>, new: &mut Region) -> ApiResult<()> {
        if let Some(old) = old.filter(|old| old.spec.autonomy_seconds > new.spec.autonomy_seconds) {
            let autonomy = Duration::from_secs(old.spec.autonomy_seconds.into());
            let until = authz.context.backend.clock.wall().plus(MAX_COMMIT_DELAY + autonomy);
            new.status.earlier_autonomy_until = old.status.earlier_autonomy_until.max(Some(until));
        }
        Box::pin(super::placement::drain::confirm(authz.context, old, new)).await
    }

    async fn admit_change(authz: AuthzContext<'_>, change: Change<'_, Region>) -> ApiResult<()> {
        super::placement::drain::admit(authz.context, change.old, change.new).await
    }

    async fn admit_delete(
        backend: &Backend,
        _authz: Option<AuthzContext<'_>>,
        object: &Region,
    ) -> ApiResult<DeletePlan> {
        let name = object.name();
        let in_region = |cluster: &Value| object::spec(cluster)["region"] == name;
        let prefix = format!("region {name:?} still has connected clusters");
        backend.ensure_unused(&CLUSTERS, &prefix, in_region).await?;
        Ok(DeletePlan::default())
    }
}
