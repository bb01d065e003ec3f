//! The usage that a project's status shows. It is computed on each read, so that usage causes no writes to the project,
//! which the authorizer and all controllers watch.

use crate::ledger::{Instance, Ledger, load_quotas};
use hanse_api::name::project_namespace;
use hanse_api::quota::{QuotaStatus, Quotas, add};
use hanse_state::objects::{ObjectError, Objects};

/// Returns the current quotas of the project with this namespace.
///
/// # Errors
///
/// Returns an error if the linearizable read fails or the project cannot be decoded.
pub async fn project_quotas(objects: &Objects, namespace: &str) -> Result<Quotas, ObjectError> {
    objects.revision().await?;
    Ok(load_quotas(objects, namespace).await?.0)
}

/// Returns the limits and the usage of a project, from the local replica.
///
/// # Errors
///
/// Returns an error if a read fails.
pub async fn project_status(objects: &Objects, project: &str, quotas: &Quotas) -> Result<QuotaStatus, ObjectError> {
    let namespace = project_namespace(project);
    let mut instances = Instance::list(objects, &namespace).await?;
    if !quotas.compute_limits().is_empty() {
        for (name, account) in Ledger::load(objects, &namespace, 0).await?.accounts {
            if let (Some(instance), Some((account, _))) = (instances.get_mut(&name), account) {
                add(&mut instance.holding.amounts, &account.holding().amounts);
            }
        }
    }
    let tenants: Vec<_> = instances
        .into_values()
        .map(|tenant| (tenant.cluster, tenant.holding))
        .collect();
    Ok(QuotaStatus::new(quotas, &tenants))
}
