//! Kubernetes' `fieldValidation`: reports unknown and duplicate fields, with Kubernetes' wording.

use super::ResourceRequest;
use crate::body::Response;
use crate::kind::schema;
use crate::negotiation::{content_type, decode};
use crate::options::FieldValidation;
use crate::protobuf;
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use http::HeaderName;
use http::header::HeaderValue;
use serde::de::{DeserializeSeed, Deserializer, Error as _, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};
use std::cell::RefCell;
use std::collections::HashSet;
use std::fmt;

/// Maximum number of reported field errors.
const MAX_ERRORS: usize = 100;
/// Maximum length of one warning in bytes (as in Kubernetes).
const MAX_WARNING_BYTES: usize = 256;
/// Maximum total length of all warnings in bytes (as in Kubernetes).
const MAX_TOTAL_WARNING_BYTES: usize = 4096;

/// Decodes an object from a request body. Returns it with the warnings for the client.
pub(crate) fn read(call: &ResourceRequest<'_>, body: &[u8]) -> ApiResult<(Value, Vec<String>)> {
    let value = match call.kind.info().native {
        Some(native) if content_type(call.headers) == protobuf::MEDIA_TYPE => protobuf::decode(native.message, body)?,
        _ => decode(call.headers, body)?,
    };
    if call.validation == FieldValidation::Ignore {
        return Ok((value, Vec::new()));
    }
    let errors = if content_type(call.headers) == "application/json" {
        duplicates(body)
    } else {
        Vec::new()
    };
    check(call, value, errors)
}

/// Adds unknown fields to `errors`. Fails in strict mode, and returns them as warnings otherwise.
pub(crate) fn check(
    call: &ResourceRequest<'_>,
    value: Value,
    mut errors: Vec<String>,
) -> ApiResult<(Value, Vec<String>)> {
    if call.validation == FieldValidation::Ignore {
        return Ok((value, Vec::new()));
    }
    errors.extend(unknown_field_errors(call, &value));
    errors.truncate(MAX_ERRORS);
    if call.validation == FieldValidation::Strict && !errors.is_empty() {
        let names = call.kind.names();
        let message = format!(
            "{kind} in version {version:?} cannot be handled as a {kind}: {}",
            strict_error(&errors),
            kind = names.kind,
            version = names.version
        );
        return Err(Box::new(Status::new(Reason::BadRequest, message)));
    }
    Ok((value, errors))
}

fn unknown_field_errors(call: &ResourceRequest<'_>, value: &Value) -> Vec<String> {
    let name = |path: String| format!("unknown field {path:?}");
    schema::unknown_fields(&schema::for_kind(call.kind).root, value)
        .into_iter()
        .map(name)
        .collect()
}

fn strict_error(errors: &[String]) -> String {
    format!("strict decoding error: {}", errors.join(", "))
}

/// Like `check`, but for a patch: adds only the unknown fields that `old` did not have to the patch's own `errors`.
pub(crate) fn check_patched(
    call: &ResourceRequest<'_>,
    old: &Value,
    new: &Value,
    mut errors: Vec<String>,
) -> ApiResult<Vec<String>> {
    if call.validation == FieldValidation::Ignore {
        return Ok(Vec::new());
    }

    let unknown_in_new = unknown_field_errors(call, new);
    if !unknown_in_new.is_empty() {
        let unknown_in_old: HashSet<String> = unknown_field_errors(call, old).into_iter().collect();
        errors.extend(unknown_in_new.into_iter().filter(|f| !unknown_in_old.contains(f)));
    }
    errors.truncate(MAX_ERRORS);

    if call.validation == FieldValidation::Strict && !errors.is_empty() {
        let cause = Cause::invalid(
            "patch",
            format!("Invalid value: {:?}: {}", new.to_string(), strict_error(&errors)),
        );
        return Err(Box::new(Status::invalid("", "", "", vec![cause])));
    }
    Ok(errors)
}

