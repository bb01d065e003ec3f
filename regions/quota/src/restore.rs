//! Checks the compute quotas for the objects of a snapshot, which do not pass through the `QuotaStore`.

use crate::count::{FENCE_KEY, UNFENCED, measure, read};
use crate::instances::busy;
use crate::ledger::{Ledger, TenantPolicy, in_charge, load_quotas, put_account, rejected};
use bytes::Bytes;
use hanse_api::access::quota::{Account, check, check_tenant};
use hanse_api::kinds::QUOTA_ACCOUNTS;
use hanse_api::{Reason, Timestamp};
use hanse_controller::ObjectRef;
use hanse_state::objects::{ObjectError, Objects, Op};
use hanse_state::{Access, KeySpaces};

/// Checks that `tenant` may replace its objects with those in the key space `staging`. Returns the operations that
/// charge it for them. They belong in the transaction that commits the staging key space and updates the tenant.
///
/// # Errors
///
/// Returns [`ObjectError::Rejected`] with a 403 status if a quota would be exceeded, and with a 429 status while the
/// project's usage is being counted or a region has the quota. Otherwise returns the error of a store.
pub async fn admit_staged(
    objects: &Objects,
    tenants: &dyn KeySpaces,
    tenant: &ObjectRef,
    staging: &Access,
    now: Timestamp,
) -> Result<Vec<Op>, ObjectError> {
    let ObjectRef { namespace, name } = tenant;
    objects.revision().await?;
    let (quotas, same_quotas) = load_quotas(objects, namespace).await?;
    let (policy, _) = TenantPolicy::load(objects, namespace, name).await?;
    let limits = quotas.compute_limits();
    let mut names = limits.names();
    names.extend(policy.limits.keys().cloned());
    if names.is_empty() {
        return Ok(vec![same_quotas]);
    }
    let same_registry = in_charge(objects, namespace, name).await?;
    let same_registry = same_registry.ok_or_else(|| busy("its region has not handed the tenant cluster back yet"))?;
    // This linearizable read waits until the local replica has all of the staged data.
    read(tenants, staging, Bytes::from_static(FENCE_KEY), false).await?;
    let counted = measure(tenants, staging, &names).await?;
    let ledger = Ledger::load(objects, namespace, objects.revision().await?).await?;
    let is_counted = limits.is_empty() || ledger.uncounted(&limits.names()).is_empty();
    let Some(Some((before, written))) = ledger.accounts.get(name).filter(|_| is_counted) else {
        return Err(busy("the usage of the project is not counted yet"));
    };
    let account = Account {
        tenant: before.tenant.clone(),
        owner: policy.owner,
        fence: UNFENCED,
        counted,
        host: before.host.clone(),
        ..Account::default()
    };
    let (before, after) = (before.holding(), account.holding());
    check_tenant(&policy.limits, &before.amounts, &after.amounts)
        .and_then(|()| check(&limits, ledger.others(name).iter(), &before, &after))
        .map_err(|exceeded| rejected(Reason::Forbidden, exceeded.to_string()))?;
    let mut share = ledger.share(&limits);
    if let Err(shortage) = share.take(&limits, &before, &after, now) {
        share.ask(objects, now).await?;
        return Err(rejected(Reason::TooManyRequests, shortage.message));
    }
    let mut ops = vec![
        same_registry,
        same_quotas,
        put_account(tenant.key(QUOTA_ACCOUNTS), &account, Some(*written))?,
    ];
    ops.extend(ledger.guards);
    Ok(ops)
}
