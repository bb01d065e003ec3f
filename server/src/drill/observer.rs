//! Starts drills, measures them and ends them.
//!
//! Every server outside the region tries to start a pending drill, and the one whose commit succeeds is its observer.
//! The observer rewrites the status twice per second. That write is both the probe of the management API and the
//! heartbeat by which the other servers tell that the observer is alive.

use super::Drills;
use super::probes::{self, PROBE_INTERVAL, PROBE_TIMEOUT};
use super::rules::{self, Probe};
use crate::changes::Changes;
use crate::relay::agent_sync::list_local;
use crate::status::servers;
use hanse_api::event::Notice;
use hanse_api::fleet::drill::{MANAGEMENT_TARGET, MAX_RETAINED};
use hanse_api::fleet::quorum::check_region_loss;
use hanse_api::fleet::{Drill, DrillPhase, DrillStatus, Region, Server};
use hanse_api::kinds::DRILLS;
use hanse_base::BoxError;
use hanse_base::clock::timeout;
use hanse_consensus::GroupId;
use hanse_controller::Recorder;
use hanse_state::objects::{ObjectKey, Op};
use hanse_tunnel::AgentHub as _;
use std::time::Duration;
use tokio::sync::watch;

/// Time for which a server with a leader must see an unfinished drill unchanged before it marks the drill as failed.
const ABANDONED_AFTER: Duration = Duration::from_secs(15);
/// Age at which a pending drill is no longer started, because the administrator no longer expects it.
const MAX_PENDING_AGE: Duration = Duration::from_secs(120);
/// Timeout for the writes that start or abandon a drill.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of consecutive failed writes after which the observer leaves the drill to be marked as abandoned.
const MAX_FAILED_WRITES: u32 = 120;
/// Maximum lag in entries at which a server has rejoined.
const MAX_REJOINED_LAG: u64 = 1000;

/// The last seen revision of a drill, and the monotonic time at which this server first saw it.
#[derive(Default)]
struct LastChange {
    revision: i64,
    seen_at: Duration,
}

/// Runs until the future is dropped. `report` receives the final phase of each drill that this server ends.
pub(super) async fn run(drills: &Drills, report: impl Fn(DrillPhase)) {
    let mut last_change = LastChange::default();
    let mut changes = Changes::new(&drills.objects, &drills.clock, &[DRILLS]);
    loop {
        drills.wait(&mut changes).await;
        if !drills.objects.store().has_leader() {
            last_change = LastChange::default();
            continue;
        }

        match step(drills, &mut last_change).await {
            Ok(Some(phase)) => report(phase),
            Ok(None) => {}
            Err(error) => tracing::info!(%error, "cannot advance a drill; will retry"),
        }
    }
}

/// Does what the newest drill needs, and returns its final phase if this server has ended it.
async fn step(drills: &Drills, last_change: &mut LastChange) -> Result<Option<DrillPhase>, BoxError> {
    let Some(stored) = drills.unfinished().await? else {
        return prune(drills).await.map(|()| None);
    };
    let drill = stored.object;
    let revision = stored.revision;

    let now = drills.clock.mono();
    if last_change.revision != revision {
        *last_change = LastChange { revision, seen_at: now };
    }

    let is_pending = drill.status.phase == DrillPhase::Pending;
    if is_pending && drills.region != drill.spec.region && drills.cache.is_live() {
        return start(drills, drill, revision).await;
    }

    if now.saturating_sub(last_change.seen_at) < ABANDONED_AFTER {
        return Ok(None);
    }

    let message = if is_pending {
        "no server of another region started the drill: check the servers with `hanse status`".to_owned()
    } else {
        let observer = &drill.status.observer;
        format!(
            "observer {observer} stopped reporting, so the drill was ended: check that server and run another drill"
        )
    };
    fail(drills, &drill, revision, message).await
}

async fn fail(drills: &Drills, drill: &Drill, revision: i64, message: String) -> Result<Option<DrillPhase>, BoxError> {
    let status = DrillStatus {
        phase: DrillPhase::Failed,
        message,
        finished_at: Some(drills.clock.wall()),
        ..drill.status.clone()
    };
    let writing = write_status(drills, drill, Some(revision), &status);
    let is_written = timeout(drills.clock.as_ref(), WRITE_TIMEOUT, writing).await??;
    Ok(is_written.then_some(DrillPhase::Failed))
}

