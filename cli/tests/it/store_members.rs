//! Tests of membership changes in `hanse store`, with real processes driven by etcdctl and compared with etcd.

use crate::support::processes::{Process, etcdctl, lease_addresses, wait_until_ready};
use hanse_testkit::{Run as _, blocking, hanse_binary, tool};
use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use tempfile::TempDir;

/// Name, URLs and data directory of a member.
struct MemberSpec {
    name: String,
    client: String,
    peer: String,
    dir: PathBuf,
}

fn member_specs(dir: &Path, count: usize) -> Vec<MemberSpec> {
    let ports = lease_addresses(2 * count);
    let member = |n: usize| MemberSpec {
        name: format!("m{n}"),
        client: format!("http://{}", ports[2 * n]),
        peer: format!("http://{}", ports[2 * n + 1]),
        dir: dir.join(format!("m{n}")),
    };
    (0..count).map(member).collect()
}

/// Adds the flags that etcd and `hanse store` have in common.
fn flags(mut command: Command, member: &MemberSpec, cluster: &[&MemberSpec], state: &str) -> Command {
    let all: Vec<String> = cluster.iter().map(|one| format!("{}={}", one.name, one.peer)).collect();
    command
        .args(["--name", &member.name, "--initial-cluster", &all.join(",")])
        .args(["--initial-cluster-state", state])
        .args([
            "--listen-client-urls",
            &member.client,
            "--advertise-client-urls",
            &member.client,
        ])
        .args([
            "--listen-peer-urls",
            &member.peer,
            "--initial-advertise-peer-urls",
            &member.peer,
        ])
        .arg("--data-dir")
        .arg(&member.dir)
        .env_remove("HANSE_LOG")
        .stderr(Stdio::piped());
    command
}

fn hanse(member: &MemberSpec, cluster: &[&MemberSpec], state: &str) -> Process {
    let mut command = Command::new(hanse_binary());
    // A busy machine must not cause an election.
    command.args(["store", "--election-timeout=4000"]);
    Process(flags(command, member, cluster, state).spawn().unwrap())
}

fn ok(endpoint: &str, args: &[&str]) -> String {
    etcdctl(endpoint, args).run().unwrap()
}

/// Returns etcdctl's last error line, or an empty string if the command succeeds.
fn last_error(endpoint: &str, args: &[&str]) -> String {
    let output = etcdctl(endpoint, args).output().unwrap();
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    let last = text.lines().rfind(|line| line.starts_with("Error: "));
    last.unwrap_or_default().to_owned()
}

/// Returns the ID of the member with this peer URL.
fn id_of(endpoint: &str, peer: &str) -> String {
    let list = ok(endpoint, &["member", "list"]);
    let line = list.lines().find(|line| line.contains(peer)).unwrap();
    line.split(", ").next().unwrap().to_owned()
}

/// Background writers whose puts must all succeed. etcd's client never retries a put.
struct Load {
    stop: Arc<AtomicBool>,
    done: Arc<AtomicUsize>,
    writers: Vec<std::thread::JoinHandle<Option<String>>>,
}

impl Load {
    fn start(endpoint: &str) -> Self {
        let stop = Arc::<AtomicBool>::default();
        let done = Arc::<AtomicUsize>::default();
        let writer = |writer: usize| {
            let stop = Arc::clone(&stop);
            let done = Arc::clone(&done);
            let endpoint = endpoint.to_owned();
            std::thread::spawn(move || {
                for n in 0.. {
                    if stop.load(Ordering::Relaxed) {
                        break;
                    }
                    if let Err(error) = etcdctl(&endpoint, &["put", &format!("load/{writer}/{n}"), "v"]).run() {
                        return Some(error.to_string());
                    }
                    done.fetch_add(1, Ordering::Relaxed);
                }
                None
            })
        };
        let writers = (0..3).map(writer).collect();
        Self { stop, done, writers }
    }

    fn more(&self, n: usize) {
        let until = self.done.load(Ordering::Relaxed) + n;
        blocking::eventually("puts", || self.done.load(Ordering::Relaxed) >= until).unwrap();
    }

    fn finish(self) -> usize {
        self.stop.store(true, Ordering::Relaxed);
        for writer in self.writers {
            assert_eq!(writer.join().unwrap(), None, "a put failed");
        }
        self.done.load(Ordering::Relaxed)
    }
}

