//! Creation of secrets that are shown only once: access keys, agent enrolment tokens and server join tokens. Only their
//! hashes are stored.

use super::binding;
use crate::admission::AuthzContext;
use crate::context::Context;
use hanse_api::Timestamp;
use hanse_api::access::{GROUP_TEAM_PREFIX, Owner, Principal, SCOPE_ROLES, Scope};
use hanse_api::kinds::{
    ACCESS_KEYS, CLUSTERS, ENROLMENT_TOKENS, JOIN_TOKENS, KindName, LOFT_GROUP, OWNED_ACCESS_KEYS, RESET_ACCESS_KEYS,
    STORAGE_ACCESS_KEYS, TEAMS, USERS,
};
use hanse_api::meta::ObjectMeta;
use hanse_api::name::check_label;
use hanse_api::resources::{
    AccessKey, AccessKeySpec, Cluster, EnrolmentToken, EnrolmentTokenSpec, JoinToken, JoinTokenSpec, KeyBinding, Team,
    User,
};
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_apiserver::backend::{Backend, get_typed, new_meta, stored_json};
use hanse_apiserver::object;
use hanse_auth::authn::activity::MIN_IDLE_TIMEOUT;
use hanse_auth::authn::derive::Purpose;
use hanse_auth::authn::keys::new_id;
use hanse_auth::authn::{Identity, RESET_KEY_TYPE, access_key, enrolment_token};
use hanse_auth::authz::is_admin;
use hanse_runtime::pki::sha256_hex;
use hanse_state::objects::{ObjectError, ObjectKey, Op};
use serde_json::{Value, json};
use std::time::Duration;

/// Default and maximum TTL of a one-time token.
const TOKEN_TTL: Duration = Duration::from_secs(3600);
const MAX_TOKEN_TTL: Duration = Duration::from_secs(7 * 24 * 3600);
/// Maximum TTL of an access key, in seconds.
pub(crate) const MAX_KEY_TTL: i64 = 10 * 365 * 24 * 3600;

pub(crate) fn invalid(kind: &str, name: &str, field: &str, message: String) -> Box<Status> {
    let cause = Cause::invalid(field, message);
    Box::new(Status::invalid(LOFT_GROUP, kind, name, vec![cause]))
}

/// The API resource through which an access key is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyResource {
    /// `ownedaccesskeys`: created by its owner, or by a member of the owning team.
    Owned,
    /// `accesskeys`: created by an administrator of keys.
    Administered,
    /// `resetaccesskeys`: a password reset code, created by a caller who may impersonate its owner.
    Reset,
}

impl KeyResource {
    /// Returns the variant for a resource name.
    pub(crate) fn from_plural(plural: &str) -> Self {
        match plural {
            "ownedaccesskeys" => Self::Owned,
            "resetaccesskeys" => Self::Reset,
            _ => Self::Administered,
        }
    }

    pub(super) const fn names(self) -> &'static KindName {
        match self {
            Self::Owned => &OWNED_ACCESS_KEYS,
            Self::Administered => &STORAGE_ACCESS_KEYS,
            Self::Reset => &RESET_ACCESS_KEYS,
        }
    }
}

/// Default and maximum TTL of a password reset code.
const RESET_TTL: Duration = Duration::from_secs(3600);
const MAX_RESET_TTL: Duration = Duration::from_secs(7 * 24 * 3600);
/// Key types that clients may request.
const KEY_TYPES: &[&str] = &["", "User", "Login"];
/// Fields of `spec` that a request may set. Others would be dropped silently, so they are rejected.
const SUPPORTED_SPEC_FIELDS: &[&str] = &[
    "description",
    "disabled",
    "displayName",
    "key",
    "scope",
    "team",
    "ttl",
    "ttlAfterLastActivity",
    "type",
    "user",
];

