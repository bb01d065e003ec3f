//! The `agent_upgrades` controller: reports version skew, and upgrades the agents that can upgrade themselves.
//!
//! **Flow.** Once all servers run one version, the controller sets `status.agentUpgrade` on a few clusters at a time.
//! The intent carries that version to the agent. The upgrade is complete when the agent reports the version.
//!
//! **Guarantees.** No agent is downgraded. An upgrade that fails stops counting as in progress, so one cluster cannot
//! block the others. The rollout pauses if several agents do not return, because the new image is then probably broken.
//!
//! **Assumptions.** Each server records its version in its `Server` object when it starts.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use hanse_api::fleet::Cluster;
use hanse_api::fleet::cluster::{AGENT_UP_TO_DATE, AgentUpgrade};
use hanse_api::fleet::version_skew::{ANNOTATION_IGNORE_AGENT, Skew};
use hanse_api::tenants::kubernetes_version::Version;
use hanse_api::{Condition, Conditions, Timestamp};
use hanse_controller::{Plan, Reconciler, SharedCache, StepCtx, StepError, StepOutcome, key_of};
use hanse_telemetry::metrics::{self, Registry};

use super::observation::ObservationSpec;
use crate::cache::{Change, ManagementCache};

/// Time after which an upgrade counts as failed. It is the default progress deadline of a Deployment.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(600);
/// Number of agents for each upgrade that may be in progress.
const AGENTS_PER_UPGRADE: usize = 10;
/// Smallest number of agents that pause the rollout by not returning.
const MIN_LOST_AGENTS: usize = 2;
/// Maximum number of clusters that one plan writes.
const MAX_STEPS: usize = 64;
/// The only key. The pace depends on all clusters, so they are planned together.
const KEY: &str = "all agents";

/// Reconciler for the versions of all agents.
#[derive(Debug)]
pub struct AgentUpgrades;

#[async_trait]
impl Reconciler for AgentUpgrades {
    type Cache = ManagementCache;
    type Key = &'static str;
    /// A cluster with its new status, and the revision that it replaces.
    type Step = (Cluster, i64);

    const NAME: &'static str = "agent_upgrades";

    fn affected_keys(&self, cache: &ManagementCache, change: &Change) -> Vec<&'static str> {
        let is_affected = if let Change::Observation(name) = change {
            // Most observations are about tenants. A new agent version also arrives as a change of the cluster.
            let condition = cache
                .clusters
                .get_by_name(name)
                .and_then(|c| c.object.status.agent_up_to_date());
            condition.is_none_or(|condition| !condition.is_true())
        } else {
            matches!(change, Change::Cluster(_) | Change::Server(_))
        };
        Vec::from_iter(is_affected.then_some(KEY))
    }

    fn keys(&self, _cache: &ManagementCache) -> Vec<&'static str> {
        vec![KEY]
    }

    fn scanned_objects(&self, cache: &ManagementCache, _key: &&'static str) -> usize {
        cache.clusters.iter().count()
    }

    fn plan(&self, cache: &ManagementCache, _key: &&'static str, now: Timestamp) -> Plan<Self::Step> {
        let Some(servers) = ServerVersions::of(cache) else {
            return Plan::converged();
        };

        let mut agents = Vec::new();
        for (key, cluster) in cache.clusters.iter() {
            let report = cache
                .observations
                .get_by_name(&key.name)
                .map(|found| &found.object.spec);
            let state = report.map_or(State::NoReport, |report| assess(&cluster.object, report, &servers, now));
            agents.push((cluster, report, state));
        }

        let count = |wanted: State| agents.iter().filter(|(_, _, state)| *state == wanted).count();
        let limit = (agents.len() - count(State::NoReport)).div_ceil(AGENTS_PER_UPGRADE);
        let is_paused = count(State::Lost) >= limit.max(MIN_LOST_AGENTS);
        let mut in_progress = count(State::Upgrading);

        let mut plan = Plan::converged();
        for (cluster, report, mut state) in agents {
            let before = &cluster.object.status;
            let mut status = before.clone();
            status.agent_upgrade.take_if(|_| !state.has_upgrade());
            if state == State::Queued && is_paused {
                state = State::Paused;
            } else if state == State::Queued && in_progress < limit {
                state = State::Upgrading;
                in_progress += 1;
                status.agent_upgrade = Some(AgentUpgrade {
                    version: servers.newest.to_owned(),
                    start_time: now,
                });
            }

            let deadline = status.agent_upgrade.as_ref().map(deadline).filter(|at| *at > now);
            plan.requeue_at = plan.requeue_at.into_iter().chain(deadline).min();
            match report.and_then(|report| condition(state, report, &servers)) {
                Some(observed) => status.conditions.set(observed, cluster.object.metadata.generation, now),
                None => status.conditions.unset(AGENT_UP_TO_DATE),
            }

            if status != *before && plan.steps.len() < MAX_STEPS {
                let changed = Cluster {
                    status,
                    ..cluster.object.as_ref().clone()
                };
                let reason = format!("the agent of {} is now {state:?}", changed.metadata.name);
                plan = plan.then(reason, (changed, cluster.revision));
            }
        }
        plan
    }

    async fn step(&self, ctx: &StepCtx, (cluster, revision): &Self::Step) -> Result<StepOutcome, StepError> {
        ctx.update(key_of(cluster), cluster, *revision).await
    }
}

