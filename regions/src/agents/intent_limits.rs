//! The limit on the size of one tenant's intent. A full host of tenants at the limit still fits one tunnel frame, so
//! whether a tenant fits never depends on the others.

use hanse_api::Condition;
use hanse_api::fleet::intent::TenantIntent;

use crate::tenants::conditions::SYNCED;

/// Maximum size of a tenant's intent in bytes, without its keys.
const MAX_TENANT_BYTES: usize = 16 << 10;
/// The same for a tenant with a release, which has two sets of chart values during an upgrade.
const MAX_HELM_TENANT_BYTES: usize = 48 << 10;
/// Space in a frame for the keys of one tenant, in bytes.
const KEY_BYTES: usize = 12 << 10;

const _: () =
    assert!(super::observation::MAX_TENANTS * (MAX_HELM_TENANT_BYTES + KEY_BYTES) < hanse_tunnel::frame::INTENT_MAX);

/// Returns the size and the limit if `tenant` is too large.
fn excess(tenant: &TenantIntent) -> Option<(usize, usize)> {
    let limit = tenant.helm.as_ref().map_or(MAX_TENANT_BYTES, |_| MAX_HELM_TENANT_BYTES);
    let size = serde_json::to_vec(tenant).map_or(usize::MAX, |json| json.len());
    (size > limit).then_some((size, limit))
}

/// Returns as much of `desired` as fits, given the tenant's `current` intent. New roles are left out first, then all
/// roles, then the other changes. A tenant that has an intent always keeps one, which follows its epoch, its
/// host's role and its sleep.
pub(crate) fn fit(mut desired: TenantIntent, current: Option<&TenantIntent>) -> Option<TenantIntent> {
    if excess(&desired).is_none() {
        return Some(desired);
    }

    desired
        .roles
        .retain(|role| current.is_some_and(|current| current.roles.contains(role)));
    if excess(&desired).is_some() {
        desired.roles.clear();
    }
    if excess(&desired).is_none() {
        return Some(desired);
    }

    let mut kept = current?.clone();
    kept.epoch = desired.epoch;
    kept.role = desired.role;
    kept.holds_controllers = desired.holds_controllers;
    kept.key_generation = desired.key_generation;
    if let Some(release) = &mut kept.helm {
        release.sleeping |= desired.is_sleeping();
    }
    Some(kept)
}

/// Returns the `VirtualClusterSynced` condition of a tenant cluster whose `desired` intent is too large.
pub(crate) fn condition(desired: &TenantIntent) -> Option<Condition> {
    let (size, limit) = excess(desired)?;
    let [size, limit] = [size, limit].map(|bytes| hanse_api::quantity::format_bytes(bytes as u64));
    let message = format!(
        "the configuration is not applied in full, because it has {size} and the limit is {limit}; name fewer or \
         shorter roles in the access rules, or shorten the values"
    );
    Some(Condition::no(SYNCED, "ConfigurationTooLarge", message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oversized_tenant_keeps_what_it_has_and_follows_its_epoch() {
        let large = "x".repeat(MAX_TENANT_BYTES);
        let tenant = |epoch, roles: &[&str], version: &str| TenantIntent {
            epoch,
            roles: roles.iter().map(|role| (*role).to_owned()).collect(),
            kubernetes_version: version.to_owned(),
            ..TenantIntent::default()
        };
        let current = tenant(1, &["a", "b"], "old");
        let fitted = |desired| fit(desired, Some(&current)).unwrap();
        assert_eq!(fitted(tenant(2, &["a", &large], "new")), tenant(2, &["a"], "new"));
        assert_eq!(fitted(tenant(2, &["a", "b"], &large)), tenant(2, &["a", "b"], "old"));
        assert_eq!(fit(tenant(2, &[&large], "new"), None), Some(tenant(2, &[], "new")));
        assert_eq!(fit(tenant(2, &[], &large), None), None);
    }
}
