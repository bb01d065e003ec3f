//! Signing keys for ID tokens. They are RSA keys, which every client supports.
//!
//! There is one key per rotation period, named after the period's number, so servers need no coordination: any server
//! creates a missing key, and the first write wins. A key is published for one period before and one period after the
//! period in which it signs.
//!
//! A removed server knows the keys that were created before its removal, so they are treated as absent.

use crate::config::Oidc;
use crate::error::sealing_failed;
use crate::handler::LoginHandler;
use aws_lc_rs::encoding::{AsDer as _, Pkcs8V1Der};
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::{KeyPair, KeySize};
use aws_lc_rs::signature::{KeyPair as _, RSA_PKCS1_SHA256};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hanse_api::Timestamp;
use hanse_api::access::{OidcKey, OidcKeySpec};
use hanse_api::kinds::{OIDC_KEYS, REVOKED_KEYS};
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::backend::{Backend, new_object};
use hanse_crypto::pki::sha256_hex;
use hanse_state::objects::{ObjectError, ObjectKey, Op, Page, retry_on_conflict};
use serde_json::{Map, Value, json};
use zeroize::Zeroizing;

/// Length of a rotation period in milliseconds (30 days).
const ROTATION_PERIOD_MILLIS: i64 = 30 * 24 * 3600 * 1000;

const fn period(now: Timestamp) -> i64 {
    now.as_millis().div_euclid(ROTATION_PERIOD_MILLIS)
}

fn object_key(period: i64) -> ObjectKey {
    ObjectKey::new(&OIDC_KEYS, "", format!("rs256-{period:06}"))
}

fn seal_purpose(name: &str) -> Vec<u8> {
    format!("hanse oidc key {name}").into_bytes()
}

fn unusable_key_error(name: &str) -> Box<Status> {
    tracing::error!(
        name,
        "cannot unseal an ID token signing key: it is corrupt or was sealed with another key"
    );
    let reason = format!("the signing key {name:?} cannot be unsealed; an administrator can delete it from oidckeys");
    Box::new(Status::new(Reason::InternalError, reason))
}

/// Returns the revision at which the key of a removed server was last revoked, or 0 if no server was removed.
async fn latest_removal(backend: &Backend) -> ApiResult<i64> {
    let page = Page {
        local: true,
        ..Page::default()
    };
    let revoked = backend.objects.list(&REVOKED_KEYS, None, page).await;
    let revoked = revoked?;
    Ok(revoked.items.iter().map(|stored| stored.created).max().unwrap_or(0))
}

async fn get_local_key(backend: &Backend, period: i64) -> ApiResult<Option<OidcKey>> {
    let key = object_key(period);
    let Some(stored) = backend.objects.get_local(&key).await? else {
        return Ok(None);
    };
    if stored.created <= latest_removal(backend).await? {
        return Ok(None);
    }
    hanse_api::json::from_slice(&stored.value)
        .map(Some)
        .map_err(|_| unusable_key_error(&key.name))
}

/// Returns the key of a period, creating it if it does not exist.
async fn get_or_create_key(backend: &Backend, oidc: &Oidc, target_period: i64) -> ApiResult<OidcKey> {
    if let Some(key) = get_local_key(backend, target_period).await? {
        return Ok(key);
    }

    // Key generation is expensive. Serialize it, so that waiters find the key already created.
    let _guard = oidc.key_generation_lock.lock().await;
    let key = object_key(target_period);

    let result = retry_on_conflict(|| async {
        if let Some(stored) = backend.objects.get(&key).await? {
            if stored.created > latest_removal(backend).await? {
                return hanse_api::json::from_slice(&stored.value).map_err(|_| unusable_key_error(&key.name).into());
            }
            // An update would keep the creation revision.
            let delete = Op::Delete {
                key: key.clone(),
                expected: stored.revision,
            };
            backend.objects.commit(vec![delete]).await?;
        }

        let new_key = generate_key(backend, oidc, &key.name).await?;
        let mut ops = vec![Op::put(key.clone(), &new_key, None)?];

        // Tokens signed with this key are no longer accepted.
        let old = object_key(target_period - 3);
        if let Some(stored) = backend.objects.get(&old).await? {
            ops.push(Op::Delete {
                key: old,
                expected: stored.revision,
            });
        }

        backend.objects.commit(ops).await?;
        tracing::info!(
            kid = new_key.spec.kid,
            name = key.name,
            "created an ID token signing key"
        );
        Ok::<_, ObjectError>(new_key)
    });
    Ok(result.await?)
}