/// Adds `Warning` headers.
pub(crate) fn add_warnings(mut response: Response, warnings: &[String]) -> Response {
    let mut total = 0;
    for warning in warnings {
        let mut text = warning.replace('\\', "\\\\").replace('"', "\\\"");
        text.retain(|c| !c.is_control());
        let end = (0..=MAX_WARNING_BYTES.min(text.len()))
            .rev()
            .find(|index| text.is_char_boundary(*index));
        text.truncate(end.unwrap_or(0));
        total += text.len();
        if total > MAX_TOTAL_WARNING_BYTES {
            break;
        }
        if let Ok(value) = HeaderValue::from_bytes(format!("299 - \"{text}\"").as_bytes()) {
            response.headers_mut().append(HeaderName::from_static("warning"), value);
        }
    }
    response
}

/// Returns a `duplicate field "…"` message for each repeated key in a JSON document.
pub(crate) fn duplicates(body: &[u8]) -> Vec<String> {
    let duplicate_errors = RefCell::new(Vec::new());
    let mut reader = serde_json::Deserializer::from_slice(body);
    let seed = DuplicateFinder {
        path: Path::Root,
        duplicate_errors: &duplicate_errors,
    };
    // Invalid JSON is rejected by the real decoder.
    if seed.deserialize(&mut reader).is_err() {
        return Vec::new();
    }
    duplicate_errors.into_inner()
}

#[derive(Clone, Copy)]
enum Path<'a> {
    Root,
    Key(&'a Path<'a>, &'a str),
    Index(&'a Path<'a>, usize),
}

impl fmt::Display for Path<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Root => Ok(()),
            Self::Key(Self::Root, key) => f.write_str(key),
            Self::Key(parent, key) => write!(f, "{parent}.{key}"),
            Self::Index(parent, index) => write!(f, "{parent}[{index}]"),
        }
    }
}

struct DuplicateFinder<'a> {
    path: Path<'a>,
    duplicate_errors: &'a RefCell<Vec<String>>,
}

impl<'de> DeserializeSeed<'de> for DuplicateFinder<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for DuplicateFinder<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any JSON")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_bool<E>(self, _: bool) -> Result<(), E> {
        Ok(())
    }

    fn visit_i64<E>(self, _: i64) -> Result<(), E> {
        Ok(())
    }

    fn visit_u64<E>(self, _: u64) -> Result<(), E> {
        Ok(())
    }

    fn visit_f64<E>(self, _: f64) -> Result<(), E> {
        Ok(())
    }

    fn visit_str<E>(self, _: &str) -> Result<(), E> {
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        let mut index = 0;
        while list
            .next_element_seed(DuplicateFinder {
                path: Path::Index(&self.path, index),
                duplicate_errors: self.duplicate_errors,
            })?
            .is_some()
        {
            index += 1;
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let mut seen: Map<String, Value> = Map::new();
        while let Some(key) = map.next_key::<String>()? {
            let path = Path::Key(&self.path, &key);
            let mut duplicate_errors = self
                .duplicate_errors
                .try_borrow_mut()
                .map_err(|_| A::Error::custom("reentrant borrow"))?;
            if seen.contains_key(&key) && duplicate_errors.len() < MAX_ERRORS {
                duplicate_errors.push(format!("duplicate field {:?}", path.to_string()));
            }
            drop(duplicate_errors);
            map.next_value_seed(DuplicateFinder {
                path,
                duplicate_errors: self.duplicate_errors,
            })?;
            seen.insert(key, Value::Null);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_keys_are_found_at_any_depth() {
        let text = br#"{"a":1,"b":[{"c":1,"c":2}],"a":{"d":null,"d":true}}"#;
        assert_eq!(
            duplicates(text),
            [
                "duplicate field \"b[0].c\"",
                "duplicate field \"a\"",
                "duplicate field \"a.d\""
            ]
        );
        assert!(duplicates(b"{").is_empty());
        assert!(duplicates(br#"{"a":{"x":1},"b":{"x":1}}"#).is_empty());
    }

    #[test]
    fn warnings_are_quoted_and_bounded() {
        let response = || Response::new(crate::body::empty());
        let one = add_warnings(response(), &["unknown field \"spec.x\"".into()]);
        assert_eq!(one.headers()["warning"], "299 - \"unknown field \\\"spec.x\\\"\"");
        let long = add_warnings(response(), &vec!["é\n".repeat(1000); 100]);
        let total: usize = long.headers().get_all("warning").iter().map(HeaderValue::len).sum();
        assert!(total < MAX_TOTAL_WARNING_BYTES + 1000, "{total}");
    }
}
