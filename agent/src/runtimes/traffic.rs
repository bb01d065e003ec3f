//! Connections to the control plane pods of one tenant.
//!
//! The agent connects to pods and not to a Service, so that each pod passes its own readiness gate. The `pod` runtime
//! spreads requests over all of them, and the `helm` runtime switches from one to the next.

use super::canary::{Canary, Verdict};
use crate::error::AgentError;
use crate::proxy::api_proxy::{ApiTarget, Replicas};
use crate::proxy::egress::UNENFORCED_POLICY;
use crate::store::service::StoreGrant;
use crate::tenant::api_tasks::{ApiTasks, keys};
use crate::tenant::health::{Health, Origin};
use crate::tenant::{Host, network, renewal};
use futures::future::OptionFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use hanse_api::fleet::intent::{KeyPair, TenantIntent};
use hanse_base::clock::{SharedClock, timeout};
use parking_lot::Mutex;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::watch;

/// Port on which a control plane pod serves its API.
pub(super) const API_PORT: u16 = 8443;
/// Port on which a replica listens, and which its NetworkPolicy closes even to the agent.
pub(super) const CANARY_PORT: u16 = 10259;
/// Time for which the leader keeps replaced pods after it has switched from them, so that the other agents can too.
pub(super) const FOLLOWER_DELAY: Duration = Duration::from_secs(3);
/// Shortest and longest interval between attempts to connect to that port. The first is also their timeout.
const MIN_CANARY_INTERVAL: Duration = Duration::from_secs(1);
const MAX_CANARY_INTERVAL: Duration = Duration::from_secs(60);
/// Time after which a tenant's report says that its NetworkPolicy has no effect.
const EXPOSURE_DELAY: Duration = Duration::from_secs(30);
const UNVERIFIED_POLICY: &str = "the network isolation of this control plane is still being checked; try again in a \
     few seconds, and check with `hanse logs` that its scheduler keeps running";
/// Interval between checks of the agent's own count of the requests of a pod that is being drained.
const DRAIN_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A pod of the `pod` runtime that has an address and has not ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Replica {
    pub(super) uid: String,
    pub(super) ip: IpAddr,
    /// True if it is ready and not terminating.
    pub(super) is_ready: bool,
    /// The restart count of its scheduler, while that listens.
    pub(super) scheduler_run: Option<i32>,
}

/// The connection to one pod, which `P` identifies.
pub(super) struct Connection<P> {
    pub(super) pod: P,
    pub(super) address: SocketAddr,
    pub(super) tasks: ApiTasks,
    pub(super) since: Duration,
    pub(super) canary: Arc<Mutex<Canary>>,
}

/// What is known about the NetworkPolicy of a tenant.
#[derive(Default)]
struct PolicyState {
    verdict: Verdict,
    /// Monotonic time of the last change of `verdict`.
    since: Duration,
}

/// The connections to the pods of one tenant.
pub(super) struct Traffic<'a, P> {
    pub(super) host: &'a Arc<Host>,
    pub(super) tenant: &'a str,
    pub(super) desired: watch::Receiver<Option<TenantIntent>>,
    /// The pod that is registered with the proxy, and that the agent's reconcilers use.
    pub(super) serving: Option<Connection<P>>,
    /// The pods that can take over. Those that are replicas already receive requests.
    pub(super) spare: Vec<Connection<P>>,
    /// The previous target, and the time at which it is closed at the latest.
    pub(super) draining: Option<(Arc<ApiTarget>, Duration)>,
    /// The agent's client certificate, and the time at which it is renewed.
    pub(super) admin: Option<(KeyPair, Duration)>,
    replicas: Arc<Replicas>,
    /// The verdict on the NetworkPolicy, which outlives the pods.
    policy: PolicyState,
}

impl<'a, P> Traffic<'a, P> {
    pub(super) fn new(host: &'a Arc<Host>, tenant: &'a str, desired: watch::Receiver<Option<TenantIntent>>) -> Self {
        Self {
            host,
            tenant,
            desired,
            serving: None,
            spare: Vec::new(),
            draining: None,
            admin: None,
            replicas: Arc::default(),
            policy: PolicyState::default(),
        }
    }

    fn connections(&self) -> impl Iterator<Item = &Connection<P>> {
        self.serving.iter().chain(&self.spare)
    }

    /// Renews the agent's client certificate if it is due, or if the tenant has new keys.
    pub(super) fn renew(&mut self, intent: &TenantIntent) -> Result<(), AgentError> {
        let pki = keys(intent)?;
        let now = self.host.clock.mono();
        let lifetime = self.host.certificate_lifetime;
        if self
            .admin
            .as_ref()
            .is_none_or(|(admin, due)| *due <= now || admin.key != pki.admin.key)
        {
            let admin = renewal::issue_admin(self.tenant, pki, lifetime, self.host.clock.wall())?;
            for connection in self.connections() {
                connection.tasks.update(intent, Some(&admin))?;
            }
            self.admin = Some((admin, now + lifetime / 2));
        }
        Ok(())
    }

