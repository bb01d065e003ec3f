//! The browser login flow: provider selection, the redirect to the provider, and the callback.

use super::cookies;
use super::device_flow::parse_user_code;
use crate::error::{LoginError, rejected, sealing_failed};
use crate::handler::LoginHandler;
use crate::issuer::AuthenticationDetails;
use crate::pages::{self, LoginPurpose};
use crate::pkce::{is_challenge, is_url_safe};
use crate::relying_party::provider::Provider;
use crate::relying_party::provisioning::complete_login;
use crate::relying_party::sessions::PendingLogin;
use crate::route::LoginRoute;
use crate::sealed::{AuthorizationRequest, CliLoginCode, DeviceConfirmation, LoginAttempt, PostLoginAction};
use ::http::StatusCode;
use ::http::header::{HeaderMap, SET_COOKIE};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::body::Response;
use hanse_apiserver::query::Query;
use hanse_apiserver::response;
use hanse_auth::authn::cookie::set_cookie;
use hanse_auth::authn::keys::{AuthenticatedUser, browser_login_key, login_key};
use hanse_auth::sealed::{Sealed, open, seal};
use hanse_state::objects::Op;
use openidconnect::url::Url;
use parking_lot::Mutex;
use serde_json::json;
use std::sync::Arc;

/// URL at which the `vcluster` CLI listens for its access key.
const VCLUSTER_CLI_CALLBACK: &str = "http://localhost:25843/login";
/// Maximum number of characters of a provider's error message that are shown.
const MAX_PROVIDER_ERROR_CHARS: usize = 300;
/// Maximum length of the page to return to. It is part of the login attempt's cookie, which browsers limit to 4 KiB.
const MAX_UI_PATH_BYTES: usize = 1024;

fn check_enabled(provider: &Provider) -> Result<(), LoginError> {
    if provider.settings.disabled {
        return Err(rejected(format!(
            "login with {} has been disabled by an administrator",
            provider.settings.title()
        )));
    }
    Ok(())
}

