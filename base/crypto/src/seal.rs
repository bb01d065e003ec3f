//! Seals secrets before they enter the Raft log, using AES-256-GCM (NIST SP 800-38D) with a random 96-bit nonce.
//!
//! A sealed value has these parts. The first three are the associated data of the cipher.
//!
//! | Bytes | Content |
//! |---|---|
//! | 4 | A fixed prefix |
//! | 8 | The [`key_id`] |
//! | 16 | A hash of the value's context, which binds it to its owner so that it cannot be moved to another object |
//! | 12 | The nonce. Random nonces are safe for 2^32 values per key |
//! | Rest | The ciphertext with its 16-byte tag |
//!
//! A rotation can therefore find the values of a key by their [`marker`], and reseal them without knowing the context.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::hmac;
use hanse_base::rng::Rng;
use parking_lot::RwLock;
use std::fmt;
use std::sync::Arc;
use zeroize::Zeroizing;

/// Length of a key in bytes.
pub const KEY_LEN: usize = 32;
/// Start of a sealed value. Its last byte is the version of the format.
const PREFIX: [u8; 4] = *b"\x86hs\x02";
const ID_LEN: usize = 8;
const CONTEXT_LEN: usize = 16;
/// Length of the parts before the nonce.
const HEADER_LEN: usize = PREFIX.len() + ID_LEN + CONTEXT_LEN;

/// The result of [`key_id`].
pub type KeyId = [u8; ID_LEN];

/// Error from sealing or opening a value. It never reveals the content.
#[derive(Debug, thiserror::Error)]
pub enum SealError {
    /// The value was sealed with another key or for another purpose, or is corrupt.
    #[error("a sealed value cannot be opened: wrong key, wrong purpose, or corrupt data")]
    Open,
    /// The cipher rejected the input (longer than 64 GiB).
    #[error("a value cannot be sealed")]
    Seal,
}

impl SealError {
    /// Returns true if a retry may succeed.
    pub const fn retryable(&self) -> bool {
        match self {
            Self::Open | Self::Seal => false,
        }
    }
}

/// Returns an ID that distinguishes a key from others without revealing it: a truncated HMAC of a fixed text.
pub fn key_id(key: &[u8; KEY_LEN]) -> KeyId {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), b"hanse seal key id");
    let mut id = [0; ID_LEN];
    id.copy_from_slice(&tag.as_ref()[..ID_LEN]);
    id
}

/// Returns the bytes with which all values of a key begin. Their number is a multiple of three, so the values also have
/// a common beginning in base64.
pub fn marker(id: &KeyId) -> Vec<u8> {
    [PREFIX.as_slice(), id].concat()
}

/// Returns the ID of the key that `sealed` names, or `None` if it is not a sealed value.
pub fn sealed_with(sealed: &[u8]) -> Option<KeyId> {
    sealed.strip_prefix(&PREFIX)?.first_chunk().copied()
}

fn hash_context(context: &[u8]) -> [u8; CONTEXT_LEN] {
    let mut hash = [0; CONTEXT_LEN];
    hash.copy_from_slice(&digest(&SHA256, context).as_ref()[..CONTEXT_LEN]);
    hash
}

/// AES-256-GCM with one key and no header, for the formats of other programs.
pub struct Cipher(LessSafeKey);

impl fmt::Debug for Cipher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Cipher(..)")
    }
}

impl Cipher {
    /// Creates a cipher from a raw key.
    ///
    /// # Errors
    ///
    /// Returns an error if the key is rejected.
    pub fn new(key: &[u8; KEY_LEN]) -> Result<Self, SealError> {
        let key = UnboundKey::new(&AES_256_GCM, key).map_err(|_| SealError::Seal)?;
        Ok(Self(LessSafeKey::new(key)))
    }

