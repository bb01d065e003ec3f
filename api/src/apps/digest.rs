//! Digests of the inputs of a release.

use data_encoding::HEXLOWER;
use sha2::{Digest as _, Sha256};

/// Returns 32 hexadecimal digits of the SHA-256 of `text`.
pub fn digest(text: &str) -> String {
    let mut digest = HEXLOWER.encode(&Sha256::digest(text));
    digest.truncate(32);
    digest
}
