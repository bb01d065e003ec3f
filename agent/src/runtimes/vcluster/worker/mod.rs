//! Reconciliation loop for one tenant: observe, plan, take one step, and wait for a change once no step is left.
//!
//! Every replica of the agent runs it. A follower only routes requests and admits the vCluster to the store, as the
//! leader's record says, so it keeps its connections when it becomes the leader.

mod changes;
mod report;
mod takeover;

use super::cluster::Cluster;
use super::host_content;
use super::own_store::Unblockers;
use super::plan::{self, Change, Probed, Progress, Step, Stop};
use super::record::Record;
use super::shared::HelmRuntime;
use super::traffic::Traffic;
use super::values::{Config, Rendered};
use crate::connected_cluster::host_limits::NamespaceLimits;
use crate::connected_cluster::host_namespace::NamespaceError;
use crate::files;
use crate::intent_store::forgotten_marker;
use crate::runtimes::hosted::error::Error;
use crate::runtimes::hosted::observed::{Instance, NamespaceState, Observed};
use crate::runtimes::hosted::starts::Starts;
use crate::runtimes::rollout::{Action, Permit, Rollout};
use crate::runtimes::traffic::FOLLOWER_DELAY;
use crate::store::service::StoreGrant;
use crate::store::vcluster_state::StateValues;
use crate::tenant::Host;
use crate::tenant::health::Origin;
use changes::Wanted;
use futures::future::OptionFuture;
use futures::stream::{BoxStream, StreamExt};
use hanse_api::fleet::intent::{ApplyResult, BackingStore, HelmIntent, TenantIntent};
use hanse_base::backoff::Backoff;
use std::time::Duration;
use tokio::sync::watch;

/// Bounds of the backoff after a failed step.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);
/// Number of failed attempts after which the worker gives up an upgrade, or deletes a namespace without helm.
const MAX_ATTEMPTS: u32 = 3;
/// Maximum time for which a wake waits until the pods from before the sleep have ended.
const SLEEP_TIMEOUT: Duration = Duration::from_secs(45);
/// Interval of checks for what no watch reports: a decision of the leader, or the start of a candidate's controllers.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// What the worker does after one reconciliation.
enum Next {
    Continue,
    Wait,
    Exit,
}

/// What the worker is working towards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Goal {
    #[default]
    Run,
    Sleep,
    Remove,
}

/// Progress towards one goal or one target configuration.
#[derive(Default)]
struct Attempt {
    goal: Goal,
    /// Fingerprint of the target configuration.
    target: String,
    started: Duration,
    /// True once the target configuration has been ready, or the tenant is asleep.
    has_succeeded: bool,
    /// True if the pod of the candidate is ready, but its controllers have not started.
    awaits_controllers: bool,
    /// The last change that succeeded, and how many times in a row it was made.
    last_change: Option<(Change, u32)>,
    /// Error of the last change, if it failed, and the time of the retry.
    error: Option<(Error, Duration)>,
    /// Time at which the Secrets of the release are checked again.
    prepare_at: Duration,
    /// The report on the keys of the target configuration.
    keys: Option<ApplyResult>,
}

/// Reconciler of one tenant.
pub(super) struct Worker<'a> {
    runtime: &'a HelmRuntime,
    host: &'a Host,
    tenant: &'a str,
    limits: &'a NamespaceLimits<'a>,
    desired: watch::Receiver<Option<TenantIntent>>,
    /// True if this replica was the leader when the reconciliation began.
    is_leader: bool,
    record: Record,
    /// The record as it is stored. Only the leader knows that it is still current.
    saved: Option<Record>,
    observed: Observed,
    /// Time at which the last reconciliation began.
    observed_at: Duration,
    watches: Option<BoxStream<'static, ()>>,
    traffic: Traffic<'a>,
    /// Time by which the followers have repeated the last switch to another pod.
    followed_at: Duration,
    grant: Option<StoreGrant>,
    attempt: Attempt,
    change_backoff: Backoff,
    /// Error that kept the last reconciliation from planning, and the time of the retry.
    error: Option<(Error, Duration)>,
    backoff: Backoff,
    upgrade_permit: Permit,
    /// Description of the last exit of a failing pod.
    last_exit: Option<(Instance, String)>,
    starts: Starts,
    unblockers: Unblockers,
}

