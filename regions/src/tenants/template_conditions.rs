//! The conditions that describe how a tenant cluster relates to its template.

use std::time::Duration;

use hanse_api::tenants::virtual_cluster_instance::template_name;
use hanse_api::tenants::{InstanceKind, VirtualClusterInstance};
use hanse_api::{Condition, Conditions, Timestamp};
use hanse_template::TemplateError;
use hanse_template::update::{Action, Target};

use super::conditions::{SCHEDULED, SYNCED};
use super::template_cache::CachedTemplate;

/// The template exists, and can be rendered for the tenant cluster. It affects readiness only until the first start.
pub const TEMPLATE_RESOLVED: &str = "TemplateResolved";
/// The definition is that of the template's latest content. It never affects readiness.
pub const TEMPLATE_SYNCED: &str = "TemplateSynced";
/// Time for which the status of a new tenant cluster waits for its template.
const RENDER_DEADLINE: Duration = Duration::from_secs(30);

/// Returns true if a tenant cluster may not start yet, because its template has not been applied.
///
/// One that has run before keeps running. It had an inline definition.
pub(crate) fn awaits_template(tenant: &VirtualClusterInstance) -> bool {
    let status = &tenant.status;
    template_name(tenant).is_some() && status.applied_template.is_none() && status.kubernetes_version.is_empty()
}

/// Returns the time by which the template of a newly placed tenant cluster should be rendered, if that is pending.
pub(crate) fn render_expected_by(tenant: &VirtualClusterInstance, now: Timestamp) -> Option<Timestamp> {
    let conditions = &tenant.status.conditions;
    let deadline = conditions.find(SCHEDULED)?.last_transition_time.plus(RENDER_DEADLINE);
    (awaits_template(tenant) && conditions.find(TEMPLATE_SYNCED).is_none() && now < deadline).then_some(deadline)
}

/// Returns the `VirtualClusterSynced` condition of a tenant cluster that [`awaits_template`].
pub(crate) fn start_blocker(tenant: &VirtualClusterInstance) -> Option<Condition> {
    if !awaits_template(tenant) {
        return None;
    }
    let conditions = &tenant.status.conditions;
    let failure = conditions.unmet(TEMPLATE_RESOLVED);
    Some(match failure {
        Some(failure) => Condition::no(SYNCED, "TemplateNotResolved", failure.message.clone()),
        None => Condition::no(SYNCED, "TemplatePending", "rendering the template"),
    })
}

fn both(tenant: &VirtualClusterInstance, reason: &'static str, message: &str) -> [Condition; 2] {
    let effect = if awaits_template(tenant) {
        "cannot start"
    } else {
        "keeps its current definition"
    };
    let effect = format!("the {} {effect}", InstanceKind::of(tenant));
    [TEMPLATE_RESOLVED, TEMPLATE_SYNCED].map(|kind| Condition::no(kind, reason, format!("{effect}: {message}")))
}

/// Returns the conditions of a tenant cluster whose template does not exist.
pub(crate) fn not_found(tenant: &VirtualClusterInstance, name: &str) -> [Condition; 2] {
    let message = format!("template {name} does not exist; create it, or name another one in spec.templateRef");
    both(tenant, "TemplateNotFound", &message)
}

/// Returns the conditions of a tenant cluster for which its template cannot be selected or rendered.
pub(crate) fn failed(tenant: &VirtualClusterInstance, error: &TemplateError) -> [Condition; 2] {
    let message = format!("{error}; correct spec.templateRef, spec.parameters or the template");
    both(tenant, error.reason, &message)
}

/// Returns the conditions of a tenant cluster whose template resolves to `target`.
pub(crate) fn resolved(template: &CachedTemplate, target: &Target<'_>, action: Action) -> [Condition; 2] {
    let name = &template.object.metadata.name;
    let version = target.selected.version;
    let content = describe(name, version);
    let latest = template.target("").map_or(version, |latest| latest.selected.version);

    let synced = match action {
        Action::AwaitRollout => {
            let message = format!(
                "{content} is applied when its rollout reaches this tenant cluster; to apply it now, \
                 set spec.templateRef.syncOnce to true"
            );
            Condition::no(TEMPLATE_SYNCED, "RolloutPending", message)
        }
        Action::AwaitSync => {
            let message = format!("template {name} has changed; to apply it, set spec.templateRef.syncOnce to true");
            Condition::no(TEMPLATE_SYNCED, "TemplateChangesAvailable", message)
        }
        Action::Keep | Action::Apply if latest != version => {
            let message = format!(
                "{} is available; to use it, change spec.templateRef.version",
                describe(name, latest)
            );
            Condition::no(TEMPLATE_SYNCED, "NewTemplateVersionAvailable", message)
        }
        Action::Keep | Action::Apply => Condition::yes(TEMPLATE_SYNCED, "UpToDate", format!("{content} is applied")),
    };

    let resolved = Condition::yes(TEMPLATE_RESOLVED, "TemplateFound", format!("{content} is selected"));
    [resolved, synced]
}

/// Names a template and its version, which may be empty, for a message.
pub(crate) fn describe(name: &str, version: &str) -> String {
    if version.is_empty() {
        format!("template {name}")
    } else {
        format!("version {version} of template {name}")
    }
}
