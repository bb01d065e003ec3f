//! App: an entry of the catalog, which every user may read and install.

use super::secret_target;
use crate::admission::{AuthzContext, Change, TypedKind};
use crate::columns::{Column, cell, column, wide_column};
use crate::kinds::access::grants::admit_grants;
use async_trait::async_trait;
use hanse_api::apps::app::{App, AppChart};
use hanse_api::apps::validation::validate_app;
use hanse_api::kinds::APPS;
use hanse_api::name::project_namespace;
use hanse_api::status::{ApiResult, Cause};
use hanse_api::tenants::Definition;
use hanse_apiserver::errors;
use hanse_apiserver::kind::{KindInfo, Listing};
use serde_json::json;

pub(crate) struct Apps;

#[async_trait]
impl TypedKind for Apps {
    type Object = App;

    const INFO: KindInfo = KindInfo {
        description: "A Helm chart, manifests or a script, with typed parameters and optional versions. Every user \
            may read apps, and install them with an AppInstance.",
        example: || {
            json!({
                "metadata": { "name": "web" },
                "spec": {
                    "config": {
                        "chart": { "name": "web", "version": "1.2.0", "repoURL": "https://charts.example.com" },
                    },
                    "parameters": [{ "variable": "replicaCount", "type": "number", "defaultValue": "1" }],
                },
            })
        },
        has_status: true,
        listing: Listing::Copied,
        ..KindInfo::of::<Self::Object>(&APPS)
    };
    const COLUMNS: &[Column<Self::Object>] = &[
        column("Display Name", "Human-readable name", |app| {
            cell(&app.spec.display_name)
        }),
        column("Latest", "Latest version", |app| {
            cell(hanse_template::app::select(&app.spec, "").map_or("", |(version, _)| version))
        }),
        wide_column("Description", "Human-readable description", |app| {
            cell(&app.spec.description)
        }),
    ];

    fn validate(_old: Option<&App>, new: &App) -> Vec<Cause> {
        validate_app(&new.spec)
    }

    async fn admit_change(authz: AuthzContext<'_>, change: Change<'_, App>) -> ApiResult<()> {
        let Change { new, written, .. } = change;
        if written.keeps_spec() {
            return Ok(());
        }

        if written.changes_grants() {
            admit_grants(authz, &APPS, written).await?;
        }

        let spec = &new.spec;
        let charts: Vec<&AppChart> = spec.definitions().map(|definition| &definition.config.chart).collect();
        for chart in charts {
            require_secrets(authz, None, chart).await?;
        }
        errors::require_valid(&APPS, new.name(), hanse_template::app::validate(spec, "spec"))
    }
}

/// Requires `use` on the secrets of `chart`, because its author chooses the server that receives them. A chart in a
/// `project` is limited to the secrets of that project.
pub(super) async fn require_secrets(authz: AuthzContext<'_>, project: Option<&str>, chart: &AppChart) -> ApiResult<()> {
    for secret in Vec::from_iter(chart.secrets()) {
        let namespace = project_namespace(&secret.project);
        let project = project.unwrap_or(&secret.project);
        authz
            .require_reference(project, &secret_target(&namespace, &secret.name))
            .await?;
    }
    Ok(())
}

/// Checks the secrets of the charts that a write adds to, or changes in, the definition of a tenant cluster or space.
pub(crate) async fn admit_charts(
    authz: AuthzContext<'_>,
    project: &str,
    old: &Definition,
    new: &Definition,
) -> ApiResult<()> {
    let known = Vec::from_iter(old.charts.iter().chain(&old.space_template.charts));
    for entry in Vec::from_iter(new.charts.iter().chain(&new.space_template.charts)) {
        if !known.iter().any(|existing| existing.chart == entry.chart) {
            require_secrets(authz, Some(project), &entry.chart).await?;
        }
    }
    Ok(())
}
