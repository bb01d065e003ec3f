//! What happens to a tenant cluster or a space that is not used (docs/design/tenants.md#sleep).
//!
//! Users write these settings in `vcluster.yaml` and in the `sleepmode.loft.sh/` annotations. The controllers, the
//! proxy and the CLI read them through [`IdlePolicy`], so they agree on which source takes precedence.

use super::VirtualClusterInstance;
use super::config::TenantConfig;
use super::deletion::auto;
use super::sleep::{ActivityFilter, AutoSleep};
use super::virtual_cluster_instance::definition;
use std::time::Duration;

/// The settings for sleep and automatic deletion that are in effect.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IdlePolicy {
    /// When the instance sleeps and wakes.
    pub sleep: AutoSleep,
    /// Time without activity after which it is deleted, unless it is protected. It is never zero.
    pub delete_after: Option<Duration>,
    /// The requests that count as activity.
    pub activity: ActivityFilter,
}

impl IdlePolicy {
    /// Returns the policy of `instance`, whose parsed definition is `config`.
    pub fn of(instance: &VirtualClusterInstance, config: &TenantConfig) -> Self {
        let annotations = &instance.metadata.annotations;
        Self {
            sleep: config.sleep.with_annotations(definition(instance), annotations),
            delete_after: auto::limit(&instance.metadata, config),
            activity: ActivityFilter::new(annotations),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tenants::sleep::annotations::{DELETE_AFTER, SLEEP_AFTER};

    #[test]
    fn configured_limit_takes_precedence_unless_it_is_zero() {
        for (configured, annotated, expected) in [
            (None, "0", None),
            (None, "60", Some(60)),
            (Some(0), "60", Some(60)),
            (Some(90), "60", Some(90)),
            (Some(90), "0", Some(90)),
        ] {
            let mut config = TenantConfig::default();
            config.sleep.after_inactivity = configured.map(Duration::from_secs);
            config.delete_after = config.sleep.after_inactivity;

            let mut instance = VirtualClusterInstance::default();
            for key in [DELETE_AFTER, SLEEP_AFTER] {
                instance.metadata.annotations.insert(key.into(), annotated.into());
            }

            let policy = IdlePolicy::of(&instance, &config);
            let expected = expected.map(Duration::from_secs);
            assert_eq!(policy.delete_after, expected, "{configured:?} {annotated}");
            assert_eq!(policy.sleep.after_inactivity, expected, "{configured:?} {annotated}");
        }
    }
}
