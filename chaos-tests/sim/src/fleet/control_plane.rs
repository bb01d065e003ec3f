//! A fake control plane. Its API server keeps its pods in the real store, and renews a lease there. Its controllers
//! schedule on the fake cloud.

use super::checks;
use super::state::{CLUSTERS, Pod, Tenant, agent, fleet, wall};
use super::store_calls::{Host, Read};
use super::timeline::Timeline;
use crate::world::{random_millis, step_start};
use anyhow::{Context as _, Result};
use bytes::Bytes;
use hanse_api::Timestamp;
use hanse_api::fleet::HostRole;
use hanse_api::nodes::intent::{NodesIntent, WATCH_PATH};
use hanse_api::nodes::report::REPORT_PATH;
use hanse_tunnel::{Body, RequestHead, TunnelError, full_body, refuse};
use http::Method;
use http_body_util::BodyExt as _;
use prost::encoding::bytes::encode;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const PODS: &str = "/registry/pods/default/";
const LEASES: &str = "/registry/leases/kube-system/";
/// Range of the interval in milliseconds at which it writes its lease, and at which it looks at its nodes.
const INTERVAL: std::ops::RangeInclusive<u64> = 700..=1300;
/// Maximum interval between two reports of its nodes.
const NODE_REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Runs a control plane until its task is aborted.
pub(super) async fn run(host: Host, project: String, name: String) {
    fleet(|fleet| {
        let tenant = fleet.tenant(&host.uid);
        tenant.project = project;
        tenant.name = name;
    });

    sleep(random_millis(100..=1000)).await;
    tokio::join!(keep_writing(&host), keep_scheduling(&host));
}

/// Returns the role of the host, if its API server runs.
fn role_of(host: &Host) -> Option<HostRole> {
    agent(host.agent, |agent| {
        let running = agent.control_planes.get(&host.uid).filter(|it| !it.has_crashed)?;
        let leaves_before_start = running.intent.role == HostRole::Leaving && running.wrote_at.is_none();
        (!leaves_before_start).then_some(running.intent.role)
    })
}

async fn keep_writing(host: &Host) {
    let mut revision = None;
    loop {
        if let Some(role) = role_of(host) {
            revision = renew_lease(host, role, revision).await.unwrap_or_else(|error| {
                tracing::debug!(?host, "cannot write: {error:#}");
                None
            });
        }
        sleep(random_millis(INTERVAL)).await;
    }
}

/// Writes the lease of this host, which has `revision` if that is known, and returns its new revision.
async fn renew_lease(host: &Host, role: HostRole, revision: Option<i64>) -> Result<Option<i64>> {
    let name = CLUSTERS[host.agent].name;
    let revision = match revision {
        Some(revision) => revision,
        None => read_leases(host).await?.remove(name).unwrap_or_default(),
    };

    let Some(revision) = write_lease(host, role, name, revision).await? else {
        return Ok(None);
    };

    agent(host.agent, |agent| {
        if let Some(running) = agent.control_planes.get_mut(&host.uid) {
            running.wrote_at = Some(step_start());
        }
    });
    Ok(Some(revision))
}

/// Returns the revision of each lease by its name, and checks that none has lost a write.
async fn read_leases(host: &Host) -> Result<BTreeMap<String, i64>> {
    let acknowledged = fleet(|fleet| fleet.tenant(&host.uid).leases.clone());

    let mut found = BTreeMap::new();
    for lease in host.list(LEASES).await? {
        let name = String::from_utf8_lossy(&lease.key[LEASES.len()..]).into_owned();
        found.insert(name, lease.mod_revision);
    }

    fleet(|fleet| checks::read(fleet, &host.uid, &acknowledged, &found));
    Ok(found)
}

/// Writes the lease `name` if it has `revision`, and checks that the host was allowed to. Returns the new revision.
pub(super) async fn write_lease(host: &Host, role: HostRole, name: &str, revision: i64) -> Result<Option<i64>> {
    let value = Bytes::from_static(b"k8s\0");
    let Some(revision) = host.swap(format!("{LEASES}{name}"), revision, Some(value)).await? else {
        return Ok(None);
    };

    fleet(|fleet| {
        let highest = fleet.tenant(&host.uid).leases.entry(name.to_owned()).or_default();
        *highest = revision.max(*highest);
        checks::write(fleet, &host.uid, revision, host.epoch, role);
    });
    Ok(Some(revision))
}

