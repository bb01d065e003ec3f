//! Measures the overhead of the gateway by sending the same requests to one tenant's API server over several routes,
//! interleaved in one run.
//!
//! - *direct*: directly to the API server with the agent's keys, impersonating the caller. The API server does the same
//!   work as behind the gateway. The caller is an administrator, and thus exempt from authorization and queueing. This
//!   is the baseline for the other routes.
//! - *gateway*: through a context created by `hanse connect`.
//! - *nginx*: like *direct*, but through an nginx that only terminates and re-establishes TLS.
//! - *master*: directly, without impersonation.
//!
//! ```text
//! cargo xtask bench gateway [--requests N]
//! ```
//!
//! The benchmark starts and deletes its own installation. The nginx route is measured only if nginx is on `PATH`. Each
//! route has one client, with one connection per concurrent request. CPU time covers nginx and all Hanse processes,
//! including the store, and is measured while only one route is in use.
//!
//! A second table is measured with Hanse and nginx pinned to their own CPU. In the first, they also wait for background
//! work of the API server and the controllers, which a gateway on its own machine would not.

use crate::measure::cpu_affinity::CpuPartition;
use crate::measure::pauses::PauseDetector;
use anyhow::{Context as _, Result, bail, ensure};
use futures::future::try_join_all;
use hanse_e2e::processes::find_by_cmdline;
use hanse_e2e::usage::cpu_time;
use hanse_e2e::{Background, Installation};
use hanse_testkit::lease_port;
use http::{HeaderName, HeaderValue};
use k8s_openapi::api::authentication::v1::{SelfSubjectReview, UserInfo};
use k8s_openapi::api::core::v1::{ConfigMap, Namespace};
use kube::api::{Api, ListParams, PostParams};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Client, Config};
use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom as _;
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Region of the tenant. Requests go directly to the gateway of this region, not through the load balancer.
const REGION: &str = "ap";
const NAMESPACE: &str = "gateway-bench";
/// Numbers of concurrent requests per route.
const CONCURRENCY: [usize; 2] = [1, 16];
/// Unmeasured requests per worker, which establish connections and fill caches.
const WARM_UP_REQUESTS: usize = 20;
/// Number of objects that LIST returns, besides the one that Kubernetes adds to every namespace.
const LISTED_OBJECTS: usize = 100;
/// Size of each object's data, in bytes.
const DATA_BYTES: usize = 256;

/// Options of the benchmark.
#[derive(clap::Args)]
pub struct Options {
    /// Number of requests per kind and route
    #[arg(long, default_value_t = 2000)]
    requests: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RequestKind {
    Version,
    Get,
    List,
    Update,
}

impl RequestKind {
    const ALL: [Self; 4] = [Self::Version, Self::Get, Self::List, Self::Update];

    const fn title(self) -> &'static str {
        match self {
            Self::Version => "GET /version, no store",
            Self::Get => "GET one ConfigMap",
            Self::List => "LIST 100 ConfigMaps",
            Self::Update => "PUT one ConfigMap",
        }
    }
}

/// One worker's client for one route.
struct RouteClient {
    client: Client,
    maps: Api<ConfigMap>,
    object: ConfigMap,
    /// Start time and latency of each request.
    latencies: Vec<(Instant, Duration)>,
}

impl RouteClient {
    async fn new(client: &Client, namespace: &str, name: &str) -> Result<Self> {
        let maps: Api<ConfigMap> = Api::namespaced(client.clone(), namespace);
        let object = match maps.get_opt(name).await? {
            Some(object) => object,
            None => maps.create(&PostParams::default(), &config_map(name)).await?,
        };
        Ok(Self {
            client: client.clone(),
            maps,
            object,
            latencies: Vec::new(),
        })
    }

    async fn send(&mut self, kind: RequestKind, name: &str) -> Result<()> {
        let started = Instant::now();
        match kind {
            RequestKind::Version => drop(self.client.apiserver_version().await?),
            RequestKind::Get => drop(self.maps.get(name).await?),
            RequestKind::List => {
                let found = self.maps.list(&ListParams::default()).await?.items.len();
                ensure!(found >= LISTED_OBJECTS, "LIST found only {found} objects");
            }
            RequestKind::Update => {
                let data = self.object.data.get_or_insert_default();
                data.insert("changed".into(), self.latencies.len().to_string());
                self.object = self.maps.replace(name, &PostParams::default(), &self.object).await?;
            }
        }
        self.latencies.push((started, started.elapsed()));
        Ok(())
    }
}

