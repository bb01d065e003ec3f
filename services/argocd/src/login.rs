//! The login to Argo CD through Hanse: its OIDC client, and the entries of Argo CD's ConfigMaps
//! (<https://argo-cd.readthedocs.io/en/stable/operator-manual/user-management/>).
//!
//! Argo CD has one identity provider, so all projects at a destination share the client. It is public and uses PKCE,
//! so there is no secret to deliver or to rotate.

use std::collections::BTreeMap;

use hanse_api::access::OidcClientSpec;
use hanse_api::services::argocd::ArgoSso;
use hanse_crypto::pki::sha256_hex;
use serde_json::{Value, json};

use crate::error::{Problem, problem};
use crate::members::Subjects;

/// The ConfigMap with Argo CD's settings.
pub(crate) const SETTINGS_MAP: &str = "argocd-cm";
/// The ConfigMap with Argo CD's policies.
pub(crate) const POLICY_MAP: &str = "argocd-rbac-cm";
/// Key of the identity provider in [`SETTINGS_MAP`].
pub(crate) const OIDC_KEY: &str = "oidc.config";
/// Key of the identity providers of Dex, which [`OIDC_KEY`] would override.
const DEX_KEY: &str = "dex.config";
/// Address at which `argocd login --sso` receives its code.
const CLI_REDIRECT: &str = "http://localhost:8085/auth/callback";

/// The project whose settings the login at a destination has. It is the first by name that enables the login there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Lead {
    pub(crate) project: String,
    /// URL of Argo CD.
    pub(crate) url: String,
}

/// The leads of all destinations that have the login, by [`client_id`].
pub(crate) type Leads = BTreeMap<String, Lead>;

/// Returns the name of the client for the Argo CD in `namespace` of the cluster with this UID.
pub(crate) fn client_id(cluster_uid: &str, namespace: &str) -> String {
    let digest = sha256_hex(format!("{cluster_uid}/{namespace}").as_bytes());
    format!("argocd-{digest:.16}")
}

/// Returns the client for the Argo CD at `url`.
pub(crate) fn client(id: &str, url: &str) -> OidcClientSpec {
    OidcClientSpec {
        name: "Argo CD".to_owned(),
        client_id: id.to_owned(),
        public: true,
        redirect_uris: vec![format!("{url}/auth/callback"), CLI_REDIRECT.to_owned()],
        ..OidcClientSpec::default()
    }
}

/// Returns the value of [`OIDC_KEY`]. It is JSON, which Argo CD reads as YAML.
pub(crate) fn provider(id: &str, hanse_url: &str, ca_pem: Option<&str>) -> String {
    let mut config = json!({
        "name": "Hanse", "issuer": format!("{hanse_url}/oidc"), "clientID": id, "enablePKCEAuthentication": true,
        "requestedScopes": ["openid", "profile", "email", "groups"],
    });
    if let Some(ca_pem) = ca_pem {
        config["rootCA"] = ca_pem.into();
    }
    format!("{config:#}")
}

/// Returns true if the `data` of [`SETTINGS_MAP`] has the login with the client `id`.
pub(crate) fn is_configured(data: &Value, id: &str) -> bool {
    data[OIDC_KEY].as_str().is_some_and(|text| text.contains(id))
}

/// Fails if the `data` of [`SETTINGS_MAP`] has another login, whose users would be locked out.
pub(crate) fn require_no_other(data: &Value, id: &str) -> Result<(), Problem> {
    let is_set = |key: &&str| data[*key].as_str().is_some_and(|text| !text.trim().is_empty());
    match [OIDC_KEY, DEX_KEY].into_iter().find(is_set) {
        Some(key) if !is_configured(data, id) => {
            let message = format!("Argo CD has another login; remove {key} from the ConfigMap {SETTINGS_MAP}");
            Err(problem("LoginConflict", message))
        }
        _ => Ok(()),
    }
}

/// Returns the key of a project in [`POLICY_MAP`]. Argo CD joins all keys of this form.
pub(crate) fn policy_key(project: &str) -> String {
    format!("policy.hanse-{project}.csv")
}

/// Returns the lines that give `members` their roles.
pub(crate) fn policy(sso: &ArgoSso, has_app_project: bool, members: &Subjects) -> String {
    let mut roles = Vec::from_iter(sso.assigned_roles.iter().map(String::as_str));
    if roles.is_empty() && !has_app_project {
        roles.push("role:readonly");
    }

    let mut lines = Vec::new();
    for subject in &members.all {
        lines.extend(roles.iter().map(|role| format!("g, {subject}, {role}\n")));
    }
    lines.concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_login_is_never_replaced() {
        let id = client_id("uid", "argocd");
        let own = provider(&id, "https://hanse.example", None);
        let other = provider(&client_id("uid", "other"), "https://hanse.example", None);
        for (data, is_free) in [
            (json!(null), true),
            (json!({ OIDC_KEY: "", "url": "https://a.example" }), true),
            (json!({ OIDC_KEY: own }), true),
            (json!({ OIDC_KEY: other }), false),
            (json!({ DEX_KEY: "connectors: []" }), false),
        ] {
            assert_eq!(require_no_other(&data, &id).is_ok(), is_free, "{data}");
        }
    }

    #[test]
    fn members_read_everything_only_without_an_app_project() {
        let members = Subjects {
            all: ["loft:team:web".to_owned()].into(),
            ..Subjects::default()
        };
        let mut sso = ArgoSso::default();
        assert_eq!(policy(&sso, false, &members), "g, loft:team:web, role:readonly\n");
        assert_eq!(policy(&sso, true, &members), "");

        sso.assigned_roles.push("role:admin".into());
        assert_eq!(policy(&sso, true, &members), "g, loft:team:web, role:admin\n");
    }
}