/// The range of the servers' versions.
struct ServerVersions<'a> {
    oldest: &'a str,
    newest: &'a str,
    /// True if every server has recorded the same version.
    are_equal: bool,
}

impl<'a> ServerVersions<'a> {
    fn of(cache: &'a ManagementCache) -> Option<Self> {
        let all = || {
            cache
                .servers
                .iter()
                .map(|(_, server)| server.object.spec.version.as_ref())
        };
        let newest = all().flatten().max_by_key(|version| Version::parse(version))?;
        Some(Self {
            oldest: all().flatten().min_by_key(|version| Version::parse(version))?,
            newest,
            are_equal: all().all(|version| version == Some(newest)),
        })
    }
}

/// Position of one agent in the rollout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    NoReport,
    Current,
    TooNew,
    UnknownVersion,
    Manual,
    AwaitingServers,
    Offline,
    Queued,
    Paused,
    Upgrading,
    /// The agent still runs, with its old version.
    Failed,
    /// The agent has not returned from its upgrade.
    Lost,
}

impl State {
    /// Returns true if the agent is asked to upgrade. The request outlasts a failure, so that the agent retries.
    const fn has_upgrade(self) -> bool {
        matches!(self, Self::Upgrading | Self::Failed | Self::Lost)
    }
}

fn deadline(upgrade: &AgentUpgrade) -> Timestamp {
    upgrade.start_time.plus(UPGRADE_TIMEOUT)
}

/// Returns the state of one agent, regardless of the others.
fn assess(cluster: &Cluster, report: &ObservationSpec, servers: &ServerVersions<'_>, now: Timestamp) -> State {
    let is_ignored = cluster
        .metadata
        .annotations
        .get(ANNOTATION_IGNORE_AGENT)
        .is_some_and(|value| value == "true");
    let upgrade = cluster
        .status
        .agent_upgrade
        .as_ref()
        .filter(|upgrade| upgrade.version == servers.newest);
    match (Skew::of(&report.version, servers.newest), upgrade) {
        _ if Skew::of(&report.version, servers.oldest) == Skew::TooNew => State::TooNew,
        (Skew::Unknown, _) => State::UnknownVersion,
        (Skew::Current, _) => State::Current,
        _ if !servers.are_equal => State::AwaitingServers,
        _ if is_ignored || !report.can_upgrade => State::Manual,
        (_, None) if cluster.status.online => State::Queued,
        (_, None) => State::Offline,
        (_, Some(upgrade)) if now < deadline(upgrade) && report.upgrade_error.is_empty() => State::Upgrading,
        (_, Some(_)) if cluster.status.online => State::Failed,
        (_, Some(_)) => State::Lost,
    }
}

