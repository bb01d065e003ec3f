//! Changes of objects as plans describe them. A new object gets its UID and creation time when it is committed.

use hanse_api::ObjectMeta;
use hanse_api::kinds::{EVENTS, KindName, NODE_LEDGERS, NODE_LOGS};
use hanse_api::meta::Object;
use hanse_api::name::SUBDOMAIN_MAX;
use hanse_api::resources::NodeLedger;
use hanse_api::resources::node_ledger::LEDGER_NAME;
use hanse_controller::{ObjectRef, StepCtx, StepError, StepOutcome};
use hanse_state::objects::{ObjectKey, Op};
use serde::Serialize;
use serde_json::{Value, json};

use crate::cache::NodesCache;
use crate::conditions::clip;

/// Maximum number of objects that one commit writes. A transaction may have 64 audit events.
pub(crate) const MAX_WRITES: usize = 64;
/// Component that events name as their source.
const REPORTER: &str = "hanse.dev/nodes";
/// Length of the random suffix of an event's name.
const EVENT_SUFFIX_LEN: usize = 8;

/// A Kubernetes event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Event {
    pub(crate) is_warning: bool,
    pub(crate) reason: String,
    pub(crate) message: String,
}

/// One part of a commit.
#[derive(Clone, Debug)]
pub struct Write(Content);

#[derive(Clone, Debug)]
enum Content {
    Create(ObjectKey, Value),
    /// An event about the object with this key and UID.
    Event(ObjectKey, String, Event),
    Op(Op),
}

/// Returns the store key of an object.
pub(crate) fn key_of(kind: KindName, meta: &ObjectMeta) -> ObjectKey {
    ObjectKey::new(&kind, meta.namespace.clone().unwrap_or_default(), &meta.name)
}

/// Returns an object that has only a name.
pub(crate) fn named<Spec: Default, Stat: Default>(key: &ObjectRef) -> Object<Spec, Stat> {
    let mut object = Object::<Spec, Stat>::default();
    object.metadata.name.clone_from(&key.name);
    object.metadata.namespace = Some(key.namespace.clone()).filter(|namespace| !namespace.is_empty());
    object
}

impl Write {
    /// Replaces an object that has the revision `expected`, or creates it if that is `None`.
    pub(crate) fn put<Spec: Serialize, Stat: Serialize>(
        kind: KindName,
        object: &Object<Spec, Stat>,
        expected: Option<i64>,
    ) -> Self {
        let (key, mut value) = (key_of(kind, &object.metadata), json!(object));
        (value["apiVersion"], value["kind"]) = (kind.api_version().into(), kind.kind.into());
        if let Some(fields) = value.as_object_mut() {
            // Some kinds have no spec, and some no status.
            fields.retain(|_, field| !field.is_null());
        }
        if let Some(meta) = value["metadata"].as_object_mut() {
            meta.remove("resourceVersion");
        }
        Self(match expected {
            Some(expected) => {
                let value = value.to_string().into();
                Content::Op(Op::Update { key, value, expected })
            }
            None => Content::Create(key, value),
        })
    }

    /// Updates an object, or deletes it if it is marked for deletion and has no finalizer left.
    pub(crate) fn put_or_remove<Spec: Serialize, Stat: Serialize>(
        kind: KindName,
        object: &Object<Spec, Stat>,
        expected: i64,
    ) -> Self {
        let meta = &object.metadata;
        match meta.deletion_timestamp.is_some() && meta.finalizers.is_empty() {
            true => Self::delete(key_of(kind, meta), expected),
            false => Self::put(kind, object, Some(expected)),
        }
    }

    pub(crate) const fn delete(key: ObjectKey, expected: i64) -> Self {
        Self(Content::Op(Op::Delete { key, expected }))
    }

    pub(crate) const fn require(key: ObjectKey, revision: i64) -> Self {
        Self(Content::Op(Op::Require { key, revision }))
    }

    /// Records an event about a namespaced object.
    pub(crate) fn event(kind: KindName, about: &ObjectMeta, event: Event) -> Self {
        Self(Content::Event(key_of(kind, about), about.uid.clone(), event))
    }

