//! What the way through the gateway costs: the same requests to one tenant's API server by several ways, in turns, in one run.
//!
//! - *direct*: straight to it with keys that its agent keeps, in the name of the caller. The API server has the same work as behind the
//!   gateway: impersonation, the caller's roles, his turn in its queues. The other ways are told as what they take more than this one.
//! - *gateway*: through a context that `hanse connect` made.
//! - *nginx*: as *direct*, through an nginx that only ends TLS and begins it anew.
//! - *master*: straight to it as one of `system:masters`, for whom the API server skips that work.
//!
//! ```text
//! cargo xtask bench gateway
//! cargo run --release -p hanse-chaos-tests --example tenant_latency -- HOME CONTEXT [REQUESTS [NGINX]]
//! ```
//!
//! HOME is the installation's, NGINX the program; without it that way is left out. The kubeconfig is found as kubectl does. One client for
//! each way, with as many connections as there are requests at once. Processor time is that of nginx and of everything that Hanse
//! runs for the installation, the store included, while only one way is used.
//!
//! A second table is taken while Hanse and nginx have a processor to themselves. In the first they also wait for whatever API server and
//! controllers have left to do, which a gateway on a machine of its own does not.

#![allow(missing_docs, reason = "a program")]

use anyhow::{Context as _, Result, bail, ensure};
use futures::future::try_join_all;
use hanse_chaos_tests::bench::apart::Apart;
use hanse_chaos_tests::bench::pauses::Pauses;
use hanse_chaos_tests::bench::usage::cpu;
use hanse_chaos_tests::processes::holding;
use http::{HeaderName, HeaderValue};
use k8s_openapi::api::authentication::v1::{SelfSubjectReview, UserInfo};
use k8s_openapi::api::core::v1::{ConfigMap, Namespace};
use kube::api::{Api, DeleteParams, ListParams, PostParams};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Client, Config};
use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom as _;
use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Child, Command};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Requests of each kind to each side, unless told otherwise.
const REQUESTS: usize = 1000;
/// Requests at once on each side.
const CONCURRENCY: [usize; 2] = [1, 16];
/// Requests of each worker before it counts: connections are made, caches filled.
const WARM_UP: usize = 20;
/// Objects that LIST finds, besides the one that Kubernetes puts into every namespace.
const LISTED: usize = 100;
/// Bytes of each object's data.
const DATA: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Version,
    Get,
    List,
    Update,
}

impl Kind {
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

/// One worker's requests on one side.
struct Side {
    client: Client,
    maps: Api<ConfigMap>,
    own: ConfigMap,
    /// When each request began, and how long it took.
    times: Vec<(Instant, Duration)>,
}

impl Side {
    async fn new(client: &Client, namespace: &str, name: &str) -> Result<Self> {
        let maps: Api<ConfigMap> = Api::namespaced(client.clone(), namespace);
        let own = match maps.get_opt(name).await? {
            Some(own) => own,
            None => maps.create(&PostParams::default(), &config_map(name)).await?,
        };
        Ok(Self {
            client: client.clone(),
            maps,
            own,
            times: Vec::new(),
        })
    }

