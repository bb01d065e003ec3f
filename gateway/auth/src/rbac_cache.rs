//! Cache of all teams, roles and ClusterAccess objects, which every request needs. It is reloaded when one of them
//! changes.

use crate::permission_changes::Generation;
use hanse_api::Resource;
use hanse_api::access::user::MANAGEMENT_ADMIN;
use hanse_api::access::{
    ClusterAccess, ClusterAccessSpec, ClusterRoleTemplate, EntityInfo, GROUP_ADMINS, GROUP_AUTHENTICATED,
    GROUP_TEAM_PREFIX, GROUP_USER_PREFIX, Owner, PolicyRule, Principal, Role, RoleName, Roles, Team, TeamSpec, User,
};
use hanse_api::kinds::{KindName, TEAMS};
use hanse_api::name::check_subdomain;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_base::cache::GenerationalCache;
use hanse_state::objects::Objects;
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Maximum number of objects per kind. Exceeding it is an error rather than a silent loss of permissions.
const MAX_OBJECTS: usize = 20_000;
/// Maximum number of entries in a `LookupCache`.
const CACHE_CAPACITY: usize = 4096;
/// Label on roles that projects may grant.
const PROJECT_ROLE_LABEL: &str = "loft.sh/project-role";

/// Teams, roles and ClusterAccess objects at one point in time.
#[derive(Debug, Default)]
pub struct RbacSnapshot {
    teams: BTreeMap<String, TeamSpec>,
    roles: BTreeMap<String, Vec<PolicyRule>>,
    project_roles: Vec<String>,
    cluster_accesses: BTreeMap<String, ClusterAccessSpec>,
}

impl RbacSnapshot {
    /// Returns the names of the teams that a user with these groups belongs to.
    pub fn teams_of(&self, user: &str, groups: &[String]) -> Vec<&str> {
        let is_member = |(_, team): &(&String, &TeamSpec)| team.has_member(user, groups);
        self.teams
            .iter()
            .filter(is_member)
            .map(|(name, _)| name.as_str())
            .collect()
    }

    /// Returns the names of all teams.
    pub fn team_names(&self) -> impl Iterator<Item = &str> {
        self.teams.keys().map(String::as_str)
    }

    /// Returns the principal for `user`, including the groups derived from teams and roles.
    pub fn user_principal(&self, user: User) -> Principal {
        let name = user.metadata.name;
        let mut groups = user.spec.own_groups();
        let teams = self.teams_of(&name, &groups);

        let team_roles = teams.iter().filter_map(|t| self.team(t)).flat_map(|t| &t.cluster_roles);
        let is_admin_role = |role: &RoleName| role.name == MANAGEMENT_ADMIN;
        let is_admin = user.spec.cluster_roles.iter().chain(team_roles).any(is_admin_role);

        groups.extend(teams.iter().map(|team| format!("{GROUP_TEAM_PREFIX}{team}")));
        groups.extend([GROUP_AUTHENTICATED.to_owned(), format!("{GROUP_USER_PREFIX}{name}")]);
        if is_admin && !groups.iter().any(|group| group == GROUP_ADMINS) {
            groups.push(GROUP_ADMINS.to_owned());
        }

        Principal {
            user: name,
            uid: user.metadata.uid,
            groups,
            ..Principal::default()
        }
    }

    /// Returns the principal for a team's access key. It represents the team, not any member.
    pub fn team_principal(&self, name: &str) -> Principal {
        let group = format!("{GROUP_TEAM_PREFIX}{name}");
        let mut groups = vec![group.clone(), GROUP_AUTHENTICATED.to_owned()];
        let roles = self
            .team(name)
            .map(|team| team.cluster_roles.as_slice())
            .unwrap_or_default();
        if roles.iter().any(|role| role.name == MANAGEMENT_ADMIN) {
            groups.push(GROUP_ADMINS.to_owned());
        }
        Principal {
            user: group,
            groups,
            ..Principal::default()
        }
    }

    /// Returns the team called `name`.
    pub fn team(&self, name: &str) -> Option<&TeamSpec> {
        self.teams.get(name)
    }

    /// Returns the summary of a team that other objects embed.
    pub fn entity(&self, name: &str) -> EntityInfo {
        let team = self.teams.get(name);
        EntityInfo {
            name: name.to_owned(),
            display_name: team.map(|t| t.display_name.clone()).unwrap_or_default(),
            username: team.map(|t| t.username.clone()).unwrap_or_default(),
        }
    }