    fn to_op(&self, ctx: &StepCtx) -> Op {
        let (now, uid) = (ctx.clock.wall(), || ctx.rng.uuid());
        let (key, mut value) = match &self.0 {
            Content::Op(op) => return op.clone(),
            Content::Create(key, value) => (key.clone(), value.clone()),
            Content::Event(about, about_uid, event) => {
                let prefix = &about.name[..about.name.floor_char_boundary(SUBDOMAIN_MAX - EVENT_SUFFIX_LEN - 1)];
                let name = format!("{prefix}.{}", &uid()[..EVENT_SUFFIX_LEN]);
                let value = json!({
                    "apiVersion": EVENTS.version, "kind": EVENTS.kind,
                    "metadata": { "name": name, "namespace": about.namespace },
                    "involvedObject": {
                        "apiVersion": about.kind.api_version(), "kind": about.kind.kind,
                        "namespace": about.namespace, "name": about.name, "uid": about_uid,
                    },
                    "type": if event.is_warning { "Warning" } else { "Normal" },
                    "reason": event.reason, "message": clip(&event.message),
                    "firstTimestamp": now, "lastTimestamp": now, "count": 1,
                    "source": { "component": REPORTER }, "reportingComponent": REPORTER, "reportingInstance": "",
                });
                (ObjectKey::new(&EVENTS, &about.namespace, name), value)
            }
        };
        let meta = &mut value["metadata"];
        (meta["uid"], meta["creationTimestamp"]) = (uid().into(), json!(now));
        if key.kind != EVENTS {
            meta["generation"] = 1.into();
        }
        let value = value.to_string().into();
        Op::Create { key, value }
    }
}

/// Returns the store operations of `writes`.
pub(crate) fn to_ops(ctx: &StepCtx, writes: &[Write]) -> Vec<Op> {
    writes.iter().map(|write| write.to_op(ctx)).collect()
}

/// Commits `writes` atomically, under the coordinator's lease.
pub(crate) async fn commit(ctx: &StepCtx, writes: &[Write]) -> Result<StepOutcome, StepError> {
    ctx.commit(to_ops(ctx, writes)).await
}

/// Commits each of `writes` on its own. A failure does not stop the others.
pub(crate) async fn commit_each(ctx: &StepCtx, writes: &[Write]) -> Result<StepOutcome, StepError> {
    ctx.commit_each(to_ops(ctx, writes)).await
}

/// Returns the operation that deletes the provisioning log of a claim or an environment, if it has one.
pub(crate) async fn delete_log(ctx: &StepCtx, owner: &ObjectMeta) -> Result<Option<Op>, StepError> {
    let key = ObjectKey::new(&NODE_LOGS, owner.namespace.clone().unwrap_or_default(), &owner.uid);
    let stored = ctx.objects.get(&key).await.map_err(StepError::Management)?;
    Ok(stored.map(|stored| Op::Delete {
        key,
        expected: stored.revision,
    }))
}

/// The ledger's object as a plan saw it. Of two commits that advance the same one, only the first succeeds.
#[derive(Clone, Debug)]
pub(crate) struct LedgerGuard {
    object: NodeLedger,
    revision: Option<i64>,
}

impl LedgerGuard {
    pub(crate) fn new(cache: &NodesCache) -> Self {
        let key = ObjectRef::cluster_scoped(LEDGER_NAME);
        let cached = cache.ledgers.get(&key);
        Self {
            object: cached.map_or_else(|| named(&key), |cached| NodeLedger::clone(&cached.object)),
            revision: cached.map(|cached| cached.revision),
        }
    }

    /// Returns the write that a commit with allocations must include.
    pub(crate) fn advance(&mut self) -> Write {
        self.object.spec.sequence = self.object.spec.sequence.wrapping_add(1);
        Write::put(NODE_LEDGERS, &self.object, self.revision)
    }

    /// Records the revision at which the result of [`Self::advance`] was committed.
    pub(crate) const fn committed(&mut self, revision: i64) {
        self.revision = Some(revision);
    }
}
