//! Tests of `hanse store` as a replacement for etcd, with real processes driven by etcdctl.

use crate::support::processes::{Process, etcdctl, lease_addresses, wait_until_ready};
use hanse_testkit::{Run as _, blocking, hanse_binary, tool};
use rustix::process::{Pid, Signal, kill_process};
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use tempfile::TempDir;

struct Cluster {
    members: Vec<Child>,
    endpoints: Vec<String>,
    dir: TempDir,
    /// Extra flags for etcdctl.
    client: &'static [&'static str],
}

/// Size and flags of a test cluster.
#[derive(Clone, Copy)]
struct Setup {
    count: usize,
    scheme: &'static str,
    server: &'static [&'static str],
    client: &'static [&'static str],
}

impl Setup {
    const fn plain(count: usize) -> Self {
        Self {
            count,
            scheme: "http",
            server: &[],
            client: &[],
        }
    }
}

impl Cluster {
    /// Starts `count` members and waits until each is ready.
    fn start(count: usize) -> Self {
        Self::set_up(Setup::plain(count))
    }

    fn set_up(setup: Setup) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let ports = lease_addresses(2 * setup.count);
        let url = |n: usize| format!("{}://{}", setup.scheme, ports[n]);
        let urls: Vec<(String, String)> = (0..setup.count).map(|n| (url(2 * n), url(2 * n + 1))).collect();
        let all: Vec<String> = urls
            .iter()
            .enumerate()
            .map(|(n, (_, peer))| format!("m{n}={peer}"))
            .collect();
        let start = |(n, (client, peer)): (usize, &(String, String))| {
            Command::new(hanse_binary())
                .args(["store", "--name", &format!("m{n}"), "--initial-cluster", &all.join(",")])
                .args(["--listen-client-urls", client, "--advertise-client-urls", client])
                .args(["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer])
                // A busy machine must not cause an election.
                .arg("--election-timeout=6000")
                .args(setup.server)
                .env("ETCD_DATA_DIR", dir.path().join(format!("m{n}")))
                .env_remove("HANSE_LOG")
                .stderr(Stdio::piped())
                .spawn()
                .unwrap()
        };
        let mut members: Vec<Child> = urls.iter().enumerate().map(start).collect();
        members.iter_mut().for_each(wait_until_ready);
        Self {
            members,
            endpoints: urls.into_iter().map(|(client, _)| client).collect(),
            dir,
            client: setup.client,
        }
    }

    fn command(&self, args: &[&str]) -> Command {
        etcdctl(&self.endpoints.join(","), &[self.client, args].concat())
    }

    /// Runs an etcdctl command that must succeed, and returns its standard output.
    fn ok(&self, args: &[&str]) -> String {
        self.command(args).run().unwrap()
    }

    /// Runs an etcdctl command that must fail, and returns its output.
    fn fails(&self, args: &[&str]) -> String {
        self.command(args).run_failing().unwrap()
    }

    fn with_input(&self, args: &[&str], input: &str) -> String {
        self.command(args).input(input).unwrap().run().unwrap()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for member in &mut self.members {
            member.kill().unwrap();
            member.wait().unwrap();
        }
    }
}

/// A long-running etcdctl command and its output. It is killed on drop.
struct Running {
    child: Child,
    lines: std::io::Lines<BufReader<std::process::ChildStdout>>,
}

impl Running {
    fn start(cluster: &Cluster, args: &[&str]) -> Self {
        let mut child = cluster.command(args).stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        Self { child, lines }
    }

