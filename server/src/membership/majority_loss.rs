//! Offline recovery from the permanent loss of a majority (`docs/design/servers.md#diagnostics-and-recovery`).
//!
//! The data is changed in place. Every step can be repeated, and a marker file keeps the server from starting until
//! all of them are complete.
//!
//! Only the groups that are on every server are changed. The other servers that respond stay members, and receive the
//! recovered state as learners. Regional groups keep their replicas, and are repaired online if they have no quorum.

use super::fencing;
use super::recovery::server_config;
use crate::backup::ownership::{self, RegionalData};
use crate::config::ServerConfig;
use crate::diagnostics::local::peer_access;
use crate::error::ServerError;
use crate::files::{self, DataDirLock, RECOVERY_MARKER};
use crate::keys::keyring::Keyring;
use hanse_api::fleet::{Server, StoreGroup};
use hanse_api::kinds::SERVERS;
use hanse_base::BoxError;
use hanse_base::clock::SharedClock;
use hanse_base::rng::SharedRng;
use hanse_base::shutdown::Shutdown;
use hanse_base::supervisor::Supervisor;
use hanse_consensus::identity::{stored_groups, stored_id};
use hanse_consensus::probe::ProbeResponse;
use hanse_consensus::recovery::survivor::{self, LogEnd, NewGeneration, read_log_end};
use hanse_consensus::{ClusterMembership, GROUPS, GroupId, MemberInfo, NodeId};
use hanse_os::fs::{FileMode, sync_parent_dir, write_atomic};
use hanse_regions::audit::server_author;
use hanse_regions::placement::host_epochs;
use hanse_regions::servers::join;
use hanse_state::backup::{copies, mark_restored};
use hanse_state::engine::{LogWriter, SharedEngine, WriterOptions};
use hanse_state::objects::{Objects, Page, Stored};
use hanse_state::{LocalKeySpaces, LocalStore, LocalStoreDeps, Store};
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Time that the temporary stores get for each phase of their shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(600);

/// Reason why a server's data must not become a new cluster.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Refusal {
    #[error("this server has no complete copy of the data: use another server, or restore a backup")]
    NoData,
    #[error("this server was removed from the installation: empty its directory and join it again")]
    Removed,
    #[error("a quorum is reachable, so no recovery is needed: start this server, and remove lost ones as usual")]
    QuorumReachable,
    #[error("the other servers have a quorum again: remove this server there, empty its directory and join it again")]
    QuorumReturned,
    #[error("server {0} has more recent data: stop it, and run this command there")]
    Behind(String),
    #[error("a server has started or stopped since the confirmation: run this command again")]
    ServersChanged,
}

/// Decides whether the server `id` may be recovered, given the `responses` of the others by name. After an interrupted
/// recovery, it can no longer be part of their quorum.
fn decide(
    id: NodeId,
    was_interrupted: bool,
    logs: &BTreeMap<GroupId, LogEnd>,
    responses: &BTreeMap<String, ProbeResponse>,
) -> Result<(), Refusal> {
    // Other groups may have their own servers, and a quorum of those does not help the installation.
    let built_in = || GROUPS.iter().filter_map(|group| logs.get(group));
    if built_in().any(|log| log.membership.members.is_empty()) {
        return Err(Refusal::NoData);
    }

    let is_member = built_in().all(|log| log.membership.members.contains_key(&id));
    if !is_member || responses.values().any(|response| response.removed.contains(&id)) {
        return Err(Refusal::Removed);
    }

    let has_data = |response: &&ProbeResponse| response.groups.values().any(|group| group.last_index > 0);
    let running: BTreeSet<NodeId> = responses
        .values()
        .filter(has_data)
        .map(|response| response.id)
        .collect();
    let has_quorum = |membership: &ClusterMembership| {
        let others = membership.voters.intersection(&running).count();
        let counts_itself = !was_interrupted && membership.voters.contains(&id);
        let votes = if counts_itself { others + 1 } else { others };
        others > 0 && votes > membership.voters.len() / 2
    };
    let reported = responses
        .values()
        .flat_map(|response| response.groups.range(..=GroupId::TENANTS));
    if reported.map(|(_, group)| &group.membership).any(has_quorum) {
        return Err(if was_interrupted {
            Refusal::QuorumReturned
        } else {
            Refusal::QuorumReachable
        });
    }

    for (name, response) in responses {
        let index = |group| response.groups.get(group).map_or(0, |state| state.last_index);
        let mut order = logs.iter().map(|(group, log)| index(group).cmp(&log.index));
        let has_longer_logs = order.clone().all(|order| order.is_ge()) && order.any(|order| order.is_gt());

        // That server has started and erased replicas by what it has applied, so the registry must not go back on it.
        let applied = response
            .groups
            .get(&GroupId::MANAGEMENT)
            .map(|state| state.applied_index);
        let has_later_registry = applied > logs.get(&GroupId::MANAGEMENT).map(|log| log.index);
        if has_longer_logs || has_later_registry {
            return Err(Refusal::Behind(name.clone()));
        }
    }
    Ok(())
}

