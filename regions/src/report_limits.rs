//! Limits on agents' reports. An agent may be compromised, so nothing in a report is trusted: what is stored of it is
//! bounded by what the servers have assigned to its cluster, and so is the rate at which it is stored.

use std::collections::BTreeSet;
use std::time::Duration;

use hanse_api::intent::{AgentReport, SpaceReport, TenantReport};
use hanse_api::resources::internal::IntentSpec;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

use crate::observation::{MAX_MESSAGE_BYTES, MAX_TENANTS, ObservationSpec};

/// Maximum number of entries in a report. An agent also reports the tenants that it is still removing.
const MAX_REPORTED_TENANTS: usize = 2 * MAX_TENANTS;
/// Maximum size of an observation in bytes, so that it fits a transaction.
const MAX_OBSERVATION_BYTES: usize = 1280 << 10;
/// Maximum size of an observation in bytes per tenant, and for its own fields.
const MAX_BYTES_PER_TENANT: usize = 2048;
/// Length to which strings are cut if the observation is too large otherwise.
const SHORT_STRING_BYTES: usize = 64;
/// Maximum number of items in a list of a tenant's report.
const MAX_LIST_ITEMS: usize = 16;

/// Reason why a report is not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidReport {
    /// The report has too many entries, or is too large even with shortened strings.
    #[error("it has too many or too large entries")]
    TooLarge,
    /// The report refers to an intent that was never issued. After a restore, this lasts until the next intent arrives.
    #[error("it refers to an intent that this installation has not issued")]
    UnknownIntent,
    /// The time of the report is before the Unix epoch.
    #[error("its time is before 1970")]
    Time,
}

/// What the servers have assigned to a cluster.
#[derive(Clone, Debug, Default)]
pub(crate) struct Assignment {
    epoch: i64,
    revision: i64,
    /// IDs of the tenants that are placed on the cluster.
    pub(crate) tenants: BTreeSet<String>,
    /// UIDs of the spaces in its intent.
    spaces: BTreeSet<String>,
}

impl Assignment {
    /// Adds the stored intent of the cluster.
    pub(crate) fn add_intent(&mut self, intent: &IntentSpec, revision: i64) {
        (self.epoch, self.revision) = (intent.epoch, revision);
        self.spaces
            .extend(intent.spaces.iter().map(|space| space.space.clone()));
        self.tenants
            .extend(intent.tenants.iter().map(|tenant| tenant.tenant.clone()));
    }

    /// Returns true if the position is not beyond the issued intent.
    pub(crate) fn has_issued(&self, epoch: i64, revision: i64) -> bool {
        (0..=self.epoch).contains(&epoch) && (0..=self.revision).contains(&revision)
    }
}

/// Returns true if a serialized report lists too many tenants. Decoding them would need far more memory than their
/// JSON, so this only counts them.
pub(crate) fn has_too_many_tenants(report: &[u8]) -> Result<bool, serde_json::Error> {
    #[derive(Deserialize)]
    struct Entries {
        #[serde(default)]
        tenants: Vec<IgnoredAny>,
        #[serde(default)]
        spaces: Vec<IgnoredAny>,
        #[serde(default, rename = "kubernetesVersions")]
        versions: Vec<IgnoredAny>,
        #[serde(default)]
        registrations: Vec<IgnoredAny>,
    }
    serde_json::from_slice::<Entries>(report).map(|entries| {
        entries
            .tenants
            .len()
            .max(entries.spaces.len())
            .max(entries.versions.len().max(entries.registrations.len()))
            > MAX_REPORTED_TENANTS
    })
}

