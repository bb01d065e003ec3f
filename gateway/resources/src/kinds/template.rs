//! VirtualClusterTemplate: reusable definitions of tenant clusters.

use super::grants::admit_grants;
use crate::admission::{AuthzContext, KindHooks, TypedChange};
use crate::limits;
use async_trait::async_trait;
use hanse_api::access::changes_grants;
use hanse_api::kinds::{KindName, VIRTUAL_CLUSTER_TEMPLATES};
use hanse_api::resources::rollout::validate_annotations;
use hanse_api::resources::{TemplateSpec, TemplateStatus, VirtualClusterTemplate, instance_metadata};
use hanse_api::status::{ApiResult, Cause, Status};
use hanse_apiserver::kind::schema::KindSchemas;
use hanse_apiserver::kind::{Column, Kind, cell, check, column, typed, wide_column};
use hanse_apiserver::object;
use serde_json::{Value, json};
use std::collections::BTreeSet;

pub(super) struct VirtualClusterTemplates;

impl Kind for VirtualClusterTemplates {
    fn names(&self) -> &'static KindName {
        &VIRTUAL_CLUSTER_TEMPLATES
    }

    fn singular(&self) -> &'static str {
        "virtualclustertemplate"
    }

    fn description(&self) -> &'static str {
        "A reusable definition of tenant clusters, with typed parameters and optional versions. A project lists the \
         templates that it allows, and its members see them through its `templates` subresource."
    }

    fn example(&self) -> Value {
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
    }

    fn short_names(&self) -> &'static [&'static str] {
        &["vct"]
    }

    fn schemas(&self) -> KindSchemas {
        KindSchemas::of::<TemplateSpec, TemplateStatus>()
    }

    fn is_served_as_stored(&self, _extended: bool) -> bool {
        true
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            column("Display Name", "Human-readable name"),
            column("Latest", "Latest version"),
            wide_column("Description", "Human-readable description"),
        ];
        COLUMNS
    }

    fn cells(&self, object: &Value) -> Vec<Value> {
        let spec: TemplateSpec = typed(&object["spec"]).unwrap_or_default();
        let latest = hanse_template::select(&spec, "").map_or("", |selected| selected.version);
        vec![
            cell(object, "/spec/displayName"),
            latest.into(),
            cell(object, "/spec/description"),
        ]
    }

    /// Checks the types and the rollout settings. Parsing is too slow for an async worker, so admission does it.
    fn validate(&self, object: &Value) -> Vec<Cause> {
        check(object, |template: &VirtualClusterTemplate| {
            validate_annotations(&template.metadata)
        })
    }
}

#[async_trait]
impl KindHooks for VirtualClusterTemplates {
    async fn admit_change(&self, authz_context: AuthzContext<'_>, old: Option<&Value>, new: &Value) -> ApiResult<()> {
        admit_template(authz_context, &VIRTUAL_CLUSTER_TEMPLATES, old, new).await
    }
}

/// Admits a change of a template of tenant clusters or spaces.
pub(super) async fn admit_template(
    authz_context: AuthzContext<'_>,
    kind: &KindName,
    old: Option<&Value>,
    new: &Value,
) -> ApiResult<()> {
    let (before, after) = (old.map(own_grants), own_grants(new));
    if old.is_some() || changes_grants(&Value::Null, &after["spec"]) {
        admit_grants(authz_context, kind, before.as_ref(), &after).await?;
    }
    if old.is_some_and(|old| old["spec"] == new["spec"]) {
        return Ok(());
    }
    let change = TypedChange::<VirtualClusterTemplate>::decode(old, new)?;
    let annotations = |spec: &TemplateSpec| -> BTreeSet<_> {
        let all = spec.definitions();
        all.map(|definition| instance_metadata::of(definition).annotations)
            .collect()
    };
    let (existing, requested) = (annotations(&change.old.spec), annotations(&change.new.spec));
    let spec = change.new.spec;
    let errors = hanse_template::validate(&spec);
    if !errors.is_empty() {
        return Err(Box::new(Status::invalid(
            kind.group,
            kind.kind,
            object::name(new),
            errors,
        )));
    }
    for added in requested.difference(&existing) {
        limits::admit_template_annotations(authz_context, added).await?;
    }
    Ok(())
}

/// Returns a template with only the fields that grant access to the template itself.
fn own_grants(template: &Value) -> Value {
    let spec = &template["spec"];
    json!({
        "metadata": { "name": object::name(template) },
        "spec": { "owner": spec["owner"], "access": spec["access"] },
    })
}
