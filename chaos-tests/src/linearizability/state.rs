//! Sequential model of a store with etcd's semantics. The real store must be linearizable with respect to it.

use std::collections::BTreeMap;
use std::fmt;

/// The value of an existing key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct VersionedValue {
    /// The written value. Each write uses a unique number.
    pub value: u64,
    /// Revision of that write.
    pub mod_revision: i64,
}

/// State of the sequential model.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Model {
    /// Current revision. Each change increments it.
    pub revision: i64,
    /// The keys that exist.
    pub keys: BTreeMap<u8, VersionedValue>,
}

/// Input of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OpInput {
    /// Reads one key.
    Get(u8),
    /// Reads all keys atomically.
    List,
    /// Writes a key.
    Put(u8, u64),
    /// Deletes a key.
    Delete(u8),
    /// Compare-and-swap. If `key` is at `expected_revision`, writes both keys. Otherwise, reads `key`.
    Swap {
        /// The key that is compared and written.
        key: u8,
        /// A second key that is written in the same transaction.
        other: u8,
        /// Required modification revision of `key`. Zero means that it must not exist.
        expected_revision: i64,
        /// Value for both keys.
        value: u64,
    },
}

impl OpInput {
    /// Returns true if the operation can modify the store.
    pub const fn is_write(&self) -> bool {
        match self {
            Self::Get(_) | Self::List => false,
            Self::Put(..) | Self::Delete(_) | Self::Swap { .. } => true,
        }
    }
}

/// Output of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpOutput {
    /// Revision of the store after the operation.
    pub revision: i64,
    /// True if the operation modified the store.
    pub changed: bool,
    /// Keys that were read.
    pub found: BTreeMap<u8, VersionedValue>,
}

impl Model {
    /// Applies one operation and returns its expected output.
    pub fn step(&mut self, input: &OpInput) -> OpOutput {
        let mut found = BTreeMap::new();
        let changed = match *input {
            OpInput::Get(key) => {
                if let Some(value) = self.keys.get(&key) {
                    found.insert(key, *value);
                }
                false
            }
            OpInput::List => {
                found.clone_from(&self.keys);
                false
            }
            OpInput::Put(key, value) => self.put([key], value),
            OpInput::Delete(key) => {
                let existed = self.keys.remove(&key).is_some();
                if existed {
                    self.revision += 1;
                }
                existed
            }
            OpInput::Swap {
                key,
                other,
                expected_revision,
                value,
            } => {
                let before = self.keys.get(&key).copied();
                if before.map_or(0, |before| before.mod_revision) == expected_revision {
                    self.put([key, other], value)
                } else {
                    if let Some(before) = before {
                        found.insert(key, before);
                    }
                    false
                }
            }
        };

        OpOutput {
            revision: self.revision,
            changed,
            found,
        }
    }

    fn put(&mut self, keys: impl IntoIterator<Item = u8>, value: u64) -> bool {
        self.revision += 1;
        let mod_revision = self.revision;
        self.keys.extend(
            keys.into_iter()
                .map(|key| (key, VersionedValue { value, mod_revision })),
        );
        true
    }
}

impl fmt::Display for VersionedValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (of revision {})", self.value, self.mod_revision)
    }
}

fn format_keys(keys: &BTreeMap<u8, VersionedValue>) -> String {
    if keys.is_empty() {
        return "no key".to_owned();
    }
    let shown = keys.iter().map(|(key, value)| format!("k{key}={value}"));
    shown.collect::<Vec<_>>().join(", ")
}

impl fmt::Display for Model {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "revision {}: {}", self.revision, format_keys(&self.keys))
    }
}

impl fmt::Display for OpInput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Use `pad`, so that callers can align columns.
        let text = match self {
            Self::Get(key) => format!("get k{key}"),
            Self::List => "get all keys".to_owned(),
            Self::Put(key, value) => format!("put k{key}={value}"),
            Self::Delete(key) => format!("delete k{key}"),
            Self::Swap {
                key,
                other,
                expected_revision,
                value,
            } => format!("if k{key} is at {expected_revision}, put k{key} and k{other}={value}"),
        };
        f.pad(&text)
    }
}

impl fmt::Display for OpOutput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            revision,
            changed,
            found,
        } = self;
        if *changed {
            write!(f, "done at revision {revision}")
        } else {
            write!(f, "revision {revision}: {}", format_keys(found))
        }
    }
}
