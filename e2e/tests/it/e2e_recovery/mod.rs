//! Recovery from an interrupted start, from the loss of a host or a majority, and from backups.

mod forced_deletion;
mod interrupted_init;
mod interrupted_up;
mod majority_loss;
mod restore_controllers;
pub(crate) mod restore_intents;
mod restore_tenant;
mod total_loss;
