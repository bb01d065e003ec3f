//! Typed access to the objects of one kind, like `kube::Api`.

use super::{ObjectError, ObjectEvent, ObjectKey, Objects, Op, StoredObject};
use bytes::Bytes;
use futures::Stream;
use hanse_meta::kinds::KindName;
use hanse_meta::{Resource, Status, json};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::marker::PhantomData;

/// Maximum number of attempts of [`retry_on_conflict`]. Each conflict means that another writer has succeeded, so this
/// is also the number of concurrent writers that are sure to get through.
const MAX_ATTEMPTS: usize = 64;

/// An error that may mean that another writer was faster.
pub trait Conflict {
    /// Returns true if reading again and repeating the write may succeed.
    fn is_conflict(&self) -> bool;
}

impl Conflict for ObjectError {
    fn is_conflict(&self) -> bool {
        matches!(self, Self::PreconditionFailed { .. })
    }
}

/// Repeats `attempt`, which reads and then commits, while it ends in a conflict. It mirrors client-go's function of the
/// same name. For a single object, use [`Api::update_with`].
///
/// # Errors
///
/// Returns the first error that is not a conflict, or the conflict of the 64th attempt.
pub async fn retry_on_conflict<T, E: Conflict, F: Future<Output = Result<T, E>>>(
    mut attempt: impl FnMut() -> F,
) -> Result<T, E> {
    for _ in 1..MAX_ATTEMPTS {
        match attempt().await {
            Err(error) if error.is_conflict() => {}
            result => return result,
        }
    }
    attempt().await
}

/// A decoded object, with the revision at which it was read. It dereferences to the object.
#[derive(Clone)]
pub struct Stored<K> {
    /// Key of the object.
    pub key: ObjectKey,
    /// Revision of the last change.
    pub revision: i64,
    /// Revision of the creation.
    pub created: i64,
    /// The object.
    pub object: K,
    written: Bytes,
}

impl<K> std::fmt::Debug for Stored<K> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Stored({} at {})", self.key, self.revision)
    }
}

impl<K> std::ops::Deref for Stored<K> {
    type Target = K;

    fn deref(&self) -> &K {
        &self.object
    }
}

impl<K> std::ops::DerefMut for Stored<K> {
    fn deref_mut(&mut self) -> &mut K {
        &mut self.object
    }
}

impl<K: Serialize + DeserializeOwned> Stored<K> {
    /// Decodes an object of `kind` with the strict decoder.
    ///
    /// # Errors
    ///
    /// Returns [`ObjectError::Json`] if it is not a `K`.
    pub fn decode(kind: &KindName, stored: StoredObject) -> Result<Self, ObjectError> {
        let key = ObjectKey::new(kind, stored.namespace, stored.name);
        Ok(Self {
            object: json::from_slice(&stored.value).map_err(|error| json_error(&key, error))?,
            key,
            revision: stored.revision,
            created: stored.created,
            written: stored.value,
        })
    }

    /// Returns the document that [`Self::object`] was decoded from.
    ///
    /// # Errors
    ///
    /// Returns [`ObjectError::Json`] if it cannot be parsed.
    pub fn written(&self) -> Result<Value, ObjectError> {
        json::parse_stored(&self.written).map_err(|error| json_error(&self.key, error))
    }

    /// Returns the operation that stores the changes to [`Self::object`]. Other fields stay as they were written.
    ///
    /// # Errors
    ///
    /// Returns [`ObjectError::Json`] if the object cannot be encoded.
    pub fn update(&self) -> Result<Op, ObjectError> {
        let encoded = json::encode_over(&self.written()?, &self.object);
        Ok(Op::Update {
            key: self.key.clone(),
            value: to_bytes(&self.key, encoded)?,
            expected: self.revision,
        })
    }

    /// Returns the operation that deletes this revision of the object.
    pub fn delete(&self) -> Op {
        let key = self.key.clone();
        let expected = self.revision;
        Op::Delete { key, expected }
    }

    /// Returns the precondition that the object is unchanged.
    pub fn require(&self) -> Op {
        let key = self.key.clone();
        let revision = self.revision;
        Op::Require { key, revision }
    }
}

