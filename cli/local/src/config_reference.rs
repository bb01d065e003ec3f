//! Generates the tables of `docs/reference/configuration.md` from the types of the configuration files.
//!
//! Each table of the page is between two markers. The first names a file or one of its sections, as in `server`,
//! `server.tls` or `server.oidc[]`. A key is listed in the table of the innermost section that has one, so a new field
//! needs no change to the markers.
//!
//! The description of a key is the doc comment of its field. Links in it start at the root of the repository.

use crate::error::{Error, Result};
use crate::load_balancer::config::LoadBalancerConfig;
use hanse_agent::AgentConfig;
use schemars::JsonSchema;
use schemars::generate::SchemaSettings;
use serde_json::Value;

/// Start of the line before a table. The name of the section and the end of the comment follow.
const BEGIN_MARKER: &str = "<!-- generated table: ";
/// The line after a table.
const END_MARKER: &str = "<!-- end of generated table -->";

/// One key of a configuration file.
struct Row {
    /// Path of the key, beginning with the file, as in `server.tls.ca`.
    path: String,
    type_name: String,
    default: String,
    description: String,
}

/// Returns `page` with its generated tables brought up to date.
///
/// `ServerConfig` is the type of `server.toml`. It is a parameter because this crate must not depend on the server.
///
/// # Errors
///
/// Returns an error if a marker is wrong or missing, or if the default of a key is not in its schema.
pub fn update<ServerConfig: JsonSchema>(page: &str) -> Result<String> {
    let sections: Vec<&str> = page.lines().filter_map(marked_section).collect();

    let mut rows = Vec::new();
    for (file, schema) in [
        ("server", schema_of::<ServerConfig>()),
        ("agent", schema_of::<AgentConfig>()),
        ("load-balancer", schema_of::<LoadBalancerConfig>()),
    ] {
        if !sections.contains(&file) {
            return Err(Error::failed(format!("the page lacks `{BEGIN_MARKER}{file} -->`")));
        }
        add_rows(&mut rows, file, &schema)?;
    }

    let mut updated = String::new();
    let mut lines = page.lines();
    while let Some(line) = lines.next() {
        updated += &format!("{line}\n");
        let Some(section) = marked_section(line) else {
            continue;
        };

        // Only a table is skipped, so that a lost marker cannot remove hand-written text.
        let after_table = lines.find(|line| !line.is_empty() && !line.starts_with('|'));
        if after_table != Some(END_MARKER) {
            return Err(Error::failed(format!(
                "the table of {section} must end with `{END_MARKER}`"
            )));
        }
        updated += &format!("\n{}\n{END_MARKER}\n", table(section, &sections, &rows)?);
    }
    Ok(updated)
}

/// Returns the section that `line` names, if it is the marker before a table.
fn marked_section(line: &str) -> Option<&str> {
    line.strip_prefix(BEGIN_MARKER)?.strip_suffix(" -->")
}

/// Returns the schema of `T` without references. Unlike the schemas of the API, it includes defaults.
fn schema_of<T: JsonSchema>() -> Value {
    let settings = SchemaSettings::draft2020_12().with(|settings| settings.inline_subschemas = true);
    settings.into_generator().into_root_schema_for::<T>().to_value()
}

/// Adds a row for each key below `path`: the required ones in the order of their fields, then the others by name.
fn add_rows(rows: &mut Vec<Row>, path: &str, schema: &Value) -> Result<()> {
    if schema["items"].is_object() {
        return add_rows(rows, &format!("{path}[]"), &schema["items"]);
    }
    if schema["additionalProperties"].is_object() {
        return add_rows(rows, &format!("{path}.NAME"), &schema["additionalProperties"]);
    }
    let Some(fields) = schema["properties"].as_object() else {
        return Ok(());
    };

    let required = schema["required"].as_array().into_iter().flatten();
    let required: Vec<&str> = required.filter_map(Value::as_str).collect();
    let optional = fields.keys().map(String::as_str).filter(|key| !required.contains(key));

    for key in required.iter().copied().chain(optional) {
        let field = &fields[key];
        let path = format!("{path}.{key}");
        let default = if required.contains(&key) {
            "Required".to_owned()
        } else {
            default_value(&path, field)?
        };

        rows.push(Row {
            path: path.clone(),
            type_name: type_name(field),
            default,
            description: description(field),
        });
        add_rows(rows, &path, field)?;
    }
    Ok(())
}

/// Renders the table of `section`. `sections` are all those that have a table.
fn table(section: &str, sections: &[&str], rows: &[Row]) -> Result<String> {
    let mut body = String::new();
    for row in rows {
        let Some(key) = relative_key(&row.path, section) else {
            continue;
        };
        let is_in_inner_table = sections
            .iter()
            .any(|other| other.len() > section.len() && relative_key(&row.path, other).is_some());
        if !is_in_inner_table {
            body += &format!(
                "| `{key}` | {} | {} | {} |\n",
                row.type_name, row.default, row.description
            );
        }
    }
    if body.is_empty() {
        return Err(Error::failed(format!(
            "the page has a table of {section}, which has no keys"
        )));
    }

    let heading = match section.split_once('.') {
        None => "Key".to_owned(),
        Some((_file, name)) => match name.strip_suffix("[]") {
            Some(list) => format!("Key in `[[{list}]]`"),
            None => format!("Key in `[{name}]`"),
        },
    };
    Ok(format!(
        "| {heading} | Type | Default | Description |\n|---|---|---|---|\n{body}"
    ))
}

