//! The parser and decoder for JSON that clients send or have stored.
//!
//! A document must mean the same to code that reads it as a [`Value`] and to code that reads it as a Rust type.
//! `serde_json` alone does not ensure that:
//!
//! - It accepts a list in place of a struct, and an object in place of an enum's name.
//! - It skips unknown fields at any depth, but builds a `Value` only up to 128 levels.
//! - It treats an object with a certain private key as a string of more JSON, and parses that with a new depth limit.

mod edit;
mod strict;

pub use edit::{encode, encode_over};

use serde::de::{self, Deserialize, DeserializeOwned, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};
use std::fmt;

/// Maximum nesting depth of a stored object that is still read. Lists, tables and watch events add up to four levels,
/// and must stay below the 128 levels that clients parse.
pub const MAX_STORED_DEPTH: usize = 100;
/// The key to which `serde_json` gives a special meaning.
const RESERVED_KEY: &str = "$serde_json::private::RawValue";
/// Maximum number of characters of a key in the path of an error.
pub const MAX_PATH_KEY_CHARS: usize = 64;
/// Maximum number of segments in the path of an error about nesting.
const MAX_PATH_SEGMENTS: usize = 4;

/// Applies a JSON merge patch (RFC 7386).
pub fn merge(target: &mut Value, patch: &Value) {
    let Value::Object(changes) = patch else {
        return target.clone_from(patch);
    };
    let mut fields = match target.take() {
        Value::Object(fields) => fields,
        _ => Map::new(),
    };
    for (name, change) in changes {
        if change.is_null() {
            fields.remove(name);
        } else {
            merge(fields.entry(name.clone()).or_insert(Value::Null), change);
        }
    }
    *target = Value::Object(fields);
}

/// Reason why a document cannot be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    /// Path of the offending field, such as `spec.members[0]`. Empty for the document as a whole.
    pub path: String,
    /// Description of the problem.
    pub message: String,
    /// True if the input is not JSON at all.
    pub is_syntax: bool,
}

/// One step of a path.
#[derive(Clone, Copy, Debug)]
enum Segment<'a> {
    Root,
    Key(&'a str),
    Index(usize),
}

impl Error {
    fn new(message: impl fmt::Display) -> Self {
        Self {
            path: String::new(),
            message: message.to_string(),
            is_syntax: false,
        }
    }

    fn wrong_type(expected: &dyn de::Expected) -> Self {
        Self::new(format!("wrong type, expected {expected}"))
    }

    fn reserved_key() -> Self {
        Self::new(format!("the key {RESERVED_KEY:?} is reserved"))
    }

    /// Prepends `segment` to the path.
    fn within(mut self, segment: Segment<'_>) -> Self {
        let dot = if self.path.is_empty() || self.path.starts_with('[') {
            ""
        } else {
            "."
        };
        match segment {
            Segment::Root => {}
            Segment::Key(key) => self.path = format!("{key:.MAX_PATH_KEY_CHARS$}{dot}{}", self.path),
            Segment::Index(index) => self.path = format!("[{index}]{dot}{}", self.path),
        }
        self
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.path.as_str() {
            "" => f.write_str(&self.message),
            path => write!(f, "{path}: {}", self.message),
        }
    }
}

impl std::error::Error for Error {}

impl de::Error for Error {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self::new(message)
    }

    /// Omits the value, which may be secret.
    fn invalid_type(_value: de::Unexpected<'_>, expected: &dyn de::Expected) -> Self {
        Self::wrong_type(expected)
    }
}

/// Parses a document of at most 127 levels. Of duplicate keys, the last one counts.
///
/// # Errors
///
/// Returns an error if the input is not JSON, is nested too deeply or contains the reserved key.
pub fn parse(bytes: &[u8]) -> Result<Value, Error> {
    parse_up_to(bytes, usize::MAX)
}

/// Parses a stored object.
///
/// # Errors
///
/// Fails like [`parse`], and if the object has more than [`MAX_STORED_DEPTH`] levels.
pub fn parse_stored(bytes: &[u8]) -> Result<Value, Error> {
    parse_up_to(bytes, MAX_STORED_DEPTH)
}

fn parse_up_to(bytes: &[u8], max_depth: usize) -> Result<Value, Error> {
    let Verbatim(value) = serde_json::from_slice(bytes).map_err(|error| {
        // `serde_json` has no error category for this.
        if error.to_string().starts_with("recursion limit exceeded") {
            return Error::new("nested too deeply");
        }
        Error {
            is_syntax: true,
            ..Error::new(error)
        }
    })?;
    check_shape(&value, max_depth)?;
    Ok(value)
}

/// Decodes a value as `T`. A struct must be an object, and the name of an enum variant must be a string.
///
/// # Errors
///
/// Returns an error with the path of the first field that does not match the type.
pub fn decode<T: DeserializeOwned>(value: &Value) -> Result<T, Error> {
    T::deserialize(strict::Strict::new(value))
}

/// Decodes a stored object as `T`.
///
/// # Errors
///
/// Returns the error of [`parse_stored`] or [`decode`].
pub fn from_slice<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    decode(&parse_stored(bytes)?)
}

/// Checks that `value` has at most `max_depth` levels of objects and lists, and does not contain the reserved key.
///
/// # Errors
///
/// Returns an error with the beginning of the offending path.
pub fn check_shape(value: &Value, max_depth: usize) -> Result<(), Error> {
    check_level(value, 0, max_depth)
}

fn check_level(value: &Value, level: usize, max_depth: usize) -> Result<(), Error> {
    let check_child = |segment: Segment<'_>, child: &Value| {
        let segment = if level < MAX_PATH_SEGMENTS {
            segment
        } else {
            Segment::Root
        };
        check_level(child, level + 1, max_depth).map_err(|error| error.within(segment))
    };
    match value {
        Value::Object(_) | Value::Array(_) if level >= max_depth => {
            Err(Error::new(format!("nested deeper than {max_depth} levels")))
        }
        Value::Object(map) if map.contains_key(RESERVED_KEY) => Err(Error::reserved_key()),
        Value::Object(map) => map
            .iter()
            .try_for_each(|(key, child)| check_child(Segment::Key(key), child)),
        Value::Array(items) => {
            let mut items = items.iter().enumerate();
            items.try_for_each(|(index, child)| check_child(Segment::Index(index), child))
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => Ok(()),
    }
}

/// A value exactly as its document spells it, for parsers of other formats. Pass it to [`check_shape`] before use.
#[derive(Debug)]
pub struct Verbatim(pub Value);

impl<'de> Deserialize<'de> for Verbatim {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(VerbatimVisitor).map(Self)
    }
}

struct VerbatimVisitor;

impl<'de> Visitor<'de> for VerbatimVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_none<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let mut items = Vec::new();
        while let Some(Verbatim(item)) = access.next_element()? {
            items.push(item);
        }
        Ok(items.into())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let mut map = Map::new();
        while let Some((key, Verbatim(value))) = access.next_entry::<String, Verbatim>()? {
            map.insert(key, value);
        }
        Ok(map.into())
    }
}
