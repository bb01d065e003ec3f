//! Evaluates the CEL selectors of DeviceClasses and requests for the devices that a node type declares.
//!
//! Tenants write the expressions. The subset has no loops and builds no longer strings, and it is evaluated while it is
//! parsed, so time and memory are linear in the length of an expression. The crate `cel` is not used because it bounds
//! neither: it evaluates nested comprehensions, and short inputs have exhausted the stack and the memory of its parser.

use hanse_api::nodes::devices::{DeviceAttribute, Devices, parse_version};
use hanse_api::quantity::Quantity;
use std::cmp::Ordering;
use std::collections::BTreeMap;

/// Maximum nesting of an expression.
const MAX_DEPTH: usize = 16;
/// Maximum length of a string literal in bytes.
const MAX_STRING_BYTES: usize = 256;
/// Number of characters of an unsupported expression that an error quotes.
const QUOTED_CHARS: usize = 40;

#[derive(Clone, Copy, PartialEq)]
enum Section {
    Attributes,
    Capacity,
}

#[derive(PartialEq)]
enum Value {
    /// Depends on something that the type does not declare. It propagates as an error does in CEL.
    Unknown,
    Bool(bool),
    Int(i64),
    Text(String),
    Quantity(Quantity),
    Version([u64; 3]),
    List(Vec<Value>),
    Device,
    Section(Section),
    /// The entries of a section that belong to one domain.
    Domain(Section, String),
}

/// Returns true if `expression` is known to select `devices`. The error quotes the text that is not supported.
pub(super) fn selects(expression: &str, devices: &Devices) -> Result<bool, String> {
    let mut parser = Parser {
        rest: expression.trim(),
        depth: 0,
        devices,
    };
    let value = parser.expression().filter(|_| parser.rest.is_empty());
    value.map(|value| value == Value::Bool(true)).ok_or_else(|| {
        let near = if parser.rest.is_empty() {
            expression
        } else {
            parser.rest
        };
        near.chars().take(QUOTED_CHARS).collect()
    })
}

/// A recursive descent parser. Its methods return `None` for what is not supported.
struct Parser<'a> {
    rest: &'a str,
    depth: usize,
    devices: &'a Devices,
}

impl<'a> Parser<'a> {
    fn take(&mut self, token: &str) -> Option<()> {
        self.rest = self.rest.strip_prefix(token)?.trim_start();
        Some(())
    }

