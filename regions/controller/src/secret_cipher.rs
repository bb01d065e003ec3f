//! Reads and writes stored Secrets in the format of kube-apiserver's `aesgcm` provider, for rotations and restores.
//!
//! A key space has a sealed copy of each key that its Secrets need. Any consistent view of it, such as a snapshot or a
//! backup, can therefore be decrypted by the installation, even after the tenant's own keys are gone.

use crate::error::StepError;
use crate::tenant_pki;
use bytes::Bytes;
use hanse_api::fleet::TenantStoreSpec;
use hanse_api::tenants::encryption::{EncryptionKeys, KEY_NAME_PREFIX};
use hanse_base::rng::Rng;
use hanse_crypto::seal::{Cipher, SealError, Sealer, sealed_with};
use hanse_state::pb::KeyValue;
use std::collections::BTreeMap;

/// Prefix of the storage keys of Secrets.
pub const SECRETS_PREFIX: &str = "/registry/secrets/";
/// Prefix of the sealed copies of the keys. They sort before the Secrets, so a file can be decrypted in one pass.
pub const KEY_COPY_PREFIX: &str = "!hanse/encryption-keys/";
/// Start of a value that any provider has encrypted.
const ENCRYPTED: &[u8] = b"k8s:enc:";
/// Start of a value of the `aesgcm` provider. The key's name, a colon, the nonce and the ciphertext follow.
const AES_GCM: &[u8] = b"k8s:enc:aesgcm:v1:";

/// The reason why the stored Secret with this name cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum Undecryptable {
    /// It is damaged, or its key is missing.
    #[error("the Secret {0:.320} cannot be decrypted, because it is damaged or its key is missing")]
    Damaged(String),
    /// The file has a sealed copy of its key, which the installation cannot open.
    #[error(
        "the Secret {0:.320} cannot be decrypted, because it needs an encryption key of the installation that was \
         deleted, or that of another installation; use a snapshot that was taken after that key was replaced"
    )]
    SealKeyMissing(String),
}

/// Splits a value that one of Hanse's keys has encrypted into the key's name and the rest.
fn split(value: &[u8]) -> Option<(&str, &[u8])> {
    let mut parts = value.strip_prefix(AES_GCM)?.splitn(2, |byte| *byte == b':');
    let name = std::str::from_utf8(parts.next()?).ok()?;
    name.starts_with(KEY_NAME_PREFIX).then_some((name, parts.next()?))
}

fn copy_context(tenant: &str, storage_key: &[u8]) -> Vec<u8> {
    [storage_key, b"@", tenant.as_bytes()].concat()
}

/// Returns the sealed copies of `keys` for the key space of `tenant`, in ascending order.
///
/// # Errors
///
/// Returns an error if a key cannot be sealed.
pub fn key_copies(
    sealer: &Sealer,
    rng: &dyn Rng,
    tenant: &str,
    keys: &EncryptionKeys,
) -> Result<Vec<KeyValue>, SealError> {
    let mut copies = Vec::new();
    for (name, secret) in keys.iter() {
        let key = Bytes::from(format!("{KEY_COPY_PREFIX}{name}"));
        copies.push(KeyValue {
            value: sealer.seal(rng, &secret, &copy_context(tenant, &key))?.into(),
            key,
            create_revision: 1,
            version: 1,
            ..KeyValue::default()
        });
    }
    Ok(copies)
}

/// The keys of one tenant, or those that were found in a file.
#[derive(Debug, Default)]
pub struct SecretCipher {
    active: Option<String>,
    keys: BTreeMap<String, Cipher>,
    /// True if the file has a sealed copy of a key that could not be opened.
    has_unopened_copy: bool,
}

impl SecretCipher {
    /// Returns the cipher for `keys`.
    ///
    /// # Errors
    ///
    /// Returns an error if a key is invalid.
    pub fn new(keys: &EncryptionKeys) -> Result<Self, SealError> {
        let ciphers = keys.iter().map(|(name, key)| Ok((name.to_owned(), Cipher::new(&key)?)));
        Ok(Self {
            active: keys.active.clone(),
            keys: ciphers.collect::<Result<_, SealError>>()?,
            has_unopened_copy: false,
        })
    }

    /// Returns the cipher of a tenant, and the [`key_copies`] that a restore must write.
    ///
    /// # Errors
    ///
    /// Returns an error if the tenant's keys cannot be unsealed.
    pub fn of(sealer: &Sealer, rng: &dyn Rng, store: &TenantStoreSpec) -> Result<(Self, Vec<KeyValue>), StepError> {
        if store.keys.encryption.is_none() {
            return Ok((Self::default(), Vec::new()));
        }
        let keys = tenant_pki::open(sealer, &store.tenant, &store.sealed_pki)?.encryption;
        Ok((Self::new(&keys)?, key_copies(sealer, rng, &store.tenant, &keys)?))
    }

