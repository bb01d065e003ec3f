//! The flags that delete an unused tenant cluster or space, or protect one.

use crate::duration::parse_grace_period;
use crate::objects;
use crate::output::progress::age;
use clap::Args;
use hanse_api::ObjectMeta;
use hanse_api::kinds::ANNOTATION_NON_DELETABLE;
use hanse_api::tenants::adoption::is_released_by_deletion;
use hanse_api::tenants::config::TenantConfig;
use hanse_api::tenants::deleted::ANNOTATION_DELETE_AFTER;
use hanse_api::tenants::idle::IdlePolicy;
use hanse_api::tenants::{VirtualClusterInstance, deletion};
use hanse_local::error::{Error, Result};
use std::time::Duration;

/// The deletion settings of a tenant cluster.
#[derive(Clone, Copy, Debug, Default, Args)]
pub(crate) struct DeletionArgs {
    /// Delete it after this time without requests, such as 7d (0 removes the setting)
    #[arg(long, value_name = "TIME", value_parser = parse_grace_period)]
    delete_after: Option<Duration>,
    /// Reject its deletion, and that of its project; --protect=false lifts that
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    protect: Option<bool>,
}

impl DeletionArgs {
    /// Returns true if a flag is set.
    pub(super) const fn is_set(self) -> bool {
        self.delete_after.is_some() || self.protect.is_some()
    }

    /// Sets or removes the annotations.
    pub(super) fn apply(self, metadata: &mut ObjectMeta) {
        if let Some(limit) = self.delete_after {
            let seconds = objects::cell(Some(limit.as_secs()).filter(|seconds| *seconds > 0));
            objects::annotate(metadata, ANNOTATION_DELETE_AFTER, &seconds);
        }
        if let Some(protect) = self.protect {
            objects::annotate(metadata, ANNOTATION_NON_DELETABLE, if protect { "true" } else { "" });
        }
    }

    /// Fails if the definition of the tenant cluster would keep a flag from taking effect.
    pub(super) fn check(self, vci: &VirtualClusterInstance) -> Result<()> {
        let config = TenantConfig::of(vci);
        let is_overridden = (self.delete_after.is_some() && config.delete_after.is_some())
            || (self.protect == Some(false) && config.prevent_deletion);
        if !is_overridden {
            return Ok(());
        }
        let message = format!(
            "the template or vcluster.yaml of {} has this deletion setting",
            vci.name()
        );
        Err(Error::failed(message).with_hint("change `deletion` there; it takes precedence over this command"))
    }
}

/// Returns the labels and values that `hanse get` shows about deletion.
pub(super) fn describe(vci: &VirtualClusterInstance) -> Vec<(&'static str, String)> {
    let config = TenantConfig::of(vci);
    let limit = IdlePolicy::of(vci, &config).delete_after;
    let automatic = limit.map(|limit| {
        let when = if is_released_by_deletion(vci) {
            "never: it is adopted, and deleting it releases the namespace".to_owned()
        } else {
            format!("after {} without activity", age(limit))
        };
        ("Auto-delete", when)
    });

    let protected = deletion::protection(&vci.metadata, &config).map(|_| ("Protected", "from deletion".to_owned()));
    automatic.into_iter().chain(protected).collect()
}

/// Returns what a deletion does to the adopted `namespace`, for the confirmation.
pub(super) fn release_warning(namespace: &str, is_forced: bool) -> String {
    if is_forced {
        return format!(
            "--force does not wait until the adopted namespace {namespace} is woken and released, so it can keep \
             Hanse's labels, role bindings and ResourceQuotas, including one that allows no pods"
        );
    }

    format!(
        "the adopted namespace {namespace} is released: it keeps running without Hanse's limits and Pod Security, so \
         workloads that members have stored there can then start, including privileged ones; review them first"
    )
}

/// Returns the commands that release the adopted `namespace` in place of its agent, after a forced deletion.
pub(super) fn manual_release(namespace: &str) -> String {
    let delete = format!("kubectl -n {namespace} delete --ignore-not-found");
    let owner_labels = "hanse.dev/owner-kind- hanse.dev/owner-uid- hanse.dev/owner-cluster-";
    let lines = [
        format!("if namespace {namespace} keeps its labels hanse.dev/owner-*, review its workloads and run there:"),
        format!("kubectl label namespace {namespace} {owner_labels}"),
        format!("{delete} rolebinding hanse-installer hanse-space-admin hanse-space-edit hanse-space-view"),
        format!("{delete} resourcequota hanse-objects hanse-pods hanse-space-quota hanse-space-sleep"),
        format!("{delete} networkpolicy hanse-space-isolation"),
    ];
    lines.join("\n  ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inactivity_limit_does_not_apply_to_an_instance_that_would_be_released() {
        for (policy, expected) in [("Release", "never"), ("Delete", "after")] {
            let vci: VirtualClusterInstance = crate::client::decoded(serde_json::json!({
                "metadata": { "annotations": { ANNOTATION_DELETE_AFTER: "3600" } },
                "spec": { "adoption": { "deletionPolicy": policy } },
            }));

            let rows = describe(&vci);
            assert!(rows[0].1.starts_with(expected), "{rows:?}");
        }
    }

    #[test]
    fn only_a_deletion_without_force_promises_the_release() {
        assert!(release_warning("team-a", false).contains("Pod Security"));
        assert!(!release_warning("team-a", true).contains("keeps running"));
    }
}
