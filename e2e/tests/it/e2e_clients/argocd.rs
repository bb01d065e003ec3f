//! The Argo CD integration with hostile members, lost Secrets, and a connected cluster as the destination.

use crate::services::gitops::{ARGOCD, apply_example, argo_client, wait_for_removal};
use anyhow::{Result, ensure};
use hanse_e2e::{Installation, ensure_fails};
use hanse_testkit::blocking::eventually;
use serde_json::{Value, json};

const KEYS: &str =
    "kubectl get accesskeys -l sleepmode.loft.sh/ignore-activity=true -o 'jsonpath={.items[*].metadata.name}'";

fn patch(object: &str, spec: &Value) -> String {
    format!("kubectl patch {object} --type merge -p '{}'", json!({ "spec": spec }))
}

fn configure(argo: &Value) -> String {
    patch("project/shop", &json!({ "argoCD": argo }))
}

fn wait_for_reason(platform: &Installation, reason: &str) -> Result<()> {
    eventually("the condition", || {
        let project: Value = serde_json::from_str(&platform.run("kubectl get project/shop -o json")?)?;
        let mut conditions = project["status"]["conditions"].as_array().into_iter().flatten();
        let generation = &project["metadata"]["generation"];
        let has_reason = conditions.any(|c| c["reason"] == reason && c["observedGeneration"] == *generation);
        ensure!(has_reason, "expected {reason} in {}", project["status"]);
        Ok(())
    })
}

#[test]
fn keys_reach_only_those_who_may_have_them() -> Result<()> {
    let platform = Installation::up_with_regions(&["eu"])?;
    apply_example(&platform)?;
    check_fields(&platform)?;
    check_settings(&platform)?;
    check_replacement(&platform)?;
    check_limits(&platform)?;
    check_members(&platform)?;
    check_sleep(&platform)?;
    check_connected_cluster(&platform)?;
    platform.finish()
}

fn check_fields(platform: &Installation) -> Result<()> {
    ensure_fails(platform.run(&configure(&json!({ "cluster": "eu" }))), "set either")?;
    ensure_fails(
        platform.run(&configure(&json!({ "namespace": "a/../b" }))),
        "spec.argoCD.namespace",
    )?;
    let forged = json!({ "status": { "argoCD": { "enabledBy": { "user": "priya" } } } });
    let forge = format!("kubectl patch project/shop --subresource status --type merge -p '{forged}'");
    ensure_fails(platform.run(&forge), "the server sets it")?;
    let without_host = json!({ "sso": { "enabled": true } });
    ensure_fails(platform.run(&configure(&without_host)), "spec.argoCD.sso.host")?;
    Ok(())
}

/// The kind AppProject, without a schema.
const APP_PROJECT_KIND: &str = "
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: appprojects.argoproj.io
spec:
  group: argoproj.io
  scope: Namespaced
  names: {kind: AppProject, plural: appprojects}
  versions:
    - name: v1alpha1
      served: true
      storage: true
      schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
";

