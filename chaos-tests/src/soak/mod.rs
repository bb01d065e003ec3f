//! Soak test: an unmodified kube-apiserver runs under load on three `hanse store` members, which are killed and
//! restarted.
//!
//! Writers create, update, get, list and delete objects of four kinds and track the expected state, while reflectors
//! watch. A run fails if:
//!
//! - an acknowledged write is lost, or a deleted object reappears;
//! - a watch skips, repeats or reorders events;
//! - an Event expires too early or too late;
//! - the members' contents differ;
//! - a request fails in a way, or at a time, that no killed member explains.
//!
//! [`history`] contains the histories and their checkers, and [`report`] renders the results.

pub mod history;
mod kinds;
mod reflector;
pub mod report;
mod request_stats;
mod writer;

pub use request_stats::VerbLatency;

use anyhow::{Context as _, Result, bail, ensure};
use futures::future::try_join_all;
use hanse_base::rng::{Rng as _, SeededRng};
use hanse_e2e::api_server::ApiServer;
use hanse_e2e::store_cluster::{StoreCluster, StoreKind, StorePrograms};
use hanse_testkit::eventually_within;
use history::{WriteHistory, check_state, check_ttl, check_watch};
use kinds::{COMPACTION_INTERVAL, EVENT_TTL, ResourceKind};
use kube::api::ListParams;
use reflector::Reflector;
use report::Report;
use request_stats::{RequestRecorder, transient_cause};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use writer::{Writer, revision};

const MEMBERS: usize = 3;
/// Number of writers per kind. Each has one request in flight.
const WRITERS_PER_KIND: u64 = 3;
/// Server-side watch timeouts, in seconds: one reflector per kind reconnects often, and one rarely.
const WATCH_TIMEOUTS: [u32; 2] = [7, 280];
/// Time allowed for the last watch events to arrive, and for expired objects to disappear. Each new leader restarts the
/// lease timers.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between progress lines.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// Time after a member's return during which requests may still fail, because the API server's client is slow to notice
/// it.
const RECOVERY_GRACE: Duration = Duration::from_secs(30);
/// Minimum number of kills, even if members are slow to restart.
const MIN_KILLS: usize = 2;
/// Number of errors that one kill may cause per client.
const MAX_ERRORS_PER_KILL: usize = 40;

/// Parameters of a soak run.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// Duration of the load.
    pub duration: Duration,
    /// Mean interval between kills.
    pub kill_interval: Duration,
    /// Seed for the fault schedule and the workload.
    pub seed: u64,
}

/// Paths of the binaries and of the data directory.
#[derive(Clone, Debug)]
pub struct SoakPrograms {
    /// The hanse binary, for the store members.
    pub hanse: PathBuf,
    /// The kube-apiserver binary.
    pub api_server: PathBuf,
    /// Directory for temporary data.
    pub data: PathBuf,
}

