//! Reconciliation loop for one tenant: observe, route requests, advance the rollout, apply, and wait for a change.

mod follow;
mod report;
mod role;
mod verify;

use self::role::{Drain, LeaseRelease};
use self::verify::Verification;
use super::PodRuntime;
use super::cluster::Cluster;
use super::manifests::{Manifests, Strategy};
use super::plan::{Input, Plan, SETTLE_TIME, plan};
use super::pods::Pods;
use super::state::State;
use crate::paths::short_hash;
use crate::runtimes::hosted::error::Error;
use crate::runtimes::hosted::observed::NamespaceState;
use crate::runtimes::hosted::starts::Starts;
use crate::runtimes::rollout::{Action, Permit};
use crate::runtimes::traffic::{FOLLOWER_DELAY, Traffic};
use crate::store::service::StoreGrant;
use crate::tenant::Host;
use crate::tenant::api_tasks::keys;
use futures::future::OptionFuture;
use futures::stream::{BoxStream, StreamExt};
use hanse_api::fleet::HostRole;
use hanse_api::fleet::intent::TenantIntent;
use hanse_base::backoff::Backoff;
use serde_json::json;
use std::time::Duration;
use tokio::sync::watch;

/// Delays after failed reconciliations.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(15));
/// Interval at which the objects are repaired, and the certificates are checked for renewal.
const REPAIR_INTERVAL: Duration = Duration::from_secs(300);
/// Maximum time for which a removal waits for the pods to stop. Those of a lost node never do.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
/// Time that the tenant has to respond about its leases.
const LEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// The tenant's namespace, and the requests for it that need not be repeated.
struct Namespace<'a> {
    cluster: Cluster<'a>,
    watches: BoxStream<'static, ()>,
    /// Digest of the objects that were last applied.
    applied: String,
    repair_at: Duration,
    starts: Starts,
    leases: LeaseRelease,
}

impl<'a> Namespace<'a> {
    fn new(cluster: Cluster<'a>) -> Self {
        Self {
            watches: cluster.watch(),
            cluster,
            applied: String::new(),
            repair_at: Duration::ZERO,
            starts: Starts::default(),
            leases: LeaseRelease::default(),
        }
    }
}

/// Reconciler of one tenant.
pub(super) struct Worker<'a> {
    runtime: &'a PodRuntime,
    host: &'a Host,
    tenant: &'a str,
    desired: watch::Receiver<Option<TenantIntent>>,
    /// The role of the last intent. It stays while the tenant is removed.
    role: HostRole,
    traffic: Traffic<'a, String>,
    namespace: Option<Namespace<'a>>,
    /// The state as it is stored.
    state: Option<State>,
    pods: Pods,
    grant: Option<StoreGrant>,
    upgrade_permit: Permit,
    verification: Option<Verification>,
    /// The time at which the removal ends at the latest, once it has begun.
    stop_deadline: Option<Duration>,
    /// The progress of the tenant's requests, while it is leaving this host.
    drain: Option<Drain>,
    /// A follower's watch of the tenant's namespaces. While it exists, another agent may have changed the state.
    namespaces: Option<BoxStream<'static, ()>>,
    /// True if the last reconciliation began in the leader.
    is_leading: bool,
    /// Time at which the last reconciliation began.
    now: Duration,
    error: Option<Error>,
}

impl<'a> Worker<'a> {
    /// Creates the worker of `tenant`. A `desired` value of `None` means that the tenant should be removed.
    pub(super) fn new(
        runtime: &'a PodRuntime,
        tenant: &'a str,
        desired: watch::Receiver<Option<TenantIntent>>,
    ) -> Self {
        let host = &runtime.connected.host;
        Self {
            runtime,
            host,
            tenant,
            traffic: Traffic::new(host, tenant, desired.clone()),
            desired,
            role: HostRole::default(),
            namespace: None,
            state: None,
            pods: Pods::default(),
            grant: None,
            upgrade_permit: Permit::None,
            verification: None,
            stop_deadline: None,
            drain: None,
            namespaces: None,
            is_leading: false,
            now: Duration::ZERO,
            error: None,
        }
    }

