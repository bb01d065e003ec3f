//! Sealed login state that browsers and clients carry between steps.
//!
//! Each value is encrypted, authenticated and expires. Any server in any region can therefore continue a login that
//! another one started, and starting a login stores nothing.

use hanse_api::Timestamp;
use hanse_auth::sealed::Sealed;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A login in progress. The browser stores it in a cookie.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct LoginAttempt {
    /// Unique ID, used to prevent replay.
    pub(crate) id: String,
    /// ID of the chosen provider. A callback from any other provider is rejected.
    pub(crate) provider: String,
    /// OAuth `state` of the authorization request.
    pub(crate) state: String,
    /// OIDC `nonce` of the authorization request.
    pub(crate) nonce: String,
    /// PKCE code verifier.
    pub(crate) verifier: String,
    /// Action to perform after the login.
    pub(crate) action: PostLoginAction,
    /// Store revision at the start of the login. A later logout invalidates the attempt.
    pub(crate) start_revision: i64,
    /// Expiry time.
    pub(crate) expires: Timestamp,
}

/// Action to perform after a browser login.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PostLoginAction {
    /// Show a confirmation page.
    ShowConfirmation,
    /// Send an access key to the local port of the `vcluster` CLI.
    VclusterCli,
    /// Give a code to a CLI, through a loopback port or by copy and paste. Only that client can exchange it for an
    /// access key.
    Code {
        /// PKCE challenge: SHA-256 of the client's verifier, in base64url.
        challenge: String,
        /// The client's port on the loopback address.
        port: Option<u16>,
        /// Value by which the client recognizes its own request.
        state: String,
    },
    /// Start a browser session, and redirect to the web UI.
    Ui {
        /// Path and query of a page of the web UI.
        path: String,
    },
    /// Ask the user to approve a device.
    Device {
        /// User code that the device shows.
        code: String,
    },
    /// Redirect to an OIDC client with an authorization code.
    Client(Box<AuthorizationRequest>),
    /// Show the result of a test login, without logging in.
    TestLogin,
}

/// Permission to run a test login with a provider, even a disabled one.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct TestLoginTicket {
    /// ID of the provider.
    pub(crate) provider: String,
    /// Expiry time.
    pub(crate) expires: Timestamp,
}

impl Sealed for TestLoginTicket {
    const PURPOSE: &'static [u8] = b"hanse oidc test login";
    const TTL: Duration = Duration::from_secs(3600);

    fn expires(&self) -> Timestamp {
        self.expires
    }
}

/// A validated authorization request from an OIDC client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AuthorizationRequest {
    /// Client ID.
    pub(crate) client: String,
    /// UID of the client, so that a later client with the same ID cannot complete the request.
    #[serde(default)]
    pub(crate) client_uid: String,
    /// Redirect URI.
    pub(crate) redirect: String,
    /// Requested scopes.
    pub(crate) scopes: Vec<String>,
    /// OAuth `state`, returned to the client unchanged.
    pub(crate) state: String,
    /// Nonce to include in the ID token.
    pub(crate) nonce: String,
    /// PKCE challenge: SHA-256 of the client's verifier, in base64url.
    pub(crate) challenge: String,
    /// True if the user must authenticate again, even with an active provider session (`prompt=login`).
    pub(crate) force_login: bool,
    /// Maximum time since the user last authenticated, in seconds.
    #[serde(default)]
    pub(crate) max_age: Option<u64>,
    /// Expiry time.
    pub(crate) expires: Timestamp,
}

impl Sealed for AuthorizationRequest {
    const PURPOSE: &'static [u8] = b"hanse oidc authorization request";
    const TTL: Duration = Duration::from_secs(600);

    fn expires(&self) -> Timestamp {
        self.expires
    }
}

/// An authorization code, which an OIDC client exchanges for tokens.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AuthorizationCode {
    /// Unique ID, used to prevent replay.
    pub(crate) id: String,
    /// The authorization request. Only its client may use the code.
    pub(crate) request: AuthorizationRequest,
    /// Name of the user.
    pub(crate) user: String,
    /// UID of the user.
    pub(crate) uid: String,
    /// Name of the provider session.
    #[serde(default)]
    pub(crate) session: String,
    /// Email address that the provider has verified.
    #[serde(default)]
    pub(crate) verified_email: String,
    /// Time at which the user authenticated at the provider, if reported.
    pub(crate) auth_time: Option<Timestamp>,
    /// Value of `LoginHandler::removal_secret` at the login.
    #[serde(default)]
    pub(crate) removal_secret: String,
    /// Expiry time.
    pub(crate) expires: Timestamp,
}

impl Sealed for AuthorizationCode {
    const PURPOSE: &'static [u8] = b"hanse oidc code";
    const TTL: Duration = Duration::from_secs(60);

    fn expires(&self) -> Timestamp {
        self.expires
    }
}

/// A refresh token.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct RefreshToken {
    /// Name of the OidcGrant that the token refreshes.
    pub(crate) grant: String,
    /// Refresh count of the grant when the token was issued. The next refresh supersedes the token.
    pub(crate) refresh_count: u64,
    /// Expiry time.
    pub(crate) expires: Timestamp,
}

impl Sealed for RefreshToken {
    const PURPOSE: &'static [u8] = b"hanse oidc refresh token";
    /// Unused: the grant determines the lifetime.
    const TTL: Duration = Duration::ZERO;

