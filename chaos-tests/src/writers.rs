//! Write workloads: ConfigMaps in a tenant cluster and projects in the management API.

use crate::load::{WRITE_INTERVAL, WriteLoad, WriteOutcome};
use futures::FutureExt as _;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Api, ApiResource, DynamicObject, ListParams, PostParams};
use kube::{Client, ResourceExt};
use serde_json::json;
use std::time::Duration;

/// Classifies the result of a create request.
pub fn outcome<T>(result: kube::Result<T>) -> WriteOutcome {
    match result {
        Ok(_) => WriteOutcome::Acknowledged,
        Err(kube::Error::Api(status)) if status.reason == "AlreadyExists" => WriteOutcome::AlreadyExists,
        Err(error) => WriteOutcome::Failed(error.to_string()),
    }
}

fn config_maps(client: &Client) -> Api<ConfigMap> {
    Api::namespaced(client.clone(), "default")
}

/// Starts a workload that creates the ConfigMaps `prefix-0`, `prefix-1`, and so on in a tenant.
pub fn tenant_writes(client: &Client, prefix: &str) -> WriteLoad {
    paced_tenant_writes(client, prefix, WRITE_INTERVAL)
}

/// Starts a workload like [`tenant_writes`], with `interval` between two writes.
pub fn paced_tenant_writes(client: &Client, prefix: &str, interval: Duration) -> WriteLoad {
    let api = config_maps(client);
    let write = move |name: String| {
        let api = api.clone();
        async move {
            let mut object = ConfigMap::default();
            object.metadata.name = Some(name);
            outcome(api.create(&PostParams::default(), &object).await)
        }
        .boxed()
    };
    WriteLoad::start_paced("tenant writes", prefix, interval, Box::new(write))
}

/// Lists the ConfigMaps in the namespace that [`tenant_writes`] writes to.
///
/// # Errors
///
/// Returns an error if the request fails.
pub async fn config_map_names(client: &Client) -> kube::Result<Vec<String>> {
    let list = config_maps(client).list(&ListParams::default()).await?;
    Ok(list.items.iter().map(ResourceExt::name_any).collect())
}

fn projects(client: &Client) -> (ApiResource, Api<DynamicObject>) {
    let resource = ApiResource {
        group: "management.loft.sh".into(),
        version: "v1".into(),
        api_version: "management.loft.sh/v1".into(),
        kind: "Project".into(),
        plural: "projects".into(),
    };
    (resource.clone(), Api::all_with(client.clone(), &resource))
}

/// Starts a workload that creates the projects `prefix-0`, `prefix-1`, and so on.
pub fn management_writes(client: &Client, prefix: &str) -> WriteLoad {
    let (resource, api) = projects(client);
    let write = move |name: String| {
        let api = api.clone();
        let resource = resource.clone();
        async move {
            let object = DynamicObject::new(&name, &resource).data(json!({ "spec": {} }));
            outcome(api.create(&PostParams::default(), &object).await)
        }
        .boxed()
    };
    WriteLoad::start("management writes", prefix, Box::new(write))
}

/// Creates the project `name` through `writer`, and checks that the next read through `reader` finds it.
///
/// # Errors
///
/// Returns an error if either request fails.
pub async fn write_and_read_project(writer: &Client, reader: &Client, name: &str) -> kube::Result<()> {
    let (resource, writer) = projects(writer);
    let (_, reader) = projects(reader);
    let object = DynamicObject::new(name, &resource).data(json!({ "spec": {} }));

    writer.create(&PostParams::default(), &object).await?;
    reader.get(name).await.map(drop)
}

/// Lists the names of all projects.
///
/// # Errors
///
/// Returns an error if the request fails.
pub async fn project_names(client: &Client) -> kube::Result<Vec<String>> {
    let (_, api) = projects(client);
    let list = api.list(&ListParams::default()).await?;
    Ok(list.items.iter().map(ResourceExt::name_any).collect())
}
