//! `hanse store` as a replacement for etcd.

mod full;
mod limits;
mod socket;
mod watches;
