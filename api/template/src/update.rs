//! Decides when a template reaches a tenant cluster, and applies it. The controllers and `hanse template diff` share
//! these rules.

use crate::{Selected, TemplateError, render, select};
use data_encoding::HEXLOWER;
use hanse_api::Cause;
use hanse_api::fleet::Cluster;
use hanse_api::tenants::template::RenderInputs;
use hanse_api::tenants::virtual_cluster_instance::{replace_rendered, validate};
use hanse_api::tenants::{
    AppliedTemplate, Definition, TemplateRef, TemplateSpec, VirtualClusterInstance, instance_metadata,
};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

/// Version with which a tenant cluster follows every change of an unversioned template. It is case-sensitive.
const FOLLOW_UNVERSIONED: &str = "x.x.x";
/// Number of hexadecimal digits of a digest.
const DIGEST_LENGTH: usize = 16;

fn digest(value: &Value) -> String {
    let mut digest = HEXLOWER.encode(&Sha256::digest(value.to_string()));
    digest.truncate(DIGEST_LENGTH);
    digest
}

/// Digests of a template's content. They are computed once, and then serve all of its tenant clusters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Digests {
    /// Digest of all versions. It identifies a rollout.
    pub revision: String,
    by_version: BTreeMap<String, String>,
}

impl Digests {
    /// Computes the digests of a template.
    pub fn of(spec: &TemplateSpec) -> Self {
        let versions = spec.versions.iter().map(|version| Selected {
            version: &version.version,
            definition: &version.template,
            parameters: &version.parameters,
        });
        let unversioned = Selected {
            version: "",
            definition: &spec.template,
            parameters: &spec.parameters,
        };
        let all = versions.chain([unversioned]);
        let by_version: BTreeMap<String, String> = all.map(|s| (s.version.to_owned(), s.digest())).collect();
        Self {
            revision: digest(&json!(by_version)),
            by_version,
        }
    }
}

/// The content of a template that a version pattern currently selects.
#[derive(Clone, Debug, PartialEq)]
pub struct Target<'a> {
    /// The selected version.
    pub selected: Selected<'a>,
    /// Its digest.
    pub digest: String,
    /// True if changes of the template reach tenant clusters with this pattern without a request.
    pub follows: bool,
}

/// What has to happen to bring a tenant cluster in line with its template.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Nothing: the definition is up to date.
    Keep,
    /// The template is applied at once, because the tenant cluster is new or has itself changed.
    Apply,
    /// The template has changed, and a rollout will apply it.
    AwaitRollout,
    /// The template has changed, and it is applied only when a user asks for it with `syncOnce`.
    AwaitSync,
}

/// Returns the version pattern of a tenant cluster's reference to its template.
pub fn pattern(tenant: &VirtualClusterInstance) -> &str {
    let reference = tenant.spec.template_ref.as_ref();
    reference.map_or("", |reference| reference.version.as_str())
}

impl<'a> Target<'a> {
    /// Selects the content for `pattern`. `digests` must be those of `spec`.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`select`].
    pub fn find(spec: &'a TemplateSpec, digests: &Digests, pattern: &str) -> Result<Self, TemplateError> {
        let selected = select(spec, pattern)?;
        let known = digests.by_version.get(selected.version).cloned();
        Ok(Self {
            selected,
            digest: known.unwrap_or_else(|| selected.digest()),
            follows: pattern == FOLLOW_UNVERSIONED || !pattern.is_empty() && !selected.version.is_empty(),
        })
    }

    /// Returns the digests of everything that rendering this content for `tenant` on `cluster` depends on.
    pub fn inputs(&self, tenant: &VirtualClusterInstance, cluster: Option<&Cluster>) -> RenderInputs {
        let spec = &tenant.spec;
        let annotations = cluster.map(|cluster| &cluster.metadata.annotations);
        let region = cluster.map(|cluster| &cluster.spec.region);
        RenderInputs {
            template: self.digest.clone(),
            request: digest(&json!([spec.template_ref, spec.parameters])),
            context: digest(&json!([spec.cluster_ref, spec.owner, annotations, region])),
        }
    }

