//! Edits the objects that kube-apiserver stores as protobuf. Field numbers never change, and all other fields keep
//! their bytes.

use prost::encoding::{WireType, decode_key, decode_varint, encode_key, encode_varint};

/// Prefix of a stored object.
pub const MAGIC: &[u8] = b"k8s\0";
/// Field of `runtime.Unknown` that holds the object.
pub const ENVELOPE_OBJECT: u32 = 2;
/// Field number of an object's `metadata`.
pub const METADATA: u32 = 1;
/// Field number of an object's `spec`.
pub const SPEC: u32 = 2;
/// Field number of an object's `status`.
pub const STATUS: u32 = 3;

/// Applies `edit` to the object in a stored value. Returns `None` if the value is not protobuf.
pub fn edit_object(stored: &[u8], edit: impl FnOnce(RawMessage<'_>) -> Option<Vec<u8>>) -> Option<Vec<u8>> {
    let envelope = RawMessage::parse(stored.strip_prefix(MAGIC)?)?;
    let object = edit(envelope.child(ENVELOPE_OBJECT)?)?;
    Some([MAGIC, &envelope.with(&[(ENVELOPE_OBJECT, &object)])].concat())
}

/// The fields of a protobuf message. Unlike a generated type, it keeps those that it does not know.
pub struct RawMessage<'a>(Vec<RawField<'a>>);

struct RawField<'a> {
    number: u32,
    value: &'a [u8],
    /// The whole field, with its number and length.
    encoded: &'a [u8],
}

impl<'a> RawMessage<'a> {
    /// Splits a message into its fields. Returns `None` if it is malformed.
    pub fn parse(mut rest: &'a [u8]) -> Option<Self> {
        let mut fields = Vec::new();
        while !rest.is_empty() {
            let start = rest;
            let (number, wire_type) = decode_key(&mut rest).ok()?;
            let length = match wire_type {
                WireType::Varint => rest.iter().position(|byte| byte & 0x80 == 0)? + 1,
                WireType::LengthDelimited => usize::try_from(decode_varint(&mut rest).ok()?).ok()?,
                WireType::SixtyFourBit => 8,
                WireType::ThirtyTwoBit => 4,
                WireType::StartGroup | WireType::EndGroup => return None,
            };
            let value = rest.split_off(..length)?;
            let encoded = start.get(..start.len() - rest.len())?;
            fields.push(RawField { number, value, encoded });
        }
        Some(Self(fields))
    }

    /// Returns the values of a repeated field.
    pub fn all(&self, number: u32) -> impl Iterator<Item = &'a [u8]> {
        let fields = self.0.iter().filter(move |field| field.number == number);
        fields.map(|field| field.value)
    }

    /// Returns the value of a field.
    pub fn get(&self, number: u32) -> Option<&'a [u8]> {
        self.all(number).last()
    }

    /// Returns the message in a field.
    pub fn child(&self, number: u32) -> Option<Self> {
        Self::parse(self.get(number)?)
    }

    /// Encodes the message without the fields `numbers`.
    pub fn without(&self, numbers: &[u32]) -> Vec<u8> {
        let kept = self.0.iter().filter(|field| !numbers.contains(&field.number));
        kept.flat_map(|field| field.encoded).copied().collect()
    }

    /// Encodes the message with other values for `fields`.
    pub fn with(&self, fields: &[(u32, &[u8])]) -> Vec<u8> {
        let numbers: Vec<u32> = fields.iter().map(|(number, _)| *number).collect();
        [self.without(&numbers), encode(fields)].concat()
    }
}

/// Encodes length-delimited fields.
pub fn encode(fields: &[(u32, &[u8])]) -> Vec<u8> {
    let mut message = Vec::new();
    for (number, value) in fields {
        encode_key(*number, WireType::LengthDelimited, &mut message);
        encode_varint(value.len() as u64, &mut message);
        message.extend_from_slice(value);
    }
    message
}

/// Encodes a boolean field.
pub fn encode_bool(number: u32, value: bool) -> Vec<u8> {
    let mut field = Vec::new();
    encode_key(number, WireType::Varint, &mut field);
    encode_varint(u64::from(value), &mut field);
    field
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::{any, proptest};

    proptest! {
        #[test]
        fn parsing_keeps_every_byte_or_fails(bytes in proptest::collection::vec(any::<u8>(), 0..12)) {
            assert!(RawMessage::parse(&bytes).is_none_or(|message| message.without(&[]) == bytes));
        }
    }
}
