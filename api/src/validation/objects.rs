//! The validation of the kinds whose rules come from several modules.

use crate::access::{Project, ProjectSecret, SecretSpec, project, secret, secret_source};
use crate::meta::is_default;
use crate::name::check_label;
use crate::status::Cause;
use crate::tenants::config::{TenantConfig, admission, helm};
use crate::tenants::virtual_cluster_instance::{self as tenant, template_name};
use crate::tenants::{
    InstanceKind, VirtualClusterInstance, VirtualClusterTemplate, adoption, external, maintenance_window, space,
};

/// Maximum number of projects that a shared secret is granted to.
pub const MAX_PROJECTS: usize = 1000;

/// Validates a tenant cluster. `old` is `None` if it is new.
pub fn validate_tenant(old: Option<&VirtualClusterInstance>, new: &VirtualClusterInstance) -> Vec<Cause> {
    let window = new.spec.maintenance_window.as_deref();
    [
        old.map_or_else(|| tenant::validate(new), |old| tenant::validate_update(old, new)),
        adoption::validate(InstanceKind::Tenant, old, new),
        external::validate(new),
        Vec::from_iter(window.and_then(maintenance_window::validate)),
        old.map_or_else(Vec::new, |old| external::validate_change(old, new)),
        admission::validate(old, new),
    ]
    .concat()
}

/// Validates a space. `old` is `None` if it is new.
pub fn validate_space(old: Option<&VirtualClusterInstance>, new: &VirtualClusterInstance) -> Vec<Cause> {
    [
        space::validate(old, new),
        adoption::validate(InstanceKind::Space, old, new),
    ]
    .concat()
}

/// Validates a tenant cluster for the `helm` runtime of a host whose chart has the version `default_version`.
pub fn validate_release(tenant: &VirtualClusterInstance, default_version: &str) -> Vec<Cause> {
    let result = helm::resolve(tenant, &TenantConfig::of(tenant), default_version);
    let mut errors = result.err().unwrap_or_default();
    if matches!(tenant.spec.settings.simulated_nodes, Some(1..)) {
        let message = "Forbidden: a vCluster runs its pods on the real nodes of its host; remove it, or choose \
                       another cluster";
        errors.push(Cause::forbidden("spec.simulatedNodes", message));
    }
    errors
}

/// Rejects a template, parameters and an inline definition that contradict each other, in a tenant cluster or a space.
pub fn validate_template_fields(instance: &VirtualClusterInstance) -> Vec<Cause> {
    let spec = &instance.spec;
    let has_template = template_name(instance).is_some();

    let mut errors = Vec::new();
    if has_template && spec.template.as_deref().is_some_and(|inline| !inline.is_empty()) {
        let message = "Forbidden: may not be set together with spec.templateRef";
        errors.push(Cause::forbidden("spec.template", message));
    }
    let reference = spec.template_ref.as_ref();
    if !has_template && reference.is_some_and(|reference| reference.sync_once || !reference.version.is_empty()) {
        errors.push(Cause::required("spec.templateRef.name", "Required value"));
    }
    if !has_template && !spec.parameters.trim().is_empty() {
        let message = "Forbidden: parameters need a template in spec.templateRef";
        errors.push(Cause::forbidden("spec.parameters", message));
    }
    errors
}

/// Rejects the fields of a SpaceTemplate that only the templates of tenant clusters have.
pub fn validate_space_template(template: &VirtualClusterTemplate) -> Vec<Cause> {
    if !is_default(&template.spec.rollout) {
        let message = "Forbidden: changes reach all spaces at once; remove this field";
        return vec![Cause::forbidden("spec.rollout", message)];
    }

    let versions = (0..).map(|index: usize| format!("spec.versions[{index}]"));
    let paths = std::iter::once("spec".to_owned()).chain(versions);
    let errors = template.spec.definitions().zip(paths).filter_map(|(definition, path)| {
        let error = space::check_definition_fields(definition)?;
        Some(Cause {
            field: format!("{path}.template.{}", error.field),
            ..error
        })
    });
    errors.collect()
}

/// Validates a project.
pub fn validate_project(project: &Project) -> Vec<Cause> {
    let mut errors = project::validate(project);
    let window = project.spec.maintenance_window.as_deref();
    errors.extend(window.and_then(maintenance_window::validate));
    errors
}

/// Validates a project secret and its source. `old` is `None` if it is new.
pub fn validate_project_secret(old: Option<&ProjectSecret>, new: &ProjectSecret) -> Vec<Cause> {
    let mut errors = validate_secret(&new.spec, 0);
    errors.extend(secret_source::validate(old, new));
    errors
}

/// Validates a shared secret.
pub fn validate_shared_secret(shared: &ProjectSecret) -> Vec<Cause> {
    validate_secret(&shared.spec, MAX_PROJECTS)
}

/// Validates a secret that may be granted to `max_projects`.
fn validate_secret(spec: &SecretSpec, max_projects: usize) -> Vec<Cause> {
    let mut errors = secret::validate(spec);
    let projects = &spec.projects;
    if projects.len() > max_projects || projects.iter().any(|project| check_label(&project.name).is_err()) {
        errors.push(Cause::invalid(
            "spec.projects",
            format!("Invalid value: only a SharedSecret can name projects, at most {MAX_PROJECTS}"),
        ));
    }
    errors
}
