//! Kills every process at once with `kill -9`. `hanse up` must then bring everything back with all data.

use anyhow::{Result, ensure};
use hanse_chaos_tests::Installation;
use std::time::{Duration, Instant};

#[test]
fn up_restores_all_data_after_every_process_is_killed() -> Result<()> {
    let installation = Installation::up(22)?;
    let context = installation.create_tenant("work", "us")?;
    installation.hanse(&["connect", "--management", "--no-switch"])?;
    for n in 0..10 {
        installation.kubectl(
            &context,
            &[
                "create",
                "configmap",
                &format!("kept-{n}"),
                &format!("--from-literal=n={n}"),
            ],
        )?;
    }
    installation.kubectl("hanse_management", &["annotate", "projects", "default", "test=kept"])?;
    let all = installation.all_processes();
    ensure!(
        all.len() >= 10,
        "expected three servers, three agents, a load balancer and a tenant's processes: {all:?}"
    );
    for (process, _) in &all {
        // A tenant process may already have exited because another one was killed.
        if process.is_alive() {
            process.kill()?;
        }
    }
    ensure!(
        installation.all_processes().is_empty(),
        "left: {:?}",
        installation.all_processes()
    );
    let error = installation.hanse(&["list"]).unwrap_err().to_string();
    ensure!(
        error.contains("connection refused") && error.contains("hanse up"),
        "{error}"
    );
    let elapsed = installation.ensure_up()?;
    println!("up after the death of everything: {elapsed:.1?}");
    let values = installation.kubectl(&context, &["get", "configmaps", "-o", "name"])?;
    for n in 0..10 {
        ensure!(values.contains(&format!("configmap/kept-{n}\n")), "{values}");
    }
    let project = installation.kubectl(
        "hanse_management",
        &[
            "get",
            "projects",
            "default",
            "-o",
            "jsonpath={.metadata.annotations.test}",
        ],
    )?;
    ensure!(project == "kept", "{project}");
    installation.kubectl(&context, &["create", "configmap", "new"])?;
    installation.finish()
}

#[test]
fn up_is_idempotent_and_data_survives_down() -> Result<()> {
    let installation = Installation::up(24)?;
    let before = installation.all_processes();
    let again = installation.ensure_up()?;
    println!("up when all runs already: {again:.1?}");
    let mut started = installation.all_processes();
    started.retain(|(process, _)| !before.iter().any(|(p, _)| p == process));
    ensure!(
        started.is_empty(),
        "the second `hanse up` started processes: {started:?}"
    );
    let context = installation.create_tenant("work", "eu")?;
    installation.kubectl(&context, &["create", "configmap", "kept"])?;
    let started = Instant::now();
    installation.hanse(&["down"])?;
    println!("down: {:.1?}", started.elapsed());
    ensure!(
        installation.all_processes().is_empty(),
        "processes survived `hanse down`: {:?}",
        installation.all_processes()
    );
    println!("up, warm: {:.1?}", installation.ensure_up()?);
    installation.wait_until("the tenant's data", Duration::from_secs(60), || {
        installation
            .kubectl(&context, &["get", "configmap", "kept"])
            .map(|_| ())
    })?;
    installation.finish()
}
