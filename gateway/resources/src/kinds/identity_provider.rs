//! Identity providers that are configured through the API. Every server watches them ([`hanse_oidc`]). A
//! provider can assert any identity, so only administrators may write one.

use super::oidc::redact_last_applied;
use crate::admission::{AuthzContext, KindHooks, TypedChange};
use async_trait::async_trait;
use hanse_api::access::Principal;
use hanse_api::kinds::{IDENTITY_PROVIDERS, KindName};
use hanse_api::resources::{IdentityProvider, IdentityProviderSpec, identity_provider};
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_apiserver::kind::schema::KindSchemas;
use hanse_apiserver::kind::{Column, Kind, Subresource, cell, check, column, wide_column};
use hanse_apiserver::object;
use hanse_oidc::relying_party::registry::MAX_PROVIDERS;
use hanse_oidc::relying_party::settings::{
    OidcIssuer, api_field_for, default_groups_claim, default_scopes, default_username_claim, match_all,
};
use hanse_runtime::pki::load_certs;
use hanse_state::objects::Page;
use serde_json::{Value, json};

/// Field that holds the client secret.
const SECRET_FIELD: &str = "clientSecret";

pub(super) struct IdentityProviders;

fn invalid_field(field: &str, message: String) -> Cause {
    Cause::invalid(field, format!("Invalid value: {message}"))
}

/// Applies defaults, so that the effective settings are visible.
fn apply_defaults(object: &mut Value) {
    let name = object::name(object).to_owned();
    let spec = object::member_mut(object, "spec");
    for (field, value) in [
        ("scopes", json!(default_scopes())),
        ("usernameClaim", json!(default_username_claim())),
        ("groupsClaim", json!(default_groups_claim())),
        ("groupsPrefix", json!(format!("{name}:"))),
        ("groups", json!(match_all())),
        ("allowedGroups", json!(match_all())),
    ] {
        spec.entry(field).or_insert(value);
    }
    redact_last_applied(object, SECRET_FIELD);
}

impl Kind for IdentityProviders {
    fn names(&self) -> &'static KindName {
        &IDENTITY_PROVIDERS
    }

    fn singular(&self) -> &'static str {
        "identityprovider"
    }

    fn description(&self) -> &'static str {
        "An OpenID Connect provider for user login. All servers use it immediately, in addition to the providers \
         in their configuration files. Its secret is stored sealed and never returned."
    }

    fn example(&self) -> Value {
        json!({
            "metadata": { "name": "partners" },
            "spec": { "issuerUrl": "https://id.partners.example.com", "clientId": "hanse", "disabled": true },
        })
    }

    fn has_status(&self) -> bool {
        false
    }

    fn subresources(&self) -> &'static [Subresource] {
        &[Subresource {
            name: "test",
            kind: "IdentityProviderTest",
            verbs: &["create"],
            description: "Tests the provider, which may also be one from the configuration files. Reports what works and \
                 what to fix, and returns a test login in `status.loginURL` that creates no session. For \
                 administrators.",
        }]
    }

    fn schemas(&self) -> KindSchemas {
        KindSchemas::of::<IdentityProviderSpec, ()>()
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            column("Title", "Human-readable name"),
            column("Issuer", "Issuer URL"),
            column("Disabled", "Whether login through it is disabled"),
            wide_column("Client", "Hanse's client ID at the provider"),
        ];
        COLUMNS
    }

    fn cells(&self, object: &Value) -> Vec<Value> {
        ["displayName", "issuerUrl", "disabled", "clientId"]
            .map(|field| cell(object, &format!("/spec/{field}")))
            .into()
    }

    fn secret_field(&self) -> Option<&'static str> {
        Some(SECRET_FIELD)
    }

    fn redact(&self, object: &mut Value) {
        if let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) {
            spec.remove(SECRET_FIELD);
        }
    }

    fn prepare(&self, object: &mut Value, _caller: &Principal) {
        apply_defaults(object);
    }

    /// Keeps the secret if the update omits it. An empty secret clears it.
    fn prepare_update(&self, old: &Value, new: &mut Value) {
        if let (None, Some(secret)) = (new["spec"].get(SECRET_FIELD), old["spec"].get(SECRET_FIELD)) {
            object::member_mut(new, "spec").insert(SECRET_FIELD.into(), secret.clone());
        }
        apply_defaults(new);
    }

    fn validate(&self, object: &Value) -> Vec<Cause> {
        check(object, |provider: &IdentityProvider| {
            let mut errors = identity_provider::validate(provider);
            if errors.is_empty() {
                let settings = OidcIssuer::from(provider).validate();
                errors.extend(
                    settings
                        .into_iter()
                        .map(|(key, reason)| invalid_field(api_field_for(key), reason)),
                );
            }
            let ca = &provider.spec.ca_certificates;
            if !ca.is_empty() && !load_certs(ca).is_ok_and(|certs| !certs.is_empty()) {
                let reason = "must be PEM certificates";
                errors.push(invalid_field("spec.caCertificates", reason.into()));
            }
            errors
        })
    }
}

