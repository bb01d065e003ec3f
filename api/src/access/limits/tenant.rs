//! Defaults and ceilings for the settings that limit a tenant cluster or make it cost more.

use super::{Limit, LimitValues, UNLIMITED, project};
use crate::tenants::settings::{self, Amount, Settings, SettingsMap};
use crate::tenants::virtual_cluster_instance::DEFAULT_STORE_LIMITS;

/// A setting for which a project has a default and a ceiling.
pub(super) struct Setting {
    amount: Amount,
    /// Its built-in value is also the value of a tenant cluster without the setting.
    pub(super) default: Limit,
    pub(super) ceiling: Limit,
    /// True for a limit, where 0 means none and which users choose only once. False for a size.
    is_limit: bool,
}

const fn limit(amount: Amount, names: [&'static str; 2], default: u64) -> Setting {
    Setting {
        amount,
        default: project(names[0], default).within(amount.min, amount.max),
        ceiling: project(names[1], default).within(amount.min, amount.max),
        is_limit: true,
    }
}

const fn size(amount: Amount, names: [&'static str; 2], ceiling: u64) -> Setting {
    Setting {
        amount,
        default: project(names[0], 0).within(0, amount.max).always_limited(),
        ceiling: project(names[1], ceiling).within(0, amount.max).always_limited(),
        is_limit: false,
    }
}

const SIMULATED_NODES: Setting = size(
    settings::SIMULATED_NODES,
    ["default-simulated-nodes", "max-simulated-nodes"],
    50,
);

pub(super) const SETTINGS: &[Setting] = &[
    limit(
        settings::STORE_BYTES,
        ["default-store-bytes", "max-store-bytes"],
        DEFAULT_STORE_LIMITS.bytes,
    ),
    limit(
        settings::STORE_KEYS,
        ["default-store-keys", "max-store-keys"],
        DEFAULT_STORE_LIMITS.keys,
    ),
    limit(
        settings::STORE_WRITES,
        ["default-store-writes-per-second", "max-store-writes-per-second"],
        DEFAULT_STORE_LIMITS.writes_per_second as u64,
    ),
    SIMULATED_NODES,
    size(
        settings::SIMULATED_GPUS,
        ["default-simulated-gpus-per-node", "max-simulated-gpus-per-node"],
        8,
    ),
];

impl Setting {
    /// Returns the project's ceiling. Unless it is configured, it is never below the project's default.
    fn ceiling(&self, project: &LimitValues) -> u64 {
        let built_in = self.ceiling.default.max(project.get(&self.default));
        project.configured(&self.ceiling).unwrap_or(built_in)
    }

    /// Returns the project's default, within its ceiling.
    fn project_default(&self, project: &LimitValues) -> u64 {
        project.get(&self.default).min(self.ceiling(project))
    }

    /// Returns the value that applies to a tenant cluster whose field is `requested`.
    const fn value(&self, requested: Option<u64>) -> u64 {
        match requested {
            None => self.default.default,
            Some(0) if self.is_limit => UNLIMITED,
            Some(value) => value,
        }
    }

    fn check(&self, project: &LimitValues, old: Option<&Settings>, new: &Settings) -> Result<(), RestrictedAction> {
        let requested = (self.amount.get)(new);
        match old.map(self.amount.get) {
            Some(stored) if stored == requested => Ok(()),
            Some(_) if self.is_limit => Err(RestrictedAction(format!("change or remove spec.{}", self.amount.name))),
            Some(stored) if self.value(requested) <= self.value(stored) => Ok(()),
            _ => self.check_ceiling(project, requested),
        }
    }

    fn check_ceiling(&self, project: &LimitValues, requested: Option<u64>) -> Result<(), RestrictedAction> {
        let ceiling = self.ceiling(project);
        if self.value(requested) <= ceiling {
            return Ok(());
        }
        Err(RestrictedAction(format!(
            "set spec.{} beyond {}, which is the project's {}",
            self.amount.name,
            self.ceiling.format(ceiling),
            self.ceiling.field()
        )))
    }
}

/// Completes the settings of a new tenant cluster with its project's defaults, where those are not the built-in ones.
pub fn set_defaults(project: &LimitValues, settings: &mut Settings) {
    for setting in SETTINGS {
        let name = setting.amount.name;
        let value = setting.project_default(project);
        let is_set = (setting.amount.get)(settings).is_some();
        if is_set || value == setting.default.default || name == SIMULATED_NODES.amount.name {
            continue;
        }

        let number = if value == UNLIMITED { 0 } else { value };
        settings.edit_by_name(|map| map.insert(name.to_owned(), number.into()));
    }
}

/// Returns the project's default number of simulated nodes. [`set_defaults`] leaves it out, because the setting would
/// keep a tenant cluster from getting real nodes instead.
pub fn default_simulated_nodes(project: &LimitValues) -> u32 {
    u32::try_from(SIMULATED_NODES.project_default(project)).unwrap_or(0)
}

/// An action that needs the permission to change limits, as a phrase that can follow "cannot".
#[derive(Debug, PartialEq, Eq)]
pub struct RestrictedAction(pub String);

/// Like [`check`], but only for the settings that `new` has, because its template and defaults are not applied yet.
///
/// # Errors
///
/// Returns the action that needs the permission.
pub fn check_sizes(project: &LimitValues, old: Option<&Settings>, new: &Settings) -> Result<(), RestrictedAction> {
    let mut requested = SETTINGS.iter().filter(|setting| (setting.amount.get)(new).is_some());
    requested.try_for_each(|setting| setting.check(project, old, new))
}

/// Checks the settings of a new or updated tenant cluster, for a caller who may not change limits.
///
/// # Errors
///
/// Returns the action that needs the permission.
pub fn check(project: &LimitValues, old: Option<&Settings>, new: &Settings) -> Result<(), RestrictedAction> {
    SETTINGS.iter().try_for_each(|setting| setting.check(project, old, new))
}

/// Checks the settings of a template, for an author who may not change limits. A value with template actions can
/// render any number, so it counts as unlimited.
///
/// # Errors
///
/// Returns the action that needs the permission.
pub fn check_template(project: &LimitValues, defined: &SettingsMap) -> Result<(), RestrictedAction> {
    SETTINGS.iter().try_for_each(|setting| {
        let written = defined.get(setting.amount.name);
        let requested = written.map(|value| setting.amount.read(value).unwrap_or(UNLIMITED));
        setting.check_ceiling(project, requested)
    })
}

#[cfg(test)]
mod tests {
    use super::super::tests::map;
    use super::super::{LimitScope, StringMap};
    use super::*;

    fn project_with(defaults: &[(&str, &str)]) -> LimitValues {
        LimitValues::resolve(LimitScope::Project, &map(defaults), &StringMap::new())
    }

    #[test]
    fn defaults_are_always_admitted() {
        for (configured, expected) in [
            (vec![], None),
            (vec![("project.max-store-bytes", "32Mi")], Some(32 << 20)),
            (vec![("project.default-store-bytes", "2Gi")], Some(2 << 30)),
            (vec![("project.default-store-bytes", "unlimited")], Some(0)),
            (
                vec![
                    ("project.default-store-bytes", "2Gi"),
                    ("project.max-store-bytes", "32Mi"),
                ],
                Some(32 << 20),
            ),
        ] {
            let project = project_with(&configured);
            let mut added = Settings::default();
            set_defaults(&project, &mut added);
            assert_eq!(added.store_bytes, expected);
            assert_eq!(check(&project, None, &added), Ok(()));
        }
    }

    #[test]
    fn sizes_above_the_ceiling_can_only_shrink() {
        let project = project_with(&[("project.max-simulated-nodes", "1")]);
        let nodes = |count| Settings {
            simulated_nodes: Some(count),
            ..Settings::default()
        };
        assert!(check(&project, Some(&nodes(100)), &nodes(99)).is_ok());
        assert!(check(&project, Some(&nodes(100)), &nodes(101)).is_err());
    }

    #[test]
    fn parameter_of_a_template_counts_as_unlimited() {
        for (text, is_allowed) in [("50", true), ("51", false), ("{{ .Values.nodes }}", false)] {
            let defined = SettingsMap::from([("simulatedNodes".into(), text.into())]);
            assert_eq!(
                check_template(&project_with(&[]), &defined).is_ok(),
                is_allowed,
                "{text}"
            );
        }
    }
}
