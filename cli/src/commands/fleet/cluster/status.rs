//! `hanse cluster list` and `hanse cluster get`.

use super::diagnosis::describe;
use super::kubernetes::{Kubernetes, TargetArgs};
use crate::app::App;
use crate::flags::OutputArgs;
use crate::objects;
use crate::output::Format;
use crate::output::table::{Table, sanitize};
use clap::Args;
use hanse_api::Conditions as _;
use hanse_api::fleet::Cluster;
use hanse_api::fleet::cluster::AGENT_ENROLLED;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::virtual_cluster_instance::host;
use hanse_local::error::{Error, Result};

/// Options of `cluster get`.
#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Returns the cluster's region, or an empty string.
pub(super) fn region(cluster: &Cluster) -> &str {
    &cluster.spec.region
}

/// Returns what the servers know about why the cluster is offline, as `Reason: message`.
pub(super) fn offline_reason(cluster: &Cluster) -> Option<String> {
    let status = &cluster.status;
    let rejection = status.conditions.find(AGENT_ENROLLED).filter(|c| c.is_false());
    let (reason, message) = rejection.map_or((&status.reason, &status.message), |c| (&c.reason, &c.message));
    (!status.online).then(|| match reason.as_str() {
        "" => "NoAgentYet: no agent has connected yet".to_owned(),
        _ => describe(reason, message),
    })
}

/// Runs `hanse cluster list`.
pub(super) async fn list(app: &App, format: Format) -> Result<()> {
    let management = app.management()?;
    let clusters = management.api::<Cluster>().list().await?;
    let tenants = management.api::<VirtualClusterInstance>().list().await?;

    let mut headers = vec!["NAME", "REGION", "STATUS", "RUNTIME", "TENANTS", "AGENT", "AGE"];
    if format == Format::Wide {
        headers.push("MESSAGE");
    }
    let table = Table::of(&headers, &clusters, |cluster| {
        let name = cluster.name();
        let state = offline_reason(cluster).unwrap_or_else(|| "Online".to_owned());
        let (reason, message) = state.split_once(": ").unwrap_or((&state, ""));
        vec![
            name.to_owned(),
            region(cluster).to_owned(),
            reason.to_owned(),
            runtimes(cluster),
            tenants.iter().filter(|t| host(t) == name).count().to_string(),
            cluster.status.agent_version.clone(),
            objects::age(&cluster.metadata, app.clock.wall()),
            message.to_owned(),
        ]
    });
    app.output.list(format, &clusters, &table)
}

fn runtimes(cluster: &Cluster) -> String {
    Vec::from_iter(cluster.status.runtimes().map(|runtime| runtime.to_string())).join(",")
}

/// Runs `hanse cluster get`.
pub(super) async fn status(app: &App, args: &StatusArgs) -> Result<()> {
    let management = app.management()?;
    let target = &args.target;
    let cluster = management.api::<Cluster>().require(&target.name).await?;
    if app.output.print_document(args.output.output, &cluster)? {
        return Ok(());
    }

    let field = |label: &str, value: &str| app.output.line(&format!("{label:<16}{}", sanitize(value.to_owned())));
    field("Name:", &target.name)?;
    field("Region:", region(&cluster))?;
    field("Status:", offline_reason(&cluster).as_deref().unwrap_or("Online"))?;
    field("Runtime:", &runtimes(&cluster))?;
    field("Kubernetes UID:", &cluster.status.kubernetes_uid)?;
    field("Agent version:", &cluster.status.agent_version)?;
    if target.kube_context.is_some() || target.kubeconfig.path().is_some() {
        field("Agent pod:", &pod_status(app, target, &cluster).await?)?;
    } else if !cluster.status.online {
        field("Agent pod:", "pass --kube-context to inspect it")?;
    }

    let mut table = Table::new(&["CONDITION", "STATUS", "REASON", "MESSAGE"]);
    for c in cluster.into_inner().status.conditions {
        table.row(vec![c.kind, c.status.to_string(), c.reason, c.message]);
    }
    app.output.print(&format!("\n{}", table.render(app.output.out)))
}

async fn pod_status(app: &App, target: &TargetArgs, cluster: &Cluster) -> Result<String> {
    let kubernetes = Kubernetes::open(app, target).await?;
    if !["", &kubernetes.uid].contains(&cluster.status.kubernetes_uid.as_str()) {
        let message = format!("the context {} is not the cluster {}", kubernetes.context, target.name);
        return Err(Error::usage(message).with_hint("check --kube-context"));
    }
    let Some(release) = kubernetes.find_release(target.namespace.as_deref()).await? else {
        return Ok("not installed; run `hanse cluster add`".to_owned());
    };
    let problem = kubernetes.agent_problem(&release, cluster.status.online).await?;
    Ok(problem.unwrap_or_else(|| format!("running in namespace {}", release.namespace)))
}
