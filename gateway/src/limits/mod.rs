//! Limits per identity and per project (docs/design/0028-limits.md).
//!
//! - `limiter`: what an identity uses of this server, and the reserve for administrators.
//! - `quota`: the commit hook that enforces quotas on stored objects; `charges`: its records of usage per identity.
//! - `edits`: the rate of changes to an object that controllers write too, which that hook also enforces.
//! - `responses`: responses that clients have not read yet; `connections`: who holds the connections.
//! - `pool`: counters of what is in use, with reservations that end on drop.

mod charges;
mod connections;
mod edits;
mod limiter;
mod pool;
mod quota;
mod responses;

pub(crate) use connections::{Connection, Connections};
pub(crate) use limiter::{Account, Limiter};
pub(crate) use pool::Reservation;
pub(crate) use quota::{QuotaHook, RequestHooks};
pub(crate) use responses::Delivery;
