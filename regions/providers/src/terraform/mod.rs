//! The provider that runs OpenTofu.

mod installation;

pub use installation::Tofu;