    /// Returns a random nonce, followed by the ciphertext of `plain` and its tag.
    ///
    /// # Errors
    ///
    /// Returns an error if the input is too long.
    pub fn encrypt(&self, rng: &dyn Rng, plain: &[u8], aad: &[u8]) -> Result<Vec<u8>, SealError> {
        let mut nonce = [0; NONCE_LEN];
        rng.fill(&mut nonce);

        let mut body = plain.to_vec();
        self.0
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(aad), &mut body)
            .map_err(|_| SealError::Seal)?;
        Ok([nonce.as_slice(), &body].concat())
    }

    /// Decrypts the result of [`Self::encrypt`].
    ///
    /// # Errors
    ///
    /// Returns an error if the key or the associated data differ, or if the value is corrupt.
    pub fn decrypt(&self, encrypted: &[u8], aad: &[u8]) -> Result<Zeroizing<Vec<u8>>, SealError> {
        let (nonce, body) = encrypted.split_first_chunk::<NONCE_LEN>().ok_or(SealError::Open)?;
        let nonce = Nonce::assume_unique_for_key(*nonce);

        let mut body = Zeroizing::new(body.to_vec());
        let plain = self.0.open_in_place(nonce, Aad::from(aad), &mut body);
        let length = plain.map_err(|_| SealError::Open)?.len();
        body.truncate(length);
        Ok(body)
    }
}

struct Key {
    id: KeyId,
    cipher: Cipher,
}

impl Key {
    fn new(key: &[u8; KEY_LEN]) -> Result<Self, SealError> {
        Ok(Self {
            id: key_id(key),
            cipher: Cipher::new(key)?,
        })
    }
}

/// Seals values with its first key, and opens them with any of its keys. Clones share the keys.
#[derive(Clone)]
pub struct Sealer {
    keys: Arc<RwLock<Vec<Key>>>,
}

impl fmt::Debug for Sealer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Sealer(..)")
    }
}

impl Sealer {
    /// Creates a sealer from a raw key.
    ///
    /// # Errors
    ///
    /// Returns an error if the cipher rejects the key.
    pub fn from_key(bytes: &[u8; KEY_LEN]) -> Result<Self, SealError> {
        Ok(Self {
            keys: Arc::new(RwLock::new(vec![Key::new(bytes)?])),
        })
    }

