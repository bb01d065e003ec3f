//! Admission of a tenant cluster or a space against its template and its project's allow-lists
//! (docs/design/tenants.md#admission-against-templates).
//!
//! Only what a request changes is checked, so a tenant cluster can still be updated after its template was deleted or
//! disallowed. A caller without `create` on `virtualclusterinstances/restricted` is limited to templates.

use super::deletion::admit_auto_deletion;
use super::kubernetes_version::admit_version;
use crate::admission::{AuthzContext, default_to, find, is_stand_in};
use crate::context::Context;
use crate::kinds::apps::catalog::admit_charts;
use crate::kinds::confirmation;
use crate::kinds::fleet::placement::survival;
use hanse_api::access::{Action, ObjectAccess, Principal, Project, Target};
use hanse_api::fleet::Cluster;
use hanse_api::kinds::{ANNOTATION_NON_DELETABLE, KindName};
use hanse_api::name::project_of_namespace;
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_api::tenants::config::{TenantConfig, deploy};
use hanse_api::tenants::deletion::{auto, protection};
use hanse_api::tenants::instance_metadata::{self, DefinitionChange};
use hanse_api::tenants::virtual_cluster_instance::{definition, replace_rendered, template_name};
use hanse_api::tenants::{Definition, InstanceKind, VirtualClusterInstance, VirtualClusterTemplate};
use hanse_api::validation::validate_template_fields;
use hanse_apiserver::{errors, object};
use hanse_state::objects::Stored;
use hanse_template::trial;
use serde_json::json;

/// Subresource whose `create` permission allows tenant clusters that do not follow a template.
pub(crate) const RESTRICTED: &str = "restricted";

/// Keeps the resolved version if an update names the same template without one, as an unchanged manifest does.
pub(crate) fn keep_version(old: &VirtualClusterInstance, new: &mut VirtualClusterInstance) {
    if let (Some(before), Some(after)) = (&old.spec.template_ref, &mut new.spec.template_ref)
        && before.name == after.name
    {
        default_to(&mut after.version, &before.version);
    }
}

/// Admits a create or update, and completes `new` from its template. `validate` is that of its kind.
pub(crate) async fn admit(
    authz: AuthzContext<'_>,
    old: Option<&VirtualClusterInstance>,
    new: &mut VirtualClusterInstance,
    validate: fn(Option<&VirtualClusterInstance>, &VirtualClusterInstance) -> Vec<Cause>,
) -> ApiResult<()> {
    let kind = InstanceKind::of(new);
    let code = survival::take_code(&mut new.metadata);

    let check_valid = |instance: &VirtualClusterInstance| {
        let mut causes = object::validate_metadata(&json!({ "metadata": instance.metadata }));
        causes.extend(validate(old.filter(|old| !is_stand_in(&old.metadata)), instance));
        errors::require_valid(kind.instances(), instance.name(), causes)
    };
    if old.is_none() {
        // The handler validates a create only later, and the name is an input of the template.
        check_valid(new)?;
    }

    let empty = Box::<VirtualClusterInstance>::default();
    let admission = Admission {
        authz,
        is_create: old.is_none(),
        before: old.unwrap_or(&empty),
        tenant: Box::new(new.clone()),
    };
    let future = Box::pin(admission.complete(new)).await?;

    // Check the instance as it will be once the controller has stored the new definition.
    match (future.as_deref(), old) {
        (Some(future), Some(old)) if kind == InstanceKind::Tenant => {
            admit_auto_deletion(authz, Some(old), future).await?;
            check_valid(future)?;
            let admit_snapshots = crate::kinds::services::snapshot::admit_settings(authz, Some(old), future);
            Box::pin(admit_snapshots).await?;
            admit_rendered_settings(authz, old, future).await?;
            admit_version(authz.backend, old, future).await?;
            super::helm::admit_release(authz.backend, old, future).await?;
        }
        (Some(future), Some(old)) => {
            admit_auto_deletion(authz, Some(old), future).await?;
            check_valid(future)?;
        }
        // For a create, the later admission sees the definition itself.
        (Some(future), None) => check_valid(future)?,
        (None, _) => {}
    }

    let Some(old) = old else {
        return Ok(());
    };
    let after = future.as_deref().unwrap_or(&*new);
    let lowered = Box::pin(survival::lowered_by_update(authz.context, old, after)).await?;
    confirmation::admit_update(authz.context, old, new, future, lowered, &code).await
}

