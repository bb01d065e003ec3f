//! Applies intents: has the runtime run one worker per tenant, and sends it the tenant's desired state.

use crate::error::AgentError;
use crate::external::ExternalTenants;
use crate::intent_store::{AcceptOutcome, HighWaterMark, IntentPosition, IntentStore};
use crate::replica::records::StateFiles;
use crate::runtimes::TenantRuntime;
use crate::tenant::Host;
use crate::tenant::render::check_tenant;
use bytes::Bytes;
use hanse_api::fleet::intent::{Intent, TenantIntent, TenantReport, TenantState};
use hanse_base::fault_injection::{Bug, planted};
use hanse_base::supervisor::{TaskKind, error_chain};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, mpsc, watch};

/// Capacity of the channel on which workers report that they have exited.
const EXIT_CHANNEL_CAPACITY: usize = 64;
/// Delay after a failed request for the state of the replicas.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Interval at which the leading replica looks for tenants that left the intent while it was not the leader.
const ORPHAN_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum time for which a new replica waits for regional intents. A registry that is down must not block the host.
const REGIONAL_WAIT: Duration = Duration::from_secs(15);

/// Received intents, the latest of each registry from each server.
///
/// They are stored per server so that a delayed intent from one server cannot overwrite a newer one from another before
/// the two are compared.
#[derive(Debug, Default)]
pub struct IntentInbox {
    by_server: Mutex<BTreeMap<String, Bytes>>,
    arrived: Notify,
}

impl IntentInbox {
    /// Stores `intent` as the latest one from `server`.
    pub fn put(&self, server: &str, intent: Bytes) {
        self.by_server
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(server.to_owned(), intent);
        self.arrived.notify_one();
    }

    async fn take(&self) -> BTreeMap<String, Bytes> {
        loop {
            let taken = std::mem::take(&mut *self.by_server.lock().unwrap_or_else(PoisonError::into_inner));
            if !taken.is_empty() {
                return taken;
            }
            self.arrived.notified().await;
        }
    }
}

/// The intent that the host is applying.
pub type AppliedIntent = watch::Receiver<Option<Arc<Intent>>>;

/// Returns the position of that intent, or zeros before the first one.
pub(crate) fn position(applied: &AppliedIntent) -> IntentPosition {
    applied.borrow().as_ref().map_or((0, 0), |it| (it.epoch, it.revision))
}

/// Task that distributes the desired state of each tenant to its worker.
pub struct Executor {
    host: Arc<Host>,
    runtime: Arc<dyn TenantRuntime>,
    external: ExternalTenants,
    intent_store: IntentStore,
    inbox: Arc<IntentInbox>,
    workers: BTreeMap<String, watch::Sender<Option<TenantIntent>>>,
    applied: watch::Sender<Option<Arc<Intent>>>,
    /// The state of the replicas, if there are any.
    shared: Option<StateFiles>,
    /// Time at which this replica first lacked only a regional intent.
    behind_since: Option<Duration>,
}

impl Executor {
    /// Creates an executor that resumes from the intent in `intent_store`.
    pub fn new(
        host: Arc<Host>,
        runtime: Arc<dyn TenantRuntime>,
        external: ExternalTenants,
        intent_store: IntentStore,
        inbox: Arc<IntentInbox>,
        state: &StateFiles,
    ) -> Self {
        let shared = state.shared.is_some().then(|| state.clone());
        // The first report must already have the versions of the catalog.
        if let Some(intent) = intent_store.last().filter(|_| shared.is_none()) {
            runtime.prepare(intent);
        }
        Self {
            host,
            runtime,
            external,
            intent_store,
            inbox,
            workers: BTreeMap::new(),
            applied: watch::Sender::new(None),
            shared,
            behind_since: None,
        }
    }

    /// Subscribes to the current intent.
    pub fn applied(&self) -> AppliedIntent {
        self.applied.subscribe()
    }

