//! Reads the settings of the storages, and applies them to this server.

use crate::changes::Changes;
use hanse_api::fleet::storage::{STORAGE_SETTINGS_NAME, StorageSettings, StorageSettingsObject};
use hanse_api::kinds::STORAGE_SETTINGS;
use hanse_base::clock::{SharedClock, timeout};
use hanse_base::supervisor::error_chain;
use hanse_state::objects::{ObjectError, Objects};
use hanse_storage::Storages;
use hanse_storage::built_in::BuiltIn;
use std::time::Duration;

/// Interval at which the settings are read without a change, in case the previous read has failed.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);

/// Returns the settings in this server's replica, with their credentials. `objects` must open sealed objects.
///
/// # Errors
///
/// Returns an error if they cannot be read, opened or decoded.
pub async fn read_settings(objects: &Objects) -> Result<StorageSettings, ObjectError> {
    let api = objects.api::<StorageSettingsObject>().local();
    let stored = api.get_opt(STORAGE_SETTINGS_NAME).await?;
    Ok(stored.map(|stored| stored.object.spec).unwrap_or_default())
}

/// Applies the settings to the storages of this server.
pub(super) struct Follower<'a> {
    pub(super) objects: &'a Objects,
    pub(super) clock: &'a SharedClock,
    pub(super) storages: &'a Storages,
    pub(super) built_in: &'a BuiltIn,
    pub(super) applied: Option<StorageSettings>,
}

impl Follower<'_> {
    pub(super) async fn run(mut self) {
        let mut changes = Changes::new(self.objects, self.clock, &[STORAGE_SETTINGS]);
        loop {
            timeout(self.clock.as_ref(), REFRESH_INTERVAL, changes.next())
                .await
                .ok();
            self.apply().await;
        }
    }

    /// Applies the current settings. If they cannot be read, the last known ones stay.
    pub(super) async fn apply(&mut self) {
        match read_settings(self.objects).await {
            Ok(settings) if self.applied.as_ref() == Some(&settings) => {}
            Ok(settings) => {
                self.built_in.set_limit(settings.built_in_limit_bytes);
                self.storages.configure(Some(&settings));
                self.applied = Some(settings);
            }
            Err(error) => tracing::warn!(error = error_chain(&error), "cannot read the settings of the storage"),
        }
    }
}
