//! Project quotas with three servers and real tenant clusters.

use anyhow::{Context as _, Result, ensure};
use hanse_chaos_tests::Installation;
use serde_json::{Value, json};
use std::process::Stdio;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);

fn manifest(installation: &Installation, name: &str, object: &Value) -> Result<String> {
    let file = installation.scratch_path(&format!("{name}.json"));
    std::fs::write(&file, object.to_string())?;
    Ok(file.display().to_string())
}

fn create(installation: &Installation, context: &str, object: &Value) -> Result<String> {
    installation.kubectl(context, &["create", "-f", &manifest(installation, "object", object)?])
}

fn ensure_fails(result: Result<String>, text: &str) -> Result<()> {
    let error = result
        .err()
        .with_context(|| format!("expected an error with {text:?}"))?;
    ensure!(format!("{error:#}").contains(text), "{error:#}");
    Ok(())
}

fn wait_for_usage(installation: &Installation, name: &str, expected: &str) -> Result<()> {
    installation.wait_until(name, TIMEOUT, || {
        let status: Value = serde_json::from_str(&installation.hanse(&["quota", "-o", "json"])?)?;
        ensure!(status["project"]["used"][name] == expected, "{status:#}");
        Ok(())
    })?;
    Ok(())
}

/// Runs kubectl commands at the same time. Returns the number that succeeded; a quota must have rejected the others.
fn race(installation: &Installation, commands: &[(String, Vec<String>)]) -> Result<usize> {
    let mut children = Vec::new();
    for (context, args) in commands {
        let mut command = installation.kubectl_command(context, &[]);
        children.push(
            command
                .args(args)
                .stdout(Stdio::null())
                .stderr(Stdio::piped())
                .spawn()?,
        );
    }
    let mut succeeded = 0;
    for child in children {
        let output = child.wait_with_output()?;
        let error = String::from_utf8_lossy(&output.stderr);
        let is_rejected = error.contains("(Forbidden)") && error.contains("exceeded quota");
        ensure!(output.status.success() || is_rejected, "{error}");
        succeeded += usize::from(output.status.success());
    }
    Ok(succeeded)
}

fn pod(name: &str, cpu: &str) -> Value {
    let container = json!({ "name": "main", "image": "nginx", "resources": { "requests": { "cpu": cpu } } });
    json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name }, "spec": { "containers": [container] } })
}

#[test]
fn concurrent_requests_through_three_regions_never_exceed_a_quota() -> Result<()> {
    let installation = Installation::up(160)?;
    installation.hanse(&["connect", "--management", "--no-switch"])?;
    installation.hanse(&["quota", "set", "virtualclusterinstances=3"])?;
    let mut commands = Vec::new();
    for (i, gateway) in installation.gateways().iter().cycle().take(12).enumerate() {
        // The cluster does not exist, so that no control plane starts.
        let tenant =
            json!({ "metadata": { "name": format!("t{i}") }, "spec": { "clusterRef": { "cluster": "none" } } });
        let path = "/kubernetes/management/apis/management.loft.sh/v1/namespaces/p-default/virtualclusterinstances";
        let (server, file) = (
            format!("--server=https://{gateway}"),
            manifest(&installation, &format!("t{i}"), &tenant)?,
        );
        let args = [server.as_str(), "create", "--raw", path, "-f", file.as_str()];
        commands.push(("hanse_management".to_owned(), args.map(str::to_owned).to_vec()));
    }
    ensure!(race(&installation, &commands)? == 3);
    wait_for_usage(&installation, "virtualclusterinstances", "3")?;
    installation.hanse(&["quota", "unset", "virtualclusterinstances"])?;

    let contexts = [
        installation.create_tenant("a", "eu")?,
        installation.create_tenant("b", "us")?,
    ];
    for context in &contexts {
        installation.wait_until("a pod", TIMEOUT, || {
            create(&installation, context, &pod("old", "1")).map(drop)
        })?;
    }
    installation.hanse(&["quota", "set", "pods=7"])?;
    wait_for_usage(&installation, "pods", "2")?;
    let run = |i: usize| {
        let args = vec!["run".to_owned(), format!("p{i}"), "--image=nginx".to_owned()];
        (contexts[i % 2].clone(), args)
    };
    ensure!(race(&installation, &(0..12).map(run).collect::<Vec<_>>())? == 5);
    let pods = installation
        .kubectl(&contexts[0], &["get", "pods", "-o", "name"])?
        .lines()
        .count();

    installation.hanse(&["delete", "b", "--wait"])?;
    wait_for_usage(&installation, "pods", &pods.to_string())?;
    create(&installation, &contexts[0], &pod("new", "1"))?;
    ensure_fails(installation.hanse(&["undelete", "b"]), "exceeded quota: project")?;
    installation.finish()
}

