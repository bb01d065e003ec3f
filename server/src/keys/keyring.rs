//! The keys that all servers share: the CA and the encryption keys (`docs/design/keys.md`).
//!
//! This module has the keyring as a value, and `file` stores it.

mod file;

pub use file::{KeyringFile, SharedKeyring};

use crate::config::TlsConfig;
use crate::error::ServerError;
use crate::files;
use data_encoding::HEXLOWER;
use hanse_api::Timestamp;
use hanse_api::fleet::intent::KeyPair;
use hanse_api::fleet::keyring::{KeyInfo, KeyRole, KeyringStep};
use hanse_base::BoxError;
use hanse_base::clock::SharedClock;
use hanse_base::rng::Rng;
use hanse_crypto::pki::{Ca, PkiError, cert_expiry, load_certs, sha256_hex};
use hanse_crypto::renewal::DEFAULT_LIFETIME_SECONDS;
use hanse_crypto::seal::{KEY_LEN, KeyId, SealError, Sealer, key_id};
use hanse_gateway::KeyringError;
use hanse_tunnel::ca_bundle;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;
use zeroize::Zeroizing;

/// Maximum number of encryption keys.
const MAX_ENCRYPTION_KEYS: usize = 64;
/// Lifetime of a new CA.
const CA_DAYS: u32 = 3650;

type Key = [u8; KEY_LEN];

/// The CA that is trusted besides the active one.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum SecondCa {
    Next(KeyPair),
    Previous(String),
}

/// The CAs with their keys, and the encryption keys. Its serialized form is secret.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keyring {
    generation: u64,
    /// The generation in which the CAs last changed.
    ca_generation: u64,
    ca: KeyPair,
    second_ca: Option<SecondCa>,
    next_key: Option<Key>,
    active_key: Key,
    /// Newest first.
    previous_keys: Vec<Key>,
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Keyring(generation {})", self.generation)
    }
}

fn ca_error(error: PkiError) -> ServerError {
    ServerError::component("loading the CA", error)
}

fn seal_error(error: SealError) -> ServerError {
    ServerError::component("loading the encryption keys", error)
}

/// Returns the ID of an encryption key as users see it.
pub(crate) fn key_name(id: &[u8]) -> String {
    HEXLOWER.encode(id)
}

impl Keyring {
    /// Returns the keyring of a new installation.
    pub const fn new(ca: KeyPair, seal_key: [u8; KEY_LEN]) -> Self {
        Self {
            generation: 0,
            ca_generation: 0,
            ca,
            second_ca: None,
            next_key: None,
            active_key: seal_key,
            previous_keys: Vec::new(),
        }
    }

    /// Reads a server's keyring, through its key service if the file is encrypted. It writes nothing.
    ///
    /// # Errors
    ///
    /// Returns an error if a file is unreadable, invalid or readable by others, or if the key service fails.
    pub async fn load(tls: &TlsConfig, clock: &SharedClock) -> Result<Self, ServerError> {
        Ok(file::read(tls, clock).await?.0)
    }

    /// Returns the content of a keyring file that is not encrypted.
    ///
    /// # Errors
    ///
    /// Returns an error if serialization fails.
    pub fn export(&self) -> Result<Zeroizing<String>, ServerError> {
        let text = serde_json::to_string(self).map(Zeroizing::new);
        text.map_err(|error| ServerError::component("encoding the keyring", error))
    }

    pub(crate) const fn generation(&self) -> u64 {
        self.generation
    }

    pub(crate) const fn ca_generation(&self) -> u64 {
        self.ca_generation
    }

    pub(crate) const fn is_rotating_ca(&self) -> bool {
        self.second_ca.is_some()
    }

    fn certificates(&self) -> impl Iterator<Item = (KeyRole, &str)> {
        let second = self.second_ca.as_ref().map(|second| match second {
            SecondCa::Next(pair) => (KeyRole::Next, pair.cert.as_str()),
            SecondCa::Previous(cert) => (KeyRole::Previous, cert.as_str()),
        });
        std::iter::once((KeyRole::Active, self.ca.cert.as_str())).chain(second)
    }

    /// Returns the encryption keys, newest first.
    fn keys(&self) -> impl Iterator<Item = (KeyRole, &Key)> {
        let next = self.next_key.iter().map(|key| (KeyRole::Next, key));
        let previous = self.previous_keys.iter().map(|key| (KeyRole::Previous, key));
        next.chain([(KeyRole::Active, &self.active_key)]).chain(previous)
    }

