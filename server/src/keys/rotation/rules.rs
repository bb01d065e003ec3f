//! Decides when the keyring may change. No two members are ever more than one generation apart.

use super::delivery::Delivery;
use crate::keys::keyring::Keyring;
use hanse_api::fleet::keyring::{KeyringStatus, KeyringStep, ServerKeyState};
use hanse_gateway::KeyringError;
use serde::{Deserialize, Serialize};

/// What a server tells its peers about its keyring.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct KeyReport {
    pub(crate) generation: u64,
    pub(super) digest: String,
    /// Generation of the CAs that the process started with.
    pub(super) loaded_ca_generation: u64,
    /// The public key for which a keyring is encrypted.
    pub(super) recipient: String,
    /// The connected agents that have confirmed the latest step of a CA rotation.
    pub(super) agents: Vec<String>,
    /// The same for nodes, by claim UID.
    pub(super) nodes: Vec<String>,
}

/// The state of the installation as one server sees it.
pub(super) struct Survey {
    pub(super) keyring: Keyring,
    pub(super) delivery: Delivery,
    /// Revision of the delivery, or 0 if there is none.
    pub(super) revision: i64,
    /// The name of each member, and its report if it sent one.
    pub(super) members: Vec<(String, Option<KeyReport>)>,
}

impl Survey {
    pub(super) fn reports(&self) -> impl Iterator<Item = &KeyReport> {
        self.members.iter().filter_map(|(_, report)| report.as_ref())
    }

    /// Returns true if the server is about to receive a newer keyring.
    fn has_delivery(&self, report: &KeyReport) -> bool {
        self.delivery.generation > report.generation && self.delivery.envelopes.contains_key(&report.recipient)
    }

    pub(super) fn state(&self, report: Option<&KeyReport>) -> ServerKeyState {
        match report {
            None => ServerKeyState::Unknown,
            Some(report) if report.digest != self.keyring.digest() || self.has_delivery(report) => {
                ServerKeyState::OutOfSync
            }
            Some(report) if report.loaded_ca_generation != self.keyring.ca_generation() => {
                ServerKeyState::RestartRequired
            }
            Some(_) => ServerKeyState::Current,
        }
    }

    /// Returns the keyring to deliver without a request: the current one if a server has missed it, or its successor
    /// once every member has the next encryption key.
    pub(super) fn plan(&self) -> Option<Keyring> {
        let generation = self.keyring.generation();
        let is_ahead = |report: &KeyReport| {
            report.generation > generation || (self.delivery.generation > generation && self.has_delivery(report))
        };
        if self.reports().any(is_ahead) {
            return None;
        }

        if self
            .reports()
            .any(|report| report.generation < generation && !self.has_delivery(report))
        {
            return Some(self.keyring.clone());
        }

        self.keyring.with_next_key_active().filter(|_| self.all_have_keyring())
    }

    /// Returns true if every member has stored this server's keyring, and so uses its encryption keys.
    pub(super) fn all_have_keyring(&self) -> bool {
        let mut states = self.members.iter().map(|(_, report)| self.state(report.as_ref()));
        states.all(|state| matches!(state, ServerKeyState::Current | ServerKeyState::RestartRequired))
    }
}

/// Returns the reason why it is too early for `step`, as an error. `force` ignores agents and nodes, but no server.
pub(super) fn check(status: &KeyringStatus, step: KeyringStep, force: bool) -> Result<(), KeyringError> {
    let require_none = |state, remedy: &str| {
        let names = status.servers_in(state).join(", ");
        if names.is_empty() {
            return Ok(());
        }
        Err(KeyringError::Rejected(format!("{remedy}: {names}")))
    };

    require_none(
        ServerKeyState::Unknown,
        "every server must take part; start, upgrade or remove these",
    )?;
    require_none(
        ServerKeyState::OutOfSync,
        "these servers have another keyring; retry, or check their logs",
    )?;

    if matches!(
        step,
        KeyringStep::RotateEncryptionKey | KeyringStep::DeleteEncryptionKey
    ) {
        return Ok(());
    }
    require_none(
        ServerKeyState::RestartRequired,
        "restart these servers first, one at a time",
    )?;

    let agents = status.pending_agents.len();
    let nodes = status.pending_nodes.len();
    if force || agents + nodes == 0 {
        return Ok(());
    }
    Err(KeyringError::Rejected(format!(
        "{agents} agent(s) and {nodes} node(s) have not confirmed the previous step (see `hanse server keyring get`); \
         wait for them, or use --force and enrol them again"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::Timestamp;
    use hanse_api::fleet::keyring::ServerKeyStatus;
    use hanse_base::rng::SeededRng;

    #[test]
    fn force_skips_agents_and_nodes_but_never_servers() {
        use KeyringStep::{Reissue, RotateEncryptionKey};
        use ServerKeyState::{Current, OutOfSync, RestartRequired, Unknown};
        for (state, step, force, allowed) in [
            (Current, Reissue, false, false),
            (Current, Reissue, true, true),
            (RestartRequired, Reissue, true, false),
            (RestartRequired, RotateEncryptionKey, false, true),
            (OutOfSync, RotateEncryptionKey, true, false),
            (Unknown, RotateEncryptionKey, true, false),
        ] {
            let status = KeyringStatus {
                servers: vec![ServerKeyStatus {
                    name: "eu-1".into(),
                    state,
                }],
                pending_nodes: vec!["p-default/gpu".into()],
                ..KeyringStatus::default()
            };
            assert_eq!(check(&status, step, force).is_ok(), allowed, "{state:?} {step:?}");
        }
    }

    #[test]
    fn key_is_activated_only_when_every_member_has_it_and_is_redelivered_after_a_restart() {
        let first = Keyring::new(Default::default(), [7; 32]);
        let added = first
            .after(
                KeyringStep::RotateEncryptionKey,
                &SeededRng::new(1),
                Timestamp::default(),
            )
            .unwrap();
        let report = |keyring: &Keyring, recipient: &str| {
            Some(KeyReport {
                generation: keyring.generation(),
                digest: keyring.digest(),
                recipient: recipient.into(),
                ..KeyReport::default()
            })
        };
        for (peer, delivered, planned) in [
            (report(&added, "b"), 1, Some(2)),
            (report(&added, "b"), 2, None),
            (None, 1, None),
            (report(&first, "b"), 1, None),
            (report(&first, "restarted"), 1, Some(1)),
        ] {
            let survey = Survey {
                keyring: added.clone(),
                delivery: Delivery {
                    generation: delivered,
                    ca_bundle: String::new(),
                    envelopes: [("b".into(), String::new())].into(),
                },
                revision: 1,
                members: vec![("a".into(), report(&added, "a")), ("b".into(), peer)],
            };
            assert_eq!(survey.plan().map(|keyring| keyring.generation()), planned);
        }
    }
}
