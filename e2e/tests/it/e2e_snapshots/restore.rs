//! Restores that lose their server, and the limits of what a project member gains from a restore or a clone.

use anyhow::{Result, bail, ensure};
use hanse_e2e::{Installation, MANAGEMENT, REGIONS, ensure_fails};
use hanse_testkit::blocking::eventually;
use hanse_testkit::{Run as _, TIMEOUT};
use serde_json::{Value, json};
use std::fs;

const WORK: &str = "hanse_work_default";
/// Number of Secrets of a megabyte, which make the copy slow enough to be interrupted.
const SECRETS: usize = 8;

fn create(installation: &Installation, context: &str, object: &Value) -> Result<String> {
    installation
        .kubectl_command(context, "create -o=jsonpath={.status} -f -")
        .input(object.to_string())?
        .run()
}

fn secret(metadata: &Value, fields: Value) -> Value {
    let mut secret = fields;
    (secret["apiVersion"], secret["kind"], secret["metadata"]) = ("v1".into(), "Secret".into(), metadata.clone());
    secret
}

/// Returns the region whose server holds the fleet lease. There must be a snapshot.
pub(super) fn fleet_coordinator(installation: &Installation) -> Option<&'static str> {
    // Only the fleet's coordinator reports the size of the snapshots.
    let is_size = |line: &str| line.starts_with("hanse_snapshot_storage_bytes ") && !line.ends_with(" 0");
    let found = REGIONS.into_iter().zip(installation.gateways()).find(|(_, gateway)| {
        let metrics = installation.kubectl(MANAGEMENT, &format!("--server=https://{gateway} get --raw /metrics"));
        metrics.is_ok_and(|metrics| metrics.lines().any(is_size))
    });
    found.map(|(region, _)| region)
}

