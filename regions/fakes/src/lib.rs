//! Fakes that the controllers' scripted tests and the deterministic simulation share.

mod cloud;
mod faulty_store;

pub use cloud::{Cloud, Inventory, Purchase};
pub use faulty_store::{FaultyStore, LinkState};
