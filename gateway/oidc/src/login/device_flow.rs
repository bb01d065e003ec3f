//! Logins for clients without a browser. A client gets an access key either by exchanging a PKCE-bound code, or by
//! polling while the user approves it elsewhere (modelled on RFC 8628).
//!
//! Starting a login stores nothing on the server, because all state is sealed.

use crate::error::{LoginError, rejected, sealing_failed};
use crate::handler::LoginHandler;
use crate::pages;
use crate::relying_party::provisioning::{OneTimeToken, commit_once, require_valid_user};
use crate::route::LoginRoute;
use crate::sealed::{CliLoginCode, DeviceCode, DeviceConfirmation};
use ::http::StatusCode;
use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hanse_api::access::{LoginGrant, LoginGrantSpec};
use hanse_api::kinds::{LOGIN_GRANTS, REVOKED_KEYS};
use hanse_api::status::{Reason, Status};
use hanse_apiserver::backend::new_object;
use hanse_apiserver::body::Response;
use hanse_apiserver::query::Query;
use hanse_apiserver::response;
use hanse_auth::authn::keys::{AuthenticatedUser, login_key};
use hanse_auth::sealed::{Sealed, open, seal};
use hanse_base::rng::Rng;
use hanse_crypto::pki::sha256_hex;
use hanse_state::objects::{ObjectKey, Op, Page, Stored, retry_on_conflict};
use serde_json::json;
use std::time::Duration;

/// Alphabet of user codes. It has no vowels, so codes form no words, and no look-alike letters (RFC 8628, section 6.1).
const USER_CODE_ALPHABET: &[u8; 20] = b"BCDFGHJKLMNPQRSTVWXZ";
/// Length of a user code (43 bits). Nothing is stored until a user approves a code, so wrong guesses cannot be counted.
/// The code must therefore be too long to hit by chance.
const USER_CODE_LEN: usize = 10;
/// Interval at which a device polls.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum number of pending device approvals. Further ones are rejected until some are used or expire.
const MAX_PENDING_APPROVALS: usize = 1000;

/// Parses a user code as it was typed, and returns its canonical form.
pub(crate) fn parse_user_code(typed: &str) -> Option<String> {
    let letters: Vec<u8> = typed
        .bytes()
        .filter(|b| !b" -".contains(b))
        .map(|b| b.to_ascii_uppercase())
        .take(USER_CODE_LEN + 1)
        .collect();
    let is_valid = letters.len() == USER_CODE_LEN && letters.iter().all(|b| USER_CODE_ALPHABET.contains(b));
    let text = String::from_utf8(letters).ok().filter(|_| is_valid)?;
    let (head, tail) = text.split_at(USER_CODE_LEN / 2);
    Some(format!("{head}-{tail}"))
}

fn generate_user_code(rng: &dyn Rng) -> String {
    let mut letters = String::new();
    while letters.len() < USER_CODE_LEN {
        let mut byte = [0];
        rng.fill(&mut byte);
        // 240 is the largest multiple of 20 that fits in a byte, so all letters are equally likely.
        if byte[0] < 240 {
            letters.push(char::from(
                USER_CODE_ALPHABET[usize::from(byte[0]) % USER_CODE_ALPHABET.len()],
            ));
        }
    }
    letters.insert(USER_CODE_LEN / 2, '-');
    letters
}

fn json_string_field(body: &[u8], field: &str) -> Result<String, LoginError> {
    let invalid = || {
        LoginError::Status(Box::new(Status::new(
            Reason::BadRequest,
            format!("the body must be JSON with the string field {field:?}"),
        )))
    };
    let value = hanse_api::json::parse(body).map_err(|_| invalid())?;
    value[field].as_str().map(str::to_owned).ok_or_else(invalid)
}

