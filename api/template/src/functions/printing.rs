//! Functions that print and quote values in Go's formats.

use super::{Function, MANY, composing, function, to_text};
use crate::budget::{Result, STEP, check_size, descend, push};
use crate::value::{Context, Value};

/// Maximum precision of a floating-point number in `printf`.
const MAX_PRECISION: usize = 100;

pub(super) const FUNCTIONS: &[Function] = &[
    composing("print", 0, MANY, print),
    composing("println", 0, MANY, |cx, a| {
        let line = join(cx, a.iter(), " ", str::to_owned)?;
        cx.new_string(&format!("{line}\n"))
    }),
    composing("printf", 1, MANY, printf),
    composing("cat", 0, MANY, |cx, a| join_present(cx, a, " ", str::to_owned)),
    composing("quote", 0, MANY, |cx, a| join_present(cx, a, " ", quote)),
    composing("squote", 0, MANY, |cx, a| {
        join_present(cx, a, " ", |text| format!("'{text}'"))
    }),
    composing("join", 2, 2, |cx, a| {
        let separator = cx.str(&a[0])?;
        if !matches!(a[1], Value::List(_)) {
            return join_present(cx, &a[1..], &separator, str::to_owned);
        }
        let items = cx.items(&a[1])?;
        join_present(cx, &items, &separator, str::to_owned)
    }),
    function("toString", 1, 1, |cx, a| to_text(cx, &a[0]).map(Value::Text)),
];

/// Formats a value as Go's `%v` does.
pub(super) fn show(cx: &mut Context, value: &Value) -> Result<String> {
    let mut out = String::new();
    write_value(cx, &mut out, value, 0)?;
    Ok(out)
}

fn write_value(cx: &mut Context, out: &mut String, value: &Value, depth: usize) -> Result<()> {
    cx.budget.charge(STEP)?;
    match value {
        Value::Nil => push(out, "<nil>"),
        Value::Bool(value) => push(out, &value.to_string()),
        Value::Int(number) => push(out, &number.to_string()),
        Value::Float(number) => push(out, &show_float(*number)),
        Value::Text(text) => push(out, &cx.read(text)?),
        Value::List(_) => {
            push(out, "[")?;
            for (index, item) in cx.items(value)?.iter().enumerate() {
                push(out, if index > 0 { " " } else { "" })?;
                write_value(cx, out, item, descend(depth)?)?;
            }
            push(out, "]")
        }
        Value::Map(_) => {
            push(out, "map[")?;
            for (index, (key, item)) in cx.entries(value)?.iter().enumerate() {
                push(out, if index > 0 { " " } else { "" })?;
                push(out, &cx.read(key)?)?;
                push(out, ":")?;
                write_value(cx, out, item, descend(depth)?)?;
            }
            push(out, "]")
        }
    }
}

/// Formats a number with the fewest digits, and with an exponent if it is large or small.
pub(super) fn show_float(number: f64) -> String {
    let scientific = format!("{number:e}");
    let Some((digits, exponent)) = scientific.split_once('e') else {
        return number.to_string();
    };
    match exponent.parse::<i32>() {
        Ok(exponent) if !(-4..6).contains(&exponent) => format!("{digits}e{exponent:+03}"),
        _ => number.to_string(),
    }
}

/// Returns `text` in double quotes, with escapes that both Go and YAML understand.
pub(super) fn quote(text: &str) -> String {
    let mut out = String::from('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => out.extend(['\\', c]),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            _ if c.is_ascii_control() => out.push_str(&format!("\\x{:02x}", u32::from(c))),
            _ if is_invisible(c) => out.push_str(&format!("\\u{:04x}", u32::from(c))),
            _ => out.push(c),
        }
    }
    out.push('"');
    out
}

/// Returns true if YAML needs an escape for the character.
pub(super) fn is_invisible(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}')
}

fn join<'a>(
    cx: &mut Context,
    values: impl Iterator<Item = &'a Value>,
    separator: &str,
    decorate: fn(&str) -> String,
) -> Result<String> {
    let mut out = String::new();
    for (index, value) in values.enumerate() {
        push(&mut out, if index > 0 { separator } else { "" })?;
        push(&mut out, &decorate(&show(cx, value)?))?;
    }
    Ok(out)
}

/// Joins the values that are not missing.
fn join_present(cx: &mut Context, values: &[Value], separator: &str, decorate: fn(&str) -> String) -> Result<Value> {
    let present = values.iter().filter(|value| !matches!(value, Value::Nil));
    let joined = join(cx, present, separator, decorate)?;
    cx.new_string(&joined)
}

fn print(cx: &mut Context, values: &[Value]) -> Result<Value> {
    let mut out = String::new();
    let mut after_string = true;
    for value in values {
        let is_string = matches!(value, Value::Text(_));
        push(&mut out, if after_string || is_string { "" } else { " " })?;
        write_value(cx, &mut out, value, 0)?;
        after_string = is_string;
    }
    cx.new_string(&out)
}

