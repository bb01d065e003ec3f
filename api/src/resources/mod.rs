//! Spec, status and validation of each kind, one module per kind.

pub mod access_key;
pub mod app;
pub mod app_instance;
pub mod argocd;
pub mod cluster;
pub mod cluster_access;
pub mod definition;
pub mod deletion;
pub mod drill;
pub mod gpu_reservation;
pub mod helm_status;
pub mod identity;
pub mod identity_provider;
mod instance_kind;
pub mod instance_metadata;
pub mod internal;
pub mod node_catalog;
pub mod node_claim;
pub mod node_credential;
pub mod node_environment;
pub mod node_ledger;
pub mod node_log;
pub mod node_pool;
pub mod node_profile;
pub mod node_provider;
pub mod node_type;
pub mod node_validation;
pub mod oidc;
pub mod placement_policy;
pub mod placement_status;
pub mod price_list;
pub mod project;
pub mod region;
pub mod restore;
pub mod rollout;
pub mod secret;
pub mod server;
pub mod sleep_status;
pub mod snapshot;
pub mod template;
pub mod user;
pub mod virtual_cluster_instance;
pub mod webhook;

pub use access_key::{
    AccessKey, AccessKeySpec, AccessKeyStatus, KeyActivity, KeyActivitySpec, KeyBinding, KeyReference, PreviousSecret,
};
pub use app::App;
pub use app_instance::AppInstance;
pub use cluster::{Cluster, ClusterSpec, ClusterStatus};
pub use cluster_access::{ClusterAccess, ClusterAccessSpec};
pub use definition::Definition;
pub use deletion::{DeletedProject, DeletedProjectSpec, DeletedVirtualCluster, DeletedVirtualClusterSpec};
pub use drill::{Drill, DrillPhase, DrillSpec, DrillStatus, ProbeResult};
pub use gpu_reservation::GpuReservation;
pub use hanse_meta::{GroupProgress, StoreLimits};
pub use identity::{
    Identity, IdentitySpec, LoginGrant, LoginGrantSpec, LoginSession, LoginSessionSpec, Password, PasswordSpec,
    SignOut, SignOutSpec, SpentLogin, SpentLoginSpec,
};
pub use identity_provider::{IdentityProvider, IdentityProviderSpec};
pub use instance_kind::InstanceKind;
pub use internal::{
    AgentKey, AgentKeySpec, EnrolmentToken, EnrolmentTokenSpec, IntentObject, JoinToken, JoinTokenSpec, JoinTokenUse,
    RegionLease, RegionLeaseSpec, RevokedKey, RevokedKeySpec, TenantStore, TenantStoreSpec, agent_key,
};
pub use node_claim::NodeClaim;
pub use node_credential::NodeCredential;
pub use node_environment::NodeEnvironment;
pub use node_ledger::NodeLedger;
pub use node_log::NodeLog;
pub use node_pool::NodePoolSet;
pub use node_profile::NodeProfile;
pub use node_provider::NodeProvider;
pub use node_type::NodeType;
pub use oidc::{OidcClient, OidcClientSpec, OidcGrant, OidcGrantSpec, OidcKey, OidcKeySpec};
pub use placement_policy::{PlacementPolicy, PlacementPolicySpec};
pub use placement_status::{HostChange, HostChangeReason, MoveRequest, PlacementStatus};
pub use project::{Project, ProjectSpec, ProjectStatus};
pub use region::{RaftGroupName, Region, RegionSpec, RegionStatus};
pub use secret::{ProjectSecret, SecretSpec};
pub use server::{MemberRole, RoundTrip, Server, ServerSpec, ServerStatus};
pub use snapshot::Snapshot;
pub use template::{AppliedTemplate, Parameter, TemplateRef, TemplateSpec, TemplateStatus, VirtualClusterTemplate};
pub use user::{
    ClusterRoleTemplate, ClusterRoleTemplateSpec, EntityInfo, RoleName, Team, TeamSpec, User, UserSpec, UserStatus,
};
pub use virtual_cluster_instance::{ClusterRef, Phase, VciSpec, VciStatus, VirtualClusterInstance};
