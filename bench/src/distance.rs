//! The installation of the benchmarks with distance: three regions of the chaos lab, with delayed links.

use crate::measure::curves::Curves;
use crate::measure::requests::{API, create, get};
use crate::measure::table::{machine, version};
use anyhow::{Context as _, Result, ensure};
use hanse_api::fleet::placement_policy::DEFAULT_FAILOVER_AFTER_SECONDS;
use hanse_chaos_tests::lab::{self, Fault, Lab, REGIONS};
use hanse_chaos_tests::runner::Signals;
use hanse_testkit::{eventually, hanse_binary};
use kube::Client;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Region of the leaders of the built-in groups.
pub(crate) const LEADER: &str = REGIONS[0];
/// Resource of the tenant clusters.
pub(crate) const TENANTS: &str = "virtualclusterinstances";
const POLICY: &str = "bench";

/// Options that the benchmarks with distance share.
#[derive(Clone, clap::Args)]
pub(crate) struct Setup {
    /// Seconds for which a host must be silent before its tenant clusters fail over
    #[arg(long, default_value_t = DEFAULT_FAILOVER_AFTER_SECONDS)]
    pub(crate) failover_seconds: u32,
    /// Percentage of the packets between regions that are lost during the failover
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u8).range(..100))]
    pub(crate) loss: u8,
    /// Output directory for the tables, the plots and the logs
    #[arg(long, default_value = "target/bench")]
    out: PathBuf,
}

pub(crate) fn parse_duration(text: &str) -> Result<Duration> {
    hanse_api::duration::parse_duration(text).context("expected a duration such as 100ms")
}

impl Setup {
    /// Runs `work` on a new installation with the round-trip time `rtt`, and removes it, also after Ctrl-C.
    pub(crate) fn run(&self, rtt: Duration, work: impl AsyncFnOnce(&mut Lab) -> Result<()>) -> Result<()> {
        let options = lab::Options {
            dir: self.out.clone(),
            hanse: hanse_binary(),
            seed: 1,
            env: Vec::new(),
        };
        let run = Box::pin(async {
            let mut lab = Lab::start(options).await?;
            self.prepare(&lab).await?;
            lab.add_round_trip(rtt);
            work(&mut lab).await?;
            let exits = lab.unexpected_exits();
            ensure!(exits.is_empty(), "the results are not valid: {exits:?}");
            lab.stop().await
        });
        tokio::runtime::Runtime::new()?.block_on(async { Signals::listen()?.guard(run).await })
    }

    async fn prepare(&self, lab: &Lab) -> Result<()> {
        let access = lab.access();
        let wait = format!("--failover-after={}s", self.failover_seconds);
        access.hanse(&["placement-policy", "create", POLICY, &wait]).await?;
        access.hanse(&["server", "leader-preference", LEADER]).await?;

        let client = access.client(LEADER)?;
        let path = format!("/apis/hanse.dev/v1/servers/{LEADER}-1");
        eventually("the leaders to move", async || {
            let server: Value = serde_json::from_str(&get(&client, &path).await?)?;
            let groups = server["status"]["groups"].as_array().context("there are no groups")?;
            let leads = Vec::from_iter(groups.iter().map(|group| group["role"] == "Leader"));

            // Of the regions' default groups, it leads only its own.
            let (built_in, defaults) = leads.split_at(leads.len().min(2));
            let own = defaults.iter().filter(|leads| **leads).count();
            ensure!(
                built_in == [true; 2] && defaults.len() == REGIONS.len() && own == 1,
                "{groups:?}"
            );
            Ok(())
        })
        .await
    }

    /// Makes `region` go silent, and returns that time.
    pub(crate) async fn lose_region(&self, lab: &mut Lab, region: &str) -> Result<Instant> {
        let lost_at = Instant::now();
        let percent = self.loss;
        lab.inject(&Fault::PacketLoss { percent, jitter_ms: 0 }).await?;
        lab.inject(&Fault::SilenceRegion { region: region.into() }).await?;
        Ok(lost_at)
    }

    /// Returns the title of the results of a failover.
    pub(crate) fn failover_title(&self) -> String {
        let wait = self.failover_seconds;
        let loss = self.loss;
        format!("Failover with a wait of {wait} s and {loss} % packet loss (s)")
    }

    /// Writes the results of the benchmark `name`, with its `size`, the build and the load of the machine. Returns
    /// the `outcome` of the run, whose results are incomplete if it has failed.
    pub(crate) fn write(&self, name: &str, size: &str, curves: &Curves, outcome: Result<()>) -> Result<()> {
        let binary = hanse_binary();
        let build = binary.iter().nth_back(1).unwrap_or_default().display();
        let load = std::fs::read_to_string("/proc/loadavg").context("read the load average")?;
        let mut preface = format!(
            "# Results of `cargo xtask bench {name}`\n\n- {size}.\n- {}, from the directory `{build}`.\n- {}.\n\
             - Load averages at the end: {}.\n- The management leader is in {LEADER}, and all data is on tmpfs.\n",
            version(&binary, &["--version"])?,
            machine(),
            Vec::from_iter(load.split(' ').take(3)).join(", "),
        );
        if let Err(error) = &outcome {
            preface += &format!("- **The run has failed:** {error:#}\n");
        }

        outcome.and(curves.write(&self.out, &name.replace(" --", "-"), &preface))
    }
}

/// Creates a project whose tenant clusters fail over after the wait of the [`Setup`].
pub(crate) async fn create_project(client: &Client, name: String) -> Result<()> {
    let project = json!({
        "metadata": { "name": name },
        "spec": {
            "placementPolicy": POLICY,
            "allowedClusters": [{ "name": "*" }],
            "allowedNodeTypes": [{ "name": "*" }],
            "allowedTemplates": [{ "kind": "VirtualClusterTemplate", "name": "*" }],
            "requireTemplate": { "disabled": true },
            "limits": { "default-gpu-quota": "unlimited" },
        },
    });
    create(client, &format!("{API}/projects"), project).await
}
