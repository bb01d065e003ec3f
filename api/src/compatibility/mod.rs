//! Compatibility with the manifests of vCluster Platform (docs/guides/migrate-from-vcluster-platform.md).
//!
//! - `finding`: what is reported about a field, in warnings, in the condition `SpecSupported` and by the CLI.
//! - [`fields`]: the fields of its kinds that Hanse does not implement. [`crate::tenants::config`] has those of a
//!   tenant cluster's definition.

pub mod fields;
mod finding;

pub use finding::{Finding, Impact, SPEC_SUPPORTED, condition, warnings};