#[async_trait]
impl KindHooks for IdentityProviders {
    /// Requires an administrator and a unique issuer, because an ID token identifies its provider only by issuer.
    async fn admit_change(&self, authz_context: AuthzContext<'_>, old: Option<&Value>, new: &Value) -> ApiResult<()> {
        if !authz_context.is_admin() {
            let message = format!(
                "only administrators can write identity providers, because a provider can assert any identity; \
                 user {:?} is not an administrator",
                authz_context.principal.user
            );
            return Err(Box::new(Status::new(Reason::Forbidden, message)));
        }
        let spec = TypedChange::<IdentityProvider>::decode(None, new)?.new.spec;
        let (name, issuer) = (object::name(new), spec.issuer_url.as_str());
        let reject = |field: &str, reason: String| {
            let names = &IDENTITY_PROVIDERS;
            Err(Box::new(Status::invalid(
                names.group,
                names.kind,
                name,
                vec![invalid_field(field, reason)],
            )))
        };
        let configured_id = authz_context
            .oidc
            .and_then(|oidc| oidc.configured_provider_id(name, issuer));
        if let Some(id) = configured_id {
            let field = if id == name { "metadata.name" } else { "spec.issuerUrl" };
            return reject(
                field,
                format!("already defined in the servers' configuration files, in [[oidc]] {id:?}"),
            );
        }
        let page = Page {
            limit: i64::try_from(MAX_PROVIDERS).unwrap_or(i64::MAX) + 1,
            ..Page::default()
        };
        let list = authz_context
            .backend
            .objects
            .list(&IDENTITY_PROVIDERS, None, page)
            .await;
        let others = list?.items;
        if old.is_none() && others.len() >= MAX_PROVIDERS {
            return reject(
                "metadata.name",
                format!("the limit of {MAX_PROVIDERS} identity providers is reached"),
            );
        }
        let other = others.iter().filter(|other| other.name != name).find(|other| {
            let other = hanse_api::json::from_slice::<IdentityProvider>(&other.value);
            other.is_ok_and(|other| other.spec.issuer_url == issuer)
        });
        match other {
            Some(other) => reject(
                "spec.issuerUrl",
                format!("{issuer:?} is already the issuer of {:?}", other.name),
            ),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn provider(spec: Value) -> Value {
        json!({ "metadata": { "name": "corp" }, "spec": spec })
    }

    #[test]
    fn secret_is_redacted_and_kept_until_replaced() {
        let good = json!({ "issuerUrl": "https://id.example.com", "clientId": "hanse", "clientSecret": "canary" });
        let mut created = provider(good);
        let applied = "{\"spec\":{\"clientSecret\":\"canary\"}}";
        created["metadata"]["annotations"] = json!({ "kubectl.kubernetes.io/last-applied-configuration": applied });
        IdentityProviders.prepare(&mut created, &Principal::default());
        assert_eq!(IdentityProviders.validate(&created), []);
        assert_eq!(created["spec"]["groupsPrefix"], "corp:");
        let mut redacted = created.clone();
        IdentityProviders.redact(&mut redacted);
        assert!(!redacted.to_string().contains("canary"), "{redacted}");
        IdentityProviders.prepare_update(&created, &mut redacted);
        assert_eq!(redacted["spec"][SECRET_FIELD], "canary");
        redacted["spec"][SECRET_FIELD] = "".into();
        IdentityProviders.prepare_update(&created, &mut redacted);
        assert_eq!(redacted["spec"][SECRET_FIELD], "");
    }

    #[test]
    fn validation_errors_name_their_fields() {
        for (field, value, expected_field) in [
            ("issuerUrl", json!("http://id.example.com"), "spec.issuerUrl"),
            ("clientId", json!(""), "spec.clientId"),
            ("groupsPrefix", json!("system:"), "spec.groupsPrefix"),
            ("scopes", json!(["a b"]), "spec.scopes[0]"),
            ("caCertificates", json!("x"), "spec.caCertificates"),
        ] {
            let mut bad = provider(json!({ "issuerUrl": "https://id.example.com", "clientId": "hanse" }));
            bad["spec"][field] = value;
            IdentityProviders.prepare(&mut bad, &Principal::default());
            let fields: Vec<_> = IdentityProviders.validate(&bad).into_iter().map(|c| c.field).collect();
            assert_eq!(fields, [expected_field]);
        }
        let mut device = provider(json!({ "issuerUrl": "https://id.example.com", "clientId": "hanse" }));
        device["metadata"]["name"] = "device".into();
        IdentityProviders.prepare(&mut device, &Principal::default());
        assert_eq!(IdentityProviders.validate(&device)[0].field, "metadata.name");
    }
}
