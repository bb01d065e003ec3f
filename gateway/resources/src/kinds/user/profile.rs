//! The `profile` and `signout` subresources of users: display fields, password changes and ending sessions.

use crate::admission::AuthzContext;
use crate::context::Context;
use crate::kinds::access_key::create::invalid;
use crate::request::SpecialRequest;
use hanse_api::kinds::USERS;
use hanse_api::resources::User;
use hanse_api::status::{ApiResult, Status};
use hanse_apiserver::backend::{Backend, get_typed};
use hanse_apiserver::object;
use hanse_auth::authn::sessions;
use hanse_auth::passwords::reset::{PasswordSetter, change_password};
use hanse_state::objects::{ObjectError, ObjectKey, Op};
use serde_json::{Value, json};
use zeroize::Zeroizing;

/// Profile fields that are stored in the user's `spec`.
const SPEC_FIELDS: [&str; 3] = ["displayName", "email", "icon"];
/// Annotation in which vCluster Platform clients store custom data.
const CUSTOM_DATA_ANNOTATION: &str = "loft.sh/custom-data";
/// Maximum length in bytes of the custom data and of the icon.
const MAX_DATA_LEN: usize = 64 * 1024;
/// Maximum length in bytes of other fields.
const MAX_TEXT_LEN: usize = 256;

/// Returns a user's profile.
pub(crate) async fn profile(backend: &Backend, name: &str) -> ApiResult<Value> {
    let user: User = get_typed(backend, &USERS, name).await?;
    let mut profile = json!({
        "kind": "UserProfile", "apiVersion": "management.loft.sh/v1", "metadata": { "name": name },
        "displayName": user.spec.display_name, "username": user.spec.username, "email": user.spec.email,
    });
    if !user.spec.icon.is_empty() {
        profile["icon"] = user.spec.icon.as_str().into();
    }
    if let Some(custom) = user.metadata.annotations.get(CUSTOM_DATA_ANNOTATION) {
        profile["custom"] = custom.as_str().into();
    }
    Ok(profile)
}

/// Validates a profile update and returns the fields to change.
fn parse_changes(name: &str, body: &Value) -> ApiResult<Vec<(&'static str, String)>> {
    let field_error =
        |field: &str, reason: &str| invalid("UserProfile", name, field, format!("Invalid value: {reason}"));
    let is_set = |value: &Value| !(value.is_null() || *value == "" || *value == json!({}));
    let same_name = body["username"] == name || !is_set(&body["username"]);
    if !same_name {
        return Err(field_error(
            "username",
            "the username is the user's object name and cannot be changed",
        ));
    }
    if is_set(&body["secrets"]) {
        return Err(field_error(
            "secrets",
            "is not supported; use projectsecrets or sharedsecrets",
        ));
    }
    let mut changes = Vec::new();
    for field in SPEC_FIELDS.into_iter().chain(["custom"]) {
        match &body[field] {
            Value::Null => {}
            Value::String(text)
                if text.len()
                    <= if matches!(field, "icon" | "custom") {
                        MAX_DATA_LEN
                    } else {
                        MAX_TEXT_LEN
                    } =>
            {
                changes.push((field, text.clone()));
            }
            _ => return Err(field_error(field, "must be a string within the length limit")),
        }
    }
    Ok(changes)
}

/// Updates a user's profile and, if one is given, the password.
pub(crate) async fn update_profile(context: &Context, request: &SpecialRequest<'_>, name: &str) -> ApiResult<Value> {
    let body = request.json()?;
    let changes = parse_changes(name, &body)?;
    let (authz_context, user_name) = (AuthzContext::new(context, request.principal), ("", Some(name)));
    if changes.iter().any(|(field, _)| *field == "email") {
        // OIDC clients of Hanse may identify users by email address, so users must not be able to claim an arbitrary
        // one.
        authz_context.require("update", &USERS, None, user_name).await?;
    }
    let secret = |field: &str| Zeroizing::new(body[field].as_str().unwrap_or_default().to_owned());
    let password = secret("password");
    if !password.is_empty() {
        set_password(context, request, name, (secret("currentPassword"), password)).await?;
    }
    if !changes.is_empty() {
        let key = ObjectKey::new(&USERS, "", name);
        let missing = || Box::new(Status::not_found(USERS.group, USERS.plural, name));
        let stored = context.backend.objects.get(&key).await?.ok_or_else(missing)?;
        let mut user = Backend::parse(&stored)?;
        object::meta_mut(&mut user).remove("resourceVersion");
        for (field, text) in changes {
            if field == "custom" {
                object::member_mut(&mut user["metadata"], "annotations")
                    .insert(CUSTOM_DATA_ANNOTATION.into(), text.into());
            } else {
                object::member_mut(&mut user, "spec").insert(field.into(), text.into());
            }
        }
        object::bump_generation(&mut user);
        let op = Op::Update {
            key,
            value: user.to_string().into(),
            expected: stored.revision,
        };
        commit(&context.backend, op, name).await?;
    }
    profile(&context.backend, name).await
}

/// Sets a user's password. `passwords` are the current and the new one.
async fn set_password(
    context: &Context,
    request: &SpecialRequest<'_>,
    name: &str,
    passwords: (Zeroizing<String>, Zeroizing<String>),
) -> ApiResult<()> {
    let (caller, is_self) = (request.identity, request.principal.user == name);
    let authz_context = AuthzContext::new(context, request.principal);
    let may_impersonate = match authz_context
        .require("impersonate", &USERS, None, ("", Some(name)))
        .await
    {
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
    change_password(&context.backend, &context.passwords, setter, name, passwords).await
}

async fn commit(backend: &Backend, op: Op, name: &str) -> ApiResult<()> {
    match backend.objects.commit(vec![op]).await {
        Ok(_) => Ok(()),
        Err(ObjectError::PreconditionFailed { .. }) => Err(Box::new(Status::conflict(USERS.group, USERS.plural, name))),
        Err(error) => Err(error.into()),
    }
}

/// Ends all sessions of a user, including the current one unless `spec.keepCurrentSession` is set.
pub(crate) async fn sign_out(backend: &Backend, request: &SpecialRequest<'_>, name: &str) -> ApiResult<Value> {
    let _: User = get_typed(backend, &USERS, name).await?;
    let keep_current = request.json()?["spec"]["keepCurrentSession"] == true && request.principal.user == name;
    let key = if keep_current {
        request.identity.key.as_str()
    } else {
        ""
    };
    commit(backend, sessions::sign_out_op(backend, name, key).await?, name).await?;
    Ok(json!({
        "kind": "UserSignOut", "apiVersion": "management.loft.sh/v1", "metadata": { "name": name },
        "status": { "at": backend.clock.wall() },
    }))
}
