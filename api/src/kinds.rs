//! Names of the kinds that the management API serves or that the control plane stores internally.

pub use hanse_meta::kinds::{AUDIT_CHAINS, AUDIT_EVENTS, HANSE_GROUP, KindName, LOFT_GROUP, STORAGE_GROUP};

const fn loft(kind: &'static str, plural: &'static str, namespaced: bool) -> KindName {
    KindName {
        group: LOFT_GROUP,
        version: "v1",
        kind,
        plural,
        namespaced,
    }
}

const fn hanse(kind: &'static str, plural: &'static str, namespaced: bool) -> KindName {
    KindName {
        group: HANSE_GROUP,
        version: "v1",
        kind,
        plural,
        namespaced,
    }
}

/// Projects, the policy boundary for tenant clusters.
pub const PROJECTS: KindName = loft("Project", "projects", false);
/// Connected clusters.
pub const CLUSTERS: KindName = loft("Cluster", "clusters", false);
/// Tenant clusters.
pub const VIRTUAL_CLUSTER_INSTANCES: KindName = loft("VirtualClusterInstance", "virtualclusterinstances", true);
/// Templates of tenant clusters.
pub const VIRTUAL_CLUSTER_TEMPLATES: KindName = loft("VirtualClusterTemplate", "virtualclustertemplates", false);
/// Spaces: managed namespaces in connected clusters.
pub const SPACE_INSTANCES: KindName = loft("SpaceInstance", "spaceinstances", true);
/// Templates of spaces.
pub const SPACE_TEMPLATES: KindName = loft("SpaceTemplate", "spacetemplates", false);
/// The catalog of Helm charts and manifests.
pub const APPS: KindName = loft("App", "apps", false);
/// Installed apps.
pub const APP_INSTANCES: KindName = loft("AppInstance", "appinstances", true);
/// Secrets of a project.
pub const PROJECT_SECRETS: KindName = loft("ProjectSecret", "projectsecrets", true);
/// Secrets of the installation, in [`PLATFORM_NAMESPACE`].
pub const SHARED_SECRETS: KindName = loft("SharedSecret", "sharedsecrets", true);
/// The caller's invitations to projects. They are stored in the projects.
pub const PROJECT_INVITATIONS: KindName = KindName {
    group: HANSE_GROUP,
    version: "v1",
    kind: "ProjectInvitation",
    plural: "projectinvitations",
    namespaced: false,
};
/// Users.
pub const USERS: KindName = loft("User", "users", false);
/// Teams.
pub const TEAMS: KindName = loft("Team", "teams", false);
/// Roles that administrators define.
pub const CLUSTER_ROLE_TEMPLATES: KindName = loft("ClusterRoleTemplate", "clusterroletemplates", false);
/// Grants of access to connected clusters.
pub const CLUSTER_ACCESSES: KindName = loft("ClusterAccess", "clusteraccesses", false);
/// Access keys as they are stored: by ID, with the hash of the secret.
pub const ACCESS_KEYS: KindName = loft("AccessKey", "accesskeys", false);
/// Access keys as they are served.
pub const STORAGE_ACCESS_KEYS: KindName = KindName {
    group: STORAGE_GROUP,
    version: "v1",
    kind: "AccessKey",
    plural: "accesskeys",
    namespaced: false,
};
/// Access keys of the caller and of the caller's teams.
pub const OWNED_ACCESS_KEYS: KindName = loft("OwnedAccessKey", "ownedaccesskeys", false);
/// One-time codes for setting a user's password.
pub const RESET_ACCESS_KEYS: KindName = loft("ResetAccessKey", "resetaccesskeys", false);
/// Tokens derived from an access key, with a narrower scope. Never stored.
pub const SCOPED_TOKENS: KindName = hanse("ScopedToken", "scopedtokens", false);
/// Last-use times of access keys. Never served directly.
pub const KEY_ACTIVITIES: KindName = hanse("KeyActivity", "keyactivities", false);
/// Records of keys created from configuration, so that a revoked key is not recreated. Never served.
pub const BOOTSTRAP_KEYS: KindName = hanse("BootstrapKey", "bootstrapkeys", false);
/// Hashed and sealed passwords, by user name. Never served.
pub const PASSWORDS: KindName = hanse("Password", "passwords", false);
/// Times at which users signed out of all sessions, by user name. Never served.
pub const SIGN_OUTS: KindName = hanse("SignOut", "signouts", false);
/// Kubernetes events that controllers record about objects.
pub const EVENTS: KindName = KindName {
    group: "",
    version: "v1",
    kind: "Event",
    plural: "events",
    namespaced: true,
};
/// Records of what each identity has stored, for its quotas. Never served.
pub const CHARGES: KindName = hanse("Charge", "charges", true);
/// Objects that order the writes to the quotas of one identity or project. Never served.
pub const QUOTA_GUARDS: KindName = hanse("QuotaGuard", "quotaguards", false);
/// Compute usage and reservations of each tenant cluster that has a compute quota. Never served.
pub const QUOTA_ACCOUNTS: KindName = hanse("QuotaAccount", "quotaaccounts", true);
/// Delivery progress of each audit sink.
pub const AUDIT_SINKS: KindName = hanse("AuditSink", "auditsinks", false);
/// Receivers of lifecycle events.
pub const WEBHOOKS: KindName = hanse("Webhook", "webhooks", true);
/// Events that wait for delivery to a webhook. Never served.
pub const WEBHOOK_DELIVERIES: KindName = hanse("WebhookDelivery", "webhookdeliveries", true);
/// The quotas of each project that were reported as nearly used. Never served.
pub const QUOTA_ALERTS: KindName = hanse("QuotaAlert", "quotaalerts", false);
/// Regions.
pub const REGIONS: KindName = hanse("Region", "regions", false);
/// Rules for where tenant clusters run and fail over.
pub const PLACEMENT_POLICIES: KindName = hanse("PlacementPolicy", "placementpolicies", false);
/// Rehearsals of the loss of a region.
pub const DRILLS: KindName = hanse("Drill", "drills", false);
/// The one object that orders the creation of drills. Never served.
pub const DRILL_LOCKS: KindName = hanse("DrillLock", "drilllocks", false);
/// Servers.
pub const SERVERS: KindName = hanse("Server", "servers", false);
/// Links between identity provider accounts and users.
pub const IDENTITIES: KindName = hanse("Identity", "identities", false);
/// Identity providers for login, in addition to those in the servers' configuration files.
pub const IDENTITY_PROVIDERS: KindName = hanse("IdentityProvider", "identityproviders", false);
/// Approvals given in a browser to clients that are waiting to log in. Never served.
pub const LOGIN_GRANTS: KindName = hanse("LoginGrant", "logingrants", false);
/// Identity provider sessions, which let a provider end a login to Hanse. Never served.
pub const LOGIN_SESSIONS: KindName = hanse("LoginSession", "loginsessions", false);
/// Records of used logins, to prevent replay. Never served.
pub const SPENT_LOGINS: KindName = hanse("SpentLogin", "spentlogins", false);
/// OIDC clients that use Hanse as their identity provider.
pub const OIDC_CLIENTS: KindName = loft("OIDCClient", "oidcclients", false);
/// Grants that users have given to OIDC clients.
pub const OIDC_GRANTS: KindName = hanse("OidcGrant", "oidcgrants", false);
/// Sealed keys that sign tokens for OIDC clients.
pub const OIDC_KEYS: KindName = hanse("OidcKey", "oidckeys", false);
/// Host, epoch and sealed PKI of each tenant cluster. Never served, because it contains keys.
pub const TENANT_STORES: KindName = hanse("TenantStore", "tenantstores", true);
/// Deleted tenant clusters that can be restored.
pub const DELETED_VIRTUAL_CLUSTERS: KindName = hanse("DeletedVirtualCluster", "deletedvirtualclusters", true);
/// Deleted projects that can be restored.
pub const DELETED_PROJECTS: KindName = hanse("DeletedProject", "deletedprojects", false);
/// Snapshots of tenant clusters.
pub const SNAPSHOTS: KindName = hanse("VirtualClusterSnapshot", "virtualclustersnapshots", true);
/// `TenantStore` of each deleted tenant cluster whose key space is not dropped yet. Never served.
pub const RETAINED_STORES: KindName = hanse("RetainedStore", "retainedstores", true);
/// Desired state for the agent of each connected cluster. Never served.
pub const INTENTS: KindName = hanse("Intent", "intents", false);
/// One tenant, space or role of an intent. The namespace is the name of the connected cluster. Never served.
pub const INTENT_RECORDS: KindName = hanse("IntentRecord", "intentrecords", true);
/// One-time enrolment tokens of agents, hashed. Never served.
pub const ENROLMENT_TOKENS: KindName = hanse("EnrolmentToken", "enrolmenttokens", false);
/// Hash of the key that identifies the agent of each connected cluster. Never served.
pub const AGENT_KEYS: KindName = hanse("AgentKey", "agentkeys", false);
/// Hashed one-time tokens for joining new servers. A separate kind ensures that an agent's token can never enrol a
/// server. Never served.
pub const JOIN_TOKENS: KindName = hanse("JoinToken", "jointokens", false);
/// Key hashes of removed servers, whose certificates are rejected. Never served.
pub const REVOKED_KEYS: KindName = hanse("RevokedKey", "revokedkeys", false);
/// The installation's keys after a rotation, encrypted for each server. Never served.
pub const KEYRINGS: KindName = hanse("Keyring", "keyrings", false);
/// The outcome of scheduled backups. Served only as part of `/diagnostics`.
pub const BACKUP_STATES: KindName = hanse("BackupState", "backupstates", false);
/// Sources of machines.
pub const NODE_PROVIDERS: KindName = loft("NodeProvider", "nodeproviders", false);
/// Kinds of machines that providers offer.
pub const NODE_TYPES: KindName = loft("NodeType", "nodetypes", false);
/// Labels, annotations and taints for nodes.
pub const NODE_PROFILES: KindName = loft("NodeProfile", "nodeprofiles", false);
/// Requests for machines.
pub const NODE_CLAIMS: KindName = loft("NodeClaim", "nodeclaims", true);
/// Infrastructure that the machines of a tenant cluster share.
pub const NODE_ENVIRONMENTS: KindName = loft("NodeEnvironment", "nodeenvironments", true);
/// State of each tenant cluster's node pools.
pub const NODE_POOL_SETS: KindName = hanse("NodePoolSet", "nodepoolsets", true);
/// GPUs that are held for projects.
pub const GPU_RESERVATIONS: KindName = hanse("GpuReservation", "gpureservations", false);
/// Latest report about each tenant cluster's nodes and pending pods. Never served.
pub const NODE_OBSERVATIONS: KindName = hanse("NodeObservation", "nodeobservations", true);
/// The one object that orders all allocations of machines. Never served.
pub const NODE_LEDGERS: KindName = hanse("NodeLedger", "nodeledgers", false);
/// Provisioning log of each claim and environment, by its UID. Served only as a subresource.
pub const NODE_LOGS: KindName = hanse("NodeLog", "nodelogs", true);
/// Sealed data of node providers, such as OpenTofu state. Never served.
pub const PROVIDER_RECORDS: KindName = hanse("ProviderRecord", "providerrecords", false);
/// Join token and registered key of each real node, by the UID of its claim. Never served.
pub const NODE_CREDENTIALS: KindName = hanse("NodeCredential", "nodecredentials", false);
/// Where the Argo CD cluster Secrets of each project are, and their access keys. Never served.
pub const ARGOCD_REGISTRATIONS: KindName = hanse("ArgoCDRegistration", "argocdregistrations", false);
/// The prices at which usage is recorded.
pub const PRICE_LISTS: KindName = hanse("PriceList", "pricelists", false);
/// Reports on usage and cost. Computed for each request, and never stored.
pub const COST_REPORTS: KindName = hanse("CostReport", "costreports", false);
/// The progress of metering. Never served.
pub const USAGE_CURSORS: KindName = hanse("UsageCursor", "usagecursors", false);
/// Current rates of each tenant cluster and machine. Never served.
pub const USAGE_METERS: KindName = hanse("UsageMeter", "usagemeters", true);
/// Past usage. Never served, but cost reports include only the projects in which the caller may list it.
pub const USAGE_RECORDS: KindName = hanse("UsageRecord", "usagerecords", true);
/// Leases of regions (coordinator election). Never served.
pub const REGION_LEASES: KindName = hanse("RegionLease", "regionleases", false);

