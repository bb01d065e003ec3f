//! Applies the manifests while the tenant has a claim with a machine. They stay when the last one is gone.

use super::manifests::{self, ADDON_LABEL, Addon};
use super::{Desired, RESYNC_INTERVAL, ranges, real_claims, wait_for_change};
use crate::proxy::egress::ClusterRanges;
use crate::tenant::nodes::session::{self, Session};
use hanse_api::nodes::pool::Addons;
use hanse_api::tenants::kubernetes_version::Version;
use hanse_k8s::{ApiClient, ApiError};
use serde::Deserialize;
use serde_json::json;

/// Returns the settings of the add-ons, or `None` while no node needs them.
fn needed(session: &Session) -> Option<Addons> {
    let intent = session.intent.borrow().clone()?;
    let has_machine = real_claims(&intent).next().is_some();
    has_machine.then(|| intent.addons.clone())
}

/// Maintains the add-ons until the future is dropped.
pub(super) async fn run(session: &Session, desired: &Desired) {
    let mut backoff = session::backoff();
    loop {
        let (addons, mut delay) = (needed(session), RESYNC_INTERVAL);
        if let (Some(addons), Some(ranges)) = (&addons, ranges(desired)) {
            match sync(&session.api, addons, ranges).await {
                Ok(()) => backoff.reset(),
                Err(error) => {
                    tracing::warn!(tenant = session.tenant, %error, "failed to install the add-ons of real nodes");
                    delay = backoff.next(&*session.rng);
                }
            }
        }
        wait_for_change(session, needed, &addons, delay).await;
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ServerVersion {
    git_version: String,
}

/// Applies every object, even after a failure, and returns the first error.
async fn sync(api: &ApiClient, addons: &Addons, ranges: ClusterRanges) -> Result<(), ApiError> {
    let server: ServerVersion = api.get("/version").await?;
    let version = Version::parse(&server.git_version).ok_or(ApiError::Malformed)?;
    // The add-ons are privileged, and `policies.podSecurityStandard` is the default of every namespace.
    let labels = json!({ "metadata": { "labels": { "pod-security.kubernetes.io/enforce": "privileged" } } });
    let mut result = api.merge("/api/v1/namespaces/kube-system", &labels).await;
    for addon in manifests::all(addons, version, ranges) {
        result = result.and(sync_addon(api, &addon).await);
    }
    result
}

async fn sync_addon(api: &ApiClient, addon: &Addon) -> Result<(), ApiError> {
    let mut result = Ok(());
    for object in &addon.objects {
        let outcome = if addon.is_enabled {
            api.apply(&object.path(), &object.body).await.map(drop)
        } else {
            // The selector spares an object of the same name that the tenant has installed in its place.
            let path = format!("{}?labelSelector={ADDON_LABEL}%3D{}", object.collection, addon.name);
            api.delete_with(&path, &json!({ "propagationPolicy": "Background" }))
                .await
        };
        result = result.and(outcome);
    }
    result
}
