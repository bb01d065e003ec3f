//! `hanse upgrade` and `hanse tenant versions`.

use crate::app::App;
use crate::commands::nodes::rollout;
use crate::confirm::ConfirmArgs;
use crate::flags::{self, OutputArgs, ProjectArgs, TimeoutArgs};
use crate::objects;
use crate::output::progress::Step;
use crate::output::table::Table;
use crate::tenant::{self, Instance};
use crate::wait::{Progress, Wait};
use clap::{ArgGroup, Args};
use hanse_api::Conditions as _;
use hanse_api::fleet::Cluster;
use hanse_api::fleet::intent::Runtime;
use hanse_api::tenants::config::{TenantConfig, helm};
use hanse_api::tenants::kubernetes_version::{Selector, Version};
use hanse_api::tenants::loss::ANNOTATION_CONFIRM;
use hanse_api::tenants::version_catalog::{Catalog, Download, KubernetesVersion, Withdrawal, end_of_life};
use hanse_api::tenants::virtual_cluster_instance::POOLS_HELD;
use hanse_api::tenants::virtual_cluster_instance::template_name;
use hanse_api::tenants::{Definition, InstanceKind, VirtualClusterInstance};
use hanse_local::error::{Error, ErrorClass, Result};
use hanse_local::files;
use serde::Serialize;
use std::path::PathBuf;
use std::time::Duration;

/// Maximum number of places in a `vcluster.yaml` that are tried as the place of its version.
const MAX_OCCURRENCES: usize = 16;

/// Options of `upgrade`.
#[derive(Clone, Debug, Args)]
#[command(group(ArgGroup::new("change").args(["kubernetes", "chart_version"]).required(true).multiple(true)))]
pub(crate) struct UpgradeArgs {
    /// Name of the tenant cluster
    #[arg(value_name = flags::TENANT, value_parser = flags::parse_name)]
    name: String,
    #[command(flatten)]
    project: ProjectArgs,
    /// Kubernetes version, such as 1.34 or 1.34.3 (see `hanse tenant versions`)
    #[arg(long, value_name = "VERSION", value_parser = parse_version)]
    kubernetes: Option<String>,
    /// Version of the vCluster chart, such as 0.36.2 (only with the helm runtime)
    #[arg(long, value_name = "VERSION", value_parser = parse_chart_version)]
    chart_version: Option<String>,
    /// vcluster.yaml that the new version needs (not with a template); `hanse update` changes it on its own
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

/// Options of `tenant versions`.
#[derive(Clone, Debug, Args)]
pub(crate) struct VersionsArgs {
    #[command(flatten)]
    project: ProjectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Parses the value of a `--kubernetes` flag.
pub(crate) fn parse_version(text: &str) -> std::result::Result<String, &'static str> {
    let version = Selector::parse(text).map(|_| text.to_owned());
    version.ok_or("expected a Kubernetes version such as 1.34 or 1.34.3")
}

fn parse_chart_version(text: &str) -> std::result::Result<String, &'static str> {
    let text = text.trim_start_matches('v');
    let version = helm::parse_chart_version(text).map(|_| text.to_owned());
    version.ok_or("expected an exact chart version such as 0.36.2")
}

/// Runs `hanse upgrade`.
pub(crate) async fn upgrade(app: &App, args: &UpgradeArgs) -> Result<()> {
    let values = args.values.as_deref().map(files::read_required).transpose()?;
    let management = app.management()?;
    let name = &args.name;
    let instance = Instance::tenant(&management, &args.project.project, name);

    let values = values.as_deref();
    let old_generation = instance.require().await?.metadata.generation;
    let send = |code: String| {
        instance.update(false, move |vci| {
            edit(vci, args.kubernetes.as_deref(), values)?;
            if let Some(version) = &args.chart_version {
                set_chart_version(vci, version)?;
            }
            let code = code_to_send(vci, values.is_some(), &code);
            objects::annotate(&mut vci.metadata, ANNOTATION_CONFIRM, code);
            Ok(true)
        })
    };
    args.confirm.send(app, InstanceKind::Tenant, name, send).await?;

    let step = Step::start(app.output, &app.clock, &format!("upgrade of {name}"));
    if args.no_wait {
        step.done("requested; not waiting for it to finish");
        return app.output.line(&format!("upgrade of {name} requested"));
    }

    let timeout = args.timeout.timeout;
    wait(app, instance, old_generation, step, timeout).await?;
    Box::pin(rollout::follow(app, instance, timeout)).await
}

