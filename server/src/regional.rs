//! Starts and stops the controllers of each regional registry (docs/design/autonomy.md).
//!
//! It decides from this server's replicas alone, so it also works after a restart without the management quorum.

use crate::changes::Changes;
use hanse_api::fleet::store_group::StoreGroup;
use hanse_api::kinds::STORE_GROUPS;
use hanse_base::clock::SharedClock;
use hanse_base::shutdown::{Phase, Shutdown};
use hanse_base::supervisor::{Supervisor, TaskKind};
use hanse_consensus::{GroupId, Node};
use hanse_controller::Regional;
use hanse_regions::{Hosts, Regions};
use hanse_state::objects::{Objects, Stored};
use hanse_state::{PerGroup, Registries, Store};
use hanse_telemetry::metrics::{self, MetricFamily, Registry};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

/// Interval between checks of the replicas.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Timeout for each phase in which the tasks of a registry stop.
const STOP_PHASE_TIMEOUT: Duration = Duration::from_secs(2);

/// Starts the controllers of a registry on a store, with their own supervisor and metrics.
pub(crate) type Start<'a> = dyn Fn(Regional, Arc<dyn Store>, &Supervisor, &Registry) -> (Objects, Regions) + Sync + 'a;

/// The regional registries of one server.
pub(crate) struct RegionalRegistries<'a> {
    pub(crate) server: &'a str,
    pub(crate) node: &'a Node,
    pub(crate) management: &'a Objects,
    pub(crate) clock: &'a SharedClock,
    pub(crate) supervisor: &'a Supervisor,
    pub(crate) registries: &'a Registries,
    pub(crate) regions: &'a PerGroup<Regions>,
    pub(crate) hosts: &'a Hosts,
    pub(crate) start: &'a Start<'a>,
}

#[derive(Clone)]
struct Running {
    name: String,
    store: Arc<dyn Store>,
    shutdown: Shutdown,
    metrics: Registry,
}

impl Running {
    /// Returns the metrics without the gauges of objects, which the management group's copies already count in.
    fn families(&self) -> Vec<MetricFamily> {
        let is_own = |family: &MetricFamily| {
            let mut prefixes = ["hanse_controller_", "hanse_registry_"].into_iter();
            family.get_field_type() != prometheus::proto::MetricType::GAUGE
                || prefixes.any(|prefix| family.name().starts_with(prefix))
        };
        let own = self.metrics.gather().into_iter().filter(is_own);
        own.map(|family| metrics::with_label(family, "registry", &self.name))
            .collect()
    }
}

impl RegionalRegistries<'_> {
    /// Follows the store groups until the future is dropped. The controllers run until the server shuts down.
    pub(crate) async fn run(self, registry: &Registry) -> Infallible {
        let running = PerGroup::<Running>::default();
        let exported = running.clone();
        metrics::register_callback(registry, "registries", move || {
            exported.all().iter().flat_map(|(_, one)| one.families()).collect()
        });

        let mut changes = Changes::new(self.management, self.clock, &[STORE_GROUPS]);
        let votes = |group: &StoreGroup| group.spec.is_regional() && group.spec.voters.iter().any(|v| v == self.server);
        loop {
            let stored: Vec<Stored<StoreGroup>> = match self.management.api().local().select(votes).await {
                Ok(stored) => stored,
                Err(error) => {
                    tracing::warn!(%error, "cannot read the store groups; will retry");
                    changes.next_within(CHECK_INTERVAL).await;
                    continue;
                }
            };

            let groups: Vec<&StoreGroup> = stored.iter().map(|group| &group.object).collect();
            self.reconcile(&groups, &running);
            if groups.is_empty() {
                changes.next().await;
                continue;
            }

            // The replicas and their voters are in memory, and have no watch.
            while !changes.next_within(CHECK_INTERVAL).await {
                self.reconcile(&groups, &running);
            }
        }
    }

    /// Returns this server's replica of `group`, once it votes.
    fn replica(&self, group: &StoreGroup) -> Option<Arc<dyn Store>> {
        let id = Some(GroupId(group.status.id)).filter(|id| *id > GroupId::TENANTS)?;
        let store: Arc<dyn Store> = self.node.store(id)?;
        let votes = self.node.group_membership(id)?.voters.contains(&self.node.id());
        votes.then_some(store)
    }

    fn reconcile(&self, groups: &[&StoreGroup], running: &PerGroup<Running>) {
        let wanted = Vec::from_iter(groups.iter().filter_map(|group| Some((*group, self.replica(group)?))));
        for (id, one) in running.all() {
            if !wanted.iter().any(|(_, store)| Arc::ptr_eq(store, &one.store)) {
                tracing::info!(group = one.name, "stopping a regional registry");
                self.hosts.regional.remove(id);
                self.regions.remove(id);
                self.registries.remove(id);
                running.remove(id);
                one.shutdown.begin(Phase::Refuse);
            }
        }
        for (group, store) in wanted {
            if running.get(group.status.id).is_none() {
                running.insert(group.status.id, self.start_one(group, store));
            }
        }
    }

    fn start_one(&self, group: &StoreGroup, store: Arc<dyn Store>) -> Running {
        let id = group.status.id;
        let name = group.metadata.name.clone();
        tracing::info!(group = name, "starting a regional registry");

        let supervisor = Supervisor::default();
        let metrics = Registry::new();
        let regional = Regional {
            group: id,
            region: group.spec.region.clone(),
            management: self.management.clone(),
        };
        let (objects, regions) = (self.start)(regional, Arc::clone(&store), &supervisor, &metrics);

        self.registries.insert(id, objects);
        self.hosts.regional.insert(id, Arc::clone(regions.cache()));
        self.regions.insert(id, regions);

        let shutdown = supervisor.shutdown_token();
        let stop = self.supervisor.shutdown_token().phase(Phase::Drain);
        self.supervisor
            .spawn(TaskKind::Controller, format!("registry of {name}"), async move {
                stop.run_until_cancelled(supervisor.shutdown_token().cancelled()).await;
                // Tasks may fail afterwards, because their replica is gone.
                let failure = supervisor.failure();
                supervisor.shut_down(STOP_PHASE_TIMEOUT).await;
                failure.map_or(Ok(()), |failure| Err(failure.into()))
            });

        Running {
            name,
            store,
            shutdown,
            metrics,
        }
    }
}
