//! Servers: the initial objects, and joining.

pub mod bootstrap;
pub mod join;
