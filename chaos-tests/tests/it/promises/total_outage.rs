//! Stops every process, with `kill -9` and with `hanse down`. `hanse up` must then bring everything back with all data.

use anyhow::{Result, ensure};
use hanse_e2e::{Installation, ensure_fails};
use hanse_testkit::blocking::eventually;

fn check_up_is_idempotent(installation: &Installation) -> Result<()> {
    let before = installation.all_processes();
    let again = installation.ensure_up()?;
    println!("up when all runs already: {again:.1?}");
    let mut started = installation.all_processes();
    started.retain(|(process, _)| !before.iter().any(|(p, _)| p == process));
    ensure!(
        started.is_empty(),
        "the second `hanse up` started processes: {started:?}"
    );
    Ok(())
}

fn check_deleted_built_in_template_stays_deleted(installation: &Installation) -> Result<()> {
    installation.management("delete vct standard")?;
    installation.ensure_up()?;

    let listed = installation.hanse("template list --project default")?;
    ensure!(listed.contains("small") && !listed.contains("standard"), "{listed}");
    Ok(())
}

fn check_kill(installation: &Installation, context: &str) -> Result<()> {
    let names = Vec::from_iter((0..10).map(|n| format!("kept-{n}")));
    let manifest = |name| format!("---\napiVersion: v1\nkind: ConfigMap\nmetadata: {{name: {name}}}\n");
    installation.apply(context, String::from_iter(names.iter().map(manifest)))?;
    installation.management("annotate projects default test=kept")?;
    let all = installation.all_processes();
    ensure!(
        all.len() >= 10,
        "expected three servers, three agents, a load balancer and a tenant's processes: {all:?}"
    );
    // A process may exit because another was killed, and an agent restarts those of its tenant until it is killed too.
    eventually("the end of all processes", || {
        let left = installation.all_processes();
        left.iter().try_for_each(|(process, _)| process.kill())?;
        ensure!(left.is_empty(), "left: {left:?}");
        Ok(())
    })?;
    let error = ensure_fails(installation.hanse("list"), "connection refused")?;
    ensure!(error.contains("hanse up"), "{error}");
    println!("up after everything was killed: {:.1?}", installation.ensure_up()?);
    let found = installation.kubectl(context, "get configmaps -o name")?;
    for name in names {
        ensure!(found.contains(&format!("configmap/{name}\n")), "{found}");
    }
    let project = installation.management("get projects default -o jsonpath={.metadata.annotations.test}")?;
    ensure!(project == "kept", "{project}");
    Ok(())
}

#[test]
fn up_is_idempotent_and_restores_all_data_after_kill_and_down() -> Result<()> {
    let installation = Installation::up()?;
    installation.disable_failover()?;
    check_up_is_idempotent(&installation)?;
    check_deleted_built_in_template_stays_deleted(&installation)?;

    let context = installation.create_tenant("work", "us")?;
    check_kill(&installation, &context)?;
    installation.kubectl(&context, "create configmap new")?;

    installation.hanse("down")?;
    let left = installation.all_processes();
    ensure!(left.is_empty(), "processes survived `hanse down`: {left:?}");
    println!("up after down: {:.1?}", installation.ensure_up()?);
    eventually("the tenant's data", || {
        installation.kubectl(&context, "get configmap new")
    })?;
    installation.finish()
}
