//! Model-based test: runs sequences of applies and updates by several managers against a naive model, in which an
//! object is a flat map from paths to values and each manager owns a set of paths.

use super::*;
use crate::fuzzing::cases;
use crate::kind::schema::compile;
use proptest::prelude::*;
use std::collections::BTreeSet;

fn node() -> SchemaNode {
    let text = || json!({ "type": "string" });
    compile(&json!({ "type": "object", "properties": {
        "text": text(),
        "more": { "type": "object", "properties": { "deep": text() } },
        "labels": { "type": "object", "additionalProperties": text() },
        "whole": { "type": "array", "items": text(), "x-kubernetes-list-type": "atomic" },
        "names": { "type": "array", "items": text(), "x-kubernetes-list-type": "set" },
        "open": { "x-kubernetes-preserve-unknown-fields": true },
        "parts": { "type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["type"],
                   "items": { "type": "object", "properties": { "type": text(), "status": text() } } },
    } }))
}

/// Generates objects without empty containers, which the model cannot own.
fn object() -> impl Strategy<Value = Value> {
    let optional = |values: &'static str| prop::option::of(values);
    let map = || prop::collection::btree_map("[xy]", "[12]", 0..3);
    let names = prop::collection::btree_set("[nm]", 0..3);
    let parts = prop::collection::btree_map("[AB]", prop::option::of("[12]"), 0..3);

    (
        optional("[ab]"),
        optional("[ab]"),
        map(),
        optional("[pq]"),
        names,
        map(),
        parts,
    )
        .prop_map(|(text, deep, labels, whole, names, open, parts)| {
            let part = |(key, status): (String, Option<String>)| match status {
                Some(status) => json!({ "type": key, "status": status }),
                None => json!({ "type": key }),
            };
            let all = json!({ "text": text, "more": deep.map(|d| json!({ "deep": d })), "labels": labels,
                              "whole": whole.map(|w| [w]), "names": names, "open": open,
                              "parts": parts.into_iter().map(part).collect::<Vec<_>>() });

            let empty = |v: &Value| {
                v.is_null() || v.as_array().is_some_and(Vec::is_empty) || v.as_object().is_some_and(|m| m.is_empty())
            };
            let non_empty = all.as_object().unwrap().iter().filter(|(_, v)| !empty(v));
            Value::Object(non_empty.map(|(k, v)| (k.clone(), v.clone())).collect())
        })
}