    /// Runs until the tenant is removed.
    pub(super) async fn run(mut self) {
        let mut backoff = BACKOFF;
        loop {
            let desired = self.desired.borrow_and_update().clone();
            self.now = self.host.clock.mono();
            self.assume_role(desired.as_ref());

            let leadership = &self.host.leadership;
            self.is_leading = leadership.is_leader();
            let outcome = if self.drain.is_some() {
                // A leaving tenant keeps its pods and its routes as they are.
                Ok(())
            } else if self.is_leading {
                tokio::select! {
                    biased;
                    () = leadership.resigned() => continue,
                    outcome = self.lead(desired.as_ref()) => outcome,
                }
            } else {
                Box::pin(self.follow(desired.as_ref())).await
            };

            let wake_at = match outcome {
                Ok(()) if self.namespace.is_none() && desired.is_none() => {
                    return self.host.status_cache.remove(self.tenant);
                }
                Ok(()) => {
                    self.error = None;
                    // Otherwise a start that cannot be stored would be repeated without a growing delay.
                    if !self.upgrade_permit.is_requested() {
                        backoff.reset();
                    }
                    self.next_deadline()
                }
                Err(error) => {
                    if self.error.as_ref().map(Error::message) != Some(error.message()) {
                        tracing::warn!(
                            tenant = self.tenant,
                            error = error.message(),
                            "failed to reconcile a tenant"
                        );
                    }
                    self.error = Some(error);
                    self.host.clock.mono() + backoff.next(&*self.host.rng)
                }
            };

            self.report(desired.as_ref());
            self.wait(wake_at).await;
        }
    }

    async fn lead(&mut self, desired: Option<&TenantIntent>) -> Result<(), Error> {
        match desired.filter(|_| self.stop_deadline.is_none()) {
            Some(intent) => Box::pin(self.reconcile(intent)).await,
            None => Box::pin(self.remove(desired)).await,
        }
    }

