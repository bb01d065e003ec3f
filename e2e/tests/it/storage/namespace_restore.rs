//! Restores one namespace of a running tenant cluster.

use anyhow::{Result, ensure};
use hanse_e2e::{Installation, ensure_fails, wait_for_output, wait_for_text};
use hanse_testkit::blocking::eventually;
use serde_json::{Value, json};

const WIDGETS: &str = "
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: widgets, kind: Widget}
  versions:
  - name: v1
    served: true
    storage: true
    schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
";

const OBJECTS: &str = "
apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: Secret, metadata: {name: db, namespace: prod}, stringData: {password: old}}
- {apiVersion: v1, kind: ConfigMap, metadata: {name: held, namespace: prod, finalizers: [example.com/hold]}}
- {apiVersion: example.com/v1, kind: Widget, metadata: {name: blue, namespace: prod}, spec: {size: 3}}
- apiVersion: v1
  kind: Service
  metadata: {name: web, namespace: prod}
  spec: {type: NodePort, selector: {app: web}, ports: [{port: 80, nodePort: 30080}]}
- apiVersion: v1
  kind: PersistentVolume
  metadata: {name: disk}
  spec:
    accessModes: [ReadWriteOnce]
    capacity: {storage: 1Gi}
    persistentVolumeReclaimPolicy: Retain
    csi: {driver: example.com, volumeHandle: disk}
- apiVersion: v1
  kind: PersistentVolumeClaim
  metadata: {name: data, namespace: prod}
  spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}, storageClassName: '', volumeName: disk}
- apiVersion: batch/v1
  kind: Job
  metadata: {name: unfinished, namespace: prod}
  spec: {parallelism: 0, template: {spec: {restartPolicy: Never, containers: [{name: a, image: busybox}]}}}
";

/// A tenant cluster `shop` that has a history.
struct Shop {
    installation: Installation,
    context: String,
}

impl Shop {
    fn create(project: &str) -> Result<Self> {
        let installation = Installation::shared(project)?;
        installation.write("vcluster.yaml", "snapshots: {auto: {historyHours: 24}}")?;
        installation.hanse("create shop --region eu --simulated-nodes 1 -f vcluster.yaml")?;
        installation.hanse("connect shop")?;

        let shop = Self {
            installation,
            context: format!("hanse_shop_{project}"),
        };
        shop.kubectl("create namespace prod")?;
        Ok(shop)
    }

    /// Runs kubectl, by default in the namespace `prod`.
    fn kubectl(&self, line: &str) -> Result<String> {
        self.installation.kubectl(&self.context, &format!("-n prod {line}"))
    }

    fn field(&self, object: &str, path: &str) -> Result<String> {
        self.kubectl(&format!("get {object} -o=jsonpath={{{path}}}"))
    }

    fn patch(&self, object: &str, patch: &Value) -> Result<String> {
        self.kubectl(&format!("patch {object} --type=merge -p={patch}"))
    }

    fn install_widgets(&self) -> Result<()> {
        self.installation.apply(&self.context, WIDGETS)?;
        wait_for_text("widgets", || self.kubectl("get --raw /apis/example.com/v1"))?;
        Ok(())
    }

    fn now(&self) -> Result<String> {
        let time = self.installation.run("date -u +%Y-%m-%dT%H:%M:%SZ")?;
        Ok(time.trim().to_owned())
    }

