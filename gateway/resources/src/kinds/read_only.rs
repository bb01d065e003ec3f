//! Kinds that only the server writes and clients can only read.

use crate::admission::KindHooks;
use hanse_api::kinds::KindName;
use hanse_api::status::Cause;
use hanse_apiserver::kind::{Column, Kind, READ_VERBS};
use serde_json::Value;

/// Definition of a read-only kind.
pub(super) struct ReadOnly {
    pub(super) names: &'static KindName,
    pub(super) singular: &'static str,
    pub(super) short_names: &'static [&'static str],
    pub(super) description: &'static str,
    pub(super) columns: &'static [Column],
    pub(super) cells: fn(&Value) -> Vec<Value>,
}

impl Kind for ReadOnly {
    fn names(&self) -> &'static KindName {
        self.names
    }

    fn singular(&self) -> &'static str {
        self.singular
    }

    fn description(&self) -> &'static str {
        self.description
    }

    fn short_names(&self) -> &'static [&'static str] {
        self.short_names
    }

    fn verbs(&self) -> &'static [&'static str] {
        READ_VERBS
    }

    fn has_status(&self) -> bool {
        false
    }

    fn has_extra_fields(&self) -> bool {
        true
    }

    fn columns(&self) -> &'static [Column] {
        self.columns
    }

    fn cells(&self, object: &Value) -> Vec<Value> {
        (self.cells)(object)
    }

    fn validate(&self, _object: &Value) -> Vec<Cause> {
        Vec::new()
    }
}

impl KindHooks for ReadOnly {}
