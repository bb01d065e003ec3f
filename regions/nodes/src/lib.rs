//! Controllers of node claims, pools and types (docs/design/0042-node-pools.md).

pub mod credentials;
