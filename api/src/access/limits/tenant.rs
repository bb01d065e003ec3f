//! Defaults and ceilings for the annotations that limit a tenant cluster or make it cost more.

use super::{Limit, LimitValues, StringMap, UNLIMITED, changed_keys, project};
use crate::kinds::{
    ANNOTATION_REQUESTED_REGION, ANNOTATION_SIMULATED_GPUS, ANNOTATION_SIMULATED_NODES, ANNOTATION_STORE_BYTES,
    ANNOTATION_STORE_KEYS, ANNOTATION_STORE_WRITES,
};
use crate::tenants::virtual_cluster_instance::{
    DEFAULT_STORE_LIMITS, MAX_SIMULATED_GPUS, MAX_SIMULATED_NODES, STORE_BYTES_RANGE, STORE_KEYS_RANGE,
    STORE_WRITES_RANGE,
};

/// Prefix of the annotations that Hanse interprets.
const RESERVED_PREFIX: &str = "hanse.dev/";
/// Reserved annotations that cost nothing. Any other one needs the permission to change limits, unless it is a
/// [`Setting`], so that a new annotation is protected from the start.
const FREE_ANNOTATIONS: &[&str] = &[
    crate::access::grantors::ANNOTATION_GRANTORS,
    crate::tenants::encryption::ANNOTATION_ROTATE,
    crate::kinds::ANNOTATION_CHART_VERSION,
    crate::kinds::ANNOTATION_IGNORE_WATCHERS,
    crate::kinds::ANNOTATION_KUBERNETES_VERSION,
    ANNOTATION_REQUESTED_REGION,
    crate::kinds::ANNOTATION_STORE,
    crate::kinds::ANNOTATION_STORE_GROUP,
    crate::apps::app_instance::ANNOTATION_PRUNE_APPS,
    crate::fleet::placement_policy::ANNOTATION_PLACEMENT_POLICY,
];

/// An annotation for which a project has a default and a ceiling.
pub(super) struct Setting {
    annotation: &'static str,
    /// Its built-in value is also the value of a tenant cluster without the annotation.
    pub(super) default: Limit,
    pub(super) ceiling: Limit,
    /// True for a limit, where 0 means none and which users choose only once. False for a size.
    is_limit: bool,
}

const fn limit(annotation: &'static str, names: [&'static str; 2], default: u64, (min, max): (u64, u64)) -> Setting {
    Setting {
        annotation,
        default: project(names[0], default).within(min, max),
        ceiling: project(names[1], default).within(min, max),
        is_limit: true,
    }
}

const fn size(annotation: &'static str, names: [&'static str; 2], [default, ceiling, max]: [u32; 3]) -> Setting {
    Setting {
        annotation,
        default: project(names[0], default as u64).within(0, max as u64).always_limited(),
        ceiling: project(names[1], ceiling as u64).within(0, max as u64).always_limited(),
        is_limit: false,
    }
}

const SIMULATED_NODES: Setting = size(
    ANNOTATION_SIMULATED_NODES,
    ["default-simulated-nodes", "max-simulated-nodes"],
    [0, 50, MAX_SIMULATED_NODES],
);