/// Runs the soak test.
///
/// # Errors
///
/// Returns an error that describes the first violated invariant or setup failure.
pub async fn run(plan: &Plan, tools: &SoakPrograms) -> Result<Report> {
    let programs = StorePrograms {
        etcd: PathBuf::new(),
        hanse: tools.hanse.clone(),
        data: tools.data.clone(),
    };
    let mut cluster = StoreCluster::start(StoreKind::Hanse, &programs, MEMBERS).await?;
    let flags = [
        format!("--etcd-compaction-interval={COMPACTION_INTERVAL}"),
        format!("--event-ttl={}s", EVENT_TTL.as_secs()),
    ];
    let mut server = ApiServer::start(&tools.api_server, &cluster, &flags)?;
    kinds::set_up(&mut server).await?;
    let recorder = Arc::new(RequestRecorder::new(Instant::now()));
    println!("kube-apiserver is ready; {plan:?}");

    let mut reflectors = Vec::new();
    for kind in ResourceKind::ALL {
        for seconds in WATCH_TIMEOUTS {
            reflectors.push(Reflector::start(kind, &server.client, seconds, &recorder).await?);
        }
    }

    let (stop, stopped) = watch::channel(false);
    let mut writers = Vec::new();
    let kinds = ResourceKind::ALL
        .iter()
        .flat_map(|kind| (0..WRITERS_PER_KIND).map(|_| *kind));
    for (number, kind) in (0..).zip(kinds) {
        let writer = Writer::new(kind, number, &server.client, plan.seed, &recorder);
        writers.push(tokio::spawn(writer.run(stopped.clone())));
    }

    let started = Instant::now();
    let outages = inject_faults(plan, &mut cluster, &mut server, &recorder).await?;
    let load_time = started.elapsed();

    stop.send_replace(true);
    let mut histories: BTreeMap<ResourceKind, WriteHistory> = BTreeMap::new();
    for writer in try_join_all(writers).await? {
        let writer = writer?;
        histories.entry(writer.kind).or_default().extend(writer.history);
    }

    server.ensure_running()?;
    check_errors(&recorder, &outages)?;
    let events = wait_for_expiry(&server, histories.entry(ResourceKind::Event).or_default()).await?;
    println!("{events} events have expired");
    check_final_state(&server, &histories).await?;
    check_watches(&reflectors, &histories).await?;

    let hashes = cluster.hashes().await?;
    ensure!(
        hashes.windows(2).all(|pair| pair[0] == pair[1]),
        "the members' contents differ: hashes {hashes:?}"
    );

    let mut reconnects = 0;
    let mut relists = 0;
    for reflector in &reflectors {
        let log = reflector.log();
        reconnects += log.disconnects.len();
        relists += log.relists.len();
    }

    Ok(Report {
        seed: plan.seed,
        seconds: load_time.as_secs_f64(),
        latencies: recorder.latency_by_verb(),
        errors: recorder.errors_by_cause(),
        kills: outages.len(),
        longest_write_gap: recorder.longest_write_gap().as_secs_f64(),
        objects: histories.values().map(BTreeMap::len).sum(),
        events,
        watch_events: reflectors.iter().map(|reflector| reflector.log().events.len()).sum(),
        reconnects,
        relists,
        hash: hashes.first().copied().unwrap_or_default(),
    })
}

/// Interval from a kill until the member accepted a write again.
#[derive(Debug)]
struct Outage {
    from: Instant,
    until: Instant,
}

