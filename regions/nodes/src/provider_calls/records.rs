//! The storage of providers: one sealed `ProviderRecord` per key, named `<provider>.<key>`.

use std::collections::BTreeMap;

use async_trait::async_trait;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hanse_api::json;
use hanse_api::kinds::PROVIDER_RECORDS;
use hanse_api::meta::Object;
use hanse_base::fault_injection::journal;
use hanse_base::supervisor::error_chain;
use hanse_controller::{StepCtx, StepError, StepOutcome};
use hanse_providers::{ProviderError, Record, Records};
use hanse_state::objects::{ObjectError, ObjectKey, Op, Page, StoredObject};
use serde::{Deserialize, Serialize};

use crate::transaction::{self, Write};

const MAX_KEY_LEN: usize = 100;
const MAX_VALUE_BYTES: usize = 1 << 20;
/// Number of records per list page.
const PAGE_SIZE: i64 = 100;
/// Number of attempts to replace a record that is resealed between the read and the write.
const MAX_ATTEMPTS: usize = 3;

type ProviderRecord = Object<RecordSpec, ()>;

#[derive(Default, Serialize, Deserialize)]
struct RecordSpec {
    /// The sealed value, in base64. It is bound to the name of the record.
    sealed: String,
    /// The revision that providers see: a random number that changes with each of their writes. A provider can hold it
    /// for a whole run, during which a key rotation may reseal the record and so change its revision in the store.
    revision: i64,
}

/// Returns the spec of a record. That of a damaged record is empty, and fails to open.
fn spec_of(stored: &StoredObject) -> RecordSpec {
    let record = json::from_slice::<ProviderRecord>(&stored.value);
    record.map(|record| record.spec).unwrap_or_default()
}

/// Converts an error of the store. Project members see the message, so the details go to the server's log.
pub(crate) fn store_error(error: StepError) -> ProviderError {
    if matches!(error, StepError::Fenced(_)) {
        return ProviderError::Cancelled;
    }
    tracing::warn!(error = error_chain(&error), "a provider cannot use the store");
    ProviderError::Failed(error.to_string())
}

fn read_error(error: ObjectError) -> ProviderError {
    store_error(StepError::Management(error))
}

fn associated_data(name: &str) -> Vec<u8> {
    format!("hanse {} {name}", PROVIDER_RECORDS.plural).into_bytes()
}

/// The records of one provider, under one lease.
pub(crate) struct StoredRecords {
    ctx: StepCtx,
    /// The provider's name and a dot. That name has no dot, so no provider's prefix begins with another's.
    prefix: String,
}

impl StoredRecords {
    pub(crate) fn new(ctx: StepCtx, provider: &str) -> Self {
        let prefix = format!("{provider}.");
        Self { ctx, prefix }
    }

    fn key(&self, key: &str) -> Result<ObjectKey, ProviderError> {
        let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-' || c == '.';
        if key.is_empty() || key.len() > MAX_KEY_LEN || !key.chars().all(is_allowed) {
            return Err(ProviderError::Invalid(format!(
                "{key:?} is not a valid key of a record"
            )));
        }
        Ok(ObjectKey::new(&PROVIDER_RECORDS, "", format!("{}{key}", self.prefix)))
    }

    fn open(&self, stored: &StoredObject) -> Result<Record, ProviderError> {
        let spec = spec_of(stored);
        let sealed = STANDARD.decode(spec.sealed).unwrap_or_default();
        let plain = (self.ctx.sealer).open(&sealed, &associated_data(&stored.name));
        Ok(Record {
            value: plain.map_err(|error| store_error(error.into()))?.to_vec(),
            revision: spec.revision,
        })
    }

    /// Stores `record` in place of the one that providers know by the revision `expected`.
    async fn replace(&self, key: &ObjectKey, record: &ProviderRecord, expected: i64) -> Result<StepOutcome, StepError> {
        for _ in 0..MAX_ATTEMPTS {
            let stored = self.ctx.objects.get(key).await?;
            let Some(stored) = stored.filter(|stored| spec_of(stored).revision == expected) else {
                break;
            };

            let write = Op::put(key.clone(), record, Some(stored.revision))?;
            match self.ctx.commit(vec![write]).await {
                Err(StepError::Conflict(_)) => {}
                outcome => return outcome,
            }
        }
        Err(StepError::Conflict(format!("{} {}", key.kind.kind, key.name)))
    }
}

