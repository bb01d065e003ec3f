//! Creates a tenant cluster from a `vcluster.yaml`, and then adds, changes and removes the objects of its definition.

use anyhow::{Result, ensure};
use hanse_e2e::{Installation, ensure_fails, wait_for_output, wait_for_text};
use serde_json::{Value, json};
use std::collections::BTreeSet;

const TENANT: &str = "hanse_team_config";

const VALUES: &str = "
controlPlane:
  distro:
    k8s:
      apiServer:
        extraArgs: [--service-node-port-range=20000-20010, --feature-gates=HPAScaleToZero=true]
      controllerManager:
        extraArgs: [--concurrent-deployment-syncs=2, --feature-gates=HPAScaleToZero=true]
      scheduler:
        extraArgs: [--kube-api-qps=20]
networking: {serviceCIDR: 10.128.0.0/20}
sync: {toHost: {ingresses: {enabled: true}}}
policies:
  podSecurityStandard: baseline
  limitRange: {enabled: true, default: {memory: 64Mi}}
";
/// The namespace comes last, and nothing defines the kind `Gadget`.
const OBJECTS: &str = "
{apiVersion: a.example/v1, kind: Widget, metadata: {name: w, namespace: apps}}
---
{apiVersion: a.example/v1, kind: Gadget, metadata: {name: g}}
---
{apiVersion: v1, kind: Secret, metadata: {name: s, namespace: apps}, stringData: {key: canary-value}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: c}, data: {key: desired}}
---
{apiVersion: v1, kind: Namespace, metadata: {name: old}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data, namespace: apps}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
{apiVersion: v1, kind: Namespace, metadata: {name: apps}}
";

fn custom_resource(kind: &str) -> Value {
    let plural = format!("{}s", kind.to_lowercase());
    let schema = json!({ "openAPIV3Schema": { "type": "object" } });
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": { "name": format!("{plural}.a.example") },
        "spec": {
            "group": "a.example", "scope": "Namespaced", "names": { "kind": kind, "plural": plural },
            "versions": [{ "name": "v1", "served": true, "storage": true, "schema": schema }],
        },
    })
}

fn sync_message(installation: &Installation) -> Result<String> {
    let line = "get vci team -o=jsonpath={.status.conditions[?(@.type=='ObjectsSynced')].message}";
    installation.management(line)
}

fn patch_definition(installation: &Installation, definition: &Value) -> Result<String> {
    let patch = json!({ "spec": { "template": definition } }).to_string();
    installation.management(&["patch", "vci", "team", "--type=merge", "-p", &patch])
}

#[test]
fn settings_take_effect_and_objects_stay_in_sync() -> Result<()> {
    let installation = Installation::shared("config")?;
    create_tenant(&installation)?;
    check_settings(&installation)?;
    check_objects(&installation)?;

    make_own_changes(&installation)?;
    shrink_definition(&installation)?;
    check_pruning(&installation)?;

    check_single_runs(&installation)?;
    check_app_upgrade(&installation)?;
    installation.finish()
}

fn create_tenant(installation: &Installation) -> Result<()> {
    installation.write("vcluster.yaml", VALUES)?;
    let notes = installation.run("hanse create team -p config --simulated-nodes=1 -f vcluster.yaml 2>&1 >/dev/null")?;
    ensure!(notes.contains("[sync.toHost.ingresses] has no effect"), "{notes}");
    installation.hanse("connect team").map(drop)
}

fn check_settings(installation: &Installation) -> Result<()> {
    let tenant = |line: &str| installation.kubectl(TENANT, line);
    let memory = tenant("run a --image=x -o=jsonpath={.spec.containers[0].resources.limits.memory}")?;
    ensure!(
        memory == "64Mi",
        "the LimitRange must exist when `hanse create` returns: {memory:?}"
    );
    wait_for_text("Running", || {
        installation.kubectl(TENANT, "get pod a -o=jsonpath={.status.phase}")
    })?;
    ensure_fails(tenant("run b --image=x --privileged"), "PodSecurity")?;
    ensure_fails(
        tenant("create service nodeport n --tcp=80 --node-port=30000"),
        "20000-20010",
    )?;
    wait_for_text("10.128.0.1", || {
        installation.kubectl(TENANT, "get service kubernetes -o=jsonpath={.spec.clusterIP}")
    })?;
    tenant("create namespace later")?;
    wait_for_text("hanse-limit-range", || {
        installation.kubectl(TENANT, "get limitranges -n later -o=name")
    })?;
    let other_range = json!({ "helmRelease": { "values": VALUES.replace("10.128.", "10.129.") } });
    ensure_fails(patch_definition(installation, &other_range), "immutable").map(drop)
}

