//! `hanse template rollout`: shows, pauses and resumes the rollout of a template.

use crate::app::App;
use crate::client::{ManagementClient, Served};
use crate::duration::parse_timeout;
use crate::flags::OutputArgs;
use crate::objects;
use crate::output::progress::{Step, age};
use crate::output::table::Table;
use crate::wait::{Progress, Wait};
use clap::Subcommand;
use hanse_api::Conditions as _;
use hanse_api::commands::ResumeRollout;
use hanse_api::tenants::loss::CONFIRMATION_REQUIRED;
use hanse_api::tenants::rollout::{RolloutPhase, RolloutStatus};
use hanse_api::tenants::virtual_cluster_instance::{host, template_name};
use hanse_api::tenants::{VirtualClusterInstance, VirtualClusterTemplate};
use hanse_local::error::{Error, Result};
use hanse_template::update::{Digests, Target, pattern};
use serde::Serialize;
use std::time::Duration;

/// Conditions of a tenant cluster that explain a failed update, most specific first.
const EXPLANATIONS: [&str; 4] = ["TemplateResolved", "ConfigurationApplied", "ObjectsSynced", "Ready"];

#[derive(Debug, Subcommand)]
pub(crate) enum RolloutCommand {
    /// Show the progress of a template's latest rollout, and the tenant clusters that are updating or have failed
    Status {
        /// Name of the template
        name: String,
        /// Wait until the rollout is complete; fail if it pauses
        #[arg(short, long)]
        watch: bool,
        /// Maximum time to wait with --watch, such as 90s or 5m
        #[arg(long, default_value = "1h", value_name = "TIME", value_parser = parse_timeout)]
        timeout: Duration,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Start no further batch, of this change or a later one, until the rollout is resumed
    Pause {
        /// Name of the template
        name: String,
    },
    /// Continue a paused rollout, and skip the tenant clusters whose failures have paused it
    Resume {
        /// Name of the template
        name: String,
    },
}

/// Runs a `template rollout` subcommand.
pub(crate) async fn rollout(app: &App, command: &RolloutCommand) -> Result<()> {
    let management = app.management()?;
    let templates = management.api::<VirtualClusterTemplate>();
    match command {
        RolloutCommand::Status {
            name,
            watch,
            timeout,
            output,
        } => {
            let mut template = templates.require(name).await?;
            if *watch {
                template = wait(app, &management, name, *timeout).await?;
            }

            let report = Report::new(&template, &list_tenants(&management, name).await?);
            if !app.output.print_document(output.output, &report)? {
                app.output.print(&report.describe(app))?;
            }

            if *watch && report.phase == RolloutPhase::Paused {
                let error = Error::failed(format!("the rollout of template {name} is paused"));
                return Err(error.with_hint(remedy(&template)));
            }
            Ok(())
        }
        RolloutCommand::Pause { name } => {
            let pause = |template: &mut VirtualClusterTemplate| template.spec.rollout.paused = true;
            templates.update_with(name, pause).await?;
            app.output.line(&format!("rollout of template {name} paused"))
        }
        RolloutCommand::Resume { name } => {
            let template = templates.require(name).await?;
            templates.command(&template, ResumeRollout {}).await?;

            let resume = |template: &mut VirtualClusterTemplate| template.spec.rollout.paused = false;
            templates.update_with(name, resume).await?;
            app.output.line(&format!("rollout of template {name} resumed"))
        }
    }
}

/// Returns the tenant clusters of a template that the caller can see, without those that are being deleted.
pub(super) async fn list_tenants(management: &ManagementClient, name: &str) -> Result<Vec<VirtualClusterInstance>> {
    let mut tenants: Vec<VirtualClusterInstance> = management.api().list_strictly().await?;
    tenants.retain(|tenant| template_name(tenant) == Some(name) && tenant.metadata.deletion_timestamp.is_none());
    Ok(tenants)
}

/// Returns `project/name`.
pub(super) fn qualified_name(tenant: &VirtualClusterInstance) -> String {
    format!("{}/{}", objects::project(&tenant.metadata), tenant.name())
}

/// Returns the rollout of the template's current content, if the controller has started it.
fn current(template: &VirtualClusterTemplate) -> Option<&RolloutStatus> {
    let rollout = template.status.rollout.as_ref();
    rollout.filter(|rollout| rollout.revision == Digests::of(&template.spec).revision)
}

/// Returns the phase of the rollout. The controller may not have seen the latest change of the template yet.
fn phase(template: &VirtualClusterTemplate, tenants: &[VirtualClusterInstance]) -> RolloutPhase {
    let policy = &template.spec.rollout;
    let Some(rollout) = current(template) else {
        // A template gets its first status only when a change affects a tenant cluster.
        let digests = Digests::of(&template.spec);
        let is_waiting = |tenant: &VirtualClusterInstance| {
            Target::find(&template.spec, &digests, pattern(tenant)).is_ok_and(|target| target.is_awaited_by(tenant))
        };
        if template.status.rollout.is_none() && !tenants.iter().any(is_waiting) {
            return RolloutPhase::Complete;
        }
        return RolloutPhase::Progressing;
    };
    let is_resumed = template.status.requested_resume > rollout.observed_resume;
    let is_halted = rollout.failures.len() > policy.max_failures && !is_resumed;
    match rollout.phase {
        RolloutPhase::Paused if !policy.paused && !is_halted => RolloutPhase::Progressing,
        phase => phase,
    }
}

/// Waits until the template's rollout is complete or paused, and shows the progress.
async fn wait(
    app: &App,
    management: &ManagementClient,
    name: &str,
    timeout: Duration,
) -> Result<Served<VirtualClusterTemplate>> {
    let mut step = Step::start(app.output, &app.clock, &format!("rollout of template {name}"));
    let (template, phase) = Wait::new(&mut step, timeout, |_, _| {
        format!("the rollout of template {name} is not complete yet")
    })
    .hint("it continues in the background")
    .wait_for(management.api::<VirtualClusterTemplate>(), name, async |found| {
        let template = found.ok_or_else(|| Error::not_found(format!("there is no template {name:?}")))?;
        let tenants = match template.status.rollout {
            None => list_tenants(management, name).await?,
            Some(_) => Vec::new(),
        };
        Ok(match phase(&template, &tenants) {
            RolloutPhase::Progressing => Progress::Waiting(objects::cell(current(&template).map(progress))),
            phase => Progress::Done((template, phase)),
        })
    })
    .await?;

    step.set_status(&objects::cell(current(&template).map(progress)));
    if phase == RolloutPhase::Complete {
        step.done("complete");
    }
    Ok(template)
}

fn progress(rollout: &RolloutStatus) -> String {
    let counts = [
        (rollout.verified, "verified"),
        (rollout.batch.len(), "updating"),
        (rollout.failures.len(), "failed"),
        (rollout.skipped.len(), "skipped"),
        (rollout.render_errors, "cannot be rendered or need a confirmation"),
    ];
    let shown = counts.into_iter().filter(|(count, _)| *count > 0);
    let details: String = shown.map(|(count, state)| format!(", {count} {state}")).collect();
    format!("{} of {} processed{details}", rollout.processed(), rollout.total)
}

fn remedy(template: &VirtualClusterTemplate) -> String {
    let resume = format!("`hanse template rollout resume {}`", template.metadata.name);
    let max_failures = template.spec.rollout.max_failures;
    if current(template).is_some_and(|rollout| rollout.failures.len() > max_failures) {
        format!("correct or revert the template, or skip the failures with {resume}")
    } else {
        format!("continue with {resume}")
    }
}

/// Output of `status`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Report {
    template: String,
    phase: RolloutPhase,
    /// What to do about a paused rollout.
    #[serde(skip_serializing_if = "Option::is_none")]
    remedy: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rollout: Option<RolloutStatus>,
    /// The tenant clusters that are updating or need attention.
    tenants: Vec<Row>,
}

