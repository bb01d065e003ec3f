//! Spaces and their templates. Most of their admission is that of tenant clusters.

use super::deletion_protection::check_deletion_protection;
use super::grants::{admit_grants, default_owner, keep_owner};
use super::project::{quotas, require_active_project};
use super::template::{VirtualClusterTemplates, admit_template};
use super::template_admission;
use super::virtual_cluster_instance::{VirtualClusterInstances, keep_cluster_ref};
use crate::admission::{AuthzContext, KindHooks, TypedChange};
use crate::context::Context;
use async_trait::async_trait;
use hanse_api::access::Principal;
use hanse_api::kinds::{CLUSTERS, FINALIZER_SPACE, KindName, SPACE_INSTANCES, SPACE_TEMPLATES};
use hanse_api::name::project_of_namespace;
use hanse_api::resources::virtual_cluster_instance::definition;
use hanse_api::resources::{SpaceInstance, SpaceTemplate};
use hanse_api::space;
use hanse_api::status::{ApiResult, Cause, Status};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::hooks::{Caller, DeletePlan};
use hanse_apiserver::kind::schema::KindSchemas;
use hanse_apiserver::kind::{Column, Kind, WriteInfo, cell, check, column, typed, wide_column};
use hanse_apiserver::object;
use hanse_state::objects::Op;
use serde_json::{Value, json};

/// The fields of a tenant cluster's status that a space also has.
const STATUS_FIELDS: &[&str] = &[
    "appliedTemplate",
    "canUpdate",
    "canUse",
    "conditions",
    "failedRender",
    "hostRequests",
    "message",
    "observedGeneration",
    "online",
    "phase",
    "reason",
    "sleep",
    "sleepModeConfig",
];

pub(super) struct SpaceInstances;

impl Kind for SpaceInstances {
    fn names(&self) -> &'static KindName {
        &SPACE_INSTANCES
    }

    fn singular(&self) -> &'static str {
        "spaceinstance"
    }

    fn description(&self) -> &'static str {
        "A space: a managed namespace in a connected cluster. The server fills in `spec.clusterRef`, which is then \
         immutable. With `?extended=true`, responses include what the caller may do with it."
    }

    fn example(&self) -> Value {
        json!({ "metadata": { "name": "sandbox", "namespace": "p-default" }, "spec": { "displayName": "Sandbox" } })
    }

    fn project<'a>(&self, namespace: &'a str, _name: &'a str) -> Option<&'a str> {
        project_of_namespace(namespace)
    }

    fn schemas(&self) -> KindSchemas {
        let KindSchemas { mut spec, mut status } = VirtualClusterInstances.schemas();
        let rendered = status["properties"]["virtualCluster"].take();
        retain_fields(&mut spec, &space::SPEC_FIELDS);
        retain_fields(&mut spec["properties"]["clusterRef"], &["cluster", "namespace"]);
        retain_fields(&mut status, STATUS_FIELDS);
        status["properties"]["space"] = rendered;
        status["properties"]["reservedQuota"] = json!({
            "type": "object", "additionalProperties": { "type": "string" },
            "description": "The part of its project's compute quotas that the space holds.",
        });
        status["properties"]["hostQuota"] = json!({
            "type": "object", "x-kubernetes-preserve-unknown-fields": true,
            "description": "The limits of its namespace (`grant.limits`), and the most that it uses (`held`).",
        });
        for_spaces(KindSchemas { spec, status })
    }

    fn is_served_as_stored(&self, extended: bool) -> bool {
        !extended
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            column("Phase", "Lifecycle phase"),
            column("Cluster", "Connected cluster that hosts it"),
            column("Host Namespace", "Its namespace in that cluster"),
            wide_column("Template", "Template that it is created from"),
            wide_column("Message", "Human-readable reason why it is not ready"),
        ];
        COLUMNS
    }

    fn cells(&self, object: &Value) -> Vec<Value> {
        let phase = match object::is_terminating(object) {
            true => "Terminating".into(),
            false => cell(object, "/status/phase"),
        };
        vec![
            phase,
            cell(object, "/spec/clusterRef/cluster"),
            cell(object, "/spec/clusterRef/namespace"),
            cell(object, "/spec/templateRef/name"),
            cell(object, "/status/message"),
        ]
    }

    fn prepare(&self, object: &mut Value, caller: &Principal) {
        // A request may omit the kind, on which admission depends.
        object["kind"] = SPACE_INSTANCES.kind.into();
        object["status"] = json!({ "phase": "Pending" });
        object::add_finalizer(object, FINALIZER_SPACE);
        default_owner(object, caller);
        let namespace = default_namespace(object);
        let cluster_ref = object::member_mut(&mut object["spec"], "clusterRef");
        if cluster_ref
            .get("namespace")
            .is_none_or(|name| name.is_null() || name == "")
        {
            cluster_ref.insert("namespace".into(), namespace.into());
        }
    }

    fn prepare_update(&self, old: &Value, new: &mut Value) {
        keep_cluster_ref(old, new);
        keep_owner(old, new);
        template_admission::keep_version(old, new);
    }

    fn apply_commands(&self, old: &Value, new: &mut Value, write: WriteInfo<'_>) -> Vec<Cause> {
        super::tenant_sleep::apply_commands(old, new, write)
    }

    fn validate(&self, object: &Value) -> Vec<Cause> {
        check(object, |new| space::validate(None, new))
    }

    fn validate_update(&self, old: &Value, new: &Value) -> Vec<Cause> {
        let old: Option<SpaceInstance> = typed(old).ok();
        typed(new).map_or_else(|error| vec![error], |new| space::validate(old.as_ref(), &new))
    }
}

