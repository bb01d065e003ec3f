//! `management.loft.sh/v1` AppInstance: one Helm release of an app in a tenant cluster, a space or a connected cluster.

use super::app::AppDefinition;
use crate::access::grantors::Grantors;
use crate::access::{AccessEntry, Owner};
use crate::kinds::{CLUSTERS, KindName, SPACE_INSTANCES, VIRTUAL_CLUSTER_INSTANCES};
use crate::meta::{Condition, Object, any_object, is_default};
use crate::time::Timestamp;
use hanse_meta::Conditions;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// Finalizer that keeps an instance until its release is uninstalled.
pub const FINALIZER_APP: &str = "hanse.dev/app";
/// Label of a release that identifies its instance. Any other release is neither changed nor removed.
pub const LABEL_INSTANCE: &str = "hanse.dev/app-instance";
/// Condition of an instance that has left the definition of its destination, and stays until a user deletes it.
pub const CONDITION_RETAINED: &str = "Retained";
/// The `target` of the entries of a `spaceTemplate`, which are installed in the host namespace of their vCluster.
pub const TARGET_HOST: &str = "host";

/// Returns true if the instance has the condition [`CONDITION_RETAINED`].
pub fn is_retained(instance: &AppInstance) -> bool {
    instance.status.conditions.find(CONDITION_RETAINED).is_some()
}

/// An installed app.
pub type AppInstance = Object<AppInstanceSpec, AppInstanceStatus>;

/// Desired state of an installed app.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct AppInstanceSpec {
    /// Human-readable name.
    #[serde(skip_serializing_if = "is_default")]
    pub display_name: String,
    /// Human-readable description.
    #[serde(skip_serializing_if = "is_default")]
    pub description: String,
    /// The app from the catalog. Exactly one of `templateRef` and `template` is set.
    #[serde(skip_serializing_if = "is_default")]
    pub template_ref: Option<AppRef>,
    /// A definition that is not in the catalog.
    #[serde(skip_serializing_if = "is_default")]
    pub template: Option<Box<AppDefinition>>,
    /// Values of the app's parameters.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(schema_with = "any_object")]
    pub parameters: Map<String, Value>,
    /// Name of the Helm release. The default is the name of the instance. It cannot be changed.
    #[serde(skip_serializing_if = "is_default")]
    pub release_name: String,
    /// Where the app is installed. It cannot be changed.
    pub destination: AppDestination,
    /// Names of at most 32 instances in the same project and destination. A deployment waits until they are ready.
    #[serde(skip_serializing_if = "is_default")]
    pub depends_on: Vec<String>,
    /// User or team that owns the object.
    #[serde(skip_serializing_if = "is_default")]
    pub owner: Option<Owner>,
    /// Access list: the verbs that users and teams may use on the object.
    #[serde(skip_serializing_if = "is_default")]
    pub access: Vec<AccessEntry>,
    /// Fields that Hanse does not read, preserved as they are.
    #[serde(flatten)]
    #[schemars(skip)]
    pub other: BTreeMap<String, Value>,
}

impl AppInstanceSpec {
    /// Returns the user or team with whose permissions the app is installed.
    pub fn owner(&self) -> Owner {
        self.owner.clone().unwrap_or_default()
    }
}

/// Returns the name of the Helm release of `instance`.
pub fn release_name(instance: &AppInstance) -> &str {
    match instance.spec.release_name.as_str() {
        "" => &instance.metadata.name,
        name => name,
    }
}

/// A reference to an app in the catalog.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct AppRef {
    /// Name of the app.
    pub name: String,
    /// Version, or a pattern such as `1.x.x`. If it is empty, the instance follows the latest version.
    #[serde(skip_serializing_if = "is_default")]
    pub version: String,
}

/// Where an app is installed. Exactly one field is set.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct AppDestination {
    /// A tenant cluster in the instance's project.
    #[serde(skip_serializing_if = "is_default")]
    pub virtual_cluster: Option<DestinationRef>,
    /// A space in the instance's project.
    #[serde(skip_serializing_if = "is_default")]
    pub space: Option<DestinationRef>,
    /// A connected cluster.
    #[serde(skip_serializing_if = "is_default")]
    pub cluster: Option<DestinationRef>,
}

impl AppDestination {
    /// Returns a destination of the given kind.
    pub fn new(kind: DestinationKind, name: &str, namespace: &str) -> Self {
        let reference = |wanted| {
            (kind == wanted).then(|| DestinationRef {
                name: name.to_owned(),
                namespace: namespace.to_owned(),
                target: String::new(),
            })
        };
        Self {
            virtual_cluster: reference(DestinationKind::Tenant),
            space: reference(DestinationKind::Space),
            cluster: reference(DestinationKind::Cluster),
        }
    }

    /// Returns the field that is set, or `None` unless there is exactly one.
    pub fn get(&self) -> Option<(DestinationKind, &DestinationRef)> {
        match (&self.virtual_cluster, &self.space, &self.cluster) {
            (Some(tenant), None, None) => Some((DestinationKind::Tenant, tenant)),
            (None, Some(space), None) => Some((DestinationKind::Space, space)),
            (None, None, Some(cluster)) => Some((DestinationKind::Cluster, cluster)),
            _ => None,
        }
    }

    /// Returns true for the host namespace of a tenant cluster.
    pub fn is_host_namespace(&self) -> bool {
        self.virtual_cluster.as_ref().is_some_and(|to| to.target == TARGET_HOST)
    }

    /// Returns a short form for tables, such as `tenant/shop`.
    pub fn label(&self) -> String {
        self.get()
            .map(|(kind, to)| format!("{}/{}", kind.noun(), to.name))
            .unwrap_or_default()
    }
}

