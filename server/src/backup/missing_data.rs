//! Reports which store groups and tenant clusters wait for a restore, and with which command.
//!
//! The leader of each group derives `restoreCommand` in their statuses from its closed key spaces. That covers every
//! cause: a restored or recovered installation, and a repair whose source lacked a tenant.

use super::closed;
use hanse_api::fleet::StoreGroup;
use hanse_api::fleet::store_repair::repair_command;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_base::clock::SharedClock;
use hanse_base::supervisor::error_chain;
use hanse_consensus::{GroupId, Node};
use hanse_state::objects::{ObjectError, Objects, Stored};
use std::collections::BTreeMap;
use std::time::Duration;

/// Interval at which a leader looks for closed key spaces.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Keeps the statuses of the groups that this server leads up to date, until the future is dropped.
pub(crate) async fn report(node: Node, objects: Objects, clock: SharedClock) {
    loop {
        clock.sleep(CHECK_INTERVAL).await;
        if let Err(error) = Box::pin(report_all(&node, &objects)).await {
            tracing::warn!(
                error = error_chain(&error),
                "cannot report which tenant clusters wait for a restore"
            );
        }
    }
}

/// Returns the names of the store groups that wait for a restore, with its command.
pub(crate) async fn restore_commands(objects: &Objects) -> Result<BTreeMap<String, String>, ObjectError> {
    let is_waiting = |group: &StoreGroup| !group.status.restore_command.is_empty();
    let groups = objects.api().local().select(is_waiting).await?;
    let entry = |group: Stored<StoreGroup>| (group.key.name, group.object.status.restore_command);
    Ok(groups.into_iter().map(entry).collect())
}

async fn report_all(node: &Node, objects: &Objects) -> Result<(), ObjectError> {
    let is_led = |group: &StoreGroup| group.status.established && closed::leads(node, GroupId(group.status.id));
    for group in objects.api().local().select(is_led).await? {
        report_group(node, objects, &group).await?;
    }
    Ok(())
}

async fn report_group(node: &Node, objects: &Objects, group: &StoreGroup) -> Result<(), ObjectError> {
    let key_spaces = closed::key_spaces(node, &[GroupId(group.status.id)]);
    let mut waiting = closed::tenants(objects, &key_spaces).await?;
    // A running restore closes a key space too, but needs no administrator.
    waiting.retain(|tenant| !tenant.status.is_held_by_restore());
    if waiting.is_empty() && group.status.restore_command.is_empty() {
        return Ok(());
    }

    let is_member = |tenant: &VirtualClusterInstance| {
        tenant.status.store.group == group.name() && !tenant.status.has_state_in_cluster()
    };
    let members = objects.api().local().select(is_member).await?;
    let names = |tenants: &[Stored<_>]| Vec::from_iter(tenants.iter().map(|tenant| closed::full_name(tenant)));
    let waiting = names(&waiting);
    let mut commands = commands(group.name(), &names(&members), &waiting);
    if group.status.active_repair().is_some() {
        // The repair restores them by itself, and its command shows the progress.
        for command in commands.values_mut() {
            *command = repair_command(group.name());
        }
    }

    // The group is marked first and cleared last, so that the next leader finishes an interrupted pass.
    if let Some(command) = waiting.first().and_then(|name| commands.get(name)) {
        mark_group(objects, group, command).await?;
    }
    for tenant in &members {
        let command = commands.get(&closed::full_name(tenant)).map_or("", String::as_str);
        mark_tenant(objects, tenant, command).await?;
    }
    if waiting.is_empty() {
        mark_group(objects, group, "").await?;
    }
    Ok(())
}

/// Returns the command for each of the `waiting` tenant clusters among the `members` of a group.
fn commands(group: &str, members: &[String], waiting: &[String]) -> BTreeMap<String, String> {
    // The restore of a group would also take its other tenant clusters back in time.
    let is_whole_group = members.iter().all(|member| waiting.contains(member));
    let command = |name: &String| {
        if is_whole_group {
            format!("hanse backup restore FILE --store-group {group}")
        } else {
            format!("hanse backup restore FILE --tenant {name}")
        }
    };
    waiting.iter().map(|name| (name.clone(), command(name))).collect()
}

async fn mark_group(objects: &Objects, group: &StoreGroup, command: &str) -> Result<(), ObjectError> {
    if group.status.restore_command == command {
        return Ok(());
    }
    let mark = |group: &mut StoreGroup| {
        command.clone_into(&mut group.status.restore_command);
        Ok(())
    };
    objects.api().update_with(group.name(), mark).await
}

async fn mark_tenant(objects: &Objects, tenant: &VirtualClusterInstance, command: &str) -> Result<(), ObjectError> {
    if tenant.status.store.restore_command == command {
        return Ok(());
    }
    let mark = |tenant: &mut VirtualClusterInstance| {
        command.clone_into(&mut tenant.status.store.restore_command);
        Ok(())
    };
    let tenants = objects.api().within(tenant.namespace());
    Box::pin(tenants.update_with(tenant.name(), mark)).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_never_restores_a_tenant_cluster_that_has_its_data() {
        let members = ["a/bank".to_owned(), "a/shop".to_owned()];
        assert!(commands("local", &members, &members)["a/bank"].ends_with("--store-group local"));

        let some = commands("local", &members, &members[..1]);
        assert!(some["a/bank"].ends_with("--tenant a/bank"));
        assert_eq!(some.len(), 1);
    }
}