    /// Decides what to do with `tenant`. `inputs` is the result of [`Self::inputs`].
    pub fn action(&self, tenant: &VirtualClusterInstance, inputs: &RenderInputs) -> Action {
        let Some(applied) = tenant.status.applied_template.as_ref().map(|applied| &applied.inputs) else {
            return Action::Apply;
        };
        if applied.request != inputs.request {
            Action::Apply
        } else if applied.template != inputs.template && self.follows {
            Action::AwaitRollout
        } else if applied.template != inputs.template {
            Action::AwaitSync
        } else if applied.context != inputs.context {
            // Checked last, so that a change of the host never brings in a change of the template.
            Action::Apply
        } else {
            Action::Keep
        }
    }

    /// Returns true if the definition of `tenant` was rendered from this content.
    pub fn is_applied_to(&self, tenant: &VirtualClusterInstance) -> bool {
        let applied = tenant.status.applied_template.as_ref();
        applied.is_some_and(|applied| applied.inputs.template == self.digest)
    }

    /// Returns true if the last attempt to render this content for `tenant` failed.
    pub fn has_failed_for(&self, tenant: &VirtualClusterInstance) -> bool {
        let failed = tenant.status.failed_render.as_ref();
        failed.is_some_and(|failed| failed.template == self.digest)
    }

    /// Returns true if `tenant` waits for a rollout to bring it this content.
    pub fn is_awaited_by(&self, tenant: &VirtualClusterInstance) -> bool {
        let has_definition = tenant.status.applied_template.is_some();
        self.follows && has_definition && !self.is_applied_to(tenant) && !self.has_failed_for(tenant)
    }

    /// Renders this content, and returns `tenant` with the new definition, metadata and settings. Its `syncOnce` is
    /// reset, and an empty version is set to the selected one.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`render`], or an error if the metadata or settings are invalid for a tenant cluster.
    pub fn apply(
        &self,
        tenant: &VirtualClusterInstance,
        cluster: Option<&Cluster>,
    ) -> Result<VirtualClusterInstance, TemplateError> {
        let definition = render(self.selected, tenant, cluster)?;
        let mut updated = tenant.clone();
        let previous = replace_rendered(&mut updated, Definition::default());
        instance_metadata::apply(&mut updated, &previous, &definition);
        check_metadata(tenant, &updated, &definition)?;

        let reference = self.settled(tenant.spec.template_ref.clone().unwrap_or_default());
        let name = reference.name.clone();
        updated.spec.template_ref = Some(reference);
        if updated.spec != tenant.spec {
            updated.metadata.generation += 1;
        }

        updated.status.applied_template = Some(AppliedTemplate {
            name,
            version: self.selected.version.to_owned(),
            inputs: self.inputs(&updated, cluster),
        });
        replace_rendered(&mut updated, definition);
        updated.status.failed_render = None;
        Ok(updated)
    }

    fn settled(&self, mut reference: TemplateRef) -> TemplateRef {
        reference.sync_once = false;
        if !self.follows {
            self.selected.version.clone_into(&mut reference.version);
        }
        reference
    }
}

