//! Snapshots, restores and scheduled backups, with a real S3 server and with faults.

mod emulators;
mod encryption;
mod history;
mod restore;
mod scheduled_backups;
mod snapshots;
mod storage;
