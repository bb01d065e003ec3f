//! The rules of apps (docs/design/0058-apps.md). Their resources are in [`crate::apps::app`] and
//! [`crate::apps::app_instance`].
//!
//! - [`validation`]: checks apps and instances.
//! - [`embedded`]: turns the `charts` and `apps` of a definition into instances.
//! - [`protocol`]: how an agent gets its work and reports the result.

pub mod app;
pub mod app_instance;
mod digest;
pub mod embedded;
pub mod protocol;
pub mod validation;

pub use app::App;
pub use app_instance::AppInstance;
pub use digest::digest;