/// Returns a pod that requests one CPU, as kube-apiserver stores it. It has no owner, so it counts as work.
fn stored_pod() -> Bytes {
    let field = |tag: u32, content: &[u8]| {
        let mut encoded = Vec::new();
        encode(tag, &content.to_vec(), &mut encoded);
        encoded
    };
    let cpu = [field(1, b"cpu"), field(2, &field(1, b"1"))].concat();
    let container = [field(1, b"main"), field(8, &field(2, &cpu))].concat();
    let pod = [field(2, &field(2, &container)), field(3, &field(1, b"Running"))].concat();
    [b"k8s\0".to_vec(), field(2, &pod)].concat().into()
}

fn pod_name(key: &[u8]) -> String {
    String::from_utf8_lossy(&key[PODS.len()..]).into_owned()
}

pub(super) fn respond(code: u16, body: &Value) -> http::Response<Body> {
    let mut response = http::Response::new(full_body(body.to_string()));
    *response.status_mut() = code.try_into().unwrap_or_default();
    response
}

/// Serves a request that the gateway has forwarded to an agent.
pub(super) async fn serve(index: usize, uid: &str, head: &RequestHead, body: Body) -> http::Response<Body> {
    let admitted = agent(index, |agent| {
        let running = agent.control_planes.get(uid).filter(|it| !it.has_crashed)?;
        let is_serving = running.wrote_at.is_some() && running.intent.role != HostRole::Leaving;
        is_serving.then(|| (running.intent.epoch, Arc::clone(&running.requests)))
    });
    let Some((epoch, _in_flight)) = admitted else {
        return refuse(TunnelError::NotDialed {
            peer: CLUSTERS[index].name.to_owned(),
            reason: "the API server does not take requests".to_owned(),
        });
    };

    let host = Host::new(index, uid, epoch);
    match serve_pods(&host, head, body).await {
        Ok(body) => respond(200, &body),
        Err(error) => respond(500, &json!({ "message": format!("{error:#}") })),
    }
}

async fn serve_pods(host: &Host, head: &RequestHead, body: Body) -> Result<Value> {
    if head.method == Method::POST {
        let pod: Value = serde_json::from_slice(&body.collect().await?.to_bytes())?;
        let name = pod["metadata"]["name"].as_str().context("the pod has no name")?;
        record(host, Timeline::begin_creation, name);
        let created = host.swap(format!("{PODS}{name}"), 0, Some(stored_pod())).await?;
        created.context("the pod exists")?;
        record(host, Timeline::acknowledge, name);

        let known = Pod {
            created_at: step_start(),
            machine: None,
        };
        fleet(|fleet| {
            fleet.tenant(&host.uid).pods.insert(name.to_owned(), known);
            checks::pod_quotas(fleet);
        });
        return Ok(pod);
    }

    let pods = host.list(PODS).await?;
    if head.method == Method::DELETE {
        // Only acknowledged pods are deleted, so that none is recorded after its deletion.
        let oldest = fleet(|fleet| {
            let known = &mut fleet.tenant(&host.uid).pods;
            pods.iter().find(|pod| known.remove(&pod_name(&pod.key)).is_some())
        });
        let oldest = oldest.context("there is no pod")?;
        let name = pod_name(&oldest.key);
        record(host, Timeline::begin_deletion, &name);
        if host
            .swap(format!("{PODS}{name}"), oldest.mod_revision, None)
            .await?
            .is_some()
        {
            record(host, Timeline::acknowledge, &name);
        }
    }

    Ok(json!({ "names": Vec::from_iter(pods.iter().map(|pod| pod_name(&pod.key))) }))
}

