//! Tenant clusters and spaces: their definitions, templates, sleep, upgrades and deletion.

pub(crate) mod adoption;
pub(crate) mod availability;
pub(crate) mod deleted_virtual_cluster;
pub(crate) mod deletion;
pub(crate) mod external_tenant;
pub(crate) mod force_deletion;
pub(crate) mod helm;
mod host_namespace;
pub(crate) mod import_space;
mod key_rotation;
pub(crate) mod kubernetes_version;
pub(crate) mod sleep;
pub(crate) mod space;
pub(crate) mod template;
pub(crate) mod template_admission;
pub(crate) mod template_preview;
pub(crate) mod unblock;
pub(crate) mod version_catalog;
pub(crate) mod virtual_cluster_instance;
