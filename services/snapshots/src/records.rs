//! Linearizable reads, for the steps that cannot rely on the cache.

use hanse_api::tenants::VirtualClusterInstance;
use hanse_controller::{StepCtx, StepError};

/// Fails with a conflict if `matches` is true for a tenant cluster in `namespace`, and also if one is undecodable.
pub(crate) async fn require_no_tenant(
    ctx: &StepCtx,
    namespace: &str,
    matches: impl Fn(&VirtualClusterInstance) -> bool,
) -> Result<(), StepError> {
    let (tenants, mut found) = (
        ctx.objects.api::<VirtualClusterInstance>().within(namespace),
        Vec::new(),
    );
    let scan = tenants.scan(|tenant| tenant.map(|tenant| found.extend(matches(&tenant).then_some(tenant.key.name))));
    scan.await?;
    match found.first() {
        Some(name) => Err(StepError::Conflict(format!("tenant cluster {name}"))),
        None => Ok(()),
    }
}
