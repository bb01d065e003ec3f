//! Serves the logs of a tenant's control plane components, for the management API's `virtualclusterinstances/log`
//! subresource.
//!
//! It supports the Kubernetes pod log options that apply here, and rejects others by name.

use super::configs::Configs;
use crate::api_proxy::{self, unavailable};
use crate::plan::Component;
use crate::tenant::Host;
use crate::tenant::render::check_tenant;
use bytes::Bytes;
use futures::stream;
use hanse_api::{Reason, Status};
use hanse_runtime::clock::SharedClock;
use hanse_tunnel::{Body, RequestHead, TunnelError};
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Method, Response};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::spawn_blocking;

/// Number of bytes read at a time.
const CHUNK_BYTES: usize = 64 * 1024;
/// Interval at which a followed log is polled for new data.
const FOLLOW_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of concurrent readers per tenant.
const MAX_READERS: usize = 20;
/// The permits of the tenants whose logs are being read.
static READER_PERMITS: Mutex<BTreeMap<String, Arc<Semaphore>>> = Mutex::new(BTreeMap::new());

/// Returns a permit to read a log of `tenant`, unless it has [`MAX_READERS`] readers.
fn acquire_reader_permit(tenant: &str) -> Option<OwnedSemaphorePermit> {
    let mut permits = READER_PERMITS.lock();
    permits.retain(|_, semaphore| Arc::strong_count(semaphore) > 1);
    let semaphore = permits
        .entry(tenant.to_owned())
        .or_insert_with(|| Arc::new(Semaphore::new(MAX_READERS)));
    Arc::clone(semaphore).try_acquire_owned().ok()
}

/// Options parsed from the query string.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct LogOptions {
    component: Component,
    /// Number of lines to return from the end of the log.
    lines: Option<u64>,
    follow: bool,
}

impl LogOptions {
    fn from_query(query: &str) -> Result<Self, String> {
        let mut options = Self {
            component: Component::ApiServer,
            lines: None,
            follow: false,
        };
        for option in query.split('&').filter(|option| !option.is_empty()) {
            let (name, value) = option.split_once('=').unwrap_or((option, ""));
            let invalid = |allowed: &str| format!("{name}: Invalid value: {value:?}: {allowed}");
            match name {
                "container" => {
                    let names = Component::ALL.map(Component::name).join(", ");
                    options.component =
                        Component::from_name(value).ok_or_else(|| invalid(&format!("supported values: {names}")))?;
                }
                "tailLines" => {
                    options.lines = Some(value.parse().map_err(|_| invalid("must be a non-negative integer"))?)
                }
                "follow" => {
                    options.follow = match value {
                        "" | "1" | "true" => true,
                        "0" | "false" => false,
                        _ => return Err(invalid("must be true or false")),
                    }
                }
                // Kubernetes clients send this with every request. It is ignored.
                "timeout" => {}
                _ => {
                    return Err(format!(
                        "{name}: unknown option; supported options are container, tailLines and follow"
                    ));
                }
            }
        }
        Ok(options)
    }
}

/// Serves a log request for `tenant`. The caller must already be authorized.
pub(super) async fn read(host: &Host, tenant: &str, head: &RequestHead) -> Result<Response<Body>, Box<Status>> {
    let reject = |reason, message: String| Box::new(Status::new(reason, message));
    if head.method != Method::GET {
        return Err(reject(Reason::MethodNotAllowed, "logs can only be read".to_owned()));
    }
    // The ID becomes part of a path.
    check_tenant(tenant).map_err(|error| reject(Reason::BadRequest, error.to_string()))?;
    let query = head.path_and_query.query().unwrap_or_default();
    let options = LogOptions::from_query(query).map_err(|message| reject(Reason::BadRequest, message))?;
    let permit = acquire_reader_permit(tenant).ok_or_else(|| {
        let message = format!("the limit of {MAX_READERS} concurrent log readers of this tenant cluster was reached");
        reject(Reason::TooManyRequests, message)
    })?;
    let dir = host.info.layout.tenant(tenant);
    let opened = spawn_blocking(move || {
        let name = match (options.component, Configs::load(&dir).map_err(io::Error::other)?) {
            (Component::ApiServer, Some(configs)) => configs.slot.api_server_name(),
            (component, _) => component.name(),
        };
        open(&dir.log().join(format!("{name}.log")), options.lines)
    });
    let opened = opened.await;
    let (file, offset) = match opened {
        Ok(Ok(opened)) => opened,
        Ok(Err(error)) if error.kind() == io::ErrorKind::NotFound => {
            return Err(unavailable(
                &api_proxy::tenant_display_name(tenant),
                "this component has not run on this host yet",
            ));
        }
        Ok(Err(error)) => {
            return Err(reject(
                Reason::InternalError,
                format!("the log cannot be read: {error}"),
            ));
        }
        Err(error) => return Err(reject(Reason::InternalError, format!("the log was not read: {error}"))),
    };
    let reader = LogReader {
        file,
        offset,
        follow: options.follow.then(|| host.clock.clone()),
        _permit: permit,
    };
    let frames = stream::try_unfold(reader, LogReader::next);
    let mut response = Response::new(StreamBody::new(frames).boxed_unsync());
    let text = HeaderValue::from_static("text/plain; charset=utf-8");
    response.headers_mut().insert(CONTENT_TYPE, text);
    Ok(response)
}

fn open(path: &Path, lines: Option<u64>) -> io::Result<(File, u64)> {
    let file = File::open(path)?;
    let offset = match lines {
        Some(lines) => tail_offset(&file, lines)?,
        None => 0,
    };
    Ok((file, offset))
}

