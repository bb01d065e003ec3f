//! Serves the logs of a tenant's control plane components, for the management API's `virtualclusterinstances/log`
//! subresource.

use super::configs::Configs;
use crate::plan::Component;
use crate::proxy::api_proxy::{self, unavailable};
use crate::runtimes::log_request;
use crate::tenant::Host;
use bytes::Bytes;
use futures::stream;
use hanse_api::{ApiResult, Reason, Status};
use hanse_runtime::clock::SharedClock;
use hanse_tunnel::{Body, RequestHead, TunnelError};
use http::Response;
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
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
    Ok(log_request::response(StreamBody::new(frames).boxed_unsync()))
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

    #[tokio::test]
    async fn follower_continues_after_the_log_is_truncated() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.log");
        std::fs::write(&path, "first\n").unwrap();
        let reader = LogReader {
            file: File::open(&path).unwrap(),
            offset: 0,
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
