//! Damages tenant clusters from the inside, and checks that the platform and their owners can still operate them.
//!
//! Starting a control plane is expensive, so each tenant cluster suffers several kinds of damage at once.

use crate::nodes::apply;
use crate::tenants::{DEAD_WEBHOOK, control_plane, obstacle, status, uid, wait_for_obstacle};
use anyhow::{Context as _, Result, ensure};
use hanse_e2e::{Installation, ensure_fails, wait_for_output, wait_for_text};
use hanse_testkit::blocking::eventually;
use serde_json::json;
use std::time::Instant;

/// Something that a tenant's administrator can do.
enum Damage {
    /// Objects that get in the way until an owner deletes them.
    Objects(&'static str),
    /// The same for objects that reject writes, with a part of their error.
    Admission(&'static str, &'static str),
    /// The arguments of kubectl commands that damage objects of the platform or of Kubernetes.
    Commands(&'static [&'static str]),
}

const WEBHOOK: Damage = Damage::Admission(DEAD_WEBHOOK, "failed calling webhook");

const POLICY: Damage = Damage::Admission(
    "
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: deny-all}
spec:
  matchConstraints:
    resourceRules: [{apiGroups: ['*'], apiVersions: ['*'], operations: [CREATE, UPDATE], resources: ['*']}]
  validations: [{expression: 'false'}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: deny-all}
spec: {policyName: deny-all, validationActions: [Deny]}
",
    "deny-all",
);

const API_SERVICE: Damage = Damage::Objects(
    "
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {name: v1.dead.example.com}
spec:
  group: dead.example.com
  version: v1
  groupPriorityMinimum: 100
  versionPriority: 100
  service: {namespace: default, name: missing}
",
);

const FLOW_SCHEMA: Damage = Damage::Objects(
    "
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: PriorityLevelConfiguration
metadata: {name: no-seats}
spec:
  type: Limited
  limited: {nominalConcurrencyShares: 0, borrowingLimitPercent: 0, limitResponse: {type: Reject}}
---
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: FlowSchema
metadata: {name: no-seats}
spec:
  matchingPrecedence: 2
  priorityLevelConfiguration: {name: no-seats}
  rules:
  - subjects: [{kind: Group, group: {name: 'hanse:tenant-admins'}}]
    resourceRules: [{verbs: ['*'], apiGroups: ['*'], resources: ['*'], clusterScope: true, namespaces: ['*']}]
    nonResourceRules: [{verbs: ['*'], nonResourceURLs: ['*']}]
",
);

/// The API server creates the default role and binding again when it starts, and exits if it cannot.
const RBAC: Damage = Damage::Commands(&[
    "delete clusterrolebinding hanse:tenant-admins hanse:tenant-role:view",
    "delete clusterrolebinding system:discovery --ignore-not-found",
    "delete clusterrole cluster-admin",
]);

const BOOTSTRAP_OBJECTS: Damage = Damage::Commands(&["delete serviceaccount default", "delete node sim-1"]);

/// A tenant cluster, and what is done to it before each operation.
struct Victim {
    name: &'static str,
    damage: &'static [Damage],
    /// The object that its condition must name.
    culprit: &'static str,
}

const VICTIMS: [Victim; 2] = [
    Victim {
        name: "webhook",
        damage: &[API_SERVICE, FLOW_SCHEMA, WEBHOOK, RBAC, BOOTSTRAP_OBJECTS],
        culprit: "ValidatingWebhookConfiguration dead",
    },
    Victim {
        name: "policy",
        damage: &[WEBHOOK, POLICY, RBAC, BOOTSTRAP_OBJECTS],
        culprit: "ValidatingAdmissionPolicy 'deny-all'",
    },
];

type Operation = fn(&Installation) -> Result<()>;