/// Validates a request and builds the access key, without its secret.
fn build_key(backend: &Backend, principal: &Principal, resource: KeyResource, request: &Value) -> ApiResult<AccessKey> {
    let name = match object::name(request) {
        "" => new_id(backend),
        name => name.to_owned(),
    };
    let field_error = |(field, message): (&str, String)| invalid(resource.names().kind, &name, field, message);
    if let Err(reason) = hanse_api::name::check_label(&name) {
        return Err(field_error((
            "metadata.name",
            format!("Invalid value: {name:?}: {reason}"),
        )));
    }
    let spec = &request["spec"];
    let owner = requested_owner(principal, resource, spec).map_err(field_error)?;
    let (ttl, idle_timeout) = requested_ttl(spec).map_err(field_error)?;
    if let Some((field, reason)) = find_unsupported_field(resource, request) {
        return Err(field_error((&field, reason)));
    }
    let text = |field: &str| spec[field].as_str().unwrap_or_default().to_owned();
    let kind = match (resource, text("type")) {
        (KeyResource::Reset, _) => RESET_KEY_TYPE.to_owned(),
        (_, kind) if kind.is_empty() => "User".to_owned(),
        (_, kind) => kind,
    };
    let ttl = match resource {
        KeyResource::Reset => Some(ttl.unwrap_or(RESET_TTL).min(MAX_RESET_TTL)),
        KeyResource::Owned | KeyResource::Administered => ttl,
    };
    let string_map = |part: &str| serde_json::from_value(request["metadata"][part].clone()).unwrap_or_default();
    Ok(AccessKey {
        api_version: ACCESS_KEYS.api_version(),
        kind: ACCESS_KEYS.kind.into(),
        metadata: ObjectMeta {
            labels: string_map("labels"),
            annotations: string_map("annotations"),
            ..new_meta(backend, &name)
        },
        spec: AccessKeySpec {
            display_name: text("displayName"),
            description: text("description"),
            disabled: spec["disabled"] == true,
            disabled_by_owner: spec["disabled"] == true && resource == KeyResource::Owned && !is_admin(principal),
            user: owner.user,
            team: owner.team,
            kind,
            scope: serde_json::from_value(spec["scope"].clone()).unwrap_or_default(),
            expires: ttl.map(|ttl| backend.clock.wall().plus(ttl)),
            ttl_after_last_activity: idle_timeout,
            ..AccessKeySpec::default()
        },
        status: (),
    })
}

/// Returns the path and the error message of the first unsupported field in a request.
fn find_unsupported_field(resource: KeyResource, request: &Value) -> Option<(String, String)> {
    let (meta, spec) = (&request["metadata"], &request["spec"]);
    if let Some(error) = object::validate_metadata(request).into_iter().next() {
        return Some((error.field, error.message));
    }
    let unsupported = ["finalizers", "ownerReferences"]
        .into_iter()
        .find(|field| is_set(&meta[*field]));
    if let Some(field) = unsupported {
        let reason = "Invalid value: cannot be set when a key is created; add it afterwards";
        return Some((format!("metadata.{field}"), reason.into()));
    }
    let mut fields = spec.as_object().into_iter().flatten();
    if let Some((field, _)) =
        fields.find(|(field, value)| !SUPPORTED_SPEC_FIELDS.contains(&field.as_str()) && is_set(value))
    {
        let reason = format!(
            "Invalid value: is not supported; supported fields: {}",
            SUPPORTED_SPEC_FIELDS.join(", ")
        );
        return Some((format!("spec.{field}"), reason));
    }
    if is_set(&spec["key"]) {
        // Only a server-generated key is known to be random.
        return Some((
            "spec.key".into(),
            "Invalid value: the key is generated by the server".into(),
        ));
    }
    let kind = spec["type"].as_str().unwrap_or_default();
    if resource == KeyResource::Reset {
        let irrelevant = ["scope", "team", "ttlAfterLastActivity"]
            .into_iter()
            .find(|field| is_set(&spec[*field]));
        let other = (!matches!(kind, "" | RESET_KEY_TYPE)).then_some("type");
        let reason = "Invalid value: does not apply to a password reset code";
        return irrelevant
            .or(other)
            .map(|field| (format!("spec.{field}"), reason.into()));
    }
    if !KEY_TYPES.contains(&kind) {
        let reason = format!("Unsupported value: {kind:?}: supported values: \"User\", \"Login\"");
        return Some(("spec.type".into(), reason));
    }
    // Reject an unsupported scope rather than issue a key that allows more than was requested.
    scope_error(&spec["scope"]).map(|reason| ("spec.scope".into(), reason))
}

/// Returns true if a field has a non-zero value. Go clients send many zero values.
fn is_set(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(flag) => *flag,
        Value::Number(number) => number.as_i64() != Some(0),
        Value::String(text) => !text.is_empty(),
        Value::Array(list) => !list.is_empty(),
        Value::Object(fields) => fields.values().any(is_set),
    }
}

