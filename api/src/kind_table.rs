//! The table of kinds: one declaration for each, with its names, its Rust type and its properties.
//!
//! [`crate::kinds`] expands the table into constants, and [`crate::stored`] into implementations of `Resource` and
//! decoders. The types can therefore use the constants without an import cycle.
//!
//! A declaration gives the type in one of four ways:
//!
//! - `user_written(T)`: every write must decode as `T`, and is stored as its user spelled it.
//! - `user_written_as(T)`: the same, but `T` is the `Resource` of another kind. Use `api_of` to reach the objects.
//! - `server_written(T)`: only servers write the objects, so the API server checks only their metadata.
//! - `untyped()`: this crate has no type for the kind.
//!
//! References to a deleted user are removed in the order of the table, after the credentials. A kind must therefore
//! come before the kinds that hold copies of its objects.

/// Calls the macro `$expand` with all declarations.
macro_rules! with_kinds { ($expand:ident) => { $expand! {
    // Credentials, in the order of their removal: first what creates keys, and last what revokes them.

    /// Hashed and sealed passwords, by user name.
    PASSWORDS: server_written(access::identity::Password) = internal("Password", "passwords",
        Internal { namespaced: false, audit: Audit::Requests, subjects: Subjects::Credential, sealed: false });
    /// Links between identity provider accounts and users.
    IDENTITIES: user_written(access::identity::Identity) = served(HANSE_GROUP, "Identity", "identities", Traits {
        audit: Audit::Always, access: Access::None, subjects: Subjects::Credential, project: InProject::No,
        control: Control::None, shareable: false, sealed: false, secret: false });
    /// Refresh token and last revalidation of each identity. The namespace is the UID of its user.
    IDENTITY_CHECKS: server_written(access::identity::IdentityCheck) = internal("IdentityCheck", "identitychecks",
        Internal { namespaced: true, audit: Audit::Never, subjects: Subjects::Credential, sealed: true });
    /// Access keys as they are stored: by ID, with the hash of the secret.
    ACCESS_KEYS: user_written(access::access_key::AccessKey) = served(LOFT_GROUP, "AccessKey", "accesskeys", Traits {
        audit: Audit::Always, access: Access::None, subjects: Subjects::Credential, project: InProject::No,
        control: Control::None, shareable: false, sealed: false, secret: true });
    /// Grants that users have given to OIDC clients.
    OIDC_GRANTS: server_written(access::oidc::OidcGrant) = served(HANSE_GROUP, "OidcGrant", "oidcgrants", Traits {
        audit: Audit::Always, access: Access::None, subjects: Subjects::Credential, project: InProject::No,
        control: Control::None, shareable: false, sealed: false, secret: false });
    /// Times at which users signed out of all sessions, by user name.
    SIGN_OUTS: server_written(access::identity::SignOut) = internal("SignOut", "signouts",
        Internal { namespaced: false, audit: Audit::Requests, subjects: Subjects::Credential, sealed: false });

    // Records of the servers, which the management API does not serve.

    /// Last-use times of access keys.
    KEY_ACTIVITIES: server_written(access::access_key::KeyActivity) = internal("KeyActivity", "keyactivities",
        Internal { namespaced: false, audit: Audit::Requests, subjects: Subjects::None, sealed: false });
    /// Records of keys created from configuration, so that a revoked key is not recreated.
    BOOTSTRAP_KEYS: untyped() = internal("BootstrapKey", "bootstrapkeys",
        Internal { namespaced: false, audit: Audit::Requests, subjects: Subjects::None, sealed: false });
    /// Records of what each identity has stored, for its quotas.
    CHARGES: server_written(access::limits::quota::Charge) = internal("Charge", "charges",
        Internal { namespaced: true, audit: Audit::Never, subjects: Subjects::None, sealed: false });
    /// Objects that order the reservations in each scope of the ledger.
    QUOTA_GUARDS: untyped() = internal("QuotaGuard", "quotaguards",
        Internal { namespaced: true, audit: Audit::Never, subjects: Subjects::None, sealed: false });
    /// The object that is rewritten whenever guards are deleted.
    QUOTA_SWEEPS: untyped() = internal("QuotaSweep", "quotasweeps",
        Internal { namespaced: false, audit: Audit::Never, subjects: Subjects::None, sealed: false });
    /// Compute usage and reservations of each tenant cluster that has a compute quota.
    QUOTA_ACCOUNTS: server_written(access::quota::QuotaAccount) = internal("QuotaAccount", "quotaaccounts",
        Internal { namespaced: true, audit: Audit::Never, subjects: Subjects::None, sealed: false });
    /// The parts of limits that the management group has allotted to each regional registry.
    ALLOTMENTS: server_written(access::quota::allowance::StoredAllotment) =
        internal("Allotment", "allotments",
        Internal { namespaced: true, audit: Audit::Never, subjects: Subjects::None, sealed: false });
    /// What each registry uses, wants and has returned of them.
    ALLOWANCE_REPORTS: server_written(access::quota::allowance::AllowanceReport) =
        internal("AllowanceReport", "allowancereports",
        Internal { namespaced: true, audit: Audit::Never, subjects: Subjects::None, sealed: false });
    /// Events that wait for delivery to a webhook.
    WEBHOOK_DELIVERIES: untyped() = internal("WebhookDelivery", "webhookdeliveries",
        Internal { namespaced: true, audit: Audit::Requests, subjects: Subjects::None, sealed: true });
    /// The quotas of each project that were reported as nearly used.
    QUOTA_ALERTS: untyped() = internal("QuotaAlert", "quotaalerts",
        Internal { namespaced: false, audit: Audit::Requests, subjects: Subjects::None, sealed: false });
    /// The one object that orders the creation of drills.
    DRILL_LOCKS: untyped() = internal("DrillLock", "drilllocks",
        Internal { namespaced: false, audit: Audit::Never, subjects: Subjects::None, sealed: false });
    /// Approvals given in a browser to clients that are waiting to log in.
    LOGIN_GRANTS: server_written(access::identity::LoginGrant) = internal("LoginGrant", "logingrants",
        Internal { namespaced: false, audit: Audit::Never, subjects: Subjects::None, sealed: false });
    /// Identity provider sessions, which let a provider end a login to Hanse.
    LOGIN_SESSIONS: server_written(access::identity::LoginSession) = internal("LoginSession", "loginsessions",
        Internal { namespaced: false, audit: Audit::Requests, subjects: Subjects::None, sealed: false });
    /// Records of used logins, to prevent replay.
    SPENT_LOGINS: server_written(access::identity::SpentLogin) = internal("SpentLogin", "spentlogins",
        Internal { namespaced: false, audit: Audit::Never, subjects: Subjects::None, sealed: false });
    /// Host, epoch and sealed PKI of each tenant cluster. Never served, because it contains keys.
    TENANT_STORES: server_written(fleet::internal::TenantStore) = internal("TenantStore", "tenantstores",
        Internal { namespaced: true, audit: Audit::Requests, subjects: Subjects::None, sealed: false });
    /// `TenantStore` of each deleted tenant cluster whose key space is not dropped yet.
    RETAINED_STORES: untyped() = internal("RetainedStore", "retainedstores",
        Internal { namespaced: true, audit: Audit::Requests, subjects: Subjects::None, sealed: false });
    /// The one object that records which IDs of store groups are in use.
    STORE_GROUP_IDS: server_written(fleet::store_group::StoreGroupIds) = internal("StoreGroupIds", "storegroupids",
        Internal { namespaced: false, audit: Audit::Never, subjects: Subjects::None, sealed: false });
    /// Generation of the registry of each regional store group, by the group's ID.
    REGIONAL_REGISTRIES: server_written(fleet::delegation::RegionalRegistry) =
        internal("RegionalRegistry", "regionalregistries",
        Internal { namespaced: false, audit: Audit::Requests, subjects: Subjects::None, sealed: false });
    /// Last contact with each of those registries.
    REGISTRY_HEARTBEATS: server_written(fleet::delegation::RegistryHeartbeat) =
        internal("RegistryHeartbeat", "registryheartbeats",
        Internal { namespaced: false, audit: Audit::Never, subjects: Subjects::None, sealed: false });
    /// Records in a region that both registries have had the claim or environment whose UID is its name.
    CLAIM_RECEIPTS: untyped() = internal("ClaimReceipt", "claimreceipts",
        Internal { namespaced: true, audit: Audit::Never, subjects: Subjects::None, sealed: false });
    /// Desired state for the agent of each connected cluster.
    INTENTS: server_written(fleet::internal::IntentObject) = internal("Intent", "intents",
        Internal { namespaced: false, audit: Audit::Requests, subjects: Subjects::None, sealed: true });
    /// One tenant, space or role of an intent. The namespace is the name of the connected cluster.
    INTENT_RECORDS: untyped() = internal("IntentRecord", "intentrecords",
        Internal { namespaced: true, audit: Audit::Requests, subjects: Subjects::None, sealed: true });
    /// One-time enrolment tokens of agents, hashed.
    ENROLMENT_TOKENS: server_written(fleet::internal::EnrolmentToken) =
        internal("EnrolmentToken", "enrolmenttokens",
        Internal { namespaced: false, audit: Audit::Always, subjects: Subjects::None, sealed: false });
    /// Hash of the key that identifies the agent of each connected cluster.
    AGENT_KEYS: server_written(fleet::internal::AgentKey) = internal("AgentKey", "agentkeys",
        Internal { namespaced: false, audit: Audit::Requests, subjects: Subjects::None, sealed: false });
    /// Hashed one-time tokens for joining new servers. A separate kind ensures that an agent's token can never enrol a
    /// server.
    JOIN_TOKENS: server_written(fleet::internal::JoinToken) = internal("JoinToken", "jointokens",
        Internal { namespaced: false, audit: Audit::Always, subjects: Subjects::None, sealed: false });
    /// Key hashes of removed servers, whose certificates are rejected.
    REVOKED_KEYS: server_written(fleet::internal::RevokedKey) = internal("RevokedKey", "revokedkeys",
        Internal { namespaced: false, audit: Audit::Never, subjects: Subjects::None, sealed: false });
    /// The installation's keys after a rotation, encrypted for each server, and the progress of resealing.
    KEYRINGS: untyped() = internal("Keyring", "keyrings",
        Internal { namespaced: false, audit: Audit::Requests, subjects: Subjects::None, sealed: false });
    /// The outcome of scheduled backups. Served only as part of `/diagnostics`.
    BACKUP_STATES: untyped() = internal("BackupState", "backupstates",
        Internal { namespaced: false, audit: Audit::Requests, subjects: Subjects::None, sealed: false });
    /// The storages of snapshots and backups, with their credentials. Served only as `/storage`, without those.
    STORAGE_SETTINGS: server_written(fleet::storage::StorageSettingsObject) =
        internal("StorageSettings", "storagesettings",
        Internal { namespaced: false, audit: Audit::Requests, subjects: Subjects::None, sealed: true });
    /// The latest export of a recovery kit. Sealed, because its digests cover credentials.
    RECOVERY_KITS: server_written(fleet::recovery_kit::KitRecord) = internal("RecoveryKit", "recoverykits",
        Internal { namespaced: false, audit: Audit::Always, subjects: Subjects::None, sealed: true });
    /// How long the installation has run.
    UPTIMES: server_written(fleet::uptime::Uptime) = internal("Uptime", "uptimes",
        Internal { namespaced: false, audit: Audit::Never, subjects: Subjects::None, sealed: false });
    /// The outages and monthly totals of each tenant cluster. Served only as a subresource.
    AVAILABILITY_RECORDS: server_written(tenants::availability::AvailabilityRecord) =
        internal("AvailabilityRecord", "availabilityrecords",
        Internal { namespaced: true, audit: Audit::Never, subjects: Subjects::None, sealed: false });
    /// The periods without a quorum or an observer that each registry has recorded.
    INCIDENT_LOGS: server_written(tenants::availability::IncidentLog) = internal("IncidentLog", "incidentlogs",
        Internal { namespaced: false, audit: Audit::Never, subjects: Subjects::None, sealed: false });
    /// Latest report about each tenant cluster's nodes and pending pods.
    NODE_OBSERVATIONS: server_written(nodes::report::NodeObservation) = internal("NodeObservation", "nodeobservations",
        Internal { namespaced: true, audit: Audit::Requests, subjects: Subjects::None, sealed: false });
    /// Provisioning log of each claim and environment, by its UID. Served only as a subresource.
    NODE_LOGS: server_written(nodes::log::NodeLog) = internal("NodeLog", "nodelogs",
        Internal { namespaced: true, audit: Audit::Requests, subjects: Subjects::None, sealed: true });
    /// Sealed data of node providers, such as OpenTofu state.
    PROVIDER_RECORDS: untyped() = internal("ProviderRecord", "providerrecords",
        Internal { namespaced: false, audit: Audit::Requests, subjects: Subjects::None, sealed: false });
    /// Join token and registered key of each real node, by the UID of its claim.
    NODE_CREDENTIALS: server_written(nodes::credential::NodeCredential) =
        internal("NodeCredential", "nodecredentials",
        Internal { namespaced: false, audit: Audit::Requests, subjects: Subjects::None, sealed: false });
    /// Where the Argo CD cluster Secrets of each project are, and their access keys.
    ARGOCD_REGISTRATIONS: untyped() = internal("ArgoCDRegistration", "argocdregistrations",
        Internal { namespaced: false, audit: Audit::Requests, subjects: Subjects::None, sealed: false });
    /// The last records of each kind that each regional registry has moved to the management group.
    SPOOL_RECEIPTS: untyped() = internal("SpoolReceipt", "spoolreceipts",
        Internal { namespaced: false, audit: Audit::Never, subjects: Subjects::None, sealed: false });
    /// Changes of usage on their way from a regional registry. The namespace is the ID of its group.
    USAGE_ENTRIES: untyped() = internal("UsageEntry", "usageentries",
        Internal { namespaced: true, audit: Audit::Never, subjects: Subjects::None, sealed: false });
    /// The progress of metering.
    USAGE_CURSORS: untyped() = internal("UsageCursor", "usagecursors",
        Internal { namespaced: false, audit: Audit::Requests, subjects: Subjects::None, sealed: false });
    /// Current rates of each tenant cluster and machine.
    USAGE_METERS: untyped() = internal("UsageMeter", "usagemeters",
        Internal { namespaced: true, audit: Audit::Requests, subjects: Subjects::None, sealed: false });
    /// Past usage. Never served, but cost reports include only the projects in which the caller may list it.
    USAGE_RECORDS: untyped() = internal("UsageRecord", "usagerecords",
        Internal { namespaced: true, audit: Audit::Requests, subjects: Subjects::None, sealed: false });
    /// Leases of regions (coordinator election).
    REGION_LEASES: server_written(fleet::internal::RegionLease) = internal("RegionLease", "regionleases",
        Internal { namespaced: false, audit: Audit::Requests, subjects: Subjects::None, sealed: false });
    /// Latest report of each connected cluster, named after the cluster.
    OBSERVATIONS: untyped() = internal("Observation", "observations",
        Internal { namespaced: false, audit: Audit::Requests, subjects: Subjects::None, sealed: true });

    // Kinds that are stored and served.

    /// Teams.
    TEAMS: user_written(access::user::Team) = served(LOFT_GROUP, "Team", "teams", Traits {
        audit: Audit::Always, access: Access::List, subjects: Subjects::Named, project: InProject::No,
        control: Control::None, shareable: false, sealed: false, secret: false });
    /// Projects, the policy boundary for tenant clusters.
    PROJECTS: user_written(access::project::Project) = served(LOFT_GROUP, "Project", "projects", Traits {
        audit: Audit::Always, access: Access::None, subjects: Subjects::Named, project: InProject::No,
        control: Control::Shared, shareable: false, sealed: false, secret: false });
    /// Deleted projects that can be restored.
    DELETED_PROJECTS: server_written(tenants::deleted::DeletedProject) =
        served(HANSE_GROUP, "DeletedProject", "deletedprojects", Traits {
        audit: Audit::Always, access: Access::None, subjects: Subjects::Named, project: InProject::No,
        control: Control::Owned, shareable: false, sealed: false, secret: false });
    /// Grants of access to connected clusters.
    CLUSTER_ACCESSES: user_written(access::cluster_access::ClusterAccess) =
        served(LOFT_GROUP, "ClusterAccess", "clusteraccesses", Traits {
        audit: Audit::Always, access: Access::None, subjects: Subjects::Named, project: InProject::No,
        control: Control::None, shareable: false, sealed: false, secret: false });
    /// Connected clusters.
    CLUSTERS: user_written(fleet::cluster::Cluster) = served(LOFT_GROUP, "Cluster", "clusters", Traits {
        audit: Audit::Always, access: Access::ListAndRules, subjects: Subjects::Named, project: InProject::No,
        control: Control::None, shareable: false, sealed: false, secret: false });
    /// Templates of tenant clusters.
    VIRTUAL_CLUSTER_TEMPLATES: user_written(tenants::template::VirtualClusterTemplate) =
        served(LOFT_GROUP, "VirtualClusterTemplate", "virtualclustertemplates", Traits {
        audit: Audit::Always, access: Access::List, subjects: Subjects::Named, project: InProject::No,
        control: Control::None, shareable: false, sealed: true, secret: false });
    /// Tenant clusters.
    VIRTUAL_CLUSTER_INSTANCES: user_written(tenants::virtual_cluster_instance::VirtualClusterInstance) =
        served(LOFT_GROUP, "VirtualClusterInstance", "virtualclusterinstances", Traits {
        audit: Audit::Always, access: Access::ListAndRules, subjects: Subjects::Named, project: InProject::Deleted,
        control: Control::Shared, shareable: true, sealed: true, secret: true });
    /// Deleted tenant clusters that can be restored.
    DELETED_VIRTUAL_CLUSTERS: server_written(tenants::deleted::DeletedVirtualCluster) =
        served(HANSE_GROUP, "DeletedVirtualCluster", "deletedvirtualclusters", Traits {
        audit: Audit::Always, access: Access::ListAndRules, subjects: Subjects::Named, project: InProject::Kept,
        control: Control::Owned, shareable: false, sealed: true, secret: true });
    /// Snapshots of tenant clusters.
    SNAPSHOTS: user_written(services::snapshot::Snapshot) =
        served(HANSE_GROUP, "VirtualClusterSnapshot", "virtualclustersnapshots", Traits {
        audit: Audit::Always, access: Access::OfTenant, subjects: Subjects::Named, project: InProject::Kept,
        control: Control::Shared, shareable: false, sealed: true, secret: true });
    /// Secrets of a project.
    PROJECT_SECRETS: user_written(access::secret::ProjectSecret) =
        served(LOFT_GROUP, "ProjectSecret", "projectsecrets", Traits {
        audit: Audit::Always, access: Access::ListAndRules, subjects: Subjects::Named, project: InProject::Kept,
        control: Control::None, shareable: true, sealed: false, secret: true });
    /// Secrets of the installation, in [`PLATFORM_NAMESPACE`].
    SHARED_SECRETS: user_written_as(access::secret::ProjectSecret) =
        served(LOFT_GROUP, "SharedSecret", "sharedsecrets", Traits {
        audit: Audit::Always, access: Access::ListAndRules, subjects: Subjects::Named, project: InProject::Kept,
        control: Control::None, shareable: false, sealed: false, secret: true });
    /// Roles that administrators define.
    CLUSTER_ROLE_TEMPLATES: user_written(access::user::ClusterRoleTemplate) =
        served(LOFT_GROUP, "ClusterRoleTemplate", "clusterroletemplates", Traits {
        audit: Audit::Always, access: Access::None, subjects: Subjects::Named, project: InProject::No,
        control: Control::None, shareable: false, sealed: false, secret: false });
    /// Users.
    USERS: user_written(access::user::User) = served(LOFT_GROUP, "User", "users", Traits {
        audit: Audit::Always, access: Access::List, subjects: Subjects::Named, project: InProject::No,
        control: Control::None, shareable: false, sealed: false, secret: false });
    /// Templates of spaces.
    SPACE_TEMPLATES: user_written_as(tenants::template::VirtualClusterTemplate) =
        served(LOFT_GROUP, "SpaceTemplate", "spacetemplates", Traits {
        audit: Audit::Always, access: Access::List, subjects: Subjects::Named, project: InProject::No,
        control: Control::None, shareable: false, sealed: true, secret: false });
    /// Spaces: managed namespaces in connected clusters.
    SPACE_INSTANCES: user_written_as(tenants::virtual_cluster_instance::VirtualClusterInstance) =
        served(LOFT_GROUP, "SpaceInstance", "spaceinstances", Traits {
        audit: Audit::Always, access: Access::ListAndRules, subjects: Subjects::Named, project: InProject::Deleted,
        control: Control::Shared, shareable: true, sealed: true, secret: true });
    /// The catalog of Helm charts and manifests.
    APPS: user_written(apps::app::App) = served(LOFT_GROUP, "App", "apps", Traits {
        audit: Audit::Always, access: Access::List, subjects: Subjects::Named, project: InProject::No,
        control: Control::None, shareable: false, sealed: true, secret: false });
    /// Installed apps.
    APP_INSTANCES: user_written(apps::app_instance::AppInstance) =
        served(LOFT_GROUP, "AppInstance", "appinstances", Traits {
        audit: Audit::Always, access: Access::List, subjects: Subjects::Named, project: InProject::Deleted,
        control: Control::Shared, shareable: true, sealed: true, secret: true });
    /// Identity providers for login, in addition to those in the servers' configuration files.
    IDENTITY_PROVIDERS: user_written(access::identity_provider::IdentityProvider) =
        served(HANSE_GROUP, "IdentityProvider", "identityproviders", Traits {
        audit: Audit::Always, access: Access::None, subjects: Subjects::None, project: InProject::No,
        control: Control::None, shareable: false, sealed: false, secret: true });
    /// OIDC clients that use Hanse as their identity provider.
    OIDC_CLIENTS: user_written(access::oidc::OidcClient) = served(LOFT_GROUP, "OIDCClient", "oidcclients", Traits {
        audit: Audit::Always, access: Access::None, subjects: Subjects::None, project: InProject::No,
        control: Control::None, shareable: false, sealed: false, secret: true });
    /// Sealed keys that sign tokens for OIDC clients.
    OIDC_KEYS: server_written(access::oidc::OidcKey) = served(HANSE_GROUP, "OidcKey", "oidckeys", Traits {
        audit: Audit::Always, access: Access::None, subjects: Subjects::None, project: InProject::No,
        control: Control::None, shareable: false, sealed: false, secret: true });
    /// Sources of machines.
    NODE_PROVIDERS: user_written(nodes::provider::NodeProvider) =
        served(LOFT_GROUP, "NodeProvider", "nodeproviders", Traits {
        audit: Audit::Always, access: Access::None, subjects: Subjects::None, project: InProject::No,
        control: Control::None, shareable: false, sealed: false, secret: false });
    /// Kinds of machines that providers offer.
    NODE_TYPES: server_written(nodes::node_type::NodeType) = served(LOFT_GROUP, "NodeType", "nodetypes", Traits {
        audit: Audit::Requests, access: Access::None, subjects: Subjects::None, project: InProject::No,
        control: Control::None, shareable: false, sealed: false, secret: false });
    /// Labels, annotations and taints for nodes.
    NODE_PROFILES: user_written(nodes::profile::NodeProfile) =
        served(LOFT_GROUP, "NodeProfile", "nodeprofiles", Traits {
        audit: Audit::Always, access: Access::None, subjects: Subjects::None, project: InProject::No,
        control: Control::None, shareable: false, sealed: false, secret: false });
    /// Requests for machines.
    NODE_CLAIMS: user_written(nodes::claim::NodeClaim) = served(LOFT_GROUP, "NodeClaim", "nodeclaims", Traits {
        audit: Audit::Always, access: Access::None, subjects: Subjects::None, project: InProject::Deleted,
        control: Control::Owned, shareable: false, sealed: true, secret: false });
    /// Infrastructure that the machines of a tenant cluster share.
    NODE_ENVIRONMENTS: server_written(nodes::environment::NodeEnvironment) =
        served(LOFT_GROUP, "NodeEnvironment", "nodeenvironments", Traits {
        audit: Audit::Always, access: Access::None, subjects: Subjects::None, project: InProject::Deleted,
        control: Control::Owned, shareable: false, sealed: true, secret: false });
    /// State of each tenant cluster's node pools.
    NODE_POOL_SETS: server_written(nodes::pool_set::NodePoolSet) =
        served(HANSE_GROUP, "NodePoolSet", "nodepoolsets", Traits {
        audit: Audit::Requests, access: Access::None, subjects: Subjects::None, project: InProject::Deleted,
        control: Control::Owned, shareable: false, sealed: true, secret: false });
    /// GPUs that are held for projects.
    GPU_RESERVATIONS: user_written(nodes::gpu_reservation::GpuReservation) =
        served(HANSE_GROUP, "GpuReservation", "gpureservations", Traits {
        audit: Audit::Always, access: Access::None, subjects: Subjects::None, project: InProject::No,
        control: Control::None, shareable: false, sealed: false, secret: false });
    /// Regions.
    REGIONS: user_written(fleet::region::Region) = served(HANSE_GROUP, "Region", "regions", Traits {
        audit: Audit::Always, access: Access::None, subjects: Subjects::None, project: InProject::No,
        control: Control::None, shareable: false, sealed: false, secret: false });
    /// Servers.
    SERVERS: server_written(fleet::server::Server) = served(HANSE_GROUP, "Server", "servers", Traits {
        audit: Audit::Always, access: Access::None, subjects: Subjects::None, project: InProject::No,
        control: Control::None, shareable: false, sealed: false, secret: false });
    /// Raft groups that store the objects of tenant clusters.
    STORE_GROUPS: user_written(fleet::store_group::StoreGroup) =
        served(HANSE_GROUP, "StoreGroup", "storegroups", Traits {
        audit: Audit::Always, access: Access::None, subjects: Subjects::None, project: InProject::No,
        control: Control::None, shareable: false, sealed: false, secret: false });
    /// Rules for where tenant clusters run and fail over.
    PLACEMENT_POLICIES: user_written(fleet::placement_policy::PlacementPolicy) =
        served(HANSE_GROUP, "PlacementPolicy", "placementpolicies", Traits {
        audit: Audit::Always, access: Access::None, subjects: Subjects::None, project: InProject::No,
        control: Control::None, shareable: false, sealed: false, secret: false });
    /// Rehearsals of the loss of a region.
    DRILLS: user_written(fleet::drill::Drill) = served(HANSE_GROUP, "Drill", "drills", Traits {
        audit: Audit::Always, access: Access::None, subjects: Subjects::None, project: InProject::No,
        control: Control::None, shareable: false, sealed: false, secret: false });
    /// The schedule and retention of backups.
    BACKUP_SCHEDULES: user_written(fleet::backup_schedule::BackupSchedule) =
        served(HANSE_GROUP, "BackupSchedule", "backupschedules", Traits {
        audit: Audit::Always, access: Access::None, subjects: Subjects::None, project: InProject::No,
        control: Control::None, shareable: false, sealed: false, secret: false });
    /// Receivers of lifecycle events.
    WEBHOOKS: user_written(services::webhook::Webhook) = served(HANSE_GROUP, "Webhook", "webhooks", Traits {
        audit: Audit::Always, access: Access::None, subjects: Subjects::None, project: InProject::Kept,
        control: Control::Shared, shareable: false, sealed: true, secret: true });
    /// The releases of Kubernetes that agents and nodes download.
    KUBERNETES_VERSIONS: user_written(tenants::version_catalog::KubernetesVersion) =
        served(HANSE_GROUP, "KubernetesVersion", "kubernetesversions", Traits {
        audit: Audit::Always, access: Access::None, subjects: Subjects::None, project: InProject::No,
        control: Control::None, shareable: false, sealed: false, secret: false });
    /// The prices at which usage is recorded.
    PRICE_LISTS: user_written(services::price_list::PriceList) =
        served(HANSE_GROUP, "PriceList", "pricelists", Traits {
        audit: Audit::Always, access: Access::None, subjects: Subjects::None, project: InProject::No,
        control: Control::None, shareable: false, sealed: false, secret: false });
    /// Delivery progress of each audit sink.
    AUDIT_SINKS: untyped() = served(HANSE_GROUP, "AuditSink", "auditsinks", Traits {
        audit: Audit::Requests, access: Access::None, subjects: Subjects::None, project: InProject::No,
        control: Control::None, shareable: false, sealed: false, secret: false });
    /// Kubernetes ConfigMaps.
    CONFIG_MAPS: untyped() = served("", "ConfigMap", "configmaps", Traits {
        audit: Audit::Always, access: Access::None, subjects: Subjects::None, project: InProject::Kept,
        control: Control::None, shareable: false, sealed: false, secret: false });
    /// Kubernetes Secrets.
    SECRETS: untyped() = served("", "Secret", "secrets", Traits {
        audit: Audit::Always, access: Access::None, subjects: Subjects::None, project: InProject::Kept,
        control: Control::None, shareable: false, sealed: false, secret: true });
    /// Kubernetes ServiceAccounts.
    SERVICE_ACCOUNTS: untyped() = served("", "ServiceAccount", "serviceaccounts", Traits {
        audit: Audit::Always, access: Access::None, subjects: Subjects::None, project: InProject::Kept,
        control: Control::None, shareable: false, sealed: false, secret: false });
    /// Kubernetes events that controllers record about objects.
    EVENTS: untyped() = served("", "Event", "events", Traits {
        audit: Audit::Never, access: Access::None, subjects: Subjects::None, project: InProject::Ephemeral,
        control: Control::None, shareable: false, sealed: true, secret: false });
    /// Kubernetes Leases.
    LEASES: untyped() = served("coordination.k8s.io", "Lease", "leases", Traits {
        audit: Audit::Never, access: Access::None, subjects: Subjects::None, project: InProject::Ephemeral,
        control: Control::None, shareable: false, sealed: false, secret: false });

    // Resources that have no stored objects of their own.

    /// Access keys of the caller and of the caller's teams.
    OWNED_ACCESS_KEYS: untyped() = computed(LOFT_GROUP, "OwnedAccessKey", "ownedaccesskeys",
        Computed { namespaced: false, secret: true });
    /// One-time codes for setting a user's password.
    RESET_ACCESS_KEYS: untyped() = computed(LOFT_GROUP, "ResetAccessKey", "resetaccesskeys",
        Computed { namespaced: false, secret: true });
    /// Tokens derived from an access key, with a narrower scope.
    SCOPED_TOKENS: untyped() = computed(HANSE_GROUP, "ScopedToken", "scopedtokens",
        Computed { namespaced: false, secret: false });
    /// Descriptions of the caller.
    SELVES: untyped() = computed(LOFT_GROUP, "Self", "selves", Computed { namespaced: false, secret: true });
    /// Lists of the users and teams that may perform an action.
    WHO_CAN_REVIEWS: untyped() = computed(HANSE_GROUP, "WhoCanReview", "whocanreviews",
        Computed { namespaced: false, secret: false });
    /// The caller's invitations to projects. They are stored in the projects.
    PROJECT_INVITATIONS: untyped() = computed(HANSE_GROUP, "ProjectInvitation", "projectinvitations",
        Computed { namespaced: false, secret: false });
    /// Previews of a template's text.
    TEMPLATE_PREVIEWS: untyped() = computed(LOFT_GROUP, "RenderVirtualClusterTemplate", "rendervirtualclustertemplates",
        Computed { namespaced: false, secret: true });
    /// Reports on usage and cost.
    COST_REPORTS: untyped() = computed(HANSE_GROUP, "CostReport", "costreports",
        Computed { namespaced: false, secret: false });
    /// Reports on the GPUs of each model.
    GPU_CAPACITIES: untyped() = computed(HANSE_GROUP, "GpuCapacity", "gpucapacities",
        Computed { namespaced: false, secret: false });
    /// The resource on which `update` permits changing limits.
    LIMITS: untyped() = computed(HANSE_GROUP, "Limit", "limits", Computed { namespaced: false, secret: false });
    /// The namespace of each project.
    NAMESPACES: untyped() = computed("", "Namespace", "namespaces", Computed { namespaced: false, secret: false });
    /// Definitions of the served kinds.
    CUSTOM_RESOURCE_DEFINITIONS: untyped() =
        computed("apiextensions.k8s.io", "CustomResourceDefinition", "customresourcedefinitions",
        Computed { namespaced: false, secret: false });
    /// Permissions, presented as Kubernetes ClusterRoles.
    CLUSTER_ROLES: untyped() = computed(RBAC_GROUP, "ClusterRole", "clusterroles",
        Computed { namespaced: false, secret: false });
    /// Permissions, presented as Kubernetes ClusterRoleBindings.
    CLUSTER_ROLE_BINDINGS: untyped() = computed(RBAC_GROUP, "ClusterRoleBinding", "clusterrolebindings",
        Computed { namespaced: false, secret: false });
    /// Permissions, presented as Kubernetes Roles.
    ROLES: untyped() = computed(RBAC_GROUP, "Role", "roles", Computed { namespaced: true, secret: false });
    /// Permissions, presented as Kubernetes RoleBindings.
    ROLE_BINDINGS: untyped() = computed(RBAC_GROUP, "RoleBinding", "rolebindings",
        Computed { namespaced: true, secret: false });
} } }

pub(crate) use with_kinds;
