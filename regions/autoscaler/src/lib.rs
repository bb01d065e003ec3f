//! The pure rules of node pools (docs/design/0042-node-pools.md): which machines to claim, and which to release.