fn condition(state: State, report: &ObservationSpec, servers: &ServerVersions<'_>) -> Option<Condition> {
    const UNSUPPORTED: &str = "UnsupportedSkew";
    let agent = &report.version;
    let (reason, remedy) = match state {
        State::NoReport => return None,
        State::Current => {
            return Some(Condition::yes(
                AGENT_UP_TO_DATE,
                "UpToDate",
                format!("the agent runs {agent}"),
            ));
        }
        State::TooNew => (
            UNSUPPORTED,
            "an agent must not be newer than any server, so upgrade the servers",
        ),
        State::UnknownVersion => (UNSUPPORTED, "install a released version of the agent"),
        State::Manual => (
            "ManualUpgrade",
            "the platform does not manage this agent, so upgrade it yourself",
        ),
        State::AwaitingServers => ("UpgradePending", "finish the upgrade of the servers first"),
        State::Offline => ("UpgradePending", "it is upgraded when it connects"),
        State::Queued => ("UpgradePending", "it is upgraded after other agents"),
        State::Paused => (
            "UpgradePaused",
            "other agents did not return from their upgrade, so repair them first",
        ),
        State::Upgrading => ("Upgrading", "it is being upgraded"),
        State::Failed if !report.upgrade_error.is_empty() => ("UpgradeFailed", report.upgrade_error.as_str()),
        State::Failed | State::Lost => (
            "UpgradeFailed",
            "the new agent has not connected, so check its pod and image",
        ),
    };

    let server = if state == State::TooNew {
        servers.oldest
    } else {
        servers.newest
    };
    let (reason, skew) = match Skew::of(agent, server) {
        Skew::TooOld => (UNSUPPORTED, ", but an agent may be only one minor version behind"),
        Skew::Current | Skew::Behind | Skew::TooNew | Skew::Unknown => (reason, ""),
    };
    let message = format!("the agent runs {agent} and servers run {server}{skew}; {remedy}");
    Some(Condition::no(AGENT_UP_TO_DATE, reason, message))
}