/// Returns the requested owner of the key, which defaults to the caller.
fn requested_owner(
    principal: &Principal,
    resource: KeyResource,
    spec: &Value,
) -> Result<Owner, (&'static str, String)> {
    let text = |field: &str| spec[field].as_str().unwrap_or_default().to_owned();
    let mut owner = Owner {
        user: text("user"),
        team: text("team"),
    };
    if owner == Owner::default() {
        match principal.user.strip_prefix(GROUP_TEAM_PREFIX) {
            Some(team) => team.clone_into(&mut owner.team),
            None => owner.user.clone_from(&principal.user),
        }
    }
    if !owner.user.is_empty() && !owner.team.is_empty() {
        let message = "Invalid value: a key belongs to a user or a team, not both";
        return Err(("spec.team", message.into()));
    }
    if resource == KeyResource::Owned && !owner.is(principal) {
        let (field, name) = match owner.team.as_str() {
            "" => ("spec.user", owner.user),
            _ => ("spec.team", owner.team),
        };
        let message = format!("Invalid value: {name:?}: you can create keys only for yourself or your own teams");
        return Err((field, message));
    }
    Ok(owner)
}

/// Returns the requested TTL, and the idle timeout in seconds. `None` and 0 mean no limit.
fn requested_ttl(spec: &Value) -> Result<(Option<Duration>, i64), (&'static str, String)> {
    let seconds = |field: &'static str, min: i64| {
        let value = &spec[&field["spec.".len()..]];
        match value.as_i64() {
            Some(0) => Ok(0),
            Some(seconds) if (min..=MAX_KEY_TTL).contains(&seconds) => Ok(seconds),
            None if value.is_null() => Ok(0),
            _ => {
                let message = format!("Invalid value: {value}: must be 0, or from {min} to {MAX_KEY_TTL} seconds");
                Err((field, message))
            }
        }
    };
    let min = i64::try_from(MIN_IDLE_TIMEOUT.as_secs()).unwrap_or(i64::MAX);
    let (ttl, idle_timeout) = (seconds("spec.ttl", 1)?, seconds("spec.ttlAfterLastActivity", min)?);
    Ok(((ttl > 0).then(|| Duration::from_secs(ttl.unsigned_abs())), idle_timeout))
}

/// Validates a scope. Unknown fields are errors, because they would not restrict anything.
pub(crate) fn scope_error(scope: &Value) -> Option<String> {
    let Some(parts) = scope.as_object() else {
        return (!scope.is_null()).then(|| "Invalid value: must be an object".to_owned());
    };
    let supported = [
        "roles",
        "projects",
        "virtualClusters",
        "spaces",
        "clusters",
        "proxyOnly",
    ];
    let is_used = |v: &Value| !(v.is_null() || *v == false || v.as_array().is_some_and(Vec::is_empty));
    if let Some((part, _)) = parts
        .iter()
        .find(|(k, v)| !supported.contains(&k.as_str()) && is_used(v))
    {
        return Some(format!(
            "Invalid value: {part:?} is not supported; supported fields: {}",
            supported.join(", ")
        ));
    }
    let parsed: Scope = match serde_json::from_value(scope.clone()) {
        Ok(parsed) => parsed,
        Err(error) => return Some(format!("Invalid value: {error}")),
    };
    if !parts.is_empty() && parts.values().any(is_used) && parsed.is_everything() {
        return Some("Invalid value: the scope does not restrict anything".into());
    }
    if parsed.proxy_only && !parsed.has_entries() {
        return Some("Invalid value: proxyOnly needs projects, virtualClusters, spaces or clusters".into());
    }
    let role = parsed.roles.iter().find(|r| !SCOPE_ROLES.contains(&r.role.as_str()))?;
    Some(format!(
        "Unsupported value: {:?}: supported roles: {}",
        role.role,
        SCOPE_ROLES.join(", ")
    ))
}

/// Fails unless the caller is the key's owner or may impersonate the owner. Holding a key is equivalent to being its
/// owner.
pub(crate) async fn authorize_as_owner(authz_context: AuthzContext<'_>, key: &AccessKeySpec) -> ApiResult<()> {
    let owner = Owner {
        user: key.user.clone(),
        team: key.team.clone(),
    };
    if owner.is(authz_context.principal) {
        return Ok(());
    }
    let (kind, name) = match key.team.as_str() {
        "" => (&USERS, key.user.as_str()),
        team => (&TEAMS, team),
    };
    authz_context.require("impersonate", kind, None, ("", Some(name))).await
}

