//! Serves the logs of a tenant's control plane components, for the management API's `virtualclusterinstances/log`
//! subresource.

use super::record::Record;
use crate::proxy::api_proxy::{self, unavailable};
use crate::runtimes::log_request;
use crate::tenant::component::Component;
use crate::tenant::{Host, audit};
use bytes::Bytes;
use futures::stream;
use hanse_api::{ApiResult, Reason, Status};
use hanse_base::clock::SharedClock;
use hanse_tunnel::{Body, RequestHead, TunnelError};
use http::Response;
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::spawn_blocking;

/// Number of bytes read at a time.
const CHUNK_BYTES: usize = 64 * 1024;
/// Interval at which a followed log is polled for new data.
const FOLLOW_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Serves a log request for `tenant`. The caller must already be authorized.
pub(super) async fn read(host: &Host, tenant: &str, head: &RequestHead) -> ApiResult<Response<Body>> {
    let reject = |reason, message: String| Box::new(Status::new(reason, message));
    let (options, permit) = log_request::admit(tenant, head)?;

    let dir = host.info.layout.tenant(tenant);
    let audit_log = host.info.layout.audit_log(tenant);
    let successor = options.component.is_none().then(|| audit_log.clone());
    let opened = spawn_blocking(move || {
        let Some(component) = options.component else {
            return open_audit_log(&audit_log, options.lines);
        };
        let name = match (component, Record::load(&dir).map_err(io::Error::other)?) {
            (Component::ApiServer, Some(record)) => record.slot.api_server_name(),
            (component, _) => component.name(),
        };
        open(&dir.log().join(format!("{name}.log")), options.lines)
    });
    let opened = opened.await;

    let (file, offset) = match opened {
        Ok(Ok(opened)) => opened,
        Ok(Err(error)) if error.kind() == io::ErrorKind::NotFound && successor.is_some() => {
            return Err(reject(Reason::BadRequest, log_request::NO_AUDIT_LOG.to_owned()));
        }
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
        successor,
        follow: options.follow.then(|| host.clock.clone()),
        _permit: permit,
    };
    let frames = stream::try_unfold(reader, LogReader::next);
    Ok(log_request::response(StreamBody::new(frames).boxed_unsync()))
}

fn open(path: &Path, lines: Option<u64>) -> io::Result<(File, u64)> {
    let file = File::open(path)?;
    let offset = match lines {
        Some(lines) => tail_offset(&file, lines)?.0,
        None => 0,
    };
    Ok((file, offset))
}

/// Opens the file of an audit log in which its last `lines` lines start.
fn open_audit_log(path: &Path, lines: Option<u64>) -> io::Result<(File, u64)> {
    let file = File::open(path)?;
    let missing = match lines.map(|lines| tail_offset(&file, lines)).transpose()? {
        Some((offset, 0)) => return Ok((file, offset)),
        tail => tail.map(|(_, missing)| missing),
    };
    match open(&audit::previous(path), missing) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok((file, 0)),
        previous => previous,
    }
}

/// Opens `path` if it is another file than `current`.
fn open_if_replaced(path: &Path, current: &File) -> Option<File> {
    let file = File::open(path).ok()?;
    (file.metadata().ok()?.ino() != current.metadata().ok()?.ino()).then_some(file)
}

/// Returns the offset at which the last `lines` lines start, and how many of them the file lacks.
fn tail_offset(file: &File, lines: u64) -> io::Result<(u64, u64)> {
    let end = file.metadata()?.len();
    if lines == 0 {
        return Ok((end, 0));
    }

    let mut chunk = vec![0; CHUNK_BYTES];
    let mut from = end;
    let mut seen = 0;
    while from > 0 {
        let size = usize::try_from(from).unwrap_or(CHUNK_BYTES).min(CHUNK_BYTES);
        from -= size as u64;
        file.read_exact_at(&mut chunk[..size], from)?;
        for (offset, byte) in chunk[..size].iter().enumerate().rev() {
            let next = from + offset as u64 + 1;
            // The newline that terminates the last line does not start another one.
            if *byte != b'\n' || next == end {
                continue;
            }
            seen += 1;
            if seen == lines {
                return Ok((next, 0));
            }
        }
    }

    // No newline precedes the first line.
    if end > 0 {
        seen += 1;
    }
    Ok((0, lines - seen))
}

