//! Placement policies, and the annotation that selects one.

use super::inventory::{region_of, rules};
use crate::admission::{AuthzContext, KindHooks, TypedChange};
use crate::kinds::nodes::{find, invalid, list};
use async_trait::async_trait;
use hanse_api::ObjectMeta;
use hanse_api::kinds::{
    ANNOTATION_REQUESTED_REGION, CLUSTERS, KindName, PLACEMENT_POLICIES, PROJECTS, REGIONS, VIRTUAL_CLUSTER_INSTANCES,
};
use hanse_api::name::project_of_namespace;
use hanse_api::placement::Rules;
use hanse_api::resources::placement_policy::{
    self, ANNOTATION_PLACEMENT_POLICY, DEFAULT_FAILOVER_AFTER_SECONDS, selected,
};
use hanse_api::resources::{Cluster, PlacementPolicy, PlacementPolicySpec, Project, Region, VirtualClusterInstance};
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::hooks::DeletePlan;
use hanse_apiserver::kind::schema::KindSchemas;
use hanse_apiserver::kind::{Column, Kind, check, column, typed};
use hanse_apiserver::object;
use serde_json::{Value, json};

const KIND: &KindName = &PLACEMENT_POLICIES;
/// Subresource of a project whose `update` permission allows changing the project's policy.
const PROJECT_SUBRESOURCE: &str = "placementPolicy";

pub(in crate::kinds) struct PlacementPolicies;

impl Kind for PlacementPolicies {
    fn names(&self) -> &'static KindName {
        KIND
    }

    fn singular(&self) -> &'static str {
        "placementpolicy"
    }

    fn description(&self) -> &'static str {
        "The regions in which tenant clusters may run, and whether they fail over. A project or tenant cluster selects \
         one with the annotation `hanse.dev/placement-policy`, and it cannot be deleted meanwhile. Every user may read \
         it."
    }

    fn example(&self) -> Value {
        json!({ "metadata": { "name": "patient" }, "spec": { "failover": { "afterSeconds": 60 } } })
    }

    fn has_status(&self) -> bool {
        false
    }

    fn schemas(&self) -> KindSchemas {
        KindSchemas::of::<PlacementPolicySpec, ()>()
    }

    fn is_served_as_stored(&self, _extended: bool) -> bool {
        true
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            column("Allowed", "Regions in which tenant clusters may run"),
            column("Preferred", "Regions that are tried first"),
            column(
                "Failover",
                "Time for which a host must be unreachable before a failover",
            ),
        ];
        COLUMNS
    }

    fn cells(&self, object: &Value) -> Vec<Value> {
        let spec: PlacementPolicySpec = typed(&object["spec"]).unwrap_or_default();
        let allowed = match spec.allowed_regions.is_empty() {
            true => "*".to_owned(),
            false => spec.allowed_regions.join(","),
        };
        let failover = match spec.failover.enabled {
            Some(false) => "never".to_owned(),
            _ => format!(
                "{}s",
                spec.failover.after_seconds.unwrap_or(DEFAULT_FAILOVER_AFTER_SECONDS)
            ),
        };
        vec![allowed.into(), spec.preferred_regions.join(",").into(), failover.into()]
    }

    fn validate(&self, object: &Value) -> Vec<Cause> {
        check(object, placement_policy::validate)
    }
}

#[async_trait]
impl KindHooks for PlacementPolicies {
    /// Only what a request changes is checked, so that the removal of a region does not block unrelated changes.
    async fn admit_change(&self, authz_context: AuthzContext<'_>, old: Option<&Value>, new: &Value) -> ApiResult<()> {
        let change = TypedChange::<PlacementPolicy>::decode(old, new)?;
        let (before, after) = (&change.old.spec, &change.new.spec);
        let regions: Vec<Region> = list(authz_context.backend, &REGIONS, None).await?;
        let known: Vec<String> = regions.into_iter().map(|region| region.metadata.name).collect();
        for (field, before, after) in [
            ("spec.allowedRegions", &before.allowed_regions, &after.allowed_regions),
            (
                "spec.preferredRegions",
                &before.preferred_regions,
                &after.preferred_regions,
            ),
        ] {
            if let Some(name) = after
                .iter()
                .find(|name| !before.contains(name) && !known.contains(name))
            {
                let problem = format!("{name:?}: no such region; choose from: {}", known.join(", "));
                return Err(invalid(KIND, new, field, &problem));
            }
        }
        let allowed = &after.allowed_regions;
        if allowed.is_empty() || *allowed == before.allowed_regions {
            return Ok(());
        }
        let clusters: Vec<Cluster> = list(authz_context.backend, &CLUSTERS, None).await?;
        if clusters.iter().any(|c| allowed.iter().any(|name| name == region_of(c))) {
            return Ok(());
        }
        let problem =
            format!("{allowed:?}: no connected cluster is in these regions; connect one, or allow another region");
        Err(invalid(KIND, new, "spec.allowedRegions", &problem))
    }

    async fn admit_delete(
        &self,
        backend: &Backend,
        _authz_context: Option<AuthzContext<'_>>,
        object: &Value,
    ) -> ApiResult<DeletePlan> {
        let name = object::name(object);
        for kind in [&PROJECTS, &VIRTUAL_CLUSTER_INSTANCES] {
            let objects: Vec<Value> = list(backend, kind, None).await?;
            if let Some(user) = objects.iter().find(|object| selected_by(object) == name) {
                let path = format!("{}/{}", object::meta_str(user, "namespace"), object::name(user));
                let message = format!(
                    "placement policy {name:?} is still used by {} {}; change its annotation \
                     {ANNOTATION_PLACEMENT_POLICY} first",
                    kind.kind,
                    path.trim_start_matches('/')
                );
                return Err(Box::new(Status::new(Reason::Conflict, message)));
            }
        }
        Ok(DeletePlan::default())
    }
}