    /// Takes the next row of a file of `tenant`. Returns it in clear text, or `None` if it is the copy of a key.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::decrypt`]. A damaged copy of a key is an error only once a Secret needs it.
    pub fn read(&mut self, sealer: &Sealer, tenant: &str, row: KeyValue) -> Result<Option<KeyValue>, Undecryptable> {
        let Some(name) = row.key.strip_prefix(KEY_COPY_PREFIX.as_bytes()) else {
            return self.decrypt(row).map(Some);
        };
        let secret = sealer.open(&row.value, &copy_context(tenant, &row.key)).ok();
        self.has_unopened_copy |= secret.is_none() && sealed_with(&row.value).is_some();
        if let Some(key) = secret.and_then(|secret| Cipher::new(secret.as_slice().try_into().ok()?).ok()) {
            self.keys.insert(String::from_utf8_lossy(name).into_owned(), key);
        }
        Ok(None)
    }

    /// Returns true if `value` is in clear text, or one of Hanse's keys other than the active one has encrypted it.
    pub fn is_outdated(&self, value: &[u8]) -> bool {
        split(value).map_or(!value.starts_with(ENCRYPTED), |(name, _)| {
            Some(name) != self.active.as_deref()
        })
    }

    /// Decrypts `row` if it is a Secret that one of Hanse's keys has encrypted.
    ///
    /// # Errors
    ///
    /// Returns an error if that key is missing or does not authenticate the value.
    pub fn decrypt(&self, mut row: KeyValue) -> Result<KeyValue, Undecryptable> {
        let secret = row.key.strip_prefix(SECRETS_PREFIX.as_bytes());
        if let Some((secret, (name, body))) = secret.zip(split(&row.value)) {
            let plain = self.keys.get(name).and_then(|key| key.decrypt(body, &row.key).ok());
            let plain = plain.ok_or_else(|| {
                let secret = secret.escape_ascii().to_string();
                if self.has_unopened_copy && !self.keys.contains_key(name) {
                    Undecryptable::SealKeyMissing(secret)
                } else {
                    Undecryptable::Damaged(secret)
                }
            })?;
            row.value = Bytes::copy_from_slice(&plain);
        }
        Ok(row)
    }

    /// Encrypts `row` if it is a Secret in clear text and there is an active key.
    ///
    /// # Errors
    ///
    /// Returns an error if the active key is missing or the cipher fails.
    pub fn encrypt(&self, rng: &dyn Rng, mut row: KeyValue) -> Result<KeyValue, SealError> {
        let is_clear = row.key.starts_with(SECRETS_PREFIX.as_bytes()) && !row.value.starts_with(ENCRYPTED);
        if let Some(name) = self.active.as_ref().filter(|_| is_clear) {
            let cipher = self.keys.get(name).ok_or(SealError::Seal)?;
            let body = cipher.encrypt(rng, &row.value, &row.key)?;
            row.value = [AES_GCM, name.as_bytes(), b":", &body].concat().into();
        }
        Ok(row)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_base::rng::SeededRng;

    fn row(key: &'static str, value: &'static str) -> KeyValue {
        KeyValue {
            key: key.into(),
            value: value.into(),
            ..KeyValue::default()
        }
    }

    #[test]
    fn file_is_decrypted_only_as_that_of_its_own_tenant() {
        let rng = SeededRng::new(1);
        let mut keys = EncryptionKeys::default();
        let sealer = Sealer::from_key(&Sealer::generate(&rng)).unwrap();
        keys.add("hanse-a", &Sealer::generate(&rng));
        keys.activate("hanse-a");
        let cipher = SecretCipher::new(&keys).unwrap();
        let secret = row("/registry/secrets/a/b", "marker");
        let encrypted = cipher.encrypt(&rng, secret.clone()).unwrap();
        assert!(cipher.is_outdated(&secret.value) && !cipher.is_outdated(&encrypted.value));
        let copy = key_copies(&sealer, &rng, "t1", &keys).unwrap().remove(0);
        assert!(copy.key < secret.key);
        for (tenant, expected) in [("t1", Some(Some(secret))), ("t2", None)] {
            let mut file = SecretCipher::default();
            assert_eq!(file.read(&sealer, tenant, copy.clone()).unwrap(), None);
            assert_eq!(file.read(&sealer, tenant, encrypted.clone()).ok(), expected);
        }

        let rotated = Sealer::from_key(&Sealer::generate(&rng)).unwrap();
        let mut file = SecretCipher::default();
        let without_copy = file.read(&rotated, "t1", encrypted.clone());
        assert!(matches!(without_copy, Err(Undecryptable::Damaged(_))));
        file.read(&rotated, "t1", copy).unwrap();
        let with_copy = file.read(&rotated, "t1", encrypted);
        assert!(matches!(with_copy, Err(Undecryptable::SealKeyMissing(_))));

        for other in [
            row("/registry/pods/a/b", "x"),
            row("/registry/secrets/a/b", "k8s:enc:aesgcm:v1:own:x"),
        ] {
            assert_eq!(
                cipher.encrypt(&rng, cipher.decrypt(other.clone()).unwrap()).unwrap(),
                other
            );
        }
    }
}
