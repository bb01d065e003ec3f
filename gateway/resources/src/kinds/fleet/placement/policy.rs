//! Placement policies, and the field that selects one.

use super::inventory::rules;
use super::survival::{self, Proposal};
use crate::admission::{AnyObject, AuthzContext, Change, TypedKind, find, is_stand_in};
use crate::columns::{Column, cell, column};
use crate::kinds::fleet::residency;
use async_trait::async_trait;
use hanse_api::access::Project;
use hanse_api::fleet::placement::{PlacementError, Rules};
use hanse_api::fleet::placement_policy::{self, DEFAULT_FAILOVER_AFTER_SECONDS};
use hanse_api::fleet::{Cluster, PlacementPolicy, Region};
use hanse_api::kinds::{KindName, PLACEMENT_POLICIES, PROJECTS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::name::project_of_namespace;
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_api::tenants::{Settings, VirtualClusterInstance};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::errors;
use hanse_apiserver::hooks::DeletePlan;
use hanse_apiserver::kind::{KindInfo, Listing};
use hanse_state::objects::Stored;
use serde_json::json;

const KIND: &KindName = &PLACEMENT_POLICIES;
/// Field of a project or a tenant cluster that selects a policy.
const FIELD: &str = "spec.placementPolicy";

pub(in crate::kinds) struct PlacementPolicies;

#[async_trait]
impl TypedKind for PlacementPolicies {
    type Object = PlacementPolicy;

    const INFO: KindInfo = KindInfo {
        description: "The regions in which tenant clusters may run, and whether they fail over. A project or tenant \
            cluster selects one with `spec.placementPolicy`, and it cannot be deleted meanwhile. \
            Every user may read it.",
        example: || json!({ "metadata": { "name": "patient" }, "spec": { "failover": { "afterSeconds": 60 } } }),
        listing: Listing::Copied,
        ..KindInfo::of::<Self::Object>(KIND)
    };
    const COLUMNS: &[Column<Self::Object>] = &[
        column(
            "Allowed",
            "Regions in which tenant clusters may run",
            |policy| match policy.spec.allowed_regions.as_slice() {
                [] => "*".to_owned(),
                regions => regions.join(","),
            },
        ),
        column("Preferred", "Regions that are tried first", |policy| {
            policy.spec.preferred_regions.join(",")
        }),
        column(
            "Failover",
            "Time for which a host must be unreachable before a failover",
            failover_cell,
        ),
        column("Standby", "Whether each tenant cluster gets a standby", |policy| {
            cell(policy.spec.standby)
        }),
    ];

    fn validate(_old: Option<&PlacementPolicy>, new: &PlacementPolicy) -> Vec<Cause> {
        placement_policy::validate(new)
    }

    async fn mutate(
        authz: AuthzContext<'_>,
        old: Option<&PlacementPolicy>,
        new: &mut PlacementPolicy,
    ) -> ApiResult<()> {
        let code = survival::take_code(&mut new.metadata);
        if old.is_none_or(|old| old.spec == new.spec) {
            return Ok(());
        }
        survival::admit_update(authz.context, "placement policy", &*new, Proposal::Policy(new), &code).await
    }

    /// Only what a request changes is checked, so that the removal of a region does not block unrelated changes.
    async fn admit_change(authz: AuthzContext<'_>, change: Change<'_, PlacementPolicy>) -> ApiResult<()> {
        let Change { old, new, .. } = change;

        let before = &old.spec;
        let after = &new.spec;
        let regions = authz.backend.objects.api::<Region>().select(|_| true).await?;
        let known: Vec<String> = regions.into_iter().map(|region| region.object.metadata.name).collect();
        for (field, before, after) in [
            ("spec.allowedRegions", &before.allowed_regions, &after.allowed_regions),
            (
                "spec.preferredRegions",
                &before.preferred_regions,
                &after.preferred_regions,
            ),
        ] {
            let is_unknown = |name: &&String| !before.contains(name) && !known.contains(name);
            if let Some(name) = after.iter().find(is_unknown) {
                let problem = format!("{name:?}: no such region; choose from: {}", known.join(", "));
                return Err(errors::invalid_field(KIND, new.name(), field, &problem));
            }
        }

        let allowed = &after.allowed_regions;
        if allowed.is_empty() || *allowed == before.allowed_regions {
            return Ok(());
        }

        let clusters = authz.backend.objects.api::<Cluster>().select(|_| true).await?;
        if clusters.iter().any(|c| allowed.contains(&c.spec.region)) {
            return Ok(());
        }
        let problem =
            format!("{allowed:?}: no connected cluster is in these regions; connect one, or allow another region");
        Err(errors::invalid_field(KIND, new.name(), "spec.allowedRegions", &problem))
    }

    async fn admit_delete(
        backend: &Backend,
        _authz: Option<AuthzContext<'_>>,
        object: &PlacementPolicy,
    ) -> ApiResult<DeletePlan> {
        let name = object.name();
        for kind in [&PROJECTS, &VIRTUAL_CLUSTER_INSTANCES] {
            let objects = backend.objects.api_of::<AnyObject>(kind);
            if let Some(user) = objects
                .select(|user| user.spec["placementPolicy"] == name)
                .await?
                .first()
            {
                let path = format!("{}/{}", user.namespace(), user.name());
                let message = format!(
                    "placement policy {name:?} is still used by {} {}; change its {FIELD} first",
                    kind.kind,
                    path.trim_start_matches('/')
                );
                return Err(Box::new(Status::new(Reason::Conflict, message)));
            }
        }
        Ok(DeletePlan::default())
    }
}

fn failover_cell(policy: &PlacementPolicy) -> String {
    let failover = &policy.spec.failover;
    match failover.enabled {
        Some(false) => "never".to_owned(),
        _ => format!("{}s", failover.after_seconds.unwrap_or(DEFAULT_FAILOVER_AFTER_SECONDS)),
    }
}

/// Asks before another policy or residency of a project lowers what its tenant clusters survive.
pub(in crate::kinds) async fn confirm_project(
    authz: AuthzContext<'_>,
    old: Option<&Project>,
    new: &mut Project,
) -> ApiResult<()> {
    let code = survival::take_code(&mut new.metadata);
    // An undecodable stored object must remain repairable.
    let Some(old) = old.filter(|old| !is_stand_in(&old.metadata)) else {
        return Ok(());
    };

    // The question names tenant clusters, and comes before the admission of the fields.
    if old.spec.residency != new.spec.residency {
        if !authz.is_admin() {
            // The admission rejects it.
            return Ok(());
        }
        residency::check_satisfiable(&authz.backend.objects, new).await?;
    } else if old.spec.placement_policy != new.spec.placement_policy {
        let field = Some("placementPolicy");
        authz.require("update", &PROJECTS, field, "", Some(new.name())).await?;
    } else {
        return Ok(());
    }
    survival::admit_update(authz.context, "project", &*new, Proposal::Project(new), &code).await
}

/// Rejects a new policy or residency of a project that leaves it without a connected cluster.
pub(in crate::kinds) async fn admit_project(authz: AuthzContext<'_>, change: &Change<'_, Project>) -> ApiResult<()> {
    let Change { old, new, .. } = *change;
    if old.spec.placement_policy == new.spec.placement_policy && old.spec.residency == new.spec.residency {
        return Ok(());
    }

    let policies = authz.backend.objects.api::<PlacementPolicy>().select(|_| true).await?;
    let clusters = authz.backend.objects.api::<Cluster>().select(|_| true).await?;
    rules(&policies, &new.spec, &Settings::default())
        .and_then(|rules| check_satisfiable(&rules, new, &clusters))
        .map_err(|reason| errors::invalid_field(&PROJECTS, new.name(), FIELD, &reason.0))
}

/// Admits a change of a tenant cluster's policy, and the host or region that a new tenant cluster asks for.
pub(in crate::kinds) async fn admit_tenant(
    backend: &Backend,
    change: &Change<'_, VirtualClusterInstance>,
) -> ApiResult<()> {
    let Change { old, new, written } = *change;
    let selected = &new.spec.settings.placement_policy;
    let is_selected = selected.is_some() && *selected != old.spec.settings.placement_policy;
    if written.is_update() && !is_selected {
        return Ok(());
    }

    let name = project_of_namespace(new.namespace()).unwrap_or_default();
    // A missing project is reported when the tenant cluster is created.
    let Some(project) = find(backend.objects.api::<Project>(), name).await? else {
        return Ok(());
    };
    if !is_selected && project.spec.placement_policy.is_none() && !project.spec.residency.is_bound() {
        return Ok(());
    }

    // Reading the project has brought the local replica up to date.
    let policies = backend
        .objects
        .api::<PlacementPolicy>()
        .local()
        .select(|_| true)
        .await?;
    let kind = &VIRTUAL_CLUSTER_INSTANCES;
    let reject = |reason: PlacementError| errors::invalid_field(kind, new.name(), FIELD, &reason.0);
    let rules = rules(&policies, &project.spec, &new.spec.settings).map_err(reject)?;
    if rules.allowed_regions.is_none() && !project.spec.residency.is_bound() {
        return Ok(());
    }

    let clusters = backend.objects.api::<Cluster>().local().select(|_| true).await?;
    check_satisfiable(&rules, &project, &clusters).map_err(reject)?;

    let rules = rules.confined(&project, new);
    // A deleted tenant cluster cannot be edited. It comes back unschedulable, and can then be moved.
    let is_new = !written.is_update() && new.status.deletion.restores == 0;
    if is_new && let Some((field, problem)) = conflicting_request(&rules, new, &clusters) {
        return Err(errors::invalid_field(kind, new.name(), &field, &problem));
    }
    Ok(())
}

/// Fails if `rules` exclude every connected cluster that the project allows.
fn check_satisfiable(rules: &Rules, project: &Project, clusters: &[Stored<Cluster>]) -> Result<(), PlacementError> {
    let Some(regions) = &rules.allowed_regions else {
        return Ok(());
    };
    let allows = |region: &str| rules.allows_region(region) && project.spec.residency.allows_region(region);
    let fits = |c: &Stored<Cluster>| project.spec.allows_cluster(&c.metadata.name) && allows(&c.spec.region);
    if project.spec.allowed_clusters.is_empty() || clusters.iter().any(fits) {
        return Ok(());
    }
    Err(PlacementError(format!(
        "the project allows no connected cluster in the policy's regions ({}); choose another policy, or ask an \
         administrator to change the project's spec.allowedClusters or spec.residency",
        regions.join(", ")
    )))
}

/// Returns the field and the problem if `tenant` asks for a host or a region that `rules` exclude.
fn conflicting_request(
    rules: &Rules,
    tenant: &VirtualClusterInstance,
    clusters: &[Stored<Cluster>],
) -> Option<(String, String)> {
    let allowed = rules.allowed_regions.as_ref()?.join(", ");
    let problem =
        |value: &str| format!("{value:?}: the residency or placement policy allows only these regions: {allowed}");

    let host = &tenant.spec.cluster_ref.cluster;
    let is_excluded = |c: &Stored<Cluster>| c.metadata.name == *host && !rules.allows_region(&c.spec.region);
    if clusters.iter().any(is_excluded) {
        return Some(("spec.clusterRef.cluster".to_owned(), problem(host)));
    }

    let region = tenant.spec.settings.region.as_ref()?;
    (!rules.allows_region(region)).then(|| ("spec.region".to_owned(), problem(region)))
}