/// Returns the name of the policy that an object selects, or an empty string.
fn selected_by(object: &Value) -> &str {
    let name = &object["metadata"]["annotations"][ANNOTATION_PLACEMENT_POLICY];
    name.as_str().unwrap_or_default()
}

fn annotation_field(annotation: &str) -> String {
    format!("metadata.annotations[{annotation}]")
}

/// Admits a change of a project's policy. It is a restriction, so the project's administrators may not change it.
pub(in crate::kinds) async fn admit_project(
    authz_context: AuthzContext<'_>,
    old: Option<&Value>,
    new: &Value,
) -> ApiResult<()> {
    if old.map_or("", selected_by) == selected_by(new) {
        return Ok(());
    }
    if old.is_some() {
        let target = ("", Some(object::name(new)));
        authz_context
            .require("update", &PROJECTS, Some(PROJECT_SUBRESOURCE), target)
            .await?;
    }
    let project = TypedChange::<Project>::decode(None, new)?.new;
    let policies: Vec<PlacementPolicy> = list(authz_context.backend, KIND, None).await?;
    let clusters: Vec<Cluster> = list(authz_context.backend, &CLUSTERS, None).await?;
    rules(&policies, &project.metadata, &ObjectMeta::default())
        .and_then(|rules| check_satisfiable(&rules, &project, &clusters))
        .map_err(|reason| rejected_selection(&PROJECTS, new, &reason))
}

/// Admits a change of a tenant cluster's policy, and the host or region that a new tenant cluster asks for.
pub(in crate::kinds) async fn admit_tenant(backend: &Backend, old: Option<&Value>, new: &Value) -> ApiResult<()> {
    let is_selected = !selected_by(new).is_empty() && old.map_or("", selected_by) != selected_by(new);
    if old.is_some() && !is_selected {
        return Ok(());
    }
    let name = project_of_namespace(object::meta_str(new, "namespace")).unwrap_or_default();
    // A missing project is reported when the tenant cluster is created.
    let Some((project, _)) = find::<Project>(backend, &PROJECTS, "", name).await? else {
        return Ok(());
    };
    if !is_selected && selected(&project.metadata).is_none() {
        return Ok(());
    }
    let policies: Vec<PlacementPolicy> = list(backend, KIND, None).await?;
    let clusters: Vec<Cluster> = list(backend, &CLUSTERS, None).await?;
    let (kind, tenant) = (
        &VIRTUAL_CLUSTER_INSTANCES,
        TypedChange::<VirtualClusterInstance>::decode(None, new)?.new,
    );
    let rules = rules(&policies, &project.metadata, &tenant.metadata)
        .and_then(|rules| check_satisfiable(&rules, &project, &clusters).map(|()| rules))
        .map_err(|reason| rejected_selection(kind, new, &reason))?;
    match conflicting_request(&rules, &tenant, &clusters).filter(|_| old.is_none()) {
        Some((field, problem)) => Err(invalid(kind, new, &field, &problem)),
        None => Ok(()),
    }
}

fn rejected_selection(kind: &KindName, object: &Value, reason: &str) -> Box<Status> {
    let problem = format!("{:?}: {reason}", selected_by(object));
    invalid(kind, object, &annotation_field(ANNOTATION_PLACEMENT_POLICY), &problem)
}

/// Fails if `rules` exclude every connected cluster that the project allows.
fn check_satisfiable(rules: &Rules, project: &Project, clusters: &[Cluster]) -> Result<(), String> {
    let Some(regions) = &rules.allowed_regions else {
        return Ok(());
    };
    let fits = |c: &Cluster| project.spec.allows_cluster(&c.metadata.name) && rules.allows_region(region_of(c));
    if project.spec.allowed_clusters.is_empty() || clusters.iter().any(fits) {
        return Ok(());
    }
    Err(format!(
        "the project allows no connected cluster in the policy's regions ({}); choose another policy, or ask an \
         administrator to change the project's spec.allowedClusters",
        regions.join(", ")
    ))
}

/// Returns the field and the problem if `tenant` asks for a host or a region that `rules` exclude.
fn conflicting_request(
    rules: &Rules,
    tenant: &VirtualClusterInstance,
    clusters: &[Cluster],
) -> Option<(String, String)> {
    let allowed = rules.allowed_regions.as_ref()?.join(", ");
    let problem = |value: &str| format!("{value:?}: the placement policy allows only these regions: {allowed}");
    let host = &tenant.spec.cluster_ref.cluster;
    let is_excluded = |c: &Cluster| c.metadata.name == *host && !rules.allows_region(region_of(c));
    if clusters.iter().any(is_excluded) {
        return Some(("spec.clusterRef.cluster".to_owned(), problem(host)));
    }
    let region = tenant.metadata.annotations.get(ANNOTATION_REQUESTED_REGION)?;
    let is_excluded = !region.is_empty() && !rules.allows_region(region);
    is_excluded.then(|| (annotation_field(ANNOTATION_REQUESTED_REGION), problem(region)))
}