struct LogReader {
    file: File,
    offset: u64,
    /// Path at which the log continues, if it is rotated by renaming.
    successor: Option<PathBuf>,
    /// Set in follow mode, where the reader waits for more data at the end of the file.
    follow: Option<SharedClock>,
    _permit: OwnedSemaphorePermit,
}

impl LogReader {
    async fn next(mut self) -> Result<Option<(Frame<Bytes>, Self)>, TunnelError> {
        loop {
            let file = self.file;
            let offset = self.offset;
            let successor = self.successor.clone();
            let read = spawn_blocking(move || {
                let replacement = successor.and_then(|path| open_if_replaced(&path, &file));
                let mut chunk = vec![0; CHUNK_BYTES];
                let size = file.read_at(&mut chunk, offset)?;
                chunk.truncate(size);
                if let Some(replacement) = replacement.filter(|_| size == 0) {
                    return Ok((replacement, chunk, true));
                }
                // The file was truncated by rotation, so continue from its start.
                let truncated = size == 0 && file.metadata()?.len() < offset;
                Ok::<_, io::Error>((file, chunk, truncated))
            });

            let (file, chunk, rotated) = read
                .await
                .map_err(io::Error::other)
                .flatten()
                .map_err(|error| TunnelError::Body(error.into()))?;
            self.file = file;

            if !chunk.is_empty() {
                self.offset += chunk.len() as u64;
                return Ok(Some((Frame::data(chunk.into()), self)));
            }
            if rotated {
                self.offset = 0;
            } else if let Some(clock) = &self.follow {
                clock.sleep(FOLLOW_POLL_INTERVAL).await;
            } else {
                return Ok(None);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_base::clock::SystemClock;
    use std::io::Write as _;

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
            let start = usize::try_from(tail_offset(&file, lines).unwrap().0).unwrap();
            let whole = format!("{long}\n{text}");
            if text.lines().count() as u64 >= lines {
                assert_eq!(&whole[start..], expected, "{text:?} {lines}");
            } else {
                assert_eq!(start, 0, "{text:?} {lines}");
            }
        }
    }

    #[tokio::test]
    async fn audit_log_is_read_across_its_files() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.log");
        std::fs::write(audit::previous(&path), "1\n2\n").unwrap();
        std::fs::write(&path, "3\n").unwrap();
        for (lines, expected) in [(Some(1), "3\n"), (Some(2), "2\n3\n"), (None, "1\n2\n3\n")] {
            let (file, offset) = open_audit_log(&path, lines).unwrap();
            let reader = LogReader {
                file,
                offset,
                successor: Some(path.clone()),
                follow: None,
                _permit: log_request::acquire_reader_permit("audit").unwrap(),
            };
            let body = StreamBody::new(stream::try_unfold(reader, LogReader::next));
            assert_eq!(body.collect().await.unwrap().to_bytes(), expected);
        }
    }

    #[tokio::test]
    async fn follower_continues_after_the_log_is_truncated() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.log");
        std::fs::write(&path, "first\n").unwrap();
        let reader = LogReader {
            file: File::open(&path).unwrap(),
            offset: 0,
            successor: None,
            follow: Some(SystemClock::shared()),
            _permit: log_request::acquire_reader_permit("follower").unwrap(),
        };
        let (frame, reader) = reader.next().await.unwrap().unwrap();
        assert_eq!(frame.into_data().unwrap(), "first\n");
        std::fs::write(&path, "2\n").unwrap();
        let (frame, _reader) = reader.next().await.unwrap().unwrap();
        assert_eq!(frame.into_data().unwrap(), "2\n");
    }
}
