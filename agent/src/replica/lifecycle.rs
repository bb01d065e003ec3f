//! The life of one pod of a replicated agent: it catches up, serves, may become the leader, and drains
//! (docs/design/agents.md#replicas-of-an-agent).

use crate::config::AgentConfig;
use crate::error::AgentError;
use crate::executor::{AppliedIntent, position};
use crate::intent_store::HighWaterMark;
use crate::proxy::cluster_api;
use crate::replica::election::{Election, Observer};
use crate::replica::records::{OwnNamespace, StateFiles};
use crate::runtimes::TenantRuntime;
use crate::tenant::{Host, StatusCache};
use futures::future::{join3, try_join};
use hanse_api::fleet::intent::{Intent, TenantState};
use hanse_base::clock::{SharedClock, timeout};
use hanse_tunnel::Dialer;
use std::convert::Infallible;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;
use tokio::net::TcpListener;

/// Port that accepts connections while the replica is ready.
const READINESS_PORT: u16 = 8449;
/// Maximum time for which readiness waits for the data paths of tenants.
const SET_UP_LIMIT: Duration = Duration::from_secs(30);
/// Time after that in which the lists of real nodes arrive.
const SETTLE_TIME: Duration = Duration::from_secs(1);
/// Time for which a replica that is not set up leaves a vacant Lease to the others.
const CAMPAIGN_DELAY: Duration = Duration::from_secs(3);
/// Maximum time for which a new leader holds back an incomplete report.
const FIRST_REPORT_LIMIT: Duration = Duration::from_secs(10);
/// Interval between checks of the conditions above.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Intervals at which a follower reads the Lease, and the leader renews it.
const CAMPAIGN_INTERVAL: Duration = Duration::from_secs(1);
const RENEW_INTERVAL: Duration = Duration::from_secs(2);
/// Time within which the leader must receive an intent that another replica has.
const MAX_LAG: Duration = Duration::from_secs(20);
/// Interval at which replicas compare their connections to the servers.
const CUT_OFF_INTERVAL: Duration = Duration::from_secs(3);
/// Number of such rounds after which a replica leaves. Together they last longer than a reconnection.
const CUT_OFF_ROUNDS: u32 = 5;
/// Time for requests to finish, and for the nodes to remove the pod from the endpoints of the store Service.
const DRAIN_TIME: Duration = Duration::from_secs(5);

/// Returns the durable state of the agent with `config`.
///
/// # Errors
///
/// Returns an error if the state is inaccessible or has another format.
pub async fn open_state(config: &AgentConfig, clock: &SharedClock) -> Result<StateFiles, AgentError> {
    let mut state = StateFiles::on_disk(config.data_dir.clone());
    if let (Some(replicas), Some(kubernetes)) = (&config.replicas, &config.kubernetes) {
        let client = Box::pin(cluster_api::client(kubernetes)).await?;
        state.shared = Some(OwnNamespace::new(client, &replicas.name, clock.clone()));
    }

    Box::pin(state.ensure_format()).await?;
    Ok(state)
}

/// Returns the name of the agent's pod.
pub(crate) fn pod_name() -> Result<String, AgentError> {
    std::env::var("POD_NAME").map_err(|error| AgentError::Malformed {
        what: "POD_NAME",
        reason: format!("{error}; the section [replicas] needs the agent chart"),
    })
}

/// Waits until there is an intent, and then at most `limit` until `condition` holds for the latest one.
async fn wait_for(host: &Host, applied: &AppliedIntent, limit: Duration, condition: impl Fn(&Intent) -> bool) {
    while applied.borrow().is_none() {
        host.clock.sleep(POLL_INTERVAL).await;
    }
    let deadline = host.clock.mono() + limit;
    while host.clock.mono() < deadline && !applied.borrow().as_deref().is_some_and(&condition) {
        host.clock.sleep(POLL_INTERVAL).await;
    }
}

/// Waits until a report of a new leader would not take back what the previous one has reported.
pub(crate) async fn wait_for_status(host: &Host, runtime: &dyn TenantRuntime, applied: &AppliedIntent) {
    // The servers would take a missing tenant whose removal is unfinished for a stopped one.
    let present = runtime.list().await.unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot list the tenants of this host");
        Vec::new()
    });
    let condition = |intent: &Intent| is_complete(&host.status_cache, intent, &present);
    wait_for(host, applied, FIRST_REPORT_LIMIT, condition).await;
}