/// Returns the observation to store for a report. Tenants that are not placed on the cluster are left out, because an
/// honest agent reports them too while it removes them.
pub(crate) fn admit(mut report: AgentReport, assignment: &Assignment) -> Result<ObservationSpec, InvalidReport> {
    if !assignment.has_issued(report.intent_epoch, report.intent_revision) {
        return Err(InvalidReport::UnknownIntent);
    }
    // The earliest times that can be parsed cannot be stored in a form that parses again.
    if report.observed_at.as_millis() < 0 {
        return Err(InvalidReport::Time);
    }
    report
        .tenants
        .retain(|tenant| assignment.tenants.contains(&tenant.tenant));
    let mut unreported = assignment.spaces.clone();
    if let Some(spaces) = &mut report.spaces {
        spaces.retain(|space| unreported.remove(&space.space));
    }
    let mut spec = ObservationSpec::compact(&report);
    let limit = MAX_OBSERVATION_BYTES
        .min((spec.tenants.len() + assignment.spaces.len() + spec.registrations.len() + 1) * MAX_BYTES_PER_TENANT);
    for max in [MAX_MESSAGE_BYTES, SHORT_STRING_BYTES] {
        spec.version = printable_prefix(&spec.version, max);
        spec.upgrade_error = printable_prefix(&spec.upgrade_error, max);
        spec.spaces
            .iter_mut()
            .flatten()
            .for_each(|space| shorten_space(space, max));
        for tenant in &mut spec.tenants {
            *tenant = shortened(tenant, max).map_err(|_| InvalidReport::TooLarge)?;
        }
        if serde_json::to_vec(&spec).is_ok_and(|json| json.len() <= limit) {
            return Ok(spec);
        }
    }
    Err(InvalidReport::TooLarge)
}

/// Shortens every string and list of a tenant's report. It works on the JSON form, so it covers future fields too.
fn shortened(report: &TenantReport, max: usize) -> Result<TenantReport, serde_json::Error> {
    let mut value = serde_json::to_value(report)?;
    shorten(&mut value, max);
    Ok(TenantReport {
        tenant: report.tenant.clone(),
        ..serde_json::from_value(value)?
    })
}

fn shorten_space(report: &mut SpaceReport, max: usize) {
    let objects = report
        .objects
        .iter_mut()
        .flat_map(|result| [&mut result.digest, &mut result.error]);
    for text in objects.chain([&mut report.digest, &mut report.message]) {
        *text = printable_prefix(text, max);
    }
}

fn shorten(value: &mut Value, max: usize) {
    match value {
        Value::String(text) => *text = printable_prefix(text, max),
        Value::Array(items) => {
            items.truncate(MAX_LIST_ITEMS);
            items.iter_mut().for_each(|item| shorten(item, max));
        }
        Value::Object(fields) => fields.values_mut().for_each(|field| shorten(field, max)),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

/// Returns at most `max` bytes of `text`, with spaces for control characters, which would reach users' terminals.
fn printable_prefix(text: &str, max: usize) -> String {
    let fitting = text.char_indices().take_while(|(at, c)| at + c.len_utf8() <= max);
    fitting.map(|(_, c)| if c.is_control() { ' ' } else { c }).collect()
}

/// A rate of operations and bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rate {
    /// Time that one operation uses up.
    interval: Duration,
    /// Number of bytes that use up as much time as an operation.
    bytes: usize,
    /// Number of operations that may come at once.
    burst: u32,
}

/// Rate at which a server decodes the reports of one agent, which sends at most ten per second.
pub(crate) const RECEIVE_RATE: Rate = Rate {
    interval: Duration::from_millis(50),
    bytes: 64 << 10,
    burst: 200,
};
/// Rate at which a server stores the observations of one agent. With compaction, it bounds their history.
pub(crate) const WRITE_RATE: Rate = Rate {
    interval: Duration::from_secs(1),
    bytes: 64 << 10,
    burst: 60,
};

/// State of a rate limit, by the generic cell rate algorithm.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Allowance {
    /// Time at which all operations so far are within the rate.
    used_until: Duration,
}