    /// Returns the time at which that certificate is due.
    pub(super) fn renewal(&self) -> Option<Duration> {
        self.admin.as_ref().map(|(_, due)| *due)
    }

    /// Saves what only the memory of the API servers has, before their pods stop.
    pub(super) async fn prepare_stop(&self) {
        let tasks = Vec::from_iter(self.connections().map(|pod| pod.tasks.prepare_stop(self.host)));
        futures::future::join_all(tasks).await;
    }

    /// Disconnects from all pods.
    pub(super) fn close(&mut self) {
        for spare in self.spare.drain(..) {
            spare.tasks.target.close();
        }
        self.serving = None;
        self.admin = None;
        self.policy = PolicyState::default();
        self.host.targets.remove(self.tenant);
        self.stop_draining();
    }

    pub(super) fn stop_draining(&mut self) {
        if let Some((target, _)) = self.draining.take() {
            target.close();
        }
    }

    /// Returns the agent's client for the serving pod.
    pub(super) fn client(&self) -> Option<kube::Client> {
        self.serving.as_ref().map(|serving| serving.tasks.client.clone())
    }

    /// Waits until the state of a pod changes, or the previous pod is drained.
    pub(super) async fn changed(&mut self) {
        let clock = &self.host.clock;
        let drained = self.draining.clone().map(|(target, deadline)| async move {
            while !target.is_idle() && clock.mono() < deadline {
                clock.sleep(DRAIN_CHECK_INTERVAL).await;
            }
        });
        let mut health = FuturesUnordered::new();
        for connection in self.serving.iter_mut().chain(&mut self.spare) {
            health.push(connection.tasks.health.changed());
        }

        let is_drained = tokio::select! {
            Some(Ok(())) = health.next() => false,
            () = self.replicas.changed.notified() => false,
            Some(()) = OptionFuture::from(drained) => true,
        };
        drop(health);
        if is_drained {
            self.stop_draining();
        }
    }
}