#[async_trait]
impl Records for StoredRecords {
    async fn get(&self, key: &str) -> Result<Option<Record>, ProviderError> {
        let stored = self.ctx.objects.get(&self.key(key)?).await.map_err(read_error)?;
        stored.map(|stored| self.open(&stored)).transpose()
    }

    async fn put(&self, key: &str, value: Vec<u8>, expected: Option<i64>) -> Result<i64, ProviderError> {
        let name = self.key(key)?.name;
        if value.len() > MAX_VALUE_BYTES {
            let message = format!("record {key} has more than {MAX_VALUE_BYTES} bytes");
            return Err(ProviderError::Failed(message));
        }

        let sealed = (self.ctx.sealer).seal(self.ctx.rng.as_ref(), &value, &associated_data(&name));
        let mut record = ProviderRecord::new(&PROVIDER_RECORDS, "", &name, Default::default());
        record.spec.sealed = STANDARD.encode(sealed.map_err(|error| store_error(error.into()))?);

        let mut random = [0; 8];
        self.ctx.rng.fill(&mut random);
        record.spec.revision = i64::from_be_bytes(random);

        let object_key = self.key(key)?;
        let outcome = match expected {
            Some(expected) => self.replace(&object_key, &record, expected).await,
            None => {
                let write = Op::put(object_key, &record, None).map_err(read_error)?;
                self.ctx.commit(vec![write]).await
            }
        };
        match outcome.map_err(store_error)? {
            StepOutcome::Committed(commit) => {
                if expected.is_none() {
                    journal(format_args!("record-created {name} {}", commit.revision));
                }
                Ok(record.spec.revision)
            }
            StepOutcome::Done | StepOutcome::Converged => Err(ProviderError::Failed(format!("{key} was not stored"))),
        }
    }

    async fn delete(&self, key: &str) -> Result<(), ProviderError> {
        let key = self.key(key)?;
        let name = key.name.clone();
        let write = match self.ctx.objects.get(&key).await.map_err(read_error)? {
            Some(stored) => Write::delete(key, stored.revision),
            None => Write::require(key, 0),
        };
        if let StepOutcome::Committed(commit) = transaction::commit(&self.ctx, &[write]).await.map_err(store_error)? {
            journal(format_args!("record-deleted {name} {}", commit.revision));
        }
        Ok(())
    }

    async fn list(&self, prefix: &str) -> Result<BTreeMap<String, Record>, ProviderError> {
        let first = format!("{}{prefix}", self.prefix);
        // A page starts after a name. This one is just before the first, which may be the name of a record.
        let mut before = first.clone();
        before.pop();
        let mut next = Some(Page {
            limit: PAGE_SIZE,
            after: Some((String::new(), before)),
            ..Page::default()
        });

        let mut records = BTreeMap::new();
        while let Some(page) = next {
            let list = self.ctx.objects.list(&PROVIDER_RECORDS, None, page.clone()).await;
            let list = list.map_err(read_error)?;
            for stored in list.items.iter().filter(|stored| stored.name >= first) {
                if !stored.name.starts_with(&first) {
                    return Ok(records);
                }
                records.insert(stored.name[self.prefix.len()..].to_owned(), self.open(stored)?);
            }
            next = list.next_page(page);
        }
        Ok(records)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::allocation_guard::tests::Fleet;

    #[tokio::test]
    async fn revision_changes_with_the_writes_of_a_provider_and_not_with_resealing() {
        let ctx = Fleet::new().await.ctx;
        let records = StoredRecords::new(ctx.clone(), "dc");
        let first = records.put("a", vec![1], None).await.unwrap();

        let key = records.key("a").unwrap();
        let value = ctx.objects.get(&key).await.unwrap().unwrap().value;
        ctx.objects.commit(vec![Op::Overwrite { key, value }]).await.unwrap();

        let second = records.put("a", vec![2], Some(first)).await.unwrap();
        assert!(records.put("a", vec![3], Some(first)).await.is_err());
        let record = records.get("a").await.unwrap().unwrap();
        assert_eq!((record.value, record.revision), (vec![2], second));
    }
}
