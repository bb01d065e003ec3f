//! Benchmarks real tenant clusters against the distance between regions, beside kube-apiserver on an etcd that has one
//! member in each region. `docs/bench/distance.md` describes the method.

mod groups;
mod restore;
mod targets;

use crate::distance::{LEADER, Setup, TENANTS, create_project, parse_duration};
use crate::measure::curves::Curves;
use crate::measure::requests::{API, get, poll, post, wait_for_status};
use crate::measure::stats::median_time;
use crate::measure::{ClientOperation, Targets, Window, closed_loop};
use anyhow::{Context as _, Result};
use hanse_chaos_tests::lab::{Access, Lab, REGIONS};
use hanse_e2e::api_server::ApiServer;
use hanse_e2e::store_cluster::{StoreCluster, StoreKind, StorePrograms};
use hanse_state::pb::MoveLeaderRequest;
use hanse_state::pb::maintenance_client::MaintenanceClient;
use hanse_testkit::{hanse_binary, tool};
use kube::Client;
use serde_json::json;
use std::num::{NonZeroU32, NonZeroUsize};
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

const PROJECT: &str = "wan";
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
/// The object that is read. A GET without a resourceVersion is one linearizable read of the store.
const OBJECT: &str = "/api/v1/namespaces/default";
/// Readiness of a kube-apiserver that has run before. An agent does not wait for its check of the roles either.
const READY_AGAIN: &str = "/readyz?exclude=poststarthook/rbac/bootstrap-roles";
/// Time that the controllers of a new tenant cluster get to start before requests are timed.
const SETTLE_TIME: Duration = Duration::from_secs(5);
/// Time after which the client repeats a write during a failover, in addition to four round trips.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
const CREATE: &str = "Create, or first start (s)";
const WAKE: &str = "Wake, or later start (s)";
/// Names of the two systems in the results.
const HANSE: &str = "Hanse";
const BASELINE: &str = "kube-apiserver";

/// Options of the benchmark.
#[derive(Clone, clap::Args)]
pub struct Options {
    /// Round-trip times between regions
    #[arg(long, default_value = "0,50ms,100ms,200ms,300ms", value_delimiter = ',', value_parser = parse_duration)]
    rtt: Vec<Duration>,
    /// Regions that get a tenant cluster. The first is lost at the end. The management leader is in eu
    #[arg(long, default_values = REGIONS, value_delimiter = ',', value_parser = REGIONS)]
    regions: Vec<String>,
    /// Numbers of concurrent readers
    #[arg(long, default_value = "1,8,64", value_delimiter = ',')]
    clients: Vec<NonZeroUsize>,
    /// Measured seconds per workload
    #[arg(long, default_value = "5")]
    seconds: NonZeroU32,
    /// Number of timed wakes of each tenant cluster
    #[arg(long, default_value = "3")]
    wakes: NonZeroUsize,
    /// Do not measure kube-apiserver on etcd
    #[arg(long)]
    no_baseline: bool,
    /// Measure store groups instead: writes by class, the pause of a move, and the cost of an idle group
    #[arg(long, conflicts_with_all = ["clients", "wakes"])]
    groups: bool,
    /// Measure the history and a restore instead: uploads while idle, the lag of the archive, and the stop
    #[arg(long, conflicts_with_all = ["clients", "wakes", "groups"])]
    restore: bool,
    /// Size of the tenant cluster that --groups moves or --restore restores, in MB
    #[arg(long, default_value_t = 100)]
    megabytes: usize,
    #[command(flatten)]
    setup: Setup,
}

/// The results of one system in one region, each with its title.
type Figures = Vec<(String, f64)>;

/// Runs the benchmark and writes its results.
///
/// # Errors
///
/// Returns an error if a system does not start or a workload fails. The results so far are kept.
pub fn run(options: &Options) -> Result<Targets> {
    let mut curves = Curves::new("ms round trip");
    let (name, details) = if options.groups {
        ("wan --groups", format!("; moves of {} MB", options.megabytes))
    } else if options.restore {
        ("wan --restore", format!("; restores of {} MB", options.megabytes))
    } else {
        (
            "wan",
            format!(" and of {} wakes; one creation and one failover", options.wakes),
        )
    };
    let size = format!("Medians of {} s of requests{details}", options.seconds);

    for rtt in &options.rtt {
        let millis = usize::try_from(rtt.as_millis())?;
        let mut add = |system: &str, region: &str, figures: Figures| {
            for (title, value) in figures {
                curves.add(&title, &format!("{system} in {region}"), millis, value);
            }
        };
        let outcome = options.setup.run(*rtt, async |lab| {
            let access = lab.access();
            create_project(&access.client(LEADER)?, PROJECT.to_owned()).await?;
            if options.groups {
                return Box::pin(groups::measure(&access, options, &mut add)).await;
            }
            if options.restore {
                return Box::pin(restore::measure(&access, options, &mut add)).await;
            }

            if !options.no_baseline {
                for region in &options.regions {
                    add(BASELINE, region, baseline(&access, region, options).await?);
                }
            }
            for region in &options.regions {
                add(HANSE, region, tenant(&access, region, options).await?);
            }

            let lost = options.regions.first().context("--regions is empty")?;
            add(HANSE, lost, fail_over(lab, lost, *rtt, &options.setup).await?);
            Ok(())
        });
        options.setup.write(name, &size, &curves, outcome)?;
    }
    Ok(targets::check(options, &curves))
}

