//! Functions on strings. Positions and lengths count bytes, as in Go.

use super::{Function, composing, function};
use crate::budget::{Result, STEP, check_size};
use crate::text::Text;
use crate::value::{Context, Value};

pub(super) const FUNCTIONS: &[Function] = &[
    composing("upper", 1, 1, |cx, a| edit(cx, a, str::to_uppercase)),
    composing("lower", 1, 1, |cx, a| edit(cx, a, str::to_lowercase)),
    composing("trim", 1, 1, |cx, a| edit(cx, a, |text| text.trim().to_owned())),
    function("title", 1, 1, |cx, a| edit(cx, a, title)),
    function("nospace", 1, 1, |cx, a| {
        edit(cx, a, |text| text.replace(char::is_whitespace, ""))
    }),
    function("snakecase", 1, 1, |cx, a| edit(cx, a, |text| separate_words(text, '_'))),
    function("kebabcase", 1, 1, |cx, a| edit(cx, a, |text| separate_words(text, '-'))),
    function("camelcase", 1, 1, |cx, a| {
        edit(cx, a, |text| title(&text.replace('_', " ")).replace([' ', '-'], ""))
    }),
    composing("trimPrefix", 2, 2, |cx, a| {
        let prefix = cx.str(&a[0])?;
        let text = cx.str(&a[1])?;
        cx.new_string(text.strip_prefix(&*prefix).unwrap_or(&*text))
    }),
    composing("trimSuffix", 2, 2, |cx, a| {
        let suffix = cx.str(&a[0])?;
        let text = cx.str(&a[1])?;
        cx.new_string(text.strip_suffix(&*suffix).unwrap_or(&*text))
    }),
    composing("trimAll", 2, 2, |cx, a| {
        let unwanted = cx.str(&a[0])?;
        let text = cx.str(&a[1])?;
        cx.budget.charge(unwanted.len().saturating_mul(text.len()))?;
        cx.new_string(text.trim_matches(|c: char| unwanted.contains(c)))
    }),
    function("contains", 2, 2, |cx, a| holds(cx, a, |part, text| text.contains(part))),
    function("hasPrefix", 2, 2, |cx, a| {
        holds(cx, a, |part, text| text.starts_with(part))
    }),
    function("hasSuffix", 2, 2, |cx, a| {
        holds(cx, a, |part, text| text.ends_with(part))
    }),
    composing("replace", 3, 3, |cx, a| {
        let old = cx.str(&a[0])?;
        let new = cx.str(&a[1])?;
        let text = cx.str(&a[2])?;
        replace(cx, &text, &old, &new).and_then(|replaced| cx.new_string(&replaced))
    }),
    composing("repeat", 2, 2, |cx, a| {
        let count = a[0].size()?;
        let text = cx.str(&a[1])?;
        check_size(count.saturating_mul(text.len().max(1)))?;
        cx.new_string(&text.repeat(count))
    }),
    composing("indent", 2, 2, |cx, a| indent(cx, a, "")),
    composing("nindent", 2, 2, |cx, a| indent(cx, a, "\n")),
    function("trunc", 2, 2, |cx, a| {
        let count = a[0].int()?;
        let text = cx.str(&a[1])?;
        let kept = text
            .len()
            .min(usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX));
        let start = if count < 0 { text.len() - kept } else { 0 };
        substring(cx, &text, start, start + kept)
    }),
    function("substr", 3, 3, |cx, a| {
        let start = a[0].int()?;
        let end = a[1].int()?;
        let text = cx.str(&a[2])?;
        let end = usize::try_from(end).unwrap_or(usize::MAX).min(text.len());
        substring(cx, &text, usize::try_from(start).unwrap_or(0), end)
    }),
    function("splitList", 2, 2, |cx, a| {
        let parts = split(cx, a)?;
        cx.new_list(parts)
    }),
    function("split", 2, 2, |cx, a| {
        let parts = split(cx, a)?.into_iter().enumerate();
        cx.new_map(parts.map(|(index, part)| (Text::trusted(format!("_{index}")), part)))
    }),
];

fn edit(cx: &mut Context, arguments: &[Value], change: fn(&str) -> String) -> Result<Value> {
    let text = cx.str(&arguments[0])?;
    cx.new_string(&change(&text))
}

fn holds(cx: &mut Context, arguments: &[Value], test: fn(&str, &str) -> bool) -> Result<Value> {
    let part = cx.str(&arguments[0])?;
    let text = cx.str(&arguments[1])?;
    Ok(Value::Bool(test(&part, &text)))
}

fn title(text: &str) -> String {
    let mut out = String::new();
    let mut in_word = false;
    for c in text.chars() {
        if in_word {
            out.push(c);
        } else {
            out.extend(c.to_uppercase());
        }
        in_word = c.is_alphanumeric() || c == '_';
    }
    out
}

/// Returns the words of `text` in lower case, with `separator` between them. `HTTPServer` has two words.
fn separate_words(text: &str, separator: char) -> String {
    let mut out = String::new();
    let mut previous = ' ';
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        let ends_acronym = previous.is_uppercase() && chars.peek().is_some_and(|next| next.is_lowercase());
        if c.is_uppercase() && (previous.is_lowercase() || previous.is_numeric() || ends_acronym) {
            out.push(separator);
        }
        if matches!(c, ' ' | '_' | '-') {
            out.push(separator);
        } else {
            out.extend(c.to_lowercase());
        }
        previous = c;
    }
    out
}

fn replace(cx: &mut Context, text: &str, old: &str, new: &str) -> Result<String> {
    let count = text.matches(old).count();
    cx.budget.charge(count * STEP / 8)?;
    check_size((text.len() - count * old.len()).saturating_add(count.saturating_mul(new.len())))?;
    Ok(text.replace(old, new))
}

fn indent(cx: &mut Context, arguments: &[Value], prefix: &str) -> Result<Value> {
    let width = arguments[0].size()?;
    let text = cx.str(&arguments[1])?;
    check_size(width)?;
    let spaces = " ".repeat(width);
    let indented = replace(cx, &text, "\n", &format!("\n{spaces}"))?;
    cx.new_string(&format!("{prefix}{spaces}{indented}"))
}

/// Returns the bytes from `start` to `end`. A character that is cut becomes U+FFFD.
pub(super) fn substring(cx: &mut Context, text: &str, start: usize, end: usize) -> Result<Value> {
    let bytes = text.as_bytes().get(start..end).ok_or("the index is out of range")?;
    cx.new_string(&String::from_utf8_lossy(bytes))
}

fn split(cx: &mut Context, arguments: &[Value]) -> Result<Vec<Value>> {
    let separator = cx.str(&arguments[0])?;
    let text = cx.str(&arguments[1])?;
    let mut parts = Vec::new();
    for part in text.split(&*separator) {
        if !(separator.is_empty() && part.is_empty()) {
            parts.push(cx.new_string(part)?);
        }
    }
    Ok(parts)
}
