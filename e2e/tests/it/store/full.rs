//! Fills the store of a tenant cluster, and cleans it up again.

use anyhow::{Result, ensure};
use hanse_e2e::{Installation, ensure_fails, wait_for_text};
use hanse_testkit::Run as _;
use serde_json::{Value, json};

const CONTEXT: &str = "hanse_work_full-store";
const NO_SPACE: &str = "database space exceeded";

/// Creates objects in the namespace `shop`, from a name and a text of each of `sizes`, until each size is rejected.
fn fill(installation: &Installation, sizes: &[usize], object: impl Fn(&str, &str) -> Value) -> Result<()> {
    for size in sizes {
        let text = "x".repeat(*size);
        // kubectl continues after a rejection, and twenty objects are more than the space that is left.
        let items = Vec::from_iter((0..20).map(|number| object(&format!("filler-{size}-{number}"), &text)));
        let list = json!({ "apiVersion": "v1", "kind": "List", "items": items });

        let mut create = installation.kubectl_command(CONTEXT, "-n shop create --validate=false -f -");
        ensure_fails(create.input(list.to_string())?.run(), NO_SPACE)?;
    }
    Ok(())
}

#[test]
fn full_store_is_reported_and_its_objects_can_be_deleted() -> Result<()> {
    let installation = Installation::shared("full-store")?;
    let kubectl = |args: &str| installation.kubectl(CONTEXT, &format!("-n shop {args}"));
    installation.hanse("create work --simulated-nodes 1 --store-bytes 19922944")?;
    installation.hanse("connect work")?;
    kubectl("create namespace shop")?;
    installation.wait_for(&format!(
        "kubectl --context {CONTEXT} -n shop get serviceaccount default"
    ))?;

    fill(&installation, &[300_000], |name, text| {
        json!({
            "apiVersion": "v1", "kind": "Event", "metadata": { "name": name },
            "involvedObject": { "namespace": "shop" }, "message": text,
        })
    })?;
    kubectl("run web --image=nginx")?;
    kubectl("run worker --image=nginx")?;

    fill(&installation, &[1_000_000, 60_000, 4000, 0], |name, text| {
        let metadata = json!({ "name": name });
        json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": { "text": text } })
    })?;

    wait_for_text("the store is full", || installation.hanse("get work"))?;
    wait_for_text("StoreFull", || installation.management("get events"))?;
    // The exit code of the doctor depends on the machine.
    installation.wait_for("(hanse doctor || true) | grep 'stores .* full: full-store/work'")?;

    kubectl("create clusterrolebinding repair --clusterrole=view --user=alice")?;
    kubectl("delete serviceaccount default --cascade=foreground --wait=false")?;
    kubectl("delete pod web")?;

    // The last bytes of a full store may suffice for a deletion. Far above a lowered limit, none are left.
    installation.management(r#"patch vci work --type=merge --patch={"spec":{"storeBytes":16777216}}"#)?;
    let limited = r#"get vci work -o=jsonpath={.status.conditions[?(@.type=="StoreLimited")].message}"#;
    wait_for_text("16 MiB", || installation.management(limited))?;
    kubectl("delete pod worker")?;
    kubectl("delete namespace shop")?;
    ensure!(!kubectl("get namespaces")?.contains("shop"));
    installation.kubectl(CONTEXT, "create configmap again")?;
    installation.finish()
}