fn check_settings(platform: &Installation) -> Result<()> {
    let sso = json!({ "enabled": true, "host": "argocd.example.com", "assignedRoles": ["role:readonly"] });
    platform.run(&configure(&json!({ "sso": sso, "project": { "enabled": true } })))?;
    wait_for_reason(platform, "NotInstalled")?;

    platform.write("kind.yaml", APP_PROJECT_KIND)?;
    platform.run(&format!(
        "{ARGOCD} apply -f kind.yaml
         {ARGOCD} create configmap argocd-rbac-cm --from-literal=policy.csv=own
         {ARGOCD} create configmap argocd-cm --from-literal=dex.config=other"
    ))?;
    wait_for_reason(platform, "LoginConflict")?;

    let without_dex = json!({ "data": { "dex.config": null } });
    platform.run(&format!(
        "{ARGOCD} patch configmap argocd-cm --type merge -p '{without_dex}'"
    ))?;
    wait_for_reason(platform, "Synced")?;

    let state = format!("{ARGOCD} get configmaps,appprojects -o json; kubectl get oidcclients -o json");
    let written = [
        "enablePKCEAuthentication",
        "g, loft:team:web, role:readonly",
        "/kubernetes/project/shop/virtualcluster/*",
        "https://argocd.example.com/auth/callback",
    ];
    let enabled = platform.run(&state)?;
    ensure!(written.iter().all(|text| enabled.contains(text)), "{enabled}");

    // A role is withdrawn even while the keys are withheld.
    let hand_to = |team: &str| patch("-n p-shop vci/tools", &json!({ "owner": { "team": team } }));
    platform.run(&hand_to("web"))?;
    wait_for_reason(platform, "DestinationShared")?;
    platform.run(&configure(&json!({ "sso": { "assignedRoles": ["role:other"] } })))?;
    eventually("the role to be withdrawn", || {
        let current = platform.run(&state)?;
        ensure!(!current.contains("g, loft:team:web, role:readonly"), "{current}");
        Ok(())
    })?;
    platform.run(&hand_to("platform"))?;

    platform.run(&configure(&json!({ "sso": null, "project": null })))?;
    wait_for_reason(platform, "Synced")?;
    let disabled = platform.run(&state)?;
    ensure!(!written.iter().any(|text| disabled.contains(text)), "{disabled}");
    ensure!(disabled.contains("policy.csv"), "{disabled}");
    Ok(())
}

fn check_replacement(platform: &Installation) -> Result<()> {
    for action in ["rotate --grace-period 0s", "delete --yes"] {
        let old = argo_client(platform, ARGOCD, "old")?;
        platform.run(&format!("hanse key {action} $({KEYS})"))?;
        // Polling with the invalid key would run into the limit on failed logins.
        eventually("the new key", || {
            let new = argo_client(platform, ARGOCD, "new")?;
            platform.run(&format!("! cmp -s old new && {new} get namespaces"))
        })?;
        ensure_fails(platform.run(&format!("{old} get namespaces")), "logged in")?;
    }
    platform.run(&format!(
        "{ARGOCD} create secret generic hanse.shop.tools --from-literal=a=b"
    ))?;
    let state = format!("{ARGOCD} get secret hanse.shop.tools -o json; {KEYS}");
    let before = platform.run(&state)?;
    platform.run("kubectl label -n p-shop vci/tools loft.sh/import-argocd=true")?;
    wait_for_reason(platform, "SecretConflict")?;
    ensure!(platform.run(&state)? == before, "a Secret or a key has changed");
    platform.run("kubectl label -n p-shop vci/tools loft.sh/import-argocd-")?;
    wait_for_reason(platform, "Synced")?;
    ensure!(platform.run(&state)? == before, "a Secret or a key has changed");
    Ok(())
}