impl Op {
    /// Returns the operation that replaces the revision `expected` with `object`, or creates it if that is `None`.
    ///
    /// # Errors
    ///
    /// Returns [`ObjectError::Json`] if the object cannot be encoded.
    pub fn put<K: Serialize>(key: ObjectKey, object: &K, expected: Option<i64>) -> Result<Self, ObjectError> {
        let value = to_bytes(&key, json::encode(object))?;
        Ok(match expected {
            None => Self::Create { key, value },
            Some(expected) => Self::Update { key, value, expected },
        })
    }
}

/// Serializes an object without its `resourceVersion`, which is filled in on read.
fn to_bytes(key: &ObjectKey, encoded: Result<Value, json::Error>) -> Result<Bytes, ObjectError> {
    let mut object = encoded.map_err(|error| json_error(key, error))?;
    if let Some(Value::Object(metadata)) = object.get_mut("metadata") {
        metadata.retain(|field, _| field != "resourceVersion");
    }
    Ok(object.to_string().into())
}

fn json_error(key: &ObjectKey, source: json::Error) -> ObjectError {
    let object = key.to_string();
    ObjectError::Json { object, source }
}

/// A change that [`Api::watch`] reports.
#[derive(Debug)]
pub enum WatchEvent<K> {
    /// The object was created or updated.
    Put(Stored<K>),
    /// The object was deleted.
    Deleted(ObjectKey),
}

/// The objects of one kind, in the store and key space of an [`Objects`] handle. Reads are linearizable by default.
pub struct Api<'a, K> {
    objects: &'a Objects,
    kind: KindName,
    namespace: &'a str,
    local: bool,
    object_type: PhantomData<fn() -> K>,
}

impl Objects {
    /// Returns the objects of type `K`.
    pub fn api<K: Resource>(&self) -> Api<'_, K> {
        self.api_of(&K::KIND)
    }

    /// Returns the objects of a kind that is chosen at run time, or whose type is private to one crate.
    pub fn api_of<K>(&self, kind: &KindName) -> Api<'_, K> {
        Api {
            objects: self,
            kind: *kind,
            namespace: "",
            local: false,
            object_type: PhantomData,
        }
    }
}

impl<'a, K: Serialize + DeserializeOwned> Api<'a, K> {
    /// Selects a namespace. Without one, lists and watches cover all namespaces.
    #[must_use]
    pub fn within(self, namespace: &'a str) -> Self {
        Self { namespace, ..self }
    }

    /// Reads from this member's applied state, which may be stale.
    #[must_use]
    pub fn local(self) -> Self {
        Self { local: true, ..self }
    }

    /// Returns the key of the object `name`.
    pub fn key(&self, name: &str) -> ObjectKey {
        ObjectKey::new(&self.kind, self.namespace, name)
    }

    /// Reads an object that may not exist.
    ///
    /// # Errors
    ///
    /// Returns an error if the name is invalid, the read fails or the object cannot be decoded.
    pub async fn get_opt(&self, name: &str) -> Result<Option<Stored<K>>, ObjectError> {
        let stored = self.objects.read(&self.key(name), self.local).await?;
        stored.map(|stored| Stored::decode(&self.kind, stored)).transpose()
    }

    /// Reads an object.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::get_opt`], and with an error for which [`ObjectError::is_not_found`] is true.
    pub async fn get(&self, name: &str) -> Result<Stored<K>, ObjectError> {
        let not_found = || Status::not_found(self.kind.group, self.kind.plural, name).into();
        self.get_opt(name).await?.ok_or_else(not_found)
    }

    /// Reads an object that grants something. One that cannot be decoded grants nothing, so it counts as absent.
    ///
    /// # Errors
    ///
    /// Returns an error if the name is invalid or the read fails.
    pub async fn get_readable(&self, name: &str) -> Result<Option<Stored<K>>, ObjectError> {
        match self.get_opt(name).await {
            Err(error @ ObjectError::Json { .. }) => {
                tracing::warn!(%error, "ignoring an object");
                Ok(None)
            }
            result => result,
        }
    }

    /// Returns the operation that stores `object` in place of whatever has this name now, even if that is undecodable.
    ///
    /// # Errors
    ///
    /// Returns an error if the read fails or `object` cannot be encoded.
    pub async fn replacement(&self, name: &str, object: &K) -> Result<Op, ObjectError> {
        let old = self.objects.read(&self.key(name), self.local).await?;
        Op::put(self.key(name), object, old.map(|old| old.revision))
    }

