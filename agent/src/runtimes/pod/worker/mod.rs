//! Reconciliation loop for one tenant: observe, route requests, advance the rollout, apply, and wait for a change.

mod follow;
mod report;
mod verify;

use self::verify::Verification;
use super::PodRuntime;
use super::cluster::Cluster;
use super::manifests::{Manifests, Rollout};
use super::resize::Resize;
use super::state::{State, revision};
use crate::error::AgentError;
use crate::paths::short_hash;
use crate::plan::Component;
use crate::runtimes::configs::Configs;
use crate::runtimes::hosted::error::Error;
use crate::runtimes::hosted::observed::{Instance, NamespaceState, Observed};
use crate::runtimes::hosted::starts::Starts;
use crate::runtimes::traffic::{FOLLOWER_DELAY, Traffic};
use crate::store::service::StoreGrant;
use crate::tenant::Host;
use crate::tenant::api_tasks::keys;
use futures::future::OptionFuture;
use futures::stream::{BoxStream, StreamExt};
use hanse_api::fleet::intent::TenantIntent;
use hanse_runtime::backoff::Backoff;
use hanse_runtime::clock::timeout;
use k8s_openapi::api::coordination::v1::Lease;
use kube::Api;
use kube::api::PostParams;
use serde_json::json;
use std::time::Duration;
use tokio::sync::{SemaphorePermit, watch};

/// Delays after failed reconciliations.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(15));
/// Interval at which the objects are repaired, and the certificates are checked for renewal.
const REPAIR_INTERVAL: Duration = Duration::from_secs(300);
/// Time for which all containers of a new configuration must stay ready before it receives requests.
const SETTLE_TIME: Duration = Duration::from_secs(5);
/// Maximum time for which a removal waits for the pods to stop. Those of a lost node never do.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
/// Time that the tenant has to respond about its leases. Those that the agent cannot release expire.
const LEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// What the worker knows about one namespace. It starts afresh with the next one.
#[derive(Default)]
struct Session<'a> {
    cluster: Option<Cluster<'a>>,
    watches: Option<BoxStream<'static, ()>>,
    observed: Observed,
    observed_at: Duration,
    /// The state as it is stored.
    state: Option<State>,
    grant: Option<StoreGrant>,
    /// Fingerprint of the pods that should run, and the time since which they should.
    target: (String, Duration),
    /// Digest of what was last applied, and the time of the next repair.
    applied: (String, Duration),
    /// The candidate's ready pod, and the time at which it has been ready for long enough.
    settling: Option<(Instance, Duration)>,
    /// True if a configuration waits for its upgrade to begin.
    is_pending: bool,
    /// True if the last reconciliation gave up the permit, because the size or the candidate changed.
    is_requeued: bool,
    upgrade_permit: Option<SemaphorePermit<'a>>,
    needs_retired: bool,
    /// The time until which the retired pods are kept for the other agents.
    held_until: Duration,
    verification: Option<Verification>,
    was_ready: bool,
    /// Description of the last exit of a failing pod.
    last_exit: Option<(Instance, String)>,
    starts: Starts,
    /// The pods as of the last check of the leases.
    lease_holders: Vec<String>,
    /// The time at which the removal ends at the latest, once it has begun.
    stop_deadline: Option<Duration>,
}

