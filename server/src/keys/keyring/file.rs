//! Stores a server's keyring.
//!
//! The keys are in the files `tls.ca`, `tls.ca_key` and `tls.seal_key` until the first change. From then on they are in
//! one file, so that each change is atomic.
//!
//! With a key service, they are in that file from the start. It is encrypted with a random *file key*, which the key
//! service has encrypted. A running server keeps the file key, so it can store a new keyring during an outage.

use super::{Key, Keyring, seal_error};
use crate::config::TlsConfig;
use crate::error::ServerError;
use crate::files;
use crate::keys::kms::{KeyService, WrappedKey};
use data_encoding::BASE64;
use hanse_api::fleet::intent::KeyPair;
use hanse_base::backoff::Backoff;
use hanse_base::clock::SharedClock;
use hanse_base::rng::SystemRng;
use hanse_base::supervisor::error_chain;
use hanse_crypto::seal::{KEY_LEN, Sealer, key_id};
use hanse_os::fs::{FileMode, sync_parent_dir, write_atomic};
use hanse_telemetry::metrics::{Registry, counter, gauge, register};
use hanse_tunnel::Credentials;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use zeroize::Zeroizing;

const PRIVATE: FileMode = FileMode::Exact(0o600);
const PUBLIC: FileMode = FileMode::Exact(0o644);
/// The context with which the file key seals the keyring.
const CONTEXT: &[u8] = b"hanse keyring";
/// Interval between checks of the key service. It starts anew when the outcome changes.
const CHECK_INTERVAL: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));

/// The content of an encrypted keyring file.
#[derive(Serialize, Deserialize)]
struct Encrypted {
    file_key: WrappedKey,
    /// The keyring, sealed with the file key, in base64.
    sealed: String,
}

/// The key of an encrypted keyring file.
#[derive(Clone, Debug)]
pub(super) struct FileKey {
    wrapped: WrappedKey,
    sealer: Sealer,
}

impl FileKey {
    async fn generate(service: &KeyService) -> Result<Self, ServerError> {
        let key = Sealer::generate(&*SystemRng::shared());
        Ok(Self {
            wrapped: service.wrap_key(&key).await?,
            sealer: Sealer::from_key(&key).map_err(seal_error)?,
        })
    }

    fn encrypt(&self, plain: &[u8]) -> Result<Vec<u8>, ServerError> {
        let sealed = self.sealer.seal(&*SystemRng::shared(), plain, CONTEXT);
        let encrypted = Encrypted {
            file_key: self.wrapped.clone(),
            sealed: BASE64.encode(&sealed.map_err(seal_error)?),
        };
        serde_json::to_vec(&encrypted).map_err(|error| ServerError::component("encoding the keyring", error))
    }
}

fn write(description: &'static str, path: &Path, content: &[u8], mode: FileMode) -> Result<(), ServerError> {
    write_atomic(path, content, mode)
        .map_err(|error| files::file_error(description, path, format!("cannot be written: {error}")))
}

fn remove(description: &'static str, path: &Path) -> Result<(), ServerError> {
    match std::fs::remove_file(path).and_then(|()| sync_parent_dir(path)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            let reason = format!("is not encrypted and no longer needed, so delete it; the server cannot: {error}");
            Err(files::file_error(description, path, reason))
        }
        _ => Ok(()),
    }
}

fn read_seal_key(path: &Path) -> Result<Key, ServerError> {
    let invalid = |reason| files::file_error("the seal key", path, reason);
    files::check_secret("the seal key", path)?;
    let bytes = Zeroizing::new(std::fs::read(path).map_err(|error| invalid(format!("cannot be read: {error}")))?);
    Key::try_from(bytes.as_slice())
        .map_err(|_| invalid(format!("must be {KEY_LEN} bytes long, but has {}", bytes.len())))
}

