//! Kinds for Hanse's role as an OpenID provider. Administrators write clients. The server creates grants (logins at
//! clients) and signing keys, which administrators can read and delete. A deleted key is replaced when one is next
//! needed.

use crate::admission::TypedKind;
use crate::columns::{Column, cell, cell_if_set, column, wide_column};
use hanse_api::access::oidc::{MAX_REDIRECT_URI_LEN, OidcGrant, OidcKey, prepare_client, validate_client};
use hanse_api::access::{OidcClient, Principal};
use hanse_api::json;
use hanse_api::kinds::{OIDC_CLIENTS, OIDC_GRANTS, OIDC_KEYS};
use hanse_api::meta::ObjectMeta;
use hanse_api::status::Cause;
use hanse_apiserver::kind::KindInfo;
use openidconnect::url::{Host, Url};
use serde_json::{Value, json};

/// Field in which a client's secret is submitted.
const SECRET_FIELD: &str = "clientSecret";
/// Field in which the secret's hash is stored.
const HASH_FIELD: &str = "clientSecretSha256";
/// Annotation in which `kubectl apply` stores the whole applied object.
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// Applications that use Hanse as their OpenID provider.
pub(crate) struct Clients;

/// Removes the secret from kubectl's last-applied annotation. The next apply does not need it there.
pub(crate) fn redact_last_applied(meta: &mut ObjectMeta, field: &str) {
    let Some(annotation) = meta.annotations.get_mut(LAST_APPLIED) else {
        return;
    };
    let Ok(mut applied) = json::parse(annotation.as_bytes()) else {
        // This is not kubectl's format, so the secret cannot be located. Clear the annotation.
        *annotation = "{}".into();
        return;
    };
    if let Some(spec) = applied.get_mut("spec").and_then(Value::as_object_mut)
        && spec.remove(field).is_some()
    {
        *annotation = format!("{applied}\n");
    }
}

/// Validates a redirect URI and returns the problem, if any.
fn redirect_uri_error(address: &str) -> Option<&'static str> {
    let Ok(url) = Url::parse(address) else {
        return Some("is not a valid URL");
    };
    let is_loopback = match url.host() {
        Some(Host::Ipv4(ip)) => ip.is_loopback(),
        Some(Host::Ipv6(ip)) => ip.is_loopback(),
        Some(Host::Domain(name)) => name == "localhost",
        None => false,
    };
    if address.len() > MAX_REDIRECT_URI_LEN {
        Some("is too long")
    } else if url.scheme() != "https" && !(url.scheme() == "http" && is_loopback) {
        Some("must begin with https://, or with http:// for a loopback host")
    } else if url.fragment().is_some() {
        Some("must have no fragment")
    } else if !url.username().is_empty() || url.password().is_some() {
        Some("must not contain user info")
    } else if address.contains('*') {
        Some("must have no wildcard: list every address")
    } else {
        None
    }
}

impl TypedKind for Clients {
    type Object = OidcClient;

    const INFO: KindInfo = KindInfo {
        description: "An application that uses Hanse as its OpenID provider. Its secret is stored as a hash and never \
            returned.",
        example: || {
            json!({
                "metadata": { "name": "kubelogin" },
                "spec": { "public": true, "redirectURIs": ["http://localhost:8000"] },
            })
        },
        hidden_fields: &[HASH_FIELD],
        ..KindInfo::of::<Self::Object>(&OIDC_CLIENTS)
    };
    const COLUMNS: &[Column<Self::Object>] = &[
        column("Title", "Human-readable name", |client| cell(&client.spec.name)),
        column("Public", "Whether it is a public client without a secret", |client| {
            cell_if_set(client.spec.public)
        }),
        wide_column("Redirects", "Allowed redirect URIs", |client| {
            cell(&client.spec.redirect_uris)
        }),
    ];

    fn prepare(old: Option<&OidcClient>, new: &mut OidcClient, _caller: &Principal) {
        prepare_client(old, new);
        redact_last_applied(&mut new.metadata, SECRET_FIELD);
    }

    fn validate(_old: Option<&OidcClient>, new: &OidcClient) -> Vec<Cause> {
        let mut errors = validate_client(new);
        for (i, address) in new.spec.redirect_uris.iter().enumerate() {
            errors.extend(redirect_uri_error(address).map(|reason| {
                Cause::invalid(
                    format!("spec.redirectURIs[{i}]"),
                    format!("Invalid value: {address:?}: {reason}"),
                )
            }));
        }
        errors
    }
}

pub(crate) struct Grants;

impl TypedKind for Grants {
    type Object = OidcGrant;

