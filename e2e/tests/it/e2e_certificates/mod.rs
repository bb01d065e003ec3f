//! Renewal of certificates, rotation of the CA and of encryption keys, and key services.

mod certificate_renewal;
mod key_rotation;
mod key_service;
mod resealing;
mod tenant_credentials;
