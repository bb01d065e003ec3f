//! `hanse delete`: deletes a tenant cluster and its kubeconfig contexts.

use super::deletion::{manual_release, release_warning};
use super::selection::SelectionArgs;
use super::undelete;
use crate::app::App;
use crate::client::ManagementClient;
use crate::confirm::{ConfirmArgs, with_losses};
use crate::flags::{KubeconfigArgs, TimeoutArgs};
use crate::kubeconfig::store::KubeconfigStore;
use crate::kubeconfig::{ContextTarget, entries};
use crate::objects;
use crate::output::progress::Step;
use crate::tenant::{self, Instance};
use crate::wait::{Progress, Wait};
use clap::Args;
use hanse_api::ObjectMeta;
use hanse_api::kinds::{FINALIZER_TENANT, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::name::project_namespace;
use hanse_api::tenants::adoption::is_released_by_deletion;
use hanse_api::tenants::deletion::retention::record_name;
use hanse_api::tenants::{DeletedVirtualCluster, VirtualClusterInstance};
use hanse_local::error::{Error, ErrorClass, Result};
use serde_json::json;
use std::path::Path;

/// Options of `delete`.
#[derive(Clone, Debug, Args)]
pub(crate) struct DeleteArgs {
    #[command(flatten)]
    tenants: SelectionArgs,
    /// Do not wait for the tenant cluster to be deleted
    #[arg(long, conflicts_with = "purge")]
    no_wait: bool,
    /// Do not wait for the host to stop the control plane; use this if the host is gone
    #[arg(long)]
    pub(crate) force: bool,
    /// Also drop its data for good, but keep its snapshots; this accepts the name or ID of a deleted one too
    #[arg(long)]
    pub(crate) purge: bool,
    #[command(flatten)]
    pub(crate) timeout: TimeoutArgs,
    #[command(flatten)]
    pub(crate) kubeconfig: KubeconfigArgs,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

/// Runs `hanse delete`.
pub(crate) async fn delete(app: &App, args: &DeleteArgs) -> Result<()> {
    args.tenants
        .for_each(app, async |tenant| delete_one(app, args, tenant).await)
        .await
}

async fn delete_one(app: &App, args: &DeleteArgs, instance: Instance<'_>) -> Result<()> {
    let management = instance.management;
    let project = instance.project;
    let name = instance.name;
    let vci = match instance.require().await {
        Err(error) if args.purge && error.kind() == ErrorClass::NotFound => {
            return purge_deleted(app, args, instance, error).await;
        }
        vci => vci?,
    };

    if args.purge {
        check_purge(management, project, name).await?;
    }
    if !args.confirm.yes {
        args.confirm
            .ask(app, &warning(instance, args, &vci).await?, "tenant cluster", name)?;
    }

    let notes = delete_instance(app, instance, args, &vci).await?;
    let target = ContextTarget::Tenant {
        project: project.to_owned(),
        name: name.to_owned(),
    };
    remove_tenant_contexts(app, management, &[target], args.kubeconfig.path()).await?;

    for note in &notes {
        app.output.note(note);
    }
    if args.force && is_released_by_deletion(&vci) {
        app.output.note(&manual_release(&vci.spec.cluster_ref.namespace));
    }

    let outcome = if args.purge {
        "purged"
    } else if args.no_wait {
        "is being deleted"
    } else {
        "deleted"
    };
    app.output.line(&format!("{name} {outcome}"))
}

/// Drops the retained data of a tenant cluster that is already deleted. Fails with `not_found` if the caller sees none.
async fn purge_deleted(app: &App, args: &DeleteArgs, instance: Instance<'_>, not_found: Error) -> Result<()> {
    let Instance {
        management,
        project,
        name,
        ..
    } = instance;
    let record = match undelete::find(management, project, name).await {
        Ok(Some(record)) => record,
        Ok(None) => return Err(not_found),
        Err(error) if error.kind() == ErrorClass::Denied => return Err(not_found),
        Err(error) => return Err(error),
    };

    let warning = format!("this drops the data of the deleted tenant cluster {name} for good");
    args.confirm.ask(app, &warning, "tenant cluster", name)?;

    let records = management.api::<DeletedVirtualCluster>().project(project);
    records.delete(record.name()).await?;
    app.output.line(&format!("{name} purged"))
}

/// Returns what the deletion removes, and whether it can be undone.
async fn warning(instance: Instance<'_>, args: &DeleteArgs, vci: &VirtualClusterInstance) -> Result<String> {
    #[derive(serde::Deserialize)]
    struct Plan {
        losses: Vec<String>,
        notice: String,
    }

    let project = instance.project;
    let name = instance.name;
    let object = instance.path();
    let plan: Plan = instance.management.fetch(&format!("{object}/deletionplan")).await?;

    let with = if plan.losses.is_empty() { "" } else { ", which has:" };
    let notice = if is_released_by_deletion(vci) {
        release_warning(&vci.spec.cluster_ref.namespace, args.force)
    } else if args.purge {
        "its data is dropped for good".to_owned()
    } else {
        plan.notice
    };
    let removed = with_losses(
        &format!("this deletes tenant cluster {project}/{name}{with}"),
        &plan.losses,
    );
    Ok(format!("{removed}\n{notice}"))
}

/// Deletes a tenant cluster, and waits as far as the options require. Returns notes on how to undo that.
async fn delete_instance(
    app: &App,
    instance: Instance<'_>,
    args: &DeleteArgs,
    vci: &VirtualClusterInstance,
) -> Result<Vec<String>> {
    let management = instance.management;
    let project = instance.project;
    let name = instance.name;

    let mut step = Step::start(app.output, &app.clock, &format!("deleting {name}"));
    let mut notes = Vec::new();
    if args.force {
        management.post(instance.path() + "/forcedeletion", &json!({})).await?;
    } else {
        notes = instance.api().delete(name).await?.unwrap_or_default();
    }
    if args.no_wait {
        step.done("deletion requested");
        return Ok(notes);
    }

    // Its data is retained before the finalizer is removed. A purge need not wait for other finalizers.
    let remains = |meta: &ObjectMeta| !args.purge || meta.finalizers.iter().any(|name| name == FINALIZER_TENANT);
    let waited = Wait::new(&mut step, args.timeout.timeout, |waited, status| {
        format!("tenant cluster {name} still exists after {waited}: {status}")
    })
    .hint("the deletion continues in the background")
    .wait_for(instance.api().lenient(true), name, async |found| {
        match found.filter(|vci| remains(&vci.metadata)) {
            None => Ok(Progress::Done(())),
            Some(vci) if vci.metadata.deletion_timestamp.is_some() => Ok(Progress::Waiting(tenant::waiting_for(&vci))),
            Some(_) => Err(Error::new(
                ErrorClass::Conflict,
                format!("tenant cluster {name} was recreated in the meantime"),
            )),
        }
    })
    .await;

    let records = management.api::<DeletedVirtualCluster>().project(project);
    let id = record_name(name, vci.metadata.uid.as_str());
    if args.purge {
        let hint = format!("its data is not purged; once it is deleted, run `hanse delete {project}/{id} --purge`");
        waited.map_err(|error| error.with_hint(hint))?;
        // An owner gets 403 for deleting a record that does not exist, and it is missing if nothing was retained.
        if records.exists(&id).await? {
            records.delete(&id).await?;
        }
        step.done("purged");
        return Ok(Vec::new());
    }

    waited?;
    step.done("deleted");
    // The caller may have been allowed to delete it without being allowed to see or restore it.
    if let Ok(Some(record)) = records.get(&id).await {
        let until = objects::cell(record.spec.expires);
        notes = vec![format!(
            "its API objects are kept until {until}; restore it with `hanse undelete {name} --project {project}`"
        )];
    }
    Ok(notes)
}

/// Fails unless the caller may purge the tenant cluster, which its owner and the project's administrators may.
///
/// Other users cannot see the record, so the purge would appear to succeed.
async fn check_purge(management: &ManagementClient, project: &str, name: &str) -> Result<()> {
    let attributes = json!({
        "namespace": project_namespace(project), "group": VIRTUAL_CLUSTER_INSTANCES.group,
        "resource": VIRTUAL_CLUSTER_INSTANCES.plural, "name": name, "verb": "*",
    });
    if crate::commands::access::auth::review_access(management, &attributes, None)
        .await?
        .allowed
    {
        return Ok(());
    }
    let message = format!("only the owner of {name} and the administrators of project {project} can purge it");
    Err(Error::new(ErrorClass::Denied, message).with_hint("delete it without --purge"))
}

/// Removes the contexts of deleted tenant clusters from the kubeconfig.
pub(crate) async fn remove_tenant_contexts(
    app: &App,
    management: &ManagementClient,
    deleted: &[ContextTarget],
    kubeconfig: Option<&Path>,
) -> Result<()> {
    let server = management.http().base().to_string();
    let changes = KubeconfigStore::find(kubeconfig, &app.clock)?
        .change(|config| {
            // Another installation may have a tenant cluster of the same name, so remove only this installation's
            // contexts.
            let user = entries::user_name(&server);
            entries::remove_contexts(config, |context, cluster| {
                deleted.iter().any(|target| target.owns(context, cluster)) && entries::uses_user(config, context, &user)
            })
        })
        .await?;
    if !changes.is_empty() {
        app.output.note("removed its contexts from the kubeconfig");
    }
    Ok(())
}