/// Returns true if a server runs a store group, or a generation of one, that a registry with `groups` and `last_id`
/// lacks. The index of a restored registry does not show that. It would give that ID or generation out a second time.
fn runs_unknown_group(response: &ProbeResponse, groups: &[StoreGroup], last_id: GroupId) -> bool {
    let has_later_generation = |group: &StoreGroup| {
        let state = response.groups.get(&GroupId(group.status.id));
        group.spec.is_regional() && state.is_some_and(|state| state.generation > ownership::generation(group))
    };
    response.groups.keys().any(|id| *id > last_id) || groups.iter().any(has_later_generation)
}

/// What a recovery would do with the other servers and the regional store groups.
#[derive(Clone, Debug, Default)]
pub struct RecoveryPlan {
    /// Names of the servers that respond, and stay members.
    pub kept: BTreeSet<String>,
    /// The servers that are removed, by name, each with its address and the reason.
    pub removed: BTreeMap<String, String>,
    /// Names of the regional groups that have no quorum without those, and need a repair afterwards.
    pub groups_to_repair: Vec<String>,
    /// The responses of the servers that are kept, by name.
    responses: BTreeMap<String, ProbeResponse>,
}

/// A stopped server whose data directory is locked for a recovery.
pub struct Survivor {
    config: ServerConfig,
    engine: SharedEngine,
    /// The logs of the groups that are on every server.
    logs: BTreeMap<GroupId, LogEnd>,
    /// Absent during a restore, which holds the lock itself.
    _lock: Option<DataDirLock>,
}

impl Survivor {
    /// Opens the data of the server that is configured at `path`.
    ///
    /// # Errors
    ///
    /// Returns an error if the server is running, or its data is missing, damaged or owned by another user.
    pub fn open(path: &Path) -> Result<Self, ServerError> {
        let config: ServerConfig = hanse_base::config::load(path)?;
        let store_dir = files::store_dir(&config.data_dir);
        let raft_dir = config.data_dir.join("raft");

        check_owner(&store_dir)?;
        let lock = files::lock_data_dir(&config.data_dir)?;
        files::check_free_space(&config.data_dir)?;
        let config = server_config::effective_config(config)?;

        let stored = stored_id(&raft_dir).map_err(|error| ServerError::component("reading the log", error))?;
        if let Some(found) = stored.filter(|id| *id != config.id) {
            let message = format!("the data belongs to the server with id {found}: use that server's configuration");
            return Err(ServerError::Restore(message));
        }

        let engine = files::open_engine(&config.data_dir)?;
        Self::with_engine(config, engine, Some(lock))
    }

    fn with_engine(config: ServerConfig, engine: SharedEngine, lock: Option<DataDirLock>) -> Result<Self, ServerError> {
        // A restore creates only the store.
        let raft_dir = config.data_dir.join("raft");
        std::fs::create_dir_all(&raft_dir).map_err(|error| ServerError::component("creating a directory", error))?;

        let read_error = |error| ServerError::component("reading the log", error);
        let mut logs = BTreeMap::new();
        let mirrors = survivor::stored_mirrors(&engine, &raft_dir).map_err(read_error)?;
        for group in &mirrors | &BTreeSet::from(GROUPS) {
            logs.insert(group, read_log_end(&engine, &raft_dir, group).map_err(read_error)?);
        }
        Ok(Self {
            config,
            engine,
            logs,
            _lock: lock,
        })
    }

    /// Returns the server's name.
    pub fn name(&self) -> &str {
        &self.config.name
    }

    /// Returns the latest membership of the management group in this server's log.
    fn members(&self) -> BTreeMap<NodeId, MemberInfo> {
        let log = self.logs.get(&GroupId::MANAGEMENT);
        log.map(|log| log.membership.members.clone()).unwrap_or_default()
    }

