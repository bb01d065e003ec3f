//! Store groups. Most of their status is queried on each read.

use super::placement::survival::{self, Proposal};
use crate::admission::{AuthzContext, Change, TypedKind};
use crate::columns::{Column, cell, column};
use crate::context::Context;
use async_trait::async_trait;
use hanse_api::fleet::store_group::{self, BUILT_IN_NAME, MAX_STORE_GROUPS, live_status};
use hanse_api::fleet::{MemberRole, Server, StoreGroup, TenantStore};
use hanse_api::kinds::{RETAINED_STORES, STORE_GROUPS, TENANT_STORES};
use hanse_api::quantity::format_bytes;
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::errors;
use hanse_apiserver::hooks::{Caller, DeletePlan, Statuses};
use hanse_apiserver::kind::KindInfo;
use hanse_state::objects::Op;
use serde_json::{Value, json};

/// Number of voters that a regional group gets by default, if its region has that many servers.
const DEFAULT_VOTERS: usize = 3;

pub(crate) struct StoreGroups;

#[async_trait]
impl TypedKind for StoreGroups {
    type Object = StoreGroup;

    const INFO: KindInfo = KindInfo {
        description: "A Raft group that stores the objects of tenant clusters. It cannot be deleted while it has any, \
            including deleted ones that can be restored. Its status is queried on each read.",
        example: || json!({ "metadata": { "name": "eu-local" }, "spec": { "class": "Regional", "region": "eu" } }),
        subresources: &[super::store_repair::REPAIR_PLAN, super::store_repair::REPAIR],
        status_interval: Some(super::server::STATUS_INTERVAL),
        ..KindInfo::of::<Self::Object>(&STORE_GROUPS)
    };
    const COLUMNS: &[Column<Self::Object>] = &[
        column("Class", "Regional or MultiRegion", |group| cell(group.spec.class)),
        column("Region", "Region of the leader", |group| cell(&group.spec.region)),
        column("Ready", "Whether it has a quorum", |group| cell(group.status.ready)),
        column("Leader", "Server that leads it", |group| cell(&group.status.leader)),
        column("Tenants", "Tenant clusters", |group| cell(group.status.tenants)),
        column("Size", "Data size", |group| cell(format_bytes(group.status.bytes))),
    ];
    const KEPT_FIELDS: &[&str] = &["voters"];

    fn validate(old: Option<&StoreGroup>, new: &StoreGroup) -> Vec<Cause> {
        store_group::validate(old, new)
    }

    async fn mutate(authz: AuthzContext<'_>, old: Option<&StoreGroup>, new: &mut StoreGroup) -> ApiResult<()> {
        if old.is_none() && new.spec.is_regional() && new.spec.voters.is_empty() {
            let mut servers = authz.context.cluster_status.servers().await;
            servers.retain(|server| server.spec.region == new.spec.region && server.status.role != MemberRole::None);
            servers.sort_by_key(|server| (!server.status.online, server.status.replicas.len()));
            new.spec.voters = servers
                .into_iter()
                .take(DEFAULT_VOTERS)
                .map(|s| s.metadata.name)
                .collect();
        }

        let code = survival::take_code(&mut new.metadata);
        let Some(old) = old.filter(|old| old.spec.voters != new.spec.voters) else {
            return Ok(());
        };
        if server_problem(old, new, &authz.context.cluster_status.servers().await).is_some() {
            // The admission rejects it, so a question would be pointless.
            return Ok(());
        }
        survival::admit_update(authz.context, "store group", &*new, Proposal::Voters(new), &code).await
    }

    async fn admit_change(authz: AuthzContext<'_>, change: Change<'_, StoreGroup>) -> ApiResult<()> {
        let Change { old, new, written } = change;
        if written.keeps_spec() {
            return Ok(());
        }
        let servers = authz.context.cluster_status.servers().await;
        if let Some((field, problem)) = server_problem(old, new, &servers) {
            return Err(errors::invalid_field(&STORE_GROUPS, new.name(), field, &problem));
        }
        super::residency::admit_group(&authz.backend.objects, old, new).await
    }

    async fn admit_create(backend: &Backend, new: &StoreGroup) -> ApiResult<Vec<Op>> {
        let mut count = 0;
        let visit = |_| {
            count += 1;
            Ok(())
        };
        let revision = backend.objects.api::<StoreGroup>().scan(visit).await?;
        if count >= MAX_STORE_GROUPS {
            return Err(conflict(
                new,
                &format!("would exceed the limit of {MAX_STORE_GROUPS}; delete one first"),
            ));
        }
        Ok(vec![Op::none_created_since(&STORE_GROUPS, "", revision)])
    }

