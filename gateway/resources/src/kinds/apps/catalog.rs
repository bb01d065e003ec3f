//! App: an entry of the catalog, which every user may read and install.

use super::secret_target;
use crate::admission::{AuthzContext, KindHooks, TypedChange};
use crate::kinds::grants::admit_grants;
use async_trait::async_trait;
use hanse_api::access::changes_grants;
use hanse_api::apps::validation::validate_app;
use hanse_api::kinds::{APPS, KindName};
use hanse_api::name::project_namespace;
use hanse_api::resources::app::{App, AppChart, AppSpec, AppStatus};
use hanse_api::status::{ApiResult, Cause, Status};
use hanse_apiserver::kind::schema::KindSchemas;
use hanse_apiserver::kind::{Column, Kind, cell, check, column, typed, wide_column};
use hanse_apiserver::object;
use serde_json::{Value, json};

pub(crate) struct Apps;

impl Kind for Apps {
    fn names(&self) -> &'static KindName {
        &APPS
    }

    fn singular(&self) -> &'static str {
        "app"
    }

    fn description(&self) -> &'static str {
        "A Helm chart or manifests, with typed parameters and optional versions. Every user may read apps, and install \
         them with an AppInstance."
    }

    fn example(&self) -> Value {
        json!({
            "metadata": { "name": "web" },
            "spec": {
                "config": { "chart": { "name": "web", "version": "1.2.0", "repoURL": "https://charts.example.com" } },
                "parameters": [{ "variable": "replicaCount", "type": "number", "defaultValue": "1" }],
            },
        })
    }

    fn schemas(&self) -> KindSchemas {
        KindSchemas::of::<AppSpec, AppStatus>()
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
        let spec: AppSpec = typed(&object["spec"]).unwrap_or_default();
        let latest = hanse_template::app::select(&spec, "").map_or("", |(version, _)| version);
        vec![
            cell(object, "/spec/displayName"),
            latest.into(),
            cell(object, "/spec/description"),
        ]
    }

    fn validate(&self, object: &Value) -> Vec<Cause> {
        check(object, |app: &App| validate_app(&app.spec))
    }
}

#[async_trait]
impl KindHooks for Apps {
    async fn admit_change(&self, authz_context: AuthzContext<'_>, old: Option<&Value>, new: &Value) -> ApiResult<()> {
        if old.is_some_and(|old| old["spec"] == new["spec"]) {
            return Ok(());
        }
        if old.is_some() || changes_grants(&Value::Null, &new["spec"]) {
            admit_grants(authz_context, &APPS, old, new).await?;
        }
        let spec = TypedChange::<App>::decode(None, new)?.new.spec;
        let charts: Vec<&AppChart> = spec.definitions().map(|definition| &definition.config.chart).collect();
        for chart in charts {
            require_secrets(authz_context, None, chart).await?;
        }
        let errors = hanse_template::app::validate(&spec, "spec");
        reject(&APPS, new, errors)
    }
}

/// Requires `use` on the secrets of `chart`, because its author chooses the server that receives them. A chart in a
/// `project` is limited to the secrets of that project.
pub(super) async fn require_secrets(
    authz_context: AuthzContext<'_>,
    project: Option<&str>,
    chart: &AppChart,
) -> ApiResult<()> {
    for secret in Vec::from_iter(chart.secrets()) {
        let (namespace, project) = (project_namespace(&secret.project), project.unwrap_or(&secret.project));
        authz_context
            .require_reference(project, &secret_target(&namespace, &secret.name))
            .await?;
    }
    Ok(())
}

/// Checks the secrets of the charts that a write adds to, or changes in, the definition of a tenant cluster or space.
pub(crate) async fn admit_charts(
    authz_context: AuthzContext<'_>,
    project: &str,
    old: &Value,
    new: &Value,
) -> ApiResult<()> {
    let charts = |definition: &Value| -> Vec<AppChart> {
        // Nothing is installed from an entry that cannot be decoded.
        let entries = definition["charts"].as_array().into_iter().flatten();
        entries
            .filter_map(|entry| hanse_api::json::decode(entry).ok())
            .collect()
    };
    let existing = charts(old);
    for chart in charts(new) {
        if !existing.contains(&chart) {
            require_secrets(authz_context, Some(project), &chart).await?;
        }
    }
    Ok(())
}

/// Fails with 422 if there are `errors`.
pub(super) fn reject(kind: &KindName, object: &Value, errors: Vec<Cause>) -> ApiResult<()> {
    match errors.is_empty() {
        true => Ok(()),
        false => Err(Box::new(Status::invalid(
            kind.group,
            kind.kind,
            object::name(object),
            errors,
        ))),
    }
}
