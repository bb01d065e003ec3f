//! The `clusters` subresource of projects.

use hanse_api::kinds::{CLUSTERS, PROJECTS};
use hanse_api::resources::Project;
use hanse_api::status::Status;
use hanse_apiserver::backend::{Backend, get_typed};
use hanse_apiserver::errors::registry_error;
use hanse_apiserver::undecodable::parse_or_placeholder;
use serde_json::{Value, json};

pub(crate) async fn project_clusters(backend: &Backend, name: &str) -> Result<Value, Box<Status>> {
    let project: Project = get_typed(backend, &PROJECTS, name).await?;
    let mut clusters = Vec::new();
    let mut pages = backend.objects.pager(&CLUSTERS, None);
    while let Some(list) = pages.next().await.map_err(|e| registry_error(&e))? {
        for stored in list.items.iter().filter(|c| project.spec.allows_cluster(&c.name)) {
            clusters.push(parse_or_placeholder(&CLUSTERS, stored));
        }
    }
    Ok(json!({
        "kind": "ProjectClusters", "apiVersion": "management.loft.sh/v1", "metadata": { "name": name }, "clusters": clusters,
    }))
}
