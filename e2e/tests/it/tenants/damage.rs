//! The damage that a tenant's administrator can do, and the checks that no operation is hindered by it.
//!
//! Starting a control plane is expensive, so each tenant cluster suffers several kinds of damage at once.

use super::{DEAD_WEBHOOK, obstacle, status, wait_for_obstacle};
use anyhow::{Context as _, Result, ensure};
use hanse_e2e::{Installation, ensure_fails, wait_for_output, wait_for_text};
use hanse_testkit::blocking::eventually;
use std::time::Instant;

/// Something that a tenant's administrator can do.
pub enum Damage {
    /// Objects that get in the way until an owner deletes them.
    Objects(&'static str),
    /// The same for objects that reject writes, with a part of their error.
    Admission(&'static str, &'static str),
    /// The arguments of kubectl commands that damage objects of the platform or of Kubernetes.
    Commands(&'static [&'static str]),
}

pub const WEBHOOK: Damage = Damage::Admission(DEAD_WEBHOOK, "failed calling webhook");

pub const POLICY: Damage = Damage::Admission(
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

pub const POLICY_WITHOUT_PARAMETERS: Damage = Damage::Admission(
    "
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: parameters}
spec:
  paramKind: {apiVersion: v1, kind: ConfigMap}
  matchConstraints:
    resourceRules: [{apiGroups: ['*'], apiVersions: ['*'], operations: [CREATE, UPDATE], resources: ['*']}]
  validations: [{expression: 'true'}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: parameters}
spec:
  policyName: parameters
  paramRef: {namespace: default, name: missing, parameterNotFoundAction: Deny}
  validationActions: [Deny]
",
    "no params found",
);

pub const API_SERVICE: Damage = Damage::Objects(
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

pub const FLOW_SCHEMA: Damage = Damage::Objects(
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
  - subjects:
    - {kind: Group, group: {name: 'hanse:tenant-admins'}}
    - {kind: User, user: {name: 'system:kube-controller-manager'}}
    - {kind: User, user: {name: 'system:kube-scheduler'}}
    resourceRules: [{verbs: ['*'], apiGroups: ['*'], resources: ['*'], clusterScope: true, namespaces: ['*']}]
    nonResourceRules: [{verbs: ['*'], nonResourceURLs: ['*']}]
",
);

/// The API server creates the default role and binding again when it starts, and exits if it cannot.
pub const RBAC: Damage = Damage::Commands(&[
    "delete clusterrolebinding hanse:tenant-admins hanse:tenant-role:view",
    "delete clusterrolebinding system:discovery --ignore-not-found",
    "delete clusterrole cluster-admin",
]);

/// The annotation keeps the API server from restoring the bindings.
pub const RBAC_OF_CONTROLLERS: Damage = Damage::Commands(&[
    "annotate clusterrolebinding system:kube-controller-manager system:kube-scheduler --overwrite \
     rbac.authorization.kubernetes.io/autoupdate=false",
    r#"patch clusterrolebinding system:kube-controller-manager system:kube-scheduler -p {"subjects":null}"#,
]);

/// The API server cannot create this default role again.
pub const QUOTA: Damage = Damage::Commands(&[
    "-n kube-system create quota none --hard=count/roles.rbac.authorization.k8s.io=0",
    "-n kube-system wait quota none --for=jsonpath={.status.used}",
    "-n kube-system delete role system:controller:cloud-provider",
]);

/// Without the label, Kubernetes does not repair it. [`GUARD_OF_API_SERVICES`] keeps the agent from doing so.
pub const REDIRECTED_RBAC: Damage = Damage::Commands(&[
    "label apiservice v1.rbac.authorization.k8s.io kube-aggregator.kubernetes.io/automanaged-",
    r#"patch apiservice v1.rbac.authorization.k8s.io -p {"spec":{"service":{"namespace":"default","name":"x"}}}"#,
]);

/// A policy that lets no user take an API back from a Service.
pub const GUARD_OF_API_SERVICES: Damage = Damage::Objects(
    "
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: remote}
spec:
  matchConstraints:
    resourceRules: [{apiGroups: ['*'], apiVersions: ['*'], operations: [UPDATE], resources: [apiservices]}]
  validations: [{expression: 'has(object.spec.service) || !has(oldObject.spec.service)'}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: remote}
spec: {policyName: remote, validationActions: [Deny]}
",
);

/// A vCluster does not start without it.
pub const DEFAULT_ACCOUNT: Damage = Damage::Commands(&["delete serviceaccount default"]);

pub const SIMULATED_NODE: Damage = Damage::Commands(&["delete node sim-1"]);

/// A tenant cluster, and what is done to it before each operation.
pub struct Victim {
    pub name: &'static str,
    pub damage: &'static [Damage],
    /// The object that its condition must name.
    pub culprit: &'static str,
}

impl Victim {
    fn context(&self) -> String {
        format!("hanse_{}_default", self.name)
    }

