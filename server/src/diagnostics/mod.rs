//! Collects the facts that `hanse doctor` evaluates (`docs/design/servers.md#diagnostics-and-recovery`).
//!
//! - [`hanse_api::fleet::diagnostics`] defines them, and has the checks.
//! - `checklist` reads the objects that the checklist for production asks about.
//! - `health` is what each server reports about itself over the Raft port.
//! - `servers` combines these reports, and [`ports`] tests the addresses in them.
//! - [`local`] does the same from a server's files, without its gateway.

mod checklist;
pub(crate) mod health;
pub mod local;
pub mod ports;
mod servers;

use hanse_api::fleet::diagnostics::facts::{AgentFacts, Check, InstallationFacts, MoveFacts, Problem};
use hanse_api::fleet::placement_status::{STANDBY_READY, STANDBY_STARTING};
use hanse_api::fleet::{Cluster, MigrationPhase, Server, StoreGroup};
use hanse_api::name::project_of_namespace;
use hanse_api::nodes::{NodeProvider, separation};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::store_usage::{STORE_FULL, STORE_NEARLY_FULL, STORE_PRESSURE};
use hanse_api::tenants::virtual_cluster_instance::UNBLOCKED;
use hanse_api::{Conditions, Timestamp};
use hanse_base::clock::SharedClock;
use hanse_consensus::Node;
use hanse_regions::agents::health::AGENT_REVOKED;
use hanse_state::objects::{ObjectError, Objects};

/// Returns the moves to another store group that have begun.
async fn running_moves(objects: &Objects) -> Result<Vec<MoveFacts>, ObjectError> {
    let has_begun = |tenant: &VirtualClusterInstance| {
        let migration = tenant.status.store.migration.as_ref();
        migration.is_some_and(|migration| migration.phase != MigrationPhase::Pending)
    };
    let tenants = objects.api().local().select(has_begun).await?;

    let moves = tenants.iter().filter_map(|tenant| {
        Some(MoveFacts {
            project: project_of_namespace(tenant.namespace())?.to_owned(),
            name: tenant.name().to_owned(),
            group: tenant.status.store.group.clone(),
            status: tenant.status.store.migration.clone()?,
        })
    });
    Ok(moves.collect())
}

/// Returns the time at which the region of `tenant` was asked to hand it back, unless that region is cut off.
fn recalled_at(tenant: &VirtualClusterInstance) -> Option<Timestamp> {
    let store = &tenant.status.store;
    store.delegation?.recalled_at.filter(|_| store.cut_off_since.is_none())
}

/// Returns true if the standby of `tenant` is neither ready nor starting.
fn lacks_standby(tenant: &VirtualClusterInstance) -> bool {
    let condition = tenant.status.conditions.unmet(STANDBY_READY);
    condition.is_some_and(|condition| condition.reason != STANDBY_STARTING)
}

/// Adds the tenant clusters whose store is full or nearly full, those that an object of their own blocks, those that
/// lack their standby, and those that are being handed back.
async fn add_tenants(objects: &Objects, facts: &mut InstallationFacts) -> Result<(), ObjectError> {
    let is_blocked = |tenant: &VirtualClusterInstance| tenant.status.conditions.unmet(UNBLOCKED).is_some();
    let has_problem = |tenant: &VirtualClusterInstance| {
        is_blocked(tenant)
            || lacks_standby(tenant)
            || recalled_at(tenant).is_some()
            || tenant.status.conditions.is_true(STORE_PRESSURE)
    };

    for tenant in objects.api().local().select(has_problem).await? {
        let project = project_of_namespace(tenant.namespace()).unwrap_or_default();
        let name = format!("{project}/{}", tenant.name());

        if is_blocked(&tenant) {
            facts.blocked_tenants.push(name.clone());
        }
        if lacks_standby(&tenant) {
            facts.tenants_lacking_standby.push(name.clone());
        }
        if let Some(since) = recalled_at(&tenant) {
            facts.recalled_tenants.insert(name.clone(), since);
        }

        let pressure = tenant.status.conditions.met(STORE_PRESSURE);
        match pressure.map(|pressure| pressure.reason.as_str()) {
            Some(STORE_FULL) => facts.full_stores.push(name),
            Some(STORE_NEARLY_FULL) => facts.nearly_full_stores.push(name),
            Some(_) | None => {}
        }
    }
    Ok(())
}

