//! The `--standby` flag of `create` and `update`, the wait for a standby, and its description.

use crate::output::progress::Step;
use crate::tenant::{self, Instance};
use crate::wait::{Progress, Wait};
use clap::{Args, ValueEnum};
use hanse_api::Conditions as _;
use hanse_api::fleet::PlacementStatus;
use hanse_api::fleet::placement_status::{STANDBY_READY, STANDBY_STARTING};
use hanse_api::tenants::{Settings, VirtualClusterInstance};
use hanse_local::error::Result;
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Choice {
    True,
    False,
    Policy,
}

/// The `--standby` flag.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct StandbyArgs {
    /// Run a second API server in another region, which answers while the host is lost; --standby=policy leaves that to
    /// the placement policy
    #[arg(long, value_enum, value_name = "CHOICE")]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    standby: Option<Choice>,
}

impl StandbyArgs {
    /// Returns true if the flag is set.
    pub(crate) const fn is_set(&self) -> bool {
        self.standby.is_some()
    }

    /// Returns true if the flag asks for a standby.
    pub(crate) fn is_requested(&self) -> bool {
        self.standby == Some(Choice::True)
    }

    /// Sets or removes the setting of a tenant cluster.
    pub(crate) const fn apply(&self, settings: &mut Settings) {
        match self.standby {
            Some(Choice::True) => settings.standby = Some(true),
            Some(Choice::False) => settings.standby = Some(false),
            Some(Choice::Policy) => settings.standby = None,
            None => {}
        }
    }
}

/// Waits until the standby is ready, if the tenant cluster is to have one. Returns a warning if it cannot start now.
pub(super) async fn wait(instance: Instance<'_>, step: &mut Step, timeout: Duration) -> Result<Option<String>> {
    let name = instance.name;
    let left = timeout.saturating_sub(step.elapsed());
    let wait = Wait::new(step, left, |_, status| {
        format!("the standby of {name} is not ready yet: {status}")
    });
    let hint = format!(
        "it continues in the background; run {} for details",
        instance.get_command()
    );

    let ready = instance.wait_for(wait.hint(hint), async |vci| {
        tenant::require_not_terminating(vci)?;
        Ok(progress(vci))
    });
    ready.await
}

fn progress(vci: &VirtualClusterInstance) -> Progress<Option<String>> {
    let starting = || Progress::Waiting("starting the standby".to_owned());
    match vci.status.conditions.find(STANDBY_READY) {
        _ if vci.status.is_asleep() => Progress::Done(None),
        None if vci.spec.settings.standby == Some(true) => starting(),
        None => Progress::Done(None),
        Some(condition) if condition.is_true() => Progress::Done(None),
        Some(condition) if condition.reason == STANDBY_STARTING => starting(),
        Some(condition) => Progress::Done(Some(format!("warning: it has no ready standby: {}", condition.message))),
    }
}

/// Describes the standby, as in `host-2 in us (ready)`. The text is empty if there is none.
pub(super) fn describe(placement: &PlacementStatus) -> String {
    let Some(standby) = &placement.standby else {
        return String::new();
    };

    let state = if standby.ready { "ready" } else { "not ready" };
    if standby.region.is_empty() || standby.region == standby.cluster {
        format!("{} ({state})", standby.cluster)
    } else {
        format!("{} in {} ({state})", standby.cluster, standby.region)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::decoded;
    use clap::Parser;
    use serde_json::json;

    #[derive(Parser)]
    struct Line {
        name: String,
        #[command(flatten)]
        flag: StandbyArgs,
    }

    #[test]
    fn flag_sets_keeps_or_removes_the_setting() {
        let mut settings = Settings::default();
        for (line, expected) in [
            ("hanse --standby shop", Some(true)),
            ("hanse shop", Some(true)),
            ("hanse shop --standby=false", Some(false)),
            ("hanse shop --standby=policy", None),
        ] {
            let parsed = Line::try_parse_from(line.split(' ')).unwrap();
            parsed.flag.apply(&mut settings);
            assert_eq!((parsed.name.as_str(), settings.standby), ("shop", expected), "{line}");
        }
    }

    #[test]
    fn wait_ends_when_the_standby_is_ready_or_cannot_start() {
        let condition = |status: &str, reason: &str| {
            let condition = json!({"type": STANDBY_READY, "status": status, "reason": reason, "message": "why"});
            json!({"conditions": [condition]})
        };
        let starting = || Progress::Waiting("starting the standby".to_owned());
        let warning = Some("warning: it has no ready standby: why".to_owned());
        let asleep = json!({"sleep": {"sleepingSince": "2040-01-01T00:00:00Z"}});

        for (spec, status, expected) in [
            (json!({}), json!({}), Progress::Done(None)),
            (json!({"standby": true}), json!({}), starting()),
            (json!({"standby": true}), asleep, Progress::Done(None)),
            (json!({}), condition("False", STANDBY_STARTING), starting()),
            (json!({}), condition("True", "Ready"), Progress::Done(None)),
            (json!({}), condition("False", "NoHost"), Progress::Done(warning)),
        ] {
            let vci = decoded(json!({"spec": spec, "status": status}));
            assert_eq!(progress(&vci), expected, "{spec} {status}");
        }
    }

    #[test]
    fn description_names_the_region_only_if_it_differs() {
        for (standby, expected) in [
            (json!({"cluster": "us", "region": "us", "ready": true}), "us (ready)"),
            (json!({"cluster": "host-2", "region": "us"}), "host-2 in us (not ready)"),
        ] {
            assert_eq!(describe(&decoded(json!({"standby": standby}))), expected);
        }
    }
}
