//! The clients of a chaos run. They send requests through the gateway of every region, and record a [`History`].
//!
//! The rates are low, because a whole installation of debug binaries shares the machine with them.

mod autonomy;
mod context;
mod controllers;
mod endpoint;
mod final_state;
mod nodes;
mod quota;
mod reads;
mod sleep;
mod watches;
mod writes;

pub(crate) use autonomy::Autonomy;
pub use autonomy::quantity;

use crate::history::{History, MANAGEMENT, MAX_REQUESTS, Recorder, TENANT};
use crate::lab::Access;
use anyhow::{Context as _, Result, ensure};
use context::{Context, FIRST_REGION, MAIN_TENANT, PROJECT, SLEEPER};
use endpoint::{Call, Endpoint, collection};
use futures::future::{select_ok, try_join_all};
use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES;
use hanse_base::rng::SeededRng;
use hanse_testkit::{TIMEOUT, eventually, eventually_within};
use std::fmt;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;
use tokio::task::JoinSet;

/// Time for which the search for the main tenant cluster's region is repeated.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of concurrent clients of each register.
const REGISTER_CLIENTS: usize = 2;

/// The workloads to run. The default is [`Self::all`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Selection {
    /// Writes, reads and watches of the management API.
    pub management: bool,
    /// Writes, reads and watches of the main tenant cluster, which is first placed in the region `us`.
    pub tenant: bool,
    /// Requests that race for the last unit of a quota.
    pub quota: bool,
    /// Sleep and wake of a second tenant cluster.
    pub sleep: bool,
    /// Scaling of a node pool of the main tenant cluster, which then exists even without `tenant`.
    pub nodes: bool,
    /// Regional tenant clusters that compete with another for GPUs. It needs `tenant`, and replaces the previous two.
    pub autonomy: bool,
    /// A standby for the main tenant cluster. It does not apply to `autonomy`.
    pub standby: bool,
}

impl Selection {
    /// Selects every workload for multi-region tenant clusters.
    pub const fn all() -> Self {
        Self {
            management: true,
            tenant: true,
            quota: true,
            sleep: true,
            nodes: true,
            autonomy: false,
            standby: false,
        }
    }

    /// Selects the management and tenant workloads.
    pub const fn basic() -> Self {
        Self {
            management: true,
            tenant: true,
            quota: false,
            sleep: false,
            nodes: false,
            autonomy: false,
            standby: false,
        }
    }

    /// Selects every workload for regional tenant clusters.
    pub const fn regional() -> Self {
        Self {
            quota: true,
            autonomy: true,
            ..Self::basic()
        }
    }
}

impl Default for Selection {
    fn default() -> Self {
        Self::all()
    }
}

/// Running workloads. Dropping them stops them.
pub struct Workloads {
    access: Access,
    context: Arc<Context>,
    has_node_pool: bool,
    pub(crate) autonomy: Option<Autonomy>,
    /// Tasks that end after their current request when they are told to stop, so that every request is recorded.
    clients: JoinSet<()>,
    /// Tasks that run until the installation has converged.
    watchers: JoinSet<()>,
}

impl fmt::Debug for Workloads {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Workloads")
            .field("clients", &self.clients.len())
            .finish_non_exhaustive()
    }
}

impl Workloads {
    /// Makes the tenant clusters of the workloads fail over after `seconds`.
    pub(crate) async fn set_failover_wait(access: &Access, seconds: u32) -> Result<()> {
        let policy = "chaos";
        let wait = format!("--failover-after={seconds}s");
        access.hanse(&["placement-policy", "create", policy, &wait]).await?;
        let select = ["project", "update", PROJECT, "--placement-policy", policy];
        access.hanse(&select).await.map(drop)
    }

