//! Puts real tenant clusters to sleep and wakes them, with `hanse`, kubectl and the unmodified `vcluster` CLI.

use super::{DEAD_WEBHOOK, control_plane, issuer, status, uid, wait_for_obstacle};
use crate::services::traces::{Collector, send_sampled_request};
use anyhow::{Result, ensure};
use hanse_e2e::{Installation, ensure_fails};
use hanse_testkit::blocking::eventually;
use serde_json::{Value, json};

const ENCODED_PASSWORD: &str = "aHVudGVyMg";

fn ensure_stopped(installation: &Installation, sleep_type: &str) -> Result<()> {
    let status = status(installation, "dev")?;
    let is_asleep = status["phase"] == "Sleeping" && status["sleep"]["sleepType"] == sleep_type;
    ensure!(is_asleep, "{status:#}");
    let processes = control_plane(&uid(installation, "dev")?);
    ensure!(processes.is_empty(), "{processes:?}");
    Ok(())
}

/// Creates a pod, and a webhook that makes every deletion of a pod fail.
fn create_undeletable_pod(installation: &Installation, context: &str) -> Result<()> {
    let webhook = json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration",
        "metadata": { "name": "unreachable" },
        "webhooks": [{
            "name": "pods.example.com", "failurePolicy": "Fail", "sideEffects": "None",
            "admissionReviewVersions": ["v1"], "clientConfig": { "url": "https://192.0.2.1/" },
            "rules": [{ "apiGroups": [""], "apiVersions": ["v1"], "operations": ["DELETE"], "resources": ["pods"] }],
        }],
    });
    installation.apply(context, webhook)?;
    eventually("a pod", || installation.kubectl(context, "run web --image=nginx")).map(drop)
}

/// Deletes the administrators' binding, and blocks its repair with a webhook that does not respond.
fn lock_out_owners(installation: &Installation, context: &str) -> Result<()> {
    installation.apply(context, DEAD_WEBHOOK)?;
    eventually("the webhook to take effect", || {
        let created = installation.kubectl(context, "create configmap trial --dry-run=server");
        ensure_fails(created, "failed calling webhook")
    })?;
    installation.kubectl(context, "delete clusterrolebinding hanse:tenant-admins")?;
    Ok(())
}

/// Checks that a condition names that webhook, that an owner can delete it, and that the binding then returns.
fn check_repair(installation: &Installation, context: &str) -> Result<()> {
    wait_for_obstacle(installation, "dev", "ValidatingWebhookConfiguration dead")?;
    installation.kubectl(context, "delete validatingwebhookconfiguration dead")?;
    eventually("the binding", || {
        installation.kubectl(context, "get clusterrolebinding hanse:tenant-admins")
    })
    .map(drop)
}

