//! Compresses large responses for clients that accept gzip. The threshold and level are those of kube-apiserver,
//! because Kubernetes clients request gzip by default and expect its behaviour.

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures::stream;
use hanse_apiserver::body::{Body, Response};
use hanse_base::BoxError;
use http::HeaderMap;
use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, HeaderValue, VARY};
use http_body::{Body as _, Frame};
use http_body_util::{BodyExt, StreamBody};
use std::io::Write as _;
use std::num::NonZero;
use std::sync::Arc;
use std::thread::available_parallelism;
use tokio::sync::Semaphore;

/// Responses larger than this many bytes are compressed.
const THRESHOLD: u64 = 128 * 1024;
/// Compression level. Higher levels cost much more time for little gain.
const LEVEL: u32 = 1;
/// Bytes compressed per blocking task, so that no thread is held while a client reads.
const CHUNK_SIZE: usize = 256 * 1024;

/// Response compressor. Uses at most half of the CPUs.
#[derive(Clone, Debug)]
pub(crate) struct Gzip(Arc<Semaphore>);

impl Default for Gzip {
    fn default() -> Self {
        let processors = available_parallelism().map_or(1, NonZero::get);
        Self(Arc::new(Semaphore::new((processors / 2).max(1))))
    }
}

impl Gzip {
    /// Compresses `response` if it is large and the request `headers` accept gzip.
    pub(crate) fn compress(&self, headers: &HeaderMap, response: Response) -> Response {
        // A watch has no known length, and is never compressed.
        let length = response.body().size_hint().exact();
        let is_large = length.is_some_and(|bytes| bytes > THRESHOLD);
        if !is_large || !accepts_gzip(headers) || response.headers().contains_key(CONTENT_ENCODING) {
            return response;
        }

        let (mut head, body) = response.into_parts();
        head.headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        head.headers.append(VARY, HeaderValue::from_static("Accept-Encoding"));

        let compressor = Compressor {
            permits: Arc::clone(&self.0),
            body,
            encoder: GzEncoder::new(Vec::new(), Compression::new(LEVEL)),
        };
        let frames = stream::try_unfold(Some(compressor), |compressor| async move {
            match compressor {
                Some(compressor) => compressor.next().await.map(Some),
                None => Ok(None),
            }
        });
        Response::from_parts(head, BodyExt::boxed_unsync(StreamBody::new(frames)))
    }
}

/// Parses `Accept-Encoding` as kube-apiserver does: an entry with a weight (`gzip;q=1`) does not match.
fn accepts_gzip(headers: &HeaderMap) -> bool {
    let accepted = headers.get(ACCEPT_ENCODING).and_then(|value| value.to_str().ok());
    accepted.is_some_and(|list| list.split(',').any(|word| word.trim() == "gzip"))
}

/// State of a body that is being compressed.
struct Compressor {
    permits: Arc<Semaphore>,
    body: Body,
    encoder: GzEncoder<Vec<u8>>,
}

impl Compressor {
    /// Compresses the next chunk. Returns it with the remaining state, if any.
    async fn next(mut self) -> Result<(Frame<Bytes>, Option<Self>), BoxError> {
        let mut chunks = Vec::new();
        let mut size = 0;
        let mut is_last = false;
        while size < CHUNK_SIZE && !is_last {
            match self.body.frame().await.transpose()? {
                Some(frame) => {
                    if let Ok(data) = frame.into_data() {
                        size += data.len();
                        chunks.push(data);
                    }
                }
                None => is_last = true,
            }
        }

        let _permit = self.permits.acquire().await?;
        let mut encoder = self.encoder;
        let work = move || {
            chunks.iter().try_for_each(|data| encoder.write_all(data))?;
            if is_last {
                return Ok((encoder.finish()?, None));
            }
            Ok::<_, std::io::Error>((std::mem::take(encoder.get_mut()), Some(encoder)))
        };
        let (compressed, encoder) = tokio::task::spawn_blocking(work).await??;

        let permits = Arc::clone(&self.permits);
        let body = self.body;
        let rest = encoder.map(|encoder| Self { permits, body, encoder });
        Ok((Frame::data(compressed.into()), rest))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::read::GzDecoder;
    use hanse_apiserver::{body, response};
    use http::StatusCode;
    use std::io::Read as _;

    fn accept_encoding(encodings: &'static str) -> HeaderMap {
        HeaderMap::from_iter([(ACCEPT_ENCODING, HeaderValue::from_static(encodings))])
    }

    fn list_response(bytes: usize) -> Response {
        // The content varies, so that a misplaced chunk is detected.
        let text: Vec<u8> = (0..bytes).map(|n| b'a' + (n / 1000 % 26) as u8).collect();
        let pieces = text.chunks(60_000).map(Bytes::copy_from_slice).collect();
        response::with_body(StatusCode::OK, "application/json", body::chunks(pieces))
    }

    async fn bytes(response: Response) -> Vec<u8> {
        response.into_body().collect().await.unwrap().to_bytes().to_vec()
    }

    #[tokio::test]
    async fn large_responses_are_compressed_if_the_client_accepts_gzip() {
        let large = THRESHOLD as usize + 1;
        for (encodings, size, compressed) in [
            ("gzip", large, true),
            ("deflate, gzip", large, true),
            ("gzip", large - 1, false),
            ("gzip;q=1", large, false),
            ("br", large, false),
            ("", large, false),
        ] {
            let response = Gzip::default().compress(&accept_encoding(encodings), list_response(size));
            let encoding = response.headers().get(CONTENT_ENCODING).is_some();
            assert_eq!(encoding, compressed, "{encodings} {size}");
            assert_eq!(response.headers().contains_key(VARY), compressed);
            assert_eq!(response.body().size_hint().exact().is_none(), compressed);
        }
        assert!(!accepts_gzip(&HeaderMap::new()));
    }

    #[tokio::test]
    async fn compression_round_trips() {
        for size in [THRESHOLD as usize + 1, CHUNK_SIZE, 4 * CHUNK_SIZE + 7] {
            let plain = bytes(list_response(size)).await;
            let compressed = bytes(Gzip::default().compress(&accept_encoding("gzip"), list_response(size))).await;
            assert!(compressed.len() < plain.len() / 20, "{} of {size}", compressed.len());
            let mut decompressed = Vec::new();
            GzDecoder::new(compressed.as_slice())
                .read_to_end(&mut decompressed)
                .unwrap();
            assert!(decompressed == plain, "{size}");
        }
    }
}
