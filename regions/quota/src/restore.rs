//! Checks the compute quotas for the objects of a snapshot, which do not pass through the `QuotaStore`.

use crate::count::{FENCE_KEY, UNFENCED, measure, read};
use crate::holders::{Accounts, TenantPolicy, holder, in_charge, load_quotas, put_account, rejected};
use bytes::Bytes;
use hanse_api::access::quota::Account;
use hanse_api::kinds::{QUOTA_ACCOUNTS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::{Reason, Timestamp};
use hanse_controller::ObjectRef;
use hanse_ledger::{Refusal, busy, check_tenant};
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

    let accounts = Accounts::load(objects, namespace, objects.revision().await?).await?;
    accounts.ensure_counted(&limits.names())?;
    let Some(Some((before, written))) = accounts.tenants.get(name) else {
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
    let after = account.holding();
    check_tenant(&policy.limits, &before.holding().amounts, &after.amounts)
        .map_err(|exceeded| rejected(Reason::Forbidden, exceeded.to_string()))?;

    let mut ledger = accounts.ledger(&limits);
    match ledger.reserve(&holder(&VIRTUAL_CLUSTER_INSTANCES, name), &after, now) {
        Ok(()) => {}
        Err(Refusal::Exceeded(exceeded)) => return Err(rejected(Reason::Forbidden, exceeded.to_string())),
        Err(Refusal::Short(message)) => {
            ledger.ask(objects, now).await?;
            return Err(rejected(Reason::TooManyRequests, message));
        }
    }

    let mut ops = vec![
        same_registry,
        same_quotas,
        put_account(tenant.key(QUOTA_ACCOUNTS), &account, Some(*written))?,
    ];
    ops.extend(ledger.guard());
    Ok(ops)
}
