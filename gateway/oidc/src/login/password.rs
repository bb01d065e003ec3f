//! Password login: a form on the login page, and a JSON endpoint for API clients. The post-login actions are the same
//! as for any other login.

use crate::error::{LoginError, rejected, sealing_failed};
use crate::handler::LoginHandler;
use crate::issuer::AuthenticationDetails;
use crate::pages;
use crate::relying_party::provisioning::require_valid_user;
use crate::sealed::PostLoginAction;
use ::http::StatusCode;
use ::http::header::{CONTENT_TYPE, HeaderMap, LOCATION};
use hanse_api::audit_event::{AuditEvent, AuditUser, ObjectReference, TARGET};
use hanse_api::kinds::{PASSWORDS, USERS};
use hanse_api::status::{Reason, Status};
use hanse_apiserver::body::Response;
use hanse_apiserver::query::Query;
use hanse_apiserver::response;
use hanse_auth::authn::cookie::set_cookie;
use hanse_auth::authn::keys::{AuthenticatedUser, browser_login_key, login_key};
use hanse_auth::passwords::{reset, verify_password};
use hanse_state::objects::{ObjectError, Op, Page};
use serde::Deserialize;
use serde_json::json;
use zeroize::Zeroizing;

/// Header in which browsers report the origin of a request relative to its target.
const FETCH_SITE: &str = "sec-fetch-site";

/// Fields of a login or reset request. It deliberately does not implement `Debug`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct PasswordForm {
    username: String,
    password: Secret,
    /// Confirmation of a new password.
    confirm: Secret,
    /// Reset code that authorizes a new password.
    code: Secret,
}

/// A string that is zeroed on drop.
#[derive(Default, Deserialize)]
#[serde(from = "String")]
struct Secret(Zeroizing<String>);

impl From<String> for Secret {
    fn from(text: String) -> Self {
        Self(Zeroizing::new(text))
    }
}

pub(crate) fn is_json(headers: &HeaderMap) -> bool {
    let media = headers
        .get(CONTENT_TYPE)
        .and_then(|v| v.to_str().ok())
        .unwrap_or_default();
    media.trim().starts_with("application/json")
}

fn parse_form(headers: &HeaderMap, body: &[u8]) -> Result<PasswordForm, LoginError> {
    let bad_request = |reason: &str| LoginError::Status(Box::new(Status::new(Reason::BadRequest, reason)));
    if is_json(headers) {
        // The parser's error message could quote the password.
        return serde_json::from_slice(body)
            .map_err(|_| bad_request("the body must be JSON with username and password"));
    }

    // Prevents login CSRF, in which another site logs the user in to the attacker's account.
    let site = headers.get(FETCH_SITE).and_then(|v| v.to_str().ok());
    if site.is_some_and(|site| !matches!(site, "same-origin" | "none")) {
        return Err(rejected(
            "this form was submitted from another site; open the login page directly",
        ));
    }

    let form = Zeroizing::new(String::from_utf8_lossy(body).into_owned());
    let form = Query::parse(&form).map_err(|_| bad_request("the form cannot be read"))?;
    let text = |name: &str| form.first(name).unwrap_or_default().to_owned();
    Ok(PasswordForm {
        username: text("username"),
        password: text("password").into(),
        confirm: text("confirm").into(),
        code: text("code").into(),
    })
}

