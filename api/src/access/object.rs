//! Per-object access control: the owner, the access list and, for tenant clusters, the roles inside the cluster.

use super::grantors::{Grantors, Grants};
use super::policy::PolicyRule;
use super::principal::Principal;
use super::subject::{Owner, Subject};
use super::target::Target;
use crate::json;
use crate::kinds::{KindName, SPACE_INSTANCES};
use crate::meta::is_default;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;

/// Role with all permissions in a tenant cluster.
pub const CLUSTER_ADMIN: &str = "cluster-admin";
/// Default role of `vcluster` CLI shares. It maps to `admin` in tenant clusters.
const SPACE_ADMIN: &str = "loft-cluster-space-admin";
/// The other roles that every tenant cluster binds for the gateway's groups, from the strongest to the weakest.
pub const TENANT_ROLES: &[&str] = &["admin", "edit", "view"];

/// Maximum number of custom roles that the rules of one tenant cluster may refer to.
pub const MAX_CUSTOM_ROLES: usize = 64;
/// Name of an entry in an access list that lets its subjects take the object over. A change of owner removes it.
pub const OWNERSHIP_OFFER: &str = "ownership-offer";
/// Maximum length of a role name.
const MAX_ROLE_NAME_LEN: usize = 253;

/// Returns true if `name` is a valid ClusterRole name. The name is used in a URL path and in a group name that is sent
/// in a header.
pub fn is_role_name(name: &str) -> bool {
    let is_valid_char = |c: char| c.is_ascii_graphic() && !matches!(c, '/' | '%');
    !matches!(name, "" | "." | "..") && name.len() <= MAX_ROLE_NAME_LEN && name.chars().all(is_valid_char)
}

/// An entry of an access list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct AccessEntry {
    /// Name of the entry.
    #[serde(skip_serializing_if = "is_default")]
    pub name: String,
    /// Allowed verbs.
    #[serde(skip_serializing_if = "is_default")]
    pub verbs: Vec<String>,
    /// Subresources that the verbs also apply to.
    #[serde(skip_serializing_if = "is_default")]
    pub subresources: Vec<String>,
    /// Names of users. `*` matches all users.
    #[serde(skip_serializing_if = "is_default")]
    pub users: Vec<String>,
    /// Names of teams.
    #[serde(skip_serializing_if = "is_default")]
    pub teams: Vec<String>,
}

/// A rule that grants a role inside a tenant cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RoleRule {
    /// Names of users. `*` matches all users.
    #[serde(skip_serializing_if = "is_default")]
    pub users: Vec<String>,
    /// Names of teams.
    #[serde(skip_serializing_if = "is_default")]
    pub teams: Vec<String>,
    /// ClusterRole that they have in the tenant cluster.
    #[serde(skip_serializing_if = "is_default")]
    pub cluster_role: String,
}

/// The roles that a definition grants.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct InstanceRoles {
    /// ClusterRole of the users that no rule matches.
    #[serde(skip_serializing_if = "is_default")]
    pub default_cluster_role: String,
    /// Rules that grant roles inside the tenant cluster.
    #[serde(skip_serializing_if = "is_default")]
    pub rules: Vec<RoleRule>,
}

/// Access control settings of one object.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObjectAccess {
    /// Owner of the object.
    pub owner: Owner,
    /// True if the object has an `owner` field that names no one, as it does after its owner was deleted.
    pub is_orphaned: bool,
    entries: Vec<AccessEntry>,
    rules: Vec<RoleRule>,
    default_role: String,
    /// The grantors of the object.
    pub grantors: Grantors,
    /// Number of rules at the end of `rules` that come from a template, and so have no grantor.
    pub(crate) template_rules: usize,
    /// True if a rule for the caller has ended. It still replaces the default role, which may be stronger.
    has_ended_rule: bool,
}

/// Returns true if the lists of users and teams include the principal. `*` matches every user.
pub(super) fn includes_principal(users: &[String], teams: &[String], principal: &Principal) -> bool {
    users.iter().any(|u| u == "*" || *u == principal.user) || principal.teams().any(|t| teams.iter().any(|x| x == t))
}

/// Decodes a field. One that is absent or malformed names no one.
fn field<T: Default + for<'a> Deserialize<'a>>(parent: &Value, name: &str) -> T {
    parent
        .get(name)
        .and_then(|value| json::decode(value).ok())
        .unwrap_or_default()
}