fn is_complete(cache: &StatusCache, intent: &Intent, present: &[String]) -> bool {
    let tenants = cache.all();
    let spaces = cache.spaces().unwrap_or_default();
    if !present.iter().all(|id| tenants.iter().any(|it| it.tenant == *id)) {
        return false;
    }
    intent.tenants.iter().all(|wanted| {
        let report = tenants.iter().find(|report| report.tenant == wanted.tenant);
        let applies_objects = wanted.role.runs_controllers() && !wanted.objects_digest.is_empty();
        report.is_some_and(|it| it.objects.is_some() || !applies_objects || it.state != TenantState::Ready)
    }) && intent.spaces.iter().all(|wanted| {
        let report = spaces.iter().find(|report| report.space == wanted.space);
        report.is_some_and(|it| it.objects.is_some() || wanted.objects_digest.is_empty())
    })
}

/// A replica without servers sets a flag, and one with servers clears it. Returns the new count of the rounds in which
/// this replica had to set it, which does not grow while the servers are away for all replicas.
async fn count_cut_off(state: &StateFiles, is_connected: bool, rounds: u32) -> Result<u32, AgentError> {
    let was_clear = state.update(["cut-off"], |[flag]| {
        Ok(std::mem::replace(flag, (!is_connected).then(|| "true".to_owned())).is_none())
    });
    let was_clear = was_clear.await?;
    Ok(if is_connected { 0 } else { rounds + u32::from(was_clear) })
}

/// One pod of a replicated agent.
pub(crate) struct Replica<'a> {
    pub(crate) host: &'a Host,
    pub(crate) runtime: &'a dyn TenantRuntime,
    pub(crate) state: &'a StateFiles,
    pub(crate) applied: &'a AppliedIntent,
    pub(crate) dialer: Dialer,
    pub(crate) election: Election,
}

