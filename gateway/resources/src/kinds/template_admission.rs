//! Admission of a tenant cluster or a space against its template and its project's allow-lists
//! (docs/design/0033-templates.md).
//!
//! Only what a request changes is checked, so a tenant cluster can still be updated after its template was deleted or
//! disallowed. A caller without `create` on `virtualclusterinstances/restricted` is limited to templates.

use super::apps::catalog::admit_charts;
use super::confirmation;
use super::kubernetes_version::admit_version;
use super::tenant_deletion::admit_auto_deletion;
use crate::admission::{AuthzContext, TypedChange};
use crate::context::Context;
use hanse_api::access::{Action, ObjectAccess, Principal, Target};
use hanse_api::deletion::auto;
use hanse_api::kinds::{ANNOTATION_NON_DELETABLE, CLUSTERS, KindName, PROJECTS};
use hanse_api::name::{check_subdomain, project_of_namespace};
use hanse_api::resources::instance_metadata::{self, DefinitionChange};
use hanse_api::resources::virtual_cluster_instance::{definition, replace_rendered, template_name};
use hanse_api::resources::{
    Cluster, InstanceKind, Project, TemplateRef, VirtualClusterInstance, VirtualClusterTemplate,
};
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_api::tenant_config::TenantConfig;
use hanse_apiserver::backend::get_typed;
use hanse_apiserver::kind::{Kind, typed};
use hanse_apiserver::object;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Subresource whose `create` permission allows tenant clusters that do not follow a template.
pub(super) const RESTRICTED: &str = "restricted";

/// Keeps the resolved version if an update names the same template without one, as an unchanged manifest does.
pub(super) fn keep_version(old: &Value, new: &mut Value) {
    let before = &old["spec"]["templateRef"];
    let Some(after) = new.pointer_mut("/spec/templateRef").and_then(Value::as_object_mut) else {
        return;
    };
    let is_omitted = after.get("version").is_none_or(|version| version == "");
    if is_omitted && after.get("name") == before.get("name") && before["version"].is_string() {
        after.insert("version".into(), before["version"].clone());
    }
}

/// Admits a create or update, and completes `new` from its template.
pub(super) async fn admit(
    kind: &dyn Kind,
    context: &Context,
    principal: &Principal,
    old: Option<&Value>,
    new: &mut Value,
) -> ApiResult<()> {
    let code = confirmation::take_code(new);
    let future = Box::pin(complete(kind, context, principal, old, new)).await?;
    match old {
        Some(old) => confirmation::admit_update(context, (old, new), future.as_ref(), &code).await,
        None => Ok(()),
    }
}

/// Completes `new`. If that or the request changes its definition or metadata, returns it with its template applied.
async fn complete(
    kind: &dyn Kind,
    context: &Context,
    principal: &Principal,
    old: Option<&Value>,
    new: &mut Value,
) -> ApiResult<Option<Value>> {
    let name = object::name(new).to_owned();
    let instance_kind = InstanceKind::named(kind.names().kind);
    if old.is_none() {
        // The handler validates a create only later, and the name is an input of the template.
        reject_invalid(instance_kind, &name, validation_errors(kind, None, new))?;
    }
    let TypedChange {
        old: before,
        new: tenant,
    } = TypedChange::<VirtualClusterInstance>::decode(old, new)?;
    let mut admission = Box::new(Admission {
        context,
        principal,
        namespace: object::meta_str(new, "namespace").to_owned(),
        is_create: old.is_none(),
        before,
        tenant,
    });
    admission.check_cluster().await?;
    let is_redefined = admission.resolve().await?;
    admission.check_roles(is_redefined).await?;
    admission.check_charts().await?;
    let changes_metadata = admission.apply_metadata(is_redefined).await?;
    admission.check_protection().await?;
    if !is_redefined && !changes_metadata {
        return Ok(None);
    }
    admission.write_to(new);
    // Validate the tenant cluster as it will be once the controller has stored the new definition.
    let mut future = new.clone();
    if template_name(&admission.tenant).is_some() {
        future["status"][instance_kind.rendered_field()] = definition(&admission.tenant).to_value();
    }
    if instance_kind == InstanceKind::Space {
        return reject_invalid(instance_kind, &name, validation_errors(kind, old, &future)).map(|()| Some(future));
    }
    admit_auto_deletion(AuthzContext::new(context, principal), old, &future).await?;
    reject_invalid(instance_kind, &name, validation_errors(kind, old, &future))?;
    if old.is_some() {
        // For a create, the later admission sees the definition itself.
        let authz_context = AuthzContext::new(context, principal);
        Box::pin(super::snapshot::admit_settings(authz_context, old, &future)).await?;
        admit_version(&context.backend, old, &future).await?;
        super::tenant_helm::admit_release(&context.backend, old, &future).await?;
    }
    Ok(Some(future))
}