impl Allowance {
    /// Returns true if an operation on `bytes` may happen at `now`, and counts it in that case.
    pub(crate) fn take(&mut self, rate: Rate, bytes: usize, now: Duration) -> bool {
        let allowed = self.used_until < now + rate.interval * rate.burst;
        if allowed {
            let operations = u32::try_from(bytes / rate.bytes + 1).unwrap_or(u32::MAX);
            self.used_until = self.used_until.max(now) + rate.interval * operations;
        }
        allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assignment(tenants: usize) -> Assignment {
        Assignment {
            epoch: 7,
            revision: 9,
            tenants: (0..tenants).map(|n| format!("{n:036}")).collect(),
            ..Assignment::default()
        }
    }

    fn report(tenants: impl IntoIterator<Item = String>, text: &str) -> AgentReport {
        let tenant = |tenant| TenantReport {
            tenant,
            message: text.to_owned(),
            kubernetes_version: text.to_owned(),
            ..TenantReport::default()
        };
        AgentReport {
            version: text.to_owned(),
            tenants: tenants.into_iter().map(tenant).collect(),
            ..AgentReport::default()
        }
    }

    #[test]
    fn only_tenants_of_the_cluster_are_stored() {
        let own = assignment(1).tenants.pop_first().unwrap();
        let ids = ["x".repeat(1_400_000), own.clone(), "foreign".to_owned(), own.clone()];
        let spec = admit(report(ids, ""), &assignment(1)).unwrap();
        assert!(spec.tenants.iter().map(|tenant| &tenant.tenant).eq([&own]));
    }

    #[test]
    fn position_beyond_the_issued_intent_is_rejected() {
        for (intent_epoch, intent_revision, accepted) in [
            (0, 0, true),
            (7, 9, true),
            (8, 1, false),
            (6, 10, false),
            (i64::MAX, 0, false),
            (-1, 0, false),
        ] {
            let report = AgentReport {
                intent_epoch,
                intent_revision,
                ..AgentReport::default()
            };
            let expected = (!accepted).then_some(InvalidReport::UnknownIntent);
            assert_eq!(admit(report, &assignment(0)).err(), expected);
        }
    }

    #[test]
    fn time_that_could_not_be_read_back_is_rejected() {
        let report = AgentReport {
            observed_at: hanse_api::Timestamp::from_millis(-377_705_023_201_500),
            ..AgentReport::default()
        };
        assert!(serde_json::from_value::<AgentReport>(serde_json::to_value(&report).unwrap()).is_err());
        assert_eq!(admit(report, &assignment(0)).err(), Some(InvalidReport::Time));
    }

    #[test]
    fn observation_is_printable_and_fits_a_transaction() {
        for tenants in [1, MAX_TENANTS] {
            let assignment = assignment(tenants);
            let text = "\u{1b}\"ä\"".repeat(200);
            let spec = admit(report(assignment.tenants.clone(), &text), &assignment).unwrap();
            let json = serde_json::to_string(&spec).unwrap();
            assert_eq!(spec.tenants.len(), tenants);
            assert!(json.len() <= MAX_OBSERVATION_BYTES && !json.contains("u001b"));
        }
    }

    #[test]
    fn only_a_few_well_formed_kubernetes_versions_are_stored() {
        let versions = (0..100).map(|n| format!("v1.{n}.0-{}", "x".repeat(1000)));
        let report = AgentReport {
            kubernetes_versions: ["\u{1b}".to_owned()].into_iter().chain(versions).collect(),
            default_kubernetes_version: "1.99.0".into(),
            ..AgentReport::default()
        };
        let spec = admit(report, &assignment(0)).unwrap();
        assert_eq!(spec.kubernetes_versions.len(), 15);
        assert_eq!(spec.kubernetes_versions[0], "1.14.0");
        assert_eq!(spec.default_kubernetes_version, "");
    }

    #[test]
    fn every_string_and_list_is_shortened() {
        let mut value = serde_json::json!({ "new": { "field": vec!["abcdef"; 100] } });
        shorten(&mut value, 2);
        assert_eq!(value["new"]["field"], serde_json::json!(vec!["ab"; MAX_LIST_ITEMS]));
    }

    #[test]
    fn entries_are_counted_without_decoding_them() {
        let report = |entries| format!(r#"{{"tenants":[{}{{}}]}}"#, "{},".repeat(entries));
        assert!(!has_too_many_tenants(report(MAX_TENANTS).as_bytes()).unwrap());
        assert!(has_too_many_tenants(report(MAX_REPORTED_TENANTS).as_bytes()).unwrap());
    }
}
