//! Identity: links an account at an identity provider to a Hanse user.
//!
//! The first login creates one if the provider allows just-in-time users. Otherwise, or to link an existing user, an
//! administrator creates it.

use crate::admission::{AuthzContext, Change, TypedKind};
use crate::columns::{Column, cell, column};
use async_trait::async_trait;
use hanse_api::access::{Identity, identity};
use hanse_api::kinds::{IDENTITIES, USERS};
use hanse_api::status::{ApiResult, Cause};
use hanse_apiserver::kind::KindInfo;
use hanse_auth::authn::id_token::identity_name;
use serde_json::json;

pub(crate) struct Identities;

#[async_trait]
impl TypedKind for Identities {
    type Object = Identity;

    const INFO: KindInfo = KindInfo {
        description: "Links an account at an identity provider to a user. Its name is derived from the issuer and \
            subject.",
        example: || {
            let issuer = "https://id.example.com";
            let subject = "8f1";
            json!({
                "metadata": { "name": identity_name(issuer, subject) },
                "spec": { "issuer": issuer, "subject": subject, "user": "ann" },
            })
        },
        ..KindInfo::of::<Self::Object>(&IDENTITIES)
    };
    const COLUMNS: &[Column<Self::Object>] = &[
        column("User", "User that the account logs in as", |identity| {
            cell(&identity.spec.user)
        }),
        column("Issuer", "Issuer URL of the identity provider", |identity| {
            cell(&identity.spec.issuer)
        }),
        column("Subject", "ID of the account at the provider", |identity| {
            cell(&identity.spec.subject)
        }),
    ];

    /// The name must be derived from the issuer and subject, because logins look it up that way.
    fn validate(_old: Option<&Identity>, new: &Identity) -> Vec<Cause> {
        let mut errors = identity::validate(new);
        let name = identity_name(&new.spec.issuer, &new.spec.subject);
        if errors.is_empty() && new.metadata.name != name {
            errors.push(Cause::invalid(
                "metadata.name",
                format!(
                    "Invalid value: {:?}: the name for this issuer and subject is {name}",
                    new.metadata.name
                ),
            ));
        }
        errors
    }

    /// Linking an account to a user allows logging in as that user, so it requires `impersonate`.
    async fn admit_change(authz: AuthzContext<'_>, change: Change<'_, Identity>) -> ApiResult<()> {
        if change.old.spec == change.new.spec {
            return Ok(());
        }
        let user = change.new.spec.user.as_str();
        authz.require("impersonate", &USERS, None, "", Some(user)).await
    }
}
