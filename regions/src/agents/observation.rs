//! Observations: the compact form of agents' reports that is stored in the management group.
//!
//! An agent reports to one server every few seconds, and that server need not coordinate its region. The receiving
//! server therefore stores the observation, but only when something relevant to controllers has changed, so a heartbeat
//! costs no write. Every coordinator reads observations from its own cache, which also works across a takeover.

use hanse_api::Timestamp;
use hanse_api::fleet::intent::{
    AgentReport, CONFIG_DIGEST_LENGTH, MAX_SPACES, PodOffer, Runtime, SpaceIntent, SpaceReport, TenantReport,
};
use hanse_api::meta::Object;
use hanse_api::tenants::config::helm::parse_chart_version;
use hanse_api::tenants::kubernetes_version::{MAX_OFFERED_VERSIONS, Version};
use hanse_api::tenants::version_catalog::Download;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Maximum stored length of one tenant's message, in bytes.
pub const MAX_MESSAGE_BYTES: usize = hanse_api::fleet::intent::MAX_MESSAGE_BYTES;
/// Maximum number of tenants per report and per cluster. It keeps the largest observation and intent below the
/// transaction limit of 1.5 MiB.
pub const MAX_TENANTS: usize = 2_000;
/// A report older than the stored one is ignored, unless it is older by more than this. In that case, the agent's clock
/// was set back.
const CLOCK_SET_BACK_MILLIS: i64 = 60_000;

/// A stored observation.
pub type Observation = Object<ObservationSpec, ()>;

/// State of one connected cluster, as observed by its agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ObservationSpec {
    /// Version of the agent.
    pub version: String,
    /// True if the agent upgrades itself on request.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub can_upgrade: bool,
    /// Reason why the requested upgrade has failed, if it has.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub upgrade_error: String,
    /// Runtime of the agent, if it can run tenant clusters.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub runtime: Option<Runtime>,
    /// What the agent offers under the `pod` runtime, besides that one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pod: Option<PodOffer>,
    /// Default version of the vCluster chart, under the `helm` runtime.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub default_chart_version: String,
    /// Kubernetes versions that the agent can run, newest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub kubernetes_versions: Vec<String>,
    /// The default among those versions.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub default_kubernetes_version: String,
    /// The offered Kubernetes versions that the agent has not downloaded.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub kubernetes_downloads: Vec<Download>,
    /// Epoch of the intent that the agent is applying.
    pub intent_epoch: i64,
    /// Revision of the intent that the agent is applying.
    pub intent_revision: i64,
    /// Generation of the regional registry that issued that intent, or 0 for the management group.
    #[serde(skip_serializing_if = "hanse_api::meta::is_default")]
    pub intent_generation: u64,
    /// Number of agents of the cluster that were revoked before this one reported. The server sets it.
    #[serde(skip_serializing_if = "hanse_api::meta::is_default")]
    pub revocations: u64,
    /// Time of the observation, by the agent's clock. A new time alone does not count as a change.
    pub observed_at: Timestamp,
    /// One entry per tenant on the host, sorted by tenant ID.
    pub tenants: Vec<TenantReport>,
    /// The spaces on the host. `None` if the agent cannot manage spaces.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub spaces: Option<Vec<SpaceReport>>,
    /// The vClusters that have the token of an external tenant cluster without a host.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub registrations: Vec<hanse_api::tenants::external::Registration>,
}

