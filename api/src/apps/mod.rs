//! Apps and their rules (docs/design/tenants.md#apps).
//!
//! - [`app`], [`app_instance`]: the two kinds. [`validation`] checks them.
//! - [`embedded`]: turns the `charts` and `apps` of a definition into instances.
//! - [`protocol`]: how an agent gets its work and reports the result.
//! - [`script`]: turns a Bash script into a release with a Job.
//! - `digest`: digests of the inputs of a release.

pub mod app;
pub mod app_instance;
pub mod dependencies;
mod digest;
pub mod embedded;
pub mod protocol;
pub mod script;
pub mod validation;

pub use app::App;
pub use app_instance::AppInstance;
pub use digest::digest;
