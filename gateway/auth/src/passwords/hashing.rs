//! Password hashing with Argon2id (RFC 9106). Each hash takes 19 MiB and a CPU core, so hashes run on blocking threads
//! with a concurrency limit.

use argon2::{Algorithm, Argon2, Params, Version};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_base::rng::Rng;
use hanse_shares::{Capacity, Eviction, Holder, Meter, Pool};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use tokio::sync::Semaphore;
use zeroize::Zeroizing;

/// Cost parameters for new hashes: the minimum that the OWASP Password Storage Cheat Sheet recommends.
const COST: Cost = Cost {
    memory_kib: 19 * 1024,
    passes: 2,
    lanes: 1,
};
const SALT_LEN: usize = 16;
const HASH_LEN: usize = 32;
/// Maximum number of concurrent hashes.
const MAX_CONCURRENT: usize = 2;
/// Maximum number of queued hashes. Beyond it, the largest holder gets 429.
const MAX_QUEUED: u64 = 128;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Cost {
    memory_kib: u32,
    passes: u32,
    lanes: u32,
}

/// A password hash with its salt and cost parameters, so that the parameters can change later.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct PasswordHash {
    #[serde(flatten)]
    cost: Cost,
    salt: String,
    hash: String,
}

impl PasswordHash {
    /// Returns a hash that matches no password but takes as long to verify as a real one.
    pub(super) fn dummy() -> Self {
        Self {
            cost: COST,
            salt: STANDARD.encode([0; SALT_LEN]),
            hash: String::new(),
        }
    }
}

/// Password hasher with a concurrency limit.
#[derive(Clone, Debug)]
pub(super) struct PasswordHasher {
    running: Arc<Semaphore>,
    queue: Pool,
}

fn internal_error(error: &dyn std::fmt::Display) -> Box<Status> {
    tracing::error!(%error, "a password could not be hashed");
    Box::new(Status::new(Reason::InternalError, "the password could not be verified"))
}

fn derive(password: &str, salt: &[u8], cost: Cost) -> Result<[u8; HASH_LEN], argon2::Error> {
    let params = Params::new(cost.memory_kib, cost.passes, cost.lanes, Some(HASH_LEN))?;
    let mut hash = [0; HASH_LEN];
    Argon2::new(Algorithm::Argon2id, Version::V0x13, params).hash_password_into(
        password.as_bytes(),
        salt,
        &mut hash,
    )?;
    Ok(hash)
}

impl PasswordHasher {
    pub(super) fn new(meter: Meter) -> Self {
        Self {
            running: Arc::new(Semaphore::new(MAX_CONCURRENT)),
            queue: Pool::new(Capacity::of(MAX_QUEUED), meter),
        }
    }

    pub(super) async fn hash(
        &self,
        holder: &Holder,
        rng: &dyn Rng,
        password: Zeroizing<String>,
    ) -> ApiResult<PasswordHash> {
        let mut salt = [0; SALT_LEN];
        rng.fill(&mut salt);
        let hash = self.compute(holder, password, salt.to_vec(), COST).await?;
        Ok(PasswordHash {
            cost: COST,
            salt: STANDARD.encode(salt),
            hash: STANDARD.encode(hash),
        })
    }

    /// Returns true if `hashed` is the hash of `password`.
    pub(super) async fn verify(
        &self,
        holder: &Holder,
        hashed: &PasswordHash,
        password: Zeroizing<String>,
    ) -> ApiResult<bool> {
        let salt = STANDARD.decode(&hashed.salt).map_err(|error| internal_error(&error))?;
        let hash = self.compute(holder, password, salt, hashed.cost).await?;
        let stored = STANDARD.decode(&hashed.hash).map_err(|error| internal_error(&error))?;
        Ok(verify_slices_are_equal(&hash, &stored).is_ok())
    }

    async fn compute(
        &self,
        holder: &Holder,
        password: Zeroizing<String>,
        salt: Vec<u8>,
        cost: Cost,
    ) -> ApiResult<[u8; HASH_LEN]> {
        let eviction = Eviction::default();
        let place = self.queue.acquire(holder, 1, &eviction)?;
        let permit = eviction.run(Arc::clone(&self.running).acquire_owned()).await?;
        let permit = permit.map_err(|error| internal_error(&error))?;
        drop(place);

        let task = tokio::task::spawn_blocking(move || {
            // Hold the permit until the hash is done, even if the caller has stopped waiting.
            let _permit = permit;
            derive(&password, &salt, cost)
        });
        match task.await {
            Ok(Ok(hash)) => Ok(hash),
            Ok(Err(error)) => Err(internal_error(&error)),
            Err(error) => Err(internal_error(&error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_base::rng::SeededRng;

    fn secret(text: &str) -> Zeroizing<String> {
        Zeroizing::new(text.to_owned())
    }

    /// Test vector from the reference implementation (`echo -n password | argon2 somesalt -id -t 2 -m 16 -p 1`).
    #[test]
    fn matches_argon2id_reference_vector() {
        let cost = Cost {
            memory_kib: 1 << 16,
            passes: 2,
            lanes: 1,
        };
        let hash: String = derive("password", b"somesalt", cost)
            .unwrap()
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect();
        assert_eq!(hash, "09316115d5cf24ed5a15a31a3ba326e5cf32edc24702987c02b6566f61913cf7");
    }

    #[tokio::test]
    async fn only_the_same_password_verifies_and_dummy_matches_none() {
        let hasher = PasswordHasher::new(Meter::new("hashes"));
        let rng = SeededRng::new(7);
        let holder = Holder::operator();
        let hash = async || hasher.hash(&holder, &rng, secret("correct horse")).await.unwrap();
        let verify = async |hashed: &PasswordHash, text| hasher.verify(&holder, hashed, secret(text)).await.unwrap();

        let hashed = hash().await;
        assert!(verify(&hashed, "correct horse").await);
        assert!(!verify(&hashed, "Correct horse").await);
        assert!(hash().await != hashed, "each hash must have its own salt");
        assert!(!verify(&PasswordHash::dummy(), "").await);
    }

    #[tokio::test]
    async fn full_queue_rejects_only_the_network_that_fills_it() {
        let hasher = PasswordHasher::new(Meter::new("hashes"));
        let flood = Holder::source([192, 0, 2, 1].into());
        let _held = hasher.queue.acquire(&flood, MAX_QUEUED, &Eviction::default()).unwrap();

        let dummy = PasswordHash::dummy();
        let error = hasher.verify(&flood, &dummy, secret("x")).await.unwrap_err();
        assert_eq!(error.code, 429);

        let other = Holder::source([192, 0, 2, 2].into());
        assert!(!hasher.verify(&other, &dummy, secret("x")).await.unwrap());
    }
}
