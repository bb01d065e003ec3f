//! Identity: links an account at an identity provider to a Hanse user.
//!
//! The first login creates one if the provider allows just-in-time users. Otherwise, or to link an existing user, an
//! administrator creates it.

use crate::admission::{AuthzContext, KindHooks, TypedChange};
use async_trait::async_trait;
use hanse_api::kinds::{IDENTITIES, KindName, USERS};
use hanse_api::resources::{Identity, IdentitySpec, identity};
use hanse_api::status::{ApiResult, Cause};
use hanse_apiserver::kind::schema::KindSchemas;
use hanse_apiserver::kind::{Column, Kind, cell, check, column};
use hanse_auth::authn::id_token::identity_name;
use serde_json::{Value, json};

pub(super) struct Identities;

impl Kind for Identities {
    fn names(&self) -> &'static KindName {
        &IDENTITIES
    }

    fn singular(&self) -> &'static str {
        "identity"
    }

    fn description(&self) -> &'static str {
        "Links an account at an identity provider to a user. Its name is derived from the issuer and subject."
    }

    fn example(&self) -> Value {
        {
            let (issuer, subject) = ("https://id.example.com", "8f1");
            json!({
                "metadata": { "name": identity_name(issuer, subject) },
                "spec": { "issuer": issuer, "subject": subject, "user": "ann" },
            })
        }
    }

    fn has_status(&self) -> bool {
        false
    }

    fn schemas(&self) -> KindSchemas {
        KindSchemas::of::<IdentitySpec, ()>()
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            column("User", "User that the account logs in as"),
            column("Issuer", "Issuer URL of the identity provider"),
            column("Subject", "ID of the account at the provider"),
        ];
        COLUMNS
    }

    fn cells(&self, object: &Value) -> Vec<Value> {
        ["user", "issuer", "subject"]
            .map(|field| cell(object, &format!("/spec/{field}")))
            .into()
    }

    /// The name must be derived from the issuer and subject, because logins look it up that way.
    fn validate(&self, object: &Value) -> Vec<Cause> {
        check(object, |identity: &Identity| {
            let mut errors = identity::validate(identity);
            let name = identity_name(&identity.spec.issuer, &identity.spec.subject);
            if errors.is_empty() && identity.metadata.name != name {
                errors.push(Cause::invalid(
                    "metadata.name",
                    format!(
                        "Invalid value: {:?}: the name for this issuer and subject is {name}",
                        identity.metadata.name
                    ),
                ));
            }
            errors
        })
    }
}

#[async_trait]
impl KindHooks for Identities {
    /// Linking an account to a user allows logging in as that user, so it requires `impersonate`.
    async fn admit_change(&self, authz_context: AuthzContext<'_>, old: Option<&Value>, new: &Value) -> ApiResult<()> {
        let change = TypedChange::<Identity>::decode(old, new)?;
        if change.old.spec == change.new.spec {
            return Ok(());
        }
        let user = change.new.spec.user.as_str();
        authz_context
            .require("impersonate", &USERS, None, ("", Some(user)))
            .await
    }
}
