//! Base64, digests, JSON and YAML.

use super::printing::{is_invisible, quote, show};
use super::{Function, composing, function};
use crate::budget::{Result, STEP, descend, push};
use crate::text::Text;
use crate::value::{Context, Value};
use crate::yaml::{self, Scalars};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value as Json;
use sha2::{Digest, Sha256};

pub(super) const FUNCTIONS: &[Function] = &[
    function("b64enc", 1, 1, |cx, a| {
        let encoded = STANDARD.encode(cx.str(&a[0])?.as_bytes());
        cx.new_string(&encoded)
    }),
    function("b64dec", 1, 1, |cx, a| {
        let bytes = STANDARD.decode(cx.str(&a[0])?.replace(['\r', '\n'], ""));
        let text = bytes.ok().and_then(|bytes| String::from_utf8(bytes).ok());
        cx.new_string(&text.ok_or("expected UTF-8 text in base64")?)
    }),
    function("sha256sum", 1, 1, |cx, a| {
        let digest = Sha256::digest(cx.str(&a[0])?.as_bytes());
        cx.new_string(&data_encoding::HEXLOWER.encode(&digest))
    }),
    function("urlquery", 1, 1, |cx, a| {
        let text = show(cx, &a[0])?;
        cx.new_string(&gotmpl::url_encode(&text))
    }),
    composing("toJson", 1, 1, |cx, a| to_json(cx, &a[0], JsonStyle::Compact)),
    composing("toRawJson", 1, 1, |cx, a| to_json(cx, &a[0], JsonStyle::Raw)),
    composing("toPrettyJson", 1, 1, |cx, a| to_json(cx, &a[0], JsonStyle::Pretty)),
    composing("toYaml", 1, 1, |cx, a| {
        let mut out = String::new();
        write_yaml(cx, &mut out, &a[0], 0, 0)?;
        cx.new_string(&out)
    }),
    function("fromJson", 1, 1, from_json),
    function("fromJsonArray", 1, 1, from_json),
    function("fromYaml", 1, 1, |cx, a| from_yaml(cx, a, |cx| cx.new_map([]))),
    function("fromYamlArray", 1, 1, |cx, a| from_yaml(cx, a, |cx| cx.new_list([]))),
];

#[derive(Clone, Copy, PartialEq)]
enum JsonStyle {
    Compact,
    /// Without escapes for the special characters of HTML.
    Raw,
    Pretty,
}

fn to_json(cx: &mut Context, value: &Value, style: JsonStyle) -> Result<Value> {
    let mut out = String::new();
    write_json(cx, &mut out, value, style, 0)?;
    cx.new_string(&out)
}

fn write_json(cx: &mut Context, out: &mut String, value: &Value, style: JsonStyle, depth: usize) -> Result<()> {
    cx.budget.charge(STEP)?;
    let (open, close, children): (&str, &str, Vec<(Option<Text>, Value)>) = match value {
        Value::List(_) => {
            let items = cx.items(value)?;
            cx.budget.charge(items.len() * STEP)?;
            ("[", "]", items.iter().map(|item| (None, item.clone())).collect())
        }
        Value::Map(_) => {
            let entries = cx.entries(value)?.into_iter();
            ("{", "}", entries.map(|(key, item)| (Some(key), item)).collect())
        }
        Value::Text(text) => return push(out, &json_string(&cx.read(text)?, style)),
        Value::Float(number) => return push(out, &number.to_string()),
        Value::Nil => return push(out, "null"),
        other => return push(out, &show(cx, other)?),
    };

    let is_pretty = style == JsonStyle::Pretty && !children.is_empty();
    let line_break = |depth: usize| if is_pretty { new_line(2 * depth) } else { String::new() };

    push(out, open)?;
    for (index, (key, child)) in children.iter().enumerate() {
        if index > 0 {
            push(out, ",")?;
        }
        push(out, &line_break(depth + 1))?;
        if let Some(key) = key {
            push(out, &json_string(&cx.read(key)?, style))?;
            push(out, if is_pretty { ": " } else { ":" })?;
        }
        write_json(cx, out, child, style, descend(depth)?)?;
    }
    push(out, &line_break(depth))?;
    push(out, close)
}

fn new_line(indent: usize) -> String {
    format!("\n{}", " ".repeat(indent))
}