/// Checks that the audit log names the user, contains no secret, and needs more than permission to read.
fn check_audit_log(installation: &Installation, token: &str) -> Result<()> {
    let read = "logs dev -p sleep --component audit --tail 100000";
    let log = installation.hanse(read)?;
    ensure!(!log.contains(ENCODED_PASSWORD) && !log.contains(token.trim()));
    let mut events: Vec<Value> = log.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
    events.retain(|event| event["impersonatedUser"]["username"] == "admin");
    ensure!(events.iter().any(|event| event["requestObject"]["kind"] == "Pod"));
    ensure!(events.iter().any(|event| event["responseStatus"]["code"] == 422));

    let auditor = installation.add_user("sleep-auditor", "viewer")?;
    let grant = |verbs: &[&str]| {
        let entry = json!({ "users": ["sleep-auditor"], "verbs": verbs, "subresources": ["*"] });
        let patch = json!({ "spec": { "access": [entry] } }).to_string();
        installation.management(&["patch", "vci/dev", "--type=merge", "-p", &patch])
    };
    grant(&["get"])?;
    eventually("a denial", || ensure_fails(auditor.hanse(read), "cannot audit"))?;
    grant(&["get", "audit"])?;
    eventually("access", || auditor.hanse(read)).map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn tenant_sleeps_without_processes_and_a_traced_request_wakes_it() -> Result<()> {
    let installation = Installation::shared("sleep")?;
    let collector = Collector::listen(&installation).await?;
    installation.write("audit.yaml", "controlPlane: {audit: {level: RequestResponse}}")?;
    installation.hanse("create dev --region eu --simulated-nodes 1 -f audit.yaml")?;
    installation.hanse("connect dev")?;
    let context = "hanse_dev_sleep";
    installation.kubectl(context, "create secret generic db --from-literal=password=hunter2")?;
    let invalid_patch = r#"patch secret db --type=merge -p {"type":1}"#;
    ensure_fails(installation.kubectl(context, invalid_patch), ENCODED_PASSWORD)?;
    create_undeletable_pod(&installation, context)?;
    let token = installation.kubectl(context, "create token default")?;

    ensure!(!control_plane(&uid(&installation, "dev")?).is_empty());
    lock_out_owners(&installation, context)?;
    installation.hanse("sleep dev")?;
    let with_token = ["--token", token.trim(), "get", "--raw", "/api"];
    ensure_fails(
        installation.kubectl(context, &with_token),
        "service account tokens never wake it",
    )?;
    ensure_fails(installation.hanse("logs dev"), "is asleep")?;
    check_audit_log(&installation, &token)?;
    issuer::verify(&installation, &issuer::of(&installation, "dev")?, &token)?;
    installation.hanse("connect dev")?;
    ensure!(installation.hanse("list")?.contains("Sleeping"));
    ensure_stopped(&installation, "forcedSleep")?;

    send_sampled_request(&installation, "sleep", "dev")?;
    let pods = installation.kubectl(context, "get pods -o name")?;
    ensure!(pods.trim() == "pod/web", "{pods}");
    check_repair(&installation, context)?;
    installation.kubectl(context, "run after-wake --image=nginx")?;
    installation.kubectl(context, "wait --for=condition=Ready pod/after-wake --timeout=3m")?;
    let shown = installation.hanse("auto-sleep dev --after 3s")?;
    ensure!(shown.contains("by a request from admin with curl/"), "{shown}");
    eventually("sleep after inactivity", || {
        installation.kubectl(context, "get --raw /readyz").ok();
        ensure_stopped(&installation, "inactivitySleep")
    })?;

    installation.hanse("sleep dev --until-woken")?;
    ensure_fails(installation.kubectl(context, "get pods"), "hanse wake dev")?;
    installation.hanse("delete dev --yes")?;

    collector.check_trace_of_wake()?;
    installation.finish()
}

/// Tests that need the `vcluster` CLI, which only `cargo xtask e2e vcluster` installs.
mod e2e_vcluster {
    use super::*;

    #[test]
    fn vcluster_cli_puts_a_tenant_to_sleep_and_wakes_it() -> Result<()> {
        let installation = Installation::up_with_regions(&["eu"])?;
        installation.create_tenant("dev", "eu")?;
        installation.add_tools(&["vcluster"])?;
        let user = installation.as_user(&installation.hanse("key create")?)?;
        user.run("vcluster telemetry disable")?;
        user.run("vcluster platform login $HANSE_URL --access-key $(cat access.key) --insecure --use-driver platform")?;
        let run = |line: &str| user.run(&format!("LOFT_TIMEOUT=3m vcluster {line} --project default"));

        run("create dev --upgrade --connect=false --annotations spec.hanse.dev/ignoreWatchersSeconds=7")?;

        // This command replaces the object with one that has none of Hanse's fields.
        run("platform sleep vcluster dev --prevent-wakeup 0")?;
        let fields = "{.spec.region},{.spec.simulatedNodes},{.spec.ignoreWatchersSeconds}";
        let kept = installation.management(&format!("get vci dev -o=jsonpath={fields}"))?;
        ensure!(kept == "eu,1,7", "{kept}");

        ensure_stopped(&installation, "forcedDurationSleep")?;
        ensure_fails(run("connect dev"), "force-sleeping")?;
        run("platform wakeup vcluster dev")?;
        ensure!(status(&installation, "dev")?["phase"] == "Ready");

        run("platform sleep vcluster dev")?;
        ensure_stopped(&installation, "forcedSleep")?;
        run("connect dev")?;
        let status = status(&installation, "dev")?;
        let is_woken = status["phase"] == "Ready" && status["sleep"]["lastWake"]["cause"] == "Manual";
        ensure!(is_woken, "{status:#}");
        installation.finish()
    }
}
