//! The main promises of Hanse. Each test has an installation of its own, and runs alone. The promises about faults are
//! in `chaos-tests`.

mod backup;
pub(crate) mod init_and_join;
mod membership;
mod quota_races;
mod readme_tour;
mod revocation;
mod secret_leaks;