fn config_map(name: &str) -> ConfigMap {
    let mut map = ConfigMap::default();
    map.metadata.name = Some(name.to_owned());
    map.data = Some(BTreeMap::from([("data".to_owned(), "x".repeat(DATA_BYTES))]));
    map
}

type Headers = Vec<(HeaderName, HeaderValue)>;

/// Builds a client that sends `headers` with each request.
async fn client(kubeconfig: Kubeconfig, context: Option<&str>, headers: Headers) -> Result<Client> {
    let options = KubeConfigOptions {
        context: context.map(str::to_owned),
        ..Default::default()
    };
    let config = Config::from_custom_kubeconfig(kubeconfig, &options).await;
    let mut config = config.context("use the kubeconfig")?;
    config.headers = headers;
    Client::try_from(config).context("make a client")
}

/// Returns the identity that the API server sees for `client`.
async fn whoami(client: &Client) -> Result<UserInfo> {
    let reviews: Api<SelfSubjectReview> = Api::all(client.clone());
    let review = reviews
        .create(&PostParams::default(), &SelfSubjectReview::default())
        .await;
    let status = review.context("get the caller's identity")?.status;
    status
        .and_then(|status| status.user_info)
        .context("the review contains no user")
}

/// Builds the headers that impersonate `user`.
fn impersonating(user: UserInfo) -> Result<Headers> {
    let mut attributes = vec![
        ("user".to_owned(), Vec::from_iter(user.username)),
        ("uid".to_owned(), Vec::from_iter(user.uid)),
        ("group".to_owned(), user.groups.unwrap_or_default()),
    ];
    for (key, values) in user.extra.into_iter().flatten() {
        attributes.push((format!("extra-{}", key.replace('/', "%2f")), values));
    }

    let mut headers = Headers::new();
    for (name, values) in attributes {
        for value in values {
            headers.push((format!("impersonate-{name}").parse()?, value.parse()?));
        }
    }
    Ok(headers)
}

async fn cluster_id(client: &Client) -> Result<String> {
    let all: Api<Namespace> = Api::all(client.clone());
    let uid = all
        .get("kube-system")
        .await
        .context("get the cluster's ID")?
        .metadata
        .uid;
    uid.context("the namespace kube-system has no uid")
}

/// A route to the tenant's API server.
struct Route {
    name: &'static str,
    client: Client,
}

/// Finds a kubeconfig for direct access to the cluster with ID `cluster`. It uses the keys of the tenant's simulated
/// nodes from an agent's directory.
async fn direct_kubeconfig(home: &Path, cluster: &str) -> Result<Kubeconfig> {
    for region in std::fs::read_dir(home.join("regions")).context("read the regions directory")? {
        let Ok(tenants) = std::fs::read_dir(region?.path().join("agent/tenants")) else {
            continue;
        };
        for tenant in tenants {
            let path = tenant?.path().join("conf/kwok.kubeconfig");
            let Ok(kubeconfig) = Kubeconfig::read_from(&path) else {
                continue;
            };
            let client = client(kubeconfig.clone(), None, Headers::new()).await?;
            // Skip tenants that are not running.
            if cluster_id(&client).await.is_ok_and(|id| id == cluster) {
                return Ok(kubeconfig);
            }
        }
    }
    bail!("no agent of {} runs this tenant with simulated nodes", home.display())
}

/// An nginx in front of the API server. It is killed on drop.
struct Nginx {
    child: Background,
    _dir: TempDir,
}

impl Nginx {
    /// Starts nginx with the keys of `direct`, and returns it with a kubeconfig that connects through it.
    fn start(program: &Path, direct: &Kubeconfig) -> Result<(Self, Kubeconfig)> {
        let mut proxied = direct.clone();
        let cluster = proxied.clusters.first_mut().and_then(|named| named.cluster.as_mut());
        let cluster = cluster.context("the kubeconfig names no cluster")?;
        let user = direct.auth_infos.first().and_then(|named| named.auth_info.as_ref());
        let user = user.context("the kubeconfig names no user")?;
        let (Some(cert), Some(key)) = (&user.client_certificate, &user.client_key) else {
            bail!("the kubeconfig names no files of a certificate and its key");
        };
        let server = cluster.server.clone().context("the kubeconfig names no server")?;
        let upstream = server.trim_start_matches("https://");

        let port = lease_port();
        let dir = tempfile::tempdir()?;
        let config = format!(
            "daemon off;\nmaster_process off;\npid {dir}/pid;\nerror_log {dir}/error.log;\nevents {{}}\nhttp {{\n\
             access_log off;\nkeepalive_requests 1000000;\nupstream api {{ server {upstream}; keepalive 64; keepalive_requests 1000000; }}\n\
             server {{\nlisten 127.0.0.1:{port} ssl;\nssl_certificate {cert};\nssl_certificate_key {key};\nlocation / {{\n\
             proxy_pass https://api;\nproxy_http_version 1.1;\nproxy_set_header Connection \"\";\n\
             proxy_ssl_certificate {cert};\nproxy_ssl_certificate_key {key};\n}}\n}}\n}}\n",
            dir = dir.path().display(),
        );

        let file = dir.path().join("nginx.conf");
        std::fs::write(&file, config)?;
        let child = Command::new(program)
            .arg("-c")
            .arg(&file)
            .spawn()
            .map(Background)
            .context("start nginx")?;

        cluster.server = Some(format!("https://127.0.0.1:{port}"));
        cluster.insecure_skip_tls_verify = Some(true);
        cluster.certificate_authority = None;
        Ok((Self { child, _dir: dir }, proxied))
    }
}