#[derive(Debug, Serialize)]
struct Row {
    name: String,
    cluster: String,
    state: &'static str,
    reason: String,
    message: String,
}

impl Report {
    fn new(template: &VirtualClusterTemplate, tenants: &[VirtualClusterInstance]) -> Self {
        let rollout = current(template);
        let phase = phase(template, tenants);
        Self {
            template: template.metadata.name.clone(),
            phase,
            remedy: (phase == RolloutPhase::Paused).then(|| remedy(template)),
            rollout: rollout.cloned(),
            tenants: tenants.iter().filter_map(|tenant| row(rollout?, tenant)).collect(),
        }
    }

    fn describe(&self, app: &App) -> String {
        let mut text = format!("Template:  {}\nPhase:     {:?}\n", self.template, self.phase);

        match &self.rollout {
            Some(rollout) if rollout.total > 0 => {
                let started = age(app.clock.wall().since(rollout.started_at));
                text.push_str(&format!("Started:   {started} ago\nProgress:  {}\n", progress(rollout)));
            }
            _ if self.phase == RolloutPhase::Complete => text.push_str("Progress:  no tenant cluster to update\n"),
            _ => text.push_str("Progress:  starting\n"),
        }

        if let Some(remedy) = &self.remedy {
            text.push_str(&format!("Next:      {remedy}\n"));
        }

        if self.tenants.is_empty() {
            return text;
        }

        let mut table = Table::new(&["TENANT", "CLUSTER", "STATE", "REASON", "MESSAGE"]);
        for row in &self.tenants {
            table.row(vec![
                row.name.clone(),
                row.cluster.clone(),
                row.state.to_owned(),
                row.reason.clone(),
                row.message.clone(),
            ]);
        }
        format!("{text}\n{}", table.render(app.output.out))
    }
}

