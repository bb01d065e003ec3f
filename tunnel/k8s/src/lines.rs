//! Splits a streaming response into lines of bounded length.

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;

/// Reason why the next line cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LineError {
    /// The line exceeds the limit.
    TooLong,
    /// The response has failed.
    Connection,
}

/// The lines of a response.
pub struct Lines<B> {
    body: B,
    buffer: BytesMut,
    max_bytes: usize,
}

impl<B: http_body::Body<Data = Bytes> + Unpin> Lines<B> {
    /// Reads `body`, whose lines may have `max_bytes`.
    pub fn new(body: B, max_bytes: usize) -> Self {
        Self {
            body,
            buffer: BytesMut::new(),
            max_bytes,
        }
    }

    /// Returns the next complete line, or `None` at the end of the response. This function is cancel safe.
    ///
    /// # Errors
    ///
    /// Returns an error if the line is too long, or the response fails.
    pub async fn next(&mut self) -> Result<Option<BytesMut>, LineError> {
        let mut searched = 0;
        loop {
            if let Some(offset) = self.buffer[searched..].iter().position(|byte| *byte == b'\n') {
                return Ok(Some(self.buffer.split_to(searched + offset + 1)));
            }
            searched = self.buffer.len();
            if searched > self.max_bytes {
                return Err(LineError::TooLong);
            }
            let Some(frame) = self.body.frame().await else {
                return Ok(None);
            };
            if let Ok(data) = frame.map_err(|_failed| LineError::Connection)?.into_data() {
                self.buffer.extend_from_slice(&data);
            }
        }
    }
}