impl Traffic<'_, String> {
    /// Spreads requests over `pods`, and lets them use the egress proxy. A terminating pod keeps its connections,
    /// because its API server ends them gracefully.
    pub(super) fn spread(
        &mut self,
        intent: &TenantIntent,
        grant: &StoreGrant,
        pods: &[Replica],
        observed_at: Duration,
    ) -> Result<(), AgentError> {
        self.renew(intent)?;

        let refresh = |Connection { pod: uid, tasks, .. }: &Connection<String>| {
            let is_same = |pod: &&Replica| pod.uid == *uid && tasks.is_for(intent, (pod.ip, API_PORT).into());
            match pods.iter().find(is_same) {
                Some(pod) => tasks.target.set_readiness(tasks.can_take_over(), pod.is_ready),
                None => tasks.target.close(),
            }
            !tasks.target.is_closed()
        };
        self.serving.take_if(|serving| !refresh(serving));
        self.spare.retain(refresh);

        for pod in pods {
            if self.connections().all(|connection| connection.pod != pod.uid) {
                self.spare.push(self.connect(intent, pod)?);
            }
        }
        self.move_reconcilers();

        let verdicts = Vec::from_iter(self.connections().map(|connection| {
            let pod = pods.iter().find(|pod| pod.uid == connection.pod);
            let mut canary = connection.canary.lock();
            canary.observed(pod.and_then(|pod| pod.scheduler_run), observed_at);
            canary.verdict
        }));
        let verdict = self.policy.verdict.next(&verdicts);
        if verdict != self.policy.verdict {
            self.policy = PolicyState {
                verdict,
                since: self.host.clock.mono(),
            };
        }

        let refusal = match verdict {
            Verdict::Unknown => Some(UNVERIFIED_POLICY),
            Verdict::Exposed => Some(UNENFORCED_POLICY),
            Verdict::Enforced => None,
        };
        let info = network::egress_info(self.host, intent, refusal);
        grant.egress(&self.host.egress).set_info(info);
        Ok(())
    }

    /// Returns true if the tenant's NetworkPolicy is known to be enforced.
    pub(super) fn is_isolated(&self) -> bool {
        self.policy.verdict == Verdict::Enforced
    }

    /// Accepts another agent's proof of that, unless this one has its own verdict.
    pub(super) fn assume_isolated(&mut self) {
        if self.policy.verdict == Verdict::Unknown {
            self.policy.verdict = Verdict::Enforced;
        }
    }

    /// Returns true if no replica is known to be ready, and the first probe of one has not ended.
    pub(super) fn awaits_probe(&self) -> bool {
        !self.health().ready
            && self
                .connections()
                .any(|pod| *pod.tasks.health.borrow() == Health::default())
    }

    /// Returns true if the tenant has real nodes, from which an unenforced NetworkPolicy has long cut it off.
    pub(super) fn is_cut_off(&self, now: Duration) -> bool {
        let has_nodes = !self.host.real_nodes.of(self.tenant).lock().is_empty();
        has_nodes && self.policy.verdict == Verdict::Exposed && now >= self.policy.since + EXPOSURE_DELAY
    }

    /// Returns the first time after `now` at which the verdict or its report may change without an event.
    pub(super) fn policy_deadline(&self, now: Duration) -> Option<Duration> {
        let report = (self.policy.verdict == Verdict::Exposed).then_some(self.policy.since + EXPOSURE_DELAY);
        let confirmations = self.connections().filter_map(|pod| pod.canary.lock().confirm_at);
        confirmations.chain(report).filter(|at| *at > now).min()
    }

    /// Returns true if the replica `uid` passes the agent's probe.
    pub(super) fn is_serving(&self, uid: &str) -> bool {
        self.connections()
            .any(|connection| connection.pod == uid && connection.tasks.can_take_over())
    }

    /// Returns the health of the best replica.
    pub(super) fn health(&self) -> Health {
        let all = self.connections().map(|pod| pod.tasks.health.borrow().clone());
        all.max_by_key(|health| (health.ready, health.serving))
            .unwrap_or_default()
    }

    fn connect(&self, intent: &TenantIntent, pod: &Replica) -> Result<Connection<String>, AgentError> {
        let host = self.host;
        let address = SocketAddr::new(pod.ip, API_PORT);
        let origin = if self.health().ready {
            Origin::Candidate
        } else {
            Origin::Started
        };

        let clock = host.clock.clone();
        let supervisor = host.supervisor.clone();
        let target = ApiTarget::replica(self.tenant, address, keys(intent)?, clock, supervisor, &self.replicas)?;
        target.set_readiness(false, pod.is_ready);

        let admin = self.admin.as_ref().map(|(admin, _)| admin);
        let tasks = ApiTasks::start_with(host, intent, admin, address, origin, target.clone())?;
        tasks.spawn(host, "heartbeats", self.replicas.clone().monitor(target).map(Ok));

        let canary = Arc::<Mutex<Canary>>::default();
        let check = check_policy(pod.ip, canary.clone(), self.replicas.clone(), host.clock.clone());
        tasks.spawn(host, "network policy check", check.map(Ok));
        Ok(Connection {
            pod: pod.uid.clone(),
            address,
            tasks,
            since: host.clock.mono(),
            canary,
        })
    }

    /// Runs the reconcilers against one replica, for as long as it is usable or no other one is.
    fn move_reconcilers(&mut self) {
        let usable = self.spare.iter().position(|pod| pod.tasks.target.is_usable());
        let next = match (&self.serving, usable) {
            (Some(serving), Some(next)) if !serving.tasks.target.is_usable() => next,
            (Some(_), _) => return,
            (None, _) if self.spare.is_empty() => return self.host.targets.remove(self.tenant),
            (None, next) => next.unwrap_or_default(),
        };

        let next = self.spare.remove(next);
        if let Some(mut previous) = self.serving.take() {
            previous.tasks.stop_reconcilers();
            self.spare.insert(0, previous);
        }

        // The previous target is closed when its pod is gone.
        next.tasks.serve(self.host, &self.desired);
        self.serving = Some(next);
    }
}

/// Tells `canary` whether the pod at `ip` accepts a connection that its NetworkPolicy forbids. That policy is
/// all that stops the connections that bypass the egress selector (docs/design/isolation.md#egress).
async fn check_policy(ip: IpAddr, canary: Arc<Mutex<Canary>>, replicas: Arc<Replicas>, clock: SharedClock) {
    let mut interval = MIN_CANARY_INTERVAL;
    let started = clock.mono();
    loop {
        let before = *canary.lock();
        let connect = timeout(&*clock, MIN_CANARY_INTERVAL, TcpStream::connect((ip, CANARY_PORT)));
        let is_open = matches!(connect.await, Ok(Ok(_)));
        let now = clock.mono();
        canary
            .lock()
            .probed(before.run, is_open, now.saturating_sub(started), now);
        let after = *canary.lock();
        if after != before || after.verdict == Verdict::Unknown {
            interval = MIN_CANARY_INTERVAL;
        }
        // An exposed tenant may have got its first node, which changes its report.
        if after != before || after.verdict == Verdict::Exposed {
            replicas.changed.notify_one();
        }
        clock.sleep(interval).await;
        interval = MAX_CANARY_INTERVAL.min(interval * 2);
    }
}