#[async_trait]
impl KindHooks for SpaceInstances {
    async fn mutate(
        &self,
        context: &Context,
        principal: &Principal,
        old: Option<&Value>,
        new: &mut Value,
    ) -> ApiResult<()> {
        template_admission::admit(self, context, principal, old, new).await?;
        let mut change = Box::new(TypedChange::<SpaceInstance>::decode(old, new)?);
        if definition(&change.old) != definition(&change.new) {
            space::reserve_quota(&mut change.new);
            object::member_mut(new, "status").insert("reservedQuota".into(), json!(change.new.status.reserved_quota));
        }
        Ok(())
    }

    async fn admit_change(&self, authz_context: AuthzContext<'_>, old: Option<&Value>, new: &Value) -> ApiResult<()> {
        if old.is_none() {
            admit_namespace(authz_context, new).await?;
            require_limits(authz_context.backend, new).await?;
        }
        quotas::admit_owner(authz_context, old, new).await?;
        admit_grants(authz_context, &SPACE_INSTANCES, old, new).await
    }

    async fn admit_create(&self, backend: &Backend, object: &Value) -> ApiResult<Vec<Op>> {
        require_active_project(backend, &SPACE_INSTANCES, object).await
    }

    async fn admit_delete(
        &self,
        _backend: &Backend,
        _authz_context: Option<AuthzContext<'_>>,
        object: &Value,
    ) -> ApiResult<DeletePlan> {
        check_deletion_protection(&SPACE_INSTANCES, object)?;
        Ok(DeletePlan::default())
    }

    async fn decorate(&self, context: &Context, caller: Caller<'_>, objects: &mut [Value]) {
        VirtualClusterInstances.decorate(context, caller, objects).await;
    }
}

fn default_namespace(space: &Value) -> String {
    let project = project_of_namespace(object::meta_str(space, "namespace")).unwrap_or_default();
    space::default_namespace(project, object::name(space))
}

fn forbidden(space: &Value, reason: &str) -> Box<Status> {
    let kind = SPACE_INSTANCES;
    Box::new(Status::forbidden(kind.group, kind.plural, object::name(space), reason))
}

