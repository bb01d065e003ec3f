//! Smoke test of `cargo xtask bench api` with the real binaries and a small plan. It checks that results are produced,
//! not how good they are.

use anyhow::{Result, ensure};
use hanse_bench::api::{Plan, Programs, run};
use hanse_testkit::{hanse_binary, tool};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_systems_complete_every_workload() -> Result<()> {
    let plan = Plan {
        runs: 1,
        seconds: 0.5,
        clients: 4,
        // More than one page of a paginated list.
        objects: 510,
        watchers: 20,
        ..Plan::default()
    };
    let programs = Programs {
        hanse: hanse_binary(),
        kube_apiserver: tool("kube-apiserver"),
        etcd: tool("etcd"),
        data: std::env::temp_dir(),
    };
    let report = run(&plan, &programs).await?;
    let table = report.markdown();
    println!("{table}");
    for title in [
        "get",
        "list of 510",
        "list of 510 by 500",
        "update",
        "server-side apply",
        "create",
    ] {
        let has_title = |line: &&hanse_bench::measure::Comparison| line.title == format!("{title}, 4 clients");
        ensure!(
            report.lines.iter().find(has_title).is_some(),
            "there is no row for {title}"
        );
    }
    ensure!(
        report.lines.len() == 7 && table.contains("| 20 watchers, 20/s |"),
        "the report lacks expected lines"
    );
    for line in &report.lines {
        for runs in [&line.peer, &line.hanse] {
            let succeeded = runs.len() == 1 && runs.iter().all(|run| run.errors == 0 && run.per_second > 0.0);
            ensure!(succeeded, "{}: {runs:?}", line.title);
            ensure!(
                runs.iter().all(|run| run.memory_mib > 0),
                "{} reports no memory usage",
                line.title
            );
        }
    }
    let out = tempfile::tempdir()?;
    report.write(out.path())?;
    let svg = std::fs::read_to_string(out.path().join("api.svg"))?;
    ensure!(
        svg.matches("<rect").count() == 1 + report.lines.len(),
        "bars are missing: {svg}"
    );
    Ok(())
}
