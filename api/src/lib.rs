//! API types of Hanse and the pure rules that apply to them.
//!
//! This crate has no I/O, clock, randomness or async runtime. Wire formats follow Kubernetes (`metav1`) and vCluster
//! Platform (`management.loft.sh/v1`). Kinds that are specific to Hanse are in `hanse.dev/v1`.

pub mod access;
pub mod audit;
pub mod delivery;
pub mod intent;
pub mod kinds;
pub mod members;
pub mod meta;
pub mod name;
pub mod ownership;
pub mod placement;
pub mod resources;
pub mod status;
pub mod time;

pub use meta::{Condition, ObjectMeta};
pub use status::{Cause, Reason, Status};
pub use time::Timestamp;
