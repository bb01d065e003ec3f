//! The fake agents. Each follows the real merge of its intents, runs fake control planes, and reports on them.

use super::enrolment::keep_enrolled;
use super::kubernetes::{CHART_VERSION, Kubernetes};
use super::network::{self, servers_of};
use super::state::{
    Agent, CLUSTERS, ControlPlane, Enrolment, KUBERNETES_CLUSTERS, REGIONS, RELEASES, Session, agent, fleet, key_ids,
    wall,
};
use super::store_calls::Host;
use super::{adoption, control_plane};
use crate::world::{machine, random_millis, step_start};
use anyhow::Result;
use async_trait::async_trait;
use bytes::Bytes;
use hanse_agent::intent_store::{AcceptOutcome, IntentStore};
use hanse_api::fleet::intent::{
    AgentReport, ApplyResult, PodOffer, Runtime, TenantIntent, TenantReport, TenantState, UpgradeStage,
};
use hanse_server::simulated::Endpoints;
use hanse_tunnel::{AgentEvents, AgentHub as _, Body, RequestHead, Settings, Target, UpgradeOutcome, empty_body};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

/// Interval at which an agent looks at its connections, its intent and its control planes.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum interval between two reports, as in the real agent.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// Time without an acknowledged write after which a control plane is unhealthy.
const UNHEALTHY_AFTER: Duration = Duration::from_secs(10);
/// Range of the time in milliseconds that a step in a Kubernetes cluster takes.
const KUBERNETES_STEP: std::ops::RangeInclusive<u64> = 200..=1500;

/// Starts the agents of all connected clusters.
pub(super) fn start_all() -> Result<()> {
    for (index, cluster) in CLUSTERS.map(|cluster| cluster.name).into_iter().enumerate() {
        std::fs::create_dir(cluster)?;
        let is_in_kubernetes = fleet(|fleet| fleet.has_adoptions) && KUBERNETES_CLUSTERS.contains(&index);
        let agent = Agent {
            intents: IntentStore::open(Path::new(cluster).join("intent.json"), cluster)?,
            accepted: 0,
            control_planes: BTreeMap::new(),
            sessions: Default::default(),
            is_down: false,
            enrolment: Enrolment::Enrolled,
            received_keys: BTreeSet::new(),
            kubernetes: is_in_kubernetes.then(Kubernetes::default),
        };
        fleet(|fleet| fleet.agents.push(agent));

        spawn_local(keep_running(index));
        spawn_local(keep_enrolled(index));
        spawn_local(keep_reporting(index, false));
        spawn_local(keep_reporting(index, true));
        if is_in_kubernetes {
            spawn_local(keep_adopting(index));
        }
    }
    Ok(())
}

/// An agent, as one server sees it.
struct Connection {
    agent: usize,
    server: usize,
}

#[async_trait]
impl AgentEvents for Connection {
    async fn request(&self, _server: &str, head: RequestHead, body: Body) -> http::Response<Body> {
        let region = CLUSTERS[self.agent].region;
        network::travel(self.server, region).await;
        let from_kubernetes = agent(self.agent, |agent| agent.kubernetes.as_ref()?.serve(&head.target));
        let response = match (from_kubernetes, &head.target) {
            (Some(found), _) => control_plane::respond(200, &found),
            (None, Target::Tenant { id }) => control_plane::serve(self.agent, id, &head, body).await,
            (None, _) => control_plane::respond(404, &json!({})),
        };
        network::travel(region, self.server).await;
        response
    }

    async fn upgrade(&self, _server: &str, _head: RequestHead) -> UpgradeOutcome {
        UpgradeOutcome::NotSwitched(http::Response::new(empty_body()))
    }

    fn intent(&self, registry: &str, intent: Bytes) {
        agent(self.agent, |agent| {
            let in_flight = &mut agent.sessions[self.server].in_flight;
            in_flight.insert(registry.to_owned(), (step_start(), intent));
        });
    }
}

async fn keep_running(index: usize) {
    loop {
        for server in 0..REGIONS {
            maintain_session(index, server);
        }
        follow_intent(index);
        sleep(POLL_INTERVAL).await;
    }
}

/// Connects to `server` and receives its intents, or lets the connection time out.
fn maintain_session(index: usize, server: usize) {
    let cluster = CLUSTERS[index].name;
    let region = CLUSTERS[index].region;
    let hub = machine(server, |machine| Arc::clone(&machine.process.hub));
    let is_connected = hub.reachable().contains(cluster);
    if !is_connected {
        agent(index, |agent| agent.sessions[server] = Session::default());
    }

    if !network::is_reachable(region, server) || agent(index, |agent| agent.is_stopped()) {
        hub.silence(cluster);
        let since = agent(index, |agent| {
            *agent.sessions[server].silent_since.get_or_insert(step_start())
        });
        if step_start() > since + Settings::default().control.idle {
            hub.disconnect(cluster);
        }
        return;
    }

    let was_silent = agent(index, |agent| agent.sessions[server].silent_since.take().is_some());
    if was_silent || !is_connected {
        hub.connect(cluster, Arc::new(Connection { agent: index, server }));
    }

    receive_intents(index, server);
}