    /// Fills `prod`, and returns a time that has all of it and that has passed.
    fn fill(&self) -> Result<String> {
        self.install_widgets()?;
        self.installation.apply(&self.context, OBJECTS)?;
        self.kubectl("create deployment web --image=nginx")?;
        self.kubectl("create job migrate --image=busybox")?;

        // The host may not run the controller that binds volumes.
        let claim = json!({ "namespace": "prod", "name": "data", "uid": self.field("pvc/data", ".metadata.uid")? });
        self.patch("pv/disk", &json!({ "spec": { "claimRef": claim } }))?;

        let pull_secrets = json!({ "imagePullSecrets": [{ "name": "registry" }] });
        eventually("the default account", || self.patch("sa/default", &pull_secrets))?;
        wait_for_output("True", || {
            self.field("job/migrate", r#".status.conditions[?(@.type=="Complete")].status"#)
        })?;

        let uid = self.field("deployment/web", ".metadata.uid")?;
        let owner = json!({ "apiVersion": "apps/v1", "kind": "Deployment", "name": "web", "uid": uid });
        let metadata = json!({ "name": "owned", "namespace": "prod", "ownerReferences": [owner] });
        let owned = json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata });
        self.installation.apply(&self.context, owned)?;

        let at = eventually("a time that has the last object", || {
            let at = self.now()?;
            let preview = restore(&self.installation, &format!("--at {at} --dry-run"))?;
            ensure_outcomes(&preview, &[("ConfigMap/owned", "Unchanged")])?;
            anyhow::Ok(at)
        })?;
        eventually("the next second", || {
            ensure!(self.now()? > at);
            Ok(())
        })?;
        Ok(at)
    }
}

fn restore(user: &Installation, arguments: &str) -> Result<Value> {
    user.json(&format!("snapshot restore shop {arguments} --namespace prod"))
}

/// Checks the outcomes of objects that are named as `KIND/NAME`. An empty one means that the object is not listed.
fn ensure_outcomes(result: &Value, expected: &[(&str, &str)]) -> Result<()> {
    for (object, outcome) in expected {
        let (kind, name) = object.split_once('/').unwrap();
        let mut objects = result["objects"].as_array().unwrap().iter();
        let found = objects.find(|found| found["kind"] == kind && found["name"] == name);
        let actual = found.and_then(|found| found["outcome"].as_str()).unwrap_or_default();
        ensure!(actual == *outcome, "{object} is not {outcome:?} in {result:#}");
    }
    Ok(())
}

#[test]
fn deleted_namespace_is_restored_as_it_was_at_a_time() -> Result<()> {
    let shop = Shop::create("undo-namespace")?;
    let admin = &shop.installation;
    let at = shop.fill()?;
    let old_claim = shop.field("pvc/data", ".metadata.uid")?;
    let preview = || restore(admin, &format!("--at {at} --dry-run"));
    let apply = || restore(admin, &format!("--at {at} --yes"));

    shop.kubectl("delete namespace prod --wait=false")?;
    ensure_fails(preview(), "still being deleted")?;
    shop.patch("configmap/held", &json!({ "metadata": { "finalizers": null } }))?;
    eventually("the deletion", || {
        ensure_fails(shop.kubectl("get namespace prod"), "NotFound")
    })?;

    let planned = preview()?;
    ensure!(planned["warnings"] == json!(["The contents of volumes are not restored."]));
    ensure_outcomes(
        &planned,
        &[
            ("Namespace/prod", "Create"),
            ("Deployment/web", "Create"),
            ("ConfigMap/owned", "Create"),
            ("Endpoints/web", "LeftOut"),
            ("Job/migrate", "LeftOut"),
        ],
    )?;
    ensure_fails(restore(admin, &format!("--at {at}")), "not confirmed")?;
    ensure_fails(shop.kubectl("get namespace prod"), "NotFound")?;

    // The first attempt finds the node port taken, and no definition for the Widget.
    shop.kubectl("-n default create service nodeport other --tcp=80 --node-port=30080")?;
    shop.kubectl("delete crd widgets.example.com")?;
    ensure_fails(apply(), "1 of the objects cannot be restored")?;
    shop.install_widgets()?;
    ensure_outcomes(
        &apply()?,
        &[
            ("Widget/blue", "Create"),
            ("Namespace/prod", "Unchanged"),
            ("ServiceAccount/default", "Unchanged"),
            ("Secret/db", "Unchanged"),
            ("Service/web", "Unchanged"),
            ("Deployment/web", "Unchanged"),
            ("ConfigMap/owned", "Unchanged"),
        ],
    )?;

    ensure!(shop.field("secret/db", ".data.password")? == "b2xk");
    ensure!(shop.field("widgets.example.com/blue", ".spec.size")? == "3");
    ensure!(shop.field("sa/default", ".imagePullSecrets[0].name")? == "registry");
    ensure!(shop.field("service/web", ".spec.ports[0].nodePort")? != "30080");
    ensure!(shop.field("job/unfinished", ".spec.suspend")? == "true");
    ensure_fails(shop.kubectl("get job migrate"), "NotFound")?;

    let owner = shop.field("configmap/owned", ".metadata.ownerReferences[0].uid")?;
    ensure!(owner == shop.field("deployment/web", ".metadata.uid")?);
    ensure!(shop.field("pvc/data", ".spec.volumeName")? == "disk");
    ensure!(shop.field("pv/disk", ".spec.claimRef.uid")? != old_claim);
    wait_for_output("1", || shop.field("deployment/web", ".status.readyReplicas"))?;

    shop.patch("secret/db", &json!({ "stringData": { "password": "new" } }))?;
    ensure_outcomes(&apply()?, &[("Secret/db", "Differs")])?;
    ensure!(shop.field("secret/db", ".data.password")? == "bmV3");
    let overwritten = restore(admin, &format!("--at {at} --overwrite --yes"))?;
    ensure_outcomes(&overwritten, &[("Secret/db", "Overwrite")])?;
    ensure!(shop.field("secret/db", ".data.password")? == "b2xk");

    wait_for_text("Create=0,Overwrite=1,Failed=0", || admin.hanse("audit export"))?;
    ensure_fails(
        restore(admin, "--at 2020-01-01T00:00:00Z --dry-run"),
        "the nearest time",
    )?;
    shop.installation.finish()
}