impl LoginHandler<'_> {
    /// Logs a user in with a password.
    pub(crate) async fn password_login(
        &self,
        headers: &HeaderMap,
        query: &Query,
        body: &[u8],
    ) -> Result<Response, LoginError> {
        self.check_passwords_enabled()?;
        let submitted = parse_form(headers, body)?;
        let action = self.requested_action(query)?;
        let (logged_in, mut ops) = self.check_password(submitted).await?;

        let mut key = None;
        if is_json(headers) || action == PostLoginAction::VclusterCli {
            let (create_key, new_key) =
                login_key(self.backend, &logged_in, "Login by password", self.oidc.session_ttl)?;
            ops.push(create_key);
            key = Some(new_key);
        }
        self.commit_password_login(&logged_in.user, ops).await?;

        if is_json(headers) {
            let value = json!({ "user": logged_in.user, "username": logged_in.user, "accessKey": key });
            return Ok(response::json(StatusCode::OK, &value));
        }

        let response = match action {
            PostLoginAction::Client(request) => {
                let auth_details = AuthenticationDetails {
                    auth_time: Some(self.backend.clock.wall()),
                    ..AuthenticationDetails::default()
                };
                self.redirect_with_code(*request, logged_in, auth_details).await?
            }
            action => self.finish_login(action, logged_in, key).await?,
        };
        redirect_as_page(response)
    }

    /// Starts a browser session with a password. The caller has checked the origin of the request.
    pub(crate) async fn password_session(&self, headers: &HeaderMap, body: &[u8]) -> Result<Response, LoginError> {
        self.check_passwords_enabled()?;
        let (logged_in, mut ops) = self.check_password(parse_form(headers, body)?).await?;
        let ttl = self.oidc.session_ttl;
        let (create_key, key) = browser_login_key(self.backend, &logged_in, "a password", ttl)?;
        ops.push(create_key);
        self.commit_password_login(&logged_in.user, ops).await?;
        let mut response = response::json(StatusCode::OK, &json!({ "user": logged_in.user }));
        set_cookie(response.headers_mut(), &key, ttl);
        Ok(response)
    }

    /// Verifies a password. Returns its user, and the preconditions that the user is still enabled and that the
    /// password is unchanged.
    async fn check_password(&self, submitted: PasswordForm) -> Result<(AuthenticatedUser, Vec<Op>), LoginError> {
        let name = submitted.username.trim();
        // No password is empty. Other users thus fail like an emergency user with a wrong password, so that neither the
        // response nor its timing reveals who the emergency users are.
        let password = if self.oidc.accepts_password_of(name) {
            submitted.password.0
        } else {
            Zeroizing::default()
        };

        let reason = if self.oidc.passwords {
            "the name or the password is wrong, or the user has no password"
        } else {
            "password login is disabled except for emergency users; check the name and the password, or use another \
             login method"
        };
        let proof = verify_password(self.backend, self.passwords, self.source, name, password).await?;
        let proof = proof.ok_or_else(|| rejected(reason))?;

        let logged_in = AuthenticatedUser {
            user: proof.user,
            uid: proof.uid,
            session: String::new(),
        };
        let mut ops = require_valid_user(self.backend, &logged_in).await?;
        ops.push(proof.precondition);

        if !self.oidc.passwords {
            self.record_emergency_login(&logged_in.user).await?;
        }
        Ok((logged_in, ops))
    }

    /// Records an emergency login before it takes effect, so that none can lack its audit event.
    async fn record_emergency_login(&self, user: &str) -> Result<(), LoginError> {
        let id = self.backend.rng.uuid();
        let object = ObjectReference::new(&USERS, "", user);
        let now = self.backend.clock.wall();
        let mut event = AuditEvent::new(id, AuditUser::named(user), "emergency-login", object, now);
        event.source_ips = vec![self.source.to_string()];
        event.annotate(TARGET, "login");
        let events = vec![event.to_string()];
        self.backend.objects.record_audit_events(events).await?;

        self.passwords.metrics().emergency_login();
        tracing::warn!(user, source = %self.source, "emergency login with a password");
        Ok(())
    }

    async fn commit_password_login(&self, user: &str, ops: Vec<Op>) -> Result<(), LoginError> {
        match self.backend.objects.commit(ops).await {
            Ok(_) => {
                tracing::info!(user, "user logged in with a password");
                Ok(())
            }
            Err(ObjectError::PreconditionFailed { .. }) => Err(rejected(
                "your user or password was changed during the login; log in again",
            )),
            Err(error) => Err(error.into()),
        }
    }

    /// Sets a password with a reset code.
    pub(crate) async fn reset_password(&self, headers: &HeaderMap, body: &[u8]) -> Result<Response, LoginError> {
        self.check_passwords_enabled()?;
        let submitted = parse_form(headers, body)?;
        if !is_json(headers) && *submitted.password.0 != *submitted.confirm.0 {
            return Err(rejected("the passwords do not match; go back and enter them again"));
        }

        let code = &submitted.code.0;
        let password = submitted.password.0;
        let may_log_in = |user: &str| self.oidc.accepts_password_of(user);
        let user = reset::reset_with_code(
            self.backend,
            self.passwords,
            self.authenticator,
            code,
            password,
            &may_log_in,
        )
        .await?;
        if is_json(headers) {
            return Ok(response::json(StatusCode::OK, &json!({ "user": user })));
        }
        Ok(pages::password_set_page(&user))
    }

    /// Returns true if any user has a password. If none has, the login page omits the password form.
    pub(crate) async fn has_passwords(&self) -> bool {
        let page = Page {
            limit: 1,
            local: true,
            ..Page::default()
        };
        if !self.oidc.passwords {
            return false;
        }
        let listed = self.backend.objects.list(&PASSWORDS, None, page).await;
        listed.is_ok_and(|list| !list.items.is_empty())
    }

    pub(crate) fn check_passwords_enabled(&self) -> Result<(), LoginError> {
        if self.oidc.accepts_passwords() {
            return Ok(());
        }
        let reason = "password login is disabled; use another login method";
        Err(LoginError::Status(Box::new(Status::new(Reason::NotFound, reason))))
    }
}

/// Replaces a redirect with a meta refresh page. The Content Security Policy restricts forms to this origin, including
/// the redirects that follow them.
fn redirect_as_page(response: Response) -> Result<Response, LoginError> {
    match response.headers().get(LOCATION) {
        None => Ok(response),
        Some(to) => Ok(pages::meta_refresh(to.to_str().map_err(|_| sealing_failed())?)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        pairs
            .iter()
            .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()))
            .collect()
    }

    #[test]
    fn cross_site_forms_are_rejected_and_errors_do_not_quote_passwords() {
        let form = b"username=ann&password=a%26b+c";
        for site in ["same-origin", "none"] {
            let submitted = parse_form(&headers(&[(FETCH_SITE, site)]), form).ok().unwrap();
            assert_eq!(
                (submitted.username.as_str(), submitted.password.0.as_str()),
                ("ann", "a&b c")
            );
        }
        assert!(
            parse_form(&headers(&[]), form).is_ok(),
            "non-browser clients do not send the header"
        );
        for site in ["cross-site", "same-site"] {
            assert!(matches!(
                parse_form(&headers(&[(FETCH_SITE, site)]), form),
                Err(LoginError::Refused(_))
            ));
        }
        let json = headers(&[("content-type", "application/json")]);
        let Err(LoginError::Status(status)) = parse_form(&json, br#"{"password": "hunter2"#) else {
            panic!("malformed JSON must be rejected");
        };
        assert!(!status.message.contains("hunter2"), "{status:?}");
    }
}
