//! Compares the report and the planner with the real kube-scheduler, on generated workloads. The test stands in for
//! the providers, the controllers and the drains. `HANSE_SEED` is the first seed, and `HANSE_SCHEDULER_CASES` their
//! number.

mod scheduler;
mod workload;

use self::scheduler::{NODES, Scheduler, VOLUMES, beside, text};
use self::workload::{CLASS, DRIVER, Dice, NAMESPACES, TAINT, Workload, ZONES, daemon_template, owned_by};
use crate::fixtures::{Cluster, at, intent, node, table, with};
use crate::observed::node::MANAGED_ANNOTATION;
use crate::observed::shape::HOSTNAME;
use crate::observed::table::{Summary, Table};
use hanse_api::nodes::claim::INITIALIZED;
use hanse_api::nodes::labels::ZONE;
use hanse_api::nodes::pool::{ConsolidationPolicy, Pool};
use hanse_api::nodes::scheduling::Taint;
use hanse_api::nodes::{Labels, ResourceList};
use hanse_api::{Condition, Conditions};
use hanse_autoscaler::scenario::{Scenario, map, node_type, pool};
use hanse_autoscaler::{allocation, node_labels};
use hanse_base::rng::SeededRng;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

const DAEMON_SETS: &str = "/apis/apps/v1/namespaces/red/daemonsets";
/// Time between two plans. The planner has settled after this many without a change, and must within `MAX_ROUNDS`.
const ROUND_SECONDS: i64 = 20;
const QUIET_ROUNDS: usize = 20;
const MAX_ROUNDS: usize = 200;

/// A pod that its controller keeps recreating.
struct Replica {
    template: Value,
    /// The bound pod, or the latest unschedulable one.
    pod: Result<Value, Value>,
}

struct Case<'a> {
    scheduler: &'a Scheduler,
    dice: Dice,
    scenario: Scenario,
    cluster: Cluster,
    seconds: i64,
    replicas: Vec<Replica>,
    /// The pods of the DaemonSet by node, if there is one.
    daemons: Option<BTreeMap<String, Value>>,
    cordoned: BTreeSet<String>,
    log: Vec<String>,
}

/// Returns two sizes of nodes in each zone, and a pool for each zone.
fn scenario(dice: &Dice) -> Scenario {
    let mut scenario = Scenario::new(Vec::new());
    scenario.pools.clear();
    for (zone, surcharge) in ZONES.into_iter().zip(0..) {
        for (cpus, cost) in [(2, 100), (8, 300)] {
            let mut offered = node_type(&format!("{zone}{cpus}"), cpus, 16, 0, cost + surcharge);
            offered.spec.properties.extend(map(&[(ZONE, zone)]));
            scenario.types.push(offered);
        }
        scenario.pools.push(Pool {
            node_type_selector: vec![crate::observed::selector::one_of(ZONE, [zone])],
            ..pool(zone)
        });
    }
    scenario.pools[2].taints.extend(dice.chance(30).then(|| Taint {
        key: TAINT.to_owned(),
        ..Taint::default()
    }));
    scenario
}

async fn read<T: Summary>(scheduler: &Scheduler) -> Table<T> {
    table(scheduler.list(T::PATH).await)
}

impl<'a> Case<'a> {
    async fn new(scheduler: &'a Scheduler, seed: u64) -> Self {
        let dice = Dice(SeededRng::new(seed));
        let api = &scheduler.api;
        let workload = Workload::generate(&dice, seed);
        for volume in &workload.volumes {
            api.create(VOLUMES, volume).await.unwrap();
        }
        for claim in &workload.claims {
            api.create(&beside(claim, "persistentvolumeclaims"), claim)
                .await
                .unwrap();
        }
        let daemons = dice.chance(30).then(BTreeMap::new);
        if daemons.is_some() {
            let spec = json!({ "selector": { "matchLabels": { "app": "daemon" } }, "template": daemon_template() });
            api.create(DAEMON_SETS, &json!({ "metadata": { "name": "a" }, "spec": spec }))
                .await
                .unwrap();
        }
        let mut cluster = Cluster::new(node("n"), Vec::new());
        cluster.namespaces = read(scheduler).await;
        cluster.classes = read(scheduler).await;
        cluster.daemon_sets = read(scheduler).await;
        let replicas = workload.pods.into_iter().map(|template| Replica {
            template,
            pod: Err(Value::Null),
        });
        Self {
            scheduler,
            scenario: scenario(&dice),
            dice,
            cluster,
            seconds: 0,
            replicas: replicas.collect(),
            daemons,
            cordoned: BTreeSet::new(),
            log: Vec::new(),
        }
    }