impl<'a> Worker<'a> {
    /// Creates the worker of `tenant`. A `desired` value of `None` means that the tenant should be removed.
    pub(super) fn new(
        runtime: &'a HelmRuntime,
        tenant: &'a str,
        limits: &'a NamespaceLimits<'a>,
        desired: watch::Receiver<Option<TenantIntent>>,
    ) -> Self {
        Self {
            runtime,
            host: &runtime.connected.host,
            tenant,
            limits,
            traffic: Traffic::new(&runtime.connected.host, tenant, desired.clone()),
            desired,
            followed_at: Duration::ZERO,
            is_leader: false,
            record: Record::default(),
            saved: None,
            observed: Observed::default(),
            observed_at: Duration::ZERO,
            watches: None,
            grant: None,
            attempt: Attempt::default(),
            change_backoff: Backoff::new(RETRY_MIN, RETRY_MAX),
            error: None,
            backoff: Backoff::new(RETRY_MIN, RETRY_MAX),
            upgrade_permit: Permit::None,
            last_exit: None,
            starts: Starts::default(),
            unblockers: Unblockers::default(),
        }
    }

    /// Runs until the tenant is removed. `content` receives what may be applied in the host namespace.
    pub(super) async fn run(mut self, content: watch::Sender<Option<host_content::Wanted>>) {
        loop {
            let desired = self.desired.borrow_and_update().clone();
            self.observed_at = self.host.clock.mono();
            let host = self.host;
            let is_leader = self.host.leadership.is_leader();
            self.is_leader = is_leader;
            let result = tokio::select! {
                biased;
                // This also ends helm. The next leader continues from the record.
                () = host.leadership.resigned(), if is_leader => continue,
                result = Box::pin(self.reconcile(desired.as_ref())) => result,
            };

            let next = match result {
                Ok(next) => {
                    self.error = None;
                    self.backoff.reset();
                    next
                }
                Err(error) => {
                    self.log(&error, self.error.as_ref());
                    self.error = Some((error, self.host.clock.mono() + self.backoff.next(&*self.host.rng)));
                    Next::Wait
                }
            };

            self.report(desired.as_ref());
            let wanted = desired.as_ref().filter(|_| self.may_fill_namespace());
            let wanted = wanted.and_then(host_content::Wanted::of);
            content.send_if_modified(|current| std::mem::replace(current, wanted.clone()) != wanted);

            let is_connected = self.traffic.serving().is_none_or(|pod| pod.is_healthy);
            if is_connected && self.error.as_ref().is_none_or(|(error, _)| !error.retryable()) {
                host.data_paths.set_up(self.tenant);
            }

            match next {
                Next::Continue => {}
                Next::Wait => self.wait().await,
                Next::Exit => break,
            }
        }

        self.traffic.close();
        self.host.status_cache.remove(self.tenant);
    }

    /// Returns true if the tenant should run, and this replica has prepared a namespace that still belongs to it.
    fn may_fill_namespace(&self) -> bool {
        let is_prepared = self.attempt.goal == Goal::Run && !self.attempt.prepare_at.is_zero();
        // The result of applying the objects is kept only as a part of a report.
        let has_report = self.host.status_cache.contains(self.tenant);
        self.is_leader && is_prepared && has_report && self.observed.namespace == NamespaceState::Owned
    }

    fn log(&self, error: &Error, previous: Option<&(Error, Duration)>) {
        let error = hanse_base::supervisor::error_chain(error);
        if previous.is_none_or(|(previous, _)| !error.starts_with(&previous.to_string())) {
            tracing::warn!(tenant = self.tenant, error, "failed to reconcile a tenant");
        }
    }

