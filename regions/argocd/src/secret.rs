//! Argo CD's cluster Secret: <https://argo-cd.readthedocs.io/en/stable/operator-manual/declarative-setup/#clusters>.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::registration::RegistrationSpec;

/// Label with the UID of the project that a Secret belongs to. Secrets without it are never changed.
pub(crate) const LABEL_PROJECT_UID: &str = "hanse.dev/project-uid";

/// Returns the name of a tenant cluster's Secret. The name of a project has no dots, so two names cannot collide.
pub(crate) fn name(project: &str, tenant: &str) -> String {
    format!("hanse.{project}.{tenant}")
}

/// Returns the Secret of `tenant`.
pub(crate) fn render(registration: &RegistrationSpec, tenant: &str, token: &str, ca_pem: Option<&str>) -> Value {
    let (project, url) = (&registration.destination.project, &registration.url);
    let mut config = json!({ "bearerToken": token, "tlsClientConfig": { "insecure": false } });
    if let Some(ca_pem) = ca_pem {
        config["tlsClientConfig"]["caData"] = STANDARD.encode(ca_pem).into();
    }
    json!({
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {
            "name": name(project, tenant),
            "labels": {
                "argocd.argoproj.io/secret-type": "cluster",
                "hanse.dev/project": project,
                "hanse.dev/tenant-cluster": tenant,
                LABEL_PROJECT_UID: registration.destination.project_uid,
            },
        },
        "data": {
            "name": STANDARD.encode(format!("{project}.{tenant}")),
            "server": STANDARD.encode(format!("{url}/kubernetes/project/{project}/virtualcluster/{tenant}")),
            "config": STANDARD.encode(config.to_string()),
        },
    })
}

fn config(secret: &Value) -> Option<Value> {
    serde_json::from_slice(&STANDARD.decode(secret["data"]["config"].as_str()?).ok()?).ok()
}

/// Returns the bearer token in a Secret.
pub(crate) fn token(secret: &Value) -> Option<String> {
    config(secret)?["bearerToken"].as_str().map(str::to_owned)
}

/// Returns true if `actual` has everything that [`render`] sets. Argo CD adds keys, and encodes `config` again.
pub(crate) fn is_current(actual: &Value, wanted: &Value) -> bool {
    let mut labels = wanted["metadata"]["labels"].as_object().into_iter().flatten();
    labels.all(|(key, value)| actual["metadata"]["labels"][key] == *value)
        && ["name", "server"]
            .into_iter()
            .all(|key| actual["data"][key] == wanted["data"][key])
        && config(actual) == config(wanted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn additions_are_not_drift_but_a_new_ca_is() {
        let secret = |ca| render(&RegistrationSpec::default(), "dev", "key", ca);
        let mut actual = secret(Some("ca"));
        actual["data"]["shard"] = "MQ==".into();
        actual["metadata"]["labels"]["stage"] = "test".into();
        assert_eq!(token(&actual).unwrap(), "key");
        assert!(is_current(&actual, &secret(Some("ca"))));
        assert!(!is_current(&actual, &secret(Some("new"))) && !is_current(&actual, &secret(None)));
        assert!(!is_current(&json!([]), &actual));
    }
}
