//! Functions on lists and dictionaries. `set`, `unset` and the merges change their first argument, as in Sprig.

use super::strings::substring;
use super::{Function, MANY, function, to_text};
use crate::budget::{Result, STEP, descend};
use crate::text::Text;
use crate::value::{Context, Value};

const OUT_OF_RANGE: &str = "the index is out of range";

pub(super) const FUNCTIONS: &[Function] = &[
    function("len", 1, 1, |cx, a| match cx.length(&a[0]) {
        Some(length) => Ok(Value::Int(length as i64)),
        None => Err(a[0].mismatch("a string, list or dictionary")),
    }),
    function("index", 1, MANY, index),
    function("slice", 1, 3, slice),
    function("list", 0, MANY, |cx, a| cx.new_list(a.iter().cloned())),
    function("tuple", 0, MANY, |cx, a| cx.new_list(a.iter().cloned())),
    function("first", 1, 1, |cx, a| {
        Ok(cx.items(&a[0])?.first().cloned().unwrap_or(Value::Nil))
    }),
    function("last", 1, 1, |cx, a| {
        Ok(cx.items(&a[0])?.last().cloned().unwrap_or(Value::Nil))
    }),
    function("rest", 1, 1, |cx, a| {
        let items = cx.items(&a[0])?;
        cx.new_list(items.iter().skip(1).cloned())
    }),
    function("initial", 1, 1, |cx, a| {
        let items = cx.items(&a[0])?;
        cx.new_list(items.iter().take(items.len().saturating_sub(1)).cloned())
    }),
    function("append", 2, 2, |cx, a| {
        let items = cx.items(&a[0])?;
        cx.new_list(items.iter().chain(&a[1..]).cloned())
    }),
    function("prepend", 2, 2, |cx, a| {
        let items = cx.items(&a[0])?;
        cx.new_list(a[1..].iter().chain(items.iter()).cloned())
    }),
    function("concat", 0, MANY, |cx, a| {
        let lists = a.iter().map(|list| cx.items(list)).collect::<Result<Vec<_>>>()?;
        cx.new_list(lists.iter().flat_map(|list| list.iter().cloned()))
    }),
    function("reverse", 1, 1, |cx, a| {
        let items = cx.items(&a[0])?;
        cx.new_list(items.iter().rev().cloned())
    }),
    function("has", 2, 2, |cx, a| {
        let items = cx.items(&a[1])?;
        contains(cx, &items, &a[0]).map(Value::Bool)
    }),
    function("compact", 1, 1, |cx, a| {
        filter(cx, a, |cx, _, _, item| Ok(cx.is_true(item)))
    }),
    function("uniq", 1, 1, |cx, a| {
        filter(cx, a, |cx, _, kept, item| Ok(!contains(cx, kept, item)?))
    }),
    function("without", 1, MANY, |cx, a| {
        filter(cx, a, |cx, others, _, item| Ok(!contains(cx, others, item)?))
    }),
    function("toStrings", 1, 1, |cx, a| {
        let texts = to_texts(cx, &a[0])?;
        cx.new_list(texts.into_iter().map(Value::Text))
    }),
    function("sortAlpha", 1, 1, |cx, a| {
        let mut texts = to_texts(cx, &a[0])?;
        texts.sort();
        cx.new_list(texts.into_iter().map(Value::Text))
    }),
    function("dict", 0, MANY, dict),
    function("get", 2, 2, |cx, a| {
        Ok(lookup(cx, &a[0], &a[1])?.unwrap_or_else(|| Value::Text(Text::trusted(""))))
    }),
    function("hasKey", 2, 2, |cx, a| {
        Ok(Value::Bool(lookup(cx, &a[0], &a[1])?.is_some()))
    }),
    function("set", 3, 3, |cx, a| {
        let key = to_text(cx, &a[1])?;
        cx.set(&a[0], key, a[2].clone()).map(|()| a[0].clone())
    }),
    function("unset", 2, 2, |cx, a| {
        let key = cx.str(&a[1])?;
        cx.unset(&a[0], &key).map(|()| a[0].clone())
    }),
    function("keys", 1, MANY, |cx, a| {
        let maps = a.iter().map(|map| cx.entries(map)).collect::<Result<Vec<_>>>()?;
        cx.new_list(maps.into_iter().flatten().map(|(key, _)| Value::Text(key)))
    }),
    function("values", 1, 1, |cx, a| {
        let entries = cx.entries(&a[0])?;
        cx.new_list(entries.into_iter().map(|(_, value)| value))
    }),
    function("pluck", 1, MANY, |cx, a| {
        let found = a[1..]
            .iter()
            .map(|map| lookup(cx, map, &a[0]))
            .collect::<Result<Vec<_>>>()?;
        cx.new_list(found.into_iter().flatten())
    }),
    function("pick", 1, MANY, |cx, a| select_keys(cx, a, true)),
    function("omit", 1, MANY, |cx, a| select_keys(cx, a, false)),
    function("dig", 3, MANY, dig),
    function("merge", 1, MANY, |cx, a| merge_all(cx, a, false)),
    function("mergeOverwrite", 1, MANY, |cx, a| merge_all(cx, a, true)),
    function("deepCopy", 1, 1, |cx, a| deep_copy(cx, &a[0], 0)),
];