impl Replica<'_> {
    /// Serves until `stop` completes or the replica loses its leadership, and then drains.
    pub(crate) async fn run(&self, stop: impl Future<Output = ()>) -> Result<(), AgentError> {
        tokio::select! {
            () = stop => tracing::info!("draining"),
            reason = Box::pin(self.lead()) => tracing::warn!(reason, "restarting as a follower"),
            () = Box::pin(self.cut_off()) => tracing::warn!("restarting, because only other replicas reach a server"),
            Err(error) = self.serve() => return Err(error),
        }

        self.host.leadership.resign();
        if self.applied.borrow().is_none() {
            return Ok(());
        }

        let clock = &*self.host.clock;
        let release = timeout(clock, DRAIN_TIME, Box::pin(self.election.release()));
        let (released, ..) = join3(release, self.dialer.drain(DRAIN_TIME), clock.sleep(DRAIN_TIME)).await;
        if let Err(error) = released.unwrap_or(Err(hanse_k8s::ApiError::Timeout)) {
            tracing::warn!(%error, "cannot release the Lease; another replica leads once it expires");
        }
        self.runtime.drain().await;
        Ok(())
    }

    async fn wait_for_connection(&self) {
        while self.dialer.connections().is_empty() {
            self.host.clock.sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns when this replica has lost the servers, and another one has not.
    async fn cut_off(&self) {
        self.wait_for_connection().await;
        let mut rounds = 0;
        while rounds < CUT_OFF_ROUNDS {
            self.host.clock.sleep(CUT_OFF_INTERVAL).await;
            let counted = count_cut_off(self.state, !self.dialer.connections().is_empty(), rounds).await;
            rounds = counted.unwrap_or_else(|error| {
                tracing::warn!(%error, "cannot compare this replica with the others");
                0
            });
        }
    }

    async fn wait_for_data_paths(&self, limit: Duration) {
        // A restarted container has an intent even without a server.
        self.wait_for_connection().await;
        let is_set_up = |intent: &Intent| {
            intent
                .tenants
                .iter()
                .all(|it| self.host.data_paths.contains(&it.tenant))
        };
        wait_for(self.host, self.applied, limit, is_set_up).await;
    }

    /// Asks for traffic from the servers and from the store Service, once the replica can carry it.
    async fn serve(&self) -> Result<((), Infallible), AgentError> {
        let set_up = tokio::sync::Notify::new();
        let tunnel = async {
            self.wait_for_data_paths(SET_UP_LIMIT).await;
            self.host.clock.sleep(SETTLE_TIME).await;
            self.dialer.set_serving();
            set_up.notify_one();
            tracing::info!("this replica is ready");
            Ok(())
        };
        let probes = async {
            // A leader may be the only replica, and then no control plane is ready before it reaches its store here.
            tokio::select! {
                () = set_up.notified() => {}
                () = self.host.leadership.acquired() => {}
            }
            self.accept_probes().await
        };
        try_join(tunnel, probes).await
    }

    async fn accept_probes(&self) -> Result<Infallible, AgentError> {
        let address = SocketAddr::from((Ipv4Addr::UNSPECIFIED, READINESS_PORT));
        let addresses = [SocketAddr::from((Ipv6Addr::UNSPECIFIED, READINESS_PORT)), address];
        let listener = TcpListener::bind(&addresses[..]).await;
        let listener = listener.map_err(|source| AgentError::Bind { address, source })?;
        loop {
            if let Err(error) = listener.accept().await {
                tracing::warn!(%error, "cannot accept a readiness probe");
                self.host.clock.sleep(SETTLE_TIME).await;
            }
        }
    }

    /// Becomes the leader, and returns the reason why that has ended.
    async fn lead(&self) -> &'static str {
        self.wait_for_data_paths(CAMPAIGN_DELAY).await;

        let mut observer = Observer::default();
        let term = loop {
            match self.campaign(&mut observer).await {
                Ok(Some(term)) => break term,
                Ok(None) => {}
                Err(error) => {
                    tracing::warn!(%error, "cannot take part in the election");
                    // The leader cannot renew during an outage of the API server, so that time does not count.
                    observer = Observer::default();
                }
            }
            self.host.clock.sleep(CAMPAIGN_INTERVAL).await;
        };

        tracing::info!(term, "this replica is the leader");
        self.dialer.set_term(term);
        self.host.leadership.promote();

        tokio::select! {
            () = self.hold_lease(term) => "another replica has taken the Lease",
            () = self.dialer.deposed() => "the servers know a newer leader",
            () = self.fall_behind() => "another replica reaches a server with newer data",
        }
    }

    /// Takes the Lease if it is vacant and no replica has had a newer intent. Returns the new term.
    async fn campaign(&self, observer: &mut Observer) -> Result<Option<u64>, AgentError> {
        let record = self.election.read().await.map_err(AgentError::SharedState)?;
        if !observer.is_vacant(&record, &self.election.pod, self.host.clock.mono())
            || HighWaterMark::read(self.state).await? > position(self.applied)
        {
            return Ok(None);
        }
        let term = record.term.max(self.dialer.highest_term()).saturating_add(1);
        let is_won = self.election.write(&record, &self.election.pod, term).await;
        Ok(is_won.map_err(AgentError::SharedState)?.then_some(term))
    }

    async fn hold_lease(&self, term: u64) {
        loop {
            self.host.clock.sleep(RENEW_INTERVAL).await;
            match self.election.renew(term).await {
                Ok(true) => {}
                Ok(false) => return,
                Err(error) => tracing::warn!(%error, "cannot renew the Lease"),
            }
        }
    }

    /// Returns when two successive reads show an intent that has not reached this replica in between.
    async fn fall_behind(&self) {
        let mut previous = (0, 0);
        loop {
            match HighWaterMark::read(self.state).await {
                Ok(_) if previous > position(self.applied) => return,
                Ok(mark) => previous = mark,
                Err(error) => {
                    tracing::warn!(%error, "cannot compare this replica with the others");
                    previous = (0, 0);
                }
            }
            self.host.clock.sleep(MAX_LAG).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::fleet::intent::{TenantIntent, TenantReport};

    #[test]
    fn first_report_waits_for_every_tenant_and_its_objects() {
        let cache = StatusCache::default();
        let mut intent = Intent::default();
        intent.tenants.push(TenantIntent::default());
        assert!(!is_complete(&cache, &intent, &[]));
        cache.set(TenantReport {
            state: TenantState::Ready,
            ..TenantReport::default()
        });
        assert!(is_complete(&cache, &intent, &[]));
        assert!(!is_complete(&cache, &intent, &["orphan".to_owned()]));
        intent.tenants[0].objects_digest = "digest".into();
        assert!(!is_complete(&cache, &intent, &[]));
    }

    #[tokio::test]
    async fn replica_is_cut_off_only_while_another_one_has_servers() {
        for has_servers in [false, true] {
            let state = crate::replica::records::tests::shared_state();
            let mut own = 0;
            let mut other = 0;
            for _round in 0..CUT_OFF_ROUNDS {
                own = count_cut_off(&state, false, own).await.unwrap();
                other = count_cut_off(&state, has_servers, other).await.unwrap();
            }
            assert_eq!((own == CUT_OFF_ROUNDS, other), (has_servers, 0));
        }
    }
}