/// Deletes the oldest drill if there are too many. Only the leader does this, and only while all drills are finished.
async fn prune(drills: &Drills) -> Result<(), BoxError> {
    if !drills
        .node
        .leadership(GroupId::MANAGEMENT)
        .is_some_and(|leadership| leadership.borrow().is_local)
    {
        return Ok(());
    }
    let all = list_local(&drills.objects, &DRILLS).await?.items;
    if let Some(oldest) = all
        .iter()
        .min_by_key(|stored| stored.created)
        .filter(|_| all.len() > MAX_RETAINED)
    {
        let key = ObjectKey::new(&DRILLS, "", &oldest.name);
        let expected = oldest.revision;
        let deleting = drills.objects.commit(vec![Op::Delete { key, expected }]);
        timeout(drills.clock.as_ref(), WRITE_TIMEOUT, deleting).await??;
    }
    Ok(())
}

/// What a region had when its drill started, and must have again for the drill to succeed.
struct Baseline {
    /// Servers that were online.
    servers: Vec<String>,
    /// Connected clusters whose agents had a session with the observer.
    clusters: Vec<String>,
}

impl Baseline {
    fn new(drills: &Drills, region: &str, servers: Vec<Server>) -> Self {
        let online = servers
            .into_iter()
            .filter(|server| server.spec.region == region && server.status.online);
        let mut clusters: Vec<String> = drills.hub.reachable().into_iter().collect();
        drills
            .cache
            .read(|cache| clusters.retain(|cluster| cache.scope_of_cluster(cluster).region() == Some(region)));
        let servers = online.map(|server| server.metadata.name).collect();
        Self { servers, clusters }
    }

    /// Returns the servers and agents that have not rejoined.
    async fn missing(&self, drills: &Drills) -> Vec<String> {
        let has_rejoined = |server: &Server| {
            let mut groups = server.status.groups.iter();
            server.status.online
                && groups.all(|group| !group.leader.is_empty() && group.lag.is_some_and(|lag| lag <= MAX_REJOINED_LAG))
        };

        let live = servers(&drills.node, &drills.objects).await;
        let connected = drills.hub.reachable();

        let mut missing = Vec::new();
        for server in &live {
            if self.servers.contains(&server.metadata.name) && !has_rejoined(server) {
                missing.push(format!("server {}", server.metadata.name));
            }
        }
        for cluster in self.clusters.iter().filter(|cluster| !connected.contains(*cluster)) {
            missing.push(format!("the agent of cluster {cluster}"));
        }
        missing
    }
}

/// Starts a pending drill and observes it to its end, unless another server is faster.
async fn start(drills: &Drills, mut drill: Drill, revision: i64) -> Result<Option<DrillPhase>, BoxError> {
    let now = drills.clock.wall();
    let created = drill.metadata.creation_timestamp;
    if created.is_some_and(|created| now.since(created) > MAX_PENDING_AGE) {
        let message = "the drill could not start in time: check the servers and their clocks, and run another drill";
        return fail(drills, &drill, revision, message.to_owned()).await;
    }

    // A server may have failed, or a region may have been drained, since admission.
    let is_drained = |region: &Region| region.spec.drain;
    let drained = drills.objects.api().local().select(is_drained).await?;
    let drained: Vec<String> = drained.into_iter().map(|region| region.key.name).collect();
    let live = servers(&drills.node, &drills.objects).await;
    if let Err(reason) = check_region_loss(&drill.spec.region, &live, &drained) {
        return fail(drills, &drill, revision, format!("the drill was not started: {reason}")).await;
    }

    let baseline = Baseline::new(drills, &drill.spec.region, live);
    let wall = drills.clock.wall();
    let mono = drills.clock.mono();
    let started_at = rules::start_time(wall);
    let end = mono + started_at.since(wall) + Duration::from_secs(drill.spec.duration_seconds.into());
    let (phase, message) = rules::progress(&drill.spec.region, &[], None, &[]);
    drill.status = DrillStatus {
        phase,
        message,
        observer: drills.server.clone(),
        started_at: Some(started_at),
        ..DrillStatus::default()
    };

    let writing = write_status(drills, &drill, Some(revision), &drill.status);
    if !timeout(drills.clock.as_ref(), WRITE_TIMEOUT, writing).await?? {
        return Ok(None);
    }

    let tenants = probes::select_tenants(drills, &baseline.clusters);
    let mut results = vec![Probe::new(MANAGEMENT_TARGET.to_owned())];
    results.extend(tenants.iter().map(|tenant| Probe::new(tenant.target())));
    let results = watch::Sender::new(results);

    let mut probing = Vec::new();
    for (index, tenant) in (1..).zip(&tenants) {
        probing.push(probes::probe_tenant(drills, tenant, &results, index));
    }
    let probing = async {
        futures::future::join_all(probing).await;
        std::future::pending().await
    };

    tokio::select! {
        ended = observe(drills, &drill, &baseline, end, &results) => ended,
        never = probing => never,
    }
}