/// Adds the regions of the servers and of the regional store groups.
async fn add_regions(objects: &Objects, facts: &mut InstallationFacts) -> Result<(), ObjectError> {
    for server in objects.api::<Server>().local().select(|_| true).await? {
        facts.server_regions.insert(server.key.name, server.object.spec.region);
    }

    let is_regional = |group: &StoreGroup| group.spec.is_regional();
    for group in objects.api().local().select(is_regional).await? {
        facts.group_regions.insert(group.key.name, group.object.spec.region);
    }
    Ok(())
}

/// Adds the node providers that may not separate tenant clusters.
async fn add_shared_networks(objects: &Objects, facts: &mut InstallationFacts) -> Result<(), ObjectError> {
    for provider in objects.api::<NodeProvider>().local().select(|_| true).await? {
        let separated = separation::condition(&provider.spec);
        if !separated.is_true() {
            facts
                .shared_networks
                .insert(provider.name().to_owned(), separated.message);
        }
    }
    Ok(())
}

/// Adds the regional store groups.
async fn add_regional_groups(objects: &Objects, facts: &mut InstallationFacts) -> Result<(), ObjectError> {
    let is_regional = |group: &StoreGroup| group.spec.is_regional();
    for group in objects.api().local().select(is_regional).await? {
        let name = group.name().to_owned();
        if group.status.awaits_repair {
            facts.unrepaired_groups.insert(name, group.object.spec.region);
            continue;
        }

        if let Some(since) = group.status.cut_off_since {
            facts.cut_off_groups.insert(name.clone(), since);
        }
        facts.regional_groups.insert(name, group.object.spec.voters);
    }
    Ok(())
}

/// Collects the facts as a running server sees them.
pub(crate) async fn collect(node: &Node, objects: &Objects, clock: &SharedClock) -> InstallationFacts {
    let members = node.members();
    let mut facts = InstallationFacts {
        observer: members.get(&node.id()).map(|own| own.name.clone()).unwrap_or_default(),
        servers: servers::describe(&members, &node.probe().await, clock).await,
        ..InstallationFacts::default()
    };

    let agent = |cluster: Cluster| AgentFacts {
        cluster: cluster.metadata.name,
        region: cluster.spec.region,
        online: cluster.status.online,
        revoked: cluster.status.reason == AGENT_REVOKED,
        version: cluster.status.agent_version,
    };
    match objects.api().local().select(|_| true).await {
        Ok(list) => facts.agents = list.into_iter().map(|cluster| agent(cluster.object)).collect(),
        Err(error) => facts.problems.push(failed_check(Check::Agents, &error)),
    }

    match running_moves(objects).await {
        Ok(moves) => facts.moves = moves,
        Err(error) => facts.problems.push(failed_check(Check::Moves, &error)),
    }
    if let Err(error) = add_regions(objects, &mut facts).await {
        facts.problems.push(failed_check(Check::Quorum, &error));
    }
    if let Err(error) = add_tenants(objects, &mut facts).await {
        facts.problems.push(failed_check(Check::Stores, &error));
    }
    if let Err(error) = add_shared_networks(objects, &mut facts).await {
        facts.problems.push(failed_check(Check::Networks, &error));
    }

    if let Err(error) = add_regional_groups(objects, &mut facts).await {
        facts.problems.push(failed_check(Check::Quorum, &error));
    }
    match Box::pin(checklist::collect(objects)).await {
        Ok(checklist) => facts.checklist = Some(checklist),
        Err(error) => facts.problems.push(failed_check(Check::Production, &error)),
    }

    match crate::backup::missing_data::restore_commands(objects).await {
        Ok(commands) => facts.restore_commands = commands,
        Err(error) => facts.problems.push(failed_check(Check::Backups, &error)),
    }
    match crate::backup::scheduled::statuses(objects).await {
        Ok(mut statuses) => {
            // The backups of the whole installation are listed under the empty name.
            facts.backups = statuses.remove("");
            facts.group_backups = statuses;
            facts.lacks_backups = facts.backups.is_none();
        }
        Err(error) => facts.problems.push(failed_check(Check::Backups, &error)),
    }

    facts
}

/// Returns the problem to report if the objects for a check cannot be read.
pub(crate) fn failed_check(check: Check, error: &(dyn std::error::Error + 'static)) -> Problem {
    Problem::new(check, error, "Read this server's log.")
}
