//! Tests the isolation of tenants' processes, with shell scripts in place of the Kubernetes binaries.

use crate::tenant_failures::{Fixture, RunningAgent, SLEEP_SCRIPT};
use hanse_agent::config::UidRange;
use hanse_agent::files;
use hanse_agent::isolation::{CLAIMS_DIR, shared_dir_of};
use hanse_agent::paths::Layout;
use hanse_agent::process::real_uid;
use hanse_api::fleet::intent::TenantIsolation;
use hanse_testkit::{eventually, require_root};
use hanse_tunnel::AgentEvents;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Starts `tenants` and returns the PIDs of their API servers, and the reported isolation.
async fn start<const N: usize>(
    fixture: &Fixture,
    running: &RunningAgent,
    tenants: [&str; N],
) -> ([i32; N], TenantIsolation) {
    running.agent.intent("eu-1", fixture.intent(1, &tenants));
    let mut pids = [0; N];
    for (pid, tenant) in pids.iter_mut().zip(tenants) {
        *pid = fixture.wait_for_pid(tenant, None).await;
        eventually("it to be reported", async || {
            running.report_for(tenant).isolation.is_some()
        })
        .await
        .unwrap();
    }
    let isolation = running.report_for(tenants[0]).isolation.unwrap();
    let is_root = rustix::process::geteuid().is_root();
    assert_eq!(isolation.own_user, is_root && fixture.isolation.separate_users);
    assert_eq!(isolation.limited, !cgroup_dirs(fixture, tenants[0]).is_empty());
    (pids, isolation)
}

fn cgroup_dirs(fixture: &Fixture, tenant: &str) -> Vec<PathBuf> {
    let record = Layout::new(&fixture.data_dir()).tenant(tenant).cgroup_record();
    let text = fs::read_to_string(record).unwrap_or_default();
    let paths = text.split('"').filter(|part| part.starts_with('/'));
    paths.map(PathBuf::from).collect()
}

#[tokio::test]
async fn process_cannot_change_even_world_writable_files() {
    let fixture = Fixture::new();
    let open = fixture.dir.path().join("open");
    fs::create_dir(&open).unwrap();
    fs::write(open.join("victim"), "").unwrap();
    for (path, mode) in [(fixture.dir.path(), 0o755), (open.as_path(), 0o777)] {
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    }
    let script = format!(
        "cd {} || exit; rm -f victim; mkfifo fifo; ln -s / link; echo tried; {SLEEP_SCRIPT}",
        open.display()
    );
    let running = fixture.agent(&script).await;
    let (_, isolation) = start(&fixture, &running, ["a"]).await;
    let log = fixture.data_dir().join("tenants/a/log/kube-apiserver.log");
    eventually("it to have tried", async || {
        fs::read_to_string(&log).unwrap().contains("tried")
    })
    .await
    .unwrap();
    let expected: &[&str] = if isolation.read_only {
        &["victim"]
    } else {
        &["fifo", "link"]
    };
    assert_eq!(files::list_names(&open).unwrap(), expected);
    running.shut_down().await;
    fixture.shut_down().await;
}

#[tokio::test]
async fn missing_isolation_is_reported_or_stops_an_agent_that_requires_it() {
    let mut fixture = Fixture::new();
    fixture.isolation.separate_users = false;
    fixture.isolation.required = true;
    let error = fixture.try_agent(SLEEP_SCRIPT).await.err().unwrap().to_string();
    assert!(
        error.contains("isolation.required") && error.contains("a user per tenant"),
        "{error}"
    );
    fixture.isolation.required = false;
    let running = fixture.agent(SLEEP_SCRIPT).await;
    let (_, isolation) = start(&fixture, &running, ["a"]).await;
    assert!(!isolation.own_user);
    running.shut_down().await;
    fixture.shut_down().await;
}

/// Users and cgroups need privileges.
mod as_root {
    use super::*;