    /// Returns the management role called `name`.
    pub fn role(&self, name: &str) -> Option<Role> {
        self.roles.get(name).map(|rules| Role {
            name: name.to_owned(),
            rules: rules.clone(),
            ..Role::default()
        })
    }

    /// Returns the management roles of a principal: `own_roles`, and those of the principal's teams.
    pub(crate) fn management_roles(&self, own_roles: &[RoleName], principal: &Principal) -> Vec<Role> {
        // Pairs of a role and the team that grants it. The user's own roles come first.
        let mut names: Vec<(&str, &str)> = own_roles.iter().map(|role| (role.name.as_str(), "")).collect();
        for team in principal.teams() {
            let roles = self.team(team).map(|t| t.cluster_roles.as_slice()).unwrap_or_default();
            names.extend(roles.iter().map(|role| (role.name.as_str(), team)));
        }

        names.sort_unstable();
        names.dedup_by_key(|(role, _)| *role);

        let role = |(name, team): (&str, &str)| {
            self.role(name).map(|role| Role {
                team: team.to_owned(),
                ..role
            })
        };
        names.into_iter().filter_map(role).collect()
    }

    /// Returns the name of a ClusterAccess that admits `principal` to a connected cluster, if there is one.
    pub(crate) fn cluster_access(&self, principal: &Principal, cluster: &str) -> Option<&str> {
        let mut all = self.cluster_accesses.iter();
        all.find(|(_, access)| access.grants_access(principal, cluster))
            .map(|(name, _)| name.as_str())
    }

    /// Returns the ClusterRoles that `principal` has in a connected cluster.
    pub(crate) fn cluster_roles(&self, principal: &Principal, cluster: &str) -> BTreeSet<String> {
        let all = self.cluster_accesses.values();
        let matching = all.filter(|access| access.grants_access(principal, cluster));
        matching.flat_map(ClusterAccessSpec::roles).collect()
    }

    /// Returns the ClusterAccess objects that admit `principal` to any connected cluster, with their names.
    pub fn cluster_accesses<'a>(
        &'a self,
        principal: &'a Principal,
    ) -> impl Iterator<Item = (&'a String, &'a ClusterAccessSpec)> {
        let admits = |access: &ClusterAccessSpec| {
            let mut clusters = access.clusters.iter();
            clusters.any(|cluster| access.grants_access(principal, cluster))
        };
        self.cluster_accesses.iter().filter(move |(_, access)| admits(access))
    }

    /// Returns the role called `name`, if projects may grant it.
    pub(crate) fn project_role(&self, name: &str) -> Option<Role> {
        self.role(name).filter(|_| self.project_roles.iter().any(|r| r == name))
    }
}

/// Cache of the current teams and roles, and of role lookups.
#[derive(Clone)]
pub struct RbacCache {
    objects: Objects,
    generation: Generation,
    cached: Arc<RwLock<CachedSnapshot>>,
    roles: LookupCache<Arc<Roles>>,
}

/// Store revision and RBAC generation. A lookup returns the same result as long as both are unchanged.
pub type CacheVersion = (i64, u64);

/// Cache of lookup results, each valid for one `CacheVersion`. Cheap to clone.
#[derive(Clone)]
pub struct LookupCache<T>(Arc<Mutex<GenerationalCache<(CacheVersion, T)>>>);

impl<T: Clone> Default for LookupCache<T> {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(GenerationalCache::new(CACHE_CAPACITY))))
    }
}

impl<T: Clone> LookupCache<T> {
    /// Returns the value for `key` if it was cached at `version`.
    pub fn get(&self, key: &[u8], version: Option<CacheVersion>) -> Option<T> {
        let (cached_version, value) = self.0.lock().get(key)?;
        (version == Some(cached_version)).then_some(value)
    }

    /// Caches `value`. Read `version` before the lookup, so that a concurrent change invalidates the entry.
    pub fn put(&self, key: Vec<u8>, version: Option<CacheVersion>, value: T) {
        if let Some(version) = version {
            self.0.lock().put(key, (version, value));
        }
    }
}

/// The latest snapshot and its generation.
type CachedSnapshot = Option<(u64, Arc<RbacSnapshot>)>;

impl RbacCache {
    /// Creates an empty cache, which is reloaded whenever `generation` changes.
    pub fn new(objects: Objects, generation: Generation) -> Self {
        Self {
            objects,
            generation,
            cached: Arc::default(),
            roles: LookupCache::default(),
        }
    }