fn percentile(latencies: &[Duration], percent: usize) -> f64 {
    let index = (latencies.len() * percent / 100).min(latencies.len().saturating_sub(1));
    latencies.get(index).map_or(0.0, |time| time.as_secs_f64() * 1e3)
}

/// Parameters of one measurement.
#[derive(Clone, Copy)]
struct Workload<'a> {
    namespace: &'a str,
    kind: RequestKind,
    /// Number of concurrent requests.
    workers: usize,
    requests: usize,
}

/// Runs the workload with the routes interleaved. Returns the start time and latency of each request, by route.
async fn run_interleaved(routes: &[Route], workload: Workload<'_>) -> Result<Vec<Vec<(Instant, Duration)>>> {
    let each = workload.requests.div_ceil(workload.workers);
    let worker = async |number: usize| -> Result<Vec<Vec<(Instant, Duration)>>> {
        // Each worker has its own object per route, so that updates do not conflict.
        let names: Vec<String> = routes.iter().map(|route| format!("{}-{number}", route.name)).collect();
        let mut clients = Vec::new();
        for (route, name) in routes.iter().zip(&names) {
            clients.push(RouteClient::new(&route.client, workload.namespace, name).await?);
        }

        let mut order = Vec::from_iter(0..routes.len());
        let mut rng = SmallRng::seed_from_u64(number as u64);
        for iteration in 0..WARM_UP_REQUESTS + each {
            if iteration == WARM_UP_REQUESTS {
                for route_client in &mut clients {
                    route_client.latencies.clear();
                }
            }
            // Shuffle, so that background work left by one route does not always slow down the same other route.
            order.shuffle(&mut rng);
            for &index in &order {
                clients[index].send(workload.kind, &names[index]).await?;
            }
        }
        Ok(clients.into_iter().map(|route_client| route_client.latencies).collect())
    };

    let mut found = vec![Vec::new(); routes.len()];
    for latencies in try_join_all((0..workload.workers).map(worker)).await? {
        for (all, of_worker) in found.iter_mut().zip(latencies) {
            all.extend(of_worker);
        }
    }
    Ok(found)
}

/// Measures the CPU time per request that `processes` use while only `route` is in use.
async fn cpu_per_request(route: &Route, processes: &[u32], workload: Workload<'_>) -> Result<Duration> {
    let before = cpu_time(processes);
    run_interleaved(std::slice::from_ref(route), workload).await?;
    let sent = workload.workers * (WARM_UP_REQUESTS + workload.requests.div_ceil(workload.workers));
    Ok((cpu_time(processes) - before) / u32::try_from(sent)?)
}

/// PIDs of the installation and of nginx.
#[derive(Default)]
struct Processes {
    /// Hanse and nginx.
    proxies: Vec<u32>,
    /// Tenant control planes.
    tenants: Vec<u32>,
}

impl Processes {
    fn find(home: &str) -> Result<Self> {
        let mut found = Self::default();
        for (process, line) in find_by_cmdline(home) {
            match u32::try_from(process.pid)? {
                own_pid if own_pid == std::process::id() => {}
                pid if line.contains("hanse ") => found.proxies.push(pid),
                pid => found.tenants.push(pid),
            }
        }
        Ok(found)
    }
}

