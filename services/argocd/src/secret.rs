//! Argo CD's cluster Secret: <https://argo-cd.readthedocs.io/en/stable/operator-manual/declarative-setup/#clusters>.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hanse_api::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::registration::RegistrationSpec;

/// Label with the UID of the project that a Secret belongs to. Secrets without it are never changed.
pub(crate) const LABEL_PROJECT_UID: &str = "hanse.dev/project-uid";

/// Annotation with a time. Argo CD discards an older cache of the cluster, and with it the delays of its retries.
const ANNOTATION_REFRESH: &str = "argocd.argoproj.io/refresh";

/// The fields of a Secret that are read and written. The values of `data` are in base64.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Secret {
    pub(crate) metadata: Metadata,
    #[serde(default)]
    data: BTreeMap<String, String>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Metadata {
    pub(crate) name: String,
    #[serde(skip_serializing)]
    pub(crate) uid: String,
    pub(crate) resource_version: String,
    labels: BTreeMap<String, String>,
    annotations: BTreeMap<String, String>,
}

impl Secret {
    /// Asks Argo CD to reconnect to the cluster, unless it has done so since `time`.
    pub(crate) fn refreshed_at(mut self, time: Option<Timestamp>) -> Self {
        let annotation = time.map(|time| (ANNOTATION_REFRESH.to_owned(), time.to_string()));
        self.metadata.annotations.extend(annotation);
        self
    }
}

/// Returns the name of a tenant cluster's Secret. The name of a project has no dots, so two names cannot collide.
pub(crate) fn name(project: &str, tenant: &str) -> String {
    format!("hanse.{project}.{tenant}")
}

/// Returns the URL by which Argo CD reaches and identifies `tenant`.
pub(crate) fn server(registration: &RegistrationSpec, tenant: &str) -> String {
    let project = &registration.destination.project;
    format!(
        "{}/kubernetes/project/{project}/virtualcluster/{tenant}",
        registration.url
    )
}

/// Returns the Secret of `tenant`.
pub(crate) fn render(registration: &RegistrationSpec, tenant: &str, token: &str, ca_pem: Option<&str>) -> Secret {
    let project = &registration.destination.project;
    let labels = [
        ("argocd.argoproj.io/secret-type", "cluster"),
        ("hanse.dev/project", project),
        ("hanse.dev/tenant-cluster", tenant),
        (LABEL_PROJECT_UID, &registration.destination.project_uid),
    ];

    let tls = match ca_pem {
        Some(ca_pem) => json!({ "insecure": false, "caData": STANDARD.encode(ca_pem) }),
        None => json!({ "insecure": false }),
    };
    let config = json!({ "bearerToken": token, "tlsClientConfig": tls }).to_string();
    let data = [
        ("name", format!("{project}.{tenant}")),
        ("server", server(registration, tenant)),
        ("config", config),
    ];

    Secret {
        metadata: Metadata {
            name: name(project, tenant),
            labels: labels.map(|(key, value)| (key.into(), value.into())).into(),
            ..Metadata::default()
        },
        data: data.map(|(key, value)| (key.into(), STANDARD.encode(value))).into(),
    }
}

fn config(secret: &Secret) -> Option<Value> {
    serde_json::from_slice(&STANDARD.decode(secret.data.get("config")?).ok()?).ok()
}

/// Returns the bearer token in a Secret.
pub(crate) fn token(secret: &Secret) -> Option<String> {
    config(secret)?["bearerToken"].as_str().map(str::to_owned)
}

/// Returns true if `actual` has everything that [`render`] sets. Argo CD adds keys, and encodes `config` again.
pub(crate) fn is_current(actual: &Secret, wanted: &Secret) -> bool {
    let mut labels = wanted.metadata.labels.iter();
    // These times sort as text. Argo CD sets a later one when a user invalidates the cache.
    let refreshed = |secret: &Secret| secret.metadata.annotations.get(ANNOTATION_REFRESH).cloned();
    labels.all(|(key, value)| actual.metadata.labels.get(key) == Some(value))
        && refreshed(actual) >= refreshed(wanted)
        && ["name", "server"]
            .into_iter()
            .all(|key| actual.data.get(key) == wanted.data.get(key))
        && config(actual) == config(wanted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn additions_are_not_drift_but_a_new_ca_is() {
        let secret = |ca| render(&RegistrationSpec::default(), "dev", "key", ca);
        let mut actual = secret(Some("ca"));
        actual.data.insert("shard".into(), "MQ==".into());
        actual.metadata.labels.insert("stage".into(), "test".into());
        assert_eq!(token(&actual).unwrap(), "key");
        assert!(is_current(&actual, &secret(Some("ca"))));
        assert!(!is_current(&actual, &secret(Some("new"))) && !is_current(&actual, &secret(None)));
        assert!(!is_current(&Secret::default(), &actual));
    }

    #[test]
    fn only_a_later_wake_asks_for_a_refresh() {
        let secret = |time: Option<i64>| {
            render(&RegistrationSpec::default(), "dev", "key", None).refreshed_at(time.map(Timestamp::from_millis))
        };
        for (actual, wanted, expected) in [
            (None, Some(1000), false),
            (Some(1000), Some(2000), false),
            (Some(2000), Some(2000), true),
            (Some(2000), Some(1000), true),
            (Some(2000), None, true),
        ] {
            assert_eq!(is_current(&secret(actual), &secret(wanted)), expected);
        }
    }
}