/// Decodes each item of a list alone. If a malformed one hid the others from admission, its removal together with a
/// deleted user would put them into effect.
fn items<T: for<'a> Deserialize<'a>>(parent: &Value, name: &str) -> Vec<T> {
    let list = parent.get(name).and_then(Value::as_array).into_iter().flatten();
    list.filter_map(|item| json::decode(item).ok()).collect()
}

impl ObjectAccess {
    /// Creates the settings of a `spec` with this `owner` and `access` list.
    pub fn new(owner: Option<&Owner>, access: &[AccessEntry]) -> Self {
        Self {
            owner: owner.cloned().unwrap_or_default(),
            is_orphaned: owner.is_some_and(is_default),
            entries: access.to_vec(),
            ..Self::default()
        }
    }

    /// Sets the roles inside a tenant cluster or a space, from its `extraAccessRules` and its definition.
    #[must_use]
    pub fn with_roles(mut self, extra_rules: &[RoleRule], defined: &InstanceRoles) -> Self {
        self.rules = [extra_rules, &defined.rules].concat();
        self.default_role.clone_from(&defined.default_cluster_role);
        self
    }

    /// Reads the settings of a stored object of any kind. The roles inside a tenant cluster that has a `templateRef`
    /// come from the definition that was rendered from the template.
    pub fn from_object(object: &Value) -> Self {
        let spec = &object["spec"];
        let mut access = match spec["templateRef"]["name"].as_str() {
            None | Some("") => Self::from_spec(spec),
            Some(_) if object["kind"] == SPACE_INSTANCES.kind => Self::read(spec, &object["status"]["space"], true),
            Some(_) => Self::read(spec, &object["status"]["virtualCluster"], true),
        };
        access.grantors = Grantors::of(object);
        access
    }

    /// Reads the settings that an object's `spec` states itself. Use [`Self::from_object`] to authorize a request.
    pub fn from_spec(spec: &Value) -> Self {
        Self::read(spec, &spec["template"], false)
    }

    /// Each field is decoded alone. A kind that does not have one stores it unchecked, and it must not hide the others
    /// from admission. In a kind that has it, a malformed field makes the object undecodable.
    fn read(spec: &Value, definition: &Value, is_rendered: bool) -> Self {
        let roles = &definition["access"];
        let roles = InstanceRoles {
            default_cluster_role: field(roles, "defaultClusterRole"),
            rules: items(roles, "rules"),
        };
        let extra_rules: Vec<RoleRule> = items(spec, "extraAccessRules");

        let mut access = Self::from_non_cluster_spec(spec).with_roles(&extra_rules, &roles);
        access.is_orphaned = is_default(&access.owner) && !spec["owner"].is_null();
        access.template_rules = if is_rendered { roles.rules.len() } else { 0 };
        access
    }

    /// Reads only the owner and access list, for objects that are not clusters.
    pub fn from_non_cluster_spec(spec: &Value) -> Self {
        Self {
            owner: field(spec, "owner"),
            entries: items(spec, "access"),
            ..Self::default()
        }
    }

    /// Converts the `access` list of the object `name` of `kind` to the rules that it grants to `principal`.
    pub(super) fn rules(
        entries: &[AccessEntry],
        principal: &Principal,
        kind: &KindName,
        name: &str,
    ) -> Vec<PolicyRule> {
        let matching = entries
            .iter()
            .filter(|e| includes_principal(&e.users, &e.teams, principal));
        let rule = |entry: &AccessEntry| {
            let parts = entry.subresources.iter().map(|part| format!("{}/{part}", kind.plural));
            PolicyRule {
                verbs: entry.verbs.clone(),
                api_groups: vec![kind.group.to_owned()],
                resources: std::iter::once(kind.plural.to_owned()).chain(parts).collect(),
                resource_names: vec![name.to_owned()],
                ..PolicyRule::default()
            }
        };
        matching.map(rule).collect()
    }

    /// Returns the roles that the rules grant in the tenant cluster, except those that every tenant cluster binds. The
    /// size of the set depends on the rules, not on the number of users that they name.
    pub fn custom_roles(&self) -> BTreeSet<String> {
        let named = self.rules.iter().map(|rule| &rule.cluster_role);
        let all = named.chain([&self.default_role]).filter(|role| !role.is_empty());
        all.map(|role| canonical_role_name(role))
            .filter(|role| role != CLUSTER_ADMIN && !TENANT_ROLES.contains(&role.as_str()))
            .collect()
    }

