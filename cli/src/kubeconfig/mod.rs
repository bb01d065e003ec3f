//! Kubeconfig support: builds Hanse's entries and writes them without changing other entries.
//!
//! `edit` transforms the text and `merge` keeps the user's settings, both without I/O. `store` locates, locks and
//! writes the files.

pub(crate) mod edit;
pub(crate) mod entries;
mod merge;
pub(crate) mod store;

pub(crate) use edit::Changes;
pub(crate) use entries::{ConnectionInfo, ContextTarget};
