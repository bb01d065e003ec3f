//! Kinds for Hanse's role as an OpenID provider. Administrators write clients. The server creates grants (logins at
//! clients) and signing keys, which administrators can read and delete. A deleted key is replaced when one is next
//! needed.

use crate::admission::KindHooks;
use hanse_api::access::Principal;
use hanse_api::kinds::{KindName, OIDC_CLIENTS, OIDC_GRANTS, OIDC_KEYS};
use hanse_api::resources::oidc::{MAX_REDIRECT_URI_LEN, is_client_secret, validate_client};
use hanse_api::resources::{OidcClient, OidcClientSpec, OidcGrantSpec, OidcKeySpec};
use hanse_api::status::Cause;
use hanse_apiserver::kind::schema::KindSchemas;
use hanse_apiserver::kind::{Column, Kind, cell, check, column, typed, wide_column};
use hanse_apiserver::object;
use hanse_runtime::pki::sha256_hex;
use openidconnect::url::{Host, Url};
use serde_json::{Value, json};

/// Field in which a client's secret is submitted.
const SECRET_FIELD: &str = "clientSecret";
/// Field in which the secret's hash is stored.
const HASH_FIELD: &str = "clientSecretSha256";
/// Annotation in which `kubectl apply` stores the whole applied object.
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// Applications that use Hanse as their OpenID provider.
pub(super) struct Clients;

/// Replaces the secret with its hash. An invalid secret is left in place for validation to reject.
fn hash_secret(object: &mut Value) {
    let spec = object::member_mut(object, "spec");
    let secret = spec.get(SECRET_FIELD).and_then(Value::as_str).unwrap_or_default();
    if is_client_secret(secret) && spec.get("public") != Some(&true.into()) {
        let hash = sha256_hex(secret.as_bytes());
        spec.insert(HASH_FIELD.to_owned(), hash.into());
        spec.remove(SECRET_FIELD);
    }
    redact_last_applied(object, SECRET_FIELD);
}

/// Removes the secret from kubectl's last-applied annotation. The next apply does not need it there.
pub(super) fn redact_last_applied(object: &mut Value, field: &str) {
    let annotation = object
        .pointer_mut("/metadata/annotations")
        .and_then(|all| all.get_mut(LAST_APPLIED));
    let Some(annotation) = annotation else { return };
    let applied = annotation
        .as_str()
        .and_then(|text| hanse_api::json::parse(text.as_bytes()).ok());
    let Some(mut applied) = applied else {
        // This is not kubectl's format, so the secret cannot be located. Clear the annotation.
        *annotation = "{}".into();
        return;
    };
    if let Some(spec) = applied.get_mut("spec").and_then(Value::as_object_mut)
        && spec.remove(field).is_some()
    {
        *annotation = format!("{applied}\n").into();
    }
}

fn apply_defaults(object: &mut Value) {
    let name = object::name(object).to_owned();
    let spec = object::member_mut(object, "spec");
    if spec.get("clientId").is_none_or(|id| id == "") {
        spec.insert("clientId".into(), name.into());
    }
    hash_secret(object);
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

impl Kind for Clients {
    fn names(&self) -> &'static KindName {
        &OIDC_CLIENTS
    }

    fn singular(&self) -> &'static str {
        "oidcclient"
    }

    fn description(&self) -> &'static str {
        "An application that uses Hanse as its OpenID provider. Its secret is stored as a hash and never returned."
    }

    fn example(&self) -> Value {
        json!({
            "metadata": { "name": "kubelogin" },
            "spec": { "public": true, "redirectURIs": ["http://localhost:8000"] },
        })
    }

    fn has_status(&self) -> bool {
        false
    }

    fn schemas(&self) -> KindSchemas {
        KindSchemas::of::<OidcClientSpec, ()>()
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            column("Title", "Human-readable name"),
            column("Public", "Whether it is a public client without a secret"),
            wide_column("Redirects", "Allowed redirect URIs"),
        ];
        COLUMNS
    }

    fn cells(&self, object: &Value) -> Vec<Value> {
        ["name", "public", "redirectURIs"]
            .map(|field| cell(object, &format!("/spec/{field}")))
            .into()
    }

    fn redact(&self, object: &mut Value) {
        if let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) {
            spec.remove(HASH_FIELD);
        }
    }

    fn prepare(&self, object: &mut Value, _caller: &Principal) {
        // Never accept a hash from the client.
        object::member_mut(object, "spec").remove(HASH_FIELD);
        apply_defaults(object);
    }

    /// Keeps the secret if the update omits it, unless the client becomes public.
    fn prepare_update(&self, old: &Value, new: &mut Value) {
        let public = new["spec"]["public"] == true;
        let spec = object::member_mut(new, "spec");
        spec.remove(HASH_FIELD);
        if let (Some(hash), false) = (old["spec"].get(HASH_FIELD), public) {
            spec.insert(HASH_FIELD.to_owned(), hash.clone());
        }
        apply_defaults(new);
    }

    fn validate(&self, object: &Value) -> Vec<Cause> {
        check(object, |client: &OidcClient| {
            let mut errors = validate_client(client);
            for (i, address) in client.spec.redirect_uris.iter().enumerate() {
                errors.extend(redirect_uri_error(address).map(|reason| {
                    Cause::invalid(
                        format!("spec.redirectURIs[{i}]"),
                        format!("Invalid value: {address:?}: {reason}"),
                    )
                }));
            }
            errors
        })
    }
}

