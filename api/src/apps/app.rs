//! `management.loft.sh/v1` App: a Helm chart, manifests or a script in the catalog, with parameters and versions.

use super::script::Script;
use crate::access::{AccessEntry, Owner};
use crate::meta::{Object, is_default};
use crate::tenants::Parameter;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// An entry of the catalog.
pub type App = Object<AppSpec, AppStatus>;

/// Status of an app. It is empty, but clients of vCluster Platform send it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AppStatus {}

/// Desired state of an app.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct AppSpec {
    /// Human-readable name.
    #[serde(skip_serializing_if = "is_default")]
    pub display_name: String,
    /// Human-readable description.
    #[serde(skip_serializing_if = "is_default")]
    pub description: String,
    /// Destinations that the app is meant for: `cluster`, `space` or `virtualcluster`. It restricts nothing.
    #[serde(skip_serializing_if = "is_default")]
    pub recommended_app: Vec<String>,
    /// Definition of an unversioned app.
    #[serde(flatten)]
    pub definition: AppDefinition,
    /// Versions of the app. If there are any, instances use one of them.
    #[serde(skip_serializing_if = "is_default")]
    pub versions: Vec<AppVersion>,
    /// User or team that owns the object.
    #[serde(skip_serializing_if = "is_default")]
    pub owner: Option<Owner>,
    /// Access list: the verbs that users and teams may use on the object.
    #[serde(skip_serializing_if = "is_default")]
    pub access: Vec<AccessEntry>,
    /// Fields that Hanse does not read, preserved as they are.
    #[serde(flatten)]
    #[schemars(skip)]
    pub other: BTreeMap<String, Value>,
}

impl AppSpec {
    /// Returns the unversioned definition, which may be empty, and those of all versions.
    pub fn definitions(&self) -> impl Iterator<Item = &AppDefinition> {
        std::iter::once(&self.definition).chain(self.versions.iter().map(|version| &version.definition))
    }
}

/// One version of an app.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct AppVersion {
    /// Semantic version, such as `1.2.0`.
    pub version: String,
    /// Definition of this version. It inherits nothing from the app.
    #[serde(flatten)]
    pub definition: AppDefinition,
}

/// What an app installs, and how.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct AppDefinition {
    /// Namespace of instances that name none. The default is `default`.
    #[serde(skip_serializing_if = "is_default")]
    pub default_namespace: String,
    /// Instructions for users.
    #[serde(skip_serializing_if = "is_default")]
    pub readme: String,
    /// URL of an icon.
    #[serde(skip_serializing_if = "is_default")]
    pub icon: String,
    /// The chart, the manifests or the script.
    #[serde(skip_serializing_if = "is_default")]
    pub config: ReleaseConfig,
    /// If true, a deployment succeeds only once its objects are ready.
    #[serde(skip_serializing_if = "is_default")]
    pub wait: bool,
    /// Time to wait for hooks and objects. The default is `5m`, and the maximum is `15m`.
    #[serde(skip_serializing_if = "is_default")]
    pub timeout: String,
    /// Parameters. Each sets the Helm value that its variable names.
    #[serde(skip_serializing_if = "is_default")]
    pub parameters: Vec<Parameter>,
}

/// The content of a Helm release. Exactly one of `chart`, `manifests` and `bash` is set.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ReleaseConfig {
    /// A chart in a repository or an OCI registry.
    #[serde(skip_serializing_if = "is_default")]
    pub chart: AppChart,
    /// Kubernetes manifests. They are rendered as the template of a Helm chart.
    #[serde(skip_serializing_if = "is_default")]
    pub manifests: String,
    /// Helm values as YAML. If the app has parameters, this is a Go template that can read them.
    #[serde(skip_serializing_if = "is_default")]
    pub values: String,
    /// A script that runs as a Job in the destination.
    #[serde(skip_serializing_if = "is_default")]
    pub bash: Option<Box<Script>>,
}

impl ReleaseConfig {
    /// Returns true if it has a chart, manifests or a script.
    pub fn is_installable(&self) -> bool {
        self.chart != AppChart::default() || self.template().is_some()
    }

    /// Returns the script, unless it is empty.
    pub fn script(&self) -> Option<&Script> {
        self.bash.as_deref().filter(|bash| !is_default(*bash))
    }

    /// Returns the text that helm renders in place of a chart: the script or the manifests.
    pub fn template(&self) -> Option<&str> {
        let text = self.script().map_or(&self.manifests, |bash| &bash.script);
        (!text.is_empty()).then_some(text.as_str())
    }
}

/// The source of a chart.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct AppChart {
    /// Name of the chart, or its `oci://` URL if `repoURL` is empty.
    #[serde(skip_serializing_if = "is_default")]
    pub name: String,
    /// Version of the chart, or a range such as `^1.2`. Each deployment uses the latest that matches.
    #[serde(skip_serializing_if = "is_default")]
    pub version: String,
    /// URL of the repository or registry, with the scheme `https`, `http` or `oci`.
    #[serde(rename = "repoURL", skip_serializing_if = "is_default")]
    pub repo_url: String,
    /// User name for the repository.
    #[serde(skip_serializing_if = "is_default")]
    pub username: String,
    /// Secret that holds the user name.
    #[serde(skip_serializing_if = "is_default")]
    pub username_ref: Option<ChartSecretRef>,
    /// Rejected, because it would be stored unsealed. Use `passwordRef`.
    #[serde(skip_serializing_if = "is_default")]
    pub password: String,
    /// Secret that holds the password.
    #[serde(skip_serializing_if = "is_default")]
    pub password_ref: Option<ChartSecretRef>,
    /// If true, certificates are not verified, and registries and credentials may go without TLS.
    #[serde(skip_serializing_if = "is_default")]
    pub insecure_skip_tls_verify: bool,
}

impl AppChart {
    /// Returns it with a repository and a plain name, if its name is the URL of a chart in an OCI registry.
    #[must_use]
    pub fn normalized(&self) -> Self {
        let mut chart = self.clone();
        if self.repo_url.is_empty()
            && self.name.starts_with("oci://")
            && let Some((registry, name)) = self.name.rsplit_once('/')
        {
            chart.repo_url = registry.to_owned();
            chart.name = name.to_owned();
        }
        chart
    }

    /// Returns the secrets that the chart refers to.
    pub fn secrets(&self) -> impl Iterator<Item = &ProjectSecretRef> {
        self.username_ref
            .iter()
            .chain(&self.password_ref)
            .map(|reference| &reference.project_secret_ref)
    }
}

/// A reference to a credential.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ChartSecretRef {
    /// The project secret that holds it.
    pub project_secret_ref: ProjectSecretRef,
}

/// A reference to one value of a project secret.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ProjectSecretRef {
    /// Name of the project.
    #[serde(skip_serializing_if = "is_default")]
    pub project: String,
    /// Name of the secret.
    #[serde(skip_serializing_if = "is_default")]
    pub name: String,
    /// Key of the value. It can be empty if the secret has only one.
    #[serde(skip_serializing_if = "is_default")]
    pub key: String,
}
