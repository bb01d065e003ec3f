//! Identity provider sessions.
//!
//! Every credential from a login refers to its session, and can be created only while the session is active. When a
//! provider ends a session at any server, all its credentials are revoked, including those of logins in flight.

use crate::error::{LoginError, rejected};
use hanse_api::Timestamp;
use hanse_api::access::{LoginSession, LoginSessionSpec};
use hanse_api::kinds::{ACCESS_KEYS, KindName, OIDC_GRANTS};
use hanse_api::meta::Object;
use hanse_api::status::ApiResult;
use hanse_apiserver::backend::{Backend, new_object};
use hanse_auth::authn::keys::AuthenticatedUser;
use hanse_crypto::pki::sha256_hex;
use hanse_state::objects::{ObjectError, Op, Stored, retry_on_conflict};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// Time for which an ended session or a global logout is recorded. Earlier logins and ID tokens have expired by then.
const ENDED_SESSION_RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);
/// Extra session lifetime that covers codes which are exchanged for a key some time after the login.
const PENDING_CODE_ALLOWANCE: Duration = Duration::from_secs(3600);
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
    /// Time until which it can be completed.
    pub(crate) expires: Timestamp,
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
    rejected("the identity provider has ended this session; log in again")
}

/// Returns the operations that start or extend a session in the login's transaction. Fails if the provider has ended
/// the session, or has logged the user out since the login started.
pub(crate) async fn start_session_ops(
    backend: &Backend,
    login: PendingLogin<'_>,
    identity: &str,
    logged_in: &AuthenticatedUser,
) -> Result<Vec<Op>, LoginError> {
    let sessions = backend.objects.api::<LoginSession>();
    // A global logout is stored under the identity's name, and its revision orders it relative to the login.
    let marker = sessions.key(identity);
    let global_logout = backend.objects.get(&marker).await?;
    let revision = global_logout.map_or(0, |stored| stored.revision);
    if revision > login.start_revision {
        return Err(session_ended_error());
    }
    let require_no_logout = Op::Require { key: marker, revision };

    let stored = sessions.get_opt(&logged_in.session).await?;
    let now = backend.clock.wall();
    let mut spec = LoginSessionSpec {
        identity: identity.to_owned(),
        user: logged_in.user.clone(),
        ended: None,
        expires: now.plus(login.key_ttl).plus(PENDING_CODE_ALLOWANCE),
    };
    if let Some(old) = stored.as_ref().map(|old| &old.spec) {
        if old.ended.is_some() || old.identity != identity {
            return Err(session_ended_error());
        }
        spec.expires = spec.expires.max(old.expires);
    }

    let session = new_object(backend, &logged_in.session, spec);
    let start = Op::put(sessions.key(session.name()), &session, stored.map(|old| old.revision))?;
    Ok(vec![require_no_logout, start])
}

/// Returns an operation that requires the session to be active, or `None` if the login has no session.
pub(crate) async fn require_active_session(backend: &Backend, name: &str) -> Result<Option<Op>, LoginError> {
    if name.is_empty() {
        return Ok(None);
    }
    let session = backend.objects.api::<LoginSession>().get_opt(name).await?;
    let active = session.filter(|session| session.spec.ended.is_none() && session.spec.expires > backend.clock.wall());
    Ok(Some(active.ok_or_else(session_ended_error)?.require()))
}

/// Returns true if the session exists and has not ended. It reads local state, so that unauthenticated requests cannot
/// load the leader.
pub(crate) async fn is_active_session(backend: &Backend, name: &str) -> ApiResult<bool> {
    let session = backend.objects.api::<LoginSession>().local().get_opt(name).await?;
    Ok(session.is_some_and(|session| session.spec.ended.is_none()))
}

/// Ends sessions and deletes the access keys and OIDC grants that derive from them. Returns the number of deleted
/// objects.
pub(crate) async fn end_sessions(backend: &Backend, target: &LogoutTarget) -> ApiResult<usize> {
    let mut ended = BTreeSet::new();
    if target.session.is_empty() {
        // Mark the identity first, so that a login in flight cannot start a session that the scan below misses.
        mark_ended(backend, &target.identity, &target.identity).await?;
        let is_active =
            |session: &LoginSession| session.spec.identity == target.identity && session.spec.ended.is_none();
        for session in backend.objects.api().select(is_active).await? {
            let name = session.key.name;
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
async fn mark_ended(backend: &Backend, name: &str, identity: &str) -> Result<(), ObjectError> {
    let sessions = backend.objects.api::<LoginSession>();
    retry_on_conflict(|| async {
        let stored = sessions.get_opt(name).await?;
        let (spec, revision) = stored.map(|old| (old.object.spec, old.revision)).unzip();
        let mut spec = spec.unwrap_or_default();
        let now = backend.clock.wall();
        if spec.identity.is_empty() {
            identity.clone_into(&mut spec.identity);
        }
        spec.ended = Some(now);
        spec.expires = spec.expires.max(now.plus(ENDED_SESSION_RETENTION));
        let op = Op::put(sessions.key(name), &new_object(backend, name, spec), revision)?;
        backend.objects.commit(vec![op]).await.map(drop)
    })
    .await
}

/// The part of a credential's `spec` that names its session.
#[derive(Default, Serialize, Deserialize)]
struct SessionBound {
    #[serde(default)]
    session: String,
}

/// Deletes the objects of a kind that derive from the `ended` sessions. No new ones can appear, because creating one
/// requires an active session.
async fn delete_derived(backend: &Backend, kind: &KindName, ended: &BTreeSet<String>) -> Result<usize, ObjectError> {
    let api = backend.objects.api_of::<Object<SessionBound, Value>>(kind);
    let deleted = AtomicUsize::new(0);
    retry_on_conflict(|| async {
        let derived = api.select(|object| ended.contains(&object.spec.session)).await?;
        let mut outcome = Ok(());
        for batch in derived.chunks(DELETE_BATCH_SIZE) {
            match backend.objects.commit(batch.iter().map(Stored::delete).collect()).await {
                Ok(_) => {
                    deleted.fetch_add(batch.len(), Ordering::Relaxed);
                }
                // An object that keeps changing must not protect the later batches. The next scan finds the rest.
                Err(conflict @ ObjectError::PreconditionFailed { .. }) => outcome = Err(conflict),
                Err(error) => return Err(error),
            }
        }
        outcome
    })
    .await?;
    Ok(deleted.into_inner())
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
