//! What a project configures in Argo CD besides clusters: the login through Hanse, and an AppProject.
//!
//! Names become parts of Argo CD's policies, which are lines of CSV. None may therefore have a comma or a line break.

use crate::meta::is_default;
use crate::name::{check_label, label_value_errors, qualified_name_errors};
use crate::status::Cause;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum length of a host, a role, a group or a pattern of applications, in bytes.
const MAX_WORD_BYTES: usize = 256;
/// Maximum number of assigned roles. Each adds a line for every member.
const MAX_ASSIGNED_ROLES: usize = 4;
/// Maximum size of the settings of an AppProject as JSON, in bytes.
const MAX_PROJECT_BYTES: usize = 32 << 10;
const ACTIONS: [&str; 7] = ["*", "create", "delete", "get", "override", "sync", "update"];

/// Login to Argo CD through Hanse.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ArgoSso {
    /// If true, Hanse keeps an OIDCClient for Argo CD, and configures Argo CD to use it.
    #[serde(skip_serializing_if = "is_default")]
    pub enabled: bool,
    /// HTTPS address of Argo CD, such as `https://argocd.example.com`.
    #[serde(skip_serializing_if = "is_default")]
    pub host: String,
    /// At most 4 roles of Argo CD that all members of the project get. Without an AppProject, the default is
    /// `role:readonly`.
    #[serde(skip_serializing_if = "is_default")]
    pub assigned_roles: Vec<String>,
}

/// An AppProject with the name of the project. It can deploy only to the project's tenant clusters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ArgoProject {
    /// If true, Hanse keeps the AppProject.
    #[serde(skip_serializing_if = "is_default")]
    pub enabled: bool,
    /// Its description, labels and annotations.
    #[serde(skip_serializing_if = "is_default")]
    pub metadata: ArgoProjectMetadata,
    /// Repositories that its Applications may use. The default is all.
    #[serde(skip_serializing_if = "is_default")]
    pub source_repos: Vec<String>,
    /// Its roles. By default, with `sso`, the project's administrators manage its Applications and members see them.
    #[serde(skip_serializing_if = "is_default")]
    pub roles: Vec<ArgoRole>,
}

/// Description, labels and annotations of an AppProject.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ArgoProjectMetadata {
    /// Human-readable description.
    #[serde(skip_serializing_if = "is_default")]
    pub description: String,
    /// Additional labels.
    #[serde(skip_serializing_if = "is_default")]
    pub extra_labels: BTreeMap<String, String>,
    /// Additional annotations.
    #[serde(skip_serializing_if = "is_default")]
    pub extra_annotations: BTreeMap<String, String>,
}

/// A role in an AppProject.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ArgoRole {
    /// Name of the role.
    pub name: String,
    /// Human-readable description.
    #[serde(skip_serializing_if = "is_default")]
    pub description: String,
    /// What the role may do with Applications.
    #[serde(skip_serializing_if = "is_default")]
    pub rules: Vec<ArgoRule>,
    /// Groups that have the role. That of a team is `loft:team:NAME`.
    #[serde(skip_serializing_if = "is_default")]
    pub groups: Vec<String>,
}

/// A rule of a role in an AppProject.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ArgoRule {
    /// `get`, `create`, `update`, `delete`, `sync`, `override`, or `*` for all.
    pub action: String,
    /// Name of an Application of the AppProject, which may contain `*`. The default is all.
    #[serde(skip_serializing_if = "is_default")]
    pub application: String,
    /// True to allow the action. Otherwise it is denied.
    #[serde(skip_serializing_if = "is_default")]
    pub permission: bool,
}

/// Returns true if `text` is safe as one field of a policy.
fn is_word(text: &str) -> bool {
    let is_safe = |c: char| !c.is_control() && !",\"#".contains(c);
    (1..=MAX_WORD_BYTES).contains(&text.len()) && text.trim() == text && text.chars().all(is_safe)
}

fn invalid(field: &str, message: &str) -> Cause {
    Cause::invalid(format!("spec.argoCD.{field}"), format!("Invalid value: {message}"))
}

impl ArgoSso {
    /// Returns the URL of Argo CD, without a final slash.
    pub fn url(&self) -> String {
        format!("https://{}", self.address())
    }

    fn address(&self) -> &str {
        let address = self.host.strip_prefix("https://").unwrap_or(&self.host);
        address.trim_end_matches('/')
    }

