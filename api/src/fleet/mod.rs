//! Regions, servers and connected clusters, and the placement of tenants on them.

pub mod backup_schedule;
pub mod backup_status;
pub mod cluster;
pub mod delegation;
pub mod diagnostics;
pub mod drill;
mod host_epochs;
pub mod intent;
pub mod internal;
pub mod keyring;
pub mod placement;
pub mod placement_policy;
pub mod placement_status;
pub mod quorum;
pub mod recovery_kit;
pub mod region;
pub mod repair_choice;
pub mod replacement;
pub mod requests;
pub mod residency;
pub mod server;
pub mod server_list;
pub mod storage;
pub mod store_choice;
pub mod store_group;
pub mod store_repair;
pub mod store_status;
pub mod survival;
pub mod survival_status;
pub mod uptime;
pub mod version_skew;

pub use cluster::{Cluster, ClusterSpec, ClusterStatus};
pub use delegation::{Delegation, RegionalRegistry, RegistryHeartbeat};
pub use drill::{Drill, DrillPhase, DrillSpec, DrillStatus, ProbeResult};
pub use hanse_meta::{GroupProgress, HostFence, StoreLimits};
pub use host_epochs::{HostEpochs, HostRole, MAX_DRAIN_TIME, SecondHost};
pub use internal::{
    AgentKey, AgentKeySpec, EnrolmentToken, EnrolmentTokenSpec, IntentObject, JoinToken, JoinTokenSpec, JoinTokenUse,
    RegionLease, RegionLeaseSpec, RevokedKey, RevokedKeySpec, TenantStore, TenantStoreSpec, agent_key,
};
pub use placement_policy::{PlacementPolicy, PlacementPolicySpec};
pub use placement_status::{
    HostChange, HostChangeReason, MoveRequest, PlacementStatus, Routes, StandbyFailure, StandbyStatus,
};
pub use region::{RaftGroupName, Region, RegionSpec, RegionStatus};
pub use server::{MemberRole, ReplicaStatus, RoundTrip, Server, ServerSpec, ServerStatus};
pub use store_group::{StoreClass, StoreGroup, StoreGroupIds, StoreGroupSpec, StoreGroupStatus};
pub use store_status::{MigrationPhase, MigrationStatus, StoreStatus};
pub use survival_status::{Survival, SurvivalLevel};
