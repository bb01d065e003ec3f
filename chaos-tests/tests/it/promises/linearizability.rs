//! Checks that the history of several clients of three `hanse store` members is linearizable while the leader is killed
//! twice.
//!
//! `HANSE_SEED` selects a different workload. With `HANSE_STALE_READS`, the clients use serializable reads. The test
//! must then fail, which shows that the checker detects a broken read path.

use anyhow::{Context as _, Result, bail, ensure};
use hanse_chaos_tests::linearizability::{CheckResult, History, HistoryClients, OpInput, Operation, check};
use hanse_e2e::store_cluster::{StoreCluster, StoreKind, StorePrograms};
use hanse_testkit::{eventually, hanse_binary};
use std::path::PathBuf;
use std::time::Instant;

const MEMBERS: usize = 3;
const CLIENTS: usize = 6;
/// Number of completed operations between two faults. They take a few seconds.
const OPERATIONS_BETWEEN_FAULTS: usize = 500;

/// Waits until `count` more operations have completed.
async fn wait_for_operations(clients: &HistoryClients, count: usize) -> Result<()> {
    let target = clients.completed() + count;
    eventually("more operations", async || clients.completed() >= target).await
}

/// Performs a final read on each member.
async fn final_reads(clients: &HistoryClients) -> Result<Vec<Operation>> {
    let mut all = Vec::new();
    for member in 0..MEMBERS {
        let read = async || {
            let read = clients.invoke(CLIENTS, member, OpInput::List).await;
            read.filter(|read| read.completion.is_some())
        };
        all.push(eventually(&format!("a response of member {member}"), read).await?);
    }
    Ok(all)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn history_is_linearizable_while_members_are_killed() -> Result<()> {
    let programs = StorePrograms {
        etcd: PathBuf::new(),
        hanse: hanse_binary(),
        data: std::env::temp_dir(),
    };
    let seed = std::env::var("HANSE_SEED")
        .ok()
        .map_or(Ok(1), |seed| seed.parse::<u64>())?;
    let mut cluster = StoreCluster::start(StoreKind::Hanse, &programs, MEMBERS).await?;
    let stale = std::env::var_os("HANSE_STALE_READS").is_some();
    let clients = HistoryClients::new((0..MEMBERS).map(|n| cluster.channel(n)).collect::<Result<_>>()?, stale);
    let initial_state = clients.initial_state().await?;
    let running: Vec<_> = (0..CLIENTS)
        .map(|client| tokio::spawn(clients.clone().run(client, seed * 1000 + client as u64)))
        .collect();
    // Kill the leader, and then its successor.
    for _ in 0..2 {
        wait_for_operations(&clients, OPERATIONS_BETWEEN_FAULTS).await?;
        let leader = cluster.leader().await?;
        cluster.kill(leader)?;
        wait_for_operations(&clients, OPERATIONS_BETWEEN_FAULTS).await?;
        cluster.launch(leader)?;
    }
    wait_for_operations(&clients, OPERATIONS_BETWEEN_FAULTS).await?;
    clients.stop();
    let mut operations = Vec::new();
    for client in running {
        operations.extend(client.await.context("a client panicked")?);
    }
    operations.extend(final_reads(&clients).await?);
    let indeterminate = operations
        .iter()
        .filter(|operation| operation.completion.is_none())
        .count();
    let swapped = |operation: &&Operation| {
        let done = operation.completion.as_ref().is_some_and(|(_, output)| output.changed);
        done && matches!(operation.input, OpInput::Swap { .. })
    };
    let swaps = operations.iter().filter(swapped).count();
    println!(
        "seed {seed}: {} operations, {swaps} swaps among them, {indeterminate} of unknown outcome",
        operations.len()
    );
    ensure!(
        swaps > OPERATIONS_BETWEEN_FAULTS / 10,
        "too little contention: only {swaps} swaps succeeded"
    );
    let started = Instant::now();
    match check(&History {
        initial_state,
        operations,
    }) {
        CheckResult::Linearizable => println!("linearization found in {:.1?}", started.elapsed()),
        CheckResult::Violation(text) => bail!("seed {seed}: {text}"),
        CheckResult::Unknown => bail!(
            "seed {seed}: the checker was inconclusive after {:.1?}",
            started.elapsed()
        ),
    }
    Ok(())
}