    async fn reconcile(&mut self, desired: Option<&TenantIntent>) -> Result<Next, Error> {
        let helm = desired
            .map(|intent| intent.helm.as_deref().ok_or(Error::WrongRuntime))
            .transpose()?;
        if !self.is_leader && desired.is_none() {
            return Ok(Next::Exit);
        }
        if !self.is_leader || self.saved.is_none() {
            let saved = Record::load(&self.host.releases, self.tenant).await?;
            let Some(record) = saved.clone().or_else(|| helm.map(Record::new)) else {
                return Ok(Next::Exit);
            };
            self.record = record;
            self.saved = saved.filter(|_| self.is_leader);
        }
        if let Some(helm) = helm {
            self.record.adoption.clone_from(&helm.adoption);
        }

        let cluster = Cluster::connect(self.runtime, self.tenant, &self.record).await?;
        match desired.zip(helm).filter(|_| !self.record.removing) {
            None => self.remove(&cluster).await,
            Some((intent, helm)) if helm.sleeping || self.is_falling_asleep() => self.sleep(&cluster, intent).await,
            Some((intent, helm)) => self.keep_running(&cluster, intent, helm).await,
        }
    }

    fn is_falling_asleep(&self) -> bool {
        let attempt = &self.attempt;
        // A follower can miss the moment at which no pod is left.
        let is_stopping = self.is_leader && attempt.goal == Goal::Sleep && !attempt.has_succeeded;
        is_stopping && self.observed_at < attempt.started + SLEEP_TIMEOUT
    }

    /// Starts a new attempt, unless the current one has the same goal and target.
    fn aim_at(&mut self, goal: Goal, target: &str) {
        if self.attempt.goal != goal {
            self.watches = None;
            self.upgrade_permit.release();
            self.unblockers = Unblockers::default();
            self.traffic.close();
        }
        if self.attempt.goal != goal || self.attempt.target != target {
            self.attempt = Attempt {
                goal,
                target: target.to_owned(),
                started: self.observed_at,
                ..Attempt::default()
            };
            self.change_backoff.reset();
        }
    }

    async fn save(&mut self) -> Result<(), Error> {
        if self.is_leader && self.saved.as_ref() != Some(&self.record) {
            self.host.leadership.confirm(&*self.host.clock).await?;
            let text = serde_json::json!(self.record).to_string();
            Box::pin(self.host.releases.put(self.tenant, text.as_bytes())).await?;
            self.saved = Some(self.record.clone());
        }
        Ok(())
    }

    async fn observe(&mut self, cluster: &Cluster<'_>) -> Result<(), Error> {
        let with_synced_pods = self.attempt.goal == Goal::Sleep;
        self.watches
            .get_or_insert_with(|| cluster.reader.watch(with_synced_pods));
        self.observed = cluster.reader.observe(with_synced_pods).await?;
        if let Some(found) = &self.record.found {
            found.recognize(&self.record.release, &mut self.observed);
        }
        Ok(())
    }

