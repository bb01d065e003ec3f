//! Installation, membership and consistency of servers.

mod histories;
mod init_and_join;
mod membership;
mod read_your_writes;
mod shared_settings;
mod startup;