/// Waits until a tenant cluster runs its current spec, and prints the result.
/// Fails if its region rejects a change that followed `old_generation`.
pub(crate) async fn wait(
    app: &App,
    instance: Instance<'_>,
    old_generation: i64,
    mut step: Step,
    timeout: Duration,
) -> Result<()> {
    let name = instance.name;
    let details = instance.get_command();
    let hint = format!("the upgrade continues in the background; check it with {details}");
    let wait = Wait::new(&mut step, timeout, |waited, status| {
        format!("tenant cluster {name} is not upgraded after {waited}: {status}")
    });

    let running = instance.wait_for(wait.hint(hint), async |vci| {
        tenant::require_not_terminating(vci)?;
        match progress(vci, old_generation) {
            State::Waiting(status) => Ok(Progress::Waiting(status)),
            State::Asleep => Ok(Progress::Done(None)),
            State::Done => {
                let helm = vci.status.helm.as_ref().filter(|helm| !helm.chart_version.is_empty());
                let chart = objects::cell(helm.map(|helm| format!(" with chart {}", helm.chart_version)));
                Ok(Progress::Done(Some(vci.status.kubernetes_version.clone() + &chart)))
            }
            State::Rejected(message) => {
                let error = Error::new(ErrorClass::Conflict, message);
                // The region restores the definition, and keeps the settings.
                Err(error.with_hint(format!(
                    "other changes, such as a new version, may still apply; run {details}"
                )))
            }
            State::Failed(reason) => {
                let error = Error::failed(format!("the upgrade of tenant cluster {name} {reason}"));
                Err(error.with_hint(format!("run {details} for details")))
            }
        }
    });

    let Some(version) = running.await? else {
        step.done("requested");
        return app
            .output
            .line(&format!("{name} is asleep; it is upgraded when it wakes"));
    };

    let warnings = instance.wait_applied(&mut step, timeout).await?;
    step.done("done");
    for warning in &warnings {
        app.output.note(warning);
    }
    app.output.line(&format!("{name} runs Kubernetes {version}"))
}

/// Returns the Kubernetes version that a `vcluster.yaml` sets.
pub(super) fn version_in(values: &str) -> Option<String> {
    TenantConfig::parse(&Definition::with_values(values)).kubernetes_version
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
fn edit(vci: &mut VirtualClusterInstance, version: Option<&str>, values: Option<&str>) -> Result<()> {
    let template = template_name(vci).unwrap_or_default().to_owned();
    if values.is_some() && !template.is_empty() {
        let error = Error::usage(format!(
            "--values cannot be used: the template {template:?} defines vcluster.yaml"
        ));
        return Err(error.with_hint("use `hanse update` with --set or --template, or change the template"));
    }

    let current = vci.spec.template.as_ref().map_or("", |t| &t.helm_release.values);
    let rewritten = match version {
        Some(version) if values.is_none() && template.is_empty() => with_version(current, version),
        _ => None,
    };

    if let Some(values) = rewritten.as_deref().or(values) {
        vci.spec.template.get_or_insert_default().helm_release.values = values.into();
        if version_in(values).is_some() {
            vci.spec.settings.kubernetes_version = None;
        }
    }
    if rewritten.is_none()
        && let Some(version) = version
    {
        vci.spec.settings.kubernetes_version = Some(version.into());
    }
    Ok(())
}

/// Puts the chart's version into the inline definition, or into `spec.chartVersion` if there is a template.
fn set_chart_version(vci: &mut VirtualClusterInstance, version: &str) -> Result<()> {
    // The server explains why an external tenant cluster cannot be upgraded.
    if vci.status.runtime != Some(Runtime::Helm) && !vci.spec.external {
        let error = Error::usage("--chart-version cannot be used: the tenant cluster does not have the helm runtime");
        return Err(error.with_hint("use --kubernetes to change its Kubernetes version"));
    }
    if template_name(vci).is_some() {
        vci.spec.settings.chart_version = Some(version.into());
        return Ok(());
    }
    vci.spec.template.get_or_insert_default().helm_release.chart.version = version.into();
    vci.spec.settings.chart_version = None;
    Ok(())
}

/// State of an upgrade.
#[derive(Debug, PartialEq, Eq)]
enum State {
    Waiting(String),
    Done,
    Asleep,
    /// The region keeps the previous node pools, with this message.
    Rejected(String),
    /// The text continues "the upgrade of the tenant cluster".
    Failed(String),
}

/// Returns the confirmation code for an update. Without any code, a repeated definition would change nothing. With a
/// wrong one, the server lists what the pools that a region has rejected would lose.
pub(super) fn code_to_send<'a>(vci: &VirtualClusterInstance, sets_definition: bool, code: &'a str) -> &'a str {
    if code.is_empty() && sets_definition && vci.status.held_definition.is_some() {
        return "ask";
    }
    code
}

