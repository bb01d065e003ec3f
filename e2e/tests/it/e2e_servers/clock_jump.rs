//! A server whose clock jumps ahead.

use anyhow::{Result, ensure};
use hanse_base::fault_injection::CLOCK_SKEW_VARIABLE;
use hanse_e2e::{Installation, wait_for_text};
use hanse_testkit::Run as _;
use hanse_testkit::blocking::eventually;

#[test]
fn deleted_project_is_purged_by_the_uptime_and_not_by_the_clock() -> Result<()> {
    let site = Installation::new()?;
    let mut up = site.up_command("--regions=eu");
    up.env(CLOCK_SKEW_VARIABLE, site.write("skew", 0)?).run()?;
    site.hanse("connect --management")?;

    // The shorter period needs one interval of the uptime.
    for (project, seconds) in [("kept", 1800), ("purged", 61)] {
        site.hanse(&format!("project create {project}"))?;
        site.hanse(&format!("quota set --project {project} virtualclusterinstances=1"))?;
        let period = serde_json::json!({ "spec": { "limits": { "undelete-seconds": seconds } } });
        site.management(&format!("patch project {project} --type=merge -p={period}"))?;
        site.hanse(&format!("project delete {project} --yes"))?;
    }
    wait_for_text("kept", || site.hanse("project list --deleted"))?;

    site.write("skew", 3_600_000)?;
    eventually("the purge", || {
        let listed = site.management("get projects,deletedprojects -o=name")?;
        ensure!(!listed.contains("purged"), "{listed}");
        Ok(())
    })?;

    site.hanse("project undelete kept")?;
    site.finish()
}
