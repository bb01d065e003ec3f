//! Kubeconfig support: builds Hanse's entries and writes them without changing other entries.
//!
//! `edit` transforms the text and does no I/O. `store` locates, locks and writes the files.

pub(crate) mod edit;
pub(crate) mod entries;
pub(crate) mod store;

pub(crate) use edit::Changes;
pub(crate) use entries::{ConnectionInfo, ContextTarget};