fn check_objects(installation: &Installation) -> Result<()> {
    let objects = format!("{OBJECTS}---\n{}", custom_resource("Widget"));
    patch_definition(installation, &json!({ "objects": objects }))?;
    wait_for_text("kind Gadget of a.example/v1 is missing", || sync_message(installation))?;
    wait_for_text("/w", || installation.kubectl(TENANT, "get widgets -n apps -o=name"))?;
    wait_for_text("ObjectsFailed", || installation.management("get events"))?;
    installation.apply(TENANT, custom_resource("Gadget"))?;
    wait_for_text("all objects of the definition are applied", || {
        sync_message(installation)
    })?;
    installation.kubectl(TENANT, "get gadgets.a.example g")?;

    installation.kubectl(TENANT, r#"patch configmap c -p {"data":{"key":"edited"}}"#)?;
    wait_for_text("desired", || {
        installation.kubectl(TENANT, "get configmap c -o=jsonpath={.data.key}")
    })?;
    installation.kubectl(TENANT, "delete secret s -n apps --wait=false")?;
    wait_for_text("secret/s", || {
        installation.kubectl(TENANT, "get secrets -n apps -o=name")
    })?;

    // The files of other tenants may vanish during the search, so grep's exit code says nothing.
    let agent = installation.region_dir("eu").join("agent");
    let found = installation.run(&format!("cd {agent:?}; grep -rl canary-value . || true"))?;
    ensure!(found.is_empty(), "{found}");
    Ok(())
}

/// Creates an object that the definition never had, and makes the widget the owner of the volume claim.
fn make_own_changes(installation: &Installation) -> Result<()> {
    installation.kubectl(TENANT, "create configmap own")?;
    let uid = installation.kubectl(TENANT, "get widget w -n apps -o=jsonpath={.metadata.uid}")?;
    let owner = json!({ "apiVersion": "a.example/v1", "kind": "Widget", "name": "w", "uid": uid });
    let patch = json!({ "metadata": { "ownerReferences": [owner] } });
    installation
        .kubectl(TENANT, &format!("patch pvc data -n apps -p {patch}"))
        .map(drop)
}

fn shrink_definition(installation: &Installation) -> Result<()> {
    let objects = "{apiVersion: v1, kind: Secret, metadata: {name: s, namespace: apps}}";
    let values = VALUES.replace("limitRange: {enabled: true", "limitRange: {enabled: false");
    patch_definition(
        installation,
        &json!({ "objects": objects, "helmRelease": { "values": values } }),
    )
    .map(drop)
}

fn check_pruning(installation: &Installation) -> Result<()> {
    for line in [
        "get configmap c --ignore-not-found",
        "get gadgets.a.example -o=name",
        "get limitranges -A -o=name",
    ] {
        wait_for_output("", || installation.kubectl(TENANT, line))?;
    }
    wait_for_text("all objects of the definition are applied", || {
        sync_message(installation)
    })?;
    wait_for_text("Active", || {
        installation.kubectl(TENANT, "get namespace apps -o=jsonpath={.status.phase}")
    })?;
    installation.kubectl(TENANT, "get configmap own")?;
    check_retention(installation)?;

    patch_definition(installation, &json!({ "objects": null }))?;
    wait_for_output("", || {
        installation.kubectl(TENANT, "get secrets,configmaps -A -l hanse.dev/applied -o=name")
    })?;
    wait_for_output("", || sync_message(installation))
}

/// Checks that objects with data outlive their entries, and each way to end that.
fn check_retention(installation: &Installation) -> Result<()> {
    let line = "get vci team -o=jsonpath={.status.conditions[?(@.type=='ObjectsPruned')].message}";
    // `ObjectsSynced` may still be about the previous definition.
    wait_for_text("Namespace old", || installation.management(line))?;
    let message = installation.management(line)?;
    for kept in [
        "Namespace old",
        "Definition widgets.a.example",
        "Claim apps/data",
        "Widget apps/w",
    ] {
        ensure!(message.contains(kept), "{kept}: {message}");
    }
    ensure!(installation.management("get events")?.contains("DataRetained"));
    let tenant = |line: &str| installation.kubectl(TENANT, line);
    tenant("label namespace old hanse.dev/applied-")?;
    tenant("delete pvc data -n apps")?;
    tenant("annotate crd widgets.a.example hanse.dev/prune=true")?;
    wait_for_output("", || tenant("get crd widgets.a.example --ignore-not-found"))?;
    wait_for_output("", || installation.management(line))?;
    ensure!(tenant("get namespace old -o=jsonpath={.status.phase}")? == "Active");
    Ok(())
}

/// Sets the objects of the definition to a Job and a pod that run to completion, and the Service `marker`. Waits
/// until the agent has applied them. The Job is deleted as soon as it has finished.
fn define_runs(installation: &Installation, job_image: &str, marker: &str) -> Result<()> {
    let pod = |image: &str| json!({ "restartPolicy": "Never", "containers": [{ "name": "c", "image": image }] });
    let template = json!({
        "metadata": { "annotations": { "hanse.dev/simulated-duration": "1ms" } }, "spec": pod(job_image),
    });
    let objects = json!({ "kind": "List", "items": [
        {
            "apiVersion": "batch/v1", "kind": "Job", "metadata": { "name": "migrate" },
            "spec": { "ttlSecondsAfterFinished": 0, "template": template },
        },
        { "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "once" }, "spec": pod("x") },
        { "apiVersion": "v1", "kind": "Service", "metadata": { "name": marker }, "spec": { "clusterIP": "None" } },
    ] });
    patch_definition(installation, &json!({ "objects": objects.to_string() }))?;

    // The agent applies these kinds in the order of the definition.
    wait_for_text(marker, || installation.kubectl(TENANT, "get services -o=name"))
}

/// Waits until the Job is gone, and has been created `count` times.
fn wait_for_job_runs(installation: &Installation, count: usize) -> Result<()> {
    wait_for_output("", || installation.kubectl(TENANT, "get jobs -o=name"))?;
    wait_for_output(&count.to_string(), || {
        let uids = "get events --field-selector=involvedObject.kind=Job -o=jsonpath={.items[*].involvedObject.uid}";
        let uids = installation.kubectl(TENANT, uids)?;
        Ok(BTreeSet::from_iter(uids.split_whitespace()).len().to_string())
    })
}

fn check_single_runs(installation: &Installation) -> Result<()> {
    define_runs(installation, "v1", "first")?;
    wait_for_job_runs(installation, 1)?;
    installation.kubectl(TENANT, "delete pod once")?;

    define_runs(installation, "v1", "second")?;
    let pod = installation.kubectl(TENANT, "get pod once --ignore-not-found")?;
    ensure!(pod.is_empty(), "the pod runs again: {pod}");
    wait_for_job_runs(installation, 1)?;

    define_runs(installation, "v2", "third")?;
    wait_for_job_runs(installation, 2)
}

/// Renames the volume claims of an app. Only the one that allows it is deleted, until the app is uninstalled.
fn check_app_upgrade(installation: &Installation) -> Result<()> {
    let claim = |name: &str, prune: &str| {
        let spec = "{accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}";
        let metadata = format!("{{name: {name}, annotations: {{hanse.dev/prune: '{prune}'}}}}");
        format!("---\napiVersion: v1\nkind: PersistentVolumeClaim\nmetadata: {metadata}\nspec: {spec}\n")
    };
    let set = |name: &str| {
        let pod = "{metadata: {labels: {a: b}}, spec: {containers: [{name: c, image: i}]}}";
        let spec = format!("{{replicas: 0, selector: {{matchLabels: {{a: b}}}}, template: {pod}}}");
        format!("---\napiVersion: apps/v1\nkind: StatefulSet\nmetadata: {{name: {name}}}\nspec: {spec}\n")
    };
    let first = [
        claim("old", "false"),
        claim("cache", "true"),
        set("owner"),
        set("other"),
    ];
    installation.write("db.yaml", first.concat())?;
    installation.hanse("app create db -p config --tenant team --manifests db.yaml")?;
    let uid = installation.kubectl(TENANT, "get statefulset owner -o=jsonpath={.metadata.uid}")?;
    let owner = format!("{{apiVersion: apps/v1, kind: StatefulSet, name: owner, uid: {uid}}}");
    installation.write("owner.yaml", format!("metadata: {{ownerReferences: [{owner}]}}"))?;
    installation.kubectl(TENANT, "patch pvc old --patch-file owner.yaml")?;
    installation.write("db.yaml", claim("new", "false"))?;
    installation.hanse("app update db -p config --manifests db.yaml")?;
    let message = installation.management("get appinstance db -o=jsonpath={.status.message}")?;
    ensure!(
        message.contains("data: PersistentVolumeClaim default/old, statefulsets.apps default/owner;"),
        "{message}"
    );
    installation.hanse("app delete db -p config --yes")?;
    wait_for_output("old", || {
        installation.kubectl(TENANT, "get pvc -o=jsonpath={.items[*].metadata.name}")
    })
}

/// Tests that kill the agent.
mod e2e_recovery {
    use super::*;

    #[test]
    fn objects_that_leave_the_definition_while_no_agent_runs_are_pruned() -> Result<()> {
        let mut installation = Installation::up_with_regions(&["eu"])?;
        installation.create_project("config")?;
        create_tenant(&installation)?;
        check_settings(&installation)?;
        check_objects(&installation)?;
        make_own_changes(&installation)?;

        // Only the inventory in the tenant's store tells the next agent about the objects.
        installation.process("agent", "eu")?.kill()?;
        shrink_definition(&installation)?;
        installation.ensure_up()?;
        check_pruning(&installation)?;
        installation.finish()
    }

    const CLAIM: &str = "
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
";
    const ENDLESS_HOOK: &str = "
apiVersion: batch/v1
kind: Job
metadata: {name: hook, annotations: {helm.sh/hook: post-install}}
spec: {suspend: true, template: {spec: {restartPolicy: Never, containers: [{name: c, image: i}]}}}
";

    /// Regression test. The status told the user to delete the claim, because the recovery had tried to.
    #[test]
    fn claim_of_an_interrupted_installation_stays_part_of_its_app() -> Result<()> {
        let mut installation = Installation::up_with_regions(&["eu"])?;
        installation.create_project("config")?;
        create_tenant(&installation)?;
        installation.write("db.yaml", [CLAIM, ENDLESS_HOOK].join("---"))?;
        installation.hanse("app create db -p config --tenant team --manifests db.yaml --no-wait")?;
        wait_for_text("hook", || installation.kubectl(TENANT, "get jobs -o=name"))?;
        let uid = installation.kubectl(TENANT, "get pvc data -o=jsonpath={.metadata.uid}")?;

        installation.process("agent", "eu")?.kill()?;
        installation.write("db.yaml", CLAIM)?;
        installation.hanse("app update db -p config --manifests db.yaml --no-wait")?;
        installation.ensure_up()?;

        let status =
            |field: &str| installation.management(&format!("get appinstance db -o=jsonpath={{.status.{field}}}"));
        wait_for_output("Ready", || status("phase"))?;
        let message = status("message")?;
        ensure!(!message.contains("no longer in the chart"), "{message}");
        ensure!(installation.kubectl(TENANT, "get pvc data -o=jsonpath={.metadata.uid}")? == uid);
        installation.finish()
    }

    #[test]
    fn job_runs_once_although_the_tenant_deletes_and_forbids_config_maps() -> Result<()> {
        let mut installation = Installation::up_with_regions(&["eu"])?;
        installation.create_project("config")?;
        create_tenant(&installation)?;
        define_runs(&installation, "v1", "first")?;
        wait_for_job_runs(&installation, 1)?;

        for line in [
            "-n kube-system create quota none --hard=configmaps=0",
            "-n kube-system wait quota none --for=jsonpath={.status.used}",
            "-n kube-system delete configmaps --all",
        ] {
            installation.kubectl(TENANT, line)?;
        }
        installation.process("agent", "eu")?.kill()?;
        installation.ensure_up()?;

        // Sleep removes everything that the agent has on its host.
        installation.hanse("sleep team -p config --yes")?;
        installation.hanse("wake team -p config")?;
        installation.kubectl(TENANT, "-n kube-system delete quota none")?;
        define_runs(&installation, "v1", "woken")?;

        let jobs = installation.kubectl(TENANT, "get jobs -o=name")?;
        ensure!(jobs.is_empty(), "the Job runs again: {jobs}");
        wait_for_job_runs(&installation, 1)?;
        installation.finish()
    }
}

mod e2e_repair {
    use super::*;
    use hanse_e2e::MANAGEMENT;

    const DEFINED: &str = "
{apiVersion: v1, kind: ConfigMap, metadata: {name: c}, data: {key: desired}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: b}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: view}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
";

    fn start() -> Result<Installation> {
        let mut installation = Installation::up_with_regions(&["eu"])?;
        installation.create_project("config")?;
        create_tenant(&installation)?;
        Ok(installation)
    }

    fn define(installation: &Installation, objects: &str) -> Result<String> {
        patch_definition(installation, &json!({ "objects": objects }))
    }

    #[test]
    fn object_with_other_immutable_fields_is_replaced_unless_it_holds_data() -> Result<()> {
        let installation = start()?;
        let tenant = |line: &str| installation.kubectl(TENANT, line);
        let role = || tenant("get rolebinding b -o=jsonpath={.roleRef.name}");
        // An administrator has created all objects with other content before the agent could.
        let damaged = DEFINED
            .replace("data: {key: desired}", "immutable: true, data: {key: other, own: data}")
            .replace("name: view", "name: edit")
            .replace("ReadWriteOnce", "ReadWriteMany");
        installation.apply(TENANT, damaged)?;

        define(&installation, DEFINED)?;
        wait_for_output("view", role)?;
        wait_for_text("ConfigMap c: it must be replaced", || sync_message(&installation))?;
        ensure!(tenant("get configmap c -o=jsonpath={.data.own}")? == "data");

        tenant("delete configmap c --wait=false")?;
        wait_for_text("Claim data: it must be replaced", || sync_message(&installation))?;
        ensure!(tenant("get pvc data -o=jsonpath={.spec.accessModes[0]}")? == "ReadWriteMany");

        // A manifest that could not be created either must not cost the existing object.
        define(&installation, &DEFINED.replace("kind: ClusterRole", "kind: Unknown"))?;
        wait_for_text("cannot apply RoleBinding b", || sync_message(&installation))?;
        ensure!(role()? == "view");
        installation.finish()
    }

    #[test]
    fn object_that_is_stuck_in_deletion_is_replaced_unless_it_holds_data() -> Result<()> {
        let installation = start()?;
        let tenant = |line: &str| installation.kubectl(TENANT, line);
        let finalizers = |object: &str| tenant(&format!("get {object} -o=jsonpath={{.metadata.finalizers}}"));
        define(&installation, DEFINED)?;
        wait_for_text("data", || tenant("get pvc -o=name"))?;

        let patch = json!({ "metadata": { "finalizers": ["example.com/hold"] } });
        for object in ["pvc/data", "configmap/c"] {
            tenant(&format!("patch {object} --type=merge -p {patch}"))?;
            tenant(&format!("delete {object} --wait=false"))?;
        }

        wait_for_output("", || finalizers("configmap/c"))?;
        wait_for_text("Claim data: it is being deleted", || sync_message(&installation))?;
        ensure!(finalizers("pvc/data")?.contains("example.com/hold"));
        installation.finish()
    }

    const DENY_SECRET_UPDATES: &str = r#"
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: deny}
spec:
  matchConstraints:
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [UPDATE], resources: [secrets]}]
  validations: [{expression: "!has(object.data)"}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: deny}
spec: {policyName: deny, validationActions: [Deny]}
"#;

    #[test]
    fn secret_is_synced_soon_after_a_policy_stops_rejecting_it() -> Result<()> {
        let installation = start()?;
        let tenant = |line: &str| installation.kubectl(TENANT, line);
        let source = json!({
            "apiVersion": "management.loft.sh/v1", "kind": "ProjectSecret",
            "metadata": { "name": "mail", "namespace": "p-config" }, "spec": { "data": { "key": "b25l" } },
        });
        installation.apply(MANAGEMENT, source)?;

        tenant("create secret generic smtp")?;
        installation.apply(TENANT, DENY_SECRET_UPDATES)?;
        wait_for_text("denied", || {
            let line = r#"patch secret smtp -p {"stringData":{"a":"b"}} --dry-run=server"#;
            ensure_fails(tenant(line), "deny")
        })?;
        tenant("label secret smtp loft.sh/project-secret-name=mail")?;
        wait_for_text("project-secret-error", || tenant("get secret smtp -o=yaml"))?;

        tenant("delete validatingadmissionpolicybinding deny")?;
        wait_for_output("b25l", || tenant("get secret smtp -o=jsonpath={.data.key}"))?;
        installation.finish()
    }
}