    const INFO: KindInfo = KindInfo {
        description: "A user's login at an OpenID client. Deleting it invalidates all tokens of that login.",
        verbs: &["delete", "get", "list", "watch"],
        ..KindInfo::of::<Self::Object>(&OIDC_GRANTS)
    };
    const COLUMNS: &[Column<Self::Object>] = &[
        column("User", "User who logged in", |grant| cell(&grant.spec.user)),
        column("Client", "OpenID client", |grant| cell(&grant.spec.client)),
        column("Expires", "Expiry time", |grant| cell(grant.spec.expires)),
    ];
}
pub(crate) struct Keys;

impl TypedKind for Keys {
    type Object = OidcKey;

    const INFO: KindInfo = KindInfo {
        description: "A key that signs ID tokens. If it is deleted, a new one is generated when needed.",
        verbs: &["delete", "get", "list", "watch"],
        hidden_fields: &["sealed"],
        ..KindInfo::of::<Self::Object>(&OIDC_KEYS)
    };
    const COLUMNS: &[Column<Self::Object>] = &[column("Key ID", "Key ID in token headers", |key| cell(&key.spec.kid))];
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::adapter::served;
    use hanse_crypto::pki::sha256_hex;

    fn client(spec: Value) -> Value {
        json!({ "metadata": { "name": "grafana" }, "spec": spec })
    }

    #[test]
    fn secret_is_hashed_and_kept_until_replaced() {
        let secret = "s".repeat(32);
        let applied = format!("{{\"spec\":{{\"clientSecret\":\"{secret}\",\"name\":\"x\"}}}}");
        let mut created = client(json!({ "clientSecret": secret, "redirectURIs": ["https://a/cb"] }));
        created["metadata"]["annotations"] = json!({ LAST_APPLIED: applied });
        served::<Clients>()
            .prepare(None, &mut created, &Principal::default())
            .unwrap();
        assert!(!created.to_string().contains(&secret), "{created}");
        assert_eq!(served::<Clients>().validate(None, &created), []);
        assert_eq!(created["spec"][HASH_FIELD], sha256_hex(secret.as_bytes()));
        assert_eq!(created["spec"]["clientId"], "grafana");
        let mut redacted = created.clone();
        Clients::INFO.redact(&mut redacted);
        assert!(redacted["spec"].get(HASH_FIELD).is_none());
        served::<Clients>()
            .prepare(Some(&created), &mut redacted, &Principal::default())
            .unwrap();
        assert_eq!(redacted["spec"][HASH_FIELD], created["spec"][HASH_FIELD]);
        let mut other = created.clone();
        other["spec"][SECRET_FIELD] = "t".repeat(32).into();
        served::<Clients>()
            .prepare(Some(&created), &mut other, &Principal::default())
            .unwrap();
        assert_ne!(other["spec"][HASH_FIELD], created["spec"][HASH_FIELD]);
        let mut public = created.clone();
        public["spec"]["public"] = true.into();
        served::<Clients>()
            .prepare(Some(&created), &mut public, &Principal::default())
            .unwrap();
        assert!(public["spec"].get(HASH_FIELD).is_none() && served::<Clients>().validate(None, &public).is_empty());
    }

    #[test]
    fn invalid_clients_are_rejected() {
        let good = json!({ "clientSecret": "s".repeat(32), "redirectURIs": ["https://a/cb"] });
        for (field, value, expected_field) in [
            ("clientSecret", json!("short"), "spec.clientSecret"),
            ("clientSecret", json!(""), "spec.clientSecret"),
            ("public", json!(true), "spec.clientSecret"),
            ("clientId", json!("other"), "spec.clientId"),
            ("redirectURIs", json!([]), "spec.redirectURIs"),
            ("redirectURIs", json!(["https://a/*"]), "spec.redirectURIs[0]"),
            ("redirectURIs", json!(["http://a/cb"]), "spec.redirectURIs[0]"),
            ("redirectURIs", json!(["https://a/#x"]), "spec.redirectURIs[0]"),
            ("redirectURIs", json!(["https://u:p@a/"]), "spec.redirectURIs[0]"),
            ("redirectURIs", json!(["javascript:alert(1)"]), "spec.redirectURIs[0]"),
            (
                "redirectURIs",
                json!(["http://127.0.0.1/", "cb"]),
                "spec.redirectURIs[1]",
            ),
        ] {
            let mut bad = good.clone();
            bad[field] = value;
            let mut bad = client(bad);
            bad["spec"][HASH_FIELD] = "0".repeat(64).into();
            served::<Clients>()
                .prepare(None, &mut bad, &Principal::default())
                .unwrap();
            let fields: Vec<_> = served::<Clients>()
                .validate(None, &bad)
                .into_iter()
                .map(|c| c.field)
                .collect();
            assert_eq!(fields, [expected_field], "{bad}");
        }
    }
}
