//! The calls of a fake control plane to the servers, in the form in which a real agent sends them.

use super::network::{self, servers_of};
use super::state::CLUSTERS;
use anyhow::{Context as _, Result, bail, ensure};
use bytes::{BufMut as _, Bytes};
use futures::FutureExt as _;
use hanse_server::simulated::Endpoints;
use hanse_state::pb::{self, compare, request_op::Request};
use hanse_tunnel::{Body, StoreHead, full_body, take_refusal};
use http::{HeaderMap, HeaderValue};
use http_body_util::{BodyExt as _, BodyStream, StreamBody};
use prost::Message;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Time after which a control plane gives up on a call. It outlasts a wait for an allowance.
const TIMEOUT: Duration = Duration::from_secs(8);
/// Length of the prefix of a gRPC message.
const PREFIX_BYTES: usize = 5;

/// The identity under which a control plane calls.
#[derive(Clone, Debug)]
pub(super) struct Host {
    pub(super) agent: usize,
    pub(super) uid: String,
    pub(super) epoch: u64,
    /// Time by which the body of each call follows its head.
    pub(super) body_delay: Duration,
}

/// How much of a response to read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Read {
    All,
    /// Only the first frame of a stream that does not end.
    First,
}

impl Host {
    pub(super) fn new(agent: usize, uid: &str, epoch: u64) -> Self {
        Self {
            agent,
            uid: uid.to_owned(),
            epoch,
            body_delay: Duration::ZERO,
        }
    }

    /// Calls the first server that does not refuse, and returns the body of its response.
    pub(super) async fn call(&self, path: &str, body: Bytes, read: Read) -> Result<Bytes> {
        let cluster = CLUSTERS[self.agent].name;
        let region = CLUSTERS[self.agent].region;
        let mut headers = HeaderMap::new();
        headers.insert("content-type", HeaderValue::from_static("application/grpc"));

        for server in servers_of(self.agent) {
            let head = StoreHead {
                tenant: self.uid.clone(),
                epoch: self.epoch,
                path: path.to_owned(),
                headers: headers.clone(),
                needs_leader: true,
            };
            let body = delayed_body(body.clone(), self.body_delay);
            let serve = async move |Endpoints { tunnel, .. }| {
                let mut response = tunnel.store_call(cluster, head, body).await;
                match take_refusal(&mut response) {
                    Some(_) => None,
                    None => Some(read_body(response, read).await),
                }
            };

            let response = timeout(TIMEOUT + self.body_delay, network::call(region, server, serve)).await?;
            if let Some(outcome) = response.context("the connection was lost")? {
                return outcome;
            }
        }
        bail!("no server takes the call")
    }

    async fn etcd<T: Message + Default>(&self, method: &str, request: &impl Message) -> Result<T> {
        let mut framed = vec![0];
        framed.put_u32(request.encoded_len().try_into()?);
        request.encode(&mut framed)?;

        let path = format!("/etcdserverpb.KV/{method}");
        let response = self.call(&path, framed.into(), Read::All).await?;
        Ok(T::decode(
            response.get(PREFIX_BYTES..).context("the response is empty")?,
        )?)
    }

    /// Returns the keys that begin with `prefix`, which ends with a slash.
    pub(super) async fn list(&self, prefix: &str) -> Result<Vec<pb::KeyValue>> {
        let request = pb::RangeRequest {
            key: prefix.to_owned().into(),
            range_end: format!("{}0", prefix.trim_end_matches('/')).into(),
            ..Default::default()
        };
        Ok(self.etcd::<pb::RangeResponse>("Range", &request).await?.kvs)
    }

    /// Writes or deletes `key` if it has `revision`, as kube-apiserver does. Returns the new revision if it had.
    pub(super) async fn swap(&self, key: String, revision: i64, value: Option<Bytes>) -> Result<Option<i64>> {
        let key = Bytes::from(key);
        let has_revision = pb::Compare {
            key: key.clone(),
            target: compare::CompareTarget::Mod.into(),
            target_union: Some(compare::TargetUnion::ModRevision(revision)),
            ..Default::default()
        };
        let change = match value {
            Some(value) => Request::RequestPut(pb::PutRequest {
                key,
                value,
                ..Default::default()
            }),
            None => Request::RequestDeleteRange(pb::DeleteRangeRequest {
                key,
                ..Default::default()
            }),
        };
        let request = pb::TxnRequest {
            compare: vec![has_revision],
            success: vec![pb::RequestOp { request: Some(change) }],
            failure: Vec::new(),
        };

        let response: pb::TxnResponse = self.etcd("Txn", &request).await?;
        if !response.succeeded {
            return Ok(None);
        }
        Ok(response.header.map(|header| header.revision))
    }
}

/// Returns a body that yields `bytes` only `delay` after the server has begun to read it.
fn delayed_body(bytes: Bytes, delay: Duration) -> Body {
    if delay.is_zero() {
        return full_body(bytes);
    }

    let frames = async move {
        sleep(delay).await;
        BodyStream::new(full_body(bytes))
    };
    StreamBody::new(frames.flatten_stream()).boxed_unsync()
}

async fn read_body(response: http::Response<Body>, read: Read) -> Result<Bytes> {
    let (head, mut body) = response.into_parts();
    ensure!(head.status.is_success(), "status {}", head.status);
    check_grpc_status(&head.headers)?;
    if read == Read::First {
        let frame = body.frame().await.context("the response is empty")??;
        return frame.into_data().ok().context("the response has no data");
    }

    let collected = body.collect().await?;
    collected.trailers().map(check_grpc_status).transpose()?;
    Ok(collected.to_bytes())
}

fn check_grpc_status(headers: &HeaderMap) -> Result<()> {
    let is_ok = headers.get("grpc-status").is_none_or(|status| status == "0");
    let message = headers.get("grpc-message").and_then(|message| message.to_str().ok());
    ensure!(is_ok, "{}", message.unwrap_or_default().replace("%20", " "));
    Ok(())
}
