//! The ledger, which keeps stored usage within its limits on all servers and in all regions
//! (docs/design/quotas.md#the-ledger).
//!
//! A feature supplies a [`Count`]. It then calls [`Ledger::reserve`], and commits [`Ledger::guard`] with its change.
//!
//! - `ledger`: decides whether a change fits.
//! - `scope`: what shares a limit, and the guards that order its reservations; `sweep`: deletes idle guards.
//! - [`allowances`]: the parts of the limits that regions hold.
//! - `retry`: repeats a reservation after a conflict; `table`: per-key state in memory.

pub mod allowances;
mod ledger;
mod retry;
mod scope;
mod sweep;
mod table;
#[cfg(test)]
mod tests;

pub use ledger::{Balance, Count, Ledger, MAX_WAIT, Needs, RETRY_INTERVAL, Refusal, check_tenant, reserve_one};
pub use retry::{Turns, busy, busy_if_conflict, commit};
pub use scope::{Class, Scope, guard};
pub use sweep::GuardSweep;
pub use table::Table;
