//! Creation of secrets that are shown only once: access keys, agent enrolment tokens and server join tokens. Only their
//! hashes are stored.

use super::binding;
use crate::admission::AuthzContext;
use crate::context::Context;
use crate::request::{SpecialRequest, invalid};
use crate::request_schemas::{closed, envelope, of};
use hanse_api::access::{AccessKey, AccessKeySpec, KeyBinding, Owner, Principal, Team, User};
use hanse_api::fleet::{Cluster, EnrolmentTokenSpec, JoinTokenSpec};
use hanse_api::kinds::{
    ACCESS_KEYS, KindName, LOFT_GROUP, OWNED_ACCESS_KEYS, RESET_ACCESS_KEYS, STORAGE_ACCESS_KEYS, TEAMS, USERS,
};
use hanse_api::meta::{Object, ObjectMeta};
use hanse_api::name::check_label;
use hanse_api::requests::{ANY_REGION, JoinTokenRequest, NewKeySpec, TokenSpec, TokenStatus};
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_api::validation::access_key::{find_unsupported_field, key_type};
use hanse_api::{Resource, Timestamp};
use hanse_apiserver::backend::{Backend, new_object};
use hanse_apiserver::object;
use hanse_auth::authn::activity::MIN_IDLE_TIMEOUT;
use hanse_auth::authn::derive::Purpose;
use hanse_auth::authn::keys::new_id;
use hanse_auth::authn::{Identity, RESET_KEY_TYPE, access_key, enrolment_token};
use hanse_auth::authz::is_admin;
use hanse_crypto::pki::sha256_hex;
use hanse_state::objects::{ObjectError, ObjectKey, Op};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::time::Duration;

/// Default and maximum TTL of a one-time token.
const TOKEN_TTL: Duration = Duration::from_secs(3600);
const MAX_TOKEN_SECONDS: i64 = 7 * 24 * 3600;
/// Maximum number of servers that join with one token.
const MAX_JOIN_TOKEN_USES: usize = 8;
/// Maximum TTL of an access key, in seconds.
pub(crate) const MAX_KEY_TTL: i64 = 10 * 365 * 24 * 3600;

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

/// A request for an access key.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct KeyRequest {
    metadata: ObjectMeta,
    pub(crate) spec: NewKeySpec,
}

/// Handles an authorized request that creates a key. The response is the only place where its secret ever appears.
pub(crate) async fn serve(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let resource = KeyResource::from_plural(&request.info.resource);
    let body = request.document(&closed(envelope(&of::<AccessKeySpec>())))?;
    if let Some(Cause { field, message, .. }) = find_unsupported_field(&body) {
        return Err(invalid(resource.names().kind, object::name(&body), &field, message));
    }
    let sent = request.decode(body)?;
    let (key, text) = create_key(context, request.identity, Purpose::Standalone, resource, sent).await?;
    Ok(present(&key, resource, text))
}

/// Validates a request and builds the access key, without its secret.
fn build_key(
    backend: &Backend,
    principal: &Principal,
    resource: KeyResource,
    name: &str,
    request: KeyRequest,
) -> Result<AccessKey, Cause> {
    let KeyRequest { metadata, spec } = request;
    check_label(name)
        .map_err(|reason| Cause::invalid("metadata.name", format!("Invalid value: {name:?}: {reason}")))?;
    let Owner { user, team } = requested_owner(principal, resource, &spec)?;

    let ttl = requested_limit("spec.ttl", spec.ttl, 1)?;
    let min_idle = i64::try_from(MIN_IDLE_TIMEOUT.as_secs()).unwrap_or(i64::MAX);
    requested_limit("spec.ttlAfterLastActivity", spec.ttl_after_last_activity, min_idle)?;
    let ttl = match resource {
        KeyResource::Reset => Some(ttl.unwrap_or(RESET_TTL).min(MAX_RESET_TTL)),
        KeyResource::Owned | KeyResource::Administered => ttl,
    };

    let spec = AccessKeySpec {
        kind: requested_type(resource, &spec)?.to_owned(),
        display_name: spec.display_name,
        description: spec.description,
        disabled: spec.disabled,
        disabled_by_owner: spec.disabled && resource == KeyResource::Owned && !is_admin(principal),
        user,
        team,
        scope: spec.scope,
        expires: ttl.map(|ttl| backend.clock.wall().plus(ttl)),
        ttl_after_last_activity: spec.ttl_after_last_activity,
        ..AccessKeySpec::default()
    };

    let mut key = new_object(backend, name, spec);
    key.metadata.labels = metadata.labels;
    key.metadata.annotations = metadata.annotations;
    Ok(key)
}

