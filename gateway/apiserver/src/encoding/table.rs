//! Renders objects in the requested format (full objects, tables or metadata only), for single objects, lists and
//! watches.

use crate::kind::{Kind, age, api_version};
use crate::negotiation::ResponseFormat;
use crate::object;
use hanse_api::Timestamp;
use serde_json::{Value, json};

/// Part of the object that each table row includes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum IncludeObject {
    /// The object's metadata.
    #[default]
    Metadata,
    /// The whole object.
    Object,
    /// No part of the object.
    None,
}

impl IncludeObject {
    /// Parses `includeObject`.
    pub(crate) fn read(text: Option<&str>) -> Self {
        match text {
            Some("Object") => Self::Object,
            Some("None") => Self::None,
            _ => Self::Metadata,
        }
    }
}

/// Renders objects of one kind in one format.
#[derive(Clone, Copy)]
pub(crate) struct Renderer {
    pub(crate) kind: &'static dyn Kind,
    pub(crate) format: ResponseFormat,
    pub(crate) include: IncludeObject,
}

/// `metadata` of a list.
#[derive(Clone, Debug, Default)]
pub(crate) struct ListMeta {
    pub(crate) revision: i64,
    pub(crate) continue_token: Option<String>,
    pub(crate) remaining: Option<i64>,
}

impl ListMeta {
    fn json(&self) -> Value {
        let mut meta = json!({ "resourceVersion": self.revision.to_string() });
        if let Some(token) = &self.continue_token {
            meta["continue"] = token.as_str().into();
        }
        if let Some(remaining) = self.remaining {
            meta["remainingItemCount"] = remaining.into();
        }
        meta
    }
}

impl Renderer {
    /// Sets `apiVersion` and `kind`.
    pub(crate) fn with_type_meta(&self, mut value: Value) -> Value {
        object::set_type(&mut value, self.kind.names());
        value
    }

    /// Renders a single object.
    pub(crate) fn object(&self, mut value: Value, now: Timestamp) -> Value {
        self.kind.info().redact(&mut value);
        match self.format {
            ResponseFormat::Objects | ResponseFormat::Discovery => self.with_type_meta(value),
            ResponseFormat::Table(version) => {
                let meta = json!({ "resourceVersion": object::meta_str(&value, "resourceVersion") });
                self.table(version, meta, vec![self.row(version, value, now)], true)
            }
            ResponseFormat::Metadata(version) => partial_metadata(&value, version),
        }
    }

    /// Renders the object of a watch event. Only the `first` event of a table has column definitions.
    pub(crate) fn event(&self, mut value: Value, first: bool, now: Timestamp) -> Value {
        self.kind.info().redact(&mut value);
        match self.format {
            ResponseFormat::Table(version) => {
                let meta = json!({ "resourceVersion": object::meta_str(&value, "resourceVersion") });
                self.table(version, meta, vec![self.row(version, value, now)], first)
            }
            ResponseFormat::Objects | ResponseFormat::Discovery | ResponseFormat::Metadata(_) => {
                self.object(value, now)
            }
        }
    }

    /// Renders the object of a bookmark event, which carries only a revision.
    pub(crate) fn bookmark(&self, revision: i64, initial_end: bool) -> Value {
        let mut meta = json!({ "resourceVersion": revision.to_string() });
        if initial_end {
            meta["annotations"] = json!({ "k8s.io/initial-events-end": "true" });
        }
        let mut bare = json!({ "metadata": meta });
        // A bookmark table has one row, rendered from an empty object. Every kind supports that.
        match self.format {
            ResponseFormat::Table(version) => {
                bare["metadata"]["creationTimestamp"] = Value::Null;
                let list_meta = json!({ "resourceVersion": revision.to_string() });
                self.table(
                    version,
                    list_meta,
                    vec![self.row(version, bare, Timestamp::default())],
                    false,
                )
            }
            ResponseFormat::Metadata(version) => partial_metadata(&bare, version),
            ResponseFormat::Objects | ResponseFormat::Discovery => self.with_type_meta(bare),
        }
    }