    /// Runs until the agent shuts down.
    ///
    /// # Errors
    ///
    /// Returns an error if the runtime cannot list its tenants at startup.
    pub async fn run(mut self) -> Result<(), AgentError> {
        let shutdown = self.host.supervisor.shutdown_token();
        tokio::select! {
            // The workers exit at the shutdown too, and `follow` would replace them.
            biased;
            () = shutdown.cancelled() => Ok(()),
            result = self.follow() => result,
        }
    }

    async fn follow(&mut self) -> Result<(), AgentError> {
        let (exited_tx, mut exited_rx) = mpsc::channel::<String>(EXIT_CHANNEL_CAPACITY);
        if self.shared.is_none()
            && let Some(intent) = self.intent_store.last().cloned()
        {
            tracing::info!(
                epoch = intent.epoch,
                revision = intent.revision,
                "resuming from the stored intent"
            );
            self.remove_orphans(&intent, &exited_tx).await?;
        }

        let host = self.host.clone();
        let mut is_pending = true;
        let mut search_at = Duration::ZERO;
        loop {
            if is_pending {
                match self.apply_latest(&exited_tx).await {
                    Ok(is_done) => is_pending = !is_done,
                    Err(error) => tracing::warn!(error = error_chain(&error), "cannot apply the latest intent yet"),
                }
            }

            let applied = self.applied.borrow().clone();
            let search_delay = search_at.saturating_sub(host.clock.mono());
            let search = host.leadership.lead(async {
                host.clock.sleep(search_delay).await;
                applied.as_ref()
            });
            tokio::select! {
                () = host.clock.sleep(RETRY_DELAY), if is_pending => {}
                arrived = self.inbox.take() => {
                    for (server, bytes) in arrived {
                        is_pending |= self.accept(&server, &bytes);
                    }
                }
                Some(intent) = search, if self.shared.is_some() => {
                    let is_done = self.remove_orphans(intent, &exited_tx).await.unwrap_or_else(|error| {
                        tracing::warn!(error = error_chain(&error), "cannot list the tenants of this host");
                        false
                    });
                    let delay = if is_done { ORPHAN_INTERVAL } else { RETRY_DELAY };
                    search_at = host.clock.mono() + delay;
                }
                Some(tenant) = exited_rx.recv() => {
                    self.workers.remove(&tenant);
                    host.data_paths.remove(&tenant);
                    // The tenant may have been assigned to this host again while its worker was exiting.
                    if let Some(intent) = &applied {
                        self.apply(intent, &exited_tx);
                    }
                }
            }
        }
    }

    /// Stores an intent. Returns true if it is new.
    fn accept(&mut self, server: &str, bytes: &[u8]) -> bool {
        match self.intent_store.accept(bytes) {
            Ok(AcceptOutcome::Stale) => tracing::debug!(server, "ignored a stale intent"),
            Ok(AcceptOutcome::Stored) => {
                let last = self.intent_store.last();
                let (epoch, revision) = last.map(|it| (it.epoch, it.revision)).unzip();
                let regional = last.map(|it| &it.merged);
                tracing::info!(server, epoch, revision, ?regional, "received a new intent");
                return true;
            }
            Err(error) => tracing::warn!(server, error = error_chain(&error), "failed to accept an intent"),
        }
        false
    }

    /// Applies the stored intent. A replica raises the high-water mark first, and never starts below it. Returns
    /// false if the call must be repeated.
    async fn apply_latest(&mut self, exited_tx: &mpsc::Sender<String>) -> Result<bool, AgentError> {
        if let Some(state) = &self.shared
            && !self.intent_store.share(state).await?
            && self.applied.borrow().is_none()
        {
            tracing::info!("waiting for a server that is up to date");
        } else if self.awaits_region() {
            tracing::info!("waiting for the intent of a regional registry");
            return Ok(false);
        } else if let Some(intent) = self.intent_store.last().cloned() {
            self.apply(&Arc::new(intent), exited_tx);
        }
        Ok(true)
    }

