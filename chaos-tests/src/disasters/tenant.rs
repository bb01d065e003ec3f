//! A tenant cluster with a writer that runs through all disasters.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tokio::runtime::Runtime;

use super::promise::{Observation, Promise, judge};
use super::site::Site;
use crate::load::WriteLoad;
use crate::runner::progress;
use crate::writers::paced_tenant_writes;

/// Prefix of the names of the writer's ConfigMaps.
const PREFIX: &str = "write";
/// Delay between two writes.
const WRITE_INTERVAL: Duration = Duration::from_millis(200);
/// Number of acknowledgements that show that a tenant cluster accepts writes.
const ACKS: usize = 5;

/// A tenant cluster and its writer.
pub(super) struct Tenant {
    pub(super) name: &'static str,
    /// Its kubeconfig context, which uses the load balancer.
    pub(super) context: String,
    writer: WriteLoad,
    /// The writes that procedures have lost, as they may.
    lost: BTreeSet<usize>,
}

impl Tenant {
    /// Creates the tenant cluster with additional `flags`, and starts its writer on `runtime`.
    pub(super) fn create(site: &Site, runtime: &Runtime, name: &'static str, flags: &str) -> Result<Self> {
        site.run(&format!("create {name} {flags} --simulated-nodes 0"))?;
        site.run(&format!("connect {name}"))?;

        let context = format!("hanse_{name}_default");
        let client = runtime.block_on(site.installation.client(&context))?;
        let _entered = runtime.enter();
        Ok(Self {
            name,
            context,
            writer: paced_tenant_writes(&client, PREFIX, WRITE_INTERVAL),
            lost: BTreeSet::new(),
        })
    }

    /// Returns the number of acknowledged writes.
    pub(super) fn acknowledged(&self) -> usize {
        self.writer.acknowledged().len()
    }

    /// Returns the number of requests that have failed.
    pub(super) fn failures(&self) -> usize {
        self.writer.failures().len()
    }

    /// Returns the number of writes that may have been sent, which includes the one in flight.
    pub(super) fn sent(&self) -> usize {
        self.acknowledged() + 1
    }

    /// Waits until more writes are acknowledged.
    pub(super) fn wait_for_writes(&self, site: &Site) -> Result<()> {
        let target = self.acknowledged() + ACKS;
        site.wait(&format!("writes to {}", self.name), || {
            let failure = || self.writer.failures().pop().unwrap_or_default();
            ensure!(self.acknowledged() >= target, "the last failure was: {}", failure());
            Ok(())
        })
    }

    /// Waits until the replica on `server` has the writes that are acknowledged now, and returns their number.
    pub(super) fn wait_for_replica(&self, site: &Site, server: &str) -> Result<usize> {
        let names = self.writer.acknowledged();
        let last = names.last().context("no write is acknowledged")?;
        let get = format!("get configmap {last} --output=jsonpath={{.metadata.resourceVersion}}");
        let revision: i64 = site.installation.kubectl(&self.context, &get)?.trim().parse()?;

        let (group, _) = site.installation.store_group(self.name)?;
        site.wait(&format!("revision {revision} of {group} on {server}"), || {
            let status = site.installation.json(&["store-group", "get", &group])?["status"].take();
            let mut members = status["members"].as_array().into_iter().flatten();
            let member = members.find(|member| member["server"] == server);
            let reached = member.and_then(|member| member["revision"].as_i64());
            ensure!(reached >= Some(revision), "{status}");
            Ok(())
        })?;
        Ok(names.len())
    }

    /// Checks that the tenant cluster serves writes and reads, and has what `promise` says.
    pub(super) fn check(&mut self, site: &Site, promise: Promise) -> Result<()> {
        self.wait_for_writes(site)?;

        let acknowledged = self.acknowledged();
        let mut names = String::new();
        site.wait(&format!("a read of {}", self.name), || {
            names = site.installation.kubectl(&self.context, "get configmaps -o name")?;
            Ok(())
        })?;

        let prefix = format!("configmap/{PREFIX}-");
        let numbers = names.lines().filter_map(|name| name.strip_prefix(&prefix));
        let seen = Observation {
            acknowledged,
            found: numbers.map(str::parse).collect::<Result<_, _>>()?,
        };
        let lost = judge(promise, &self.lost, &seen).with_context(|| format!("{} broke {promise:?}", self.name))?;

        progress(&format!(
            "  {} serves, and has lost {} more of {acknowledged} writes; the promise was {promise:?}",
            self.name,
            lost.len()
        ));
        self.lost.extend(lost);
        Ok(())
    }
}
