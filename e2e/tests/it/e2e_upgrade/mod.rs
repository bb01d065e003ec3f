//! An upgrade from an earlier build, and restores of the backups of earlier builds.

mod content;
mod fixtures;
mod rolling;
