//! `hanse upgrade` and `hanse kubernetes-versions`.

use crate::app::App;
use crate::client::ManagementClient;
use crate::client::management::path;
use crate::confirm::{ConfirmArgs, add_code};
use crate::definition_report::wait_applied;
use crate::error::{Error, ErrorClass, Result};
use crate::flags::{OutputArgs, ProjectArgs, TimeoutArgs};
use crate::objects::text;
use crate::output::progress::{Step, format_duration};
use crate::output::table::Table;
use crate::{files, tenant};
use clap::{ArgGroup, Args};
use hanse_api::kinds::{
    ANNOTATION_CHART_VERSION, ANNOTATION_KUBERNETES_VERSION, ANNOTATION_REGION, PROJECTS, VIRTUAL_CLUSTER_INSTANCES,
};
use hanse_api::kubernetes_version::{Selector, Version};
use hanse_api::name::project_namespace;
use hanse_api::resources::Cluster;
use hanse_api::resources::InstanceKind;
use hanse_api::tenant_config::{TenantConfig, helm};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::path::PathBuf;
use std::time::Duration;

/// Interval between polls while waiting.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum number of attempts to update a tenant cluster that others change meanwhile.
const MAX_UPDATE_ATTEMPTS: u32 = 8;
/// Maximum number of places in a `vcluster.yaml` that are tried as the place of its version.
const MAX_OCCURRENCES: usize = 16;

