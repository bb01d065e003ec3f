//! Property tests: JSON patches match a naive interpreter, merge patches match RFC 7386, and both respect their limits.

use super::*;
use crate::fuzzing::cases;
use proptest::prelude::*;
use serde_json::json;

const JSON: &str = "application/json-patch+json";
const MERGE: &str = "application/merge-patch+json";

fn any_json() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        (0..3_i32).prop_map(Value::from),
        "[a-c]{0,2}".prop_map(Value::from)
    ];
    leaf.prop_recursive(3, 16, 4, |inner| {
        let key = prop::sample::select(&["a", "b", "c", "0", "~", "/", "~1", ""][..]).prop_map(str::to_owned);
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
            prop::collection::btree_map(key, inner, 0..4).prop_map(|m| Value::Object(m.into_iter().collect())),
        ]
    })
}

fn any_object() -> impl Strategy<Value = Value> {
    (any_json(), any_json(), any_json()).prop_map(|(a, b, list)| json!({ "a": a, "b": b, "c": [list, {}, 1] }))
}

fn pointer() -> impl Strategy<Value = String> {
    let token = prop::sample::select(&["a", "b", "c", "0", "1", "2", "-", "01", "+1", "~0", "~1", "~01", ""][..]);
    let suffix = prop::collection::vec(token, 0..3).prop_map(|t| t.iter().map(|t| format!("/{t}")).collect::<String>());
    let top = prop::sample::select(&["/a", "/b", "/c", "/c/0", "", "a"][..]);
    (top, suffix).prop_map(|(top, suffix)| format!("{top}{suffix}"))
}

fn operation() -> impl Strategy<Value = Value> {
    let with_from =
        |op: &'static str| (pointer(), pointer()).prop_map(move |(f, p)| json!({ "op": op, "from": f, "path": p }));
    let with_value =
        |op: &'static str| (pointer(), any_json()).prop_map(move |(p, v)| json!({ "op": op, "path": p, "value": v }));
    prop_oneof![
        with_value("add"),
        with_value("replace"),
        with_value("test"),
        pointer().prop_map(|p| json!({ "op": "remove", "path": p })),
        with_from("move"),
        with_from("copy"),
    ]
}

/// Splits a JSON pointer into tokens, unescaping one character at a time.
fn tokens(pointer: &str) -> Option<Vec<String>> {
    let mut all: Vec<String> = Vec::new();
    let mut letters = pointer.chars().peekable();
    while let Some(c) = letters.next() {
        if c == '/' {
            all.push(String::new());
            continue;
        }
        let escaped = letters.next_if(|next| c == '~' && matches!(next, '0' | '1'));
        all.last_mut()?.push(match escaped {
            Some('1') => '/',
            _ => c,
        });
    }
    Some(all)
}

fn list_index(token: &str, max: usize) -> Option<usize> {
    (0..=max).find(|at| at.to_string() == token)
}

fn get<'a>(doc: &'a Value, path: &[String]) -> Option<&'a Value> {
    let Some((first, rest)) = path.split_first() else {
        return Some(doc);
    };
    let inner = match doc {
        Value::Object(map) => map.get(first)?,
        Value::Array(list) => list.get(list_index(first, list.len())?)?,
        _ => return None,
    };
    get(inner, rest)
}

