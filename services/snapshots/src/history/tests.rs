//! Tests of the history.

mod plans;
mod restores;
