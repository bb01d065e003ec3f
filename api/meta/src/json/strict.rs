//! A deserializer for [`Value`] that accepts only one representation of each type, and records the path of an error.

use super::{Error, RESERVED_KEY, Segment};
use serde::de::value::{BorrowedStrDeserializer, MapAccessDeserializer, MapDeserializer, SeqDeserializer};
use serde::de::{Deserializer, Error as _, IntoDeserializer, Visitor};
use serde::forward_to_deserialize_any;
use serde_json::{Map, Value};

/// A value and its position in its parent.
pub(super) struct Strict<'a> {
    value: &'a Value,
    segment: Segment<'a>,
}

impl<'a> Strict<'a> {
    pub(super) const fn new(value: &'a Value) -> Self {
        Self::at(Segment::Root, value)
    }

    const fn at(segment: Segment<'a>, value: &'a Value) -> Self {
        Self { value, segment }
    }
}

fn members(map: &Map<String, Value>) -> impl Iterator<Item = (&str, Strict<'_>)> {
    map.iter()
        .map(|(key, value)| (key.as_str(), Strict::at(Segment::Key(key), value)))
}

impl<'de> IntoDeserializer<'de, Error> for Strict<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> Deserializer<'de> for Strict<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let result = match self.value {
            Value::Null => visitor.visit_unit(),
            Value::Bool(flag) => visitor.visit_bool(*flag),
            Value::Number(number) => match (number.as_u64(), number.as_i64()) {
                (Some(unsigned), _) => visitor.visit_u64(unsigned),
                (None, Some(signed)) => visitor.visit_i64(signed),
                (None, None) => visitor.visit_f64(number.as_f64().unwrap_or_default()),
            },
            Value::String(text) => visitor.visit_borrowed_str(text),
            Value::Array(items) => {
                let items = items.iter().enumerate();
                let items = items.map(|(index, item)| Self::at(Segment::Index(index), item));
                SeqDeserializer::<_, Error>::new(items).deserialize_any(visitor)
            }
            Value::Object(map) if map.contains_key(RESERVED_KEY) => Err(Error::reserved_key()),
            Value::Object(map) => MapDeserializer::<_, Error>::new(members(map)).deserialize_any(visitor),
        };
        result.map_err(|error: Error| error.within(self.segment))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        if self.value.is_object() {
            return self.deserialize_any(visitor);
        }
        Err(Error::custom("wrong type, expected an object").within(self.segment))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let result = match self.value {
            Value::String(name) => visitor.visit_enum(BorrowedStrDeserializer::<Error>::new(name)),
            // A variant with data. Null would be a second spelling of a variant without data.
            Value::Object(map) if map.len() == 1 && !map.values().any(Value::is_null) => {
                let entry = MapDeserializer::<_, Error>::new(members(map));
                visitor.visit_enum(MapAccessDeserializer::new(entry))
            }
            _ => Err(Error::custom("wrong type, expected a string")),
        };
        result.map_err(|error| error.within(self.segment))
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.value {
            Value::Null => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _name: &'static str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct seq tuple
        tuple_struct map identifier
    }
}