/// Reads the keyring of a server that has no keyring file.
fn read_first_keys(tls: &TlsConfig) -> Result<Keyring, ServerError> {
    if matches!(tls.seal_key.try_exists(), Ok(false)) {
        let reason = format!(
            "is missing, and so is {}. If the server's directory was moved, or its disk is mounted elsewhere, put it \
             at its original path. Otherwise restore that file, or save the output of `hanse server keyring export` \
             here",
            tls.seal_key.display()
        );
        return Err(files::file_error("the keyring", &tls.keyring_path(), reason));
    }

    let ca = KeyPair {
        cert: files::read_public("the CA certificate", &tls.ca)?,
        key: files::read_secret("the CA key", &tls.ca_key)?,
    };
    let seal_key = read_seal_key(&tls.seal_key)?;

    let start = ca.cert.find("-----BEGIN");
    let certs = start.and_then(|start| ca.cert.get(start..)).unwrap_or_default();
    let pair = Credentials::from_pem(certs, &ca.key, certs);
    let pair = pair.map_err(|error| ServerError::component("loading the CA", error))?;
    if !pair.key_matches() {
        let reason = format!(
            "does not match tls.ca: if the CA was rotated, save the output of `hanse server keyring export` as {}",
            tls.keyring_path().display()
        );
        return Err(files::file_error("the CA key", &tls.ca_key, reason));
    }

    let ca = KeyPair {
        cert: certs.to_owned(),
        key: ca.key,
    };
    Ok(Keyring::new(ca, seal_key))
}

/// Returns a server's keyring, and the key of its file if that is encrypted.
pub(super) async fn read(tls: &TlsConfig, clock: &SharedClock) -> Result<(Keyring, Option<FileKey>), ServerError> {
    let path = tls.keyring_path();
    if matches!(path.try_exists(), Ok(false)) {
        return Ok((read_first_keys(tls)?, None));
    }

    let text = Zeroizing::new(files::read_secret("the keyring", &path)?);
    let invalid = |reason: &str| files::file_error("the keyring", &path, reason.to_owned());
    // The parser's message could quote a key.
    let damaged =
        || invalid("is damaged: replace it with the output of `hanse server keyring export` on another server");
    let Ok(encrypted) = serde_json::from_str::<Encrypted>(&text) else {
        return Ok((serde_json::from_str(&text).map_err(|_| damaged())?, None));
    };

    let service = KeyService::of(tls, clock).ok_or_else(|| {
        invalid(
            "is encrypted by a key service: set tls.kms_socket, or replace it with the output of `hanse server keyring \
             export`",
        )
    })?;
    let key = service.unwrap_key(&encrypted.file_key).await?;
    let file_key = FileKey {
        wrapped: encrypted.file_key,
        sealer: Sealer::from_key(&key).map_err(seal_error)?,
    };

    let sealed = BASE64.decode(encrypted.sealed.as_bytes()).map_err(|_| damaged())?;
    let plain = file_key.sealer.open(&sealed, CONTEXT).map_err(|_| damaged())?;
    Ok((serde_json::from_slice(&plain).map_err(|_| damaged())?, Some(file_key)))
}

/// The place of a server's keyring. It writes without calling the key service.
#[derive(Clone, Debug)]
pub struct KeyringFile {
    tls: TlsConfig,
    key: Option<FileKey>,
}

impl KeyringFile {
    /// Prepares a new file, with a new file key if the server has a key service. It writes nothing.
    ///
    /// # Errors
    ///
    /// Returns an error if the key service fails.
    pub async fn prepare(tls: &TlsConfig, clock: &SharedClock) -> Result<Self, ServerError> {
        let key = match KeyService::of(tls, clock) {
            Some(service) => Some(FileKey::generate(&service).await?),
            None => None,
        };
        Ok(Self { tls: tls.clone(), key })
    }

    /// Writes the key files of a new server, in place of those that an interrupted attempt has left.
    ///
    /// # Errors
    ///
    /// Returns an error if a file cannot be written or deleted.
    pub fn install(&self, keyring: &Keyring) -> Result<(), ServerError> {
        let tls = &self.tls;
        if self.key.is_some() || keyring.generation > 0 || tls.keyring_path().exists() {
            self.save(keyring)?;
            self.remove_first_keys()?;
        } else {
            write("the CA key", &tls.ca_key, keyring.ca.key.as_bytes(), PRIVATE)?;
            write("the seal key", &tls.seal_key, &keyring.active_key, PRIVATE)?;
        }
        self.save_bundle(keyring)
    }

    fn save(&self, keyring: &Keyring) -> Result<(), ServerError> {
        let plain = keyring.export()?;
        let encrypted = self.key.as_ref().map(|key| key.encrypt(plain.as_bytes())).transpose()?;
        let content = encrypted.as_deref().unwrap_or(plain.as_bytes());
        write("the keyring (tls.keyring)", &self.tls.keyring_path(), content, PRIVATE)
    }