    /// Creates the projects and tenant clusters, waits until they serve, and starts the clients.
    ///
    /// # Errors
    ///
    /// Returns an error if an object cannot be created, or does not become ready in time.
    pub async fn start(access: Access, recorder: Recorder, selection: &Selection, seed: u64) -> Result<Self> {
        let context = Context {
            management: endpoints(&access, &recorder, MANAGEMENT, true)?,
            tenant: endpoints(&access, &recorder, MAIN_TENANT, selection.tenant || selection.nodes)?,
            sleeper: endpoints(&access, &recorder, SLEEPER, selection.sleep || selection.autonomy)?,
            has_standby: selection.standby,
            recorder,
            rng: SeededRng::new(seed),
            last_number: AtomicU64::new(0),
            stop: tokio::sync::watch::Sender::new(false),
        };
        ensure!(!context.management.is_empty(), "the lab has no regions");

        let context = Arc::new(context);
        let autonomy = if selection.autonomy {
            Some(Autonomy::new(&access, &context)?)
        } else {
            None
        };
        let mut workloads = Self {
            autonomy,
            access,
            context: Arc::clone(&context),
            has_node_pool: selection.nodes,
            clients: JoinSet::new(),
            watchers: JoinSet::new(),
        };
        workloads.prepare(selection).await.context("prepare the workloads")?;

        if let Some(autonomy) = &workloads.autonomy {
            autonomy.start(&mut workloads.clients);
        }
        if selection.management {
            workloads.start_writes(&context.management, MANAGEMENT);
        }
        if selection.tenant {
            workloads.start_writes(&context.tenant, TENANT);
            for endpoint in &context.tenant {
                let reader = reads::run(Arc::clone(&context), endpoint.clone());
                workloads.clients.spawn(reader);
            }
            workloads.clients.spawn(controllers::run(Arc::clone(&context)));
        }
        if selection.quota {
            workloads.clients.spawn(quota::run(Arc::clone(&context)));
        }
        if selection.sleep {
            workloads.clients.spawn(sleep::run(Arc::clone(&context)));
        }
        if selection.nodes {
            workloads.clients.spawn(nodes::run(context));
        }
        Ok(workloads)
    }

    async fn prepare(&mut self, selection: &Selection) -> Result<()> {
        let context = &*self.context;
        eventually("the management API", || probe_all(&context.management)).await?;
        if selection.quota {
            quota::prepare(&self.access).await?;
        }

        if let Some(autonomy) = &self.autonomy {
            Box::pin(autonomy.prepare(&mut self.watchers)).await?;
        } else if selection.nodes {
            let values = nodes::prepare(&self.access, context.pick(&context.management)).await?;
            self.create_tenant(MAIN_TENANT, "--values", &values).await?;
            nodes::scale_up(context.pick(&context.tenant), TIMEOUT).await?;
        } else if selection.tenant {
            self.create_tenant(MAIN_TENANT, "--simulated-nodes", "1").await?;
        }

        if selection.sleep {
            self.create_tenant(SLEEPER, "--simulated-nodes", "1").await?;
        }

        self.wait_until_serving(TIMEOUT).await?;
        if selection.tenant {
            let tenant = context.pick(&context.tenant);
            eventually("the Deployment", || controllers::prepare(tenant)).await?;
        }
        Ok(())
    }

    async fn create_tenant(&self, name: &str, flag: &str, value: &str) -> Result<()> {
        let mut args = vec![
            "create",
            name,
            "--project",
            PROJECT,
            // With a requested region, it would fail back in the middle of a later round.
            "--cluster",
            FIRST_REGION,
            flag,
            value,
        ];
        if name == MAIN_TENANT && self.context.has_standby {
            args.push("--standby");
        }
        self.access.hanse(&args).await.map(drop)
    }

    fn start_writes(&mut self, endpoints: &[Endpoint], workload: &'static str) {
        for (index, endpoint) in (0..).zip(endpoints) {
            // The regions take turns, which measures recovery more precisely than simultaneous requests would.
            let offset = writes::WRITE_INTERVAL * index / 3;
            let context = Arc::clone(&self.context);
            self.clients
                .spawn(writes::unique_objects(context, endpoint.clone(), workload, offset));
            self.watchers.spawn(watches::run(endpoint.clone()));
        }
        for _ in 0..REGISTER_CLIENTS {
            self.clients
                .spawn(writes::register(Arc::clone(&self.context), endpoints.to_vec()));
        }
    }

    /// Returns the region in which the main tenant cluster runs. Without one, it returns `us`.
    ///
    /// # Errors
    ///
    /// Returns an error if no region with a quorum responds within 30 seconds.
    pub async fn host_region(&self) -> Result<String> {
        if self.context.tenant.is_empty() {
            return Ok(FIRST_REGION.to_owned());
        }
        eventually_within("a region with a quorum", LOOKUP_TIMEOUT, || self.read_host_region()).await
    }