/// Accepts the intents from `server` that have been in flight for the latency of the link.
fn receive_intents(index: usize, server: usize) {
    let cluster = CLUSTERS[index].name;
    let sent_before = step_start().saturating_sub(network::latency(server, CLUSTERS[index].region));

    fleet(|fleet| {
        let in_flight = &mut fleet.agents[index].sessions[server].in_flight;
        let arrived = Vec::from_iter(in_flight.extract_if(.., |_, (sent_at, _)| *sent_at <= sent_before));
        for (_registry, (_sent_at, intent)) in arrived {
            match fleet.agents[index].intents.accept(&intent) {
                Ok(AcceptOutcome::Stored) => {
                    record_intent(&mut fleet.agents[index]);
                    adoption::check_intent(fleet, index);
                }
                Ok(AcceptOutcome::Stale) => {}
                Err(error) => fleet.violate("intents", format_args!("{cluster} rejects one: {error}")),
            }
        }
    });
}

/// Counts the intent that `agent` has just stored, remembers the keys in it, and passes on its vClusters.
fn record_intent(agent: &mut Agent) {
    agent.accepted += 1;

    let tenants = agent.intents.last().into_iter().flat_map(|intent| &intent.tenants);
    let keys = tenants.filter_map(|tenant| tenant.pki.as_ref()).flat_map(key_ids);
    agent.received_keys.extend(keys);

    if let Some((cluster, intent)) = agent.kubernetes.as_mut().zip(agent.intents.last()) {
        cluster.follow(intent);
    }
}

/// Adopts, releases and deletes the namespaces of a Kubernetes cluster.
async fn keep_adopting(index: usize) {
    loop {
        sleep(random_millis(KUBERNETES_STEP)).await;
        let releases = agent(index, |agent| {
            if agent.is_stopped() {
                return None;
            }
            let cluster = agent.kubernetes.as_mut()?;
            cluster.advance(agent.intents.last()?);
            Some(std::mem::take(&mut cluster.releases))
        });

        for release in releases.into_iter().flatten() {
            fleet(|fleet| adoption::check_release(fleet, &release));
        }
    }
}

/// Starts and stops control planes, and changes their roles.
fn follow_intent(index: usize) {
    let cluster = CLUSTERS[index].name;
    fleet(|fleet| {
        let agent = &mut fleet.agents[index];
        let intent = agent.intents.last().filter(|_| !agent.is_stopped());
        let desired = intent.map_or(&[][..], |intent| &intent.tenants);

        agent.control_planes.retain(|uid, running| {
            let epoch = running.intent.epoch;
            let stays = desired
                .iter()
                .any(|tenant| tenant.tenant == *uid && tenant.epoch == epoch);
            if !stays {
                tracing::info!(
                    epoch,
                    "{cluster} stops {}/{}",
                    running.intent.project,
                    running.intent.name
                );
                running.task.abort();
            }
            stays
        });

        for tenant in desired.iter().filter(|it| it.pki.is_some() && it.helm.is_none()) {
            let role = tenant.role;
            let previous_role = agent.control_planes.get(&tenant.tenant).map(|it| it.intent.role);
            if previous_role != Some(role) {
                let epoch = tenant.epoch;
                tracing::info!(epoch, "{cluster} is {role:?} for {}/{}", tenant.project, tenant.name);
                if role.runs_controllers() {
                    let name = (tenant.project.clone(), tenant.name.clone());
                    fleet.homes.insert(name, CLUSTERS[index].region);
                }
            }

            let entry = agent.control_planes.entry(tenant.tenant.clone());
            let running = entry.or_insert_with(|| start_control_plane(index, tenant));
            if running.intent != *tenant {
                running.intent = tenant.clone();
            }
        }
    });
}

/// Starts a control plane for `tenant` on the agent with this index.
fn start_control_plane(index: usize, tenant: &TenantIntent) -> ControlPlane {
    let cluster = CLUSTERS[index].name;
    let uid = tenant.tenant.as_str();
    let epoch = tenant.epoch;
    tracing::info!(epoch, uid, "{cluster} starts {}/{}", tenant.project, tenant.name);

    let host = Host::new(index, uid, epoch);
    let running = control_plane::run(host, tenant.project.clone(), tenant.name.clone());
    ControlPlane {
        intent: tenant.clone(),
        wrote_at: None,
        has_crashed: false,
        requests: Arc::default(),
        task: spawn_local(running).abort_handle(),
    }
}

fn state_of(control_plane: &ControlPlane) -> TenantState {
    if control_plane.has_crashed {
        return TenantState::Failed;
    }
    match control_plane.wrote_at {
        None => TenantState::Starting,
        Some(time) if step_start() > time + UNHEALTHY_AFTER => TenantState::Unhealthy,
        Some(_) => TenantState::Ready,
    }
}