/// Admits the settings that the controller will write together with the definition of `future`. It replaces even those
/// that the request overrides, and checks no ceiling.
async fn admit_rendered_settings(
    authz: AuthzContext<'_>,
    old: &VirtualClusterInstance,
    future: &VirtualClusterInstance,
) -> ApiResult<()> {
    if template_name(future).is_none() {
        return Ok(());
    }

    let mut applied = Box::new(future.clone());
    instance_metadata::apply(&mut applied, definition(old), definition(future));
    crate::limits::admit_settings(authz, Some(old), &applied).await
}

/// Admits the restore of a deleted tenant cluster. It keeps its rendered definition, so the template need not exist.
pub(crate) async fn admit_restore(
    context: &Context,
    principal: &Principal,
    new: &VirtualClusterInstance,
) -> ApiResult<()> {
    let admission = Admission {
        authz: AuthzContext::new(context, principal),
        is_create: true,
        before: &VirtualClusterInstance::default(),
        tenant: Box::new(new.clone()),
    };
    if template_name(&admission.tenant).is_some() {
        return match admission.allowed_template().await {
            Err(status) if status.reason != Reason::Invalid => Err(status),
            Ok(_) | Err(_) => Ok(()),
        };
    }
    if admission.is_limited().await {
        let reason = "the project requires a template, so only its administrators can restore this tenant cluster";
        return Err(admission.forbidden("spec.templateRef", reason));
    }
    Ok(())
}

/// One create or update that is being admitted.
struct Admission<'a> {
    authz: AuthzContext<'a>,
    is_create: bool,
    /// The stored tenant cluster. It is empty for a create.
    before: &'a VirtualClusterInstance,
    /// The requested tenant cluster. Its status receives the newly rendered definition.
    tenant: Box<VirtualClusterInstance>,
}

