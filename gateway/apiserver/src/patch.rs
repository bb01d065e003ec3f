//! JSON merge patch (RFC 7386), JSON patch (RFC 6902) and, for built-in kinds, strategic merge patch.

mod strategic;

use crate::errors::body_error;
use crate::kind::schema::SchemaNode;
use crate::negotiation::unsupported;
use hanse_api::json;
use hanse_api::status::{ApiResult, Details, Reason, Status, bad_request};
use serde::Deserialize;
use serde_json::{Map, Value};

/// Media type of a strategic merge patch.
pub(crate) const STRATEGIC_MEDIA_TYPE: &str = "application/strategic-merge-patch+json";
/// Beginning of the error message for a malformed patch.
const DECODE_ERROR: &str = "error decoding patch";
/// Maximum number of operations in a JSON patch (as in Kubernetes).
const MAX_OPERATIONS: usize = 10_000;
/// Maximum number of bytes that the `copy` operations of one JSON patch may add.
const MAX_COPIED_BYTES: usize = 3 * 1024 * 1024;
/// Maximum number of values that one JSON patch may traverse or shift. An operation of a few bytes can move a large
/// value or shift a long list.
const MAX_MOVED_VALUES: usize = 50_000_000;
/// Maximum nesting depth of a patched value, the same as for request bodies. Deeper values would overflow the stack
/// when they are serialized or dropped.
const MAX_DEPTH: usize = 128;

/// A parsed patch.
#[derive(Clone, Debug)]
pub(crate) enum Patch {
    Merge(Value),
    Json(Vec<Operation>),
    /// A strategic merge patch, with the schema that defines the merge keys of lists.
    Strategic(Value, &'static SchemaNode),
}

/// One operation of a JSON patch.
#[derive(Clone, Debug, Deserialize)]
#[serde(tag = "op", rename_all = "lowercase")]
pub(crate) enum Operation {
    Add { path: String, value: Value },
    Remove { path: String },
    Replace { path: String, value: Value },
    Move { from: String, path: String },
    Copy { from: String, path: String },
    Test { path: String, value: Value },
}

impl Patch {
    /// Parses a patch according to its media type.
    pub(crate) fn read(media: &str, body: &[u8]) -> ApiResult<Self> {
        const SUPPORTED: &str =
            "application/json-patch+json, application/merge-patch+json, application/apply-patch+yaml";
        match media {
            "application/merge-patch+json" => Ok(Self::Merge(parse_object(body)?)),
            "application/json-patch+json" => {
                let operations = parse_operations(body)?;
                if operations.len() > MAX_OPERATIONS {
                    let message = format!(
                        "the allowed maximum operations in a JSON patch is {MAX_OPERATIONS}, got {}",
                        operations.len()
                    );
                    return Err(Box::new(Status::new(Reason::RequestEntityTooLarge, message)));
                }
                Ok(Self::Json(operations))
            }
            other => Err(unsupported(other, SUPPORTED)),
        }
    }

    /// Like `read`, for a built-in kind with the schema `node`. Also accepts strategic merge patches.
    pub(crate) fn read_native(media: &str, body: &[u8], node: &'static SchemaNode) -> ApiResult<Self> {
        const SUPPORTED: &str = "application/json-patch+json, application/merge-patch+json, \
                             application/strategic-merge-patch+json, application/apply-patch+yaml";
        match media {
            STRATEGIC_MEDIA_TYPE => Ok(Self::Strategic(parse_object(body)?, node)),
            "application/merge-patch+json" | "application/json-patch+json" => Self::read(media, body),
            other => Err(unsupported(other, SUPPORTED)),
        }
    }

