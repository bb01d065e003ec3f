//! The rules of apps (docs/design/0058-apps.md). Their resources are in [`crate::resources::app`] and
//! [`crate::resources::app_instance`].
//!
//! - [`validation`]: checks apps and instances.
//! - [`embedded`]: turns the `charts` and `apps` of a definition into instances.
//! - [`protocol`]: how an agent gets its work and reports the result.

pub mod embedded;
pub mod protocol;
pub mod validation;

use data_encoding::HEXLOWER;
use sha2::{Digest as _, Sha256};

/// Returns 32 hexadecimal digits of the SHA-256 of `text`.
pub fn digest(text: &str) -> String {
    let mut digest = HEXLOWER.encode(&Sha256::digest(text));
    digest.truncate(32);
    digest
}
