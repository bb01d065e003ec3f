//! Fair shares of what customers have in common: when a resource is full, its largest holder loses
//! (docs/design/fair-shares.md#fair-shares).
//!
//! - [`Holder`]: who is charged. It is a project, or a network before login.
//! - [`Holdings`]: decides who loses. It does no I/O.
//! - [`excess`]: the same decision for records that are too many to list.
//! - [`Pool`]: [`Holdings`] that tasks share. It tells them of an [`Eviction`], and has a [`Meter`].
//! - [`rate`]: the token bucket behind the limits on rates.

mod division;
mod holder;
mod holdings;
mod meter;
mod pool;
pub mod rate;

pub use division::excess;
pub use holder::Holder;
pub use holdings::{Admitted, Capacity, EntryId, Holdings};
pub use meter::Meter;
pub use pool::{Eviction, OverShare, Pool, Pools, Share};