/// Flattens an object into its individually managed fields, keyed by their printed paths.
fn flatten(object: &Value) -> BTreeMap<String, Value> {
    let mut all = BTreeMap::new();
    for (key, value) in object.as_object().unwrap() {
        match (key.as_str(), value) {
            ("names", Value::Array(names)) => all.extend(names.iter().map(|n| (format!(".names[={n}]"), json!(0)))),
            ("parts", Value::Array(parts)) => {
                for part in parts {
                    let item = format!(".parts[type={}]", part["type"]);
                    let fields = part.as_object().unwrap();
                    all.extend(fields.iter().map(|(k, v)| (format!("{item}.{k}"), v.clone())));
                    all.insert(item, json!(0));
                }
            }
            (_, Value::Object(map)) => all.extend(map.iter().map(|(k, v)| (format!(".{key}.{k}"), v.clone()))),
            _ => {
                all.insert(format!(".{key}"), value.clone());
            }
        }
    }
    all
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Model {
    live: BTreeMap<String, Value>,
    owned: BTreeMap<Manager, BTreeSet<String>>,
}

impl Model {
    fn replace(&mut self, new: BTreeMap<String, Value>, writer: &Manager) {
        let changed = |path: &String| self.live.get(path) != new.get(path);
        let all: BTreeSet<String> = self.live.keys().chain(new.keys()).cloned().collect();
        let changed_paths: BTreeSet<String> = all.into_iter().filter(changed).collect();

        for (manager, paths) in &mut self.owned {
            paths.retain(|p| !changed_paths.contains(p) || (manager == writer && new.contains_key(p)));
        }
        if writer.operation == Operation::Update {
            let written = changed_paths.into_iter().filter(|p| new.contains_key(p));
            self.owned.entry(writer.clone()).or_default().extend(written);
        }

        self.owned.retain(|_, paths| !paths.is_empty());
        self.live = new;
    }

    /// Applies `config`, or returns the paths that conflict with other managers.
    fn apply(
        &mut self,
        config: &BTreeMap<String, Value>,
        manager: &Manager,
        force: bool,
    ) -> Result<(), BTreeSet<String>> {
        let owned_by_other = |path: &String| self.owned.iter().any(|(m, paths)| m != manager && paths.contains(path));
        let differs = |path: &&String| self.live.get(*path) != config.get(*path);
        let conflicting: BTreeSet<String> = config
            .keys()
            .filter(differs)
            .filter(|p| owned_by_other(p))
            .cloned()
            .collect();
        if !force && !conflicting.is_empty() {
            return Err(conflicting);
        }

        let dropped = self.owned.get(manager).into_iter().flatten();
        let removed: Vec<String> = dropped
            .filter(|p| !config.contains_key(*p) && !owned_by_other(p))
            .cloned()
            .collect();

        let mut new = self.live.clone();
        new.extend(config.clone());
        // Removing a list item removes its fields.
        new.retain(|path, _| {
            !removed
                .iter()
                .any(|g| path == g || (g.ends_with(']') && path.starts_with(&format!("{g}."))))
        });

        self.owned.insert(manager.clone(), config.keys().cloned().collect());
        self.replace(new, manager);
        Ok(())
    }
}

/// Returns the paths that each manager owns, without containers.
fn owned(managed: &ManagedFields) -> BTreeMap<Manager, BTreeSet<String>> {
    const CONTAINERS: [&str; 5] = [".more", ".labels", ".names", ".open", ".parts"];
    let paths = |set: &FieldSet| -> BTreeSet<String> {
        set.paths()
            .into_iter()
            .filter(|p| !CONTAINERS.contains(&p.as_str()))
            .collect()
    };
    let all = managed.0.iter().map(|(m, f)| (m.clone(), paths(&f.set)));
    all.filter(|(_, paths)| !paths.is_empty()).collect()
}

#[derive(Clone, Debug)]
struct Write {
    object: Value,
    name: &'static str,
    /// `None` for an update.
    force: Option<bool>,
}

fn write() -> impl Strategy<Value = Write> {
    let name = prop::sample::select(&["ann", "bob", "eve"][..]);
    let force = prop_oneof![1 => Just(None), 2 => Just(Some(false)), 2 => Just(Some(true))];
    (object(), name, force).prop_map(|(object, name, force)| Write { object, name, force })
}

fn check(writes: &[Write]) -> Result<(), TestCaseError> {
    let node = node();
    let mut model = Model::default();
    let mut managed = ManagedFields::default();
    let mut live = json!({});
    for (index, write) in writes.iter().enumerate() {
        let context = WriteContext {
            node: &node,
            ignored: FieldSet::default(),
            now: Timestamp::from_millis(i64::try_from(index).unwrap() * 1000),
        };
        let operation = if write.force.is_some() {
            Operation::Apply
        } else {
            Operation::Update
        };
        let manager = Manager {
            operation,
            name: write.name.into(),
            version: "g/v1".into(),
            subresource: String::new(),
        };

        let Some(force) = write.force else {
            managed = managed.record_update(&context, &live, &write.object, &manager);
            live = write.object.clone();
            model.replace(flatten(&live), &manager);
            prop_assert_eq!(&owned(&managed), &model.owned, "after {:?}", write);
            continue;
        };

        let expected = model.apply(&flatten(&write.object), &manager, force);
        match managed.clone().apply(&context, &live, &write.object, &manager, force) {
            Err(conflicts) => {
                let conflicting: BTreeSet<String> = conflicts.into_iter().map(|c| c.path).collect();
                prop_assert_eq!(expected, Err(conflicting), "{:?} on {}", write, live);
            }
            Ok((new, after)) => {
                prop_assert_eq!(expected, Ok(()), "{:?} on {}", write, live);
                live = new.unwrap_or(live);
                managed = after;

                // Applying again changes nothing, regardless of other managers.
                let (again, same) = managed
                    .clone()
                    .apply(&context, &live, &write.object, &manager, false)
                    .unwrap();
                prop_assert_eq!(again, None, "{:?} again", write);
                prop_assert_eq!(same.encode(), managed.encode());
            }
        }

        prop_assert_eq!(flatten(&live), model.live.clone(), "after {:?}", write);
        prop_assert_eq!(&owned(&managed), &model.owned, "after {:?}", write);
        prop_assert_eq!(ManagedFields::decode(&managed.encode()), Some(managed.clone()));
    }
    Ok(())
}

/// Generates arbitrary values for `managedFields`.
fn any_entries() -> impl Strategy<Value = Value> {
    let key = "(f:|k:|v:|i:)?[a{}\":1.]{0,5}|f:a|\\.|k:\\{\"a\":1\\}";
    let leaf = prop_oneof![Just(json!({})), Just(Value::Null), any::<i32>().prop_map(Value::from)];
    let fields = leaf.prop_recursive(4, 16, 3, move |inner| {
        prop::collection::btree_map(key, inner, 0..3).prop_map(|m| Value::Object(m.into_iter().collect()))
    });
    let entry = (fields, "(Apply|Update|x)", "[a-c]?").prop_map(|(fields, operation, name)| {
        json!({ "manager": name, "operation": operation, "fieldsType": "FieldsV1", "fieldsV1": fields })
    });
    prop::collection::vec(entry, 0..4).prop_map(Value::from)
}

proptest! {
    #![proptest_config(cases(120))]

    #[test]
    fn field_ownership_matches_the_model(writes in prop::collection::vec(write(), 1..8)) {
        check(&writes)?;
    }

    /// Clients may send arbitrary entries. Those that decode must round-trip and must not break apply.
    #[test]
    fn decodable_entries_round_trip(entries in any_entries(), live in object(), config in object()) {
        if let Some(managed) = ManagedFields::decode(&entries) {
            prop_assert_eq!(ManagedFields::decode(&managed.encode()), Some(managed.clone()));
            let node = node();
            let context = WriteContext { node: &node, ignored: FieldSet::default(), now: Timestamp::from_millis(0) };
            let ann = Manager { operation: Operation::Apply, name: "ann".into(), version: "g/v1".into(),
                                subresource: String::new() };
            let (new, managed) = managed.apply(&context, &live, &config, &ann, true).unwrap();
            let new = flatten(&new.unwrap_or(live));
            for (path, value) in flatten(&config) {
                prop_assert_eq!(new.get(&path), Some(&value), "{}", path);
            }
            prop_assert_eq!(ManagedFields::decode(&managed.encode()), Some(managed));
        }
    }
}
