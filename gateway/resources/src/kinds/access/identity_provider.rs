//! Identity providers that are configured through the API. Every server watches them ([`hanse_oidc`]). A
//! provider can assert any identity, so only administrators may write one.

use super::oidc::redact_last_applied;
use crate::admission::{AuthzContext, Change, TypedKind};
use crate::columns::{Column, cell, cell_if_set, column, wide_column};
use async_trait::async_trait;
use hanse_api::access::{IdentityProvider, Principal, identity_provider};
use hanse_api::kinds::IDENTITY_PROVIDERS;
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_apiserver::errors;
use hanse_apiserver::kind::{KindInfo, Subresource};
use hanse_crypto::pki::load_certs;
use hanse_oidc::relying_party::providers::MAX_PROVIDERS;
use hanse_oidc::relying_party::settings::{
    OidcIssuer, api_field_for, default_groups_claim, default_username_claim, match_all,
};
use serde_json::{Value, json};

/// Field that holds the client secret.
const SECRET_FIELD: &str = "clientSecret";

pub(crate) struct IdentityProviders;

#[async_trait]
impl TypedKind for IdentityProviders {
    type Object = IdentityProvider;

    const INFO: KindInfo = KindInfo {
        description: "An OpenID Connect provider for user login. All servers use it immediately, in addition to the \
            providers in their configuration files. Its secret is stored sealed and never returned.",
        example: || {
            json!({
                "metadata": { "name": "partners" },
                "spec": { "issuerUrl": "https://id.partners.example.com", "clientId": "hanse", "disabled": true },
            })
        },
        subresources: &[Subresource {
            name: "test",
            kind: "IdentityProviderTest",
            verbs: &["create"],
            description: "Tests the provider, which may also be one from the configuration files. Reports what \
                    works and what to fix, and returns a test login in `status.loginURL` that creates no session. For \
                    administrators.",
        }],
        secret_field: Some(SECRET_FIELD),
        hidden_fields: &[SECRET_FIELD],
        ..KindInfo::of::<Self::Object>(&IDENTITY_PROVIDERS)
    };
    const COLUMNS: &[Column<Self::Object>] = &[
        column("Title", "Human-readable name", |provider| {
            cell(&provider.spec.display_name)
        }),
        column("Issuer", "Issuer URL", |provider| cell(&provider.spec.issuer_url)),
        column("Disabled", "Whether login through it is disabled", |provider| {
            cell_if_set(provider.spec.disabled)
        }),
        wide_column("Client", "Hanse's client ID at the provider", |provider| {
            cell(&provider.spec.client_id)
        }),
    ];
    const KEPT_FIELDS: &[&str] = &[SECRET_FIELD];

    /// Makes the effective settings visible.
    fn defaults(name: &str) -> Value {
        json!({ "spec": {
            "usernameClaim": default_username_claim(),
            "groupsClaim": default_groups_claim(),
            "groupsPrefix": format!("{name}:"),
            "groups": match_all(),
            "allowedGroups": match_all(),
        } })
    }

    fn prepare(_old: Option<&IdentityProvider>, new: &mut IdentityProvider, _caller: &Principal) {
        redact_last_applied(&mut new.metadata, SECRET_FIELD);
    }

    fn validate(_old: Option<&IdentityProvider>, new: &IdentityProvider) -> Vec<Cause> {
        let mut errors = identity_provider::validate(new);
        if errors.is_empty() {
            let settings = OidcIssuer::from(new).validate();
            errors.extend(
                settings
                    .into_iter()
                    .map(|(key, reason)| Cause::invalid(api_field_for(key), format!("Invalid value: {reason}"))),
            );
        }
        let ca = &new.spec.ca_certificates;
        if !ca.is_empty() && !load_certs(ca).is_ok_and(|certs| !certs.is_empty()) {
            let reason = "Invalid value: must be PEM certificates";
            errors.push(Cause::invalid("spec.caCertificates", reason));
        }
        errors
    }

