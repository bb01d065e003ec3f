//! Kubernetes' protobuf encoding for built-in kinds. Typed clients send it regardless of what the server advertises.
//!
//! A body is the four bytes `k8s\0` followed by an envelope (`runtime.Unknown`) with the type and the message. Messages
//! are described by tables of fields ([`descriptors`]) and converted to and from the JSON that the rest of the API
//! server uses.

pub mod descriptors;
pub(crate) mod openapi;
pub(crate) mod transcode;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use descriptors::{FieldType, LIST_META, Message, decode_base64, parse_time};
use hanse_api::status::{ApiResult, Reason, Status};
use jiff::Timestamp;
use serde_json::{Map, Value, json};

/// Prefix of every protobuf body.
const MAGIC: &[u8] = b"k8s\0";
/// Media type of Kubernetes' protobuf encoding.
pub const MEDIA_TYPE: &str = "application/vnd.kubernetes.protobuf";

/// Decodes a body into a JSON object, including `apiVersion` and `kind`.
///
/// # Errors
///
/// Returns 400 if the body is malformed.
pub fn decode(message: &Message, body: &[u8]) -> ApiResult<Value> {
    if body.is_empty() {
        return Ok(json!({}));
    }

    decode_envelope(message, body).ok_or_else(|| {
        let problem = "the body is not a valid Kubernetes protobuf object";
        Box::new(Status::new(Reason::BadRequest, problem))
    })
}

/// Decodes a `runtime.Unknown` and the object in it.
fn decode_envelope(message: &Message, body: &[u8]) -> Option<Value> {
    let envelope = RawMessage::parse(body.strip_prefix(MAGIC)?)?;
    let type_meta = RawMessage::parse(envelope.bytes(1))?;
    let raw = envelope.bytes(2);
    let content_encoding = envelope.bytes(3);
    let content_type = envelope.bytes(4);

    // Reject other content encodings and types, which would be misread.
    if !content_encoding.is_empty() || !matches!(content_type, b"" | b"application/vnd.kubernetes.protobuf") {
        return None;
    }

    let mut object = decode_message(message, raw)?;
    object["apiVersion"] = std::str::from_utf8(type_meta.bytes(1)).ok()?.into();
    object["kind"] = std::str::from_utf8(type_meta.bytes(2)).ok()?.into();
    Some(object)
}

/// Value of one field on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WireValue<'a> {
    Varint(u64),
    Bytes(&'a [u8]),
    /// A fixed-width type, which Kubernetes does not use.
    Other,
}

/// The undecoded fields of a message, in wire order.
struct RawMessage<'a>(Vec<(u64, WireValue<'a>)>);

impl<'a> RawMessage<'a> {
    /// Splits a message into fields. Returns `None` if it is malformed.
    fn parse(mut rest: &'a [u8]) -> Option<Self> {
        let mut parts = Vec::new();
        while !rest.is_empty() {
            let tag = varint(&mut rest)?;
            let wire = match tag & 7 {
                0 => WireValue::Varint(varint(&mut rest)?),
                1 => take(&mut rest, 8).map(|_| WireValue::Other)?,
                2 => {
                    let length = usize::try_from(varint(&mut rest)?).ok()?;
                    WireValue::Bytes(take(&mut rest, length)?)
                }
                5 => take(&mut rest, 4).map(|_| WireValue::Other)?,
                _ => return None,
            };
            parts.push((tag >> 3, wire));
        }
        Some(Self(parts))
    }

    /// Returns the last bytes value of a field, or an empty slice if it is absent.
    fn bytes(&self, number: u64) -> &'a [u8] {
        let found = self.0.iter().rev().find_map(|(n, wire)| match wire {
            WireValue::Bytes(bytes) if *n == number => Some(*bytes),
            _ => None,
        });
        found.unwrap_or_default()
    }

    fn text(&self, number: u64) -> Option<String> {
        String::from_utf8(self.bytes(number).to_vec()).ok()
    }

    fn number(&self, number: u64) -> i64 {
        let found = self.0.iter().rev().find_map(|(n, wire)| match wire {
            WireValue::Varint(value) if *n == number => Some(value.cast_signed()),
            _ => None,
        });
        found.unwrap_or_default()
    }
}