/// Namespace for objects that belong to the installation and not to a project. vCluster Platform clients expect this
/// name.
pub const PLATFORM_NAMESPACE: &str = "vcluster-platform";

/// Cluster annotation: the cluster's region. It is an annotation because shared kinds get no new fields.
pub const ANNOTATION_REGION: &str = "hanse.dev/region";
/// VirtualClusterInstance annotation: number of simulated nodes (0 to 1000, default 3).
pub const ANNOTATION_SIMULATED_NODES: &str = "hanse.dev/simulated-nodes";
/// VirtualClusterInstance annotation: number of GPUs (`nvidia.com/gpu`) per simulated node.
pub const ANNOTATION_SIMULATED_GPUS: &str = "hanse.dev/simulated-gpus-per-node";
/// VirtualClusterInstance annotation: storage quota in bytes.
pub const ANNOTATION_STORE_BYTES: &str = "hanse.dev/store-bytes";
/// VirtualClusterInstance annotation: maximum number of stored objects.
pub const ANNOTATION_STORE_KEYS: &str = "hanse.dev/store-keys";
/// VirtualClusterInstance annotation: maximum store writes per second, per server.
pub const ANNOTATION_STORE_WRITES: &str = "hanse.dev/store-writes-per-second";
/// VirtualClusterInstance annotation: the requested Kubernetes version, if its definition does not set one.
pub const ANNOTATION_KUBERNETES_VERSION: &str = "hanse.dev/kubernetes-version";
/// VirtualClusterInstance annotation: the requested version of the vCluster chart, if its definition does not set one.
pub const ANNOTATION_CHART_VERSION: &str = "hanse.dev/chart-version";
/// VirtualClusterInstance annotation: seconds after a manual sleep for which clients that had a watch open cannot wake
/// it.
pub const ANNOTATION_IGNORE_WATCHERS: &str = "hanse.dev/ignore-watchers-seconds";
/// VirtualClusterInstance annotation: the requested region, if no cluster is named.
pub const ANNOTATION_REQUESTED_REGION: &str = "hanse.dev/requested-region";
/// Annotation of the placeholder that lists and watches show for a stored object that cannot be decoded.
pub const ANNOTATION_UNDECODABLE: &str = "hanse.dev/undecodable";
/// Prefix of the finalizers that Hanse's controllers remove once they have released an object's resources.
pub const FINALIZER_PREFIX: &str = "hanse.dev/";
/// Finalizer that keeps a tenant cluster's object until its processes are stopped and its key space is fenced.
pub const FINALIZER_TENANT: &str = "hanse.dev/tenant";
/// Finalizer that keeps a space's object until its namespace is gone.
pub const FINALIZER_SPACE: &str = "hanse.dev/space";
/// Finalizer that keeps a project until its contents are deleted.
pub const FINALIZER_CONTENTS: &str = "hanse.dev/contents";
/// Tenant cluster or project annotation: `true` prevents deletion of the object and of the project that contains it.
pub const ANNOTATION_NON_DELETABLE: &str = "loft.sh/non-deletable";
