//! The fields of vCluster Platform's kinds that Hanse does not implement.
//!
//! One table gives their schemas, their descriptions and what is reported about them, so these always agree. The Rust
//! types do not have the fields, which are stored as they were written.

use super::finding::{Finding, Impact};
use crate::access::project::WORKSPACE_TEMPLATE;
use crate::access::user::MANAGEMENT_ADMIN;
use crate::access::{PROJECT_ADMIN, PROJECT_USER, PROJECT_VIEWER, canonical_role_name, vault};
use crate::apps::validation::long_timeout;
use crate::kinds::{self, KindName};
use crate::meta::preserved_field;
use crate::nodes::properties::SETTINGS;
use Impact::{Harmless, Lost, Rejected};
use serde_json::Value;

struct Field {
    name: &'static str,
    json_type: &'static str,
    impact: Impact,
    reason: &'static str,
    /// JSON of the value that describes what Hanse does anyway, if there is one.
    fact: &'static str,
}

const fn field(name: &'static str, json_type: &'static str, impact: Impact, reason: &'static str) -> Field {
    Field {
        name,
        json_type,
        impact,
        reason,
        fact: "",
    }
}

impl Field {
    const fn unless(self, fact: &'static str) -> Self {
        Self { fact, ..self }
    }

    fn is_set(&self, value: &Value) -> bool {
        !is_unset(value) && !serde_json::from_str::<Value>(self.fact).is_ok_and(|fact| fact == *value)
    }
}

/// Fields that a kind has at each of several paths. In a path, `[]` stands for every item of a list.
struct Section {
    kind: &'static KindName,
    parents: &'static [&'static str],
    fields: &'static [Field],
}

const APP: &[Field] = &[field(
    "streamContainer",
    "object",
    Harmless,
    "the log of a deployment has only Helm's output",
)];
const APP_CONFIG: &[Field] = &[
    field("parameters", "string", Harmless, "each instance has its own parameters"),
    field("annotations", "object", Harmless, "releases have no annotations"),
];

