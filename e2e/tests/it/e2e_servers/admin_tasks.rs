//! Tests administrator tasks. On the admin etcd port, the real etcdctl can inspect and repair the store of one tenant
//! cluster, bypassing its API server, and cannot see any other. Administrators can also choose the region of the Raft
//! leaders.

use anyhow::{Context as _, Result, ensure};
use hanse_e2e::{Installation, MANAGEMENT, ensure_fails};
use hanse_testkit::blocking::eventually;
use hanse_testkit::{Run as _, tool};
use serde_json::Value;
use std::process::Command;

/// The environment of a shell after `eval "$(hanse server etcd-cert ...)"`.
struct EtcdctlEnv(Vec<(String, String)>);

impl EtcdctlEnv {
    fn for_tenant(installation: &Installation, tenant: &str) -> Result<Self> {
        let config = installation.region_dir("us").join("server.toml");
        let dir = installation.scratch_path(&format!("pass-{tenant}"));
        let mut command = installation.hanse_command();
        command.args(["server", "etcd-cert", tenant]);
        let exports = command.arg("--config").arg(config).arg("--dir").arg(dir).run()?;
        let variable = |line: &str| {
            let (name, value) = line.strip_prefix("export ")?.split_once('=')?;
            Some((name.to_owned(), value.trim_matches('\'').to_owned()))
        };
        Ok(Self(exports.lines().filter_map(variable).collect()))
    }

    fn etcdctl(&self, args: &[&str]) -> Result<String> {
        Command::new(tool("etcdctl"))
            .envs(self.0.iter().cloned())
            .args(args)
            .run()
    }
}

#[test]
fn administrators_can_access_tenant_stores_and_place_leaders() -> Result<()> {
    let installation = Installation::up()?;
    check_etcdctl_access(&installation)?;
    check_store_errors_are_forwarded(&installation)?;
    check_leader_preference(&installation)?;
    check_read_without_quorum(&installation)?;
    installation.finish()
}

/// Checks store errors with a Go client. Go's gRPC is stricter than Rust's about how a call ends, and API servers
/// distinguish errors by their text.
fn check_store_errors_are_forwarded(installation: &Installation) -> Result<()> {
    let socket = installation.store_sockets().pop().context("no API server is running")?;
    let inside = EtcdctlEnv(vec![("ETCDCTL_ENDPOINTS".to_owned(), socket)]);
    ensure_fails(inside.etcdctl(&["get", "k", "--rev=99999999"]), "is a future revision")?;
    ensure_fails(
        inside.etcdctl(&["put", "k", "v", "--lease=1"]),
        "requested lease not found",
    )?;
    inside.etcdctl(&["compaction", "20"])?;
    ensure_fails(inside.etcdctl(&["get", "k", "--rev=10"]), "has been compacted")?;
    // A quota set by an administrator shows up inside the tenant as etcd's usual error.
    let limit = r#"--patch={"spec":{"storeBytes":16777216}}"#;
    let patch = ["-n", "p-default", "patch", "vci", "one", "--type=merge", limit];
    installation.kubectl(MANAGEMENT, &patch)?;
    let file = installation.scratch_path("large");
    std::fs::write(&file, "v".repeat(1_000_000))?;
    let from = format!("--from-file={}", file.display());
    let mut created = 0;
    eventually("a full store", || {
        created += 1;
        let name = format!("more-{created}");
        let created = installation.kubectl("hanse_one_default", &["create", "configmap", &name, &from]);
        ensure_fails(created, "database space exceeded")
    })?;
    Ok(())
}

/// Checks that a store can be read in an emergency, with two of three servers down.
fn check_read_without_quorum(installation: &Installation) -> Result<()> {
    let one = EtcdctlEnv::for_tenant(installation, "one")?;
    for region in ["eu", "ap"] {
        installation.hanse(&["kill", region])?;
    }
    let args = [
        "get",
        "/registry/namespaces/",
        "--prefix",
        "--keys-only",
        "--consistency=s",
    ];
    let keys = one.etcdctl(&args)?;
    ensure!(keys.contains("/registry/namespaces/default"), "{keys}");
    Ok(())
}

fn check_leader_preference(installation: &Installation) -> Result<()> {
    let wait_for_leaders = |management: &str, tenants: &str| {
        let what = format!("leaders in {management} and {tenants}");
        eventually(&what, || {
            let now = (installation.leader(0)?, installation.leader(1)?);
            ensure!(
                now == (management.to_owned(), tenants.to_owned()),
                "the leaders are in unexpected regions: {now:?}"
            );
            Ok(())
        })
    };
    for region in ["us", "ap"] {
        installation.hanse(&["server", "leader-preference", region])?;
        wait_for_leaders(region, region)?;
    }
    installation.hanse("server leader-preference eu --group tenants")?;
    wait_for_leaders("ap", "eu")?;
    ensure_fails(installation.hanse("server leader-preference mars"), "ap, eu, us")?;
    installation.hanse("server leader-preference --clear").map(|_| ())
}

fn check_etcdctl_access(installation: &Installation) -> Result<()> {
    let context = installation.create_tenant("one", "eu")?;
    installation.kubectl(&context, "create configmap kept --from-literal=v=1")?;
    let one = EtcdctlEnv::for_tenant(installation, "one")?;
    let key = "/registry/configmaps/default/kept";
    ensure!(one.etcdctl(&["get", key, "--keys-only"])?.trim() == key);
    // An administrator can delete an object that the API server can no longer read.
    one.etcdctl(&["del", key])?;
    let gone = installation.kubectl(&context, "get configmap kept");
    ensure!(gone.is_err(), "{gone:?}");
    let health: Value = serde_json::from_str(&one.etcdctl(&["endpoint", "health", "-w", "json"])?)?;
    ensure!(health[0]["health"] == true, "{health}");
    // A snapshot is in etcd's own database format.
    let file = installation.scratch_path("one.db").display().to_string();
    one.etcdctl(&["snapshot", "save", &file])?;
    let size = std::fs::metadata(&file).context("stat the snapshot file")?.len();
    ensure!(size > 100_000, "the snapshot is too small for a tenant: {size} bytes");
    // A tenant that does not exist has no store, and the certificate does not allow membership changes.
    let none = EtcdctlEnv::for_tenant(installation, "none")?.etcdctl(&["get", "", "--prefix"]);
    ensure_fails(none, "tenant cluster default/none has no store")?;
    ensure!(one.etcdctl(&["member", "remove", "1"]).is_err());
    // Other certificates of the installation are not accepted.
    let pki = installation.home().join("pki");
    let mut server = EtcdctlEnv(one.0.clone());
    for (name, value) in &mut server.0 {
        match name.as_str() {
            "ETCDCTL_CERT" => *value = pki.join("eu-1.pem").display().to_string(),
            "ETCDCTL_KEY" => *value = pki.join("eu-1-key.pem").display().to_string(),
            _ => {}
        }
    }
    ensure!(
        server
            .etcdctl(&["get", "", "--prefix", "--command-timeout=2s"])
            .is_err()
    );
    Ok(())
}
