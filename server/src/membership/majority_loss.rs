//! Offline recovery from the permanent loss of a majority (`docs/design/servers.md#diagnostics-and-recovery`).
//!
//! The data is changed in place. Every step can be repeated, and a marker file keeps the server from starting until
//! all of them are complete.

use super::recovery::server_config;
use crate::backup::ownership;
use crate::config::ServerConfig;
use crate::diagnostics::local::peer_access;
use crate::error::ServerError;
use crate::files::{self, DataDirLock, RECOVERY_MARKER};
use crate::keys::keyring::Keyring;
use hanse_api::fleet::Server;
use hanse_api::kinds::SERVERS;
use hanse_base::BoxError;
use hanse_base::clock::SharedClock;
use hanse_base::rng::SharedRng;
use hanse_base::shutdown::Shutdown;
use hanse_base::supervisor::Supervisor;
use hanse_consensus::identity::{stored_groups, stored_id};
use hanse_consensus::probe::ProbeResponse;
use hanse_consensus::recovery::survivor::{LogEnd, force_single_member, read_log_end};
use hanse_consensus::{ClusterMembership, GROUPS, GroupId, NodeId};
use hanse_os::fs::{FileMode, sync_parent_dir, write_atomic};
use hanse_regions::audit::server_author;
use hanse_regions::placement::host_epochs;
use hanse_regions::servers::join;
use hanse_state::backup::{self, BackupError, Header, Scope, mark_restored, take::Emit};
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
        if order.clone().all(|order| order.is_ge()) && order.any(|order| order.is_gt()) {
            return Err(Refusal::Behind(name.clone()));
        }
    }
    Ok(())
}

/// A stopped server whose data directory is locked for a recovery.
pub struct Survivor {
    config: ServerConfig,
    engine: SharedEngine,
    logs: BTreeMap<GroupId, LogEnd>,
    _lock: DataDirLock,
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

        // A restore creates only the store.
        std::fs::create_dir_all(&raft_dir).map_err(|error| ServerError::component("creating a directory", error))?;
        let read_error = |error| ServerError::component("reading the log", error);
        if let Some(found) = stored_id(&raft_dir).map_err(read_error)?.filter(|id| *id != config.id) {
            let message = format!("the data belongs to the server with id {found}: use that server's configuration");
            return Err(ServerError::Restore(message));
        }