    /// Returns the `resourceVersion` that the patch requires, if any.
    pub(crate) fn resource_version(&self) -> Option<&str> {
        match self {
            Self::Merge(value) | Self::Strategic(value, _) => {
                value["metadata"]["resourceVersion"].as_str().filter(|v| !v.is_empty())
            }
            Self::Json(operations) => operations.iter().find_map(|o| match o {
                Operation::Test { path, value }
                | Operation::Replace { path, value }
                | Operation::Add { path, value }
                    if path == "/metadata/resourceVersion" =>
                {
                    value.as_str()
                }
                _ => None,
            }),
        }
    }

    /// Returns the result of applying the patch to `target`.
    pub(crate) fn apply(&self, target: &Value) -> ApiResult<Value> {
        let mut out = target.clone();
        match self {
            Self::Merge(patch) => merge(&mut out, patch, 0).map_err(bad_request)?,
            Self::Strategic(patch, node) => strategic::merge(&mut out, patch, node, 0)?,
            Self::Json(operations) => {
                let mut cost = PatchCost::default();
                for operation in operations {
                    apply_operation(&mut out, operation, &mut cost)?;
                }
            }
        }
        if out.is_object() {
            Ok(out)
        } else {
            Err(Box::new(Status::new(
                Reason::BadRequest,
                "the patched value is not an object",
            )))
        }
    }
}

fn malformed(reason: &dyn std::fmt::Display) -> Box<Status> {
    Box::new(Status::new(Reason::BadRequest, format!("{DECODE_ERROR}: {reason}")))
}

fn parse_object(body: &[u8]) -> ApiResult<Value> {
    let value = json::parse(body).map_err(|e| body_error(DECODE_ERROR, e))?;
    if value.is_object() {
        Ok(value)
    } else {
        Err(malformed(&"a merge patch must be an object"))
    }
}

fn parse_operations(body: &[u8]) -> ApiResult<Vec<Operation>> {
    let value = json::parse(body).map_err(|e| body_error(DECODE_ERROR, e))?;
    // A tagged enum would also be decoded from a list.
    if !value.as_array().is_some_and(|list| list.iter().all(Value::is_object)) {
        return Err(malformed(&"a JSON patch must be a list of objects"));
    }
    json::decode(&value).map_err(|e| malformed(&e))
}

fn merge(target: &mut Value, patch: &Value, depth: usize) -> Result<(), String> {
    if depth > MAX_DEPTH {
        return Err(format!("the patch is nested deeper than {MAX_DEPTH} levels"));
    }

    let Value::Object(changes) = patch else {
        *target = patch.clone();
        return Ok(());
    };

    if !target.is_object() {
        *target = Value::Object(Map::new());
    }
    let Value::Object(map) = target else { return Ok(()) };

    for (key, change) in changes {
        if change.is_null() {
            map.remove(key);
        } else {
            merge(map.entry(key.clone()).or_insert(Value::Null), change, depth + 1)?;
        }
    }
    Ok(())
}

fn patch_error(message: String) -> Box<Status> {
    let message = format!("the server rejected our request due to an error in our request: {message}");
    Box::new(Status::new(Reason::Invalid, message).with_details(Details::default()))
}

/// Accumulated cost of a JSON patch.
#[derive(Debug, Default)]
struct PatchCost {
    copied: usize,
    moved: usize,
}

impl PatchCost {
    fn charge_moves(&mut self, values: usize) -> ApiResult<()> {
        self.moved += values;
        if self.moved > MAX_MOVED_VALUES {
            let message = format!("the operations of the patch move more than {MAX_MOVED_VALUES} values");
            return Err(Box::new(Status::new(Reason::RequestEntityTooLarge, message)));
        }
        Ok(())
    }

    fn charge_copy(&mut self, bytes: usize) -> ApiResult<()> {
        self.copied += bytes;
        if self.copied > MAX_COPIED_BYTES {
            let message = format!("the copies of the patch add more than {MAX_COPIED_BYTES} bytes");
            return Err(Box::new(Status::new(Reason::RequestEntityTooLarge, message)));
        }
        Ok(())
    }