    fn save_bundle(&self, keyring: &Keyring) -> Result<(), ServerError> {
        write("the CA certificate", &self.tls.ca, keyring.ca_pem().as_bytes(), PUBLIC)
    }

    /// Deletes the files that the keyring file has replaced.
    fn remove_first_keys(&self) -> Result<(), ServerError> {
        for (description, path) in [("the CA key", &self.tls.ca_key), ("the seal key", &self.tls.seal_key)] {
            // On a read-only file system, deleting a missing file has another error.
            if !matches!(path.try_exists(), Ok(false)) {
                remove(description, path)?;
            }
        }
        Ok(())
    }

    /// Returns true if the file `tls.seal_key` has a key that `keyring` lacks.
    fn has_seal_key_outside(&self, keyring: &Keyring) -> bool {
        read_seal_key(&self.tls.seal_key).is_ok_and(|key| !keyring.has_key(&key_id(&key)))
    }
}

#[derive(Debug)]
struct Stored {
    keyring: Keyring,
    file: KeyringFile,
}

/// The latest keyring that this server has stored. Clones share it.
#[derive(Clone, Debug)]
pub struct SharedKeyring {
    stored: Arc<Mutex<Stored>>,
    sealer: Sealer,
}

impl SharedKeyring {
    /// Reads the keyring of a starting server. If the server has a key service, it leaves no copy in clear text.
    pub(crate) async fn open(tls: &TlsConfig, clock: &SharedClock) -> Result<Self, ServerError> {
        let (keyring, key) = read(tls, clock).await?;
        let mut file = KeyringFile { tls: tls.clone(), key };
        if file.key.is_none() && tls.kms_socket.is_some() {
            file = KeyringFile::prepare(tls, clock).await?;
            file.save(&keyring)?;
            tracing::info!("encrypted the keyring with the key service");
        }

        if file.key.is_some() && file.has_seal_key_outside(&keyring) {
            // If the keyring file is the wrong one, these are the only copies of the right keys.
            let path = tls.seal_key.display();
            tracing::warn!(%path, "this key is not in the keyring; delete it and tls.ca_key unless you need them");
        } else if file.key.is_some() {
            file.remove_first_keys()?;
        }

        Ok(Self {
            sealer: keyring.sealer()?,
            stored: Arc::new(Mutex::new(Stored { keyring, file })),
        })
    }

    /// Returns a copy of the keyring.
    pub fn current(&self) -> Keyring {
        self.stored.lock().keyring.clone()
    }

    /// Returns a sealer that follows the keyring.
    pub(crate) fn sealer(&self) -> Sealer {
        self.sealer.clone()
    }

    /// Stores `next` and uses its encryption keys, unless it is not newer. Its CAs are used after a restart.
    pub(crate) fn adopt(&self, next: Keyring) -> Result<(), ServerError> {
        let mut stored = self.stored.lock();
        let Stored { keyring: current, file } = &mut *stored;
        if next.generation <= current.generation {
            return Ok(());
        }
        if !next.has_key(&current.newest_key_id()) {
            let reason = "it lacks an encryption key of this server; give all servers the same keyring file";
            return Err(ServerError::component("accepting a new keyring", reason));
        }

        // A deleted key must not stay on the disk. The keyring file of the rotation has it until `next` is saved.
        let deletes_first_key = file.has_seal_key_outside(&next) && !file.has_seal_key_outside(current);
        if deletes_first_key && let Err(error) = remove("the seal key", &file.tls.seal_key) {
            tracing::error!(%error, "a deleted encryption key is still on the disk");
        }

        file.save(&next)?;
        next.update_sealer(&self.sealer)?;
        let restart_required = next.ca_generation != current.ca_generation;
        if restart_required && let Err(error) = file.save_bundle(&next) {
            tracing::warn!(%error, "tls.ca is out of date; the server no longer reads it, but clients may");
        }

        tracing::info!(generation = next.generation, restart_required, "stored a new keyring");
        *current = next;
        Ok(())
    }