    async fn read_host_region(&self) -> Result<String> {
        let path = format!("{}/{MAIN_TENANT}", collection(&VIRTUAL_CLUSTER_INSTANCES, PROJECT));
        let mut reads = Vec::new();
        for endpoint in &self.context.management {
            reads.push(Box::pin(endpoint.fetch(Call::get(&path))));
        }
        let (tenant, _) = select_ok(reads).await?;

        let region = tenant["status"]["placement"]["region"].as_str();
        let region = region.context("the tenant cluster has no status.placement.region")?;
        Ok(region.to_owned())
    }

    /// Waits until the management API and the main tenant cluster accept writes through every region. That tenant
    /// cluster must also have finished any move, and have a ready standby if it asks for one.
    ///
    /// # Errors
    ///
    /// Returns the last failure if either takes longer than `timeout`.
    pub async fn wait_until_serving(&self, timeout: Duration) -> Result<()> {
        let endpoints = [self.context.management.clone(), self.context.tenant.clone()].concat();
        eventually_within("writes through every region", timeout, || probe_all(&endpoints)).await?;
        eventually_within("the tenant's hosts", timeout, || {
            final_state::check_hosts(&self.context)
        })
        .await
    }

    /// Waits until the controllers of the main tenant cluster, if there is one, act on a change.
    ///
    /// # Errors
    ///
    /// Returns an error if that takes longer than `timeout`.
    pub(crate) async fn wait_for_controllers(&self, timeout: Duration) -> Result<()> {
        if self.context.tenant.is_empty() {
            return Ok(());
        }

        let since = self.context.recorder.now();
        eventually_within("the tenant's controllers", timeout, async || {
            ensure!(controllers::have_worked(&self.context, since), "they have not acted");
            Ok(())
        })
        .await
    }

    pub(crate) async fn stop_clients(&mut self) -> Result<()> {
        self.context.stop.send_replace(true);
        while let Some(ended) = self.clients.join_next().await {
            ended.context("a workload failed")?;
        }
        Ok(())
    }

    /// Stops the clients, waits for convergence, and reads the final state. Call it after every fault is healed. If the
    /// installation does not converge within 90 seconds, the history says why.
    ///
    /// # Errors
    ///
    /// Returns an error if a client panicked, the history reached its limit, or the servers' journal is unreadable.
    pub async fn finish(mut self) -> Result<History> {
        self.stop_clients().await?;
        ensure!(
            !self.context.is_full(),
            "the history has {MAX_REQUESTS} requests; make the run shorter"
        );

        final_state::wait_for_convergence(&self.context, self.has_node_pool).await;
        self.watchers.shutdown().await;

        let audit_log = final_state::read_audit_log(&self.context).await;
        let mut history = self.context.recorder.with(std::mem::take);
        history
            .probes
            .push(final_state::probe("the audit log can be read", &audit_log));
        history.audit_log = audit_log.ok();

        if !self.context.tenant.is_empty() {
            let availability = final_state::read_availability(&self.context).await;
            let probe = final_state::probe("the availability can be read", &availability);
            history.probes.push(probe);
            history.availability = availability.ok();
        }

        let path = self.access.home().join("journal");
        match std::fs::read_to_string(&path) {
            Ok(journal) => final_state::add_journal(&mut history, &journal)?,
            // Release builds keep no journal. The checkers that need it then report that they checked nothing.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error).with_context(|| format!("read {}", path.display())),
        }
        Ok(history)
    }
}

/// Returns the endpoints of `target` in all regions, or none if it is not used.
fn endpoints(access: &Access, recorder: &Recorder, target: &'static str, is_used: bool) -> Result<Vec<Endpoint>> {
    if !is_used {
        return Ok(Vec::new());
    }

    let connect = |region: String| -> Result<Endpoint> {
        let client = match target {
            MANAGEMENT => access.client(&region)?,
            tenant => access.tenant_client(&region, PROJECT, tenant)?,
        };
        Ok(Endpoint {
            target,
            region,
            client,
            recorder: recorder.clone(),
        })
    };
    access.regions().into_iter().map(connect).collect()
}

async fn probe_all(endpoints: &[Endpoint]) -> Result<()> {
    let probes = Vec::from_iter(endpoints.iter().map(Endpoint::probe));
    try_join_all(probes).await.map(drop)
}