/// Returns the type of the requested key.
fn requested_type(resource: KeyResource, spec: &NewKeySpec) -> Result<&'static str, Cause> {
    let irrelevant = match (resource, spec.kind.as_str()) {
        (KeyResource::Reset, _) if !spec.scope.is_everything() => "spec.scope",
        (KeyResource::Reset, _) if !spec.team.is_empty() => "spec.team",
        (KeyResource::Reset, _) if spec.ttl_after_last_activity != 0 => "spec.ttlAfterLastActivity",
        (KeyResource::Reset, "" | RESET_KEY_TYPE) => return Ok(RESET_KEY_TYPE),
        (KeyResource::Reset, _) => "spec.type",
        (_, kind) => return key_type(kind),
    };
    let reason = "Invalid value: does not apply to a password reset code";
    Err(Cause::invalid(irrelevant, reason))
}

/// Returns the requested owner of the key, which defaults to the caller.
fn requested_owner(principal: &Principal, resource: KeyResource, spec: &NewKeySpec) -> Result<Owner, Cause> {
    let (field, name, owner) = match (spec.user.as_str(), spec.team.as_str()) {
        ("", "") => return Ok(Owner::of(principal)),
        (user, "") => ("spec.user", user, Owner::user(user)),
        ("", team) => ("spec.team", team, Owner::team(team)),
        _ => {
            let message = "Invalid value: a key belongs to a user or a team, not both";
            return Err(Cause::invalid("spec.team", message));
        }
    };
    if resource == KeyResource::Owned && !owner.is(principal) {
        let message = format!("Invalid value: {name:?}: you can create keys only for yourself or your own teams");
        return Err(Cause::invalid(field, message));
    }
    Ok(owner)
}

/// Returns a requested TTL or idle timeout, of which 0 means none.
fn requested_limit(field: &str, seconds: i64, min: i64) -> Result<Option<Duration>, Cause> {
    if seconds != 0 && !(min..=MAX_KEY_TTL).contains(&seconds) {
        let message = format!("Invalid value: {seconds}: must be 0, or from {min} to {MAX_KEY_TTL} seconds");
        return Err(Cause::invalid(field, message));
    }
    Ok((seconds > 0).then(|| Duration::from_secs(seconds.unsigned_abs())))
}

/// Fails unless the caller is the key's owner or may impersonate the owner. Holding a key is equivalent to being its
/// owner.
pub(crate) async fn authorize_as_owner(authz: AuthzContext<'_>, key: &AccessKeySpec) -> ApiResult<()> {
    if key.owner().is(authz.principal) {
        return Ok(());
    }
    let (kind, name) = match key.team.as_str() {
        "" => (&USERS, key.user.as_str()),
        team => (&TEAMS, team),
    };
    authz.require("impersonate", kind, None, "", Some(name)).await
}

/// Binds a new key to its owner, its scope and the caller, and limits its lifetime to what the caller may grant.
async fn bind_key(
    context: &Context,
    caller: &Identity,
    purpose: Purpose,
    resource: KeyResource,
    key: &mut AccessKeySpec,
) -> ApiResult<()> {
    let now = context.backend.clock.wall();
    let derived = caller.derive_key(purpose, key.expires, now)?;
    if resource == KeyResource::Reset && !caller.is_recent_login(now) && !caller.is_permanent(now) {
        let message = "a password outlives the caller's key, so a reset code needs a recent login or a key that does \
                       not expire; log in again";
        return Err(Box::new(Status::new(Reason::Forbidden, message)));
    }

    let creator = binding::creator(caller, &key.owner());
    let owner_uid = match (&creator, key.team.as_str()) {
        (None, _) => caller.owner_uid().to_owned(),
        (Some(_), "") => context.api::<User>().get(&key.user).await?.object.metadata.uid,
        (Some(_), team) => context.api::<Team>().get(team).await?.object.metadata.uid,
    };

    key.expires = derived.expires;
    key.binding = Some(KeyBinding {
        owner_uid,
        scope_uids: binding::scope_uids(context, &caller.principal, resource.names().kind, &key.scope).await?,
        login: false,
        browser: false,
        uncapped: false,
        parent: derived.parent,
        creator,
    });
    Ok(())
}