/// The kind of a destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DestinationKind {
    /// A tenant cluster.
    Tenant,
    /// A space.
    Space,
    /// A connected cluster.
    Cluster,
}

impl DestinationKind {
    /// Returns the kind of the object.
    pub const fn names(self) -> KindName {
        match self {
            Self::Tenant => VIRTUAL_CLUSTER_INSTANCES,
            Self::Space => SPACE_INSTANCES,
            Self::Cluster => CLUSTERS,
        }
    }

    /// Returns its name in messages.
    pub const fn noun(self) -> &'static str {
        match self {
            Self::Tenant => "tenant",
            Self::Space => "space",
            Self::Cluster => "cluster",
        }
    }
}

/// A destination, and the namespace in it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct DestinationRef {
    /// Name of the tenant cluster, space or connected cluster.
    pub name: String,
    /// Namespace of the release, which is created if it is missing. It must be empty for a space.
    #[serde(skip_serializing_if = "is_default")]
    pub namespace: String,
    /// Empty or `vCluster`. Only the entries of a template's `spaceTemplate` have `host`.
    #[serde(skip_serializing_if = "is_default")]
    pub target: String,
}

/// Observed state of an installed app.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct AppInstanceStatus {
    /// Summary of the state.
    pub phase: AppPhase,
    /// Machine-readable reason why it is not ready.
    #[serde(skip_serializing_if = "is_default")]
    pub reason: String,
    /// Human-readable explanation, with a remedy.
    #[serde(skip_serializing_if = "is_default")]
    pub message: String,
    /// Generation of `spec` that the status describes.
    #[serde(skip_serializing_if = "is_default")]
    pub observed_generation: i64,
    /// `Synced`: the app and the destination were found. `Deployed`: the release is up to date.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,
    /// Version of the app that is deployed or being deployed.
    #[serde(skip_serializing_if = "is_default")]
    pub version: String,
    /// Name of the Helm release.
    #[serde(skip_serializing_if = "is_default")]
    pub release_name: String,
    /// Namespace of the Helm release. It is set before the first deployment, and never changes.
    #[serde(skip_serializing_if = "is_default")]
    pub release_namespace: String,
    /// Helm revision of the last successful deployment.
    #[serde(skip_serializing_if = "is_default")]
    pub revision: u32,
    /// Number of failed attempts with the current inputs.
    #[serde(skip_serializing_if = "is_default")]
    pub deploy_attempts: u32,
    /// Time at which the last attempt ended.
    #[serde(skip_serializing_if = "is_default")]
    pub last_deploy_time: Option<Timestamp>,
    /// UID of the destination. The instance is deleted together with that object.
    #[serde(rename = "destinationUID", skip_serializing_if = "is_default")]
    pub destination_uid: String,
    /// True if the instance stands for an entry of `charts` or `apps` in the definition of its destination.
    #[serde(skip_serializing_if = "is_default")]
    pub from_template: bool,
    /// Digest of the current inputs.
    #[serde(skip_serializing_if = "is_default")]
    pub input_digest: String,
    /// The attempt that an agent is asked to make.
    #[serde(skip_serializing_if = "is_default")]
    pub operation: Option<AppOperation>,
    /// Result of the last attempt with the current inputs.
    #[serde(skip_serializing_if = "is_default")]
    pub result: Option<AppResult>,
    /// The users and teams that have shared it, or have decided its content.
    #[serde(skip_serializing_if = "is_default")]
    pub grantors: Grantors,
    /// Number of the latest request to the subresource `redeploy`. It is one of the inputs of `inputDigest`.
    #[serde(skip_serializing_if = "is_default")]
    pub requested_deployment: u64,
}

/// Summary of the state of an installed app.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum AppPhase {
    /// It waits for its destination.
    #[default]
    Pending,
    /// It is being installed or upgraded.
    Deploying,
    /// The release is up to date.
    Ready,
    /// The last attempt failed, or none can be made.
    Failed,
    /// It is being uninstalled.
    Deleting,
}

/// One attempt to deploy or uninstall a release.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct AppOperation {
    /// ID of the attempt.
    #[serde(skip_serializing_if = "is_default")]
    pub id: String,
    /// Connected cluster whose agent makes it.
    #[serde(skip_serializing_if = "is_default")]
    pub cluster: String,
    /// True if the release is to be removed.
    #[serde(skip_serializing_if = "is_default")]
    pub uninstall: bool,
    /// Time of the request. Earlier requests run first.
    pub request_time: Timestamp,
}

/// Result of an attempt.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct AppResult {
    /// Machine-readable reason of the failure. Empty on success.
    #[serde(skip_serializing_if = "is_default")]
    pub reason: String,
    /// Human-readable explanation of the failure. On success, it names the objects that were kept.
    #[serde(skip_serializing_if = "is_default")]
    pub message: String,
    /// True if another attempt may succeed.
    #[serde(skip_serializing_if = "is_default")]
    pub retryable: bool,
    /// Helm revision that was deployed.
    #[serde(skip_serializing_if = "is_default")]
    pub revision: u32,
    /// The last 4 KiB of the output, if the app is a script.
    #[serde(skip_serializing_if = "is_default")]
    pub log: String,
}

impl AppResult {
    /// Returns a failure that is retried.
    pub fn failure(reason: &str, message: impl Into<String>) -> Self {
        Self {
            reason: reason.to_owned(),
            message: message.into(),
            retryable: true,
            ..Self::default()
        }
    }

    /// Returns true if the attempt succeeded.
    pub fn is_success(&self) -> bool {
        self.reason.is_empty()
    }
}