    /// Returns a role that `self` grants in a rule that `before` lacks, and that exceeds the default role. Only the
    /// built-in roles are ordered, so any other role exceeds every default role but itself and `cluster-admin`.
    pub fn added_role_above_default(&self, before: &Self) -> Option<&str> {
        let default = canonical_role_name(&self.default_role);
        if default.is_empty() || default == CLUSTER_ADMIN {
            return None;
        }

        let weaker: Vec<&str> = TENANT_ROLES
            .iter()
            .copied()
            .skip_while(|role| *role != default)
            .collect();
        let existing: BTreeSet<&RoleRule> = before.rules.iter().collect();
        let added = self.rules.iter().filter(|rule| !existing.contains(rule));
        added.map(|rule| rule.cluster_role.as_str()).find(|role| {
            // A rule without a role grants no role of its own.
            let role = canonical_role_name(role);
            !role.is_empty() && role != default && !weaker.contains(&role.as_str())
        })
    }

    /// Returns true if the owner, and every user whom no rule names, is cluster-admin in the tenant cluster.
    pub fn defaults_to_cluster_admin(&self) -> bool {
        ["", CLUSTER_ADMIN].contains(&self.default_role.as_str())
    }

    /// Returns the users and teams in an `access` list.
    pub fn listed_subjects(entries: &[AccessEntry]) -> (Vec<String>, Vec<String>) {
        let (users, teams): (Vec<_>, Vec<_>) = entries.iter().map(|e| (&e.users[..], &e.teams[..])).unzip();
        (users.concat(), teams.concat())
    }

    /// Returns the users and teams in the access list and rules, without the owner.
    fn users_and_teams(&self) -> (impl Iterator<Item = &str>, impl Iterator<Item = &str>) {
        let entries = self.entries.iter();
        let rules = self.rules.iter();
        let users = entries
            .clone()
            .flat_map(|e| &e.users)
            .chain(rules.clone().flat_map(|r| &r.users));
        let teams = entries.flat_map(|e| &e.teams).chain(rules.flat_map(|r| &r.teams));
        (users.map(String::as_str), teams.map(String::as_str))
    }

    /// Returns what the access list and the rules give to each user and team.
    pub fn shares(&self) -> Grants {
        let entries = self
            .entries
            .iter()
            .map(|e| (&e.users, &e.teams, format!("{:?}", (&e.verbs, &e.subresources))));
        let rules = self.rules.iter().map(|r| (&r.users, &r.teams, r.cluster_role.clone()));
        let mut shares = Grants::new();
        for (users, teams, content) in entries.chain(rules) {
            // A digest, because one large entry can name many subjects.
            let digest = Value::from(format!(
                "{:.32}",
                data_encoding::HEXLOWER.encode(&Sha256::digest(content))
            ));
            let users = users.iter().cloned().map(Subject::User);
            for subject in users.chain(teams.iter().cloned().map(Subject::Team)) {
                shares.entry(subject.to_string()).or_default().push(digest.clone());
            }
        }
        shares
    }

    /// Removes what was shared with `subject`, which must match the principal whom these settings are used for.
    pub fn end_share(&mut self, subject: &Subject) {
        let remove = |users: &mut Vec<String>, teams: &mut Vec<String>| {
            let (names, name) = match subject {
                Subject::User(name) => (users, name),
                Subject::Team(name) => (teams, name),
            };
            let was_named = names.contains(name);
            names.retain(|other| other != name);
            was_named
        };
        for entry in &mut self.entries {
            remove(&mut entry.users, &mut entry.teams);
        }
        for rule in self.rules.iter_mut().rev().skip(self.template_rules) {
            self.has_ended_rule |= remove(&mut rule.users, &mut rule.teams);
        }
    }

    /// Returns the tenant cluster roles of the rules that match the principal.
    fn matching_roles(&self, principal: &Principal) -> impl Iterator<Item = &str> {
        let matching = |rule: &&RoleRule| includes_principal(&rule.users, &rule.teams, principal);
        self.rules.iter().filter(matching).map(|r| r.cluster_role.as_str())
    }