/// Kills and restarts members until the plan's duration has passed. All members are running when it returns.
async fn inject_faults(
    plan: &Plan,
    cluster: &mut StoreCluster,
    server: &mut ApiServer,
    recorder: &RequestRecorder,
) -> Result<Vec<Outage>> {
    let rng = SeededRng::new(plan.seed);
    let started = Instant::now();
    let mut last_progress = started;
    let mut outages: Vec<Outage> = Vec::new();
    let mut next = started + plan.kill_interval.mul_f64(0.5);

    // Extend the run if slow restarts have prevented the minimum number of kills.
    let needs_more_kills = |kills: usize| kills < MIN_KILLS && started.elapsed() < plan.duration * 3;
    while started.elapsed() < plan.duration || needs_more_kills(outages.len()) {
        if Instant::now() >= next {
            let from = Instant::now();
            let leader = cluster.leader().await?;
            // Half of the kills hit the leader, and the rest hit a follower.
            let victim = match rng.unit() {
                roll if roll < 0.5 => leader,
                roll if roll < 0.75 => (leader + 1) % MEMBERS,
                _ => (leader + 2) % MEMBERS,
            };

            cluster.kill(victim)?;
            tokio::time::sleep(Duration::from_secs_f64(0.2 + 4.8 * rng.unit())).await;
            cluster.launch(victim)?;
            cluster.wait_member_ready(victim).await?;
            let until = Instant::now();

            let which = if victim == leader { "the leader" } else { "a follower" };
            println!("kill -9 of {which}; it serves again after {:.1?}", until - from);
            outages.push(Outage { from, until });
            next = until + plan.kill_interval.mul_f64(0.5 + rng.unit());
        }

        server.ensure_running()?;
        if last_progress.elapsed() >= PROGRESS_INTERVAL {
            last_progress = Instant::now();
            let (done, failed) = recorder.count();
            println!(
                "{:>4.0} s: {done} requests, {failed} errors, {} kills, at most {:.1?} without a write",
                started.elapsed().as_secs_f64(),
                outages.len(),
                recorder.longest_write_gap()
            );
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(outages)
}

/// Checks that errors occurred only during or shortly after an outage, and that their number is bounded.
fn check_errors(recorder: &RequestRecorder, outages: &[Outage]) -> Result<()> {
    let during_outage = |at: Instant| {
        outages
            .iter()
            .any(|outage| outage.from <= at && at <= outage.until + RECOVERY_GRACE)
    };

    let errors = recorder.errors();
    let unexplained: Vec<_> = errors
        .iter()
        .filter(|(at, _)| !during_outage(*at))
        .map(|(_, reason)| reason.as_str())
        .collect();
    ensure!(
        unexplained.is_empty(),
        "requests failed while all members were up: {unexplained:?}"
    );

    let clients = ResourceKind::ALL.len() * (WATCH_TIMEOUTS.len() + usize::try_from(WRITERS_PER_KIND)?);
    let max_errors = outages.len() * clients * MAX_ERRORS_PER_KILL;
    ensure!(
        errors.len() <= max_errors,
        "{} requests failed, but {} kills allow at most {max_errors}",
        errors.len(),
        outages.len()
    );
    Ok(())
}

async fn list_objects(server: &ApiServer, kind: ResourceKind) -> Result<BTreeMap<String, (String, u64)>> {
    let api = kind.api(&server.client);
    let list = eventually_within("a list", SETTLE_TIMEOUT, async || {
        match api.list(&ListParams::default()).await {
            Err(error) if transient_cause(&error).is_some() => Err(error),
            outcome => Ok(outcome),
        }
    });
    let list = list.await?.with_context(|| format!("list {}", kind.plural()))?;
    let entry = |object: kube::api::DynamicObject| {
        let revision = revision(&object)?;
        let meta = object.metadata;
        Ok((meta.name.unwrap_or_default(), (meta.uid.unwrap_or_default(), revision)))
    };
    list.items.into_iter().map(entry).collect()
}

/// Waits until all Events have expired.
async fn wait_for_expiry(server: &ApiServer, history: &mut WriteHistory) -> Result<usize> {
    eventually_within(
        "the events to expire",
        EVENT_TTL + SETTLE_TIMEOUT,
        async || match list_objects(server, ResourceKind::Event).await {
            Ok(left) if !left.is_empty() => bail!("{} remain, such as {:?}", left.len(), left.first_key_value()),
            outcome => Ok(outcome),
        },
    )
    .await??;
    for object_history in history.values_mut() {
        object_history.deleted = true;
    }
    Ok(history.len())
}

async fn check_final_state(server: &ApiServer, histories: &BTreeMap<ResourceKind, WriteHistory>) -> Result<()> {
    for (kind, history) in histories {
        let present = list_objects(server, *kind).await?;
        let violations = check_state(history, &present).lines();
        ensure!(violations.is_empty(), "{} at the end: {violations:#?}", kind.plural());
        let live = history
            .values()
            .filter(|object_history| !object_history.deleted)
            .count();
        println!(
            "{}: {live} exist as acknowledged, {} are deleted",
            kind.plural(),
            history.len() - live
        );
    }
    Ok(())
}

/// Waits until every reflector has received every change exactly once and in order.
async fn check_watches(reflectors: &[Reflector], histories: &BTreeMap<ResourceKind, WriteHistory>) -> Result<()> {
    for reflector in reflectors {
        let kind = reflector.kind;
        let history = histories.get(&kind).context("no write history for this kind")?;
        let error = eventually_within("the watch events", SETTLE_TIMEOUT, async || {
            let log = reflector.log();
            let mut violations = check_watch(history, &log, kind == ResourceKind::Event).lines();
            if kind == ResourceKind::Event {
                violations.extend(check_ttl(history, &log, EVENT_TTL).lines());
            }

            match reflector.error() {
                _ if violations.is_empty() => Ok(None),
                Some(error) => Ok(Some(error)),
                None => bail!(
                    "watch of {} after {} reconnects and {} relists: {violations:#?}",
                    kind.plural(),
                    log.disconnects.len(),
                    log.relists.len()
                ),
            }
        });
        if let Some(error) = error.await? {
            bail!("a watch could not be resumed: {error}");
        }
    }
    Ok(())
}
