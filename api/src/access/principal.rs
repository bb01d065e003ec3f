//! The verified identity behind a request.

use super::scope::Scope;
use super::subject::{Grantor, Owner, Subject};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Group whose members have all permissions in the management API and in every tenant cluster.
pub const GROUP_ADMINS: &str = "system:hanse:admins";
/// Group of all authenticated users.
pub const GROUP_AUTHENTICATED: &str = "system:authenticated";
/// Group that a fixed ClusterRoleBinding binds to `cluster-admin` in every tenant cluster.
pub const GROUP_TENANT_ADMINS: &str = "hanse:tenant-admins";
/// Prefix of the groups in a tenant cluster that are bound to the ClusterRole named after the prefix.
pub const GROUP_TENANT_ROLE_PREFIX: &str = "hanse:tenant-role:";
/// Prefix of the groups in a connected cluster that are bound to the ClusterRole named after the prefix.
pub const GROUP_CLUSTER_ROLE_PREFIX: &str = "hanse:cluster-role:";
/// Label of the roles, bindings and policies that an agent creates in its connected cluster.
pub const LABEL_CLUSTER_ROLE: &str = "hanse.dev/cluster-role";
/// Prefix of the group that contains only the named user.
pub const GROUP_USER_PREFIX: &str = "loft:user:";
/// Prefix of the group that contains the members of the named team.
pub const GROUP_TEAM_PREFIX: &str = "loft:team:";

/// An authenticated caller. Only authentication (access key or certificate) creates one; it is never taken from request
/// data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Principal {
    /// User name. For a team's access key, this is the name of the team's group.
    pub user: String,
    /// UID of the User object.
    #[serde(default)]
    pub uid: String,
    /// Groups used for authorization.
    #[serde(default)]
    pub groups: Vec<String>,
    /// Extra attributes, forwarded by impersonation (`Impersonate-Extra-*`).
    #[serde(default)]
    pub extra: BTreeMap<String, Vec<String>>,
    /// Scope of the caller's access key. Only the gateway enforces it.
    #[serde(skip)]
    pub scope: Scope,
    /// Creator of the caller's access key, if that is a team's key.
    #[serde(skip)]
    pub team_key_creator: Option<Box<Grantor>>,
}

impl Principal {
    /// Returns true if the caller belongs to `group`.
    pub fn is_in(&self, group: &str) -> bool {
        self.groups.iter().any(|g| g == group)
    }

    /// Returns the teams that the caller belongs to.
    pub fn teams(&self) -> impl Iterator<Item = &str> {
        self.groups.iter().filter_map(|g| g.strip_prefix(GROUP_TEAM_PREFIX))
    }
}

impl Owner {
    /// Returns the user that `principal` is or, for a team's key, the team.
    pub fn of(principal: &Principal) -> Self {
        match principal.user.strip_prefix(GROUP_TEAM_PREFIX) {
            Some(team) => Self::team(team),
            None => Self::user(&principal.user),
        }
    }

    /// Returns true if the principal is this user or a member of this team.
    pub fn is(&self, principal: &Principal) -> bool {
        (!self.user.is_empty() && self.user == principal.user)
            || (!self.team.is_empty() && principal.teams().any(|t| t == self.team))
    }

    /// Returns true if this names no one but the principal and one of the principal's teams.
    pub fn is_only(&self, principal: &Principal) -> bool {
        self.is(principal)
            && (self.user.is_empty() || self.user == principal.user)
            && (self.team.is_empty() || principal.teams().any(|t| t == self.team))
    }
}

impl Subject {
    /// Returns all subjects that match `principal`.
    pub fn for_principal(principal: &Principal) -> Vec<Self> {
        let users = ["*", principal.user.as_str()].map(|name| Self::User(name.to_owned()));
        let teams = principal.teams().map(|name| Self::Team(name.to_owned()));
        users.into_iter().chain(teams).collect()
    }
}
