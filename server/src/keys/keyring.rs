//! The keys that all servers share: the CA and the encryption keys (`docs/design/keys.md`).
//!
//! They are in the files `tls.ca`, `tls.ca_key` and `tls.seal_key` until the first change. From then on they are in
//! one file, so that each change is atomic.

use crate::config::TlsConfig;
use crate::error::ServerError;
use crate::files;
use data_encoding::HEXLOWER;
use hanse_api::Timestamp;
use hanse_api::fleet::intent::KeyPair;
use hanse_api::fleet::keyring::{KeyInfo, KeyRole, KeyringStep};
use hanse_base::BoxError;
use hanse_base::rng::Rng;
use hanse_crypto::pki::{Ca, PkiError, cert_expiry, load_certs, sha256_hex};
use hanse_crypto::renewal::DEFAULT_LIFETIME_SECONDS;
use hanse_crypto::seal::{ID_LEN, KEY_LEN, SealError, Sealer, key_id};
use hanse_gateway::KeyringError;
use hanse_os::fs::{FileMode, write_atomic};
use hanse_tunnel::{Credentials, ca_bundle};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use zeroize::Zeroizing;

/// Maximum number of encryption keys. Opening a value may try each of them.
const MAX_ENCRYPTION_KEYS: usize = 64;
/// Lifetime of a new CA.
const CA_DAYS: u32 = 3650;
const PRIVATE: FileMode = FileMode::Exact(0o600);
const PUBLIC: FileMode = FileMode::Exact(0o644);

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

fn write(description: &'static str, path: &Path, content: &[u8], mode: FileMode) -> Result<(), ServerError> {
    write_atomic(path, content, mode)
        .map_err(|error| files::file_error(description, path, format!("cannot be written: {error}")))
}

