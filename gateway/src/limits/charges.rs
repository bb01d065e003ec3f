//! The records of what an identity has stored.
//!
//! A write that creates or grows an object also writes a [`Charge`]. Deleting and shrinking write none, so charges only
//! overstate usage. They are compared with their objects when a write would otherwise be rejected.

use super::ledger::ObjectQuota;
use hanse_api::access::limits::quota::{Charge, ChargeSpec, Quota, Usage};
use hanse_api::kinds::{CHARGES, KindName};
use hanse_crypto::pki::sha256_hex;
use hanse_state::objects::{ObjectError, ObjectKey, Objects, Op};
use serde_json::json;

/// Maximum number of obsolete charges that one transaction deletes. The `expiry` controller deletes the rest.
const MAX_CLEANUP: usize = 16;
/// Maximum number of sessions that one login ends.
const MAX_EVICTIONS: usize = 8;

/// What one operation adds to the store.
pub(super) struct Growth {
    pub(super) key: ObjectKey,
    pub(super) uid: String,
    /// The identity's quota for the object.
    pub(super) quota: Quota,
    /// Size of the object after the operation.
    pub(super) size: u64,
    pub(super) added: Usage,
}

/// Returns a name of fixed length for any text.
fn hashed_name(text: &str) -> String {
    sha256_hex(text.as_bytes()).chars().take(32).collect()
}

struct StoredCharge {
    key: ObjectKey,
    revision: i64,
    created: i64,
    /// `None` once the object is known to be deleted.
    spec: Option<ChargeSpec>,
}

/// The charges of one identity against one quota, oldest first.
pub(super) struct Charges {
    namespace: String,
    charges: Vec<StoredCharge>,
}

impl Charges {
    /// Reads the charges from the local replica.
    pub(super) async fn load(objects: &Objects, account: &str, quota: Quota) -> Result<Self, ObjectError> {
        let namespace = format!("{}.{}", hashed_name(account), quota.count.name);

        let mut charges = Vec::new();
        let mut pages = objects.pager(&CHARGES, Some(&namespace)).local();
        while let Some(list) = pages.next().await? {
            for stored in list.items {
                let charge = hanse_api::json::from_slice::<Charge>(&stored.value).ok();
                charges.push(StoredCharge {
                    spec: charge.map(|charge| charge.spec),
                    revision: stored.revision,
                    created: stored.created,
                    key: ObjectKey::new(&CHARGES, stored.namespace, stored.name),
                });
            }
        }

        charges.sort_by_key(|charge| charge.created);
        Ok(Self { namespace, charges })
    }

    /// Returns the sum of the charges.
    pub(super) fn used(&self) -> Usage {
        let specs = self.charges.iter().filter_map(|charge| charge.spec.as_ref());
        specs.map(ChargeSpec::usage).sum()
    }

    /// Lowers the charges to what their objects still use.
    pub(super) async fn refresh(&mut self, objects: &Objects) -> Result<(), ObjectError> {
        for charge in &mut self.charges {
            if let Some(spec) = charge.spec.take() {
                charge.spec = spec.remaining(objects.get_local_value(&spec.key).await?.as_deref());
            }
        }
        Ok(())
    }

    /// Returns operations that delete the oldest objects until `added` fits. They are of the cluster-scoped `kind`.
    pub(super) async fn evict(
        &mut self,
        objects: &Objects,
        kind: &KindName,
        quota: &ObjectQuota,
        added: Usage,
    ) -> Result<Vec<Op>, ObjectError> {
        let mut ops = Vec::new();
        for _ in 0..MAX_EVICTIONS {
            if quota.check(self.used(), added).is_ok() {
                break;
            }
            let mut specs = self.charges.iter_mut().map(|charge| &mut charge.spec);
            let Some(oldest) = specs.find_map(|spec| spec.take_if(|spec| spec.created)) else {
                break;
            };
            let key = ObjectKey::new(kind, "", oldest.key.rsplit('/').next().unwrap_or_default());
            if let Some(stored) = objects.get_local(&key).await? {
                let expected = stored.revision;
                ops.push(Op::Delete { key, expected });
            }
        }
        Ok(ops)
    }

    /// Returns the operations that record `growths` and delete obsolete charges.
    pub(super) fn record(mut self, growths: &[&Growth]) -> Result<Vec<Op>, ObjectError> {
        let mut ops = Vec::new();
        for growth in growths {
            let storage_key = growth.key.storage_key();
            let key = ObjectKey::new(&CHARGES, &self.namespace, hashed_name(&storage_key));
            let position = self.charges.iter().position(|charge| charge.key == key);
            let stored = position.map(|position| self.charges.remove(position));
            let revision = stored.as_ref().map(|stored| stored.revision);
            let previous = stored.and_then(|stored| stored.spec);
            let previous = previous.filter(|spec| spec.uid == growth.uid).unwrap_or_default();
            let spec = ChargeSpec {
                key: storage_key,
                uid: growth.uid.clone(),
                created: previous.created || growth.added.objects > 0,
                bytes: (previous.bytes + growth.added.bytes).min(growth.size),
            };
            ops.push(Op::put(key, &json!({ "spec": spec }), revision)?);
        }
        let obsolete = self.charges.into_iter().filter(|charge| charge.spec.is_none());
        ops.extend(obsolete.take(MAX_CLEANUP).map(|charge| Op::Delete {
            key: charge.key,
            expected: charge.revision,
        }));
        Ok(ops)
    }
}