    /// Contacts the other servers, and returns what a recovery would do.
    ///
    /// # Errors
    ///
    /// Returns an error if a quorum is reachable, this server was removed or has no data, or another one is ahead.
    pub async fn check(&self, clock: &SharedClock) -> Result<RecoveryPlan, ServerError> {
        let keyring = Keyring::load(&self.config.tls, clock).await?;
        let (prober, mut members) = peer_access(&self.config, &keyring, clock)?;
        for (id, info) in self.logs.values().flat_map(|log| &log.membership.members) {
            members.entry(*id).or_insert_with(|| info.member.clone());
        }
        members.retain(|_, member| member.name != self.config.name);

        let own_members = self.members();
        let mut plan = RecoveryPlan::default();
        let mut responses = BTreeMap::new();
        for (member, outcome) in members.values().zip(prober.probe(&members).await.into_values()) {
            let name = member.name.clone();
            let response = match outcome {
                Ok(response) => response,
                Err(error) => {
                    plan.removed.insert(name, format!("{}: {error}", member.address));
                    continue;
                }
            };

            if own_members
                .get(&response.id)
                .is_some_and(|info| info.member.name == name)
            {
                plan.kept.insert(name.clone());
                plan.responses.insert(name.clone(), response.clone());
            } else {
                let state = format!("{}: running, but not a member", member.address);
                plan.removed.insert(name.clone(), state);
            }
            responses.insert(name, response);
        }
        // A server that has rejoined may be listed under its former ID too.
        plan.removed.retain(|name, _| !plan.kept.contains(name));

        let was_interrupted = self.config.data_dir.join(RECOVERY_MARKER).exists();
        decide(self.config.id, was_interrupted, &self.logs, &responses).map_err(refused)?;
        plan.groups_to_repair = self.check_groups(&plan.responses)?;
        Ok(plan)
    }

    /// Returns the regional groups that have no quorum among this server and the `kept` ones. Fails if one of those
    /// knows more of the store groups.
    fn check_groups(&self, kept: &BTreeMap<String, ProbeResponse>) -> Result<Vec<String>, ServerError> {
        let read_error = |error| ServerError::component("reading the store groups", error);
        let mut groups = ownership::store_groups(self.engine.as_ref()).map_err(read_error)?;
        let last_id = ownership::last_group_id(self.engine.as_ref()).map_err(read_error)?;
        for (name, response) in kept {
            if runs_unknown_group(response, &groups, last_id) {
                return Err(refused(Refusal::Behind(name.clone())));
            }
        }

        let stored = stored_groups(&self.engine).map_err(|error| ServerError::component("reading the log", error))?;
        let has_replica = |server: &str, id: GroupId| {
            let state = kept.get(server).and_then(|response| response.groups.get(&id));
            state.is_some_and(|state| state.last_index > 0) || (server == self.name() && stored.contains(&id))
        };
        groups.retain(|group| {
            let voters = &group.spec.voters;
            let left = voters
                .iter()
                .filter(|voter| has_replica(voter, GroupId(group.status.id)));
            group.spec.is_regional() && 2 * left.count() <= voters.len()
        });
        Ok(groups.into_iter().map(|group| group.metadata.name).collect())
    }

    /// Checks again, makes this server the only voter, and removes the servers that the `confirmed` plan does not keep.
    /// Returns a warning for each tenant cluster without data.
    ///
    /// # Errors
    ///
    /// Returns an error if [`Self::check`] fails or has another result, or the data cannot be written. The recovery
    /// must then be repeated.
    pub async fn recover(
        self,
        confirmed: &RecoveryPlan,
        clock: &SharedClock,
        rng: &SharedRng,
    ) -> Result<Vec<String>, ServerError> {
        let plan = self.check(clock).await?;
        if plan.kept != confirmed.kept {
            return Err(refused(Refusal::ServersChanged));
        }

        let outcome = self.rewrite(&plan, clock, rng).await;
        outcome.map_err(|error| ServerError::component("the recovery", error))
    }

    /// Returns the generation in which the groups continue, beyond the terms and logs of all their members.
    fn next_generation(&self, plan: &RecoveryPlan) -> Result<NewGeneration, BoxError> {
        let own = self.config.initial_members().remove(&self.config.id);
        let own = own.ok_or("the configuration has no [[member]] section for this server")?;

        let mut members = self.members();
        members.retain(|_, info| plan.kept.contains(&info.member.name));
        for info in members.values_mut() {
            // The leader chooses the voters anew.
            info.promoting = false;
            info.demoting = false;
        }
        members.insert(self.config.id, MemberInfo::new(own));

        let mut latest = 0;
        for group in self.logs.keys() {
            latest = latest.max(survivor::stored_generation(&self.engine, *group)?);
        }
        let mut highest_index = 0;
        for state in plan.responses.values().flat_map(|response| response.groups.values()) {
            latest = latest.max(state.generation);
            highest_index = highest_index.max(state.last_index);
        }

        Ok(NewGeneration {
            number: latest.saturating_add(1),
            highest_index,
            voter: self.config.id,
            members,
        })
    }