static SECTIONS: &[Section] = &[
    Section {
        kind: &kinds::PROJECTS,
        parents: &["spec"],
        fields: &[
            field("allowedRunners", "array", Harmless, "there are no runners"),
            field(
                "requirePreset",
                "object",
                Lost,
                "there are no presets; use requireTemplate",
            ),
            field(
                "namespaceTemplate",
                "object",
                Harmless,
                "a project's namespace exists only in the management API",
            ),
        ],
    },
    Section {
        kind: &kinds::PROJECTS,
        parents: &["spec.vault"],
        fields: &[field(
            "skipTLSVerify",
            "boolean",
            Lost,
            "certificates are always verified; put a private CA into spec.vault.caCertificates",
        )],
    },
    Section {
        kind: &kinds::PROJECTS,
        parents: &["spec.vault.auth"],
        fields: &[field(
            "token",
            "string",
            Rejected,
            "every member could read it; put it into a Secret, and name that in spec.vault.auth.tokenSecretRef",
        )],
    },
    Section {
        kind: &kinds::CLUSTERS,
        parents: &["spec"],
        fields: &[
            field(
                "local",
                "boolean",
                Lost,
                "every cluster is connected through an agent; run `hanse cluster add`",
            ),
            field(
                "config",
                "object",
                Lost,
                "every cluster is connected through an agent; run `hanse cluster add`",
            ),
            field(
                "managementNamespace",
                "string",
                Harmless,
                "the agent runs where it is installed",
            ),
            field(
                "metrics",
                "object",
                Lost,
                "no Prometheus is installed; scrape the agent with your own",
            ),
            field("opencost", "object", Harmless, "Hanse meters usage itself"),
            field(
                "argoCD",
                "object",
                Lost,
                "connected clusters are not registered with Argo CD; a project's argoCD registers its tenant clusters",
            ),
        ],
    },
    Section {
        kind: &kinds::USERS,
        parents: &["spec"],
        fields: &[
            field(
                "imagePullSecrets",
                "array",
                Lost,
                "pull secrets are not copied; sync a project secret instead",
            ),
            field(
                "passwordRef",
                "object",
                Lost,
                "passwords are not imported; set a new one",
            ),
            field("codesRef", "object", Lost, "recovery codes are not imported"),
            field(
                "tokenGeneration",
                "integer",
                Lost,
                "it revokes nothing; use `hanse user sign-out`",
            )
            .unless("0"),
            field("extraClaims", "object", Lost, "tokens get no additional claims"),
        ],
    },
    Section {
        kind: &kinds::TEAMS,
        parents: &["spec"],
        fields: &[field(
            "imagePullSecrets",
            "array",
            Lost,
            "pull secrets are not copied; sync a project secret instead",
        )],
    },
    Section {
        kind: &kinds::CLUSTER_ROLE_TEMPLATES,
        parents: &["spec"],
        fields: &[field(
            "localClusterRoleTemplate",
            "object",
            Lost,
            "it is deprecated; move its rules to clusterRoleTemplate",
        )],
    },
    Section {
        kind: &kinds::CLUSTER_ROLE_TEMPLATES,
        parents: &["spec.clusterRoleTemplate.metadata"],
        fields: &[
            field("name", "string", Harmless, "the role has the name of its template"),
            field("creationTimestamp", "string", Harmless, "the server sets it"),
        ],
    },
    Section {
        kind: &kinds::CLUSTER_ROLE_TEMPLATES,
        parents: &["spec.clusterRoleTemplate.aggregationRule.clusterRoleSelectors[]"],
        fields: &[field(
            "matchExpressions",
            "array",
            Rejected,
            "label expressions are not evaluated, so the selector would match too much; use matchLabels",
        )],
    },
    Section {
        kind: &kinds::CLUSTER_ACCESSES,
        parents: &["spec.localClusterAccessTemplate"],
        fields: &[field(
            "metadata",
            "object",
            Harmless,
            "no copy of this object is created in the clusters",
        )],
    },
    Section {
        kind: &kinds::CLUSTER_ACCESSES,
        parents: &["spec.localClusterAccessTemplate.spec"],
        fields: &[field(
            "priority",
            "integer",
            Harmless,
            "the roles of all ClusterAccess objects add up",
        )],
    },
    Section {
        kind: &kinds::VIRTUAL_CLUSTER_TEMPLATES,
        parents: &["spec"],
        fields: &[field(
            "spaceTemplateRef",
            "object",
            Lost,
            "a SpaceTemplate is not applied to the host namespace; copy its content to template.spaceTemplate",
        )],
    },
    Section {
        kind: &kinds::APPS,
        parents: &["spec"],
        fields: &[
            field(
                "clusters",
                "array",
                Rejected,
                "an app cannot be limited to clusters, so every user could install it anywhere; remove the field",
            )
            .unless(r#"["*"]"#),
            field(
                "manifests",
                "string",
                Lost,
                "it is deprecated; move it to config.manifests",
            ),
            field(
                "helm",
                "object",
                Lost,
                "it is deprecated; move it to config.chart and config.values",
            ),
        ],
    },
    Section {
        kind: &kinds::APPS,
        parents: &["spec", "spec.versions[]"],
        fields: APP,
    },
    Section {
        kind: &kinds::APPS,
        parents: &["spec.config", "spec.versions[].config"],
        fields: APP_CONFIG,
    },
    Section {
        kind: &kinds::APP_INSTANCES,
        parents: &["spec.template"],
        fields: APP,
    },
    Section {
        kind: &kinds::APP_INSTANCES,
        parents: &["spec.template.config"],
        fields: APP_CONFIG,
    },
    Section {
        kind: &kinds::NODE_PROVIDERS,
        parents: &["spec"],
        fields: &[
            field(
                "bcm",
                "object",
                Lost,
                "this kind of provider is not implemented; use terraform, kubeVirt or metal3",
            ),
            field(
                "clusterAPI",
                "object",
                Lost,
                "this kind of provider is not implemented; use terraform, kubeVirt or metal3",
            ),
        ],
    },
    Section {
        kind: &kinds::NODE_PROVIDERS,
        parents: &["spec.kubeVirt", "spec.metal3"],
        fields: &[field(
            "deploy",
            "object",
            Lost,
            "operators are not installed; install them in the connected cluster",
        )],
    },
    Section {
        kind: &kinds::NODE_PROVIDERS,
        parents: &["spec.kubeVirt"],
        fields: &[field(
            "namespaceStrategy",
            "string",
            Rejected,
            "the machines of all tenant clusters would share one namespace; remove the field",
        )
        .unless(r#""Provider""#)],
    },
    Section {
        kind: &kinds::NODE_PROVIDERS,
        parents: &["spec.metal3"],
        fields: &[
            field(
                "netris",
                "object",
                Rejected,
                "the networks of tenant clusters would not be separated; remove the field",
            ),
            field(
                "neutronEnabled",
                "boolean",
                Rejected,
                "the networks of tenant clusters would not be separated; remove the field",
            ),
        ],
    },
    Section {
        kind: &kinds::NODE_PROVIDERS,
        parents: &["spec.metal3.nodeTypes[].bareMetalHosts.selector"],
        fields: &[field(
            "matchExpressions",
            "array",
            Rejected,
            "label expressions are not evaluated, so the selector would match too much; use matchLabels",
        )],
    },
    Section {
        kind: &kinds::NODE_PROVIDERS,
        parents: &[
            "spec.terraform.nodeTypes[]",
            "spec.kubeVirt.nodeTypes[]",
            "spec.metal3.nodeTypes[]",
        ],
        fields: &[
            field(
                "metadata",
                "object",
                Harmless,
                "node types are selected by their properties",
            ),
            field(
                "providerRef",
                "string",
                Harmless,
                "a node type belongs to the provider that lists it",
            ),
        ],
    },
    Section {
        kind: &kinds::NODE_PROVIDERS,
        parents: &[
            "spec.terraform.nodeTemplate.git",
            "spec.terraform.nodeTypes[].nodeTemplate.git",
            "spec.terraform.nodeEnvironmentTemplate.git",
            "spec.terraform.nodeEnvironmentTemplate.infrastructure.git",
            "spec.terraform.nodeEnvironmentTemplate.kubernetes.git",
        ],
        fields: &[
            field(
                "credentials",
                "object",
                Lost,
                "Git gets only the variables of spec.terraform.credentialsSecret",
            ),
            field(
                "extraEnv",
                "array",
                Lost,
                "Git gets only the variables of spec.terraform.credentialsSecret",
            ),
            field(
                "fetchInterval",
                "string",
                Harmless,
                "the module is fetched for each machine",
            ),
        ],
    },
    Section {
        kind: &kinds::NODE_CLAIMS,
        parents: &["spec"],
        fields: &[
            field(
                "owner",
                "object",
                Lost,
                "the project's roles decide who may use a claim",
            ),
            field(
                "access",
                "array",
                Lost,
                "the project's roles decide who may use a claim",
            ),
            field(
                "environmentRef",
                "string",
                Rejected,
                "the machine would join the network of another environment; remove the field",
            ),
            field(
                "controlPlane",
                "boolean",
                Lost,
                "control planes do not run on claimed machines",
            ),
            field(
                "kubeletArgs",
                "object",
                Lost,
                "set privateNodes.kubelet.config in vcluster.yaml instead",
            ),
        ],
    },
    Section {
        kind: &kinds::NODE_CLAIMS,
        parents: &["spec.taints[]", "spec.startupTaints[]"],
        fields: &[field("timeAdded", "string", Harmless, "Kubernetes sets it")],
    },
    Section {
        kind: &kinds::NODE_PROFILES,
        parents: &["spec.taints[]", "spec.startupTaints[]"],
        fields: &[field("timeAdded", "string", Harmless, "Kubernetes sets it")],
    },
];

/// The timeouts of Helm releases. Those in the definition of a tenant cluster are reported with its other settings.
const TIMEOUTS: [(&KindName, &str); 6] = [
    (&kinds::APPS, "spec.timeout"),
    (&kinds::APPS, "spec.versions[].timeout"),
    (&kinds::APP_INSTANCES, "spec.template.timeout"),
    (&kinds::SPACE_INSTANCES, "spec.template.charts[].timeout"),
    (&kinds::SPACE_TEMPLATES, "spec.template.charts[].timeout"),
    (&kinds::SPACE_TEMPLATES, "spec.versions[].template.charts[].timeout"),
];

/// Property with which vCluster Platform selects the credentials of a module.
const CREDENTIALS_PROPERTY: &str = "terraform.vcluster.com/credentials";

/// Returns each path of `kind` with its fields.
fn sections(kind: &KindName) -> impl Iterator<Item = (&'static str, &'static [Field])> {
    let of_kind = SECTIONS.iter().filter(move |section| section.kind == kind);
    of_kind.flat_map(|section| section.parents.iter().map(|parent| (*parent, section.fields)))
}

/// Returns the JSON pointer to the properties of the object at `path`, within the schema of `spec`.
fn pointer(path: &str) -> String {
    let below = path.trim_start_matches("spec");
    below.replace('.', "/properties/").replace("[]", "/items") + "/properties"
}

/// Adds the fields of `kind` to the schema of its `spec`.
pub fn extend_schema(kind: &KindName, spec: &mut Value) {
    for (parent, fields) in sections(kind) {
        let Some(Value::Object(properties)) = spec.pointer_mut(&pointer(parent)) else {
            continue;
        };
        for field in fields {
            let description = match field.impact {
                Rejected => format!("A field of vCluster Platform that is rejected: {}.", field.reason),
                impact => format!(
                    "A field of vCluster Platform that {}.",
                    Finding::new("", impact, field.reason).message
                ),
            };
            properties.insert(field.name.to_owned(), preserved_field(field.json_type, &description));
        }
    }
}

/// Returns the fields of `object` that ask for something that Hanse does not do.
pub fn findings(kind: &KindName, object: &Value) -> Vec<Finding> {
    let mut findings = table_findings(kind, object);
    findings.extend(timeout_findings(kind, object));

    if *kind == kinds::NODE_PROVIDERS {
        findings.extend(property_findings(object));
    } else if *kind == kinds::PROJECTS {
        findings.extend(workspace_template_findings(object));
    } else if *kind == kinds::USERS {
        findings.extend(masters_group_findings(object));
    } else if *kind == kinds::SHARED_SECRETS {
        findings.extend(vault_finding(object));
    } else if *kind == kinds::CLUSTER_ROLE_TEMPLATES {
        findings.extend(management_role_finding(object));
        findings.extend(built_in_role_finding(object));
    }
    findings
}

/// Reports the fields of [`SECTIONS`] that `object` sets.
fn table_findings(kind: &KindName, object: &Value) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (parent, fields) in sections(kind) {
        for (path, section) in select(object, parent) {
            for field in fields {
                if field.is_set(&section[field.name]) {
                    let path = format!("{path}.{}", field.name);
                    findings.push(Finding::new(path, field.impact, field.reason));
                }
            }
        }
    }
    findings
}

/// Reports the [`TIMEOUTS`] that are longer than an attempt waits.
fn timeout_findings(kind: &KindName, object: &Value) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (_, pattern) in TIMEOUTS.iter().filter(|(own, _)| *own == kind) {
        for (path, value) in select(object, pattern) {
            if let Some(timeout) = value.as_str() {
                findings.extend(long_timeout(path, timeout));
            }
        }
    }
    findings
}

/// Reports the templates of workspaces that a project allows.
fn workspace_template_findings(project: &Value) -> Vec<Finding> {
    select(project, "spec.allowedTemplates[]")
        .into_iter()
        .filter(|(_, entry)| entry["kind"] == WORKSPACE_TEMPLATE)
        .map(|(path, _)| Finding::new(path, Harmless, "there are no templates of this kind"))
        .collect()
}

/// Reports a user's membership in the group that makes administrators in vCluster Platform.
fn masters_group_findings(user: &Value) -> Vec<Finding> {
    let reason = "system:masters gives no rights; to make an administrator, add loft-management-admin to \
                  spec.clusterRoles";
    select(user, "spec.groups[]")
        .into_iter()
        .filter(|(_, group)| group.as_str() == Some("system:masters"))
        .map(|(path, _)| Finding::new(path, Lost, reason))
        .collect()
}

/// Reports a shared secret that names a secret in Vault.
fn vault_finding(secret: &Value) -> Option<Finding> {
    let key = vault::ANNOTATION_PATH;
    if is_unset(&secret["metadata"]["annotations"][key]) {
        return None;
    }

    let reason = "only a project secret can follow Vault; annotate one in each project that needs the values";
    Some(Finding::new(format!("metadata.annotations[{key}]"), Lost, reason))
}

/// Reports a management role that names clusters.
fn management_role_finding(role: &Value) -> Option<Finding> {
    let spec = &role["spec"];
    if spec["management"] != true || is_unset(&spec["clusters"]) {
        return None;
    }

    let reason = "a management role applies only to the management API";
    Some(Finding::new("spec.clusters", Harmless, reason))
}

/// Reports a ClusterRoleTemplate whose name stands for a built-in role, because that role takes precedence.
fn built_in_role_finding(role: &Value) -> Option<Finding> {
    let name = role["metadata"]["name"].as_str()?;
    let is_built_in = [MANAGEMENT_ADMIN, PROJECT_ADMIN, PROJECT_USER, PROJECT_VIEWER].contains(&name);
    let is_alias = canonical_role_name(name) != name;

    let reason = "a built-in role has this name, and its rules cannot change; leave this object out, or give it \
                  another name and assign that role";
    (is_built_in || is_alias).then(|| Finding::new("spec.clusterRoleTemplate", Lost, reason))
}

/// Returns the properties of a provider and of its types that nothing reads. Each is named only once.
fn property_findings(provider: &Value) -> Vec<Finding> {
    let terraform = &provider["spec"]["terraform"];
    let (keys, reason): (&[&str], _) = if terraform.is_null() {
        (&SETTINGS, "only the module of a terraform provider can read it")
    } else if is_unset(&terraform["credentialsSecret"]) {
        let reason = "name a SharedSecret in spec.terraform.credentialsSecret instead";
        (&[CREDENTIALS_PROPERTY], reason)
    } else {
        return Vec::new();
    };

    let mut maps = select(provider, "spec.properties");
    for kind in ["terraform", "kubeVirt", "metal3"] {
        maps.extend(select(provider, &format!("spec.{kind}.nodeTypes[].properties")));
    }

    let finding = |key: &&str| {
        let (path, _) = maps.iter().find(|(_, properties)| !is_unset(&properties[*key]))?;
        Some(Finding::new(format!("{path}[{key}]"), Lost, reason))
    };
    keys.iter().filter_map(finding).collect()
}

/// Returns the values at `pattern`, each with its path.
fn select<'a>(object: &'a Value, pattern: &str) -> Vec<(String, &'a Value)> {
    let mut found = vec![(String::new(), object)];
    for part in pattern.split('.') {
        let name = part.trim_end_matches("[]");
        for (parent, value) in std::mem::take(&mut found) {
            let separator = if parent.is_empty() { "" } else { "." };
            let path = format!("{parent}{separator}{name}");
            match &value[name] {
                Value::Null => {}
                Value::Array(items) => {
                    found.extend(items.iter().enumerate().map(|(i, item)| (format!("{path}[{i}]"), item)));
                }
                child => found.push((path, child)),
            }
        }
    }
    found
}