    /// Checks that the server could start again, and follows the key service to a new key. It runs until the future is
    /// dropped, unless the server has no key service.
    pub(crate) async fn watch_key_service(self, registry: Registry, clock: SharedClock) {
        let Some(service) = KeyService::of(&self.stored.lock().file.tls, &clock) else {
            return;
        };
        let help = "1 if the key service is healthy, and its current key decrypts this server's keyring.";
        let healthy = gauge("hanse_key_service_healthy", help);
        // The start of the server was the first check.
        healthy.set(1);
        let healthy = register(&registry, healthy);
        let help = "Times that this server has encrypted its keyring again, usually for a new key of the key service.";
        let rewraps = register(&registry, counter("hanse_key_service_rewraps_total", help));

        let mut checks = 0_u32;
        loop {
            let outcome = self.check_key_service(&service).await;
            match &outcome {
                Ok(has_rewrapped) => rewraps.inc_by(u64::from(*has_rewrapped)),
                Err(error) => tracing::warn!(error = error_chain(error), "the key service has failed its check"),
            }

            let health = i64::from(outcome.is_ok());
            checks = if health == healthy.get() {
                checks.saturating_add(1)
            } else {
                0
            };
            healthy.set(health);
            clock.sleep(CHECK_INTERVAL.delay(checks)).await;
        }
    }

    /// Replaces the file key unless the current key of `service` decrypts it. Returns true if it was replaced.
    async fn check_key_service(&self, service: &KeyService) -> Result<bool, ServerError> {
        let key_id = service.key_id().await?;
        let key = self.stored.lock().file.key.clone();
        if let Some(key) = key.filter(|key| key.wrapped.key_id == key_id) {
            match service.unwrap_key(&key.wrapped).await {
                Ok(_) => return Ok(false),
                Err(error) => tracing::warn!(%error, "the key service does not decrypt the keyring"),
            }
        }

        let key = FileKey::generate(service).await?;
        tracing::info!(key_id = key.wrapped.key_id, "encrypting the keyring again");

        let mut stored = self.stored.lock();
        let file = KeyringFile {
            tls: stored.file.tls.clone(),
            key: Some(key),
        };
        file.save(&stored.keyring)?;
        stored.file = file;
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::Timestamp;
    use hanse_api::fleet::keyring::KeyringStep::{DeleteEncryptionKey, RotateEncryptionKey};
    use hanse_base::clock::SystemClock;
    use hanse_base::rng::SeededRng;
    use hanse_crypto::pki::Ca;

    const NOW: Timestamp = Timestamp::from_millis(1_790_000_000_000);

    #[tokio::test]
    async fn keyring_is_adopted_only_if_it_is_newer_loses_no_key_in_use_and_was_stored() {
        let dir = tempfile::tempdir().unwrap();
        let clock = SystemClock::shared();
        let rng = SeededRng::new(1);
        let paths = ["ca", "ca_key", "cert", "key", "seal_key"];
        let paths = paths.map(|name| format!("{name} = {:?}\n", dir.path().join(name)));
        let tls: TlsConfig = toml::from_str(&paths.concat()).unwrap();

        let first = Keyring::new(Ca::generate("test", 1, NOW).unwrap().key_pair(), [7; KEY_LEN]);
        KeyringFile::prepare(&tls, &clock)
            .await
            .unwrap()
            .install(&first)
            .unwrap();
        let added = first.after(RotateEncryptionKey, &rng, NOW).unwrap();

        let unwritable = TlsConfig {
            keyring: Some(dir.path().join("missing/keyring")),
            ..tls.clone()
        };
        let shared = SharedKeyring::open(&unwritable, &clock).await.unwrap();
        assert!(shared.adopt(added.clone()).is_err());
        assert_eq!(shared.current(), first);

        let shared = SharedKeyring::open(&tls, &clock).await.unwrap();
        shared.adopt(added.clone()).unwrap();
        shared.adopt(first.clone()).unwrap();
        let fork = first.after(RotateEncryptionKey, &rng, NOW).unwrap();
        assert!(shared.adopt(fork.with_next_key_active().unwrap()).is_err());
        assert_eq!(Keyring::load(&tls, &clock).await.unwrap(), added);

        let active = added.with_next_key_active().unwrap();
        shared.adopt(active.clone()).unwrap();
        assert!(tls.seal_key.exists());
        shared
            .adopt(active.after(DeleteEncryptionKey, &rng, NOW).unwrap())
            .unwrap();
        assert!(!tls.seal_key.exists());
    }
}