    async fn open(&mut self) -> Result<Cluster<'a>, Error> {
        if self.namespace.is_none() || self.namespaces.is_some() {
            self.reload().await?;
            self.namespaces = None;
        }
        if let Some(namespace) = &self.namespace {
            return Ok(namespace.cluster.clone());
        }
        let cluster = Cluster::unused(&self.runtime.connected, self.tenant).await?;
        self.namespace = Some(Namespace::new(cluster.clone()));
        Ok(cluster)
    }

    /// Forgets all that belongs to the namespace, so that the worker starts afresh with the next one.
    fn forget_namespace(&mut self) {
        self.traffic.close();
        self.namespace = None;
        self.state = None;
        self.pods = Pods::default();
        self.grant = None;
        self.upgrade_permit.release();
        self.verification = None;
        self.stop_deadline = None;
    }

    /// Deletes the namespace. It is forgotten when its pods have stopped, because the next grant may admit them again.
    async fn remove(&mut self, desired: Option<&TenantIntent>) -> Result<(), Error> {
        if self.role.runs_controllers() && self.grant.as_ref().is_some_and(|grant| !grant.fenced()) {
            self.traffic.prepare_stop().await;
        }
        self.traffic.close();
        self.grant = None;

        let deadline = *self.stop_deadline.get_or_insert(self.now + STOP_TIMEOUT);
        self.report(desired);
        let cluster = self.open().await?;
        cluster.delete().await?;
        if self.now >= deadline || !cluster.has_running_pods().await? {
            self.forget_namespace();
        }
        Ok(())
    }

    /// Sends requests to the right pods, as far as they are known. It needs no request, and changes no object.
    fn route(&mut self, intent: &TenantIntent) -> Result<(), Error> {
        if let (Some(state), Some(grant)) = (&self.state, &self.grant) {
            grant.set_leaders(self.leaders(intent));

            let pods = &self.pods.observed.pods;
            if self.pods.needs_retired || self.is_held(intent) {
                self.pods.held_until = self.host.clock.mono() + FOLLOWER_DELAY;
            }
            if state.is_isolated {
                self.traffic.assume_isolated();
            }

            self.pods.needs_retired = state.needs_retired(pods, |id| self.traffic.is_serving(id));
            let replicas = state.replicas(pods, self.pods.needs_retired);
            self.traffic.spread(
                &state.rollout.active().apply_to(intent),
                grant,
                &replicas,
                self.pods.observed_at,
            )?;
            self.pods.was_ready |= self.traffic.health().ready;
        }
        Ok(())
    }

    /// Opens the store to the tenant's pods, unless they must be removed. Returns the grant, and [`State::access`].
    async fn grant(&mut self, intent: &TenantIntent) -> Result<Option<(StoreGrant, String)>, Error> {
        let pki = keys(intent)?;
        let grant = self.runtime.connected.store().await?.grant(self.tenant, intent.epoch);
        grant.set_leaders(self.leaders(intent));

        let is_alone = intent.role == HostRole::Sole && intent.size.replicas == 1 && self.pods.observed.pods.len() <= 1;
        let is_unproven = |state: &State| !state.rollout.is_proven() && state.size.replicas == 1;
        let is_starting = is_alone && self.state.as_ref().is_none_or(is_unproven);
        grant.set_starting(is_starting, &self.host.targets);

        let access = json!([intent.epoch, grant.address(), grant.ca_certificate()]);
        let access = short_hash(&access.to_string());

        // Pods that have missed a step of a key rotation must not run beside new ones.
        let is_stale = |state: &State| state.access != access || !pki.is_compatible(&state.rollout.active().keys);
        self.grant = (!self.state.as_ref().is_some_and(is_stale)).then_some(grant);
        Ok(self.grant.clone().map(|grant| (grant, access)))
    }

    async fn reconcile(&mut self, intent: &TenantIntent) -> Result<(), Error> {
        self.route(intent)?;
        let cluster = self.open().await?;
        let Some((grant, access)) = self.grant(intent).await? else {
            return self.remove(Some(intent)).await;
        };

        self.pods.observed = cluster.reader.observe(false).await?;
        self.pods.observed_at = self.now;
        match (&self.pods.observed.namespace, &self.state) {
            (NamespaceState::Owned, _) => {}
            (NamespaceState::Terminating(_), _) | (NamespaceState::Missing, Some(_)) => {
                return self.remove(Some(intent)).await;
            }
            _ => {
                self.host.leadership.confirm(&*self.host.clock).await?;
                cluster.ensure_namespace().await?;
            }
        }

        self.route(intent)?;
        let problem = self.pods.problem();
        cluster.reader.read_last_exit(problem, &mut self.pods.last_exit).await;
        let is_verified = Box::pin(self.verify(intent)).await?;

        self.host.leadership.confirm(&*self.host.clock).await?;
        let state = self.advance(intent, access, is_verified)?;
        if self.state.as_ref() != Some(&state) {
            // Once a configuration has served a request, no later agent may go back to the old one.
            let saved = cluster.save_state(&state).await;
            if saved.is_err() && self.upgrade_permit.is_requested() {
                // A permit would end the backoff at once, and the same change would give it up again.
                self.upgrade_permit.release();
            }
            saved?;

            self.state = Some(state.clone());
            self.route(intent)?;
        }

        self.apply(&state.sized(intent), &state, &grant).await?;
        self.report(Some(intent));
        self.release_leases(intent).await;

        // The agent probes the pods of the active configuration, and unblocks their starts from there.
        if state.rollout.candidate().is_some()
            && let Some(namespace) = &mut self.namespace
        {
            namespace.starts.unblock(&self.pods.observed, &grant).await;
        }
        Ok(())
    }

    /// Returns the next state. `is_verified` says that all programs of the active configuration work.
    fn advance(&mut self, intent: &TenantIntent, access: String, is_verified: bool) -> Result<State, Error> {
        let obstacle = self.obstacle();
        let input = Input {
            intent,
            versions: self.runtime.versions(),
            access,
            is_ready: self.traffic.health().ready,
            is_verified,
            is_isolated: self.traffic.is_isolated(),
            has_error: self.error.is_some(),
            failure: obstacle.is_fatal.then_some(obstacle.message),
            now: self.host.clock.wall(),
        };
        let Plan { state, action } = plan(self.state.as_ref(), &mut self.pods, &mut self.upgrade_permit, &input)?;

        // The routes and the Deployment follow the stored state, so no action needs a step of its own.
        match action {
            Action::Wait | Action::Start => {}
            Action::Switch => {
                let version = state.rollout.active().version;
                tracing::info!(tenant = self.tenant, %version, "switching to a new control plane");
            }
            Action::RollBack(error) => tracing::warn!(tenant = self.tenant, error, "rolling back an upgrade"),
        }
        Ok(state)
    }

    /// Returns the objects that should exist, and makes their pods the target.
    fn render(&mut self, intent: &TenantIntent, state: &State, grant: &StoreGrant) -> Result<Manifests, Error> {
        let settings = &self.runtime.settings;
        let config = state.rollout.candidate().unwrap_or(state.rollout.active());
        let strategy = self.pods.strategy(state, self.now);
        let election = state.election(config, intent.size.replicas);
        let manifests = Manifests::new(intent, config, settings, grant.address(), strategy, election)?;

        let deadline = self.now + Duration::from_secs(settings.ready_timeout_seconds);
        self.pods.aim_at(&manifests.fingerprint, deadline);
        if self.is_held(intent) {
            // The other replicas cannot start before the hold ends.
            self.pods.target.deadline = Some(deadline);
        }
        Ok(manifests)
    }

    async fn apply(&mut self, intent: &TenantIntent, state: &State, grant: &StoreGrant) -> Result<(), Error> {
        let manifests = self.render(intent, state, grant)?;
        let fingerprint = &manifests.fingerprint;
        let replicas = intent.size.replicas;

        let pods = &self.pods;
        let is_intact = pods.observed.control_plane().is_some_and(|deployment| {
            deployment.fingerprint.as_ref() == Some(fingerprint) && deployment.replicas.unsigned_abs() == replicas
        });
        let is_complete = pods.strategy(state, self.now) == Strategy::Proceed
            && pods.observed.pods.iter().all(|pod| pods.is_target(pod))
            && pods.ready_replicas(Some(state)) == replicas;
        let digest = short_hash(&json!([manifests.deployment, is_complete]).to_string());

        let Some(namespace) = &mut self.namespace else {
            return Ok(());
        };
        if is_intact && namespace.applied == digest && self.now < namespace.repair_at {
            return Ok(());
        }

        let cluster = &namespace.cluster;
        if let Some(name) = &self.runtime.settings.image_pull_secret {
            cluster.copy_pull_secret(name).await?;
        }
        let configs = [Some(state.rollout.active()), state.rollout.candidate()];
        let intents = Vec::from_iter(configs.into_iter().flatten().map(|config| config.apply_to(intent)));
        cluster.apply(&intents, &manifests, grant).await?;
        if is_complete {
            cluster.prune(fingerprint).await?;
        }

        namespace.applied = digest;
        namespace.repair_at = self.now + REPAIR_INTERVAL;
        Ok(())
    }

    /// Returns the next time at which something may change without an event.
    fn next_deadline(&self) -> Duration {
        if let Some(drain) = &self.drain {
            return drain.next_check(self.now);
        }
        if self.is_leading && self.namespace.is_none() {
            return self.now;
        }
        let timers = [
            self.stop_deadline,
            self.pods.ready_candidate.as_ref().map(|pod| pod.since + SETTLE_TIME),
            self.verification.as_ref().map(|check| check.retry_at),
            self.namespace.as_ref().map(|namespace| namespace.repair_at),
            self.namespace.as_ref().map(|namespace| namespace.leases.retry_at),
            Some(self.pods.held_until),
            self.pods.target.deadline,
            self.traffic.renewal(),
            self.traffic.policy_deadline(self.now),
        ];
        let ahead = timers.into_iter().flatten().filter(|at| *at > self.now);
        ahead.fold(self.now + REPAIR_INTERVAL, Duration::min)
    }

    async fn wait(&mut self, wake_at: Duration) {
        let clock = &self.host.clock;
        let changes = self.namespace.as_mut().map(|namespace| namespace.watches.next());
        tokio::select! {
            Ok(()) = self.desired.changed() => {}
            Some(Some(())) = OptionFuture::from(changes) => {}
            Some(Some(())) = OptionFuture::from(self.namespaces.as_mut().map(StreamExt::next)) => {}
            () = self.host.leadership.acquired(), if !self.is_leading => {}
            () = self.traffic.changed() => {}
            () = clock.sleep(wake_at.saturating_sub(clock.mono())) => {}
            () = self.upgrade_permit.granted(&self.runtime.connected.upgrade_permits) => {}
        }
    }
}
