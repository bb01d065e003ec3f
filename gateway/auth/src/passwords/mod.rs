//! User passwords. There is no default password: a user has none until the user or an administrator sets it.
//!
//! - [`hashing`]: Argon2id. The stored hash is sealed and bound to the user's UID.
//! - [`reset`]: changing a password, or setting one with a one-time code.
//!
//! Attempts are counted before they are verified ([`crate::throttle::PasswordThrottle`]). Verification takes the same
//! time for an unknown user or one without a password.

mod hashing;
pub mod reset;

use crate::metrics::LoginMetrics;
use crate::subject_index::SubjectIndex;
use crate::throttle::{LoginLimits, PasswordThrottle, Throttled};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hanse_api::access::{Password, PasswordSpec, User};
use hanse_api::kinds::SERVERS;
use hanse_api::name::check_subdomain;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::backend::{Backend, new_object};
use hanse_crypto::pki::sha256_hex;
use hanse_shares::Holder;
use hanse_state::objects::{Op, Page, Stored};
use hashing::{PasswordHash, PasswordHasher};
use parking_lot::Mutex;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use zeroize::Zeroizing;

/// Minimum length of a new password in characters. Throttling slows guessing but does not stop it (NIST SP 800-63B).
pub(crate) const MIN_PASSWORD_CHARS: usize = 12;
/// Maximum length of a password in bytes.
const MAX_PASSWORD_BYTES: usize = 1024;

/// Number of times that the email index is polled before it counts as unavailable.
const MAX_INDEX_POLLS: usize = 20;
/// Interval between two polls of the email index.
const INDEX_POLL_INTERVAL: Duration = Duration::from_millis(25);

/// Shared state for password verification. Cheap to clone.
#[derive(Clone)]
pub struct Passwords {
    hasher: PasswordHasher,
    guesses: Arc<Mutex<PasswordThrottle>>,
    metrics: LoginMetrics,
    /// Finds users by email address.
    subject_index: SubjectIndex,
}

/// A successful password verification.
pub struct VerifiedPassword {
    /// Name of the user.
    pub user: String,
    /// UID of the user.
    pub uid: String,
    /// Transaction precondition that the password has not changed since.
    pub precondition: Op,
}

impl Passwords {
    /// Creates the state, with no attempts counted yet.
    pub fn new(limits: LoginLimits, metrics: LoginMetrics, subject_index: SubjectIndex) -> Self {
        Self {
            hasher: PasswordHasher::new(metrics.hashes.clone()),
            guesses: Arc::new(Mutex::new(PasswordThrottle::new(limits))),
            metrics,
            subject_index,
        }
    }

    /// Returns the metrics of logins.
    pub const fn metrics(&self) -> &LoginMetrics {
        &self.metrics
    }

    fn throttled_error(&self, too_many: Throttled) -> Box<Status> {
        self.metrics.login_throttled(too_many.limit);
        too_many.into_status("too many wrong passwords; wait, or use another login method")
    }
}

/// Returns the associated data that binds a sealed hash to a user.
fn seal_purpose(uid: &str) -> Vec<u8> {
    format!("hanse password {uid}").into_bytes()
}

fn unseal_hash(backend: &Backend, password: &Password, uid: &str) -> Option<PasswordHash> {
    if password.spec.user_uid != uid {
        return None;
    }
    let sealed = STANDARD.decode(&password.spec.sealed).ok()?;
    let plain = backend.sealer.open(&sealed, &seal_purpose(uid)).ok()?;
    serde_json::from_slice(&plain).ok()
}

/// The account that a login name refers to.
struct LoginAccount {
    /// Name of the user. Empty if the login name matches no user.
    user: String,
    /// Key under which attempts are throttled.
    throttle_key: String,
}

/// Resolves a login name, which is a user name or an email address that only one user has.
///
/// Attempts by email address are throttled by the address and not by its user. Otherwise the throttle would reveal
/// which user has it.
async fn resolve_account(backend: &Backend, passwords: &Passwords, login_name: &str) -> ApiResult<LoginAccount> {
    if !login_name.contains('@') {
        // All invalid names share one throttle key, so that attackers cannot make the server store arbitrary strings.
        let user = if check_subdomain(login_name).is_ok() {
            login_name
        } else {
            ""
        };
        return Ok(LoginAccount {
            user: user.to_owned(),
            throttle_key: user.to_owned(),
        });
    }

    let throttle_key = format!("@{}", sha256_hex(login_name.to_lowercase().as_bytes()));
    for _ in 0..MAX_INDEX_POLLS {
        if let Some(users) = passwords.subject_index.users_with_email(login_name) {
            let user = match users.as_slice() {
                [one] => one.clone(),
                _ => String::new(),
            };
            return Ok(LoginAccount { user, throttle_key });
        }
        backend.clock.sleep(INDEX_POLL_INTERVAL).await;
    }

    let message = "this server has not loaded all email addresses yet; try again, or log in with your user name";
    let status = Status::new(Reason::ServiceUnavailable, message).retry_after(1);
    Err(Box::new(status))
}

