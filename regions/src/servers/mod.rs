//! Servers: the initial objects, joining, and the rotation of the installation's keys.

pub mod bootstrap;
pub mod join;
pub mod key_rotation;

pub use key_rotation::KeyRotation;
