//! Restores that lose their server, and the limits of what a project member gains from a restore or a clone.

use crate::restore::{MANAGEMENT, WORK, expect_error, hanse, kubectl, status};
use anyhow::{Context as _, Result, bail, ensure};
use hanse_chaos_tests::Installation;
use serde_json::{Value, json};
use std::fs;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(180);
const REGIONS: [&str; 3] = ["eu", "us", "ap"];
/// Number of Secrets of a megabyte, which make the copy slow enough to be interrupted.
const SECRETS: usize = 8;

fn create(installation: &Installation, context: &str, object: &Value) -> Result<String> {
    let file = installation.scratch_path("object.json");
    fs::write(&file, object.to_string())?;
    installation.kubectl(
        context,
        &["create", "-o=jsonpath={.status}", "-f", &file.to_string_lossy()],
    )
}

fn secret(metadata: &Value, fields: Value) -> Value {
    let mut secret = fields;
    (secret["apiVersion"], secret["kind"], secret["metadata"]) = ("v1".into(), "Secret".into(), metadata.clone());
    secret
}

fn wait_for(installation: &Installation, what: &str, check: impl Fn() -> Result<bool>) -> Result<()> {
    let waited = installation.wait_until(what, TIMEOUT, || check()?.then_some(()).context("not yet"));
    waited.map(drop)
}

/// Kills the server that is replacing the tenant's data. Returns false if the restore ended first.
async fn kill_while_replacing(installation: &Installation) -> Result<bool> {
    let client = installation.client(MANAGEMENT).await?;
    let epoch = status(installation, "work")?["placement"]["epoch"].take();
    hanse(installation, "snapshot restore work --yes --no-wait")?;
    let coordinator = REGIONS.into_iter().zip(installation.gateways()).find(|(_, gateway)| {
        let metrics = kubectl(
            installation,
            MANAGEMENT,
            &format!("--server=https://{gateway} get --raw /metrics"),
        );
        metrics.is_ok_and(|metrics| metrics.contains("hanse_restores_in_progress 1"))
    });
    let path = "/apis/management.loft.sh/v1/namespaces/p-default/virtualclusterinstances/work";
    loop {
        let tenant: Value = client.request(http::Request::get(path).body(Vec::new())?).await?;
        let status = &tenant["status"];
        match (status["restore"]["phase"].as_str(), &coordinator) {
            (Some("Replacing"), Some((region, _))) if status["placement"]["epoch"] != epoch => {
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
    let installation = Installation::up(133)?;
    hanse(&installation, "connect --management")?;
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
    let contents = || kubectl(&installation, WORK, "get secrets -o=jsonpath={..uid}{..data}");
    let before = contents()?;
    hanse(&installation, "snapshot create work")?;
    kubectl(&installation, WORK, "delete secret s0")?;
    kubectl(&installation, WORK, "create secret generic later")?;

    let kill = async {
        while !kill_while_replacing(&installation).await? {}
        anyhow::Ok(())
    };
    tokio::time::timeout(TIMEOUT, kill).await??;
    fs::remove_dir_all(installation.home().join("storage"))?;
    wait_for(&installation, "the end of the restore", || {
        let status = status(&installation, "work")?;
        Ok(status["restore"]["phase"] == "Completed" && status["phase"] == "Ready")
    })?;
    println!(
        "host epoch after the restore: {}",
        status(&installation, "work")?["placement"]["epoch"]
    );
    ensure!(contents()? == before, "the Secrets differ from those in the snapshot");
    kubectl(&installation, WORK, "create secret generic later")?;
    installation.finish()
}

/// Creates a member of the default project, and returns a function that runs `hanse` as that member.
fn member(installation: &Installation, name: &'static str) -> Result<impl Fn(&str) -> Result<String>> {
    hanse(installation, &format!("user create {name}"))?;
    hanse(installation, &format!("members add --user {name} --role user"))?;
    let key = installation.scratch_path("key");
    fs::write(&key, hanse(installation, &format!("key create --user {name}"))?)?;
    let run = move |line: &str| {
        let mut command = installation.hanse_command();
        command.env("HANSE_CONFIG", installation.scratch_path(name));
        let output = command.args(line.split(' ')).output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?)
    };
    run(&format!(
        "login {} --access-key-file {}",
        installation.url(),
        key.display()
    ))?;
    Ok(run)
}

#[test]
fn restore_and_clone_grant_no_quota_credential_or_revoked_secret() -> Result<()> {
    const COPY: &str = "hanse_copy_default";
    let installation = Installation::up_with_regions(134, &["eu"])?;
    let (ann, bob) = (member(&installation, "ann")?, member(&installation, "bob")?);
    let admin = |line: &str| hanse(&installation, line);
    let inside = |context: &str, line: &str| kubectl(&installation, context, line);
    let data = |context: &str, name: &str| inside(context, &format!("get secret {name} -o=jsonpath={{.data}}"));
    ann("create work")?;
    admin("connect --management")?;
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
    wait_for(&installation, "the Secrets", || {
        Ok(!data(WORK, "synced")?.is_empty() && !data(WORK, "token")?.is_empty())
    })?;
    let (stored_token, token) = (data(WORK, "token")?, inside(WORK, "create token default")?);
    let review =
        json!({ "apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": { "token": token.trim() } });
    let accepts_token =
        |context: &str| create(&installation, context, &review).map(|s| s.contains(r#""authenticated":true"#));
    ann("snapshot create work first")?;
    inside(MANAGEMENT, "-n p-default delete projectsecret mail")?;
    inside(WORK, "delete secret/synced pod/web node/old --force")?;
    create(&installation, WORK, &node("new"))?;

    ensure!(bob("snapshot restore work --yes").is_err() && bob("snapshot restore work first --into stolen").is_err());
    admin("quota set pods=0 virtualclusterinstances=1")?;
    expect_error(ann("snapshot restore work --yes"), "exceeded quota")?;
    expect_error(ann("snapshot restore work --into copy"), "exceeded quota")?;
    admin("quota set pods=1")?;
    ann("snapshot restore work --yes")?;
    inside(WORK, "get pod/web node/new")?;
    expect_error(inside(WORK, "get node old"), "NotFound")?;
    expect_error(inside(WORK, "run second --image=nginx"), "exceeded quota")?;
    ensure!(data(WORK, "synced")?.is_empty() && accepts_token(WORK)?);

    let client_ca = "-n kube-system get cm extension-apiserver-authentication -o=jsonpath={.data.client-ca-file}";
    let source_ca = inside(WORK, client_ca)?;
    ann("delete work --purge")?;
    ann("snapshot restore work --into copy")?;
    admin("connect copy")?;
    inside(COPY, "get pod web")?;
    expect_error(inside(COPY, "get node old"), "NotFound")?;
    ensure!(data(COPY, "own")?.contains("b3du") && data(COPY, "synced")?.is_empty() && !accepts_token(COPY)?);
    wait_for(&installation, "the clone's own token and CA", || {
        let token = data(COPY, "token")?;
        Ok(!token.is_empty() && token != stored_token && !inside(COPY, client_ca)?.contains(&source_ca))
    })?;
    drop((ann, bob));
    installation.finish()
}
