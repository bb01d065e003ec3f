//! Access to stored objects: decoding, encoding and sealing, with the clock and RNG that writes need.

mod secret_fields;

use crate::kind::Kind;
use crate::object;
use crate::served_kinds::ServedKinds;
use bytes::Bytes;
use hanse_api::kinds::KindName;
use hanse_api::meta::{Object, ObjectMeta};
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_api::{Resource, json};
use hanse_base::clock::{SharedClock, timeout};
use hanse_base::rng::SharedRng;
use hanse_crypto::seal::Sealer;
use hanse_state::objects::{AuditAuthor, ObjectError, Objects, Op, StoredObject};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;

/// Maximum wait for this server to apply a revision that the client has seen on another server.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval at which the applied revision is polled.
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The object store, and what reading and writing objects requires. Cheap to clone.
#[derive(Clone)]
pub struct Backend {
    /// The stored objects.
    pub objects: Objects,
    /// The kinds that are served.
    pub served_kinds: &'static ServedKinds,
    /// Source of time.
    pub clock: SharedClock,
    /// Source of randomness.
    pub rng: SharedRng,
    /// Seals secrets before they enter the Raft log.
    pub sealer: Sealer,
}

impl Backend {
    /// Returns a backend whose writes carry audit events from `author`.
    pub fn with_author(&self, author: Arc<dyn AuditAuthor>) -> Self {
        let mut audited = self.clone();
        audited.objects = self.objects.with_author(author);
        audited
    }

    /// Decodes a stored object and sets its `resourceVersion`.
    ///
    /// # Errors
    ///
    /// Returns 500 if the stored bytes are not JSON, or are nested too deeply.
    pub fn parse(stored: &StoredObject) -> ApiResult<Value> {
        Self::with_revision(stored, json::parse_stored(&stored.value))
    }

    /// Like [`Backend::parse`], but also fails if the object does not match the type of `kind`.
    pub(crate) fn decode(kind: &KindName, stored: &StoredObject) -> ApiResult<Value> {
        Self::with_revision(stored, hanse_api::stored::parse(kind, &stored.value))
    }

    fn with_revision(stored: &StoredObject, parsed: Result<Value, json::Error>) -> ApiResult<Value> {
        let mut value = parsed.map_err(|e| Self::decode_error(stored, &e))?;
        object::meta_mut(&mut value).insert("resourceVersion".into(), stored.revision.to_string().into());
        Ok(value)
    }

    /// Returns the 500 error for an undecodable stored object.
    pub fn decode_error(stored: &StoredObject, error: &dyn std::fmt::Display) -> Box<Status> {
        let StoredObject { namespace, name, .. } = stored;
        let message =
            format!("the stored object {namespace}/{name} cannot be read: {error}; an administrator can delete it");
        Box::new(Status::new(Reason::InternalError, message))
    }

    /// Returns a backend that discards all writes, for dry runs.
    pub fn dry_run(&self) -> Self {
        let mut dry = self.clone();
        dry.objects = self.objects.dry_run();
        dry
    }

    /// Commits `ops` and returns the revision. A dry run also commits, without effect, so that quotas are checked.
    pub(crate) async fn commit(&self, ops: Vec<Op>, is_dry_run: bool) -> Result<i64, ObjectError> {
        let objects = if is_dry_run {
            &self.objects.dry_run()
        } else {
            &self.objects
        };
        objects.commit(ops).await
    }

    /// Converts the result of [`Backend::parse`] into the form that clients see.
    ///
    /// # Errors
    ///
    /// Returns 500 if a sealed field cannot be opened.
    pub fn present(&self, kind: &dyn Kind, parsed: Value) -> ApiResult<Value> {
        secret_fields::open(self, kind, parsed).map(|object| (kind.info().present)(object))
    }

    /// Decodes a stored object of `kind` with its sealed field. It checks no permissions.
    ///
    /// # Errors
    ///
    /// Returns an error if the kind is not served, or the object cannot be decoded or unsealed.
    pub fn unseal<T: DeserializeOwned>(&self, kind: &KindName, stored: &StoredObject) -> ApiResult<T> {
        let served = self.served_kinds.find(kind.group, kind.version, kind.plural);
        let served = served.ok_or_else(|| Status::not_found(kind.group, kind.plural, &stored.name))?;
        json::decode(&self.present(served, Self::parse(stored)?)?).map_err(|error| Self::decode_error(stored, &error))
    }

    /// Encodes an object for storage. An alias is converted to its stored kind.
    ///
    /// # Errors
    ///
    /// Returns 500 if a secret field cannot be sealed.
    pub fn encode(&self, kind: &dyn Kind, object: &Value) -> ApiResult<Bytes> {
        let stored = kind.stored_as();
        if stored == kind.names() {
            return secret_fields::encode(self, kind, object);
        }
        let mut object = (kind.info().to_stored)(object.clone());
        object::set_type(&mut object, stored);
        secret_fields::encode(self, kind, &object)
    }

    /// Waits until this server has applied `revision`.
    pub(crate) async fn wait_for_revision(&self, revision: i64) -> ApiResult<()> {
        let store = self.objects.store();
        let wait = async {
            while store.revision() < revision {
                self.clock.sleep(CATCH_UP_POLL_INTERVAL).await;
            }
        };
        timeout(self.clock.as_ref(), CATCH_UP_TIMEOUT, wait)
            .await
            .map_err(|_| Status::too_large_version(revision, store.revision()).into())
    }

    /// Fails with 409 if any object of `kind` satisfies `uses`. The error message starts with `prefix`. The objects are
    /// not decoded, so that one that does not match its type still counts.
    ///
    /// # Errors
    ///
    /// Returns 409 as described, or an error from the store.
    pub async fn ensure_unused(
        &self,
        kind: &KindName,
        prefix: &str,
        uses: impl Fn(&Value) -> bool + Send,
    ) -> ApiResult<()> {
        let mut pages = self.objects.pager(kind, None);
        while let Some(list) = pages.next().await? {
            for stored in &list.items {
                if Self::parse(stored).is_ok_and(|object| uses(&object)) {
                    let namespaced = if stored.namespace.is_empty() {
                        String::new()
                    } else {
                        format!("{}/", stored.namespace)
                    };
                    let message = format!("{prefix} ({namespaced}{}); delete them first", stored.name);
                    return Err(Box::new(Status::new(Reason::Conflict, message)));
                }
            }
        }
        Ok(())
    }
}

/// Returns a new cluster-scoped object with the metadata of [`new_meta`].
pub fn new_object<S>(backend: &Backend, name: &str, spec: S) -> Object<S, ()>
where
    Object<S, ()>: Resource,
{
    Object {
        metadata: new_meta(backend, name),
        ..Object::new(&Object::<S, ()>::KIND, "", name, spec)
    }
}

/// Returns the metadata for a new object.
pub fn new_meta(backend: &Backend, name: &str) -> ObjectMeta {
    ObjectMeta {
        name: name.to_owned(),
        uid: backend.rng.uuid(),
        generation: 1,
        creation_timestamp: Some(backend.clock.wall()),
        ..ObjectMeta::default()
    }
}
