//! Spaces and their templates. Most of their admission is that of tenant clusters.

use super::deletion::admit_auto_deletion;
use super::template::{VirtualClusterTemplates, admit_template};
use super::template_admission;
use super::virtual_cluster_instance::{VirtualClusterInstances, phase_cell};
use crate::admission::{AuthzContext, Change, ServedCommand, TypedKind, add_finalizer};
use crate::columns::{Column, cell, column, wide_column};
use crate::context::Context;
use crate::kinds::access::grants::{TAKE_OVER_GRANTS, admit_grants, prepare_owner};
use crate::kinds::access::project::{quotas, require_active_project};
use crate::kinds::deletion_protection::check_deletion_protection;
use async_trait::async_trait;
use hanse_api::access::Principal;
use hanse_api::kinds::{FINALIZER_SPACE, SPACE_INSTANCES, SPACE_TEMPLATES};
use hanse_api::status::{ApiResult, Cause};
use hanse_api::tenants::virtual_cluster_instance::definition;
use hanse_api::tenants::{VirtualClusterInstance, VirtualClusterTemplate, space};
use hanse_api::validation::{validate_space, validate_space_template};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::hooks::{Caller, DeletePlan};
use hanse_apiserver::kind::schema::KindSchemas;
use hanse_apiserver::kind::{KindInfo, Listing, WriteInfo};
use hanse_apiserver::{errors, object};
use hanse_state::objects::Op;
use serde_json::{Value, json};

/// The fields of a tenant cluster's status that a space also has.
const STATUS_FIELDS: &[&str] = &[
    "appliedTemplate",
    "canUpdate",
    "canUse",
    "conditions",
    "deletion",
    "failedRender",
    "grantors",
    "hostRequests",
    "message",
    "observedGeneration",
    "online",
    "phase",
    "reason",
    "sleep",
    "sleepModeConfig",
];
/// The same for `status.deletion`.
const DELETION_FIELDS: &[&str] = &["automatic", "gracePeriod", "postponedAt", "scheduledAt"];

pub(crate) struct SpaceInstances;

#[async_trait]
impl TypedKind for SpaceInstances {
    type Object = VirtualClusterInstance;

    const INFO: KindInfo = KindInfo {
        description: "A space: a managed namespace in a connected cluster. The server fills in `spec.clusterRef`, \
            which is then immutable. With `?extended=true`, responses include what the caller may do with it.",
        example: || {
            json!({
                "metadata": { "name": "sandbox", "namespace": "p-default" },
                "spec": { "displayName": "Sandbox" },
            })
        },
        has_status: true,
        listing: Listing::CopiedUnlessExtended,
        schemas: instance_schemas,
        ..KindInfo::new(&SPACE_INSTANCES)
    };
    const COMMANDS: &[&dyn ServedCommand] = &[TAKE_OVER_GRANTS];
    const COLUMNS: &[Column<Self::Object>] = &[
        column("Phase", "Lifecycle phase", phase_cell),
        column("Cluster", "Connected cluster that hosts it", |space| {
            cell(&space.spec.cluster_ref.cluster)
        }),
        column("Host Namespace", "Its namespace in that cluster", |space| {
            cell(&space.spec.cluster_ref.namespace)
        }),
        wide_column("Template", "Template that it is created from", |space| {
            cell(space.spec.template_ref.as_ref().map(|reference| &reference.name))
        }),
        wide_column("Message", "Human-readable reason why it is not ready", |space| {
            cell(&space.status.message)
        }),
    ];
    const KEPT_FIELDS: &[&str] = VirtualClusterInstances::KEPT_FIELDS;

    fn defaults(name: &str) -> Value {
        VirtualClusterInstances::defaults(name)
    }

    fn prepare(old: Option<&Self::Object>, new: &mut Self::Object, caller: &Principal) {
        prepare_owner(
            old.map(|old| &old.spec.owner),
            &mut new.spec.owner,
            &mut new.spec.access,
            caller,
        );
        new.spec.settings.take_annotations(&mut new.metadata);

        if let Some(old) = old {
            return template_admission::keep_version(old, new);
        }

        // A request may omit the kind, on which admission depends.
        new.kind = SPACE_INSTANCES.kind.to_owned();
        add_finalizer(&mut new.metadata, FINALIZER_SPACE);
    }

    fn validate(old: Option<&Self::Object>, new: &Self::Object) -> Vec<Cause> {
        validate_space(old, new)
    }

    async fn mutate(authz: AuthzContext<'_>, old: Option<&Self::Object>, new: &mut Self::Object) -> ApiResult<()> {
        Box::pin(super::host_namespace::admit(authz, old, new)).await?;
        Box::pin(template_admission::admit(authz, old, new, Self::validate)).await?;
        if old.is_none_or(|old| definition(old) != definition(new)) {
            space::reserve_quota(new);
        }
        Ok(())
    }

