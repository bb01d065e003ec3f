//! The client of a key service, through a Kubernetes KMS v2 plugin (KEP-3299).

use crate::config::TlsConfig;
use crate::error::ServerError;
use data_encoding::BASE64;
use hanse_base::BoxError;
use hanse_base::clock::{SharedClock, timeout};
use hanse_base::rng::SystemRng;
use hanse_base::supervisor::error_chain;
use hanse_crypto::seal::KEY_LEN;
use pb::key_management_service_client::KeyManagementServiceClient;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tonic::transport::{Channel, Endpoint};
use tonic::{Response, Status};
use zeroize::Zeroizing;

#[expect(unreachable_pub, clippy::allow_attributes_without_reason, reason = "generated code")]
mod pb {
    tonic::include_proto!("v2");
}

/// Timeout of one call, including its connection.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of a response. Kubernetes allows 32 KiB of annotations, and 1 KiB for each other field.
const MAX_RESPONSE_BYTES: usize = 64 << 10;
/// The names of the protocol's version.
const VERSIONS: [&str; 2] = ["v2", "v2beta1"];

type Client = KeyManagementServiceClient<Channel>;

/// A key that the key service has encrypted. It is not secret.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct WrappedKey {
    /// ID of the key in the key service.
    pub(super) key_id: String,
    /// In base64, like the values of the annotations.
    ciphertext: String,
    annotations: BTreeMap<String, String>,
}

/// A key service. Each call has a new connection, so a plugin may restart at any time.
pub(super) struct KeyService {
    socket: PathBuf,
    clock: SharedClock,
}

impl KeyService {
    /// Returns the key service of a server, if it has one.
    pub(super) fn of(tls: &TlsConfig, clock: &SharedClock) -> Option<Self> {
        Some(Self {
            socket: tls.kms_socket.clone()?,
            clock: Arc::clone(clock),
        })
    }

    /// Returns the ID of the key that encrypts now. Fails unless the plugin reports that it is healthy.
    pub(super) async fn key_id(&self) -> Result<String, ServerError> {
        let send = |mut client: Client| async move { client.status(pb::StatusRequest {}).await };
        let status = self.call("Status", send).await?;

        if !VERSIONS.contains(&status.version.as_str()) {
            return Err(self.error(format!("it has version {:?}, but v2 is required", status.version)));
        }
        if status.healthz != "ok" {
            return Err(self.error(format!("it reports {:?}", status.healthz)));
        }
        if status.key_id.is_empty() {
            return Err(self.error("it reports no key ID".to_owned()));
        }
        Ok(status.key_id)
    }

    /// Encrypts `key`. It also decrypts the result, because a permission to encrypt does not imply one to decrypt.
    pub(super) async fn wrap_key(&self, key: &[u8; KEY_LEN]) -> Result<WrappedKey, ServerError> {
        let key_id = self.key_id().await?;

        let request = pb::EncryptRequest {
            plaintext: key.to_vec(),
            uid: SystemRng::shared().uuid(),
        };
        let send = |mut client: Client| async move { client.encrypt(request).await };
        let response = self.call("Encrypt", send).await?;
        if response.key_id != key_id {
            let reason = format!(
                "it reports the key {key_id:?}, but encrypted with {:?}",
                response.key_id
            );
            return Err(self.error(reason));
        }

        let annotations = response.annotations.into_iter();
        let wrapped = WrappedKey {
            key_id,
            ciphertext: BASE64.encode(&response.ciphertext),
            annotations: annotations.map(|(name, value)| (name, BASE64.encode(&value))).collect(),
        };
        if *self.unwrap_key(&wrapped).await? != *key {
            return Err(self.error("it does not decrypt what it has encrypted".to_owned()));
        }
        Ok(wrapped)
    }

    /// Decrypts the result of [`Self::wrap_key`].
    pub(super) async fn unwrap_key(&self, wrapped: &WrappedKey) -> Result<Zeroizing<[u8; KEY_LEN]>, ServerError> {
        let decode = |text: &str| {
            let decoded = BASE64.decode(text.as_bytes());
            decoded.map_err(|error| ServerError::component("decoding the keyring file", error))
        };
        let mut annotations = HashMap::new();
        for (name, value) in &wrapped.annotations {
            annotations.insert(name.clone(), decode(value)?);
        }

        let request = pb::DecryptRequest {
            ciphertext: decode(&wrapped.ciphertext)?,
            uid: SystemRng::shared().uuid(),
            key_id: wrapped.key_id.clone(),
            annotations,
        };
        let send = |mut client: Client| async move { client.decrypt(request).await };
        let response = self
            .call(&format!("Decrypt with the key {:?}", wrapped.key_id), send)
            .await?;

        let plain = Zeroizing::new(response.plaintext);
        let key = plain.as_slice().try_into().map(Zeroizing::new);
        key.map_err(|_| self.error(format!("it decrypted {} bytes instead of {KEY_LEN}", plain.len())))
    }

    async fn call<T, F>(&self, name: &str, send: impl FnOnce(Client) -> F) -> Result<T, ServerError>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let call = async {
            let endpoint = Endpoint::from_shared(format!("unix://{}", self.socket.display()))?;
            let client = Client::new(endpoint.connect().await?).max_decoding_message_size(MAX_RESPONSE_BYTES);
            let response = send(client).await;
            let response = response.map_err(|status| format!("{:?}: {}", status.code(), status.message()))?;
            Ok::<_, BoxError>(response.into_inner())
        };

        match timeout(&*self.clock, CALL_TIMEOUT, Box::pin(call)).await {
            Ok(outcome) => outcome.map_err(|error| self.error(format!("{name} failed: {}", error_chain(&*error)))),
            Err(_) => Err(self.error(format!("{name} took more than {} s", CALL_TIMEOUT.as_secs()))),
        }
    }

    fn error(&self, reason: String) -> ServerError {
        ServerError::KeyService {
            socket: self.socket.clone(),
            reason,
        }
    }
}
