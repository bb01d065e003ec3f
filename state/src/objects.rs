//! The registry: access to management objects by kind, namespace and name, on top of any [`Store`] of the management
//! group. Used by the gateway and the controllers.
//!
//! An object's `resourceVersion` is the revision of its last change. It is not part of the stored value.

mod api;
mod error;
mod hook;

pub use api::{Api, Conflict, Stored, WatchEvent, retry_on_conflict};
pub use error::ObjectError;
pub use hook::CommitHook;

use crate::error::StoreError;
use crate::keys;
use crate::pb::{self, compare, request_op, response_op};
use crate::store::{Access, Store, WatchItem, WatchRequest};
use crate::watch::Watch;
use bytes::Bytes;
use hanse_meta::kinds::KindName;
use hanse_meta::{Reason, Status};
use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

/// Identifies one object.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectKey {
    /// Kind of the object.
    pub kind: KindName,
    /// Namespace. Empty for a cluster-scoped kind.
    pub namespace: String,
    /// Name of the object.
    pub name: String,
}

impl ObjectKey {
    /// Creates a key. Pass an empty namespace for a cluster-scoped object.
    pub fn new(kind: &KindName, namespace: impl Into<String>, name: impl Into<String>) -> Self {
        Self {
            kind: *kind,
            namespace: namespace.into(),
            name: name.into(),
        }
    }

    fn encode(&self) -> Result<Bytes, ObjectError> {
        let invalid = self.name.is_empty()
            || self.name.contains('/')
            || self.namespace.contains('/')
            || self.kind.namespaced == self.namespace.is_empty();
        if invalid {
            return Err(ObjectError::InvalidKey(self.to_string()));
        }
        Ok(keys::object_key(&self.kind, &self.namespace, &self.name).into())
    }
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}/{}", self.kind.plural, self.namespace, self.name)
    }
}

/// A serialized object with its revisions.
#[derive(Clone, PartialEq, Eq)]
pub struct StoredObject {
    /// Namespace. Empty for a cluster-scoped kind.
    pub namespace: String,
    /// Name of the object.
    pub name: String,
    /// The object, as JSON.
    pub value: Bytes,
    /// Revision of the last change, which is the object's `resourceVersion`.
    pub revision: i64,
    /// Revision at which the object was created.
    pub created: i64,
}

impl fmt::Debug for StoredObject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Values may contain sealed keys and must not be logged.
        write!(
            f,
            "StoredObject({}/{} at {}, {} bytes)",
            self.namespace,
            self.name,
            self.revision,
            self.value.len()
        )
    }
}

/// One operation of an [`Objects::commit`].
#[derive(Clone, Debug)]
pub enum Op {
    /// Creates an object. It must not exist yet.
    Create {
        /// Key of the object.
        key: ObjectKey,
        /// The object, as JSON.
        value: Bytes,
    },
    /// Replaces an object whose revision is `expected`.
    Update {
        /// Key of the object.
        key: ObjectKey,
        /// The new object, as JSON.
        value: Bytes,
        /// Revision that the object must have.
        expected: i64,
    },
    /// Creates or replaces an object, whatever its revision. It is for records in which a lost update does no harm,
    /// and whose other writers must not be able to fail the commit. Commit hooks ignore it.
    Overwrite {
        /// Key of the object.
        key: ObjectKey,
        /// The new object, as JSON.
        value: Bytes,
    },
    /// Deletes an object whose revision is `expected`.
    Delete {
        /// Key of the object.
        key: ObjectKey,
        /// Revision that the object must have.
        expected: i64,
    },
    /// Precondition that fails the whole commit unless the object has the given revision.
    Require {
        /// Key of the object.
        key: ObjectKey,
        /// Revision that the object must have, or 0 if it must not exist.
        revision: i64,
    },
    /// Precondition that fails the whole commit if a namespace contains an object of a kind that was created after a
    /// revision.
    RequireNone {
        /// Kind and namespace to check. The name is empty.
        scope: ObjectKey,
        /// The revision. If 0, the namespace must not contain any object of the kind.
        after: i64,
        /// If true, objects that were modified after the revision also fail the commit.
        changed: bool,
    },
}

