//! Production installations: runs the commands of the installation guides, and the procedures for operating them.

mod growth;
mod kubernetes;
mod machines;
mod upgrades;
mod versions;
