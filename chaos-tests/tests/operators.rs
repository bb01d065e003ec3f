//! What operators do. On their port real etcdctl sees and mends the store of one tenant cluster, past its API server, and nothing of another one; and they say in which region the
//! leaders are.

#![allow(missing_docs, reason = "test code")]

use anyhow::{Context as _, Result, ensure};
use hanse_chaos_tests::World;
use hanse_chaos_tests::programs::tool;
use serde_json::Value;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const BLOCK: u8 = 71;
/// For leaders to move, on a slow machine.
const LIMIT: Duration = Duration::from_secs(60);

/// What a shell would have after `eval "$(hanse server store-pass ...)"`.
struct Operator(Vec<(String, String)>);

impl Operator {
    fn of(world: &World, tenant: &str) -> Result<Self> {
        let (config, dir) = (
            world.region("us").join("server.toml"),
            world.folder(&format!("pass-{tenant}")),
        );
        let text = |path: &Path| path.display().to_string();
        let told = world.hanse(&[
            "server",
            "store-pass",
            tenant,
            "--config",
            &text(&config),
            "--dir",
            &text(&dir),
        ])?;
        let variable = |line: &str| {
            let (name, value) = line.strip_prefix("export ")?.split_once('=')?;
            Some((name.to_owned(), value.trim_matches('\'').to_owned()))
        };
        Ok(Self(told.lines().filter_map(variable).collect()))
    }

    fn etcdctl(&self, args: &[&str]) -> Result<String> {
        let mut command = Command::new(tool("etcdctl")?);
        let output = command.envs(self.0.iter().cloned()).args(args).output()?;
        let told = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "etcdctl {args:?}: {told}");
        Ok(String::from_utf8(output.stdout)?)
    }
}

#[test]
fn operators_see_to_stores_and_choose_who_leads() -> Result<()> {
    let world = World::up(BLOCK)?;
    etcdctl_sees_to_the_store_of_one_tenant_cluster(&world)?;
    refusals_of_the_store_come_through_agent_and_tunnel(&world)?;
    leaders_go_where_they_are_wanted(&world)?;
    a_store_is_read_without_a_quorum(&world)?;
    world.finish()
}

/// Go's gRPC is stricter than Rust's about how a call ends, and API servers tell errors apart by their words.
fn refusals_of_the_store_come_through_agent_and_tunnel(world: &World) -> Result<()> {
    let socket = world.store_sockets().pop().context("no API server runs")?;
    let inside = Operator(vec![("ETCDCTL_ENDPOINTS".to_owned(), socket)]);
    let says = |outcome: Result<String>, words: &str| {
        let told = outcome.err().map(|error| format!("{error:#}")).unwrap_or_default();
        ensure!(told.contains(words), "not `{words}`, but: {told}");
        Ok(())
    };
    says(inside.etcdctl(&["get", "k", "--rev=99999999"]), "is a future revision")?;
    says(
        inside.etcdctl(&["put", "k", "v", "--lease=1"]),
        "requested lease not found",
    )?;
    inside.etcdctl(&["compaction", "20"])?;
    says(inside.etcdctl(&["get", "k", "--rev=10"]), "has been compacted")?;
    // What an operator's limit looks like from inside.
    world.hanse(&["connect", "--management"])?;
    let limit = "hanse.dev/store-bytes=16777216";
    let annotate = ["-n", "p-default", "annotate", "virtualclusterinstance", "one", limit];
    world.kubectl("hanse_management", &annotate)?;
    let file = world.folder("large");
    std::fs::write(&file, "v".repeat(1_000_000))?;
    let (from, mut made) = (format!("--from-file={}", file.display()), 0);
    world.until("a full store", LIMIT, || {
        made += 1;
        let name = format!("more-{made}");
        let created = world.kubectl("hanse_one_default", &["create", "configmap", &name, &from]);
        says(created, "database space exceeded")
    })?;
    Ok(())
}

/// In an emergency: two of three servers are gone.
fn a_store_is_read_without_a_quorum(world: &World) -> Result<()> {
    let one = Operator::of(world, "one")?;
    for region in ["eu", "ap"] {
        world.hanse(&["kill", region])?;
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

fn leaders_go_where_they_are_wanted(world: &World) -> Result<()> {
    let led_from = |council: &str, tenants: &str| {
        let what = format!("leaders in {council} and {tenants}");
        world.until(&what, LIMIT, || {
            let now = (world.leader(0)?, world.leader(1)?);
            ensure!(now == (council.to_owned(), tenants.to_owned()), "they are in {now:?}");
            Ok(())
        })
    };
    for region in ["us", "ap"] {
        world.hanse(&["server", "lead", region])?;
        led_from(region, region)?;
    }
    world.hanse(&["server", "lead", "eu", "--group", "tenants"])?;
    led_from("ap", "eu")?;
    let unknown = world.hanse(&["server", "lead", "mars"]);
    ensure!(unknown.is_err_and(|error| format!("{error:#}").contains("ap, eu, us")));
    world.hanse(&["server", "lead", "--anywhere"]).map(|_| ())
}

fn etcdctl_sees_to_the_store_of_one_tenant_cluster(world: &World) -> Result<()> {
    let context = world.tenant("one", "eu")?;
    world.kubectl(&context, &["create", "configmap", "kept", "--from-literal=v=1"])?;
    let one = Operator::of(world, "one")?;
    let key = "/registry/configmaps/default/kept";
    ensure!(one.etcdctl(&["get", key, "--keys-only"])?.trim() == key);
    // What an API server cannot read any more, an operator takes away.
    one.etcdctl(&["del", key])?;
    let gone = world.kubectl(&context, &["get", "configmap", "kept"]);
    ensure!(gone.is_err(), "{gone:?}");
    let health: Value = serde_json::from_str(&one.etcdctl(&["endpoint", "health", "-w", "json"])?)?;
    ensure!(health[0]["health"] == true, "{health}");
    // It leaves as etcd's own database.
    let file = world.folder("one.db").display().to_string();
    one.etcdctl(&["snapshot", "save", &file])?;
    let size = std::fs::metadata(&file).context("the snapshot")?.len();
    ensure!(size > 100_000, "{size} bytes are no tenant");
    // Of what there is not, nothing is seen, and members are not his business.
    let none = Operator::of(world, "none")?.etcdctl(&["get", "", "--prefix"]);
    let told = none.err().map(|error| format!("{error:#}")).unwrap_or_default();
    ensure!(told.contains("tenant cluster default/none has no store"), "{told}");
    ensure!(one.etcdctl(&["member", "remove", "1"]).is_err());
    // Whoever has another certificate of the system is no operator.
    let pki = world.home().join("pki");
    let mut server = Operator(one.0.clone());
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