    fn word(&mut self) -> &'a str {
        let end = self
            .rest
            .find(|next: char| !next.is_ascii_alphanumeric() && next != '_');
        let (word, rest) = self.rest.split_at(end.unwrap_or(self.rest.len()));
        self.rest = rest.trim_start();
        word
    }

    fn nested(&mut self, parse: fn(&mut Self) -> Option<Value>) -> Option<Value> {
        self.depth += 1;
        let value = if self.depth <= MAX_DEPTH { parse(self) } else { None };
        self.depth -= 1;
        value
    }

    fn expression(&mut self) -> Option<Value> {
        self.chain("||", true, |parser| parser.chain("&&", false, Self::relation))
    }

    /// Parses the operands of a logical operator. One that is `decisive` determines the result.
    fn chain(&mut self, operator: &str, decisive: bool, operand: fn(&mut Self) -> Option<Value>) -> Option<Value> {
        let mut left = operand(self)?;
        while self.take(operator).is_some() {
            left = match [left, operand(self)?] {
                both if both.contains(&Value::Bool(decisive)) => Value::Bool(decisive),
                [Value::Bool(_), Value::Bool(_)] => Value::Bool(!decisive),
                _ => Value::Unknown,
            };
        }
        Some(left)
    }

    fn relation(&mut self) -> Option<Value> {
        let left = self.member()?;
        let mut operators = ["==", "!=", "<=", ">=", "<", ">", "in"].into_iter();
        let Some(operator) = operators.find(|operator| self.take(operator).is_some()) else {
            return Some(left);
        };
        Some(Value::Bool(match (left, operator, self.member()?) {
            (Value::Unknown, _, _) | (_, _, Value::Unknown) => return Some(Value::Unknown),
            (item, "in", Value::List(list)) => list.contains(&item),
            (Value::Text(key), "in", map @ Value::Domain(..)) => return Some(presence(&self.field(map, &key)?)),
            (left, "==", right) => compare(&left, &right)?.is_eq(),
            (left, "!=", right) => compare(&left, &right)?.is_ne(),
            (Value::Int(left), "<", Value::Int(right)) => left < right,
            (Value::Int(left), "<=", Value::Int(right)) => left <= right,
            (Value::Int(left), ">", Value::Int(right)) => left > right,
            (Value::Int(left), ">=", Value::Int(right)) => left >= right,
            _ => return None,
        }))
    }

    /// Parses a value with its fields, indexes and method calls.
    fn member(&mut self) -> Option<Value> {
        let mut value = self.primary()?;
        loop {
            let start = self.rest;
            let next = if self.take("[").is_some() {
                match self.list("]")?.as_slice() {
                    [Value::Text(key)] => self.field(value, key),
                    _ => None,
                }
            } else if self.take(".").is_some() {
                match (self.word(), self.take("(")) {
                    (name, Some(())) => self.list(")").and_then(|arguments| call(&value, name, &arguments)),
                    (name, None) => self.field(value, name),
                }
            } else {
                return Some(value);
            };
            value = self.or_rewind(next, start)?;
        }
    }

    /// Goes back to `start` if there is no value, so that the error quotes its beginning.
    fn or_rewind(&mut self, value: Option<Value>, start: &'a str) -> Option<Value> {
        if value.is_none() {
            self.rest = start;
        }
        value
    }

    fn list(&mut self, end: &str) -> Option<Vec<Value>> {
        let mut items = Vec::new();
        while self.take(end).is_none() {
            if !items.is_empty() {
                self.take(",")?;
            }
            items.push(self.nested(Self::expression)?);
        }
        Some(items)
    }

    fn primary(&mut self) -> Option<Value> {
        let start = self.rest;
        let first = start.chars().next()?;
        if !"'\"([!-".contains(first) {
            let value = self.named();
            return self.or_rewind(value, start);
        }

        self.rest = start[1..].trim_start();
        match first {
            '(' => self.list(")")?.pop(),
            '[' => self
                .list("]")
                .filter(|items| !items.contains(&Value::Unknown))
                .map(Value::List),
            '!' | '-' => Some(match (first, self.nested(Self::member)?) {
                ('!', Value::Bool(value)) => Value::Bool(!value),
                ('-', Value::Int(value)) => Value::Int(value.checked_neg()?),
                _ => Value::Unknown,
            }),
            quote => {
                let is_plain = |text: &str| text.len() <= MAX_STRING_BYTES && !text.contains('\\');
                let (text, rest) = start[1..].split_once(quote).filter(|(text, _)| is_plain(text))?;
                self.rest = rest.trim_start();
                Some(Value::Text(text.to_owned()))
            }
        }
    }

    /// Parses a variable, a constant, or a call of a function.
    fn named(&mut self) -> Option<Value> {
        match (self.word(), self.take("(")) {
            ("device", None) => Some(Value::Device),
            (word @ ("true" | "false"), None) => Some(Value::Bool(word == "true")),
            (word, None) => word.parse().ok().map(Value::Int),
            (function, Some(())) => match (function, self.list(")")?.as_slice()) {
                ("quantity", [Value::Text(text)]) => text.parse().ok().map(Value::Quantity),
                ("semver", [Value::Text(text)]) => parse_version(text).map(Value::Version),
                ("has", [value]) => Some(presence(value)),
                _ => None,
            },
        }
    }

    fn field(&self, of: Value, name: &str) -> Option<Value> {
        let found = match (of, name) {
            (Value::Device, "driver") => Some(Value::Text(self.devices.driver.clone())),
            (Value::Device, "attributes") => Some(Value::Section(Section::Attributes)),
            (Value::Device, "capacity") => Some(Value::Section(Section::Capacity)),
            (Value::Section(section), _) if !name.is_empty() => Some(Value::Domain(section, name.to_owned())),
            (Value::Domain(Section::Attributes, domain), _) => {
                self.entry(&self.devices.attributes, &domain, name).and_then(attribute)
            }
            (Value::Domain(Section::Capacity, domain), _) => {
                let text = self.entry(&self.devices.capacity, &domain, name);
                text.and_then(|text| text.parse().ok()).map(Value::Quantity)
            }
            _ => return None,
        };
        Some(found.unwrap_or(Value::Unknown))
    }

    /// Returns an attribute or a capacity. A name without a domain has that of the driver.
    fn entry<T>(&self, map: &'a BTreeMap<String, T>, domain: &str, name: &str) -> Option<&'a T> {
        let own = map.get(name).filter(|_| domain == self.devices.driver);
        own.or_else(|| map.get(&format!("{domain}/{name}")))
    }
}