    /// Starts an agent and `tenants`, each with its own user.
    async fn start_with_users<const N: usize>(fixture: &Fixture, tenants: [&str; N]) -> (RunningAgent, [i32; N]) {
        require_root();
        let running = fixture.agent(SLEEP_SCRIPT).await;
        let (pids, _) = start(fixture, &running, tenants).await;
        (running, pids)
    }

    fn layout(fixture: &Fixture) -> Layout {
        let shared = shared_dir_of(&fixture.data_dir()).unwrap().unwrap();
        Layout::new(&fixture.data_dir()).with_shared_dir(&shared)
    }

    /// Returns true if user `uid` passes `test FLAG PATH`.
    fn may(uid: u32, flag: &str, path: &Path) -> bool {
        assert!(path.exists(), "{}", path.display());
        let mut test = Command::new("/bin/sh");
        test.args(["-c", "test $0 $1", flag]).arg(path).current_dir("/");
        test.uid(uid).gid(uid).status().unwrap().success()
    }

    fn status_field(pid: i32, name: &str) -> String {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        let value = status.lines().find_map(|line| line.strip_prefix(name));
        Vec::from_iter(value.unwrap().split_whitespace()).join(" ")
    }

    fn claim(uid: u32) -> PathBuf {
        Path::new(CLAIMS_DIR).join(uid.to_string())
    }

    #[tokio::test]
    async fn tenant_reaches_only_its_own_files_and_can_change_none() {
        let fixture = Fixture::new();
        let (running, pids) = start_with_users(&fixture, ["a", "b"]).await;
        let [a, b] = pids.map(|pid| real_uid(pid).unwrap());
        assert!(a != b && a != 0 && b != 0);
        for name in ["Uid:", "Gid:"] {
            assert_eq!(status_field(pids[0], name), format!("{a} {a} {a} {a}"));
        }
        assert_eq!(status_field(pids[0], "Groups:"), "");
        assert_eq!(status_field(pids[0], "NoNewPrivs:"), "1");
        assert_eq!(status_field(pids[0], "CapPrm:"), "0000000000000000");
        let layout = layout(&fixture);
        let dir = layout.tenant("a");
        // A writer that knows nothing about users.
        let later = dir.conf().join("later/file");
        files::private_dir(later.parent().unwrap()).unwrap();
        files::write_atomic(&later, b"x").unwrap();
        for file in [dir.pki().join("ca.key"), dir.pki().join("apiserver.key"), later] {
            assert!(may(a, "-r", &file) && !may(a, "-w", &file) && !may(b, "-r", &file));
        }
        // Connecting to a socket needs write permission.
        assert!(may(a, "-w", &layout.socket("a")) && !may(b, "-w", &layout.socket("a")));
        for dir in dir.all().iter().flat_map(|dir| dir.ancestors().take(3)) {
            assert!(!may(a, "-w", dir), "{}", dir.display());
        }
        assert!(!may(a, "-r", &layout.intent_store()) && !may(a, "-x", layout.root()));
        running.shut_down().await;
        let cgroups = cgroup_dirs(&fixture, "a");
        fixture.shut_down().await;
        assert!(!layout.programs().unwrap().parent().unwrap().exists());
        assert!(!claim(a).is_symlink() && cgroups.iter().all(|dir| !dir.exists()));
    }

    #[tokio::test]
    async fn reused_user_inherits_no_process_and_no_file() {
        let mut fixture = Fixture::new();
        // One ID that no concurrent run of this test uses.
        let uid = 1_910_000_000 + std::process::id();
        fixture.isolation.uids = UidRange { first: uid, last: uid };
        let (running, _) = start_with_users(&fixture, ["a"]).await;
        // A process that has left the tenant's process group and dropped its marker.
        let mut command = Command::new("/bin/sleep");
        command.arg("600").env_clear().current_dir("/").process_group(0);
        let mut escaped = command.stdout(Stdio::null()).uid(uid).gid(uid).spawn().unwrap();
        running.agent.intent("eu-1", fixture.intent(2, &["a", "b"]));
        let is_waiting = async || running.report_for("b").message.contains("isolation.uids");
        eventually("b to wait for a user", is_waiting).await.unwrap();
        assert_eq!(
            fixture.pid("b"),
            None,
            "a tenant must not fall back to the agent's user"
        );
        let old_files = layout(&fixture).tenant("a");
        let cgroups = cgroup_dirs(&fixture, "a");
        running.agent.intent("eu-1", fixture.intent(3, &["b"]));
        assert_eq!(real_uid(fixture.wait_for_pid("b", None).await), Some(uid));
        assert!(escaped.try_wait().unwrap().is_some());
        escaped.wait().unwrap();
        assert!(!old_files.readable().exists() && cgroups.iter().all(|dir| !dir.exists()));
        running.shut_down().await;
        fixture.shut_down().await;
    }