    /// Returns the JSON of a list up to its first element. The caller closes it with `]}`.
    pub(crate) fn list_prefix(&self, meta: &ListMeta) -> String {
        let names = self.kind.names();
        let (kind, version, elements) = match self.format {
            ResponseFormat::Objects | ResponseFormat::Discovery => {
                (format!("{}List", names.kind), api_version(names), "items")
            }
            ResponseFormat::Table(version) => ("Table".to_owned(), format!("meta.k8s.io/{version}"), "rows"),
            ResponseFormat::Metadata(version) => {
                let kind = "PartialObjectMetadataList".to_owned();
                (kind, format!("meta.k8s.io/{version}"), "items")
            }
        };

        let mut head = json!({ "kind": kind, "apiVersion": version, "metadata": meta.json() });
        if matches!(self.format, ResponseFormat::Table(_)) {
            head["columnDefinitions"] = self.columns().into();
        }

        // Replace the closing brace with the start of the elements.
        let mut text = head.to_string();
        text.truncate(text.len() - 1);
        text.push_str(&format!(r#","{elements}":["#));
        text
    }

    /// Renders an object as a list element.
    pub(crate) fn element(&self, mut value: Value, now: Timestamp) -> Value {
        self.kind.info().redact(&mut value);
        match self.format {
            ResponseFormat::Objects | ResponseFormat::Discovery => self.with_type_meta(value),
            ResponseFormat::Table(version) => self.row(version, value, now),
            ResponseFormat::Metadata(version) => partial_metadata(&value, version),
        }
    }

    fn table(&self, version: &str, meta: Value, rows: Vec<Value>, with_columns: bool) -> Value {
        let columns = if with_columns { self.columns() } else { Vec::new() };
        json!({
            "kind": "Table",
            "apiVersion": format!("meta.k8s.io/{version}"),
            "metadata": meta,
            "columnDefinitions": columns,
            "rows": rows,
        })
    }

    fn columns(&self) -> Vec<Value> {
        let define = |name: &str, format: &str, description: &str, priority: i32| json!({ "name": name, "type": "string", "format": format, "description": description, "priority": priority });
        let mut columns = vec![define("Name", "name", "Name, unique within its kind and namespace", 0)];
        columns.extend(
            self.kind
                .columns()
                .iter()
                .map(|c| define(c.name, "", c.description, c.is_wide.into())),
        );
        columns.push(define("Age", "", "Time since creation", 0));
        columns
    }

    fn row(&self, version: &str, item: Value, now: Timestamp) -> Value {
        let mut cells = vec![object::name(&item).to_owned()];
        cells.extend(self.kind.cells(&item));
        cells.push(age(&item, now));
        match self.include {
            IncludeObject::Metadata => json!({ "cells": cells, "object": partial_metadata(&item, version) }),
            IncludeObject::Object => json!({ "cells": cells, "object": self.with_type_meta(item) }),
            IncludeObject::None => json!({ "cells": cells }),
        }
    }
}

fn partial_metadata(value: &Value, version: &str) -> Value {
    json!({
        "kind": "PartialObjectMetadata",
        "apiVersion": format!("meta.k8s.io/{version}"),
        "metadata": value["metadata"],
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    fn renderer(format: ResponseFormat) -> Renderer {
        Renderer {
            kind: &testing::PROJECT,
            format,
            include: IncludeObject::Metadata,
        }
    }

    fn project() -> Value {
        json!({ "metadata": { "name": "a", "resourceVersion": "9", "creationTimestamp": "2023-11-14T22:13:20Z" }, "spec": {} })
    }

    #[test]
    fn only_the_first_watch_event_has_column_definitions() {
        let now = Timestamp::from_millis(1_700_000_060_000);
        let event = |first| renderer(ResponseFormat::Table("v1")).event(project(), first, now);
        assert_eq!(event(true)["columnDefinitions"][0]["name"], "Name");
        let later = event(false);
        assert_eq!(later["columnDefinitions"], json!([]));
        assert_eq!(later["rows"].as_array().unwrap().len(), 1);
        assert_eq!(later["rows"][0]["cells"], json!(["a", "", "60s"]));
    }

    #[test]
    fn bookmarks_carry_only_a_revision() {
        let bookmark = renderer(ResponseFormat::Objects).bookmark(7, true);
        assert_eq!(bookmark["metadata"]["resourceVersion"], "7");
        assert_eq!(bookmark["metadata"]["annotations"]["k8s.io/initial-events-end"], "true");
        assert_eq!(bookmark["kind"], "Project");
    }
}