    fn line(&mut self) -> String {
        self.lines.next().unwrap().unwrap()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}

#[test]
fn etcdctl_reads_and_writes() {
    let cluster = Cluster::start(1);
    for (key, value) in [("a", "1"), ("b", "2"), ("c", "3")] {
        assert_eq!(cluster.ok(&["put", key, value]), "OK\n");
    }
    assert_eq!(cluster.ok(&["put", "a", "4", "--prev-kv"]), "OK\na\n1\n");
    assert_eq!(cluster.ok(&["get", "a"]), "a\n4\n");
    assert_eq!(cluster.ok(&["get", "a", "--rev=2", "--print-value-only"]), "1\n");
    assert_eq!(
        cluster.ok(&["get", "", "--prefix", "--keys-only", "--limit=2"]),
        "a\n\nb\n\n"
    );
    assert_eq!(
        cluster.ok(&["get", "a", "c", "--order=DESCEND", "--print-value-only"]),
        "2\n4\n"
    );
    assert_eq!(cluster.ok(&["get", "b", "--from-key", "--print-value-only"]), "2\n3\n");
    let by_value = [
        "get",
        "",
        "--prefix",
        "--sort-by=VALUE",
        "--order=DESCEND",
        "--print-value-only",
    ];
    assert_eq!(cluster.ok(&by_value), "4\n3\n2\n");
    assert!(
        cluster
            .ok(&["get", "", "--prefix", "--count-only", "--write-out=fields"])
            .contains("\"Count\" : 3")
    );
    assert_eq!(
        cluster.ok(&["get", "a", "--consistency=s", "--print-value-only"]),
        "4\n"
    );
    assert_eq!(cluster.ok(&["del", "b", "--prev-kv"]), "1\nb\n2\n");
    let txn = "value(\"a\") = \"4\"\n\nput x yes\nget a\n\nput x no\n\n";
    assert_eq!(cluster.with_input(&["txn"], txn), "SUCCESS\n\nOK\n\na\n4\n");
    assert_eq!(cluster.ok(&["compaction", "5"]), "compacted revision 5\n");
    assert!(
        cluster
            .fails(&["get", "a", "--rev=2"])
            .contains("required revision has been compacted")
    );
    assert!(
        cluster
            .fails(&["compaction", "5"])
            .contains("required revision has been compacted")
    );
    assert!(
        cluster
            .fails(&["get", "a", "--rev=1000"])
            .contains("required revision is a future revision")
    );
    let mut watch = Running::start(&cluster, &["watch", "x", "--rev=6", "--prev-kv"]);
    let seen: Vec<String> = (0..3).map(|_| watch.line()).collect();
    assert_eq!(seen, ["PUT", "x", "yes"]);
    assert!(cluster.fails(&["user", "list"]).contains("Unimplemented"));
    assert!(cluster.dir.path().join("m0").exists());
}

/// Every task must end in its shutdown phase. One that does not delays each stop by five seconds and leaves its
/// resources open.
#[test]
fn store_shuts_down_without_overrunning_a_phase() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("log");
    let ports = lease_addresses(2);
    let [client, peer] = [0, 1].map(|n| format!("http://{}", ports[n]));
    let mut store = Command::new(hanse_binary())
        .args(["store", "--initial-cluster", &format!("default={peer}")])
        .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
        .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
        .env("ETCD_DATA_DIR", dir.path().join("data"))
        .env_remove("HANSE_LOG")
        .stderr(std::fs::File::create(&log).unwrap())
        .spawn()
        .unwrap();
    let log_text = || std::fs::read_to_string(&log).unwrap();
    blocking::eventually("the store to serve", || {
        assert!(store.try_wait().unwrap().is_none(), "{}", log_text());
        log_text().contains("ready to serve client requests")
    })
    .unwrap();
    kill_process(Pid::from_child(&store), Signal::TERM).unwrap();
    let status = store.wait().unwrap();
    assert!(status.success(), "{status}: {}", log_text());
    assert!(!log_text().contains("exceeded its deadline"), "{}", log_text());
    assert!(!log_text().contains("ERROR"), "{}", log_text());
}

#[test]
fn etcdctl_leases_locks_and_elects() {
    let cluster = Cluster::start(1);
    let granted = cluster.ok(&["lease", "grant", "600"]);
    let id = granted.split(' ').nth(1).unwrap().to_owned();
    assert_eq!(granted, format!("lease {id} granted with TTL(600s)\n"));
    cluster.ok(&["put", "leased", "v", "--lease", &id]);
    assert!(
        cluster
            .ok(&["lease", "timetolive", &id, "--keys"])
            .contains("attached keys([leased])")
    );
    assert!(cluster.ok(&["lease", "keep-alive", "--once", &id]).contains("TTL(600)"));
    assert!(cluster.ok(&["lease", "list"]).contains(&id));
    assert_eq!(cluster.ok(&["lease", "revoke", &id]), format!("lease {id} revoked\n"));
    assert_eq!(cluster.ok(&["get", "leased"]), "");
    assert!(
        cluster
            .fails(&["lease", "revoke", &id])
            .contains("requested lease not found")
    );
    assert_eq!(cluster.ok(&["lock", "mutex", "echo", "held"]), "held\n");
    let mut holder = Running::start(&cluster, &["lock", "mutex"]);
    assert!(holder.line().starts_with("mutex/"));
    let mut leader = Running::start(&cluster, &["elect", "chair", "me"]);
    assert!(leader.line().starts_with("chair/"));
    assert_eq!(leader.line(), "me");
    let mut observer = Running::start(&cluster, &["elect", "--listen", "chair"]);
    assert!(observer.line().starts_with("chair/"));
}

#[test]
fn etcdctl_maintenance_commands() {
    let cluster = Cluster::start(3);
    cluster.ok(&["put", "k", "v"]);
    let members = cluster.ok(&["member", "list"]);
    assert_eq!(members.lines().count(), 3, "{members}");
    for endpoint in &cluster.endpoints {
        assert!(members.contains(endpoint.as_str()), "{members}");
    }
    assert!(members.lines().all(|line| line.contains(", started, m")), "{members}");
    let health = cluster.ok(&["endpoint", "health", "--cluster", "--write-out=json"]);
    assert_eq!(health.matches("\"health\":true").count(), 3, "{health}");
    assert_eq!(cluster.ok(&["alarm", "list"]), "");
    cluster.ok(&["defrag", "--cluster"]);
    let hashes = cluster.ok(&["endpoint", "hashkv"]);
    let hash: Vec<&str> = hashes.lines().filter_map(|line| line.split(", ").nth(1)).collect();
    assert!(hash.len() == 3 && hash.iter().all(|one| *one == hash[0]), "{hashes}");
    let leader = |status: &str| {
        let of_leader = status
            .lines()
            .find(|line| line.contains(", true, false, "))
            .unwrap()
            .to_owned();
        let id = of_leader.split(", ").nth(1).unwrap().to_owned();
        (of_leader.split(", ").next().unwrap().to_owned(), id)
    };
    let (at, old) = leader(&cluster.ok(&["endpoint", "status"]));
    let next = members
        .lines()
        .filter_map(|line| line.split(", ").next())
        .find(|id| *id != old)
        .unwrap();
    etcdctl(&at, &["move-leader", next]).run().unwrap();
    assert_eq!(leader(&cluster.ok(&["endpoint", "status"])).1, next);
    let rejected = etcdctl(&at, &["move-leader", &old]).run_failing();
    rejected.expect("a follower must reject move-leader");
}

#[test]
fn cluster_works_with_auto_tls() {
    let setup = Setup {
        scheme: "https",
        server: &["--auto-tls", "--peer-auto-tls"],
        client: &["--insecure-transport=false", "--insecure-skip-tls-verify"],
        ..Setup::plain(3)
    };
    let cluster = Cluster::set_up(setup);
    cluster.ok(&["put", "k", "v"]);
    assert_eq!(cluster.ok(&["get", "k", "--print-value-only"]), "v\n");
    let health = cluster.ok(&["endpoint", "health", "--write-out=json"]);
    assert_eq!(health.matches("\"health\":true").count(), 3, "{health}");
}

/// An etcd process and its client endpoint.
struct Etcd {
    _process: Process,
    endpoint: String,
}

impl Etcd {
    fn start(program: &PathBuf, data: &std::path::Path) -> Self {
        let ports = lease_addresses(2);
        let client = format!("http://{}", ports[0]);
        let peer = format!("http://{}", ports[1]);
        let mut child = Command::new(program)
            .arg("--data-dir")
            .arg(data)
            .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &peer])
            .stderr(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        wait_until_ready(&mut child);
        Self {
            _process: Process(child),
            endpoint: client,
        }
    }
}

