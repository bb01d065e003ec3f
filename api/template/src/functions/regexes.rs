//! Functions with regular expressions.

use super::{Function, function};
use crate::budget::{Result, check_size, push};
use crate::value::{Context, Value};
use regex::Captures;
use std::rc::Rc;

pub(super) const FUNCTIONS: &[Function] = &[
    function("regexMatch", 2, 2, |cx, a| {
        let (_, found) = find(cx, a, 1)?;
        Ok(Value::Bool(!found.is_empty()))
    }),
    function("regexFind", 2, 2, |cx, a| {
        let (text, found) = find(cx, a, 1)?;
        cx.new_string(found.first().map_or("", |&(start, end)| &text[start..end]))
    }),
    function("regexFindAll", 3, 3, |cx, a| {
        let (text, found) = find(cx, a, limit(&a[2])?)?;
        substrings(cx, &text, &found)
    }),
    function("regexSplit", 3, 3, split),
    function("regexReplaceAll", 3, 3, |cx, a| replace(cx, a, true)),
    function("regexReplaceAllLiteral", 3, 3, |cx, a| replace(cx, a, false)),
    function("regexQuoteMeta", 1, 1, |cx, a| {
        let mut out = String::new();
        for c in cx.str(&a[0])?.chars() {
            out.extend(r"\.+*?()|[]{}^$".contains(c).then_some('\\'));
            out.push(c);
        }
        cx.new_string(&out)
    }),
];

/// The start and end of a part of a string.
type Span = (usize, usize);

/// Returns the maximum number of results. A negative number means no limit.
fn limit(value: &Value) -> Result<usize> {
    Ok(usize::try_from(value.int()?).unwrap_or(usize::MAX))
}

/// Calls `visit` for up to `limit` matches. Each search may read all the remaining text, and is charged for that.
fn for_each_match(
    cx: &mut Context,
    (source, text): (&str, &str),
    limit: usize,
    visit: &mut dyn FnMut(Span, &Captures<'_>) -> Result<()>,
) -> Result<()> {
    let pattern = cx.pattern(source)?;
    let mut matches = pattern.regex.captures_iter(text);
    let mut position = 0;
    for _ in 0..limit {
        pattern.charge(&mut cx.budget, text.len() - position)?;
        let Some(captures) = matches.next() else { break };
        let Some(whole) = captures.get(0) else { break };
        position = whole.end();
        visit((whole.start(), whole.end()), &captures)?;
    }
    Ok(())
}

/// Returns the second argument, and the matches of the first in it.
fn find(cx: &mut Context, arguments: &[Value], limit: usize) -> Result<(Rc<str>, Vec<Span>)> {
    let source = cx.str(&arguments[0])?;
    let text = cx.str(&arguments[1])?;
    let mut found = Vec::new();
    for_each_match(cx, (&*source, &*text), limit, &mut |span, _| {
        found.push(span);
        Ok(())
    })?;
    Ok((text, found))
}

fn substrings(cx: &mut Context, text: &str, spans: &[Span]) -> Result<Value> {
    let mut parts = Vec::new();
    for &(start, end) in spans {
        parts.push(cx.new_string(&text[start..end])?);
    }
    cx.new_list(parts)
}

fn split(cx: &mut Context, arguments: &[Value]) -> Result<Value> {
    let limit = limit(&arguments[2])?;
    let (text, separators) = find(cx, arguments, limit)?;

    let mut parts = Vec::new();
    let mut position = 0;
    // An empty match at either end of the text separates nothing.
    for (start, end) in separators {
        if end > 0 && start < text.len() && parts.len() + 1 < limit {
            parts.push((position, start));
            position = end;
        }
    }
    if limit > 0 {
        parts.push((position, text.len()));
    }
    substrings(cx, &text, &parts)
}

fn replace(cx: &mut Context, arguments: &[Value], expand: bool) -> Result<Value> {
    let source = cx.str(&arguments[0])?;
    let text = cx.str(&arguments[1])?;
    let replacement = cx.str(&arguments[2])?;
    let references = if expand { replacement.matches('$').count() } else { 0 };

    let mut out = String::new();
    let mut position = 0;
    let mut work = 0;
    for_each_match(cx, (&*source, &*text), usize::MAX, &mut |(start, end), captures| {
        push(&mut out, &text[position..start])?;
        position = end;

        // A reference may scan the replacement, and expands to at most the whole match.
        work += replacement.len() + references * (replacement.len() + end - start);
        check_size(work)?;
        if references == 0 {
            return push(&mut out, &replacement);
        }
        captures.expand(&replacement, &mut out);
        Ok(())
    })?;

    cx.budget.charge(work)?;
    push(&mut out, &text[position..])?;
    cx.new_string(&out)
}