        let engine = files::open_engine(&config.data_dir)?;
        let mut logs = BTreeMap::new();
        for group in &stored_groups(&engine).map_err(read_error)? | &BTreeSet::from(GROUPS) {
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

    /// Returns the store groups by name, each with its ID if this server has a copy.
    ///
    /// # Errors
    ///
    /// Returns an error if the data cannot be read.
    pub fn store_groups(&self) -> Result<BTreeMap<String, Option<GroupId>>, BackupError> {
        let if_stored = |id| Some(GroupId(id)).filter(|id| self.logs.contains_key(id));
        let groups = ownership::store_groups(self.engine.as_ref())?.into_iter();
        Ok(groups
            .map(|group| (group.metadata.name, if_stored(group.status.id)))
            .collect())
    }

    /// Passes a backup of what this server has applied of the store group `name` to `emit`.
    ///
    /// # Errors
    ///
    /// Returns an error if this server has no copy of the group, or reading or `emit` fails.
    pub fn back_up(&self, name: &str, clock: &SharedClock, emit: &mut Emit<'_>) -> Result<(), BoxError> {
        let group = self.store_groups()?.remove(name).flatten();
        let group = group.ok_or("this server has no copy of that store group: use one of its own servers")?;
        let header = Header {
            program: crate::VERSION.to_owned(),
            taken_at_millis: clock.wall().as_millis(),
            store_group: name.to_owned(),
            ..Header::default()
        };
        Ok(backup::take(
            self.engine.as_ref(),
            header,
            &Scope::Groups(vec![group]),
            emit,
        )?)
    }

    /// Contacts the other servers. Returns the state of each, by name, as text for the administrator.
    ///
    /// # Errors
    ///
    /// Returns an error if a quorum is reachable, this server was removed or has no data, or another one is ahead.
    pub async fn check(&self, clock: &SharedClock) -> Result<BTreeMap<String, String>, ServerError> {
        let keyring = Keyring::load(&self.config.tls, clock).await?;
        let (prober, mut members) = peer_access(&self.config, &keyring, clock)?;
        for (id, info) in self.logs.values().flat_map(|log| &log.membership.members) {
            members.entry(*id).or_insert_with(|| info.member.clone());
        }
        members.retain(|_, member| member.name != self.config.name);

        let mut states = BTreeMap::new();
        let mut responses = BTreeMap::new();
        for (member, outcome) in members.values().zip(prober.probe(&members).await.into_values()) {
            let state = outcome.as_ref().err().map_or("running".to_owned(), ToString::to_string);
            states.insert(member.name.clone(), format!("{}: {state}", member.address));
            if let Ok(response) = outcome {
                responses.insert(member.name.clone(), response);
            }
        }

        let was_interrupted = self.config.data_dir.join(RECOVERY_MARKER).exists();
        let decision = decide(self.config.id, was_interrupted, &self.logs, &responses);
        decision.map_err(|refusal| ServerError::Restore(refusal.to_string()))?;
        Ok(states)
    }

    /// Checks again, and makes this server the only member. Returns a warning for each tenant cluster without data.
    ///
    /// # Errors
    ///
    /// Returns an error if [`Self::check`] fails, or the data cannot be written. The recovery must then be repeated.
    pub async fn recover(self, clock: &SharedClock, rng: &SharedRng) -> Result<Vec<String>, ServerError> {
        self.check(clock).await?;
        let outcome = self.rewrite(clock, rng).await;
        outcome.map_err(|error| ServerError::component("the recovery", error))
    }

    async fn rewrite(&self, clock: &SharedClock, rng: &SharedRng) -> Result<Vec<String>, BoxError> {
        let own = self.config.initial_members().remove(&self.config.id);
        let own = own.ok_or("the configuration has no [[member]] section for this server")?;

        let marker = self.config.data_dir.join(RECOVERY_MARKER);
        write_atomic(&marker, b"", FileMode::Umask)?;
        force_single_member(&self.engine, &self.config.data_dir.join("raft"), self.config.id, &own)?;
        let mut warnings = ownership::settle(&self.engine, self.config.id, &[(self.config.id, own)].into())?;
        let tenant_groups = stored_groups(&self.engine)?.split_off(&GroupId::TENANTS);

        // The management group comes first, so that the changes below get unused revisions. The other groups come
        // last, because a fence may create a key space, whose clients have to list again too.
        mark_restored(&self.engine, GroupId::MANAGEMENT)?;

        let deps = LocalStoreDeps {
            writer: LogWriter::start(Arc::clone(&self.engine), WriterOptions::default())?,
            clock: Arc::clone(clock),
            rng: Arc::clone(rng),
            supervisor: Supervisor::new(Shutdown::new()),
        };
        let outcome = self.lock_out(&deps, &tenant_groups).await;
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

    /// Revokes the keys of all other servers, fences the hosts that they may have chosen, and keeps their machines.
    async fn lock_out(&self, deps: &LocalStoreDeps, groups: &BTreeSet<GroupId>) -> Result<Vec<String>, BoxError> {
        let author = server_author(self.name(), &deps.clock, &deps.rng);
        let objects = Objects::new(LocalStore::open(GroupId::MANAGEMENT, deps.clone())?).with_author(author);
        let mut stores = Vec::<Arc<dyn Store>>::new();
        for group in groups {
            stores.push(LocalStore::open(*group, deps.clone())?);
        }
        let tenants = LocalKeySpaces::of_groups(stores);

        for stored in objects.list(&SERVERS, None, Page::default()).await?.items {
            // The survivor's own object is not decoded, because it could not be repaired without a quorum.
            if stored.name != self.name() {
                let server = Stored::<Server>::decode(&SERVERS, stored)?;
                join::retire(&objects, deps.rng.as_ref(), &server.key.name, server.spec.id).await?;
            }
        }

        hanse_nodes::keep_unclaimed_machines(&objects).await?;
        host_epochs::raise_all(&objects, tenants.as_ref(), deps.clock.wall()).await
    }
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
    use hanse_consensus::MemberInfo;
    use hanse_consensus::probe::GroupState;

    #[test]
    fn recovery_is_refused_unless_it_is_needed_and_this_server_is_the_best_choice() {
        let behind = Err(Refusal::Behind("2".to_owned()));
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
            ("a peer is ahead", 1..=5, false, vec![(2, [10, 11])], behind),
            ("each is ahead in one group", 1..=5, false, vec![(2, [9, 11])], Ok(())),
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
}
