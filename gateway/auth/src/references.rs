//! Removes the credentials of a user or team and all references to its name, so that a later user or team with that
//! name inherits nothing.

use futures::stream::{self, StreamExt};
use hanse_api::access::references::{Cleanup, referring_kinds, remove_references};
use hanse_api::access::{Owner, Subject};
use hanse_api::kinds::KindName;
use hanse_api::status::ApiResult;
use hanse_apiserver::object;
use hanse_state::objects::{ObjectError, ObjectKey, Objects, Op, StoredObject, retry_on_conflict};
use serde_json::Value;

/// Maximum number of concurrent transactions.
const MAX_CONCURRENT_WRITES: usize = 16;

/// Removes everything that belongs to or refers to the user or team `owner`, one object per transaction.
///
/// Each transaction requires that the user or team still has `revision`, or does not exist if that is 0. The function
/// stops early if that no longer holds, so the caller's own transaction must have the same precondition.
///
/// # Errors
///
/// Returns an error if the store fails or an object keeps changing. A retry continues with the remaining objects.
pub async fn remove_all(objects: &Objects, owner: &Owner, revision: i64) -> ApiResult<()> {
    let (owner_kind, name) = owner.kind_and_name();
    let removal = &Removal {
        objects,
        subject: match owner.team.as_str() {
            "" => Subject::User(name.to_owned()),
            team => Subject::Team(team.to_owned()),
        },
        key: ObjectKey::new(owner_kind, "", name),
        revision,
    };

    for kind in referring_kinds() {
        let mut pages = objects.pager(kind, None);
        while let Some(list) = pages.next().await? {
            let clean = move |stored: StoredObject| removal.clean(kind, stored);
            let mut results = stream::iter(list.items)
                .map(clean)
                .buffer_unordered(MAX_CONCURRENT_WRITES);
            while let Some(is_unchanged) = results.next().await {
                if !is_unchanged? {
                    return Ok(());
                }
            }
        }
    }
    Ok(())
}

struct Removal<'a> {
    objects: &'a Objects,
    subject: Subject,
    /// Key and expected revision of the user or team.
    key: ObjectKey,
    revision: i64,
}

impl Removal<'_> {
    /// Updates or deletes one object. Returns false if the user or team has changed.
    async fn clean(&self, kind: &KindName, listed: StoredObject) -> Result<bool, ObjectError> {
        let key = &ObjectKey::new(kind, &listed.namespace, &listed.name);
        let mut listed = Some(listed);
        retry_on_conflict(|| {
            let listed = listed.take();
            async move {
                let stored = if listed.is_some() {
                    listed
                } else {
                    self.objects.get(key).await?
                };
                let Some(op) = stored.and_then(|stored| self.operation(kind, &stored)) else {
                    return Ok(true);
                };
                let key = self.key.clone();
                let revision = self.revision;
                match self.objects.commit(vec![Op::Require { key, revision }, op]).await {
                    Err(ObjectError::PreconditionFailed { index: 0, .. }) => Ok(false),
                    result => result.map(|_| true),
                }
            }
        })
        .await
    }

    fn operation(&self, kind: &KindName, stored: &StoredObject) -> Option<Op> {
        let key = ObjectKey::new(kind, &stored.namespace, &stored.name);
        let expected = stored.revision;
        if key == self.key {
            return None;
        }
        // An undecodable object grants nothing.
        let mut object: Value = hanse_api::json::parse_stored(&stored.value).ok()?;
        match remove_references(kind, &mut object, &self.subject) {
            Cleanup::Keep => None,
            Cleanup::Delete => Some(Op::Delete { key, expected }),
            Cleanup::Update => {
                object::bump_generation(&mut object);
                let value = object.to_string().into();
                Some(Op::Update { key, value, expected })
            }
        }
    }
}
