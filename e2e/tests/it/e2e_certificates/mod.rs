//! Renewal of certificates, and rotation of the CA and of encryption keys.

mod certificate_renewal;
mod key_rotation;
mod tenant_credentials;
