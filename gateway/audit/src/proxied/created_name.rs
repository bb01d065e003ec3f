//! Finds the name of a created object in an API server's response.
//!
//! The URL of a create request has no name. The request body is no reliable source either: the server may generate the
//! name, and a client can write a body that two parsers read differently.

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// Maximum length of a name, in bytes. Longer ones are truncated.
const MAX_NAME_LEN: usize = 253;
/// Prefix of a Kubernetes protobuf message.
const PROTOBUF_MAGIC: &[u8] = b"k8s\0";

#[derive(Deserialize)]
struct Named {
    name: String,
}

#[derive(Deserialize)]
struct Object {
    metadata: Named,
}

#[derive(Deserialize)]
struct Failure {
    details: Named,
}

#[derive(Deserialize)]
struct Table {
    rows: (Row,),
}

#[derive(Deserialize)]
struct Row {
    cells: Vec<Value>,
}

/// Returns the name of the object in `body`: the object itself, a table of it, or a JSON `Status` about it.
pub fn created_name(body: &[u8]) -> Option<String> {
    let name = match body.strip_prefix(PROTOBUF_MAGIC) {
        Some(envelope) => protobuf_name(envelope)?,
        None if body.starts_with(b"{") => json_name(body)?,
        None => yaml_name(std::str::from_utf8(body).ok()?)?,
    };
    let visible = name.char_indices().filter(|(_, c)| !c.is_control());
    Some(
        visible
            .take_while(|(at, _)| *at < MAX_NAME_LEN)
            .map(|(_, c)| c)
            .collect(),
    )
}

fn json_name(body: &[u8]) -> Option<String> {
    fn parse<T: DeserializeOwned>(body: &[u8]) -> Option<T> {
        serde_json::from_slice(body).ok()
    }
    parse(body)
        .map(|object: Object| object.metadata.name)
        .or_else(|| parse(body).map(|failure: Failure| failure.details.name))
        .or_else(|| Some(parse::<Table>(body)?.rows.0.cells.first()?.as_str()?.to_owned()))
}

/// Reads YAML as the API server writes it: in block style, with two spaces per level.
fn yaml_name(text: &str) -> Option<String> {
    let section = |header: &str, prefix: &str| {
        let lines = text.lines().skip_while(|line| *line != header).skip(1);
        let mut lines = lines.take_while(|line| line.is_empty() || line.starts_with([' ', '-']));
        lines.find_map(|line| line.strip_prefix(prefix))
    };
    let name = section("metadata:", "  name: ").or_else(|| section("rows:", "  - "))?;
    Some(name.trim_matches(['"', '\'']).to_owned())
}

/// Reads `raw` (2) of the envelope, then `metadata` (1) of the object, then its `name` (1).
fn protobuf_name(envelope: &[u8]) -> Option<String> {
    let name = protobuf_field(protobuf_field(protobuf_field(envelope, 2)?, 1)?, 1)?;
    Some(String::from_utf8_lossy(name).into_owned())
}

/// Returns a length-delimited field that only such fields precede, or the part of it that `message` contains.
fn protobuf_field(mut message: &[u8], number: u8) -> Option<&[u8]> {
    loop {
        let (tag, rest) = message.split_first().filter(|(tag, _)| **tag & 0x87 == 2)?;
        let last = rest.iter().take(4).position(|byte| byte & 0x80 == 0)?;
        let (varint, rest) = rest.split_at(last + 1);
        let len = varint
            .iter()
            .rev()
            .fold(0, |len, byte| (len << 7) | usize::from(byte & 0x7f));
        let (value, rest) = rest.split_at(len.min(rest.len()));
        if tag >> 3 == number {
            return Some(value);
        }
        message = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_is_found_in_every_format_that_a_client_can_ask_for() {
        for body in [
            &br#"{"kind":"X","details":1,"metadata":{"labels":{"name":"no"},"name":"web"}}"#[..],
            br#"{"kind":"Status","metadata":{},"details":{"name":"web"}}"#,
            br#"{"kind":"Table","metadata":{},"rows":[{"cells":["web",1]}]}"#,
            b"data:\n  name: no\nmetadata:\n  annotations:\n    a: |\n\n      name: no\n  name: \"web\"\n",
            b"kind: Table\nmetadata:\n  resourceVersion: \"1\"\nrows:\n- cells:\n  - web\n",
            // The object is longer than the part that was read.
            b"k8s\0\x0a\x02v1\x12\xff\x7f\x0a\x80\x01\x0a\x03web\x12",
        ] {
            assert_eq!(created_name(body).as_deref(), Some("web"), "{}", body.escape_ascii());
        }
        for body in [&b""[..], b"{", b"ok", b"k8s\0\x12", b"k8s\0\x12\xff\xff\xff\xff\xff"] {
            assert_eq!(created_name(body), None);
        }
    }
}
