//! Maps identity provider accounts to users, and creates users on first login.
//!
//! An account is identified only by issuer and subject, because names and email addresses can be reassigned.

use super::sessions::{self, PendingLogin, require_active_session};
use super::settings::OidcIssuer;
use crate::error::LoginError;
use hanse_api::Timestamp;
use hanse_api::access::Owner;
use hanse_api::kinds::{IDENTITIES, KindName, OIDC_GRANTS, SPENT_LOGINS, USERS};
use hanse_api::resources::{Identity, IdentitySpec, SpentLogin, SpentLoginSpec, User, UserSpec};
use hanse_api::status::{ApiResult, Status};
use hanse_apiserver::backend::{Backend, new_meta, stored_json};
use hanse_apiserver::object;
use hanse_auth::authn::id_token::{ExternalUser, ProviderError, identity_name};
use hanse_auth::references;
use hanse_state::objects::{ObjectError, ObjectKey, Op, Page, StoredObject};
use serde::Deserialize;
use serde_json::Value;

/// Maximum number of attempts of a transaction that conflicts with other writes.
const MAX_ATTEMPTS: usize = 5;
/// Number of expired replay records, and of expired OIDC grants, that each login deletes. A login adds at most one of
/// each, so expired objects cannot accumulate.
const CLEANUP_BATCH_SIZE: i64 = 2;

/// A user who has authenticated and may log in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AuthenticatedUser {
    /// Name of the user.
    pub(crate) user: String,
    /// UID of the user.
    pub(crate) uid: String,
    /// Name of the provider session, whose end revokes the credentials from this login. Empty for password logins and
    /// for logins that predate sessions.
    pub(crate) session: String,
}

/// Callback that returns additional operations for a login's transaction. It is called on each attempt, because the
/// user may be newly created.
pub(crate) type ExtraOpsFn<'a> = dyn Fn(&AuthenticatedUser) -> ApiResult<Vec<Op>> + Send + Sync + 'a;

fn rejected(text: impl Into<String>) -> LoginError {
    LoginError::Refused(ProviderError::Refused(text.into()))
}