impl LoginHandler<'_> {
    /// Handles a GET request.
    pub(crate) async fn handle_get(
        &self,
        route: &LoginRoute,
        headers: &HeaderMap,
        query: &Query,
    ) -> Result<Response, LoginError> {
        match route {
            LoginRoute::LoginPage => self.login_page(query).await,
            LoginRoute::DevicePage => Ok(pages::device_code_page()),
            LoginRoute::ResetPage => self.check_passwords_enabled().map(|()| pages::reset_password_page()),
            LoginRoute::DonePage => Ok(pages::login_complete_page(None)),
            LoginRoute::Start(id) => self.start_login(&*self.provider(id)?, headers, query).await,
            LoginRoute::Callback(id) => {
                let provider = self.provider(id)?;
                let mut response = match self.callback(&provider, headers, query).await {
                    Ok(response) => response,
                    Err(error) => crate::error::render_error(error, true)?,
                };

                // This login attempt is finished, whatever its outcome. Other attempts in the same browser are
                // unaffected.
                if let Some(removal) = cookies::remove_attempt(headers, query.non_empty("state").unwrap_or_default()) {
                    response.headers_mut().append(SET_COOKIE, removal);
                }
                Ok(response)
            }
            LoginRoute::FrontChannelLogout(id) => Ok(self.front_channel_logout(&*self.provider(id)?, query).await?),
            _ => Ok(self.info()),
        }
    }

    pub(crate) fn provider(&self, id: &str) -> Result<Arc<Provider>, LoginError> {
        let missing = || {
            LoginError::Status(Box::new(Status::new(
                Reason::NotFound,
                format!("there is no identity provider {id:?}"),
            )))
        };
        self.oidc.provider(id).ok_or_else(missing)
    }

    /// Returns the available login methods as JSON.
    fn info(&self) -> Response {
        let methods = |p: &Arc<Provider>| {
            json!({
                "id": p.settings.id, "displayName": p.settings.title(),
                "loginEndpoint": format!("/auth/{}/login", p.settings.id),
            })
        };
        let sso: Vec<_> = self.oidc.enabled_providers().iter().map(methods).collect();
        let value = json!({
            "methods": { "sso": sso, "password": { "enabled": self.oidc.passwords } },
            "loginUrl": self.oidc.is_enabled().then(|| format!("{}/login", self.oidc.external_url)),
        });
        response::json(StatusCode::OK, &value)
    }

    async fn login_page(&self, query: &Query) -> Result<Response, LoginError> {
        let action = parse_action(query).map_err(rejected)?;
        let purpose = match &action {
            PostLoginAction::Device { code } => LoginPurpose::Device(code),
            PostLoginAction::VclusterCli | PostLoginAction::Code { .. } => LoginPurpose::Terminal,
            PostLoginAction::ShowConfirmation
            | PostLoginAction::Client(_)
            | PostLoginAction::TestLogin
            | PostLoginAction::Ui { .. } => LoginPurpose::Direct,
        };
        Ok(self.render_login_methods(&to_query(&action), purpose, self.has_passwords().await))
    }

    /// Renders the page with all login methods. `query_suffix` carries the post-login action in each link.
    pub(crate) fn render_login_methods(
        &self,
        query_suffix: &str,
        purpose: LoginPurpose<'_>,
        passwords: bool,
    ) -> Response {
        let base = &self.oidc.external_url;
        let button = |p: &Arc<Provider>| {
            let href = format!("{base}/auth/{}/login{query_suffix}", p.settings.id);
            (p.settings.title().to_owned(), href)
        };
        let buttons: Vec<_> = self.oidc.enabled_providers().iter().map(button).collect();
        let form = passwords.then(|| format!("/auth/password/login{query_suffix}"));
        pages::login_page(&buttons, form.as_deref(), purpose)
    }

    /// Determines the post-login action for a login with `provider`, which may be a test login.
    fn action_for_provider(&self, provider: &Provider, query: &Query) -> Result<PostLoginAction, LoginError> {
        if let Some(ticket) = query.non_empty("test") {
            return self.start_test_login(provider, ticket);
        }
        check_enabled(provider)?;
        match query.non_empty("ui") {
            Some(path) if is_ui_path(path) => Ok(PostLoginAction::Ui { path: path.to_owned() }),
            Some(_) => Err(rejected("ui: must be the path of a page below /ui/")),
            None => self.requested_action(query),
        }
    }

    /// Determines the post-login action from the query: a sealed authorization request of an OIDC client, or plain
    /// parameters.
    pub(crate) fn requested_action(&self, query: &Query) -> Result<PostLoginAction, LoginError> {
        let Some(sealed) = query.non_empty("client") else {
            return parse_action(query).map_err(rejected);
        };
        let request: Option<AuthorizationRequest> = open(&self.oidc.sealer, self.backend.clock.wall(), sealed);
        let expired = || rejected("the login request has expired; return to the application and log in again");
        request
            .map(|request| PostLoginAction::Client(Box::new(request)))
            .ok_or_else(expired)
    }

    async fn start_login(
        &self,
        provider: &Provider,
        headers: &HeaderMap,
        query: &Query,
    ) -> Result<Response, LoginError> {
        let rng = self.backend.rng.as_ref();
        let now = self.backend.clock.wall();
        let attempt = LoginAttempt {
            id: rng.uuid(),
            provider: provider.settings.id.clone(),
            state: rng.token(),
            nonce: rng.token(),
            verifier: rng.token(),
            action: self.action_for_provider(provider, query)?,
            start_revision: self.backend.objects.store().revision(),
            expires: now.plus(LoginAttempt::TTL),
        };

        let authorization_url = provider
            .authorization_url(&attempt)
            .await
            .map_err(LoginError::Refused)?;

        let sealed = seal(&self.oidc.sealer, rng, &attempt).ok_or_else(sealing_failed)?;
        let mut response = pages::redirect(authorization_url.as_str());

        let expiry_of =
            |sealed: &str| open::<LoginAttempt>(&self.oidc.sealer, now, sealed).map(|attempt| attempt.expires);
        let set_cookies =
            cookies::store_attempt(headers, &attempt.state, &sealed, expiry_of).ok_or_else(sealing_failed)?;
        for cookie in set_cookies {
            response.headers_mut().append(SET_COOKIE, cookie);
        }
        Ok(response)
    }

    async fn callback(&self, provider: &Provider, headers: &HeaderMap, query: &Query) -> Result<Response, LoginError> {
        let attempt = self.find_attempt(provider, headers, query)?;
        if let Some(error) = query.non_empty("error") {
            if let PostLoginAction::Client(request) = attempt.action {
                return self.redirect_with_error(&request, error).await;
            }
            let description = query.non_empty("error_description").unwrap_or(error);
            let description: String = description.chars().take(MAX_PROVIDER_ERROR_CHARS).collect();
            return Err(rejected(format!(
                "the identity provider {} did not log you in: {description}",
                provider.settings.title()
            )));
        }

        let code = query
            .non_empty("code")
            .ok_or_else(|| rejected("the identity provider returned no authorization code"))?;
        let (person, refresh_token) = provider
            .exchange_code(&attempt, code)
            .await
            .map_err(LoginError::Refused)?;

        if attempt.action == PostLoginAction::TestLogin {
            return self.finish_test_login(provider, &person, refresh_token.is_some()).await;
        }
        check_enabled(provider)?;

        let login = PendingLogin {
            id: &attempt.id,
            start_revision: attempt.start_revision,
            key_ttl: self.oidc.session_ttl,
            expires: attempt.expires,
        };
        let schedule = &self.oidc.revalidation;
        let now = self.backend.clock.wall();
        let jitter = self.backend.rng.unit();
        let check = schedule.after_login(&provider.settings, &person, refresh_token, now, jitter);

        // The transaction may be retried. The key of the last attempt is the one that is stored.
        let key = Mutex::new(None);
        let extra_ops = |logged_in: &AuthenticatedUser| {
            let Some((op, new_key)) = self.key_for_action(&attempt.action, provider, logged_in)? else {
                return Ok(Vec::new());
            };
            *key.lock() = Some(new_key);
            Ok(vec![op])
        };

        let logged_in = complete_login(self.backend, &provider.settings, &person, login, &check, &extra_ops).await?;
        tracing::info!(provider = provider.settings.id, user = logged_in.user, "user logged in");

        let key = key.lock().take();
        if let PostLoginAction::Client(request) = attempt.action {
            let proof = AuthenticationDetails {
                auth_time: person.auth_time,
                verified_email: person.email,
            };
            self.redirect_with_code(*request, logged_in, proof).await
        } else {
            self.finish_login(attempt.action, logged_in, key).await
        }
    }

    /// Returns the login key that `action` needs, if any, and the operation that creates it.
    fn key_for_action(
        &self,
        action: &PostLoginAction,
        provider: &Provider,
        logged_in: &AuthenticatedUser,
    ) -> ApiResult<Option<(Op, String)>> {
        let title = provider.settings.title();
        let ttl = self.oidc.session_ttl;
        match action {
            PostLoginAction::VclusterCli => {
                login_key(self.backend, logged_in, &format!("Login by {title}"), ttl).map(Some)
            }
            PostLoginAction::Ui { .. } => browser_login_key(self.backend, logged_in, title, ttl).map(Some),
            _ => Ok(None),
        }
    }

    /// Returns the login attempt that this browser started, if the callback belongs to it.
    fn find_attempt(
        &self,
        provider: &Provider,
        headers: &HeaderMap,
        query: &Query,
    ) -> Result<LoginAttempt, LoginError> {
        let message = "this login was not started in this browser or has expired; start again";
        let now = self.backend.clock.wall();
        let state = query.non_empty("state").unwrap_or_default();
        let attempt: LoginAttempt = cookies::find(headers, state)
            .and_then(|sealed| open(&self.oidc.sealer, now, sealed))
            .ok_or_else(|| rejected(message))?;
        if verify_slices_are_equal(state.as_bytes(), attempt.state.as_bytes()).is_err() {
            return Err(rejected(message));
        }

        // Prevents mix-up attacks: one provider's code must never be sent to another (RFC 9700, section 4.4).
        let wrong_issuer = query
            .non_empty("iss")
            .is_some_and(|iss| iss != provider.settings.issuer);
        if wrong_issuer || attempt.provider != provider.settings.id {
            return Err(rejected(
                "the response came from a different identity provider than the login was started with; start again",
            ));
        }
        Ok(attempt)
    }

    /// Performs any post-login action other than the redirect to an OIDC client.
    pub(crate) async fn finish_login(
        &self,
        action: PostLoginAction,
        logged_in: AuthenticatedUser,
        key: Option<String>,
    ) -> Result<Response, LoginError> {
        let removal_secret = self.removal_secret().await?;
        let rng = self.backend.rng.as_ref();
        let sealer = &self.oidc.sealer;
        let now = self.backend.clock.wall();

        match action {
            PostLoginAction::ShowConfirmation | PostLoginAction::Client(_) | PostLoginAction::TestLogin => {
                Ok(pages::login_complete_page(Some(&logged_in.user)))
            }

            PostLoginAction::Ui { path } => {
                let key = key.ok_or_else(sealing_failed)?;
                let mut response = pages::redirect(&path);
                set_cookie(response.headers_mut(), &key, self.oidc.session_ttl);
                Ok(response)
            }

            // The `vcluster` CLI expects the key in the URL, which only goes to the user's own machine.
            PostLoginAction::VclusterCli => {
                let key = key.ok_or_else(sealing_failed)?;
                let url = url_with_params(VCLUSTER_CLI_CALLBACK, &[("key", &key)])?;
                Ok(pages::redirect(&url))
            }

            PostLoginAction::Code { challenge, port, state } => {
                let grant = CliLoginCode {
                    id: rng.uuid(),
                    user: logged_in.user.clone(),
                    uid: logged_in.uid,
                    session: logged_in.session,
                    challenge,
                    removal_secret,
                    expires: now.plus(CliLoginCode::TTL),
                };
                let code = seal(sealer, rng, &grant).ok_or_else(sealing_failed)?;

                let Some(port) = port else {
                    return Ok(pages::paste_code_page(&logged_in.user, &code));
                };
                let base = format!("http://127.0.0.1:{port}/callback");
                let url = url_with_params(&base, &[("code", &code), ("state", &state)])?;
                Ok(pages::redirect(&url))
            }

            PostLoginAction::Device { code } => {
                let confirmation = DeviceConfirmation {
                    id: rng.uuid(),
                    user: logged_in.user.clone(),
                    uid: logged_in.uid,
                    session: logged_in.session,
                    code: code.clone(),
                    removal_secret,
                    expires: now.plus(DeviceConfirmation::TTL),
                };
                let sealed = seal(sealer, rng, &confirmation).ok_or_else(sealing_failed)?;
                Ok(pages::confirm_device_page(&logged_in.user, &code, &sealed))
            }
        }
    }
}

