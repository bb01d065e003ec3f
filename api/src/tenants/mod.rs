//! Tenant clusters and spaces: their definitions, templates, sleep, upgrades and deletion.

pub mod config;
pub mod definition;
pub mod deleted;
pub mod deletion;
pub mod deprecated_apis;
pub mod encryption;
pub mod external;
pub mod helm_status;
pub mod host_name;
pub mod idle;
pub(crate) mod instance_kind;
pub mod instance_metadata;
pub mod issuer;
pub mod kubernetes_version;
pub mod loss;
mod node_kind;
mod parameter;
pub mod protobuf;
pub mod rollout;
pub mod secret_sync;
pub mod settings;
pub mod sleep;
pub mod sleep_status;
pub mod space;
pub mod store_usage;
pub mod template;
pub mod version_catalog;
pub mod virtual_cluster_instance;

pub use definition::Definition;
pub use deleted::{DeletedProject, DeletedProjectSpec, DeletedVirtualCluster, DeletedVirtualClusterSpec};
pub use instance_kind::InstanceKind;
pub use node_kind::NodeKind;
pub use parameter::Parameter;
pub use settings::Settings;
pub use template::{AppliedTemplate, TemplateRef, TemplateSpec, TemplateStatus, VirtualClusterTemplate};
pub use virtual_cluster_instance::{ClusterRef, Phase, VciSpec, VciStatus, VirtualClusterInstance};