fn is_voter(member: &MemberSpec) -> bool {
    let output = etcdctl(&member.client, &["endpoint", "status", "--write-out=json"]).run();
    output.is_ok_and(|text| text.contains("\"Status\"") && !text.contains("\"isLearner\":true"))
}

#[test]
fn scaling_from_one_to_three_members_and_back_fails_no_put() {
    let dir = TempDir::new().unwrap();
    let all = member_specs(dir.path(), 3);
    let first = &all[0];
    let second = &all[1];
    let third = &all[2];
    let mut one = hanse(first, &[first], "new");
    wait_until_ready(&mut one.0);
    let big = "x".repeat(100_000);
    for n in 0..50 {
        ok(&first.client, &["put", &format!("big/{n}"), &big]);
    }
    let load = Load::start(&first.client);
    // Add a voter. It replicates as a learner first, and votes once it has caught up.
    let output = ok(
        &first.client,
        &["member", "add", &second.name, "--peer-urls", &second.peer],
    );
    assert!(output.contains("ETCD_INITIAL_CLUSTER_STATE=\"existing\""), "{output}");
    load.more(10);
    let mut two = hanse(second, &[first, second], "existing");
    wait_until_ready(&mut two.0);
    blocking::eventually("the vote of the second", || is_voter(second)).unwrap();
    // Add a learner through the follower, once that has been up for the 5 s that etcd requires. Kill the learner while
    // it catches up, and restart it.
    let learner = ["member", "add", &third.name, "--learner", "--peer-urls", &third.peer];
    blocking::eventually("the end of the second's first seconds", || {
        let last_error = last_error(&second.client, &learner);
        assert!(
            last_error.is_empty() || last_error.contains("unhealthy cluster"),
            "{last_error}"
        );
        last_error.is_empty()
    })
    .unwrap();
    let id = id_of(&first.client, &third.peer);
    assert!(last_error(&second.client, &["member", "promote", &id]).contains("in sync with leader"));
    for _ in 0..2 {
        let three = hanse(third, &[first, second, third], "existing");
        blocking::eventually("the place of the third", || third.dir.join("raft/server-id").exists()).unwrap();
        drop(three);
        load.more(10);
    }
    let mut three = hanse(third, &[first, second, third], "existing");
    wait_until_ready(&mut three.0);
    assert!(!is_voter(third));
    blocking::eventually("the promotion", || {
        let last_error = last_error(&second.client, &["member", "promote", &id]);
        assert!(
            last_error.is_empty() || last_error.contains("in sync with leader"),
            "{last_error}"
        );
        last_error.is_empty()
    })
    .unwrap();
    blocking::eventually("three members that run", || {
        let list = ok(&third.client, &["member", "list"]);
        let fine = |line: &str| line.contains(", started, m") && line.ends_with(", false");
        list.lines().count() == 3 && list.lines().all(fine)
    })
    .unwrap();
    load.more(20);
    for (member, process) in [(third, &mut three), (second, &mut two)] {
        ok(
            &first.client,
            &["member", "remove", &id_of(&first.client, &member.peer)],
        );
        let ended = blocking::eventually("the end of the removed member", || process.0.try_wait().unwrap()).unwrap();
        assert!(!ended.success());
        load.more(20);
    }
    let puts = load.finish();
    println!("{puts} puts while members came and went");
    let count = ok(
        &first.client,
        &["get", "load/", "--prefix", "--count-only", "--write-out=fields"],
    );
    assert!(count.contains(&format!("\"Count\" : {puts}\n")), "{puts}: {count}");
    // A removed member cannot rejoin with its old data.
    let mut again = hanse(second, &[first, second], "existing");
    let mut output = String::new();
    again.0.stderr.take().unwrap().read_to_string(&mut output).unwrap();
    assert!(output.contains("was removed from the cluster permanently"), "{output}");
    assert_eq!(ok(&first.client, &["member", "list"]).lines().count(), 1);
}