fn url_with_params(base: &str, parameters: &[(&str, &str)]) -> Result<String, LoginError> {
    let url = Url::parse_with_params(base, parameters).map_err(|_| sealing_failed())?;
    Ok(url.into())
}

/// Returns true if a browser resolves `location` to a page of the web UI.
fn is_ui_path(location: &str) -> bool {
    let path = location.split(['?', '#']).next().unwrap_or_default();
    // Browsers ignore tabs, read a backslash as a slash, and decode the dots of a dot segment.
    let is_plain = location.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'\\');
    let decoded = path.to_ascii_lowercase().replace("%2e", ".");
    let leads_up = decoded.split('/').any(|segment| segment == "..");
    location.len() <= MAX_UI_PATH_BYTES && path.starts_with("/ui/") && is_plain && !leads_up
}

/// Parses the post-login action from the query.
fn parse_action(query: &Query) -> Result<PostLoginAction, String> {
    if query.flag("cli") {
        return Ok(PostLoginAction::VclusterCli);
    }

    if let Some(code) = query.non_empty("device") {
        let code = parse_user_code(code).ok_or("invalid device code: enter it exactly as the device shows it")?;
        return Ok(PostLoginAction::Device { code });
    }

    let Some(challenge) = query.non_empty("challenge") else {
        return Ok(PostLoginAction::ShowConfirmation);
    };
    if !is_challenge(challenge) {
        return Err("challenge: must be a SHA-256 in base64url".into());
    }

    let port = match query.non_empty("port").map(str::parse::<u16>) {
        None => None,
        Some(Ok(port)) if port >= 1024 => Some(port),
        Some(_) => return Err("port: must be a number from 1024 to 65535".into()),
    };

    let state = query.non_empty("state").unwrap_or_default();
    if !is_url_safe(state) {
        return Err("state: must be at most 128 letters, digits, dashes and underscores".into());
    }

    Ok(PostLoginAction::Code {
        challenge: challenge.to_owned(),
        port,
        state: state.to_owned(),
    })
}

