//! Sealed values: state that a client carries instead of the server. Each value is encrypted, authenticated and
//! expires, so any server in any region can accept it.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hanse_api::Timestamp;
use hanse_base::rng::Rng;
use hanse_crypto::seal::Sealer;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::Duration;

/// Maximum length of a sealed value that is accepted.
pub const MAX_SEALED_LEN: usize = 4096;

/// A value that is handed out sealed. A value sealed as one type never opens as another.
pub trait Sealed: Serialize + DeserializeOwned {
    /// Associated data that binds the sealed value to its type.
    const PURPOSE: &'static [u8];
    /// Lifetime of a new value.
    const TTL: Duration;

    /// Returns the expiry time.
    fn expires(&self) -> Timestamp;
}

/// Opens a sealed value. Returns `None` if it is forged, of another type or expired.
pub fn open<T: Sealed>(sealer: &Sealer, now: Timestamp, text: &str) -> Option<T> {
    if text.len() > MAX_SEALED_LEN {
        return None;
    }
    let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
    let plain = sealer.open(&bytes, T::PURPOSE).ok()?;
    let value: T = serde_json::from_slice(&plain).ok()?;
    (now < value.expires()).then_some(value)
}

/// Seals a value. Returns `None` if serialization or encryption fails.
pub fn seal<T: Sealed>(sealer: &Sealer, rng: &dyn Rng, value: &T) -> Option<String> {
    let plain = zeroize::Zeroizing::new(serde_json::to_vec(value).ok()?);
    let sealed = sealer.seal(rng, &plain, T::PURPOSE).ok()?;
    Some(URL_SAFE_NO_PAD.encode(sealed))
}
