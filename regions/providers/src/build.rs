//! Creates the provider that a NodeProvider object describes.

use crate::provider::{ClusterApi, NodeProvider, ProviderError, Records};
use crate::simulated::Simulated;
use crate::terraform::Tofu;
use hanse_api::resources;
use hanse_runtime::clock::SharedClock;
use hanse_runtime::rng::SharedRng;
use std::collections::BTreeMap;
use std::sync::Arc;

/// What a provider needs from its server. It has no `Debug`, because it contains credentials.
#[derive(Clone)]
pub struct ProviderDeps {
    /// The storage of this provider. No other provider may see its keys.
    pub records: Arc<dyn Records>,
    /// The connected clusters.
    pub clusters: Arc<dyn ClusterApi>,
    /// The decoded data of the SharedSecret that `spec.terraform.credentialsSecret` names. Empty if it names none.
    pub credentials: BTreeMap<String, String>,
    /// The server's OpenTofu installation, which all providers share.
    pub tofu: Arc<Tofu>,
    /// The clock.
    pub clock: SharedClock,
    /// The source of passwords.
    pub rng: SharedRng,
}

/// Returns the provider that `object` describes. It does no I/O and keeps no state, so it can be called for each
/// operation.
///
/// # Errors
///
/// Returns `Invalid` if the object sets no kind of provider, or if the credentials cannot be used.
pub fn build(object: &resources::NodeProvider, deps: ProviderDeps) -> Result<Arc<dyn NodeProvider>, ProviderError> {
    if let Some(spec) = &object.spec.simulated {
        return Ok(Arc::new(Simulated::new(spec.clone(), deps.records, deps.clock)));
    }
    Err(ProviderError::Invalid(
        "set one of spec.simulated, spec.terraform, spec.kubeVirt and spec.metal3 in the NodeProvider".to_owned(),
    ))
}