/// Formats the post-login action as a query string, including the `?`. All parts were validated to need no escaping.
fn to_query(action: &PostLoginAction) -> String {
    match action {
        // An OIDC client's request is passed separately, sealed.
        PostLoginAction::ShowConfirmation | PostLoginAction::Client(_) | PostLoginAction::TestLogin => String::new(),
        // The web UI has its own page with the login methods.
        PostLoginAction::Ui { .. } => String::new(),
        PostLoginAction::VclusterCli => "?cli=true".into(),
        PostLoginAction::Device { code } => format!("?device={code}"),
        PostLoginAction::Code { challenge, port, state } => {
            let port = port.map(|port| format!("&port={port}")).unwrap_or_default();
            format!("?challenge={challenge}{port}&state={state}")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_returns_only_to_a_page_of_the_ui() {
        for good in ["/ui/", "/ui/tenants/a?tab=logs&q=..#top", "/ui/a?next=//b/../c"] {
            assert!(is_ui_path(good), "{good}");
        }
        let long = format!("/ui/{}", "a".repeat(MAX_UI_PATH_BYTES));
        for bad in [
            "https://evil.example/ui/",
            "//evil.example/ui/",
            "/uix",
            "ui/",
            "/ui/../kubernetes/cluster/eu",
            "/ui/%2E./x",
            "/ui/..\\x",
            "/ui/.\t./x",
            "/ui/\r\nset-cookie: a=b",
            long.as_str(),
        ] {
            assert!(!is_ui_path(bad), "{bad}");
        }
    }

    #[test]
    fn post_login_action_round_trips_through_query() {
        let challenge = "A".repeat(43);
        let code = |port, state: &str| PostLoginAction::Code {
            challenge: challenge.clone(),
            port,
            state: state.into(),
        };
        let device = PostLoginAction::Device {
            code: "BCDFG-HJKLM".into(),
        };
        for want in [
            PostLoginAction::ShowConfirmation,
            PostLoginAction::VclusterCli,
            device,
            code(None, ""),
            code(Some(40_000), "a_-9"),
        ] {
            let query = to_query(&want);
            let query = Query::parse(query.trim_start_matches('?')).unwrap();
            assert_eq!(parse_action(&query).unwrap(), want);
        }
        for bad in ["device=x", "challenge=short", "device=AAAAA-AAAAA"] {
            assert!(parse_action(&Query::parse(bad).unwrap()).is_err(), "{bad}");
        }
        for bad in [
            "port=80",
            "port=x",
            "port=65536",
            "state=a%26b",
            &format!("state={}", "a".repeat(129)),
        ] {
            let query = format!("challenge={challenge}&{bad}");
            assert!(parse_action(&Query::parse(&query).unwrap()).is_err(), "{bad}");
        }
    }
}
