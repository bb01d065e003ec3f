//! Re-enrolment after revocation. A revoked agent logs the remedy and enrols again as soon as a new token is available.
//!
//! Tenant processes keep running meanwhile, without access to their store. The administrator who revoked the agent
//! decides what happens to them.

use crate::config::AgentConfig;
use crate::error::AgentError;
use crate::identity::server_list::KnownServers;
use crate::identity::{load, re_enrol};
use crate::replica::records::StateFiles;
use hanse_base::clock::{SharedClock, timeout};
use hanse_base::supervisor::error_chain;
use hanse_tunnel::{Dialer, EnrolmentToken, Settings};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Time that a rejection must persist before it is treated as a revocation. A server that has not yet seen a new
/// enrolment briefly rejects the agent.
const REVOCATION_GRACE: Duration = Duration::from_secs(1);
/// Interval between checks for a new token.
const TOKEN_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Task that detects revocation and re-enrols the agent.
pub(crate) struct ReEnrolment {
    pub(crate) config: AgentConfig,
    pub(crate) state: StateFiles,
    pub(crate) settings: Settings,
    pub(crate) clock: SharedClock,
    pub(crate) servers: Arc<KnownServers>,
    pub(crate) dialer: Dialer,
}

impl ReEnrolment {
    /// Runs for as long as the dialer exists.
    pub(crate) async fn run(&self) {
        let mut revoked = self.dialer.revoked();
        // IDs of tokens that have already been used or rejected.
        let mut tried_tokens = BTreeSet::new();
        while revoked.wait_for(|revoked| *revoked).await.is_ok() {
            if self.accepted_within(&mut revoked, REVOCATION_GRACE).await {
                continue;
            }
            tracing::error!("{}", revocation_message(&self.config));
            loop {
                if let Err(error) = self.adopt_shared_credentials().await {
                    tracing::warn!(
                        error = error_chain(&error),
                        "cannot load the credentials of the replicas"
                    );
                }
                self.try_re_enrol(&mut tried_tokens).await;
                if self.accepted_within(&mut revoked, TOKEN_POLL_INTERVAL).await {
                    break;
                }
            }
            tracing::info!(cluster = self.config.cluster, "the servers accept this agent again");
        }
    }

    /// Uses the stored credentials, because another replica may have enrolled again.
    async fn adopt_shared_credentials(&self) -> Result<(), AgentError> {
        if self.state.shared.is_none() {
            return Ok(());
        }
        let credentials = load(&self.config, &self.state).await?;
        self.dialer.renew(&credentials).map_err(AgentError::Tunnel)
    }

    /// Returns true if a server accepts the agent within `limit`.
    async fn accepted_within(&self, revoked: &mut watch::Receiver<bool>, limit: Duration) -> bool {
        let accepted = async { revoked.wait_for(|revoked| !*revoked).await.map(|_good| ()) };
        timeout(self.clock.as_ref(), limit, accepted).await.is_ok()
    }

    /// Enrols with the token in the configured file, unless that token has already been tried.
    async fn try_re_enrol(&self, tried_tokens: &mut BTreeSet<String>) {
        let file = self.config.enrolment_token_file.as_ref();
        let text = file.and_then(|file| std::fs::read_to_string(file).ok());
        let Some(token) = text.and_then(|text| EnrolmentToken::parse(&text).ok()) else {
            return;
        };
        if tried_tokens.contains(token.id()) {
            return;
        }

        let servers = self.servers.current().enrolment_addresses();
        let enrolled = re_enrol(&self.config, &self.state, &token, &servers, &self.settings, &self.clock).await;
        let renewed = match enrolled {
            Ok(credentials) => self.dialer.renew(&credentials).map_err(|error| error_chain(&error)),
            // The token pins a CA that no longer signs.
            Err(AgentError::Enrolment(error)) if error.is_unknown_ca() => Err(error_chain(&error)),
            // No server was reachable or the response was lost, so retry with the same token.
            Err(error) if error.retryable() => {
                tracing::warn!(
                    token_id = token.id(),
                    error = error_chain(&error),
                    "enrolment failed; retrying"
                );
                return;
            }
            Err(error) => Err(error_chain(&error)),
        };

        tried_tokens.insert(token.id().to_owned());
        match renewed {
            Ok(()) => tracing::info!(cluster = self.config.cluster, token_id = token.id(), "re-enrolled"),
            Err(error) => tracing::error!(
                token_id = token.id(),
                error,
                "re-enrolment with this token failed; create a new one"
            ),
        }
    }
}

/// Returns a message that explains the revocation and how to recover.
fn revocation_message(config: &AgentConfig) -> String {
    let cluster = &config.cluster;
    let instruction = match &config.enrolment_token_file {
        Some(file) => format!("`hanse agent token create --cluster {cluster}` into {}", file.display()),
        None => format!(
            "`hanse agent token create --cluster {cluster}` into a file, set enrolment_token_file to that file and \
             restart the agent"
        ),
    };
    format!(
        "the servers refuse this agent: it was revoked, or another agent of cluster {cluster} has enrolled since, or \
         it is not registered, or its certificate expired too long ago, or the CA was rotated while it was offline. \
         To bring it back, put the output of {instruction}"
    )
}
