//! The stored outcome of resealing.
//!
//! It is in the store and not in the keyring, because it describes the store. The restore of an older backup brings
//! back both the values of a retired key and the record in which that key is not retired, so they are resealed again.

use crate::keys::keyring::{Keyring, key_name};
use hanse_api::Timestamp;
use hanse_api::fleet::keyring::ResealingStatus;
use hanse_api::kinds::KEYRINGS;
use hanse_api::meta::Object;
use hanse_crypto::seal::KeyId;
use hanse_state::objects::{ObjectError, Objects, Op, retry_on_conflict};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

const OBJECT_NAME: &str = "resealing";

type RecordObject = Object<Record, ()>;

/// The retired keys, and the progress towards retiring the others. Keys are named by [`key_name`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Record {
    /// The time at which each key was retired. It also has the key that was deleted last.
    pub(crate) retired: BTreeMap<String, Timestamp>,
    /// For each retired key, the first few rows with a value that cannot be resealed.
    pub(crate) leftovers: BTreeMap<String, BTreeSet<String>>,
    pub(crate) progress: ResealingStatus,
}

impl Record {
    /// Reads the record from this server's replica.
    pub(crate) async fn read_local(objects: &Objects) -> Result<Self, ObjectError> {
        let stored = objects
            .api_of::<RecordObject>(&KEYRINGS)
            .local()
            .get_opt(OBJECT_NAME)
            .await?;
        Ok(stored.map(|stored| stored.object.spec).unwrap_or_default())
    }

    /// Applies `change` to the stored record. Returns the result, and the revision at which it was written.
    pub(crate) async fn update(
        objects: &Objects,
        change: &(dyn Fn(&mut Self) + Sync),
    ) -> Result<(Self, i64), ObjectError> {
        retry_on_conflict(|| async {
            let api = objects.api_of::<RecordObject>(&KEYRINGS);
            let stored = api.get_opt(OBJECT_NAME).await?;
            let revision = stored.as_ref().map(|stored| stored.revision);
            let before = stored.map(|stored| stored.object.spec).unwrap_or_default();

            let mut record = before.clone();
            change(&mut record);
            if let Some(revision) = revision.filter(|_| record == before) {
                return Ok((record, revision));
            }

            let object = RecordObject::new(&KEYRINGS, "", OBJECT_NAME, record);
            let write = Op::put(api.key(OBJECT_NAME), &object, revision)?;
            let revision = objects.commit(vec![write]).await?;
            Ok((object.spec, revision))
        })
        .await
    }

    /// Returns the previous keys that are not retired, oldest first.
    pub(crate) fn unretired(&self, keyring: &Keyring) -> Vec<KeyId> {
        let mut ids = keyring.previous_key_ids();
        ids.retain(|id| !self.retired.contains_key(&key_name(id)));
        ids
    }

    /// Returns the oldest key that a value in the store may need.
    pub(crate) fn oldest_key_in_use(&self, keyring: &Keyring) -> KeyId {
        let oldest = self.unretired(keyring).first().copied();
        oldest.unwrap_or_else(|| keyring.active_key_id())
    }

    /// Returns the name of the oldest retired key that a file with the store's contents at `time` may need.
    pub(crate) fn oldest_key_at(&self, keyring: &Keyring, time: Timestamp) -> Option<&str> {
        // Deleted keys are the oldest, and have no position.
        let previous = Vec::from_iter(keyring.previous_key_ids().iter().map(|id| key_name(id)));
        let candidates = self.retired.iter().filter(|(_, retired)| time <= **retired);
        let oldest = candidates.min_by_key(|(name, _)| previous.iter().position(|other| other == *name));
        oldest.map(|(name, _)| name.as_str())
    }

    /// Returns true if a file with the store's contents at `time` may need a key that `keyring` no longer has.
    pub(crate) fn needs_deleted_key(&self, keyring: &Keyring, time: Timestamp) -> bool {
        let known = keyring.encryption_keys();
        let oldest = self.oldest_key_at(keyring, time);
        oldest.is_some_and(|name| known.iter().all(|key| key.id != name))
    }

    /// Forgets the keys that `keyring` no longer has, apart from the time of the latest.
    pub(crate) fn forget_deleted_keys(&mut self, keyring: &Keyring) {
        let known = Vec::from_iter(keyring.encryption_keys().into_iter().map(|key| key.id));
        let deleted = self.retired.iter().filter(|(name, _)| !known.contains(name));
        let latest = deleted.map(|(_, time)| *time).max();

        self.retired
            .retain(|name, time| known.contains(name) || Some(*time) == latest);
        self.leftovers.retain(|name, _| known.contains(name));
    }
}
