//! Rules of admission that need no installation. The server and `hanse migrate check` both call them, so they agree. A
//! kind whose rules fit into one module keeps them there.
//!
//! - `metadata`: labels, annotations, finalizers and owner references.
//! - `objects`: tenant clusters, templates, projects and secrets.
//! - [`access_key`]: requests for keys.

pub mod access_key;
mod metadata;
mod objects;

pub use metadata::validate_metadata;
pub use objects::{
    MAX_PROJECTS, validate_project, validate_project_secret, validate_release, validate_shared_secret, validate_space,
    validate_space_template, validate_template_fields, validate_tenant,
};
