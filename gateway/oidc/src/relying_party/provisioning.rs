//! Maps identity provider accounts to users, and creates users on first login.
//!
//! An account is identified only by issuer and subject, because names and email addresses can be reassigned.

use super::sessions::{self, PendingLogin, require_active_session};
use super::settings::OidcIssuer;
use crate::error::{LoginError, rejected};
use hanse_api::Timestamp;
use hanse_api::access::{
    Identity, IdentityCheck, IdentityCheckSpec, IdentitySpec, Owner, SpentLogin, SpentLoginSpec, User, UserSpec,
};
use hanse_api::kinds::{IDENTITIES, KindName, OIDC_GRANTS, SPENT_LOGINS, USERS};
use hanse_api::status::ApiResult;
use hanse_apiserver::backend::{Backend, new_object};
use hanse_auth::authn::id_token::{ExternalUser, identity_name};
use hanse_auth::authn::keys::AuthenticatedUser;
use hanse_auth::references;
use hanse_state::objects::{ObjectError, ObjectKey, Op, Page, Stored, StoredObject, retry_on_conflict};

/// Number of expired replay records, and of expired OIDC grants, that each login deletes. A login adds at most one of
/// each, so expired objects cannot accumulate.
const CLEANUP_BATCH_SIZE: i64 = 2;

/// Callback that returns additional operations for a login's transaction. It is called on each attempt, because the
/// user may be newly created.
pub(crate) type ExtraOpsFn<'a> = dyn Fn(&AuthenticatedUser) -> ApiResult<Vec<Op>> + Send + Sync + 'a;

/// Completes a login in one transaction: finds or creates the user, updates it from the provider's claims, starts a
/// session, stores `check` for the revalidation, marks the login as used, and applies `extra_ops`.
pub(crate) async fn complete_login(
    backend: &Backend,
    settings: &OidcIssuer,
    external_user: &ExternalUser,
    login: PendingLogin<'_>,
    check: &IdentityCheckSpec,
    extra_ops: &ExtraOpsFn<'_>,
) -> Result<AuthenticatedUser, LoginError> {
    let token = OneTimeToken {
        id: login.id,
        expires: login.expires,
    };

    retry_on_conflict(|| async {
        let (mut logged_in, mut ops) = resolve_user(backend, settings, external_user).await?;
        if matches!(ops.first(), Some(Op::Create { key, .. }) if key.kind == USERS) {
            // People can often choose their name at the provider, so the name must not bring any permissions.
            references::remove_all(&backend.objects, &Owner::user(&logged_in.user), 0).await?;
        }

        logged_in.session.clone_from(&external_user.session);
        if logged_in.session.is_empty() {
            // The provider sends no session ID, so each login is its own session.
            logged_in.session = format!("l-{}", login.id);
        }

        let identity = identity_name(&external_user.issuer, &external_user.subject);
        ops.extend(sessions::start_session_ops(backend, login, &identity, &logged_in).await?);
        ops.push(replace_check_op(backend, &identity, &logged_in, check.clone()).await?);
        ops.extend(extra_ops(&logged_in)?);
        commit_once(backend, ops, &token).await?;
        Ok(logged_in)
    })
    .await
}

/// Returns the operation that replaces the identity's refresh token. A revalidation in flight then discards its result.
async fn replace_check_op(
    backend: &Backend,
    identity: &str,
    logged_in: &AuthenticatedUser,
    mut spec: IdentityCheckSpec,
) -> Result<Op, ObjectError> {
    spec.user.clone_from(&logged_in.user);
    let mut check = new_object(backend, identity, spec);
    check.metadata.namespace = Some(logged_in.uid.clone());
    let checks = backend.objects.api::<IdentityCheck>().within(&logged_in.uid);
    checks.replacement(identity, &check).await
}

/// Commits `ops` and marks `token` as used in the same transaction.
pub(crate) async fn commit_once(backend: &Backend, ops: Vec<Op>, token: &OneTimeToken<'_>) -> Result<(), LoginError> {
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
            Ok(_) => return Ok(()),
            Err(ObjectError::PreconditionFailed { .. }) => {
                let used = backend.objects.get(&token.key()).await?;
                if used.is_some() {
                    return Err(rejected("this login was already used; start again"));
                }
            }
            Err(error) => return Err(error.into()),
        }
    }
    Err(LoginError::Conflict)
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
        let object = new_object(backend, &key.name, SpentLoginSpec { expires: self.expires });
        Ok(Op::put(key, &object, None)?)
    }
}

