//! A response in both of its forms: typed, and as the server sent it.

use hanse_api::json;
use serde::de::{self, DeserializeOwned};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Map, Value};

/// A `T` that serializes as the server sent it, so that `-o json` and updates keep the fields of a newer server.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Served<T> {
    value: Box<T>,
    document: Value,
}

impl<T: DeserializeOwned> Served<T> {
    /// Decodes an item of a list. One that does not match the type causes a warning, and has only its metadata, like
    /// the server's placeholder for an undecodable object.
    pub(crate) fn listed(document: Value) -> Result<Self, json::Error> {
        let value = json::decode(&document).or_else(|error| {
            let metadata = &document["metadata"];
            let name = &metadata["name"];
            let reason = error.to_string();
            eprintln!(
                "warning: cannot decode {name}: {}; -o yaml shows it",
                reason.escape_debug()
            );
            json::decode(&Map::from_iter([("metadata".to_owned(), metadata.clone())]).into())
        })?;
        Ok(Self { value, document })
    }

    /// Returns what the server sent.
    pub(crate) const fn document(&self) -> &Value {
        &self.document
    }

    /// Returns the typed form.
    pub(crate) fn into_inner(self) -> T {
        *self.value
    }
}

impl<T> std::ops::Deref for Served<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T> Serialize for Served<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.document.serialize(serializer)
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Served<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let json::Verbatim(document) = Deserialize::deserialize(deserializer)?;
        let value = json::decode(&document).map_err(de::Error::custom)?;
        Ok(Self { value, document })
    }
}

/// Decodes the literal of a test.
#[cfg(test)]
pub(crate) fn decoded<T: DeserializeOwned>(document: Value) -> T {
    json::decode(&document).unwrap()
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::tenants::VirtualClusterInstance;

    #[test]
    fn item_of_a_newer_server_is_listed_and_printed_unchanged() {
        for phase in ["Ready", "Hibernating"] {
            let sent = serde_json::json!({ "metadata": { "name": "a" }, "status": { "phase": phase, "new": 0 } });
            let item = Served::<VirtualClusterInstance>::listed(sent.clone()).unwrap();
            assert_eq!((item.name(), json::encode(&item).unwrap()), ("a", sent));
        }
    }
}