    /// Returns the reason if the principal may perform `verb` on this object.
    pub(super) fn allows(&self, principal: &Principal, verb: &str, target: &Target<'_>) -> Option<&'static str> {
        if self.owner.is(principal) {
            return Some("it belongs to the caller");
        }

        let (verb, subresource) = match target {
            Target::Resource { subresource, .. } => (verb, *subresource),
            Target::Tenant { .. } | Target::Space { .. } | Target::Cluster { .. } => ("use", None),
            Target::Path(_) => return None,
        };

        let has = |list: &[String], wanted: &str| list.iter().any(|x| x == "*" || x == wanted);
        let allows = |entry: &AccessEntry| {
            includes_principal(&entry.users, &entry.teams, principal)
                && has(&entry.verbs, verb)
                && subresource.is_none_or(|name| has(&entry.subresources, name))
        };
        if self.entries.iter().any(allows) {
            return Some("its access list names the caller");
        }

        let is_get_or_use = matches!(verb, "get" | "use") && subresource.is_none();
        (is_get_or_use && self.matching_roles(principal).next().is_some()).then_some("its access rules name the caller")
    }

    /// Returns the verbs that the principal may use on the object itself. `*` means all verbs.
    pub fn verbs(&self, principal: &Principal) -> BTreeSet<&str> {
        let matching = |entry: &&AccessEntry| includes_principal(&entry.users, &entry.teams, principal);
        let named = self.entries.iter().filter(matching).flat_map(|entry| &entry.verbs);
        let mut verbs: BTreeSet<&str> = named.map(String::as_str).collect();
        if self.matching_roles(principal).next().is_some() {
            verbs.extend(["get", "use"]);
        }

        if self.owner.is(principal) || verbs.contains("*") {
            return BTreeSet::from(["*"]);
        }
        verbs
    }

    /// Returns the tenant cluster roles of a principal who may use the cluster.
    ///
    /// A matching rule replaces the default role, except for the owner: sharing a cluster with all users must not
    /// reduce the owner's permissions.
    pub(super) fn tenant_roles(&self, principal: &Principal) -> Vec<String> {
        let mut roles: Vec<String> = self.matching_roles(principal).map(canonical_role_name).collect();
        if (roles.is_empty() && !self.has_ended_rule) || self.owner.is(principal) {
            roles.push(canonical_role_name(match self.default_role.as_str() {
                "" => CLUSTER_ADMIN,
                role => role,
            }));
        }
        roles.sort();
        roles.dedup();
        roles
    }
}

/// Maps a vCluster Platform role name to the name of the ClusterRole.
pub(crate) fn canonical_role_name(role: &str) -> String {
    if role == SPACE_ADMIN { "admin" } else { role }.to_owned()
}

/// Fields of a `spec` that grant permissions. What a definition installs may include role bindings.
const GRANT_FIELDS: &[&str] = &[
    "/owner",
    "/access",
    "/projects",
    "/extraAccessRules",
    "/template/access",
    "/template/objects",
    "/template/charts",
    "/template/apps",
];

/// Returns true if a change to `spec` affects permissions.
pub fn changes_grants(old: &Value, new: &Value) -> bool {
    let part = |spec: &Value, pointer: &str| spec.pointer(pointer).cloned().unwrap_or(Value::Null);
    GRANT_FIELDS.iter().any(|p| part(old, p) != part(new, p))
}

impl Subject {
    /// Returns the subject through which the object refers to `principal`. A user match takes precedence over a team
    /// match.
    pub fn first_match(access: &ObjectAccess, principal: &Principal) -> Option<Self> {
        let subjects = Self::in_object(access);
        Self::for_principal(principal)
            .into_iter()
            .find(|subject| subjects.contains(subject))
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
        let subjects: BTreeSet<Self> = users.chain(teams).chain(owner_subjects(&access.owner)).collect();
        Vec::from_iter(subjects)
    }
}

fn owner_subjects(owner: &Owner) -> impl Iterator<Item = Subject> {
    let user = Some(&owner.user).filter(|name| !name.is_empty());
    let team = Some(&owner.team).filter(|name| !name.is_empty());
    let user = user.map(|name| Subject::User(name.clone()));
    user.into_iter().chain(team.map(|name| Subject::Team(name.clone())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn malformed_rule_does_not_hide_the_others() {
        let rules = json!([{ "users": ["ann"], "clusterRole": 1 }, { "users": ["eve"] }]);
        let access = ObjectAccess::from_spec(&json!({ "extraAccessRules": rules }));
        assert_eq!(Subject::shared_with(&access), [Subject::User("eve".to_owned())]);
    }

    #[test]
    fn custom_roles_are_collected_from_rules() {
        let rule = |role: &str, user: &str| json!({ "users": [user], "clusterRole": role });
        let access = ObjectAccess::from_spec(&json!({
            "extraAccessRules": [rule("deployer", "a"), rule("deployer", "b"), rule("view", "c"), rule("", "d")],
            "template": { "access": {
                "defaultClusterRole": "reader",
                "rules": [rule("cluster-admin", "e"), rule("loft-cluster-space-admin", "f"), rule("system:node", "g")],
            } },
        }));
        assert!(access.custom_roles().iter().eq(["deployer", "reader", "system:node"]));
        assert!(ObjectAccess::default().custom_roles().is_empty());
    }

    #[test]
    fn roles_come_from_the_rendered_definition_if_there_is_a_template() {
        let access = |role: &str| json!({ "access": { "defaultClusterRole": role } });
        let mut tenant =
            json!({ "spec": { "template": access("inline") }, "status": { "virtualCluster": access("rendered") } });
        assert!(ObjectAccess::from_object(&tenant).custom_roles().iter().eq(["inline"]));
        tenant["spec"]["templateRef"] = json!({ "name": "small" });
        assert!(
            ObjectAccess::from_object(&tenant)
                .custom_roles()
                .iter()
                .eq(["rendered"])
        );
    }

    #[test]
    fn added_rules_are_compared_with_the_default_role() {
        for (default, role, exceeds) in [
            ("", "cluster-admin", false),
            ("cluster-admin", "deployer", false),
            ("admin", SPACE_ADMIN, false),
            ("edit", "view", false),
            ("edit", "admin", true),
            ("edit", "cluster-admin", true),
            ("edit", "deployer", true),
            ("deployer", "deployer", false),
            ("deployer", "view", true),
        ] {
            let access = ObjectAccess::from_spec(&json!({
                "template": { "access": { "defaultClusterRole": default } },
                "extraAccessRules": [{ "users": ["ann"], "clusterRole": role }],
            }));
            let found = access.added_role_above_default(&ObjectAccess::default());
            assert_eq!(found, exceeds.then_some(role), "{default} {role}");
            assert_eq!(access.added_role_above_default(&access), None);
        }
    }

    #[test]
    fn reported_verbs_match_allowed_verbs() {
        let access = ObjectAccess::from_spec(&json!({
            "owner": { "user": "ann" },
            "access": [{ "verbs": ["get", "patch"], "users": ["bob"] }, { "verbs": ["*"], "users": ["eve"] }],
            "extraAccessRules": [{ "users": ["joe"], "clusterRole": "view" }],
        }));
        let target = Target::Resource {
            group: "",
            resource: "",
            subresource: None,
            namespace: None,
            name: Some("x"),
        };
        for (user, expected) in [
            ("ann", &["*"][..]),
            ("bob", &["get", "patch"]),
            ("eve", &["*"]),
            ("joe", &["get", "use"]),
            ("sam", &[]),
        ] {
            let principal = Principal {
                user: user.into(),
                ..Principal::default()
            };
            let verbs = access.verbs(&principal);
            assert!(verbs.iter().eq(expected), "{user}: {verbs:?}");
            for verb in ["get", "patch", "use", "delete"] {
                let allowed = access.allows(&principal, verb, &target).is_some();
                assert_eq!(allowed, verbs.contains(verb) || verbs.contains("*"), "{user} {verb}");
            }
        }
    }

    #[test]
    fn role_name_must_be_safe_in_paths_and_headers() {
        for good in ["deployer", "system:controller:job", "A.b_c"] {
            assert!(is_role_name(good), "{good}");
        }
        for bad in ["", ".", "..", "a/b", "a%2fb", "a b", "a\nb", "ä"] {
            assert!(!is_role_name(bad), "{bad:?}");
        }
        assert!(!is_role_name(&"a".repeat(MAX_ROLE_NAME_LEN + 1)));
    }
}