    /// Creates the tenant cluster with `flags`. It gets a Service that fills a quota, and must never be lost.
    pub fn create(&self, installation: &Installation, flags: &str) -> Result<()> {
        installation.hanse(&format!("create {} {flags}", self.name))?;
        installation.hanse(&["connect", self.name])?;
        for line in [
            "create namespace kept",
            "-n kept create service clusterip kept --tcp 80",
            "-n kept create quota kept --hard=services=1",
        ] {
            self.kubectl(installation, line)?;
        }
        Ok(())
    }

    pub fn kubectl(&self, installation: &Installation, line: &str) -> Result<String> {
        installation.kubectl(&self.context(), line)
    }

    pub fn inflict(&self, installation: &Installation) -> Result<()> {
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
                        // The objects may not be back yet from the previous round.
                        eventually(line, || self.kubectl(installation, line))?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Checks that the tenant cluster is ready, that it names its problem, and that its owner can solve that.
    pub fn recover(&self, installation: &Installation) -> Result<()> {
        wait_for_output(
            "\"Ready\"",
            || Ok(status(installation, self.name)?["phase"].to_string()),
        )?;
        wait_for_obstacle(installation, self.name, self.culprit)?;
        // Kubernetes restores this binding at the start, which proves that the API server can finish that.
        eventually("the default binding", || {
            self.kubectl(installation, "get clusterrolebinding system:discovery")
        })?;

        self.remove_obstacles(installation)
    }

    /// Deletes the objects that are in the way, as the owner, and waits until all other damage is repaired.
    pub fn remove_obstacles(&self, installation: &Installation) -> Result<()> {
        for damage in self.damage.iter().rev() {
            if let Damage::Objects(manifests) | Damage::Admission(manifests, _) = damage {
                let file = installation.write("damage.yaml", manifests)?;
                self.kubectl(installation, &format!("delete -f {file}"))?;
            }
        }
        self.wait_until_intact(installation)?;
        wait_for_output("", || obstacle(installation, self.name))
    }

    pub fn wait_until_intact(&self, installation: &Installation) -> Result<()> {
        let bindings = "get clusterrolebinding hanse:tenant-admins hanse:tenant-role:view -o=jsonpath=\
                        {.items[*].roleRef.name}/{.items[*].subjects[*].name}/{.items[*].metadata.finalizers}";
        let expected = "cluster-admin view/hanse:tenant-admins hanse:tenant-role:view/";
        wait_for_output(expected, || self.kubectl(installation, bindings))?;

        for line in [
            "get clusterrole/cluster-admin serviceaccount/default",
            "get --raw /apis/apps/v1/deployments",
        ] {
            eventually(line, || self.kubectl(installation, line))?;
        }
        let address = "-n kept get service kept -o=jsonpath={.spec.clusterIP}";
        wait_for_text(".", || self.kubectl(installation, address))?;
        wait_for_text("pods", || self.kubectl(installation, "get clusterrole view -o=yaml"))
    }
}

/// Damages each of `victims` before a wake, an upgrade from 1.33, a restore and a failover, and checks that it
/// recovers. `kill_host` ends the host on which they run.
pub fn cross_with_operations(
    installation: &Installation,
    victims: &[Victim],
    kill_host: impl Fn() -> Result<()>,
) -> Result<()> {
    let operations: [(&str, &dyn Fn() -> Result<()>); 4] = [
        ("wake", &|| wake(installation, victims)),
        ("upgrade", &|| upgrade(installation, victims)),
        ("restore", &|| restore(installation, victims)),
        ("failover", &|| {
            kill_host().and_then(|()| wait_for_failover(installation, victims))
        }),
    ];

    for (name, operation) in operations {
        for victim in victims {
            let inflicted = victim.inflict(installation);
            inflicted.with_context(|| format!("{} before the {name}", victim.name))?;
        }

        let started_at = Instant::now();
        operation().context(name)?;
        println!("{name} took {:.1?}", started_at.elapsed());

        for victim in victims {
            let recovered = victim.recover(installation);
            recovered.with_context(|| format!("{} after the {name}", victim.name))?;
        }
    }
    Ok(())
}

fn on_each(installation: &Installation, victims: &[Victim], verb: &str, flags: &str) -> Result<()> {
    for victim in victims {
        installation.hanse(&format!("{verb} {} {flags}", victim.name))?;
    }
    Ok(())
}

fn wake(installation: &Installation, victims: &[Victim]) -> Result<()> {
    on_each(installation, victims, "sleep", "")?;
    on_each(installation, victims, "wake", "")
}

fn upgrade(installation: &Installation, victims: &[Victim]) -> Result<()> {
    on_each(installation, victims, "upgrade", "--kubernetes 1.34")?;
    for victim in victims {
        ensure!(victim.kubectl(installation, "get --raw /version")?.contains("v1.34."));
    }
    Ok(())
}

/// Restores snapshots that contain the damage.
fn restore(installation: &Installation, victims: &[Victim]) -> Result<()> {
    on_each(installation, victims, "snapshot create", "")?;
    on_each(installation, victims, "snapshot restore", "--yes")
}

fn wait_for_failover(installation: &Installation, victims: &[Victim]) -> Result<()> {
    for victim in victims {
        eventually("the tenant on another host", || {
            victim.kubectl(installation, "get pods")
        })?;
    }
    Ok(())
}
