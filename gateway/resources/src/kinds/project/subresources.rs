//! The `clusters` and `templates` subresources of projects.

use hanse_api::json;
use hanse_api::kinds::{CLUSTERS, PROJECTS, VIRTUAL_CLUSTER_TEMPLATES};
use hanse_api::resources::{InstanceKind, Project, VirtualClusterTemplate};
use hanse_api::status::ApiResult;
use hanse_apiserver::backend::{Backend, get_typed};
use hanse_apiserver::undecodable::parse_or_placeholder;
use serde_json::{Value, json};

pub(crate) async fn project_clusters(backend: &Backend, name: &str) -> ApiResult<Value> {
    let project: Project = get_typed(backend, &PROJECTS, name).await?;
    let mut clusters = Vec::new();
    let mut pages = backend.objects.pager(&CLUSTERS, None);
    while let Some(list) = pages.next().await? {
        for stored in list.items.iter().filter(|c| project.spec.allows_cluster(&c.name)) {
            clusters.push(parse_or_placeholder(&CLUSTERS, stored));
        }
    }
    Ok(json!({
        "kind": "ProjectClusters", "apiVersion": "management.loft.sh/v1", "metadata": { "name": name }, "clusters": clusters,
    }))
}

/// Returns the templates that a project allows. This is how its members see them.
pub(crate) async fn project_templates(backend: &Backend, name: &str) -> ApiResult<Value> {
    let project: Project = get_typed(backend, &PROJECTS, name).await?;
    Ok(json!({
        "kind": "ProjectTemplates", "apiVersion": "management.loft.sh/v1", "metadata": { "name": name },
        "defaultVirtualClusterTemplate": project.spec.default_template(InstanceKind::Tenant).unwrap_or_default(),
        "virtualClusterTemplates": allowed_templates(backend, &project, InstanceKind::Tenant).await?,
        "defaultSpaceTemplate": project.spec.default_template(InstanceKind::Space).unwrap_or_default(),
        "spaceTemplates": allowed_templates(backend, &project, InstanceKind::Space).await?,
    }))
}

async fn allowed_templates(backend: &Backend, project: &Project, kind: InstanceKind) -> ApiResult<Vec<Value>> {
    let mut templates = Vec::new();
    let mut pages = backend.objects.pager(kind.templates(), None);
    while let Some(list) = pages.next().await? {
        let allowed = list
            .items
            .iter()
            .filter(|t| project.spec.allows_template(kind, &t.name));
        // An undecodable template cannot be used.
        let decoded = allowed.filter_map(|stored| json::from_slice::<VirtualClusterTemplate>(&stored.value).ok());
        templates.extend(decoded.map(member_view));
    }
    Ok(templates)
}

/// Returns what members need to use a template. Its status may name other projects' tenant clusters, and its
/// annotations may hold a copy of the whole manifest.
fn member_view(template: VirtualClusterTemplate) -> Value {
    let (meta, mut spec) = (template.metadata, template.spec);
    (spec.owner, spec.access) = (None, Vec::new());
    spec.other.clear();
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
