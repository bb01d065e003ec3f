//! The checks of `hanse doctor` and of the web UI's operations page
//! (`docs/design/servers.md#diagnostics-and-recovery`).
//!
//! A server collects the [`facts`], and the [`rules`] turn them into findings. The [`verdict`] sums those up.

pub mod facts;
pub mod rules;
#[cfg(test)]
mod tests;
pub mod verdict;