/// Admits the restore of a deleted tenant cluster. It keeps its rendered definition, so the template need not exist.
pub(super) async fn admit_restore(context: &Context, principal: &Principal, new: &Value) -> ApiResult<()> {
    let TypedChange {
        old: before,
        new: tenant,
    } = TypedChange::<VirtualClusterInstance>::decode(None, new)?;
    let admission = Box::new(Admission {
        context,
        principal,
        namespace: object::meta_str(new, "namespace").to_owned(),
        is_create: true,
        before,
        tenant,
    });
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

fn validation_errors(kind: &dyn Kind, old: Option<&Value>, new: &Value) -> Vec<Cause> {
    let mut errors = object::validate_metadata(new);
    errors.extend(old.map_or_else(|| kind.validate(new), |old| kind.validate_update(old, new)));
    errors
}

fn reject_invalid(kind: InstanceKind, name: &str, errors: Vec<Cause>) -> ApiResult<()> {
    if errors.is_empty() {
        return Ok(());
    }
    let names = kind.instances();
    Err(Box::new(Status::invalid(names.group, names.kind, name, errors)))
}

/// One create or update that is being admitted.
struct Admission<'a> {
    context: &'a Context,
    principal: &'a Principal,
    namespace: String,
    is_create: bool,
    /// The stored tenant cluster. It is empty for a create.
    before: VirtualClusterInstance,
    /// The requested tenant cluster. Its status receives the newly rendered definition.
    tenant: VirtualClusterInstance,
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
        let changes_inputs = self.is_create || inputs(&self.before) != inputs(&self.tenant);
        if !changes_inputs && (requests_sync(&self.before) || !requests_sync(&self.tenant)) {
            return Ok(false);
        }
        self.use_default_template().await?;
        self.check_fields()?;
        if template_name(&self.tenant).is_none() {
            if self.is_limited().await {
                let reason = format!(
                    "User {:?} cannot create resource \"{}/{RESTRICTED}\": the project requires a template, unless an \
                     administrator sets its spec.requireTemplate.disabled to true",
                    self.principal.user,
                    self.names().plural
                );
                return Err(self.forbidden("spec.templateRef", &reason));
            }
            return Ok(true);
        }
        let result = self.render().await;
        self.context
            .templates
            .count_admission(result.as_ref().err().map(|status| &**status));
        let shares = self.before.spec.extra_access_rules != self.tenant.spec.extra_access_rules;
        match result {
            // `vcluster platform share` always asks for a sync, and must work without the template.
            Err(status)
                if !changes_inputs && shares && matches!(status.reason, Reason::Forbidden | Reason::Invalid) =>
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
        if !self.is_create || template_name(&self.tenant).is_some() || !inline(&self.tenant).is_null() {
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

    /// Rejects fields that contradict each other.
    fn check_fields(&self) -> ApiResult<()> {
        let (spec, has_template) = (&self.tenant.spec, template_name(&self.tenant).is_some());
        let mut errors = Vec::new();
        if has_template && !inline(&self.tenant).is_null() {
            let message = "Forbidden: may not be set together with spec.templateRef";
            errors.push(cause("FieldValueForbidden", "spec.template", message));
        }
        if !has_template
            && spec
                .template_ref
                .as_ref()
                .is_some_and(|r| r.sync_once || !r.version.is_empty())
        {
            errors.push(cause("FieldValueRequired", "spec.templateRef.name", "Required value"));
        }
        if !has_template && !spec.parameters.trim().is_empty() {
            let message = "Forbidden: parameters need a template in spec.templateRef";
            errors.push(cause("FieldValueForbidden", "spec.parameters", message));
        }
        reject_invalid(self.kind(), &self.tenant.metadata.name, errors)
    }

    /// Resolves the version, and renders the definition into the status.
    async fn render(&mut self) -> ApiResult<()> {
        let template = self.allowed_template().await?;
        let cluster: Option<Cluster> = self.read(&CLUSTERS, &self.tenant.spec.cluster_ref.cluster).await?;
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
            let rendered = hanse_template::render(selected, &tenant, cluster.as_ref())?;
            replace_rendered(&mut tenant, rendered);
            Ok::<_, hanse_template::TemplateError>(Box::new(tenant))
        };
        match work() {
            Ok(tenant) => {
                self.tenant = *tenant;
                Ok(())
            }
            Err(error) if error.causes.is_empty() => Err(self.invalid("spec.templateRef", &error.message)),
            Err(error) => reject_invalid(self.kind(), &self.tenant.metadata.name, error.causes),
        }
    }

    /// Returns the template. The allow-list comes first, so that members cannot probe for other templates.
    async fn allowed_template(&self) -> ApiResult<VirtualClusterTemplate> {
        let (name, project) = (template_name(&self.tenant).unwrap_or_default(), self.project().await?);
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
        let template: Option<VirtualClusterTemplate> = self.read(self.kind().templates(), name).await?;
        let missing = format!("{name:?}: the template does not exist; {remedy}");
        template.ok_or_else(|| self.invalid("spec.templateRef.name", &missing))
    }

    /// Checks the secrets in the rendered definition against the caller, whose parameters may have chosen them.
    async fn check_charts(&self) -> ApiResult<()> {
        let (authz_context, project) = (
            AuthzContext::new(self.context, self.principal),
            project_of_namespace(&self.namespace),
        );
        let (old, new) = (definition(&self.before), definition(&self.tenant));
        Box::pin(admit_charts(
            authz_context,
            project.unwrap_or_default(),
            &old.to_value(),
            &new.to_value(),
        ))
        .await
    }

    /// Admits what the request does to the roles inside the tenant cluster.
    async fn check_roles(&self, is_redefined: bool) -> ApiResult<()> {
        let access = |vci: &VirtualClusterInstance| definition(vci).access.clone();
        if is_redefined && !self.is_create && access(&self.before) != access(&self.tenant) {
            let object = (self.namespace.as_str(), Some(self.tenant.metadata.name.as_str()));
            let authz_context = AuthzContext::new(self.context, self.principal);
            authz_context
                .require("update", self.names(), Some("access"), object)
                .await?;
        }
        let roles = |vci: &VirtualClusterInstance| {
            let rules = &vci.spec.extra_access_rules;
            let spec = json!({ "template": { "access": access(&self.tenant) }, "extraAccessRules": rules });
            ObjectAccess::from_spec(&spec)
        };
        let (before, after) = (roles(&self.before), roles(&self.tenant));
        let Some(role) = after.added_role_above_default(&before) else {
            return Ok(());
        };
        if !self.is_limited().await {
            return Ok(());
        }
        let reason = format!("role {role:?} exceeds the default role that the template sets; grant that role instead");
        Err(self.forbidden("spec.extraAccessRules", &reason))
    }

    /// Applies the labels and annotations of the definition. Returns true if that changes the request.
    async fn apply_metadata(&mut self, is_redefined: bool) -> ApiResult<bool> {
        let (old, new) = (definition(&self.before), definition(&self.tenant));
        let sets_none = |source| hanse_api::meta::is_default(&instance_metadata::of(source));
        if sets_none(old) && sets_none(new) {
            return Ok(false);
        }
        let is_limited = self.is_limited().await;
        // The stored definition lags behind the spec. Without the reset, switching to another template and back at
        // once would keep the other template's values.
        let reset = is_limited && is_redefined;
        let mut meta = self.tenant.metadata.clone();
        let change = DefinitionChange { old, new, reset };
        let overridden = instance_metadata::merge(&self.before.metadata, &mut meta, change);
        if let Some(field) = overridden.first().filter(|_| is_limited) {
            let reason = "the template sets this value; omit it, or change the template's parameters";
            return Err(self.forbidden(field, reason));
        }
        let is_changed = meta != self.tenant.metadata;
        self.tenant.metadata = meta;
        Ok(is_changed)
    }

    /// Keeps a caller who is limited to templates from turning off the template's automatic deletion.
    async fn check_protection(&self) -> ApiResult<()> {
        if !blocks_auto_deletion(&self.tenant) || blocks_auto_deletion(&self.before) || !self.is_limited().await {
            return Ok(());
        }
        let field = format!("metadata.annotations[{ANNOTATION_NON_DELETABLE}]");
        let reason = "the template deletes inactive tenant clusters; omit this, or ask a project administrator";
        Err(self.forbidden(&field, reason))
    }

    /// Copies the results into the object that is stored, and keeps the fields that the types do not have.
    fn write_to(&self, object: &mut Value) {
        let tenant = &self.tenant;
        set_strings(object, "labels", &tenant.metadata.labels);
        set_strings(object, "annotations", &tenant.metadata.annotations);
        if typed::<TemplateRef>(&object["spec"]["templateRef"]).ok() != tenant.spec.template_ref {
            object["spec"]["templateRef"] = json!(tenant.spec.template_ref);
        }
        // Once the controller has applied a template, only it replaces the definition.
        let is_applied = template_name(&self.before).is_some() && self.before.status.applied_template.is_some();
        if template_name(tenant).is_some() && !is_applied {
            let status = object::member_mut(object, "status");
            status.insert(self.kind().rendered_field().into(), definition(tenant).to_value());
            status.remove("appliedTemplate");
        } else if template_name(tenant).is_none() && template_name(&self.before).is_some() {
            let status = object::member_mut(object, "status");
            status.remove(self.kind().rendered_field());
            status.remove("appliedTemplate");
        }
    }

    /// Returns true if the caller must follow a template. Owning a tenant cluster does not lift that.
    async fn is_limited(&self) -> bool {
        let target = Target::Resource {
            group: self.names().group,
            resource: self.names().plural,
            subresource: Some(RESTRICTED),
            namespace: Some(&self.namespace),
            name: None,
        };
        let (authorizer, action) = (&self.context.authorizer, Action { verb: "create" });
        !authorizer.decision(self.principal, &action, &target).await.allowed
    }

    async fn project(&self) -> ApiResult<Project> {
        let missing = || Box::new(Status::not_found("", "namespaces", &self.namespace));
        let name = project_of_namespace(&self.namespace).ok_or_else(missing)?;
        get_typed(&self.context.backend, &PROJECTS, name).await
    }

    async fn read<T: DeserializeOwned>(&self, kind: &KindName, name: &str) -> ApiResult<Option<T>> {
        if check_subdomain(name).is_err() {
            return Ok(None);
        }
        match get_typed(&self.context.backend, kind, name).await {
            Err(status) if status.reason == Reason::NotFound => Ok(None),
            result => result.map(Some),
        }
    }

    fn invalid(&self, field: &str, reason: &str) -> Box<Status> {
        let causes = vec![cause("FieldValueInvalid", field, &format!("Invalid value: {reason}"))];
        Box::new(Status::invalid(
            self.names().group,
            self.names().kind,
            &self.tenant.metadata.name,
            causes,
        ))
    }

    fn forbidden(&self, field: &str, reason: &str) -> Box<Status> {
        let name = &self.tenant.metadata.name;
        let mut status = Status::forbidden(
            self.names().group,
            self.names().plural,
            name,
            &format!("{field}: {reason}"),
        );
        status.details.get_or_insert_default().causes = vec![cause("FieldValueForbidden", field, reason)];
        Box::new(status)
    }
}

/// Returns true if a tenant cluster's own annotation protects it from the automatic deletion that its template sets.
fn blocks_auto_deletion(vci: &VirtualClusterInstance) -> bool {
    let protection = vci.metadata.annotations.get(ANNOTATION_NON_DELETABLE);
    if protection.is_none_or(|value| value != "true") || template_name(vci).is_none() {
        return false;
    }
    let mut defined = vci.metadata.clone();
    defined.annotations = instance_metadata::of(definition(vci)).annotations;
    !defined.annotations.contains_key(ANNOTATION_NON_DELETABLE)
        && auto::limit(&defined, &TenantConfig::of(vci)).is_some()
}

fn cause(reason: &str, field: &str, message: &str) -> Cause {
    Cause {
        reason: reason.into(),
        message: message.into(),
        field: field.into(),
    }
}

fn set_strings(object: &mut Value, part: &str, map: &BTreeMap<String, String>) {
    let meta = object::meta_mut(object);
    if map.is_empty() {
        meta.remove(part);
    } else {
        meta.insert(part.into(), json!(map));
    }
}

/// Returns the fields that determine the definition: the template and version, the parameters and the inline one.
fn inputs(vci: &VirtualClusterInstance) -> ([&str; 3], Value) {
    let version = vci
        .spec
        .template_ref
        .as_ref()
        .map_or("", |reference| reference.version.as_str());
    let name = template_name(vci).unwrap_or_default();
    ([name, version, vci.spec.parameters.as_str()], inline(vci))
}

fn inline(vci: &VirtualClusterInstance) -> Value {
    without_empty(&json!(vci.spec.template))
}

/// Returns a value without its empty objects, which Go clients add when they write back what they have read. The
/// result is null if nothing is left.
fn without_empty(value: &Value) -> Value {
    let Value::Object(members) = value else {
        return value.clone();
    };
    let pruned = members.iter().map(|(key, member)| (key.clone(), without_empty(member)));
    let kept: serde_json::Map<String, Value> = pruned.filter(|(_, member)| !member.is_null()).collect();
    if kept.is_empty() { Value::Null } else { kept.into() }
}
