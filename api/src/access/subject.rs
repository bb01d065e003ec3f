//! Users and teams that an object refers to. They are the keys of an index that finds the objects a caller may see
//! without a full scan.

use super::membership::{Member, ProjectAccess};
use super::object::{ObjectAccess, Owner};
use super::principal::Principal;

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

impl From<&Member> for Subject {
    fn from(member: &Member) -> Self {
        match member.kind.as_str() {
            "User" => Self::User(member.name.clone()),
            _ => Self::Team(member.name.clone()),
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

impl Subject {
    /// Returns all subjects that match `principal`.
    pub fn for_principal(principal: &Principal) -> Vec<Self> {
        let users = ["*", principal.user.as_str()].map(|name| Self::User(name.to_owned()));
        let teams = principal.teams().map(|name| Self::Team(name.to_owned()));
        users.into_iter().chain(teams).collect()
    }

    /// Returns the subject through which the object refers to `principal`. A user match takes precedence over a team
    /// match.
    pub fn first_match(access: &ObjectAccess, principal: &Principal) -> Option<Self> {
        let subjects = Self::in_object(access);
        Self::for_principal(principal)
            .into_iter()
            .find(|subject| subjects.contains(subject))
    }

    /// Returns the subjects in a project's `spec`. They include every member and every subject of its access list.
    pub fn in_project<'a>(spec: impl Into<ProjectAccess<'a>>) -> Vec<Self> {
        let spec = spec.into();
        let owner = spec.owner.map(ObjectAccess::parse_owner).unwrap_or_default();
        let members = spec.members.iter().map(Self::from);
        let (users, teams) = ObjectAccess::listed_subjects(spec.access);
        let listed = users
            .into_iter()
            .map(Self::User)
            .chain(teams.into_iter().map(Self::Team));
        sorted(members.chain(owner_subjects(&owner)).chain(listed).collect())
    }

    /// Returns the subjects in an object's access list and access rules, without its owner.
    pub fn shared_with(access: &ObjectAccess) -> Vec<Self> {
        let mut shares = access.clone();
        shares.owner = Owner::default();
        Self::in_object(&shares)
    }

    /// Returns the subjects in an object's owner, access list and access rules. They include every subject that the
    /// object grants a permission to.
    pub fn in_object(access: &ObjectAccess) -> Vec<Self> {
        let (users, teams) = access.users_and_teams();
        let users = users.map(|name| Self::User(name.to_owned()));
        let teams = teams.map(|name| Self::Team(name.to_owned()));
        sorted(users.chain(teams).chain(owner_subjects(&access.owner)).collect())
    }
}

fn owner_subjects(owner: &Owner) -> impl Iterator<Item = Subject> {
    let user = Some(&owner.user).filter(|name| !name.is_empty());
    let team = Some(&owner.team).filter(|name| !name.is_empty());
    let user = user.map(|name| Subject::User(name.clone()));
    user.into_iter().chain(team.map(|name| Subject::Team(name.clone())))
}

fn sorted(mut subjects: Vec<Subject>) -> Vec<Subject> {
    subjects.sort();
    subjects.dedup();
    subjects
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::{Action, Membership, Roles, Target, decide};
    use crate::resources::ProjectSpec;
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