fn tenant_report(control_plane: &ControlPlane) -> TenantReport {
    let intent = &control_plane.intent;
    let objects = ApplyResult {
        digest: intent.objects_digest.clone(),
        ..ApplyResult::default()
    };
    let has_started = control_plane.wrote_at.is_some();
    let has_controllers = has_started && intent.role.runs_controllers();
    TenantReport {
        tenant: intent.tenant.clone(),
        epoch: intent.epoch,
        role: intent.role,
        drained: control_plane.is_drained(),
        state: state_of(control_plane),
        kubernetes_version: format!("v{}", control_plane.release()),
        config_digest: if has_started {
            intent.config_digest()
        } else {
            String::new()
        },
        upgrade: intent.holds_controllers.then_some(UpgradeStage::Verifying),
        objects: Some(objects).filter(|objects| has_controllers && !objects.digest.is_empty()),
        keys: intent.confirm_keys().filter(|_| has_started),
        renewal: intent.renewal(None).filter(|_| has_controllers),
        ..TenantReport::default()
    }
}

/// Makes `report` that of an agent in `cluster`. Its fake control planes count as those of the `pod` runtime.
fn add_kubernetes(report: &mut AgentReport, cluster: &Kubernetes) {
    report.runtime = Runtime::Helm;
    CHART_VERSION.clone_into(&mut report.default_chart_version);
    report.pod = Some(PodOffer {
        kubernetes_versions: report.kubernetes_versions.clone(),
        default_kubernetes_version: report.default_kubernetes_version.clone(),
    });
    report.tenants.extend(cluster.tenant_reports());
    report.spaces = Some(cluster.space_reports());
}

/// Returns the report for the management group, or those for the regional registries, by group.
fn reports(index: usize, is_regional: bool) -> Vec<(Option<u32>, AgentReport)> {
    agent(index, |agent| {
        let intent = agent.intents.last();
        let mut report = AgentReport {
            cluster: CLUSTERS[index].name.to_owned(),
            version: hanse_base::version().to_owned(),
            kubernetes_versions: RELEASES.map(str::to_owned).into(),
            default_kubernetes_version: RELEASES[0].to_owned(),
            intent_epoch: intent.map_or(0, |intent| intent.epoch),
            intent_revision: intent.map_or(0, |intent| intent.revision),
            observed_at: wall(),
            tenants: agent.control_planes.values().map(tenant_report).collect(),
            ..AgentReport::default()
        };
        if let Some(cluster) = &agent.kubernetes {
            add_kubernetes(&mut report, cluster);
        }
        if !is_regional {
            return vec![(None, report)];
        }

        let positions = intent.into_iter().flat_map(|intent| &intent.merged);
        let regional = positions.map(|(group, &(intent_generation, intent_epoch, intent_revision))| {
            let report = AgentReport {
                intent_generation,
                intent_epoch,
                intent_revision,
                ..report.clone()
            };
            (Some(*group), report)
        });
        regional.collect()
    })
}

/// Reports after each change, and at intervals.
async fn keep_reporting(index: usize, is_regional: bool) {
    let mut reported = None;
    let mut reported_at = Duration::ZERO;
    loop {
        sleep(2 * POLL_INTERVAL).await;
        let current = agent(index, |agent| {
            let control_planes = agent.control_planes.values();
            let states = Vec::from_iter(control_planes.map(|running| (state_of(running), running.is_drained())));
            let cluster = agent.kubernetes.as_ref();
            let adopted = cluster.map(|cluster| (cluster.tenant_reports(), cluster.space_reports()));
            (!agent.is_stopped()).then_some((agent.accepted, states, adopted))
        });
        if current.is_none() || current == reported && step_start() < reported_at + REPORT_INTERVAL {
            continue;
        }

        reported = current;
        reported_at = step_start();
        let deliveries = reports(index, is_regional).into_iter();
        let deliveries = deliveries.map(|(group, report)| deliver(index, group, report));
        if futures::future::join_all(deliveries).await.contains(&false) {
            // This repeats it after a second.
            reported_at = (step_start() + Duration::from_secs(1)).saturating_sub(REPORT_INTERVAL);
        }
    }
}

/// Tries one server after another, and returns true if one has taken the report.
async fn deliver(index: usize, group: Option<u32>, report: AgentReport) -> bool {
    let cluster = CLUSTERS[index].name;
    let region = CLUSTERS[index].region;
    let bytes = Bytes::from(json!(report).to_string());

    for server in servers_of(index) {
        let bytes = bytes.clone();
        let receive = async move |Endpoints { tunnel, .. }| {
            let Some(group) = group else {
                tunnel.report(cluster, bytes).await;
                return true;
            };
            tunnel.regional_report(cluster, group, bytes).await
        };
        if timeout(REPORT_INTERVAL, network::call(region, server, receive)).await == Ok(Some(true)) {
            return true;
        }
    }
    false
}
