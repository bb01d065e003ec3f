//! Causes each loss, and repairs it with the commands of the guides.

use std::collections::BTreeMap;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use hanse_api::fleet::backup_status::{BackupLocation, BackupStatus};
use hanse_base::clock::{Clock as _, SystemClock};
use hanse_e2e::{REGIONS, ensure_fails};
use serde_json::Value;
use tokio::runtime::Runtime;

use super::plan::{Disaster, Procedure, Role};
use super::promise::Promise;
use super::site::Site;
use super::tenant::Tenant;
use crate::joining_server::voters;
use crate::runner::progress;

/// Name of the regional store group.
const GROUP: &str = "local";
/// The project's quota of node ports, of which the regional group gets an allowance.
const NODE_PORTS: usize = 2;

/// What a procedure promises to each tenant cluster.
struct Promises {
    multi_region: Promise,
    regional: Promise,
}

impl Promises {
    const EVERYTHING: Self = Self {
        multi_region: Promise::Everything,
        regional: Promise::Everything,
    };
}

/// The bounds of what a copy has of one tenant cluster's writes. See [`Promise::Prefix`].
#[derive(Clone, Copy)]
struct Extent {
    at_least: usize,
    at_most: usize,
}

impl Extent {
    /// Returns the promise for `tenant`, all of whose other copies are gone by now.
    fn promise(self, tenant: &Tenant) -> Promise {
        Promise::Prefix {
            at_least: self.at_least,
            at_most: self.at_most,
            before_loss: tenant.acknowledged(),
        }
    }
}

/// The server of one region.
struct Server {
    name: String,
    /// True from its loss until another one has joined.
    is_lost: bool,
}

/// An installation with its tenant clusters, and what its administrator knows about it.
pub(super) struct Rehearsal<'a> {
    site: &'a Site,
    multi_region: Tenant,
    regional: Tenant,
    servers: BTreeMap<&'static str, Server>,
    /// The regions of the servers with each [`Role`].
    voter: &'static str,
    learner: &'static str,
    outsider: &'static str,
    /// Number of the current disaster, from 1.
    number: usize,
    reuses_names: bool,
}

impl<'a> Rehearsal<'a> {
    /// Creates the regional store group and the tenant clusters, whose writers run on `runtime`.
    pub(super) fn prepare(site: &'a Site, runtime: &Runtime) -> Result<Self> {
        // The promises depend on the source of each repair, which a scheduled backup could become.
        site.run("backup schedule --off")?;

        let [voter, learner, outsider] = REGIONS;
        site.run(&format!(
            "store-group create {GROUP} --region {voter} --learner {learner}-1"
        ))?;
        site.run(&format!("quota set services.nodeports={NODE_PORTS}"))?;

        let first_server = |region| Server {
            name: format!("{region}-1"),
            is_lost: false,
        };
        let rehearsal = Self {
            site,
            multi_region: Tenant::create(site, runtime, "shop", &format!("--region {voter}"))?,
            regional: Tenant::create(site, runtime, "bank", &format!("--region {voter} --store regional"))?,
            servers: REGIONS.map(|region| (region, first_server(region))).into(),
            voter,
            learner,
            outsider,
            number: 0,
            reuses_names: false,
        };
        rehearsal.wait_for_health()?;
        Ok(rehearsal)
    }

    /// Causes and repairs `disaster`, checks the tenant clusters, and returns the installation to full strength.
    pub(super) fn rehearse(&mut self, disaster: Disaster) -> Result<()> {
        self.number += 1;
        self.reuses_names = disaster.reuses_names;

        let promises = match disaster.procedure {
            Procedure::Replace { lost } => self.replace(self.region(lost)),
            Procedure::Resume => self.lose_voter(),
            Procedure::RegionWithLearner => self.lose_region_with_learner(),
            Procedure::RegionWithBackup => self.lose_region_with_backup(),
            Procedure::Recover { survivor } => self.recover(self.region(survivor)),
            Procedure::Restore { first } => self.restore(self.region(first)),
        }?;
        self.check(&promises)?;

        self.replace_lost_servers()?;
        self.wait_for_health()?;
        self.site.run("audit verify")?;
        self.check(&Promises::EVERYTHING)
    }

