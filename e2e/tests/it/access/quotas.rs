//! Project quotas with a real tenant cluster.

use anyhow::{Result, ensure};
use hanse_e2e::{Installation, ensure_fails, wait_for_text};
use hanse_testkit::Run as _;
use hanse_testkit::blocking::eventually;
use serde_json::{Value, json};

pub fn create(installation: &Installation, context: &str, object: &Value) -> Result<String> {
    installation
        .kubectl_command(context, "create -f -")
        .input(object.to_string())?
        .run()
}

pub fn wait_for_usage(installation: &Installation, name: &str, expected: &str) -> Result<()> {
    eventually(name, || {
        let status = installation.json("quota")?;
        ensure!(status["project"]["used"][name] == expected, "{status:#}");
        Ok(())
    })
}

pub fn pod(name: &str, cpu: &str) -> Value {
    let container = json!({ "name": "main", "image": "nginx", "resources": { "requests": { "cpu": cpu } } });
    json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name }, "spec": { "containers": [container] } })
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
    installation.kubectl(context, "create service clusterip a --tcp=80")?;
    let expose = ["patch", "service", "a", "-p", r#"{"spec":{"type":"NodePort"}}"#];
    ensure_fails(installation.kubectl(context, &expose), "limited: services.nodeports=0").map(drop)
}

#[test]
fn compute_quota_behaves_like_a_resource_quota_and_notices_a_restore() -> Result<()> {
    let installation = Installation::shared("quotas")?;
    let fast = "fast.storageclass.storage.k8s.io/persistentvolumeclaims=1";
    installation.hanse(&format!(
        "quota set requests.storage=5Gi {fast} services.nodeports=0 configmaps=0"
    ))?;
    installation.hanse("quota set --per-user requests.cpu=2")?;
    let context = &installation.create_tenant("dev", "eu")?;
    // The pod must stay pending, because the API server rejects any resize of a pod that runs on a simulated node.
    let mut web = pod("web", "1500m");
    web["spec"]["schedulerName"] = "none".into();
    eventually("a pod", || create(&installation, context, &web))?;
    let expected = "(Forbidden): error when creating";
    ensure_fails(create(&installation, context, &pod("large", "1")), expected)?;
    ensure_fails(
        installation.kubectl(context, "run bare --image=nginx"),
        "must specify requests.cpu",
    )?;
    let resize = r#"{"spec":{"containers":[{"name":"main","resources":{"requests":{"cpu":"3"}}}]}}"#;
    let resized = installation.kubectl(context, &["patch", "pod", "web", "--subresource=resize", "-p", resize]);
    ensure_fails(resized, "exceeded quota: user admin, requested: requests.cpu=1500m")?;
    // This command uses protobuf.
    let config_map = installation.kubectl(context, "create configmap a");
    ensure_fails(config_map, "configmap: configmaps \"a\" is forbidden")?;
    check_claims_and_services(&installation, context)?;

    installation.kubectl(context, "create deployment app --image=nginx")?;
    wait_for_text("is forbidden: failed quota: must specify requests.cpu", || {
        installation.kubectl(context, "get events --field-selector=reason=FailedCreate")
    })?;
    let table = installation.hanse("quota")?;
    ensure!(table.contains("user admin") && table.contains("1500m"), "{table}");
    println!("{table}");

    let backup = installation.scratch_path("backup").display().to_string();
    installation.hanse(&["backup", "create", "--no-encrypt", &backup, "--tenant", "dev"])?;
    installation.kubectl(context, "delete pod web --force")?;
    wait_for_usage(&installation, "requests.cpu", "0")?;
    installation.hanse(&["backup", "restore", &backup, "--tenant", "dev", "--yes"])?;
    wait_for_usage(&installation, "requests.cpu", "1500m")?;
    installation.finish()
}