    /// Fails if `value` would be nested too deeply at `path`.
    fn check_depth(&mut self, path: &str, value: &Value) -> ApiResult<()> {
        let (levels, values) = measure(value);
        self.charge_moves(values)?;
        if path.matches('/').count() + levels > MAX_DEPTH {
            return Err(patch_error(format!(
                "{path:?} is nested deeper than {MAX_DEPTH} levels"
            )));
        }
        Ok(())
    }
}

fn apply_operation(doc: &mut Value, operation: &Operation, cost: &mut PatchCost) -> ApiResult<()> {
    let missing = |path: &str| patch_error(format!("path {path:?} does not exist"));
    match operation {
        Operation::Add { path, value } => {
            cost.check_depth(path, value)?;
            add(doc, path, value.clone(), cost)
        }
        Operation::Remove { path } => remove(doc, path, cost).map(|_| ()),
        Operation::Replace { path, value } => {
            cost.check_depth(path, value)?;
            replace(doc, path, value.clone())
        }
        Operation::Test { path, value } => {
            let actual = doc.pointer(path).unwrap_or(&Value::Null);
            if actual == value {
                Ok(())
            } else {
                Err(patch_error(format!("testing path {path:?} failed")))
            }
        }
        Operation::Copy { from, path } => {
            let value = doc.pointer(from).ok_or_else(|| missing(from))?.clone();
            cost.check_depth(path, &value)?;
            cost.charge_copy(value.to_string().len())?;
            add(doc, path, value, cost)
        }
        Operation::Move { from, path } => {
            if path.starts_with(&format!("{from}/")) {
                return Err(patch_error(format!("{from:?} cannot be moved into itself")));
            }
            let value = remove(doc, from, cost)?;
            cost.check_depth(path, &value)?;
            add(doc, path, value, cost)
        }
    }
}

/// Returns the depth of a value and the number of values in it. [`MAX_DEPTH`] or the parser bounds the recursion.
fn measure(value: &Value) -> (usize, usize) {
    let accumulate = |(levels, values): (usize, usize), inner: &Value| {
        let (inner_levels, inner_values) = measure(inner);
        (levels.max(inner_levels + 1), values + inner_values)
    };
    match value {
        Value::Object(map) => map.values().fold((1, 1), accumulate),
        Value::Array(list) => list.iter().fold((1, 1), accumulate),
        _ => (0, 1),
    }
}

/// Returns the container of the path's last segment, and that segment unescaped.
fn parent<'a>(doc: &'a mut Value, path: &str) -> ApiResult<(&'a mut Value, String)> {
    let (head, last) = path
        .rsplit_once('/')
        .ok_or_else(|| patch_error(format!("path {path:?} does not begin with /")))?;
    let parent = doc
        .pointer_mut(head)
        .ok_or_else(|| patch_error(format!("path {head:?} does not exist")))?;
    Ok((parent, last.replace("~1", "/").replace("~0", "~")))
}

/// Replaces a value. As in Kubernetes, a missing member is created, but a missing list item is an error.
fn replace(doc: &mut Value, path: &str, value: Value) -> ApiResult<()> {
    if let Some(slot) = doc.pointer_mut(path) {
        *slot = value;
        return Ok(());
    }
    match parent(doc, path)? {
        (Value::Object(map), last) => {
            map.insert(last, value);
            Ok(())
        }
        _ => Err(patch_error(format!("path {path:?} does not exist"))),
    }
}

fn parse_index(text: &str, len: usize) -> Option<usize> {
    let is_canonical =
        text == "0" || (!text.starts_with('0') && !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit()));
    text.parse().ok().filter(|i| is_canonical && *i < len)
}

