//! A certificate with its private key, which never appears in debug output.

use serde::{Deserialize, Serialize};
use std::fmt;

/// A certificate and its private key, PEM.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyPair {
    /// Certificate (chain), PEM.
    pub cert: String,
    /// Private key, PKCS#8 PEM.
    pub key: String,
}

impl fmt::Debug for KeyPair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeyPair(..)")
    }
}