    /// Returns the trusted CA certificates in PEM, beginning with the one that signs.
    pub fn ca_pem(&self) -> String {
        let pem: String = self
            .certificates()
            .flat_map(|(_, pem)| [pem.trim_end(), "\n"])
            .collect();
        ca_bundle::with_generation(self.ca_generation, &pem)
    }

    /// Returns the CA that signs. Its [`Ca::cert_pem`] is the whole of [`Self::ca_pem`].
    ///
    /// # Errors
    ///
    /// Returns an error if its certificate or key is invalid.
    pub fn ca(&self) -> Result<Ca, ServerError> {
        Ca::load(&self.ca_pem(), &self.ca.key).map_err(ca_error)
    }

    /// Reads the server's own certificate and key. After a rotation, the active CA signs the certificate again.
    ///
    /// # Errors
    ///
    /// Returns an error if a file is unreadable or invalid.
    pub fn server_pair(&self, tls: &TlsConfig, now: Timestamp) -> Result<KeyPair, ServerError> {
        let mut cert = files::read_public("the server's certificate", &tls.cert)?;
        if self.ca_generation > 0 {
            let ca = self.ca()?;
            let lifetime = Duration::from_secs(DEFAULT_LIFETIME_SECONDS);
            let renewed = load_certs(&cert).and_then(|chain| ca.renew(&chain[0], lifetime, now));
            cert = renewed.map_err(|error| ServerError::component("loading the server's certificate", error))?;
        }
        Ok(KeyPair {
            cert,
            key: files::read_secret("the server's key", &tls.key)?,
        })
    }

    /// Returns a sealer with all encryption keys.
    ///
    /// # Errors
    ///
    /// Returns an error if the cipher rejects a key.
    pub fn sealer(&self) -> Result<Sealer, ServerError> {
        let sealer = Sealer::from_key(&self.active_key).map_err(seal_error)?;
        self.update_sealer(&sealer)?;
        Ok(sealer)
    }

    fn update_sealer(&self, sealer: &Sealer) -> Result<(), ServerError> {
        let others = self.next_key.iter().chain(&self.previous_keys);
        sealer.set_keys(&self.active_key, others).map_err(seal_error)
    }

    /// Returns the ID of the newest key, which another server may already use.
    pub(crate) fn newest_key_id(&self) -> KeyId {
        key_id(self.next_key.as_ref().unwrap_or(&self.active_key))
    }

    /// Returns the ID of the key that is deleted next.
    pub(crate) fn oldest_key_id(&self) -> KeyId {
        key_id(self.previous_keys.last().unwrap_or(&self.active_key))
    }

    pub(crate) fn active_key_id(&self) -> KeyId {
        key_id(&self.active_key)
    }

    /// Returns the IDs of the keys that were active earlier, oldest first.
    pub(crate) fn previous_key_ids(&self) -> Vec<KeyId> {
        self.previous_keys.iter().rev().map(key_id).collect()
    }

    pub(crate) fn has_key(&self, id: &[u8]) -> bool {
        self.keys().any(|(_, key)| key_id(key) == id)
    }

    pub(crate) fn authorities(&self) -> Result<Vec<KeyInfo>, ServerError> {
        let describe = |(role, pem)| {
            let cert = load_certs(pem)?.swap_remove(0);
            Ok(KeyInfo {
                id: sha256_hex(&cert),
                role,
                expires: Some(cert_expiry(&cert)?),
                retirement: None,
            })
        };
        self.certificates()
            .map(describe)
            .collect::<Result<_, _>>()
            .map_err(ca_error)
    }

    pub(crate) fn encryption_keys(&self) -> Vec<KeyInfo> {
        let describe = |(role, key)| KeyInfo {
            id: key_name(&key_id(key)),
            role,
            expires: None,
            retirement: None,
        };
        self.keys().map(describe).collect()
    }

    /// Returns a hash that identifies the keyring and reveals no key.
    pub(crate) fn digest(&self) -> String {
        let cas: String = self.ca_pem().split_whitespace().collect();
        sha256_hex(&[cas.as_bytes(), &self.newest_key_id(), &self.generation.to_be_bytes()].concat())
    }

