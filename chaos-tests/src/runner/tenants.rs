//! Observes where the tenant clusters run, through any region that responds.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use hanse_api::fleet::StoreStatus;
use hanse_api::fleet::placement_status::{HostChangeReason, PlacementStatus};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Api, ObjectMeta, Patch, PatchParams};
use serde::Deserialize;
use serde_json::json;

use crate::lab::Access;

/// Name of the workloads' main tenant cluster.
pub(super) const MAIN: &str = "chaos";

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The fields of a VirtualClusterInstance that the runner reads.
#[derive(Deserialize)]
pub(super) struct Tenant {
    metadata: ObjectMeta,
    #[serde(default)]
    status: Status,
}

#[derive(Default, Deserialize)]
struct Status {
    #[serde(default)]
    placement: Option<PlacementStatus>,
    #[serde(default)]
    store: StoreStatus,
}

#[derive(Deserialize)]
struct TenantList {
    items: Vec<Tenant>,
}

impl Tenant {
    pub(super) const fn store(&self) -> &StoreStatus {
        &self.status.store
    }

    /// Returns the name of its project.
    pub(super) fn project(&self) -> &str {
        let namespace = self.metadata.namespace.as_deref().unwrap_or_default();
        namespace.strip_prefix("p-").unwrap_or(namespace)
    }

    /// Returns a description of each failover in its status, which is unique within a run.
    pub(super) fn failovers(&self) -> impl Iterator<Item = String> {
        let name = self.metadata.name.as_deref().unwrap_or_default();
        let changes = self.status.placement.iter().flat_map(|placement| &placement.history);
        let failovers = changes.filter(|change| change.reason == HostChangeReason::Failover);
        failovers.map(move |change| {
            format!(
                "{name} failed over from {} to {} in epoch {}",
                change.from, change.to, change.epoch
            )
        })
    }
}

/// Lists the tenant clusters through `region`. A stale response is an error.
async fn list_through(access: &Access, region: &str) -> Result<Vec<Tenant>> {
    let client = access.client(region)?;
    let request = http::Request::get("/apis/management.loft.sh/v1/virtualclusterinstances");
    let request = request.body(kube::client::Body::empty())?;
    let exchange = async {
        let (head, body) = client.send(request).await?.into_parts();
        anyhow::ensure!(head.status.is_success(), "{region} responded with {}", head.status);
        anyhow::ensure!(
            !head.headers.contains_key("hanse-stale-seconds"),
            "{region} has no quorum"
        );
        Ok(serde_json::from_slice::<TenantList>(&body.collect_bytes().await?)?.items)
    };
    tokio::time::timeout(REQUEST_TIMEOUT, exchange)
        .await
        .context("list the tenant clusters")?
}

/// Lists the tenant clusters through the region that responds first.
pub(super) async fn list(access: &Access) -> Result<Vec<Tenant>> {
    let regions = access.regions();
    let requests = regions.iter().map(|region| Box::pin(list_through(access, region)));
    Ok(futures::future::select_ok(requests).await?.0)
}

/// Returns the main tenant cluster.
pub(super) async fn main_tenant(access: &Access) -> Result<Tenant> {
    let mut tenants = list(access).await?.into_iter();
    let main = tenants.find(|tenant| tenant.metadata.name.as_deref() == Some(MAIN));
    main.ok_or_else(|| anyhow!("the tenant cluster {MAIN} does not exist"))
}

/// Returns the region of the main tenant cluster if it is not `previous` and the tenant accepts a write there. The
/// write stores `marker` in a namespace that the workloads do not use.
pub(super) async fn serving_elsewhere(access: &Access, previous: &str, marker: &str) -> Result<String> {
    let tenant = main_tenant(access).await?;
    let placement = tenant.status.placement.as_ref();
    let region = placement.map(|placement| placement.region.clone());
    let region = region.filter(|region| !region.is_empty() && region != previous);
    let region = region.with_context(|| format!("it is still placed in {previous}"))?;

    let api = Api::<ConfigMap>::namespaced(access.tenant_client(&region, tenant.project(), MAIN)?, "kube-public");
    let name = "failover-probe";
    let object =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"marker": marker}});
    let params = PatchParams::apply(name);
    let patch = Patch::Apply(object);

    let written = tokio::time::timeout(REQUEST_TIMEOUT, api.patch(name, &params, &patch)).await;
    written
        .with_context(|| format!("write in {region}"))?
        .with_context(|| format!("write in {region}"))?;
    Ok(region)
}
