//! `hanse store` as a replacement for etcd.

mod limits;
mod socket;
mod watches;
