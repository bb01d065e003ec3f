//! VirtualClusterTemplate: reusable definitions of tenant clusters.

use crate::admission::{AuthzContext, Change, ServedCommand, TypedKind};
use crate::columns::{Column, cell, column, wide_column};
use crate::commands::{Apply, command};
use crate::kinds::access::grants::admit_grants;
use crate::limits;
use async_trait::async_trait;
use hanse_api::commands::{ResumeRollout, next_request};
use hanse_api::compatibility::{self, Finding};
use hanse_api::kinds::{KindName, VIRTUAL_CLUSTER_TEMPLATES};
use hanse_api::status::{ApiResult, Cause};
use hanse_api::tenants::{InstanceKind, TemplateSpec, VirtualClusterTemplate};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::errors;
use hanse_apiserver::kind::{KindInfo, Listing};
use hanse_template::trial::{self, Audience};
use serde_json::json;

pub(crate) struct VirtualClusterTemplates;

#[async_trait]
impl TypedKind for VirtualClusterTemplates {
    type Object = VirtualClusterTemplate;

    const INFO: KindInfo = KindInfo {
        description: "A reusable definition of tenant clusters, with typed parameters and optional versions. A \
            project lists the templates that it allows, and its members see them through its `templates` \
            subresource.",
        example: || {
            json!({
                "metadata": { "name": "sleepy" },
                "spec": {
                    "displayName": "Sleeps when idle",
                    "parameters": [{ "variable": "idle", "options": ["30m", "2h"], "defaultValue": "30m" }],
                    "template": {
                        "helmRelease": { "values": "sleep:\n  auto:\n    afterInactivity: {{ .Values.idle }}\n" },
                    },
                },
            })
        },
        short_names: &["vct"],
        has_status: true,
        listing: Listing::Copied,
        ..KindInfo::of::<Self::Object>(&VIRTUAL_CLUSTER_TEMPLATES)
    };
    const COMMANDS: &[&dyn ServedCommand] = &[command::<ResumeRollout, Self::Object>()];
    const COLUMNS: &[Column<Self::Object>] = &[
        column("Display Name", "Human-readable name", |template| {
            cell(&template.spec.display_name)
        }),
        column("Latest", "Latest version", |template| {
            cell(hanse_template::select(&template.spec, "").map_or("", |selected| selected.version))
        }),
        wide_column("Description", "Human-readable description", |template| {
            cell(&template.spec.description)
        }),
    ];

    /// Checks the rollout settings. Parsing is too slow for an async worker, so admission does it.
    fn validate(_old: Option<&Self::Object>, new: &Self::Object) -> Vec<Cause> {
        new.spec.rollout.validate()
    }

    async fn admit_change(authz: AuthzContext<'_>, change: Change<'_, Self::Object>) -> ApiResult<()> {
        admit_template(authz, &VIRTUAL_CLUSTER_TEMPLATES, change).await
    }

    async fn warnings(backend: &Backend, old: Option<&Self::Object>, new: &Self::Object) -> Vec<String> {
        if old.is_some_and(|old| old.spec == new.spec) {
            return Vec::new();
        }
        Vec::from_iter(super::kubernetes_version::template_warning(backend, &new.spec).await)
    }
}

#[async_trait]
impl Apply<VirtualClusterTemplate> for ResumeRollout {
    async fn apply(
        self,
        _authz: AuthzContext<'_>,
        _kind: &KindName,
        template: &mut VirtualClusterTemplate,
    ) -> ApiResult<()> {
        let status = &mut template.status;
        let observed = status.rollout.as_ref().map_or(0, |rollout| rollout.observed_resume);
        status.requested_resume = next_request(status.requested_resume, observed);
        Ok(())
    }
}

/// Renders the versions that a write adds or changes, with their defaults.
fn try_out(kind: &KindName, old: &TemplateSpec, new: &TemplateSpec) -> Vec<Finding> {
    let kind = if *kind == VIRTUAL_CLUSTER_TEMPLATES {
        InstanceKind::Tenant
    } else {
        InstanceKind::Space
    };
    trial::check(Some(old), new, Audience { kind, hosts: &[] })
}

/// Admits a change of a template of tenant clusters or spaces.
pub(crate) async fn admit_template(
    authz: AuthzContext<'_>,
    kind: &KindName,
    change: Change<'_, VirtualClusterTemplate>,
) -> ApiResult<()> {
    let Change { old, new, written } = change;
    // The roles and objects in the definition grant no access to the template itself.
    if old.spec.owner != new.spec.owner || old.spec.access != new.spec.access {
        admit_grants(authz, kind, written).await?;
    }

    // A pause must work even if the content is no longer valid.
    if written.is_update() && written.changed_fields().iter().all(|field| *field == "rollout") {
        return Ok(());
    }

    errors::require_valid(kind, new.name(), hanse_template::validate(&new.spec))?;
    let findings = try_out(kind, &old.spec, &new.spec);
    let rejected = findings.iter().cloned().filter_map(Finding::into_error).collect();
    errors::require_valid(kind, new.name(), rejected)?;
    authz.context.replace_warnings(compatibility::warnings(findings));

    for definition in new.spec.definitions() {
        let settings = &definition.instance_template.spec;
        let is_new = old
            .spec
            .definitions()
            .all(|known| known.instance_template.spec != *settings);
        if is_new {
            limits::admit_template_settings(authz, settings).await?;
        }
    }
    Ok(())
}