/// Binds a new key to its owner, its scope and the caller, and limits its lifetime to what the caller may grant.
async fn bind_key(
    context: &Context,
    (caller, purpose): (&Identity, Purpose),
    resource: KeyResource,
    key: &mut AccessKeySpec,
) -> ApiResult<()> {
    let (backend, now) = (&context.backend, context.backend.clock.wall());
    let derived = caller.derive_key(purpose, key.expires, now)?;
    if resource == KeyResource::Reset && !caller.is_recent_login(now) && !caller.is_permanent(now) {
        let message = "a password outlives the caller's key, so a reset code needs a recent login or a key that does \
                       not expire; log in again";
        return Err(Box::new(Status::new(Reason::Forbidden, message)));
    }
    let creator = binding::creator(caller, &key.owner());
    let owner_uid = match (&creator, key.team.as_str()) {
        (None, _) => caller.owner_uid().to_owned(),
        (Some(_), "") => get_typed::<User>(backend, &USERS, &key.user).await?.metadata.uid,
        (Some(_), team) => get_typed::<Team>(backend, &TEAMS, team).await?.metadata.uid,
    };
    key.expires = derived.expires;
    key.binding = Some(KeyBinding {
        owner_uid,
        scope_uids: binding::scope_uids(context, &caller.principal, resource.names().kind, &key.scope).await?,
        login: false,
        browser: false,
        parent: derived.parent,
        creator,
    });
    Ok(())
}

/// Creates an access key. The response is the only place where its secret ever appears.
pub(crate) async fn create_key(
    context: &Context,
    (caller, purpose): (&Identity, Purpose),
    resource: KeyResource,
    request: &Value,
) -> ApiResult<Value> {
    let principal = &caller.principal;
    let mut key = build_key(&context.backend, principal, resource, request)?;
    if resource != KeyResource::Owned {
        authorize_as_owner(AuthzContext::new(context, principal), &key.spec).await?;
    }
    bind_key(context, (caller, purpose), resource, &mut key.spec).await?;
    let (name, secret) = (key.metadata.name.clone(), context.backend.rng.token());
    key.spec.secret_sha256 = sha256_hex(secret.as_bytes());
    let op = Op::Create {
        key: ObjectKey::new(&ACCESS_KEYS, "", &name),
        value: stored_json(&key)?,
    };
    commit_new(&context.backend, op, resource.names().plural, &name).await?;
    let mut created = redacted(&key, resource);
    // A dry run creates no key, so it must not return something that looks like one.
    if !context.backend.objects.is_dry_run() {
        created["spec"]["key"] = access_key(&name, &secret).into();
    }
    Ok(created)
}

/// Fields of a stored key that are never returned to clients.
pub(crate) const SECRET_FIELDS: [&str; 2] = ["secretSha256", "previousSecret"];

/// Returns a key without its secret fields.
pub(crate) fn redacted(key: &AccessKey, resource: KeyResource) -> Value {
    let mut spec = serde_json::to_value(&key.spec).unwrap_or_default();
    if let Some(spec) = spec.as_object_mut() {
        spec.retain(|field, _| !SECRET_FIELDS.contains(&field.as_str()));
    }
    let names = resource.names();
    json!({ "kind": names.kind, "apiVersion": names.api_version(), "metadata": key.metadata, "spec": spec })
}

async fn commit_new(backend: &Backend, op: Op, plural: &str, name: &str) -> ApiResult<()> {
    match backend.objects.commit(vec![op]).await {
        Ok(_) => Ok(()),
        Err(ObjectError::PreconditionFailed { .. }) => Err(Box::new(Status::already_exists(LOFT_GROUP, plural, name))),
        Err(error) => Err(error.into()),
    }
}

/// A new one-time token: its stored hash, and the plain text that is shown once.
struct OneTimeToken {
    id: String,
    secret_sha256: String,
    expires: Timestamp,
    plain_text: String,
}

