//! What the agent keeps in its connected cluster for control planes and spaces.
//!
//! - [`host_namespace`]: the namespaces that the agent owns.
//! - `host_limits`: the quotas and the admission policy of those namespaces.
//! - `ingresses`: the Services to which Ingresses lead.
//! - `backend_names`: keeps an ingress controller from confusing those of two namespaces.
//! - `storage_meter`: what those namespaces store in the cluster's etcd.
//! - `host_secrets`: the Secrets that pods mount as files.

pub(crate) mod backend_names;
pub(crate) mod host_limits;
pub mod host_namespace;
pub(crate) mod host_secrets;
pub(crate) mod ingresses;
pub(crate) mod storage_meter;