    async fn run(&mut self) -> Result<(), String> {
        if self.dice.chance(15) {
            self.add_node(
                "unclaimed",
                map(&[(ZONE, ZONES[1])]),
                &[],
                &map(&[("cpu", "1"), ("pods", "2")]),
            )
            .await;
        }
        self.settle("scale-up").await?;
        self.check_that_no_node_helps().await?;
        for replica in self.replicas.extract_if(.., |_| self.dice.chance(35)) {
            if let Ok(pod) = &replica.pod {
                self.scheduler.delete_pod(pod).await;
            }
        }
        self.settle("scale-down").await?;
        let pending =
            |case: &Self| BTreeSet::from_iter((0..case.replicas.len()).filter(|n| case.replicas[*n].pod.is_err()));
        let before = pending(self);
        let drifts = self.dice.chance(25);
        for pool in &mut self.scenario.pools {
            pool.disruption.consolidation_policy = ConsolidationPolicy::WhenEmptyOrUnderutilized;
            pool.properties
                .extend(drifts.then(|| ("image".to_owned(), "v2".to_owned())));
        }
        self.settle("consolidation").await?;
        pending(self)
            .difference(&before)
            .next()
            .map_or(Ok(()), |n| Err(format!("replica {n} is stranded")))
    }

    /// Plans until nothing changes. Every node must then have a pod, and the planner must expect no further binding.
    async fn settle(&mut self, phase: &str) -> Result<(), String> {
        self.log.push(phase.to_owned());
        let mut is_changed = true;
        let mut quiet = 0;
        for _ in 0..MAX_ROUNDS {
            if is_changed {
                self.schedule().await;
                self.observe().await;
            }
            self.plan();
            is_changed = self.start_nodes().await | self.remove_nodes().await;
            let Scenario {
                status, claims, report, ..
            } = &self.scenario;
            let is_busy = is_changed || !status.removals.is_empty() || claims.len() != report.nodes.len();
            quiet = if is_busy { 0 } else { quiet + 1 };
            let is_done = quiet == QUIET_ROUNDS;
            let mut waiting = status.waiting.iter();
            if let Some(pods) = waiting.find(|pods| pods.reason == "SchedulerRejected" || (is_done && !pods.is_blocked))
            {
                return Err(format!("the scheduler does not bind {pods:?}"));
            }
            if is_done {
                let empty = report.nodes.iter().find(|node| node.pods.is_empty());
                return empty.map_or(Ok(()), |node| Err(format!("{} stays empty", node.name)));
            }
        }
        Err(format!("the {phase} does not end"))
    }

    /// Offers the pending pods, by priority and then in any order, until none is bound. Returns true if any was.
    async fn schedule(&mut self) -> bool {
        let mut pending = Vec::from_iter(
            self.replicas
                .iter_mut()
                .enumerate()
                .filter(|(_, replica)| replica.pod.is_err()),
        );
        pending.sort_by_cached_key(|(_, replica)| (replica.template["spec"]["priority"] == 0, self.dice.below(1000)));
        if !pending.is_empty() {
            self.scheduler.catch_up().await;
        }
        // The pods that were refused since the last binding, by their template.
        let mut refused = BTreeMap::<String, Value>::new();
        let count = pending.len();
        loop {
            for (n, replica) in &mut pending {
                let key = replica.template.to_string();
                replica.pod = match refused.get(&key) {
                    Some(pod) => Err(pod.clone()),
                    None => self.scheduler.offer(&replica.template).await,
                };
                match &replica.pod {
                    Ok(pod) => {
                        self.log.push(format!("bind {n} to {}", pod["spec"]["nodeName"]));
                        refused.clear();
                    }
                    Err(pod) => refused.extend([(key, pod.clone())]),
                }
            }
            if pending.extract_if(.., |(_, replica)| replica.pod.is_ok()).count() == 0 {
                return pending.len() < count;
            }
        }
    }

    async fn observe(&mut self) {
        let pods = self.replicas.iter().enumerate().map(|(n, replica)| {
            let name = format!("replica-{n}");
            let metadata = json!({ "metadata": { "name": name, "uid": name, "creationTimestamp": at(self.seconds) } });
            replica.pod.clone().unwrap_or_else(|pod| with(pod, metadata))
        });
        self.cluster.pods = table(pods.chain(self.daemons.iter().flat_map(|pods| pods.values().cloned())));
        self.cluster.nodes = read(self.scheduler).await;
        self.cluster.claims = read(self.scheduler).await;
        self.cluster.volumes = read(self.scheduler).await;
    }

