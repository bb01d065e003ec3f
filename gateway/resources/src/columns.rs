//! Columns of the table output of a kind.

use hanse_apiserver::kind::Heading;
use serde::Serialize;
use serde_json::{Value, json};

/// A column, with the function that returns its cell for an object.
pub(crate) struct Column<T> {
    pub(crate) heading: Heading,
    pub(crate) cell: fn(&T) -> String,
}

/// Describes a column that is always shown.
pub(crate) const fn column<T>(name: &'static str, description: &'static str, cell: fn(&T) -> String) -> Column<T> {
    let heading = Heading {
        name,
        description,
        is_wide: false,
    };
    Column { heading, cell }
}

/// Describes a column that is shown with `-o wide` only.
pub(crate) const fn wide_column<T>(name: &'static str, description: &'static str, cell: fn(&T) -> String) -> Column<T> {
    let mut column = column(name, description, cell);
    column.heading.is_wide = true;
    column
}

/// Formats a value as the API spells it. `None` is empty.
pub(crate) fn cell(value: impl Serialize) -> String {
    match json!(value) {
        Value::String(text) => text,
        Value::Null => String::new(),
        other => other.to_string(),
    }
}

/// Like [`cell`], but false and zero are empty too.
pub(crate) fn cell_if_set<T: Serialize + Default + PartialEq>(value: T) -> String {
    cell((value != T::default()).then_some(value))
}