    #[tokio::test]
    async fn tenant_is_restarted_as_the_user_that_the_settings_call_for() {
        let mut fixture = Fixture::new();
        let (running, [mut pid]) = start_with_users(&fixture, ["a"]).await;
        let uid = real_uid(pid).unwrap();
        let shared = layout(&fixture).tenant("a");
        running.shut_down().await;
        // Without separate users, the files and processes belong to the agent itself.
        for separate_users in [false, true] {
            fixture.isolation.separate_users = separate_users;
            let running = fixture.agent(SLEEP_SCRIPT).await;
            let old = pid;
            pid = fixture.wait_for_pid("a", Some(old)).await;
            assert_eq!(real_uid(old), None);
            assert_eq!(real_uid(pid), Some(if separate_users { uid } else { 0 }));
            assert_eq!(shared.readable().exists(), separate_users);
            assert!(shared.root().join("pki/ca.key").is_file());
            running.shut_down().await;
        }
        fixture.shut_down().await;
    }

    #[tokio::test]
    async fn files_of_a_deleted_data_directory_are_removed_by_the_next_agent() {
        let abandoned = Fixture::new();
        let other = Fixture::new();
        let (running, [pid]) = start_with_users(&abandoned, ["a"]).await;
        let uid = real_uid(pid).unwrap();
        let dir = layout(&abandoned).tenant("a");
        running.shut_down().await;
        // Stop the tenant as after a crash, which leaves its shared directory.
        fs::remove_file(layout(&abandoned).shared_link()).unwrap();
        abandoned.shut_down().await;
        let running = other.agent(SLEEP_SCRIPT).await;
        eventually("it to be removed", async || {
            !dir.readable().exists() && !claim(uid).is_symlink()
        })
        .await
        .unwrap();
        running.shut_down().await;
        other.shut_down().await;
    }
}

/// Tests that need root and the memory controller of cgroup v1. Under v2, a test has no cgroup of its own.
mod with_memory_cgroup {
    use super::*;

    #[tokio::test]
    async fn tenant_at_its_memory_limit_is_told_why_and_affects_no_other() {
        require_root();
        let mut fixture = Fixture::new();
        fixture.isolation.memory_mib = 64;
        // On SIGUSR1, the script becomes a process that needs 256 MiB.
        let script = "trap 'exec dd if=/dev/zero of=/dev/null bs=256M count=1' USR1; echo waiting; sleep 600 & wait";
        let running = fixture.agent(script).await;
        let ([a, b], isolation) = start(&fixture, &running, ["a", "b"]).await;
        assert!(isolation.limited, "{isolation:?}");
        let log = fixture.data_dir().join("tenants/a/log/kube-apiserver.log");
        eventually("it to wait", async || {
            fs::read_to_string(&log).unwrap().contains("waiting")
        })
        .await
        .unwrap();
        let pid = rustix::process::Pid::from_raw(a).unwrap();
        rustix::process::kill_process(pid, rustix::process::Signal::USR1).unwrap();
        eventually("it to have exited", async || running.report_for("a").restarts > 0)
            .await
            .unwrap();
        let message = running.report_for("a").message;
        assert!(message.contains("memory limit of 64 MiB"), "{message}");
        assert_eq!((fixture.pid("b"), running.report_for("b").restarts), (Some(b), 0));
        running.shut_down().await;
        fixture.shut_down().await;
    }
}
