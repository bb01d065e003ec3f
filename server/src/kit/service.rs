//! A running server's part in the export of a recovery kit, on the Raft port. Only members can call it, and each of
//! them has the settings of the storages anyway.

use super::contents::digests;
use crate::backup::storage::read_settings;
use crate::config::ServerConfig;
use crate::keys::keyring::SharedKeyring;
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use hanse_api::fleet::Server;
use hanse_api::fleet::diagnostics::facts::KitFacts;
use hanse_api::fleet::recovery_kit::{KitExport, KitRecord};
use hanse_api::kinds::RECOVERY_KITS;
use hanse_base::BoxError;
use hanse_base::rng::SharedRng;
use hanse_base::supervisor::error_chain;
use hanse_consensus::Node;
use hanse_state::objects::{ObjectError, Objects, Op, retry_on_conflict};
use http::Response;
use http_body_util::{BodyExt as _, Collected, Full, Limited};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;
use tonic::Status;
use tonic::body::Body;

/// Name of the service on the Raft port.
pub(super) const SERVICE: &str = "recovery-kit";
/// Maximum size of a request or a response. The largest has the credentials and the CAs of every region's bucket.
const MAX_MESSAGE_BYTES: usize = 4 << 20;

/// A request of `hanse kit export`.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request {
    /// Asks for the settings of the storages.
    Storage,
    /// Reports that a kit has been saved.
    Record(KitExport),
}

/// Serves exports, and compares the latest one with the installation.
pub(crate) struct KitService {
    pub(crate) config: ServerConfig,
    pub(crate) keyring: SharedKeyring,
    /// The registry, which opens sealed objects and audits this server's changes.
    pub(crate) objects: Objects,
    pub(crate) rng: SharedRng,
}

impl KitService {
    /// Responds to the requests of exports.
    pub(crate) fn serve_members(self: &Arc<Self>, node: &Node) {
        let service = Arc::downgrade(self);
        node.serve_calls(SERVICE, move |request| {
            let service = service.upgrade();
            let body = read_body(request.into_body());
            let exchange = async move {
                let service = service.ok_or("the server is stopping")?;
                let request: Request = serde_json::from_slice(&body.await?)?;
                service.handle(request).await
            };
            exchange.map(respond).boxed()
        });
    }

    async fn handle(&self, request: Request) -> Result<Vec<u8>, BoxError> {
        match request {
            Request::Storage => {
                self.objects.store().linearize().await?;
                let settings = read_settings(&self.objects).await?;
                Ok(serde_json::to_vec(&settings)?)
            }
            Request::Record(export) => {
                retry_on_conflict(|| Box::pin(self.record(&export))).await?;
                tracing::warn!(server = export.server, "a recovery kit has been exported");
                Ok(Vec::new())
            }
        }
    }

    /// Replaces the record. It gets a new name, because a server audits only its creations and deletions.
    async fn record(&self, export: &KitExport) -> Result<(), ObjectError> {
        let records = self.objects.api::<KitRecord>();
        let name = self.rng.uuid();
        let record = KitRecord::new(&RECOVERY_KITS, "", &name, export.clone());

        let mut ops = vec![Op::put(records.key(&name), &record, None)?];
        for earlier in records.select(|_| true).await? {
            ops.push(earlier.delete());
        }
        self.objects.commit(ops).await.map(drop)
    }

    /// Returns the time of the latest export, and what has changed since, by this server's replica.
    pub(crate) async fn facts(&self) -> Result<KitFacts, BoxError> {
        let records = self.objects.api::<KitRecord>().local().select(|_| true).await?;
        let Some(latest) = records.iter().max_by_key(|record| record.revision) else {
            return Ok(KitFacts::default());
        };

        let storage = read_settings(&self.objects).await?;
        let servers = self.objects.api::<Server>().local().select(|_| true).await?;
        let members = BTreeSet::from_iter(servers.iter().map(|server| server.key.name.as_str()));
        let server = servers.iter().find(|server| server.key.name == latest.spec.server);
        let spec = server.map(|server| &server.spec);

        let current = digests(&self.keyring.current(), &storage, &self.config, spec, &members)?;
        Ok(KitFacts {
            exported_at: Some(latest.spec.time),
            changes: latest.spec.changes(&current),
        })
    }
}

/// Reads a request or a response to its end.
pub(super) fn read_body(body: Body) -> BoxFuture<'static, Result<Bytes, BoxError>> {
    let collected = Limited::new(body, MAX_MESSAGE_BYTES).collect();
    let bytes = collected.map(|collected| collected.map(Collected::to_bytes));
    bytes.boxed()
}

fn respond(outcome: Result<Vec<u8>, BoxError>) -> Response<Body> {
    match outcome {
        Ok(json) => Response::new(Body::new(Full::new(Bytes::from(json)))),
        Err(error) => Status::unavailable(error_chain(&*error)).into_http(),
    }
}
