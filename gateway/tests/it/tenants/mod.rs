//! Tests of tenant clusters, spaces and templates.

pub(crate) mod adoption;
pub(crate) mod availability;
pub(crate) mod config;
pub(crate) mod deletion;
pub(crate) mod external_tenants;
pub(crate) mod forced_deletion;
pub(crate) mod kubernetes_versions;
pub(crate) mod settings;
pub(crate) mod sleep;
pub(crate) mod spaces;
pub(crate) mod template_previews;
pub(crate) mod templates;
pub(crate) mod unsupported_fields;