impl OneTimeToken {
    /// Generates a token with the TTL from `request`. `kind` and `subject` identify it in errors.
    fn new(context: &Context, kind: &str, subject: &str, request: &Value) -> ApiResult<Self> {
        let ttl = match request["spec"]["ttlSeconds"].as_i64() {
            None | Some(0) => TOKEN_TTL,
            Some(seconds) if seconds > 0 && seconds.unsigned_abs() <= MAX_TOKEN_TTL.as_secs() => {
                Duration::from_secs(seconds.unsigned_abs())
            }
            Some(seconds) => {
                let message = format!(
                    "Invalid value: {seconds}: must be from 1 to {}",
                    MAX_TOKEN_TTL.as_secs()
                );
                return Err(invalid(kind, subject, "spec.ttlSeconds", message));
            }
        };
        let (id, secret) = (new_id(&context.backend), context.backend.rng.token());
        let plain_text = match context.backend.objects.is_dry_run() {
            true => String::new(),
            false => enrolment_token(&id, &secret, &context.ca_sha256),
        };
        Ok(Self {
            expires: context.backend.clock.wall().plus(ttl),
            secret_sha256: sha256_hex(secret.as_bytes()),
            plain_text,
            id,
        })
    }
}

/// Creates a one-time token with which the agent of `cluster` obtains its certificate.
pub(crate) async fn create_enrolment_token(context: &Context, cluster: &str, request: &Value) -> ApiResult<Value> {
    let stored_cluster: Cluster = get_typed(&context.backend, &CLUSTERS, cluster).await?;
    if stored_cluster.metadata.deletion_timestamp.is_some() {
        return Err(Box::new(Status::new(
            Reason::Conflict,
            format!("cluster {cluster:?} is being deleted; no agent can be enrolled"),
        )));
    }
    let one_time = OneTimeToken::new(context, "EnrolmentToken", cluster, request)?;
    let token = EnrolmentToken {
        api_version: ENROLMENT_TOKENS.api_version(),
        kind: ENROLMENT_TOKENS.kind.into(),
        metadata: new_meta(&context.backend, &one_time.id),
        spec: EnrolmentTokenSpec {
            cluster: cluster.to_owned(),
            secret_sha256: one_time.secret_sha256,
            expires: one_time.expires,
            used_by_key_sha256: None,
        },
        status: (),
    };
    let op = Op::Create {
        key: ObjectKey::new(&ENROLMENT_TOKENS, "", &one_time.id),
        value: stored_json(&token)?,
    };
    commit_new(&context.backend, op, "enrolmenttokens", &one_time.id).await?;
    Ok(json!({
        "kind": "EnrolmentToken",
        "apiVersion": "management.loft.sh/v1",
        "metadata": { "name": cluster },
        "status": { "token": one_time.plain_text, "expires": one_time.expires },
    }))
}

/// Creates a one-time token with which a server joins `region`, which may be a new region. The request must already be
/// authorized.
///
/// The token yields the installation's keys, which outlast any credential. So a temporary key cannot create one.
pub(crate) async fn create_join_token(
    context: &Context,
    caller: &Identity,
    region: &str,
    request: &Value,
) -> ApiResult<Value> {
    if let Err(reason) = check_label(region) {
        return Err(invalid(
            "JoinToken",
            region,
            "metadata.name",
            format!("Invalid value: {region:?}: {reason}"),
        ));
    }
    let one_time = OneTimeToken::new(context, "JoinToken", region, request)?;
    let now = context.backend.clock.wall();
    if caller.impersonation.is_some() || !(caller.is_recent_login(now) || caller.is_permanent(now)) {
        let message = "a joining server receives the installation's keys, so a join token needs a recent login or an \
                       access key that does not expire, without impersonation; log in again";
        return Err(Box::new(Status::new(Reason::Forbidden, message)));
    }
    let parent = caller.derive_key(Purpose::Session, None, now)?.parent;
    let token = JoinToken {
        api_version: JOIN_TOKENS.api_version(),
        kind: JOIN_TOKENS.kind.into(),
        metadata: new_meta(&context.backend, &one_time.id),
        spec: JoinTokenSpec {
            region: region.to_owned(),
            secret_sha256: one_time.secret_sha256,
            expires: one_time.expires,
            used: None,
            parent,
        },
        status: (),
    };
    let op = Op::Create {
        key: ObjectKey::new(&JOIN_TOKENS, "", &one_time.id),
        value: stored_json(&token)?,
    };
    commit_new(&context.backend, op, "jointokens", &one_time.id).await?;
    tracing::info!(
        user = caller.principal.user,
        region,
        token_id = one_time.id,
        "created join token"
    );
    Ok(json!({
        "kind": "JoinToken",
        "apiVersion": JOIN_TOKENS.api_version(),
        "metadata": { "name": region },
        "status": { "token": one_time.plain_text, "expires": one_time.expires },
    }))
}
