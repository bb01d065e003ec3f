//! Connects the garbage collector and the node providers to the gateway's API server, which they do not depend on.

use async_trait::async_trait;
use hanse_api::kinds::KindName;
use hanse_api::ownership::{Propagation, ServedKind};
use hanse_api::status::ApiResult;
use hanse_gateway::{Gateway, served_kinds};
use hanse_nodes::Secrets;
use hanse_regions::ApiServer;
use hanse_state::objects::{ObjectKey, Op};
use std::collections::BTreeMap;

/// The API server of this process.
pub(crate) struct LocalApiServer(pub(crate) Gateway);

#[async_trait]
impl ApiServer for LocalApiServer {
    fn kinds(&self) -> Vec<ServedKind> {
        served_kinds()
    }

    async fn prepare_delete(&self, key: &ObjectKey, revision: Option<i64>, policy: Propagation) -> ApiResult<Vec<Op>> {
        self.0.prepare_delete(key, revision, policy).await
    }
}

/// The secrets for the node providers of one registry.
pub(crate) struct ProviderSecrets {
    pub(crate) gateway: Gateway,
    /// A region reads this server's replica, so that it never waits for another region.
    pub(crate) is_regional: bool,
}

#[async_trait]
impl Secrets for ProviderSecrets {
    async fn read(&self, kind: &KindName, namespace: &str, name: &str) -> ApiResult<Option<BTreeMap<String, String>>> {
        self.gateway.read_secret(kind, namespace, name, self.is_regional).await
    }
}
