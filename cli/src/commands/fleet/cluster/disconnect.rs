//! `hanse cluster remove`.
//!
//! The connected cluster is deleted first. The server rejects that while it hosts tenant clusters or spaces, so they
//! never lose their agent.

use super::helm::Helm;
use super::kubernetes::{Kubernetes, Release, TargetArgs};
use crate::app::App;
use crate::client::AnyObject;
use crate::confirm::{ConfirmArgs, with_losses};
use crate::flags::TimeoutArgs;
use crate::objects;
use crate::output::progress::Step;
use crate::output::table::Table;
use crate::wait::{Progress, Wait};
use clap::Args;
use hanse_api::access::LABEL_CLUSTER_ROLE;
use hanse_api::apps::app_instance::LABEL_INSTANCE;
use hanse_api::fleet::Cluster;
use hanse_base::clock::timeout;
use hanse_local::error::{Error, ErrorClass, Result};
use std::time::Duration;

/// The effect of a removal on the cluster's former tenants.
const ROTATION_NOTE: &str = "tenant clusters that ran there now get new keys. Tell their owners to renew the service \
    account tokens and client certificates that they use outside within 30 days";

/// Options of `cluster remove`.
#[derive(Debug, Args)]
pub(crate) struct DisconnectArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// Revoke the agent without uninstalling it, for a cluster that is unreachable or an agent on a machine
    #[arg(long, conflicts_with = "force")]
    keep_agent: bool,
    /// Uninstall the agent even if Hanse has no record of this Kubernetes cluster
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    timeout: TimeoutArgs,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

/// Asks if the removal of the connected cluster lowers what tenant clusters survive.
async fn ask(app: &App, args: &DisconnectArgs) -> Result<()> {
    let name = &args.target.name;
    let api = app.management()?.api::<Cluster>().dry_run(true);
    let losses = api.delete(name).await?.unwrap_or_default();
    if losses.is_empty() {
        return Ok(());
    }

    let warning = with_losses(&format!("removing cluster {name} loses:"), &losses);
    args.confirm.show_and_ask(app, &warning, "cluster", name)
}

/// Runs `hanse cluster remove`.
pub(super) async fn disconnect(app: &App, args: &DisconnectArgs) -> Result<()> {
    let management = app.management()?;
    let name = &args.target.name;
    let resume = format!("run `hanse cluster remove {name} --force --kube-context CONTEXT`");

    if args.keep_agent {
        management.api::<Cluster>().require_exists(name).await?;
        ask(app, args).await?;
        management.api::<Cluster>().delete(name).await?;
        app.output.note(ROTATION_NOTE);
        return app.output.line(&format!(
            "cluster {name} is disconnected\nIts agent is revoked, but stays with its data and its permissions.\n\
             To remove it from a Kubernetes cluster, {resume}."
        ));
    }

    let kubernetes = Kubernetes::open(app, &args.target).await;
    let kubernetes = kubernetes.map_err(|error| error.with_hint("check --kube-context, or pass --keep-agent"))?;
    let clusters = management.api::<Cluster>().list_strictly().await?;
    check_target(name, &kubernetes.uid, args.force, &clusters)?;

    let release = kubernetes.find_release(args.target.namespace.as_deref()).await?;
    let installed = match &release {
        Some(release) => Some((release, Helm::new(&kubernetes, release).await?)),
        None => None,
    };

    ask(app, args).await?;
    let step = Step::start(app.output, &app.clock, "remove the cluster from Hanse");
    management.api::<Cluster>().delete(name).await?;
    step.done("its agent is revoked");
    app.output.note(ROTATION_NOTE);

    if let Some((release, helm)) = installed {
        let uninstall = uninstall(app, &kubernetes, release, &helm, args.timeout.timeout);
        timeout(&*app.clock, args.timeout.timeout, uninstall)
            .await
            .unwrap_or_else(|_elapsed| Err(Error::new(ErrorClass::TimedOut, "the agent is not fully uninstalled")))
            .map_err(|error| error.with_hint(format!("to continue, {resume}")))?;
    } else {
        app.output.note("found no agent to uninstall");
    }

    app.output.line(&format!("cluster {name} is disconnected"))?;
    print_remaining(app, &kubernetes, release.as_ref()).await
}

