//! `hanse delete`: deletes a tenant cluster and its kubeconfig contexts.

use crate::app::App;
use crate::client::ManagementClient;
use crate::client::management::path as api_path;
use crate::error::Result;
use crate::flags::{KubeconfigArgs, ProjectArgs, TimeoutArgs};
use crate::kubeconfig::store::KubeconfigStore;
use crate::kubeconfig::{ContextTarget, entries};
use crate::output::progress::Step;
use crate::tenant;
use clap::Args;
use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES;
use hanse_api::name::project_namespace;
use serde_json::json;
use std::path::Path;

/// Options of `delete`.
#[derive(Clone, Debug, Args)]
pub(crate) struct DeleteArgs {
    /// Name of the tenant cluster
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) project: ProjectArgs,
    /// Wait until the tenant cluster is deleted
    #[arg(long)]
    pub(crate) wait: bool,
    /// Do not wait for the host to stop the control plane; use this if the host is gone
    #[arg(long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) timeout: TimeoutArgs,
    #[command(flatten)]
    pub(crate) kubeconfig: KubeconfigArgs,
}

/// Runs `hanse delete`.
pub(crate) async fn delete(app: &App, args: &DeleteArgs) -> Result<()> {
    let (name, project) = (&args.name, &args.project.project);
    let management = app.management()?;
    tenant::require(&management, project, name).await?;
    let mut step = Step::start(app.output, &app.clock, &format!("deleting {name}"));
    let namespace = project_namespace(project);
    if args.force {
        let path = api_path(&VIRTUAL_CLUSTER_INSTANCES, Some(&namespace), Some(name));
        management.post(format!("{path}/forcedeletion"), &json!({})).await?;
    } else {
        management
            .delete(&VIRTUAL_CLUSTER_INSTANCES, Some(&namespace), name)
            .await?;
    }
    if args.wait {
        tenant::wait_deleted(&management, project, name, &mut step, args.timeout.timeout).await?;
        step.done("deleted");
    } else {
        step.done("deletion requested");
    }
    let target = ContextTarget::Tenant {
        project: project.clone(),
        name: name.clone(),
    };
    remove_tenant_contexts(app, &management, &[target], args.kubeconfig.path()).await?;
    app.output.line(&format!(
        "{name} {}",
        if args.wait { "deleted" } else { "is being deleted" }
    ))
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