    /// Starts the groups that are on every server in `generation`. Returns the store groups among them.
    fn begin_generation(&self, generation: &NewGeneration) -> Result<BTreeSet<GroupId>, BoxError> {
        for group in self.logs.keys() {
            survivor::apply_log(&self.engine, *group)?;
        }

        let mut groups = BTreeSet::from_iter(self.logs.keys().copied());
        for group in ownership::multi_region_groups(self.engine.as_ref())? {
            if groups.insert(group) {
                copies::recreate_group(&self.engine, group)?;
            }
        }

        let raft_dir = self.config.data_dir.join("raft");
        for group in &groups {
            survivor::begin_generation(&self.engine, &raft_dir, *group, generation)?;
        }
        Ok(groups.split_off(&GroupId::TENANTS))
    }

    async fn rewrite(
        &self,
        plan: &RecoveryPlan,
        clock: &SharedClock,
        rng: &SharedRng,
    ) -> Result<Vec<String>, BoxError> {
        let generation = self.next_generation(plan)?;

        let marker = self.config.data_dir.join(RECOVERY_MARKER);
        write_atomic(&marker, b"", FileMode::Umask)?;
        let tenant_groups = self.begin_generation(&generation)?;
        let mut warnings = ownership::settle(&self.engine, RegionalData::Intact)?;

        // The management group comes first, so that the changes below get unused revisions. The other groups come
        // last, because a fence may create a key space, whose clients have to list again too.
        mark_restored(&self.engine, GroupId::MANAGEMENT)?;

        let deps = LocalStoreDeps {
            writer: LogWriter::start(Arc::clone(&self.engine), WriterOptions::default())?,
            clock: Arc::clone(clock),
            rng: Arc::clone(rng),
            supervisor: Supervisor::new(Shutdown::new()),
        };
        let outcome = self.lock_out(&deps, &tenant_groups, &plan.kept).await;
        deps.supervisor.shut_down(SHUTDOWN_TIMEOUT).await;
        let deleted = |tenant| format!("the data of {tenant} had already been deleted; delete it again");
        warnings.extend(outcome?.into_iter().map(deleted));
        if let Some(failure) = deps.supervisor.failure() {
            return Err(failure.into());
        }

        for group in tenant_groups {
            mark_restored(&self.engine, group)?;
        }

        std::fs::remove_file(&marker)?;
        sync_parent_dir(&marker)?;
        Ok(warnings)
    }

    /// Revokes the keys of the lost servers, fences the hosts that they may have chosen, and keeps their machines.
    /// What they have recorded of availability since this server's data is unknown.
    async fn lock_out(
        &self,
        deps: &LocalStoreDeps,
        groups: &BTreeSet<GroupId>,
        kept: &BTreeSet<String>,
    ) -> Result<Vec<String>, BoxError> {
        let author = server_author(self.name(), &deps.clock, &deps.rng);
        let objects = Objects::new(LocalStore::open(GroupId::MANAGEMENT, deps.clone())?).with_author(author);
        let mut stores = Vec::<Arc<dyn Store>>::new();
        for group in groups {
            stores.push(LocalStore::open(*group, deps.clone())?);
        }
        let tenants = LocalKeySpaces::of_groups(stores);

        for stored in objects.list(&SERVERS, None, Page::default()).await?.items {
            // The survivors' objects are not decoded, because they could not be repaired without a quorum.
            if stored.name != self.name() && !kept.contains(&stored.name) {
                let server = Stored::<Server>::decode(&SERVERS, stored)?;
                join::retire(&objects, deps.rng.as_ref(), &server.key.name, server.spec.id).await?;
            }
        }

        let ids = BTreeSet::from_iter(groups.iter().map(|group| group.0));
        Box::pin(fencing::abort_migrations(&objects, &ids)).await?;
        hanse_nodes::keep_unclaimed_machines(&objects).await?;
        hanse_regions::mark_unobserved(&objects, deps.clock.wall()).await?;
        host_epochs::raise_all(&objects, tenants.as_ref(), deps.clock.wall()).await
    }
}

