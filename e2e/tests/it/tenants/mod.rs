//! Tests of tenant clusters that restart their agent or need several regions, and so have their own installation.

mod config;
mod forced_deletion;
mod grants;
mod isolation;
mod quota_races;
