//! Sets of field paths, which record field ownership. Their wire format is Kubernetes' `FieldsV1`.
//!
//! A set is a tree. Each path element names a field, or a list item by its keys or its value.

use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Maximum depth of a decoded set.
const MAX_DEPTH: usize = 64;

/// One element of a field path.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PathElement {
    /// A field, or a key of a map.
    Field(String),
    /// The item of a list whose keys have these values (canonical JSON of an object).
    Keys(String),
    /// The item of a list that has this value (canonical JSON).
    Item(String),
}

impl PathElement {
    /// Returns the element for the field `name`.
    pub(crate) fn field(name: &str) -> Self {
        Self::Field(name.to_owned())
    }

    fn encode(&self) -> String {
        match self {
            Self::Field(name) => format!("f:{name}"),
            Self::Keys(keys) => format!("k:{keys}"),
            Self::Item(value) => format!("v:{value}"),
        }
    }

    fn decode(text: &str) -> Option<Self> {
        // Re-serialize, so that equal items compare equal as strings.
        let canonical = |json: &str| hanse_api::json::parse(json.as_bytes()).ok().map(|v| v.to_string());
        match text.split_once(':')? {
            ("f", name) => Some(Self::Field(name.to_owned())),
            ("k", keys) => canonical(keys).map(Self::Keys),
            ("v", value) => canonical(value).map(Self::Item),
            _ => None,
        }
    }
}

impl fmt::Display for PathElement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Field(name) => write!(f, ".{name}"),
            Self::Item(value) => write!(f, "[={value}]"),
            Self::Keys(keys) => {
                let keys: Map<String, Value> = serde_json::from_str(keys).unwrap_or_default();
                let pairs: Vec<String> = keys.iter().map(|(k, v)| format!("{k}={v}")).collect();
                write!(f, "[{}]", pairs.join(","))
            }
        }
    }
}

/// A set of field paths.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FieldSet {
    /// Paths that end at this level.
    pub(crate) members: BTreeSet<PathElement>,
    /// Longer paths, by their first element. These sets are never empty.
    pub(crate) children: BTreeMap<PathElement, FieldSet>,
}

impl FieldSet {
    /// Builds a set from paths of field names.
    pub(crate) fn from_paths(paths: &[&[&str]]) -> Self {
        let mut set = Self::default();
        for path in paths {
            set.insert(&path.iter().map(|p| PathElement::field(p)).collect::<Vec<_>>());
        }
        set
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.members.is_empty() && self.children.is_empty()
    }

    /// Adds a path.
    pub(crate) fn insert(&mut self, path: &[PathElement]) {
        match path {
            [] => {}
            [last] => {
                self.members.insert(last.clone());
            }
            [first, rest @ ..] => self.children.entry(first.clone()).or_default().insert(rest),
        }
    }

    /// Returns the paths that are in either set.
    pub(crate) fn union(mut self, other: &Self) -> Self {
        self.members.extend(other.members.iter().cloned());
        for (element, theirs) in &other.children {
            let ours = self.children.remove(element).unwrap_or_default();
            self.children.insert(element.clone(), ours.union(theirs));
        }
        self
    }

    /// Returns the paths that are in both sets.
    pub(crate) fn intersection(&self, other: &Self) -> Self {
        let both = |(element, ours): (&PathElement, &Self)| {
            let remaining = ours.intersection(other.children.get(element)?);
            (!remaining.is_empty()).then(|| (element.clone(), remaining))
        };
        Self {
            members: self.members.intersection(&other.members).cloned().collect(),
            children: self.children.iter().filter_map(both).collect(),
        }
    }

    /// Returns the paths that are not in `other`.
    pub(crate) fn difference(&self, other: &Self) -> Self {
        let rest = |(element, ours): (&PathElement, &Self)| {
            let remaining = match other.children.get(element) {
                Some(theirs) => ours.difference(theirs),
                None => ours.clone(),
            };
            (!remaining.is_empty()).then(|| (element.clone(), remaining))
        };
        Self {
            members: self.members.difference(&other.members).cloned().collect(),
            children: self.children.iter().filter_map(rest).collect(),
        }
    }

