//! Argo CD's AppProject: <https://argo-cd.readthedocs.io/en/stable/operator-manual/project-specification/>.

use std::collections::BTreeSet;

use hanse_api::services::argocd::{ArgoProject, ArgoRole, ArgoRule};
use hanse_crypto::pki::sha256_hex;
use serde_json::{Value, json};

use crate::members::Subjects;
use crate::registration::RegistrationSpec;
use crate::secret::{self, LABEL_PROJECT_UID};

/// Annotation with the digest of what was applied. It reveals that a field has been dropped since.
const ANNOTATION_DIGEST: &str = "hanse.dev/digest";

/// Returns the AppProject of a project. `members` is `None` unless they log in through Hanse.
pub(crate) fn render(registration: &RegistrationSpec, settings: &ArgoProject, members: Option<&Subjects>) -> Value {
    let project = &registration.destination.project;
    let roles = match members {
        Some(members) if settings.roles.is_empty() => vec![
            default_role("admin", "*", &members.administrators),
            default_role("read-only", "get", &members.all),
        ],
        _ => settings.roles.clone(),
    };
    let roles = Vec::from_iter(roles.iter().map(|role| render_role(project, role)));

    let mut repositories = settings.source_repos.clone();
    if repositories.is_empty() {
        repositories.push("*".to_owned());
    }

    let mut labels = settings.metadata.extra_labels.clone();
    labels.insert(
        LABEL_PROJECT_UID.to_owned(),
        registration.destination.project_uid.clone(),
    );

    let mut object = json!({
        "apiVersion": "argoproj.io/v1alpha1", "kind": "AppProject",
        "metadata": { "name": project, "labels": labels, "annotations": settings.metadata.extra_annotations },
        "spec": {
            "description": settings.metadata.description,
            "sourceRepos": repositories,
            "destinations": [{ "server": secret::server(registration, "*"), "namespace": "*" }],
            "clusterResourceWhitelist": [{ "group": "*", "kind": "*" }],
            "roles": roles,
        },
    });
    let digest = sha256_hex(object.to_string().as_bytes());
    object["metadata"]["annotations"][ANNOTATION_DIGEST] = digest.into();
    object
}

fn default_role(name: &str, action: &str, subjects: &BTreeSet<String>) -> ArgoRole {
    let rule = ArgoRule {
        action: action.to_owned(),
        permission: true,
        ..ArgoRule::default()
    };
    ArgoRole {
        name: name.to_owned(),
        rules: vec![rule],
        groups: subjects.iter().cloned().collect(),
        ..ArgoRole::default()
    }
}

fn render_role(project: &str, role: &ArgoRole) -> Value {
    let name = &role.name;
    let policy = |rule: &ArgoRule| {
        let application = match rule.application.split_once('/') {
            Some((prefix, rest)) if prefix == project || prefix == "*" => rest,
            _ if rule.application.is_empty() => "*",
            _ => rule.application.as_str(),
        };
        let action = &rule.action;
        let effect = if rule.permission { "allow" } else { "deny" };
        format!("p, proj:{project}:{name}, applications, {action}, {project}/{application}, {effect}")
    };

    let policies = Vec::from_iter(role.rules.iter().map(policy));
    json!({ "name": name, "description": role.description, "policies": policies, "groups": role.groups })
}

/// Returns true if `actual` has everything that `wanted` sets. Argo CD drops empty values, and adds tokens to roles.
pub(crate) fn is_current(actual: &Value, wanted: &Value) -> bool {
    match wanted {
        Value::Object(fields) => fields.iter().all(|(key, value)| is_current(&actual[key], value)),
        Value::Array(items) => {
            let present = actual.as_array().map(Vec::as_slice).unwrap_or_default();
            present.len() == items.len() && present.iter().zip(items).all(|(a, b)| is_current(a, b))
        }
        _ => actual == wanted || (actual.is_null() && *wanted == ""),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rendered(settings: Value) -> Value {
        let mut registration = RegistrationSpec {
            url: "https://hanse.example".into(),
            ..RegistrationSpec::default()
        };
        registration.destination.project = "shop".into();
        let members = Subjects {
            administrators: ["ann".to_owned()].into(),
            all: ["ann".to_owned(), "bob".to_owned()].into(),
        };
        render(
            &registration,
            &serde_json::from_value(settings).unwrap(),
            Some(&members),
        )
    }

    #[test]
    fn only_administrators_deploy_and_only_to_the_tenants_of_the_project() {
        let object = rendered(json!({}));
        let spec = &object["spec"];
        let server = "https://hanse.example/kubernetes/project/shop/virtualcluster/*";
        assert_eq!(spec["destinations"], json!([{ "server": server, "namespace": "*" }]));

        let roles = &spec["roles"];
        assert_eq!(roles[0]["groups"], json!(["ann"]));
        assert_eq!(roles[1]["groups"], json!(["ann", "bob"]));
        assert_eq!(
            roles[1]["policies"],
            json!(["p, proj:shop:read-only, applications, get, shop/*, allow"])
        );
    }

    #[test]
    fn rule_cannot_name_another_project() {
        for (application, expected) in [("", "shop/*"), ("shop/web", "shop/web"), ("bank/*", "shop/bank/*")] {
            let rule = json!({ "action": "sync", "application": application });
            let object = rendered(json!({ "roles": [{ "name": "ci", "rules": [rule] }] }));
            let policy = format!("p, proj:shop:ci, applications, sync, {expected}, deny");
            assert_eq!(object["spec"]["roles"][0]["policies"], json!([policy]));
        }
    }

    #[test]
    fn additions_of_argo_cd_are_not_drift_but_a_further_destination_is() {
        let wanted = rendered(json!({}));
        let mut actual = wanted.clone();
        actual["spec"]["roles"][0]["jwtTokens"] = json!([{ "iat": 1 }]);
        actual["spec"]["description"].take();
        assert!(is_current(&actual, &wanted));

        let destinations = actual["spec"]["destinations"].as_array_mut().unwrap();
        destinations.push(json!({ "server": "*" }));
        assert!(!is_current(&actual, &wanted));

        let labelled = rendered(json!({ "metadata": { "extraLabels": { "a": "b" } } }));
        assert!(!is_current(&labelled, &wanted));
    }
}