impl LoginHandler<'_> {
    /// Handles a POST request.
    pub(crate) async fn handle_post(&self, route: &LoginRoute, body: &[u8]) -> Result<Response, LoginError> {
        match route {
            LoginRoute::Exchange => {
                self.exchange(&json_string_field(body, "code")?, &json_string_field(body, "verifier")?)
                    .await
            }
            LoginRoute::DevicePoll => self.poll_device(&json_string_field(body, "deviceCode")?).await,
            LoginRoute::DeviceConfirm => self.confirm_device(&String::from_utf8_lossy(body)).await,
            LoginRoute::BackChannelLogout(id) => Ok(self.back_channel_logout(&*self.provider(id)?, body).await),
            _ => self.start_device_login(),
        }
    }

    /// Returns a value that no removed server knows, or an empty one if none was removed.
    ///
    /// A removed server keeps the seal key, so a seal alone does not prove that a user has logged in. The record that
    /// revokes its key has a random UID, and is written after it has stopped receiving the log.
    pub(crate) async fn removal_secret(&self) -> Result<String, LoginError> {
        let revoked = self.backend.objects.list(&REVOKED_KEYS, None, Page::default()).await;
        let revoked = revoked?;
        let latest = revoked.items.iter().max_by_key(|stored| stored.created);
        Ok(latest.map(|stored| sha256_hex(&stored.value)).unwrap_or_default())
    }

    /// Rejects a sealed login that a removed server could have made.
    pub(crate) async fn check_removal_secret(&self, presented: &str) -> Result<(), LoginError> {
        let current = self.removal_secret().await?;
        verify_slices_are_equal(presented.as_bytes(), current.as_bytes())
            .map_err(|_| rejected("a server was removed during this login; log in again"))
    }

    /// Exchanges a code for an access key. Only the client with the matching verifier can do so.
    async fn exchange(&self, code: &str, verifier: &str) -> Result<Response, LoginError> {
        let now = self.backend.clock.wall();
        let invalid = || {
            rejected(
                "the code is invalid or expired: it is valid once, for five minutes, and only for the client that \
             requested it",
            )
        };

        let grant: CliLoginCode = open(&self.oidc.sealer, now, code).ok_or_else(invalid)?;
        let challenge = URL_SAFE_NO_PAD.encode(digest(&SHA256, verifier.as_bytes()));
        verify_slices_are_equal(challenge.as_bytes(), grant.challenge.as_bytes()).map_err(|_| invalid())?;
        self.check_removal_secret(&grant.removal_secret).await?;

        let token = OneTimeToken {
            id: &grant.id,
            expires: grant.expires,
        };
        let logged_in = AuthenticatedUser {
            user: grant.user.clone(),
            uid: grant.uid.clone(),
            session: grant.session.clone(),
        };
        self.issue_key(&logged_in, &[], &token).await
    }

    /// Creates an access key for a user who may still log in.
    async fn issue_key(
        &self,
        logged_in: &AuthenticatedUser,
        extra_ops: &[Op],
        token: &OneTimeToken<'_>,
    ) -> Result<Response, LoginError> {
        let (create_key, key) = login_key(self.backend, logged_in, "Login by hanse", self.oidc.session_ttl)?;
        retry_on_conflict(|| async {
            let mut ops = require_valid_user(self.backend, logged_in).await?;
            ops.push(create_key.clone());
            ops.extend_from_slice(extra_ops);
            commit_once(self.backend, ops, token).await
        })
        .await?;
        let value = json!({ "accessKey": key, "user": logged_in.user });
        Ok(response::json(StatusCode::OK, &value))
    }

    fn start_device_login(&self) -> Result<Response, LoginError> {
        let rng = self.backend.rng.as_ref();
        let device = DeviceCode {
            code: generate_user_code(rng),
            expires: self.backend.clock.wall().plus(DeviceCode::TTL),
        };
        let sealed = seal(&self.oidc.sealer, rng, &device).ok_or_else(sealing_failed)?;

        let base = &self.oidc.external_url;
        let value = json!({
            "deviceCode": sealed,
            "userCode": device.code,
            "verificationUri": format!("{base}/login/device"),
            "verificationUriComplete": format!("{base}/login?device={}", device.code),
            "expiresIn": DeviceCode::TTL.as_secs(),
            "interval": POLL_INTERVAL.as_secs(),
        });
        Ok(response::json(StatusCode::OK, &value))
    }

    /// Returns the access key once the user has approved the device, and 202 until then.
    async fn poll_device(&self, device: &str) -> Result<Response, LoginError> {
        let now = self.backend.clock.wall();
        let expired = || rejected("the device code has expired; start again");
        let device: DeviceCode = open(&self.oidc.sealer, now, device).ok_or_else(expired)?;

        // Read local state, so that polling does not load the leader.
        let Some(stored) = self.backend.objects.get_local(&grant_key(&device.code)).await? else {
            let value = json!({ "status": "pending", "interval": POLL_INTERVAL.as_secs() });
            return Ok(response::json(StatusCode::ACCEPTED, &value));
        };

        let grant = Stored::<LoginGrant>::decode(&LOGIN_GRANTS, stored).map_err(|_| expired())?;
        if grant.spec.expires <= now {
            return Err(expired());
        }

        let logged_in = AuthenticatedUser {
            user: grant.spec.user.clone(),
            uid: grant.spec.user_uid.clone(),
            session: grant.spec.session.clone(),
        };
        let id = format!("device-{}", grant.key.name);
        let token = OneTimeToken {
            id: &id,
            expires: grant.spec.expires,
        };
        self.issue_key(&logged_in, &[grant.delete()], &token).await
    }

    /// Records the user's approval of a device.
    async fn confirm_device(&self, form: &str) -> Result<Response, LoginError> {
        let now = self.backend.clock.wall();
        let query = Query::parse(form).unwrap_or_default();
        let confirmation: DeviceConfirmation = query
            .non_empty("confirmation")
            .and_then(|sealed| open(&self.oidc.sealer, now, sealed))
            .ok_or_else(|| rejected("this confirmation has expired; log in again"))?;
        self.check_removal_secret(&confirmation.removal_secret).await?;

        let logged_in = AuthenticatedUser {
            user: confirmation.user.clone(),
            uid: confirmation.uid.clone(),
            session: confirmation.session.clone(),
        };
        let key = grant_key(&confirmation.code);
        let spec = LoginGrantSpec {
            user: confirmation.user,
            user_uid: confirmation.uid,
            session: confirmation.session,
            expires: confirmation.expires,
        };
        let grant = new_object(self.backend, &key.name, spec);

        let mut ops = self.expired_approval_ops().await?;
        ops.extend(require_valid_user(self.backend, &logged_in).await?);
        ops.push(Op::put(key, &grant, None)?);

        let token = OneTimeToken {
            id: &confirmation.id,
            expires: confirmation.expires,
        };
        match commit_once(self.backend, ops, &token).await {
            Err(LoginError::Conflict) => Err(rejected(
                "this device was already authorized, or your user was just changed; start again on the device",
            )),
            result => result.map(|()| pages::login_complete_page(Some(&logged_in.user))),
        }
    }

    /// Returns operations that delete expired device approvals. Fails if too many approvals are pending.
    async fn expired_approval_ops(&self) -> Result<Vec<Op>, LoginError> {
        let grants = self.backend.objects.api::<LoginGrant>().select(|_| true).await?;
        let now = self.backend.clock.wall();
        let expired = grants.iter().filter(|grant| grant.spec.expires < now);
        let mut ops: Vec<Op> = expired.map(Stored::delete).collect();
        if grants.len() >= MAX_PENDING_APPROVALS && ops.is_empty() {
            let reason = "too many device logins are pending; try again in a few minutes";
            return Err(Box::new(Status::new(Reason::TooManyRequests, reason).retry_after(60)).into());
        }

        // Keep the transaction small. Later approvals delete the rest.
        ops.truncate(16);
        Ok(ops)
    }
}

/// Returns the key of a device approval. The user code is hashed, so that read access to the store does not reveal it.
fn grant_key(code: &str) -> ObjectKey {
    let hash = sha256_hex(code.as_bytes());
    ObjectKey::new(&LOGIN_GRANTS, "", &hash[..40])
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_base::rng::SeededRng;

    #[test]
    fn user_code_parsing_ignores_case_and_separators() {
        let code = generate_user_code(&SeededRng::new(5));
        for typed in [
            code.clone(),
            code.to_lowercase(),
            code.replace('-', ""),
            code.replace('-', " "),
        ] {
            assert_eq!(parse_user_code(&typed).as_ref(), Some(&code), "{typed}");
        }
        for invalid in ["", "BCDFG", "BCDFG-HJKLA", "BCDFG-HJKLMN", "<b>"] {
            assert_eq!(parse_user_code(invalid), None, "{invalid}");
        }
    }
}