    /// Returns the paths that are neither in `other` nor under one of its members.
    pub(crate) fn recursive_difference(&self, other: &Self) -> Self {
        let rest = |(element, ours): (&PathElement, &Self)| {
            if other.members.contains(element) {
                return None;
            }
            let remaining = match other.children.get(element) {
                Some(theirs) => ours.recursive_difference(theirs),
                None => ours.clone(),
            };
            (!remaining.is_empty()).then(|| (element.clone(), remaining))
        };
        Self {
            members: self.members.difference(&other.members).cloned().collect(),
            children: self.children.iter().filter_map(rest).collect(),
        }
    }

    /// Returns all paths in human-readable form, in order.
    pub(crate) fn paths(&self) -> Vec<String> {
        let mut all = Vec::new();
        self.walk("", &mut all);
        all
    }

    fn walk(&self, prefix: &str, all: &mut Vec<String>) {
        all.extend(self.members.iter().map(|m| format!("{prefix}{m}")));
        for (element, children) in &self.children {
            children.walk(&format!("{prefix}{element}"), all);
        }
    }

    /// Encodes the set as `FieldsV1`.
    pub(crate) fn encode(&self) -> Value {
        let mut map = Map::new();
        for member in &self.members {
            map.insert(member.encode(), Value::Object(Map::new()));
        }
        for (element, children) in &self.children {
            let mut inner = children.encode();
            if self.members.contains(element)
                && let Some(inner) = inner.as_object_mut()
            {
                inner.insert(".".into(), Value::Object(Map::new()));
            }
            map.insert(element.encode(), inner);
        }
        Value::Object(map)
    }

    /// Decodes `FieldsV1`. Returns `None` if it is malformed.
    pub(crate) fn decode(fields: &Value) -> Option<Self> {
        Self::decode_at_depth(fields, 0)
    }

    fn decode_at_depth(fields: &Value, depth: usize) -> Option<Self> {
        let mut set = Self::default();
        for (key, inner) in fields.as_object().filter(|_| depth < MAX_DEPTH)? {
            if key == "." {
                continue;
            }
            let element = PathElement::decode(key)?;
            let map = inner.as_object()?;
            if map.is_empty() || map.contains_key(".") {
                set.members.insert(element.clone());
            }
            let children = Self::decode_at_depth(inner, depth + 1)?;
            if !children.is_empty() {
                set.children.insert(element, children);
            }
        }
        Some(set)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde_json::json;

    fn set(value: Value) -> FieldSet {
        FieldSet::decode(&value).unwrap()
    }

    #[test]
    fn fields_v1_round_trips() {
        let text = json!({ "f:metadata": { "f:labels": { ".": {}, "f:a": {} } },
                           "f:status": { "f:conditions": { "k:{\"type\":\"Ready\"}": { ".": {}, "f:status": {} } } },
                           "f:finalizers": { "v:\"x\"": {} } });
        let read = set(text.clone());
        assert_eq!(read.encode(), text);
        assert_eq!(
            read.paths(),
            [
                ".finalizers[=\"x\"]",
                ".metadata.labels",
                ".metadata.labels.a",
                ".status.conditions[type=\"Ready\"]",
                ".status.conditions[type=\"Ready\"].status",
            ]
        );
        for bad in [
            json!(1),
            json!({ "x:a": {} }),
            json!({ "f:a": 1 }),
            json!({ "k:{": {} }),
        ] {
            assert_eq!(FieldSet::decode(&bad), None, "{bad}");
        }
    }

    #[test]
    fn recursive_difference_removes_descendants() {
        let all = set(json!({ "f:status": { "f:a": {} }, "f:spec": { "f:a": {}, "f:b": {} } }));
        let rest = all.recursive_difference(&FieldSet::from_paths(&[&["status"], &["spec", "a"]]));
        assert_eq!(rest.paths(), [".spec.b"]);
    }

    fn any_set() -> impl Strategy<Value = FieldSet> {
        prop::collection::vec(prop::collection::vec("[a-c]", 1..4), 0..8).prop_map(|paths| {
            let mut set = FieldSet::default();
            for path in paths {
                set.insert(&path.into_iter().map(PathElement::Field).collect::<Vec<_>>());
            }
            set
        })
    }

    proptest! {
        #[test]
        fn set_operations_are_consistent(a in any_set(), b in any_set()) {
            let both = a.intersection(&b);
            let only = a.difference(&b);
            prop_assert_eq!(both.clone().union(&only), a.clone());
            prop_assert!(only.intersection(&b).is_empty());
            prop_assert_eq!(&a.clone().union(&b), &b.clone().union(&a));
            prop_assert_eq!(FieldSet::decode(&a.encode()), Some(a));
        }
    }
}