    /// Requires an administrator and a unique issuer, because an ID token identifies its provider only by issuer.
    async fn admit_change(authz: AuthzContext<'_>, change: Change<'_, IdentityProvider>) -> ApiResult<()> {
        let Change { new, written, .. } = change;
        if !authz.is_admin() {
            let message = format!(
                "only administrators can write identity providers, because a provider can assert any identity; \
                 user {:?} is not an administrator",
                authz.principal.user
            );
            return Err(Box::new(Status::new(Reason::Forbidden, message)));
        }

        let name = new.name();
        let issuer = new.spec.issuer_url.as_str();
        let reject =
            |field: &str, reason: String| Err(errors::invalid_field(&IDENTITY_PROVIDERS, name, field, &reason));

        let oidc = authz.context.oidc.as_ref();
        let configured_id = oidc.and_then(|oidc| oidc.configured_provider_id(name, issuer));
        if let Some(id) = configured_id {
            let field = if id == name { "metadata.name" } else { "spec.issuerUrl" };
            return reject(
                field,
                format!("already defined in the servers' configuration files, in [[oidc]] {id:?}"),
            );
        }

        let mut count = 0;
        let mut other = None;
        let providers = authz.backend.objects.api::<IdentityProvider>();
        let scan = providers.scan(|found| {
            count += 1;
            if let Ok(found) = found
                && found.name() != name
                && found.spec.issuer_url == issuer
            {
                other.get_or_insert(found.key.name);
            }
            Ok(())
        });
        scan.await?;

        if !written.is_update() && count >= MAX_PROVIDERS {
            let reason = format!("the limit of {MAX_PROVIDERS} identity providers is reached");
            return reject("metadata.name", reason);
        }
        if let Some(other) = other {
            return reject(
                "spec.issuerUrl",
                format!("{issuer:?} is already the issuer of {other:?}"),
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::adapter::served;

    fn provider(spec: Value) -> Value {
        json!({ "metadata": { "name": "corp" }, "spec": spec })
    }

    #[test]
    fn secret_is_redacted_and_kept_until_replaced() {
        let good = json!({ "issuerUrl": "https://id.example.com", "clientId": "hanse", "clientSecret": "canary" });
        let mut created = provider(good);
        let applied = "{\"spec\":{\"clientSecret\":\"canary\"}}";
        created["metadata"]["annotations"] = json!({ "kubectl.kubernetes.io/last-applied-configuration": applied });
        served::<IdentityProviders>()
            .prepare(None, &mut created, &Principal::default())
            .unwrap();
        assert_eq!(served::<IdentityProviders>().validate(None, &created), []);
        assert_eq!(created["spec"]["groupsPrefix"], "corp:");
        let mut redacted = created.clone();
        IdentityProviders::INFO.redact(&mut redacted);
        assert!(!redacted.to_string().contains("canary"), "{redacted}");
        served::<IdentityProviders>()
            .prepare(Some(&created), &mut redacted, &Principal::default())
            .unwrap();
        assert_eq!(redacted["spec"][SECRET_FIELD], "canary");
        redacted["spec"][SECRET_FIELD] = "".into();
        served::<IdentityProviders>()
            .prepare(Some(&created), &mut redacted, &Principal::default())
            .unwrap();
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
            served::<IdentityProviders>()
                .prepare(None, &mut bad, &Principal::default())
                .unwrap();
            let fields: Vec<_> = served::<IdentityProviders>()
                .validate(None, &bad)
                .into_iter()
                .map(|c| c.field)
                .collect();
            assert_eq!(fields, [expected_field]);
        }
        let mut device = provider(json!({ "issuerUrl": "https://id.example.com", "clientId": "hanse" }));
        device["metadata"]["name"] = "device".into();
        served::<IdentityProviders>()
            .prepare(None, &mut device, &Principal::default())
            .unwrap();
        assert_eq!(
            served::<IdentityProviders>().validate(None, &device)[0].field,
            "metadata.name"
        );
    }
}