impl Admission<'_> {
    fn kind(&self) -> InstanceKind {
        InstanceKind::of(&self.tenant)
    }

    fn names(&self) -> &'static KindName {
        self.kind().instances()
    }

    /// Rejects a connected cluster that the project does not allow.
    async fn check_cluster(&self) -> ApiResult<()> {
        let cluster = &self.tenant.spec.cluster_ref.cluster;
        if *cluster == self.before.spec.cluster_ref.cluster {
            return Ok(());
        }

        let project = self.project().await?;
        if project.spec.allows_cluster(cluster) {
            return Ok(());
        }

        let reason = format!(
            "project {:?} does not allow cluster {cluster:?}; name another one, or ask an administrator to add it to \
             the project's spec.allowedClusters",
            project.metadata.name
        );
        Err(self.forbidden("spec.clusterRef.cluster", &reason))
    }

    /// Admits a change of the template, its parameters or the inline definition. Returns true if there is one.
    async fn resolve(&mut self) -> ApiResult<bool> {
        let requests_sync = |vci: &VirtualClusterInstance| vci.spec.template_ref.as_ref().is_some_and(|r| r.sync_once);
        let changes_inputs = self.is_create || inputs(self.before) != inputs(&self.tenant);
        if !changes_inputs && (requests_sync(self.before) || !requests_sync(&self.tenant)) {
            return Ok(false);
        }

        self.use_default_template().await?;
        let contradictions = validate_template_fields(&self.tenant);
        errors::require_valid(self.names(), self.tenant.name(), contradictions)?;
        if template_name(&self.tenant).is_none() {
            if self.is_limited().await {
                let reason = format!(
                    "User {:?} cannot create resource \"{}/{RESTRICTED}\": the project requires a template, unless an \
                     administrator sets its spec.requireTemplate.disabled to true",
                    self.authz.principal.user,
                    self.names().plural
                );
                return Err(self.forbidden("spec.templateRef", &reason));
            }
            return Ok(true);
        }

        let result = self.render().await;
        self.authz
            .context
            .templates
            .count_admission(result.as_ref().err().map(|status| &**status));

        let is_share = self.before.spec.extra_access_rules != self.tenant.spec.extra_access_rules;
        match result {
            // `vcluster platform share` always asks for a sync, and must work without the template.
            Err(status)
                if !changes_inputs && is_share && matches!(status.reason, Reason::Forbidden | Reason::Invalid) =>
            {
                self.tenant.spec.template_ref.clone_from(&self.before.spec.template_ref);
                Ok(true)
            }
            result => result.map(|()| true),
        }
    }

    /// Selects the project's default template for a new tenant cluster that names none, if it has an empty
    /// `templateRef` or the caller is limited to templates.
    async fn use_default_template(&mut self) -> ApiResult<()> {
        if !self.is_create || template_name(&self.tenant).is_some() || inline(&self.tenant).is_some() {
            return Ok(());
        }
        if self.tenant.spec.template_ref.is_none() && !self.is_limited().await {
            return Ok(());
        }
        let project = self.project().await?;
        if let Some(default) = project.spec.default_template(self.kind()) {
            default.clone_into(&mut self.tenant.spec.template_ref.get_or_insert_default().name);
        }
        Ok(())
    }

    /// Resolves the version, and renders the definition into the status.
    async fn render(&mut self) -> ApiResult<()> {
        let template = self.allowed_template().await?;
        let clusters = self.authz.backend.objects.api::<Cluster>();
        let cluster = find(clusters, &self.tenant.spec.cluster_ref.cluster).await?;

        let mut hosts = Vec::new();
        if self.tenant.spec.cluster_ref.cluster.is_empty() && template.spec.definitions().any(trial::reads_host) {
            let project = self.project().await?;
            let clusters = self.authz.backend.objects.api::<Cluster>();
            let allowed = clusters.select(|host| project.spec.allows_cluster(host.name())).await?;
            hosts.extend(allowed.into_iter().map(|host| host.object));
        }

        let mut tenant = self.tenant.clone();
        let reference = tenant.spec.template_ref.get_or_insert_default();
        let previous = self.before.spec.template_ref.as_ref();
        let is_kept = previous.is_some_and(|r| r.name == reference.name && r.version == reference.version);
        if is_kept && template.spec.versions.is_empty() && !reference.version.eq_ignore_ascii_case("x.x.x") {
            // The template has lost its versions, and an update cannot clear the field.
            reference.version.clear();
        }

        let work = move || {
            let reference = tenant.spec.template_ref.get_or_insert_default();
            let selected = hanse_template::select(&template.spec, &reference.version)?;
            if reference.version.is_empty() {
                selected.version.clone_into(&mut reference.version);
            }
            let rendered = match cluster.as_deref() {
                Some(host) => hanse_template::render(selected, &tenant, Some(host))?,
                None => trial::render_unplaced(selected, &tenant, &hosts)?,
            };
            replace_rendered(&mut tenant, rendered);
            Ok::<_, hanse_template::TemplateError>(tenant)
        };

        match work() {
            Ok(tenant) => {
                self.tenant = tenant;
                Ok(())
            }
            Err(error) if error.causes.is_empty() => Err(errors::invalid_field(
                self.names(),
                self.tenant.name(),
                "spec.templateRef",
                &error.message,
            )),
            Err(error) => errors::require_valid(self.names(), self.tenant.name(), error.causes),
        }
    }

    /// Returns the template. The allow-list comes first, so that members cannot probe for other templates.
    async fn allowed_template(&self) -> ApiResult<Stored<VirtualClusterTemplate>> {
        let name = template_name(&self.tenant).unwrap_or_default();
        let project = self.project().await?;

        let command = match self.kind() {
            InstanceKind::Tenant => "hanse template list",
            InstanceKind::Space => "hanse space templates",
        };
        let remedy = format!("see `{command} --project {}`", project.metadata.name);
        if !project.spec.allows_template(self.kind(), name) {
            let reason = format!(
                "project {:?} does not allow template {name:?}; {remedy}, or ask an administrator to add it to the \
                 project's spec.allowedTemplates",
                project.metadata.name
            );
            return Err(self.forbidden("spec.templateRef.name", &reason));
        }

        let template = find(self.authz.backend.objects.api_of(self.kind().templates()), name).await?;
        let missing = format!("{name:?}: the template does not exist; {remedy}");
        template
            .ok_or_else(|| errors::invalid_field(self.names(), self.tenant.name(), "spec.templateRef.name", &missing))
    }

    /// Checks the secrets in the rendered definition against the caller, whose parameters may have chosen them.
    async fn check_charts(&self) -> ApiResult<()> {
        let authz = self.authz;
        let project = project_of_namespace(self.tenant.namespace());
        let old = definition(self.before);
        let new = definition(&self.tenant);
        Box::pin(admit_charts(authz, project.unwrap_or_default(), old, new)).await
    }

    /// Admits what the request does to the roles inside the tenant cluster.
    async fn check_roles(&self, is_redefined: bool) -> ApiResult<()> {
        let access = &definition(&self.tenant).access;
        if is_redefined && !self.is_create && changes_grants(definition(self.before), definition(&self.tenant)) {
            let namespace = self.tenant.namespace();
            let name = Some(self.tenant.name());
            self.authz
                .require("update", self.names(), Some("access"), namespace, name)
                .await?;
        }

        let roles =
            |vci: &VirtualClusterInstance| ObjectAccess::default().with_roles(&vci.spec.extra_access_rules, access);
        let before = roles(self.before);
        let after = roles(&self.tenant);
        let Some(role) = after.added_role_above_default(&before) else {
            return Ok(());
        };
        if !self.is_limited().await {
            return Ok(());
        }

        let reason = format!("role {role:?} exceeds the default role that the template sets; grant that role instead");
        Err(self.forbidden("spec.extraAccessRules", &reason))
    }

    /// Rejects the invalid settings of a new definition.
    fn check_settings(&self) -> ApiResult<()> {
        let mut errors = instance_metadata::validate_settings(definition(&self.tenant));
        for error in &mut errors {
            if template_name(&self.tenant).is_some() {
                error.message = format!("the template's {}: {}", error.field, error.message);
                "spec.templateRef".clone_into(&mut error.field);
            } else {
                error.field.insert_str(0, "spec.template.");
            }
        }
        errors::require_valid(self.names(), self.tenant.name(), errors)
    }

    /// Applies the labels, annotations and settings of the definition. Returns true if that changes the request.
    async fn apply_metadata(&mut self, is_redefined: bool) -> ApiResult<bool> {
        let old = definition(self.before);
        let new = definition(&self.tenant);
        if instance_metadata::sets_nothing(old) && instance_metadata::sets_nothing(new) {
            return Ok(false);
        }
        if is_redefined {
            self.check_settings()?;
        }

        let is_limited = self.is_limited().await;
        // The stored definition lags behind the spec. Without the reset, switching to another template and back at
        // once would keep the other template's values.
        let reset = is_limited && is_redefined;
        let mut merged = self.tenant.clone();
        let change = DefinitionChange { old, new, reset };
        let overridden = instance_metadata::merge(self.before, &mut merged, change);
        if let Some(field) = overridden.first().filter(|_| is_limited) {
            let reason = "the template sets this value; omit it, or change the template's parameters";
            return Err(self.forbidden(field, reason));
        }
        let is_changed = merged != self.tenant;
        self.tenant = merged;
        Ok(is_changed)
    }

    /// Keeps a caller who is limited to templates from turning off the template's automatic deletion.
    async fn check_protection(&self) -> ApiResult<()> {
        if !blocks_auto_deletion(&self.tenant) || blocks_auto_deletion(self.before) || !self.is_limited().await {
            return Ok(());
        }
        let field = format!("metadata.annotations[{ANNOTATION_NON_DELETABLE}]");
        let reason = "the template sets a deletion after inactivity; omit this, or ask a project administrator";
        Err(self.forbidden(&field, reason))
    }

    /// Completes `new`. If its definition or metadata changes, returns it with its template applied.
    async fn complete(mut self, new: &mut VirtualClusterInstance) -> ApiResult<Option<Box<VirtualClusterInstance>>> {
        self.check_cluster().await?;
        let is_redefined = self.resolve().await?;
        self.check_roles(is_redefined).await?;
        self.check_charts().await?;
        let changes_metadata = self.apply_metadata(is_redefined).await?;
        self.check_protection().await?;
        if !is_redefined && !changes_metadata {
            return Ok(None);
        }

        let had_template = template_name(self.before).is_some();
        let has_template = template_name(&self.tenant).is_some();
        // Once the controller has applied a template, only it replaces the definition.
        let is_applied = had_template && self.before.status.applied_template.is_some();
        let status = &mut self.tenant.status;
        if had_template && !has_template {
            status.virtual_cluster = None;
            status.space = None;
        }
        if (has_template && !is_applied) || (had_template && !has_template) {
            status.applied_template = None;
            new.status.clone_from(status);
        }

        new.metadata.clone_from(&self.tenant.metadata);
        new.spec.settings.clone_from(&self.tenant.spec.settings);
        new.spec.template_ref.clone_from(&self.tenant.spec.template_ref);
        Ok(Some(self.tenant))
    }

    /// Returns true if the caller must follow a template. Owning a tenant cluster does not lift that.
    async fn is_limited(&self) -> bool {
        let target = Target::Resource {
            group: self.names().group,
            resource: self.names().plural,
            subresource: Some(RESTRICTED),
            namespace: Some(self.tenant.namespace()),
            name: None,
        };
        let authorizer = self.authz.authorizer;
        let action = Action { verb: "create" };
        !authorizer
            .decision(self.authz.principal, &action, &target)
            .await
            .allowed
    }

    async fn project(&self) -> ApiResult<Project> {
        let missing = || Box::new(Status::not_found("", "namespaces", self.tenant.namespace()));
        let name = project_of_namespace(self.tenant.namespace()).ok_or_else(missing)?;
        Ok(self.authz.backend.objects.api::<Project>().get(name).await?.object)
    }

    fn forbidden(&self, field: &str, reason: &str) -> Box<Status> {
        let name = &self.tenant.metadata.name;
        let mut status = errors::forbidden(self.names(), name, &format!("{field}: {reason}"));
        status.details.get_or_insert_default().causes = vec![Cause::forbidden(field, reason)];
        status
    }
}