/// Fails unless the Kubernetes cluster `uid` is the connected cluster `name`. With `force`, it is enough that nothing
/// contradicts this.
fn check_target(name: &str, uid: &str, force: bool, clusters: &[Cluster]) -> Result<()> {
    let conflict = |message: String| {
        Err(Error::new(ErrorClass::Conflict, message).with_hint("check --kube-context, or pass --keep-agent"))
    };
    let recorded = clusters
        .iter()
        .find(|c| c.name() == name)
        .map(|c| c.status.kubernetes_uid.as_str());
    let connected_as = clusters
        .iter()
        .find(|c| c.status.kubernetes_uid.as_str() == uid)
        .map(Cluster::name);

    let hint = "to uninstall the agent in this context anyway, pass --force";
    match (connected_as, recorded) {
        (Some(other), _) if other == name => Ok(()),
        (Some(other), _) => conflict(format!(
            "this Kubernetes cluster is connected as {other}, not as {name}"
        )),
        (None, None | Some("")) if force => Ok(()),
        (None, None) => Err(Error::not_found(format!("there is no cluster {name:?}")).with_hint(hint)),
        (None, Some("")) => Err(
            Error::usage(format!("no agent of {name} has identified its Kubernetes cluster"))
                .with_hint(format!("{hint}; to uninstall nothing, pass --keep-agent")),
        ),
        (None, Some(_)) => conflict(format!("{name} is another Kubernetes cluster")),
    }
}

/// Removes the release, the objects that the agent has created, and last its state, by which a later run finds the
/// release.
async fn uninstall(
    app: &App,
    kubernetes: &Kubernetes,
    release: &Release,
    helm: &Helm<'_>,
    limit: Duration,
) -> Result<()> {
    let mut step = Step::start(app.output, &app.clock, "uninstall the agent");
    helm.uninstall(limit).await?;

    let rbac = "/apis/rbac.authorization.k8s.io/v1";
    let leases = format!("/apis/coordination.k8s.io/v1/namespaces/{}/leases", release.namespace);
    let of_release = release.selector();
    let created_by_agent = format!("hanse.dev/agent={}", release.name);

    let mut delete = async |what: &str, path: &str, selector: &str| {
        step.set_status(&format!("deleting its {what}"));
        kubernetes.delete_all(path, selector).await?;

        let is_gone = async || {
            let remaining = kubernetes.list::<AnyObject>(path, selector).await?;
            if remaining.is_empty() {
                Ok(Progress::Done(()))
            } else {
                Ok(Progress::Polling(String::new()))
            }
        };
        Wait::new(&mut step, limit, |_, _| format!("the agent still has its {what}"))
            .poll(is_gone)
            .await
    };
    delete("pods", &release.path("pods"), &of_release).await?;
    delete(
        "role bindings",
        &format!("{rbac}/clusterrolebindings"),
        LABEL_CLUSTER_ROLE,
    )
    .await?;
    delete("roles", &format!("{rbac}/clusterroles"), LABEL_CLUSTER_ROLE).await?;
    delete("Lease", &leases, &created_by_agent).await?;
    delete("records", &release.path("secrets"), &created_by_agent).await?;
    delete("key", &release.path("secrets"), &of_release).await?;

    step.done(&format!("release {} in namespace {}", release.name, release.namespace));
    Ok(())
}

/// Lists the namespaces and app releases that stay, because they may contain the user's data.
async fn print_remaining(app: &App, kubernetes: &Kubernetes, release: Option<&Release>) -> Result<()> {
    let mut rows = Vec::new();
    for namespace in kubernetes.list::<AnyObject>("/api/v1/namespaces", "").await? {
        let name = namespace.name();
        let reason = if release.is_some_and(|release| release.namespace == name) {
            "it may contain objects that are not the agent's"
        } else if namespace
            .metadata
            .labels
            .keys()
            .any(|key| key.starts_with("hanse.dev/"))
        {
            "it belonged to a tenant cluster or a space"
        } else {
            continue;
        };
        rows.push((format!("namespace/{name}"), reason));
    }

    let revisions = format!("owner=helm,status!=superseded,{LABEL_INSTANCE}");
    for revision in kubernetes.list::<AnyObject>("/api/v1/secrets", &revisions).await? {
        let namespace = revision.namespace();
        let name = objects::cell(revision.metadata.labels.get("name"));
        rows.push((
            format!("release {namespace}/{name}"),
            "the app keeps running; remove it with `helm uninstall`",
        ));
    }

    rows.dedup();
    if rows.is_empty() {
        return Ok(());
    }

    let mut table = Table::new(&["STAYS", "REASON"]);
    for (object, reason) in rows {
        table.row(vec![object, reason.to_owned()]);
    }
    app.output.print(&format!("\n{}", table.render(app.output.out)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::decoded;
    use serde_json::json;

    #[test]
    fn wrong_context_is_rejected_even_with_force() {
        let clusters = [("prod", "1"), ("pending", "")]
            .map(|(name, uid)| json!({ "metadata": { "name": name }, "status": { "kubernetesUID": uid } }))
            .map(decoded);
        for (name, uid, expected) in [
            ("prod", "1", [true, true]),
            ("prod", "2", [false, false]),
            ("pending", "1", [false, false]),
            ("pending", "2", [false, true]),
            ("deleted", "2", [false, true]),
        ] {
            let allowed = [false, true].map(|force| check_target(name, uid, force, &clusters).is_ok());
            assert_eq!(allowed, expected, "{name} {uid}");
        }
    }
}