impl ObservationSpec {
    /// Converts a report to its compact form: sorted, bounded in size, and without fields that change on every
    /// heartbeat.
    pub fn compact(report: &AgentReport) -> Self {
        let mut tenants: Vec<TenantReport> = report.tenants.iter().take(MAX_TENANTS).map(compact_tenant).collect();
        tenants.sort_by(|a, b| a.tenant.cmp(&b.tenant));
        tenants.dedup_by(|a, b| a.tenant == b.tenant);

        let (versions, default) = compact_versions(&report.kubernetes_versions, &report.default_kubernetes_version);
        let pod = report.pod.as_ref().map(|pod| {
            let (versions, default) = compact_versions(&pod.kubernetes_versions, &pod.default_kubernetes_version);
            PodOffer {
                kubernetes_versions: versions.iter().map(Version::to_string).collect(),
                default_kubernetes_version: default,
            }
        });

        let downloads = versions.iter().filter_map(|version| {
            Download::find(&report.kubernetes_downloads, *version).map(|download| Download {
                version: version.to_string(),
                state: download.state,
                message: hanse_api::fleet::intent::printable_prefix(&download.message, MAX_MESSAGE_BYTES),
            })
        });
        let chart = Some(&report.default_chart_version).filter(|version| parse_chart_version(version).is_some());

        Self {
            version: truncate(&report.version, MAX_MESSAGE_BYTES),
            can_upgrade: report.can_upgrade,
            intent_generation: report.intent_generation,
            upgrade_error: truncate(&report.upgrade_error, MAX_MESSAGE_BYTES),
            runtime: (!versions.is_empty()).then_some(report.runtime),
            default_chart_version: chart.cloned().unwrap_or_default(),
            kubernetes_versions: versions.iter().map(Version::to_string).collect(),
            default_kubernetes_version: default,
            pod,
            kubernetes_downloads: downloads.collect(),
            intent_epoch: report.intent_epoch,
            intent_revision: report.intent_revision,
            revocations: 0,
            observed_at: report.observed_at,
            spaces: report.spaces.clone(),
            registrations: report.registrations.clone(),
            tenants,
        }
    }

    /// Returns the agent's report for `tenant`.
    pub fn tenant(&self, tenant: &str) -> Option<&TenantReport> {
        self.tenants
            .binary_search_by(|t| t.tenant.as_str().cmp(tenant))
            .ok()
            .map(|at| &self.tenants[at])
    }

    /// Adds the `stored` reports of the `desired` spaces that a new leader of the agent has not worked on yet.
    pub(crate) fn keep_spaces(&mut self, stored: &Self, desired: &[SpaceIntent]) {
        let Some(spaces) = &mut self.spaces else { return };
        let mut missing = BTreeSet::from_iter(desired.iter().map(|intent| &intent.space));
        for report in spaces.iter() {
            missing.remove(&report.space);
        }

        let kept = stored
            .spaces
            .iter()
            .flatten()
            .filter(|old| missing.contains(&old.space));
        spaces.extend(kept.cloned());
        spaces.truncate(MAX_SPACES);
    }

    /// Compares `new` with this stored observation.
    pub fn compare(&self, new: &Self) -> Difference {
        let set_back = self.observed_at.as_millis() - new.observed_at.as_millis() > CLOCK_SET_BACK_MILLIS;
        let position = |of: &Self| (of.intent_generation, of.intent_epoch, of.intent_revision);
        let older = position(new) < position(self)
            || (new.observed_at < self.observed_at && !same_second(new.observed_at, self.observed_at));
        if older && !set_back {
            return Difference::Older;
        }

        if self.without_messages() != new.without_messages() {
            return Difference::State;
        }
        if self.tenants != new.tenants {
            Difference::Messages
        } else {
            Difference::None
        }
    }

    fn without_messages(&self) -> Self {
        let tenants = self
            .tenants
            .iter()
            .map(|t| TenantReport {
                message: String::new(),
                ..t.clone()
            })
            .collect();
        Self {
            observed_at: Timestamp::default(),
            tenants,
            ..self.clone()
        }
    }
}

/// Difference between a new observation and the stored one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Difference {
    /// Only the time differs.
    None,
    /// Only human-readable messages differ.
    Messages,
    /// State that controllers act on differs.
    State,
    /// The new observation is older than the stored one, which arrived by another route.
    Older,
}