impl Op {
    /// Requires that no object of `kind` in `namespace` was created after revision `after`.
    pub fn none_created_since(kind: &KindName, namespace: &str, after: i64) -> Self {
        Self::RequireNone {
            scope: ObjectKey::new(kind, namespace, ""),
            after,
            changed: false,
        }
    }

    /// Requires that no object of `kind` in `namespace` was created or modified after revision `after`.
    /// `namespace` is empty for a cluster-scoped kind.
    pub fn none_modified_since(kind: &KindName, namespace: &str, after: i64) -> Self {
        Self::RequireNone {
            scope: ObjectKey::new(kind, namespace, ""),
            after,
            changed: true,
        }
    }

    /// Returns the key that the operation refers to.
    pub fn key(&self) -> &ObjectKey {
        match self {
            Self::Create { key, .. }
            | Self::Update { key, .. }
            | Self::Overwrite { key, .. }
            | Self::Delete { key, .. }
            | Self::Require { key, .. }
            | Self::RequireNone { scope: key, .. } => key,
        }
    }

    /// Returns true if the operation is a write, and false if it is only a precondition.
    pub fn is_write(&self) -> bool {
        match self {
            Self::Create { .. } | Self::Update { .. } | Self::Overwrite { .. } | Self::Delete { .. } => true,
            Self::Require { .. } | Self::RequireNone { .. } => false,
        }
    }

    /// Returns the revision that the precondition compares with.
    fn revision(&self) -> i64 {
        match self {
            Self::Create { .. } | Self::Overwrite { .. } => 0,
            Self::Update { expected, .. } | Self::Delete { expected, .. } => *expected,
            Self::Require { revision, .. } => *revision,
            Self::RequireNone { after, .. } => *after,
        }
    }

    /// Returns the precondition, and the read to perform if the transaction fails.
    fn condition(&self) -> Result<(pb::Compare, pb::RangeRequest), ObjectError> {
        let revision = self.revision();
        let Self::RequireNone { scope, changed, .. } = self else {
            let key = self.key().encode()?;
            let read = pb::RangeRequest {
                key: key.clone(),
                ..Default::default()
            };
            return Ok((mod_revision_equals(key, revision), read));
        };

        if scope.kind.namespaced == scope.namespace.is_empty() || scope.namespace.contains('/') {
            return Err(ObjectError::InvalidKey(scope.to_string()));
        }

        let prefix = prefix(&scope.kind, Some(&scope.namespace));
        let range_end = Bytes::from(keys::prefix_end(&prefix));
        let next = revision.saturating_add(1);
        let (target, union) = if *changed {
            (compare::CompareTarget::Mod, compare::TargetUnion::ModRevision(next))
        } else {
            (
                compare::CompareTarget::Create,
                compare::TargetUnion::CreateRevision(next),
            )
        };

        // An empty range compares as revision 0.
        let compare = pb::Compare {
            result: compare::CompareResult::Less.into(),
            target: target.into(),
            key: prefix.clone().into(),
            target_union: Some(union),
            range_end: range_end.clone(),
        };

        let read = pb::RangeRequest {
            key: prefix.into(),
            range_end,
            min_mod_revision: if *changed { next } else { 0 },
            min_create_revision: if *changed { 0 } else { next },
            limit: 1,
            ..Default::default()
        };
        Ok((compare, read))
    }

    /// Evaluates the precondition, given the first object that the read from [`Op::condition`] returned.
    fn is_satisfied(&self, found: Option<&pb::KeyValue>) -> bool {
        match self {
            Self::Overwrite { .. } => true,
            Self::RequireNone { .. } => found.is_none(),
            _ => found.map_or(0, |kv| kv.mod_revision) == self.revision(),
        }
    }
}

/// Default page size of a [`Pager`].
const DEFAULT_PAGE_SIZE: i64 = 500;

/// Options that select one page of a list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// Maximum number of objects, or 0 for no limit.
    pub limit: i64,
    /// Namespace and name of the object after which the page starts.
    pub after: Option<(String, String)>,
    /// Revision to list at, or 0 for the current revision.
    pub revision: i64,
    /// If true, reads this member's applied state, which may be stale.
    pub local: bool,
}

/// A page of a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct List {
    /// Objects, ordered by namespace and name.
    pub items: Vec<StoredObject>,
    /// Revision of the whole list. Start watches from it, and pass it when requesting the next page.
    pub revision: i64,
    /// True if more objects follow.
    pub more: bool,
    /// Number of objects that follow.
    pub remaining: i64,
}