/// Returns the region's message if it has rejected the current spec, or a change that followed `old_generation`.
pub(super) fn rejection(vci: &VirtualClusterInstance, old_generation: i64) -> Option<String> {
    let rejected = vci.status.conditions.find(POOLS_HELD)?;
    let generation = rejected.observed_generation;
    (generation > old_generation || generation == vci.metadata.generation).then(|| rejected.message.clone())
}

/// Returns the state of the upgrade from `old_generation` to the current spec.
fn progress(vci: &VirtualClusterInstance, old_generation: i64) -> State {
    if let Some(message) = rejection(vci, old_generation) {
        return State::Rejected(message);
    }
    if vci.status.requests.is_pending() {
        return State::Waiting("waiting for its region".to_owned());
    }
    if vci.status.is_asleep() {
        return State::Asleep;
    }

    let Some(condition) = vci.status.conditions.find("ConfigurationApplied") else {
        return State::Waiting(tenant::waiting_for(vci));
    };

    if condition.observed_generation < vci.metadata.generation {
        return State::Waiting("waiting for its controller".to_owned());
    }

    let message = condition.message.as_str();
    let replicas = vci.status.conditions.find("ReplicasReady");
    let is_resizing = replicas.is_some_and(|replicas| replicas.reason == "Resizing");
    match condition.reason.as_str() {
        // The failure is that of the previous size.
        "StartFailed" if is_resizing => State::Waiting("waiting for its new size".to_owned()),
        "Applied" if tenant::phase(vci) == "Ready" => State::Done,
        "Applied" => State::Waiting(tenant::waiting_for(vci)),
        "Upgrading" | "Pending" => State::Waiting(message.to_owned()),
        "RolledBack" => State::Failed(format!("was rolled back: {message}")),
        _ => State::Failed(format!("failed: {message}")),
    }
}

/// A Kubernetes version that a connected cluster offers.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Offer {
    cluster: String,
    region: String,
    runtime: Runtime,
    version: String,
    default: bool,
    end_of_life: String,
    /// Absent if the connected cluster has the version.
    download: Option<Download>,
    #[serde(skip_serializing_if = "Option::is_none")]
    withdrawal: Option<Withdrawal>,
}

impl Offer {
    fn cells(&self) -> Vec<String> {
        let status = match self.download.as_ref().map(|download| download.message.as_str()) {
            _ if self.withdrawal.is_some() => "withdrawn",
            None => "ready",
            Some("") => "downloaded on demand",
            Some(message) => message,
        };
        let version = self.version.clone() + if self.default { " (default)" } else { "" };

        vec![
            self.cluster.clone(),
            self.region.clone(),
            self.runtime.to_string(),
            version,
            self.end_of_life.clone(),
            status.to_owned(),
        ]
    }
}