/// Checks claims and services, whose fields only a real API server can confirm.
fn check_claims_and_services(installation: &Installation, context: &str) -> Result<()> {
    let claim = |name: &str, class: &str, size: &str| {
        let resources = json!({ "requests": { "storage": size } });
        let spec = json!({ "accessModes": ["ReadWriteOnce"], "storageClassName": class, "resources": resources });
        json!({ "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": { "name": name }, "spec": spec })
    };
    create(installation, context, &claim("a", "fast", "1Gi"))?;
    ensure_fails(
        create(installation, context, &claim("b", "fast", "1Gi")),
        "limited: fast.",
    )?;
    ensure_fails(
        create(installation, context, &claim("b", "slow", "5Gi")),
        "used: requests.storage=1Gi",
    )?;
    installation.kubectl(context, &["create", "service", "clusterip", "a", "--tcp=80"])?;
    let expose = ["patch", "service", "a", "-p", r#"{"spec":{"type":"NodePort"}}"#];
    ensure_fails(installation.kubectl(context, &expose), "limited: services.nodeports=0")
}

#[test]
fn compute_quota_behaves_like_a_resource_quota_and_notices_a_restore() -> Result<()> {
    let installation = Installation::up_with_regions(161, &["eu"])?;
    let fast = "fast.storageclass.storage.k8s.io/persistentvolumeclaims=1";
    installation.hanse(&[
        "quota",
        "set",
        "requests.storage=5Gi",
        fast,
        "services.nodeports=0",
        "configmaps=0",
    ])?;
    installation.hanse(&["quota", "set", "--per-user", "requests.cpu=2"])?;
    let context = &installation.create_tenant("dev", "eu")?;
    // The pod must stay pending, because the API server rejects any resize of a pod that runs on a simulated node.
    let mut web = pod("web", "1500m");
    web["spec"]["schedulerName"] = "none".into();
    installation.wait_until("a pod", TIMEOUT, || create(&installation, context, &web).map(drop))?;
    let expected = "(Forbidden): error when creating";
    ensure_fails(create(&installation, context, &pod("large", "1")), expected)?;
    ensure_fails(
        installation.kubectl(context, &["run", "bare", "--image=nginx"]),
        "must specify requests.cpu",
    )?;
    let resize = r#"{"spec":{"containers":[{"name":"main","resources":{"requests":{"cpu":"3"}}}]}}"#;
    let resized = installation.kubectl(context, &["patch", "pod", "web", "--subresource=resize", "-p", resize]);
    ensure_fails(resized, "exceeded quota: user admin, requested: requests.cpu=1500m")?;
    // This command uses protobuf.
    let config_map = installation.kubectl(context, &["create", "configmap", "a"]);
    ensure_fails(config_map, "configmap: configmaps \"a\" is forbidden")?;
    check_claims_and_services(&installation, context)?;

    installation.kubectl(context, &["create", "deployment", "app", "--image=nginx"])?;
    installation.wait_until("the event", TIMEOUT, || {
        let events = installation.kubectl(context, &["get", "events", "--field-selector=reason=FailedCreate"])?;
        ensure!(
            events.contains("is forbidden: failed quota: must specify requests.cpu"),
            "{events}"
        );
        println!("{events}");
        Ok(())
    })?;
    let table = installation.hanse(&["quota"])?;
    ensure!(table.contains("user admin") && table.contains("1500m"), "{table}");
    println!("{table}");

    let backup = installation.scratch_path("backup").display().to_string();
    installation.hanse(&["backup", &backup, "--tenant", "dev"])?;
    installation.kubectl(context, &["delete", "pod", "web", "--force"])?;
    wait_for_usage(&installation, "requests.cpu", "0")?;
    installation.hanse(&["restore", &backup, "--tenant", "dev"])?;
    wait_for_usage(&installation, "requests.cpu", "1500m")?;
    installation.finish()
}