    /// Deletes the vCluster. One that the servers have forgotten in a restore is only stopped, and keeps its volumes.
    /// An adopted one is usually released instead.
    async fn remove(&mut self, cluster: &Cluster<'_>) -> Result<Next, Error> {
        let marker = forgotten_marker(&self.host.info.layout.intent_store(), self.tenant);
        let is_forgotten = self.record.forgotten || files::read_optional(&marker)?.is_some();
        self.record.forgotten = is_forgotten;
        let is_stopped = is_forgotten && !self.record.is_released();
        self.aim_at(if is_stopped { Goal::Sleep } else { Goal::Remove }, "");

        // A vCluster that could still write would delete the tenant's objects together with their copies on the host.
        self.grant = None;
        if !self.is_leader {
            return Ok(Next::Wait);
        }

        self.record.removing = true;
        self.save().await?;
        self.error.take_if(|(error, _)| !error.retryable());
        self.report(None);

        self.observe(cluster).await?;
        let is_uninstalled = self.attempt.last_change.is_some() || self.change_backoff.attempts() >= MAX_ATTEMPTS;
        let stop = if is_stopped {
            self.plan_sleep()
        } else if self.record.is_released() {
            plan::release(&self.observed)
        } else {
            plan::remove(&self.observed, is_uninstalled)
        };
        match stop {
            Stop::Change(change) => Ok(self.try_change(cluster, change, None).await),
            Stop::Wait => Ok(Next::Wait),
            Stop::Done => {
                self.host.releases.remove(self.tenant).await?;
                if is_forgotten {
                    files::remove_file(&marker)?;
                }
                if is_stopped {
                    tracing::warn!(
                        namespace = self.record.namespace,
                        "stopped a vCluster that is not in the restored data; save its volumes and delete its namespace"
                    );
                }
                Ok(Next::Exit)
            }
        }
    }

    fn plan_sleep(&self) -> Stop {
        let has_deleted_pods = matches!(self.attempt.last_change, Some((Change::DeleteSyncedPods, _)));
        plan::sleep(&self.observed, has_deleted_pods)
    }

    async fn sleep(&mut self, cluster: &Cluster<'_>, intent: &TenantIntent) -> Result<Next, Error> {
        if intent.is_sleeping() {
            self.traffic.prepare_stop().await;
        }
        self.aim_at(Goal::Sleep, "");
        self.save().await?;
        self.observe(cluster).await?;
        match self.plan_sleep() {
            Stop::Change(change) => Ok(self.try_change(cluster, change, None).await),
            Stop::Wait => Ok(Next::Wait),
            Stop::Done => {
                self.watches = None;
                self.grant = None;
                self.attempt.error = None;
                self.attempt.has_succeeded = true;
                Ok(if intent.is_sleeping() {
                    Next::Wait
                } else {
                    Next::Continue
                })
            }
        }
    }

    /// Lets the vCluster use the store, if the namespace allows it to run.
    async fn admit(&mut self, intent: &TenantIntent, helm: &HelmIntent) -> Result<(), Error> {
        let obstacle = match self.observed.namespace {
            // A purge frees the name of a namespace before this agent has deleted it.
            NamespaceState::Foreign if self.record.is_being_vacated(&self.host.releases).await? => {
                Some(NamespaceError::Terminating(self.record.namespace.clone()))
            }
            NamespaceState::Foreign => Some(NamespaceError::Foreign(self.record.namespace.clone())),
            NamespaceState::Terminating(_) => Some(NamespaceError::Terminating(self.record.namespace.clone())),
            _ => None,
        };
        if let Some(obstacle) = obstacle {
            self.grant = None;
            self.upgrade_permit.release();
            self.traffic.close();
            self.aim_at(Goal::Run, "");
            return Err(obstacle.into());
        }
        self.grant.take_if(|grant| grant.epoch() != intent.epoch);
        if self.grant.is_none() && helm.backing_store == BackingStore::Platform {
            self.grant = Some(self.runtime.connected.store().await?.grant(self.tenant, intent.epoch));
        }
        Ok(())
    }

