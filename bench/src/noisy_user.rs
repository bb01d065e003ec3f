//! Benchmarks isolation between callers. It measures a filtered list for a user who can see ten of many tenants, and
//! that user's latency while another caller floods the server.
//!
//! ```text
//! cargo xtask bench noisy-user [--projects N] [--flood N] [--seconds S]
//! ```

use crate::api::client::{ApiRequest, Connection, Target};
use crate::measure::priority::SchedPriority;
use crate::measure::targets::{MAX_NOISY_SLOWDOWN, Targets};
use crate::measure::{ClientOperation, RunStats, Window, closed_loop};
use anyhow::{Context as _, Result, ensure};
use futures::stream::{StreamExt as _, TryStreamExt as _, iter};
use hanse_e2e::hanse_servers::{HanseServers, TOKEN};
use http::Method;
use serde_json::{Value, json};
use std::path::PathBuf;
use tokio::runtime::Builder;
use tokio::sync::oneshot;

const API: &str = "/apis/management.loft.sh/v1";
const KEYS: &str = "/apis/storage.loft.sh/v1/accesskeys";
/// Number of tenants per project. The quiet user is a member of one project.
const TENANTS_PER_PROJECT: usize = 10;
/// Number of concurrent requests while preloading.
const PRELOAD_CONCURRENCY: usize = 32;
/// Number of threads for the flood.
const FLOOD_THREADS: usize = 2;
/// Number of connections for the flood.
const FLOOD_CONNECTIONS: usize = 16;

/// Options of the benchmark.
#[derive(clap::Args)]
pub struct Options {
    /// Number of projects, each with ten tenants
    #[arg(long, default_value_t = 100)]
    projects: usize,
    /// Number of clients in the flood
    #[arg(long, default_value_t = 128)]
    flood: usize,
    /// Measured seconds per case
    #[arg(long, default_value_t = 3.0)]
    seconds: f64,
    /// Directory for temporary data
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    data: PathBuf,
}

/// Operation that repeats one GET request.
struct RepeatedGet {
    path: String,
    /// A substring and the number of times that each response must contain it.
    expected: Option<(&'static str, usize)>,
}

impl ClientOperation<Connection> for RepeatedGet {
    type Error = String;

    async fn execute(&self, client: &mut Connection) -> Result<(), String> {
        let body = client.send(ApiRequest::get(self.path.clone())).await;
        let body = body.map_err(|error| format!("{error:#}"))?;
        let Some((needle, count)) = self.expected else {
            return Ok(());
        };
        match String::from_utf8_lossy(&body).matches(needle).count() {
            found if found == count => Ok(()),
            found => Err(format!("found {needle} {found} times instead of {count}")),
        }
    }
}

fn post(path: String, body: &Value) -> ApiRequest {
    ApiRequest {
        method: Method::POST,
        path,
        content_type: "application/json",
        body: body.to_string(),
    }
}

/// Creates the projects and tenants. Returns the access key of `ann`, who can see the tenants of one project.
async fn preload(admin: &mut Connection, projects: usize) -> Result<String> {
    let ann = json!({ "metadata": { "name": "ann" }, "spec": { "username": "ann" } });
    admin
        .send(post(format!("{API}/users"), &ann))
        .await
        .context("create the user")?;

    let key = json!({ "metadata": { "name": "ann" }, "spec": { "user": "ann" } });
    let key = admin
        .send(post(KEYS.into(), &key))
        .await
        .context("create the access key")?;
    let key: Value = serde_json::from_slice(&key)?;

    let creates = (0..projects).map(|project| {
        let mut admin = admin.clone();
        async move {
            let user = if project == 0 {
                "ann".to_owned()
            } else {
                format!("user-{project}")
            };
            let member = json!({ "kind": "User", "name": user, "clusterRole": "loft-management-project-user" });
            let spec = json!({ "members": [member], "allowedClusters": [{ "name": "*" }] });
            let name = format!("team-{project}");
            let body = json!({ "metadata": { "name": name }, "spec": spec });
            admin.send(post(format!("{API}/projects"), &body)).await?;

            for tenant in 0..TENANTS_PER_PROJECT {
                let body =
                    json!({ "metadata": { "name": format!("t-{tenant}") }, "spec": { "owner": { "user": user } } });
                let path = format!("{API}/namespaces/p-{name}/virtualclusterinstances");
                admin.send(post(path, &body)).await?;
            }
            anyhow::Ok(())
        }
    });

    let creates = iter(creates).buffer_unordered(PRELOAD_CONCURRENCY);
    creates
        .try_for_each(|()| async { Ok(()) })
        .await
        .context("preload the data")?;

    key["spec"]["key"]
        .as_str()
        .map(str::to_owned)
        .context("the response contains no access key")
}

/// Runs `work` on dedicated threads with the given priority, to approximate a separate machine.
///
/// The quiet caller gets real-time priority, so that its latency includes no wait for a CPU. The flood gets the
/// remaining CPU time.
async fn run_with_priority<T: Send + 'static>(
    threads: usize,
    priority: SchedPriority,
    work: impl Future<Output = Result<T>> + Send + 'static,
) -> Result<T> {
    let (sender, done) = oneshot::channel();
    let on_start = move || {
        if !priority.apply() {
            eprintln!(
                "`chrt` is missing or not permitted, so callers and the server compete for CPUs and latencies are \
                 overstated"
            );
        }
    };

    std::thread::spawn(move || {
        let outcome = Builder::new_multi_thread()
            .worker_threads(threads)
            .on_thread_start(on_start)
            .enable_all()
            .build()
            .context("build the runtime")
            .and_then(|runtime| {
                let done = runtime.spawn(work);
                runtime.block_on(done).context("the load failed")?
            });
        // The receiver is gone if the program is exiting.
        sender.send(outcome).ok();
    });

    done.await.context("the load thread exited without a result")?
}