/// Runs an etcdctl command and returns its `key : value` lines, without the fields that identify the server.
fn query_fields(endpoint: &str, args: &[&str]) -> String {
    let text = etcdctl(endpoint, args).arg("--write-out=fields").run().unwrap();
    let server_fields = ["\"ClusterID\"", "\"MemberID\"", "\"RaftTerm\""];
    let lines = text
        .lines()
        .filter(|line| !server_fields.iter().any(|name| line.starts_with(name)));
    lines.collect::<Vec<_>>().join("\n")
}

#[test]
fn etcd_restores_from_our_snapshot() {
    let etcd = tool("etcd");
    let etcdutl = tool("etcdutl");
    let cluster = Cluster::start(1);
    let put = |n: usize| format!("put key-{:03} {:?}\n", n % 40, n.to_string().repeat(n % 50));
    for first in (0..300).step_by(10) {
        let puts = String::from_iter((first..first + 10).map(put));
        cluster.with_input(&["txn"], &format!("\n{puts}\n\n"));
    }
    for key in ["key-007", "key-011"] {
        cluster.ok(&["del", key]);
    }
    let granted = cluster.ok(&["lease", "grant", "6000"]);
    let id = granted.split(' ').nth(1).unwrap();
    cluster.ok(&["put", "leased", "v", "--lease", id]);
    cluster.ok(&["compaction", "15"]);
    cluster.with_input(&["txn"], "\nput z 1\nput y 2\ndel key-020\n\n\n");
    cluster.ok(&["put", "key-007", "back"]);
    let file = cluster.dir.path().join("snapshot.db");
    let data = cluster.dir.path().join("restored");
    cluster.ok(&["snapshot", "save", file.to_str().unwrap()]);
    let run = |args: &[&str]| Command::new(&etcdutl).args(args).arg(&file).run().unwrap();
    let status = run(&["--write-out=fields", "snapshot", "status"]);
    assert!(status.contains("\"Revision\" : 36"), "{status}");
    run(&["snapshot", "restore", "--data-dir", data.to_str().unwrap()]);
    let theirs = Etcd::start(&etcd, &data);
    let ours = &cluster.endpoints[0];
    let queries: [&[&str]; 8] = [
        &["get", "", "--prefix"],
        &["get", "", "--prefix", "--rev=15"],
        &["get", "", "--prefix", "--rev=20"],
        &["get", "", "--prefix", "--rev=33"],
        &["get", "key-007", "--rev=31"],
        &["get", "key-007", "--rev=32"],
        &["lease", "list"],
        &["get", "leased"],
    ];
    for query in queries {
        let [want, have] = [&theirs.endpoint, ours].map(|endpoint| query_fields(endpoint, query));
        assert_eq!(have, want, "{query:?} (left: Hanse, right: etcd)");
    }
    let compacted = etcdctl(&theirs.endpoint, &["get", "leased", "--rev=14"])
        .run_failing()
        .unwrap();
    assert!(compacted.contains("has been compacted"), "{compacted}");
}

