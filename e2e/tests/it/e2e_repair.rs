//! Damages tenant clusters from the inside, and checks that the platform and their owners can still operate them.
//! These tests use the `process` runtime. The suite `vcluster` has those of the others.

use crate::nodes::apply;
use crate::tenants::damage::{
    self, API_SERVICE, DEFAULT_ACCOUNT, FLOW_SCHEMA, GUARD_OF_API_SERVICES, POLICY, POLICY_WITHOUT_PARAMETERS, QUOTA,
    RBAC, RBAC_OF_CONTROLLERS, REDIRECTED_RBAC, SIMULATED_NODE, Victim, WEBHOOK,
};
use crate::tenants::{control_plane, obstacle, uid, wait_for_obstacle};
use anyhow::{Context as _, Result, ensure};
use hanse_e2e::{Installation, ensure_fails, wait_for_output, wait_for_text};
use hanse_testkit::blocking::eventually;
use serde_json::json;
use std::time::Instant;

const VICTIMS: [Victim; 2] = [
    Victim {
        name: "webhook",
        damage: &[
            API_SERVICE,
            FLOW_SCHEMA,
            RBAC_OF_CONTROLLERS,
            WEBHOOK,
            RBAC,
            DEFAULT_ACCOUNT,
            SIMULATED_NODE,
        ],
        culprit: "ValidatingWebhookConfiguration dead",
    },
    Victim {
        name: "policy",
        damage: &[WEBHOOK, POLICY, RBAC, DEFAULT_ACCOUNT, SIMULATED_NODE],
        culprit: "ValidatingAdmissionPolicy 'deny-all'",
    },
];

