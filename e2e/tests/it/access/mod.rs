//! Members, grants and quotas.

pub(crate) mod grants;
mod members;
pub mod quotas;
mod secret_sources;