pub(super) const SETTINGS: &[Setting] = &[
    limit(
        ANNOTATION_STORE_BYTES,
        ["default-store-bytes", "max-store-bytes"],
        DEFAULT_STORE_LIMITS.bytes,
        STORE_BYTES_RANGE,
    ),
    limit(
        ANNOTATION_STORE_KEYS,
        ["default-store-keys", "max-store-keys"],
        DEFAULT_STORE_LIMITS.keys,
        STORE_KEYS_RANGE,
    ),
    limit(
        ANNOTATION_STORE_WRITES,
        ["default-store-writes-per-second", "max-store-writes-per-second"],
        DEFAULT_STORE_LIMITS.writes_per_second as u64,
        (STORE_WRITES_RANGE.0 as u64, STORE_WRITES_RANGE.1 as u64),
    ),
    SIMULATED_NODES,
    size(
        ANNOTATION_SIMULATED_GPUS,
        ["default-simulated-gpus-per-node", "max-simulated-gpus-per-node"],
        [0, 8, MAX_SIMULATED_GPUS],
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

    /// Returns the value that applies to a tenant cluster with these annotations.
    fn value(&self, annotations: &StringMap) -> u64 {
        match annotations.get(self.annotation).map(|text| text.parse::<u64>()) {
            None => self.default.default,
            Some(Ok(value)) if value > 0 || !self.is_limit => value,
            Some(_) => UNLIMITED,
        }
    }

    fn check(&self, project: &LimitValues, old: Option<&StringMap>, new: &StringMap) -> Result<(), RestrictedAction> {
        let (key, value, ceiling) = (self.annotation, self.value(new), self.ceiling(project));
        match old {
            Some(old) if old.get(key) == new.get(key) => Ok(()),
            Some(_) if self.is_limit => Err(RestrictedAction(format!("change or remove the annotation {key}"))),
            Some(old) if value <= self.value(old) => Ok(()),
            _ if value <= ceiling => Ok(()),
            _ => Err(RestrictedAction(format!(
                "set the annotation {key} beyond {}, which is the project's {}",
                self.ceiling.format(ceiling),
                self.ceiling.annotation()
            ))),
        }
    }
}

/// Returns the annotations to add to a new tenant cluster, so that its project's defaults apply.
pub fn defaults(project: &LimitValues, annotations: &StringMap) -> Vec<(&'static str, String)> {
    let missing = SETTINGS.iter().filter(|s| !annotations.contains_key(s.annotation));
    let missing = missing.filter(|s| s.annotation != ANNOTATION_SIMULATED_NODES);
    let default = |setting: &Setting| {
        let value = setting.project_default(project);
        let number = if value == UNLIMITED { 0 } else { value };
        (value != setting.default.default).then(|| (setting.annotation, number.to_string()))
    };
    missing.filter_map(default).collect()
}

/// Returns the project's default number of simulated nodes. It is not one of the [`defaults`], because the annotation
/// would keep a tenant cluster from getting real nodes instead.
pub fn default_simulated_nodes(project: &LimitValues) -> u32 {
    u32::try_from(SIMULATED_NODES.project_default(project)).unwrap_or(0)
}

/// An action that needs the permission to change limits, as a phrase that can follow "cannot".
#[derive(Debug, PartialEq, Eq)]
pub struct RestrictedAction(pub String);

/// Checks the sizes and store limits of a tenant cluster, for a caller who may not change limits. Validation would name
/// the maximum of the installation, which such a caller cannot use.
///
/// # Errors
///
/// Returns the action that needs the permission.
pub fn check_sizes(project: &LimitValues, old: Option<&StringMap>, new: &StringMap) -> Result<(), RestrictedAction> {
    let is_number = |setting: &&Setting| {
        new.get(setting.annotation)
            .is_some_and(|text| text.parse::<u64>().is_ok())
    };
    let mut sizes = SETTINGS.iter().filter(is_number);
    sizes.try_for_each(|setting| setting.check(project, old, new))
}

/// Checks the annotations of a new or updated tenant cluster, for a caller who may not change limits.
///
/// # Errors
///
/// Returns the action that needs the permission.
pub fn check(project: &LimitValues, old: Option<&StringMap>, new: &StringMap) -> Result<(), RestrictedAction> {
    SETTINGS.iter().try_for_each(|s| s.check(project, old, new))?;
    let is_protected = |key: &&str| {
        key.starts_with(RESERVED_PREFIX)
            && !FREE_ANNOTATIONS.contains(key)
            && SETTINGS.iter().all(|setting| setting.annotation != *key)
    };
    let none = StringMap::new();
    let changed = changed_keys(old.unwrap_or(&none), new).find(is_protected);
    changed.map_or(Ok(()), |key| {
        Err(RestrictedAction(format!("set or remove the annotation {key}")))
    })
}

#[cfg(test)]
mod tests {
    use super::super::LimitScope;
    use super::super::tests::map;
    use super::*;

    fn project_with(defaults: &[(&str, &str)]) -> LimitValues {
        LimitValues::resolve(LimitScope::Project, &map(defaults), &StringMap::new())
    }

    #[test]
    fn defaults_are_always_admitted() {
        for (configured, expected) in [
            (vec![], None),
            (vec![("project.max-store-bytes", "32Mi")], Some("33554432")),
            (vec![("project.default-store-bytes", "2Gi")], Some("2147483648")),
            (vec![("project.default-store-bytes", "unlimited")], Some("0")),
            (
                vec![
                    ("project.default-store-bytes", "2Gi"),
                    ("project.max-store-bytes", "32Mi"),
                ],
                Some("33554432"),
            ),
        ] {
            let project = project_with(&configured);
            let added = defaults(&project, &StringMap::new());
            let added: StringMap = added.into_iter().map(|(key, text)| (key.into(), text)).collect();
            assert_eq!(added.get(ANNOTATION_STORE_BYTES).map(String::as_str), expected);
            assert_eq!(check(&project, None, &added), Ok(()));
        }
    }

    #[test]
    fn sizes_above_the_ceiling_can_only_shrink() {
        let project = project_with(&[("project.max-simulated-nodes", "1")]);
        let nodes = |text| map(&[(ANNOTATION_SIMULATED_NODES, text)]);
        assert!(check(&project, Some(&nodes("100")), &nodes("99")).is_ok());
        assert!(check(&project, Some(&nodes("100")), &nodes("101")).is_err());
    }

    #[test]
    fn owner_can_request_a_new_encryption_key() {
        let request = map(&[(crate::tenants::encryption::ANNOTATION_ROTATE, "1")]);
        assert_eq!(check(&project_with(&[]), Some(&StringMap::new()), &request), Ok(()));
    }
}
