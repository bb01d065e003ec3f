//! Validation of apps and their instances. `hanse-template` checks versions, parameters and template syntax.

use super::app::{AppChart, AppDefinition, AppSpec, ReleaseConfig};
use super::app_instance::{AppInstance, DestinationKind, release_name};
use super::dependencies::MAX_DEPENDENCIES;
use super::script::Script;
use crate::compatibility::{Finding, Impact};
use crate::duration::parse_duration;
use crate::name::{SUBDOMAIN_MAX, check_label, check_subdomain};
use crate::semver::is_range;
use crate::status::Cause;
use std::time::Duration;

/// Maximum size of the manifests, and of the values, of one definition.
pub const MAX_TEXT_BYTES: usize = 256 << 10;
/// Helm's limit on the length of a release's name.
const MAX_RELEASE_NAME: usize = 53;
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(300);
/// Maximum timeout. Other apps may have to wait for this long.
const MAX_TIMEOUT: Duration = Duration::from_secs(900);

/// Returns the time to wait for the hooks and objects of `definition`.
pub fn timeout(definition: &AppDefinition) -> Duration {
    parse_duration(&definition.timeout)
        .unwrap_or(DEFAULT_TIMEOUT)
        .min(MAX_TIMEOUT)
}

/// Reports the timeout `text` in `field` if it is above the maximum.
pub(crate) fn long_timeout(field: String, text: &str) -> Option<Finding> {
    let reason = "an attempt waits for at most 15m, and is then retried";
    (parse_duration(text)? > MAX_TIMEOUT).then(|| Finding::new(field, Impact::Lost, reason))
}

/// Collects the errors of the fields below one path.
pub(super) struct Checker<'a> {
    pub(super) path: &'a str,
    pub(super) causes: &'a mut Vec<Cause>,
}

impl Checker<'_> {
    pub(super) fn reject(&mut self, field: &str, message: &str) {
        self.causes
            .push(Cause::invalid(format!("{}.{field}", self.path), message));
    }

    pub(super) fn require(&mut self, is_valid: bool, field: &str, message: &str) {
        if !is_valid {
            self.reject(field, message);
        }
    }

    pub(super) fn namespace(&mut self, field: &str, name: &str) {
        let is_valid = name.is_empty() || check_label(name).is_ok();
        self.require(is_valid, field, "must be the name of a namespace");
    }

    pub(super) fn release_name(&mut self, name: &str) {
        let is_valid = check_label(name).is_ok() && name.len() <= MAX_RELEASE_NAME;
        let message = "must have at most 53 lower-case letters, digits and '-'; it defaults to the name";
        self.require(is_valid, "releaseName", message);
    }

    pub(super) fn depends_on(&mut self, names: &[String]) {
        let is_valid = names.len() <= MAX_DEPENDENCIES && names.iter().all(|name| check_subdomain(name).is_ok());
        self.require(is_valid, "dependsOn", "must be a list of at most 32 names");
    }

    pub(super) fn timeout(&mut self, text: &str) {
        let in_range = parse_duration(text).is_some_and(|time| time.as_secs() > 0);
        self.require(
            text.is_empty() || in_range,
            "timeout",
            "must be a duration of at least 1s, such as 5m",
        );
    }

    fn script(&mut self, bash: &Script) {
        let has_text = (1..=MAX_TEXT_BYTES).contains(&bash.script.len());
        self.require(has_text, "config.bash.script", "must be a script of at most 256 KiB");

        let is_name = |text: &str| {
            text.len() <= SUBDOMAIN_MAX && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_./:@".contains(c))
        };
        self.require(
            is_name(&bash.image),
            "config.bash.image",
            "must be the name of a container image",
        );
        self.require(
            is_name(&bash.cluster_role),
            "config.bash.clusterRole",
            "must be the name of a ClusterRole",
        );
    }

    pub(super) fn chart(&mut self, chart: &AppChart) {
        let chart = &chart.normalized();
        let is_word = |text: &str| {
            text.starts_with(|c: char| c.is_ascii_alphanumeric())
                && text.chars().all(|c| c.is_ascii_alphanumeric() || "._+-".contains(c))
        };
        self.require(
            is_word(&chart.name),
            "name",
            "must be the name of a chart, not a path or URL",
        );
        let is_version = chart.version.is_empty() || is_word(&chart.version) || is_range(&chart.version);
        self.require(
            is_version,
            "version",
            "must be a version such as 1.2.3, a range such as ^1.2, or empty for the latest",
        );

        let is_url = matches!(
            chart.repo_url.split_once("://"),
            Some(("https" | "http" | "oci", rest))
                if !rest.is_empty() && rest.chars().all(|c| c.is_ascii_graphic() && !"@?#\\".contains(c))
        );
        self.require(
            is_url,
            "repoURL",
            "must be an https, http or oci URL without credentials or a query",
        );

        let message = "would be stored unsealed; put it in a project secret, and set passwordRef";
        self.require(chart.password.is_empty(), "password", message);
        for (field, reference) in [
            ("usernameRef", &chart.username_ref),
            ("passwordRef", &chart.password_ref),
        ] {
            let secret = reference.as_ref().map(|reference| &reference.project_secret_ref);
            let is_valid = secret.is_none_or(|s| check_label(&s.project).and(check_subdomain(&s.name)).is_ok());
            self.require(
                is_valid,
                field,
                "must have a projectSecretRef with a project and a name",
            );
        }
    }
}