/// Adds an `event` of the pod `name` to the timeline of the tenant cluster.
fn record(host: &Host, event: fn(&mut Timeline, &str, Duration), name: &str) {
    fleet(|fleet| event(&mut fleet.tenant(&host.uid).timeline, name, step_start()));
}

/// The part of a control plane that manages its nodes.
struct Scheduler {
    intent: NodesIntent,
    /// The last report without its times, and when it was sent.
    reported: (Value, Duration),
    changed_at: Timestamp,
}

async fn keep_scheduling(host: &Host) {
    let mut scheduler = Scheduler {
        intent: NodesIntent::default(),
        reported: (Value::Null, Duration::ZERO),
        changed_at: wall(),
    };
    loop {
        sleep(random_millis(INTERVAL)).await;
        let has_nodes = agent(host.agent, |agent| {
            let running = agent.control_planes.get(&host.uid);
            let primary = running.filter(|running| running.intent.role.runs_controllers());
            primary.is_some_and(|primary| primary.intent.private_nodes && primary.wrote_at.is_some())
        });
        if has_nodes && let Err(error) = scheduler.pass(host).await {
            tracing::debug!(?host, "cannot manage the nodes: {error:#}");
        }
    }
}

impl Scheduler {
    async fn pass(&mut self, host: &Host) -> Result<()> {
        let line = host.call(WATCH_PATH, Bytes::new(), Read::First).await?;
        let intent: NodesIntent = serde_json::from_slice(&line)?;
        if intent.delegation != self.intent.delegation || intent.revision >= self.intent.revision {
            self.intent = intent;
        }

        let mut report = self.schedule(&host.uid);
        if report != self.reported.0 {
            self.changed_at = wall();
        } else if step_start() < self.reported.1 + NODE_REPORT_INTERVAL {
            return Ok(());
        }
        let sent = (report.clone(), step_start());

        report["intentRevision"] = self.intent.revision.into();
        for node in report["nodes"].as_array_mut().into_iter().flatten() {
            node["podsChangedAt"] = json!(self.changed_at);
        }
        host.call(REPORT_PATH, report.to_string().into(), Read::All).await?;
        self.reported = sent;
        Ok(())
    }

    /// Gives each pod a machine with one GPU if there is one, and returns the report.
    fn schedule(&self, uid: &str) -> Value {
        let cloud = fleet(|fleet| Arc::clone(&fleet.cloud));
        let machines = BTreeSet::from_iter(cloud.0.lock().machines.keys().cloned());
        let joined = self
            .intent
            .nodes
            .iter()
            .filter(|node| machines.contains(&node.claim_uid));
        let requests = json!({ "nvidia.com/gpu": "1", "pods": "1" });

        fleet(|fleet| {
            let Tenant { pods, last_node, .. } = fleet.tenant(uid);
            let mut nodes = Vec::new();
            for node in joined {
                *last_node = Some(node.name.clone());

                let is_here = |pod: &Pod| pod.machine.as_ref() == Some(&node.claim_uid);
                if node.drain.is_some() {
                    for pod in pods.values_mut().filter(|pod| is_here(pod)) {
                        pod.machine = None;
                    }
                }
                if !node.is_cordoned()
                    && !pods.values().any(is_here)
                    && let Some(pod) = pods.values_mut().find(|pod| pod.machine.is_none())
                {
                    pod.machine = Some(node.claim_uid.clone());
                }

                let has_pod = pods.values().any(is_here);
                let mut report = json!({
                    "name": node.name, "ready": true, "drained": node.is_cordoned() && !has_pod, "cordon": node.cordon,
                    "allocatable": { "cpu": "8", "memory": "32Gi", "pods": "110", "nvidia.com/gpu": "1" },
                });
                if has_pod {
                    report["pods"] = json!({ "job": 1 });
                    report["requested"] = requests.clone();
                }
                nodes.push(report);
            }

            let mut report = json!({ "shapes": { "job": { "requests": requests } }, "nodes": nodes });
            let pending = pods.values().filter(|pod| pod.machine.is_none()).count();
            if pending > 0 {
                report["pending"] = json!({ "job": { "count": pending, "example": "default/job" } });
            }
            report
        })
    }
}