    /// Returns the keyring after `step`, or the reason why the step does not apply.
    pub(crate) fn after(&self, step: KeyringStep, rng: &dyn Rng, now: Timestamp) -> Result<Self, KeyringError> {
        let mut next = self.clone();
        next.generation += 1;

        let reject = |reason| Err(KeyringError::Rejected(reason));
        let expected = |step: &str| reject(format!("the next step is `hanse server keyring rotate-ca {step}`"));
        next.second_ca = match (step, &self.second_ca) {
            (KeyringStep::RotateEncryptionKey, _) => {
                if self.next_key.is_some() {
                    return reject(
                        "the key that was added last is not active yet; see `hanse server keyring get`".into(),
                    );
                }
                if self.keys().count() >= MAX_ENCRYPTION_KEYS {
                    return reject(format!(
                        "the limit of {MAX_ENCRYPTION_KEYS} encryption keys is reached; delete the oldest with \
                         `hanse server keyring delete-encryption-key`"
                    ));
                }
                next.next_key = Some(*Sealer::generate(rng));
                return Ok(next);
            }
            (KeyringStep::DeleteEncryptionKey, _) => {
                if next.previous_keys.pop().is_none() {
                    return reject("there is no retired encryption key".into());
                }
                return Ok(next);
            }
            (KeyringStep::AddCa, None) => {
                // With a new name, a client that lacks this CA reports an unknown issuer and not a bad signature.
                let ca = Ca::generate(&format!("Hanse {now} ({})", next.generation), CA_DAYS, now);
                Some(SecondCa::Next(ca.map_err(BoxError::from)?.key_pair()))
            }
            (KeyringStep::Reissue, Some(SecondCa::Next(ca))) => {
                next.ca = ca.clone();
                Some(SecondCa::Previous(self.ca.cert.clone()))
            }
            (KeyringStep::RetireCa, Some(SecondCa::Previous(_))) => None,
            (_, None) => return expected("add"),
            (_, Some(SecondCa::Next(_))) => return expected("reissue"),
            (_, Some(SecondCa::Previous(_))) => return expected("retire"),
        };

        next.ca_generation = next.generation;
        Ok(next)
    }

    /// Returns the keyring in which the next encryption key is active, if there is such a key.
    pub(crate) fn with_next_key_active(&self) -> Option<Self> {
        let mut next = self.clone();
        next.generation += 1;
        next.active_key = next.next_key.take()?;
        next.previous_keys.insert(0, self.active_key);
        Some(next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use KeyringStep::{AddCa, DeleteEncryptionKey, Reissue, RetireCa, RotateEncryptionKey};
    use hanse_base::rng::SeededRng;

    const NOW: Timestamp = Timestamp::from_millis(1_790_000_000_000);

    fn first() -> Keyring {
        Keyring::new(Ca::generate("test", 1, NOW).unwrap().key_pair(), [7; KEY_LEN])
    }

    #[test]
    fn ca_steps_have_one_order_and_consecutive_keyrings_trust_each_other() {
        let rng = SeededRng::new(1);
        let first = first();
        let steps = [AddCa, Reissue, RetireCa];
        let mut keyring = first.clone();
        for step in steps {
            for wrong in steps.into_iter().filter(|other| *other != step) {
                let error = keyring.after(wrong, &rng, NOW).unwrap_err();
                assert!(error.to_string().contains(step.name()));
            }
            let next = keyring.after(step, &rng, NOW).unwrap();
            assert!(next.ca_pem().contains(&keyring.ca.cert) && keyring.ca_pem().contains(&next.ca.cert));
            next.ca().unwrap();
            keyring = next;
        }
        assert!(!keyring.ca_pem().contains(&first.ca.cert));
    }

    #[test]
    fn servers_one_generation_apart_open_what_the_other_seals() {
        let rng = SeededRng::new(1);
        let first = first();
        let added = first.after(RotateEncryptionKey, &rng, NOW).unwrap();
        assert!(added.after(RotateEncryptionKey, &rng, NOW).is_err());
        let active = added.with_next_key_active().unwrap();
        let sealers = [first, added, active].map(|keyring| keyring.sealer().unwrap());
        for (writer, sealer) in sealers.iter().enumerate() {
            let sealed = sealer.seal(&rng, b"secret", b"").unwrap();
            for (reader, opener) in sealers.iter().enumerate() {
                assert_eq!(opener.open(&sealed, b"").is_ok(), (writer, reader) != (2, 0));
            }
        }
    }

    #[test]
    fn only_the_oldest_key_is_deleted_and_never_the_active_one() {
        let rng = SeededRng::new(1);
        let rotate = |keyring: &Keyring| {
            let added = keyring.after(RotateEncryptionKey, &rng, NOW).unwrap();
            added.with_next_key_active().unwrap()
        };
        let second = rotate(&first());
        let deleted = rotate(&second).after(DeleteEncryptionKey, &rng, NOW).unwrap();
        assert_eq!(deleted.previous_key_ids(), [second.active_key_id()]);
        assert!(first().after(DeleteEncryptionKey, &rng, NOW).is_err());
    }
}
