//! Snapshots of a real tenant cluster in the installation's storage, as project users.

use anyhow::{Context as _, Result, ensure};
use hanse_chaos_tests::Installation;
use serde_json::{Value, json};
use std::fs;
use std::time::Duration;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(90);
/// A schedule that does not fire during a test.
pub(crate) const LEAP_DAY: &str = "17 3 29 2 *";

/// The project `shop`, whose users are ann and bob.
pub(crate) struct Shop(pub(crate) Installation);

pub(crate) fn fails(result: Result<String>, text: &str) -> Result<()> {
    let error = result.err().with_context(|| format!("expected {text:?}"))?;
    ensure!(format!("{error:#}").contains(text), "expected {text:?}: {error:#}");
    Ok(())
}

impl Shop {
    pub(crate) fn new(installation: Installation) -> Result<Self> {
        let shop = Self(installation);
        shop.admin("connect --management --no-switch")?;
        shop.admin("project create shop --require-template=false --allowed-templates=*")?;
        for user in ["ann", "bob"] {
            shop.admin(&format!("user create {user}"))?;
            shop.admin(&format!("members add --project shop --user {user} --role user"))?;
            let key = shop.admin(&format!("key create {user} --user {user}"))?;
            fs::write(shop.0.scratch_path("key"), key)?;
            shop.hanse(
                user,
                &format!("login {} --insecure --access-key-file key", shop.0.url()),
            )?;
        }
        Ok(shop)
    }

    pub(crate) fn admin(&self, line: &str) -> Result<String> {
        self.0.hanse(&Vec::from_iter(line.split(' ')))
    }

    pub(crate) fn hanse(&self, user: &str, line: &str) -> Result<String> {
        let mut command = self.0.hanse_command();
        command.env("HANSE_CONFIG", self.0.scratch_path(&format!("{user}.toml")));
        let output = command
            .current_dir(self.0.scratch_path(""))
            .args(line.split(' '))
            .output()?;
        let (out, notes) = (String::from_utf8(output.stdout)?, String::from_utf8(output.stderr)?);
        println!("{user}$ hanse {line}\n{notes}{out}");
        ensure!(output.status.success(), "{notes}");
        Ok(out)
    }

    pub(crate) fn kubectl(&self, line: &str) -> Result<String> {
        self.0.kubectl(
            "hanse_management",
            &Vec::from_iter(line.split(' ').chain(["-n=p-shop"])),
        )
    }

    pub(crate) fn wait_for(&self, query: &str, expected: &str) -> Result<()> {
        self.0.wait_until(query, TIMEOUT, || {
            let actual = self.kubectl(query)?;
            ensure!(actual == expected, "{actual:?}");
            Ok(())
        })?;
        Ok(())
    }

    /// Makes the schedule of `dev` due, and waits for the reason of its condition.
    pub(crate) fn run_schedule(&self, reason: &str) -> Result<()> {
        self.wait_for(
            "get vci dev -o=jsonpath={.status.snapshots.schedule}",
            &format!("{LEAP_DAY} (UTC)"),
        )?;
        let condition = || {
            let query = r#"get vci dev -o=jsonpath={.status.conditions[?(@.type=="ScheduledSnapshots")]}"#;
            anyhow::Ok(serde_json::from_str::<Value>(&self.kubectl(query)?)?)
        };
        let before = condition()?;
        let due = json!({ "status": { "snapshots": { "nextTime": "2020-01-01T00:00:00Z" } } });
        self.kubectl(&format!("patch vci dev --subresource=status --type=merge -p={due}"))?;
        self.0.wait_until(reason, TIMEOUT, || {
            let after = condition()?;
            ensure!(
                after["message"] != before["message"] && after["reason"] == reason,
                "{after}"
            );
            Ok(())
        })?;
        Ok(())
    }

    fn files(&self) -> Result<Vec<Vec<u8>>> {
        let mut files = Vec::new();
        for folder in fs::read_dir(self.0.home().join("storage/snapshots"))
            .into_iter()
            .flatten()
        {
            for file in fs::read_dir(folder?.path())? {
                files.push(fs::read(file?.path())?);
            }
        }
        Ok(files)
    }
}