/// Returns the name and type of each metric served at a client address.
fn metric_types(address: &str) -> BTreeMap<String, String> {
    let text = http_get(address, "/metrics");
    let kinds = text.lines().filter_map(|line| line.strip_prefix("# TYPE "));
    let kinds = kinds.filter_map(|line| line.split_once(' '));
    kinds.map(|(name, kind)| (name.to_owned(), kind.to_owned())).collect()
}

fn http_get(endpoint: &str, path: &str) -> String {
    let address = endpoint.split_once("://").unwrap().1;
    let mut stream = std::net::TcpStream::connect(address).unwrap();
    write!(stream, "GET {path} HTTP/1.0\r\n\r\n").unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    text
}

/// Metrics that common etcd dashboards and alerts use.
const METRICS: &[&str] = &[
    "etcd_server_has_leader",
    "etcd_server_is_leader",
    "etcd_server_is_learner",
    "etcd_server_id",
    "etcd_server_version",
    "etcd_server_leader_changes_seen_total",
    "etcd_server_proposals_committed_total",
    "etcd_server_proposals_applied_total",
    "etcd_server_proposals_pending",
    "etcd_server_proposals_failed_total",
    "etcd_server_apply_duration_seconds",
    "etcd_server_snapshot_apply_in_progress_total",
    "etcd_server_quota_backend_bytes",
    "etcd_disk_wal_fsync_duration_seconds",
    "etcd_disk_backend_commit_duration_seconds",
    "etcd_mvcc_db_total_size_in_bytes",
    "etcd_mvcc_db_total_size_in_use_in_bytes",
    "etcd_mvcc_put_total",
    "etcd_mvcc_delete_total",
    "etcd_mvcc_txn_total",
    "etcd_mvcc_range_total",
    "etcd_debugging_mvcc_keys_total",
    "etcd_debugging_mvcc_current_revision",
    "etcd_debugging_mvcc_compact_revision",
    "etcd_debugging_mvcc_watcher_total",
    "etcd_debugging_mvcc_slow_watcher_total",
    "etcd_debugging_mvcc_pending_events_total",
    "etcd_debugging_mvcc_events_total",
    "etcd_debugging_lease_granted_total",
    "etcd_debugging_lease_revoked_total",
    "etcd_debugging_lease_renewed_total",
    "etcd_debugging_server_lease_expired_total",
    "grpc_server_started_total",
    "grpc_server_handled_total",
    "process_resident_memory_bytes",
    "process_virtual_memory_bytes",
    "process_open_fds",
];

