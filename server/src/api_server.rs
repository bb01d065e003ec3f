//! Connects the garbage collector to the gateway's API server. Neither crate depends on the other.

use async_trait::async_trait;
use hanse_api::ownership::{Propagation, ServedKind};
use hanse_api::status::Status;
use hanse_gateway::{Gateway, served_kinds};
use hanse_regions::controllers::ApiServer;
use hanse_state::objects::{ObjectKey, Op};

/// The API server of this process.
pub(crate) struct LocalApiServer(pub(crate) Gateway);

#[async_trait]
impl ApiServer for LocalApiServer {
    fn kinds(&self) -> Vec<ServedKind> {
        served_kinds()
    }

    async fn prepare_delete(
        &self,
        key: &ObjectKey,
        revision: Option<i64>,
        policy: Propagation,
    ) -> Result<Vec<Op>, Box<Status>> {
        self.0.prepare_delete(key, revision, policy).await
    }
}
