//! Typed access to a provider's [`Records`], and an implementation in memory.

use crate::provider::{ProviderError, Record, Records};
use async_trait::async_trait;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;

/// Maximum size of a record in bytes.
pub(crate) const MAX_VALUE_BYTES: usize = 1 << 20;
/// Maximum length of a key.
const MAX_KEY_LENGTH: usize = 100;

/// Encodes the value of a record as JSON.
pub(crate) fn encode(value: &impl Serialize) -> Result<Vec<u8>, ProviderError> {
    serde_json::to_vec(value).map_err(|error| ProviderError::Failed(format!("cannot encode a record: {error}")))
}

/// Decodes the record with this key. The error omits the decoder's message, which can quote a secret.
pub(crate) fn decode<T: DeserializeOwned>(key: &str, record: &Record) -> Result<T, ProviderError> {
    serde_json::from_slice(&record.value).map_err(|_| {
        ProviderError::Failed(format!(
            "cannot decode the provider's record {key}; check that all servers run the same version"
        ))
    })
}

/// Reads and decodes a record.
pub(crate) async fn read<T: DeserializeOwned>(records: &dyn Records, key: &str) -> Result<Option<T>, ProviderError> {
    records.get(key).await?.map(|record| decode(key, &record)).transpose()
}

/// [`Records`] in memory, for tests and connection tests. It enforces the same limits as the store.
#[derive(Default)]
pub struct MemoryRecords {
    contents: Mutex<Contents>,
}

#[derive(Default)]
struct Contents {
    revision: i64,
    records: BTreeMap<String, Record>,
}

#[async_trait]
impl Records for MemoryRecords {
    async fn get(&self, key: &str) -> Result<Option<Record>, ProviderError> {
        Ok(self.contents.lock().records.get(key).cloned())
    }

    async fn put(&self, key: &str, value: Vec<u8>, expected: Option<i64>) -> Result<i64, ProviderError> {
        let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-' || c == '.';
        if key.is_empty() || key.len() > MAX_KEY_LENGTH || !key.chars().all(is_allowed) {
            return Err(ProviderError::Failed(format!("{key:?} is not a valid key of a record")));
        }
        if value.len() > MAX_VALUE_BYTES {
            return Err(ProviderError::Failed(format!("the record {key} is larger than 1 MiB")));
        }

        let mut contents = self.contents.lock();
        if contents.records.get(key).map(|record| record.revision) != expected {
            return Err(ProviderError::Failed(format!("the record {key} has changed")));
        }

        contents.revision += 1;
        let revision = contents.revision;
        contents.records.insert(key.to_owned(), Record { value, revision });
        Ok(revision)
    }

    async fn delete(&self, key: &str) -> Result<(), ProviderError> {
        self.contents.lock().records.remove(key);
        Ok(())
    }

    async fn list(&self, prefix: &str) -> Result<BTreeMap<String, Record>, ProviderError> {
        let mut records = self.contents.lock().records.clone();
        records.retain(|key, _| key.starts_with(prefix));
        Ok(records)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn write_needs_the_current_revision() {
        let records = MemoryRecords::default();
        let first = records.put("a", vec![1], None).await.unwrap();
        assert!(records.put("a", vec![2], None).await.is_err());
        records.put("a", vec![3], Some(first)).await.unwrap();
        assert!(records.put("a", vec![4], Some(first)).await.is_err());
        assert_eq!(records.get("a").await.unwrap().unwrap().value, [3]);
    }

    #[test]
    fn decoding_error_does_not_quote_the_record() {
        let record = Record {
            value: br#""hunter2""#.to_vec(),
            revision: 1,
        };
        assert!(!decode::<u32>("a", &record).unwrap_err().to_string().contains("hunter2"));
    }
}