/// Returns the value of the single line that starts with `prefix`.
fn sample_value(text: &str, prefix: &str) -> f64 {
    let found: Vec<_> = text.lines().filter_map(|line| line.strip_prefix(prefix)).collect();
    let [one] = found[..] else { panic!("{prefix} in {text}") };
    one.trim().parse().unwrap()
}

#[test]
fn etcd_dashboard_metrics_match_etcd() {
    let cluster = Cluster::start(1);
    let etcd = tool("etcd");
    let dir = tempfile::tempdir().unwrap();
    let etcd = Etcd::start(&etcd, dir.path());
    for endpoint in [&etcd.endpoint, &cluster.endpoints[0]] {
        query_fields(endpoint, &["put", "k", "v"]);
        query_fields(endpoint, &["put", "l", "v"]);
        query_fields(endpoint, &["del", "k"]);
        query_fields(endpoint, &["get", "l"]);
        query_fields(endpoint, &["lease", "grant", "600"]);
    }
    let theirs = metric_types(&etcd.endpoint);
    let ours = metric_types(&cluster.endpoints[0]);
    for name in METRICS {
        assert!(theirs.contains_key(*name), "etcd does not export {name}");
        assert_eq!(ours.get(*name), theirs.get(*name), "{name}");
    }
    // Any other metric must have the `hanse_` prefix, so that it is not mistaken for one of etcd's.
    let unexpected = ours
        .keys()
        .filter(|name| !theirs.contains_key(*name) && !name.starts_with("hanse_"));
    assert_eq!(unexpected.collect::<Vec<_>>(), Vec::<&String>::new());
    let theirs = http_get(&etcd.endpoint, "/metrics");
    let ours = http_get(&cluster.endpoints[0], "/metrics");
    for sample in [
        "etcd_mvcc_put_total ",
        "etcd_mvcc_delete_total ",
        "etcd_debugging_lease_granted_total ",
        "etcd_server_has_leader ",
        "etcd_server_is_leader ",
        "etcd_server_leader_changes_seen_total ",
        "etcd_debugging_mvcc_current_revision ",
        "etcd_server_proposals_failed_total ",
        "grpc_server_started_total{grpc_method=\"Put\",grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"} ",
        "grpc_server_handled_total{grpc_code=\"OK\",grpc_method=\"Range\",grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"} ",
    ] {
        assert_eq!(sample_value(&ours, sample), sample_value(&theirs, sample), "{sample}");
    }
    assert!(sample_value(&ours, "etcd_disk_wal_fsync_duration_seconds_count ") >= 4.0);
    assert!(sample_value(&ours, "hanse_store_commit_duration_seconds_count ") >= 4.0);
    assert!(sample_value(&ours, "hanse_store_keyspace_bytes{keyspace=\"registry\"} ") > 0.0);
}