    async fn ask(&mut self, kind: Kind, name: &str) -> Result<()> {
        let begun = Instant::now();
        match kind {
            Kind::Version => drop(self.client.apiserver_version().await?),
            Kind::Get => drop(self.maps.get(name).await?),
            Kind::List => {
                let found = self.maps.list(&ListParams::default()).await?.items.len();
                ensure!(found >= LISTED, "LIST found only {found} objects");
            }
            Kind::Update => {
                let data = self.own.data.get_or_insert_default();
                data.insert("changed".into(), self.times.len().to_string());
                self.own = self.maps.replace(name, &PostParams::default(), &self.own).await?;
            }
        }
        self.times.push((begun, begun.elapsed()));
        Ok(())
    }
}

fn config_map(name: &str) -> ConfigMap {
    let mut map = ConfigMap::default();
    map.metadata.name = Some(name.to_owned());
    map.data = Some(BTreeMap::from([("data".to_owned(), "x".repeat(DATA))]));
    map
}

type Headers = Vec<(HeaderName, HeaderValue)>;

/// A client that sends `headers` with each request.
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

/// Who the API server takes the caller for.
async fn who(client: &Client) -> Result<UserInfo> {
    let reviews: Api<SelfSubjectReview> = Api::all(client.clone());
    let review = reviews
        .create(&PostParams::default(), &SelfSubjectReview::default())
        .await;
    let status = review.context("ask who the caller is")?.status;
    status
        .and_then(|status| status.user_info)
        .context("the review names nobody")
}

/// Headers by which a request runs as `user`.
fn impersonating(user: UserInfo) -> Result<Headers> {
    let mut told = vec![
        ("user".to_owned(), Vec::from_iter(user.username)),
        ("uid".to_owned(), Vec::from_iter(user.uid)),
        ("group".to_owned(), user.groups.unwrap_or_default()),
    ];
    let extra = user.extra.into_iter().flatten();
    told.extend(extra.map(|(key, values)| (format!("extra-{}", key.replace('/', "%2f")), values)));
    let mut headers = Headers::new();
    for (name, values) in told {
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
        .context("ask who the cluster is")?
        .metadata
        .uid;
    uid.context("the namespace kube-system has no uid")
}

/// A way to the tenant's API server.
struct Way {
    name: &'static str,
    client: Client,
}

/// The kubeconfig for the same cluster with keys from an agent's folder: those that its simulated nodes use.
async fn direct(home: &Path, wanted: &str) -> Result<Kubeconfig> {
    for region in std::fs::read_dir(home.join("regions")).context("read HOME/regions")? {
        let Ok(tenants) = std::fs::read_dir(region?.path().join("agent/tenants")) else {
            continue;
        };
        for tenant in tenants {
            let path = tenant?.path().join("conf/kwok.kubeconfig");
            let Ok(kubeconfig) = Kubeconfig::read_from(&path) else {
                continue;
            };
            let client = client(kubeconfig.clone(), None, Headers::new()).await?;
            // One that does not run is not the one.
            if cluster_id(&client).await.is_ok_and(|id| id == wanted) {
                return Ok(kubeconfig);
            }
        }
    }
    bail!("no agent of {} runs this tenant with simulated nodes", home.display())
}

/// An nginx in front of the API server; it ends with this.
struct Nginx {
    child: Child,
    _dir: TempDir,
}

impl Drop for Nginx {
    fn drop(&mut self) {
        // It may have ended by itself.
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

impl Nginx {
    /// Starts one that uses the keys of `straight`, and gives the kubeconfig for the way through it.
    fn start(program: &str, straight: &Kubeconfig) -> Result<(Self, Kubeconfig)> {
        let mut through = straight.clone();
        let cluster = through.clusters.first_mut().and_then(|named| named.cluster.as_mut());
        let cluster = cluster.context("the kubeconfig names no cluster")?;
        let user = straight.auth_infos.first().and_then(|named| named.auth_info.as_ref());
        let user = user.context("the kubeconfig names no user")?;
        let (Some(cert), Some(key)) = (&user.client_certificate, &user.client_key) else {
            bail!("the kubeconfig names no files of a certificate and its key");
        };
        let server = cluster.server.clone().context("the kubeconfig names no server")?;
        let upstream = server.trim_start_matches("https://");
        let port = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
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
            .context("start nginx")?;
        cluster.server = Some(format!("https://127.0.0.1:{port}"));
        cluster.insecure_skip_tls_verify = Some(true);
        cluster.certificate_authority = None;
        Ok((Self { child, _dir: dir }, through))
    }
}

fn quantile(times: &[Duration], per_cent: usize) -> f64 {
    let at = (times.len() * per_cent / 100).min(times.len().saturating_sub(1));
    times.get(at).map_or(0.0, |time| time.as_secs_f64() * 1e3)
}

/// What is asked for, and how.
#[derive(Clone, Copy)]
struct Work<'a> {
    namespace: &'a str,
    kind: Kind,
    /// Requests at once.
    workers: usize,
    requests: usize,
}

/// When each request by each way began, and how long it took. The ways take turns.
async fn in_turns(ways: &[Way], work: Work<'_>) -> Result<Vec<Vec<(Instant, Duration)>>> {
    let each = work.requests.div_ceil(work.workers);
    let worker = async |number: usize| -> Result<Vec<Vec<(Instant, Duration)>>> {
        // Of its own, so that no two updates are in each other's way.
        let names: Vec<String> = ways.iter().map(|way| format!("{}-{number}", way.name)).collect();
        let mut sides = Vec::new();
        for (way, name) in ways.iter().zip(&names) {
            sides.push(Side::new(&way.client, work.namespace, name).await?);
        }
        let mut order = Vec::from_iter(0..ways.len());
        let mut rng = SmallRng::seed_from_u64(number as u64);
        for turn in 0..WARM_UP + each {
            if turn == WARM_UP {
                sides.iter_mut().for_each(|side| side.times.clear());
            }
            // What one way leaves to be done must not always be in the time of the same other one.
            order.shuffle(&mut rng);
            for &which in &order {
                sides[which].ask(work.kind, &names[which]).await?;
            }
        }
        Ok(sides.into_iter().map(|side| side.times).collect())
    };
    let mut found = vec![Vec::new(); ways.len()];
    for times in try_join_all((0..work.workers).map(worker)).await? {
        found.iter_mut().zip(times).for_each(|(all, times)| all.extend(times));
    }
    Ok(found)
}

/// Processor time that `processes` take for a request by one way, while no other is used.
async fn cost(way: &Way, processes: &[u32], work: Work<'_>) -> Result<Duration> {
    let before = cpu(processes);
    in_turns(std::slice::from_ref(way), work).await?;
    let asked = work.workers * (WARM_UP + work.requests.div_ceil(work.workers));
    Ok((cpu(processes) - before) / u32::try_from(asked)?)
}

/// Those of the installation, and nginx.
#[derive(Default)]
struct Processes {
    /// Hanse and nginx.
    proxies: Vec<u32>,
    /// Control planes.
    tenants: Vec<u32>,
}

impl Processes {
    fn of(home: &str) -> Result<Self> {
        let mut found = Self::default();
        for (process, line) in holding(home) {
            match u32::try_from(process.pid)? {
                own if own == std::process::id() => {}
                pid if line.contains("hanse ") => found.proxies.push(pid),
                pid => found.tenants.push(pid),
            }
        }
        Ok(found)
    }
}

async fn tables(ways: &[Way], processes: &Processes, namespace: &str, requests: usize) -> Result<()> {
    let straight = ways.first().context("no way")?;
    let maps: Api<ConfigMap> = Api::namespaced(straight.client.clone(), namespace);
    for number in 0..LISTED {
        maps.create(&PostParams::default(), &config_map(&format!("listed-{number}")))
            .await?;
    }
    let works = |workers| {
        Kind::ALL.map(|kind| Work {
            namespace,
            kind,
            workers,
            requests,
        })
    };
    let pauses = Pauses::watch();
    println!("milliseconds, {requests} requests each; all share the processors\n");
    table(ways, &processes.proxies, &pauses, &CONCURRENCY.map(works).concat()).await?;
    if std::thread::available_parallelism()?.get() > 1 {
        let _apart = Apart::keep(&processes.proxies, &processes.tenants)?;
        println!("\nthe same, Hanse and nginx on a processor of their own\n");
        table(ways, &processes.proxies, &pauses, &works(1)).await?;
    }
    Ok(())
}

async fn table(ways: &[Way], processes: &[u32], pauses: &Pauses, works: &[Work<'_>]) -> Result<()> {
    println!("| request | at once | way | p50 | p99 | p50: more | p99: more | µs of CPU: more |");
    println!("|---|---|---|---|---|---|---|---|");
    for &work in works {
        let found = in_turns(ways, work).await?;
        let quantiles = found.into_iter().map(|times| {
            let without = times.into_iter().map(|(begun, took)| pauses.without(begun, took));
            let mut times: Vec<Duration> = without.collect();
            times.sort_unstable();
            [50, 99].map(|q| quantile(&times, q))
        });
        let mut least = None;
        for (way, [p50, p99]) in ways.iter().zip(quantiles) {
            let cost = cost(way, processes, work).await?.as_secs_f64() * 1e6;
            let [least50, least99, cheapest] = *least.get_or_insert([p50, p99, cost]);
            println!(
                "| {} | {} | {} | {p50:.2} | {p99:.2} | {:.2} | {:.2} | {:.0} |",
                work.kind.title(),
                work.workers,
                way.name,
                p50 - least50,
                p99 - least99,
                cost - cheapest
            );
        }
    }
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let mut args = std::env::args().skip(1);
    let usage = "usage: tenant_latency HOME CONTEXT [REQUESTS [NGINX]]";
    let (home, context) = (args.next().context(usage)?, args.next().context(usage)?);
    let requests = args.next().map_or(Ok(REQUESTS), |text| text.parse()).context(usage)?;
    let provider = rustls::crypto::aws_lc_rs::default_provider();
    ensure!(provider.install_default().is_ok(), "a TLS provider is set already");
    let kubeconfig = Kubeconfig::read().context("read the kubeconfig")?;
    let gateway = client(kubeconfig, Some(&context), Headers::new()).await?;
    let caller = who(&gateway).await?;
    let as_caller = impersonating(caller.clone())?;
    let straight = direct(Path::new(&home), &cluster_id(&gateway).await?).await?;
    let way = |name, client| Way { name, client };
    let mut processes = Processes::of(&home)?;
    let mut ways = vec![
        way("direct", client(straight.clone(), None, as_caller.clone()).await?),
        way("gateway", gateway),
    ];
    let taken_for = who(&ways[0].client).await?;
    ensure!(
        taken_for == caller,
        "straight, the caller is {taken_for:?}, not {caller:?}"
    );
    // Runs until the end of all.
    let mut beside = None;
    if let Some(program) = args.next() {
        let (nginx, through) = Nginx::start(&program, &straight)?;
        ways.push(way("nginx", client(through, None, as_caller).await?));
        processes.proxies.push(nginx.child.id());
        beside = Some(nginx);
    }
    ways.push(way("master", client(straight, None, Headers::new()).await?));
    let namespaces: Api<Namespace> = Api::all(ways[0].client.clone());
    let mut namespace = Namespace::default();
    let name = format!("tenant-latency-{}", std::process::id());
    namespace.metadata.name = Some(name.clone());
    namespaces
        .create(&PostParams::default(), &namespace)
        .await
        .context("create a namespace")?;
    let outcome = tables(&ways, &processes, &name, requests).await;
    drop(beside);
    let removed = namespaces.delete(&name, &DeleteParams::background()).await;
    outcome.and(removed.map(|_| ()).context("remove the namespace"))
}