/// The operations after which the tenant clusters still exist.
const OPERATIONS: [(&str, Operation); 4] = [
    ("wake", wake),
    ("upgrade", upgrade),
    ("restore", restore),
    ("failover", fail_over),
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

impl Victim {
    fn context(&self) -> String {
        format!("hanse_{}_default", self.name)
    }

    fn kubectl(&self, installation: &Installation, line: &str) -> Result<String> {
        installation.kubectl(&self.context(), line)
    }

    fn inflict(&self, installation: &Installation) -> Result<()> {
        for damage in self.damage {
            match damage {
                Damage::Objects(manifests) => drop(installation.apply(&self.context(), manifests)?),
                Damage::Admission(manifests, error) => {
                    installation.apply(&self.context(), manifests)?;
                    eventually("admission to reject writes", || {
                        ensure_fails(self.kubectl(installation, "create configmap a --dry-run=server"), error)
                    })?;
                }
                Damage::Commands(lines) => {
                    for line in *lines {
                        self.kubectl(installation, line)?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Checks that the tenant cluster is ready, that it names its problem, and that its owner can solve that.
    fn recover(&self, installation: &Installation) -> Result<()> {
        wait_for_output(
            "\"Ready\"",
            || Ok(status(installation, self.name)?["phase"].to_string()),
        )?;
        wait_for_obstacle(installation, self.name, self.culprit)?;
        // Kubernetes restores this binding at the start, which proves that the API server can finish that.
        eventually("the default binding", || {
            self.kubectl(installation, "get clusterrolebinding system:discovery")
        })?;

        for damage in self.damage.iter().rev() {
            if let Damage::Objects(manifests) | Damage::Admission(manifests, _) = damage {
                let file = installation.write("damage.yaml", manifests)?;
                self.kubectl(installation, &format!("delete -f {file}"))?;
            }
        }
        self.wait_until_intact(installation)?;
        wait_for_output("", || obstacle(installation, self.name))
    }

    fn wait_until_intact(&self, installation: &Installation) -> Result<()> {
        let bindings = "get clusterrolebinding hanse:tenant-admins hanse:tenant-role:view -o=jsonpath=\
                        {.items[*].roleRef.name}/{.items[*].subjects[*].name}/{.items[*].metadata.finalizers}";
        let expected = "cluster-admin view/hanse:tenant-admins hanse:tenant-role:view/";
        wait_for_output(expected, || self.kubectl(installation, bindings))?;

        for line in [
            "get clusterrole/cluster-admin serviceaccount/default node/sim-1",
            "get --raw /apis/apps/v1/deployments",
        ] {
            eventually(line, || self.kubectl(installation, line))?;
        }
        wait_for_text("pods", || self.kubectl(installation, "get clusterrole view -o=yaml"))
    }
}

fn on_each(installation: &Installation, verb: &str, flags: &str) -> Result<()> {
    for victim in &VICTIMS {
        installation.hanse(&format!("{verb} {} {flags}", victim.name))?;
    }
    Ok(())
}

fn wake(installation: &Installation) -> Result<()> {
    on_each(installation, "sleep", "")?;
    on_each(installation, "wake", "")
}

fn upgrade(installation: &Installation) -> Result<()> {
    on_each(installation, "upgrade", "--kubernetes 1.34")?;
    for victim in &VICTIMS {
        ensure!(victim.kubectl(installation, "get --raw /version")?.contains("v1.34."));
    }
    Ok(())
}

/// Restores snapshots that contain the damage.
fn restore(installation: &Installation) -> Result<()> {
    on_each(installation, "snapshot create", "")?;
    on_each(installation, "snapshot restore", "--yes")
}

fn fail_over(installation: &Installation) -> Result<()> {
    installation.hanse("kill us")?;
    for victim in &VICTIMS {
        eventually("the tenant in another region", || {
            victim.kubectl(installation, "get pods")
        })?;
    }
    Ok(())
}

#[test]
fn no_damage_prevents_an_operation_or_locks_out_the_owners() -> Result<()> {
    let installation = Installation::up()?;
    wait_for_text("1.33.", || installation.hanse("tenant versions"))?;
    on_each(
        &installation,
        "create",
        "--region us --kubernetes 1.33 --simulated-nodes 1",
    )?;
    on_each(&installation, "connect", "")?;

    for lines in REPAIRABLE {
        for line in lines {
            VICTIMS[0].kubectl(&installation, line)?;
        }
        let damaged_at = Instant::now();
        VICTIMS[0].wait_until_intact(&installation).context(lines[0])?;
        println!("repaired after {:.1?}: {}", damaged_at.elapsed(), lines[0]);
    }

    for (name, operation) in OPERATIONS {
        VICTIMS.iter().try_for_each(|victim| victim.inflict(&installation))?;
        let started_at = Instant::now();
        operation(&installation).context(name)?;
        println!("{name} took {:.1?}", started_at.elapsed());

        for victim in &VICTIMS {
            let recovered = victim.recover(&installation);
            recovered.with_context(|| format!("{} after the {name}", victim.name))?;
        }
    }

    for victim in &VICTIMS {
        victim.inflict(&installation)?;
        let uid = uid(&installation, victim.name)?;
        installation.hanse(&["delete", victim.name, "--purge", "--yes"])?;
        ensure!(control_plane(&uid).is_empty());
    }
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
    installation.kubectl(context, "delete mutatingwebhookconfiguration guard")?;
    wait_for_output("", || obstacle(&installation, "own"))?;
    installation.finish()
}
