//! Opens a secret for the server itself, such as the credentials of a node provider or a bucket.

use crate::gateway::Gateway;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hanse_api::access::ProjectSecret;
use hanse_api::kinds::KindName;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_state::objects::{ObjectKey, StoredObject};
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;

impl Gateway {
    /// Returns a stored object of `kind` with its secret field. It checks no permissions.
    ///
    /// # Errors
    ///
    /// Returns an error if the kind is not served, or the object cannot be decoded or unsealed.
    pub fn unseal<T: DeserializeOwned>(&self, kind: &KindName, stored: &StoredObject) -> ApiResult<T> {
        self.state.context.backend.unseal(kind, stored)
    }

    /// Returns the decoded data of a SharedSecret or ProjectSecret, if it exists. It checks no permissions.
    /// A `local` read needs no quorum.
    ///
    /// # Errors
    ///
    /// Returns an error if the store is unavailable, the secret cannot be opened, or a value is not text.
    pub async fn read_secret(
        &self,
        kind: &KindName,
        namespace: &str,
        name: &str,
        local: bool,
    ) -> ApiResult<Option<BTreeMap<String, String>>> {
        let backend = &self.state.context.backend;
        let key = ObjectKey::new(kind, namespace, name);
        let stored = if local {
            backend.objects.get_local(&key).await?
        } else {
            backend.objects.get(&key).await?
        };
        let Some(stored) = stored else {
            return Ok(None);
        };

        let mut data = backend.unseal::<ProjectSecret>(kind, &stored)?.spec.data;
        for (key, value) in &mut data {
            let bytes = STANDARD.decode(&*value).ok();
            *value = bytes.and_then(|bytes| String::from_utf8(bytes).ok()).ok_or_else(|| {
                let message = format!("spec.data[{key}] of the secret {name} must be UTF-8 text");
                Box::new(Status::new(Reason::BadRequest, message))
            })?;
        }
        Ok(Some(data))
    }
}
