//! Credentials of a bucket, and the `object_store` client that uses them.
//!
//! Only the keys that this module names reach `object_store`. Its other settings can read files, run programs and call
//! metadata endpoints, and so can a client without credentials.

use super::transport::Transport;
use crate::error::StorageError;
use age::secrecy::{ExposeSecret, SecretString};
use hanse_api::services::storage::{BucketUrl, Service};
use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::{ObjectStore, RetryConfig};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const GOOGLE_KEY: &str = "GOOGLE_SERVICE_ACCOUNT_KEY";
/// Number of times that a failed request is repeated.
const MAX_RETRIES: usize = 4;
/// Time after the first attempt of a request from which it is no longer repeated.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// The credentials of a bucket. They are redacted in debug output.
#[derive(Debug, Default)]
pub struct Credentials {
    keys: BTreeMap<String, SecretString>,
    /// CA certificates in PEM format that replace the system's.
    pub ca: Option<String>,
}

/// The fields of a Google key file that are used. Others can replace the endpoint or disable authentication.
#[derive(Serialize, Deserialize)]
struct ServiceAccountKey {
    private_key: String,
    private_key_id: String,
    client_email: String,
}

impl Credentials {
    /// Parses lines of the form `KEY=VALUE`, or the JSON key of a Google service account.
    ///
    /// # Errors
    ///
    /// Returns an error if a line has another form, or if there is no key.
    pub fn parse(text: &str) -> Result<Self, StorageError> {
        if text.trim_start().starts_with('{') {
            return Ok(Self::from_secret(&BTreeMap::from([(GOOGLE_KEY.to_owned(), text)])));
        }
        let lines = text
            .lines()
            .map(str::trim)
            .filter(|line| !line.is_empty() && !line.starts_with('#'));
        let pairs = lines.map(|line| {
            let (key, value) = line.trim_start_matches("export ").split_once('=')?;
            Some((key.trim().to_owned(), value.trim().trim_matches(['"', '\''])))
        });
        match pairs.collect::<Option<BTreeMap<_, _>>>() {
            Some(keys) if !keys.is_empty() => Ok(Self::from_secret(&keys)),
            _ => Err(invalid(
                "the credentials must be KEY=VALUE lines, or a Google service account key",
            )),
        }
    }

    pub(crate) fn from_secret(secret: &BTreeMap<String, impl AsRef<[u8]>>) -> Self {
        let text = |value: &[u8]| String::from_utf8_lossy(value).trim().to_owned();
        Self {
            keys: secret
                .iter()
                .map(|(key, value)| (key.clone(), text(value.as_ref()).into()))
                .collect(),
            ca: secret.get("ca.crt").map(|value| text(value.as_ref())),
        }
    }

    pub(super) fn has_keys(&self) -> bool {
        !self.keys.is_empty()
    }

    fn get(&self, key: &str) -> Option<&str> {
        self.keys
            .get(key)
            .map(ExposeSecret::expose_secret)
            .filter(|value| !value.is_empty())
    }

    /// Returns a value that can be sent in a header.
    fn require(&self, key: &str) -> Result<&str, StorageError> {
        match self.get(key) {
            Some(value) if value.bytes().all(|byte| byte.is_ascii_graphic()) => Ok(value),
            Some(_) => Err(invalid(format!(
                "{key} must be ASCII text without spaces or line breaks"
            ))),
            None => Err(invalid(format!("the credentials lack the key {key}"))),
        }
    }

    fn s3(&self) -> Result<AmazonS3Builder, StorageError> {
        let builder = AmazonS3Builder::new()
            .with_access_key_id(self.require("AWS_ACCESS_KEY_ID")?)
            .with_secret_access_key(self.require("AWS_SECRET_ACCESS_KEY")?);
        Ok(match self.get("AWS_SESSION_TOKEN") {
            Some(_) => builder.with_token(self.require("AWS_SESSION_TOKEN")?),
            None => builder,
        })
    }

    fn gcs(&self) -> Result<GoogleCloudStorageBuilder, StorageError> {
        let key = serde_json::from_str::<ServiceAccountKey>(self.get(GOOGLE_KEY).unwrap_or_default())
            .and_then(|key| serde_json::to_string(&key))
            .map_err(|_| invalid(format!("{GOOGLE_KEY} must be the JSON key of a service account")))?;
        Ok(GoogleCloudStorageBuilder::new().with_service_account_key(key))
    }

    fn azure(&self) -> Result<MicrosoftAzureBuilder, StorageError> {
        let builder = MicrosoftAzureBuilder::new();
        if let Some(key) = self.get("AZURE_STORAGE_KEY") {
            return Ok(builder.with_access_key(key));
        }

        let Some(secret) = self.get("AZURE_CLIENT_SECRET") else {
            return Err(invalid("the credentials need AZURE_STORAGE_KEY or AZURE_CLIENT_SECRET"));
        };

        // The tenant becomes part of the token endpoint's path.
        let tenant = self.require("AZURE_TENANT_ID")?;
        if !tenant.chars().all(|c| c.is_ascii_hexdigit() || c == '-') {
            return Err(invalid("AZURE_TENANT_ID must be a UUID"));
        }
        Ok(builder.with_client_secret_authorization(self.require("AZURE_CLIENT_ID")?, secret, tenant))
    }
}

/// Builds the client of a bucket. Without `credentials`, it uses the environment and the host's cloud identity.
pub(super) fn client(
    url: &BucketUrl,
    credentials: Option<&Credentials>,
    transport: Transport,
) -> Result<Arc<dyn ObjectStore>, StorageError> {
    let retry = RetryConfig {
        max_retries: MAX_RETRIES,
        retry_timeout: RETRY_TIMEOUT,
        ..RetryConfig::default()
    };

    // The library's message may quote the key.
    let malformed = |_| invalid("the key or token in the credentials is malformed");
    Ok(match url.service {
        Service::S3 => {
            let mut builder = credentials.map_or_else(|| Ok(AmazonS3Builder::from_env()), Credentials::s3)?;
            if let Some(region) = &url.region {
                builder = builder.with_region(region);
            }
            if let Some(endpoint) = &url.endpoint {
                builder = builder.with_endpoint(endpoint);
            }
            builder = builder.with_bucket_name(&url.bucket).with_disable_bulk_delete(true);
            builder = builder.with_retry(retry).with_http_connector(transport);
            Arc::new(builder.build().map_err(malformed)?)
        }
        Service::Gcs => {
            let mut builder =
                credentials.map_or_else(|| Ok(GoogleCloudStorageBuilder::from_env()), Credentials::gcs)?;
            if let Some(endpoint) = &url.endpoint {
                builder = builder.with_base_url(endpoint);
            }
            builder = builder.with_bucket_name(&url.bucket).with_disable_bulk_delete(true);
            builder = builder.with_retry(retry).with_http_connector(transport);
            Arc::new(builder.build().map_err(malformed)?)
        }
        Service::Azure => {
            let mut builder = credentials.map_or_else(|| Ok(MicrosoftAzureBuilder::from_env()), Credentials::azure)?;
            if let Some(endpoint) = &url.endpoint {
                builder = builder.with_endpoint(endpoint.clone());
            }
            builder = builder.with_account(&url.account).with_container_name(&url.bucket);
            builder = builder.with_retry(retry).with_http_connector(transport);
            Arc::new(builder.build().map_err(malformed)?)
        }
    })
}

fn invalid(reason: impl Into<String>) -> StorageError {
    StorageError::Invalid(reason.into())
}
