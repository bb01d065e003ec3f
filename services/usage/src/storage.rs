//! The keys and the encoding of the cursor, the meters and the records, and reads of them at one revision.

use crate::calendar::Partition;
use crate::record::Labels;
use hanse_api::kinds::{KindName, USAGE_CURSORS, USAGE_RECORDS};
use hanse_api::{Reason, Status};
use hanse_crypto::pki::sha256_hex;
use hanse_state::objects::{ObjectError, ObjectKey, Objects, Op, StoredObject};
use hanse_state::{Access, keys, pb};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Number of objects per page, unless the caller sets another. Each page counts all remaining keys.
const PAGE_SIZE: i64 = 500;

fn internal(message: String) -> ObjectError {
    ObjectError::Rejected(Box::new(Status::new(Reason::InternalError, message)))
}

pub(crate) fn cursor_key() -> ObjectKey {
    ObjectKey::new(&USAGE_CURSORS, "", "fleet")
}

/// Returns the key of a record. Its name starts with the project's UID, so that a project's records form a range.
pub(crate) fn record_key(partition: Partition, labels: &Labels) -> ObjectKey {
    let account = &labels.account;
    let parts = [
        &account.project,
        &account.tenant,
        &account.tenant_uid,
        &labels.currency,
        &labels.node_type,
        &labels.gpu_model,
        &account.owner,
    ];
    let digest = sha256_hex(parts.map(String::as_str).join("/").as_bytes());
    let name = format!("{}.{}", account.project_uid, &digest[..32]);
    ObjectKey::new(&USAGE_RECORDS, partition.namespace(), name)
}

/// Decodes usage data. Its sums have 128 bits, which the shared decoder and [`Op::put`] cannot represent.
pub(crate) fn decode<T: DeserializeOwned>(stored: &StoredObject) -> Result<T, ObjectError> {
    serde_json::from_slice(&stored.value).map_err(|error| {
        tracing::error!(?stored, %error, "cannot decode usage data");
        internal("stored usage data cannot be decoded; see the server's log".into())
    })
}

/// Returns the operation that writes `value` over the object at `revision`, or creates it.
pub(crate) fn put(key: ObjectKey, value: &impl Serialize, revision: Option<i64>) -> Result<Op, ObjectError> {
    let encoded = serde_json::to_vec(value).map_err(|error| internal(format!("cannot encode {key}: {error}")))?;
    let value = encoded.into();
    Ok(match revision {
        Some(expected) => Op::Update { key, value, expected },
        None => Op::Create { key, value },
    })
}

/// The management group at a revision that this server has applied.
#[derive(Clone, Copy)]
pub(crate) struct View<'a> {
    pub(crate) objects: &'a Objects,
    pub(crate) revision: i64,
}

impl<'a> View<'a> {
    /// Returns a view with every write that was acknowledged before the call.
    pub(crate) async fn latest(objects: &'a Objects) -> Result<Self, ObjectError> {
        let revision = objects.revision().await?;
        Ok(Self { objects, revision })
    }

    pub(crate) async fn get(self, key: &ObjectKey) -> Result<Option<StoredObject>, ObjectError> {
        self.objects.get_at(key, self.revision).await
    }

    /// Starts to read the objects of `kind` whose `namespace/name` begins with `prefix`.
    pub(crate) fn scan(self, kind: KindName, prefix: &str) -> Scan<'a> {
        let prefix = keys::kind_prefix(&kind) + prefix;
        let request = pb::RangeRequest {
            range_end: keys::prefix_end(prefix.as_bytes()).into(),
            key: prefix.into(),
            limit: PAGE_SIZE,
            revision: self.revision,
            serializable: true,
            ..Default::default()
        };
        Scan {
            objects: self.objects,
            kind,
            request,
        }
    }

    /// Returns the partitions that have records. It reads one record of each.
    pub(crate) async fn partitions(self) -> Result<Vec<Partition>, ObjectError> {
        let mut scan = self.scan(USAGE_RECORDS, "").page_size(1);
        let mut partitions = Vec::new();
        while let Some(first) = scan.next().await?.and_then(|mut page| page.pop()) {
            partitions.extend(Partition::from_namespace(&first.namespace));
            let prefix = keys::namespace_prefix(&USAGE_RECORDS, &first.namespace);
            scan.request.key = keys::prefix_end(prefix.as_bytes()).into();
        }
        Ok(partitions)
    }
}

/// A paged read of a range of objects.
pub(crate) struct Scan<'a> {
    objects: &'a Objects,
    kind: KindName,
    request: pb::RangeRequest,
}

impl Scan<'_> {
    pub(crate) fn page_size(mut self, limit: i64) -> Self {
        self.request.limit = limit;
        self
    }

    /// Returns the next page, or `None` after the last.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<StoredObject>>, ObjectError> {
        let page = self
            .objects
            .store()
            .range(&Access::registry(), self.request.clone())
            .await?;
        let Some(last) = page.kvs.last() else {
            return Ok(None);
        };
        // The next page starts at the smallest key after the last one.
        self.request.key = [&last.key[..], &[0_u8][..]].concat().into();
        tokio::task::yield_now().await;

        let objects = page.kvs.into_iter().filter_map(|kv| {
            let (namespace, name) = keys::split_object_key(&self.kind, &kv.key)?;
            Some(StoredObject {
                namespace: namespace.to_owned(),
                name: name.to_owned(),
                value: kv.value,
                revision: kv.mod_revision,
                created: kv.create_revision,
            })
        });
        Ok(Some(objects.collect()))
    }
}
