//! Snapshots of a real tenant cluster in the installation's storage, as project users.

use anyhow::{Result, ensure};
use hanse_e2e::{Installation, ensure_fails, wait_for_output};
use hanse_testkit::blocking::eventually;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs;

/// A schedule that does not fire during a test.
pub(crate) const LEAP_DAY: &str = "17 3 29 2 *";

/// Makes the schedule of `dev` due, and waits for the reason of its condition.
pub(crate) fn run_schedule(shop: &Installation, reason: &str) -> Result<()> {
    wait_for_output(&format!("{LEAP_DAY} (UTC)"), || {
        shop.management("get vci dev -o=jsonpath={.status.snapshots.schedule}")
    })?;
    let condition = || {
        let query = r#"get vci dev -o=jsonpath={.status.conditions[?(@.type=="ScheduledSnapshots")]}"#;
        anyhow::Ok(serde_json::from_str::<Value>(&shop.management(query)?)?)
    };
    let before = condition()?;
    let due = json!({ "status": { "snapshots": { "nextTime": "2020-01-01T00:00:00Z" } } });
    shop.management(&format!("patch vci dev --subresource=status --type=merge -p={due}"))?;
    eventually(reason, || {
        let after = condition()?;
        ensure!(
            after["message"] != before["message"] && after["reason"] == reason,
            "{after}"
        );
        Ok(())
    })
}

/// The folders of one project's snapshots, in a storage that other tests also use.
#[derive(Default)]
struct Folders {
    /// UIDs of the snapshots seen so far. Deleted ones stay, so that a file that they leave behind is counted.
    uids: BTreeSet<String>,
}

impl Folders {
    /// Adds the folders of the snapshots that exist now.
    fn update(&mut self, shop: &Installation) -> Result<()> {
        let uids = shop.management("get vcs -o=jsonpath={.items[*].metadata.uid}")?;
        self.uids.extend(uids.split_whitespace().map(str::to_owned));
        Ok(())
    }

    /// Returns the content of each file.
    fn files(&mut self, shop: &Installation) -> Result<Vec<Vec<u8>>> {
        self.update(shop)?;

        let root = shop.home().join("storage/snapshots/p-snapshots");
        let mut files = Vec::new();
        for folder in self
            .uids
            .iter()
            .map(|uid| root.join(uid))
            .filter(|folder| folder.exists())
        {
            for file in fs::read_dir(folder)? {
                files.push(fs::read(file?.path())?);
            }
        }
        Ok(files)
    }
}

/// Modifies two of three scheduled snapshots, which are as many as are kept, and takes another one. Whichever snapshot
/// would expire, a modified one would replace it.
fn modified_snapshot_replaces_nothing(shop: &Installation, folders: &mut Folders) -> Result<()> {
    let scheduled = |field: &str| {
        let path = format!("{{.items[?(@.status.trigger=='Schedule')].{field}}}");
        shop.management(&format!("get vcs --sort-by=.status.sequence -o=jsonpath={path}"))
    };

    for path in scheduled("status.file.path")?.split(' ').take(2) {
        let file = shop.home().join("storage").join(path);
        let mut content = fs::read(&file)?;
        *content.last_mut().unwrap() ^= 1;
        fs::write(&file, content)?;
    }

    run_schedule(shop, "SnapshotCompleted")?;
    folders.update(shop)?;
    let phases = scheduled("status.phase")?;
    let mut phases = Vec::from_iter(phases.split(' '));
    phases.sort_unstable();
    assert_eq!(phases, ["Completed", "Completed", "Completed", "Unreadable"]);

    for name in scheduled("metadata.name")?.split(' ').take(2) {
        shop.management(&format!("delete vcs {name}"))?;
    }

    // The second of these makes retention delete a snapshot.
    for _ in 0..2 {
        run_schedule(shop, "SnapshotCompleted")?;
        folders.update(shop)?;
    }
    Ok(())
}

