//! One HTTP exchange over one pair of byte streams: head, DATA frames, trailers, end of stream.
//!
//! The code is generic over the streams, so it runs over any transport and is tested without a network. A body ends
//! with exactly one trailers frame, which may be empty, followed by a clean end of the stream. Any other ending is a
//! truncation and an error. An aborted stream carries a [`crate::error_code::Code`].

pub(crate) mod client;
pub(crate) mod reader;
pub(crate) mod server;
pub(crate) mod splice;
pub(crate) mod writer;

#[cfg(test)]
mod tests;