/// Returns true if two definitions differ in their roles, or in what they install, which may include role bindings.
fn changes_grants(old: &Definition, new: &Definition) -> bool {
    old.access != new.access
        || old.objects != new.objects
        || old.charts != new.charts
        || old.apps != new.apps
        || old.space_template != new.space_template
        || deploy::differs(&old.helm_release.values, &new.helm_release.values)
}

/// Returns true if a tenant cluster's own annotation protects it from the automatic deletion that its template sets.
fn blocks_auto_deletion(vci: &VirtualClusterInstance) -> bool {
    let own_protection = protection(&vci.metadata, &TenantConfig::default());
    if own_protection.is_none() || template_name(vci).is_none() {
        return false;
    }
    let mut defined = vci.metadata.clone();
    defined.annotations = instance_metadata::of(definition(vci)).annotations;
    !defined.annotations.contains_key(ANNOTATION_NON_DELETABLE)
        && auto::limit(&defined, &TenantConfig::of(vci)).is_some()
}

/// Returns the fields that determine the definition: the template and version, the parameters and the inline one.
fn inputs(vci: &VirtualClusterInstance) -> ([&str; 3], Option<&Definition>) {
    let version = vci
        .spec
        .template_ref
        .as_ref()
        .map_or("", |reference| reference.version.as_str());
    let name = template_name(vci).unwrap_or_default();
    ([name, version, vci.spec.parameters.as_str()], inline(vci))
}

fn inline(vci: &VirtualClusterInstance) -> Option<&Definition> {
    vci.spec.template.as_deref().filter(|inline| !inline.is_empty())
}
