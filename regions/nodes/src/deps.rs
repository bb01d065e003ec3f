//! What the server supplies to the node controllers.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use hanse_api::kinds::KindName;
use hanse_api::status::ApiResult;
use hanse_base::supervisor::Supervisor;
use hanse_k8s::ClusterApi;
use hanse_providers::{NodeProvider, ProviderDeps, ProviderError, Tofu};

use crate::credentials::Issuer;

/// The secrets of the installation and of its projects.
#[async_trait]
pub trait Secrets: Send + Sync {
    /// Returns the decoded data of a SharedSecret or ProjectSecret, or `None` if it does not exist.
    ///
    /// # Errors
    ///
    /// Returns a message without any of the data if the secret cannot be read.
    async fn read(&self, kind: &KindName, namespace: &str, name: &str) -> ApiResult<Option<BTreeMap<String, String>>>;
}

/// A function with the signature of [`hanse_providers::build`].
pub type BuildProvider =
    dyn Fn(&hanse_api::nodes::NodeProvider, ProviderDeps) -> Result<Arc<dyn NodeProvider>, ProviderError> + Send + Sync;

/// Dependencies of [`Nodes`](crate::Nodes).
#[derive(Clone)]
pub struct NodesDeps {
    /// Issues the join tokens of real nodes.
    pub issuer: Issuer,
    /// Holds the credentials of providers, and the user data of standalone machines.
    pub secrets: Arc<dyn Secrets>,
    /// The Kubernetes API of connected clusters.
    pub clusters: Arc<dyn ClusterApi>,
    /// This server's OpenTofu installation.
    pub tofu: Arc<Tofu>,
    /// Returns the provider that an object describes.
    pub build: Arc<BuildProvider>,
    /// Runs the calls to providers.
    pub supervisor: Supervisor,
}
