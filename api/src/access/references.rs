//! References to users and teams by name, and their removal.
//!
//! The functions edit the stored JSON, so that they keep every field that they do not know.

use super::subject::Subject;
use crate::kinds::{
    self, DELETED_PROJECTS, DELETED_VIRTUAL_CLUSTERS, InProject, KindName, PASSWORDS, PROJECTS, SHARED_SECRETS,
    SIGN_OUTS, Subjects, TEAMS, VIRTUAL_CLUSTER_INSTANCES,
};
use serde_json::Value;

/// Returns the kinds that can refer to a user or team. Credentials come first, so that their owner cannot add
/// references while the others are being removed.
pub fn referring_kinds() -> Vec<&'static KindName> {
    let credentials = kinds::with(|traits| traits.subjects == Subjects::Credential);
    [credentials, kinds::with(|traits| traits.subjects == Subjects::Named)].concat()
}

/// Lists in a `spec` whose entries have `users` and `teams`.
const RULE_LISTS: [&str; 3] = ["/access", "/extraAccessRules", "/template/access/rules"];
/// The same list in the definition that was rendered from a template.
const RENDERED_RULES: [&str; 2] = ["/status/virtualCluster/access/rules", "/status/space/access/rules"];
/// The part of a ClusterAccess that names users and teams.
const LOCAL_ACCESS: &str = "/localClusterAccessTemplate/spec";

/// What happens to an object when a user or team is deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cleanup {
    /// The object does not refer to the subject.
    Keep,
    /// The references were removed from the object, which must be stored.
    Update,
    /// The object is a credential of the subject, and must be deleted.
    Delete,
}

/// Removes the references to `subject` from an object of `kind`.
pub fn remove_references(kind: &KindName, object: &mut Value, subject: &Subject) -> Cleanup {
    let (member_kind, one, many, name) = match subject {
        Subject::User(name) => ("User", "user", "users", name.as_str()),
        Subject::Team(name) => ("Team", "team", "teams", name.as_str()),
    };

    let delete_if = |is_owned| if is_owned { Cleanup::Delete } else { Cleanup::Keep };
    if [PASSWORDS, SIGN_OUTS].contains(kind) {
        return delete_if(one == "user" && object["metadata"]["name"] == name);
    }
    if kind.traits.subjects == Subjects::Credential {
        return delete_if(object["spec"][one] == name);
    }

    let mut changed = false;
    for list in RENDERED_RULES {
        changed |= remove_from_rules(object.pointer_mut(list), many, name);
    }

    let Some(spec) = object.get_mut("spec").filter(|spec| spec.is_object()) else {
        return Cleanup::Keep;
    };
    changed |= remove_owner(kind, spec, one, name);
    let versions = spec.get_mut("versions").and_then(Value::as_array_mut);
    for version in versions.into_iter().flatten() {
        changed |= remove_from_rules(version.pointer_mut("/template/access/rules"), many, name);
    }

    if let Some(instance) = spec.get_mut("instance").filter(|_| *kind == DELETED_VIRTUAL_CLUSTERS) {
        changed |= remove_references(&VIRTUAL_CLUSTER_INSTANCES, instance, subject) == Cleanup::Update;
    }
    if let Some(project) = spec.get_mut("project").filter(|_| *kind == DELETED_PROJECTS) {
        changed |= remove_references(&PROJECTS, project, subject) == Cleanup::Update;
    }

    for list in RULE_LISTS {
        changed |= remove_from_rules(spec.pointer_mut(list), many, name);
    }
    if *kind == TEAMS {
        changed |= remove_items(spec.get_mut(many), |item| item == name);
    }
    if *kind == PROJECTS {
        let is_subject = |member: &Value| member["kind"] == member_kind && member["name"] == name;
        changed |= remove_items(spec.get_mut("members"), is_subject);
        changed |= remove_items(spec.get_mut("invitations"), is_subject);
    }

    if let Some(local) = spec.pointer_mut(LOCAL_ACCESS) {
        changed |= remove_items(local.get_mut("users"), |entry| entry[one] == name);
        changed |= remove_items(local.get_mut(many), |item| item == name);
    }
    if changed { Cleanup::Update } else { Cleanup::Keep }
}

/// Removes the matching items of a list. Returns true if there were any.
fn remove_items(list: Option<&mut Value>, matches: impl Fn(&Value) -> bool) -> bool {
    list.and_then(Value::as_array_mut).is_some_and(|items| {
        let count = items.len();
        items.retain(|item| !matches(item));
        items.len() < count
    })
}