/// Returns the part of `path` below `section`, or `None` if the path is not in that section.
fn relative_key<'a>(path: &'a str, section: &str) -> Option<&'a str> {
    path.strip_prefix(section)?.strip_prefix('.')
}

fn type_name(schema: &Value) -> String {
    // The type of an `Option` is a list of the inner type and `null`.
    let name = schema["type"].as_str().or(schema["type"][0].as_str());
    match name {
        Some("array") => format!("list of {}", type_name(&schema["items"])),
        Some("object") if schema["properties"].is_object() => "section".to_owned(),
        Some("object") => format!("map to {}", type_name(&schema["additionalProperties"])),
        Some(name) => name.to_owned(),
        None if !variants(schema).is_empty() => "string".to_owned(),
        None => "any".to_owned(),
    }
}

/// Returns the default of an optional key as TOML, or nothing if the key is unset or empty by default.
fn default_value(path: &str, schema: &Value) -> Result<String> {
    // In a section without required keys, the row of each key has its own default.
    if schema["properties"].is_object() && schema["required"].is_null() {
        return Ok(String::new());
    }

    // schemars omits a default that `skip_serializing_if` matches. A boolean or a number is never empty, though.
    let needs_default = matches!(schema["type"].as_str(), Some("boolean" | "integer" | "number"));
    if needs_default && schema["default"].is_null() {
        let message = format!("the default of {path} is unknown: add #[schemars(!skip_serializing_if)] to its field");
        return Err(Error::failed(message));
    }

    // The conversion fails for `null`, which TOML does not have.
    let Ok(default) = toml::Value::try_from(&schema["default"]) else {
        return Ok(String::new());
    };
    match default.to_string().as_str() {
        "\"\"" | "[]" | "{}" => Ok(String::new()),
        text => Ok(format!("`{text}`")),
    }
}

/// Returns the doc comment of a field on one line, followed by the allowed values of an enum.
fn description(schema: &Value) -> String {
    let comment = schema["description"].as_str().unwrap_or_default();
    let words: Vec<&str> = comment.split_whitespace().collect();
    let text = words.join(" ").replace('|', "\\|").replace("](docs/", "](../");

    let allowed = variants(schema.get("items").unwrap_or(schema));
    if allowed.is_empty() {
        return text;
    }
    format!("{text} Values: `{}`.", allowed.join("`, `"))
}

/// Returns the names of the variants, if this is the schema of an enum whose variants have doc comments.
fn variants(schema: &Value) -> Vec<&str> {
    // An `Option` of such an enum is a choice between the enum and `null`.
    let schema = schema.pointer("/anyOf/0").unwrap_or(schema);
    let choices = schema["oneOf"].as_array().into_iter().flatten();
    choices.filter_map(|choice| choice["const"].as_str()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_server::ServerConfig;
    use hanse_testkit::repo_path;

    fn committed_page() -> String {
        std::fs::read_to_string(repo_path("docs/reference/configuration.md")).unwrap()
    }

    #[test]
    fn committed_reference_is_up_to_date() {
        let page = committed_page();
        assert!(
            update::<ServerConfig>(&page).unwrap() == page,
            "docs/reference/configuration.md is out of date: run `cargo xtask api-docs`"
        );
    }

    #[test]
    fn tables_show_types_defaults_and_allowed_values() {
        let page = update::<ServerConfig>(&committed_page()).unwrap();
        for row in [
            "| `data_dir` | string | Required |",
            "| `log_format` | string | `\"text\"` | Log output format. Values: `text`, `json`. |",
            "| `history.tenant_seconds` | integer | `900` |",
            "| `rejoin` | boolean | `true` |",
            "| `isolation.providers.NAME.ports` | list of integer |  |",
            "| `ports` | section | `{ first = 20000, last = 29999 }` |",
            "| `backend[].address` | string | Required |",
            "[Prometheus](../guides/monitoring.md)",
        ] {
            assert!(page.contains(row), "{row} in {page}");
        }
        assert!(!page.contains("| `raft.rejoin` |"), "a key is in two tables: {page}");
    }

    #[test]
    fn wrong_markers_are_rejected() {
        let page = committed_page();
        for (old, new, message) in [
            (END_MARKER, "", "must end with"),
            ("table: server.tls -->", "table: server.tsl -->", "has no keys"),
            ("table: agent -->", "table: agents -->", "the page lacks"),
        ] {
            let error = update::<ServerConfig>(&page.replacen(old, new, 1)).unwrap_err();
            assert!(error.to_string().contains(message), "{error}");
        }
    }
}
