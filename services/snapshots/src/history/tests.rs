//! Tests of the history.

mod fixtures;
mod plans;
mod restores;