impl List {
    /// Given the `page` that produced this list, returns the next page at the same revision, or `None` if this is the
    /// last.
    pub fn next_page(&self, page: Page) -> Option<Page> {
        let last = self.items.last().filter(|_| self.more)?;
        Some(Page {
            after: Some((last.namespace.clone(), last.name.clone())),
            revision: self.revision,
            ..page
        })
    }
}

/// Reads a list page by page, with all pages at the same revision.
#[derive(Debug)]
pub struct Pager<'a> {
    objects: &'a Objects,
    kind: KindName,
    namespace: Option<&'a str>,
    next: Option<Page>,
}

impl Pager<'_> {
    /// Reads from this member's applied state, which may be stale.
    #[must_use]
    pub fn local(mut self) -> Self {
        self.next.iter_mut().for_each(|page| page.local = true);
        self
    }

    /// Sets the number of objects per page.
    #[must_use]
    pub fn page_size(mut self, limit: i64) -> Self {
        self.next.iter_mut().for_each(|page| page.limit = limit);
        self
    }

    /// Returns the next page, or `None` after the last. A page is empty only if there are no objects at all.
    ///
    /// # Errors
    ///
    /// Returns an error if the read fails, for example because the list's revision has been compacted.
    pub async fn next(&mut self) -> Result<Option<List>, ObjectError> {
        let Some(page) = self.next.clone() else {
            return Ok(None);
        };
        let list = self.objects.list(&self.kind, self.namespace, page.clone()).await?;
        self.next = list.next_page(page);
        Ok(Some(list))
    }
}

/// Produces the audit events for changes made on behalf of one user. Events are canonical JSON in the format of an
/// `audit.k8s.io/v1` Event.
pub trait AuditAuthor: Send + Sync {
    /// Returns an event for each operation of a commit that must be audited.
    fn events(&self, ops: &[Op], replaced: &[(&ObjectKey, StoredObject)]) -> Vec<String>;

    /// Returns true if [`Self::events`] needs the object that an update of `key` replaces. It lacks one only if this
    /// member does not have the expected revision.
    fn compares(&self, _key: &ObjectKey) -> bool {
        false
    }

    /// Returns the event to record before an action that involves more than a single commit.
    fn start_event(&self) -> Option<String> {
        None
    }
}

/// Handle to the registry.
#[derive(Clone)]
pub struct Objects {
    store: Arc<dyn Store>,
    access: Access,
    author: Option<Arc<dyn AuditAuthor>>,
    hook: Option<Arc<dyn CommitHook>>,
    dry_run: bool,
}

impl fmt::Debug for Objects {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Objects")
            .field("revision", &self.store.revision())
            .finish()
    }
}

impl Objects {
    /// Creates a handle on top of the management group's store.
    pub fn new(store: Arc<dyn Store>) -> Self {
        Self::in_key_space(store, Access::registry())
    }

    /// Creates a handle for the objects in a key space of any store. Only the registry has an audit log, so a commit
    /// with audit events fails elsewhere.
    pub fn in_key_space(store: Arc<dyn Store>, access: Access) -> Self {
        Self {
            store,
            access,
            author: None,
            hook: None,
            dry_run: false,
        }
    }

    /// Returns a handle whose commits atomically include the audit events of `author`.
    #[must_use]
    pub fn with_author(&self, author: Arc<dyn AuditAuthor>) -> Self {
        Self {
            author: Some(author),
            ..self.clone()
        }
    }

    /// Returns a handle for dry runs. Its commits check their preconditions but change nothing.
    #[must_use]
    pub fn dry_run(&self) -> Self {
        Self {
            author: None,
            dry_run: true,
            ..self.clone()
        }
    }

    /// Returns true if this handle is for dry runs.
    pub fn is_dry_run(&self) -> bool {
        self.dry_run
    }

    /// Records audit events that have no associated change, in order and in one revision.
    ///
    /// # Errors
    ///
    /// Returns an error if the events exceed the size limits or the write fails.
    pub async fn record_audit_events(&self, events: Vec<String>) -> Result<(), ObjectError> {
        self.store.txn_audited(pb::TxnRequest::default(), events).await?;
        Ok(())
    }