/// Reserves the choice of a namespace for those who may update the connected cluster. Role bindings and exemptions
/// from admission can name a namespace that does not exist yet.
async fn admit_namespace(authz_context: AuthzContext<'_>, space: &Value) -> ApiResult<()> {
    let cluster_ref = &space["spec"]["clusterRef"];
    if cluster_ref["namespace"] == default_namespace(space) {
        return Ok(());
    }
    let cluster = cluster_ref["cluster"].as_str().filter(|name| !name.is_empty());
    let allowed = authz_context.require("update", &CLUSTERS, None, ("", cluster)).await;
    let reason = "spec.clusterRef.namespace: only an administrator of the connected cluster may set it; omit it";
    allowed.map_err(|_denied| forbidden(space, reason))
}

/// Rejects a new space that reserves nothing of something that its project limits, because it could use none of it.
async fn require_limits(backend: &Backend, space: &Value) -> ApiResult<()> {
    let quotas = hanse_quota::project_quotas(&backend.objects, object::meta_str(space, "namespace")).await;
    let mut missing = quotas?.compute_limits().names();
    missing.retain(|name| space["status"]["reservedQuota"].get(name).is_none());
    if missing.is_empty() {
        return Ok(());
    }
    let reason = format!(
        "the project limits {}, so the space needs its own limits; use a template whose objects have a ResourceQuota \
         with these names, or `hanse space create --quota`",
        Vec::from_iter(missing).join(", ")
    );
    Err(forbidden(space, &reason))
}

fn retain_fields(schema: &mut Value, fields: &[&str]) {
    object::member_mut(schema, "properties").retain(|name, _| fields.contains(&name.as_str()));
}

/// Rewrites the descriptions and definitions in schemas that were generated for tenant clusters.
fn for_spaces(mut schemas: KindSchemas) -> KindSchemas {
    fn rewrite(value: &mut Value) {
        match value {
            Value::String(text) => *text = text.replace("tenant cluster", "space"),
            Value::Object(fields) => {
                if fields.contains_key("helmRelease") {
                    fields.retain(|name, _| space::DEFINITION_FIELDS.contains(&name.as_str()));
                }
                fields.values_mut().for_each(rewrite);
            }
            _ => {}
        }
    }
    rewrite(&mut schemas.spec);
    rewrite(&mut schemas.status);
    schemas
}

pub(super) struct SpaceTemplates;

impl Kind for SpaceTemplates {
    fn names(&self) -> &'static KindName {
        &SPACE_TEMPLATES
    }

    fn singular(&self) -> &'static str {
        "spacetemplate"
    }

    fn description(&self) -> &'static str {
        "A reusable definition of spaces, with typed parameters and optional versions. A project lists the templates \
         that it allows, and its members see them through its `templates` subresource."
    }

    fn example(&self) -> Value {
        let objects = "apiVersion: v1\nkind: ResourceQuota\nmetadata: {name: size}\nspec: {hard: {pods: 10}}\n";
        json!({ "metadata": { "name": "ten-pods" }, "spec": { "template": { "objects": objects } } })
    }

    fn schemas(&self) -> KindSchemas {
        for_spaces(KindSchemas {
            spec: VirtualClusterTemplates.schemas().spec,
            ..KindSchemas::default()
        })
    }

    fn is_served_as_stored(&self, _extended: bool) -> bool {
        true
    }

    fn columns(&self) -> &'static [Column] {
        VirtualClusterTemplates.columns()
    }

    fn cells(&self, object: &Value) -> Vec<Value> {
        VirtualClusterTemplates.cells(object)
    }

    fn validate(&self, object: &Value) -> Vec<Cause> {
        check(object, |template: &SpaceTemplate| {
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
        })
    }
}

#[async_trait]
impl KindHooks for SpaceTemplates {
    async fn admit_change(&self, authz_context: AuthzContext<'_>, old: Option<&Value>, new: &Value) -> ApiResult<()> {
        admit_template(authz_context, &SPACE_TEMPLATES, old, new).await
    }
}
