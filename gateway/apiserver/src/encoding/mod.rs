//! Encoding of objects, lists and watch events as JSON.
//!
//! - `table`: the formats that a client may ask for.
//! - `raw`: copies stored bytes without decoding them.
//! - `stream`: writes lists in chunks, and watch events.
//! - `cache`: encodes each watch event once for all watchers.

pub(crate) mod cache;
pub mod raw;
pub mod stream;
pub(crate) mod table;