/// Makes the server with `config` the only member of the installation that has just been restored into `engine`, and
/// locks out all others. Returns a warning for each tenant cluster without data.
pub(crate) async fn recover_restored(
    config: ServerConfig,
    engine: SharedEngine,
    clock: &SharedClock,
    rng: &SharedRng,
) -> Result<Vec<String>, BoxError> {
    let survivor = Survivor::with_engine(config, engine, None)?;
    survivor.rewrite(&RecoveryPlan::default(), clock, rng).await
}

fn refused(refusal: Refusal) -> ServerError {
    ServerError::Restore(refusal.to_string())
}

/// Fails unless the store belongs to this user, because the server could not write files that another one creates.
fn check_owner(store_dir: &Path) -> Result<(), ServerError> {
    let reason = match std::fs::metadata(store_dir) {
        Ok(found) if found.uid() == rustix::process::geteuid().as_raw() => return Ok(()),
        Ok(found) => format!("belongs to user {}: run this command as that user", found.uid()),
        Err(error) => format!("cannot be read ({error}): use a server that has its data, or restore a backup"),
    };
    Err(ServerError::File {
        description: "the store",
        path: store_dir.to_owned(),
        reason,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_consensus::probe::GroupState;

    #[test]
    fn recovery_is_refused_unless_it_is_needed_and_this_server_is_the_best_choice() {
        let behind = || Err(Refusal::Behind("2".to_owned()));
        // This server has ID 1 and ten entries in each group. A peer is its ID and the length of each of its logs.
        for (case, voters, was_interrupted, peers, expected) in [
            ("alone", 1..=3, false, vec![], Ok(())),
            ("after a restore", 1..=1, false, vec![], Ok(())),
            (
                "two of three",
                1..=3,
                false,
                vec![(2, [9, 9])],
                Err(Refusal::QuorumReachable),
            ),
            ("an empty peer", 1..=3, false, vec![(2, [0, 0])], Ok(())),
            ("a learner", 1..=3, false, vec![(4, [9, 9])], Ok(())),
            ("two of four", 1..=4, false, vec![(2, [10, 10])], Ok(())),
            ("a peer is ahead", 1..=5, false, vec![(2, [10, 11])], behind()),
            ("each is ahead in one group", 1..=5, false, vec![(2, [9, 11])], Ok(())),
            (
                "a peer has a later registry",
                1..=5,
                false,
                vec![(2, [11, 9])],
                behind(),
            ),
            ("not a member", 2..=3, false, vec![], Err(Refusal::Removed)),
            ("one has returned", 1..=3, true, vec![(2, [9, 9])], Ok(())),
            (
                "both have returned",
                1..=3,
                true,
                vec![(2, [9, 9]), (3, [9, 9])],
                Err(Refusal::QuorumReturned),
            ),
        ] {
            let membership = ClusterMembership {
                members: voters.clone().map(|id| (id, MemberInfo::default())).collect(),
                voters: voters.collect(),
                joint: false,
            };
            let state = |last_index| GroupState {
                last_index,
                applied_index: last_index,
                membership: membership.clone(),
                ..GroupState::default()
            };
            let response = |(id, lengths): (NodeId, [u64; 2])| {
                let groups = GROUPS.into_iter().zip(lengths.map(state)).collect();
                (
                    id.to_string(),
                    ProbeResponse {
                        id,
                        groups,
                        ..ProbeResponse::default()
                    },
                )
            };
            let responses = peers.into_iter().map(response).collect();
            let log = LogEnd { index: 10, membership };
            let logs = GROUPS.map(|group| (group, log.clone())).into();
            assert_eq!(decide(1, was_interrupted, &logs, &responses), expected, "{case}");
        }
    }

    #[test]
    fn server_with_a_later_group_or_repair_is_ahead_of_a_restored_registry() {
        let mut regional = StoreGroup::default();
        regional.status.id = 3;
        regional.status.generation = 1;
        let groups = [regional];

        for (case, id, generation, expected) in [
            ("a known generation", 3, 1, false),
            ("a later repair", 3, 2, true),
            ("a deleted group", 4, 0, false),
            ("a later group", 5, 0, true),
        ] {
            let state = GroupState {
                generation,
                ..GroupState::default()
            };
            let response = ProbeResponse {
                groups: [(GroupId(id), state)].into(),
                ..ProbeResponse::default()
            };
            assert_eq!(runs_unknown_group(&response, &groups, GroupId(4)), expected, "{case}");
        }
    }
}
