//! What a server gives to its providers.

use crate::provider::Records;
use crate::tofu::Tofu;
use hanse_base::clock::SharedClock;
use hanse_base::rng::SharedRng;
use hanse_k8s::ClusterApi;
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