/// Checks the new metadata and settings as the API would, so that users can still update the tenant cluster.
fn check_metadata(
    before: &VirtualClusterInstance,
    after: &VirtualClusterInstance,
    definition: &Definition,
) -> Result<(), TemplateError> {
    let existing: Vec<Cause> = validate(before);
    let added = validate(after).into_iter().filter(|error| !existing.contains(error));
    let mut problems: Vec<String> = added.map(|e| format!("{}: {}", e.field, e.message)).collect();
    let syntax = instance_metadata::validate(definition).into_iter();
    problems.extend(syntax.map(|e| format!("{}: {}", e.field, e.message)));

    if problems.is_empty() {
        return Ok(());
    }
    Err(TemplateError {
        reason: "ErrorModifyingTemplate",
        message: format!("instanceTemplate is invalid: {}", problems.join("; ")),
        causes: Vec::new(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(value: Value) -> TemplateSpec {
        serde_json::from_value(value).unwrap()
    }

    fn unversioned(labels: Value) -> TemplateSpec {
        spec(json!({ "template": { "instanceTemplate": { "metadata": { "labels": labels } } } }))
    }

    fn versioned(versions: &[&str]) -> TemplateSpec {
        let version = |version: &&str| json!({ "version": version, "template": { "objects": "" } });
        spec(json!({ "versions": versions.iter().map(version).collect::<Vec<_>>() }))
    }

    fn tenant(version: &str) -> VirtualClusterInstance {
        let spec = json!({ "templateRef": { "name": "small", "version": version } });
        serde_json::from_value(json!({ "metadata": { "name": "dev", "namespace": "p-default" }, "spec": spec }))
            .unwrap()
    }

    fn target<'a>(spec: &'a TemplateSpec, tenant: &VirtualClusterInstance) -> Target<'a> {
        Target::find(spec, &Digests::of(spec), pattern(tenant)).unwrap()
    }

    fn apply(spec: &TemplateSpec, tenant: &VirtualClusterInstance) -> VirtualClusterInstance {
        target(spec, tenant).apply(tenant, None).unwrap()
    }

    fn action(spec: &TemplateSpec, tenant: &VirtualClusterInstance) -> Action {
        let target = target(spec, tenant);
        target.action(tenant, &target.inputs(tenant, None))
    }

    #[test]
    fn patterns_follow_the_highest_matching_version() {
        let before = versioned(&["1.0.0"]);
        let after = versioned(&["1.0.0", "1.0.1", "1.9.0", "1.10.0", "2.0.0"]);
        for (pattern, expected, version) in [
            ("1.x.x", Action::AwaitRollout, "1.10.0"),
            ("1.0.x", Action::AwaitRollout, "1.0.1"),
            ("1.0.0", Action::Keep, "1.0.0"),
            ("", Action::Keep, "1.0.0"),
        ] {
            assert_eq!(action(&before, &tenant(pattern)), Action::Apply, "{pattern}");
            let tenant = apply(&before, &tenant(pattern));
            assert_eq!(action(&before, &tenant), Action::Keep, "{pattern}");
            assert_eq!(action(&after, &tenant), expected, "{pattern}");
            assert_eq!(apply(&after, &tenant).status.applied_template.unwrap().version, version);
        }
    }

    #[test]
    fn unversioned_changes_need_the_lowercase_pattern_or_a_request() {
        let before = unversioned(json!({ "a": "1" }));
        let after = unversioned(json!({ "a": "2" }));
        for (written, stored, expected) in [
            ("", "", Action::AwaitSync),
            ("X.X.X", "", Action::AwaitSync),
            ("x.x.x", "x.x.x", Action::AwaitRollout),
        ] {
            let mut tenant = apply(&before, &tenant(written));
            assert_eq!((pattern(&tenant), action(&after, &tenant)), (stored, expected));
            tenant.spec.template_ref.as_mut().unwrap().sync_once = true;
            assert_eq!(action(&after, &tenant), Action::Apply);
            let synced = apply(&after, &tenant);
            assert!(!synced.spec.template_ref.as_ref().unwrap().sync_once);
            assert_eq!(synced.metadata.generation, tenant.metadata.generation + 1);
            assert_eq!(action(&after, &synced), Action::Keep);
        }
    }

    #[test]
    fn adding_versions_to_an_unversioned_template_changes_no_tenant() {
        let tenant = apply(&unversioned(json!({})), &tenant(""));
        assert_eq!(action(&versioned(&["1.0.0"]), &tenant), Action::AwaitSync);
    }

    #[test]
    fn new_parameters_skip_the_rollout_but_a_new_owner_does_not() {
        let before = unversioned(json!({ "a": "1" }));
        let after = unversioned(json!({ "a": "2" }));
        let mut tenant = apply(&before, &tenant("x.x.x"));
        tenant.spec.owner = Some(hanse_api::access::Owner::user("kim"));
        assert_eq!(action(&before, &tenant), Action::Apply);
        assert_eq!(action(&after, &tenant), Action::AwaitRollout);
        tenant.spec.parameters = "{}".into();
        assert_eq!(action(&after, &tenant), Action::Apply);
    }

    #[test]
    fn labels_follow_the_template_and_those_of_the_user_stay() {
        let mut tenant = apply(&unversioned(json!({ "a": "1", "b": "1" })), &tenant(""));
        tenant.metadata.labels.insert("own".into(), "x".into());
        let tenant = apply(&unversioned(json!({ "a": "2" })), &tenant);
        assert_eq!(json!(tenant.metadata.labels), json!({ "a": "2", "own": "x" }));
    }

    #[test]
    fn metadata_that_the_api_would_reject_is_not_applied() {
        for (defined, named) in [
            (
                json!({ "metadata": { "labels": { "a": "not valid" } } }),
                "metadata.labels[a]",
            ),
            (json!({ "spec": { "simulatedNodes": "many" } }), "spec.simulatedNodes"),
        ] {
            let spec = spec(json!({ "template": { "instanceTemplate": defined } }));
            let error = target(&spec, &tenant("")).apply(&tenant(""), None).unwrap_err();
            assert!(error.message.contains(named), "{error}");
        }
    }
}
