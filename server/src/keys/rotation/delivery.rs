//! The stored object through which servers receive a new keyring.
//!
//! The keyring is encrypted with age for keys that exist only in the memory of the running members. Nothing
//! on the disk of a server opens it, so a backup reveals nothing to a removed server.

use crate::keys::keyring::Keyring;
use age::pq::{Identity, Recipient};
use data_encoding::BASE64;
use hanse_base::BoxError;
use hanse_crypto::pki::load_certs;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use zeroize::Zeroizing;

/// One keyring, encrypted for several servers.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Delivery {
    pub(super) generation: u64,
    /// Its CA certificates in PEM, beginning with the one that signs. A restore compares them with those of its kit.
    #[serde(default)]
    pub(super) ca_bundle: String,
    /// The ciphertext in base64, by recipient.
    pub(super) envelopes: BTreeMap<String, String>,
}

impl Delivery {
    pub(super) fn new<'a>(keyring: &Keyring, recipients: impl Iterator<Item = &'a str>) -> Result<Self, BoxError> {
        let plain = keyring.export()?;
        let mut envelopes = BTreeMap::new();
        for recipient in recipients {
            let encrypted = age::encrypt(&recipient.parse::<Recipient>()?, plain.as_bytes())?;
            envelopes.insert(recipient.to_owned(), BASE64.encode(&encrypted));
        }
        Ok(Self {
            generation: keyring.generation(),
            ca_bundle: keyring.ca_pem(),
            envelopes,
        })
    }

    /// Returns true if `keyring` is older, and its holders and those of the delivered one would reject each other's
    /// certificates.
    pub(super) fn has_replaced_ca_of(&self, keyring: &Keyring) -> Result<bool, BoxError> {
        if self.generation <= keyring.generation() || self.ca_bundle.is_empty() {
            return Ok(false);
        }

        let delivered = load_certs(&self.ca_bundle)?;
        let older = load_certs(&keyring.ca_pem())?;
        let is_trusted = older.first().is_some_and(|signer| delivered.contains(signer));
        let trusts = delivered.first().is_some_and(|signer| older.contains(signer));
        Ok(!(is_trusted && trusts))
    }

    /// Returns the keyring, or `None` if `identity` is not a recipient.
    pub(super) fn open(&self, identity: &Identity) -> Result<Option<Keyring>, BoxError> {
        let Some(envelope) = self.envelopes.get(&identity.to_public().to_string()) else {
            return Ok(None);
        };
        let plain = Zeroizing::new(age::decrypt(identity, &BASE64.decode(envelope.as_bytes())?)?);
        // The parser's message could quote a key.
        Ok(Some(
            serde_json::from_slice(&plain).map_err(|_| "the keyring cannot be decoded")?,
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::Timestamp;
    use hanse_api::fleet::keyring::KeyringStep::{AddCa, Reissue, RetireCa, RotateEncryptionKey};
    use hanse_base::rng::SeededRng;
    use hanse_crypto::pki::Ca;

    #[test]
    fn ca_is_replaced_two_steps_of_a_rotation_later() {
        let now = Timestamp::from_millis(1_790_000_000_000);
        let rng = SeededRng::new(1);
        let mut keyrings = vec![Keyring::new(Ca::generate("test", 1, now).unwrap().key_pair(), [7; 32])];
        for step in [AddCa, Reissue, RetireCa, RotateEncryptionKey] {
            let next = keyrings.last().unwrap().after(step, &rng, now).unwrap();
            keyrings.push(next);
        }

        for (kit, backup, expected) in [
            (0, 1, false),
            (0, 2, true),
            (0, 4, true),
            (1, 2, false),
            (1, 3, true),
            (2, 4, false),
            (3, 4, false),
            (4, 0, false),
        ] {
            let delivery = Delivery::new(&keyrings[backup], std::iter::empty()).unwrap();
            let is_replaced = delivery.has_replaced_ca_of(&keyrings[kit]).unwrap();
            assert_eq!(is_replaced, expected, "kit {kit}, backup {backup}");
        }
    }

    #[test]
    fn only_a_recipient_opens_a_delivery() {
        let keyring = Keyring::new(Default::default(), [7; 32]);
        let member = Identity::generate();
        let removed = Identity::generate();
        let recipient = member.to_public().to_string();
        let mut delivery = Delivery::new(&keyring, [recipient.as_str()].into_iter()).unwrap();
        assert_eq!(delivery.open(&member).unwrap(), Some(keyring));
        assert_eq!(delivery.open(&removed).unwrap(), None);
        let copy = delivery.envelopes[&recipient].clone();
        delivery.envelopes.insert(removed.to_public().to_string(), copy);
        assert!(delivery.open(&removed).is_err());
    }
}
