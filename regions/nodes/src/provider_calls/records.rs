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

type ProviderRecord = Object<RecordSpec, ()>;

#[derive(Default, Serialize, Deserialize)]
struct RecordSpec {
    /// The sealed value, in base64. It is bound to the name of the record.
    sealed: String,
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
        let record = json::from_slice::<ProviderRecord>(&stored.value).ok();
        // A damaged record fails to open, like one that was sealed with another key.
        let sealed = record.and_then(|record| STANDARD.decode(record.spec.sealed).ok());
        let plain = (self.ctx.sealer).open(&sealed.unwrap_or_default(), &associated_data(&stored.name));
        Ok(Record {
            value: plain.map_err(|error| store_error(error.into()))?.to_vec(),
            revision: stored.revision,
        })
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

        let write = Op::put(self.key(key)?, &record, expected).map_err(read_error)?;
        match self.ctx.commit(vec![write]).await.map_err(store_error)? {
            StepOutcome::Committed(commit) => {
                if expected.is_none() {
                    journal(format_args!("record-created {name} {}", commit.revision));
                }
                Ok(commit.revision)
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
