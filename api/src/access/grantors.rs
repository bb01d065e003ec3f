//! The record of who made each grant of an object (docs/design/access.md#grantors).
//!
//! The server keeps it in `status.grantors`. A grant without a record has no grantor.

use super::subject::Grantor;
use crate::status::{ApiResult, Reason, Status};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// The grant of a Webhook.
pub const WEBHOOK: &str = "webhook";
/// The grant of a NodeClaim for a user's own machine.
pub const MACHINE: &str = "machine";
/// The grant by which an external vCluster is part of a project.
pub const REGISTRATION: &str = "registration";

/// Maximum size of the records in JSON. A further grant is rejected.
const MAX_BYTES: usize = 128 << 10;

/// One grant and its grantor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
struct Record {
    /// Name of the grant.
    grant: String,
    /// User or team that made it.
    by: Grantor,
}

/// The grants in an object's `spec`: for the name of each, a value that changes whenever it does.
pub type Grants = BTreeMap<String, Vec<Value>>;

/// The grantors of one object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct Grantors(Vec<Record>);

impl Grantors {
    /// Reads the grantors of a stored object.
    pub fn of(object: &Value) -> Self {
        let records = object["status"].get("grantors");
        records
            .and_then(|records| crate::json::decode(records).ok())
            .unwrap_or_default()
    }

    /// Replaces the grantors of a stored object.
    ///
    /// # Errors
    ///
    /// Returns 403 if there are too many records.
    pub fn write_to(&self, object: &mut Value) -> ApiResult<()> {
        if serde_json::json!(self).to_string().len() > MAX_BYTES {
            let message = "the object has too many grants; share it with teams instead of users";
            return Err(Box::new(Status::new(Reason::Forbidden, message)));
        }

        if !self.0.is_empty() {
            crate::json::merge(object, &serde_json::json!({ "status": { "grantors": self } }));
        } else if let Some(status) = object.get_mut("status").and_then(Value::as_object_mut) {
            status.remove("grantors");
        }
        Ok(())
    }

    /// Returns the grantor of `grant`.
    pub fn get(&self, grant: &str) -> Option<&Grantor> {
        self.0
            .iter()
            .find(|record| record.grant == grant)
            .map(|record| &record.by)
    }

    /// Makes `by` the grantor of `grant`.
    pub fn set(&mut self, grant: &str, by: &Grantor) {
        self.0.retain(|record| record.grant != grant);
        self.push(grant, by);
    }

    fn push(&mut self, grant: &str, by: &Grantor) {
        self.0.push(Record {
            grant: grant.to_owned(),
            by: by.clone(),
        });
    }

    /// Forgets the grants that a write removes or changes, and records `by` for those that it adds or changes.
    pub fn update(&mut self, before: &Grants, after: &Grants, by: Option<&Grantor>) {
        let is_kept = |grant: &str| after.contains_key(grant) && before.get(grant) == after.get(grant);
        self.0
            .retain(|record| is_kept(&record.grant) || record.grant == REGISTRATION);

        let Some(by) = by else { return };
        for grant in after.keys().filter(|grant| !is_kept(grant)) {
            self.push(grant, by);
        }
    }

    /// Makes `by` the grantor of the grants of the user or team named `from`. Returns false if there are none.
    pub fn take_over(&mut self, from: &str, by: &Grantor, includes_registration: bool) -> bool {
        let mut is_any_taken = false;
        for record in &mut self.0 {
            if record.by.name() == from && (includes_registration || record.grant != REGISTRATION) {
                record.by = by.clone();
                is_any_taken = true;
            }
        }
        is_any_taken
    }
}
