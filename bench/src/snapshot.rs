//! Snapshot and restore of one tenant cluster, against `etcdctl snapshot save` and `etcdutl snapshot restore`.
//!
//! The tenant cluster is filled with ConfigMaps, and its key space is copied to etcd. It then sleeps, because `etcdutl`
//! starts no API server either. Each time is that of a whole command. etcd is restored once per member.

use crate::measure::{Targets, table};
use anyhow::{Context as _, Result};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use hanse_e2e::store_cluster::{StoreCluster, StoreKind, StorePrograms};
use hanse_e2e::{Installation, REGIONS};
use hanse_state::pb::kv_client::KvClient;
use hanse_state::pb::{PutRequest, RangeRequest};
use hanse_testkit::{Run as _, hanse_binary, tool};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Api, PostParams};
use rand::distr::{Alphanumeric, SampleString as _};
use std::process::Command;
use std::time::Instant;

/// Size of the random text in each ConfigMap, in bytes.
const OBJECT_BYTES: usize = 10_000;
/// Number of concurrent writes while the data is loaded.
const WRITERS: usize = 16;

/// Options of the benchmark.
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Size of the data in MB
    #[arg(long, default_value_t = 100)]
    megabytes: usize,
    /// Number of servers, and of etcd members to restore
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=3))]
    servers: u8,
    /// Number of runs
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u8).range(1..))]
    runs: u8,
}

/// Runs the benchmark, and prints the medians.
///
/// # Errors
///
/// Returns an error if a program fails.
pub fn run(options: &Options) -> Result<Targets> {
    let installation = Installation::up_with_regions(&REGIONS[..options.servers.into()])?;
    let context = installation.create_tenant("bench", REGIONS[0])?;
    let runtime = tokio::runtime::Runtime::new()?;
    let etcd = runtime.block_on(load(&installation, &context, options.megabytes))?;
    installation.hanse("sleep bench")?;

    let mut runs = Vec::new();
    for run in 1..=options.runs {
        let times = measure(&installation, &etcd, options.servers)?;
        let all = [times.save, times.etcd_save, times.restore, times.etcd_restore];
        println!("run {run}: seconds for Hanse and etcd to save, and then to restore: {all:.2?}");
        runs.push(times);
    }

    let median = |time: fn(&Times) -> f64| {
        let mut sorted = Vec::from_iter(runs.iter().map(time));
        sorted.sort_by(f64::total_cmp);
        sorted[sorted.len() / 2]
    };

    println!(
        "\n{}\n\n| Median | Hanse | etcd | Ratio |\n|---|---|---|---|",
        table::machine()
    );
    let mut targets = Targets::default();
    for (name, hanse, etcd, limit) in [
        ("Snapshot", median(|run| run.save), median(|run| run.etcd_save), 1.0),
        (
            "Restore",
            median(|run| run.restore),
            median(|run| run.etcd_restore),
            3.0,
        ),
    ] {
        println!("| {name} | {hanse:.2} s | {etcd:.2} s | {:.2} |", hanse / etcd);
        targets.at_most(&format!("{name} (time relative to etcd)"), hanse / etcd, limit);
    }

    drop(etcd);
    installation.finish()?;
    Ok(targets)
}

/// Creates ConfigMaps with `megabytes` of random text.
pub(crate) async fn fill(client: kube::Client, megabytes: usize) -> Result<()> {
    let api: &Api<ConfigMap> = &Api::namespaced(client, "default");
    let creations = stream::iter(0..megabytes * 1_000_000 / OBJECT_BYTES).map(|n| async move {
        let mut object = ConfigMap::default();
        object.metadata.name = Some(format!("data-{n}"));
        object.data = Some(
            [(
                "text".to_owned(),
                Alphanumeric.sample_string(&mut rand::rng(), OBJECT_BYTES),
            )]
            .into(),
        );
        api.create(&PostParams::default(), &object).await.map(drop)
    });
    Ok(creations.buffer_unordered(WRITERS).try_collect().await?)
}

/// Fills the tenant cluster, and returns an etcd with the same keys and values.
async fn load(installation: &Installation, context: &str, megabytes: usize) -> Result<StoreCluster> {
    fill(installation.client(context).await?, megabytes).await?;

    let programs = StorePrograms {
        etcd: tool("etcd"),
        hanse: hanse_binary(),
        data: installation.scratch_path(""),
    };
    let etcd = StoreCluster::start(StoreKind::Etcd, &programs, 1).await?;

    let socket = installation.store_sockets().pop().context("no API server is running")?;
    let mut source = KvClient::connect(socket).await?;
    let target = &KvClient::new(etcd.channel(0)?);
    let mut range = RangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        limit: 100,
        ..RangeRequest::default()
    };

    loop {
        let page = source.range(range.clone()).await?.into_inner().kvs;
        let Some(last) = page.last() else {
            return Ok(etcd);
        };
        range.key = [&last.key[..], &[0]].concat().into();

        let puts = stream::iter(page).map(|kv| async move {
            let put = PutRequest {
                key: kv.key,
                value: kv.value,
                ..PutRequest::default()
            };
            target.clone().put(put).await.map(drop)
        });
        puts.buffer_unordered(WRITERS).try_collect::<()>().await?;
    }
}

/// The seconds that Hanse and etcd take in one run.
struct Times {
    save: f64,
    etcd_save: f64,
    restore: f64,
    etcd_restore: f64,
}

/// Takes and restores one snapshot with each system.
fn measure(installation: &Installation, etcd: &StoreCluster, members: u8) -> Result<Times> {
    let dir = tempfile::tempdir_in(installation.scratch_path(""))?;
    let hanse = |line: &str| seconds(installation.hanse_command().args(line.split(' ')));
    let peer = |name: &str, line: String| seconds(Command::new(tool(name)).current_dir(&dir).args(line.split(' ')));

    let etcd_save = peer(
        "etcdctl",
        format!("--endpoints={} snapshot save etcd.db", etcd.urls()[0]),
    )?;
    let save = hanse("snapshot create bench measured")?;

    let restores = (0..members).map(|n| peer("etcdutl", format!("snapshot restore etcd.db --data-dir=member-{n}")));
    let etcd_restore = restores.sum::<Result<f64>>()?;
    let restore = hanse("snapshot restore bench measured --yes --skip-safety-snapshot")?;

    hanse("snapshot delete bench measured --yes")?;
    // Otherwise, the compactions that follow a restore would slow down etcd's next run.
    std::thread::sleep(std::time::Duration::from_secs_f64(restore));
    Ok(Times {
        save,
        etcd_save,
        restore,
        etcd_restore,
    })
}

fn seconds(command: &mut Command) -> Result<f64> {
    let started = Instant::now();
    command.run()?;
    Ok(started.elapsed().as_secs_f64())
}
