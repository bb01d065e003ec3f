//! Finds the values of old seal keys in one stored row, and reseals them. No I/O.
//!
//! Only whole rows and the [`FIELDS`] are resealed, because users write the rest of an object. But all of it is
//! searched, so a field that is missing from the table keeps its key from being deleted, and loses no data.

use bytes::Bytes;
use data_encoding::{BASE64, BASE64URL_NOPAD, Encoding};
use hanse_api::kinds::{self, KindName};
use hanse_base::rng::Rng;
use hanse_crypto::seal::{KeyId, Sealer, marker, sealed_with};
use hanse_state::keys::split_object_key;
use hanse_state::sealed::MAGIC;
use memchr::memmem;
use serde_json::Value;
use zeroize::Zeroizing;

/// A string field that has a sealed value.
struct Field {
    kind: KindName,
    /// Its JSON pointer (RFC 6901). One segment may be `*`, which stands for each element of a list.
    pointer: &'static str,
    encoding: Encoding,
}

impl Field {
    /// Returns the values that `object` has in this field.
    fn values<'a>(&self, object: &'a Value) -> Vec<&'a Value> {
        let Some((list, rest)) = self.pointer.split_once("/*") else {
            return Vec::from_iter(object.pointer(self.pointer));
        };

        let elements = object.pointer(list).and_then(Value::as_array).into_iter().flatten();
        elements.filter_map(|element| element.pointer(rest)).collect()
    }
}

const fn field(kind: KindName, pointer: &'static str, encoding: Encoding) -> Field {
    Field {
        kind,
        pointer,
        encoding,
    }
}

/// The fields in which the servers store sealed values.
static FIELDS: &[Field] = &[
    field(kinds::IDENTITY_PROVIDERS, "/sealed", BASE64),
    field(kinds::PROJECT_SECRETS, "/sealed", BASE64),
    field(kinds::SECRETS, "/sealed", BASE64),
    field(kinds::SHARED_SECRETS, "/sealed", BASE64),
    field(kinds::WEBHOOKS, "/sealed", BASE64),
    field(kinds::NODE_CREDENTIALS, "/spec/sealedBootstrapToken", BASE64),
    field(kinds::NODE_CREDENTIALS, "/spec/sealedSecret", BASE64),
    field(kinds::OIDC_KEYS, "/spec/sealed", BASE64URL_NOPAD),
    field(kinds::PASSWORDS, "/spec/sealed", BASE64),
    field(kinds::PROVIDER_RECORDS, "/spec/sealed", BASE64),
    field(kinds::RETAINED_STORES, "/spec/sealedPki", BASE64),
    field(kinds::SNAPSHOTS, "/status/changes/files/*/sealedKey", BASE64),
    field(kinds::SNAPSHOTS, "/status/file/sealedKey", BASE64),
    field(kinds::TENANT_STORES, "/spec/sealedPki", BASE64),
];

/// The outcome for one row.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Outcome {
    /// The new value of the row, if anything in it was resealed.
    pub(super) value: Option<Bytes>,
    /// The old keys that it needs even then.
    pub(super) needs: Vec<KeyId>,
}

/// The keys whose values are resealed.
pub(super) struct OldKeys<'a> {
    pub(super) ids: &'a [KeyId],
    pub(super) sealer: &'a Sealer,
    pub(super) rng: &'a dyn Rng,
}

impl OldKeys<'_> {
    /// Reseals the row of a registry.
    pub(super) fn reseal_object(&self, key: &[u8], value: &[u8]) -> Outcome {
        let Some(sealed) = value.strip_prefix(MAGIC) else {
            return self.reseal_fields(key, value);
        };
        let Ok(plain) = self.sealer.open(sealed, key) else {
            return self.unchanged(sealed);
        };

        let inner = self.reseal_fields(key, &plain);
        if inner.value.is_none() && !self.is_old(sealed) {
            return inner;
        }
        match self
            .sealer
            .seal(self.rng, inner.value.as_deref().unwrap_or(&plain), key)
        {
            Ok(resealed) => Outcome {
                value: Some([MAGIC, &resealed].concat().into()),
                needs: inner.needs,
            },
            Err(_) => self.unchanged(&Zeroizing::new([sealed, &plain].concat())),
        }
    }

    /// Reseals a row that is one sealed value.
    pub(super) fn reseal_value(&self, value: &[u8]) -> Outcome {
        match self.resealed(value) {
            Some(resealed) => Outcome {
                value: Some(resealed.into()),
                needs: Vec::new(),
            },
            None => self.unchanged(value),
        }
    }

    fn reseal_fields(&self, key: &[u8], json: &[u8]) -> Outcome {
        let before = self.unchanged(json);
        if before.needs.is_empty() {
            return before;
        }
        let Ok(object) = hanse_api::json::from_slice::<Value>(json) else {
            return before;
        };

        // The text is edited, so that all other bytes stay as they were written.
        let original = String::from_utf8_lossy(json);
        let mut text = original.to_string();
        for field in FIELDS
            .iter()
            .filter(|field| split_object_key(&field.kind, key).is_some())
        {
            for old in field.values(&object).into_iter().filter_map(Value::as_str) {
                if let Ok(sealed) = field.encoding.decode(old.as_bytes())
                    && let Some(resealed) = self.resealed(&sealed)
                {
                    text = text.replace(old, &field.encoding.encode(&resealed));
                }
            }
        }

        let mut after = self.unchanged(text.as_bytes());
        after.value = (text != original).then(|| text.into());
        after
    }

    fn is_old(&self, sealed: &[u8]) -> bool {
        sealed_with(sealed).is_some_and(|id| self.ids.contains(&id))
    }

    /// Returns the replacement of `sealed`, or `None` if it has no old key or is damaged.
    fn resealed(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        if !self.is_old(sealed) {
            return None;
        }
        self.sealer.reseal(self.rng, sealed).ok()
    }

    /// Returns the outcome for `bytes` if they stay as they are.
    fn unchanged(&self, bytes: &[u8]) -> Outcome {
        let is_needed = |id: &KeyId| {
            let raw = marker(id);
            let encoded = [BASE64.encode(&raw), BASE64URL_NOPAD.encode(&raw)];
            let mut forms = encoded.iter().map(String::as_bytes).chain([raw.as_slice()]);
            forms.any(|form| memmem::find(bytes, form).is_some())
        };
        Outcome {
            value: None,
            needs: self.ids.iter().copied().filter(is_needed).collect(),
        }
    }
}
