//! Writes to an adopted instance that bypass the API, as a defective controller would make them. No seed has them.
//! The histories in `histories/planted/` use them to show that a check can fail.

use super::Step;
use super::adoptions::{kind, name};
use crate::fleet::state::{ADOPTING_PROJECT, wall};
use crate::world::machine;
use anyhow::{Context as _, Result};
use hanse_api::fleet::intent::{BackingStore, DeletionPolicy, HelmConfig};
use hanse_api::name::project_namespace;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_state::objects::{ObjectKey, Objects, Op};

fn management(step: Step) -> Result<Objects> {
    let endpoints = machine(step.server, |machine| machine.process.endpoints.clone());
    Ok(endpoints.context("the server is down")?.gateway.inspector().objects)
}

async fn forge(step: Step, change: fn(&mut VirtualClusterInstance)) -> Result<()> {
    let objects = management(step)?;
    let namespace = project_namespace(ADOPTING_PROJECT.name);
    let instances = objects.api_of(kind(step).instances()).within(&namespace);
    let apply = |instance: &mut VirtualClusterInstance| {
        change(instance);
        Ok(())
    };
    Ok(instances.update_with(&name(step), apply).await?)
}

/// Forgets that the state of a vCluster is in its cluster.
pub(super) async fn forge_store(step: Step) -> Result<()> {
    forge(step, |instance| {
        if let Some(release) = &mut instance.status.helm {
            release.backing_store = BackingStore::Platform;
        }
    })
    .await
}

/// Chooses `Delete` without an administrator.
pub(super) async fn forge_policy(step: Step) -> Result<()> {
    forge(step, |instance| {
        if let Some(adoption) = &mut instance.spec.adoption {
            adoption.deletion_policy = DeletionPolicy::Delete;
        }
    })
    .await
}

/// Records that a vCluster has served.
pub(super) async fn forge_completion(step: Step) -> Result<()> {
    forge(step, |instance| {
        if let Some(release) = &mut instance.status.helm {
            release.applied = Some(HelmConfig::default());
        }
    })
    .await
}

/// Makes a tenant cluster count as one that has run, although its intent still releases.
pub(super) async fn forge_undelete(step: Step) -> Result<()> {
    forge(step, |instance| instance.status.deletion.restores = 1).await
}

/// Deletes an instance whatever its policy.
pub(super) async fn forge_deletion(step: Step) -> Result<()> {
    forge(step, |instance| instance.metadata.deletion_timestamp = Some(wall())).await
}

/// Removes an instance without its agent.
pub(super) async fn forge_removal(step: Step) -> Result<()> {
    let objects = management(step)?;
    let namespace = project_namespace(ADOPTING_PROJECT.name);
    let instances = objects.api_of::<VirtualClusterInstance>(kind(step).instances());
    let stored = instances.within(&namespace).get(&name(step)).await?;

    let key = ObjectKey::new(kind(step).instances(), &namespace, name(step));
    let expected = stored.revision;
    objects.commit(vec![Op::Delete { key, expected }]).await?;
    Ok(())
}

/// Makes an instance ignore its visitors.
pub(super) async fn forge_filter(step: Step) -> Result<()> {
    forge(step, |instance| {
        let key = "sleepmode.loft.sh/disable-ingress-wakeup".to_owned();
        instance.metadata.annotations.insert(key, "true".to_owned());
    })
    .await
}