    fn plan(&mut self) {
        let scenario = &mut self.scenario;
        let nodes = scenario.claims.iter().map(|claim| {
            let removal = scenario
                .status
                .removals
                .iter()
                .find(|removal| removal.node == claim.metadata.name);
            json!({
                "name": claim.metadata.name, "labels": node_labels(&claim.spec, &claim.status, None),
                "cordon": removal.map(|removal| removal.since),
                "drain": removal.filter(|removal| removal.is_evicting).map(|_| json!({})),
            })
        });
        self.cluster.intent = intent(nodes.collect());
        self.seconds += ROUND_SECONDS;
        scenario.now = at(self.seconds);
        scenario.report = serde_json::from_value(json!(self.cluster.report(self.seconds))).unwrap();
        let known = scenario.claims.len();
        let plan = scenario.step();
        self.log.extend(
            plan.release
                .iter()
                .map(|claim| format!("release {} as {}", claim.name, claim.release.reason)),
        );
        for claim in &mut scenario.claims[known..] {
            claim.metadata.name = self.scheduler.name(&claim.spec.type_ref);
            self.log
                .push(format!("claim {} {}", claim.metadata.name, claim.status.replaces));
        }
    }

    /// Starts some of the nodes of new claims. Returns true if there were any.
    async fn start_nodes(&mut self) -> bool {
        let mut is_changed = false;
        for (index, claim) in self.scenario.claims.clone().into_iter().enumerate() {
            if !claim.status.conditions.is_true(INITIALIZED) && self.dice.chance(75) {
                let labels = node_labels(&claim.spec, &claim.status, None);
                self.add_node(
                    &claim.metadata.name,
                    labels,
                    &claim.spec.taints,
                    &claim.status.allocation.unwrap().allocatable,
                )
                .await;
                let conditions = &mut self.scenario.claims[index].status.conditions;
                conditions.set(Condition::yes(INITIALIZED, "", ""), 0, at(self.seconds + ROUND_SECONDS));
                is_changed = true;
            }
        }
        is_changed
    }

    /// Cordons, drains and deletes nodes as the plan says. Returns true if anything has changed.
    async fn remove_nodes(&mut self) -> bool {
        let removals = &self.scenario.status.removals;
        let cordoned = BTreeSet::from_iter(removals.iter().map(|removal| removal.node.clone()));
        let mut is_changed = cordoned != self.cordoned;
        for name in cordoned.symmetric_difference(&self.cordoned) {
            let is_on = cordoned.contains(name);
            let managed = is_on.then(|| json!({ "cordoned": true, "drainingSince": at(self.seconds) }).to_string());
            let metadata = json!({ "annotations": { MANAGED_ANNOTATION: managed } });
            let patch = json!({ "metadata": metadata, "spec": { "unschedulable": is_on } });
            self.scheduler
                .api
                .merge(&format!("{NODES}/{name}"), &patch)
                .await
                .unwrap();
        }
        self.cordoned = cordoned;
        for (n, replica) in self.replicas.iter_mut().enumerate() {
            if let Ok(pod) = &replica.pod
                && removals
                    .iter()
                    .any(|removal| removal.is_evicting && pod["spec"]["nodeName"] == removal.node)
            {
                self.scheduler.delete_pod(pod).await;
                self.log.push(format!("evict {n} from {}", pod["spec"]["nodeName"]));
                (replica.pod, is_changed) = (Err(Value::Null), true);
            }
        }
        for claim in Vec::from_iter(
            self.scenario
                .claims
                .extract_if(.., |claim| claim.status.release.is_some()),
        ) {
            self.delete_node(&claim.metadata.name).await;
            is_changed = true;
        }
        is_changed
    }

