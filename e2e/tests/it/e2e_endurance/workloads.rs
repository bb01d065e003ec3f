//! The jobs and writes that continue through all faults.

use super::TENANT;
use anyhow::{Result, ensure};
use futures::FutureExt as _;
use hanse_base::rng::{Rng as _, SystemRng};
use hanse_chaos_tests::WriteLoad;
use hanse_chaos_tests::load::check_no_lost_writes;
use hanse_chaos_tests::writers::{config_map_names, outcome, paced_tenant_writes};
use hanse_e2e::Installation;
use hanse_testkit::TIMEOUT;
use hanse_testkit::blocking::{eventually, eventually_within};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Event;
use kube::Client;
use kube::api::{Api, PostParams};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::runtime::Runtime;

const JOB_INTERVAL: Duration = Duration::from_secs(10);
const WRITE_INTERVAL: Duration = Duration::from_secs(1);
/// Size of the text that is overwritten. Its object stays just below a size class of the allocator, because RocksDB's
/// caches would otherwise take more memory than they report.
const OVERWRITE_BYTES: usize = 252 << 10;
/// Number of overwrites in a run of any duration, if they took no time. Each third of the run then has several times
/// the data that the Raft log and the history retain. With the other writes alone, filling those would take hours.
const OVERWRITES: u32 = 8192;
/// Lists each Job with its conditions.
const JOBS: &str = r#"jsonpath={range .items[*]}{.metadata.name} {.status.conditions[*].type}{"\n"}{end}"#;

/// Returns a Job that fails unless it gets exactly `gpus` devices.
fn gpu_job(name: &str, gpus: u32, node_selector: &Value) -> Job {
    let script = format!("[ $(ls /dev/nvidia* | wc -l) = {gpus} ] && sleep 3");
    let container = json!({
        "name": "train", "image": "localhost/busybox:local", "command": ["sh", "-c", script],
        "resources": { "limits": { "nvidia.com/gpu": gpus.to_string() } },
    });
    let pod = json!({ "restartPolicy": "Never", "nodeSelector": node_selector, "containers": [container] });
    let job = json!({ "metadata": { "name": name }, "spec": { "template": { "spec": pod } } });
    serde_json::from_value(job).unwrap()
}

/// Starts submitting jobs for the node that is joined by hand.
fn submit_jobs(client: &Client) -> WriteLoad {
    let api = Api::<Job>::default_namespaced(client.clone());
    let submit = move |name: String| {
        let api = api.clone();
        let job = gpu_job(&name, 1, &json!({ "kubernetes.io/hostname": "own" }));
        async move { outcome(api.create(&PostParams::default(), &job).await) }.boxed()
    };
    WriteLoad::start_paced("jobs", "job", JOB_INTERVAL, Box::new(submit))
}

/// Starts overwriting an Event with random text, which cannot be compressed. Changes of other kinds would be archived.
fn overwrite_event(client: &Client, interval: Duration) -> WriteLoad {
    let api = Api::<Event>::default_namespaced(client.clone());
    let mut text = String::new();
    while text.len() < OVERWRITE_BYTES {
        text += &SystemRng.token();
    }

    let overwrite = move |version: String| {
        let api = api.clone();
        let mut event = Event::default();
        event.metadata.name = Some("large".to_owned());
        event.involved_object.namespace = Some("default".to_owned());
        event.message = Some(version + &text);
        async move { outcome(api.replace("large", &PostParams::default(), &event).await) }.boxed()
    };
    WriteLoad::start_paced("overwrites", "version", interval, Box::new(overwrite))
}

/// The jobs that have completed. They are then deleted, so that they do not accumulate.
struct CompletedJobs<'a> {
    site: &'a Installation,
    names: BTreeSet<String>,
}

impl CompletedJobs<'_> {
    /// Waits until all jobs with these `names` have completed.
    fn wait_for(&mut self, names: &[String]) -> Result<()> {
        eventually_within("jobs to complete", 2 * TIMEOUT, || {
            self.collect()?;
            let waiting = Vec::from_iter(names.iter().filter(|name| !self.names.contains(*name)));
            ensure!(waiting.is_empty(), "{waiting:?}");
            Ok(())
        })
    }

    fn collect(&mut self) -> Result<()> {
        let jobs = self.site.kubectl(TENANT, &["get", "jobs", "-o", JOBS])?;
        for (name, conditions) in jobs.lines().filter_map(|line| line.split_once(' ')) {
            if conditions.split(' ').any(|condition| condition == "Complete") {
                self.names.insert(name.to_owned());
                self.site.kubectl(TENANT, &["delete", "job", name, "--wait=false"])?;
            }
        }
        Ok(())
    }
}

/// The running workloads.
pub(super) struct Workloads<'a> {
    site: &'a Installation,
    runtime: &'a Runtime,
    client: Client,
    jobs: WriteLoad,
    writes: WriteLoad,
    overwrites: WriteLoad,
    pool_jobs: usize,
    completed: CompletedJobs<'a>,
}

impl<'a> Workloads<'a> {
    /// Starts the workloads for a run of this `duration`.
    pub(super) fn start(site: &'a Installation, runtime: &'a Runtime, duration: Duration) -> Result<Self> {
        let client = runtime.block_on(site.client(TENANT))?;
        let _entered = runtime.enter();
        Ok(Self {
            site,
            runtime,
            jobs: submit_jobs(&client),
            writes: paced_tenant_writes(&client, "write", WRITE_INTERVAL),
            overwrites: overwrite_event(&client, duration / OVERWRITES),
            client,
            pool_jobs: 0,
            completed: CompletedJobs {
                site,
                names: BTreeSet::new(),
            },
        })
    }

    /// Submits a job that needs a machine of the pool, and returns its name.
    pub(super) fn submit_pool_job(&mut self) -> Result<String> {
        self.pool_jobs += 1;
        let name = format!("pool-{}", self.pool_jobs);
        let job = serde_json::to_value(gpu_job(&name, 4, &json!({ "hanse.dev/gpu-model": "fake" })))?;
        eventually("the job's submission", || self.site.apply(TENANT, &job))?;
        Ok(name)
    }

    pub(super) fn wait_for_job(&mut self, name: &str) -> Result<()> {
        self.completed.wait_for(&[name.to_owned()])
    }

    /// Waits for the jobs that have been submitted so far.
    pub(super) fn wait_for_earlier_jobs(&mut self) -> Result<()> {
        self.completed.wait_for(&self.jobs.acknowledged())
    }

    /// Waits until both kinds of writes succeed.
    pub(super) fn wait_for_writes(&mut self) -> Result<()> {
        self.runtime.block_on(self.writes.wait_for_acks(1))?;
        self.runtime.block_on(self.overwrites.wait_for_acks(1))
    }

    /// Stops the workloads, and checks that all jobs complete and that no write is lost.
    pub(super) fn finish(mut self) -> Result<()> {
        let overwrites = self.runtime.block_on(self.overwrites.stop())?;
        println!("{} MiB were overwritten", (overwrites.len() * OVERWRITE_BYTES) >> 20);

        let jobs = self.runtime.block_on(self.jobs.stop())?;
        self.completed.wait_for(&jobs)?;
        println!("all {} jobs have completed", jobs.len() + self.pool_jobs);

        let acknowledged = self.runtime.block_on(self.writes.stop())?;
        let found = self.runtime.block_on(config_map_names(&self.client))?;
        check_no_lost_writes("the tenant cluster", &acknowledged, &found)
    }
}
