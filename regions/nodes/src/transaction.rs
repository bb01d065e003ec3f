//! Changes of objects as plans describe them. A new object gets its UID and creation time when it is committed.

use hanse_api::event::Notice;
use hanse_api::kinds::{KindName, NODE_LOGS};
use hanse_api::meta::Object;
use hanse_api::{ObjectMeta, Resource};
use hanse_controller::{StepCtx, StepError, StepOutcome, key_of};
use hanse_state::objects::{ObjectKey, Op};
use serde::Serialize;
use serde_json::{Value, json};

/// Maximum number of objects that one commit writes. A transaction may have 64 audit events.
pub(crate) const MAX_WRITES: usize = 64;

/// One part of a commit.
#[derive(Clone, Debug)]
pub struct Write(Content);

#[derive(Clone, Debug)]
enum Content {
    Put(ObjectKey, Box<Document>, Option<i64>),
    Events(KindName, Box<ObjectMeta>, Vec<Notice>),
    Touch(ObjectKey),
    Op(Op),
}

/// An object of any kind. Some kinds have no spec, and some no status.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Document {
    api_version: String,
    kind: &'static str,
    metadata: ObjectMeta,
    #[serde(skip_serializing_if = "Value::is_null")]
    spec: Value,
    #[serde(skip_serializing_if = "Value::is_null")]
    status: Value,
}

impl Write {
    /// Replaces an object that has the revision `expected`, or creates it if that is `None`.
    pub(crate) fn put<Spec: Serialize, Stat: Serialize>(object: &Object<Spec, Stat>, expected: Option<i64>) -> Self
    where
        Object<Spec, Stat>: Resource,
    {
        let key = key_of(object);
        let document = Document {
            api_version: key.kind.api_version(),
            kind: key.kind.kind,
            metadata: object.metadata.clone(),
            spec: json!(object.spec),
            status: json!(object.status),
        };
        Self(Content::Put(key, Box::new(document), expected))
    }

    /// Updates an object, or deletes it if it is marked for deletion and has no finalizer left.
    pub(crate) fn put_or_remove<Spec: Serialize, Stat: Serialize>(object: &Object<Spec, Stat>, expected: i64) -> Self
    where
        Object<Spec, Stat>: Resource,
    {
        let meta = &object.metadata;
        if meta.deletion_timestamp.is_some() && meta.finalizers.is_empty() {
            Self::delete(key_of(object), expected)
        } else {
            Self::put(object, Some(expected))
        }
    }

    pub(crate) const fn delete(key: ObjectKey, expected: i64) -> Self {
        Self(Content::Op(Op::Delete { key, expected }))
    }

    pub(crate) const fn require(key: ObjectKey, revision: i64) -> Self {
        Self(Content::Op(Op::Require { key, revision }))
    }

    /// Gives an object a new revision without changing it, which fails every update that has read it earlier.
    pub(crate) const fn touch(key: ObjectKey) -> Self {
        Self(Content::Touch(key))
    }

    /// Records events about an object.
    pub(crate) fn events(kind: KindName, about: &ObjectMeta, notices: &[Notice]) -> Self {
        Self(Content::Events(kind, Box::new(about.clone()), notices.to_vec()))
    }
}

impl From<Op> for Write {
    fn from(op: Op) -> Self {
        Self(Content::Op(op))
    }
}

/// Returns the store operations of `writes`.
pub(crate) async fn to_ops(ctx: &StepCtx, writes: &[Write]) -> Result<Vec<Op>, StepError> {
    let mut ops = Vec::new();
    let events = ctx.events().reporting_as("hanse.dev/nodes");
    for write in writes {
        match write.0.clone() {
            Content::Op(op) => ops.push(op),
            Content::Touch(key) => ops.push(touch(ctx, key).await?),
            Content::Events(kind, about, notices) => ops.extend(events.record(kind, &about, &notices).await?),
            Content::Put(key, mut object, expected) => {
                if expected.is_none() {
                    let meta = &mut object.metadata;
                    meta.uid = ctx.rng.uuid();
                    meta.generation = 1;
                    meta.creation_timestamp = Some(ctx.clock.wall());
                }
                ops.push(Op::put(key, &object, expected)?);
            }
        }
    }
    Ok(ops)
}

async fn touch(ctx: &StepCtx, key: ObjectKey) -> Result<Op, StepError> {
    let Some(stored) = ctx.objects.get(&key).await? else {
        return Ok(Op::Require { key, revision: 0 });
    };

    Ok(Op::Update {
        key,
        value: stored.value,
        expected: stored.revision,
    })
}

/// Commits `writes` atomically, under the coordinator's lease.
pub(crate) async fn commit(ctx: &StepCtx, writes: &[Write]) -> Result<StepOutcome, StepError> {
    ctx.commit(to_ops(ctx, writes).await?).await
}

/// Commits each of `writes` on its own. A failure does not stop the others.
pub(crate) async fn commit_each(ctx: &StepCtx, writes: &[Write]) -> Result<StepOutcome, StepError> {
    ctx.commit_each(to_ops(ctx, writes).await?).await
}

/// Returns the operation that deletes the provisioning log of a claim or an environment, if it has one.
pub(crate) async fn delete_log(ctx: &StepCtx, owner: &ObjectMeta) -> Result<Option<Op>, StepError> {
    let key = ObjectKey::new(&NODE_LOGS, owner.namespace.clone().unwrap_or_default(), &owner.uid);
    let stored = ctx.objects.get(&key).await?;
    Ok(stored.map(|stored| Op::Delete {
        key,
        expected: stored.revision,
    }))
}
