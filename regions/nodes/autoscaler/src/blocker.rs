//! Reasons why a machine cannot be claimed.

use std::fmt;

/// Maximum length of a message, in bytes. Messages quote text that tenants control.
const MAX_MESSAGE_BYTES: usize = 512;
/// Maximum length of one quoted text, in bytes, so that it does not displace the remedy.
const MAX_QUOTE_BYTES: usize = 200;

/// The reason why something waits, for a condition or an event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blocker {
    /// Machine-readable reason, such as `GpuQuotaExceeded`.
    pub reason: &'static str,
    /// Explanation, with what would help.
    pub message: String,
}

impl Blocker {
    pub(crate) fn new(reason: &'static str, mut message: String) -> Self {
        message.truncate(message.floor_char_boundary(MAX_MESSAGE_BYTES));
        Self { reason, message }
    }
}

impl fmt::Display for Blocker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Blocker {}

/// Returns the beginning of a text that a tenant controls.
pub(crate) fn clip(text: &str) -> &str {
    &text[..text.floor_char_boundary(MAX_QUOTE_BYTES)]
}