/// Decodes a message into JSON. Returns `None` if it is malformed. Unknown fields are dropped, as in Kubernetes.
fn decode_message(message: &Message, bytes: &[u8]) -> Option<Value> {
    let mut object = Value::Object(Map::new());
    for (number, wire) in RawMessage::parse(bytes)?.0 {
        if let Some(field) = message.fields.iter().find(|f| f.number == number) {
            decode_field(field.ty, wire, &mut object[field.name])?;
        }
    }
    // Encoders send every non-optional field, even with a zero value.
    message.normalize(&mut object);
    Some(object)
}

/// Decodes one field into `slot`. Repeated fields and map entries are appended.
fn decode_field(ty: FieldType, wire: WireValue<'_>, slot: &mut Value) -> Option<()> {
    let read = match (ty, wire) {
        (FieldType::Bool, WireValue::Varint(number)) => (number != 0).into(),
        (FieldType::Int32 | FieldType::Int64, WireValue::Varint(number)) => number.cast_signed().into(),
        (FieldType::String | FieldType::StringList, WireValue::Bytes(bytes)) => std::str::from_utf8(bytes).ok()?.into(),
        (FieldType::Message(message) | FieldType::MessageList(message, _), WireValue::Bytes(bytes)) => {
            decode_message(message, bytes)?
        }
        (FieldType::Time | FieldType::MicroTime, WireValue::Bytes(bytes)) => {
            let parts = RawMessage::parse(bytes)?;
            if parts.0.is_empty() {
                return Some(());
            }
            let nanos = i32::try_from(parts.number(2)).ok()?;
            ty.format_time(Timestamp::new(parts.number(1), nanos).ok()?)
        }
        (FieldType::Json, WireValue::Bytes(bytes)) => {
            hanse_api::json::parse(RawMessage::parse(bytes)?.bytes(1)).ok()?
        }
        (FieldType::StringMap | FieldType::ByteMap, WireValue::Bytes(bytes)) => {
            let entry = RawMessage::parse(bytes)?;
            let value = match ty {
                FieldType::ByteMap => STANDARD.encode(entry.bytes(2)),
                _ => entry.text(2)?,
            };
            slot[entry.text(1)?] = value.into();
            return Some(());
        }
        _ => return None,
    };

    match (ty, &mut *slot) {
        (FieldType::StringList | FieldType::MessageList(..), Value::Array(items)) => items.push(read),
        (FieldType::StringList | FieldType::MessageList(..), _) => *slot = json!([read]),
        _ => *slot = read,
    }
    Some(())
}

/// Wraps an encoded message in the envelope, with the type of `object`.
pub fn encode_envelope(object: &Value, message: Vec<u8>) -> Vec<u8> {
    let mut kind = Vec::new();
    for (number, name) in [(1, "apiVersion"), (2, "kind")] {
        put_bytes(&mut kind, number, object[name].as_str().unwrap_or_default().as_bytes());
    }
    let mut out = MAGIC.to_vec();
    put_bytes(&mut out, 1, &kind);
    put_bytes(&mut out, 2, &message);
    out
}

/// Encodes a list of objects.
fn encode_list(message: &Message, value: &Value) -> Vec<u8> {
    let mut out = Vec::new();
    put_bytes(&mut out, 1, &encode_message(&LIST_META, &value["metadata"]));
    for item in value["items"].as_array().into_iter().flatten() {
        put_bytes(&mut out, 2, &encode_message(message, item));
    }
    out
}

/// Encodes a value as a message. Types are not checked again, because the value was validated when it was stored.
pub fn encode_message(message: &Message, value: &Value) -> Vec<u8> {
    let mut out = Vec::new();
    for field in message.fields {
        if let Some(value) = value.get(field.name) {
            encode_field(field.ty, field.number, value, &mut out);
        }
    }
    out
}

