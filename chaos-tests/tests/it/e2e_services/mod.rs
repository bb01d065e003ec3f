//! Slow tests of the operational services: snapshots, monitoring, usage, notifications and GitOps.

mod argocd;
mod monitoring;
mod restore;
mod snapshots;
mod storage;
mod usage;
mod webhooks;
