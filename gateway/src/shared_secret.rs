//! Opens a secret for the server itself, such as the credentials of a node provider or a bucket.

use crate::gateway::Gateway;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hanse_api::kinds::KindName;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::backend::Backend;
use hanse_state::objects::{ObjectKey, StoredObject};
use std::collections::BTreeMap;

impl Gateway {
    /// Returns a stored object of `kind` with its secret field. It checks no permissions.
    ///
    /// # Errors
    ///
    /// Returns an error if the kind is not served, or the object cannot be decoded or unsealed.
    pub fn unseal(&self, kind: &hanse_api::kinds::KindName, stored: &StoredObject) -> ApiResult<serde_json::Value> {
        let backend = &self.state.context.backend;
        let served = backend.registry.find(kind.group, kind.version, kind.plural);
        let served = served.ok_or_else(|| Status::not_found(kind.group, kind.plural, &stored.name))?;
        backend.present(served, Backend::parse(stored)?)
    }

    /// Returns the decoded data of a SharedSecret or ProjectSecret, if it exists. It checks no permissions.
    ///
    /// # Errors
    ///
    /// Returns an error if the store is unavailable, the secret cannot be opened, or a value is not text.
    pub async fn read_secret(
        &self,
        kind: &KindName,
        namespace: &str,
        name: &str,
    ) -> ApiResult<Option<BTreeMap<String, String>>> {
        let backend = &self.state.context.backend;
        let stored = backend.objects.get(&ObjectKey::new(kind, namespace, name)).await;
        let stored = stored?;
        let Some((stored, served)) = stored.zip(backend.registry.find(kind.group, kind.version, kind.plural)) else {
            return Ok(None);
        };
        let object = backend.present(served, Backend::parse(&stored)?)?;
        let mut data = BTreeMap::new();
        for (key, value) in object["spec"]["data"].as_object().into_iter().flatten() {
            let bytes = value.as_str().and_then(|value| STANDARD.decode(value).ok());
            let text = bytes.and_then(|bytes| String::from_utf8(bytes).ok()).ok_or_else(|| {
                let message = format!("spec.data[{key}] of the secret {name} must be UTF-8 text");
                Box::new(Status::new(Reason::BadRequest, message))
            })?;
            data.insert(key.clone(), text);
        }
        Ok(Some(data))
    }
}
