//! Reads YAML within the limits of a render, and detects parameter values that change its structure.

use crate::budget::{Budget, MAX_TEXT_BYTES, MAX_VALUE_DEPTH, Result, STEP};
use crate::text::{Text, matches_mask};
use crate::value::{Context, Value};
use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle};
use std::collections::BTreeMap;

/// Maximum size of a document with its aliases expanded. A node counts as [`NODE_BYTES`] and its text.
const MAX_EXPANDED_BYTES: usize = 4 * MAX_TEXT_BYTES;
const NODE_BYTES: usize = 16;

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Document,
    Scalar,
    Alias,
    List,
    Map,
    End,
}

/// An event of the parser.
struct Item {
    kind: Kind,
    text: String,
    is_plain: bool,
    /// The anchor that the node defines, or that the alias refers to. Zero is none.
    anchor: usize,
    has_tag: bool,
}

impl Item {
    fn of(event: Event<'_>) -> Option<Self> {
        let item = |kind: Kind, anchor: usize, has_tag: bool| Self {
            kind,
            text: String::new(),
            is_plain: false,
            anchor,
            has_tag,
        };
        Some(match event {
            Event::DocumentStart(..) => item(Kind::Document, 0, false),
            Event::Alias(anchor) => item(Kind::Alias, anchor, false),
            Event::Scalar(text, style, anchor, tag) => Self {
                text: text.into_owned(),
                is_plain: style == ScalarStyle::Plain,
                ..item(Kind::Scalar, anchor, tag.is_some())
            },
            Event::SequenceStart(_, anchor, tag) => item(Kind::List, anchor, tag.is_some()),
            Event::MappingStart(_, anchor, tag) => item(Kind::Map, anchor, tag.is_some()),
            Event::SequenceEnd | Event::MappingEnd => item(Kind::End, 0, false),
            _ => return None,
        })
    }

    fn is_merge_key(&self) -> bool {
        self.is_plain && self.text == "<<"
    }
}

/// Parses `text` without expanding its aliases. An error does not quote the text.
fn scan(budget: &mut Budget, text: &str) -> Result<Vec<Item>> {
    budget.charge(2 * text.len())?;
    let mut items = Vec::new();
    let mut expanded = 0;
    let mut anchor_sizes: BTreeMap<usize, usize> = BTreeMap::new();
    let mut open: Vec<(usize, usize)> = Vec::new();
    for event in Parser::new_from_str(text) {
        budget.charge(STEP)?;
        let (event, _) = event.map_err(|error| format!("invalid YAML in line {}", error.marker().line()))?;
        let Some(item) = Item::of(event) else { continue };

        let size = NODE_BYTES + item.text.len();
        match item.kind {
            Kind::List | Kind::Map => open.push((item.anchor, expanded)),
            Kind::End => {
                if let Some((anchor, start)) = open.pop() {
                    anchor_sizes.insert(anchor, expanded - start);
                }
            }
            Kind::Scalar => {
                anchor_sizes.insert(item.anchor, size);
            }
            // An alias of a node that is still open would expand forever.
            Kind::Alias => expanded += anchor_sizes.get(&item.anchor).copied().unwrap_or(MAX_EXPANDED_BYTES),
            Kind::Document => {}
        }

        expanded += size;
        if expanded > MAX_EXPANDED_BYTES {
            return Err("the YAML is too large when its aliases are expanded".into());
        }
        if open.len() > MAX_VALUE_DEPTH {
            return Err(format!("the YAML is nested more than {MAX_VALUE_DEPTH} levels deep").into());
        }
        items.push(item);
    }
    Ok(items)
}

/// How [`parse`] treats scalars without quotes.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Scalars {
    /// Booleans and numbers get their type.
    Typed,
    /// Everything except null stays as it is written, so that `1.30` does not become `1.3`.
    Verbatim,
}

/// Parses one YAML document that has no aliases.
pub(crate) fn parse(cx: &mut Context, text: &str, scalars: Scalars) -> Result<Value> {
    let items = scan(&mut cx.budget, text)?;
    if items.iter().filter(|item| item.kind == Kind::Document).count() > 1 {
        return Err("expected one YAML document".into());
    }
    let mut items = items.iter().filter(|item| item.kind != Kind::Document);
    match items.next() {
        Some(first) => compose(cx, first, &mut items, scalars),
        None => Ok(Value::Nil),
    }
}

