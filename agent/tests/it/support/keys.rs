//! Test CA and client keys of a tenant.

use hanse_api::Timestamp;
use hanse_api::fleet::intent::TenantPki;
use hanse_crypto::pki::{Ca, LeafSpec};

/// Generates a tenant CA and a PKI that contains only the admin key.
pub(crate) fn tenant_keys(now: Timestamp) -> (Ca, TenantPki) {
    let ca = Ca::generate("tenant", 1, now).unwrap();
    let admin = LeafSpec {
        common_name: "hanse:proxy".into(),
        organizations: vec!["system:masters".into()],
        client: true,
        days: 1,
        ..LeafSpec::default()
    };
    let pki = TenantPki {
        ca: ca.key_pair(),
        admin: ca.issue(&admin, now).unwrap(),
        ..TenantPki::default()
    };
    (ca, pki)
}
