//! Benchmarks the autoscaler: the time of a large plan, the cost of small plans compared with the optimum, and the time
//! from a pod that needs a node to the call of its provider.
//!
//! ```text
//! cargo xtask bench nodes [--pods N] [--types N] [--cases N] [--launches N]
//! ```

use crate::measure::Targets;
use crate::measure::requests::{get, post};
use crate::measure::stats::median_time;
use crate::measure::table::machine;
use anyhow::{Context as _, Result, ensure};
use hanse_api::nodes::claim::LAUNCHED;
use hanse_api::nodes::labels::ZONE;
use hanse_api::nodes::report::PodShape;
use hanse_api::nodes::scheduling::{Operator, Requirement};
use hanse_api::nodes::{NodeClaim, NodeType};
use hanse_autoscaler::scenario::{Scenario, cost_of, node_type, shape};
use hanse_e2e::{Installation, MANAGEMENT};
use kube::Client;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde::Deserialize;
use serde_json::json;
use std::time::{Duration, Instant};

const CLAIMS: &str = "/apis/management.loft.sh/v1/nodeclaims";
const PODS: &str = "/api/v1/namespaces/default/pods";
const ZONES: [&str; 3] = ["a", "b", "c"];
/// Number of times that each large plan is timed.
const RUNS: usize = 5;
/// Target for the cost of a plan, relative to the optimum.
const MAX_COST_RATIO: f64 = 1.1;
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const LAUNCH_TIMEOUT: Duration = Duration::from_secs(60);

/// Options of the benchmark.
#[derive(clap::Args)]
pub struct Options {
    /// Number of pending pods in the large plans
    #[arg(long, default_value_t = 10_000)]
    pods: u32,
    /// Number of node types in the large plans
    #[arg(long, default_value_t = 100)]
    types: usize,
    /// Number of generated cases of each size whose cost is compared with the optimum
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..))]
    cases: u32,
    /// Number of pods whose way to the provider is timed. With 0, no installation is started
    #[arg(long, default_value_t = 3)]
    launches: usize,
}

/// Runs the benchmark and prints its results.
///
/// # Errors
///
/// Returns an error if a pod gets no node, the installation does not start, or a request fails.
pub fn run(options: &Options) -> Result<Targets> {
    println!("{}", machine());
    let mut targets = Targets::default();
    let mut rng = StdRng::seed_from_u64(1);

    for shapes in [10, 100, 1000] {
        time_plan(&mut rng, options, shapes, false, &mut targets)?;
    }

    // The planner packs up to 10 different pods exactly, so only the larger cases measure its heuristic.
    for pods in [6, 10, 12, 14] {
        compare_costs(&mut rng, options.cases, pods, &mut targets)?;
    }

    // Each replica needs a node of its own, so fewer shapes would exceed the limit on nodes.
    for shapes in [50, 200, 1000] {
        time_plan(&mut rng, options, shapes, true, &mut targets)?;
    }

    let launch = match options.launches {
        0 => None,
        launches => Some(tokio::runtime::Runtime::new()?.block_on(time_launches(launches))?),
    };
    targets.at_most(
        "From a pod to its provider (s)",
        launch.map(|time| time.as_secs_f64()),
        2.0,
    );
    Ok(targets)
}

/// Returns `count` node types whose prices vary by 30 % around their size. Every pod fits one of the first two.
fn random_types(rng: &mut StdRng, count: usize) -> Vec<NodeType> {
    let generate = |index: usize| {
        let (cpus, gib_per_cpu, gpus): (u32, u32, u32) = match index {
            0 => (64, 4, 0),
            1 => (96, 8, 8),
            _ => (
                4 << rng.random_range(0..6_u32),
                2 << rng.random_range(0..3_u32),
                random_gpus(rng),
            ),
        };
        let price = u64::from(cpus * (30 + 4 * gib_per_cpu) + gpus * 2500);
        let cost = price * rng.random_range(70..=130_u64) / 100;
        node_type(&format!("t{index}"), cpus, cpus * gib_per_cpu, gpus, cost)
    };
    (0..count.max(2)).map(generate).collect()
}

fn random_gpus(rng: &mut StdRng) -> u32 {
    [0, 0, 0, 0, 0, 1, 2, 4][rng.random_range(0..8_usize)]
}

fn random_shape(rng: &mut StdRng, max_cpus: u32) -> PodShape {
    let cpus = rng.random_range(1..=max_cpus);
    let memory = rng.random_range(1..=4 * max_cpus);
    shape(cpus, memory, random_gpus(rng))
}

