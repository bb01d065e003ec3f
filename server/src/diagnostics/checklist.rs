//! Reads the objects that the checklist for production asks about, from this server's replica.

use hanse_api::Conditions as _;
use hanse_api::access::Project;
use hanse_api::fleet::diagnostics::facts::ChecklistFacts;
use hanse_api::fleet::{Cluster, Drill, DrillPhase};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::virtual_cluster_instance::host;
use hanse_regions::tenants::conditions::ISOLATED;
use hanse_state::objects::{ObjectError, Objects};

pub(super) async fn collect(objects: &Objects) -> Result<ChecklistFacts, ObjectError> {
    let mut facts = ChecklistFacts::default();
    for cluster in objects.api::<Cluster>().local().select(takes_tenants).await? {
        facts.host_regions.insert(cluster.object.spec.region);
    }

    let is_unlimited = |project: &Project| project.spec.quotas.is_empty();
    for project in objects.api().local().select(is_unlimited).await? {
        facts.unlimited_projects.push(project.key.name);
    }

    let has_succeeded = |drill: &Drill| drill.status.phase == DrillPhase::Succeeded;
    for drill in objects.api().local().select(has_succeeded).await? {
        facts.drilled_regions.insert(drill.object.spec.region);
    }

    // There may be too many of these to keep.
    let tenants = objects.api::<VirtualClusterInstance>().local();
    let scan = tenants.scan(|tenant| {
        if let Ok(tenant) = tenant
            && tenant.status.conditions.unmet(ISOLATED).is_some()
        {
            facts.unisolated_hosts.insert(host(&tenant).to_owned());
        }
        Ok(())
    });
    scan.await?;
    Ok(facts)
}

fn takes_tenants(cluster: &Cluster) -> bool {
    let Cluster { spec, status, .. } = cluster;
    status.online && status.runtime.is_some() && !spec.unusable && !spec.region.is_empty()
}
