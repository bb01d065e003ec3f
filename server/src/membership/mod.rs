//! The members of the Raft groups: founding, joining, recovery and the placement of leaders.

pub mod founding;
pub mod join;
pub(crate) mod leader_placement;
pub mod majority_loss;
pub(crate) mod objects;
pub(crate) mod recovery;
pub(crate) mod shared_settings;