/// Returns the offset at which the last `lines` lines start.
fn tail_offset(file: &File, lines: u64) -> io::Result<u64> {
    let end = file.metadata()?.len();
    if lines == 0 {
        return Ok(end);
    }
    let (mut chunk, mut from, mut seen) = (vec![0; CHUNK_BYTES], end, 0);
    while from > 0 {
        let size = usize::try_from(from).unwrap_or(CHUNK_BYTES).min(CHUNK_BYTES);
        from -= size as u64;
        file.read_exact_at(&mut chunk[..size], from)?;
        for (offset, _) in chunk[..size]
            .iter()
            .enumerate()
            .rev()
            .filter(|(_, byte)| **byte == b'\n')
        {
            let next = from + offset as u64 + 1;
            // The newline that terminates the last line does not start another one.
            seen += u64::from(next < end);
            if seen == lines {
                return Ok(next);
            }
        }
    }
    Ok(0)
}

struct LogReader {
    file: File,
    offset: u64,
    /// Set in follow mode, where the reader waits for more data at the end of the file.
    follow: Option<SharedClock>,
    _permit: OwnedSemaphorePermit,
}

impl LogReader {
    async fn next(mut self) -> Result<Option<(Frame<Bytes>, Self)>, TunnelError> {
        loop {
            let (file, offset) = (self.file, self.offset);
            let read = spawn_blocking(move || {
                let mut chunk = vec![0; CHUNK_BYTES];
                let size = file.read_at(&mut chunk, offset)?;
                chunk.truncate(size);
                // The file was truncated by rotation, so continue from its start.
                let truncated = size == 0 && file.metadata()?.len() < offset;
                Ok::<_, io::Error>((file, chunk, truncated))
            });
            let (file, chunk, truncated) = read
                .await
                .map_err(io::Error::other)
                .flatten()
                .map_err(|error| TunnelError::Body(error.into()))?;
            self.file = file;
            if !chunk.is_empty() {
                self.offset += chunk.len() as u64;
                return Ok(Some((Frame::data(chunk.into()), self)));
            }
            match &self.follow {
                Some(_) if truncated => self.offset = 0,
                Some(clock) => clock.sleep(FOLLOW_POLL_INTERVAL).await,
                None => return Ok(None),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_runtime::clock::SystemClock;
    use std::io::Write as _;

    #[test]
    fn pod_log_options_are_parsed_and_others_are_rejected_by_name() {
        let options = |component, lines, follow| {
            Ok(LogOptions {
                component,
                lines,
                follow,
            })
        };
        for (query, expected) in [
            ("", options(Component::ApiServer, None, false)),
            (
                "container=kwok&tailLines=7&follow=true",
                options(Component::Kwok, Some(7), true),
            ),
            ("follow", options(Component::ApiServer, None, true)),
            (
                "follow=maybe",
                Err("follow: Invalid value: \"maybe\": must be true or false"),
            ),
            (
                "tailLines=-1",
                Err("tailLines: Invalid value: \"-1\": must be a non-negative integer"),
            ),
            (
                "container=etcd",
                Err(
                    "container: Invalid value: \"etcd\": supported values: kube-apiserver, kube-controller-manager, kube-scheduler, kwok",
                ),
            ),
            (
                "previous=true",
                Err("previous: unknown option; supported options are container, tailLines and follow"),
            ),
        ] {
            assert_eq!(
                LogOptions::from_query(query),
                expected.map_err(str::to_owned),
                "{query}"
            );
        }
    }

    #[test]
    fn tail_offset_is_found_regardless_of_line_length() {
        let long = "x".repeat(CHUNK_BYTES + 5);
        for (text, lines, expected) in [
            ("a\nb\nc\n", 2, "b\nc\n"),
            ("a\nb\nc", 1, "c"),
            ("a\n", 0, ""),
            ("a\n", 5, "a\n"),
            ("", 1, ""),
            ("\n\n\n", 2, "\n\n"),
        ] {
            let mut file = tempfile::tempfile().unwrap();
            write!(file, "{long}\n{text}").unwrap();
            let start = usize::try_from(tail_offset(&file, lines).unwrap()).unwrap();
            let whole = format!("{long}\n{text}");
            if text.lines().count() as u64 >= lines {
                assert_eq!(&whole[start..], expected, "{text:?} {lines}");
            } else {
                assert_eq!(start, 0, "{text:?} {lines}");
            }
        }
    }

    #[test]
    fn readers_are_limited_per_tenant() {
        let mut held = Vec::from_iter((0..MAX_READERS).map(|_| acquire_reader_permit("busy").unwrap()));
        assert!(acquire_reader_permit("busy").is_none());
        assert!(acquire_reader_permit("other").is_some());
        held.pop();
        assert!(acquire_reader_permit("busy").is_some());
    }

    #[tokio::test]
    async fn follower_continues_after_the_log_is_truncated() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.log");
        std::fs::write(&path, "first\n").unwrap();
        let reader = LogReader {
            file: File::open(&path).unwrap(),
            offset: 0,
            follow: Some(SystemClock::shared()),
            _permit: acquire_reader_permit("follower").unwrap(),
        };
        let (frame, reader) = reader.next().await.unwrap().unwrap();
        assert_eq!(frame.into_data().unwrap(), "first\n");
        std::fs::write(&path, "2\n").unwrap();
        let (frame, _reader) = reader.next().await.unwrap().unwrap();
        assert_eq!(frame.into_data().unwrap(), "2\n");
    }
}