impl KindHooks for Clients {}

/// A kind that the server creates, and that administrators can read and delete.
pub(super) struct ServerManagedKind {
    names: &'static KindName,
    singular: &'static str,
    description: &'static str,
    columns: &'static [Column],
    fields: &'static [&'static str],
    schemas: fn() -> KindSchemas,
}

/// Logins at OpenID clients.
pub(super) static GRANTS: ServerManagedKind = ServerManagedKind {
    names: &OIDC_GRANTS,
    singular: "oidcgrant",
    description: "A user's login at an OpenID client. Deleting it invalidates all tokens of that login.",
    columns: &[
        column("User", "User who logged in"),
        column("Client", "OpenID client"),
        column("Expires", "Expiry time"),
    ],
    fields: &["user", "client", "expires"],
    schemas: KindSchemas::of::<OidcGrantSpec, ()>,
};
/// Token signing keys.
pub(super) static KEYS: ServerManagedKind = ServerManagedKind {
    names: &OIDC_KEYS,
    singular: "oidckey",
    description: "A key that signs ID tokens. If it is deleted, a new one is generated when needed.",
    columns: &[column("Key ID", "Key ID in token headers")],
    fields: &["kid"],
    schemas: KindSchemas::of::<OidcKeySpec, ()>,
};

impl Kind for ServerManagedKind {
    fn names(&self) -> &'static KindName {
        self.names
    }

    fn singular(&self) -> &'static str {
        self.singular
    }

    fn description(&self) -> &'static str {
        self.description
    }

    fn verbs(&self) -> &'static [&'static str] {
        &["delete", "get", "list", "watch"]
    }

    fn has_status(&self) -> bool {
        false
    }

    fn schemas(&self) -> KindSchemas {
        (self.schemas)()
    }

    fn columns(&self) -> &'static [Column] {
        self.columns
    }

    fn cells(&self, object: &Value) -> Vec<Value> {
        let value = |field: &&str| cell(object, &format!("/spec/{field}"));
        self.fields.iter().map(value).collect()
    }

    fn redact(&self, object: &mut Value) {
        if let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) {
            spec.remove("sealed");
        }
    }

    fn validate(&self, object: &Value) -> Vec<Cause> {
        typed::<Value>(object).err().into_iter().collect()
    }
}

impl KindHooks for ServerManagedKind {}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(spec: Value) -> Value {
        json!({ "metadata": { "name": "grafana" }, "spec": spec })
    }

    #[test]
    fn secret_is_hashed_and_kept_until_replaced() {
        let secret = "s".repeat(32);
        let applied = format!("{{\"spec\":{{\"clientSecret\":\"{secret}\",\"name\":\"x\"}}}}");
        let mut created = client(json!({ "clientSecret": secret, "redirectURIs": ["https://a/cb"] }));
        created["metadata"]["annotations"] = json!({ LAST_APPLIED: applied });
        Clients.prepare(&mut created, &Principal::default());
        assert!(!created.to_string().contains(&secret), "{created}");
        assert_eq!(Clients.validate(&created), []);
        assert_eq!(created["spec"][HASH_FIELD], sha256_hex(secret.as_bytes()));
        assert_eq!(created["spec"]["clientId"], "grafana");
        let mut redacted = created.clone();
        Clients.redact(&mut redacted);
        assert!(redacted["spec"].get(HASH_FIELD).is_none());
        Clients.prepare_update(&created, &mut redacted);
        assert_eq!(redacted["spec"][HASH_FIELD], created["spec"][HASH_FIELD]);
        let mut other = created.clone();
        other["spec"][SECRET_FIELD] = "t".repeat(32).into();
        Clients.prepare_update(&created, &mut other);
        assert_ne!(other["spec"][HASH_FIELD], created["spec"][HASH_FIELD]);
        let mut public = created.clone();
        public["spec"]["public"] = true.into();
        Clients.prepare_update(&created, &mut public);
        assert!(public["spec"].get(HASH_FIELD).is_none() && Clients.validate(&public).is_empty());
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
            Clients.prepare(&mut bad, &Principal::default());
            let fields: Vec<_> = Clients.validate(&bad).into_iter().map(|c| c.field).collect();
            assert_eq!(fields, [expected_field], "{bad}");
        }
    }
}