/// Limits the expiry of a new key to `max_lifetime`. A person who asks for more would not notice a shorter lifetime, so
/// such a request is rejected.
fn cap_lifetime(key: &mut AccessKey, purpose: Purpose, max_lifetime: Option<Duration>) -> Result<(), Cause> {
    let Some((end, max_lifetime)) = key.capped_expiry(max_lifetime).zip(max_lifetime) else {
        return Ok(());
    };
    if purpose == Purpose::Standalone && key.spec.expires.is_some() && key.spec.kind != RESET_KEY_TYPE {
        let seconds = max_lifetime.as_secs();
        let message = format!("Invalid value: access keys of this installation last at most {seconds} seconds");
        return Err(Cause::invalid("spec.ttl", message));
    }
    key.spec.expires = Some(end);
    Ok(())
}

/// Creates an access key. Returns it with the result of [`new_secret`].
pub(crate) async fn create_key(
    context: &Context,
    caller: &Identity,
    purpose: Purpose,
    resource: KeyResource,
    request: KeyRequest,
) -> ApiResult<(AccessKey, Option<String>)> {
    let backend = &context.backend;
    let principal = &caller.principal;
    let name = match request.metadata.name.as_str() {
        "" => new_id(backend),
        name => name.to_owned(),
    };

    let to_status = |cause: Cause| invalid(resource.names().kind, &name, &cause.field, cause.message);
    let mut key = build_key(backend, principal, resource, &name, request).map_err(to_status)?;
    cap_lifetime(&mut key, purpose, context.authenticator.max_key_lifetime()).map_err(to_status)?;
    if resource != KeyResource::Owned {
        authorize_as_owner(AuthzContext::new(context, principal), &key.spec).await?;
    }

    bind_key(context, caller, purpose, resource, &mut key.spec).await?;
    let text = new_secret(backend, &mut key);
    let op = Op::put(ObjectKey::new(&ACCESS_KEYS, "", &name), &key, None)?;
    match backend.objects.commit(vec![op]).await {
        Err(ObjectError::PreconditionFailed { .. }) => {
            Err(Status::already_exists(LOFT_GROUP, resource.names().plural, &name).into())
        }
        Err(error) => Err(error.into()),
        Ok(_) => Ok((key, text)),
    }
}

/// Gives a key a new secret, and returns the text that authenticates. A dry run creates no key, so it must not return
/// something that looks like one.
pub(super) fn new_secret(backend: &Backend, key: &mut AccessKey) -> Option<String> {
    let secret = backend.rng.token();
    key.spec.secret_sha256 = sha256_hex(secret.as_bytes());
    (!backend.objects.is_dry_run()).then(|| access_key(key.name(), &secret))
}

/// Fields of a stored key that are never returned to clients.
pub(crate) const SECRET_FIELDS: [&str; 2] = ["secretSha256", "previousSecret"];

/// Returns a key without its hashes, and with `text` in `spec.key`.
pub(super) fn present(key: &AccessKey, resource: KeyResource, text: Option<String>) -> Value {
    let mut spec = json!(key.spec);
    if let Some(spec) = spec.as_object_mut() {
        spec.retain(|field, _| !SECRET_FIELDS.contains(&field.as_str()));
        spec.extend(text.map(|text| ("key".to_owned(), text.into())));
    }
    let names = resource.names();
    json!({ "kind": names.kind, "apiVersion": names.api_version(), "metadata": key.metadata, "spec": spec })
}

/// A new one-time token: its stored hash, and the plain text that is shown once.
struct OneTimeToken {
    id: String,
    secret_sha256: String,
    expires: Timestamp,
    plain_text: String,
}

impl OneTimeToken {
    /// Generates a token with the requested TTL. `kind` and `subject` identify it in errors.
    fn new(context: &Context, kind: &str, subject: &str, ttl_seconds: i64) -> ApiResult<Self> {
        let ttl = match ttl_seconds {
            0 => TOKEN_TTL,
            seconds @ 1..=MAX_TOKEN_SECONDS => Duration::from_secs(seconds.unsigned_abs()),
            seconds => {
                let message = format!("Invalid value: {seconds}: must be from 1 to {MAX_TOKEN_SECONDS}");
                return Err(invalid(kind, subject, "spec.ttlSeconds", message));
            }
        };
        let id = new_id(&context.backend);
        let secret = context.backend.rng.token();
        let plain_text = if context.backend.objects.is_dry_run() {
            String::new()
        } else {
            enrolment_token(&id, &secret, &context.ca_sha256)
        };
        Ok(Self {
            expires: context.backend.clock.wall().plus(ttl),
            secret_sha256: sha256_hex(secret.as_bytes()),
            plain_text,
            id,
        })
    }

