//! Limits per identity and per project (docs/design/0028-limits.md).
//!
//! - `limiter`: what an identity uses of this server, and the reserve for administrators.
//! - `quota`: the commit hook that enforces quotas on stored objects; `charges`: its records of usage per identity.

mod charges;
mod limiter;
mod quota;

pub(crate) use limiter::{Account, Limiter, Reservation};
pub(crate) use quota::QuotaHook;
