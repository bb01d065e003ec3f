//! `spaceTemplate`: the metadata, objects and apps of a vCluster's namespace on its host.
//!
//! They are applied with helm's rights in that namespace, so only a template may have them.

use super::objects::{ObjectBundle, parse_manifests};
use crate::apps::app_instance::DestinationKind;
use crate::apps::embedded::{self, Entries};
use crate::meta::is_default;
use crate::status::Cause;
use crate::tenants::definition::{Definition, Metadata};
use std::sync::Arc;

/// Name of the field in a definition.
pub(super) const FIELD: &str = "spaceTemplate";

/// The parsed `spaceTemplate` of a definition.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct HostContent {
    /// Labels and annotations of the namespace.
    pub metadata: Metadata,
    /// Digest of [`Self::bundle`]. Empty if there are no objects.
    pub objects_digest: String,
    /// The entries of `charts` and `apps`.
    pub apps: Arc<Entries>,
    /// Invalid fields, relative to the definition. They matter only under the `helm` runtime.
    pub errors: Vec<Cause>,
    is_set: bool,
}

impl HostContent {
    pub(super) fn parse(definition: &Definition) -> Self {
        let written = &definition.space_template;
        let mut content = Self {
            metadata: written.metadata.clone(),
            objects_digest: Self::bundle(definition).digest(),
            is_set: !is_default(written),
            ..Self::default()
        };

        let releases = Definition {
            charts: written.charts.clone(),
            apps: written.apps.clone(),
            ..Definition::default()
        };
        match embedded::parse(&releases, DestinationKind::Space) {
            Ok(entries) => content.apps = Arc::new(entries),
            Err(causes) => content.errors = causes,
        }

        let objects = parse_manifests(&written.objects).map(drop).map_err(|error| error.0);
        for (field, result) in [
            ("metadata", written.metadata.check_for_namespace()),
            ("objects", objects),
        ] {
            if let Err(reason) = result {
                content
                    .errors
                    .push(Cause::invalid(field, format!("Invalid value: {reason}")));
            }
        }

        for error in &mut content.errors {
            error.field = format!("{FIELD}.{}", error.field);
        }
        content
    }

    /// Returns the objects that are applied in the namespace.
    pub fn bundle(definition: &Definition) -> ObjectBundle {
        ObjectBundle {
            manifests: definition.space_template.objects.clone(),
            ..ObjectBundle::default()
        }
    }

    /// Returns the reasons why a vCluster cannot have this content.
    pub(super) fn refusals(&self, is_template: bool) -> Vec<Cause> {
        if self.is_set && !is_template {
            let message = "Forbidden: only a template may set it, because it changes the host cluster; remove it, or \
                           ask an administrator for a template";
            return vec![Cause::forbidden(FIELD, message)];
        }
        self.errors.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn parse(space_template: Value) -> HostContent {
        HostContent::parse(&serde_json::from_value(json!({ "spaceTemplate": space_template })).unwrap())
    }

    #[test]
    fn only_valid_content_of_a_template_is_accepted() {
        let secret = json!({ "objects": "{apiVersion: v1, kind: Secret, metadata: {name: a}}" });
        let privileged = json!({ "metadata": { "labels": { "pod-security.kubernetes.io/enforce": "privileged" } } });
        let elsewhere = json!({ "apps": [{ "name": "a", "namespace": "kube-system" }] });
        for (written, is_template, expected) in [
            (json!({ "metadata": {} }), false, None),
            (secret.clone(), true, None),
            (secret, false, Some("spaceTemplate")),
            (json!({ "objects": "a" }), true, Some("spaceTemplate.objects")),
            (privileged, true, Some("spaceTemplate.metadata")),
            (elsewhere, true, Some("spaceTemplate.apps[0].namespace")),
        ] {
            let refusals = parse(written.clone()).refusals(is_template);
            assert_eq!(
                refusals.first().map(|cause| cause.field.as_str()),
                expected,
                "{written}"
            );
        }
    }
}
