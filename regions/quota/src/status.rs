//! The usage that a project's status shows. It is computed on each read, so that usage causes no writes to the project,
//! which the authorizer and all controllers watch.

use crate::holders::{Accounts, Instance, load_quotas};
use hanse_api::access::quota::{Amounts, QuotaStatus, Quotas, add, node_amounts};
use hanse_api::fleet::Region;
use hanse_api::kinds::{SPACE_INSTANCES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::name::project_namespace;
use hanse_api::nodes::NodeClaim;
use hanse_ledger::allowances::Allowances;
use hanse_ledger::{Class, Scope};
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
    let mut instances = Instance::list(objects, &VIRTUAL_CLUSTER_INSTANCES, &namespace).await?;
    if !quotas.compute_limits().is_empty() {
        for (name, account) in Accounts::load(objects, &namespace, 0).await?.tenants {
            if let (Some(instance), Some((account, _))) = (instances.get_mut(&name), account) {
                add(&mut instance.holding.amounts, &account.holding().amounts);
            }
        }
    }

    let spaces = Instance::list(objects, &SPACE_INSTANCES, &namespace).await?;
    let tenants: Vec<_> = instances
        .into_values()
        .chain(spaces.into_values())
        .map(|tenant| (tenant.cluster, tenant.holding))
        .collect();
    let mut status = QuotaStatus::new(quotas, &tenants);

    if !quotas.node_limits().is_empty() {
        status.add_node_usage(quotas, &node_usage(objects, &namespace).await?);
    }

    for class in Class::DIVIDED {
        let allowances = Allowances::load(objects, &Scope::new(class, &namespace)).await?;
        let by_region = Vec::from_iter(allowances.by_region());
        for (name, allowance) in by_region {
            let region = objects.api::<Region>().local().get_opt(name).await?;
            status.add_allowance(name, allowance, region.and_then(|region| region.status.cut_off_since));
        }
    }
    Ok(status)
}

/// Returns what the claims in `namespace` hold. As in the autoscaler, a claim counts from its allocation until
/// it is gone, unless it cannot be decoded.
async fn node_usage(objects: &Objects, namespace: &str) -> Result<Amounts, ObjectError> {
    let mut used = Amounts::new();
    let claims = objects.api::<NodeClaim>().within(namespace).local();
    let scan = claims.scan(|claim| {
        if let Ok(claim) = claim
            && let Some(machine) = &claim.status.allocation
        {
            let amounts = node_amounts(&claim.spec.provider_ref, &machine.gpu_model, machine.gpus);
            add(&mut used, &amounts);
        }
        Ok(())
    });
    scan.await?;
    Ok(used)
}