    /// Records the author's audit event for an action that involves more than a single commit. Call it before the
    /// action starts.
    ///
    /// # Errors
    ///
    /// Returns an error if the event cannot be recorded.
    pub async fn record_start(&self) -> Result<(), ObjectError> {
        match self.author.as_ref().and_then(|author| author.start_event()) {
            Some(event) => self.record_audit_events(vec![event]).await,
            None => Ok(()),
        }
    }

    /// Returns the underlying store.
    pub fn store(&self) -> &Arc<dyn Store> {
        &self.store
    }

    /// Reads an object with linearizable consistency.
    ///
    /// # Errors
    ///
    /// Returns an error if the key is invalid or the read fails.
    pub async fn get(&self, key: &ObjectKey) -> Result<Option<StoredObject>, ObjectError> {
        self.read(key, false).await
    }

    /// Reads an object from this member's applied state, which may be stale.
    ///
    /// # Errors
    ///
    /// Returns an error if the key is invalid or the read fails.
    pub async fn get_local(&self, key: &ObjectKey) -> Result<Option<StoredObject>, ObjectError> {
        self.read(key, true).await
    }

    /// Reads an object as of a revision that this member has applied.
    ///
    /// # Errors
    ///
    /// Returns an error if the key is invalid, or the revision is compacted or not yet applied.
    pub async fn get_at(&self, key: &ObjectKey, revision: i64) -> Result<Option<StoredObject>, ObjectError> {
        let req = pb::RangeRequest {
            key: key.encode()?,
            revision,
            serializable: true,
            ..Default::default()
        };
        self.read_one(&key.kind, req).await
    }

    /// Returns the current revision with linearizable consistency. It includes every write that was acknowledged before
    /// the call, and this member has applied it.
    ///
    /// # Errors
    ///
    /// Returns an error if the linearizable read fails.
    pub async fn revision(&self) -> Result<i64, ObjectError> {
        let req = pb::RangeRequest {
            key: keys::REGISTRY_PREFIX.into(),
            count_only: true,
            ..Default::default()
        };
        let response = self.store.range(&self.access, req).await?;
        Ok(response.header.unwrap_or_default().revision)
    }

    async fn read(&self, key: &ObjectKey, serializable: bool) -> Result<Option<StoredObject>, ObjectError> {
        let req = pb::RangeRequest {
            key: key.encode()?,
            serializable,
            ..Default::default()
        };
        self.read_one(&key.kind, req).await
    }

    async fn read_one(&self, kind: &KindName, req: pb::RangeRequest) -> Result<Option<StoredObject>, ObjectError> {
        let response = self.store.range(&self.access, req).await?;
        response
            .kvs
            .into_iter()
            .next()
            .map(|kv| decode_object(kind, kv))
            .transpose()
    }

    /// Lists one page of a kind's objects, in one namespace or in all namespaces.
    ///
    /// # Errors
    ///
    /// Returns an error if `page.after` is invalid or the read fails.
    pub async fn list(&self, kind: &KindName, namespace: Option<&str>, page: Page) -> Result<List, ObjectError> {
        let prefix = prefix(kind, namespace);
        let key = match &page.after {
            Some((namespace, name)) => {
                let mut key = ObjectKey::new(kind, namespace, name).encode()?.to_vec();
                key.push(0);
                key
            }
            None => prefix.clone(),
        };

        let req = pb::RangeRequest {
            key: key.into(),
            range_end: keys::prefix_end(&prefix).into(),
            limit: page.limit,
            revision: page.revision,
            serializable: page.local,
            ..Default::default()
        };
        let response = self.store.range(&self.access, req).await?;

        let now = response.header.unwrap_or_default().revision;
        let items = response
            .kvs
            .into_iter()
            .map(|kv| decode_object(kind, kv))
            .collect::<Result<Vec<_>, _>>()?;
        let remaining = response.count - i64::try_from(items.len()).unwrap_or(i64::MAX);
        let revision = if page.revision > 0 { page.revision } else { now };
        Ok(List {
            items,
            revision,
            more: response.more,
            remaining,
        })
    }

    /// Returns a [`Pager`] over all objects of a kind. Reads are linearizable by default.
    pub fn pager<'a>(&'a self, kind: &KindName, namespace: Option<&'a str>) -> Pager<'a> {
        let first = Page {
            limit: DEFAULT_PAGE_SIZE,
            ..Page::default()
        };
        Pager {
            objects: self,
            kind: *kind,
            namespace,
            next: Some(first),
        }
    }

