//! The MVCC state machine of a Raft group. It is deterministic and uses no clock or randomness, so the same commands
//! produce the same state on every member, regardless of how they are batched.
//!
//! Applying a batch has three steps. [`Machine::stage`] executes the commands and builds a write batch. The caller
//! writes that batch, without a sync if the commands are already in a log. [`Machine::publish`] then makes the changes
//! visible to readers and watchers. [`Machine::apply`] performs all three steps.
//!
//! For each key space, the leases and an index of key versions without values are kept in memory and rebuilt at
//! startup. Everything else is read from the engine.
//!
//! The modules form layers, from the bottom up:
//!
//! 1. Data: the `index` of versions, the encoding of each `record`, the `shares` of keys and the `cost` of steps.
//!    `validate` and `audit` check requests without any state.
//! 2. The state of a key `space`, with its [`pending_responses`], and the rules that apply to it: [`limits`], `alarm`
//!    and `ownership`. `load` rebuilds it, and `prune` removes its old versions.
//! 3. A `view` of a key space at one revision, from which a transaction gets its [`budget`] and its `txn_path`.
//! 4. Readers, which run concurrently: `read`, `hash`, [`export`], [`resources`], and `transfer` for migrations.
//! 5. The only writer: `stage`, which executes the commands that the group's [`feature_level`] allows.
//!
//! `watch` connects the writer with the clients that wait for its changes, and `last_changes` with caches.

mod alarm;
mod audit;
pub mod budget;
mod cost;
pub mod export;
pub mod feature_level;
pub(crate) mod hash;
pub(crate) mod index;
mod last_changes;
pub mod limits;
pub(crate) mod load;
pub(crate) mod ownership;
pub mod pending_responses;
mod prune;
mod read;
pub(crate) mod record;
pub mod resources;
mod shares;
pub(crate) mod space;
pub(crate) mod stage;
mod transfer;
mod txn_path;
mod validate;
mod view;
mod watch;

pub use crate::request_limits::{
    MAX_LEASE_TTL, MAX_REQUEST_BYTES, MAX_TXN_DEPTH, MAX_TXN_OPS, MIN_LEASE_TTL, RESTORE_COPY_BYTES,
};
pub use alarm::may_grow;
pub use audit::{MAX_EVENT_BYTES, MAX_EVENTS, check_audited};
pub(crate) use transfer::MAX_PAGE_BYTES;
pub use validate::{check_delete, check_put, check_range, check_txn, is_read_only, is_serializable, max_growth};

use crate::engine::{Cf, EngineError, SharedEngine, WriteBatch};
use crate::error::StoreError;
use crate::key_space::Access;
use crate::keys::{self, GroupId, KeySpace};
use crate::metrics::{self, CommandKind, MachineMetrics};
use crate::mvcc::last_changes::LastChanges;
use crate::mvcc::record::StateRecord;
use crate::mvcc::space::Space;
use crate::mvcc::stage::{Stage, after_restore};
use crate::mvcc::watch::dispatcher;
use crate::mvcc::watch::event::Commit;
use crate::pb::CommandResult;
use crate::pb::{Command, Outcome, command};
use crate::watch::WatchItem;
use bytes::Bytes;
use hanse_meta::kinds::KindName;
use hanse_telemetry::metrics::MetricFamily;
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};

/// Error from applying a command.
#[derive(Debug)]
pub(crate) enum ApplyError {
    /// The command is invalid. Every member rejects it in the same way.
    Rejected(StoreError),
    /// This member failed and must stop.
    Fatal(StoreError),
}

/// State that the machine shares with readers and watchers.
pub(crate) struct Shared {
    pub(crate) group: GroupId,
    pub(crate) engine: SharedEngine,
    published: AtomicI64,
    requires_ownership: AtomicBool,
    spaces: RwLock<BTreeMap<KeySpace, Arc<Space>>>,
    /// Locked for reading during engine reads, and for writing while a snapshot is installed.
    pub(crate) install_lock: RwLock<()>,
    pub(crate) metrics: MachineMetrics,
    /// Position of the key space at which the next pruning step starts looking for work.
    prune_cursor: AtomicUsize,
}

impl Shared {
    /// Returns the revision that is visible to readers.
    pub(crate) fn revision(&self) -> i64 {
        self.published.load(Ordering::Acquire)
    }

    /// Returns a key space, creating it on first use.
    pub(crate) fn space(&self, name: &KeySpace) -> Arc<Space> {
        if let Some(space) = self.spaces.read().get(name) {
            return space.clone();
        }
        let mut spaces = self.spaces.write();
        let fresh = || Arc::new(Space::new(self.group, name.clone(), Space::default_record()));
        spaces.entry(name.clone()).or_insert_with(fresh).clone()
    }