fn json_string(text: &str, style: JsonStyle) -> String {
    let mut out = String::new();
    for c in Json::from(text).to_string().chars() {
        if is_invisible(c) || (style != JsonStyle::Raw && matches!(c, '<' | '>' | '&')) {
            out.push_str(&format!("\\u{:04x}", u32::from(c)));
        } else {
            out.push(c);
        }
    }
    out
}

/// Writes `value` in block style, starting on the current line. Further lines begin with `indent` spaces.
fn write_yaml(cx: &mut Context, out: &mut String, value: &Value, indent: usize, depth: usize) -> Result<()> {
    cx.budget.charge(STEP)?;
    match value {
        Value::List(_) if cx.is_true(value) => {
            for (index, item) in cx.items(value)?.iter().enumerate() {
                if index > 0 {
                    push(out, &new_line(indent))?;
                }
                push(out, "- ")?;
                write_yaml(cx, out, item, indent + 2, descend(depth)?)?;
            }
            Ok(())
        }
        Value::Map(_) if cx.is_true(value) => {
            for (index, (key, item)) in cx.entries(value)?.iter().enumerate() {
                if index > 0 {
                    push(out, &new_line(indent))?;
                }
                push(out, &yaml_string(cx, key)?)?;

                let inner = if matches!(item, Value::Map(_)) {
                    indent + 2
                } else {
                    indent
                };
                let is_block = matches!(item, Value::List(_) | Value::Map(_)) && cx.is_true(item);
                push(out, ":")?;
                let separator = if is_block { new_line(inner) } else { " ".to_owned() };
                push(out, &separator)?;
                write_yaml(cx, out, item, inner, descend(depth)?)?;
            }
            Ok(())
        }
        Value::Text(text) => push(out, &yaml_string(cx, text)?),
        other => write_json(cx, out, other, JsonStyle::Raw, depth),
    }
}

/// Returns a string as a scalar on one line that is valid at any indentation and in flow style.
fn yaml_string(cx: &mut Context, text: &Text) -> Result<String> {
    // The real form decides, so that both forms get the same quotes.
    let real = text.real();
    let may_be_number_or_time = real.starts_with(|c: char| c.is_ascii_digit())
        && real
            .chars()
            .all(|c| c.is_ascii_hexdigit() || " .:_+-xXoOtTzZ".contains(c));
    let is_plain = real.starts_with(|c: char| c.is_alphanumeric() || c == '/' || c == '_')
        && real.chars().all(|c| c.is_alphanumeric() || " .:_+-/=@()".contains(c))
        && !(real.ends_with([' ', ':']) || real.contains(": ") || may_be_number_or_time)
        && yaml::plain_value(real).is_none();
    let form = cx.read(text)?;
    Ok(if is_plain { form.to_string() } else { quote(&form) })
}

fn from_yaml(cx: &mut Context, arguments: &[Value], empty: fn(&mut Context) -> Result<Value>) -> Result<Value> {
    let text = cx.str(&arguments[0])?;
    match yaml::parse(cx, &text, Scalars::Typed)? {
        Value::Nil => empty(cx),
        value => Ok(value),
    }
}

fn from_json(cx: &mut Context, arguments: &[Value]) -> Result<Value> {
    let text = cx.str(&arguments[0])?;
    if text.trim().is_empty() {
        return Ok(Value::Nil);
    }
    // The parser allocates a node of a B-tree for an object as short as `{"":0}`.
    cx.budget.charge(text.len() * STEP)?;
    let json = serde_json::from_str::<Json>(&text).map_err(|error| format!("invalid JSON in line {}", error.line()))?;
    import(cx, &json, 0)
}

fn import(cx: &mut Context, json: &Json, depth: usize) -> Result<Value> {
    match json {
        Json::Null => Ok(Value::Nil),
        Json::Bool(value) => Ok(Value::Bool(*value)),
        Json::Number(number) => Ok(match number.as_i64() {
            Some(number) => Value::Int(number),
            None => Value::Float(number.as_f64().unwrap_or_default()),
        }),
        Json::String(text) => cx.new_string(text),
        Json::Array(items) => {
            let mut list = Vec::new();
            for item in items {
                list.push(import(cx, item, descend(depth)?)?);
            }
            cx.new_list(list)
        }
        Json::Object(fields) => {
            let mut entries = Vec::new();
            for (key, item) in fields {
                entries.push((cx.new_text(key)?, import(cx, item, descend(depth)?)?));
            }
            cx.new_map(entries)
        }
    }
}
