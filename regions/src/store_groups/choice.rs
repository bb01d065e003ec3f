//! The inputs of [`StoreChoice`] from the cache, and the group of a tenant cluster that has no host yet.

use hanse_api::access::Project;
use hanse_api::fleet::StoreGroup;
use hanse_api::fleet::placement::Candidate;
use hanse_api::fleet::store_choice::{StoreChoice, StoreRequest};
use hanse_api::fleet::store_group::{BUILT_IN_ID, is_open};
use hanse_api::name::project_of_namespace;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_controller::{CachedObject, ObjectRef};

use crate::cache::ManagementCache;

pub(crate) fn project_of<'a>(cache: &'a ManagementCache, key: &ObjectRef) -> Option<&'a Project> {
    Some(
        &cache
            .projects
            .get_by_name(project_of_namespace(&key.namespace)?)?
            .object,
    )
}

/// Returns true if the tenant clusters of `project` may be in `group`.
pub(crate) fn may_use(cache: &ManagementCache, project: &Project, group: &StoreGroup) -> bool {
    is_open(group)
        && project
            .spec
            .residency
            .allows_group(group, |server| cache.region_of_server(server))
}

/// Returns the groups that can take a tenant cluster of `project` now, the emptiest first.
pub(super) fn available<'a>(cache: &'a ManagementCache, project: &'a Project) -> StoreChoice<'a> {
    let mut groups = Vec::from_iter(cache.groups.all.objects());
    groups.retain(|group| may_use(cache, project, group) && !cache.groups.is_down(group.status.id));
    groups.sort_by_key(|group| cache.groups.tenants.get(&group.status.id).len());
    StoreChoice {
        residency: &project.spec.residency,
        groups,
    }
}

/// Chooses the group of a tenant cluster together with its host.
pub(crate) struct FirstGroup<'a, 'r> {
    cache: &'a ManagementCache,
    project: &'a Project,
    choice: StoreChoice<'a>,
    request: StoreRequest<'r>,
    /// The group in which an earlier attempt may have created the key space.
    attempted: Option<&'r str>,
    /// ID of the group that has kept the key space of a deleted tenant cluster.
    retained: Option<u32>,
    /// The group that an earlier attempt has committed.
    committed: Option<&'a StoreGroup>,
    /// True if only one host can run the tenant cluster, so that it cannot follow a group that has changed its region.
    has_fixed_host: bool,
}

impl<'a, 'r> FirstGroup<'a, 'r> {
    pub(crate) fn new(
        cache: &'a ManagementCache,
        project: &'a Project,
        tenant: &'r VirtualClusterInstance,
        attempted: Option<&'r str>,
        has_fixed_host: bool,
    ) -> Self {
        let request = StoreRequest::of(&tenant.spec.settings);
        let committed = cache.groups.all.get_by_name(&tenant.status.store.group);
        Self {
            committed: committed
                .map(|group| group.object.as_ref())
                .filter(|group| is_open(group) && tenant.status.deletion.restores == 0),
            has_fixed_host,
            cache,
            project,
            choice: available(cache, project),
            request,
            attempted: attempted.filter(|_| request.group.is_empty()),
            retained: cache
                .host_of(&tenant.metadata.uid)
                .map(|store| store.object.spec.group_id()),
        }
    }

    /// Returns the group for a host in `region`, or `None` while the built-in group has no object.
    pub(crate) fn choose(&self, region: Option<&str>) -> Result<Option<&'a CachedObject<StoreGroup>>, String> {
        let groups = &self.cache.groups;
        if let Some(group) = self.committed.filter(|group| groups.is_down(group.status.id)) {
            let name = group.name();
            return Err(format!(
                "its store group {name} is down; wait, or delete the tenant cluster and create it again"
            ));
        }

        if let Some(id) = self.retained.or(self.committed.map(|group| group.status.id)) {
            // From a group that it may no longer use, it migrates once it has a host.
            let kept = groups.by_id(id).map(|group| group.object.as_ref());
            let binding = kept.filter(|group| group.spec.is_regional() && may_use(self.cache, self.project, group));
            let binding = binding.filter(|_| !self.has_fixed_host);
            return match binding.map(|group| group.spec.region.as_str()) {
                Some(home) if region.is_some_and(|region| region != home) => Err(format!(
                    "its data is stored only in region {home}; move it to a cluster there, or change spec.region"
                )),
                _ => Ok(groups.by_id(id)),
            };
        }

        let again = self.attempted.map(|group| StoreRequest { group, ..self.request });
        let chosen = match again.map(|request| self.choice.choose(request, region)) {
            Some(Ok(group)) => group,
            _ => self.choice.choose(self.request, region)?,
        };
        Ok(groups.by_id(chosen.map_or(BUILT_IN_ID, |group| group.status.id)))
    }

    /// Excludes the hosts for which there is no group, and prefers those near the group of an earlier attempt.
    pub(crate) fn narrow(&self, candidates: &mut [Candidate]) {
        let attempted = self.attempted.and_then(|name| self.cache.groups.all.get_by_name(name));
        let attempted = self.committed.or(attempted.map(|group| group.object.as_ref()));
        for candidate in candidates {
            candidate.region_allowed &= self.choose(Some(&candidate.region)).is_ok();
            if attempted.is_some_and(|group| group.spec.region == candidate.region) {
                candidate.preference = 0;
            }
        }
    }
}