fn time_plan(rng: &mut StdRng, options: &Options, shapes: u32, has_rules: bool, targets: &mut Targets) -> Result<()> {
    let mut scenario = Scenario::new(random_types(rng, options.types));
    for (index, node_type) in scenario.types.iter_mut().enumerate().skip(2) {
        node_type
            .spec
            .properties
            .insert(ZONE.to_owned(), ZONES[index % ZONES.len()].to_owned());
    }

    for index in 0..shapes {
        let mut pod = random_shape(rng, 3);
        // A tenant cluster has at most 1,000 nodes, so only a tenth of the shapes may ask for GPUs.
        if index % 10 != 0 {
            pod.requests.remove("nvidia.com/gpu");
        }
        if index % 4 == 0 && !has_rules {
            pod.terms.push(vec![Requirement {
                key: ZONE.to_owned(),
                operator: Operator::In,
                values: vec![ZONES[0].to_owned()],
            }]);
        }

        // The first shapes share the remainder.
        let mut count = options.pods / shapes;
        if index < options.pods % shapes {
            count += 1;
        }
        if has_rules {
            scenario.set_replicas(index, pod, count);
        } else {
            scenario.set_pending(&format!("s{index}"), pod, count);
        }
    }

    let mut times = Vec::new();
    for _ in 0..RUNS {
        let started = Instant::now();
        std::hint::black_box(scenario.plan());
        times.push(started.elapsed());
    }

    let plan = scenario.plan();
    let blocked = plan.status.waiting.iter().filter(|pods| pods.is_blocked);
    let blocked: u32 = blocked.map(|pods| pods.count).sum();
    let rules = if has_rules {
        " with spread and anti-affinity"
    } else {
        ""
    };

    let median = median_time(times)?;
    targets.at_most(
        &format!("Plan for {shapes} shapes{rules} (s)"),
        median.as_secs_f64(),
        1.0,
    );

    println!(
        "{} pods of {shapes} shapes{rules} on {} types: median {median:.1?}, {} nodes, \
         {blocked} pods without a node",
        options.pods,
        scenario.types.len(),
        plan.create.len(),
    );
    Ok(())
}

fn compare_costs(rng: &mut StdRng, cases: u32, pods: usize, targets: &mut Targets) -> Result<()> {
    let mut sum = 0.0;
    let mut worst = 0.0_f64;
    let mut misses = 0_u32;
    for _ in 0..cases {
        let mut scenario = Scenario::new(random_types(rng, 8));
        for index in 0..pods {
            scenario.set_pending(&format!("s{index}"), random_shape(rng, 12), 1);
        }

        let plan = scenario.plan();
        let is_complete = plan.status.waiting.iter().all(|pods| !pods.is_blocked);
        ensure!(is_complete, "a pod got no node: {:?}", plan.status.waiting);

        let ratio = cost_of(&plan) as f64 / scenario.optimal_cost().context("there is no optimum")? as f64;
        sum += ratio;
        worst = worst.max(ratio);
        if ratio > MAX_COST_RATIO {
            misses += 1;
        }
    }

    let mean = sum / f64::from(cases);
    println!("cost of {pods} pods over the optimum: mean {mean:.3}, worst {worst:.3}, {misses} of {cases} missed");
    targets.at_most(
        &format!("Worst cost of {pods} pods (ratio to the optimum)"),
        worst,
        MAX_COST_RATIO,
    );
    Ok(())
}

/// Times pods from their creation until one more claim shows a call of its provider. That is an upper bound, because it
/// includes the scheduler's verdict and the commit of the claim's status. Returns the median.
async fn time_launches(launches: usize) -> Result<Duration> {
    let installation = Installation::up()?;
    installation.hanse("create train --template gpu")?;
    installation.hanse("connect train")?;
    let tenant = installation.client("hanse_train_default").await?;
    let management = installation.client(MANAGEMENT).await?;

    let mut times = Vec::new();
    for index in 0..launches {
        let before = count_launches(&management).await?;

        // The host port gives each pod a node of its own.
        let container = json!({
            "name": "main",
            "image": "registry.k8s.io/pause:3.10",
            "ports": [{ "containerPort": 8080, "hostPort": 8080 }],
            "resources": { "limits": { "nvidia.com/gpu": "1" } },
        });
        let spec = json!({ "containers": [container], "tolerations": [{ "operator": "Exists" }] });
        let pod = json!({ "metadata": { "name": format!("job-{index}") }, "spec": spec });

        post(&tenant, PODS, pod).await?;
        let started = Instant::now();
        while count_launches(&management).await? == before {
            ensure!(started.elapsed() < LAUNCH_TIMEOUT, "pod job-{index} got no node");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        times.push(started.elapsed());
    }

    installation.finish()?;
    median_time(times)
}

/// Returns the number of claims whose provider has been called.
async fn count_launches(client: &Client) -> Result<usize> {
    #[derive(Deserialize)]
    struct List {
        items: Vec<NodeClaim>,
    }
    let list: List = serde_json::from_str(&get(client, CLAIMS).await?)?;
    let is_launching = |claim: &&NodeClaim| {
        let mut conditions = claim.status.conditions.iter();
        conditions.any(|c| c.kind == LAUNCHED && (c.is_true() || c.reason == "Launching"))
    };
    Ok(list.items.iter().filter(is_launching).count())
}