/// Builds the value that begins with `first`. [`scan`] has limited the depth.
fn compose(cx: &mut Context, first: &Item, rest: &mut dyn Iterator<Item = &Item>, scalars: Scalars) -> Result<Value> {
    match first.kind {
        Kind::Scalar => match plain_value(&first.text).filter(|_| first.is_plain && !first.has_tag) {
            Some(Value::Nil) => Ok(Value::Nil),
            Some(value) if scalars == Scalars::Typed => Ok(value),
            _ => cx.new_string(&first.text),
        },
        Kind::List => {
            let mut list = Vec::new();
            while let Some(item) = rest.next().filter(|item| item.kind != Kind::End) {
                list.push(compose(cx, item, rest, scalars)?);
            }
            cx.new_list(list)
        }
        Kind::Map => {
            let map = cx.new_map([])?;
            while let Some(key) = rest.next().filter(|item| item.kind != Kind::End) {
                let (Kind::Scalar, Some(item)) = (key.kind, rest.next()) else {
                    return Err("a YAML key must be a string".into());
                };
                if cx.get(&map, &key.text)?.is_some() {
                    return Err("a YAML key appears twice".into());
                }
                let key = cx.new_text(&key.text)?;
                let value = compose(cx, item, rest, scalars)?;
                cx.set(&map, key, value)?;
            }
            Ok(map)
        }
        Kind::Alias | Kind::Document | Kind::End => Err("YAML aliases are not allowed here".into()),
    }
}

/// Returns what a scalar without quotes means in YAML 1.1, which Kubernetes uses, unless it is a string.
pub(crate) fn plain_value(text: &str) -> Option<Value> {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => Some(Value::Nil),
        "true" | "True" | "TRUE" | "yes" | "Yes" | "YES" | "y" | "Y" | "on" | "On" | "ON" => Some(Value::Bool(true)),
        "false" | "False" | "FALSE" | "no" | "No" | "NO" | "n" | "N" | "off" | "Off" | "OFF" => {
            Some(Value::Bool(false))
        }
        _ => {
            let float = || text.parse::<f64>().ok().filter(|number| number.is_finite());
            let int = text.parse::<i64>().ok();
            int.map(Value::Int).or_else(|| float().map(Value::Float))
        }
    }
}

/// Checks that rendered text is YAML, and returns true if its untrusted parts are only ever content of scalars.
///
/// The masked form shows the structure that the template's author wrote. The real form must have the same nodes, and
/// its scalars may differ only where characters were masked.
pub(crate) fn keeps_structure(budget: &mut Budget, text: &Text) -> Result<bool> {
    // YAML 1.1 parsers end a line at these characters, and the one used here does not.
    let breaks = |text: &str| text.matches(['\u{85}', '\u{2028}', '\u{2029}']).count();
    Ok(same_nodes(budget, text.real(), text.masked(), true)? && breaks(text.real()) == breaks(text.masked()))
}

fn same_nodes(budget: &mut Budget, real: &str, masked: &str, is_outermost: bool) -> Result<bool> {
    if real == masked {
        return scan(budget, real).map(|_| true);
    }
    let (real, masked) = match (scan(budget, real), scan(budget, masked)) {
        (Ok(real), Ok(masked)) => (real, masked),
        (Err(error), Err(_)) => return Err(error),
        (Err(error), _) | (_, Err(error)) if budget.is_spent() => return Err(error),
        _ => return Ok(false),
    };

    let node = |item: &Item| (item.kind, item.anchor, item.has_tag, item.is_merge_key());
    let mut key = "";
    for (real, masked) in real.iter().zip(masked.iter()) {
        if node(real) != node(masked) || !matches_mask(&masked.text, &real.text) {
            return Ok(false);
        }
        // `vcluster.yaml` embeds objects as a string under this key.
        let is_embedded = is_outermost && key == "manifests" && real.text != masked.text;
        if is_embedded && !same_nodes(budget, &real.text, &masked.text, false)? {
            return Ok(false);
        }
        key = real.text.as_str();
    }
    Ok(real.len() == masked.len())
}
