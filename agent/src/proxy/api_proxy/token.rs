//! Bearer token that the agent uses for an API server when it has no client certificate.

use crate::error::AgentError;
use crate::files;
use hanse_base::clock::Clock;
use http::HeaderValue;
use std::fmt;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// Time for which a token file's contents are cached. Kubernetes rotates service account tokens long before they
/// expire.
const CACHE_TTL: Duration = Duration::from_secs(60);

/// A bearer token.
pub struct Token {
    file: Option<PathBuf>,
    cached: Mutex<Option<(Duration, HeaderValue)>>,
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Token")
            .field("file", &self.file)
            .finish_non_exhaustive()
    }
}

impl Token {
    /// Creates a static token.
    ///
    /// # Errors
    ///
    /// Returns an error if the token is empty or not valid in a header.
    pub fn fixed(token: &str) -> Result<Self, AgentError> {
        Ok(Self {
            file: None,
            cached: Mutex::new(Some((Duration::ZERO, header(token)?))),
        })
    }

    /// Creates a token that is reloaded periodically from `file`.
    pub fn from_file(file: PathBuf) -> Self {
        Self {
            file: Some(file),
            cached: Mutex::default(),
        }
    }

    /// Returns the `Authorization` header value.
    ///
    /// # Errors
    ///
    /// Returns an error if the token file is missing or unreadable, or the token is not valid in a header.
    pub fn header(&self, clock: &dyn Clock) -> Result<HeaderValue, AgentError> {
        let mut cached = self.cached.lock().unwrap_or_else(PoisonError::into_inner);
        let now = clock.mono();
        if let Some((loaded_at, header)) = cached.as_ref()
            && (self.file.is_none() || now.saturating_sub(*loaded_at) < CACHE_TTL)
        {
            return Ok(header.clone());
        }

        let file = self.file.clone().unwrap_or_default();
        let content = files::read_optional(&file)?.unwrap_or_default();
        let fresh = header(&String::from_utf8_lossy(&content))?;
        *cached = Some((now, fresh.clone()));
        Ok(fresh)
    }
}

fn header(token: &str) -> Result<HeaderValue, AgentError> {
    let malformed = |reason: &str| AgentError::Malformed {
        what: "token for the API server",
        reason: reason.to_owned(),
    };

    let token = token.trim();
    if token.is_empty() {
        return Err(malformed("it is empty"));
    }

    let mut header = HeaderValue::from_str(&format!("Bearer {token}"))
        .map_err(|_secret| malformed("it contains characters that are invalid in a header"))?;
    header.set_sensitive(true);
    Ok(header)
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::Timestamp;
    use hanse_base::clock::testing::ManualClock;

    #[test]
    fn token_file_is_reloaded_and_errors_do_not_leak_the_token() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("token");
        std::fs::write(&file, "one\n").unwrap();
        let clock = ManualClock::new(Timestamp::from_millis(0));
        let token = Token::from_file(file.clone());
        assert_eq!(token.header(&clock).unwrap(), "Bearer one");
        std::fs::write(&file, "two").unwrap();
        assert_eq!(token.header(&clock).unwrap(), "Bearer one");
        clock.advance(CACHE_TTL);
        assert_eq!(token.header(&clock).unwrap(), "Bearer two");
        std::fs::write(&file, "sec\nret").unwrap();
        clock.advance(CACHE_TTL);
        let reason = token.header(&clock).unwrap_err().to_string();
        assert!(!reason.contains("sec"), "{reason}");
        assert!(Token::fixed(" ").is_err());
        assert_eq!(Token::fixed("a").unwrap().header(&clock).unwrap(), "Bearer a");
    }
}