    pub(crate) fn all_spaces(&self) -> Vec<Arc<Space>> {
        self.spaces.read().values().cloned().collect()
    }
}

/// The state machine of one group.
pub struct Machine {
    shared: Arc<Shared>,
    stage: Mutex<Stage>,
    /// Updated before a revision is published, so that it covers every revision that a reader can see.
    last_changes: RwLock<LastChanges>,
    leader_losses: tokio::sync::watch::Sender<()>,
}

impl std::fmt::Debug for Machine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Machine")
            .field("group", &self.shared.group)
            .field("revision", &self.revision())
            .finish()
    }
}

/// A batch of commands that have been executed but are not yet visible.
#[must_use = "staged batches must be written and published in order"]
#[derive(Debug)]
pub struct Staged {
    /// The changes to write to the machine's engine before publishing.
    pub batch: WriteBatch,
    outcomes: Vec<Outcome>,
    commits: Vec<(Arc<Space>, Arc<Commit>)>,
    compactions: Vec<(Arc<Space>, i64)>,
    dropped: Vec<Arc<Space>>,
    closed: Vec<Arc<Space>>,
    owners: Vec<(Arc<Space>, command::Owner)>,
    /// Engine keys of the staged values.
    values: Vec<Bytes>,
    revision: i64,
}

/// The state of a group as it was read from the engine after a snapshot.
struct ReloadedState {
    state: StateRecord,
    spaces: BTreeMap<KeySpace, Arc<Space>>,
    level: u32,
    restored: bool,
    requires_ownership: bool,
}

impl ReloadedState {
    fn read(shared: &Shared) -> Result<Self, StoreError> {
        let engine = shared.engine.as_ref();
        let level = feature_level::load(shared.group, engine)?;
        let restored = after_restore::is_pending(shared.group, engine)?;
        let requires_ownership = ownership::is_required(shared.group, engine)?;
        let (state, spaces) = load::load(shared.group, engine)?;

        Ok(Self {
            state,
            spaces,
            level,
            restored,
            requires_ownership,
        })
    }
}

impl Machine {
    /// Loads the state of a group from an engine.
    ///
    /// # Errors
    ///
    /// Returns an error if the state cannot be read, is corrupt, or was written by a newer version.
    pub fn open(group: GroupId, engine: SharedEngine) -> Result<Self, StoreError> {
        let (state, spaces) = load::load(group, engine.as_ref())?;
        let level = feature_level::load(group, engine.as_ref())?;

        let mut stage = Stage::new(engine.clone(), state, level);
        stage.restored = after_restore::is_pending(group, engine.as_ref())?;
        stage.load_deadlines(&spaces);

        let shared = Arc::new(Shared {
            group,
            requires_ownership: AtomicBool::new(ownership::is_required(group, engine.as_ref())?),
            engine,
            published: AtomicI64::new(state.revision),
            spaces: RwLock::new(spaces),
            install_lock: RwLock::default(),
            metrics: MachineMetrics::default(),
            prune_cursor: AtomicUsize::new(0),
        });
        Ok(Self {
            shared,
            stage: Mutex::new(stage),
            last_changes: RwLock::new(LastChanges::at(state.revision)),
            leader_losses: tokio::sync::watch::Sender::new(()),
        })
    }

    /// Returns the ID of the group.
    pub fn group(&self) -> GroupId {
        self.shared.group
    }

    /// Returns the revision that is visible to readers.
    pub fn revision(&self) -> i64 {
        self.shared.revision()
    }

    /// Returns a visible revision since which no object of `kinds` in the registry has changed. If two calls return the
    /// same revision, all local reads of those kinds between them see the same objects.
    pub fn unchanged_since(&self, kinds: &[KindName]) -> i64 {
        // A change that is recorded but not yet visible must not label what a reader sees before it.
        let visible = self.revision();
        self.last_changes.read().of(kinds).min(visible)
    }

    /// Returns the key space of `access`, after checking the host epoch and that this group serves it.
    pub(crate) fn resolve_space(&self, access: &Access) -> Result<Arc<Space>, StoreError> {
        access.space.check_group(self.shared.group)?;
        let space = self.shared.space(&access.space);
        space.check_epoch(access.epoch)?;
        if self.shared.ownership(&space) != command::Ownership::Active {
            return Err(space.not_owner());
        }
        space.check_serving()?;
        Ok(space)
    }

    /// Returns the fence of a key space on this member. Only committed commands have raised it.
    ///
    /// # Errors
    ///
    /// Returns an error if this group cannot have the key space.
    pub fn fence(&self, space: &KeySpace) -> Result<hanse_meta::HostFence, StoreError> {
        space.check_group(self.shared.group)?;
        Ok(self.shared.space(space).fence())
    }