/// Completes a login in one transaction: finds or creates the user, updates it from the provider's claims, starts a
/// session, marks the login as used, and applies `extra_ops`.
pub(crate) async fn complete_login(
    backend: &Backend,
    settings: &OidcIssuer,
    external_user: &ExternalUser,
    (login, expires): (PendingLogin<'_>, Timestamp),
    extra_ops: &ExtraOpsFn<'_>,
) -> Result<AuthenticatedUser, LoginError> {
    let token = OneTimeToken { id: login.id, expires };
    for _ in 0..MAX_ATTEMPTS {
        let (mut logged_in, mut ops) = resolve_user(backend, settings, external_user).await?;
        if matches!(ops.first(), Some(Op::Create { key, .. }) if key.kind == USERS) {
            // People can often choose their name at the provider, so the name must not bring any permissions.
            let user = Owner {
                user: logged_in.user.clone(),
                ..Owner::default()
            };
            references::remove_all(&backend.objects, &user, 0).await?;
        }
        logged_in.session.clone_from(&external_user.session);
        if logged_in.session.is_empty() {
            // The provider sends no session ID, so each login is its own session.
            logged_in.session = format!("l-{}", login.id);
        }
        let identity = identity_name(&external_user.issuer, &external_user.subject);
        ops.extend(sessions::start_session_ops(backend, login, &identity, &logged_in).await?);
        ops.extend(extra_ops(&logged_in)?);
        if commit_once(backend, ops, &token).await? {
            return Ok(logged_in);
        }
    }
    Err(rejected("the login conflicted with concurrent changes; log in again"))
}

/// Commits `ops` and marks `token` as used in the same transaction. Returns false on a conflict.
pub(crate) async fn commit_once(backend: &Backend, ops: Vec<Op>, token: &OneTimeToken<'_>) -> Result<bool, LoginError> {
    // Another server may be deleting the same expired records. That must not fail the login, so the second attempt
    // skips the cleanup.
    for with_cleanup in [true, false] {
        let mut all = ops.clone();
        all.push(token.consume_op(backend)?);
        if with_cleanup {
            all.extend(cleanup_ops(backend, &SPENT_LOGINS).await?);
            all.extend(cleanup_ops(backend, &OIDC_GRANTS).await?);
        }
        match backend.objects.commit(all).await {
            Ok(_) => return Ok(true),
            Err(ObjectError::PreconditionFailed { .. }) => {
                let used = backend.objects.get(&token.key()).await?;
                if used.is_some() {
                    return Err(rejected("this login was already used; start again"));
                }
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(false)
}

/// Returns an object name that sorts by expiry time.
pub(crate) fn expiry_ordered_name(expires: Timestamp, id: &str) -> String {
    format!("{:016x}-{id}", expires.as_millis().max(0))
}

/// A value that may be used only once.
pub(crate) struct OneTimeToken<'a> {
    /// Unique ID of the value.
    pub(crate) id: &'a str,
    /// Time at which the value expires.
    pub(crate) expires: Timestamp,
}

impl OneTimeToken<'_> {
    /// Returns the key of the replay record. Records sort by expiry time.
    pub(crate) fn key(&self) -> ObjectKey {
        ObjectKey::new(&SPENT_LOGINS, "", expiry_ordered_name(self.expires, self.id))
    }

    pub(crate) fn consume_op(&self, backend: &Backend) -> ApiResult<Op> {
        let key = self.key();
        let object = SpentLogin {
            api_version: SPENT_LOGINS.api_version(),
            kind: SPENT_LOGINS.kind.into(),
            metadata: new_meta(backend, &key.name),
            spec: SpentLoginSpec { expires: self.expires },
            status: (),
        };
        Ok(Op::Create {
            value: stored_json(&object)?,
            key,
        })
    }
}

/// The part of a stored object that gives its expiry time.
#[derive(Deserialize)]
struct Expiring {
    spec: SpentLoginSpec,
}

/// Returns operations that delete the oldest expired objects of `kind`, whose names must sort by expiry time.
async fn cleanup_ops(backend: &Backend, kind: &KindName) -> ApiResult<Vec<Op>> {
    let page = Page {
        limit: CLEANUP_BATCH_SIZE,
        ..Page::default()
    };
    let list = backend.objects.list(kind, None, page).await?;
    let now = backend.clock.wall();
    let is_expired = |stored: &&StoredObject| {
        hanse_api::json::from_slice::<Expiring>(&stored.value).is_ok_and(|object| object.spec.expires < now)
    };
    let delete = |stored: &StoredObject| Op::Delete {
        key: ObjectKey::new(kind, "", &stored.name),
        expected: stored.revision,
    };
    Ok(list.items.iter().filter(is_expired).map(delete).collect())
}

/// Returns the name of the user that `external_user` would log in as, without changing anything.
pub(crate) async fn preview_user(
    backend: &Backend,
    settings: &OidcIssuer,
    external_user: &ExternalUser,
) -> Result<String, LoginError> {
    let (logged_in, _) = resolve_user(backend, settings, external_user).await?;
    Ok(logged_in.user)
}

/// Returns the user for `external_user`, and the operations that create or update it.
async fn resolve_user(
    backend: &Backend,
    settings: &OidcIssuer,
    external_user: &ExternalUser,
) -> Result<(AuthenticatedUser, Vec<Op>), LoginError> {
    let name = identity_name(&external_user.issuer, &external_user.subject);
    let link = get_stored(backend, &IDENTITIES, &name).await?;
    if let Some(link) = &link {
        let identity: Identity = hanse_api::json::from_slice(&link.value)
            .map_err(|_| rejected("your stored identity is corrupt; contact an administrator"))?;
        if let Some(user) = get_stored(backend, &USERS, &identity.spec.user).await?
            && let Some(logged_in) = linked_user(&identity.spec, link.revision, &user)?
        {
            return Ok((logged_in, vec![update_user_op(external_user, &user)?]));
        }
    }
    if !settings.create_users {
        return Err(rejected(format!(
            "no user is linked to {} at {}: an administrator must bind the identity {name} to a user",
            external_user.subject,
            settings.title()
        )));
    }
    provision_user(backend, settings, external_user, &name, link.as_ref()).await
}

/// Returns the user that an identity of revision `written` links to, or `None` if it links to an earlier user with the
/// same name. Fails if the user is disabled.
fn linked_user(
    identity: &IdentitySpec,
    written: i64,
    stored: &StoredObject,
) -> Result<Option<AuthenticatedUser>, LoginError> {
    let user: User = hanse_api::json::from_slice(&stored.value)
        .map_err(|_| rejected("your stored user is corrupt; contact an administrator"))?;
    if !identity.links_to(written, &user.metadata.uid, stored.created) {
        return Ok(None);
    }
    if user.spec.disabled || user.metadata.deletion_timestamp.is_some() {
        return Err(rejected(format!(
            "the user {:?} is disabled; contact an administrator",
            stored.name
        )));
    }
    Ok(Some(AuthenticatedUser {
        user: stored.name.clone(),
        uid: user.metadata.uid,
        session: String::new(),
    }))
}

/// Returns the operation that updates a user from the provider's claims: display name, verified email address and
/// groups. Groups from other providers and fields without a claim are kept.
fn update_user_op(external_user: &ExternalUser, stored: &StoredObject) -> Result<Op, LoginError> {
    let key = ObjectKey::new(&USERS, "", &stored.name);
    let mut user: Value = hanse_api::json::from_slice(&stored.value)
        .map_err(|_| rejected("your stored user is corrupt; contact an administrator"))?;
    let previous: UserSpec = serde_json::from_value(user["spec"].clone()).unwrap_or_default();
    let groups = external_user.sso_groups(&previous.sso_groups);
    let fields = [
        ("displayName", &external_user.display_name, &previous.display_name),
        ("email", &external_user.email, &previous.email),
    ];
    let changed = fields
        .into_iter()
        .filter(|(_, claimed, previous)| !claimed.is_empty() && claimed != previous);
    let changed: Vec<(&str, &String)> = changed.map(|(field, claimed, _)| (field, claimed)).collect();
    if groups == previous.sso_groups && changed.is_empty() {
        // The user must not change between the check and the commit.
        return Ok(Op::Require {
            key,
            revision: stored.revision,
        });
    }
    let spec = object::member_mut(&mut user, "spec");
    spec.insert("ssoGroups".into(), groups.into());
    for (field, claimed) in changed {
        spec.insert(field.into(), claimed.as_str().into());
    }
    let generation = user["metadata"]["generation"].as_i64().unwrap_or(0) + 1;
    object::meta_mut(&mut user).insert("generation".into(), generation.into());
    Ok(Op::Update {
        key,
        value: user.to_string().into(),
        expected: stored.revision,
    })
}

async fn provision_user(
    backend: &Backend,
    settings: &OidcIssuer,
    external_user: &ExternalUser,
    name: &str,
    link: Option<&StoredObject>,
) -> Result<(AuthenticatedUser, Vec<Op>), LoginError> {
    if get_stored(backend, &USERS, &external_user.user).await?.is_some() {
        return Err(rejected(format!(
            "a user named {:?} already exists and is not linked to your account: an administrator can bind the \
             identity {name} to that user (issuer {:?}, subject {:?}), or give the provider a `username_prefix` in \
             [[oidc]]",
            external_user.user, external_user.issuer, external_user.subject
        )));
    }
    let user = User {
        api_version: USERS.api_version(),
        kind: USERS.kind.into(),
        metadata: new_meta(backend, &external_user.user),
        spec: UserSpec {
            username: external_user.user.clone(),
            display_name: external_user.display_name.clone(),
            email: external_user.email.clone(),
            sso_groups: external_user.sso_groups(&[]),
            ..UserSpec::default()
        },
        status: (),
    };
    let logged_in = AuthenticatedUser {
        user: external_user.user.clone(),
        uid: user.metadata.uid.clone(),
        session: String::new(),
    };
    let identity = Identity {
        api_version: IDENTITIES.api_version(),
        kind: IDENTITIES.kind.into(),
        metadata: new_meta(backend, name),
        spec: IdentitySpec {
            issuer: external_user.issuer.clone(),
            subject: external_user.subject.clone(),
            user: logged_in.user.clone(),
            user_uid: logged_in.uid.clone(),
        },
        status: (),
    };
    let (key, value) = (ObjectKey::new(&IDENTITIES, "", name), stored_json(&identity)?);
    let link_identity = match link {
        None => Op::Create { key, value },
        Some(old) => Op::Update {
            key,
            value,
            expected: old.revision,
        },
    };
    let create_user = Op::Create {
        key: ObjectKey::new(&USERS, "", &external_user.user),
        value: stored_json(&user)?,
    };
    tracing::info!(
        provider = settings.id,
        user = logged_in.user,
        "creating a user on first login"
    );
    Ok((logged_in, vec![create_user, link_identity]))
}

async fn get_stored(backend: &Backend, kind: &KindName, name: &str) -> ApiResult<Option<StoredObject>> {
    let key = ObjectKey::new(kind, "", name);
    backend.objects.get(&key).await.map_err(Box::<Status>::from)
}

/// Returns operations that require the user to be unchanged and enabled, and the provider session to be active.
pub(crate) async fn require_valid_user(
    backend: &Backend,
    logged_in: &AuthenticatedUser,
) -> Result<Vec<Op>, LoginError> {
    let key = ObjectKey::new(&USERS, "", &logged_in.user);
    let stored = backend.objects.get(&key).await?;
    let missing = || rejected(format!("the user {:?} was deleted or disabled", logged_in.user));
    let stored = stored.ok_or_else(missing)?;
    let user: User = hanse_api::json::from_slice(&stored.value).map_err(|_| missing())?;
    if user.metadata.uid != logged_in.uid || user.spec.disabled || user.metadata.deletion_timestamp.is_some() {
        return Err(missing());
    }
    let user = Op::Require {
        key,
        revision: stored.revision,
    };
    let session = require_active_session(backend, &logged_in.session).await?;
    Ok(session.into_iter().chain([user]).collect())
}