#[test]
fn snapshots_belong_to_those_who_control_their_tenant() -> Result<()> {
    let shop = Installation::shared("snapshots")?;
    super::use_directory(&shop)?;
    let ann = shop.add_user("snapshots-ann", "user")?;
    let bob = shop.add_user("snapshots-bob", "user")?;
    let mut folders = Folders::default();
    let patch = |object: &str, change: Value| shop.management(&format!("patch {object} --type=merge -p={change}"));
    let limit =
        |name: &str, value: Option<u32>| patch("project snapshots", json!({ "spec": { "limits": { name: value } } }));
    ann.hanse("create dev --simulated-nodes 0")?;
    ann.hanse("snapshot create dev first --description manual")?;
    let first = folders.files(&shop)?;
    ensure!(first.len() == 1 && first[0].len() > 10_000 && !String::from_utf8_lossy(&first[0]).contains("/registry/"));

    let uid = shop.management("get vci dev -o=jsonpath={.metadata.uid}")?;
    let mut processes = shop.tenant_processes("eu")?;
    processes.retain(|name, _| name.starts_with(&uid));
    ensure!(!processes.is_empty(), "the control plane was not found");
    let values = json!({ "snapshots": { "auto": { "schedule": LEAP_DAY, "retention": { "maxSnapshots": 3 } } } });
    ann.write("auto.yaml", values)?;
    ann.hanse("update dev -f auto.yaml --yes")?;
    run_schedule(&shop, "SnapshotCompleted")?;
    folders.update(&shop)?;
    let running = shop.tenant_processes("eu")?;
    ensure!(
        processes.iter().all(|(name, old)| running.get(name) == Some(old)),
        "the control plane restarted"
    );

    ann.hanse("sleep dev")?;
    let sleep = || shop.management("get vci dev -o=jsonpath={.status.phase}{.status.sleep}");
    let asleep = sleep()?;
    for _ in 0..2 {
        run_schedule(&shop, "SnapshotCompleted")?;
        folders.update(&shop)?;
    }
    modified_snapshot_replaces_nothing(&shop, &mut folders)?;
    wait_for_output("Schedule Schedule Schedule Manual", || {
        shop.management("get vcs -o=jsonpath={.items[*].status.trigger}")
    })?;

    // Each snapshot checks the files of the earlier ones.
    let file = shop.management("get vcs first -o=jsonpath={.status.file.path}")?;
    let file = shop.home().join("storage").join(file);
    fs::remove_file(&file)?;
    ann.hanse("snapshot create dev second")?;
    wait_for_output("Unreadable", || {
        shop.management("get vcs first -o=jsonpath={.status.phase}")
    })?;
    fs::write(&file, &first[0])?;
    ensure!(sleep()? == asleep && folders.files(&shop)?.len() == 5);
    limit("manual-snapshots-per-tenant", Some(2))?;
    ensure_fails(ann.hanse("snapshot create dev"), "exceeded quota")?;
    ann.hanse("snapshot delete dev second --yes")?;
    limit("snapshot-storage-bytes", Some(1000))?;
    ensure_fails(ann.hanse("snapshot create dev"), "would exceed 1000 bytes")?;
    folders.update(&shop)?;
    limit("snapshots", Some(1))?;
    run_schedule(&shop, "QuotaExceeded")?;
    limit("snapshots", None)?;
    ensure!(folders.files(&shop)?.len() == 4);

    // Every verb on the object is not enough without cluster-admin.
    ensure!(bob.hanse("snapshot list")?.is_empty());
    let spec = json!({
        "access": [{ "users": ["snapshots-bob"], "verbs": ["*"] }],
        "extraAccessRules": [{ "users": ["snapshots-bob"], "clusterRole": "edit" }],
    });
    patch("vci dev", json!({ "spec": spec }))?;
    ensure!(bob.hanse("snapshot list dev")?.contains("first"));
    bob.write("none.yaml", "{}")?;
    for line in [
        "snapshot create dev",
        "snapshot delete dev first --yes",
        "update dev -f none.yaml",
    ] {
        ensure_fails(bob.hanse(line), "cluster-admin")?;
    }
    ensure_fails(
        patch("vcs first", json!({ "spec": { "owner": { "user": "snapshots-bob" } } })),
        "immutable",
    )?;
    patch(
        "vcs first",
        json!({ "status": { "file": { "path": "forged" } }, "metadata": { "finalizers": null } }),
    )?;
    let held = json!({ "metadata": { "finalizers": ["example.com/hold"] } });
    ensure_fails(patch("vcs first", held), "metadata.finalizers")?;
    let stored = shop.management("get vcs first -o=json")?;
    ensure!(
        !stored.contains("forged") && stored.contains("hanse.dev/snapshot-file"),
        "{stored}"
    );

    // The cluster does not exist, so that no control plane starts.
    ann.hanse("delete dev --purge --yes")?;
    let successor = json!({
        "apiVersion": "management.loft.sh/v1", "kind": "VirtualClusterInstance", "metadata": { "name": "dev" },
        "spec": { "owner": { "user": "snapshots-bob" }, "clusterRef": { "cluster": "none" } },
    });
    shop.management(&["create", "-f", &shop.write("successor.json", successor)?])?;
    ensure!(bob.hanse("snapshot list")?.is_empty());
    ensure_fails(bob.hanse("snapshot delete dev first --yes"), "has no snapshot")?;
    ensure_fails(bob.hanse("snapshot create dev"), "has not started")?;
    shop.management("wait vcs first --for=jsonpath={.status.expires} --timeout=3m")?;
    ensure!(ann.hanse("snapshot list dev")?.contains("kept until"));
    ann.hanse("snapshot delete dev first --yes")?;
    shop.hanse("project delete snapshots --purge --yes")?;
    ensure!(folders.files(&shop)?.is_empty());
    shop.finish()
}