    /// Returns the marker that was written with the last applied batch.
    ///
    /// # Errors
    ///
    /// Returns an error if the engine cannot be read.
    pub fn marker(&self) -> Result<Option<Bytes>, StoreError> {
        Ok(self
            .shared
            .engine
            .get(Cf::Meta, &keys::meta_key(self.shared.group, keys::META_MARKER))?)
    }

    /// Returns the time of the last applied command, if there is one.
    ///
    /// # Errors
    ///
    /// Returns an error if the engine cannot be read.
    pub fn last_write(&self) -> Result<Option<hanse_meta::Timestamp>, StoreError> {
        let key = keys::meta_key(self.shared.group, keys::META_STATE);
        let Some(raw) = self.shared.engine.get(Cf::Meta, &key)? else {
            return Ok(None);
        };

        let millis = StateRecord::decode(&raw)?.clock_millis;
        Ok((millis > 0).then(|| hanse_meta::Timestamp::from_millis(millis)))
    }

    /// Stages the commands, writes the batch without a sync, and publishes it. The marker is written in the same batch,
    /// so it identifies exactly what has been applied.
    ///
    /// # Errors
    ///
    /// Any error is fatal, and this member must stop. Rejected commands are reported in their outcomes instead.
    pub fn apply(&self, commands: Vec<Command>, marker: Option<Bytes>) -> Result<Vec<Outcome>, StoreError> {
        let MachineMetrics { commit, apply, .. } = &self.shared.metrics;
        apply.observe_closure_duration(|| {
            let mut staged = self.stage(commands, marker)?;
            let batch = std::mem::take(&mut staged.batch);
            if let Err(error) = commit.observe_closure_duration(|| self.shared.engine.write(batch, false)) {
                self.fail(error.clone().into());
                return Err(error.into());
            }
            Ok(self.publish(staged))
        })
    }

    /// Executes the commands without making them visible. Staged batches must be written and published in the order in
    /// which they were staged.
    ///
    /// # Errors
    ///
    /// Any error is fatal, and this member must stop. Rejected commands are reported in their outcomes instead.
    pub fn stage(&self, commands: Vec<Command>, marker: Option<Bytes>) -> Result<Staged, StoreError> {
        let mut stage = self.stage.lock();
        if let Some(error) = &stage.failed {
            return Err(error.clone());
        }

        let mut outcomes = Vec::with_capacity(commands.len());
        for command in commands {
            let kind = CommandKind::from_command(&command);
            let response = match stage.run(&self.shared, command) {
                Ok(response) => response,
                Err(ApplyError::Rejected(error)) => CommandResult::Error(error.to_command_error()),
                Err(ApplyError::Fatal(error)) => {
                    stage.failed = Some(error.clone());
                    return Err(error);
                }
            };
            let outcome = Outcome { result: Some(response) };
            self.shared.metrics.record_applied(kind, &outcome);
            outcomes.push(outcome);
        }

        let state = StateRecord {
            revision: stage.revision,
            clock_millis: stage.clock_millis,
        };
        let group = self.shared.group;
        stage
            .batch
            .put(Cf::Meta, keys::meta_key(group, keys::META_STATE), state.encode());
        if let Some(marker) = marker {
            stage
                .batch
                .put(Cf::Meta, keys::meta_key(group, keys::META_MARKER), marker);
        }

        Ok(Staged {
            batch: std::mem::take(&mut stage.batch),
            outcomes,
            commits: std::mem::take(&mut stage.commits),
            compactions: std::mem::take(&mut stage.compactions),
            dropped: std::mem::take(&mut stage.dropped),
            closed: std::mem::take(&mut stage.closed),
            owners: std::mem::take(&mut stage.owners),
            values: std::mem::take(&mut stage.pending.added),
            revision: stage.revision,
        })
    }

    /// Makes a written batch visible and notifies watchers. Returns the outcomes of its commands.
    pub fn publish(&self, staged: Staged) -> Vec<Outcome> {
        let published = &self.shared.published;
        for (space, commit) in &staged.commits {
            debug_assert!(
                published.load(Ordering::Acquire) <= commit.revision && commit.revision <= staged.revision,
                "revision {} is published out of order",
                commit.revision
            );
            if space.name == KeySpace::Registry {
                self.last_changes.write().record(commit);
            }
            space
                .dispatcher
                .dispatch(commit, || published.store(commit.revision, Ordering::Release));
        }

        for (space, compact_revision) in staged.compactions {
            space.publish_compact_revision(compact_revision);
        }
        for space in staged.dropped {
            space.update_index(|index| *index = index::Index::default());
            space.dispatcher.close(&WatchItem::Compacted {
                revision: space.compact_revision(),
            });
        }
        for space in staged.closed {
            space.dispatcher.close(&WatchItem::Compacted {
                revision: space.compact_revision(),
            });
            space.open_if_restored();
        }

        let mut stage = self.stage.lock();
        for key in &staged.values {
            stage.pending.remove(key);
        }

        published.fetch_max(staged.revision, Ordering::AcqRel);
        for (space, owner) in &staged.owners {
            space.publish_owner(owner);
        }
        staged.outcomes
    }