/// Creates and measures a tenant cluster in `region`, which is also its name.
async fn tenant(access: &Access, region: &str, options: &Options) -> Result<Figures> {
    let management = access.client(region)?;
    let client = access.tenant_client(region, PROJECT, region)?;
    let metadata = json!({ "name": region, "labels": { region: "true" } });
    let object = json!({ "metadata": metadata, "spec": { "region": region, "template": {} } });

    let started = Instant::now();
    post(&management, &format!("{API}/namespaces/p-{PROJECT}/{TENANTS}"), object).await?;
    wait_for_status(&management, TENANTS, region, 1, |status| status["phase"] == "Ready").await?;
    poll(async || get(&client, OBJECT).await).await?;
    let mut figures = vec![(CREATE.to_owned(), started.elapsed().as_secs_f64())];

    sleep(SETTLE_TIME).await;
    figures.extend(time_requests(&client, options).await?);

    let mut times = Vec::new();
    for _ in 0..options.wakes.get() {
        access.hanse(&["sleep", region, "--project", PROJECT]).await?;
        let started = Instant::now();
        poll(async || get(&client, OBJECT).await).await?;
        times.push(started.elapsed());
    }
    figures.push((WAKE.to_owned(), median_time(times)?.as_secs_f64()));
    sleep(SETTLE_TIME).await;
    Ok(figures)
}

/// Times the loss of `region` until its tenant cluster accepts a write through another one.
async fn fail_over(lab: &mut Lab, region: &str, rtt: Duration, setup: &Setup) -> Result<Figures> {
    let other = if region == LEADER { REGIONS[1] } else { LEADER };
    let mut client = lab.access().tenant_client(other, PROJECT, region)?;
    let lost_at = setup.lose_region(lab, region).await?;
    poll(async || timeout(ATTEMPT_TIMEOUT + 4 * rtt, Operation::Write.execute(&mut client)).await?).await?;
    Ok(vec![(setup.failover_title(), lost_at.elapsed().as_secs_f64())])
}

fn programs() -> StorePrograms {
    StorePrograms {
        etcd: tool("etcd"),
        hanse: hanse_binary(),
        // The servers of the lab also have their data on tmpfs.
        data: "/dev/shm".into(),
    }
}

/// Starts a new etcd, and measures a kube-apiserver in `region` that uses the member there.
async fn baseline(access: &Access, region: &str, options: &Options) -> Result<Figures> {
    let hosts: Result<Vec<_>> = REGIONS.iter().map(|region| access.ip(region)).collect();
    let mut etcd = StoreCluster::on_hosts(StoreKind::Etcd, &programs(), &hosts?, None).await?;
    for (n, region) in REGIONS.into_iter().enumerate() {
        etcd = access
            .run_in(region, async move || etcd.launch(n).map(|()| etcd))
            .await?;
    }

    let member = REGIONS.iter().position(|name| *name == region);
    let member = member.context("unknown region")?;
    let options = options.clone();
    let measure = async move || {
        etcd.wait_ready().await?;
        let target_id = etcd.id(0).await?;
        let leader = etcd.leader().await?;
        let mut leader = MaintenanceClient::new(etcd.channel(leader)?);
        leader.move_leader(MoveLeaderRequest { target_id }).await?;

        let (server, time) = start_api_server(&etcd, member, "/readyz").await?;
        let mut figures = time_requests(&server.client, &options).await?;
        figures.push((CREATE.to_owned(), time.as_secs_f64()));
        drop(server);

        let mut times = Vec::new();
        for _ in 0..options.wakes.get() {
            let (_, time) = start_api_server(&etcd, member, READY_AGAIN).await?;
            times.push(time);
        }
        figures.push((WAKE.to_owned(), median_time(times)?.as_secs_f64()));
        Ok(figures)
    };
    access.run_in(region, measure).await
}

/// Starts kube-apiserver, and returns it with the time until `probe` and a read have succeeded.
async fn start_api_server(etcd: &StoreCluster, member: usize, probe: &str) -> Result<(ApiServer, Duration)> {
    let started = Instant::now();
    let mut server = ApiServer::start_on(
        &tool("kube-apiserver"),
        etcd.urls()[member],
        etcd.dir(),
        // With RBAC, the first start creates the default roles, as in a tenant cluster.
        &["--advertise-address=127.0.0.1", "--authorization-mode=RBAC"].map(Into::into),
    )?;
    for path in [probe, OBJECT] {
        poll(async || match server.ensure_running() {
            Ok(()) => get(&server.client, path).await.map(|_| Ok(())),
            exited => Ok(exited),
        })
        .await??;
    }
    Ok((server, started.elapsed()))
}

#[derive(Clone, Copy, Debug)]
enum Operation {
    Read,
    Write,
}

impl Operation {
    /// Returns the title of the results with this number of `clients`.
    fn title(self, clients: usize, unit: &str) -> String {
        format!("{self:?}, {clients:3} at a time ({unit})")
    }
}

impl ClientOperation<Client> for Operation {
    type Error = anyhow::Error;

    async fn execute(&self, client: &mut Client) -> Result<()> {
        let object = || json!({ "metadata": { "generateName": "bench-" } });
        match self {
            Self::Read => get(client, OBJECT).await.map(drop),
            Self::Write => post(client, CONFIG_MAPS, object()).await.map(drop),
        }
    }
}

async fn time_requests(client: &Client, options: &Options) -> Result<Figures> {
    let window = Window::from_seconds(options.seconds.get().into());
    let mut workloads = Vec::new();
    if !options.groups {
        workloads.extend(options.clients.iter().map(|clients| (Operation::Read, clients.get())));
    }
    workloads.push((Operation::Write, 1));

    let mut figures = Figures::new();
    for (operation, clients) in workloads {
        let stats = closed_loop(&[], vec![client.clone(); clients], window, operation).await?;
        figures.push((operation.title(clients, "ms"), stats.p50));
        if stats.errors > 0 {
            figures.push((operation.title(clients, "errors"), stats.errors as f64));
        }
    }
    Ok(figures)
}
