//! The stored object through which servers receive a new keyring.
//!
//! The keyring is encrypted with age for keys that exist only in the memory of the running members. Nothing
//! on the disk of a server opens it, so a backup reveals nothing to a removed server.

use crate::keys::keyring::Keyring;
use age::pq::{Identity, Recipient};
use data_encoding::BASE64;
use hanse_base::BoxError;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use zeroize::Zeroizing;

/// One keyring, encrypted for several servers.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Delivery {
    pub(super) generation: u64,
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
            envelopes,
        })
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
