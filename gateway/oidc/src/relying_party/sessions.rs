//! Identity provider sessions.
//!
//! Every credential from a login refers to its session, and can be created only while the session is active. When a
//! provider ends a session at any server, all its credentials are revoked, including those of logins in flight.

use super::provisioning::AuthenticatedUser;
use crate::error::LoginError;
use hanse_api::kinds::{ACCESS_KEYS, KindName, LOGIN_SESSIONS, OIDC_GRANTS};
use hanse_api::resources::{LoginSession, LoginSessionSpec};
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::backend::{Backend, new_meta, stored_json};
use hanse_auth::authn::id_token::{ProviderError, decode_session, session_key};
use hanse_runtime::pki::sha256_hex;
use hanse_state::objects::{ObjectError, ObjectKey, Op, StoredObject};
use serde::Deserialize;
use std::collections::BTreeSet;
use std::time::Duration;

/// Time for which an ended session or a global logout is recorded. Earlier logins and ID tokens have expired by then.
const ENDED_SESSION_RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);
/// Extra session lifetime that covers codes which are exchanged for a key some time after the login.
const PENDING_CODE_ALLOWANCE: Duration = Duration::from_secs(3600);
/// Maximum number of attempts of a transaction that conflicts with other writes.
const MAX_ATTEMPTS: usize = 5;
/// Maximum number of objects deleted per transaction.
const DELETE_BATCH_SIZE: usize = 32;
/// Number of hex digits of the hash in a session name (160 bits).
const NAME_DIGITS: usize = 40;

/// Returns the object name for an issuer's session ID. The ID is hashed, because knowing it is enough to end the
/// session.
pub(crate) fn session_name(issuer: &str, sid: &str) -> String {
    let hash = sha256_hex(format!("{issuer}\0{sid}").as_bytes());
    format!("s-{}", &hash[..NAME_DIGITS])
}

/// A login that is about to be committed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingLogin<'a> {
    /// Unique ID of the login.
    pub(crate) id: &'a str,
    /// Store revision at the start of the login.
    pub(crate) start_revision: i64,
    /// Lifetime of the keys that it creates.
    pub(crate) key_ttl: Duration,
}

/// Target of a logout: one session, or all sessions of an identity.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogoutTarget {
    /// Name of the identity. Empty if the provider did not send a subject.
    pub(crate) identity: String,
    /// Name of the session. Empty means all sessions of the identity.
    pub(crate) session: String,
}

fn session_ended_error() -> LoginError {
    let reason = "the identity provider has ended this session; log in again";
    LoginError::Refused(ProviderError::Refused(reason.into()))
}

fn conflict_error() -> Box<Status> {
    Box::new(
        Status::new(
            Reason::ServiceUnavailable,
            "the request conflicted with concurrent changes; try again",
        )
        .retry_after(1),
    )
}

fn upsert_op(backend: &Backend, name: &str, spec: LoginSessionSpec, old: Option<&StoredObject>) -> ApiResult<Op> {
    let session = LoginSession {
        api_version: LOGIN_SESSIONS.api_version(),
        kind: LOGIN_SESSIONS.kind.into(),
        metadata: new_meta(backend, name),
        spec,
        status: (),
    };
    let (key, value) = (session_key(name), stored_json(&session)?);
    Ok(match old {
        None => Op::Create { key, value },
        Some(old) => Op::Update {
            key,
            value,
            expected: old.revision,
        },
    })
}

/// Returns the operations that start or extend a session in the login's transaction. Fails if the provider has ended
/// the session, or has logged the user out since the login started.
pub(crate) async fn start_session_ops(
    backend: &Backend,
    login: PendingLogin<'_>,
    identity: &str,
    logged_in: &AuthenticatedUser,
) -> Result<Vec<Op>, LoginError> {
    // A global logout is stored under the identity's name, and its revision orders it relative to the login.
    let marker = session_key(identity);
    let global_logout = backend.objects.get(&marker).await?;
    let revision = global_logout.map_or(0, |stored| stored.revision);
    if revision > login.start_revision {
        return Err(session_ended_error());
    }
    let require_no_logout = Op::Require { key: marker, revision };
    let stored = backend.objects.get(&session_key(&logged_in.session)).await;
    let stored = stored?;
    let now = backend.clock.wall();
    let mut spec = LoginSessionSpec {
        identity: identity.to_owned(),
        user: logged_in.user.clone(),
        ended: None,
        expires: now.plus(login.key_ttl).plus(PENDING_CODE_ALLOWANCE),
    };
    if let Some(old) = stored.as_ref().map(decode_session).transpose()? {
        if old.ended.is_some() || old.identity != identity {
            return Err(session_ended_error());
        }
        spec.expires = spec.expires.max(old.expires);
    }
    Ok(vec![
        require_no_logout,
        upsert_op(backend, &logged_in.session, spec, stored.as_ref())?,
    ])
}

