//! Limits per identity and per project (docs/design/quotas.md#limits-on-stored-objects).
//!
//! - `limiter`: what an identity uses of this server; `shares`: what all customers have in common.
//! - `quota`: the commit hook that enforces quotas on stored objects; `charges`: its records of usage per identity.
//! - `ledger`: those quotas in the terms of the ledger.
//! - `edits`: the rate of changes to an object that controllers write too, which the hook also enforces.
//! - `responses`: responses that clients have not read yet.
//! - `pool`: counters of what is in use, with reservations that end on drop.

mod charges;
mod edits;
mod ledger;
mod limiter;
mod pool;
mod quota;
mod responses;
mod shares;

pub(crate) use limiter::{Account, Limiter};
pub(crate) use pool::Reservation;
pub(crate) use quota::{QuotaHook, RequestHooks};
pub(crate) use shares::{Connection, Shares};