/// Options of `upgrade`.
#[derive(Clone, Debug, Args)]
#[command(group(ArgGroup::new("change").args(["kubernetes", "chart_version", "values"]).required(true).multiple(true)))]
pub(crate) struct UpgradeArgs {
    /// Name of the tenant cluster
    name: String,
    #[command(flatten)]
    project: ProjectArgs,
    /// Kubernetes version, such as 1.34 or 1.34.3 (see `hanse kubernetes-versions`)
    #[arg(long, value_name = "VERSION", value_parser = parse_version)]
    kubernetes: Option<String>,
    /// Version of the vCluster chart, such as 0.36.2 (only with the helm runtime)
    #[arg(long, value_name = "VERSION", value_parser = parse_chart_version)]
    chart_version: Option<String>,
    /// vcluster.yaml that replaces the current one (not for a tenant cluster with a template)
    #[arg(short = 'f', long, value_name = "FILE")]
    values: Option<PathBuf>,
    /// Do not wait for the upgrade to finish
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    timeout: TimeoutArgs,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

/// Options of `kubernetes-versions`.
#[derive(Clone, Debug, Args)]
pub(crate) struct VersionsArgs {
    #[command(flatten)]
    project: ProjectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Parses the value of a `--kubernetes` flag.
pub(crate) fn parse_version(text: &str) -> std::result::Result<String, String> {
    let version = Selector::parse(text).map(|_| text.to_owned());
    version.ok_or_else(|| "expected a Kubernetes version such as 1.34 or 1.34.3".to_owned())
}

fn parse_chart_version(text: &str) -> std::result::Result<String, &'static str> {
    let text = text.trim_start_matches('v');
    let version = helm::parse_chart_version(text).map(|_| text.to_owned());
    version.ok_or("expected an exact chart version such as 0.36.2")
}

/// Runs `hanse upgrade`.
pub(crate) async fn upgrade(app: &App, args: &UpgradeArgs) -> Result<()> {
    let values = args.values.as_deref().map(files::read_required).transpose()?;
    let (management, name) = (app.management()?, &args.name);
    let send = |code| request(&management, args, values.as_deref(), code);
    args.confirm.send(app, (InstanceKind::Tenant, name), send).await?;
    let step = Step::start(app.output, &app.clock, &format!("upgrade of {name}"));
    if args.no_wait {
        step.done("requested; not waiting for it to finish");
        return app.output.line(&format!("upgrade of {name} requested"));
    }
    let names = (args.project.project.as_str(), name.as_str());
    wait(
        app,
        &management,
        names,
        args.kubernetes.as_deref(),
        step,
        args.timeout.timeout,
    )
    .await
}

/// Waits until a tenant cluster runs its current spec and the `requested` version, and prints the result.
pub(super) async fn wait(
    app: &App,
    management: &ManagementClient,
    (project, name): (&str, &str),
    requested: Option<&str>,
    mut step: Step,
    timeout: Duration,
) -> Result<()> {
    let deadline = app.clock.mono() + timeout;
    let details = format!("`hanse get {name} --project {project}`");
    loop {
        let vci = tenant::require(management, project, name).await?;
        tenant::require_not_terminating(&vci)?;
        let status = match progress(&vci, requested) {
            Progress::Waiting(status) => status,
            Progress::Done => {
                let warnings = wait_applied(app, management, (project, name), &mut step, timeout).await?;
                step.done("done");
                warnings.iter().for_each(|warning| app.output.note(warning));
                let version = text(&vci, "/status/kubernetesVersion");
                let chart = match text(&vci, "/status/helm/chartVersion") {
                    "" => String::new(),
                    chart => format!(" with chart {chart}"),
                };
                return app.output.line(&format!("{name} runs Kubernetes {version}{chart}"));
            }
            Progress::Asleep => {
                step.done("requested");
                return app
                    .output
                    .line(&format!("{name} is asleep; it is upgraded when it wakes"));
            }
            Progress::Failed(reason) => {
                let error = Error::failed(format!("the upgrade of tenant cluster {name} {reason}"));
                return Err(error.with_hint(format!("run {details} for details")));
            }
        };
        step.set_status(&status);
        if app.clock.mono() >= deadline {
            let waited = format_duration(timeout);
            let message = format!("tenant cluster {name} is not upgraded after {waited}: {status}");
            let hint = format!("the upgrade continues in the background; check it with {details}");
            return Err(Error::new(ErrorClass::TimedOut, message).with_hint(hint));
        }
        app.clock.sleep(POLL_INTERVAL).await;
    }
}

/// Stores the requested version and values, retrying on conflict.
async fn request(management: &ManagementClient, args: &UpgradeArgs, values: Option<&str>, code: String) -> Result<()> {
    let namespace = project_namespace(&args.project.project);
    let mut attempts = 0;
    loop {
        attempts += 1;
        let mut vci = tenant::require(management, &args.project.project, &args.name).await?;
        tenant::require_not_terminating(&vci)?;
        edit(&mut vci, args.kubernetes.as_deref(), values)?;
        if let Some(version) = &args.chart_version {
            set_chart_version(&mut vci, version)?;
        }
        add_code(&mut vci, &code);
        let kind = &VIRTUAL_CLUSTER_INSTANCES;
        match management.replace(kind, Some(&namespace), &args.name, &vci).await {
            Err(error) if error.kind() == ErrorClass::Conflict && attempts < MAX_UPDATE_ATTEMPTS => {}
            result => return result,
        }
    }
}

/// Returns the Kubernetes version that a `vcluster.yaml` sets.
fn version_in(values: &str) -> Option<String> {
    TenantConfig::parse(&hanse_api::resources::Definition::with_values(values)).kubernetes_version
}

/// Returns `values` with `version` in place of the version that they set. Comments and layout are preserved.
fn with_version(values: &str, version: &str) -> Option<String> {
    let old = version_in(values)?;
    // Without the prefix, YAML would read 1.40 as a number.
    let new = format!("v{}", version.trim_start_matches('v'));
    let places = values.match_indices(old.as_str()).take(MAX_OCCURRENCES);
    let mut edited = places.map(|(at, _)| [&values[..at], new.as_str(), &values[at + old.len()..]].concat());
    edited.find(|edited| version_in(edited).as_ref() == Some(&new))
}

/// Puts `version` and `values` into a tenant cluster. The version goes where the tenant cluster already has it.
fn edit(vci: &mut Value, version: Option<&str>, values: Option<&str>) -> Result<()> {
    let template = text(vci, "/spec/templateRef/name").to_owned();
    if values.is_some() && !template.is_empty() {
        let error = Error::usage(format!(
            "--values cannot be used: the template {template:?} defines vcluster.yaml"
        ));
        return Err(error.with_hint("use `hanse update` with --set or --template, or change the template"));
    }
    let current = text(vci, "/spec/template/helmRelease/values");
    let rewritten = version.filter(|_| values.is_none() && template.is_empty());
    let rewritten = rewritten.and_then(|version| with_version(current, version));
    let annotated = version.filter(|_| rewritten.is_none());
    if let Some(values) = rewritten.as_deref().or(values) {
        vci["spec"]["template"]["helmRelease"]["values"] = values.into();
        let annotations = vci["metadata"].get_mut("annotations").and_then(Value::as_object_mut);
        if let Some(annotations) = annotations.filter(|_| version_in(values).is_some()) {
            annotations.remove(ANNOTATION_KUBERNETES_VERSION);
        }
    }
    if let Some(version) = annotated {
        vci["metadata"]["annotations"][ANNOTATION_KUBERNETES_VERSION] = version.into();
    }
    Ok(())
}

/// Puts the chart's version into the inline definition, or into an annotation if there is a template.
fn set_chart_version(vci: &mut Value, version: &str) -> Result<()> {
    // The server explains why an external tenant cluster cannot be upgraded.
    if vci["status"]["runtime"] != "helm" && vci["spec"]["external"] != true {
        let error = Error::usage("--chart-version cannot be used: the tenant cluster does not have the helm runtime");
        return Err(error.with_hint("use --kubernetes to change its Kubernetes version"));
    }
    if !text(vci, "/spec/templateRef/name").is_empty() {
        vci["metadata"]["annotations"][ANNOTATION_CHART_VERSION] = version.into();
        return Ok(());
    }
    vci["spec"]["template"]["helmRelease"]["chart"]["version"] = version.into();
    if let Some(Value::Object(annotations)) = vci.pointer_mut("/metadata/annotations") {
        annotations.remove(ANNOTATION_CHART_VERSION);
    }
    Ok(())
}

/// Returns true unless the status of the release is about another chart version than the annotation requests.
fn is_for_annotated_chart(vci: &Value) -> bool {
    let target = match text(vci, "/status/helm/targetChartVersion") {
        "" => text(vci, "/status/helm/chartVersion"),
        target => target,
    };
    let annotated = vci["metadata"]["annotations"][ANNOTATION_CHART_VERSION].as_str();
    target.is_empty() || annotated.is_none_or(|version| version.trim_start_matches('v') == target)
}

/// State of an upgrade.
#[derive(Debug, PartialEq, Eq)]
enum Progress {
    Waiting(String),
    Done,
    Asleep,
    /// The text continues "the upgrade of the tenant cluster".
    Failed(String),
}

/// Returns the state of the upgrade to the current spec and to the `requested` version.
fn progress(vci: &Value, requested: Option<&str>) -> Progress {
    if !text(vci, "/status/sleep/sleepingSince").is_empty() {
        return Progress::Asleep;
    }
    let mut conditions = vci["status"]["conditions"].as_array().into_iter().flatten();
    let Some(condition) = conditions.find(|condition| condition["type"] == "ConfigurationApplied") else {
        return Progress::Waiting(tenant::waiting_for(vci));
    };
    let (reason, message) = (text(condition, "/reason"), text(condition, "/message"));
    // A new annotation does not change the generation, so the version shows whether the status is about this request.
    let target = match text(vci, "/status/targetKubernetesVersion") {
        "" => text(vci, "/status/kubernetesVersion"),
        target => target,
    };
    let is_for_version = requested.and_then(Selector::parse).is_none_or(|requested| {
        target.is_empty() || Version::parse(target).is_some_and(|target| requested.matches(target))
    });
    let is_for_spec = condition["observedGeneration"].as_i64() >= vci["metadata"]["generation"].as_i64();
    // A rejected request has no target.
    let is_for_chart = matches!(reason, "NotAllowed" | "InvalidVersion") || is_for_annotated_chart(vci);
    match reason {
        _ if !is_for_version || !is_for_chart || !is_for_spec => {
            Progress::Waiting("waiting for its controller".to_owned())
        }
        "Applied" if tenant::phase(vci) == "Ready" => Progress::Done,
        "Applied" => Progress::Waiting(tenant::waiting_for(vci)),
        "Upgrading" | "Pending" => Progress::Waiting(message.to_owned()),
        "RolledBack" => Progress::Failed(format!("was rolled back: {message}")),
        _ => Progress::Failed(format!("failed: {message}")),
    }
}

/// The Kubernetes versions of one connected cluster.
#[derive(Serialize)]
struct HostVersions {
    cluster: String,
    region: String,
    default: String,
    versions: Vec<String>,
}

/// Runs `hanse kubernetes-versions`.
pub(crate) async fn versions(app: &App, args: &VersionsArgs) -> Result<()> {
    #[derive(Deserialize)]
    struct ProjectClusters {
        clusters: Vec<Cluster>,
    }
    let (management, project) = (app.management()?, &args.project.project);
    tenant::require_project(&management, project).await?;
    let clusters = format!("{}/clusters", path(&PROJECTS, None, Some(project)));
    let allowed: ProjectClusters = management.fetch(&clusters).await?;
    let hosts = Vec::from_iter(allowed.clusters.into_iter().map(|mut cluster| {
        HostVersions {
            region: cluster
                .metadata
                .annotations
                .remove(ANNOTATION_REGION)
                .unwrap_or_default(),
            cluster: cluster.metadata.name,
            default: cluster.status.default_kubernetes_version,
            versions: cluster.status.kubernetes_versions,
        }
    }));
    if app.output.print_document(args.output.output, &hosts)? {
        return Ok(());
    }
    let mut table = Table::new(&["CLUSTER", "REGION", "DEFAULT", "VERSIONS"]);
    for host in hosts {
        table.row(vec![host.cluster, host.region, host.default, host.versions.join(", ")]);
    }
    app.output.print(&table.render(app.output.out))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_is_changed_where_the_tenant_cluster_has_it() {
        let yaml = |version: &str| format!("# v1.33\ncontrolPlane: {{distro: {{k8s: {{version: {version}}}}}}}\n");
        let (old, new) = (yaml("v1.33"), yaml("v1.34"));
        for (current, version, values, expected) in [
            ("", Some("1.34"), None, ("", "1.34")),
            (old.as_str(), Some("1.34"), None, (new.as_str(), "")),
            ("", None, Some(new.as_str()), (new.as_str(), "")),
            (old.as_str(), Some("1.34"), Some("{}"), ("{}", "1.34")),
            ("", None, Some("{}"), ("{}", "1.33")),
        ] {
            let mut vci = json!({
                "metadata": { "annotations": { ANNOTATION_KUBERNETES_VERSION: "1.33" } },
                "spec": { "template": { "helmRelease": { "values": current } } },
            });
            edit(&mut vci, version, values).unwrap();
            let annotation = vci["metadata"]["annotations"][ANNOTATION_KUBERNETES_VERSION].as_str();
            let actual = (
                text(&vci, "/spec/template/helmRelease/values"),
                annotation.unwrap_or_default(),
            );
            assert_eq!(actual, expected);
        }
        let mut templated = json!({ "spec": { "templateRef": { "name": "small" } } });
        assert_eq!(
            edit(&mut templated, None, Some("{}")).unwrap_err().kind(),
            ErrorClass::Usage
        );
    }

    #[test]
    fn status_of_an_earlier_request_is_not_taken_for_the_result() {
        let waiting = || Progress::Waiting("waiting for its controller".into());
        for (running, target, generation, reason, expected) in [
            ("v1.33.4", "", 2, "Applied", waiting()),
            ("v1.33.4", "1.33.9", 2, "RolledBack", waiting()),
            ("v1.34.3", "", 1, "Applied", waiting()),
            ("v1.33.4", "1.34.3", 2, "Upgrading", Progress::Waiting("m".into())),
            (
                "v1.33.4",
                "1.34.3",
                2,
                "RolledBack",
                Progress::Failed("was rolled back: m".into()),
            ),
            (
                "v1.34.3",
                "",
                2,
                "ComponentFailed",
                Progress::Failed("failed: m".into()),
            ),
            ("v1.34.3", "", 2, "Applied", Progress::Done),
        ] {
            let condition = json!({
                "type": "ConfigurationApplied", "reason": reason, "message": "m", "observedGeneration": generation,
            });
            let status = json!({
                "phase": "Ready", "kubernetesVersion": running, "targetKubernetesVersion": target,
                "conditions": [condition],
            });
            let vci = json!({ "metadata": { "generation": 2 }, "status": status });
            assert_eq!(progress(&vci, Some("1.34")), expected, "{vci}");
        }
    }
}
