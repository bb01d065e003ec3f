//! Bucket URLs, and references to the files in which snapshots and backups are stored.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Maximum length of a bucket URL or of a file's path, in bytes.
const MAX_LENGTH: usize = 512;
const FORMS: &str = "must have the form s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or \
                     https://ACCOUNT.blob.core.windows.net/CONTAINER/PREFIX";

/// An encrypted file in a directory or a bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct StoredFile {
    /// Path below the directory or the bucket's prefix.
    pub path: String,
    /// Size of the encrypted file.
    pub size_bytes: u64,
    /// SHA-256 of the encrypted file, in hex.
    pub sha256: String,
    /// The file's key, encrypted with the installation's key and bound to the path, size and checksum.
    pub sealed_key: String,
}

/// An object storage API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Service {
    /// Amazon S3, or a compatible service.
    S3,
    /// Google Cloud Storage.
    Gcs,
    /// Azure Blob Storage.
    Azure,
}

/// The rule that a bucket URL violates. It never repeats the URL, which may contain credentials.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidUrl(pub String);

/// A location in object storage. It never contains credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketUrl {
    /// The API.
    pub service: Service,
    /// Name of the Azure storage account. It is empty for other services.
    pub account: String,
    /// Name of the bucket or container.
    pub bucket: String,
    /// Path within the bucket, without a leading or trailing slash. It may be empty.
    pub prefix: String,
    /// The S3 region.
    pub region: Option<String>,
    /// URL that replaces the service's public endpoint.
    pub endpoint: Option<String>,
}

impl BucketUrl {
    /// Parses a URL with the optional parameters `endpoint` and, for S3, `region`.
    ///
    /// # Errors
    ///
    /// Returns what is wrong. The message never repeats the URL, in which a user may have put a secret.
    pub fn parse(url: &str) -> Result<Self, InvalidUrl> {
        if url.len() > MAX_LENGTH {
            return Err(InvalidUrl(format!("must have at most {MAX_LENGTH} characters")));
        }

        let (base, query) = url.split_once('?').unwrap_or((url, ""));
        let (service, account, path) = match base.split_once("://") {
            Some(("s3", path)) => (Service::S3, "", path),
            Some(("gs", path)) => (Service::Gcs, "", path),
            Some(("https", rest)) => match rest.split_once(".blob.core.windows.net/") {
                Some((account, path)) if consists_of(account, "") => (Service::Azure, account, path),
                _ => return Err(InvalidUrl(FORMS.into())),
            },
            _ => return Err(InvalidUrl(FORMS.into())),
        };

        let path = path.trim_end_matches('/');
        if !is_valid_path(path) {
            return Err(InvalidUrl(
                "must name a bucket and an optional prefix of letters, digits, '.', '_', '-' and '/'".into(),
            ));
        }

        let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
        let mut parsed = Self {
            service,
            account: account.to_owned(),
            bucket: bucket.to_owned(),
            prefix: prefix.to_owned(),
            region: None,
            endpoint: None,
        };
        for parameter in query.split_terminator('&') {
            parsed.set(parameter).map_err(|rule| InvalidUrl(rule.into()))?;
        }
        Ok(parsed)
    }

    fn set(&mut self, parameter: &str) -> Result<(), &'static str> {
        match parameter.split_once('=') {
            Some(("region", region)) if self.service == Service::S3 && self.region.is_none() => {
                if !consists_of(region, "-_") {
                    return Err("must have a region such as eu-central-1");
                }
                self.region = Some(region.to_owned());
            }
            Some(("endpoint", endpoint)) if self.endpoint.is_none() => {
                let endpoint = endpoint.trim_end_matches('/');
                if !matches!(endpoint.split_once("://"), Some(("https" | "http", rest)) if consists_of(rest, ".-_:/[]"))
                {
                    return Err("must have an endpoint such as https://storage.example.com:9000, without encoding");
                }
                self.endpoint = Some(endpoint.to_owned());
            }
            // These two are vCluster's. Requests always use the path style.
            Some(("force-path-style", "true")) if self.service == Service::S3 => {}
            Some(("url", encoded)) if self.service == Service::S3 => {
                let endpoint = STANDARD.decode(encoded).unwrap_or_default();
                return self.set(&format!("endpoint={}", String::from_utf8_lossy(&endpoint).trim()));
            }
            _ => {
                return Err(
                    "may have only the parameters endpoint and (for S3) region, each once; credentials belong \
                            in a secret",
                );
            }
        }
        Ok(())
    }
}

/// Returns true if `path` is relative, has no `.` or `..` segment, and needs no escaping in a URL.
pub fn is_valid_path(path: &str) -> bool {
    let is_valid = |segment| consists_of(segment, "._-") && !matches!(segment, "." | "..");
    path.len() <= MAX_LENGTH && path.split('/').all(is_valid)
}

/// Returns true if `text` is not empty, and has only ASCII letters, digits and `symbols`.
fn consists_of(text: &str, symbols: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || symbols.contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_names_a_bucket_and_nothing_else() {
        let url = BucketUrl::parse("s3://b/x/y/?region=eu-1&endpoint=http://[::1]:9000/").unwrap();
        assert_eq!((url.bucket.as_str(), url.prefix.as_str()), ("b", "x/y"));
        assert_eq!(url.endpoint.as_deref(), Some("http://[::1]:9000"));
        assert_eq!(
            BucketUrl::parse("https://a.blob.core.windows.net/c").unwrap().account,
            "a"
        );
        let url = BucketUrl::parse("s3://b?url=aHR0cDovL2E=&force-path-style=true").unwrap();
        assert_eq!(url.endpoint.as_deref(), Some("http://a"));
        for invalid in [
            "/var/lib",
            "file:///var/lib",
            "s3://",
            "s3://b/../c",
            "s3://user:hunter2@b",
            "s3://b?secret-access-key=hunter2",
            "s3://b?region=example.com/",
            "s3://b?endpoint=https://user:hunter2@host",
            "s3://b?endpoint=https://a&endpoint=https://b",
            "gs://b?region=eu",
            "https://example.com/a.blob.core.windows.net/c",
            "https://a.blob.core.windows.net/c?sig=hunter2",
        ] {
            assert!(!BucketUrl::parse(invalid).expect_err(invalid).0.contains("hunter2"));
        }
    }
}