async fn tables(routes: &[Route], processes: &Processes, namespace: &str, requests: usize) -> Result<()> {
    let direct = routes.first().context("no route is configured")?;
    let maps: Api<ConfigMap> = Api::namespaced(direct.client.clone(), namespace);
    for number in 0..LISTED_OBJECTS {
        maps.create(&PostParams::default(), &config_map(&format!("listed-{number}")))
            .await?;
    }

    let workloads = |workers| {
        RequestKind::ALL.map(|kind| Workload {
            namespace,
            kind,
            workers,
            requests,
        })
    };
    let pauses = PauseDetector::start();
    println!("milliseconds, {requests} requests each; all processes share the CPUs\n");
    table(
        routes,
        &processes.proxies,
        &pauses,
        &CONCURRENCY.map(workloads).concat(),
    )
    .await?;

    if std::thread::available_parallelism()?.get() > 1 {
        let _partition = CpuPartition::isolate(&processes.proxies, &processes.tenants)?;
        println!("\nthe same, with Hanse and nginx on a dedicated CPU\n");
        table(routes, &processes.proxies, &pauses, &workloads(1)).await?;
    }
    Ok(())
}

/// What one route costs for one workload.
#[derive(Clone, Copy)]
struct RouteCost {
    p50: f64,
    p99: f64,
    cpu_micros: f64,
}

async fn table(routes: &[Route], processes: &[u32], pauses: &PauseDetector, workloads: &[Workload<'_>]) -> Result<()> {
    println!("| request | concurrency | route | p50 | p99 | added p50 | added p99 | added µs of CPU |");
    println!("|---|---|---|---|---|---|---|---|");

    for &workload in workloads {
        let found = run_interleaved(routes, workload).await?;

        // The first route is the baseline.
        let mut baseline = None;
        for (route, samples) in routes.iter().zip(found) {
            let mut latencies: Vec<Duration> = samples
                .into_iter()
                .map(|(started, elapsed)| pauses.subtract_pauses(started, elapsed))
                .collect();
            latencies.sort_unstable();

            let cost = RouteCost {
                p50: percentile(&latencies, 50),
                p99: percentile(&latencies, 99),
                cpu_micros: cpu_per_request(route, processes, workload).await?.as_secs_f64() * 1e6,
            };
            let baseline = *baseline.get_or_insert(cost);
            println!(
                "| {} | {} | {} | {:.2} | {:.2} | {:.2} | {:.2} | {:.0} |",
                workload.kind.title(),
                workload.workers,
                route.name,
                cost.p50,
                cost.p99,
                cost.p50 - baseline.p50,
                cost.p99 - baseline.p99,
                cost.cpu_micros - baseline.cpu_micros
            );
        }
    }
    Ok(())
}

/// Runs the benchmark and prints the results.
///
/// # Errors
///
/// Returns an error if the setup or a measurement fails.
#[tokio::main(flavor = "current_thread")]
pub async fn run(options: Options) -> Result<()> {
    let installation = Installation::up()?;
    let context = installation.create_tenant("demo", REGION)?;
    measure(&installation, &format!("{context}_{REGION}"), options.requests).await?;
    installation.finish()
}

async fn measure(installation: &Installation, context: &str, requests: usize) -> Result<()> {
    let home = installation.home();
    let kubeconfig = Kubeconfig::read_from(installation.kubeconfig()).context("read the kubeconfig")?;
    let gateway = client(kubeconfig, Some(context), Headers::new()).await?;
    let caller = whoami(&gateway).await?;
    let as_caller = impersonating(caller.clone())?;
    let direct_config = direct_kubeconfig(&home, &cluster_id(&gateway).await?).await?;

    let route = |name, client| Route { name, client };
    let mut processes = Processes::find(&home.to_string_lossy())?;
    let mut routes = vec![
        route("direct", client(direct_config.clone(), None, as_caller.clone()).await?),
        route("gateway", gateway),
    ];

    let direct_identity = whoami(&routes[0].client).await?;
    ensure!(
        direct_identity == caller,
        "on the direct route, the caller is {direct_identity:?}, not {caller:?}"
    );

    // Keep nginx running until all measurements are done.
    let mut nginx_guard = None;
    if let Some(program) = hanse_testkit::optional_tool("nginx") {
        let (nginx, proxied) = Nginx::start(&program, &direct_config)?;
        routes.push(route("nginx", client(proxied, None, as_caller).await?));
        processes.proxies.push(nginx.child.0.id());
        nginx_guard = Some(nginx);
    } else {
        eprintln!("nginx is not on PATH, so its route is not measured");
    }
    routes.push(route("master", client(direct_config, None, Headers::new()).await?));

    let namespaces: Api<Namespace> = Api::all(routes[0].client.clone());
    let mut namespace = Namespace::default();
    namespace.metadata.name = Some(NAMESPACE.to_owned());
    namespaces
        .create(&PostParams::default(), &namespace)
        .await
        .context("create a namespace")?;

    let outcome = tables(&routes, &processes, NAMESPACE, requests).await;
    drop(nginx_guard);
    outcome
}
