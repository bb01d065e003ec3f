//! Two regional tenant clusters, and a rival in another region that competes with the main one for a GPU quota.

use super::context::{Context, FIRST_REGION, MAIN_TENANT, POLL_INTERVAL, PROJECT, SLEEPER};
use super::endpoint::{Call, Endpoint, REQUEST_TIMEOUT, collection, items, name};
use super::{final_state, nodes, writes};
use crate::history::{Action, AutonomyHistory, Bill, Claims, History, MANAGEMENT, Outcome, StatusView, Work};
use crate::lab::Access;
use anyhow::{Result, ensure};
use hanse_api::Timestamp;
use hanse_api::fleet::region::RegionReport;
use hanse_api::kinds::{NODE_CLAIMS, REGIONS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::services::cost::{CostReport, MeteredResource, Usage};
use hanse_api::tenants::{Phase, VirtualClusterInstance};
use hanse_base::clock::{Clock as _, SystemClock};
use hanse_e2e::Args as _;
use hanse_testkit::{TIMEOUT, eventually};
use http::Method;
use serde_json::json;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

const RIVAL: &str = "rival";
const RIVAL_REGION: &str = "eu";
const WORKLOAD: &str = "autonomy";
/// The GPUs of the project. A machine has one, and each job asks for all.
const GPU_QUOTA: usize = 3;
/// Time for which a job runs.
const JOB_TIME: Duration = Duration::from_secs(12);
/// Pause after a wake, which takes seconds of CPU time.
const WAKE_INTERVAL: Duration = Duration::from_secs(25);
/// Interval at which the journal and the log are read, and thus the precision of the machines' times.
const JOURNAL_INTERVAL: Duration = Duration::from_millis(10);
/// Seconds by which the meters of two registries may be apart.
const METER_SKEW: u64 = 25;
/// Seconds for which one outage may delay a call to the provider, while the machine is billed.
const BILLED_OUTAGE: u64 = 45;

/// The clients. Each uses the gateway in the region of its tenant cluster.
#[derive(Clone)]
pub(crate) struct Autonomy {
    access: Access,
    context: Arc<Context>,
    regional: Endpoint,
    sleeper: Endpoint,
    rival: Endpoint,
    /// The top-level paths of the regional gateway.
    inside: kube::Client,
    /// The management API in the rival's region.
    outside: Endpoint,
}

impl Autonomy {
    pub(super) fn new(access: &Access, context: &Arc<Context>) -> Result<Self> {
        let endpoint = |target, region: &str, client| Endpoint {
            target,
            region: region.to_owned(),
            client,
            recorder: context.recorder.clone(),
        };
        let tenant = |name, region| anyhow::Ok(endpoint(name, region, access.tenant_client(region, PROJECT, name)?));
        Ok(Self {
            access: access.clone(),
            context: Arc::clone(context),
            regional: tenant(MAIN_TENANT, FIRST_REGION)?,
            sleeper: tenant(SLEEPER, FIRST_REGION)?,
            rival: tenant(RIVAL, RIVAL_REGION)?,
            inside: access.gateway_client(FIRST_REGION, "")?,
            outside: endpoint(MANAGEMENT, RIVAL_REGION, access.client(RIVAL_REGION)?),
        })
    }

    fn now(&self) -> Duration {
        self.context.recorder.now()
    }

    fn with<T>(&self, edit: impl FnOnce(&mut AutonomyHistory) -> T) -> T {
        self.context.recorder.with(|history| edit(&mut history.autonomy))
    }

    /// Records an error as a violation, so that the run still has its report.
    pub(crate) fn expect<T>(&self, result: Result<T>) -> Option<T> {
        let record = |error| self.with(|history| history.problems.push(format!("{error:#}")));
        result.map_err(record).ok()
    }

    /// Creates the store group and the tenant clusters, and waits until each side has a machine.
    pub(super) async fn prepare(&self, watchers: &mut JoinSet<()>) -> Result<()> {
        let values = nodes::prepare(&self.access, &self.outside).await?;

        let region = format!("{}/{FIRST_REGION}", collection(&REGIONS, PROJECT));
        let patch = json!({ "spec": { "autonomySeconds": 86_400 } });
        self.outside
            .fetch(Call::with_body(Method::PATCH, region, patch))
            .await?;

        let regional = format!("-p {PROJECT} --region {FIRST_REGION} --store regional");
        for line in [
            format!("quota set gpu.hanse.dev/l4={GPU_QUOTA} -p {PROJECT}"),
            format!("create {RIVAL} -p {PROJECT} --cluster {RIVAL_REGION} --values {values}"),
            format!("store-group create {FIRST_REGION}-local --region {FIRST_REGION}"),
            format!("create {MAIN_TENANT} {regional} --values {values}"),
            format!("create {SLEEPER} {regional} --simulated-nodes 0"),
            format!("auto-sleep {SLEEPER} -p {PROJECT} --after 10s"),
        ] {
            self.access.hanse(&line.words()).await?;
        }

        eventually("the region to reconcile its tenant clusters", async || {
            let report = self.region_report().await?;
            ensure!(report.tenants.len() == 2, "{report:?}");
            Ok(())
        })
        .await?;

        // A release build keeps no journal, so its machines are not checked.
        let journal = self.access.home().join("journal");
        if journal.try_exists()? {
            let this = self.clone();
            let journal = File::open(journal)?;
            self.with(|history| history.gpu_quota = GPU_QUOTA);
            watchers.spawn(async move {
                let followed = this.follow_machines(journal).await;
                this.expect(followed);
            });
        }

        tokio::try_join!(run_one_pod(&self.regional), run_one_pod(&self.rival))?;
        self.with(|history| history.endpoint = (MAIN_TENANT.to_owned(), FIRST_REGION.to_owned()));
        Ok(())
    }

    pub(super) fn start(&self, clients: &mut JoinSet<()>) {
        clients.spawn(self.clone().run_jobs(self.regional.clone(), Work::RegionalJob));
        clients.spawn(self.clone().run_jobs(self.rival.clone(), Work::RivalJob));
        clients.spawn(self.clone().run_wakes());
        clients.spawn(self.clone().compare_status());
    }

    /// Dates the provider's changes. Their revisions are from two registries, and so cannot order them.
    async fn follow_machines(&self, mut journal: File) -> Result<()> {
        let mut text = String::new();
        loop {
            journal.read_to_string(&mut text)?;
            let mut new = History::default();
            final_state::add_journal(&mut new, &text)?;
            text.drain(..text.rfind('\n').map_or(0, |end| end + 1));
            let changes = new.machine_changes.into_iter().map(|change| (self.now(), change));
            self.with(|history| history.machines.extend(changes));
            tokio::time::sleep(JOURNAL_INTERVAL).await;
        }
    }

    async fn run_jobs(self, tenant: Endpoint, work: Work) {
        while self.run_job(&tenant, work).await.is_some() {}
    }

    /// Asks for the whole quota, runs on what it gets, and waits for the release. Returns `None` if it must stop.
    async fn run_job(&self, tenant: &Endpoint, work: Work) -> Option<()> {
        let start = self.now();
        // The first jobs last into the partition, so that neither side has the whole quota in it.
        let is_first = self.with(|history| history.work.iter().all(|(kind, _)| *kind != work));

        let mut end = Duration::MAX;
        let mut before = 0;
        while self.now() < end || (is_first && !self.is_cut_off().await) {
            let running = request_pods(tenant, GPU_QUOTA).await.unwrap_or(before);
            if running < before && work == Work::RegionalJob {
                let problem = format!("a running pod has lost its machine at {:.1?}", self.now());
                self.with(|history| history.problems.push(problem));
            }
            if running > 0 {
                end = end.min(self.now() + JOB_TIME);
            }
            before = running;

            if !self.context.pause(2 * POLL_INTERVAL).await {
                return None;
            }
        }

        if work == Work::RegionalJob {
            self.create_audited_object().await;
        }
        while release(tenant).await.is_err() {
            if !self.context.pause(2 * POLL_INTERVAL).await {
                return None;
            }
        }

        self.with(|history| history.work.push((work, start..self.now())));
        Some(())
    }

    /// Creates a service account. Unlike a ConfigMap, it always gets an audit event of its own.
    async fn create_audited_object(&self) {
        let name = format!("audited-{}", self.context.unique_number());
        let object = json!({ "metadata": { "name": name } });
        let call = Call::with_body(Method::POST, "/api/v1/namespaces/default/serviceaccounts", object);
        if let Outcome::Ok { .. } = self.regional.record(WORKLOAD, Action::Other, call).await {
            self.with(|history| history.audited.push((self.now(), name)));
        }
    }

    async fn region_report(&self) -> Result<RegionReport> {
        let request = self.inside.request(http::Request::get("/region").body(Vec::new())?);
        Ok(tokio::time::timeout(REQUEST_TIMEOUT, Box::pin(request)).await??)
    }

    async fn instances(&self) -> Result<Vec<VirtualClusterInstance>> {
        let call = Call::get(collection(&VIRTUAL_CLUSTER_INSTANCES, PROJECT));
        Ok(serde_json::from_value(self.outside.fetch(call).await?["items"].take())?)
    }

    async fn is_cut_off(&self) -> bool {
        let report = self.region_report().await;
        report.is_ok_and(|report| report.cut_off_since.is_some())
    }

    async fn is_asleep(&self) -> bool {
        let tenants = self.region_report().await.map(|report| report.tenants);
        tenants.is_ok_and(|tenants| tenants.iter().any(|tenant| tenant.phase == Phase::Sleeping))
    }

    async fn wake(&self) -> bool {
        let (_, outcome) = writes::create(&self.context, &self.sleeper, WORKLOAD).await;
        matches!(outcome, Outcome::Ok { .. })
    }

    async fn run_wakes(self) {
        let mut start = None;
        let mut pause = POLL_INTERVAL;
        while self.context.pause(pause).await {
            pause = POLL_INTERVAL;
            let Some(since) = start else {
                start = self.is_asleep().await.then(|| self.now());
                continue;
            };
            if self.wake().await {
                self.with(|history| history.work.push((Work::Wake, since..self.now())));
                start = None;
                pause = WAKE_INTERVAL;
            }
        }
    }

    async fn compare_status(self) {
        while self.context.pause(POLL_INTERVAL).await {
            let (Ok(outside), Ok(inside)) = (self.instances().await, self.region_report().await) else {
                continue;
            };
            let agrees = inside.tenants.iter().all(|tenant| {
                let copy = outside.iter().find(|copy| copy.metadata.name == tenant.name);
                copy.is_some_and(|copy| copy.status.phase == tenant.phase)
            });
            let is_marked = outside.iter().any(|copy| copy.status.store.cut_off_since.is_some());
            let view = match (is_marked, inside.cut_off_since.is_some()) {
                (true, true) => StatusView::CutOff,
                (false, false) if agrees => StatusView::Current,
                _ => continue,
            };
            self.with(|history| history.views.push((self.now(), view)));
        }
    }

    /// Deletes all pods, and waits until the management API has no claim.
    async fn release_all(&self) -> Result<()> {
        eventually("the release of all machines", async || {
            tokio::try_join!(release(&self.regional), release(&self.rival))?;
            let claims = self.outside.fetch(Call::get(collection(&NODE_CLAIMS, PROJECT))).await?;
            ensure!(items(&claims).is_empty(), "{claims}");
            Ok(())
        })
        .await
    }

    /// Returns the time of one wake, and that from a pod to the provider's call. The clients must have stopped.
    pub(crate) async fn measure(&self) -> Result<[Duration; 2]> {
        self.release_all().await?;
        eventually("the sleep", || self.is_asleep()).await?;

        let path = self
            .access
            .home()
            .join(format!("regions/{FIRST_REGION}/log/server.log"));
        let mut log = File::open(path)?;
        log.seek(SeekFrom::End(0))?;

        let requested = self.now();
        let (called, ()) = tokio::try_join!(self.next_provider_call(log), run_one_pod(&self.regional))?;

        let start = self.now();
        eventually("the wake", || self.wake()).await?;
        Ok([self.now() - start, called.saturating_sub(requested)])
    }

    /// Returns the time at which a server's `log` next shows a request for a machine.
    async fn next_provider_call(&self, mut log: File) -> Result<Duration> {
        let mut text = Vec::new();
        let deadline = self.now() + TIMEOUT;
        let is_call = |line: &str| line.contains("calling a node provider") && line.contains("\"create\"");
        while !String::from_utf8_lossy(&text).lines().any(is_call) {
            ensure!(self.now() < deadline, "the server has logged no call to the provider");
            tokio::time::sleep(JOURNAL_INTERVAL).await;
            log.read_to_end(&mut text)?;
        }
        Ok(self.now())
    }

    /// Releases all machines, and records what was billed. The clients must have stopped.
    pub(crate) async fn finish(&self) -> Result<()> {
        self.release_all().await?;
        let released = SystemClock::new().wall();
        let none = Claims {
            revision: i64::MAX,
            ..Claims::default()
        };
        self.context.recorder.with(|history| history.final_claims = Some(none));

        let report = eventually("the cost report", || self.cost_report(released)).await?;
        let (machines, seconds) = self.with(|history| machine_seconds(history));
        let gpus = Bill {
            item: "GPUs".to_owned(),
            seconds: quantity(&report.total, MeteredResource::Gpu),
            // Each end of a machine's time is rounded to a second.
            expected: seconds.saturating_sub(machines / 2)..=seconds + 2 * machines + BILLED_OUTAGE * GPU_QUOTA as u64,
        };
        self.with(|history| history.gpu_bill = (machines > 0).then_some(gpus));

        let mut bills = Vec::new();
        for tenant in self.instances().await? {
            let created = tenant.metadata.creation_timestamp.unwrap_or_default();
            let age = report.metered_until.since(created).as_secs();
            let rows = report
                .rows
                .iter()
                .filter(|row| row.account.tenant_uid == tenant.metadata.uid);
            let seconds = rows.map(|row| quantity(&row.usage, MeteredResource::ControlPlane) + row.usage.sleep_seconds);
            bills.push(Bill {
                item: format!("{}, awake or asleep", tenant.metadata.name),
                seconds: seconds.sum(),
                expected: age.saturating_sub(METER_SKEW)..=age + METER_SKEW,
            });
        }
        self.with(|history| history.bills = bills);
        Ok(())
    }

    async fn cost_report(&self, until: Timestamp) -> Result<CostReport> {
        let text = self
            .access
            .hanse(&["cost", "--since=4h", "--project", PROJECT, "-o=json"])
            .await?;
        let report: CostReport = serde_json::from_str(&text)?;
        ensure!(report.metered_until > until && report.warnings.is_empty(), "{report:?}");
        Ok(report)
    }
}

/// Returns the amount of `resource` in `usage`.
pub fn quantity(usage: &Usage, resource: MeteredResource) -> u64 {
    let items = usage.items.iter().filter(|item| item.resource == resource);
    items.map(|item| item.quantity).sum()
}

/// Returns the number of released machines, and the seconds for which the provider had them.
fn machine_seconds(history: &AutonomyHistory) -> (u64, u64) {
    let mut running = BTreeMap::new();
    let mut count = 0;
    let mut total = Duration::ZERO;
    for (at, change) in &history.machines {
        if !change.released {
            running.insert(&change.claim, *at);
        } else if let Some(created) = running.remove(&change.claim) {
            count += 1;
            total += at.saturating_sub(created);
        }
    }
    (count, total.as_secs())
}

/// Creates those of `count` pods that are missing, and returns the number that run.
async fn request_pods(tenant: &Endpoint, count: usize) -> Result<usize> {
    let pods = tenant.fetch(Call::get(nodes::PODS)).await?;
    for index in 0..count {
        let wanted = format!("job-{index}");
        if items(&pods).iter().all(|pod| name(pod) != wanted) {
            tenant.record(WORKLOAD, Action::Other, nodes::create_pod(&wanted)).await;
        }
    }
    Ok(items(&pods)
        .iter()
        .filter(|pod| pod["status"]["phase"] == "Running")
        .count())
}

async fn run_one_pod(tenant: &Endpoint) -> Result<()> {
    eventually("a node", async || {
        ensure!(
            request_pods(tenant, 1).await? > 0,
            "the pod of {} does not run",
            tenant.target
        );
        Ok(())
    })
    .await
}

/// Deletes the pods, and fails while there are nodes.
async fn release(tenant: &Endpoint) -> Result<()> {
    tenant
        .fetch(Call::delete(format!("{}?gracePeriodSeconds=0", nodes::PODS)))
        .await?;
    let nodes = tenant.fetch(Call::get("/api/v1/nodes")).await?;
    ensure!(items(&nodes).is_empty(), "{} still has nodes", tenant.target);
    Ok(())
}
