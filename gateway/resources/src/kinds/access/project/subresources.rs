//! The `clusters` and `templates` subresources of projects.

use crate::context::Context;
use crate::request::SpecialRequest;
use hanse_api::access::Project;
use hanse_api::kinds::{CLUSTERS, VIRTUAL_CLUSTER_TEMPLATES};
use hanse_api::status::ApiResult;
use hanse_api::tenants::{InstanceKind, VirtualClusterTemplate};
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
    let (meta, mut spec) = (template.metadata, template.spec);
    (spec.owner, spec.access, spec.other) = Default::default();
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
