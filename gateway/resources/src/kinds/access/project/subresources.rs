//! The `clusters`, `templates` and `tenants` subresources of projects.

use crate::context::Context;
use crate::request::SpecialRequest;
use hanse_api::access::Project;
use hanse_api::kinds::{CLUSTERS, VIRTUAL_CLUSTER_TEMPLATES};
use hanse_api::name::project_namespace;
use hanse_api::status::ApiResult;
use hanse_api::tenants::{InstanceKind, VirtualClusterInstance, VirtualClusterTemplate};
use hanse_apiserver::undecodable::parse_or_placeholder;
use serde_json::{Value, json};

pub(crate) async fn project_clusters(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let project = context.api::<Project>().get(&request.info.name).await?;
    let mut clusters = Vec::new();
    let mut pages = context.backend.objects.pager(&CLUSTERS, None);
    while let Some(list) = pages.next().await? {
        for stored in list.items.iter().filter(|c| project.spec.allows_cluster(&c.name)) {
            clusters.push(parse_or_placeholder(&CLUSTERS, stored));
        }
    }
    Ok(request.response("ProjectClusters", json!({ "clusters": clusters })))
}

/// Returns the tenant clusters of a project as its viewers see them.
pub(crate) async fn project_tenants(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let project = context.api::<Project>().get(&request.info.name).await?;
    let namespace = project_namespace(project.name());
    let api = context.api::<VirtualClusterInstance>().within(&namespace);

    let mut items = Vec::new();
    let scan = api.scan(|tenant| {
        if let Ok(tenant) = tenant {
            items.push(summary(&tenant));
        }
        Ok(())
    });
    scan.await?;
    Ok(request.response("ProjectTenants", json!({ "items": items })))
}

/// Returns the fields of a tenant cluster that cannot contain a password. Its parameters can, and so can its
/// definition, labels, annotations and messages, which a template renders from them.
fn summary(tenant: &VirtualClusterInstance) -> Value {
    let meta = &tenant.metadata;
    let spec = &tenant.spec;
    let status = &tenant.status;
    let scheduled = status
        .is_unschedulable()
        .then(|| json!({ "type": "Scheduled", "status": "False" }));

    let mut summary = json!({
        "apiVersion": tenant.api_version, "kind": tenant.kind,
        "metadata": {
            "name": meta.name, "namespace": meta.namespace, "creationTimestamp": meta.creation_timestamp,
            "deletionTimestamp": meta.deletion_timestamp,
        },
        "spec": { "displayName": spec.display_name, "owner": spec.owner, "templateRef": spec.template_ref },
        "status": {
            "phase": status.phase, "reason": status.reason, "conditions": Vec::from_iter(scheduled),
            "kubernetesVersion": status.kubernetes_version, "nodes": status.nodes, "runtime": status.runtime,
            "placement": { "cluster": status.placement.cluster, "region": status.placement.region },
            "sleep": { "sleepingSince": status.sleep.sleeping_since },
        },
    });
    hanse_apiserver::object::drop_nulls(&mut summary);
    summary
}

/// Returns the templates that a project allows. This is how its members see them.
pub(crate) async fn project_templates(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let project = context.api::<Project>().get(&request.info.name).await?;
    let templates = json!({
        "defaultVirtualClusterTemplate": project.spec.default_template(InstanceKind::Tenant).unwrap_or_default(),
        "virtualClusterTemplates": allowed_templates(context, &project, InstanceKind::Tenant).await?,
        "defaultSpaceTemplate": project.spec.default_template(InstanceKind::Space).unwrap_or_default(),
        "spaceTemplates": allowed_templates(context, &project, InstanceKind::Space).await?,
    });
    Ok(request.response("ProjectTemplates", templates))
}

async fn allowed_templates(context: &Context, project: &Project, kind: InstanceKind) -> ApiResult<Vec<Value>> {
    let templates = context.backend.objects.api_of(kind.templates());
    let is_allowed = |template: &VirtualClusterTemplate| project.spec.allows_template(kind, template.name());
    let allowed = templates.select(is_allowed).await?.into_iter();
    Ok(allowed.map(|template| member_view(template.object)).collect())
}

/// Returns what members need to use a template. Its status may name other projects' tenant clusters, and its
/// annotations may hold a copy of the whole manifest.
fn member_view(template: VirtualClusterTemplate) -> Value {
    let meta = template.metadata;
    let mut spec = template.spec;
    spec.owner = Default::default();
    spec.access = Default::default();
    spec.other = Default::default();

    let versioned = spec.versions.iter_mut().map(|version| &mut version.template);
    for definition in versioned.chain([&mut spec.template]) {
        definition.helm_release.chart.password.clear();
    }

    json!({
        "apiVersion": VIRTUAL_CLUSTER_TEMPLATES.api_version(), "kind": template.kind,
        "metadata": { "name": meta.name, "labels": meta.labels, "creationTimestamp": meta.creation_timestamp },
        "spec": spec,
    })
}