/// Damage that nothing keeps the agent from repairing.
const REPAIRABLE: [&[&str]; 7] = [
    &["delete clusterrolebinding hanse:tenant-admins"],
    &[r#"patch clusterrolebinding hanse:tenant-admins --type=merge -p {"subjects":null}"#],
    &[
        r#"patch clusterrolebinding hanse:tenant-admins --type=merge -p {"metadata":{"finalizers":["a.example/b"]}}"#,
        "delete clusterrolebinding hanse:tenant-admins --wait=false",
    ],
    &[
        "delete clusterrolebinding hanse:tenant-role:view",
        "create clusterrolebinding hanse:tenant-role:view --clusterrole=edit --group=hanse:tenant-role:view",
    ],
    &["delete clusterrole cluster-admin view"],
    &["delete node sim-1"],
    &[r#"patch apiservice v1.apps --type=merge -p {"spec":{"service":{"namespace":"default","name":"missing"}}}"#],
];

#[test]
fn no_damage_prevents_an_operation_or_locks_out_the_owners() -> Result<()> {
    let installation = Installation::up()?;
    wait_for_text("1.33.", || installation.hanse("tenant versions"))?;
    for victim in &VICTIMS {
        victim.create(&installation, "--region us --kubernetes 1.33 --simulated-nodes 1")?;
    }

    for lines in REPAIRABLE {
        // The agent may repair the object between two of the commands.
        eventually("the damage", || {
            let run = |line: &&str| VICTIMS[0].kubectl(&installation, line).map(drop);
            lines.iter().try_for_each(run)
        })?;

        let damaged_at = Instant::now();
        VICTIMS[0].wait_until_intact(&installation).context(lines[0])?;
        eventually("the node", || VICTIMS[0].kubectl(&installation, "get node sim-1"))?;
        println!("repaired after {:.1?}: {}", damaged_at.elapsed(), lines[0]);
    }

    damage::cross_with_operations(&installation, &VICTIMS, || installation.hanse("kill us").map(drop))?;

    for victim in &VICTIMS {
        victim.inflict(&installation)?;
        let uid = uid(&installation, victim.name)?;
        installation.hanse(&["delete", victim.name, "--purge", "--yes"])?;
        ensure!(control_plane(&uid).is_empty());
    }
    installation.finish()
}

/// Gives ann every verb on a tenant cluster, but only the role `edit` inside it.
const MAY_ONLY_EDIT: &str =
    "spec: {access: [{users: [ann], verbs: ['*']}], extraAccessRules: [{users: [ann], clusterRole: edit}]}";

/// No exemption helps against this policy, so the API server exits for as long as it cannot write its default role.
#[test]
fn owner_deletes_a_policy_without_its_parameters_that_blocks_the_start() -> Result<()> {
    let victim = Victim {
        name: "params",
        damage: &[POLICY_WITHOUT_PARAMETERS, RBAC],
        culprit: "ValidatingAdmissionPolicy 'parameters'",
    };
    let installation = Installation::up_with_regions(&["eu"])?;
    victim.create(&installation, "--simulated-nodes 0")?;

    victim.inflict(&installation)?;
    installation.hanse("sleep params")?;
    installation.hanse("wake params --no-wait")?;
    wait_for_obstacle(&installation, victim.name, victim.culprit)?;

    let unblock = "tenant unblock params ValidatingAdmissionPolicy parameters --yes";
    let ann = installation.add_user("ann", "user")?;
    installation.management(&["patch", "vci", "params", "--type=merge", "-p", MAY_ONLY_EDIT])?;
    wait_for_text("cannot manage", || Ok(format!("{:#?}", ann.hanse(unblock))))?;
    ensure_fails(
        installation.hanse("tenant unblock params Secret a --yes"),
        "must be one of",
    )?;

    installation.hanse(unblock)?;
    ensure_fails(installation.hanse(unblock), "has no such")?;
    victim.wait_until_intact(&installation)?;
    wait_for_output("", || obstacle(&installation, victim.name))?;
    wait_for_text("/unblock", || installation.hanse("audit export"))?;
    installation.finish()
}

#[test]
fn start_succeeds_despite_a_quota_and_a_redirected_api() -> Result<()> {
    let victim = Victim {
        name: "quota",
        damage: &[GUARD_OF_API_SERVICES, QUOTA, REDIRECTED_RBAC],
        culprit: "ResourceQuota kube-system/none",
    };
    let installation = Installation::up_with_regions(&["eu"])?;
    victim.create(&installation, "--simulated-nodes 0")?;
    victim.inflict(&installation)?;

    installation.hanse("sleep quota")?;
    installation.hanse("wake quota")?;

    let role = "-n kube-system get role system:controller:cloud-provider";
    eventually("the default role", || victim.kubectl(&installation, role))?;
    wait_for_text("roles", || {
        victim.kubectl(
            &installation,
            "-n kube-system get quota none -o=jsonpath={.status.hard}",
        )
    })?;
    installation.finish()
}

/// A fail-closed webhook on pods, and the Service that selects its own.
const OWN_WEBHOOK: &str = "
apiVersion: v1
kind: Service
metadata: {name: guard}
spec: {selector: {app: guard}, ports: [{port: 443}]}
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata: {name: guard}
webhooks:
- name: pods.example.com
  failurePolicy: Fail
  sideEffects: None
  admissionReviewVersions: [v1]
  clientConfig: {service: {namespace: default, name: guard}}
  objectSelector: {matchExpressions: [{key: exempt, operator: DoesNotExist}]}
  rules: [{apiGroups: [''], apiVersions: [v1], operations: [CREATE], resources: [pods]}]
";

#[test]
fn sleep_asks_before_it_stops_a_webhook_that_guards_its_own_pod() -> Result<()> {
    const CULPRIT: &str = "MutatingWebhookConfiguration guard";
    let installation = Installation::up_with_regions(&["eu"])?;
    installation.hanse("create own --template gpu")?;
    installation.hanse("connect own")?;
    let context = "hanse_own_default";

    let pod = crate::nodes::gpu_pod("guard", 1);
    let labels = json!({ "app": "guard" });
    let deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": "guard" },
        "spec": {
            "selector": { "matchLabels": labels },
            "template": { "metadata": { "labels": labels }, "spec": pod["spec"] },
        },
    });
    apply(&installation, context, &deployment)?;
    wait_for_text("Running", || installation.kubectl(context, "get pods"))?;
    installation.apply(context, OWN_WEBHOOK)?;

    ensure_fails(installation.hanse("sleep own"), &format!("1 webhook: {CULPRIT}"))?;
    installation.hanse("auto-sleep own --after 1s")?;
    let postponed = format!("stays awake while it has 1 webhook: {CULPRIT}");
    wait_for_text(&postponed, || installation.hanse("get own"))?;
    installation.hanse("auto-sleep own --off")?;

    installation.hanse("sleep own --yes")?;
    installation.hanse("wake own")?;
    wait_for_obstacle(&installation, "own", &format!("{CULPRIT} blocks new pods"))?;
    wait_for_text("of their own: default/own", || installation.run("hanse doctor || true"))?;
    installation.kubectl(context, "delete mutatingwebhookconfiguration guard")?;
    wait_for_output("", || obstacle(&installation, "own"))?;
    installation.finish()
}
