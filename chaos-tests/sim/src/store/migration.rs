//! Migrates the clients' key space back and forth between two groups, and checks that it has one owner.

use crate::world::{Move, OwnerState, REGIONAL_GROUP, STORE_GROUPS, TENANT, random_millis, world};
use anyhow::{Result, ensure};
use hanse_consensus::{GroupMembers, GroupSpec, Node};
use hanse_state::key_spaces::require_ownership;
use hanse_state::migration::{Migration, Progress, erase_leftover};
use hanse_state::pb::command::Ownership;
use hanse_state::{KeySpaces, LocalKeySpaces, Store as _, StoreError};
use std::sync::Arc;
use tokio::time::sleep;

/// Waits until the server has all groups, and the key space has been created.
pub(crate) async fn prepare(node: &Node) {
    let specs = [STORE_GROUPS[1], REGIONAL_GROUP].map(|id| GroupSpec {
        id,
        name: format!("group-{}", id.0),
        members: GroupMembers::Mirror,
        founder: 1,
        generation: 0,
    });
    node.set_groups(specs.into(), Default::default());
    let attempt = async || {
        if !world(|world| world.directory.is_created) {
            require_ownership(node.tenants().as_ref()).await?;
            key_spaces(node, 0)?.create(TENANT, 0, Default::default()).await?;
            world(|world| world.directory.is_created = true);
        }
        node.store(REGIONAL_GROUP).ok_or(StoreError::NoLeader)?;
        key_spaces(node, 1).map(drop)
    };
    while let Err(error) = attempt().await {
        tracing::info!(%error, "waiting for the groups");
        sleep(random_millis(100..=500)).await;
    }
}

/// Returns the local replica of the group with this index in [`STORE_GROUPS`].
pub(crate) fn key_spaces(node: &Node, group: usize) -> Result<Arc<dyn KeySpaces>, StoreError> {
    let store = node.store(STORE_GROUPS[group]).ok_or(StoreError::NoLeader)?;
    Ok(LocalKeySpaces::shared(store))
}

/// Requests a migration, or sometimes the abort of the one that runs.
pub(crate) fn request() {
    world(|world| {
        let directory = &mut world.directory;
        let abort = directory
            .running
            .is_some_and(|running| running.abort || rand::random_bool(0.25));
        let number = directory.moves + directory.aborts + 1;
        directory.running = Some(Move {
            number,
            source: directory.owner,
            abort,
        });
        tracing::info!(number, abort, "requesting a migration");
    });
}

/// Drives each migration, like a coordinator with a stale cache that takes itself for the only one.
pub(crate) async fn drive(node: &Node) -> Result<()> {
    loop {
        let cached = world(|world| world.directory.running);
        sleep(random_millis(1..=1000)).await;
        if let Err(error) = erase_leftovers(node).await {
            tracing::info!(%error, "cannot erase a leftover");
        }

        let Some(cached) = cached else { continue };
        let progress = step(node, cached).await;
        tracing::info!(?cached, ?progress, "migration");
        let has_moved = match progress {
            Ok(Progress::Activated) => true,
            Ok(Progress::Aborted { .. }) => false,
            Ok(Progress::Copying { .. }) | Err(_) => continue,
        };

        world(|world| {
            let directory = &mut world.directory;
            match directory.running.take_if(|running| running.number == cached.number) {
                Some(_) if has_moved => {
                    directory.owner = 1 - cached.source;
                    directory.moves += 1;
                }
                Some(running) => {
                    ensure!(running.abort, "no user has aborted {running:?}, but it is {progress:?}");
                    directory.aborts += 1;
                }
                None => {}
            }
            Ok(())
        })?;
    }
}

async fn step(node: &Node, Move { number, source, abort }: Move) -> Result<Progress, StoreError> {
    let target = key_spaces(node, 1 - source)?;
    let source = key_spaces(node, source)?;
    let migration = Migration::new(source.as_ref(), target.as_ref(), TENANT, number);
    let migration = migration.with_page_bytes(4096 << rand::random_range(0..5_u32));

    let progress = if abort {
        migration.abort().await?
    } else {
        migration.step().await?
    };

    if progress == Progress::Activated {
        // A coordinator that finds the source down leaves its copy behind.
        if rand::random_bool(0.5) {
            migration.confirm().await?;
        } else {
            migration.finish().await?;
        }
    }
    Ok(progress)
}

/// Erases the copy in a group that the directory does not name. The next migration may begin meanwhile.
async fn erase_leftovers(node: &Node) -> Result<(), StoreError> {
    for (index, id) in STORE_GROUPS.into_iter().enumerate() {
        let group = key_spaces(node, index)?;
        for copy in group.closed_copies(id).await? {
            if world(|world| world.directory.running.is_none() && world.directory.owner != index) {
                sleep(random_millis(0..=1000)).await;
                erase_leftover(group.as_ref(), &copy).await?;
            }
        }
    }
    Ok(())
}

/// Fails if the key space is active in both groups, by the latest state that any replica of each has had.
pub(crate) fn check_one_owner() -> Result<()> {
    world(|world| {
        for node in world
            .machines
            .iter()
            .filter_map(|machine| machine.process.node.as_ref())
        {
            for (group, latest) in STORE_GROUPS.into_iter().zip(&mut world.ownership) {
                let Some(store) = node.store(group) else { continue };
                let owner = store.machine().describe(TENANT)?.owner.unwrap_or_default();
                let state = OwnerState {
                    number: owner.number,
                    has_ended: owner.floor.is_none(),
                    is_sealed: owner.ownership() == Ownership::Sealed,
                    is_active: owner.ownership() == Ownership::Active,
                };
                *latest = state.max(*latest);
            }
        }

        let states = world.ownership;
        ensure!(
            states.iter().any(|state| !state.is_active),
            "the key space has two owners: {states:?}"
        );
        Ok(())
    })
}

/// Fails unless no migration runs, the key space is where the drivers have reported it, and no other copy is left.
pub(crate) fn check_settled() -> Result<()> {
    world(|world| {
        let directory = &world.directory;
        let is_active = world.ownership[directory.owner].is_active;
        ensure!(
            directory.running.is_none() && is_active,
            "the migration is stuck: {directory:?}, {:?}",
            world.ownership
        );

        let OwnerState { number, has_ended, .. } = world.ownership[1 - directory.owner];
        ensure!(has_ended, "migration {number} has left a copy behind");
        Ok(())
    })
}
