//! Asks a provider about an account, by using its refresh token (OpenID Connect Core, section 12).

use super::claims::{ClaimsError, map_claims};
use super::http::HttpError;
use super::identity_check::{Answer, Reply, TokenUse};
use super::provider::{OidcClient, Provider, ProviderTokenResponse, flatten_claims};
use hanse_auth::authn::id_token::ProviderError;
use http::StatusCode;
use openidconnect::core::CoreErrorResponseType;
use openidconnect::{
    OAuth2TokenResponse as _, RefreshToken, RequestTokenError, StandardErrorResponse, TokenResponse as _,
};
use serde_json::Map;

/// Maximum number of characters of a provider's error that are stored.
const MAX_ERROR_CHARS: usize = 200;

type TokenError = RequestTokenError<HttpError, StandardErrorResponse<CoreErrorResponseType>>;

impl Provider {
    /// Asks the provider about the account `subject`, whose refresh token is `secret`.
    pub(crate) async fn revalidate(&self, subject: &str, secret: &str) -> Reply {
        let client = match self.reachable_client().await {
            Ok(client) => client,
            Err(reason) => return Reply::failed(reason, TokenUse::Unused),
        };

        let token = RefreshToken::new(secret.to_owned());
        let Ok(request) = client.exchange_refresh_token(&token) else {
            return Reply::failed("the provider has no token endpoint".into(), TokenUse::Unused);
        };
        let response = match request.request_async(&self.http).await {
            Ok(response) => response,
            Err(error) => return classify_error(error, secret),
        };

        // A new token must be stored even if the rest of the response is unusable.
        let token = TokenUse::Accepted(self.refresh_token(&response));
        let answer = match self.read_account(&client, subject, &response).await {
            Ok(answer) => answer,
            Err(ProviderError::Refused(reason) | ProviderError::Unreachable(reason)) => Answer::Failed(reason),
        };
        Reply { answer, token }
    }

    /// Returns the client if the provider responds now.
    ///
    /// A token request without a response leaves it unknown whether the token was replaced, and a later refusal then
    /// suspends the user only after a delay. So no token is sent during an outage.
    async fn reachable_client(&self) -> Result<OidcClient, String> {
        let url = self.discovery_url();
        let status = self.http.get(&url).await?.status();
        if status != StatusCode::OK {
            return Err(format!("{url} responded with {status}"));
        }

        let discovered = self.metadata().await;
        let discovered = discovered.map_err(|_| "the provider's metadata or keys are unusable".to_owned())?;
        Ok(self.client(&discovered))
    }

    /// Reads the account's current claims from the response to a refresh, and from the UserInfo endpoint.
    async fn read_account(
        &self,
        client: &OidcClient,
        subject: &str,
        response: &ProviderTokenResponse,
    ) -> Result<Answer, ProviderError> {
        let mut claims = match response.id_token() {
            Some(token) => flatten_claims(&self.verify_id_token(token, &self.settings.client_id, None).await?)?,
            None => Map::from_iter([("sub".to_owned(), subject.into())]),
        };
        if claims.get("sub").is_none_or(|sub| sub != subject) {
            return Ok(Answer::Failed(
                "the provider sent an ID token of another account".into(),
            ));
        }
        self.add_user_info(client, response.access_token(), &mut claims).await?;

        // Without an ID token, a missing claim may be one that the provider sends only there.
        let is_complete = response.id_token().is_some();
        let has_groups = is_complete || claims.contains_key(&self.settings.groups_claim);
        Ok(match map_claims(&self.settings, &claims) {
            Ok(user) if has_groups => Answer::Confirmed(user.sso_groups(&[])),
            Ok(_) => Answer::ConfirmedWithoutGroups,
            Err(ClaimsError::NotAllowed(reason)) if is_complete => Answer::NotAllowed(reason),
            Err(ClaimsError::NotAllowed(reason) | ClaimsError::Unusable(reason)) => Answer::Failed(reason),
        })
    }
}

/// Returns what the failure of a request with the refresh token `secret` means.
fn classify_error(error: TokenError, secret: &str) -> Reply {
    match error {
        RequestTokenError::ServerResponse(response) => {
            // Some providers quote the token.
            let text = response.to_string().replace(secret, "TOKEN");
            let text: String = text.chars().filter(|c| !c.is_control()).take(MAX_ERROR_CHARS).collect();
            let answer = match response.error() {
                CoreErrorResponseType::InvalidGrant => Answer::InvalidGrant(text),
                CoreErrorResponseType::InvalidClient | CoreErrorResponseType::UnauthorizedClient => {
                    Answer::Failed(format!("the provider rejected the client ID or secret ({text})"))
                }
                _ => Answer::Failed(format!("the provider responded with {text}")),
            };
            let token = TokenUse::Unused;
            Reply { answer, token }
        }
        RequestTokenError::Request(error) if error.is_declined => Reply::failed(error.to_string(), TokenUse::Unused),
        RequestTokenError::Request(error) => Reply::failed(error.to_string(), TokenUse::Unknown),
        // The response may contain tokens.
        RequestTokenError::Parse(..) | RequestTokenError::Other(_) => {
            Reply::failed("the provider returned a malformed response".into(), TokenUse::Unknown)
        }
    }
}
