//! Leader election. openraft runs the elections, and this module shortens the time during which there is no leader.
//!
//! - `preconnect` opens the connections between voters before an election needs them.
//! - `failure_detector` starts an election as soon as the leader's process has died.
//! - `pre_vote` keeps this server from campaigning against a candidate that it has just supported.
//! - `timeouts` avoids needless elections on slow or lossy links.
//! - `transfer` moves the leadership before the leader stops or is removed.

pub(crate) mod failure_detector;
pub(crate) mod pre_vote;
pub(crate) mod preconnect;
pub(crate) mod timeouts;
pub(crate) mod transfer;
