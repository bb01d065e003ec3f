//! Users and teams that an object refers to. They are the keys of an index that finds the objects a caller may see
//! without a full scan.

use crate::kinds::KindName;
use crate::meta::is_default;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A user or team that an object refers to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Subject {
    /// A user. `*` matches all users.
    User(String),
    /// A team.
    Team(String),
}

impl std::fmt::Display for Subject {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::User(name) => write!(f, "user:{name}"),
            Self::Team(name) => write!(f, "team:{name}"),
        }
    }
}

impl From<Subject> for Owner {
    fn from(subject: Subject) -> Self {
        let (user, team) = match subject {
            Subject::User(name) => (name, String::new()),
            Subject::Team(name) => (String::new(), name),
        };
        Self { user, team }
    }
}

/// A user or a team.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Owner {
    /// Name of a user.
    #[serde(skip_serializing_if = "is_default")]
    pub user: String,
    /// Name of a team.
    #[serde(skip_serializing_if = "is_default")]
    pub team: String,
}

impl Owner {
    /// Returns the user with this name.
    pub fn user(name: impl Into<String>) -> Self {
        Subject::User(name.into()).into()
    }

    /// Returns the team with this name.
    pub fn team(name: impl Into<String>) -> Self {
        Subject::Team(name.into()).into()
    }

    /// Returns the kind and name of the team or, if there is none, of the user.
    pub fn kind_and_name(&self) -> (&'static KindName, &str) {
        match self.team.as_str() {
            "" => (&crate::kinds::USERS, &self.user),
            team => (&crate::kinds::TEAMS, team),
        }
    }
}

/// The user or team that made a grant or created an access key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Grantor {
    /// Name of the user.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub user: String,
    /// Name of the team, if the request used a team's key.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub team: String,
    /// UID of the user or team.
    pub uid: String,
}

impl Grantor {
    /// Returns the user or team, without its UID.
    pub fn subject(&self) -> Owner {
        Owner {
            user: self.user.clone(),
            team: self.team.clone(),
        }
    }

    /// Returns the name of the user or team.
    pub fn name(&self) -> &str {
        if self.team.is_empty() { &self.user } else { &self.team }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::{Action, Membership, ObjectAccess, Principal, ProjectSpec, Roles, Target, decide};
    use proptest::prelude::*;
    use serde_json::{Value, json};

    fn name() -> impl Strategy<Value = String> {
        prop_oneof![Just("*"), Just("ann"), Just("bob"), Just("ops"), Just("")].prop_map(str::to_owned)
    }

    fn names() -> impl Strategy<Value = Vec<String>> {
        prop::collection::vec(name(), 0..3)
    }

    fn principal() -> impl Strategy<Value = Principal> {
        (name(), names()).prop_map(|(user, teams)| Principal {
            user,
            groups: teams.into_iter().map(|team| format!("loft:team:{team}")).collect(),
            ..Principal::default()
        })
    }

    fn object() -> impl Strategy<Value = Value> {
        let some = || (names(), names());
        (name(), name(), some(), some(), some()).prop_map(|(user, team, access, extra, template)| {
            json!({
                "owner": { "user": user, "team": team },
                "access": [{ "verbs": ["get"], "users": access.0, "teams": access.1 }],
                "extraAccessRules": [{ "users": extra.0, "teams": extra.1, "clusterRole": "view" }],
                "template": { "access": { "rules": [{ "users": template.0, "teams": template.1, "clusterRole": "view" }] } },
            })
        })
    }

    fn includes(subjects: &[Subject], principal: &Principal) -> bool {
        Subject::for_principal(principal)
            .iter()
            .any(|subject| subjects.contains(subject))
    }

    proptest! {
        #[test]
        fn object_subjects_include_every_allowed_principal(principal in principal(), spec in object()) {
            let roles = Roles { object: ObjectAccess::from_spec(&spec), ..Roles::default() };
            let target = Target::Resource {
                group: "management.loft.sh", resource: "virtualclusterinstances", subresource: None,
                namespace: Some("p-x"), name: Some("t"),
            };
            if decide(&principal, &Action { verb: "get" }, &target, &roles).allowed {
                prop_assert!(includes(&Subject::in_object(&roles.object), &principal));
            }
        }

        #[test]
        fn project_subjects_include_every_member_and_reader(
            principal in principal(), owner in name(), members in names(), teams in names(), access in (names(), names()),
        ) {
            let member = |kind: &str, name: &String| json!({ "kind": kind, "name": name, "clusterRole": "loft-management-project-user" });
            let members: Vec<Value> = members.iter().map(|name| member("User", name))
                .chain(teams.iter().map(|name| member("Team", name))).collect();
            let access = json!([{ "verbs": ["get"], "users": access.0, "teams": access.1 }]);
            let spec = json!({ "owner": { "user": owner }, "members": members, "access": access });
            let spec: ProjectSpec = serde_json::from_value(spec).unwrap();
            let roles = Roles { project: Membership::resolve(&principal, "x", &spec, &|_| None), ..Roles::default() };
            let target = Target::Resource {
                group: "management.loft.sh", resource: "projects", subresource: None, namespace: None, name: Some("x"),
            };
            if roles.project.is_member() || decide(&principal, &Action { verb: "get" }, &target, &roles).allowed {
                prop_assert!(includes(&Subject::in_project(&spec), &principal));
            }
        }
    }
}