    async fn keep_running(
        &mut self,
        cluster: &Cluster<'_>,
        intent: &TenantIntent,
        helm: &HelmIntent,
    ) -> Result<Next, Error> {
        if self.attempt.goal != Goal::Run {
            self.aim_at(Goal::Run, "");
        }

        let adopted = match helm.adoption.as_deref() {
            Some(adoption) => Some(Box::pin(self.adopt(cluster, intent, adoption)).await?),
            None => {
                self.traffic.renew(intent)?;
                None
            }
        };
        let intent = adopted.as_deref().unwrap_or(intent);

        if self.is_leader {
            self.record
                .follow(helm, &self.runtime.defaults, self.host.clock.wall())?;
        }
        self.save().await?;

        self.observe(cluster).await?;
        self.admit(intent, helm).await?;

        let state = StateValues::new(&self.record.release, intent, self.grant.as_ref())?;
        let state = adopted.is_none().then_some(&state);
        let Some(mut rollout) = self.record.rollout.clone() else {
            return Ok(Next::Wait);
        };
        let active = rollout.active().render(state);
        let candidate = rollout.candidate().map(|config| config.render(state));
        let target = candidate.as_ref().unwrap_or(&active);
        self.aim_at(Goal::Run, &target.fingerprint);

        self.traffic.prune(intent, &self.observed, &target.fingerprint);
        if self
            .traffic
            .serving()
            .is_some_and(|pod| pod.is_healthy && pod.fingerprint == target.fingerprint)
        {
            self.attempt.has_succeeded = true;
            rollout.mark_proven();
        }

        self.attempt.keys = self.confirm_keys(intent, target);
        let problem = self.observed.problem(&self.attempt.target);
        cluster.reader.read_last_exit(problem, &mut self.last_exit).await;
        let is_judging = self.is_leader && candidate.is_some();
        self.attempt.awaits_controllers =
            is_judging && Box::pin(self.traffic.awaits_controllers(self.observed_at)).await;

        let step = self.plan_run(&mut rollout, &active, candidate.as_ref());
        self.record.rollout = Some(rollout);
        let next = self.take(cluster, step, intent, target).await?;

        self.record.served = self.traffic.serving().map(|pod| pod.fingerprint.to_owned());
        self.save().await?;

        if self.is_leader {
            match &self.grant {
                Some(grant) => self.starts.unblock(&self.observed, grant).await,
                None => self.unblockers.follow(&self.traffic, intent, &self.observed)?,
            }
        }
        Ok(next)
    }

    /// Returns the next step. Only the leader advances `rollout`, and keeps its permit.
    fn plan_run(&mut self, rollout: &mut Rollout<Config>, active: &Rendered, candidate: Option<&Rendered>) -> Step {
        let mut permit = std::mem::take(&mut self.upgrade_permit);
        let obstacle = self.obstacle();
        let progress = self.progress(active, candidate, &obstacle.message);
        if !self.is_leader {
            return plan::follow(&progress, &self.observed);
        }

        let step = plan::run(rollout, &mut permit, &progress, &self.observed, self.host.clock.wall());
        self.upgrade_permit = permit;
        step
    }