/// Stored times have a resolution of one second. Within the same second, the report that arrives later wins.
fn same_second(a: Timestamp, b: Timestamp) -> bool {
    a.as_millis().div_euclid(1000) == b.as_millis().div_euclid(1000)
}

/// Returns a bounded number of well-formed versions, and the default if it is among them.
fn compact_versions(offered: &[String], default: &str) -> (Vec<Version>, String) {
    let versions = Version::parse_all(offered.iter().take(MAX_OFFERED_VERSIONS));
    let default = Version::parse(default).filter(|default| versions.contains(default));
    (versions, default.map(|default| default.to_string()).unwrap_or_default())
}

fn compact_tenant(report: &TenantReport) -> TenantReport {
    TenantReport {
        message: truncate(&report.message, MAX_MESSAGE_BYTES),
        kubernetes_version: truncate(&report.kubernetes_version, MAX_MESSAGE_BYTES),
        config_digest: truncate(&report.config_digest, CONFIG_DIGEST_LENGTH),
        restarts: 0,
        ..report.clone()
    }
}

fn truncate(text: &str, max: usize) -> String {
    if text.len() <= max {
        return text.to_owned();
    }
    let mut end = max;
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    text[..end].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::fleet::intent::TenantState;
    use serde_json::{from_value, json};

    fn report(at: i64, revision: i64, state: TenantState, message: &str) -> ObservationSpec {
        let tenant = |id: &str| TenantReport {
            tenant: id.into(),
            state,
            message: message.into(),
            restarts: u32::try_from(at / 1000).unwrap(),
            ..Default::default()
        };
        ObservationSpec::compact(&AgentReport {
            intent_epoch: 1,
            intent_revision: revision,
            observed_at: Timestamp::from_millis(at),
            tenants: vec![tenant("b"), tenant("a")],
            ..Default::default()
        })
    }

    #[test]
    fn heartbeat_is_no_change_and_stale_report_is_ignored() {
        use TenantState::{Ready, Starting};
        let stored = report(10_000, 5, Starting, "x");
        for (new, expected) in [
            (report(15_000, 5, Starting, "x"), Difference::None),
            (report(15_000, 5, Starting, "y"), Difference::Messages),
            (report(15_000, 5, Ready, "y"), Difference::State),
            (report(15_000, 6, Starting, "x"), Difference::State),
            (report(15_000, 4, Ready, "x"), Difference::Older),
            (report(9_000, 5, Ready, "x"), Difference::Older),
            (report(10_500, 5, Ready, "x"), Difference::State),
        ] {
            assert_eq!(stored.compare(&new), expected, "{new:?}");
        }
        let later = report(100_000, 5, Starting, "x");
        assert_eq!(
            later.compare(&report(20_000, 5, Ready, "x")),
            Difference::State,
            "wrong result after the clock was set back"
        );
    }

    #[test]
    fn spaces_keep_their_reports_until_a_new_leader_has_its_own() {
        let spec = |spaces| from_value::<ObservationSpec>(json!({ "spaces": spaces })).unwrap();
        let desired: Vec<SpaceIntent> = from_value(json!([{"space": "a"}, {"space": "b"}])).unwrap();
        let mut new = spec(json!([{"space": "a", "digest": "new"}]));
        new.keep_spaces(
            &spec(json!([{"space": "a"}, {"space": "b"}, {"space": "gone"}])),
            &desired,
        );
        assert_eq!(new, spec(json!([{"space": "a", "digest": "new"}, {"space": "b"}])));
    }

    #[test]
    fn tenants_are_found_and_messages_are_bounded() {
        let long = "ä".repeat(MAX_MESSAGE_BYTES);
        let spec = report(0, 1, TenantState::Failed, &long);
        assert_eq!(spec.tenant("a").unwrap().message.len(), MAX_MESSAGE_BYTES);
        assert!(spec.tenant("c").is_none());
    }
}