    const fn region(&self, role: Role) -> &'static str {
        match role {
            Role::Voter => self.voter,
            Role::Learner => self.learner,
            Role::Outsider => self.outsider,
        }
    }

    fn name(&self, region: &str) -> &str {
        &self.servers[region].name
    }

    fn check(&mut self, promises: &Promises) -> Result<()> {
        self.multi_region.check(self.site, promises.multi_region)?;
        self.regional.check(self.site, promises.regional)
    }

    /// Follows "Replace lost machines" in `servers.md`, as do the three procedures below.
    fn replace(&mut self, region: &'static str) -> Result<Promises> {
        self.site.kill_server(region)?;
        self.erase(region)?;

        self.site.wait_for_quorum()?;
        self.site.wait_for_agents()?;
        self.wait_for_plan(region, "quorum", "remove server")?;
        self.replace_region(region)?;

        self.replace_lost_servers()?;
        Ok(Promises::EVERYTHING)
    }

    fn lose_voter(&mut self) -> Result<Promises> {
        let at_least = self.regional.wait_for_replica(self.site, self.name(self.learner))?;
        self.site.kill_server(self.learner)?;
        let extent = Extent {
            at_least,
            at_most: self.regional.sent(),
        };

        self.regional.wait_for_writes(self.site)?;
        self.site.kill_server(self.voter)?;
        self.erase(self.voter)?;
        let regional = extent.promise(&self.regional);

        self.site.start("server", self.learner)?;
        self.site.wait_for_quorum()?;
        self.site.wait_for_agents()?;
        self.wait_for_plan(self.voter, "quorum", "from the replica")?;

        let earlier = self.group_status()?["generation"].take();
        self.site
            .interrupt(&format!("region replace {} --yes", self.voter), || {
                ensure!(
                    self.group_status()?["generation"] != earlier,
                    "the repair has not begun"
                );
                Ok(())
            })?;
        self.replace_region(self.voter)?;

        self.follow_group_to_learner()?;
        Ok(Promises {
            multi_region: Promise::Everything,
            regional,
        })
    }

    fn lose_region_with_learner(&mut self) -> Result<Promises> {
        let region = self.voter;
        let at_least = self.regional.wait_for_replica(self.site, self.name(self.learner))?;
        let promises = self.lose_region(at_least)?;

        self.wait_for_plan(region, "agents", "from the replica")?;
        self.replace_region(region)?;
        self.follow_group_to_learner()?;

        self.site.readmit_agent(region)?;
        Ok(promises)
    }

    fn lose_region_with_backup(&mut self) -> Result<Promises> {
        let region = self.voter;
        self.site.run(&format!("store-group update {GROUP} --learner= --yes"))?;
        let at_least = self.wait_for_scheduled_backup()?;
        self.regional.wait_for_writes(self.site)?;
        self.wait_for_allowance()?;
        let promises = self.lose_region(at_least)?;

        self.wait_for_plan(region, "agents", "write off")?;
        let output = self.replace_region(region)?;
        ensure!(output.contains("hanse server join"), "{output}");
        self.check_whole_quota_is_available()?;

        self.join_new_servers()?;
        self.site.readmit_agent(region)?;
        self.site.wait_for_agents()?;

        // Under its old name, the voter runs again and only lacks the data, so doctor names the repair alone.
        let remedy = if self.reuses_names {
            format!("store-group repair {GROUP}")
        } else {
            format!("region replace {region}")
        };
        self.site.wait_for_remedy("", "quorum", &remedy)?;
        self.wait_for_step(region, "from the backup")?;
        self.replace_region(region)?;

        self.name_members()?;
        Ok(promises)
    }

    /// Destroys the voter's region. A copy elsewhere has `at_least` this many writes of the regional tenant cluster.
    fn lose_region(&mut self, at_least: usize) -> Result<Promises> {
        self.site.run(&format!("kill {}", self.voter))?;
        self.erase(self.voter)?;
        let extent = Extent {
            at_least,
            at_most: self.regional.sent(),
        };
        let regional = extent.promise(&self.regional);

        self.site.wait_for_quorum()?;
        Ok(Promises {
            multi_region: Promise::Everything,
            regional,
        })
    }

    /// Schedules backups until a new one of the group is on a second server. Returns how many writes it has at least.
    fn wait_for_scheduled_backup(&self) -> Result<usize> {
        let installation = &self.site.installation;
        let at_least = self.regional.acknowledged();
        let started = SystemClock::new().wall();
        installation.hanse(&["backup", "schedule", "* * * * *"])?;

        self.site.wait("a scheduled backup", || {
            let status = installation.json("doctor")?["facts"]["groupBackups"][GROUP].take();
            let status: BackupStatus = serde_json::from_value(status)?;
            let is_new = status.latest.as_ref().is_some_and(|latest| latest.time > started);
            let has_copy = status.location.as_ref().is_some_and(BackupLocation::is_redundant);
            ensure!(is_new && has_copy, "{status:?}");
            Ok(())
        })?;

        self.site.run("backup schedule --off")?;
        Ok(at_least)
    }

    /// Waits until `hanse doctor` names the replacement of `region` for `check`, and the plan has `step`.
    fn wait_for_plan(&self, region: &str, check: &str, step: &str) -> Result<()> {
        let line = format!("region replace {region}");
        self.site.wait_for_remedy("", check, &line)?;
        self.wait_for_step(region, step)
    }

    /// Waits until the plan for the replacement of `region` has `step`.
    fn wait_for_step(&self, region: &str, step: &str) -> Result<()> {
        let line = format!("region replace {region}");
        self.site.wait(&format!("a plan with {step:?}"), || {
            let plan = self.site.installation.hanse(&format!("{line} --dry-run"))?;
            ensure!(plan.contains(step), "{plan}");
            Ok(())
        })
    }

    /// Replaces `region`, reports what the other tenant cluster has noticed, and returns the output.
    fn replace_region(&self, region: &str) -> Result<String> {
        // The loss itself may have caused a failover.
        self.multi_region.wait_for_writes(self.site)?;
        let failures = self.multi_region.failures();

        let started = Instant::now();
        let output = self.site.run(&format!("region replace {region} --yes"))?;
        let elapsed = started.elapsed();

        self.multi_region.wait_for_writes(self.site)?;
        let failed = self.multi_region.failures() - failures;
        let name = self.multi_region.name;
        progress(&format!(
            "  that took {elapsed:.1?}, and {failed} requests to {name} failed"
        ));
        Ok(output)
    }

    /// Checks that the group has moved to its learner, and has got the outsider as the next one.
    fn follow_group_to_learner(&mut self) -> Result<()> {
        std::mem::swap(&mut self.voter, &mut self.learner);

        let spec = self.site.installation.json(&["store-group", "get", GROUP])?["spec"].take();
        ensure!(
            spec["region"] == self.voter && spec["learner"] == self.name(self.outsider),
            "{spec}"
        );
        Ok(())
    }

    /// Repairs the group once every region has a server again, so that it stays in its own.
    fn repair_in_region(&mut self) -> Result<()> {
        self.join_new_servers()?;
        self.site.wait_for_agents()?;
        self.replace_region(self.voter)?;
        self.name_members()
    }

    /// Waits until the regional group holds a part of the quota, so that a write-off has something to return.
    fn wait_for_allowance(&self) -> Result<()> {
        self.site.wait("an allowance", || {
            let quota = self.site.installation.hanse("quota")?;
            let is_allowance = |line: &str| line.starts_with(self.voter) && line.contains("services.nodeports");
            ensure!(quota.lines().any(is_allowance), "{quota}");
            Ok(())
        })
    }

    /// Checks that the multi-region tenant cluster can use all node ports of the project, and no more.
    fn check_whole_quota_is_available(&self) -> Result<()> {
        let kubectl = |line: &str| self.site.installation.kubectl(&self.multi_region.context, line);
        let create = |number: usize| kubectl(&format!("create service nodeport port-{number} --tcp=80"));
        self.multi_region.wait_for_writes(self.site)?;

        for number in 0..NODE_PORTS {
            self.site.wait("the allowance of the lost region", || {
                let exists = || kubectl(&format!("get service port-{number}"));
                create(number).or_else(|error| exists().context(error)).map(drop)
            })?;
        }
        ensure_fails(create(NODE_PORTS), "exceeded quota")?;

        for number in 0..NODE_PORTS {
            kubectl(&format!("delete service port-{number}"))?;
        }
        Ok(())
    }

    /// Follows "Recover from the loss of a majority" in `runbook.md`.
    fn recover(&mut self, survivor: &'static str) -> Result<Promises> {
        // The outsider has no replica of the regional group, so that group can only come from a backup.
        let backup = if survivor == self.outsider {
            Some(self.back_up(&self.regional, Some(GROUP))?)
        } else {
            None
        };
        let regional_at_least = match backup {
            Some(backup) => backup.at_least,
            None => self.regional.wait_for_replica(self.site, self.name(survivor))?,
        };
        let at_least = self.multi_region.wait_for_replica(self.site, self.name(survivor))?;

        self.site.kill_server(survivor)?;
        let multi_region = Extent {
            at_least,
            at_most: self.multi_region.sent(),
        };
        let regional = backup.unwrap_or(Extent {
            at_least: regional_at_least,
            at_most: self.regional.sent(),
        });

        // The majority accepts writes that the survivor never receives.
        self.multi_region.wait_for_writes(self.site)?;
        self.lose_servers(REGIONS.into_iter().filter(|region| *region != survivor))?;
        let promises = Promises {
            multi_region: multi_region.promise(&self.multi_region),
            regional: if survivor == self.voter {
                Promise::Everything
            } else {
                regional.promise(&self.regional)
            },
        };

        if backup.is_some() {
            // The repair would take an older one, which the file then replaces together with later writes.
            self.site.erase_group_backups(survivor)?;
        }

        let flags = format!("--config {}", self.site.config(survivor));
        self.site.wait_for_remedy(&flags, "quorum", "server recover")?;
        self.start_alone(survivor)?;
        if survivor != self.voter {
            self.repair_in_region()?;
        }
        if backup.is_some() {
            self.restore_group()?;
        }
        Ok(promises)
    }

    /// Follows "Restore an installation" in `backup.md`.
    fn restore(&mut self, first: &'static str) -> Result<Promises> {
        self.site.export_kit(first)?;
        let multi_region = self.back_up(&self.multi_region, None)?;
        let regional = self.back_up(&self.regional, Some(GROUP))?;

        self.multi_region.wait_for_writes(self.site)?;
        self.regional.wait_for_writes(self.site)?;
        self.site.kill_server(first)?;
        self.site.erase_server(first)?;
        self.lose_servers(REGIONS.into_iter().filter(|region| *region != first))?;
        let promises = Promises {
            multi_region: multi_region.promise(&self.multi_region),
            regional: regional.promise(&self.regional),
        };

        self.site.restore_server(first, &self.backup_file(None))?;
        // Only a scheduled backup would be restored without these commands.
        self.repair_in_region()?;
        self.restore_group()?;
        Ok(promises)
    }

    /// Returns the name of the current disaster's backup of `group`, or of the installation.
    fn backup_file(&self, group: Option<&str>) -> String {
        format!("{}-{}.backup", group.unwrap_or("all"), self.number)
    }

    /// Takes a backup of `group`, or of the installation, and returns how much of `tenant` it has.
    fn back_up(&self, tenant: &Tenant, group: Option<&str>) -> Result<Extent> {
        let mut line = format!("backup create {} --no-encrypt", self.backup_file(group));
        line.extend(group.map(|group| format!(" --store-group {group}")));

        let at_least = tenant.acknowledged();
        self.site.run(&line)?;
        Ok(Extent {
            at_least,
            at_most: tenant.sent(),
        })
    }

    /// Makes the stopped server in `region` the only voter, and starts it.
    fn start_alone(&self, region: &str) -> Result<()> {
        let config = self.site.config(region);
        self.site.run(&format!("server recover --config {config} --yes"))?;
        self.site.start("server", region)?;
        self.site.wait_for_quorum()
    }

    /// Follows "Regional store groups" in `backup.md`.
    fn restore_group(&self) -> Result<()> {
        let file = self.backup_file(Some(GROUP));
        let line = format!("backup restore {file} --store-group {GROUP} --yes");
        self.site.run(&line).map(drop)
    }

    fn lose_servers(&mut self, regions: impl Iterator<Item = &'static str>) -> Result<()> {
        for region in regions {
            self.site.kill_server(region)?;
            self.erase(region)?;
        }
        Ok(())
    }

    /// Deletes the files of the killed server in `region`, which is thereby lost for good.
    fn erase(&mut self, region: &str) -> Result<()> {
        self.servers.get_mut(region).context("find the server")?.is_lost = true;
        self.site.erase_server(region)
    }

    /// Replaces each lost server, and gives the regional group its voter and its learner again.
    fn replace_lost_servers(&mut self) -> Result<()> {
        if self.servers.values().all(|server| !server.is_lost) {
            return Ok(());
        }

        self.join_new_servers()?;
        self.name_members()
    }

    fn join_new_servers(&mut self) -> Result<()> {
        let lost = Vec::from_iter(REGIONS.into_iter().filter(|region| self.servers[region].is_lost));

        for region in lost {
            let name = if self.reuses_names {
                self.name(region).to_owned()
            } else {
                format!("{region}-{}", self.number + 1)
            };
            self.site.add_server(&name, region)?;
            self.servers.insert(region, Server { name, is_lost: false });
            self.wait_for_voters()?;
        }
        Ok(())
    }

    fn name_members(&self) -> Result<()> {
        let voter = self.name(self.voter);
        let learner = self.name(self.learner);
        let line = format!("store-group update {GROUP} --voters {voter} --learner {learner} --yes");
        self.site.run(&line).map(drop)
    }

    /// Waits until exactly the servers that are not lost are online and vote.
    fn wait_for_voters(&self) -> Result<()> {
        let running = self.servers.values().filter(|server| !server.is_lost);
        let expected = Vec::from_iter(running.map(|server| server.name.as_str()));

        self.site.wait(&format!("the voters {expected:?}"), || {
            let actual = voters(&self.site.installation)?;
            ensure!(actual == expected, "the voters are {actual:?}");
            Ok(())
        })
    }

    fn group_status(&self) -> Result<Value> {
        Ok(self.site.installation.json(&["store-group", "get", GROUP])?["status"].take())
    }

    fn wait_for_group(&self, what: &str, holds: impl Fn(&Value) -> bool) -> Result<()> {
        self.site.wait(&format!("the group {GROUP} to have {what}"), || {
            let status = self.group_status()?;
            ensure!(holds(&status), "{status}");
            Ok(())
        })
    }

    /// Waits until the installation is at full strength.
    fn wait_for_health(&self) -> Result<()> {
        progress("  waiting for full strength");
        let installation = &self.site.installation;
        self.wait_for_voters()?;
        self.site.wait_for_agents()?;

        self.wait_for_group("its voter and its learner", |status| {
            let members = status["members"].as_array().map_or(&[][..], Vec::as_slice);
            let is_online = members.len() == 2 && members.iter().all(|member| member["online"] == true);
            is_online && status["leader"] == self.name(self.voter) && status["cutOffSince"].is_null()
        })?;

        for tenant in [&self.multi_region, &self.regional] {
            self.site.wait(&format!("{} to be ready", tenant.name), || {
                let status = installation.json(&["get", tenant.name])?["status"].take();
                ensure!(status["phase"] == "Ready", "{status}");
                Ok(())
            })?;
            tenant.wait_for_writes(self.site)?;
        }

        self.site.wait("the autonomy of the regional tenant cluster", || {
            let store = installation.json(&["get", self.regional.name])?["status"]["store"].take();
            ensure!(store["group"] == GROUP && store["autonomous"] == true, "{store}");
            Ok(())
        })?;

        self.site
            .wait("`hanse doctor` to pass", || installation.hanse("doctor").map(drop))
    }
}
