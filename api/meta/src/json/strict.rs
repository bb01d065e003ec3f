//! A deserializer for [`Value`] that accepts only one representation of each type, and records the path of an error.
//!
//! Its generic methods are compiled once for each type and field of the API. They therefore call only the one method of
//! the visitor that can succeed, and leave all other work to functions that are not generic.

use super::{Error, RESERVED_KEY, Segment};
use serde::de::value::{BorrowedStrDeserializer, MapAccessDeserializer, StrDeserializer};
use serde::de::{DeserializeSeed, Deserializer, Expected, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, forward_to_deserialize_any};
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

    fn members(&self, expected: &dyn Expected) -> Result<Members<'a>, Error> {
        match self.value {
            Value::Object(map) if map.contains_key(RESERVED_KEY) => Err(Error::reserved_key().within(self.segment)),
            Value::Object(map) => Ok(Members::new(map)),
            _ => Err(Error::wrong_type(expected).within(self.segment)),
        }
    }

    fn items(&self, expected: &dyn Expected) -> Result<Items<'a>, Error> {
        match self.value {
            Value::Array(items) => Ok(Items { items, visited: 0 }),
            _ => Err(Error::wrong_type(expected).within(self.segment)),
        }
    }

    /// Adds the position of this value to the path of an error.
    fn locate<T>(&self, result: Result<T, Error>) -> Result<T, Error> {
        match result {
            Ok(value) => Ok(value),
            Err(error) => Err(error.within(self.segment)),
        }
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
            Value::Array(_) => return self.deserialize_seq(visitor),
            Value::Object(_) => return self.deserialize_map(visitor),
        };
        self.locate(result)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let mut items = self.items(&visitor)?;
        let result = visitor.visit_seq(&mut items);
        if result.is_ok() {
            self.locate(items.end())?;
        }
        self.locate(result)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let members = self.members(&visitor)?;
        self.locate(visitor.visit_map(members))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let members = self.members(&"an object")?;
        self.locate(visitor.visit_map(members))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let result = match self.value {
            Value::String(name) => visitor.visit_enum(BorrowedStrDeserializer::<Error>::new(name)),
            Value::Object(map) if is_variant_with_data(map) => {
                visitor.visit_enum(MapAccessDeserializer::new(Members::new(map)))
            }
            _ => Err(Error::wrong_type(&"a string")),
        };
        self.locate(result)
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
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct tuple
        tuple_struct identifier
    }
}

/// Returns true if `map` spells an enum variant with data. Null would be a second spelling of a variant without data.
fn is_variant_with_data(map: &Map<String, Value>) -> bool {
    map.len() == 1 && !map.values().any(Value::is_null)
}

/// The members of an object that have not been visited.
struct Members<'a> {
    rest: serde_json::map::Iter<'a>,
    /// Value of the last key.
    value: Option<Strict<'a>>,
}

impl<'a> Members<'a> {
    fn new(map: &'a Map<String, Value>) -> Self {
        Self {
            rest: map.iter(),
            value: None,
        }
    }

    fn take_key(&mut self) -> Option<StrDeserializer<'a, Error>> {
        let (key, value) = self.rest.next()?;
        self.value = Some(Strict::at(Segment::Key(key), value));
        Some(StrDeserializer::new(key))
    }

    fn take_value(&mut self) -> Result<Strict<'a>, Error> {
        self.value
            .take()
            .ok_or_else(|| Error::new("a value was read before its key"))
    }
}

impl<'de> MapAccess<'de> for Members<'de> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Error> {
        match self.take_key() {
            Some(key) => seed.deserialize(key).map(Some),
            None => Ok(None),
        }
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        seed.deserialize(self.take_value()?)
    }

    fn next_value<V: Deserialize<'de>>(&mut self) -> Result<V, Error> {
        V::deserialize(self.take_value()?)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.rest.len())
    }
}

/// The items of a list.
struct Items<'a> {
    items: &'a [Value],
    visited: usize,
}

impl<'a> Items<'a> {
    fn take_item(&mut self) -> Option<Strict<'a>> {
        let item = Strict::at(Segment::Index(self.visited), self.items.get(self.visited)?);
        self.visited += 1;
        Some(item)
    }

    /// Fails if items are left, as in a list that is longer than its tuple.
    fn end(&self) -> Result<(), Error> {
        let length = self.items.len();
        if self.visited < length {
            return Err(Error::new(format!(
                "invalid length {length}, expected {}",
                self.visited
            )));
        }
        Ok(())
    }
}

impl<'de> SeqAccess<'de> for &mut Items<'de> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Error> {
        match self.take_item() {
            Some(item) => seed.deserialize(item).map(Some),
            None => Ok(None),
        }
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.items.len() - self.visited)
    }
}
