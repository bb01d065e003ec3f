//! Renders templates of tenant clusters. This crate has no I/O, clock or randomness.
//!
//! - `versions`: selects a version; `validation`: checks a template; `rendering`: renders it; `error`: their errors.
//! - `parameters`: checks the values of parameters; `definition`: finds the texts to render.
//! - `program`: parses a Go template; `evaluator`: runs it; `functions`: what it can call; `value`: its data.
//! - `budget`: the limits; `pattern`: regular expressions within them.
//! - `text`: strings that record their untrusted parts; `yaml`: detects YAML injection with them.
//! - [`app`]: the same rules for the versions, parameters and values of apps.
//! - [`namespace`]: renders the names of host namespaces.
//! - [`trial`]: renders a template before its tenant clusters, or their hosts, are known.
//! - [`update`]: decides when a template reaches a tenant cluster, and applies it.
//!
//! # Cost
//!
//! Templates and parameters are hostile input. An ordinary render takes well under a millisecond. A hostile one is
//! stopped by a deterministic budget after a fraction of a second and about 100 MiB of memory at most, and fits in a
//! 2 MiB stack. Async code must therefore call [`render`], [`preview`], [`validate`] and [`trial`] through the
//! `cpu_shares` of `hanse-base`. [`select`] is cheap.
//! See `docs/design/tenants.md#the-template-engine`.

pub mod app;
mod budget;
mod definition;
mod error;
mod evaluator;
mod functions;
pub mod namespace;
mod parameters;
mod pattern;
mod program;
mod rendering;
#[cfg(test)]
mod tests;
mod text;
pub mod trial;
pub mod update;
mod validation;
mod value;
mod versions;
mod yaml;

pub use error::TemplateError;
pub use rendering::{BuiltIns, preview, render};
pub use validation::validate;
pub use versions::{Selected, select};