    /// Returns true while a new replica lacks a regional intent, and so might stop what that region has started.
    fn awaits_region(&mut self) -> bool {
        let is_new = self.shared.is_some() && self.applied.borrow().is_none();
        let now = self.host.clock.mono();
        is_new && self.intent_store.is_behind() && now < *self.behind_since.get_or_insert(now) + REGIONAL_WAIT
    }

    /// Starts the removal of tenants that exist on the host but are not in the intent. Returns false, and removes
    /// nothing, if another replica has a newer intent.
    async fn remove_orphans(&mut self, intent: &Intent, exited_tx: &mpsc::Sender<String>) -> Result<bool, AgentError> {
        let present = self.runtime.list().await?;
        if let Some(state) = &self.shared
            && HighWaterMark::is_ahead_of(state, intent).await?
        {
            return Ok(false);
        }
        for tenant in present {
            if !intent.tenants.iter().any(|wanted| wanted.tenant == tenant) && check_tenant(&tenant).is_ok() {
                self.set_desired(&tenant, None, exited_tx);
            }
        }
        Ok(true)
    }

    fn apply(&mut self, intent: &Arc<Intent>, exited_tx: &mpsc::Sender<String>) {
        self.runtime.prepare(intent);
        self.host.role_definitions.send_if_modified(|current| {
            let changed = **current != intent.roles;
            if changed {
                *current = Arc::new(intent.roles.clone());
            }
            changed
        });
        self.host.app_tasks.send_replace(intent.apps.clone());
        self.host.spaces.send_replace(intent.spaces.clone());
        self.host.self_upgrade.request(&intent.agent_version);
        self.host.cluster_roles.send_if_modified(|current| {
            let changed = *current != intent.cluster_roles;
            if changed {
                current.clone_from(&intent.cluster_roles);
            }
            changed
        });

        for tenant in &intent.tenants {
            self.set_desired(&tenant.tenant, Some(tenant), exited_tx);
        }
        for (tenant, worker) in &self.workers {
            if !intent.tenants.iter().any(|wanted| wanted.tenant == *tenant) && !planted(Bug::NoFence) {
                worker.send_if_modified(|desired| desired.take().is_some());
            }
        }

        // Remove the reports of unassigned tenants that never got a worker.
        for report in self.host.status_cache.all() {
            let wanted = intent.tenants.iter().any(|wanted| wanted.tenant == report.tenant);
            if !wanted && !self.workers.contains_key(&report.tenant) {
                self.host.status_cache.remove(&report.tenant);
            }
        }

        self.applied.send_replace(Some(Arc::clone(intent)));
    }

    fn set_desired(&mut self, tenant: &str, desired: Option<&TenantIntent>, exited_tx: &mpsc::Sender<String>) {
        if let Some(worker) = self.workers.get(tenant) {
            worker.send_if_modified(|current| {
                let changed = current.as_ref() != desired;
                if changed {
                    *current = desired.cloned();
                }
                changed
            });
            return;
        }

        if let Err(error) = check_tenant(tenant) {
            self.host.status_cache.set(failure_report(tenant, &error));
            return;
        }

        let (sender, receiver) = watch::channel(desired.cloned());
        self.workers.insert(tenant.to_owned(), sender);

        let is_external = desired.is_some_and(|intent| intent.external.is_some());
        let runtime = self.runtime.clone();
        let external = self.external.clone();
        let exited_tx = exited_tx.clone();
        let tenant = tenant.to_owned();
        let name = format!("tenant {tenant}");
        self.host.supervisor.spawn(TaskKind::Session, name, async move {
            if is_external {
                external.run(&tenant, receiver).await;
            } else {
                runtime.run(&tenant, receiver).await;
            }
            // The executor exits before its workers only when the agent shuts down.
            let _executor_gone = exited_tx.send(tenant).await.is_err();
            Ok(())
        });
    }
}

fn failure_report(tenant: &str, error: &AgentError) -> TenantReport {
    TenantReport {
        tenant: tenant.to_owned(),
        state: TenantState::Failed,
        message: error_chain(error),
        ..TenantReport::default()
    }
}
