//! Deletes a backup for an administrator, unless no other one could be restored.
//!
//! A backup leaves the stored status of its series before it leaves the storage, and only those in the status can take
//! its place. That commit is conditional, so two deletions on different servers cannot rely on each other's backup.

use hanse_api::fleet::backup_status::BackupState;
use hanse_api::kinds::BACKUP_STATES;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_state::objects::{ObjectError, Objects, retry_on_conflict};
use hanse_storage::backups::{self, Catalog, Deletion};
use hanse_storage::{Storage, StorageError};

/// Deletes the backup `name` from `storage`, and from the status.
pub(super) async fn delete(objects: &Objects, storage: &Storage, name: &str) -> ApiResult<()> {
    match retry_on_conflict(|| Box::pin(release(objects, storage, name))).await? {
        Deletion::Allowed => {}
        Deletion::NotFound => {
            let message = format!("there is no backup {name}; see `hanse backup list`, and check --store-group");
            return Err(Box::new(Status::new(Reason::NotFound, message)));
        }
        Deletion::Irreplaceable => {
            let message = format!(
                "without {name}, no complete and readable backup would remain; wait for the next one (see `hanse \
                 backup list`)"
            );
            return Err(Box::new(Status::new(Reason::BadRequest, message)));
        }
    }

    backups::delete(storage, name).await.map_err(unavailable)?;
    tracing::info!(name, "deleted a backup for an administrator");

    // The leader may have listed it again meanwhile, and the status decides whether a retired key is still needed.
    let states = objects.api_of::<BackupState>(&BACKUP_STATES);
    let lists_it = |state: &BackupState| lists(state, name);
    let forget = |state: &mut BackupState| -> Result<(), ObjectError> {
        state.status.forget(name);
        Ok(())
    };
    for state in states.select(lists_it).await? {
        states.update_with(&state.key.name, &forget).await?;
    }
    Ok(())
}

/// Removes the backup `name` from the status, if it may be deleted.
async fn release(objects: &Objects, storage: &Storage, name: &str) -> Result<Deletion, ObjectError> {
    let catalog = Catalog::read(storage).await.map_err(unavailable)?;
    let stored = catalog.backups();

    // The names of backups are unique, so they identify the series.
    let is_of_series = |state: &BackupState| stored.iter().any(|backup| lists(state, &backup.name));
    let states = objects.api_of::<BackupState>(&BACKUP_STATES);
    let state = states.select(is_of_series).await?.pop();

    let remaining = state.as_ref().map_or(&stored, |state| &state.object.status.backups);
    let checked = Box::pin(catalog.check_deletion(name, remaining)).await;
    let deletion = checked.map_err(unavailable)?;

    if let Some(mut state) = state
        && deletion == Deletion::Allowed
        && lists(&state.object, name)
    {
        state.object.status.forget(name);
        objects.commit(vec![state.update()?]).await?;
    }
    Ok(deletion)
}

fn lists(state: &BackupState, name: &str) -> bool {
    state.status.backups.iter().any(|backup| backup.name == name)
}

/// Returns the response to a request for which the storage has failed.
pub(super) fn unavailable(error: StorageError) -> Box<Status> {
    Box::new(Status::new(Reason::ServiceUnavailable, error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::storage::testing::{add_backup, damage, open, registry};
    use hanse_api::fleet::backup_status::LatestTenants;
    use hanse_state::objects::{ObjectKey, Op};

    #[tokio::test]
    async fn older_backup_is_kept_if_the_newer_one_is_damaged() {
        let dir = tempfile::tempdir().unwrap();
        let storage = open(dir.path());
        let older = add_backup(&storage, 1).await;
        let newer = add_backup(&storage, 2).await;
        damage(&dir.path().join(format!("backups/{}.age", newer.name)));

        let objects = registry();
        let refusal = Box::pin(delete(&objects, &storage, &older.name)).await.unwrap_err();
        assert!(refusal.message.contains("would remain"), "{refusal:?}");

        Box::pin(delete(&objects, &storage, &newer.name)).await.unwrap();
        assert_eq!(Catalog::read(&storage).await.unwrap().backups(), [older]);
    }

    #[tokio::test]
    async fn backup_that_is_being_deleted_replaces_no_other() {
        let dir = tempfile::tempdir().unwrap();
        let storage = open(dir.path());
        let older = add_backup(&storage, 1).await;
        let newer = add_backup(&storage, 2).await;

        let objects = registry();
        let mut state = BackupState::new(&BACKUP_STATES, "", "installation", LatestTenants::default());
        state.status.backups = vec![older.clone(), newer.clone()];
        let write = Op::put(ObjectKey::new(&BACKUP_STATES, "", "installation"), &state, None).unwrap();
        objects.commit(vec![write]).await.unwrap();

        // The files of the first one still exist when the second one is checked.
        for (backup, expected) in [(older, Deletion::Allowed), (newer, Deletion::Irreplaceable)] {
            let deletion = Box::pin(release(&objects, &storage, &backup.name)).await.unwrap();
            assert_eq!(deletion, expected);
        }
    }
}