fn show(title: &str, stats: &RunStats) {
    let RunStats {
        per_second, p50, p99, ..
    } = stats;
    println!("{title:<44} {per_second:>9.0}/s  p50 {p50:>8.2} ms  p99 {p99:>8.2} ms");
}

/// A server, with targets for its administrator and for a user who can see a few tenants.
struct Fixture {
    _servers: HanseServers,
    admin: Target,
    ann: Target,
}

async fn start_fixture(options: &Options, projects: usize) -> Result<Fixture> {
    let mut servers = HanseServers::start(&hanse_testkit::hanse_binary(), &options.data, 1)?;
    let admin = Target {
        address: servers.addresses()[0],
        ca_pem: servers.ca_pem.clone(),
        token: TOKEN.to_owned(),
        prefix: "/kubernetes/management",
    };

    servers
        .wait_ready(async |_| {
            let mut connection = Connection::open(&admin).await?;
            connection.send(ApiRequest::get(format!("{API}/projects"))).await?;
            Ok(())
        })
        .await?;

    let token = preload(&mut Connection::open(&admin).await?, projects).await?;
    let ann = Target { token, ..admin.clone() };
    Ok(Fixture {
        _servers: servers,
        admin,
        ann,
    })
}

/// Measures one client that repeats a request.
async fn measure_client(
    caller: &Target,
    window: Window,
    path: &str,
    expected: Option<(&'static str, usize)>,
) -> Result<RunStats> {
    let caller = caller.clone();
    let path = path.to_owned();
    run_with_priority(1, SchedPriority::RealTime, async move {
        let clients = vec![Connection::open(&caller).await?];
        let stats = closed_loop(&[], clients, window, RepeatedGet { path, expected }).await?;
        ensure!(stats.errors == 0, "{} requests failed", stats.errors);
        Ok(stats)
    })
    .await
}

/// Runs `count` clients that repeat a request without pausing.
async fn flood(caller: Target, count: usize, path: String, window: Window) -> Result<RunStats> {
    run_with_priority(FLOOD_THREADS, SchedPriority::Idle, async move {
        let mut clients = Vec::new();
        for n in 0..count {
            let connection = match clients.get(n % FLOOD_CONNECTIONS) {
                Some(connection) => Connection::clone(connection),
                None => Connection::open(&caller).await?,
            };
            clients.push(connection);
        }
        closed_loop(&[], clients, window, RepeatedGet { path, expected: None }).await
    })
    .await
}

/// Runs the benchmark and prints the results.
///
/// # Errors
///
/// Returns an error if the setup or a measurement fails.
#[tokio::main]
pub async fn run(options: Options) -> Result<Targets> {
    let busy = start_fixture(&options, options.projects).await?;
    let idle = start_fixture(&options, 1).await?;

    let window = Window::from_seconds(options.seconds);
    let tenants = "virtualclusterinstances";
    let own_tenants = Some((r#""uid":""#, TENANTS_PER_PROJECT));
    let many = options.projects * TENANTS_PER_PROJECT;
    let all = format!("{API}/{tenants}");
    show(
        &format!("list of {TENANTS_PER_PROJECT} visible out of {many} tenants"),
        &measure_client(&busy.ann, window, &all, own_tenants).await?,
    );

    let inside = format!("{API}/namespaces/p-team-0/{tenants}");
    show(
        "the same list, in their namespace",
        &measure_client(&busy.ann, window, &inside, own_tenants).await?,
    );

    let one = format!("{inside}/t-0");
    let alone = measure_client(&busy.ann, window, &one, None).await?;
    show("quiet get, alone", &alone);

    let mut targets = Targets::default();
    for (title, path) in [("gets", format!("{API}/projects/team-1")), ("lists", all)] {
        // An idle server is the control: any slowdown there comes from sharing the machine.
        for (label, caller, is_control) in [
            ("quiet get", &busy.ann, false),
            ("quiet get at an idle server", &idle.ann, true),
        ] {
            let flood = flood(busy.admin.clone(), options.flood, path.clone(), window);
            let (flood, quiet) = tokio::join!(flood, measure_client(caller, window, &one, None));
            let quiet = quiet?;
            let slowdown = quiet.p99 / alone.p99;
            show(&format!("{title} by {} other clients", options.flood), &flood?);
            show(&format!("{label} during the flood ({slowdown:.1} times p99)"), &quiet);
            if !is_control {
                let name = format!("p99 during a flood of {title} (ratio to p99 alone)");
                targets.at_most(&name, slowdown, MAX_NOISY_SLOWDOWN);
            }
        }
    }
    Ok(targets)
}