/// Verifies `password` for the user name or email address `login_name`. Returns `None` if it is wrong, and fails with
/// 429 after too many wrong attempts.
///
/// # Errors
///
/// Returns 429 after too many wrong attempts, or an error from the store.
pub async fn verify_password(
    backend: &Backend,
    passwords: &Passwords,
    source: IpAddr,
    login_name: &str,
    password: Zeroizing<String>,
) -> ApiResult<Option<VerifiedPassword>> {
    let resolved = resolve_account(backend, passwords, login_name).await?;
    let account = resolved.user.as_str();
    let throttle_key = resolved.throttle_key.as_str();
    let clock = &backend.clock;

    let local_page = Page {
        local: true,
        ..Page::default()
    };
    let servers = backend.objects.list(&SERVERS, None, local_page).await?.items.len();
    let admitted = {
        let mut guesses = passwords.guesses.lock();
        guesses.set_servers(servers);
        guesses.begin_attempt(source, throttle_key, clock.mono())
    };
    admitted.map_err(|too_many| passwords.throttled_error(too_many))?;

    let mut candidate: Option<(Stored<User>, Stored<Password>, PasswordHash)> = None;
    if !account.is_empty()
        && let Some(found) = backend.objects.api::<User>().get_readable(account).await?
        && let Some(stored) = backend.objects.api::<Password>().get_readable(account).await?
        && let Some(hashed) = unseal_hash(backend, &stored, &found.metadata.uid)
    {
        candidate = Some((found, stored, hashed));
    }

    // An unknown account is checked against a dummy hash, so that the time does not reveal whether it exists.
    let hashed = match &candidate {
        Some((_, _, hashed)) => hashed.clone(),
        None => PasswordHash::dummy(),
    };
    let holder = Holder::source(source);
    let is_correct =
        password.len() <= MAX_PASSWORD_BYTES && passwords.hasher.verify(&holder, &hashed, password).await?;
    let Some((user, stored, _)) = candidate.filter(|_| is_correct) else {
        return Ok(None);
    };

    passwords
        .guesses
        .lock()
        .record_success(source, throttle_key, clock.mono());
    Ok(Some(VerifiedPassword {
        user: account.to_owned(),
        uid: user.object.metadata.uid,
        precondition: stored.require(),
    }))
}

/// Returns true if the user has a password.
pub(crate) async fn has_password(backend: &Backend, user: &User) -> ApiResult<bool> {
    let stored = backend
        .objects
        .api::<Password>()
        .get_readable(&user.metadata.name)
        .await?;
    Ok(stored.is_some_and(|stored| unseal_hash(backend, &stored, &user.metadata.uid).is_some()))
}

/// Validates a new password and returns the reason if it is unacceptable. The reason never quotes the password.
pub(crate) fn validate_password(user: &str, password: &str) -> Option<String> {
    let distinct_chars: std::collections::BTreeSet<char> = password.chars().collect();
    let is_like_user_name = password.to_lowercase().contains(&user.to_lowercase())
        && password.chars().count() < user.len() + MIN_PASSWORD_CHARS / 2;
    if password.chars().count() < MIN_PASSWORD_CHARS {
        Some(format!("must have {MIN_PASSWORD_CHARS} characters or more"))
    } else if password.len() > MAX_PASSWORD_BYTES {
        Some(format!("must have at most {MAX_PASSWORD_BYTES} bytes"))
    } else if distinct_chars.len() < 5 || is_like_user_name {
        Some("is too easy to guess: try a few random words".into())
    } else {
        None
    }
}

/// Returns the operation that sets the user's password, which must have passed [`validate_password`].
pub(crate) async fn set_password_op(
    backend: &Backend,
    passwords: &Passwords,
    user: &User,
    password: Zeroizing<String>,
) -> ApiResult<Op> {
    let name = &user.metadata.name;
    let uid = &user.metadata.uid;
    let holder = Holder::unassigned().member(name);
    let hashed = passwords.hasher.hash(&holder, backend.rng.as_ref(), password).await?;

    let sealed = serde_json::to_vec(&hashed).map(|plain| {
        let plain = Zeroizing::new(plain);
        backend.sealer.seal(backend.rng.as_ref(), &plain, &seal_purpose(uid))
    });
    let Ok(Ok(sealed)) = sealed else {
        let message = "the password could not be sealed";
        return Err(Box::new(Status::new(Reason::InternalError, message)));
    };

    let spec = PasswordSpec {
        user_uid: uid.clone(),
        sealed: STANDARD.encode(sealed),
        changed: backend.clock.wall(),
    };
    let object = new_object(backend, name, spec);
    Ok(backend.objects.api().replacement(name, &object).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn weak_passwords_are_rejected_without_being_quoted() {
        for good in ["correct horse battery", "p4ssphrase!!x", "vier wörter reichen"] {
            assert_eq!(validate_password("ann", good), None, "{good}");
        }
        let long = "abcdefgh".repeat(200);
        for bad in [
            "",
            "short",
            "aaaaaaaaaaaaaaaa",
            "abababababababab",
            "administrator",
            long.as_str(),
        ] {
            let reason = validate_password("administrator", bad).unwrap();
            assert!(bad.is_empty() || !reason.contains(bad), "{reason}");
        }
    }
}
