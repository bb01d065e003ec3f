//! `hanse node`: connects a kubelet to its tenant cluster through the tunnel (docs/design/0042-node-pools.md).