/// Sends the same requests to etcd and to `hanse store`, and compares the errors.
#[test]
fn member_errors_match_etcd_exactly() {
    let etcd = tool("etcd");
    let dir = TempDir::new().unwrap();
    let all = member_specs(dir.path(), 2);
    let mut theirs = Process(flags(Command::new(etcd), &all[0], &[&all[0]], "new").spawn().unwrap());
    wait_until_ready(&mut theirs.0);
    let mut ours = hanse(&all[1], &[&all[1]], "new");
    wait_until_ready(&mut ours.0);
    // Runs a series of member commands with each server's own IDs and URLs, and collects the errors.
    let collect_errors = |member: &MemberSpec| {
        let own = id_of(&member.client, &member.peer);
        let member_error = |args: &[&str]| last_error(&member.client, &[&["member"], args].concat());
        let nowhere = "http://127.0.0.1:9";
        let mut output = vec![
            member_error(&["remove", "1234"]),
            member_error(&["promote", "1234"]),
            member_error(&["update", "1234", "--peer-urls", nowhere]),
            member_error(&["promote", &own]),
            member_error(&["remove", &own]),
            member_error(&["add", "x", "--peer-urls", &member.peer]),
            member_error(&["add", "x", "--learner", "--peer-urls", &member.peer]),
            member_error(&["add", "x", "--peer-urls", "ftp://127.0.0.1:9"]),
            member_error(&["add", "x", "--peer-urls", "http://127.0.0.1"]),
            member_error(&["add", "x", "--peer-urls", "http://127.0.0.1:9/path"]),
            member_error(&["add", "l", "--learner", "--peer-urls", nowhere]),
        ];
        let learner = id_of(&member.client, nowhere);
        // etcd derives IDs from the URL and the current second, so no URL is added twice.
        output.extend([
            member_error(&["add", "m", "--learner", "--peer-urls", "http://127.0.0.1:10"]),
            member_error(&["promote", &learner]),
            member_error(&["update", &learner, "--peer-urls", &member.peer]),
            member_error(&["update", &learner, "--peer-urls", "http://127.0.0.1:11"]),
            member_error(&["remove", &learner]),
            member_error(&["remove", &learner]),
            member_error(&["promote", &learner]),
            // From here on etcd has no quorum but still rejects requests. Hanse keeps its quorum until the new member
            // votes.
            member_error(&["add", "v", "--peer-urls", "http://127.0.0.1:12"]),
            member_error(&["add", "w", "--peer-urls", "http://127.0.0.1:13"]),
        ]);
        output
    };
    let etcd_errors = collect_errors(&all[0]);
    let hanse_errors = collect_errors(&all[1]);
    assert_eq!(hanse_errors, etcd_errors);
    let rejected = hanse_errors.iter().filter(|line| !line.is_empty()).count();
    assert_eq!((rejected, hanse_errors.len()), (16, 20), "{hanse_errors:?}");
}

/// Starts an etcdctl watch, which requires a leader, and writes its output to `file`.
fn watch_into(endpoint: &str, file: &Path) -> Process {
    let output = File::create(file).unwrap();
    let mut command = etcdctl(endpoint, &["watch", "k"]);
    Process(
        command
            .stdout(output.try_clone().unwrap())
            .stderr(output)
            .spawn()
            .unwrap(),
    )
}

/// With two of three members down, both etcd and Hanse end open watches and reject new ones with a "no leader" error.
#[test]
fn watch_that_requires_a_leader_ends_without_one() {
    let etcd = tool("etcd");
    for ours in [false, true] {
        let dir = TempDir::new().unwrap();
        let all = member_specs(dir.path(), 3);
        let members: Vec<&MemberSpec> = all.iter().collect();
        let start = |member: &MemberSpec| match ours {
            true => hanse(member, &members, "new"),
            false => Process(flags(Command::new(&etcd), member, &members, "new").spawn().unwrap()),
        };
        let mut running: Vec<Process> = all.iter().map(start).collect();
        running.iter_mut().for_each(|member| wait_until_ready(&mut member.0));
        let endpoint = &all[0].client;
        let open = dir.path().join("open");
        let late_file = dir.path().join("late");
        let mut watch = watch_into(endpoint, &open);
        blocking::eventually("first event", || {
            ok(endpoint, &["put", "k", "v"]);
            fs::read_to_string(&open).unwrap().contains("PUT")
        })
        .unwrap();
        running.truncate(1);
        for (watch, file) in [(&mut watch, &open), (&mut watch_into(endpoint, &late_file), &late_file)] {
            let ended = blocking::eventually("end of the watch", || watch.0.try_wait().unwrap()).unwrap();
            let output = fs::read_to_string(file).unwrap();
            assert!(
                !ended.success() && output.contains("etcdserver: no leader"),
                "ours: {ours}, {output}"
            );
        }
        let old = ["get", "k", "--consistency=s", "--print-value-only"];
        assert_eq!(
            ok(endpoint, &old),
            "v\n",
            "serializable reads must work without a leader"
        );
    }
}