    /// Calls `visit` with each object or its decoding error, and returns the revision of the list. Only one page is in
    /// memory at a time.
    ///
    /// # Errors
    ///
    /// Returns the first error of a read or of `visit`.
    pub async fn scan(
        &self,
        mut visit: impl FnMut(Result<Stored<K>, ObjectError>) -> Result<(), ObjectError>,
    ) -> Result<i64, ObjectError> {
        let pages = self.objects.pager(&self.kind, Some(self.namespace));
        let mut pages = if self.local { pages.local() } else { pages };
        let mut revision = 0;
        while let Some(page) = pages.next().await? {
            revision = page.revision;
            let mut items = page.items.into_iter();
            items.try_for_each(|stored| visit(Stored::decode(&self.kind, stored)))?;
        }
        Ok(revision)
    }

    /// Lists all objects, for a caller that must not overlook any.
    ///
    /// # Errors
    ///
    /// Returns an error if a read fails or an object cannot be decoded.
    pub async fn list(&self) -> Result<Vec<Stored<K>>, ObjectError> {
        let mut items = Vec::new();
        self.scan(|item| item.map(|item| items.push(item))).await?;
        Ok(items)
    }

    /// Lists the objects that can be decoded and for which `keep` is true, so that a damaged object fails alone.
    ///
    /// # Errors
    ///
    /// Returns an error if a read fails.
    pub async fn select(&self, mut keep: impl FnMut(&K) -> bool + Send) -> Result<Vec<Stored<K>>, ObjectError> {
        self.select_with(&mut keep).await
    }

    /// The body of [`Self::select`], which is compiled once per kind and not once per caller.
    async fn select_with(&self, keep: &mut (dyn FnMut(&K) -> bool + Send)) -> Result<Vec<Stored<K>>, ObjectError> {
        let mut items = Vec::new();
        self.scan(|item| {
            match item {
                Ok(item) => items.extend(keep(&item).then_some(item)),
                Err(error) => tracing::debug!(%error, "skipping an object"),
            }
            Ok(())
        })
        .await?;
        Ok(items)
    }

    /// Watches the changes after revision `after`, or from now on if it is 0. An object that cannot be decoded is an
    /// error item. The stream ends if the watch expires or the store stops; the caller must then read again.
    ///
    /// # Errors
    ///
    /// Returns an error if the store cannot create the watch.
    pub async fn watch(
        &self,
        after: i64,
    ) -> Result<impl Stream<Item = Result<WatchEvent<K>, ObjectError>> + Unpin + use<K>, ObjectError> {
        let kind = self.kind;
        let watch = self.objects.watch(&kind, Some(self.namespace), after).await?;
        Ok(Box::pin(futures::stream::unfold(watch, move |mut watch| async move {
            loop {
                let event = match watch.next().await? {
                    Ok(ObjectEvent::Put { new, .. }) => Stored::decode(&kind, new).map(WatchEvent::Put),
                    Ok(ObjectEvent::Deleted { old, .. }) => {
                        Ok(WatchEvent::Deleted(ObjectKey::new(&kind, old.namespace, old.name)))
                    }
                    Ok(ObjectEvent::Progress { .. }) => continue,
                    Ok(ObjectEvent::Expired { .. }) => return None,
                    Err(error) => Err(error),
                };
                return Some((event, watch));
            }
        })))
    }

    /// Reads an object, applies `change` and stores the result, and starts again after a conflict. Writes nothing if
    /// `change` leaves the object as it is. Returns the result of the last call of `change`.
    ///
    /// # Errors
    ///
    /// Returns the error of [`Self::get`], `change` or [`retry_on_conflict`].
    pub async fn update_with<T>(
        &self,
        name: &str,
        change: impl Fn(&mut K) -> Result<T, ObjectError>,
    ) -> Result<T, ObjectError>
    where
        K: Clone + PartialEq,
    {
        // A local read could return the same stale revision in every attempt.
        let api = Self { local: false, ..*self };
        retry_on_conflict(|| async {
            let mut stored = api.get(name).await?;
            let before = stored.object.clone();
            let result = change(&mut stored.object)?;
            if stored.object != before {
                self.objects.commit(vec![stored.update()?]).await?;
            }
            Ok(result)
        })
        .await
    }
}