/// Returns true if a value is empty or disables its feature.
fn is_unset(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => true,
        Value::Bool(true) | Value::Number(_) => false,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.iter().all(is_unset),
        Value::Object(map) => value["disabled"] == true || value["enabled"] == false || map.values().all(is_unset),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_fields_that_ask_for_something_are_named() {
        let selector = json!({ "selector": { "matchExpressions": [{ "key": "rack", "operator": "Exists" }] } });
        for (kind, spec, expected) in [
            (
                &kinds::PROJECTS,
                json!({ "vault": { "enabled": true, "skipTLSVerify": true, "auth": { "token": "a" } } }),
                vec![("spec.vault.skipTLSVerify", Lost), ("spec.vault.auth.token", Rejected)],
            ),
            (
                &kinds::PROJECTS,
                json!({ "requirePreset": { "disabled": true }, "namespaceTemplate": { "metadata": {} } }),
                vec![],
            ),
            (
                &kinds::PROJECTS,
                json!({ "allowedTemplates": [{ "name": "a" }, { "kind": WORKSPACE_TEMPLATE, "name": "*" }] }),
                vec![("spec.allowedTemplates[1]", Harmless)],
            ),
            (
                &kinds::APPS,
                json!({ "timeout": "15m", "versions": [{ "timeout": "1h" }] }),
                vec![("spec.versions[0].timeout", Lost)],
            ),
            (
                &kinds::USERS,
                json!({ "groups": ["devs", "system:masters"] }),
                vec![("spec.groups[1]", Lost)],
            ),
            (&kinds::CLUSTER_ROLE_TEMPLATES, json!({ "clusters": ["*"] }), vec![]),
            (
                &kinds::CLUSTER_ROLE_TEMPLATES,
                json!({ "management": true, "clusters": ["*"] }),
                vec![("spec.clusters", Harmless)],
            ),
            (&kinds::APPS, json!({ "clusters": ["*"] }), vec![]),
            (
                &kinds::APPS,
                json!({ "clusters": ["eu"] }),
                vec![("spec.clusters", Rejected)],
            ),
            (
                &kinds::NODE_PROVIDERS,
                json!({
                    "properties": { "vcluster.com/ssh-keys": "ann" },
                    "metal3": { "nodeTypes": [{ "metadata": {} }, { "bareMetalHosts": selector, "providerRef": "a" }] },
                }),
                vec![
                    (
                        "spec.metal3.nodeTypes[1].bareMetalHosts.selector.matchExpressions",
                        Rejected,
                    ),
                    ("spec.metal3.nodeTypes[1].providerRef", Harmless),
                    ("spec.properties[vcluster.com/ssh-keys]", Lost),
                ],
            ),
        ] {
            let found = findings(kind, &json!({ "spec": spec }));
            assert_eq!(
                Vec::from_iter(found.iter().map(|f| (f.field.as_str(), f.impact))),
                expected
            );
        }
    }

    #[test]
    fn role_with_a_built_in_name_is_lost() {
        for (name, expected) in [
            (PROJECT_USER, Some(Lost)),
            (MANAGEMENT_ADMIN, Some(Lost)),
            ("loft-cluster-space-admin", Some(Lost)),
            ("auditor", None),
        ] {
            let role = json!({ "metadata": { "name": name }, "spec": {} });
            let found = findings(&kinds::CLUSTER_ROLE_TEMPLATES, &role);
            assert_eq!(found.first().map(|finding| finding.impact), expected, "{name}");
        }
    }

    #[test]
    fn every_path_exists_in_the_schema_of_its_kind() {
        for section in SECTIONS {
            let mut spec = crate::schema::json_schema::<()>();
            macro_rules! of {
                ($($kind:ident: $spec:ty),*) => {
                    $(if *section.kind == kinds::$kind { spec = crate::schema::json_schema::<$spec>(); })*
                };
            }
            of!(
                PROJECTS: crate::access::project::ProjectSpec,
                CLUSTERS: crate::fleet::cluster::ClusterSpec,
                USERS: crate::access::user::UserSpec,
                TEAMS: crate::access::user::TeamSpec,
                CLUSTER_ROLE_TEMPLATES: crate::access::user::ClusterRoleTemplateSpec,
                CLUSTER_ACCESSES: crate::access::cluster_access::ClusterAccessSpec,
                VIRTUAL_CLUSTER_TEMPLATES: crate::tenants::TemplateSpec,
                APPS: crate::apps::app::AppSpec,
                APP_INSTANCES: crate::apps::app_instance::AppInstanceSpec,
                NODE_PROVIDERS: crate::nodes::provider::NodeProviderSpec,
                NODE_CLAIMS: crate::nodes::claim::NodeClaimSpec,
                NODE_PROFILES: crate::nodes::profile::NodeProfileSpec
            );
            for parent in section.parents {
                let properties = spec.pointer(&pointer(parent)).expect(parent);
                assert!(
                    section.fields.iter().all(|field| properties[field.name].is_null()),
                    "{parent}"
                );
            }
        }
    }
}