    /// Returns the current cache version, or `None` while changes to teams and roles are not being watched.
    pub fn version(&self) -> Option<CacheVersion> {
        let generation = self.generation.current()?;
        Some((self.objects.store().revision(), generation))
    }

    /// Like [`Self::version`], for a lookup that reads nothing but the snapshot and objects of `kinds`. Writes to other
    /// kinds do not change it.
    pub(crate) fn version_of(&self, kinds: &[KindName]) -> Option<CacheVersion> {
        let generation = self.generation.current()?;
        Some((self.objects.store().machine().unchanged_since(kinds), generation))
    }

    /// Makes the next lookup read the replica. The cache otherwise learns of a change a moment after the replica.
    pub fn invalidate(&self) {
        self.generation.advance();
    }

    /// Returns the roles cached under `key`, or awaits `load` if the store has changed since they were cached.
    pub async fn roles(&self, key: Vec<u8>, load: impl Future<Output = Roles>) -> Arc<Roles> {
        let version = self.version();
        if let Some(roles) = self.roles.get(&key, version) {
            return roles;
        }
        let roles = Arc::new(load.await);
        self.roles.put(key, version, Arc::clone(&roles));
        roles
    }

    /// Returns the principal for a user or team, even a disabled one.
    ///
    /// # Errors
    ///
    /// Returns 404 if the user or team does not exist, or an error from the store.
    pub async fn principal_of(&self, owner: &Owner) -> ApiResult<Principal> {
        let snapshot = self.snapshot().await?;
        let (kind, name) = owner.kind_and_name();
        let not_found = || Box::new(Status::not_found(kind.group, kind.plural, name));
        if *kind == TEAMS {
            if snapshot.team(name).is_none() {
                return Err(not_found());
            }
            return Ok(snapshot.team_principal(name));
        }

        check_subdomain(name).map_err(|_| not_found())?;
        let user = match self.objects.api::<User>().local().get_opt(name).await? {
            Some(user) => user,
            None => self.objects.api().get(name).await?,
        };
        Ok(snapshot.user_principal(user.object))
    }

    /// Returns a snapshot of the teams and roles in the local replica.
    ///
    /// # Errors
    ///
    /// Returns an error if the store fails or holds too many objects of a kind.
    pub async fn snapshot(&self) -> ApiResult<Arc<RbacSnapshot>> {
        // Read the generation before listing, so that a concurrent change makes the next caller reload.
        let generation = self.generation.current();
        if let (Some(generation), Some((cached_generation, cached))) = (generation, self.cached.read().as_ref())
            && generation == *cached_generation
        {
            return Ok(Arc::clone(cached));
        }
        let snapshot = Arc::new(self.load().await?);
        if let Some(generation) = generation {
            *self.cached.write() = Some((generation, Arc::clone(&snapshot)));
        }
        Ok(snapshot)
    }

    async fn load(&self) -> ApiResult<RbacSnapshot> {
        let mut snapshot = RbacSnapshot::default();
        for team in self.list_all::<Team>().await? {
            if team.metadata.deletion_timestamp.is_none() {
                snapshot.teams.insert(team.metadata.name, team.spec);
            }
        }

        for access in self.list_all::<ClusterAccess>().await? {
            if access.metadata.deletion_timestamp.is_none() {
                snapshot.cluster_accesses.insert(access.metadata.name, access.spec);
            }
        }

        let mut roles = self.list_all::<ClusterRoleTemplate>().await?;
        roles.retain(|role| role.spec.management && role.metadata.deletion_timestamp.is_none());
        for role in &roles {
            let name = &role.metadata.name;
            let label = role.metadata.labels.get(PROJECT_ROLE_LABEL);
            if label.is_some_and(|value| value == "true") {
                snapshot.project_roles.push(name.clone());
            }
            snapshot.roles.insert(name.clone(), role.spec.effective_rules(&roles));
        }
        Ok(snapshot)
    }

    /// Lists the objects of a kind, but stops with an error after [`MAX_OBJECTS`].
    async fn list_all<K: Resource>(&self) -> ApiResult<Vec<K>> {
        let mut objects = Vec::new();
        let api = self.objects.api::<K>().local();
        api.scan(|stored| {
            match stored {
                Ok(stored) => objects.push(stored.object),
                Err(error) => tracing::error!(%error, "an undecodable object grants no permissions"),
            }
            if objects.len() > MAX_OBJECTS {
                let message = format!("there are more than {MAX_OBJECTS} {}", K::KIND.plural);
                return Err(Status::new(Reason::InternalError, message).into());
            }
            Ok(())
        })
        .await?;
        Ok(objects)
    }
}
