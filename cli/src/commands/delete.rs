//! `hanse delete`: deletes a tenant cluster and its kubeconfig contexts.

use super::undelete;
use crate::app::App;
use crate::client::ManagementClient;
use crate::client::management::path as api_path;
use crate::confirm::{ConfirmArgs, with_losses};
use crate::error::{Error, ErrorClass, Result};
use crate::flags::{KubeconfigArgs, ProjectArgs, TimeoutArgs};
use crate::kubeconfig::store::KubeconfigStore;
use crate::kubeconfig::{ContextTarget, entries};
use crate::objects::{self, text};
use crate::output::progress::Step;
use crate::tenant;
use clap::Args;
use hanse_api::deletion::retention::record_name;
use hanse_api::kinds::{DELETED_VIRTUAL_CLUSTERS, FINALIZER_TENANT, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::name::project_namespace;
use serde_json::{Value, json};
use std::path::Path;

/// Options of `delete`.
#[derive(Clone, Debug, Args)]
pub(crate) struct DeleteArgs {
    /// Name of the tenant cluster; with --purge, also the name or ID of a deleted one
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) project: ProjectArgs,
    /// Wait until the tenant cluster is deleted
    #[arg(long)]
    pub(crate) wait: bool,
    /// Do not wait for the host to stop the control plane; use this if the host is gone
    #[arg(long)]
    pub(crate) force: bool,
    /// Also drop its data for good, so that `undelete` cannot restore it; its snapshots are kept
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
    let (name, project) = (&args.name, &args.project.project);
    let management = app.management()?;
    let vci = match tenant::require(&management, project, name).await {
        Err(error) if args.purge && error.kind() == ErrorClass::NotFound => {
            let found = undelete::find(&management, project, name).await;
            let record = match found {
                Err(denied) if denied.kind() == ErrorClass::Denied => return Err(error),
                found => found?.ok_or(error)?,
            };
            let warning = format!("this drops the data of the deleted tenant cluster {name} for good");
            args.confirm.ask(app, &warning, "tenant cluster", name)?;
            purge(&management, project, objects::name(&record)).await?;
            return app.output.line(&format!("{name} purged"));
        }
        vci => vci?,
    };
    if args.purge {
        check_purge(&management, project, name).await?;
    }
    if !args.confirm.yes {
        args.confirm
            .ask(app, &warning(&management, args).await?, "tenant cluster", name)?;
    }
    let notes = delete_instance(app, &management, args, &vci).await?;
    let target = ContextTarget::Tenant {
        project: project.clone(),
        name: name.clone(),
    };
    remove_tenant_contexts(app, &management, &[target], args.kubeconfig.path()).await?;
    notes.iter().for_each(|note| app.output.note(note));
    let outcome = match (args.purge, args.wait) {
        (true, _) => "purged",
        (false, true) => "deleted",
        (false, false) => "is being deleted",
    };
    app.output.line(&format!("{name} {outcome}"))
}

/// Returns what the deletion removes, and whether it can be undone.
async fn warning(management: &ManagementClient, args: &DeleteArgs) -> Result<String> {
    #[derive(serde::Deserialize)]
    struct Plan {
        losses: Vec<String>,
        notice: String,
    }
    let (name, namespace) = (&args.name, project_namespace(&args.project.project));
    let object = api_path(&VIRTUAL_CLUSTER_INSTANCES, Some(&namespace), Some(name));
    let plan: Plan = management.fetch(&format!("{object}/deletionplan")).await?;
    let with = if plan.losses.is_empty() { "" } else { ", which has:" };
    let notice = if args.purge {
        "its data is dropped for good"
    } else {
        &plan.notice
    };
    let removed = with_losses(&format!("this deletes tenant cluster {name}{with}"), &plan.losses);
    Ok(format!("{removed}\n{notice}"))
}

/// Deletes a tenant cluster, and waits as far as the options require. Returns notes on how to undo that.
async fn delete_instance(
    app: &App,
    management: &ManagementClient,
    args: &DeleteArgs,
    vci: &Value,
) -> Result<Vec<String>> {
    let (name, project) = (&args.name, &args.project.project);
    let mut step = Step::start(app.output, &app.clock, &format!("deleting {name}"));
    let namespace = project_namespace(project);
    let mut notes = Vec::new();
    if args.force {
        let path = api_path(&VIRTUAL_CLUSTER_INSTANCES, Some(&namespace), Some(name));
        management.post(format!("{path}/forcedeletion"), &json!({})).await?;
    } else {
        let warnings = management.delete_with_warnings(&VIRTUAL_CLUSTER_INSTANCES, Some(&namespace), name);
        notes = warnings.await?.unwrap_or_default();
    }
    if !(args.wait || args.force || args.purge) {
        step.done("deletion requested");
        return Ok(notes);
    }
    // Its data is retained before the finalizer is removed. Only --wait waits for other finalizers too.
    let is_done = |vci: &Value| {
        let finalizers = vci["metadata"]["finalizers"].as_array();
        !args.wait && !finalizers.is_some_and(|all| all.iter().any(|finalizer| finalizer == FINALIZER_TENANT))
    };
    let waited = tenant::wait_deleted(management, project, name, &mut step, args.timeout.timeout, is_done).await;
    let id = record_name(name, text(vci, "/metadata/uid"));
    if args.purge {
        let hint = format!("its data is not purged; once it is deleted, run `hanse delete {id} --purge`");
        waited.map_err(|error| error.with_hint(hint))?;
        // An owner gets 403 for deleting a record that does not exist, and it is missing if nothing was retained.
        let record = management
            .get::<Value>(&DELETED_VIRTUAL_CLUSTERS, Some(&namespace), &id)
            .await?;
        if record.is_some() {
            purge(management, project, &id).await?;
        }
        step.done("purged");
        return Ok(Vec::new());
    }
    waited?;
    step.done("deleted");
    // The caller may have been allowed to delete it without being allowed to see or restore it.
    let record = management
        .get::<Value>(&DELETED_VIRTUAL_CLUSTERS, Some(&namespace), &id)
        .await;
    if let Ok(Some(record)) = record {
        let until = text(&record, "/spec/expires");
        notes = vec![format!(
            "its data is kept until {until}; restore it with `hanse undelete {name} --project {project}`"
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
    let path = "/kubernetes/management/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
    let reply = management
        .post(
            path.to_owned(),
            &json!({ "spec": { "resourceAttributes": attributes } }),
        )
        .await?;
    if management.parse::<Value>(&reply)?["status"]["allowed"] == true {
        return Ok(());
    }
    let message = format!("only the owner of {name} and the administrators of project {project} can purge it");
    Err(Error::new(ErrorClass::Denied, message).with_hint("delete it without --purge"))
}

/// Deletes the record of a deleted tenant cluster, which drops its data.
async fn purge(management: &ManagementClient, project: &str, id: &str) -> Result<()> {
    let namespace = project_namespace(project);
    management
        .delete(&DELETED_VIRTUAL_CLUSTERS, Some(&namespace), id)
        .await
        .map(drop)
}

/// Removes the contexts of deleted tenant clusters from the kubeconfig.
pub(super) async fn remove_tenant_contexts(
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