    /// Makes all further commands fail. Call it when a batch could not be written, because memory and engine then
    /// differ.
    pub fn fail(&self, error: StoreError) {
        self.stage.lock().failed.get_or_insert(error);
    }

    /// Replaces the group's state, for example with a Raft snapshot. `install` must replace the group's records in the
    /// engine (see [`keys::META_MACHINE`] and the column families `key`, `rev` and `lease`). The in-memory state is
    /// then rebuilt from them. Reads block in the meantime, and watches resume from the new state.
    ///
    /// # Errors
    ///
    /// Returns an error if `install` fails or the new state cannot be loaded. The machine then rejects all commands.
    pub fn replace_state(&self, install: &mut dyn FnMut() -> Result<(), EngineError>) -> Result<(), StoreError> {
        let mut stage = self.stage.lock();
        let guard = self.shared.install_lock.write();

        let installed = install().map_err(StoreError::from);
        let loaded = match installed.and_then(|()| ReloadedState::read(&self.shared)) {
            Ok(loaded) => loaded,
            Err(error) => {
                stage.failed = Some(error.clone());
                return Err(error);
            }
        };

        *stage = Stage::new(self.shared.engine.clone(), loaded.state, loaded.level);
        stage.restored = loaded.restored;
        stage.load_deadlines(&loaded.spaces);

        // Watchers refer to the existing key spaces, so only their contents are replaced.
        let mut loaded_names = loaded.spaces.keys().cloned().collect::<Vec<_>>();
        loaded_names.sort();
        for (name, loaded_space) in loaded.spaces {
            self.shared.space(&name).replace_contents(&self.shared, &loaded_space);
        }
        for space in self.shared.all_spaces() {
            if loaded_names.binary_search(&space.name).is_err() {
                let empty = Space::new(space.group, space.name.clone(), Space::default_record());
                space.replace_contents(&self.shared, &empty);
            }
        }

        self.shared
            .requires_ownership
            .store(loaded.requires_ownership, Ordering::Release);
        *self.last_changes.write() = LastChanges::at(loaded.state.revision);
        self.shared.published.store(loaded.state.revision, Ordering::Release);
        for space in self.shared.all_spaces() {
            space.dispatcher.mark_all_unsynced();
            space.publish_owner(&space.record().owner);
        }

        drop(guard);
        Ok(())
    }

    /// Returns the earliest lease deadline in wall-clock milliseconds, or `None` if there are no leases.
    pub fn next_deadline(&self) -> Option<i64> {
        self.stage.lock().deadlines.first().map(|deadline| deadline.at_millis)
    }

    /// Sends progress notifications to idle watchers that requested them. Call it every few seconds.
    pub fn notify_progress(&self) {
        for space in self.shared.all_spaces() {
            space.dispatcher.notify_progress(&self.shared);
        }
    }

    /// Tells the subscribers of [`Self::leader_losses`] that this member has been without a leader for longer than an
    /// election takes. Repeat the call while that lasts.
    pub fn notify_leader_loss(&self) {
        self.leader_losses.send_replace(());
    }

    /// Subscribes to the later calls of [`Self::notify_leader_loss`], after which watches may be missing events.
    pub fn leader_losses(&self) -> tokio::sync::watch::Receiver<()> {
        self.leader_losses.subscribe()
    }

    /// Ends all watches at shutdown, so that their clients resume on another member.
    pub fn close_watches(&self) {
        for space in self.shared.all_spaces() {
            space.dispatcher.close(&WatchItem::Lagged);
        }
    }

    /// Returns the metrics of the state machine, its key spaces and its watchers.
    pub fn metric_families(&self) -> Vec<MetricFamily> {
        let spaces = self.shared.all_spaces();
        let usages = spaces
            .iter()
            .filter(|space| self.shared.ownership(space) == command::Ownership::Active)
            .map(|space| (space.name.tenant().to_owned(), space.usage()));

        let mut families = self.shared.metrics.metric_families();
        families.extend(metrics::space_metrics(usages.collect()));
        families.extend(dispatcher::metric_families(
            spaces.iter().map(|space| space.dispatcher.stats()).sum(),
        ));
        families
    }

    /// Builds a command, tagged with the feature level that `op` requires.
    pub fn command(at_millis: i64, space: &KeySpace, epoch: Option<u64>, op: command::command::Op) -> Command {
        let tenant = space.tenant().to_owned();
        Command {
            version: feature_level::required_level(&op),
            at_millis,
            tenant,
            epoch,
            op: Some(op),
        }
    }
}