fn encode_field(ty: FieldType, number: u64, value: &Value, out: &mut Vec<u8>) {
    let items = || value.as_array().into_iter().flatten();
    match ty {
        FieldType::Bool => put_number(out, number, u64::from(value == &Value::Bool(true))),
        FieldType::Int32 | FieldType::Int64 => {
            put_number(out, number, value.as_i64().unwrap_or_default().cast_unsigned())
        }
        FieldType::String => put_bytes(out, number, value.as_str().unwrap_or_default().as_bytes()),
        FieldType::StringList => {
            for text in items().filter_map(Value::as_str) {
                put_bytes(out, number, text.as_bytes());
            }
        }
        FieldType::Message(message) => put_bytes(out, number, &encode_message(message, value)),
        FieldType::MessageList(message, _) => {
            for item in items() {
                put_bytes(out, number, &encode_message(message, item));
            }
        }
        FieldType::Time | FieldType::MicroTime => {
            if let Some(time) = parse_time(value) {
                let mut parts = Vec::new();
                put_number(&mut parts, 1, time.as_second().cast_unsigned());
                put_number(&mut parts, 2, i64::from(time.subsec_nanosecond()).cast_unsigned());
                put_bytes(out, number, &parts);
            }
        }
        FieldType::Json => {
            let mut parts = Vec::new();
            put_bytes(&mut parts, 1, value.to_string().as_bytes());
            put_bytes(out, number, &parts);
        }
        FieldType::StringMap | FieldType::ByteMap => {
            for (key, value) in value.as_object().into_iter().flatten() {
                let mut entry = Vec::new();
                put_bytes(&mut entry, 1, key.as_bytes());
                let bytes = match ty {
                    FieldType::ByteMap => decode_base64(value),
                    _ => value.as_str().map(|text| text.as_bytes().to_vec()),
                };
                put_bytes(&mut entry, 2, &bytes.unwrap_or_default());
                put_bytes(out, number, &entry);
            }
        }
    }
}

fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    loop {
        let [low, ..] = value.to_le_bytes();
        value >>= 7;
        if value == 0 {
            return out.push(low & 0x7f);
        }
        out.push(low | 0x80);
    }
}

fn put_number(out: &mut Vec<u8>, number: u64, value: u64) {
    put_varint(out, number << 3);
    put_varint(out, value);
}

fn put_bytes(out: &mut Vec<u8>, number: u64, bytes: &[u8]) {
    put_varint(out, number << 3 | 2);
    put_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

fn take<'a>(rest: &mut &'a [u8], length: usize) -> Option<&'a [u8]> {
    let (head, tail) = rest.split_at_checked(length)?;
    *rest = tail;
    Some(head)
}

fn varint(rest: &mut &[u8]) -> Option<u64> {
    let mut value = 0_u64;
    for shift in (0..64).step_by(7) {
        let byte = take(rest, 1)?[0];
        value |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Encodes an object as a request body.
    fn body(message: &Message, object: &Value) -> Vec<u8> {
        encode_envelope(object, encode_message(message, object))
    }

    #[test]
    fn malformed_bodies_are_rejected() {
        let message = &crate::protobuf::descriptors::ACCESS_REVIEW;
        assert_eq!(decode(message, b"").unwrap(), json!({}));
        let good = body(message, &json!({ "kind": "K", "spec": { "user": "ann" } }));
        assert_eq!(decode(message, &good).unwrap()["spec"]["user"], "ann");
        for bad in [
            b"{}".as_slice(),
            b"k8s\0\x0a\xc8",
            b"k8s\0\x0b",
            &good[1..],
            &good[..good.len() - 1],
        ] {
            assert_eq!(decode(message, bad).unwrap_err().code, 400, "{bad:?}");
        }
        let mut compressed = good.clone();
        put_bytes(&mut compressed, 3, b"gzip");
        assert!(decode(message, &compressed).is_err());
    }

    proptest! {
        #![proptest_config(crate::fuzzing::cases(300))]


        #[test]
        fn last_field_value_wins_and_truncated_messages_are_rejected(
            fields in prop::collection::vec((1..6_u64, prop::result::maybe_err(
                prop::collection::vec(any::<u8>(), 0..200), any::<u64>())), 0..6),
            field_number in 1..6_u64,
        ) {
            let mut bytes = Vec::new();
            let mut ends = vec![0];
            for (number, value) in &fields {
                match value {
                    Ok(value) => put_bytes(&mut bytes, *number, value),
                    Err(value) => put_number(&mut bytes, *number, *value),
                }
                ends.push(bytes.len());
            }
            let last = fields.iter().rev().find_map(|(n, v)| v.as_ref().ok().filter(|_| *n == field_number));
            let parts = RawMessage::parse(&bytes).unwrap();
            prop_assert_eq!(parts.bytes(field_number), last.map_or(&[][..], Vec::as_slice));
            for cut in 1..bytes.len() {
                prop_assert_eq!(RawMessage::parse(&bytes[..cut]).is_some(), ends.contains(&cut), "{}", cut);
            }
        }
    }
}