/// Returns whether an entry exists. A real device may have more than its type declares, so absence is never known.
fn presence(entry: &Value) -> Value {
    match entry {
        Value::Unknown => Value::Unknown,
        _ => Value::Bool(true),
    }
}

fn attribute(value: &DeviceAttribute) -> Option<Value> {
    let version = value.version.as_deref().and_then(parse_version).map(Value::Version);
    let scalar = value.int.map(Value::Int).or(value.bool.map(Value::Bool));
    value.string.clone().map(Value::Text).or(scalar).or(version)
}

fn compare(left: &Value, right: &Value) -> Option<Ordering> {
    Some(match (left, right) {
        (Value::Bool(left), Value::Bool(right)) => left.cmp(right),
        (Value::Int(left), Value::Int(right)) => left.cmp(right),
        (Value::Text(left), Value::Text(right)) => left.cmp(right),
        (Value::Quantity(left), Value::Quantity(right)) => left.cmp(right),
        (Value::Version(left), Value::Version(right)) => left.cmp(right),
        _ => return None,
    })
}

fn call(receiver: &Value, method: &str, arguments: &[Value]) -> Option<Value> {
    Some(match (receiver, method, arguments) {
        (Value::Unknown, _, _) | (_, _, [Value::Unknown]) => Value::Unknown,
        (Value::Text(text), "lowerAscii", []) => Value::Text(text.to_ascii_lowercase()),
        (Value::Text(text), "upperAscii", []) => Value::Text(text.to_ascii_uppercase()),
        (Value::Text(text), "contains", [Value::Text(part)]) => Value::Bool(text.contains(part)),
        (Value::Text(text), "startsWith", [Value::Text(part)]) => Value::Bool(text.starts_with(part)),
        (Value::Text(text), "endsWith", [Value::Text(part)]) => Value::Bool(text.ends_with(part)),
        (Value::Text(text), "matches", [Value::Text(pattern)]) => Value::Bool(matches(text, pattern)?),
        (Value::Quantity(_) | Value::Version(_), _, [other]) => match (method, compare(receiver, other)?) {
            ("compareTo", order) => Value::Int(order as i64),
            ("isGreaterThan", order) => Value::Bool(order.is_gt()),
            ("isLessThan", order) => Value::Bool(order.is_lt()),
            _ => return None,
        },
        _ => return None,
    })
}

/// Matches a regular expression that has only literal text, `.*`, `^`, `$` and `|`.
fn matches(text: &str, pattern: &str) -> Option<bool> {
    if text.contains(['^', '$', '\n']) || pattern.replace(".*", "").contains(|next| r".*+?()[]{}\".contains(next)) {
        return None;
    }
    // The anchors then match as literal text.
    let text = format!("^{text}$");
    Some(pattern.split('|').any(|branch| {
        let mut parts = branch.split(".*");
        parts
            .try_fold(text.as_str(), |rest, part| Some(rest.split_once(part)?.1))
            .is_some()
    }))
}