/// Runs `hanse tenant versions`.
pub(crate) async fn versions(app: &App, args: &VersionsArgs) -> Result<()> {
    let management = app.management()?;
    let project = &args.project.project;
    tenant::require_project(&management, project).await?;
    let allowed = super::hosts::allowed_in(&management, project).await?;
    let entries = management.api::<KubernetesVersion>().list().await?;
    let catalog = Catalog::new(entries.iter().map(|entry| &**entry));

    let mut offers = Vec::new();
    for Cluster {
        metadata, spec, status, ..
    } in &allowed
    {
        for runtime in status.runtimes() {
            let (versions, default) = status.versions_of(runtime);
            let versions = Version::parse_all(versions);
            let default = Version::parse(default).map(|default| catalog.default_among(default, &versions));
            for version in versions {
                let entry = end_of_life(entries.iter().map(|entry| &**entry), version);
                offers.push(Offer {
                    cluster: metadata.name.clone(),
                    region: spec.region.clone(),
                    version: version.to_string(),
                    runtime,
                    default: default == Some(version),
                    end_of_life: entry.map(|entry| entry.end_of_life.clone()).unwrap_or_default(),
                    download: Download::find(&status.kubernetes_downloads, version).cloned(),
                    withdrawal: catalog.withdrawal(version).cloned(),
                });
            }
        }
    }

    let headers = ["CLUSTER", "REGION", "RUNTIME", "VERSION", "END OF LIFE", "STATUS"];
    let table = Table::of(&headers, &offers, Offer::cells);
    app.output.list(args.output.output, &offers, &table)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::decoded;
    use serde_json::json;

    #[test]
    fn version_is_changed_where_the_tenant_cluster_has_it() {
        let yaml = |version: &str| format!("# v1.33\ncontrolPlane: {{distro: {{k8s: {{version: {version}}}}}}}\n");
        let old = yaml("v1.33");
        let new = yaml("v1.34");
        for (current, version, values, expected) in [
            ("", Some("1.34"), None, ("", "1.34")),
            (old.as_str(), Some("1.34"), None, (new.as_str(), "")),
            ("", None, Some(new.as_str()), (new.as_str(), "")),
            (old.as_str(), Some("1.34"), Some("{}"), ("{}", "1.34")),
            ("", None, Some("{}"), ("{}", "1.33")),
        ] {
            let mut vci: VirtualClusterInstance = decoded(json!({
                "spec": { "kubernetesVersion": "1.33", "template": { "helmRelease": { "values": current } } },
            }));
            edit(&mut vci, version, values).unwrap();
            let actual = (
                vci.spec.template.as_ref().map_or("", |t| &t.helm_release.values),
                vci.spec.settings.kubernetes_version.as_deref().unwrap_or_default(),
            );
            assert_eq!(actual, expected);
        }
        let mut templated = decoded(json!({ "spec": { "templateRef": { "name": "small" } } }));
        assert_eq!(
            edit(&mut templated, None, Some("{}")).unwrap_err().kind(),
            ErrorClass::Usage
        );
    }

    #[test]
    fn definition_that_the_region_has_rejected_is_not_taken_for_success() {
        let vci: VirtualClusterInstance = decoded(json!({
            "metadata": { "generation": 3 },
            "status": { "phase": "Ready", "kubernetesVersion": "v1.34.3", "conditions": [
                { "type": "ConfigurationApplied", "reason": "Applied", "observedGeneration": 3 },
                { "type": POOLS_HELD, "status": "True", "message": "m", "observedGeneration": 3 },
            ] },
        }));
        assert_eq!(progress(&vci, 1), State::Rejected("m".into()));
        // A repeated request has the same generation.
        assert_eq!(rejection(&vci, 3).as_deref(), Some("m"));

        // A later change of something else does not remove the condition.
        let mut later = vci;
        later.metadata.generation = 4;
        assert_eq!(rejection(&later, 3), None);
    }

    #[test]
    fn failure_of_the_previous_size_is_not_taken_for_the_result() {
        for (reason, has_failed) in [("Resizing", false), ("ReplicasMissing", true)] {
            let vci = json!({ "status": { "conditions": [
                { "type": "ConfigurationApplied", "reason": "StartFailed" },
                { "type": "ReplicasReady", "reason": reason },
            ] } });
            assert_eq!(matches!(progress(&decoded(vci), 0), State::Failed(_)), has_failed);
        }
    }

    #[test]
    fn status_of_an_earlier_request_is_not_taken_for_the_result() {
        let waiting = || State::Waiting("waiting for its controller".into());
        for (running, target, generation, reason, expected) in [
            ("v1.33.4", "", 1, "Applied", waiting()),
            ("v1.33.4", "1.33.9", 1, "RolledBack", waiting()),
            ("v1.34.3", "", 1, "Applied", waiting()),
            ("v1.33.4", "1.34.3", 2, "Upgrading", State::Waiting("m".into())),
            (
                "v1.33.4",
                "1.34.3",
                2,
                "RolledBack",
                State::Failed("was rolled back: m".into()),
            ),
            ("v1.34.3", "", 2, "ComponentFailed", State::Failed("failed: m".into())),
            ("v1.34.3", "", 2, "Applied", State::Done),
        ] {
            let condition = json!({
                "type": "ConfigurationApplied", "reason": reason, "message": "m", "observedGeneration": generation,
            });
            let status = json!({
                "phase": "Ready", "kubernetesVersion": running, "targetKubernetesVersion": target,
                "conditions": [condition],
            });
            let vci = json!({ "metadata": { "generation": 2 }, "status": status });
            assert_eq!(progress(&decoded(vci.clone()), 1), expected, "{vci}");
        }
    }
}
