//! The `profile` and `signout` subresources of users: display fields, password changes and ending sessions.

use crate::admission::AuthzContext;
use crate::context::Context;
use crate::request::{SpecialRequest, invalid};
use crate::request_schemas::{Empty, envelope, merged, of};
use hanse_api::access::User;
use hanse_api::kinds::USERS;
use hanse_api::status::ApiResult;
use hanse_apiserver::backend::Backend;
use hanse_auth::authn::sessions;
use hanse_auth::passwords::reset::{PasswordSetter, change_password};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use zeroize::Zeroizing;

/// Annotation in which vCluster Platform clients store custom data.
const CUSTOM_DATA_ANNOTATION: &str = "loft.sh/custom-data";
/// Maximum length in bytes of the custom data and of the icon.
const MAX_DATA_LEN: usize = 64 * 1024;
/// Maximum length in bytes of other fields.
const MAX_TEXT_LEN: usize = 256;

/// A UserProfile. An update keeps the fields that it omits.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
struct Profile {
    username: String,
    display_name: Option<String>,
    email: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    icon: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    custom: Option<String>,
    #[serde(skip_serializing)]
    password: String,
    #[serde(skip_serializing)]
    current_password: String,
    #[serde(skip_serializing)]
    secrets: Value,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
struct SignOutSpec {
    keep_current_session: bool,
}

/// Returns a user's profile.
pub(super) async fn profile(context: &Context, name: &str) -> ApiResult<Value> {
    let User { mut metadata, spec, .. } = context.api::<User>().get(name).await?.object;
    Ok(json!(Profile {
        username: spec.username,
        display_name: Some(spec.display_name),
        email: Some(spec.email),
        icon: Some(spec.icon).filter(|icon| !icon.is_empty()),
        custom: metadata.annotations.remove(CUSTOM_DATA_ANNOTATION),
        ..Profile::default()
    }))
}

/// Validates an update of the profile of the user `name`. Returns true if it sets a field of the user.
fn check_update(name: &str, update: &Profile) -> ApiResult<bool> {
    let reject = |field, reason| Err(invalid("UserProfile", name, field, format!("Invalid value: {reason}")));
    if !["", name].contains(&update.username.as_str()) {
        return reject(
            "username",
            "the username is the user's object name and cannot be changed",
        );
    }
    if ![Value::Null, json!(""), json!({})].contains(&update.secrets) {
        return reject("secrets", "is not supported; use projectsecrets or sharedsecrets");
    }

    let fields = [
        ("displayName", &update.display_name, MAX_TEXT_LEN),
        ("email", &update.email, MAX_TEXT_LEN),
        ("icon", &update.icon, MAX_DATA_LEN),
        ("custom", &update.custom, MAX_DATA_LEN),
    ];
    for (field, text, max) in fields {
        if text.as_ref().is_some_and(|text| text.len() > max) {
            return reject(field, "must be a string within the length limit");
        }
    }
    Ok(fields.iter().any(|(_, text, _)| text.is_some()))
}

/// Updates a user's profile and, if one is given, the password.
pub(super) async fn update_profile(context: &Context, request: &SpecialRequest<'_>, name: &str) -> ApiResult<Value> {
    let update: Profile = request.decode(request.document(&merged(envelope(&of::<Empty>()), of::<Profile>()))?)?;
    let changes_user = check_update(name, &update)?;

    let authz = AuthzContext::new(context, request.principal);
    if update.email.is_some() {
        // OIDC clients of Hanse may identify users by email address, so users must not be able to claim an arbitrary
        // one.
        authz.require("update", &USERS, None, "", Some(name)).await?;
    }

    let current = Zeroizing::new(update.current_password);
    let password = Zeroizing::new(update.password);
    if !password.is_empty() {
        set_password(context, request, name, current, password).await?;
    }

    if changes_user {
        let mut user = context.api::<User>().get(name).await?;
        let User { metadata, spec, .. } = &mut user.object;
        if let Some(display_name) = update.display_name {
            spec.display_name = display_name;
        }
        if let Some(email) = update.email {
            spec.email = email;
        }
        if let Some(icon) = update.icon {
            spec.icon = icon;
        }
        if let Some(custom) = update.custom {
            metadata.annotations.insert(CUSTOM_DATA_ANNOTATION.to_owned(), custom);
        }

        metadata.generation += 1;
        context.backend.objects.commit(vec![user.update()?]).await?;
    }

    profile(context, name).await
}

/// Sets a user's password.  
async fn set_password(
    context: &Context,
    request: &SpecialRequest<'_>,
    name: &str,
    current: Zeroizing<String>,
    password: Zeroizing<String>,
) -> ApiResult<()> {
    let caller = request.identity;
    let is_self = request.principal.user == name;
    let authz = AuthzContext::new(context, request.principal);
    let may_impersonate = match authz.require("impersonate", &USERS, None, "", Some(name)).await {
        Err(denied) if !is_self => return Err(denied),
        result => result.is_ok(),
    };

    let now = context.backend.clock.wall();
    let setter = PasswordSetter {
        source: request.source,
        key: &caller.key,
        is_self,
        may_skip_current: caller.is_recent_login(now) || (may_impersonate && caller.is_permanent(now)),
    };
    change_password(&context.backend, &context.passwords, setter, name, current, password).await
}

/// Ends all sessions of a user, including the current one unless `spec.keepCurrentSession` is set.
pub(crate) async fn sign_out(backend: &Backend, request: &SpecialRequest<'_>, name: &str) -> ApiResult<Value> {
    backend.objects.api::<User>().get(name).await?;
    let keep_current = request.spec::<SignOutSpec>()?.keep_current_session && request.principal.user == name;
    let key = if keep_current { &request.identity.key } else { "" };
    let op = sessions::sign_out_op(backend, name, key).await?;
    backend.objects.commit(vec![op]).await?;
    Ok(json!({ "status": { "at": backend.clock.wall() } }))
}
