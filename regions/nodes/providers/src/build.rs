//! Creates the provider that a NodeProvider object describes.

use crate::deps::ProviderDeps;
use crate::kubevirt::KubeVirt;
use crate::metal3::Metal3;
use crate::provider::{NodeProvider, ProviderError};
use crate::simulated::Simulated;
use crate::terraform::Terraform;
use std::sync::Arc;

/// Returns the provider that `object` describes. It does no I/O and keeps no state, so it can be called for each
/// operation.
///
/// # Errors
///
/// Returns `Invalid` if the object sets no kind of provider, or if the credentials cannot be used.
pub fn build(
    object: &hanse_api::nodes::NodeProvider,
    deps: ProviderDeps,
) -> Result<Arc<dyn NodeProvider>, ProviderError> {
    if let Some(spec) = &object.spec.simulated {
        return Ok(Arc::new(Simulated::new(spec.clone(), deps.records, deps.clock)));
    }
    if let Some(spec) = &object.spec.terraform {
        return Ok(Arc::new(Terraform::new(object, spec, deps)?));
    }
    if let Some(spec) = &object.spec.kube_virt {
        return Ok(Arc::new(KubeVirt::new(object, spec, &deps)));
    }
    if let Some(spec) = &object.spec.metal3 {
        return Ok(Arc::new(Metal3::new(object, spec, deps)));
    }
    Err(ProviderError::Invalid(
        "this kind of provider is not implemented; use simulated, terraform, kubeVirt or metal3".to_owned(),
    ))
}
