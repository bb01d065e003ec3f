//! Basic API types that the crates of `base/` and the storage crates need. `hanse-api` re-exports them.
//!
//! They are in a separate crate so that a change to a resource does not recompile the storage crates. Like `hanse-api`,
//! this crate has no I/O, clock, randomness or async runtime.
//!
//! - [`object`], [`status`], [`time`]: `ObjectMeta`, `Status` and `Time` of Kubernetes' `metav1`.
//! - [`condition`]: status conditions.
//! - [`json`]: strict decoding, so that all readers of an object see the same value.
//! - [`name`]: validation of names and labels.
//! - [`kinds`]: names of kinds and API groups.
//! - [`audit`]: the hash chain of the audit log.

mod artifact;
pub mod audit;
pub mod condition;
pub mod json;
mod key_pair;
pub mod kinds;
pub mod name;
pub mod object;
mod resource;
pub mod status;
mod store;
pub mod time;

pub use artifact::Artifact;
pub use condition::{Condition, ConditionStatus, Conditions};
pub use key_pair::KeyPair;
pub use object::ObjectMeta;
pub use resource::Resource;
pub use status::{ApiResult, Cause, Reason, Status};
pub use store::{GroupProgress, HostFence, StoreLimits};
pub use time::Timestamp;
