//! Injectable source of randomness.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use data_encoding::HEXLOWER;
use rand::rngs::{StdRng, SysRng};
use rand::{Rng as _, SeedableRng, TryRng};
use std::sync::{Arc, Mutex, PoisonError};

/// A source of random bytes. All code outside this crate takes one as an argument.
pub trait Rng: Send + Sync + 'static {
    /// Fills `buffer` with random bytes.
    fn fill(&self, buffer: &mut [u8]);

    /// Returns a number in `[0, 1)`.
    fn unit(&self) -> f64 {
        let mut bytes = [0; 8];
        self.fill(&mut bytes);
        // Use 53 bits, which an f64 represents exactly.
        #[expect(clippy::cast_precision_loss, reason = "53 bits fit an f64")]
        let number = (u64::from_le_bytes(bytes) >> 11) as f64;
        number / 9_007_199_254_740_992.0
    }

    /// Returns a version 4 UUID (RFC 9562).
    fn uuid(&self) -> String {
        let mut bytes = [0; 16];
        self.fill(&mut bytes);
        // These bits hold the version and the variant.
        bytes[6] = (bytes[6] & 0x0f) | 0x40;
        bytes[8] = (bytes[8] & 0x3f) | 0x80;

        let hex = HEXLOWER.encode(&bytes);
        format!(
            "{}-{}-{}-{}-{}",
            &hex[..8],
            &hex[8..12],
            &hex[12..16],
            &hex[16..20],
            &hex[20..]
        )
    }

    /// Returns a 256-bit secret as 43 characters that are safe in URLs and headers.
    fn token(&self) -> String {
        let mut bytes = [0; 32];
        self.fill(&mut bytes);
        URL_SAFE_NO_PAD.encode(bytes)
    }
}

/// A shared [`Rng`].
pub type SharedRng = Arc<dyn Rng>;

/// The operating system's random source, suitable for secrets.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemRng;

impl SystemRng {
    /// Creates a [`SharedRng`] backed by the operating system.
    pub fn shared() -> SharedRng {
        Arc::new(Self)
    }
}

impl Rng for SystemRng {
    fn fill(&self, buffer: &mut [u8]) {
        // The kernel's source does not fail after boot. Continuing with weak bytes would be worse than a panic.
        #[expect(clippy::expect_used, reason = "secrets cannot be generated without random bytes")]
        SysRng
            .try_fill_bytes(buffer)
            .expect("the operating system gives random bytes");
    }
}

/// A deterministic source for tests and simulation.
#[derive(Debug)]
pub struct SeededRng(Mutex<StdRng>);

impl SeededRng {
    /// Creates a source that yields the same bytes for the same seed.
    pub fn new(seed: u64) -> Self {
        Self(Mutex::new(StdRng::seed_from_u64(seed)))
    }
}

impl Rng for SeededRng {
    fn fill(&self, buffer: &mut [u8]) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).fill_bytes(buffer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outputs_have_the_expected_formats() {
        let rng = SeededRng::new(7);
        let uuid = rng.uuid();
        assert_eq!(uuid.len(), 36);
        assert_eq!(&uuid[14..15], "4");
        assert_eq!(rng.token().len(), 43);
        for _ in 0..1000 {
            assert!((0.0..1.0).contains(&rng.unit()));
        }
        assert_eq!(SeededRng::new(7).uuid(), uuid);
        assert_ne!(SystemRng.token(), SystemRng.token());
    }
}