    /// If a tenant cluster arrives after this check, the controller moves it away before it releases the group.
    async fn admit_delete(
        backend: &Backend,
        authz: Option<AuthzContext<'_>>,
        group: &StoreGroup,
    ) -> ApiResult<DeletePlan> {
        // Deleting a lost group is how an administrator ends the moves to it.
        let is_down = match authz {
            Some(authz) => !live_status(group, &authz.context.cluster_status.servers().await).ready,
            None => false,
        };

        for (kind, noun, remedy) in [
            (
                TENANT_STORES,
                "tenant clusters",
                "move them with `hanse move NAME --store-group GROUP`",
            ),
            (
                RETAINED_STORES,
                "deleted tenant clusters",
                "purge them, or wait until they expire",
            ),
        ] {
            // Only the first match is kept. The others are counted.
            let mut count = 0_usize;
            let is_first = |store: &TenantStore| {
                let returns = is_down && store.spec.is_arriving_in(group.status.id);
                let is_here = !returns && store.spec.group_ids().any(|id| id == group.status.id);
                if is_here {
                    count += 1;
                }
                is_here && count == 1
            };

            let found = backend.objects.api_of(&kind).select(is_first).await?;
            if let Some(first) = found.first() {
                let namespace = first.namespace();
                let name = first.name();
                let project = hanse_api::name::project_of_namespace(namespace).unwrap_or(namespace);
                let problem = format!("still has {noun} ({count}, such as {project}/{name}); {remedy}");
                return Err(conflict(group, &problem));
            }
        }

        let servers = backend.objects.api::<Server>().select(|_| true).await?;
        let inside = servers
            .iter()
            .filter(|server| server.spec.region == group.name())
            .count();
        if group.name() == BUILT_IN_NAME || !group.spec.is_regional() && (1..servers.len()).contains(&inside) {
            return Err(conflict(
                group,
                "is a default group, which is needed for as long as its servers exist",
            ));
        }
        Ok(DeletePlan::default())
    }

    async fn decorate(context: &Context, _caller: Caller<'_>, objects: &mut [Value]) {
        if objects.is_empty() {
            return;
        }
        let servers = context.cluster_status.servers().await;
        for object in objects {
            if let Ok(group) = hanse_api::json::decode::<StoreGroup>(object) {
                object["status"] = json!(live_status(&group, &servers));
            }
        }
    }

    async fn sample_statuses(context: &Context) -> Statuses {
        let servers = context.cluster_status.sampled_servers().await;
        // The watch lists the groups next, and reports the error then.
        let groups = context.api::<StoreGroup>().local().select(|_| true).await;
        let groups = groups.into_iter().flatten();
        groups
            .map(|group| (group.name().to_owned(), json!(live_status(&group, &servers))))
            .collect()
    }
}

fn conflict(group: &StoreGroup, problem: &str) -> Box<Status> {
    Box::new(Status::new(
        Reason::Conflict,
        format!("store group {:?} {problem}", group.name()),
    ))
}

/// Returns the field and the problem if the change from `old` to `new` does not fit the live `servers`.
fn server_problem(old: &StoreGroup, new: &StoreGroup, servers: &[Server]) -> Option<(&'static str, String)> {
    let spec = &new.spec;
    let region = &new.spec.region;
    let is_new = old.name().is_empty();
    let region_of = |name: &str| {
        servers
            .iter()
            .find(|server| server.name() == name)
            .map(|server| &server.spec.region)
    };
    let has_servers = |region: &str| servers.iter().any(|server| server.spec.region == region);

    if is_new && !has_servers(region) {
        let problem = format!("{region:?}: it has no server; see `hanse server list`");
        return Some(("spec.region", problem));
    }
    if is_new && has_servers(new.name()) {
        let problem = "the name of a region is reserved for its default group";
        return Some(("metadata.name", problem.to_owned()));
    }

    let mut added = spec.voters.iter().filter(|name| !old.spec.voters.contains(name));
    if spec.is_regional() && spec.voters.is_empty() || added.any(|name| region_of(name) != Some(region)) {
        let problem = format!("must name servers of region {region}; see `hanse server list`");
        return Some(("spec.voters", problem));
    }

    let has_new_learner = !spec.learner.is_empty() && spec.learner != old.spec.learner;
    if has_new_learner && region_of(&spec.learner).is_none_or(|other| other == region) {
        let problem = format!("must name a server outside region {region}; see `hanse server list`");
        return Some(("spec.learner", problem));
    }
    None
}
