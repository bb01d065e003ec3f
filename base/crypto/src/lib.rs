//! Certificates and encryption.
//!
//! - [`pki`], [`renewal`], [`revocation`]: certificates, their renewal, and revocation lists.
//! - [`seal`]: encryption of secrets.

pub mod pki;
pub mod renewal;
#[cfg(unix)]
pub mod revocation;
pub mod seal;