/// Edit to perform at the end of a path.
enum Edit<'a> {
    Add(&'a Value),
    Remove,
    Replace(&'a Value),
}

/// Returns the edited document, or `None` if the path is invalid for this edit.
fn edit(doc: &Value, path: &[String], action: &Edit<'_>) -> Option<Value> {
    let Some((first, rest)) = path.split_first() else {
        return match action {
            Edit::Add(value) | Edit::Replace(value) => Some((*value).clone()),
            Edit::Remove => None,
        };
    };

    let mut doc = doc.clone();
    let last = rest.is_empty();
    match (&mut doc, action) {
        (Value::Object(map), Edit::Add(value) | Edit::Replace(value)) if last => {
            map.insert(first.clone(), (*value).clone());
        }
        (Value::Object(map), Edit::Remove) if last => {
            map.remove(first)?;
        }
        (Value::Object(map), _) => {
            let new = edit(map.get(first)?, rest, action)?;
            map.insert(first.clone(), new);
        }
        (Value::Array(list), Edit::Add(value)) if last => {
            let at = if first == "-" {
                list.len()
            } else {
                list_index(first, list.len())?
            };
            let tail = list.split_off(at);
            list.push((*value).clone());
            list.extend(tail);
        }
        (Value::Array(list), Edit::Remove) if last => {
            let at = list_index(first, list.len()).filter(|at| *at < list.len())?;
            list.remove(at);
        }
        (Value::Array(list), _) => {
            let at = list_index(first, list.len())?;
            let new = edit(list.get(at)?, rest, action)?;
            list[at] = new;
        }
        _ => return None,
    }
    Some(doc)
}

/// Naive implementation of RFC 6902 that copies whole documents. As in Kubernetes, `test` treats a missing value as
/// null, and a missing member can be replaced.
fn naive(doc: &Value, operation: &Value) -> Option<Value> {
    let path = tokens(operation["path"].as_str()?);
    let value = &operation["value"];
    let from = || tokens(operation["from"].as_str().unwrap());
    match operation["op"].as_str()? {
        "add" => edit(doc, &path?, &Edit::Add(value)),
        "replace" => edit(doc, &path?, &Edit::Replace(value)),
        "remove" => edit(doc, &path?, &Edit::Remove),
        "test" => {
            let actual = path.and_then(|path| get(doc, &path).cloned()).unwrap_or_default();
            (actual == *value).then(|| doc.clone())
        }
        "copy" => edit(doc, &path?, &Edit::Add(get(doc, &from()?)?)),
        "move" => {
            let from = from()?;
            let path = path?;
            if path.len() > from.len() && path.starts_with(&from) {
                return None;
            }
            let moved = get(doc, &from)?;
            edit(&edit(doc, &from, &Edit::Remove)?, &path, &Edit::Add(moved))
        }
        _ => None,
    }
}

/// `MergePatch` of RFC 7386, section 2.
fn merge_patch(target: Value, patch: &Value) -> Value {
    let Value::Object(patch) = patch else {
        return patch.clone();
    };
    let mut target = match target {
        Value::Object(map) => map,
        _ => Map::new(),
    };
    for (name, value) in patch {
        if value.is_null() {
            target.remove(name);
        } else {
            let old = target.remove(name).unwrap_or_default();
            target.insert(name.clone(), merge_patch(old, value));
        }
    }
    Value::Object(target)
}

fn patched(media: &str, target: &Value, patch: &Value) -> ApiResult<Value> {
    Patch::read(media, patch.to_string().as_bytes())?.apply(target)
}

proptest! {
    #![proptest_config(cases(300))]

    #[test]
    fn json_patch_matches_the_naive_interpreter(
        doc in any_object(),
        operations in prop::collection::vec(operation(), 1..5),
    ) {
        // Apply operations one by one and skip failing ones, so that the combined patch is long and valid.
        let mut current = doc.clone();
        let mut applied = Vec::new();
        for operation in operations {
            let expected = naive(&current, &operation).filter(Value::is_object);
            let got = patched(JSON, &current, &json!([operation]));
            prop_assert_eq!(got.as_ref().ok(), expected.as_ref(), "{} on {}", operation, current);
            if let Err(status) = got {
                prop_assert!(matches!(status.code, 400 | 422), "{status:?}");
            }
            if let Some(expected) = expected {
                applied.push(operation);
                current = expected;
            }
        }
        prop_assert_eq!(patched(JSON, &doc, &json!(applied)).unwrap(), current);
    }

    #[test]
    fn add_then_remove_restores_the_document(doc in any_object(), path in pointer(), value in any_json()) {
        let new = !path.is_empty() && doc.pointer(&path).is_none() && !path.ends_with('-');
        if let (true, Ok(more)) = (new, patched(JSON, &doc, &json!([{ "op": "add", "path": path, "value": value }]))) {
            prop_assert_eq!(more.pointer(&path), Some(&value));
            prop_assert_eq!(patched(JSON, &more, &json!([{ "op": "remove", "path": path }])).unwrap(), doc);
        }
    }

    #[test]
    fn merge_patch_matches_rfc_7386(target in any_object(), patch in any_json()) {
        let mut merged = target.clone();
        merge(&mut merged, &patch, 0).unwrap();
        prop_assert_eq!(&merged, &merge_patch(target.clone(), &patch));
        let again = merged.clone();
        merge(&mut merged, &patch, 0).unwrap();
        prop_assert_eq!(&merged, &again);
        prop_assert_eq!(patched(MERGE, &target, &patch).ok(), patch.is_object().then_some(merged));
    }

    #[test]
    fn arbitrary_body_does_not_panic(
        body in prop::collection::vec(any::<u8>(), 0..80),
        text in r#"[\[{\]}",:a0~/opvathlue -]{0,80}"#
    ) {
        for media in [JSON, MERGE] {
            for body in [&body[..], text.as_bytes()] {
                if let Ok(patch) = Patch::read(media, body) {
                    let _ = (patch.resource_version().is_some(), patch.apply(&json!({})).is_ok());
                }
            }
        }
    }
}

proptest! {
    #![proptest_config(cases(20))]

    /// These patches nest and double the document as often as possible.
    #[test]
    fn patch_results_stay_within_limits(
        steps in prop::collection::vec(0..5_u8, 0..60),
        rounds in 1..30_usize,
    ) {
        let one = |(at, step): (usize, &u8)| match step {
            0 => json!({ "op": "copy", "from": "", "path": "/a" }),
            1 => json!({ "op": "copy", "from": "/a", "path": format!("/x{at}") }),
            2 => json!({ "op": "add", "path": "/b", "value": [{}] }),
            3 => json!({ "op": "move", "from": "/a", "path": "/b/0/n" }),
            _ => json!({ "op": "move", "from": "/b", "path": "/a" }),
        };
        let mut operations = vec![json!({ "op": "add", "path": "/b", "value": [{}] })];
        for _ in 0..rounds {
            operations.extend(steps.iter().enumerate().map(one));
        }
        let patch = json!(operations);
        match patched(JSON, &json!({ "a": { "b": "c" } }), &patch) {
            Ok(new) => {
                prop_assert!(measure(&new).0 <= MAX_DEPTH);
                prop_assert!(new.to_string().len() <= patch.to_string().len() + MAX_COPIED_BYTES + 1024);
            }
            Err(status) => prop_assert!(matches!(status.code, 413 | 422), "{status:?}"),
        }
    }
}