    fn expires(&self) -> Timestamp {
        self.expires
    }
}

/// An access token. It is valid only at the UserInfo endpoint, for one grant.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct AccessToken {
    /// Name of the OidcGrant.
    pub(crate) grant: String,
    /// Expiry time.
    pub(crate) expires: Timestamp,
}

impl Sealed for AccessToken {
    const PURPOSE: &'static [u8] = b"hanse oidc access token";
    const TTL: Duration = Duration::from_secs(600);

    fn expires(&self) -> Timestamp {
        self.expires
    }
}

impl Sealed for LoginAttempt {
    const PURPOSE: &'static [u8] = b"hanse oidc attempt";
    const TTL: Duration = Duration::from_secs(600);

    fn expires(&self) -> Timestamp {
        self.expires
    }
}

/// A one-time code that the CLI with the matching PKCE verifier exchanges for an access key.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct CliLoginCode {
    /// Unique ID, used to prevent replay.
    pub(crate) id: String,
    /// Name of the user.
    pub(crate) user: String,
    /// UID of the user.
    pub(crate) uid: String,
    /// Name of the provider session.
    #[serde(default)]
    pub(crate) session: String,
    /// PKCE challenge: SHA-256 of the client's verifier, in base64url.
    pub(crate) challenge: String,
    /// Value of `LoginHandler::removal_secret` at the login.
    #[serde(default)]
    pub(crate) removal_secret: String,
    /// Expiry time.
    pub(crate) expires: Timestamp,
}

impl Sealed for CliLoginCode {
    const PURPOSE: &'static [u8] = b"hanse login grant";
    const TTL: Duration = Duration::from_secs(300);

    fn expires(&self) -> Timestamp {
        self.expires
    }
}

/// Device code of a pending device login. Only the device has it, so only the device can collect the access key.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct DeviceCode {
    /// User code that the device shows.
    pub(crate) code: String,
    /// Expiry time.
    pub(crate) expires: Timestamp,
}

impl Sealed for DeviceCode {
    const PURPOSE: &'static [u8] = b"hanse login device";
    const TTL: Duration = Duration::from_secs(600);

    fn expires(&self) -> Timestamp {
        self.expires
    }
}

/// A pending prompt for a logged-in user to approve a device.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct DeviceConfirmation {
    /// Unique ID, used to prevent replay.
    pub(crate) id: String,
    /// Name of the user.
    pub(crate) user: String,
    /// UID of the user.
    pub(crate) uid: String,
    /// Name of the provider session.
    #[serde(default)]
    pub(crate) session: String,
    /// User code that the device shows.
    pub(crate) code: String,
    /// Value of `LoginHandler::removal_secret` at the login.
    #[serde(default)]
    pub(crate) removal_secret: String,
    /// Expiry time.
    pub(crate) expires: Timestamp,
}

impl Sealed for DeviceConfirmation {
    const PURPOSE: &'static [u8] = b"hanse device confirmation";
    const TTL: Duration = Duration::from_secs(300);

    fn expires(&self) -> Timestamp {
        self.expires
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use base64::Engine as _;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;
    use hanse_auth::sealed::{MAX_SEALED_LEN, open, seal};
    use hanse_base::rng::SeededRng;
    use hanse_crypto::seal::Sealer;

    #[derive(Serialize, Deserialize)]
    struct Other {
        expires: Timestamp,
    }

    impl Sealed for Other {
        const PURPOSE: &'static [u8] = b"other";
        const TTL: Duration = Duration::from_secs(1);

        fn expires(&self) -> Timestamp {
            self.expires
        }
    }

    #[test]
    fn sealed_value_opens_only_unexpired_unmodified_and_as_its_own_type() {
        let rng = SeededRng::new(7);
        let sealer = Sealer::from_key(&Sealer::generate(&rng)).unwrap();
        let now = Timestamp::from_millis(1_000);
        let end = Timestamp::from_millis(2_000);
        let attempt = LoginAttempt {
            id: "1".into(),
            provider: "corp".into(),
            state: "s".into(),
            nonce: "n".into(),
            verifier: "v".into(),
            action: PostLoginAction::VclusterCli,
            start_revision: 1,
            expires: end,
        };
        let text = seal(&sealer, &rng, &attempt).unwrap();
        let opened: LoginAttempt = open(&sealer, now, &text).unwrap();
        assert_eq!((opened.id.as_str(), opened.action), ("1", PostLoginAction::VclusterCli));
        assert!(
            open::<LoginAttempt>(&sealer, end, &text).is_none(),
            "the value has expired"
        );
        assert!(
            open::<Other>(&sealer, now, &text).is_none(),
            "the value has another type"
        );
        let other = Sealer::from_key(&Sealer::generate(&rng)).unwrap();
        assert!(open::<LoginAttempt>(&other, now, &text).is_none());
        for i in 0..text.len() {
            let mut changed = text.clone().into_bytes();
            changed[i] = if changed[i] == b'A' { b'B' } else { b'A' };
            let changed = String::from_utf8(changed).unwrap();
            let same = URL_SAFE_NO_PAD.decode(&changed).ok() == URL_SAFE_NO_PAD.decode(&text).ok();
            assert!(
                same || open::<LoginAttempt>(&sealer, now, &changed).is_none(),
                "character {i}"
            );
        }
        assert!(open::<LoginAttempt>(&sealer, now, &"A".repeat(MAX_SEALED_LEN + 1)).is_none());
    }
}
