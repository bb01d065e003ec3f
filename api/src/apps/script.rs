//! Apps that are a Bash script. The script becomes a Helm release with a Job, so it runs in its destination only.
//!
//! helm creates the role binding of the Job as the instance's owner. Kubernetes lets users grant only the permissions
//! that they have, so the script can do no more than its owner.

use crate::access::CLUSTER_ADMIN;
use crate::meta::{any_object, is_default};
use crate::nodes::labels::SIMULATED;
use data_encoding::BASE64;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

/// Maximum size of the end of a script's output that is kept, in bytes.
pub const MAX_LOG_BYTES: usize = 4 << 10;
/// Image of a script that names none. It has Bash, kubectl and helm.
const DEFAULT_IMAGE: &str = "docker.io/alpine/k8s:1.34.1";
/// Shell command that runs the script, with Bash if the image has it.
const COMMAND: &str = "command -v bash >/dev/null && exec bash /script/run.sh; exec sh /script/run.sh";
/// Label of a script's pod. Its value identifies the attempt.
const LABEL_ATTEMPT: &str = "hanse.dev/script-attempt";
/// Time for which a pod outlasts the timeout of its app, so that its log can still be read.
const GRACE_SECONDS: u64 = 30;
/// Time for which a finished Job and its whole log stay in the destination.
const RETENTION_SECONDS: u64 = 24 * 3600;
/// The ClusterRole that allows everything within a namespace, but no change of the namespace itself.
const ADMIN: &str = "admin";
const RBAC_GROUP: &str = "rbac.authorization.k8s.io";

/// A Bash script that runs as a Job in the destination, on each deployment.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Script {
    /// Text of the script. It is rendered as the template of a Helm chart.
    #[serde(skip_serializing_if = "is_default")]
    pub script: String,
    /// Container image. Without `bash`, its `sh` runs the script. The default has Bash, kubectl and helm.
    #[serde(skip_serializing_if = "is_default")]
    pub image: String,
    /// ClusterRole of the script while it runs. The default is `cluster-admin` in a tenant cluster, and otherwise
    /// `admin` in the release's namespace. The owner of the instance must be allowed to grant it.
    #[serde(skip_serializing_if = "is_default")]
    pub cluster_role: String,
    /// Security context of the pod.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(schema_with = "any_object")]
    pub pod_security_context: Map<String, Value>,
    /// Security context of the container.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(schema_with = "any_object")]
    pub security_context: Map<String, Value>,
}

/// The place in which a script runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Site {
    /// A tenant cluster.
    Tenant,
    /// A connected cluster.
    Cluster,
    /// A namespace, beyond which no role may reach.
    Namespace,
}

/// One attempt to run a script.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ScriptRun {
    /// Namespace of the release.
    pub namespace: String,
    /// Name of the release.
    pub release: String,
    /// ID of the attempt. It is a valid label value.
    pub attempt: String,
    /// The ClusterRole to bind.
    pub role: String,
    /// True if the role applies in all namespaces.
    pub is_cluster_wide: bool,
}

impl Script {
    /// Returns its role at `site`, and true if that applies in all namespaces.
    pub fn grant(&self, site: Site) -> (&str, bool) {
        match (site, self.cluster_role.as_str()) {
            (Site::Tenant, "") => (CLUSTER_ADMIN, true),
            // Even in a RoleBinding, `cluster-admin` can change the labels of the namespace.
            (Site::Cluster, "") | (Site::Namespace, "" | CLUSTER_ADMIN) => (ADMIN, false),
            (Site::Namespace, role) => (role, false),
            (Site::Tenant | Site::Cluster, role) => (role, true),
        }
    }
}

impl ScriptRun {
    /// Returns the name of the Job, and of its ServiceAccount and Secret.
    pub fn job_name(&self) -> String {
        format!("{}-script", self.release)
    }

    /// Returns the API path of the role binding, which the agent deletes when the attempt ends.
    pub fn binding_path(&self) -> String {
        let collection = if self.is_cluster_wide {
            "clusterrolebindings".to_owned()
        } else {
            format!("namespaces/{}/rolebindings", self.namespace)
        };
        format!("/apis/{RBAC_GROUP}/v1/{collection}/{}", self.binding_name())
    }

    /// Returns the label selector of the attempt's pod, escaped for a query.
    pub fn pod_selector(&self) -> String {
        format!("{LABEL_ATTEMPT}%3D{}", self.attempt)
    }

    /// Returns the template of the chart that runs `script` for at most `timeout_seconds`.
    pub fn manifests(&self, script: &Script, timeout_seconds: u64) -> String {
        let metadata = json!({ "name": self.job_name() });
        let account = json!({ "apiVersion": "v1", "kind": "ServiceAccount", "metadata": metadata });

        // The text is in base64 before and after its rendering, so it cannot change the objects around it.
        let encoded = BASE64.encode(script.script.as_bytes());
        let text = format!("{{{{ tpl (b64dec `{encoded}`) . | b64enc }}}}");
        let secret = json!({ "apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": { "run.sh": text } });

        let objects = [account, secret, self.binding(), self.job(script, timeout_seconds)];
        objects.map(|object| format!("---\n{object:#}\n")).concat()
    }