/// Returns an operation that requires the session to be active, or `None` if the login has no session.
pub(crate) async fn require_active_session(backend: &Backend, name: &str) -> Result<Option<Op>, LoginError> {
    if name.is_empty() {
        return Ok(None);
    }
    let key = session_key(name);
    let stored = backend.objects.get(&key).await?;
    let stored = stored.ok_or_else(session_ended_error)?;
    let session = decode_session(&stored)?;
    if session.ended.is_some() || session.expires <= backend.clock.wall() {
        return Err(session_ended_error());
    }
    Ok(Some(Op::Require {
        key,
        revision: stored.revision,
    }))
}

/// Returns true if the session exists and has not ended. It reads local state, so that unauthenticated requests cannot
/// load the leader.
pub(crate) async fn is_active_session(backend: &Backend, name: &str) -> ApiResult<bool> {
    let stored = backend.objects.get_local(&session_key(name)).await?;
    let session = stored.as_ref().map(decode_session).transpose()?;
    Ok(session.is_some_and(|session| session.ended.is_none()))
}

/// Ends sessions and deletes the access keys and OIDC grants that derive from them. Returns the number of deleted
/// objects.
pub(crate) async fn end_sessions(backend: &Backend, target: &LogoutTarget) -> ApiResult<usize> {
    let mut ended = BTreeSet::new();
    if target.session.is_empty() {
        // Mark the identity first, so that a login in flight cannot start a session that the scan below misses.
        mark_ended(backend, &target.identity, &target.identity).await?;
        for name in active_sessions(backend, &target.identity).await? {
            mark_ended(backend, &name, &target.identity).await?;
            ended.insert(name);
        }
    } else {
        mark_ended(backend, &target.session, &target.identity).await?;
        ended.insert(target.session.clone());
    }
    let keys = delete_derived(backend, &ACCESS_KEYS, &ended).await?;
    Ok(keys + delete_derived(backend, &OIDC_GRANTS, &ended).await?)
}

/// Records that a session has ended, whether or not it was known.
async fn mark_ended(backend: &Backend, name: &str, identity: &str) -> ApiResult<()> {
    for _ in 0..MAX_ATTEMPTS {
        let stored = backend.objects.get(&session_key(name)).await?;
        let now = backend.clock.wall();
        let mut spec = stored.as_ref().map(decode_session).transpose()?.unwrap_or_default();
        if spec.identity.is_empty() {
            identity.clone_into(&mut spec.identity);
        }
        spec.ended = Some(now);
        spec.expires = spec.expires.max(now.plus(ENDED_SESSION_RETENTION));
        match backend
            .objects
            .commit(vec![upsert_op(backend, name, spec, stored.as_ref())?])
            .await
        {
            Ok(_) => return Ok(()),
            Err(ObjectError::PreconditionFailed { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(conflict_error())
}

/// Calls `visit` for every object of a kind, page by page.
async fn for_each_object(
    backend: &Backend,
    kind: &KindName,
    mut visit: impl FnMut(&StoredObject) + Send,
) -> ApiResult<()> {
    let mut pages = backend.objects.pager(kind, None);
    while let Some(list) = pages.next().await? {
        list.items.iter().for_each(&mut visit);
    }
    Ok(())
}

/// Returns the names of an identity's active sessions.
async fn active_sessions(backend: &Backend, identity: &str) -> ApiResult<Vec<String>> {
    let mut names = Vec::new();
    let visit = |stored: &StoredObject| {
        if decode_session(stored).is_ok_and(|session| session.identity == identity && session.ended.is_none()) {
            names.push(stored.name.clone());
        }
    };
    for_each_object(backend, &LOGIN_SESSIONS, visit).await?;
    Ok(names)
}

/// The part of a stored object that names its session.
#[derive(Deserialize)]
struct SessionBound {
    spec: SessionBoundSpec,
}

#[derive(Deserialize)]
struct SessionBoundSpec {
    #[serde(default)]
    session: String,
}

/// Deletes the objects of a kind that derive from the `ended` sessions. No new ones can appear, because creating one
/// requires an active session.
async fn delete_derived(backend: &Backend, kind: &KindName, ended: &BTreeSet<String>) -> ApiResult<usize> {
    let mut deleted = 0;
    for _ in 0..MAX_ATTEMPTS {
        let mut ops = Vec::new();
        let visit = |stored: &StoredObject| {
            let parsed = hanse_api::json::from_slice::<SessionBound>(&stored.value);
            if parsed.is_ok_and(|object| ended.contains(&object.spec.session)) {
                ops.push(Op::Delete {
                    key: ObjectKey::new(kind, "", &stored.name),
                    expected: stored.revision,
                });
            }
        };
        for_each_object(backend, kind, visit).await?;
        let mut complete = true;
        for ops in ops.chunks(DELETE_BATCH_SIZE) {
            match backend.objects.commit(ops.to_vec()).await {
                Ok(_) => deleted += ops.len(),
                // One of the objects was changed or deleted. The next scan finds the rest.
                Err(ObjectError::PreconditionFailed { .. }) => complete = false,
                Err(error) => return Err(error.into()),
            }
        }
        if complete {
            return Ok(deleted);
        }
    }
    Err(conflict_error())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn session_name_depends_on_issuer_and_hides_the_id() {
        let name = session_name("https://a", "canary");
        assert!(name != session_name("https://b", "canary") && name != session_name("https://a", "other"));
        assert!(!name.contains("canary") && hanse_api::name::check_label(&name).is_ok());
    }
}
