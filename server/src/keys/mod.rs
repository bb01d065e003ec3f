//! Certificates and keys, and their rotation.

pub(crate) mod certificates;
pub mod keyring;
pub(crate) mod member_keys;
pub mod public_certificate;
pub(crate) mod rotation;
pub(crate) mod secrets;
