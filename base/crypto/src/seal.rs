//! Seals secrets before they enter the Raft log, using AES-256-GCM (NIST SP 800-38D) with a random 96-bit nonce.
//!
//! The format is one version byte (1), a 12-byte nonce, and the ciphertext with its 16-byte tag. The associated data
//! binds a sealed value to its owner, so that it cannot be moved to another object. Random nonces are safe for 2^32
//! values per key.
//!
//! A value does not name its key. After keys have been added, each is tried until one authenticates the value.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::hmac;
use hanse_base::rng::Rng;
use parking_lot::RwLock;
use std::fmt;
use std::sync::Arc;
use zeroize::Zeroizing;

/// First byte of a sealed value.
pub const VERSION: u8 = 1;
/// Length of a key in bytes.
pub const KEY_LEN: usize = 32;
/// Length of a [`key_id`].
pub const ID_LEN: usize = 16;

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
pub fn key_id(key: &[u8; KEY_LEN]) -> [u8; ID_LEN] {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), b"hanse seal key id");
    let mut id = [0; ID_LEN];
    id.copy_from_slice(&tag.as_ref()[..ID_LEN]);
    id
}

fn cipher(key: &[u8; KEY_LEN]) -> Result<LessSafeKey, SealError> {
    let key = UnboundKey::new(&AES_256_GCM, key).map_err(|_| SealError::Seal)?;
    Ok(LessSafeKey::new(key))
}

/// Seals values with its first key, and opens them with any of its keys. Clones share the keys.
#[derive(Clone)]
pub struct Sealer {
    keys: Arc<RwLock<Vec<LessSafeKey>>>,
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
            keys: Arc::new(RwLock::new(vec![cipher(bytes)?])),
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
        let keys = std::iter::once(active).chain(others).map(cipher);
        *self.keys.write() = keys.collect::<Result<_, _>>()?;
        Ok(())
    }

    /// Generates a random key. Store it in a file with mode 0600.
    pub fn generate(rng: &dyn Rng) -> Zeroizing<[u8; KEY_LEN]> {
        let mut key = Zeroizing::new([0; KEY_LEN]);
        rng.fill(key.as_mut());
        key
    }

    /// Seals `plain` with the associated data `aad`.
    ///
    /// # Errors
    ///
    /// Returns an error if the input is too long for the cipher.
    pub fn seal(&self, rng: &dyn Rng, plain: &[u8], aad: &[u8]) -> Result<Vec<u8>, SealError> {
        let mut nonce = [0; NONCE_LEN];
        rng.fill(&mut nonce);

        let mut body = plain.to_vec();
        self.keys
            .read()
            .first()
            .ok_or(SealError::Seal)?
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(aad), &mut body)
            .map_err(|_| SealError::Seal)?;

        let mut sealed = Vec::with_capacity(1 + NONCE_LEN + body.len());
        sealed.push(VERSION);
        sealed.extend_from_slice(&nonce);
        sealed.append(&mut body);
        Ok(sealed)
    }

    /// Opens a value that [`Sealer::seal`] produced with one of the keys and the same associated data.
    ///
    /// # Errors
    ///
    /// Returns an error if the key or associated data differ, or if the value is corrupt.
    pub fn open(&self, sealed: &[u8], aad: &[u8]) -> Result<Zeroizing<Vec<u8>>, SealError> {
        let (&version, rest) = sealed.split_first().ok_or(SealError::Open)?;
        if version != VERSION {
            return Err(SealError::Open);
        }
        let (nonce, body) = rest.split_at_checked(NONCE_LEN).ok_or(SealError::Open)?;
        let open_with = |key: &LessSafeKey| {
            let nonce = Nonce::try_assume_unique_for_key(nonce).ok()?;
            let mut body = Zeroizing::new(body.to_vec());
            let length = key.open_in_place(nonce, Aad::from(aad), &mut body).ok()?.len();
            body.truncate(length);
            Some(body)
        };
        self.keys.read().iter().find_map(open_with).ok_or(SealError::Open)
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
}