    async fn admit_change(authz: AuthzContext<'_>, change: Change<'_, Self::Object>) -> ApiResult<()> {
        let Change { old, new, written } = change;
        if !written.is_update() {
            require_limits(authz.backend, new).await?;
        }
        super::adoption::admit(authz, &change).await?;
        admit_auto_deletion(authz, written.is_update().then_some(old), new).await?;
        quotas::admit_owner(authz, &change).await?;
        admit_grants(authz, &SPACE_INSTANCES, written).await
    }

    fn apply_commands(old: Option<&Self::Object>, new: &mut Self::Object, write: WriteInfo<'_>) -> Vec<Cause> {
        super::sleep::apply_commands(old, new, write)
    }

    async fn admit_create(backend: &Backend, new: &Self::Object) -> ApiResult<Vec<Op>> {
        require_active_project(backend, &SPACE_INSTANCES, new.namespace(), new.name()).await
    }

    async fn admit_delete(
        _backend: &Backend,
        authz: Option<AuthzContext<'_>>,
        object: &Self::Object,
    ) -> ApiResult<DeletePlan> {
        check_deletion_protection(&SPACE_INSTANCES, &object.metadata)?;
        super::adoption::admit_release(authz, object).await?;
        Ok(DeletePlan::default())
    }

    async fn decorate(context: &Context, caller: Caller<'_>, objects: &mut [Value]) {
        // A space has no `status.survival`.
        VirtualClusterInstances::decorate(context, Caller { live: false, ..caller }, objects).await;
    }
}

/// Rejects a new space that reserves nothing of something that its project limits, because it could use none of it.
async fn require_limits(backend: &Backend, space: &VirtualClusterInstance) -> ApiResult<()> {
    let quotas = hanse_quota::project_quotas(&backend.objects, space.namespace()).await?;
    let mut missing = quotas.compute_limits().names();
    missing.retain(|name| !space.status.reserved_quota.contains_key(name));
    if missing.is_empty() {
        return Ok(());
    }

    let command = if space.spec.adoption.is_some() {
        "as in `hanse space adopt --template`"
    } else {
        "or `hanse space create --quota`"
    };
    let reason = format!(
        "the project limits {}, so the space needs its own limits; use a template whose objects have a ResourceQuota \
         with these names, {command}",
        Vec::from_iter(missing).join(", ")
    );
    Err(errors::forbidden(&SPACE_INSTANCES, space.name(), &reason))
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
                if fields.contains_key("simulatedNodes") {
                    fields.retain(|name, _| space::SETTINGS.contains(&name.as_str()));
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

pub(crate) struct SpaceTemplates;

#[async_trait]
impl TypedKind for SpaceTemplates {
    type Object = VirtualClusterTemplate;

    const INFO: KindInfo = KindInfo {
        description: "A reusable definition of spaces, with typed parameters and optional versions. A project lists \
            the templates that it allows, and its members see them through its `templates` subresource.",
        example: || {
            let objects = "apiVersion: v1\nkind: ResourceQuota\nmetadata: {name: size}\nspec: {hard: {pods: 10}}\n";
            json!({ "metadata": { "name": "ten-pods" }, "spec": { "template": { "objects": objects } } })
        },
        has_status: true,
        listing: Listing::Copied,
        schemas: template_schemas,
        ..KindInfo::new(&SPACE_TEMPLATES)
    };
    const COLUMNS: &[Column<Self::Object>] = VirtualClusterTemplates::COLUMNS;

    fn validate(_old: Option<&Self::Object>, new: &Self::Object) -> Vec<Cause> {
        validate_space_template(new)
    }

    async fn admit_change(authz: AuthzContext<'_>, change: Change<'_, Self::Object>) -> ApiResult<()> {
        admit_template(authz, &SPACE_TEMPLATES, change).await
    }
}

fn instance_schemas() -> KindSchemas {
    let KindSchemas { mut spec, mut status } = (VirtualClusterInstances::INFO.schemas)();
    let rendered = status["properties"]["virtualCluster"].take();
    retain_fields(&mut spec, &[space::SPEC_FIELDS.as_slice(), &space::SETTINGS].concat());
    retain_fields(&mut spec["properties"]["clusterRef"], &["cluster", "namespace"]);
    retain_fields(&mut status, STATUS_FIELDS);
    retain_fields(&mut status["properties"]["deletion"], DELETION_FIELDS);

    status["properties"]["space"] = rendered;
    status["properties"]["reservedQuota"] = json!({
        "type": "object", "additionalProperties": { "type": "string" },
        "description": "The part of its project's compute quotas that the space holds.",
    });
    status["properties"]["hostQuota"] = json!({
        "type": "object", "x-kubernetes-preserve-unknown-fields": true,
        "description": "The limits of its namespace (`allotment.limits`), and the most that it uses (`held`).",
    });

    for_spaces(KindSchemas { spec, status })
}

fn template_schemas() -> KindSchemas {
    let mut spec = (VirtualClusterTemplates::INFO.schemas)().spec;
    object::member_mut(&mut spec, "properties").remove("rollout");

    for_spaces(KindSchemas {
        spec,
        ..KindSchemas::default()
    })
}