    fn progress<'f>(
        &'f self,
        active: &'f Rendered,
        candidate: Option<&'f Rendered>,
        obstacle: &'f str,
    ) -> Progress<'f> {
        let is_exhausted = self.change_backoff.attempts() >= MAX_ATTEMPTS;
        let cannot_change = self
            .attempt
            .error
            .as_ref()
            .is_some_and(|(error, _)| is_exhausted || !error.retryable());

        let spare = self.traffic.spare().map(|spare| Probed {
            is_healthy: spare.is_healthy && !self.attempt.awaits_controllers,
            ..spare
        });
        let epochs = self.record.epoch.zip(self.grant.as_ref());

        Progress {
            active: &active.fingerprint,
            candidate: candidate.map(|candidate| candidate.fingerprint.as_str()),
            applied: self.record.applied.as_deref(),
            served: self.record.served.as_deref(),
            is_prepared: self.observed_at < self.attempt.prepare_at,
            is_from_other_epoch: epochs.is_some_and(|(prepared, grant)| prepared != grant.epoch()),
            serving: self.traffic.serving(),
            spare,
            is_draining: self.is_draining(),
            is_stuck: cannot_change || self.is_overdue(),
            obstacle,
            observed_at: self.observed_at,
        }
    }

    fn is_draining(&self) -> bool {
        self.traffic.is_draining() || self.observed_at < self.followed_at
    }

    fn is_overdue(&self) -> bool {
        !self.attempt.target.is_empty() && self.observed_at >= self.attempt.started + self.runtime.ready_timeout
    }

    async fn take(
        &mut self,
        cluster: &Cluster<'_>,
        step: Step,
        intent: &TenantIntent,
        target: &Rendered,
    ) -> Result<Next, Error> {
        match step {
            Step::Change(change) => {
                self.error = None;
                self.report(Some(intent));
                return Ok(self.try_change(cluster, change, Some(Wanted { intent, target })).await);
            }
            Step::Serve(pod, address) => {
                self.traffic.probe(intent, pod, address, Origin::Started)?;
                self.traffic.switch();
            }
            Step::Probe(pod, address) => self.traffic.probe(intent, pod, address, Origin::Candidate)?,
            Step::Rollout(Action::Switch) => {
                // Once the new configuration has served a request, no later agent may go back to the old one.
                self.save().await?;
                self.traffic.switch();
                self.followed_at = self.host.clock.mono() + FOLLOWER_DELAY;
                tracing::info!(tenant = self.tenant, "switched to a new control plane");
            }
            // The next plan applies the candidate, once the record is saved.
            Step::Rollout(Action::Start) => {}
            Step::Rollout(Action::RollBack(error)) => {
                tracing::warn!(tenant = self.tenant, error, "rolling back an upgrade");
                // The problems of the candidate are not those of the tenant.
                self.aim_at(Goal::Run, "");
            }
            Step::Rollout(Action::Wait) => {
                self.attempt.error = None;
                self.attempt.last_change = None;
                self.change_backoff.reset();
                return Ok(Next::Wait);
            }
        }
        Ok(Next::Continue)
    }

    /// Returns the next time at which the plan may change without an event.
    fn next_deadline(&self) -> Option<Duration> {
        let clock = &self.host.clock;
        let attempt = &self.attempt;

        let mut deadlines = vec![self.followed_at];
        for (_, retry_at) in self.error.iter().chain(&attempt.error) {
            deadlines.push(*retry_at);
        }

        let may_retry = self.is_leader && self.error.is_none();
        let rollout = self.record.rollout.as_ref().filter(|_| may_retry);
        let retry_in = rollout.and_then(|rollout| rollout.retry_in(clock.wall()));
        if attempt.goal == Goal::Run {
            deadlines.push(attempt.started + self.runtime.ready_timeout);
            deadlines.push(attempt.prepare_at);
            if let Some(wait) = retry_in {
                deadlines.push(clock.mono() + wait);
            }
        } else if self.is_falling_asleep() {
            deadlines.push(attempt.started + SLEEP_TIMEOUT);
        }

        // Every other change of the record precedes one that the watches see.
        let awaits_leader = !self.is_leader && (self.record.removing || !self.traffic.spare.is_empty());
        if awaits_leader || attempt.awaits_controllers {
            deadlines.push(clock.mono() + POLL_INTERVAL);
        }

        deadlines.extend(self.traffic.deadlines().into_iter().flatten());
        deadlines
            .into_iter()
            .filter(|deadline| *deadline > self.observed_at)
            .min()
    }

    async fn wait(&mut self) {
        let runtime = self.runtime;
        let clock = &self.host.clock;
        let timer = self
            .next_deadline()
            .map(|deadline| clock.sleep(deadline.saturating_sub(clock.mono())));
        tokio::select! {
            Ok(()) = self.desired.changed() => {}
            () = self.host.leadership.acquired(), if !self.is_leader => {}
            Some(Some(())) = OptionFuture::from(self.watches.as_mut().map(StreamExt::next)) => {}
            () = self.traffic.changed() => {}
            Some(()) = OptionFuture::from(timer) => {}
            () = self.upgrade_permit.granted(&runtime.connected.upgrade_permits) => {}
        }
    }
}