    async fn add_node(&mut self, name: &str, mut labels: Labels, taints: &[Taint], resources: &ResourceList) {
        self.log.push(format!("start {name}"));
        labels.insert(HOSTNAME.to_owned(), name.to_owned());
        let taints = Vec::from_iter(
            taints
                .iter()
                .map(|taint| json!({ "key": taint.key, "effect": taint.effect })),
        );
        let node = json!({
            "metadata": { "name": name, "labels": labels }, "spec": { "taints": taints },
            "status": { "capacity": resources, "conditions": [{ "type": "Ready", "status": "True" }] },
        });
        self.scheduler.api.create(NODES, &node).await.unwrap();
        if let Some(daemons) = self.daemons.as_mut().filter(|_| labels[ZONE] == ZONES[0]) {
            let mut pod = with(daemon_template(), owned_by("DaemonSet", NAMESPACES[0]));
            pod["spec"]["nodeName"] = name.into();
            daemons.insert(name.to_owned(), self.scheduler.offer(&pod).await.unwrap());
        }
    }

    async fn delete_node(&mut self, name: &str) {
        if let Some(pod) = self.daemons.as_mut().and_then(|daemons| daemons.remove(name)) {
            self.scheduler.delete_pod(&pod).await;
        }
        self.cordoned.remove(name);
        self.scheduler.delete(&format!("{NODES}/{name}")).await;
    }

    /// Adds the largest node of each zone in turn. The scheduler must still refuse the pods that are pending.
    async fn check_that_no_node_helps(&mut self) -> Result<(), String> {
        for (index, pool) in self.scenario.pools.clone().into_iter().enumerate() {
            let machine = allocation(&self.scenario.types[2 * index + 1], "");
            self.add_node("probe", machine.properties, &pool.taints, &machine.allocatable)
                .await;
            if self.schedule().await {
                return Err(format!(
                    "a node in zone {} helps {:?}",
                    pool.name, self.scenario.status.waiting
                ));
            }
            self.delete_node("probe").await;
        }
        Ok(())
    }

    async fn clean_up(&self) {
        for namespace in NAMESPACES {
            for resource in ["pods", "persistentvolumeclaims"] {
                self.scheduler
                    .delete(&format!("/api/v1/namespaces/{namespace}/{resource}"))
                    .await;
            }
        }
        for path in [VOLUMES, DAEMON_SETS, &format!("{NODES}?labelSelector={ZONE}")] {
            self.scheduler.delete(path).await;
        }
    }

    fn print(&self) {
        for (n, Replica { template, pod }) in self.replicas.iter().enumerate() {
            let namespace = &template["metadata"]["namespace"];
            let labels = &template["metadata"]["labels"];
            let state = pod.as_ref().map_or_else(
                |pod| &pod["status"]["conditions"][0]["message"],
                |pod| &pod["spec"]["nodeName"],
            );
            println!(
                "  replica {n} ({}): {namespace} {labels} {}",
                text(state),
                template["spec"]
            );
        }
        println!("  {}", self.log.join("; "));
    }
}

async fn compare(first_seed: u64, cases: u64) {
    let setting = |name: &str, default: u64| std::env::var(name).map_or(default, |value| value.parse().unwrap());
    let first_seed = setting("HANSE_SEED", first_seed);
    let cases = setting("HANSE_SCHEDULER_CASES", cases);
    let scheduler = Scheduler::start().await;
    for name in NAMESPACES {
        let namespace = json!({ "metadata": { "name": name, "labels": { "team": name } } });
        scheduler.api.create("/api/v1/namespaces", &namespace).await.unwrap();
    }
    let class = json!({
        "metadata": { "name": CLASS }, "provisioner": DRIVER, "volumeBindingMode": "WaitForFirstConsumer",
        "allowedTopologies": [{ "matchLabelExpressions": [{ "key": ZONE, "values": ZONES[1..] }] }],
    });
    scheduler
        .api
        .create(crate::observed::volumes::Class::PATH, &class)
        .await
        .unwrap();
    let mut failed = Vec::new();
    for seed in first_seed..first_seed + cases {
        let mut case = Case::new(&scheduler, seed).await;
        let result = case.run().await;
        let counts = ["claim", "bind", "evict"]
            .map(|verb| (verb, case.log.iter().filter(|line| line.starts_with(verb)).count()));
        println!("seed {seed}: {result:?} {counts:?}");
        if result.is_err() {
            case.print();
            failed.push(seed);
        }
        case.clean_up().await;
    }
    assert!(
        failed.is_empty(),
        "the planner disagrees with the scheduler for the seeds {failed:?}"
    );
}

#[tokio::test]
async fn planner_agrees_with_the_scheduler() {
    Box::pin(compare(0, 6)).await;
}

mod e2e_autoscaling {
    #[tokio::test]
    async fn planner_agrees_with_the_scheduler_on_many_workloads() {
        Box::pin(super::compare(6, 100)).await;
    }
}