fn add(doc: &mut Value, path: &str, value: Value, cost: &mut PatchCost) -> ApiResult<()> {
    if path.is_empty() {
        *doc = value;
        return Ok(());
    }
    let (parent, last) = parent(doc, path)?;
    match parent {
        Value::Object(map) => {
            map.insert(last, value);
        }
        Value::Array(list) if last == "-" => list.push(value),
        Value::Array(list) => {
            let at = parse_index(&last, list.len() + 1)
                .ok_or_else(|| patch_error(format!("{path:?} is not a valid list index")))?;
            cost.charge_moves(list.len() - at)?;
            list.insert(at, value);
        }
        _ => {
            return Err(patch_error(format!(
                "the parent of path {path:?} is neither an object nor a list"
            )));
        }
    }
    Ok(())
}

fn remove(doc: &mut Value, path: &str, cost: &mut PatchCost) -> ApiResult<Value> {
    let missing = || patch_error(format!("path {path:?} does not exist"));
    let (parent, last) = parent(doc, path)?;
    match parent {
        Value::Object(map) => map.remove(&last).ok_or_else(missing),
        Value::Array(list) => {
            let at = parse_index(&last, list.len()).ok_or_else(missing)?;
            cost.charge_moves(list.len() - at)?;
            Ok(list.remove(at))
        }
        _ => Err(missing()),
    }
}

