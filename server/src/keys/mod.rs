//! Certificates and keys, and their rotation.
//!
//! - `secrets` loads them. [`keyring`] holds those that all servers share, and `rotation` changes them.
//! - `kms` calls the key service that encrypts the keyring. `resealing` replaces a seal key in the store.
//! - `member_keys` decides which keys the Raft port accepts.
//! - [`public_certificate`] reloads the certificate that browsers see. `certificates` exports expiry times.

pub(crate) mod certificates;
pub mod keyring;
mod kms;
pub(crate) mod member_keys;
pub mod public_certificate;
pub(crate) mod resealing;
pub(crate) mod rotation;
pub(crate) mod secrets;