    pub(super) fn validate(&self) -> Vec<Cause> {
        let mut errors = Vec::new();
        let address = self.address();
        let is_address = address.starts_with(|c: char| c.is_ascii_alphanumeric())
            && address
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "-._:/".contains(c))
            && !address.contains("//")
            && address.len() <= MAX_WORD_BYTES;
        if !is_address {
            errors.push(invalid(
                "sso.host",
                "must be the HTTPS address of Argo CD, such as https://argocd.example.com",
            ));
        }

        if self.assigned_roles.len() > MAX_ASSIGNED_ROLES || !self.assigned_roles.iter().all(|role| is_word(role)) {
            errors.push(invalid(
                "sso.assignedRoles",
                "must be at most 4 roles of Argo CD, such as role:readonly",
            ));
        }
        errors
    }
}

impl ArgoProject {
    pub(super) fn validate(&self) -> Vec<Cause> {
        if json!(self).to_string().len() > MAX_PROJECT_BYTES {
            return vec![invalid("project", "must have at most 32 KiB as JSON")];
        }

        let mut errors = Vec::new();
        let metadata = &self.metadata;
        let is_key = |key: &String| qualified_name_errors(key).is_empty() && !key.starts_with("hanse.dev/");
        let is_label = |(key, value): (&String, &String)| is_key(key) && label_value_errors(value).is_empty();
        if !metadata.extra_labels.iter().all(is_label) || !metadata.extra_annotations.keys().all(is_key) {
            errors.push(invalid(
                "project.metadata",
                "must have valid labels and annotations, none in hanse.dev/",
            ));
        }

        let mut names = BTreeSet::new();
        for (index, role) in self.roles.iter().enumerate() {
            let mut reject =
                |field: &str, message| errors.push(invalid(&format!("project.roles[{index}].{field}"), message));
            if check_label(&role.name.to_ascii_lowercase().replace('_', "-")).is_err() || !names.insert(&role.name) {
                reject("name", "must be unique, and have only letters, digits, '-' and '_'");
            }
            if !role.groups.iter().all(|group| is_word(group)) {
                reject("groups", "must be names without commas, quotes or '#'");
            }
            if !role.rules.iter().all(ArgoRule::is_valid) {
                reject(
                    "rules",
                    "each must have the action get, create, update, delete, sync, override or *, and a pattern of \
                     application names",
                );
            }
        }
        errors
    }
}

impl ArgoRule {
    fn is_valid(&self) -> bool {
        ACTIONS.contains(&self.action.as_str()) && (self.application.is_empty() || is_word(&self.application))
    }
}

#[cfg(test)]
mod tests {
    use super::super::ArgoCdSpec;
    use serde_json::json;

    #[test]
    fn no_setting_can_add_a_line_to_a_policy() {
        let sso = |host: &str, role: &str| json!({ "sso": { "enabled": true, "host": host, "assignedRoles": [role] } });
        let role = |role: serde_json::Value| json!({ "project": { "enabled": true, "roles": [role] } });
        let injected = "a\ng, ann, role:admin";
        for (spec, expected) in [
            (sso("https://argocd.example.com/", "role:admin"), None),
            (sso("argocd.example.com:8443/cd", "role:admin"), None),
            (sso("", "role:admin"), Some("sso.host")),
            (sso("http://argocd.example.com", "role:admin"), Some("sso.host")),
            (sso("https://a.example@b.example", "role:admin"), Some("sso.host")),
            (sso("a.example", injected), Some("sso.assignedRoles")),
            (role(json!({ "name": "CI_1", "rules": [{ "action": "sync" }] })), None),
            (role(json!({ "name": injected })), Some("project.roles[0].name")),
            (
                role(json!({ "name": "a", "groups": [injected] })),
                Some("project.roles[0].groups"),
            ),
            (
                role(json!({ "name": "a", "rules": [{ "action": "get", "application": injected }] })),
                Some("project.roles[0].rules"),
            ),
        ] {
            let errors = serde_json::from_value::<ArgoCdSpec>(spec.clone()).unwrap().validate();
            let field = errors
                .first()
                .and_then(|cause| cause.field.strip_prefix("spec.argoCD."));
            assert_eq!(field, expected, "{spec}");
        }
    }
}
