//! `hanse region write-off`: stops waiting for a region that is cut off for long.

use crate::app::App;
use crate::client::{ManagementClient, Served};
use crate::confirm::{ConfirmArgs, with_losses};
use crate::{objects, partition};
use hanse_api::access::Project;
use hanse_api::fleet::{MigrationPhase, Region, StoreGroup};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_local::error::{Error, ErrorClass, Result};

/// Runs `hanse region write-off`.
pub(super) async fn write_off(app: &App, name: &str, confirm: ConfirmArgs) -> Result<()> {
    let management = app.management()?;
    let regions = management.api::<Region>();
    let Some(time) = regions.require(name).await?.status.cut_off_since else {
        let message = format!("region {name} has no regional store group that is cut off");
        let hint = format!("to empty a region that is in contact, run `hanse region drain {name}`");
        return Err(Error::new(ErrorClass::Conflict, message).with_hint(hint));
    };

    let heading = format!(
        "region {name} is cut off {}. If it still runs, a write-off lets projects exceed their quotas. It loses:",
        partition::since(time, app.clock.wall())
    );
    let warning = with_losses(&heading, &losses(&management, name).await?);
    confirm.show_and_ask(app, &warning, "region", name)?;

    let path = format!("{}/writeoff", regions.path(name));
    management.post(path, &serde_json::json!({})).await?;
    app.output.line(&format!("{name} written off"))
}

async fn cut_off_groups(management: &ManagementClient, region: &str) -> Result<Vec<Served<StoreGroup>>> {
    let mut groups = management.api::<StoreGroup>().list().await?;
    groups.retain(|group| group.spec.region == region && group.status.cut_off_since.is_some());
    Ok(groups)
}

async fn losses(management: &ManagementClient, region: &str) -> Result<Vec<String>> {
    let mut losses = vec![
        "the record of machines that it has created since; look for them at their providers".to_owned(),
        "the service account tokens and client certificates of its tenant clusters, which are revoked".to_owned(),
    ];
    let groups = cut_off_groups(management, region).await?;

    for tenant in management.api::<VirtualClusterInstance>().list().await? {
        let name = format!("{}/{}", objects::project(&tenant.metadata), tenant.name());
        let store = &tenant.status.store;
        if store.region == region && store.cut_off_since.is_some() {
            losses.push(format!("later changes to the host, sleep state and nodes of {name}"));
        }
        if let Some(migration) = &store.migration
            && migration.phase != MigrationPhase::Pending
            && groups.iter().any(|group| group.name() == migration.target)
        {
            let target = &migration.target;
            losses.push(format!(
                "the move of {name} to store group {target}, with any writes that {target} has accepted; if its \
                 previous group has already erased the data, it stays in {target} and needs a restore"
            ));
        }
    }

    for project in management.api::<Project>().list().await? {
        let parts = project.status.quotas.iter().flat_map(|quotas| &quotas.allowances);
        for part in parts.filter(|part| part.region == region && part.cut_off_since.is_some()) {
            let amount = &part.amount;
            let resource = &part.resource;
            let scope = &part.scope;
            losses.push(format!(
                "its allowance of {amount} {resource} in {} ({scope})",
                project.name()
            ));
        }
    }
    Ok(losses)
}
