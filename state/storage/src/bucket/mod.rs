//! Files in S3, GCS or Azure. A project member may control the service, so its responses are not trusted.

mod credentials;
mod errors;
mod transport;

pub use credentials::Credentials;

use crate::backend::{Backend, CHUNK_BYTES, Chunks, FileSizes, MAX_LISTED_FILES, MAX_WALKED_FILES, too_many_files};
use crate::error::StorageError;
use async_trait::async_trait;
use bytes::Bytes;
use errors::unexpected_response;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use hanse_api::services::storage::{BucketUrl, is_valid_path};
use hanse_base::clock::SharedClock;
use hanse_base::supervisor::{Supervisor, TaskKind};
use hanse_net::http_client::{Client, Guard, Trust, Url};
use object_store::path::Path;
use object_store::{GetOptions, MultipartUpload, ObjectStore, ObjectStoreExt, PutPayload};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;
use transport::{PART_BYTES, Transport};

/// Timeout for connecting, including the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of parts of one file that are uploaded at a time.
const CONCURRENT_PARTS: usize = 3;

/// The source of a bucket's settings.
#[derive(Clone, Copy)]
pub(crate) enum Owner<'a> {
    /// An administrator, who may name any address and use the host's cloud identity.
    Installation,
    /// A project member, who may do neither.
    Project(&'a Guard),
}

pub(crate) struct Bucket {
    store: Arc<dyn ObjectStore>,
    prefix: String,
    supervisor: Supervisor,
}

impl Bucket {
    pub(crate) fn new(
        url: &str,
        credentials: &Credentials,
        owner: Owner<'_>,
        clock: &SharedClock,
        supervisor: &Supervisor,
    ) -> Result<Self, StorageError> {
        let url = BucketUrl::parse(url).map_err(|reason| StorageError::Invalid(format!("the URL {reason}")))?;
        if let Some(endpoint) = &url.endpoint {
            let checked = match owner {
                Owner::Installation => Url::parse(endpoint).map(drop).map_err(|error| error.to_string()),
                Owner::Project(guard) => guard.check_url(endpoint).map_err(|error| error.to_string()),
            };
            checked.map_err(|reason| StorageError::Invalid(format!("endpoint: {reason}")))?;
        }

        let trust = Trust::pinned_or_system(credentials.ca.as_deref());
        let clock = Arc::clone(clock);
        let (client, credentials) = match owner {
            Owner::Installation => (
                Client::for_download(&trust, CONNECT_TIMEOUT, "", &[], clock),
                credentials.has_keys().then_some(credentials),
            ),
            Owner::Project(guard) => (
                Client::guarded(guard, &trust, CONNECT_TIMEOUT, clock),
                Some(credentials),
            ),
        };
        let client = client.map_err(|error| StorageError::Invalid(error.to_string()))?;

        Ok(Self {
            store: credentials::client(&url, credentials, Transport(Arc::new(client)))?,
            prefix: url.prefix,
            supervisor: supervisor.clone(),
        })
    }

    fn location(&self, path: &str) -> Path {
        Path::from(format!("{}/{path}", self.prefix))
    }

    async fn upload(&self, location: &Path, content: Chunks<'_>) -> Result<(), StorageError> {
        let mut parts = stream::try_unfold((content.fuse().boxed(), Bytes::new()), next_part).boxed();
        let first = parts.try_next().await?.unwrap_or_default();
        if first.content_length() < PART_BYTES {
            return call(self.store.put(location, first)).await.map(drop);
        }

        let mut pending = AbortOnDrop {
            upload: None,
            supervisor: self.supervisor.clone(),
        };
        let upload = pending.upload.insert(call(self.store.put_multipart(location)).await?);

        let parts = stream::iter([Ok(first)]).chain(parts);
        let requests = parts.map_ok(|part| call(upload.put_part(part)));
        let sent = requests
            .try_buffer_unordered(CONCURRENT_PARTS)
            .try_collect::<()>()
            .boxed();
        sent.await?;

        call(upload.complete()).await?;
        pending.upload = None;
        Ok(())
    }
}

#[async_trait]
impl Backend for Bucket {
    async fn write(&self, path: &str, content: Chunks<'_>) -> Result<(), StorageError> {
        self.upload(&self.location(path), content)
            .await
            .map_err(|error| match error {
                StorageError::NotFound => StorageError::Invalid("HTTP 404: check the URL's bucket and endpoint".into()),
                other => other,
            })
    }

