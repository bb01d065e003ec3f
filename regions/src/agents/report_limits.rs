//! Limits on agents' reports. An agent may be compromised, so nothing in a report is trusted: what is stored of it is
//! bounded by what the servers have assigned to its cluster, and so is the rate at which it is stored.

use std::collections::BTreeSet;
use std::time::Duration;

use hanse_api::fleet::intent::{AgentReport, printable_prefix};
use hanse_api::fleet::internal::IntentSpec;
use hanse_shares::rate::Bucket;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::observation::{MAX_MESSAGE_BYTES, MAX_TENANTS, ObservationSpec};

/// Maximum number of entries in a report. An agent also reports the tenants that it is still removing.
const MAX_REPORTED_TENANTS: usize = 2 * MAX_TENANTS;
/// Maximum size in bytes of the tenants and spaces of an observation, so that it fits a transaction. Each has an equal
/// share.
const MAX_OBSERVATION_BYTES: usize = 1280 << 10;
/// Maximum share of one tenant or space, in bytes.
const MAX_BYTES_PER_TENANT: usize = 2048;
/// Lengths to which the texts of an entry are cut, in this order, until it fits its share.
const TEXT_BYTES: [usize; 4] = [MAX_MESSAGE_BYTES, 64, 16, 0];
/// Fields with text that a tenant can influence.
const TEXT_FIELDS: [&str; 6] = [
    "message",
    "remedy",
    "error",
    "retained",
    "obstacle",
    "kubernetesVersion",
];
/// Length below which no other string is cut, so that IDs, states and digests stay intact.
const IDENTIFIER_BYTES: usize = 64;
/// Maximum number of items in a list of a tenant's report.
const MAX_LIST_ITEMS: usize = 16;

/// Reason why a report is not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidReport {
    /// The report has too many entries, or is too large even with shortened strings.
    #[error("it has too many or too large entries")]
    TooLarge,
    /// The report refers to an intent that was never issued. After a restore, this lasts until the next intent arrives.
    #[error("it refers to a configuration that this installation has not issued")]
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
        self.epoch = intent.epoch;
        self.revision = revision;
        self.spaces.extend(intent.space_ids().cloned());
        self.tenants.extend(intent.tenant_ids().cloned());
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
        #[serde(default, rename = "kubernetesDownloads")]
        downloads: Vec<IgnoredAny>,
        #[serde(default)]
        registrations: Vec<IgnoredAny>,
        pod: Option<Box<Self>>,
    }
    serde_json::from_slice::<Entries>(report).map(|entries| {
        entries
            .tenants
            .len()
            .max(entries.spaces.len().max(entries.downloads.len()))
            .max(entries.versions.len().max(entries.registrations.len()))
            .max(entries.pod.map_or(0, |pod| pod.versions.len()))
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
    spec.version = printable_prefix(&spec.version, MAX_MESSAGE_BYTES);
    spec.upgrade_error = printable_prefix(&spec.upgrade_error, MAX_MESSAGE_BYTES);

    let entries = spec.tenants.len() + assignment.spaces.len();
    let share = MAX_BYTES_PER_TENANT.min(MAX_OBSERVATION_BYTES / entries.max(1));
    for tenant in &mut spec.tenants {
        fit(tenant, share)?;
    }
    for space in spec.spaces.iter_mut().flatten() {
        fit(space, share)?;
    }
    for registration in &mut spec.registrations {
        fit(registration, MAX_BYTES_PER_TENANT)?;
    }
    Ok(spec)
}

/// Shortens the strings and lists of one entry to `share` bytes. It works on the JSON form, so it covers future fields
/// too. Only a faulty agent sends an entry that does not fit without its texts.
fn fit<T: Serialize + DeserializeOwned>(entry: &mut T, share: usize) -> Result<(), InvalidReport> {
    let mut value = serde_json::to_value(&*entry).map_err(|_| InvalidReport::TooLarge)?;
    for max in TEXT_BYTES {
        shorten(&mut value, max, false);
        if value.to_string().len() < share {
            *entry = hanse_api::json::decode(&value).map_err(|_| InvalidReport::TooLarge)?;
            return Ok(());
        }
    }
    Err(InvalidReport::TooLarge)
}

fn shorten(value: &mut Value, max: usize, is_text: bool) {
    match value {
        // An empty error would mean success.
        Value::String(text) if is_text && max == 0 && !text.is_empty() => "...".clone_into(text),
        Value::String(text) if is_text => *text = printable_prefix(text, max),
        Value::String(text) => *text = printable_prefix(text, max.max(IDENTIFIER_BYTES)),
        Value::Array(items) => {
            items.truncate(MAX_LIST_ITEMS);
            items.iter_mut().for_each(|item| shorten(item, max, is_text));
        }
        Value::Object(fields) => {
            for (name, field) in fields {
                shorten(field, max, TEXT_FIELDS.contains(&name.as_str()));
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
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

/// State of a rate limit.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Allowance(Bucket);

impl Allowance {
    /// Returns true if an operation on `bytes` may happen at `now`, and counts it in that case.
    pub(crate) fn take(&mut self, rate: Rate, bytes: usize, now: Duration) -> bool {
        let allowed = self.0.debt(now) < rate.interval * rate.burst;
        if allowed {
            let operations = u32::try_from(bytes / rate.bytes + 1).unwrap_or(u32::MAX);
            self.0.charge(rate.interval * operations, now);
        }
        allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::fleet::intent::{ApplyResult, TenantReport};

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
        assert_eq!(spec.kubernetes_versions.len(), 63);
        assert_eq!(spec.kubernetes_versions[0], "1.62.0");
        assert_eq!(spec.default_kubernetes_version, "");
    }

    #[test]
    fn every_string_and_list_is_shortened() {
        let mut value = serde_json::json!({ "new": { "field": vec!["a".repeat(99); 100] } });
        shorten(&mut value, 70, false);
        assert_eq!(
            value["new"]["field"],
            serde_json::json!(vec!["a".repeat(70); MAX_LIST_ITEMS])
        );
    }

    #[test]
    fn entries_are_counted_without_decoding_them() {
        let report = |entries| format!(r#"{{"tenants":[{}{{}}]}}"#, "{},".repeat(entries));
        assert!(!has_too_many_tenants(report(MAX_TENANTS).as_bytes()).unwrap());
        assert!(has_too_many_tenants(report(MAX_REPORTED_TENANTS).as_bytes()).unwrap());
    }

    #[test]
    fn long_messages_cost_only_their_own_tenant() {
        let assignment = assignment(MAX_TENANTS);
        let text = "\"".repeat(2000);
        let mut report = report(assignment.tenants.clone(), &text);
        let failure = |digits| ApplyResult {
            digest: "0".repeat(digits),
            error: text.clone(),
            retained: if digits == 16 { String::new() } else { text.clone() },
        };
        for tenant in &mut report.tenants[1..] {
            (tenant.objects, tenant.failed_config) = (Some(failure(64)), Some(failure(16)));
        }
        (report.tenants[0].message, report.tenants[0].kubernetes_version) = ("x".repeat(200), String::new());
        report.truncate_messages();
        assert!(serde_json::to_vec(&report).unwrap().len() < 6 << 20);
        let spec = admit(report, &assignment).unwrap();
        assert_eq!(spec.tenants[0].message.len(), 200);
        let objects = spec.tenants[1].objects.as_ref().unwrap();
        assert!(objects.digest.len() == 64 && !objects.error.is_empty());
    }
}