    /// Replaces the keys in all clones. `active` seals from now on, and `others` only open.
    ///
    /// # Errors
    ///
    /// Returns an error if the cipher rejects a key.
    pub fn set_keys<'a>(
        &self,
        active: &'a [u8; KEY_LEN],
        others: impl IntoIterator<Item = &'a [u8; KEY_LEN]>,
    ) -> Result<(), SealError> {
        let keys = std::iter::once(active).chain(others).map(Key::new);
        *self.keys.write() = keys.collect::<Result<_, _>>()?;
        Ok(())
    }

    /// Generates a random key. Store it in a file with mode 0600.
    pub fn generate(rng: &dyn Rng) -> Zeroizing<[u8; KEY_LEN]> {
        let mut key = Zeroizing::new([0; KEY_LEN]);
        rng.fill(key.as_mut());
        key
    }

    /// Seals `plain`, and binds it to `context`.
    ///
    /// # Errors
    ///
    /// Returns an error if the input is too long for the cipher.
    pub fn seal(&self, rng: &dyn Rng, plain: &[u8], context: &[u8]) -> Result<Vec<u8>, SealError> {
        self.encrypt(rng, plain, &hash_context(context))
    }

    /// Opens a value that [`Sealer::seal`] produced with one of the keys and the same context.
    ///
    /// # Errors
    ///
    /// Returns an error if the key or the context differ, or if the value is corrupt.
    pub fn open(&self, sealed: &[u8], context: &[u8]) -> Result<Zeroizing<Vec<u8>>, SealError> {
        self.decrypt(sealed, &hash_context(context))
    }

    /// Returns a value with the content, context and length of `sealed`, but sealed with the active key.
    ///
    /// Never pass a value that a client has supplied: the holder of an old key could turn a forgery into a current
    /// value.
    ///
    /// # Errors
    ///
    /// Returns an error if the value is corrupt, or its key is missing.
    pub fn reseal(&self, rng: &dyn Rng, sealed: &[u8]) -> Result<Vec<u8>, SealError> {
        let context_hash = sealed.get(..HEADER_LEN).and_then(<[u8]>::last_chunk::<CONTEXT_LEN>);
        let context_hash = context_hash.ok_or(SealError::Open)?;
        self.encrypt(rng, &self.decrypt(sealed, context_hash)?, context_hash)
    }

    fn encrypt(&self, rng: &dyn Rng, plain: &[u8], context_hash: &[u8; CONTEXT_LEN]) -> Result<Vec<u8>, SealError> {
        let keys = self.keys.read();
        let key = keys.first().ok_or(SealError::Seal)?;

        let mut sealed = marker(&key.id);
        sealed.extend_from_slice(context_hash);
        let body = key.cipher.encrypt(rng, plain, &sealed)?;
        sealed.extend_from_slice(&body);
        Ok(sealed)
    }

    fn decrypt(&self, sealed: &[u8], context_hash: &[u8; CONTEXT_LEN]) -> Result<Zeroizing<Vec<u8>>, SealError> {
        let (header, body) = sealed.split_at_checked(HEADER_LEN).ok_or(SealError::Open)?;
        if !header.ends_with(context_hash) {
            return Err(SealError::Open);
        }

        let id = sealed_with(header);
        let keys = self.keys.read();
        let key = keys.iter().find(|key| Some(key.id) == id).ok_or(SealError::Open)?;
        key.cipher.decrypt(body, header)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_base::rng::SeededRng;

    #[test]
    fn opens_only_with_the_same_key_and_purpose_and_undamaged() {
        let rng = SeededRng::new(3);
        let sealer = Sealer::from_key(&Sealer::generate(&rng)).unwrap();
        let sealed = sealer.seal(&rng, b"secret", b"tenant-1").unwrap();
        assert_eq!(sealer.open(&sealed, b"tenant-1").unwrap().as_slice(), b"secret");
        assert!(sealer.open(&sealed, b"tenant-2").is_err());
        let other = Sealer::from_key(&Sealer::generate(&rng)).unwrap();
        assert!(other.open(&sealed, b"tenant-1").is_err());
        for i in 0..sealed.len() {
            let mut damaged = sealed.clone();
            damaged[i] ^= 1;
            assert!(sealer.open(&damaged, b"tenant-1").is_err(), "byte {i}");
            assert!(sealer.open(&sealed[..i], b"tenant-1").is_err(), "truncated at {i}");
        }
    }

    #[test]
    fn clones_seal_with_the_active_key_and_open_with_all() {
        let rng = SeededRng::new(3);
        let old = [1; KEY_LEN];
        let new = [2; KEY_LEN];
        let sealer = Sealer::from_key(&old).unwrap();
        let before = sealer.seal(&rng, b"before", b"").unwrap();
        sealer.clone().set_keys(&new, [&old]).unwrap();
        assert_eq!(sealer.open(&before, b"").unwrap().as_slice(), b"before");
        let after = sealer.seal(&rng, b"after", b"").unwrap();
        assert!(Sealer::from_key(&old).unwrap().open(&after, b"").is_err());
        assert!(Sealer::from_key(&new).unwrap().open(&after, b"").is_ok());
        assert_ne!(key_id(&old), key_id(&new));
    }

    #[test]
    fn resealing_changes_the_key_and_keeps_the_context() {
        let rng = SeededRng::new(3);
        let old = [1; KEY_LEN];
        let new = [2; KEY_LEN];
        let sealer = Sealer::from_key(&old).unwrap();
        let before = sealer.seal(&rng, b"secret", b"tenant-1").unwrap();
        sealer.set_keys(&new, [&old]).unwrap();

        let after = sealer.reseal(&rng, &before).unwrap();
        assert_eq!(sealed_with(&before), Some(key_id(&old)));
        assert_eq!(sealed_with(&after), Some(key_id(&new)));
        let without_old = Sealer::from_key(&new).unwrap();
        assert_eq!(without_old.open(&after, b"tenant-1").unwrap().as_slice(), b"secret");
        assert!(without_old.open(&after, b"tenant-2").is_err());

        let mut moved = before;
        moved[HEADER_LEN - CONTEXT_LEN..HEADER_LEN].copy_from_slice(&hash_context(b"tenant-2"));
        assert!(sealer.open(&moved, b"tenant-2").is_err());
        assert!(sealer.reseal(&rng, &moved).is_err());
    }
}