fn row(rollout: &RolloutStatus, tenant: &VirtualClusterInstance) -> Option<Row> {
    let conditions = &tenant.status.conditions;
    let unmet = |kind: &&str| conditions.unmet(kind);
    let explanation = EXPLANATIONS.iter().find_map(unmet);
    let is_held = explanation.is_some_and(|condition| condition.reason == CONFIRMATION_REQUIRED);

    let uid = &tenant.metadata.uid;
    let (state, reason) = match rollout.failures.iter().find(|failure| failure.uid == *uid) {
        Some(failure) => ("Failed", failure.reason.as_str()),
        None if rollout.is_updating(uid) => ("Updating", ""),
        None if rollout.skipped.contains(uid) => ("Skipped", ""),
        None if tenant.status.failed_render.is_none() => return None,
        None if is_held => ("Skipped", CONFIRMATION_REQUIRED),
        None => ("Unchanged", "RenderFailed"),
    };
    Some(Row {
        name: qualified_name(tenant),
        cluster: host(tenant).to_owned(),
        state,
        reason: reason.to_owned(),
        message: explanation.map(|c| c.message.clone()).unwrap_or_default(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::tenants::rollout::RolloutFailure;
    use serde_json::json;

    #[test]
    fn tenant_that_needs_a_confirmation_is_not_shown_as_failed() {
        for (reason, expected) in [
            (CONFIRMATION_REQUIRED, ("Skipped", CONFIRMATION_REQUIRED)),
            ("ErrorRenderingTemplate", ("Unchanged", "RenderFailed")),
        ] {
            let condition = json!({ "type": "TemplateResolved", "status": "False", "reason": reason });
            let tenant = json!({ "status": { "failedRender": {}, "conditions": [condition] } });
            let row = row(&RolloutStatus::default(), &serde_json::from_value(tenant).unwrap()).unwrap();
            assert_eq!((row.state, row.reason.as_str()), expected);
        }
    }

    #[test]
    fn status_that_the_controller_has_not_updated_yet_counts_as_progressing() {
        let mut template = VirtualClusterTemplate::default();
        assert_eq!(phase(&template, &[]), RolloutPhase::Complete);
        template.status.rollout = Some(RolloutStatus {
            revision: Digests::of(&template.spec).revision,
            phase: RolloutPhase::Paused,
            failures: vec![RolloutFailure::default()],
            ..RolloutStatus::default()
        });
        assert_eq!(phase(&template, &[]), RolloutPhase::Paused);
        let mut resumed = template.clone();
        resumed.status.requested_resume = 1;
        assert_eq!(phase(&resumed, &[]), RolloutPhase::Progressing);
        template.spec.template.objects = "# corrected".into();
        assert_eq!(phase(&template, &[]), RolloutPhase::Progressing);
    }
}