    fn binding_name(&self) -> String {
        format!("hanse:script:{}:{}", self.namespace, self.release)
    }

    fn binding(&self) -> Value {
        let kind = if self.is_cluster_wide {
            "ClusterRoleBinding"
        } else {
            "RoleBinding"
        };
        json!({
            "apiVersion": format!("{RBAC_GROUP}/v1"), "kind": kind, "metadata": { "name": self.binding_name() },
            "roleRef": { "apiGroup": RBAC_GROUP, "kind": "ClusterRole", "name": self.role },
            "subjects": [{ "kind": "ServiceAccount", "name": self.job_name(), "namespace": self.namespace }],
        })
    }

    /// Returns the Job. It is a hook, so helm replaces it on each deployment and waits for its end.
    fn job(&self, script: &Script, timeout_seconds: u64) -> Value {
        let name = self.job_name();
        let image = match script.image.as_str() {
            "" => DEFAULT_IMAGE,
            image => image,
        };
        let container = json!({
            "name": "script", "image": image, "command": ["sh", "-c", COMMAND],
            "securityContext": script.security_context,
            "volumeMounts": [{ "name": "script", "mountPath": "/script", "readOnly": true }],
            "resources": {
                "requests": { "cpu": "50m", "memory": "64Mi" },
                "limits": { "cpu": "1", "memory": "512Mi" },
            },
        });

        // A simulated node would report success without running anything.
        let real_nodes = json!({ "matchExpressions": [{ "key": SIMULATED, "operator": "NotIn", "values": ["true"] }] });
        let terms = json!({ "nodeSelectorTerms": [real_nodes] });
        let required = json!({ "requiredDuringSchedulingIgnoredDuringExecution": terms });
        let pod = json!({
            "serviceAccountName": name, "restartPolicy": "Never", "securityContext": script.pod_security_context,
            "affinity": { "nodeAffinity": required }, "containers": [container],
            "volumes": [{ "name": "script", "secret": { "secretName": name } }],
        });

        json!({
            "apiVersion": "batch/v1", "kind": "Job",
            "metadata": { "name": name, "annotations": { "helm.sh/hook": "post-install,post-upgrade" } },
            "spec": {
                "backoffLimit": 0,
                "activeDeadlineSeconds": timeout_seconds + GRACE_SECONDS,
                "ttlSecondsAfterFinished": RETENTION_SECONDS,
                "template": { "metadata": { "labels": { LABEL_ATTEMPT: self.attempt } }, "spec": pod },
            },
        })
    }
}

/// Returns the last [`MAX_LOG_BYTES`] of `output`, without control characters other than line feeds.
pub fn log_tail(output: &str) -> String {
    let mut text = output.replace(|c: char| c.is_control() && c != '\n', " ");
    let mut start = text.len().saturating_sub(MAX_LOG_BYTES);
    while !text.is_char_boundary(start) {
        start += 1;
    }
    text.split_off(start)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tenants::config::objects::parse_manifests;

    #[test]
    fn role_reaches_no_further_than_its_site() {
        for (site, requested, expected) in [
            (Site::Tenant, "", ("cluster-admin", true)),
            (Site::Tenant, "view", ("view", true)),
            (Site::Cluster, "", ("admin", false)),
            (Site::Cluster, "cluster-admin", ("cluster-admin", true)),
            (Site::Namespace, "", ("admin", false)),
            (Site::Namespace, "cluster-admin", ("admin", false)),
            (Site::Namespace, "view", ("view", false)),
        ] {
            let script = Script {
                cluster_role: requested.into(),
                ..Script::default()
            };
            assert_eq!(script.grant(site), expected, "{site:?} {requested}");
        }
    }

    #[test]
    fn text_of_a_script_cannot_add_objects() {
        let script = Script {
            script: "`\"}}\n---\napiVersion: v1\nkind: Pod\nmetadata: {name: a}".into(),
            ..Script::default()
        };
        let run = ScriptRun {
            namespace: "ops".into(),
            release: "setup".into(),
            ..ScriptRun::default()
        };

        let manifests = parse_manifests(&run.manifests(&script, 60)).unwrap();
        let kinds = Vec::from_iter(manifests.iter().map(|manifest| manifest.id.kind.as_str()));
        assert_eq!(kinds, ["ServiceAccount", "RoleBinding", "Secret", "Job"]);
        assert!(
            run.binding_path()
                .ends_with(&format!("/ops/rolebindings/{}", manifests[1].id.name))
        );
    }

    #[test]
    fn log_keeps_its_end_and_cannot_control_a_terminal() {
        assert_eq!(log_tail("a\x1b[2J\r\nb"), "a [2J \nb");

        let tail = log_tail(&format!("{}end", "é".repeat(MAX_LOG_BYTES)));
        assert!(tail.len() <= MAX_LOG_BYTES && tail.ends_with("éend"));
    }
}
