//! Opens a shared secret for the server itself, such as the credentials of a node provider.

use crate::gateway::Gateway;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hanse_api::kinds::{PLATFORM_NAMESPACE, SHARED_SECRETS};
use hanse_api::status::{Reason, Status};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::errors::registry_error;
use hanse_state::objects::ObjectKey;
use std::collections::BTreeMap;

impl Gateway {
    /// Returns the decoded data of the SharedSecret `name`, or `None` if it does not exist. It checks no permissions.
    ///
    /// # Errors
    ///
    /// Returns an error if the store is unavailable, the secret cannot be opened, or a value is not text.
    pub async fn read_shared_secret(&self, name: &str) -> Result<Option<BTreeMap<String, String>>, Box<Status>> {
        let (backend, kind) = (&self.state.context.backend, &SHARED_SECRETS);
        let stored = backend
            .objects
            .get(&ObjectKey::new(kind, PLATFORM_NAMESPACE, name))
            .await;
        let stored = stored.map_err(|error| registry_error(&error))?;
        let Some((stored, served)) = stored.zip(backend.registry.find(kind.group, kind.version, kind.plural)) else {
            return Ok(None);
        };
        let object = backend.present(served, Backend::parse(&stored)?)?;
        let mut data = BTreeMap::new();
        for (key, value) in object["spec"]["data"].as_object().into_iter().flatten() {
            let bytes = value.as_str().and_then(|value| STANDARD.decode(value).ok());
            let text = bytes.and_then(|bytes| String::from_utf8(bytes).ok()).ok_or_else(|| {
                let message = format!("spec.data[{key}] of the shared secret {name} must be UTF-8 text");
                Box::new(Status::new(Reason::BadRequest, message))
            })?;
            data.insert(key.clone(), text);
        }
        Ok(Some(data))
    }
}
