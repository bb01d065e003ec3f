//! `hanse tenant adopt` and `hanse space adopt`: take over a running vCluster, or a namespace, where it is.

use super::definition::explain_refusal;
use crate::app::App;
use crate::client::management::percent_encode;
use crate::client::{ManagementClient, Served};
use crate::confirm::{ConfirmArgs, with_losses};
use crate::flags::{self, OutputArgs, ProjectArgs, TimeoutArgs};
use crate::output::progress::Step;
use crate::output::table::sanitize;
use crate::tenant::{self, Instance};
use crate::wait::{Progress, Wait};
use clap::Args;
use hanse_api::fleet::Cluster;
use hanse_api::meta::Object;
use hanse_api::tenants::adoption::{AdoptionPlan, DeletionPolicy};
use hanse_api::tenants::virtual_cluster_instance::host;
use hanse_api::tenants::{InstanceKind, VirtualClusterInstance};
use hanse_local::error::{Error, ErrorClass, Result};

/// Options of both commands.
#[derive(Debug, Args)]
pub(crate) struct AdoptArgs {
    /// Name that it gets in the project
    #[arg(value_name = flags::NAME, value_parser = flags::parse_name)]
    name: String,
    #[command(flatten)]
    project: ProjectArgs,
    /// Connected cluster in which it runs
    #[arg(long, value_name = "NAME")]
    cluster: String,
    /// Its namespace in that cluster
    #[arg(long, value_name = "NAME")]
    namespace: String,
    /// Let a later deletion delete the namespace with its volumes, instead of releasing it; this cannot be undone
    #[arg(long)]
    delete_with_namespace: bool,
    /// Only show what would change, and which pods could not be created again
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    timeout: TimeoutArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs either command. `template` is that of a space. A repeat continues an earlier adoption of the same namespace.
pub(crate) async fn adopt(app: &App, kind: InstanceKind, args: &AdoptArgs, template: Option<&str>) -> Result<()> {
    let management = &app.management()?;
    let project = &args.project.project;
    let name = &args.name;
    tenant::require_project(management, project).await?;
    let instance = Instance {
        kind,
        ..Instance::tenant(management, project, name)
    };

    let existing = instance.api().get(name).await?;
    let is_repeat = !args.dry_run && existing.is_some_and(|existing| args.is_carried_out_by(&existing));
    if !is_repeat {
        let plan = fetch_plan(app, management, kind, args).await?;
        let object = adopter(&plan, args, template);
        if let Err(error) = instance.api().dry_run(true).create(&object).await {
            return Err(explain_refusal(management, kind, &object, error).await);
        }
        if args.dry_run {
            return app.output.show(args.output.output, &plan, &describe(&plan));
        }

        app.output.note(&describe(&plan));
        if !plan.rejected_pods.is_empty() {
            let warning = "the pods above keep running, but cannot start again after a sleep, an eviction or a rollout";
            args.confirm.ask(app, warning, &kind.to_string(), name)?;
        }
        instance.api().create(&object).await?;
    }

    if let Err(error) = wait_until_adopted(app, instance, args).await {
        if is_repeat {
            return Err(error);
        }
        // Its policy is still `Release`, so the deletion undoes whatever has happened.
        instance.api().delete(name).await?;
        return Err(error.with_hint("the adoption is being undone, and the workloads keep running"));
    }

    if args.delete_with_namespace {
        let allow = |adopted: &mut VirtualClusterInstance| {
            if let Some(adoption) = &mut adopted.spec.adoption {
                adoption.deletion_policy = DeletionPolicy::Delete;
            }
        };
        instance.api().update_with(name, allow).await?;
    }

    let connect = match kind {
        InstanceKind::Tenant => "hanse connect",
        InstanceKind::Space => "hanse space connect",
    };
    let text = format!("{name} adopted; use it with `{connect} {name} --project {project}`");
    app.output.show(args.output.output, &instance.require().await?, &text)
}

impl AdoptArgs {
    fn is_carried_out_by(&self, existing: &VirtualClusterInstance) -> bool {
        existing.spec.adoption.is_some()
            && existing.metadata.deletion_timestamp.is_none()
            && host(existing) == self.cluster
            && existing.spec.cluster_ref.namespace == self.namespace
    }
}

/// Returns the plan, or an error if it does not allow an instance of `kind`.
async fn fetch_plan(
    app: &App,
    management: &ManagementClient,
    kind: InstanceKind,
    args: &AdoptArgs,
) -> Result<AdoptionPlan> {
    let namespace = &args.namespace;
    let cluster = management.api::<Cluster>().path(&args.cluster);
    let path = format!("{cluster}/adoptionplan?namespace={}", percent_encode(namespace));

    let step = Step::start(app.output, &app.clock, &format!("examining namespace {namespace}"));
    let plan: AdoptionPlan = management.fetch(&path).await?;
    step.done("done");

    if !plan.blockers.is_empty() {
        let message = with_losses(&format!("namespace {namespace} cannot be adopted:"), &plan.blockers);
        return Err(Error::new(ErrorClass::Conflict, message));
    }
    if plan.kind() == kind {
        return Ok(plan);
    }

    let (has, hint) = match plan.kind() {
        InstanceKind::Tenant => ("a", "use `hanse tenant adopt`"),
        InstanceKind::Space => ("no", "use `hanse space adopt`"),
    };
    Err(Error::new(
        ErrorClass::Conflict,
        format!("namespace {namespace} has {has} vCluster"),
    )
    .with_hint(hint))
}

/// Returns the instance that carries out `plan`.
fn adopter(plan: &AdoptionPlan, args: &AdoptArgs, template: Option<&str>) -> VirtualClusterInstance {
    let mut spec = plan.spec(&args.cluster);
    if let Some(template) = template {
        template.clone_into(&mut spec.template_ref.get_or_insert_default().name);
    }
    Object::new(plan.kind().instances(), "", &args.name, spec)
}

fn describe(plan: &AdoptionPlan) -> String {
    let adoption = &plan.adoption;
    let subject = match plan.kind() {
        InstanceKind::Space => format!("namespace {}", plan.namespace),
        InstanceKind::Tenant => format!(
            "vCluster {} (chart {}, Kubernetes {})",
            plan.release, adoption.chart_version, adoption.kubernetes_version
        ),
    };
    let heading = format!("adopting {subject} restarts no pod, and changes this:");
    let mut sections = vec![with_losses(&sanitize(heading), &plan.changes)];

    let rejected = Vec::from_iter(
        plan.rejected_pods
            .iter()
            .map(|pod| format!("{}: {}", pod.name, pod.reason)),
    );
    for (heading, lines) in [
        ("pods that could not be created again:", &rejected),
        ("warnings:", &plan.warnings),
    ] {
        if !lines.is_empty() {
            sections.push(with_losses(heading, lines));
        }
    }
    sections.join("\n")
}

/// Returns how far the adoption by `instance` is, or the reason why waiting does not help.
fn progress(kind: InstanceKind, instance: &VirtualClusterInstance) -> std::result::Result<Progress<()>, &str> {
    let status = &instance.status;
    let has_served = status.helm.as_ref().is_some_and(|release| release.applied.is_some());
    // The agent adopts a space even while it sleeps, but a vCluster only while it should run.
    let needs_wake = kind == InstanceKind::Tenant && !has_served;

    match tenant::phase(instance) {
        "Sleeping" if needs_wake => Err("it was put to sleep first; keep it awake, and repeat this command"),
        "Ready" | "Sleeping" => Ok(Progress::Done(())),
        "Failed" | "Terminating" => Err(status.message.as_str()),
        _ => Ok(Progress::Waiting(status.message.clone())),
    }
}

async fn wait_until_adopted(app: &App, instance: Instance<'_>, args: &AdoptArgs) -> Result<()> {
    let Instance { kind, name, .. } = instance;
    let check = |found: Option<Served<VirtualClusterInstance>>| {
        let Some(found) = found else {
            return Err(Error::failed(format!("{kind} {name} was deleted")));
        };
        progress(kind, &found).map_err(|reason| Error::failed(format!("{kind} {name} is not adopted: {reason}")))
    };

    let mut step = Step::start(app.output, &app.clock, &format!("adopting {name}"));
    Wait::new(&mut step, args.timeout.timeout, |waited, status| {
        format!("{kind} {name} is not adopted after {waited}: {status}")
    })
    .wait_for(instance.api(), name, async |found| check(found))
    .await?;

    step.done("ready");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::fleet::intent::HelmConfig;
    use hanse_api::tenants::Phase;

    #[test]
    fn sleeping_vcluster_is_adopted_only_if_it_has_served() {
        let mut instance = VirtualClusterInstance::default();
        instance.status.phase = Phase::Sleeping;
        assert!(matches!(
            progress(InstanceKind::Space, &instance),
            Ok(Progress::Done(()))
        ));
        assert!(progress(InstanceKind::Tenant, &instance).is_err());

        instance.status.helm = Some(Box::default());
        assert!(progress(InstanceKind::Tenant, &instance).is_err());

        instance.status.helm.as_mut().unwrap().applied = Some(HelmConfig::default());
        assert!(matches!(
            progress(InstanceKind::Tenant, &instance),
            Ok(Progress::Done(()))
        ));
    }
}
