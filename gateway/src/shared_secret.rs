//! Opens and seals secrets for the server itself, such as the credentials of a node provider or a bucket.

use crate::gateway::Gateway;
use crate::limits::QuotaHook;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hanse_api::access::ProjectSecret;
use hanse_api::kinds::KindName;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_state::objects::{ObjectKey, Objects, Op, StoredObject};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

impl Gateway {
    /// Returns a stored object of `kind` with its secret field. It checks no permissions.
    ///
    /// # Errors
    ///
    /// Returns an error if the kind is not served, or the object cannot be decoded or unsealed.
    pub fn unseal<T: DeserializeOwned>(&self, kind: &KindName, stored: &StoredObject) -> ApiResult<T> {
        self.state.context.backend.unseal(kind, stored)
    }

    /// Returns the operation that replaces the revision `expected` with `object`, whose secret field it seals. It runs
    /// no admission.
    ///
    /// # Errors
    ///
    /// Returns an error if the kind is not served, or the field cannot be sealed.
    pub fn sealed_update(&self, key: ObjectKey, object: &Value, expected: i64) -> ApiResult<Op> {
        let backend = &self.state.context.backend;
        let kind = key.kind;
        let served = backend.served_kinds.find(kind.group, kind.version, kind.plural);
        let served = served.ok_or_else(|| Status::not_found(kind.group, kind.plural, &key.name))?;

        let value = backend.encode(served, object)?;
        Ok(Op::Update { key, value, expected })
    }

    /// Returns a handle whose commits fail with 403 if they exceed a project's limits on stored objects. This replaces
    /// the commit hook of `objects`.
    pub fn within_project_limits(&self, objects: &Objects) -> Objects {
        objects.with_hook(Arc::new(QuotaHook::for_controller(&self.state.limiter)))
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