/// One `%` directive of a format.
struct Directive<'a> {
    flags: &'a str,
    width: usize,
    precision: Option<usize>,
    /// The number in `%[1]s`.
    position: Option<usize>,
    verb: char,
}

/// Removes the leading digits of `rest`, and returns their value.
fn take_number(rest: &mut &str) -> usize {
    let text = *rest;
    *rest = text.trim_start_matches(|c: char| c.is_ascii_digit());
    let digits = &text[..text.len() - rest.len()];
    let append = |number: usize, digit: u8| number.saturating_mul(10).saturating_add(usize::from(digit - b'0'));
    digits.bytes().fold(0, append)
}

/// Parses the directive at the start of `text`, and also returns what follows it.
fn parse_directive(text: &str) -> Result<(Directive<'_>, &str)> {
    let mut rest = text.trim_start_matches(['-', '+', '0']);
    let flags = &text[..text.len() - rest.len()];
    let width = take_number(&mut rest);
    check_size(width)?;

    let mut precision = None;
    if let Some(after) = rest.strip_prefix('.') {
        rest = after;
        precision = Some(take_number(&mut rest));
    }
    let mut position = None;
    if let Some(after) = rest.strip_prefix('[') {
        rest = after;
        position = Some(take_number(&mut rest));
        rest = rest
            .strip_prefix(']')
            .ok_or("the format has an invalid argument index")?;
    }

    let mut chars = rest.chars();
    let verb = chars.next().ok_or("the format ends with an incomplete verb")?;
    let directive = Directive {
        flags,
        width,
        precision,
        position,
        verb,
    };
    Ok((directive, chars.as_str()))
}

fn printf(cx: &mut Context, arguments: &[Value]) -> Result<Value> {
    let format = cx.str(&arguments[0])?;
    let mut rest = &*format;
    let mut out = String::new();
    let mut next = 1;
    let mut is_reordered = false;
    while let Some((literal, after)) = rest.split_once('%') {
        cx.budget.charge(STEP)?;
        push(&mut out, literal)?;
        let (directive, after) = parse_directive(after)?;
        rest = after;
        if directive.verb == '%' {
            push(&mut out, "%")?;
            continue;
        }

        is_reordered |= directive.position.is_some();
        next = directive.position.unwrap_or(next);
        let value = arguments
            .get(next)
            .filter(|_| next > 0)
            .ok_or("an argument is missing")?;
        push(&mut out, &pad(&directive, value, &apply_verb(cx, &directive, value)?))?;
        next += 1;
    }

    if next < arguments.len() && !is_reordered {
        return Err("there are more arguments than verbs".into());
    }
    push(&mut out, rest)?;
    cx.new_string(&out)
}

fn apply_verb(cx: &mut Context, directive: &Directive<'_>, value: &Value) -> Result<String> {
    let sign = |number: i64| if number < 0 { "-" } else { "" };
    Ok(match (directive.verb, value, directive.precision) {
        ('s' | 'v', Value::Text(text), Some(precision)) => cx.read(text)?.chars().take(precision).collect(),
        ('f', Value::Float(number), precision) => {
            let precision = precision.unwrap_or(6).min(MAX_PRECISION);
            format!("{number:.precision$}")
        }
        ('s' | 'v', _, None) | ('d', Value::Int(_), None) | ('t', Value::Bool(_), None) => show(cx, value)?,
        ('g', Value::Float(number), None) => show_float(*number),
        ('q', Value::Text(text), None) => quote(&cx.read(text)?),
        ('x', Value::Int(n), None) => format!("{}{:x}", sign(*n), n.unsigned_abs()),
        ('X', Value::Int(n), None) => format!("{}{:X}", sign(*n), n.unsigned_abs()),
        ('o', Value::Int(n), None) => format!("{}{:o}", sign(*n), n.unsigned_abs()),
        ('b', Value::Int(n), None) => format!("{}{:b}", sign(*n), n.unsigned_abs()),
        (verb, _, _) => {
            return Err(format!("this use of %{verb} is not supported for the type {}", value.kind()).into());
        }
    })
}

fn pad(directive: &Directive<'_>, value: &Value, text: &str) -> String {
    let is_number = matches!(value, Value::Int(_) | Value::Float(_));
    let (sign, text) = match text.strip_prefix('-') {
        Some(digits) if is_number => ("-", digits),
        _ if is_number && directive.verb != 'v' && directive.flags.contains('+') => ("+", text),
        _ => ("", text),
    };
    let missing = directive.width.saturating_sub(sign.len() + text.chars().count());
    if directive.flags.contains('-') {
        format!("{sign}{text}{}", " ".repeat(missing))
    } else if directive.flags.contains('0') {
        format!("{sign}{}{text}", "0".repeat(missing))
    } else {
        format!("{}{sign}{text}", " ".repeat(missing))
    }
}