fn read_seal_key(path: &Path) -> Result<Key, ServerError> {
    let invalid = |reason| files::file_error("the seal key", path, reason);
    files::check_secret("the seal key", path)?;
    let bytes = Zeroizing::new(std::fs::read(path).map_err(|error| invalid(format!("cannot be read: {error}")))?);
    Key::try_from(bytes.as_slice())
        .map_err(|_| invalid(format!("must be {KEY_LEN} bytes long, but has {}", bytes.len())))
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

    /// Reads a server's keyring. It writes nothing.
    ///
    /// # Errors
    ///
    /// Returns an error if a file is unreadable, invalid or readable by others.
    pub fn load(tls: &TlsConfig) -> Result<Self, ServerError> {
        let path = tls.keyring_path();
        if !matches!(path.try_exists(), Ok(false)) {
            let text = Zeroizing::new(files::read_secret("the keyring", &path)?);
            let reason = "is damaged: replace it with the output of `hanse server keyring export` on another server";
            // The parser's message could quote a key.
            return serde_json::from_str(&text).map_err(|_| files::file_error("the keyring", &path, reason.into()));
        }

        let ca = KeyPair {
            cert: files::read_public("the CA certificate", &tls.ca)?,
            key: files::read_secret("the CA key", &tls.ca_key)?,
        };
        let seal_key = read_seal_key(&tls.seal_key)?;

        let certs = ca
            .cert
            .find("-----BEGIN")
            .and_then(|start| ca.cert.get(start..))
            .unwrap_or_default();
        let pair = Credentials::from_pem(certs, &ca.key, certs);
        let pair = pair.map_err(|error| ServerError::component("loading the CA", error))?;
        if !pair.key_matches() {
            let reason = format!(
                "does not match tls.ca: if the CA was rotated, save the output of `hanse server keyring export` as {}",
                path.display()
            );
            return Err(files::file_error("the CA key", &tls.ca_key, reason));
        }

        Ok(Self::new(
            KeyPair {
                cert: certs.to_owned(),
                key: ca.key,
            },
            seal_key,
        ))
    }

    /// Writes the key files of a new server.
    ///
    /// # Errors
    ///
    /// Returns an error if a file cannot be written.
    pub fn install(&self, tls: &TlsConfig) -> Result<(), ServerError> {
        if self.generation > 0 || tls.keyring_path().exists() {
            self.save(tls)?;
        }
        write("the CA key", &tls.ca_key, self.ca.key.as_bytes(), PRIVATE)?;
        write("the seal key", &tls.seal_key, &self.active_key, PRIVATE)?;
        self.save_bundle(tls)
    }

    fn save(&self, tls: &TlsConfig) -> Result<(), ServerError> {
        write(
            "the keyring (tls.keyring)",
            &tls.keyring_path(),
            self.export()?.as_bytes(),
            PRIVATE,
        )
    }

    fn save_bundle(&self, tls: &TlsConfig) -> Result<(), ServerError> {
        write("the CA certificate", &tls.ca, self.ca_pem().as_bytes(), PUBLIC)
    }

    /// Returns the content of the keyring file.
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

    /// Returns the ID of the newest key, which another server may already use. Keys are never removed, so a keyring
    /// with this key opens everything in the store.
    pub(crate) fn newest_key_id(&self) -> [u8; ID_LEN] {
        key_id(self.next_key.as_ref().unwrap_or(&self.active_key))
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
            })
        };
        self.certificates()
            .map(describe)
            .collect::<Result<_, _>>()
            .map_err(ca_error)
    }

    pub(crate) fn encryption_keys(&self) -> Vec<KeyInfo> {
        let describe = |(role, key)| KeyInfo {
            id: HEXLOWER.encode(&key_id(key)),
            role,
            expires: None,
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
            (KeyringStep::AddEncryptionKey, _) => {
                if self.next_key.is_some() {
                    return reject(
                        "the key that was added last is not active yet; see `hanse server keyring get`".into(),
                    );
                }
                if self.keys().count() >= MAX_ENCRYPTION_KEYS {
                    return reject(format!("the limit of {MAX_ENCRYPTION_KEYS} encryption keys is reached"));
                }
                next.next_key = Some(*Sealer::generate(rng));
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

/// The latest keyring that this server has stored. Clones share it.
#[derive(Clone, Debug)]
pub struct SharedKeyring {
    current: Arc<Mutex<Keyring>>,
    sealer: Sealer,
}

impl SharedKeyring {
    pub(crate) fn new(keyring: Keyring) -> Result<Self, ServerError> {
        Ok(Self {
            sealer: keyring.sealer()?,
            current: Arc::new(Mutex::new(keyring)),
        })
    }

    /// Returns a copy of the keyring.
    pub fn current(&self) -> Keyring {
        self.current.lock().clone()
    }

    /// Returns a sealer that follows the keyring.
    pub(crate) fn sealer(&self) -> Sealer {
        self.sealer.clone()
    }

    /// Stores `next` and uses its encryption keys, unless it is not newer. Its CAs are used after a restart.
    pub(crate) fn adopt(&self, next: Keyring, tls: &TlsConfig) -> Result<(), ServerError> {
        let mut current = self.current.lock();
        if next.generation <= current.generation {
            return Ok(());
        }
        if !next.has_key(&current.newest_key_id()) {
            let reason = "it lacks an encryption key of this server; give all servers the same keyring file";
            return Err(ServerError::component("accepting a new keyring", reason));
        }

        next.save(tls)?;
        next.update_sealer(&self.sealer)?;
        let restart_required = next.ca_generation != current.ca_generation;
        if restart_required && let Err(error) = next.save_bundle(tls) {
            tracing::warn!(%error, "tls.ca is out of date; the server no longer reads it, but clients may");
        }

        tracing::info!(generation = next.generation, restart_required, "stored a new keyring");
        *current = next;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use KeyringStep::{AddCa, AddEncryptionKey, Reissue, RetireCa};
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
        let added = first.after(AddEncryptionKey, &rng, NOW).unwrap();
        assert!(added.after(AddEncryptionKey, &rng, NOW).is_err());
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
    fn keyring_is_adopted_only_if_it_is_newer_loses_no_key_and_was_stored() {
        let dir = tempfile::tempdir().unwrap();
        let rng = SeededRng::new(1);
        let first = first();
        let paths =
            ["ca", "ca_key", "cert", "key", "seal_key"].map(|name| format!("{name} = {:?}\n", dir.path().join(name)));
        let tls: TlsConfig = toml::from_str(&paths.concat()).unwrap();
        first.install(&tls).unwrap();
        let shared = SharedKeyring::new(Keyring::load(&tls).unwrap()).unwrap();
        let added = first.after(AddEncryptionKey, &rng, NOW).unwrap();
        let unwritable = TlsConfig {
            keyring: Some(dir.path().join("missing/keyring")),
            ..tls.clone()
        };
        assert!(shared.adopt(added.clone(), &unwritable).is_err());
        assert_eq!(shared.current(), first);
        shared.adopt(added.clone(), &tls).unwrap();
        shared.adopt(first.clone(), &tls).unwrap();
        let fork = first.after(AddEncryptionKey, &rng, NOW).unwrap();
        assert!(shared.adopt(fork.with_next_key_active().unwrap(), &tls).is_err());
        assert_eq!(Keyring::load(&tls).unwrap(), added);
    }
}