#[test]
fn caller_sees_and_restores_only_what_its_present_roles_allow() -> Result<()> {
    let shop = Shop::create("undo-rights")?;
    let admin = &shop.installation;
    shop.kubectl("create secret generic db --from-literal=password=old")?;
    shop.kubectl("create configmap settings")?;
    admin.hanse("snapshot create shop full")?;
    shop.kubectl("delete secret/db configmap/settings")?;

    let user = admin.add_user("undo-viewer", "user")?;
    ensure_fails(restore(&user, "full --dry-run"), "undo-viewer\" cannot ")?;

    admin.hanse("share shop --user undo-viewer --role view")?;
    let preview = eventually("the role", || restore(&user, "full --dry-run"))?;
    ensure_outcomes(&preview, &[("ConfigMap/settings", "Failed"), ("Secret/db", "")])?;
    ensure!(preview["warnings"].to_string().contains("may not list"), "{preview}");
    ensure_fails(restore(&user, "full --yes"), "cannot be restored")?;
    ensure_fails(shop.kubectl("get configmap settings"), "NotFound")?;

    let bind = "create rolebinding own --clusterrole=edit --group=system:authenticated";
    let has_role = || {
        let preview = restore(&user, "full --dry-run")?;
        ensure_outcomes(&preview, &[("Secret/db", "Create")])
    };
    shop.kubectl(bind)?;
    eventually("the role in the namespace", has_role)?;
    restore(&user, "full --yes")?;
    ensure!(shop.field("secret/db", ".data.password")? == "b2xk");

    // The same role in a new namespace with that name does not open the Secrets of the old one.
    shop.kubectl("delete namespace prod")?;
    shop.kubectl("create namespace prod")?;
    shop.kubectl(bind)?;
    let restored = eventually("the role in the new namespace", || restore(&user, "full --yes"))?;
    ensure_outcomes(&restored, &[("ConfigMap/settings", "Create"), ("Secret/db", "")])?;
    ensure_fails(shop.kubectl("get secret db"), "NotFound")?;

    let whole_tenant = "snapshot restore shop full --dry-run --skip-safety-snapshot --yes";
    ensure_fails(admin.hanse(whole_tenant), "cannot be used with")?;
    shop.installation.finish()
}