    /// Applies `ops` atomically and returns the revision of the change. If nothing changes, returns the current
    /// revision.
    ///
    /// # Errors
    ///
    /// Returns [`ObjectError::PreconditionFailed`] if a precondition fails, and another error if an operation is
    /// invalid or the store fails.
    pub async fn commit(&self, ops: Vec<Op>) -> Result<i64, ObjectError> {
        if let Some(hook) = &self.hook {
            return hook.commit(self.without_hook(), ops).await;
        }

        let mut txn = pb::TxnRequest::default();
        for op in &ops {
            if matches!(op, Op::Update { .. } | Op::Delete { .. }) && op.revision() <= 0 {
                return Err(ObjectError::MissingRevision(op.key().to_string()));
            }

            let (compare, read) = op.condition()?;
            let key = read.key.clone();
            if !matches!(op, Op::Overwrite { .. }) {
                txn.compare.push(compare);
            }
            txn.failure.push(request(request_op::Request::RequestRange(read)));
            match op {
                Op::Create { value, .. } | Op::Update { value, .. } | Op::Overwrite { value, .. } => {
                    let put = pb::PutRequest {
                        key,
                        value: value.clone(),
                        ..Default::default()
                    };
                    txn.success.push(request(request_op::Request::RequestPut(put)));
                }
                Op::Delete { .. } => {
                    let delete = pb::DeleteRangeRequest {
                        key,
                        ..Default::default()
                    };
                    txn.success
                        .push(request(request_op::Request::RequestDeleteRange(delete)));
                }
                Op::Require { .. } | Op::RequireNone { .. } => {}
            }
        }

        if self.dry_run {
            txn.success.clear();
        }

        let events = self.audit_events(&ops).await?;
        let response = if events.is_empty() {
            self.store.txn(&self.access, txn).await?
        } else if self.access == Access::registry() {
            self.store.txn_audited(txn, events).await?
        } else {
            return Err(Status::new(Reason::InternalError, "this key space has no audit log").into());
        };

        if response.succeeded {
            return Ok(response.header.unwrap_or_default().revision);
        }
        Err(first_failure(&ops, response.responses)?)
    }

    async fn audit_events(&self, ops: &[Op]) -> Result<Vec<String>, ObjectError> {
        let Some(author) = self.author.as_ref().filter(|_| !self.dry_run) else {
            return Ok(Vec::new());
        };
        let mut replaced = Vec::new();
        for op in ops {
            if let Op::Update { key, expected, .. } = op
                && author.compares(key)
                && let Some(stored) = self.get_local(key).await?
                && stored.revision == *expected
            {
                replaced.push((key, stored));
            }
        }
        Ok(author.events(ops, &replaced))
    }

    /// Watches a kind's objects in one namespace or in all namespaces. Reports changes after revision `after`, or after
    /// the current revision if it is 0.
    ///
    /// # Errors
    ///
    /// Returns an error if the store cannot create the watch.
    pub async fn watch(
        &self,
        kind: &KindName,
        namespace: Option<&str>,
        after: i64,
    ) -> Result<ObjectWatch, ObjectError> {
        let prefix = prefix(kind, namespace);
        let req = WatchRequest {
            range_end: keys::prefix_end(&prefix).into(),
            key: prefix.into(),
            start_revision: if after > 0 { after + 1 } else { 0 },
            prev_kv: true,
            progress_notify: true,
            ..Default::default()
        };
        let watch = self.store.watch(&self.access, req).await?;
        Ok(ObjectWatch {
            kind: *kind,
            watch,
            ready: VecDeque::new(),
        })
    }
}

fn prefix(kind: &KindName, namespace: Option<&str>) -> Vec<u8> {
    match namespace {
        Some(namespace) if !namespace.is_empty() => keys::namespace_prefix(kind, namespace).into_bytes(),
        _ => keys::kind_prefix(kind).into_bytes(),
    }
}

fn request(request: request_op::Request) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

fn mod_revision_equals(key: Bytes, revision: i64) -> pb::Compare {
    pb::Compare {
        result: compare::CompareResult::Equal.into(),
        target: compare::CompareTarget::Mod.into(),
        key,
        target_union: Some(compare::TargetUnion::ModRevision(revision)),
        range_end: Bytes::new(),
    }
}