async fn generate_key(backend: &Backend, oidc: &Oidc, name: &str) -> ApiResult<OidcKey> {
    let generated = tokio::task::spawn_blocking(|| KeyPair::generate(KeySize::Rsa2048)).await;
    let Ok(Ok(pair)) = generated else {
        return Err(sealing_failed());
    };

    let private = pair.as_der().map_err(|_| sealing_failed())?;
    let private: &Pkcs8V1Der<'_> = &private;
    let sealed = oidc
        .sealer
        .seal(backend.rng.as_ref(), private.as_ref(), &seal_purpose(name))
        .map_err(|_| sealing_failed())?;

    let public = pair.public_key();
    let number = |n: &[u8]| URL_SAFE_NO_PAD.encode(n);
    let n = number(public.modulus().big_endian_without_leading_zero());
    let spec = OidcKeySpec {
        kid: sha256_hex(n.as_bytes()).chars().take(16).collect(),
        n,
        e: number(public.exponent().big_endian_without_leading_zero()),
        sealed: URL_SAFE_NO_PAD.encode(sealed),
    };
    Ok(new_object(backend, name, spec))
}

impl LoginHandler<'_> {
    /// Returns the public keys as a JWK Set (RFC 7517).
    pub(super) async fn jwks(&self) -> ApiResult<Value> {
        let now = period(self.backend.clock.wall());
        let mut keys = Vec::new();
        if let Some(previous) = get_local_key(self.backend, now - 1).await? {
            keys.push(previous);
        }
        keys.push(get_or_create_key(self.backend, self.oidc, now).await?);
        match get_or_create_key(self.backend, self.oidc, now + 1).await {
            Ok(next) => keys.push(next),
            // The next key is not needed yet, so tokens can still be verified while the store is not writable.
            Err(status) => tracing::warn!(error = status.message, "failed to create the next ID token signing key"),
        }

        let to_jwk = |key: &OidcKey| {
            let OidcKeySpec { kid, n, e, .. } = &key.spec;
            json!({ "kty": "RSA", "use": "sig", "alg": "RS256", "kid": kid, "n": n, "e": e })
        };
        Ok(json!({ "keys": keys.iter().map(to_jwk).collect::<Vec<_>>() }))
    }

    /// Signs claims as a JWS in compact serialization (RFC 7515).
    pub(super) async fn sign_id_token(&self, claims: &Map<String, Value>) -> ApiResult<String> {
        let key = get_or_create_key(self.backend, self.oidc, period(self.backend.clock.wall())).await?;
        let name = &key.metadata.name;
        let sealed = URL_SAFE_NO_PAD
            .decode(&key.spec.sealed)
            .map_err(|_| unusable_key_error(name))?;
        let private = self.oidc.sealer.open(&sealed, &seal_purpose(name));
        let private = Zeroizing::new(private.map_err(|_| unusable_key_error(name))?);
        let pair = KeyPair::from_pkcs8(&private).map_err(|_| unusable_key_error(name))?;

        let header = json!({ "alg": "RS256", "typ": "JWT", "kid": key.spec.kid });
        let part = |text: String| URL_SAFE_NO_PAD.encode(text);
        let message = format!("{}.{}", part(header.to_string()), part(json!(claims).to_string()));

        let mut signature = vec![0; pair.public_modulus_len()];
        pair.sign(
            &RSA_PKCS1_SHA256,
            &SystemRandom::new(),
            message.as_bytes(),
            &mut signature,
        )
        .map_err(|_| unusable_key_error(name))?;
        Ok(format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_names_follow_periods_and_sort() {
        let at = |days: i64| period(Timestamp::from_millis(days * 24 * 3600 * 1000));
        assert_eq!((at(0), at(29), at(30), at(59), at(60)), (0, 0, 1, 1, 2));
        assert_eq!(object_key(683).name, "rs256-000683");
        assert!(object_key(999).name < object_key(1000).name);
    }
}