fn check_definition(path: &str, definition: &AppDefinition, causes: &mut Vec<Cause>) {
    let mut check = Checker { path, causes };
    let config = &definition.config;
    let has_chart = config.chart != AppChart::default();
    let sources = [has_chart, !config.manifests.is_empty(), config.script().is_some()];
    let has_one_source = sources.into_iter().filter(|is_set| *is_set).count() == 1;
    check.require(
        has_one_source,
        "config",
        "must have exactly one of chart, manifests and bash",
    );
    if let Some(script) = config.script() {
        check.script(script);
    }

    for (field, text) in [
        ("config.manifests", &config.manifests),
        ("config.values", &config.values),
    ] {
        check.require(text.len() <= MAX_TEXT_BYTES, field, "must have at most 256 KiB");
    }
    check.namespace("defaultNamespace", &definition.default_namespace);
    check.timeout(&definition.timeout);

    if has_chart {
        let path = format!("{path}.config.chart");
        Checker { path: &path, causes }.chart(&config.chart);
    }
}

/// Returns the errors of an app.
pub fn validate_app(spec: &AppSpec) -> Vec<Cause> {
    let mut causes = Vec::new();
    // A deprecated field is stored and reported, so that a catalog can be imported as a whole.
    let is_deprecated = spec.other.contains_key("helm") || spec.other.contains_key("manifests");
    let is_unsupported = |config: &ReleaseConfig| !config.is_installable() && is_deprecated;

    let config = &spec.definition.config;
    if (spec.versions.is_empty() || *config != ReleaseConfig::default()) && !is_unsupported(config) {
        check_definition("spec", &spec.definition, &mut causes);
    }
    for (index, version) in spec.versions.iter().enumerate() {
        if !is_unsupported(&version.definition.config) {
            check_definition(&format!("spec.versions[{index}]"), &version.definition, &mut causes);
        }
    }

    if spec
        .recommended_app
        .iter()
        .any(|kind| !["cluster", "space", "virtualcluster"].contains(&kind.as_str()))
    {
        causes.push(Cause::invalid(
            "spec.recommendedApp",
            "may contain only cluster, space and virtualcluster",
        ));
    }
    causes
}

/// Returns the errors of an instance. `old` is `None` if it is new.
pub fn validate_instance(old: Option<&AppInstance>, instance: &AppInstance) -> Vec<Cause> {
    let mut causes = Vec::new();
    let spec = &instance.spec;
    if old.is_none() && instance.metadata.name.contains('.') {
        causes.push(Cause::invalid(
            "metadata.name",
            "must not contain a dot, which is reserved for the apps of templates",
        ));
    }

    if let Some(definition) = &spec.template {
        check_definition("spec.template", definition, &mut causes);
    }

    let mut check = Checker {
        path: "spec",
        causes: &mut causes,
    };
    let has_one_source = spec.template.is_some() != spec.template_ref.is_some();
    check.require(has_one_source, "templateRef", "set either templateRef or template");
    let names_app = spec
        .template_ref
        .as_ref()
        .is_none_or(|app| check_subdomain(&app.name).is_ok());
    check.require(names_app, "templateRef.name", "must be the name of an app");

    check.release_name(release_name(instance));
    check.depends_on(&spec.depends_on);
    match spec.destination.get() {
        None => check.reject("destination", "set exactly one of virtualCluster, space and cluster"),
        Some((kind, to)) => {
            let field = |name: &str| match kind {
                DestinationKind::Tenant => format!("destination.virtualCluster.{name}"),
                DestinationKind::Space | DestinationKind::Cluster => format!("destination.{}.{name}", kind.noun()),
            };
            check.require(
                check_subdomain(&to.name).is_ok(),
                &field("name"),
                "must be a valid name",
            );

            check.namespace(&field("namespace"), &to.namespace);
            let is_confined = kind != DestinationKind::Space || to.namespace.is_empty();
            check.require(
                is_confined,
                &field("namespace"),
                "must be empty, because a space is one namespace",
            );

            let message =
                "must be vCluster; to install on the host, use a space, the cluster or a template's spaceTemplate";
            // Only the server creates an instance with another target, and the destination cannot be changed.
            let is_allowed = old.is_some() || matches!(to.target.as_str(), "" | "vCluster");
            check.require(is_allowed, &field("target"), message);
        }
    }

    if let Some(old) = old {
        let message = "cannot be changed; uninstall the app and install it again";
        check.require(old.spec.destination == spec.destination, "destination", message);
        check.require(release_name(old) == release_name(instance), "releaseName", message);
    }
    causes
}