fn lookup(cx: &mut Context, map: &Value, key: &Value) -> Result<Option<Value>> {
    let key = cx.str(key)?;
    cx.get(map, &key)
}

fn index(cx: &mut Context, arguments: &[Value]) -> Result<Value> {
    let mut value = arguments[0].clone();
    for key in &arguments[1..] {
        let next = match &value {
            Value::List(_) => cx.items(&value)?.get(key.size()?).cloned().ok_or(OUT_OF_RANGE)?,
            other => lookup(cx, other, key)?.unwrap_or(Value::Nil),
        };
        value = next;
    }
    Ok(value)
}

fn slice(cx: &mut Context, arguments: &[Value]) -> Result<Value> {
    let whole = &arguments[0];
    let start = arguments.get(1).map_or(Ok(0), Value::size)?;
    let end = arguments
        .get(2)
        .map_or(Ok(cx.length(whole).unwrap_or(0)), Value::size)?;

    if let Value::Text(text) = whole {
        let text = cx.read(text)?;
        return substring(cx, &text, start, end);
    }
    let items = cx.items(whole)?;
    cx.new_list(items.get(start..end).ok_or(OUT_OF_RANGE)?.iter().cloned())
}

fn contains(cx: &mut Context, items: &[Value], wanted: &Value) -> Result<bool> {
    for item in items {
        if cx.equal(item, wanted, 0)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Decides whether to keep an item, given the other arguments and the items kept so far.
type Keep = fn(&mut Context, &[Value], &[Value], &Value) -> Result<bool>;

fn filter(cx: &mut Context, arguments: &[Value], keep: Keep) -> Result<Value> {
    let mut kept = Vec::new();
    for item in cx.items(&arguments[0])?.iter() {
        cx.budget.charge(STEP / 4)?;
        if keep(cx, &arguments[1..], &kept, item)? {
            kept.push(item.clone());
        }
    }
    cx.new_list(kept)
}

fn to_texts(cx: &mut Context, list: &Value) -> Result<Vec<Text>> {
    let mut texts = Vec::new();
    for item in cx.items(list)?.iter().filter(|item| !matches!(item, Value::Nil)) {
        let text = to_text(cx, item)?;
        // This also pays for sorting.
        cx.budget.charge(2 * STEP + text.real().len())?;
        texts.push(text);
    }
    Ok(texts)
}

fn dict(cx: &mut Context, arguments: &[Value]) -> Result<Value> {
    let map = cx.new_map([])?;
    for pair in arguments.chunks(2) {
        let key = to_text(cx, &pair[0])?;
        let value = pair.get(1).cloned().unwrap_or_else(|| Value::Text(Text::trusted("")));
        cx.set(&map, key, value)?;
    }
    Ok(map)
}

fn select_keys(cx: &mut Context, arguments: &[Value], keep_listed: bool) -> Result<Value> {
    let mut kept = Vec::new();
    for (key, value) in cx.entries(&arguments[0])? {
        if contains(cx, &arguments[1..], &Value::Text(key.clone()))? == keep_listed {
            kept.push((key, value));
        }
    }
    cx.new_map(kept)
}

fn dig(cx: &mut Context, arguments: &[Value]) -> Result<Value> {
    let (keys, rest) = arguments.split_at(arguments.len() - 2);
    let mut value = rest[1].clone();
    for key in keys {
        match lookup(cx, &value, key)? {
            Some(found) => value = found,
            None => return Ok(rest[0].clone()),
        }
    }
    Ok(value)
}

fn merge_all(cx: &mut Context, maps: &[Value], overwrite: bool) -> Result<Value> {
    for source in &maps[1..] {
        merge(cx, &maps[0], source, overwrite, 0)?;
    }
    Ok(maps[0].clone())
}

fn merge(cx: &mut Context, target: &Value, source: &Value, overwrite: bool, depth: usize) -> Result<()> {
    for (key, value) in cx.entries(source)? {
        let existing = cx.get(target, key.real())?.unwrap_or(Value::Nil);
        if matches!((&existing, &value), (Value::Map(_), Value::Map(_))) {
            merge(cx, &existing, &value, overwrite, descend(depth)?)?;
        } else if overwrite || !cx.is_true(&existing) {
            cx.set(target, key, value)?;
        }
    }
    Ok(())
}

fn deep_copy(cx: &mut Context, value: &Value, depth: usize) -> Result<Value> {
    cx.budget.charge(STEP)?;
    match value {
        Value::List(_) => {
            let mut copies = Vec::new();
            for item in cx.items(value)?.iter() {
                copies.push(deep_copy(cx, item, descend(depth)?)?);
            }
            cx.new_list(copies)
        }
        Value::Map(_) => {
            let mut copies = Vec::new();
            for (key, item) in cx.entries(value)? {
                copies.push((key, deep_copy(cx, &item, descend(depth)?)?));
            }
            cx.new_map(copies)
        }
        other => Ok(other.clone()),
    }
}