/// Returns operations that delete the oldest expired objects of `kind`, whose names must sort by expiry time.
async fn cleanup_ops(backend: &Backend, kind: &KindName) -> ApiResult<Vec<Op>> {
    let page = Page {
        limit: CLEANUP_BATCH_SIZE,
        ..Page::default()
    };
    let list = backend.objects.list(kind, None, page).await?;
    let now = backend.clock.wall();

    // Any object with `spec.expires` decodes as a `SpentLogin`.
    let is_expired = |stored: &&StoredObject| {
        hanse_api::json::from_slice::<SpentLogin>(&stored.value).is_ok_and(|object| object.spec.expires < now)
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
    let corrupt = |what: &str, error| match error {
        ObjectError::Json { .. } => rejected(format!("your stored {what} is corrupt; contact an administrator")),
        error => error.into(),
    };

    let link = backend.objects.api::<Identity>().get_opt(&name).await;
    let link = link.map_err(|error| corrupt("identity", error))?;
    if let Some(link) = &link {
        let user = backend.objects.api::<User>().get_opt(&link.spec.user).await;
        // The identity may link to an earlier user with the same name.
        let is_linked = |user: &Stored<User>| link.spec.links_to(link.revision, &user.metadata.uid, user.created);
        if let Some(mut user) = user.map_err(|error| corrupt("user", error))?.filter(is_linked) {
            let previous = user.spec.clone();
            // Only the provider that has refused the user can take that back.
            if user.spec.suspended_by == external_user.issuer {
                user.spec.suspended_by.clear();
            }
            if let Some(message) = user.suspension_message() {
                return Err(rejected(message));
            }
            if !user.is_enabled() {
                let reason = format!("the user {:?} is disabled; contact an administrator", user.name());
                return Err(rejected(reason));
            }
            return Ok((
                authenticated(&user),
                vec![update_user_op(external_user, &previous, user)?],
            ));
        }
    }

    if !settings.create_users {
        return Err(rejected(format!(
            "no user is linked to {} at {}: an administrator must bind the identity {name} to a user",
            external_user.subject,
            settings.title()
        )));
    }
    provision_user(backend, settings, external_user, &name, link.map(|link| link.revision)).await
}

/// Returns the operation that updates a user from the provider's claims: display name, verified email address and
/// groups. Groups from other providers and fields without a claim are kept. `previous` is the stored spec.
fn update_user_op(
    external_user: &ExternalUser,
    previous: &UserSpec,
    mut user: Stored<User>,
) -> Result<Op, ObjectError> {
    user.spec.sso_groups = external_user.sso_groups(&previous.sso_groups);
    if !external_user.display_name.is_empty() {
        user.spec.display_name.clone_from(&external_user.display_name);
    }
    if !external_user.email.is_empty() {
        user.spec.email.clone_from(&external_user.email);
    }

    if user.spec == *previous {
        // The user must not change between the check and the commit.
        return Ok(user.require());
    }
    user.metadata.generation += 1;
    user.update()
}

fn authenticated(user: &User) -> AuthenticatedUser {
    AuthenticatedUser {
        user: user.name().to_owned(),
        uid: user.metadata.uid.clone(),
        session: String::new(),
    }
}

async fn provision_user(
    backend: &Backend,
    settings: &OidcIssuer,
    external_user: &ExternalUser,
    name: &str,
    link_revision: Option<i64>,
) -> Result<(AuthenticatedUser, Vec<Op>), LoginError> {
    let user_key = ObjectKey::new(&USERS, "", &external_user.user);
    if backend.objects.get(&user_key).await?.is_some() {
        return Err(rejected(format!(
            "a user named {:?} already exists and is not linked to your account: an administrator can bind the \
             identity {name} to that user (issuer {:?}, subject {:?}), or give the provider a `username_prefix` in \
             [[oidc]]",
            external_user.user, external_user.issuer, external_user.subject
        )));
    }

    let spec = UserSpec {
        username: external_user.user.clone(),
        display_name: external_user.display_name.clone(),
        email: external_user.email.clone(),
        sso_groups: external_user.sso_groups(&[]),
        ..UserSpec::default()
    };
    let user = new_object(backend, &external_user.user, spec);
    let logged_in = authenticated(&user);

    let spec = IdentitySpec {
        issuer: external_user.issuer.clone(),
        subject: external_user.subject.clone(),
        user: logged_in.user.clone(),
        user_uid: logged_in.uid.clone(),
    };
    let identity = new_object(backend, name, spec);

    let link_identity = Op::put(ObjectKey::new(&IDENTITIES, "", name), &identity, link_revision)?;
    let create_user = Op::put(user_key, &user, None)?;
    tracing::info!(
        provider = settings.id,
        user = logged_in.user,
        "creating a user on first login"
    );
    Ok((logged_in, vec![create_user, link_identity]))
}

/// Returns operations that require the user to be unchanged and enabled, and the provider session to be active.
pub(crate) async fn require_valid_user(
    backend: &Backend,
    logged_in: &AuthenticatedUser,
) -> Result<Vec<Op>, LoginError> {
    let user = backend.objects.api::<User>().get_readable(&logged_in.user).await?;
    let user = user.filter(|user| user.metadata.uid == logged_in.uid);
    if let Some(message) = user.as_ref().and_then(|user| user.suspension_message()) {
        return Err(rejected(message));
    }
    let user = user.filter(|user| user.is_enabled());
    let user = user.ok_or_else(|| rejected(format!("the user {:?} was deleted or disabled", logged_in.user)))?;
    let session = require_active_session(backend, &logged_in.session).await?;
    Ok(session.into_iter().chain([user.require()]).collect())
}