#[cfg(test)]
mod fuzz;

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn patched(media: &str, target: Value, patch: &Value) -> ApiResult<Value> {
        Patch::read(media, patch.to_string().as_bytes())?.apply(&target)
    }

    const MERGE: &str = "application/merge-patch+json";
    const JSON: &str = "application/json-patch+json";

    /// The cases from RFC 7386, appendix A, in which both target and patch are objects.
    #[test]
    fn merge_patches() {
        let table = [
            (json!({"a":"b"}), json!({"a":"c"}), json!({"a":"c"})),
            (json!({"a":"b"}), json!({"b":"c"}), json!({"a":"b","b":"c"})),
            (json!({"a":"b"}), json!({"a":null}), json!({})),
            (json!({"a":"b","b":"c"}), json!({"a":null}), json!({"b":"c"})),
            (json!({"a":["b"]}), json!({"a":"c"}), json!({"a":"c"})),
            (
                json!({"a":{"b":"c"}}),
                json!({"a":{"b":"d","c":null}}),
                json!({"a":{"b":"d"}}),
            ),
            (json!({"a":[{"b":"c"}]}), json!({"a":[1]}), json!({"a":[1]})),
            (json!({"e":null}), json!({"a":1}), json!({"e":null,"a":1})),
            (json!({}), json!({"a":{"bb":{"ccc":null}}}), json!({"a":{"bb":{}}})),
        ];
        for (target, patch, want) in table {
            assert_eq!(patched(MERGE, target, &patch).unwrap(), want, "{patch}");
        }
    }

    #[test]
    fn replace_creates_a_missing_member() {
        let patch = |path: &str| json!([{ "op": "replace", "path": path, "value": 1 }]);
        let doc = json!({ "a": [], "b": {} });
        let result = patched(JSON, doc.clone(), &patch("/b/c")).unwrap();
        assert_eq!(result, json!({ "a": [], "b": { "c": 1 } }));
        for invalid_path in ["/a/0", "/a/-", "/c/d", "/b/c/d"] {
            assert_eq!(
                patched(JSON, doc.clone(), &patch(invalid_path)).unwrap_err().code,
                422,
                "{invalid_path}"
            );
        }
    }

    #[test]
    fn json_patches() {
        let doc = json!({"a": [1, 2], "m~n": {"x/y": 1}});
        let table = [
            (
                json!([{"op":"add","path":"/a/1","value":9}]),
                json!({"a":[1,9,2],"m~n":{"x/y":1}}),
            ),
            (
                json!([{"op":"add","path":"/a/-","value":9}]),
                json!({"a":[1,2,9],"m~n":{"x/y":1}}),
            ),
            (
                json!([{"op":"remove","path":"/m~0n/x~1y"}]),
                json!({"a":[1,2],"m~n":{}}),
            ),
            (
                json!([{"op":"test","path":"/a/0","value":1},{"op":"replace","path":"/a/0","value":5}]),
                json!({"a":[5,2],"m~n":{"x/y":1}}),
            ),
            (
                json!([{"op":"move","from":"/a","path":"/b"}]),
                json!({"b":[1,2],"m~n":{"x/y":1}}),
            ),
            (
                json!([{"op":"copy","from":"/a","path":"/b"}]),
                json!({"a":[1,2],"b":[1,2],"m~n":{"x/y":1}}),
            ),
        ];
        for (patch, want) in table {
            assert_eq!(patched(JSON, doc.clone(), &patch).unwrap(), want, "{patch}");
        }
        for (patch, code) in [
            (json!([{"op":"test","path":"/a/0","value":2}]), 422),
            (json!([{"op":"remove","path":"/zz"}]), 422),
            (json!([{"op":"add","path":"/a/7","value":1}]), 422),
            (json!([{"op":"add","path":"/a/01","value":1}]), 422),
            (json!([{"op":"replace","path":"/q/w","value":1}]), 422),
            (json!([{"op":"move","from":"/a","path":"/a/b"}]), 422),
            (json!([{"op":"replace","path":"","value":1}]), 400),
            (json!([{"op":"nonsense","path":"/a"}]), 400),
            (json!({"op":"add"}), 400),
        ] {
            assert_eq!(patched(JSON, doc.clone(), &patch).unwrap_err().code, code, "{patch}");
        }
    }

    #[test]
    fn oversized_patches_are_rejected() {
        let many = vec![json!({"op":"test","path":"/a","value":1}); MAX_OPERATIONS + 1];
        assert_eq!(patched(JSON, json!({"a":1}), &json!(many)).unwrap_err().code, 413);
        // Each copy doubles the document.
        let doubling: Vec<Value> = (0..40)
            .map(|i| json!({"op":"copy","from":"","path":format!("/c{i}")}))
            .collect();
        assert_eq!(
            patched(JSON, json!({"a":"xxxxxxxx"}), &json!(doubling))
                .unwrap_err()
                .code,
            413
        );
    }

    /// These small operations repeatedly shift a long list or traverse a large value.
    #[test]
    fn expensive_operations_are_bounded() {
        let doc = json!({ "a": vec![0; 100_000], "n": 0 });
        let shifting = [
            json!({"op":"remove","path":"/a/0"}),
            json!({"op":"add","path":"/a/0","value":0}),
        ];
        let moving = [
            json!({"op":"move","from":"/a","path":"/b"}),
            json!({"op":"move","from":"/b","path":"/a"}),
        ];
        for pair in [shifting, moving] {
            let many: Vec<Value> = pair.iter().cycle().take(MAX_OPERATIONS).cloned().collect();
            assert_eq!(patched(JSON, doc.clone(), &json!(many)).unwrap_err().code, 413);
            assert_eq!(patched(JSON, doc.clone(), &json!(many[..100])).unwrap(), doc);
        }
    }

    /// Each round nests the document one level deeper.
    #[test]
    fn patch_result_depth_is_bounded() {
        let mut rounds = vec![json!({"op":"add","path":"/a","value":{}})];
        for _ in 0..200 {
            rounds.push(json!({"op":"add","path":"/b","value":{}}));
            rounds.push(json!({"op":"move","from":"/a","path":"/b/x"}));
            rounds.push(json!({"op":"move","from":"/b","path":"/a"}));
        }
        assert_eq!(patched(JSON, json!({}), &json!(rounds)).unwrap_err().code, 422);
        let fine = json!(rounds[..301]);
        assert!(measure(&patched(JSON, json!({}), &fine).unwrap()).0 > 100);
    }

    #[test]
    fn media_types() {
        assert_eq!(
            Patch::read("application/strategic-merge-patch+json", b"{}")
                .unwrap_err()
                .code,
            415
        );
        assert_eq!(Patch::read(MERGE, b"{").unwrap_err().code, 400);
        assert_eq!(Patch::read(MERGE, b"[]").unwrap_err().code, 400);
    }
}