/// Starts a restore with `command`, and kills the server that is replacing the tenant's data. Returns false if the
/// restore ended first.
async fn kill_while_replacing(installation: &Installation, command: &str) -> Result<bool> {
    let client = installation.client(MANAGEMENT).await?;
    let epoch = installation.json("get work")?["status"]["placement"]["epoch"].take();

    let coordinator = fleet_coordinator(installation);

    installation.run(command)?;
    let path = "/apis/management.loft.sh/v1/namespaces/p-default/virtualclusterinstances/work";
    loop {
        let tenant: Value = client.request(http::Request::get(path).body(Vec::new())?).await?;
        let status = &tenant["status"];
        match (status["restore"]["phase"].as_str(), &coordinator) {
            (Some("Replacing"), Some(region)) if status["placement"]["epoch"] != epoch => {
                installation.process("server", region)?.kill()?;
                return Ok(true);
            }
            (Some("Completed"), _) => return Ok(false),
            (Some("Failed"), _) => bail!("{status}"),
            _ => {}
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_server_finishes_an_interrupted_restore_without_the_storage() -> Result<()> {
    check_interrupted_restore(|_| "hanse snapshot restore work --yes --no-wait".to_owned()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_server_finishes_the_interrupted_restore_of_a_backup() -> Result<()> {
    // This is the request of `hanse backup restore`, which would also wait for the end.
    let request = "create --raw '/restore?project=default&name=work' -f saved";
    // Without --server, kubectl 1.34 puts the path below that of the management API.
    check_interrupted_restore(|gateway| format!("kubectl --context {MANAGEMENT} --server=https://{gateway} {request}"))
        .await
}

/// Takes a snapshot and the backup `saved`, and checks that a restore survives its coordinator. `command` returns the
/// command that starts it, given the address of a gateway.
async fn check_interrupted_restore(command: impl Fn(&str) -> String) -> Result<()> {
    let installation = Installation::up()?;
    installation.disable_failover()?;
    installation.create_tenant("work", "eu")?;
    let large = |n| {
        secret(
            &json!({ "name": format!("s{n}") }),
            json!({ "stringData": { "k": "x".repeat(1_000_000) } }),
        )
    };
    let items = Vec::from_iter((0..SECRETS).map(large));
    create(
        &installation,
        WORK,
        &json!({ "apiVersion": "v1", "kind": "List", "items": items }),
    )?;
    let contents = || installation.kubectl(WORK, "get secrets -o=jsonpath={..uid}{..data}");
    let before = contents()?;
    crate::storage::use_directory(&installation)?;
    installation.hanse("snapshot create work")?;
    installation.hanse("backup create saved --no-encrypt")?;
    installation.kubectl(WORK, "delete secret s0")?;
    installation.kubectl(WORK, "create secret generic later")?;

    let restore = command(&installation.gateways()[0]);
    let kill = async {
        while !kill_while_replacing(&installation, &restore).await? {}
        anyhow::Ok(())
    };
    tokio::time::timeout(TIMEOUT, kill).await??;
    fs::remove_dir_all(installation.home().join("storage"))?;
    eventually("the end of the restore", || {
        let status = installation.json("get work")?["status"].take();
        ensure!(status["restore"]["phase"] == "Completed" && status["phase"] == "Ready");
        Ok(())
    })?;
    println!(
        "host epoch after the restore: {}",
        installation.json("get work")?["status"]["placement"]["epoch"]
    );
    ensure!(contents()? == before, "the Secrets differ from those that were saved");
    installation.kubectl(WORK, "create secret generic later")?;
    installation.finish()
}

#[test]
fn restore_and_clone_grant_no_quota_credential_or_revoked_secret() -> Result<()> {
    const COPY: &str = "hanse_copy_default";
    let installation = Installation::up_with_regions(&["eu"])?;
    let ann = installation.add_user("ann", "user")?;
    let bob = installation.add_user("bob", "user")?;
    let admin = |line: &str| installation.hanse(line);
    let inside = |context: &str, line: &str| installation.kubectl(context, line);
    let data = |context: &str, name: &str| inside(context, &format!("get secret {name} -o=jsonpath={{.data}}"));
    ann.hanse("create work")?;
    admin("connect work")?;
    let source = json!({
        "apiVersion": "management.loft.sh/v1", "kind": "ProjectSecret",
        "metadata": { "name": "mail", "namespace": "p-default" },
        "spec": { "owner": { "user": "ann" }, "data": { "key": "c2VjcmV0" } },
    });
    create(&installation, MANAGEMENT, &source)?;
    let synced = json!({ "name": "synced", "labels": { "loft.sh/project-secret-name": "mail" } });
    let token = json!({ "name": "token", "annotations": { "kubernetes.io/service-account.name": "default" } });
    let node = |name: &str| json!({ "apiVersion": "v1", "kind": "Node", "metadata": { "name": name } });
    for object in [
        secret(&synced, json!({})),
        secret(&token, json!({ "type": "kubernetes.io/service-account-token" })),
        secret(&json!({ "name": "own" }), json!({ "data": { "key": "b3du" } })),
        node("old"),
    ] {
        create(&installation, WORK, &object)?;
    }
    inside(WORK, "run web --image=nginx")?;
    eventually("the Secrets", || {
        ensure!(!data(WORK, "synced")?.is_empty() && !data(WORK, "token")?.is_empty());
        Ok(())
    })?;
    let stored_token = data(WORK, "token")?;
    let token = inside(WORK, "create token default")?;
    let review =
        json!({ "apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": { "token": token.trim() } });
    let accepts_token =
        |context: &str| create(&installation, context, &review).map(|s| s.contains(r#""authenticated":true"#));
    ann.hanse("snapshot create work first")?;
    inside(MANAGEMENT, "-n p-default delete projectsecret mail")?;
    inside(WORK, "delete secret/synced pod/web node/old --force")?;
    create(&installation, WORK, &node("new"))?;

    ensure!(
        bob.hanse("snapshot restore work --yes").is_err()
            && bob.hanse("snapshot restore work first --into stolen").is_err()
    );
    admin("quota set pods=0 virtualclusterinstances=1")?;
    ensure_fails(ann.hanse("snapshot restore work --yes"), "exceeded quota")?;
    ensure_fails(ann.hanse("snapshot restore work --into copy"), "exceeded quota")?;
    admin("quota set pods=1")?;
    ann.hanse("snapshot restore work --yes")?;
    inside(WORK, "get pod/web node/new")?;
    ensure_fails(inside(WORK, "get node old"), "NotFound")?;
    ensure_fails(inside(WORK, "run second --image=nginx"), "exceeded quota")?;
    ensure!(data(WORK, "synced")?.is_empty() && accepts_token(WORK)?);

    let client_ca = "-n kube-system get cm extension-apiserver-authentication -o=jsonpath={.data.client-ca-file}";
    let source_ca = inside(WORK, client_ca)?;
    ann.hanse("delete work --purge --yes")?;
    ann.hanse("snapshot restore work --into copy")?;
    admin("connect copy")?;
    inside(COPY, "get pod web")?;
    ensure_fails(inside(COPY, "get node old"), "NotFound")?;
    ensure!(data(COPY, "own")?.contains("b3du") && data(COPY, "synced")?.is_empty() && !accepts_token(COPY)?);
    eventually("the clone's own token and CA", || {
        let token = data(COPY, "token")?;
        ensure!(!token.is_empty() && token != stored_token && !inside(COPY, client_ca)?.contains(&source_ca));
        Ok(())
    })?;
    installation.finish()
}