/// Exports the number of agents by the reason of their `AgentUpToDate` condition.
pub fn export_metrics(registry: &Registry, cache: &Arc<SharedCache<ManagementCache>>) {
    let cache = Arc::clone(cache);
    metrics::register_callback(registry, "agent_upgrades", move || {
        let help = "Number of agents by the reason of their AgentUpToDate condition.";
        let agents = metrics::gauge_vec("hanse_agent_upgrades", help, &["reason"]);
        cache.read(|cache| {
            for condition in cache
                .clusters
                .iter()
                .filter_map(|(_, c)| c.object.status.agent_up_to_date())
            {
                agents.with_label_values(&[condition.reason.as_str()]).inc();
            }
        });
        metrics::collect(&[&agents])
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Fixture, START, meta, object};
    use hanse_api::fleet::Server;
    use hanse_api::kinds::CLUSTERS;
    use hanse_api::kinds::OBSERVATIONS;
    use hanse_api::kinds::SERVERS;
    use hanse_controller::ObjectRef;

    /// Returns servers of 1.2.0, and the clusters a, b and c with agents of 1.1.0.
    fn fleet() -> Fixture {
        let mut fixture = Fixture::new();
        fixture.cache = ManagementCache::new(START);
        for name in ["a", "b", "c"] {
            server(&mut fixture, name, "1.2.0");
            fixture.cluster(name, "eu", true);
            report(&mut fixture, name, |_| {});
        }
        fixture
    }

    fn server(fixture: &mut Fixture, name: &str, version: &str) {
        let mut server: Server = object(SERVERS, meta(name), Default::default());
        server.spec.version = Some(version.into());
        fixture.put(SERVERS, &ObjectRef::cluster_scoped(name), &server);
    }

    fn report(fixture: &mut Fixture, name: &str, change: impl FnOnce(&mut ObservationSpec)) {
        let mut spec = ObservationSpec {
            version: "1.1.0".into(),
            can_upgrade: true,
            ..ObservationSpec::default()
        };
        change(&mut spec);
        fixture.put(
            OBSERVATIONS,
            &ObjectRef::cluster_scoped(name),
            &object::<_, ()>(OBSERVATIONS, meta(name), spec),
        );
    }

    fn edit(fixture: &mut Fixture, name: &str, change: impl FnOnce(&mut Cluster)) {
        let mut cluster = fixture
            .cache
            .clusters
            .get_by_name(name)
            .unwrap()
            .object
            .as_ref()
            .clone();
        change(&mut cluster);
        fixture.put(CLUSTERS, &ObjectRef::cluster_scoped(name), &cluster);
    }

    /// Applies the plan, and returns each cluster's reason. A `*` marks a request to upgrade.
    fn reconcile(fixture: &mut Fixture, now: Timestamp) -> Vec<String> {
        for planned in AgentUpgrades.plan(&fixture.cache, &KEY, now).steps {
            let (cluster, _) = planned.step;
            fixture.put(CLUSTERS, &ObjectRef::cluster_scoped(&cluster.metadata.name), &cluster);
        }
        assert!(AgentUpgrades.plan(&fixture.cache, &KEY, now).steps.is_empty());
        let statuses = fixture.cache.clusters.iter().map(|(_, cluster)| &cluster.object.status);
        statuses
            .map(|s| s.agent_up_to_date().unwrap().reason.clone() + s.agent_upgrade.as_ref().map_or("", |_| "*"))
            .collect()
    }

    #[test]
    fn agents_are_upgraded_in_turn_after_the_last_server() {
        let mut fixture = fleet();
        server(&mut fixture, "c", "1.1.0");
        assert_eq!(reconcile(&mut fixture, START), ["UpgradePending"; 3]);
        server(&mut fixture, "c", "1.2.0");
        assert_eq!(
            reconcile(&mut fixture, START),
            ["Upgrading*", "UpgradePending", "UpgradePending"]
        );
        assert_eq!(
            AgentUpgrades.plan(&fixture.cache, &KEY, START).requeue_at,
            Some(START.plus(UPGRADE_TIMEOUT))
        );
        report(&mut fixture, "a", |report| report.version = "1.2.0".into());
        assert_eq!(
            reconcile(&mut fixture, START),
            ["UpToDate", "Upgrading*", "UpgradePending"]
        );
        report(&mut fixture, "b", |report| report.upgrade_error = "forbidden".into());
        assert_eq!(
            reconcile(&mut fixture, START),
            ["UpToDate", "UpgradeFailed*", "Upgrading*"]
        );
    }

    #[test]
    fn second_lost_agent_pauses_the_rollout_until_one_is_ignored() {
        let mut fixture = fleet();
        let mut now = START;
        for name in ["a", "b"] {
            reconcile(&mut fixture, now);
            edit(&mut fixture, name, |cluster| cluster.status.online = false);
            now = now.plus(UPGRADE_TIMEOUT);
        }
        assert_eq!(
            reconcile(&mut fixture, now),
            ["UpgradeFailed*", "UpgradeFailed*", "UpgradePaused"]
        );
        edit(&mut fixture, "a", |cluster| {
            cluster
                .metadata
                .annotations
                .insert(ANNOTATION_IGNORE_AGENT.into(), "true".into());
        });
        assert_eq!(
            reconcile(&mut fixture, now),
            ["ManualUpgrade", "UpgradeFailed*", "Upgrading*"]
        );
    }

    #[test]
    fn only_older_agents_that_can_upgrade_are_asked_to() {
        for (version, can_upgrade, online, expected) in [
            ("1.1.0", false, true, "ManualUpgrade"),
            ("1.1.0", true, false, "UpgradePending"),
            ("1.0.0", false, true, "UnsupportedSkew"),
            ("1.0.0", true, true, "UnsupportedSkew*"),
            ("1.2.1", true, true, "UpToDate"),
            ("1.3.0", true, true, "UnsupportedSkew"),
            ("latest", true, true, "UnsupportedSkew"),
        ] {
            let mut fixture = fleet();
            fixture.cluster("a", "eu", online);
            report(&mut fixture, "a", |r| {
                (r.version, r.can_upgrade) = (version.into(), can_upgrade)
            });
            assert_eq!(reconcile(&mut fixture, START)[0], expected, "{version}");
        }
    }
}