/// Writes the status until the drill ends. `end` is the monotonic end of the isolation, and the first of `results` is
/// the probe of the management API.
async fn observe(
    drills: &Drills,
    drill: &Drill,
    baseline: &Baseline,
    end: Duration,
    results: &watch::Sender<Vec<Probe>>,
) -> Result<Option<DrillPhase>, BoxError> {
    let mut failed_writes = 0;
    while failed_writes < MAX_FAILED_WRITES {
        drills.clock.sleep(PROBE_INTERVAL).await;
        let restoring_for = drills.clock.mono().checked_sub(end);
        let missing = match restoring_for {
            Some(_) => baseline.missing(drills).await,
            None => Vec::new(),
        };

        let current = results.borrow().clone();
        let (phase, message) = rules::progress(&drill.spec.region, &current, restoring_for, &missing);
        let status = DrillStatus {
            phase,
            message,
            finished_at: phase.is_finished().then(|| drills.clock.wall()),
            probes: current.iter().map(Probe::result).collect(),
            ..drill.status.clone()
        };

        let start = drills.clock.mono();
        let written = timeout(
            drills.clock.as_ref(),
            PROBE_TIMEOUT,
            write_status(drills, drill, None, &status),
        )
        .await;
        match written.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(false) => return Ok(None),
            Ok(true) if phase.is_finished() => return Ok(Some(phase)),
            Ok(true) => failed_writes = 0,
            Err(error) => {
                tracing::debug!(drill = drill.metadata.name, %error, "cannot write the status of a drill");
                failed_writes += 1;
            }
        }

        probes::update(results, 0, |probe| {
            probe.record(start, drills.clock.mono(), failed_writes == 0)
        });
    }
    Err(format!("cannot write the status of drill {}", drill.metadata.name).into())
}

/// Writes the status of `drill`, with an event if its phase changes. Returns false, and writes nothing, if the drill
/// has finished or no longer has the revision `expected`.
async fn write_status(
    drills: &Drills,
    drill: &Drill,
    expected: Option<i64>,
    status: &DrillStatus,
) -> Result<bool, BoxError> {
    let stored = drills.objects.api::<Drill>().get_opt(drill.name()).await?;
    let Some(mut stored) = stored.filter(|stored| expected.is_none_or(|expected| expected == stored.revision)) else {
        return Ok(false);
    };

    let before = stored.object.clone();
    if before.metadata.uid != drill.metadata.uid || before.status.phase.is_finished() {
        return Ok(false);
    }

    stored.status = status.clone();
    let mut ops = vec![stored.update()?];
    if let Some(event) = event(status)
        && before.status.phase != status.phase
    {
        let recorder = Recorder::new(&drills.objects, &drills.clock, &drills.rng);
        ops.extend(recorder.record(DRILLS, &before.metadata, &[event]).await?);
    }

    drills.objects.commit(ops).await?;
    Ok(true)
}

/// Returns the event for a drill that enters the phase of `status`.
fn event(status: &DrillStatus) -> Option<Notice> {
    let reason = match status.phase {
        DrillPhase::Pending => return None,
        DrillPhase::Running => "DrillStarted",
        DrillPhase::Restoring => "DrillRestoring",
        DrillPhase::Succeeded => "DrillSucceeded",
        DrillPhase::Failed => "DrillFailed",
    };
    Some(Notice::new(status.phase == DrillPhase::Failed, reason, &status.message))
}