/// Removes `name` as the owner. An object in a project keeps an empty `owner`, so that what the deleted owner shared
/// with non-members ends ([`super::ObjectAccess::is_orphaned`]).
fn remove_owner(kind: &KindName, spec: &mut Value, field: &str, name: &str) -> bool {
    if spec["owner"][field] != name {
        return false;
    }
    let is_last = spec["owner"].as_object_mut().is_some_and(|owner| {
        owner.remove(field);
        owner.is_empty()
    });
    // Shared secrets belong to the installation.
    let is_in_project = kind.traits.project != InProject::No && *kind != SHARED_SECRETS;
    if let Some(spec) = spec.as_object_mut().filter(|_| is_last && !is_in_project) {
        spec.remove("owner");
    }
    true
}

/// Removes `name` from the list `field` of each rule, and then each rule that names no other user or team.
fn remove_from_rules(rules: Option<&mut Value>, field: &str, name: &str) -> bool {
    let mut changed = false;
    if let Some(rules) = rules.and_then(Value::as_array_mut) {
        rules.retain_mut(|rule| {
            let was_named = remove_items(rule.get_mut(field), |item| item == name);
            changed |= was_named;
            let names_any = |list: &str| rule[list].as_array().is_some_and(|names| !names.is_empty());
            !was_named || names_any("users") || names_any("teams")
        });
    }
    changed
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::{ACCESS_KEYS, CLUSTER_ACCESSES, VIRTUAL_CLUSTER_TEMPLATES};
    use serde_json::json;

    #[test]
    fn subject_is_removed_from_template_versions_and_rendered_definitions() {
        let definition = |users: &[&str]| json!({ "access": { "rules": [{ "users": users }] } });
        let template = |users: &[&str]| json!({ "spec": { "versions": [{ "template": definition(users) }] } });
        let tenant = |users: &[&str]| json!({ "spec": {}, "status": { "virtualCluster": definition(users) } });
        for (kind, mut object, expected) in [
            (VIRTUAL_CLUSTER_TEMPLATES, template(&["x", "y"]), template(&["y"])),
            (VIRTUAL_CLUSTER_INSTANCES, tenant(&["x", "y"]), tenant(&["y"])),
        ] {
            let cleanup = remove_references(&kind, &mut object, &Subject::User("x".into()));
            assert_eq!((cleanup, object), (Cleanup::Update, expected));
        }
    }

    #[test]
    fn only_the_subjects_references_are_removed() {
        let user = Subject::User("x".into());
        let team = Subject::Team("x".into());
        let member = |kind: &str| json!({ "kind": kind, "name": "x" });
        let local = |spec: Value| json!({ "localClusterAccessTemplate": { "spec": spec } });
        let both = json!({ "users": [{ "user": "x" }, { "team": "x" }], "teams": ["x"] });
        for (kind, subject, before, after) in [
            (TEAMS, &user, json!({ "users": ["x", "y"] }), json!({ "users": ["y"] })),
            (
                PROJECTS,
                &team,
                json!({ "members": [member("User"), member("Team")], "owner": { "team": "x" } }),
                json!({ "members": [member("User")] }),
            ),
            (
                VIRTUAL_CLUSTER_INSTANCES,
                &user,
                json!({
                    "owner": { "user": "x", "team": "x" },
                    "access": [{ "users": ["x"], "verbs": ["*"] }, { "users": ["x"], "teams": ["x"] }],
                    "extraAccessRules": [{ "users": ["*", "x"] }],
                    "template": { "access": { "rules": [{ "users": ["x"] }] } },
                }),
                json!({
                    "owner": { "team": "x" },
                    "access": [{ "users": [], "teams": ["x"] }],
                    "extraAccessRules": [{ "users": ["*"] }],
                    "template": { "access": { "rules": [] } },
                }),
            ),
            (
                CLUSTER_ACCESSES,
                &user,
                local(both.clone()),
                local(json!({ "users": [{ "team": "x" }], "teams": ["x"] })),
            ),
            (
                CLUSTER_ACCESSES,
                &team,
                local(both),
                local(json!({ "users": [{ "user": "x" }], "teams": [] })),
            ),
        ] {
            let mut object = json!({ "spec": before });
            assert_eq!(remove_references(&kind, &mut object, subject), Cleanup::Update);
            assert_eq!(object["spec"], after);
            assert_eq!(remove_references(&kind, &mut object, subject), Cleanup::Keep);
        }
        let mut credential = json!({ "metadata": { "name": "x" }, "spec": { "user": "x" } });
        for kind in [ACCESS_KEYS, PASSWORDS] {
            assert_eq!(remove_references(&kind, &mut credential, &user), Cleanup::Delete);
            assert_eq!(remove_references(&kind, &mut credential, &team), Cleanup::Keep);
        }
    }
}