    async fn read(&self, path: &str, _sha256: Option<&str>) -> Result<(u64, Chunks<'static>), StorageError> {
        let store = Arc::clone(&self.store);
        let location = self.location(path);
        let (size, first) = read_part(Arc::clone(&store), location.clone(), 0, None).await?;
        let rest = stream::iter((PART_BYTES as u64..size).step_by(PART_BYTES))
            .then(move |start| read_part(Arc::clone(&store), location.clone(), start, Some(size)))
            .map_ok(|(_, part)| part);
        let parts = stream::iter([Ok(first)]).chain(rest);
        Ok((size, parts.boxed()))
    }

    async fn size(&self, path: &str, _expected: Option<u64>) -> Result<u64, StorageError> {
        // The response to a HEAD request would have no error code.
        let options = GetOptions::new().with_range(Some(0..1_u64));
        let response = call(self.store.get_opts(&self.location(path), options)).await?;
        Ok(response.meta.size)
    }

    async fn delete(&self, path: &str) -> Result<(), StorageError> {
        match call(self.store.delete(&self.location(path))).await {
            Err(StorageError::NotFound) => Ok(()),
            other => other,
        }
    }

    async fn list(&self, folder: &str) -> Result<Vec<String>, StorageError> {
        let location = self.location(folder);
        let prefix = format!("{location}/");
        let mut objects = self.store.list(Some(&location));
        let mut names = Vec::new();

        for _ in 0..=MAX_LISTED_FILES {
            let Some(object) = call(objects.try_next()).await? else {
                return Ok(names);
            };
            if let Some(name) = object.location.as_ref().strip_prefix(&prefix)
                && is_valid_path(name)
                && !name.contains('/')
            {
                names.push(name.to_owned());
            }
        }
        Err(too_many_files(folder, MAX_LISTED_FILES))
    }

    async fn walk(&self, folder: &str) -> Result<FileSizes, StorageError> {
        let location = self.location(folder);
        let prefix = format!("{location}/");
        let mut objects = self.store.list(Some(&location));
        let mut files = FileSizes::new();

        for _ in 0..=MAX_WALKED_FILES {
            let Some(object) = call(objects.try_next()).await? else {
                return Ok(files);
            };
            if let Some(rest) = object.location.as_ref().strip_prefix(&prefix) {
                files.insert(format!("{folder}/{rest}"), object.size);
            }
        }
        Err(too_many_files(folder, MAX_WALKED_FILES))
    }
}

/// Runs an operation of `object_store`. It can panic on a malformed response, which must not stop the server.
async fn call<T>(operation: impl Future<Output = object_store::Result<T>>) -> Result<T, StorageError> {
    let outcome = AssertUnwindSafe(operation).catch_unwind().await;
    outcome
        .map_err(|_| unexpected_response())?
        .map_err(|error| errors::convert(&error))
}

/// Returns the size of a file, and its part at `start`.
async fn read_part(
    store: Arc<dyn ObjectStore>,
    location: Path,
    start: u64,
    known_size: Option<u64>,
) -> Result<(u64, Bytes), StorageError> {
    let options = GetOptions::new().with_range(Some(start..start + PART_BYTES as u64));
    let response = call(store.get_opts(&location, options)).await?;
    let size = known_size.unwrap_or(response.meta.size);
    let part = call(response.bytes()).await?;
    if part.len() as u64 != (size - start).min(PART_BYTES as u64) {
        return Err(unexpected_response());
    }
    Ok((size, part))
}

/// The unsent content of a file: a stream, and the rest of its latest chunk.
type Unsent<'a> = (Chunks<'a>, Bytes);

/// Returns the next part. Some services require that all parts but the last have exactly the same size.
async fn next_part((mut content, mut rest): Unsent<'_>) -> Result<Option<(PutPayload, Unsent<'_>)>, StorageError> {
    let mut chunks = Vec::with_capacity(PART_BYTES / CHUNK_BYTES);
    let mut missing = PART_BYTES;
    while missing > 0 {
        if rest.is_empty() {
            let Some(next) = content.try_next().await? else { break };
            rest = next;
        }
        let chunk = rest.split_to(missing.min(rest.len()));
        missing -= chunk.len();
        chunks.push(chunk);
    }
    Ok((missing < PART_BYTES).then(|| (PutPayload::from_iter(chunks), (content, rest))))
}

/// Aborts a multipart upload that failed or was cancelled. The service would otherwise keep its parts.
struct AbortOnDrop {
    upload: Option<Box<dyn MultipartUpload>>,
    supervisor: Supervisor,
}

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        if let Some(mut upload) = self.upload.take() {
            self.supervisor
                .spawn(TaskKind::Session, "abort of an upload", async move {
                    Ok(call(upload.abort()).await?)
                });
        }
    }
}