/// Reconciler of one tenant.
pub(super) struct Worker<'a> {
    runtime: &'a PodRuntime,
    host: &'a Host,
    tenant: &'a str,
    desired: watch::Receiver<Option<TenantIntent>>,
    traffic: Traffic<'a, String>,
    session: Session<'a>,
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
            session: Session::default(),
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
            let leadership = &self.host.leadership;
            self.is_leading = leadership.is_leader();
            let outcome = match self.is_leading {
                true => tokio::select! {
                    biased;
                    () = leadership.resigned() => continue,
                    outcome = self.lead(desired.as_ref()) => outcome,
                },
                false => Box::pin(self.follow(desired.as_ref())).await,
            };
            let wake_at = match outcome {
                Ok(()) if self.session.cluster.is_none() && desired.is_none() => {
                    return self.host.status_cache.remove(self.tenant);
                }
                Ok(()) => {
                    self.error = None;
                    backoff.reset();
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
        match desired.filter(|_| self.session.stop_deadline.is_none()) {
            Some(intent) => Box::pin(self.reconcile(intent)).await,
            None => Box::pin(self.remove(desired)).await,
        }
    }

    async fn open(&mut self) -> Result<Cluster<'a>, Error> {
        if self.session.cluster.is_none() || self.namespaces.is_some() {
            self.reload().await?;
            self.namespaces = None;
        }
        if let Some(cluster) = &self.session.cluster {
            return Ok(cluster.clone());
        }
        let cluster = Cluster::unused(&self.runtime.connected, self.tenant).await?;
        self.session.watches = Some(cluster.watch());
        Ok(self.session.cluster.insert(cluster).clone())
    }

    /// Deletes the namespace. The session ends when its pods have stopped, because the next grant may admit them again.
    async fn remove(&mut self, desired: Option<&TenantIntent>) -> Result<(), Error> {
        if self.session.grant.as_ref().is_some_and(|grant| !grant.fenced()) {
            self.traffic.prepare_stop().await;
        }
        self.traffic.close();
        self.session.grant = None;
        let deadline = *self.session.stop_deadline.get_or_insert(self.now + STOP_TIMEOUT);
        self.report(desired);
        let cluster = self.open().await?;
        cluster.delete().await?;
        if self.now >= deadline || !cluster.has_running_pods().await? {
            self.session = Session::default();
        }
        Ok(())
    }

    /// Sends requests to the right pods, as far as they are known. It needs no request, and changes no object.
    fn route(&mut self, intent: &TenantIntent) -> Result<(), Error> {
        let session = &mut self.session;
        if let (Some(state), Some(grant)) = (&session.state, &session.grant) {
            let pods = &session.observed.pods;
            if session.needs_retired {
                session.held_until = self.host.clock.mono() + FOLLOWER_DELAY;
            }
            if state.is_isolated {
                self.traffic.assume_isolated();
            }
            session.needs_retired = state.needs_retired(pods, |id| self.traffic.is_serving(id));
            let replicas = state.replicas(pods, session.needs_retired);
            self.traffic.spread(
                &state.configs.active.apply_to(intent),
                grant,
                &replicas,
                session.observed_at,
            )?;
            session.was_ready |= self.traffic.health().ready;
        }
        Ok(())
    }

    /// Opens the store to the tenant's pods, unless they must be removed. Returns the grant, and [`State::access`].
    async fn grant(&mut self, intent: &TenantIntent) -> Result<Option<(StoreGrant, String)>, Error> {
        let pki = keys(intent)?;
        let grant = self.runtime.connected.store().await?.grant(self.tenant, intent.epoch);
        let is_alone = intent.size.replicas == 1 && self.session.observed.pods.len() <= 1;
        let is_unproven = |state: &State| !state.configs.proven && state.size.replicas == 1;
        let is_starting = is_alone && self.session.state.as_ref().is_none_or(is_unproven);
        grant.set_starting(is_starting, &self.host.targets);
        let access = json!([intent.epoch, grant.address(), grant.ca_certificate(), pki.ca.cert]);
        let access = short_hash(&access.to_string());
        // Pods that have missed a step of a key rotation must not run beside new ones.
        let is_stale =
            |state: &State| state.access != access || !pki.encryption.is_compatible(&state.configs.active.keys);
        self.session.grant = (!self.session.state.as_ref().is_some_and(is_stale)).then_some(grant);
        Ok(self.session.grant.clone().map(|grant| (grant, access)))
    }

    async fn reconcile(&mut self, intent: &TenantIntent) -> Result<(), Error> {
        self.route(intent)?;
        let cluster = self.open().await?;
        let Some((grant, access)) = self.grant(intent).await? else {
            return self.remove(Some(intent)).await;
        };
        self.session.observed = cluster.0.observe(false).await?;
        self.session.observed_at = self.now;
        match (&self.session.observed.namespace, &self.session.state) {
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
        let problem = self.session.observed.problem(&self.session.target.0);
        cluster.0.read_last_exit(problem, &mut self.session.last_exit).await;
        let is_verified = Box::pin(self.verify(intent)).await?;

        self.host.leadership.confirm(&*self.host.clock).await?;
        let state = self.advance(intent, access, is_verified)?;
        if self.session.state.as_ref() != Some(&state) {
            // Once a configuration has served a request, no later agent may go back to the old one.
            cluster.save_state(&state).await?;
            self.session.state = Some(state.clone());
            self.route(intent)?;
        }
        self.apply(&cluster, &state.sized(intent), &state, &grant).await?;
        self.report(Some(intent));
        self.release_leases().await;

        // The agent probes the pods of the active configuration, and unblocks their starts from there.
        if state.candidate.is_some() {
            self.session.starts.unblock(&self.session.observed, &grant).await;
        }
        Ok(())
    }

    /// Returns the next state of the rollout. `is_verified` says that all programs of the active configuration work.
    fn advance(&mut self, intent: &TenantIntent, access: String, is_verified: bool) -> Result<State, AgentError> {
        let is_ready = self.traffic.health().ready;
        let proven = self
            .session
            .state
            .clone()
            .filter(|state| state.configs.proven || is_ready);
        let kept = proven.as_ref().map(|state| state.configs.kept_versions());
        let versions = self.runtime.versions().or(kept).ok_or(AgentError::NoVersions)?;
        let mut state = match proven {
            Some(state) => state,
            None => State {
                access,
                configs: Configs::initial(intent, &versions)?,
                size: intent.size,
                resize: None,
                candidate: None,
                retired: None,
                is_isolated: false,
            },
        };

        state.configs.proven |= is_ready;
        state.configs.is_verifying &= !is_verified;
        state.is_isolated = self.traffic.is_isolated();

        let is_resized = state.size != intent.size;
        if is_resized {
            state.resize = Resize::next(state.resize.take(), state.size, intent.size);
            state.size = intent.size;
            state.configs.failure = None;
            state.configs.key_failure = None;
            self.session.target = Default::default();
        }
        self.judge_resize(&mut state);

        if !self.session.observed.pods.iter().any(|pod| state.is_retired(pod)) {
            state.retired = None;
        }

        let wanted = state.configs.candidate(intent, &versions, self.host.clock.wall());
        // Each change restarts the deadline, so a tenant could otherwise keep its permit for ever.
        self.session.is_requeued = is_resized || state.candidate.is_some() && state.candidate != wanted;
        if self.session.is_requeued {
            state.candidate = None;
            self.session.upgrade_permit = None;
        }

        // An upgrade waits for the active configuration to start, unless that fails.
        let may_begin = self.session.upgrade_permit.is_some() && (is_ready || self.obstacle().1);
        let is_trying = state.candidate.is_some() || may_begin;
        self.session.is_pending = wanted.is_some() && !is_trying;
        state.candidate = wanted.filter(|_| is_trying);

        self.judge_candidate(&mut state);
        if state.candidate.is_none() && !self.session.is_pending {
            self.session.upgrade_permit = None;
        }
        Ok(state)
    }

    /// Ends a change of resources once all pods have them, or rolls it back if only the old pods work.
    fn judge_resize(&self, state: &mut State) {
        let (observed, target) = (&self.session.observed, &self.session.target.0);
        let is_applied = !target.is_empty() && self.error.is_none() && state.candidate.is_none();
        let Some(resize) = state
            .resize
            .as_mut()
            .filter(|resize| is_applied && resize.error.is_none())
        else {
            return;
        };
        let mut live = observed.pods.iter().filter(|pod| !pod.is_terminating);
        let has_ready = observed.ready().any(|(pod, _)| pod.fingerprint == *target);
        if has_ready && live.all(|pod| pod.instance.fingerprint == *target) {
            state.resize = None;
        } else if !has_ready
            && observed.ready().next().is_some()
            && let (cause, true) = self.obstacle()
        {
            resize.fail(state.size, &cause);
        }
    }

    /// Promotes the candidate once its pod has settled, or rolls it back.
    fn judge_candidate(&mut self, state: &mut State) {
        let (target, settling) = (&self.session.target.0, self.session.settling.take());
        let Some(candidate) = state.candidate.take_if(|config| target.starts_with(&revision(config))) else {
            return;
        };
        let ready = self
            .session
            .observed
            .ready()
            .find(|(pod, _)| pod.fingerprint == *target);
        let settling = ready.map(|(pod, _)| {
            let unchanged = settling.filter(|(known, _)| known == pod);
            unchanged.unwrap_or_else(|| (pod.clone(), self.now + SETTLE_TIME))
        });
        match (settling, self.obstacle()) {
            (Some((_, settled_at)), _) if self.now >= settled_at => {
                tracing::info!(tenant = self.tenant, version = %candidate.version, "switching to a new control plane");
                state.retired = Some(revision(&state.configs.active));
                state.configs = state.configs.promoted(candidate);
            }
            (None, (error, true)) => {
                tracing::warn!(tenant = self.tenant, error, "rolling back an upgrade");
                state.configs.fail(&candidate.digest, error, self.host.clock.wall());
            }
            (settling, _) => (self.session.settling, state.candidate) = (settling, Some(candidate)),
        }
    }

    /// Returns the objects that should exist, and makes their pods the target.
    fn render(
        &mut self,
        intent: &TenantIntent,
        state: &State,
        grant: &StoreGrant,
    ) -> Result<(Manifests, Rollout), Error> {
        let (session, active) = (&mut self.session, &state.configs.active);
        let (config, rollout) = match &state.candidate {
            Some(candidate) => (candidate, Rollout::Hold),
            None if session.needs_retired || self.now < session.held_until => (active, Rollout::Hold),
            None if state.configs.proven => (active, Rollout::Proceed),
            None => (active, Rollout::Replace),
        };
        let manifests = Manifests::new(intent, config, &self.runtime.settings, grant.address(), rollout)?;
        if session.target.0 != manifests.fingerprint {
            session.target = (manifests.fingerprint.clone(), self.now);
        }
        Ok((manifests, rollout))
    }

    async fn apply(
        &mut self,
        cluster: &Cluster<'_>,
        intent: &TenantIntent,
        state: &State,
        grant: &StoreGrant,
    ) -> Result<(), Error> {
        let (manifests, rollout) = self.render(intent, state, grant)?;
        let (session, active) = (&mut self.session, &state.configs.active);
        let (fingerprint, replicas) = (&manifests.fingerprint, intent.size.replicas);
        let is_intact = session.observed.control_plane().is_some_and(|deployment| {
            deployment.fingerprint.as_ref() == Some(fingerprint) && deployment.replicas.unsigned_abs() == replicas
        });
        let is_alone = session
            .observed
            .pods
            .iter()
            .all(|pod| pod.instance.fingerprint == *fingerprint);
        let is_complete = rollout == Rollout::Proceed && is_alone && session.ready_replicas() == replicas;
        let digest = short_hash(&json!([manifests.deployment, is_complete]).to_string());
        if !is_intact || session.applied.0 != digest || self.now >= session.applied.1 {
            if let Some(name) = &self.runtime.settings.image_pull_secret {
                cluster.copy_pull_secret(name).await?;
            }
            cluster.apply(&active.apply_to(intent), &manifests, grant).await?;
            if is_complete {
                cluster.prune(fingerprint).await?;
            }
            session.applied = (digest, self.now + REPAIR_INTERVAL);
        }
        Ok(())
    }

    /// Frees the leader election leases of pods that are gone. Otherwise no controller would run until they expire,
    /// after every wake, move and upgrade.
    async fn release_leases(&mut self) {
        let pods = Vec::from_iter(self.session.observed.pods.iter().map(|pod| pod.instance.name.clone()));
        let is_due = pods != self.session.lease_holders && self.traffic.health().ready;
        let Some(client) = self.traffic.client().filter(|_| is_due) else {
            return;
        };
        let api = Api::<Lease>::namespaced(client, "kube-system");
        let release = async {
            for component in [Component::ControllerManager, Component::Scheduler] {
                let mut lease = api.get_opt(component.name()).await?.unwrap_or_default();
                let holder = lease.spec.as_mut().and_then(|spec| spec.holder_identity.take());
                if holder.is_some_and(|holder| !holder.is_empty() && !pods.iter().any(|pod| holder.starts_with(pod))) {
                    api.replace(component.name(), &PostParams::default(), &lease).await?;
                }
            }
            Ok::<_, kube::Error>(())
        };
        let outcome = timeout(&*self.host.clock, LEASE_TIMEOUT, Box::pin(release)).await;
        if !matches!(outcome, Ok(Ok(()))) {
            tracing::debug!(
                tenant = self.tenant,
                ?outcome,
                "cannot release the leases of deleted pods"
            );
        }
        self.session.lease_holders = pods;
    }

    fn ready_deadline(&self) -> Duration {
        self.session.target.1 + Duration::from_secs(self.runtime.settings.ready_timeout_seconds)
    }

    /// Returns the next time at which something may change without an event.
    fn next_deadline(&self) -> Duration {
        if self.is_leading && self.session.cluster.is_none() {
            return self.now;
        }
        let timers = [
            self.session.stop_deadline,
            self.session.settling.as_ref().map(|(_, settled_at)| *settled_at),
            self.session.verification.as_ref().map(|check| check.retry_at),
            Some(self.session.applied.1),
            Some(self.session.held_until),
            Some(self.ready_deadline()),
            self.traffic.renewal(),
            self.traffic.policy_deadline(self.now),
        ];
        let ahead = timers.into_iter().flatten().filter(|at| *at > self.now);
        ahead.fold(self.now + REPAIR_INTERVAL, Duration::min)
    }

    async fn wait(&mut self, wake_at: Duration) {
        let (runtime, clock, session) = (self.runtime, &self.host.clock, &mut self.session);
        // A change that could not be stored would give up the next permit too, in a busy loop.
        let may_queue = !session.is_requeued || self.error.is_none();
        let needs_permit = may_queue && session.is_pending && session.upgrade_permit.is_none();
        tokio::select! {
            Ok(()) = self.desired.changed() => {}
            Some(Some(())) = OptionFuture::from(session.watches.as_mut().map(StreamExt::next)) => {}
            Some(Some(())) = OptionFuture::from(self.namespaces.as_mut().map(StreamExt::next)) => {}
            () = self.host.leadership.acquired(), if !self.is_leading => {}
            () = self.traffic.changed() => {}
            () = clock.sleep(wake_at.saturating_sub(clock.mono())) => {}
            Ok(permit) = runtime.connected.upgrade_permits.acquire(), if needs_permit => {
                session.upgrade_permit = Some(permit);
            }
        }
    }
}
