//! The Rust type of each kind.

macro_rules! resources {
    ($($type:ty => $kind:ident,)*) => {
        $(impl hanse_meta::Resource for $type {
            const KIND: crate::kinds::KindName = crate::kinds::$kind;
        })*
    };
}

resources! {
    crate::limits::quota::Charge => CHARGES,
    crate::nodes::report::NodeObservation => NODE_OBSERVATIONS,
    crate::quota::QuotaAccount => QUOTA_ACCOUNTS,
    crate::resources::access_key::AccessKey => ACCESS_KEYS,
    crate::resources::access_key::KeyActivity => KEY_ACTIVITIES,
    crate::resources::app::App => APPS,
    crate::resources::app_instance::AppInstance => APP_INSTANCES,
    crate::resources::cluster::Cluster => CLUSTERS,
    crate::resources::cluster_access::ClusterAccess => CLUSTER_ACCESSES,
    crate::resources::deletion::DeletedVirtualCluster => DELETED_VIRTUAL_CLUSTERS,
    crate::resources::deletion::DeletedProject => DELETED_PROJECTS,
    crate::resources::drill::Drill => DRILLS,
    crate::resources::gpu_reservation::GpuReservation => GPU_RESERVATIONS,
    crate::resources::identity::Identity => IDENTITIES,
    crate::resources::identity::LoginGrant => LOGIN_GRANTS,
    crate::resources::identity::LoginSession => LOGIN_SESSIONS,
    crate::resources::identity::Password => PASSWORDS,
    crate::resources::identity::SignOut => SIGN_OUTS,
    crate::resources::identity::SpentLogin => SPENT_LOGINS,
    crate::resources::identity_provider::IdentityProvider => IDENTITY_PROVIDERS,
    crate::resources::internal::TenantStore => TENANT_STORES,
    crate::resources::internal::IntentObject => INTENTS,
    crate::resources::internal::EnrolmentToken => ENROLMENT_TOKENS,
    crate::resources::internal::AgentKey => AGENT_KEYS,
    crate::resources::internal::JoinToken => JOIN_TOKENS,
    crate::resources::internal::RevokedKey => REVOKED_KEYS,
    crate::resources::internal::RegionLease => REGION_LEASES,
    crate::resources::node_claim::NodeClaim => NODE_CLAIMS,
    crate::resources::node_credential::NodeCredential => NODE_CREDENTIALS,
    crate::resources::node_environment::NodeEnvironment => NODE_ENVIRONMENTS,
    crate::resources::node_ledger::NodeLedger => NODE_LEDGERS,
    crate::resources::node_log::NodeLog => NODE_LOGS,
    crate::resources::node_pool::NodePoolSet => NODE_POOL_SETS,
    crate::resources::node_profile::NodeProfile => NODE_PROFILES,
    crate::resources::node_provider::NodeProvider => NODE_PROVIDERS,
    crate::resources::node_type::NodeType => NODE_TYPES,
    crate::resources::oidc::OidcClient => OIDC_CLIENTS,
    crate::resources::oidc::OidcGrant => OIDC_GRANTS,
    crate::resources::oidc::OidcKey => OIDC_KEYS,
    crate::resources::placement_policy::PlacementPolicy => PLACEMENT_POLICIES,
    crate::resources::price_list::PriceList => PRICE_LISTS,
    crate::resources::project::Project => PROJECTS,
    crate::resources::region::Region => REGIONS,
    crate::resources::secret::ProjectSecret => PROJECT_SECRETS,
    crate::resources::server::Server => SERVERS,
    crate::resources::snapshot::Snapshot => SNAPSHOTS,
    crate::resources::template::VirtualClusterTemplate => VIRTUAL_CLUSTER_TEMPLATES,
    crate::resources::user::User => USERS,
    crate::resources::user::Team => TEAMS,
    crate::resources::user::ClusterRoleTemplate => CLUSTER_ROLE_TEMPLATES,
    crate::resources::virtual_cluster_instance::VirtualClusterInstance => VIRTUAL_CLUSTER_INSTANCES,
    crate::resources::webhook::Webhook => WEBHOOKS,
}