fn decode_object(kind: &KindName, kv: pb::KeyValue) -> Result<StoredObject, ObjectError> {
    let Some((namespace, name)) = keys::split_object_key(kind, &kv.key) else {
        let key = String::from_utf8_lossy(&kv.key).into_owned();
        return Err(StoreError::Corrupt(format!("registry key {key:?} is not a valid key for {}", kind.plural)).into());
    };
    let namespace = namespace.to_owned();
    let name = name.to_owned();
    Ok(StoredObject {
        namespace,
        name,
        value: kv.value,
        revision: kv.mod_revision,
        created: kv.create_revision,
    })
}

fn first_failure(ops: &[Op], responses: Vec<pb::ResponseOp>) -> Result<ObjectError, ObjectError> {
    for (index, (op, response)) in ops.iter().zip(responses).enumerate() {
        let Some(response_op::Response::ResponseRange(range)) = response.response else {
            continue;
        };
        let found = range.kvs.into_iter().next();
        if !op.is_satisfied(found.as_ref()) {
            let found = found.map(|kv| decode_object(&op.key().kind, kv)).transpose()?;
            return Ok(ObjectError::PreconditionFailed { index, found });
        }
    }
    Err(StoreError::Corrupt("a transaction failed although all its preconditions are met".to_owned()).into())
}

/// An event of an [`ObjectWatch`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ObjectEvent {
    /// The object was created (`old` is `None`) or updated.
    Put {
        /// The object after the change.
        new: StoredObject,
        /// The object before the change.
        old: Option<StoredObject>,
    },
    /// The object was deleted.
    Deleted {
        /// The object before the deletion.
        old: StoredObject,
        /// Revision of the deletion.
        revision: i64,
    },
    /// All events up to the revision have been delivered.
    Progress {
        /// The revision.
        revision: i64,
    },
    /// The watch cannot continue, and no more events follow. The caller must list again.
    Expired {
        /// Oldest revision that can be watched. It is 0 if the watch was cancelled for lagging, in which case the
        /// caller can resume after the last revision that it saw.
        compacted: i64,
    },
}

/// A stream of changes to objects.
#[derive(Debug)]
pub struct ObjectWatch {
    kind: KindName,
    watch: Watch,
    ready: VecDeque<ObjectEvent>,
}

impl ObjectWatch {
    /// Returns the next event, or `None` after [`ObjectEvent::Expired`] or when the store stops. This method is cancel
    /// safe.
    pub async fn next(&mut self) -> Option<Result<ObjectEvent, ObjectError>> {
        loop {
            if let Some(event) = self.ready.pop_front() {
                return Some(Ok(event));
            }
            match self.watch.next().await? {
                WatchItem::Progress { revision } => return Some(Ok(ObjectEvent::Progress { revision })),
                WatchItem::Compacted { revision } => return Some(Ok(ObjectEvent::Expired { compacted: revision })),
                WatchItem::Lagged => return Some(Ok(ObjectEvent::Expired { compacted: 0 })),
                WatchItem::Events { events, .. } => {
                    for event in events {
                        match object_event(&self.kind, event) {
                            Ok(event) => self.ready.push_back(event),
                            Err(error) => return Some(Err(error)),
                        }
                    }
                }
            }
        }
    }

    /// Returns the revision up to which all events have been delivered, or `None` if some are pending. Used for watch
    /// bookmarks.
    pub fn progress(&self) -> Option<i64> {
        if self.ready.is_empty() {
            self.watch.progress()
        } else {
            None
        }
    }
}

fn object_event(kind: &KindName, event: pb::Event) -> Result<ObjectEvent, ObjectError> {
    let old = event.prev_kv.map(|kv| decode_object(kind, kv)).transpose()?;
    let kv = event.kv.unwrap_or_default();
    if event.r#type == i32::from(pb::event::EventType::Put) {
        return Ok(ObjectEvent::Put {
            new: decode_object(kind, kv)?,
            old,
        });
    }
    let missing = || StoreError::Corrupt("delete event has no previous value".to_owned());
    Ok(ObjectEvent::Deleted {
        old: old.ok_or_else(missing)?,
        revision: kv.mod_revision,
    })
}
