//! Bodies of subresources and of resources that are not stored, as far as the server and the CLI share them. Those with
//! a secret have no `Debug`.

use crate::access::{EntityInfo, Member, Scope};
use crate::meta::is_default;
use crate::nodes::scheduling::Taint;
use crate::nodes::{Labels, NodeProfile, NodeType};
use crate::time::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The `spec` of a request that creates an access key or a password reset code.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct NewKeySpec {
    /// Human-readable name.
    pub display_name: String,
    /// Human-readable description.
    pub description: String,
    /// User that owns the key. The default is the caller.
    pub user: String,
    /// Team that owns the key, instead of a user.
    pub team: String,
    /// `User`, which is the default, or `Login`.
    #[serde(rename = "type")]
    pub kind: String,
    /// Restrictions on what the key may access.
    pub scope: Scope,
    /// Lifetime in seconds, or 0 for no limit.
    pub ttl: i64,
    /// Seconds of inactivity after which the key expires, or 0 for no limit.
    pub ttl_after_last_activity: i64,
    /// If true, the key is rejected until it is enabled.
    pub disabled: bool,
}

/// The `spec` of a request that rotates an access key.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RotationSpec {
    /// Seconds for which the old secret stays valid. The default is one hour.
    pub grace_period_seconds: Option<i64>,
}

/// The `spec` of a ScopedToken.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ScopedTokenSpec {
    /// What the token may access.
    pub scope: Scope,
    /// Lifetime in seconds. The default is one hour.
    pub expiration_seconds: Option<i64>,
}

/// The `status` of a ScopedToken.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ScopedTokenStatus {
    /// The token.
    pub token: String,
    /// Time at which it expires.
    pub expiration_timestamp: Timestamp,
}

/// The `spec` of a request for an enrolment token.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct TokenSpec {
    /// Lifetime in seconds, or 0 for one hour.
    pub ttl_seconds: i64,
}

/// The name that stands for the region in the path of a request for a join token, if each server states its own. No
/// region can have this name.
pub const ANY_REGION: &str = "-";

/// The `spec` of a request for a join token.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct JoinTokenRequest {
    /// Lifetime in seconds, or 0 for one hour.
    pub ttl_seconds: i64,
    /// Number of servers that may join with the token, from 1 to 8. The default is 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uses: Option<usize>,
}

/// The `status` of the response to a [`TokenSpec`] or a [`JoinTokenRequest`].
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TokenStatus {
    /// The token. It is empty after a dry run.
    pub token: String,
    /// Time at which it expires.
    pub expires: Timestamp,
}

/// The `spec` of a NodeToken.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeTokenSpec {
    /// Name of the node and its claim. By default, it is generated.
    pub node_name: String,
    /// Name of a NodeProfile.
    pub profile_ref: String,
    /// Labels of the node.
    pub node_labels: Labels,
    /// Taints of the node.
    pub taints: Vec<Taint>,
    /// Lifetime in seconds. The default is one hour.
    pub ttl_seconds: Option<i64>,
}

/// The `status` of a NodeToken.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeTokenStatus {
    /// Name of the new NodeClaim.
    pub claim: String,
    /// Command that joins the machine, with its token. It is empty after a dry run.
    pub command: String,
    /// Time at which the token expires.
    pub expires: Timestamp,
}

/// The `nodetypes` subresource of a project.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ProjectNodeTypes {
    /// Node types that the project allows.
    pub node_types: Vec<NodeType>,
    /// Node profiles that the project allows.
    pub node_profiles: Vec<NodeProfile>,
    /// Profile of the nodes that name none.
    pub default_node_profile: String,
}

/// The `spec` of a ProjectInvitation.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct InvitationSpec {
    /// Name of the project.
    pub project: String,
    /// The invitee and the offered role.
    pub member: Member,
    /// Name of the user or team that made the invitation.
    pub invited_by: String,
}

/// An entry in `status.tenants` of a ProjectRestore.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RestoredTenant {
    /// Name of the DeletedVirtualCluster.
    pub id: String,
    /// Name of the tenant cluster.
    pub name: String,
    /// Reason why it is still deleted.
    #[serde(skip_serializing_if = "is_default")]
    pub error: Option<String>,
}

/// An entry in `status.allowed` of a WhoCanReview.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AllowedSubject {
    /// `User` or `Team`.
    pub kind: String,
    /// Name of the user or team.
    pub name: String,
    /// The rule that allows the action.
    pub reason: String,
}

/// The `status` of a Self, which describes the caller.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SelfStatus {
    /// User name in requests.
    pub subject: String,
    /// UID of the user or team.
    pub uid: String,
    /// Groups of the caller.
    pub groups: Vec<String>,
    /// Name of the access key.
    pub access_key: String,
    /// Type of the access key.
    pub access_key_type: String,
    /// Restrictions of the access key.
    #[serde(skip_serializing_if = "is_default")]
    pub access_key_scope: Scope,
    /// Prefix of the namespaces of projects.
    pub project_namespace_prefix: String,
    /// ID that is the same on all servers, and unique to the installation.
    #[serde(rename = "instanceID")]
    pub instance_id: String,
    /// Base URL by which the caller reached the server.
    pub loft_host: String,
    /// Base URL of one gateway in each region, by the name of the region. Only Hanse sets it.
    #[serde(skip_serializing_if = "is_default")]
    pub region_gateways: BTreeMap<String, String>,
    /// The user, unless the key belongs to a team.
    #[serde(skip_serializing_if = "is_default")]
    pub user: Option<SelfUser>,
    /// The team to which the key belongs.
    #[serde(skip_serializing_if = "is_default")]
    pub team: Option<EntityInfo>,
}

/// The user in a [`SelfStatus`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SelfUser {
    /// Name of the object.
    pub name: String,
    /// Login name.
    pub username: String,
    /// Human-readable name.
    pub display_name: String,
    /// Email address.
    pub email: String,
    /// URL of the icon.
    #[serde(skip_serializing_if = "is_default")]
    pub icon: String,
    /// Teams of the user.
    pub teams: Vec<EntityInfo>,
}