/// The key belongs to an administrator, but must not share the exemption from limits.
fn check_limits(platform: &Installation) -> Result<()> {
    let client = argo_client(platform, ARGOCD, "old")?;
    platform.run(r#"kubectl patch user/admin --type=merge -p '{"spec":{"limits":{"streams":0}}}'"#)?;
    let watch = format!("{client} get --raw '/api/v1/namespaces?watch=true&timeoutSeconds=1'");
    eventually("the limit", || ensure_fails(platform.run(&watch), "TooManyRequests"))?;
    platform.run(r#"kubectl patch user/admin --type=merge -p '{"spec":{"limits":{"streams":null}}}'"#)?;
    Ok(())
}

fn check_members(platform: &Installation) -> Result<()> {
    let tools = "-n p-shop vci/tools";
    let client = argo_client(platform, ARGOCD, "old")?;
    let user = platform.run(&format!(
        "{client} auth whoami -o jsonpath={{.status.userInfo.username}}"
    ))?;
    ensure!(
        user.trim() == "admin",
        "the key acts as {user}, who did not enable the integration"
    );
    platform.run(&patch(
        tools,
        &json!({ "access": [{ "verbs": ["use"], "users": ["marco"] }] }),
    ))?;
    wait_for_removal(platform, ARGOCD, &client)?;
    platform.run(&patch(tools, &json!({ "access": null, "owner": { "team": "web" } })))?;
    wait_for_reason(platform, "DestinationShared")?;
    let hand_over = patch(tools, &json!({ "owner": { "team": "platform" } }));
    ensure_fails(
        platform.run(&format!("{hand_over} --as marco")),
        "spec.argoCD names this tenant cluster",
    )?;
    ensure!(platform.run(KEYS)?.is_empty());
    platform.run(&hand_over)?;
    wait_for_reason(platform, "Synced")
}

fn check_sleep(platform: &Installation) -> Result<()> {
    let client = argo_client(platform, ARGOCD, "old")?;
    platform.run(
        "sed 's/2h/3s/; s/1.0.0/1.1.0/' deploy/examples/platform/30-templates.yaml > impatient.yaml
         kubectl apply --server-side -f impatient.yaml",
    )?;
    eventually("the tenant to sleep", || {
        ensure_fails(platform.run(&format!("{client} get namespaces")), "asleep")
    })?;
    platform.run("kubectl diff --server-side -f impatient.yaml")?;

    platform.run("hanse sleep tools --project shop")?;
    platform.run(&configure(&json!({ "enabled": false })))?;
    wait_for_reason(platform, "RemovalPending")?;
    ensure!(platform.run(KEYS)?.is_empty());
    platform.run("hanse wake tools --project shop")?;
    wait_for_removal(platform, ARGOCD, &client)
}

/// Gives the connected cluster an API server: that of a tenant cluster of another project.
fn connect_cluster(platform: &Installation) -> Result<()> {
    platform.run("hanse sleep tools --project shop; hanse create host --project default")?;
    let uid = platform.run("kubectl get -n p-default vci/host -o jsonpath={.metadata.uid}")?;
    let region = platform.region_dir("eu");
    let kubeconfig = region.join(format!("agent/tenants/{uid}/conf/kwok.kubeconfig"));
    let config = std::fs::read_to_string(region.join("agent.toml"))?;
    std::fs::write(
        region.join("agent.toml"),
        format!("{config}\n[kubernetes]\nkubeconfig = {kubeconfig:?}\n"),
    )?;
    platform.process("agent", "eu")?.kill()?;
    platform.run("hanse start eu")?;
    platform.wait_for("hanse connect --cluster eu --no-switch")?;
    platform
        .wait_for("kubectl --context hanse__eu create namespace argocd")
        .map(drop)
}

fn check_connected_cluster(platform: &Installation) -> Result<()> {
    connect_cluster(platform)?;
    let host = "kubectl --context hanse__eu -n argocd";
    let enable =
        configure(&json!({ "enabled": true, "cluster": "eu", "virtualClusterInstance": null })) + " --as priya";
    let grant = |verb: &str| json!({ "access": [{ "verbs": [verb], "subresources": ["argoCD"], "users": ["priya"] }] });
    ensure_fails(platform.run(&enable), "cannot access connected cluster")?;
    platform.run(&patch("clusters.management.loft.sh/eu", &grant("use")))?;
    eventually("the grant", || ensure_fails(platform.run(&enable), "projects/argoCD"))?;
    platform.run(&patch("project/shop", &grant("update")))?;
    platform.wait_for(&enable)?;
    wait_for_reason(platform, "Forbidden")?;
    ensure!(platform.run(KEYS)?.is_empty());

    platform.run(&format!(
        "{host} create role secrets --verb list,create,patch,delete --resource secrets
         {host} create rolebinding priya --role secrets --user priya"
    ))?;
    wait_for_reason(platform, "Synced")?;
    let client = argo_client(platform, host, "old")?;
    ensure_fails(platform.run(&format!("{client} get namespaces")), "asleep")?;
    platform.run("kubectl delete project shop")?;
    wait_for_removal(platform, host, &client)
}
