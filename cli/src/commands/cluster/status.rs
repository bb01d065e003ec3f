//! `hanse cluster list` and `hanse cluster status`.

use super::diagnosis::{condition, describe};
use super::kubernetes::{Kubernetes, TargetArgs};
use crate::app::App;
use crate::error::{Error, Result};
use crate::flags::OutputArgs;
use crate::objects::{self, text};
use crate::output::Format;
use crate::output::table::{Table, sanitize};
use crate::tenant;
use clap::Args;
use hanse_api::kinds::{ANNOTATION_REGION, CLUSTERS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::resources::cluster::AGENT_ENROLLED;
use serde_json::Value;

/// Options of `cluster status`.
#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Returns true if the cluster's agent is connected.
pub(super) fn is_online(cluster: &Value) -> bool {
    cluster["status"]["online"] == true
}

/// Returns the cluster's region, or an empty string.
pub(super) fn region(cluster: &Value) -> &str {
    cluster["metadata"]["annotations"][ANNOTATION_REGION]
        .as_str()
        .unwrap_or_default()
}

/// Returns the UID that the cluster's agent has stated, or an empty string.
pub(super) fn kubernetes_uid(cluster: &Value) -> &str {
    text(cluster, "/status/kubernetesUID")
}

/// Returns what the servers know about why the cluster is offline, as `Reason: message`.
pub(super) fn offline_reason(cluster: &Value) -> Option<String> {
    let state = condition(cluster, AGENT_ENROLLED, "False").unwrap_or(&cluster["status"]);
    (!is_online(cluster)).then(|| match text(state, "/reason") {
        "" => "NoAgentYet: no agent has connected yet".to_owned(),
        _ => describe(state),
    })
}

/// Runs `hanse cluster list`.
pub(super) async fn list(app: &App, format: Format) -> Result<()> {
    let management = app.management()?;
    let (clusters, tenants): (Vec<Value>, Vec<Value>) = futures::try_join!(
        management.list(&CLUSTERS, None),
        management.list(&VIRTUAL_CLUSTER_INSTANCES, None)
    )?;
    let mut headers = vec!["NAME", "REGION", "STATUS", "RUNTIME", "TENANTS", "AGENT", "AGE"];
    if format == Format::Wide {
        headers.push("MESSAGE");
    }
    objects::print_objects(app, &clusters, format, &headers, |cluster| {
        let name = objects::name(cluster);
        let state = offline_reason(cluster).unwrap_or_else(|| "Online".to_owned());
        let (reason, message) = state.split_once(": ").unwrap_or((&state, ""));
        vec![
            name.to_owned(),
            region(cluster).to_owned(),
            reason.to_owned(),
            text(cluster, "/status/runtime").to_owned(),
            tenants.iter().filter(|t| tenant::host(t) == name).count().to_string(),
            text(cluster, "/status/agentVersion").to_owned(),
            objects::age(cluster, app.clock.wall()),
            message.to_owned(),
        ]
    })
}

/// Runs `hanse cluster status`.
pub(super) async fn status(app: &App, args: &StatusArgs) -> Result<()> {
    let (management, target) = (app.management()?, &args.target);
    let Some(cluster) = management.get::<Value>(&CLUSTERS, None, &target.name).await? else {
        return Err(objects::not_found_error(&management, &CLUSTERS, "cluster", &target.name).await);
    };
    if app.output.print_document(args.output.output, &cluster)? {
        return Ok(());
    }
    let field = |label: &str, value: &str| app.output.line(&format!("{label:<16}{}", sanitize(value.to_owned())));
    field("Name:", &target.name)?;
    field("Region:", region(&cluster))?;
    field("Status:", offline_reason(&cluster).as_deref().unwrap_or("Online"))?;
    field("Runtime:", text(&cluster, "/status/runtime"))?;
    field("Kubernetes UID:", kubernetes_uid(&cluster))?;
    field("Agent version:", text(&cluster, "/status/agentVersion"))?;
    if target.kube_context.is_some() || target.kubeconfig.path().is_some() {
        field("Agent pod:", &pod_status(app, target, &cluster).await?)?;
    } else if !is_online(&cluster) {
        field("Agent pod:", "pass --kube-context to inspect it")?;
    }
    let mut table = Table::new(&["CONDITION", "STATUS", "REASON", "MESSAGE"]);
    for condition in cluster["status"]["conditions"].as_array().into_iter().flatten() {
        table.row(
            ["/type", "/status", "/reason", "/message"]
                .map(|field| text(condition, field).to_owned())
                .into(),
        );
    }
    app.output.print(&format!("\n{}", table.render(app.output.out)))
}

async fn pod_status(app: &App, target: &TargetArgs, cluster: &Value) -> Result<String> {
    let kubernetes = Kubernetes::open(app, target).await?;
    if !["", &kubernetes.uid].contains(&kubernetes_uid(cluster)) {
        let message = format!("the context {} is not the cluster {}", kubernetes.context, target.name);
        return Err(Error::usage(message).with_hint("check --kube-context"));
    }
    let Some(release) = kubernetes.find_release(target.namespace.as_deref()).await? else {
        return Ok("not installed; run `hanse cluster connect`".to_owned());
    };
    let problem = kubernetes.agent_problem(&release, is_online(cluster)).await?;
    Ok(problem.unwrap_or_else(|| format!("running in namespace {}", release.namespace)))
}