#[test]
fn snapshots_belong_to_those_who_control_their_tenant() -> Result<()> {
    let shop = Shop::new(Installation::up_with_regions(111, &["eu"])?)?;
    let ann = |line: &str| shop.hanse("ann", &format!("{line} -p shop"));
    let bob = |line: &str| shop.hanse("bob", &format!("{line} -p shop"));
    let patch = |object: &str, change: Value| shop.kubectl(&format!("patch {object} --type=merge -p={change}"));
    let limit = |value: &str| shop.kubectl(&format!("annotate project shop limits.hanse.dev/{value}"));
    ann("create dev --simulated-nodes 0")?;
    ann("snapshot create dev first --description manual")?;
    let files = shop.files()?;
    ensure!(files.len() == 1 && files[0].len() > 10_000 && !String::from_utf8_lossy(&files[0]).contains("/registry/"));

    let processes = shop.0.tenant_processes("eu")?;
    let values = json!({ "snapshots": { "auto": { "schedule": LEAP_DAY, "retention": { "maxSnapshots": 1 } } } });
    fs::write(shop.0.scratch_path("auto.yaml"), values.to_string())?;
    ann("update dev -f auto.yaml")?;
    shop.run_schedule("SnapshotCompleted")?;
    let running = shop.0.tenant_processes("eu")?;
    ensure!(
        processes.iter().all(|(name, old)| running.get(name) == Some(old)),
        "the control plane restarted"
    );

    ann("sleep dev")?;
    let sleep = || shop.kubectl("get vci dev -o=jsonpath={.status.phase}{.status.sleep}");
    let asleep = sleep()?;
    shop.run_schedule("SnapshotCompleted")?;
    shop.wait_for("get vcs -o=jsonpath={.items[*].status.trigger}", "Schedule Manual")?;
    ann("snapshot create dev second")?;
    ensure!(sleep()? == asleep && shop.files()?.len() == 3);
    limit("manual-snapshots-per-tenant=2")?;
    fails(ann("snapshot create dev"), "exceeded quota")?;
    ann("snapshot delete dev second")?;
    limit("snapshot-storage-bytes=1000")?;
    fails(ann("snapshot create dev"), "would exceed 1000 bytes")?;
    limit("snapshots=1")?;
    shop.run_schedule("QuotaExceeded")?;
    limit("snapshots-")?;
    ensure!(shop.files()?.len() == 2);

    // Every verb on the object is not enough without cluster-admin.
    ensure!(bob("snapshot list")?.is_empty());
    let spec = json!({
        "access": [{ "users": ["bob"], "verbs": ["*"] }], "extraAccessRules": [{ "users": ["bob"], "clusterRole": "edit" }],
    });
    patch("vci dev", json!({ "spec": spec }))?;
    ensure!(bob("snapshot list dev")?.contains("first"));
    fs::write(shop.0.scratch_path("none.yaml"), "{}")?;
    for line in [
        "snapshot create dev",
        "snapshot delete dev first",
        "update dev -f none.yaml",
    ] {
        fails(bob(line), "cluster-admin")?;
    }
    fails(
        patch("vcs first", json!({ "spec": { "owner": { "user": "bob" } } })),
        "immutable",
    )?;
    patch(
        "vcs first",
        json!({ "status": { "file": { "path": "forged" } }, "metadata": { "finalizers": null } }),
    )?;
    let held = json!({ "metadata": { "finalizers": ["example.com/hold"] } });
    fails(patch("vcs first", held), "metadata.finalizers")?;
    let stored = shop.kubectl("get vcs first -o=json")?;
    ensure!(
        !stored.contains("forged") && stored.contains("hanse.dev/snapshot-file"),
        "{stored}"
    );

    // The cluster does not exist, so that no control plane starts.
    ann("delete dev --purge")?;
    let successor = json!({
        "apiVersion": "management.loft.sh/v1", "kind": "VirtualClusterInstance", "metadata": { "name": "dev" },
        "spec": { "owner": { "user": "bob" }, "clusterRef": { "cluster": "none" } },
    });
    let file = shop.0.scratch_path("successor.json");
    fs::write(&file, successor.to_string())?;
    shop.kubectl(&format!("create -f {}", file.display()))?;
    ensure!(bob("snapshot list")?.is_empty());
    fails(bob("snapshot delete dev first"), "has no snapshot")?;
    fails(bob("snapshot create dev"), "has not started")?;
    shop.kubectl("wait vcs first --for=jsonpath={.status.expires}")?;
    ensure!(ann("snapshot list dev")?.contains("kept until"));
    ann("snapshot delete dev first")?;
    shop.admin("project delete shop --yes")?;
    ensure!(shop.files()?.is_empty());
    shop.0.finish()
}