    /// Stores the token as an object with this `spec`.
    async fn store<S: Serialize>(&self, backend: &Backend, spec: S) -> ApiResult<TokenStatus>
    where
        Object<S, ()>: Resource,
    {
        let key = ObjectKey::new(&Object::<S, ()>::KIND, "", &self.id);
        let op = Op::put(key, &new_object(backend, &self.id, spec), None)?;
        backend.objects.commit(vec![op]).await?;
        let token = self.plain_text.clone();
        let expires = self.expires;
        Ok(TokenStatus { token, expires })
    }
}

/// Creates a one-time token with which the agent of `cluster` obtains its certificate.
pub(crate) async fn create_enrolment_token(
    context: &Context,
    cluster: &str,
    request: &TokenSpec,
) -> ApiResult<TokenStatus> {
    let stored_cluster = context.api::<Cluster>().get(cluster).await?;
    if stored_cluster.metadata.deletion_timestamp.is_some() {
        return Err(Box::new(Status::new(
            Reason::Conflict,
            format!("cluster {cluster:?} is being deleted; no agent can be enrolled"),
        )));
    }
    let one_time = OneTimeToken::new(context, "EnrolmentToken", cluster, request.ttl_seconds)?;
    let spec = EnrolmentTokenSpec {
        cluster: cluster.to_owned(),
        secret_sha256: one_time.secret_sha256.clone(),
        expires: one_time.expires,
        used_by_key_sha256: None,
    };
    one_time.store(&context.backend, spec).await
}

/// Creates a token with which servers join `region`, which may be a new region or [`ANY_REGION`]. The request must
/// already be authorized.
///
/// The token yields the installation's keys, which outlast any credential. So a temporary key cannot create one.
pub(crate) async fn create_join_token(
    context: &Context,
    caller: &Identity,
    region: &str,
    request: &JoinTokenRequest,
) -> ApiResult<TokenStatus> {
    let fixed_region = (region != ANY_REGION).then_some(region);
    if let Some(Err(reason)) = fixed_region.map(check_label) {
        let message = format!("Invalid value: {region:?}: {reason}");
        return Err(invalid("JoinToken", region, "metadata.name", message));
    }

    let max_uses = request.uses.unwrap_or(1);
    if !(1..=MAX_JOIN_TOKEN_USES).contains(&max_uses) {
        let message = format!("Invalid value: {max_uses}: must be from 1 to {MAX_JOIN_TOKEN_USES}");
        return Err(invalid("JoinToken", region, "spec.uses", message));
    }

    let one_time = OneTimeToken::new(context, "JoinToken", region, request.ttl_seconds)?;
    let now = context.backend.clock.wall();
    if caller.impersonation.is_some() || !(caller.is_recent_login(now) || caller.is_permanent(now)) {
        let message = "a joining server receives the installation's keys, so a join token needs a recent login or an \
                       access key that does not expire, without impersonation; log in again";
        return Err(Box::new(Status::new(Reason::Forbidden, message)));
    }

    let spec = JoinTokenSpec {
        region: fixed_region.unwrap_or_default().to_owned(),
        secret_sha256: one_time.secret_sha256.clone(),
        expires: one_time.expires,
        max_uses,
        uses: Vec::new(),
        parent: caller.derive_key(Purpose::Session, None, now)?.parent,
    };
    let status = one_time.store(&context.backend, spec).await?;

    let user = &caller.principal.user;
    tracing::info!(user, region, max_uses, token_id = one_time.id, "created join token");
    Ok(status)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_scope_never_decodes_as_unrestricted() {
        for scope in [
            json!([]),
            json!("all"),
            json!({ "projects": null }),
            json!({ "projects": ["a"] }),
        ] {
            let body = json!({ "spec": { "scope": scope } });
            assert_eq!(find_unsupported_field(&body).unwrap().field, "spec.scope");
            assert!(hanse_api::json::decode::<KeyRequest>(&body).is_err(), "{body}");
        }
    }
}
