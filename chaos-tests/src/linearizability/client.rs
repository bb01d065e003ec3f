//! Clients that run random operations against a real store and record the history.

use super::{Model, OpInput, OpOutput, Operation, VersionedValue};
use anyhow::{Context as _, Result, ensure};
use hanse_runtime::rng::{Rng as _, SeededRng};
use hanse_state::pb::kv_client::KvClient;
use hanse_state::pb::{self, compare, request_op, response_op};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tonic::Status;
use tonic::transport::Channel;

/// Number of keys that all clients share. It is small, so that operations contend.
const KEY_COUNT: u8 = 4;
/// Start and end of the key range.
const KEY_RANGE: [&str; 2] = ["/linear/", "/linear0"];
/// Timeout of one operation. After it, the outcome is indeterminate.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay after a member refused the connection.
const RECONNECT_DELAY: Duration = Duration::from_millis(20);

/// State shared by all clients.
#[derive(Debug)]
pub struct HistoryClients {
    channels: Vec<Channel>,
    /// True if reads are serializable, so that a member serves them from its local state.
    serializable: bool,
    begun: Instant,
    next_value: AtomicU64,
    completed: AtomicUsize,
    stop: AtomicBool,
}

impl HistoryClients {
    /// Creates clients of the members behind `channels`. With `serializable`, reads may be stale, which simulates a
    /// broken read path.
    pub fn new(channels: Vec<Channel>, serializable: bool) -> Arc<Self> {
        Arc::new(Self {
            channels,
            serializable,
            begun: Instant::now(),
            next_value: AtomicU64::new(1),
            completed: AtomicUsize::new(0),
            stop: AtomicBool::new(false),
        })
    }

    /// Returns the number of operations that have completed so far.
    pub fn completed(&self) -> usize {
        self.completed.load(Ordering::SeqCst)
    }

    /// Makes each client stop after its current operation.
    pub fn stop(&self) {
        self.stop.store(true, Ordering::SeqCst);
    }

    /// Reads the initial state of the store.
    ///
    /// # Errors
    ///
    /// Returns an error if the read fails or the key range is not empty.
    pub async fn initial_state(&self) -> Result<Model> {
        let first = self
            .invoke(0, 0, OpInput::List)
            .await
            .context("the first read was not sent")?;
        let (_, output) = first.completion.context("the first read failed")?;
        ensure!(output.found.is_empty(), "the key range is not empty: {output}");
        Ok(Model {
            revision: output.revision,
            keys: output.found,
        })
    }

    /// Runs one client until [`Self::stop`] is called, and returns its operations. It sends one operation at a time to
    /// a random member.
    pub async fn run(self: Arc<Self>, client: usize, seed: u64) -> Vec<Operation> {
        let generator = Generator(SeededRng::new(seed));
        let mut last_read = None;
        let mut operations = Vec::new();
        while !self.stop.load(Ordering::SeqCst) {
            let member = generator.below(self.channels.len());
            let input = generator.next_input(last_read.take(), || self.next_value.fetch_add(1, Ordering::SeqCst));
            let Some(operation) = self.invoke(client, member, input).await else {
                tokio::time::sleep(RECONNECT_DELAY).await;
                continue;
            };
            if let Some((_, output)) = &operation.completion {
                self.completed.fetch_add(1, Ordering::SeqCst);
                let modified = |key: &u8| output.found.get(key).map_or(0, |value| value.mod_revision);
                last_read = match &operation.input {
                    OpInput::Get(key) | OpInput::Swap { key, .. } if !output.changed => Some((*key, modified(key))),
                    _ => None,
                };
            }
            operations.push(operation);
        }
        operations
    }

    /// Invokes one operation. Returns `None` if it was definitely not sent.
    pub async fn invoke(&self, client: usize, member: usize, input: OpInput) -> Option<Operation> {
        let call_time = self.begun.elapsed();
        let result = tokio::time::timeout(
            OPERATION_TIMEOUT,
            execute(self.channels[member].clone(), &input, self.serializable),
        )
        .await;
        let completion = match result {
            Ok(Ok(output)) => Some((self.begun.elapsed(), output)),
            Ok(Err(status)) if never_sent(&status) => return None,
            Ok(Err(_)) | Err(_) => None,
        };
        Some(Operation {
            client,
            member,
            input,
            call_time,
            completion,
        })
    }
}

/// Returns true if the connection was refused.
fn never_sent(status: &Status) -> bool {
    let first: &(dyn std::error::Error + 'static) = status;
    let mut causes = std::iter::successors(Some(first), |error| error.source());
    causes.any(|cause| {
        let cause = cause.downcast_ref::<io::Error>();
        cause.is_some_and(|cause| cause.kind() == io::ErrorKind::ConnectionRefused)
    })
}

struct Generator(SeededRng);

impl Generator {
    fn below(&self, n: usize) -> usize {
        let mut bytes = [0; 4];
        self.0.fill(&mut bytes);
        u32::from_le_bytes(bytes) as usize % n
    }

    fn key(&self) -> u8 {
        u8::try_from(self.below(usize::from(KEY_COUNT))).unwrap_or(0)
    }

    /// Generates the next operation. After a read, this is usually a compare-and-swap of the key at the revision in
    /// `last_read`, which other clients may have changed since.
    fn next_input(&self, last_read: Option<(u8, i64)>, value: impl FnOnce() -> u64) -> OpInput {
        let key = self.key();
        match (last_read, self.below(10)) {
            (Some((key, revision)), 0..7) => OpInput::Swap {
                key,
                other: self.key(),
                expected_revision: revision,
                value: value(),
            },
            (_, 0..5) => OpInput::Get(key),
            (_, 5 | 6) => OpInput::List,
            (_, 7 | 8) => OpInput::Put(key, value()),
            _ => OpInput::Delete(key),
        }
    }
}

fn key_name(key: u8) -> bytes::Bytes {
    format!("{}{key}", KEY_RANGE[0]).into()
}

fn get(key: u8) -> pb::RangeRequest {
    pb::RangeRequest {
        key: key_name(key),
        ..Default::default()
    }
}

fn put(key: u8, value: u64) -> pb::PutRequest {
    pb::PutRequest {
        key: key_name(key),
        value: value.to_string().into(),
        ..Default::default()
    }
}

fn swap(key: u8, other: u8, revision: i64, value: u64) -> pb::TxnRequest {
    let op = |request| pb::RequestOp { request: Some(request) };
    let unchanged = pb::Compare {
        result: compare::CompareResult::Equal.into(),
        target: compare::CompareTarget::Mod.into(),
        key: key_name(key),
        target_union: Some(compare::TargetUnion::ModRevision(revision)),
        ..Default::default()
    };
    let mut keys = vec![key, other];
    keys.dedup();
    let puts = keys
        .into_iter()
        .map(|key| op(request_op::Request::RequestPut(put(key, value))));
    pb::TxnRequest {
        compare: vec![unchanged],
        success: puts.collect(),
        failure: vec![op(request_op::Request::RequestRange(get(key)))],
    }
}

fn decode_values(kvs: Vec<pb::KeyValue>) -> Option<BTreeMap<u8, VersionedValue>> {
    let one = |kv: pb::KeyValue| {
        let key = std::str::from_utf8(&kv.key).ok()?.strip_prefix(KEY_RANGE[0])?;
        let value = std::str::from_utf8(&kv.value).ok()?;
        let modified = kv.mod_revision;
        let value = value.parse().ok()?;
        Some((
            key.parse().ok()?,
            VersionedValue {
                value,
                mod_revision: modified,
            },
        ))
    };
    kvs.into_iter().map(one).collect()
}

async fn execute(channel: Channel, input: &OpInput, serializable: bool) -> Result<OpOutput, Status> {
    let mut kv = KvClient::new(channel);
    let (header, changed, kvs) = match *input {
        OpInput::Get(key) => {
            let one = pb::RangeRequest {
                serializable,
                ..get(key)
            };
            let reply = kv.range(one).await?.into_inner();
            (reply.header, false, reply.kvs)
        }
        OpInput::List => {
            let all = pb::RangeRequest {
                key: KEY_RANGE[0].into(),
                range_end: KEY_RANGE[1].into(),
                serializable,
                ..Default::default()
            };
            let reply = kv.range(all).await?.into_inner();
            (reply.header, false, reply.kvs)
        }
        OpInput::Put(key, value) => (kv.put(put(key, value)).await?.into_inner().header, true, Vec::new()),
        OpInput::Delete(key) => {
            let delete = pb::DeleteRangeRequest {
                key: key_name(key),
                ..Default::default()
            };
            let reply = kv.delete_range(delete).await?.into_inner();
            (reply.header, reply.deleted > 0, Vec::new())
        }
        OpInput::Swap {
            key,
            other,
            expected_revision: revision,
            value,
        } => {
            let reply = kv.txn(swap(key, other, revision, value)).await?.into_inner();
            let responses = reply.responses.into_iter().filter_map(|op| op.response);
            let read = responses.filter_map(|response| match response {
                response_op::Response::ResponseRange(range) => Some(range.kvs),
                _ => None,
            });
            (reply.header, reply.succeeded, read.flatten().collect())
        }
    };
    let invalid = || Status::internal("malformed response from the store");
    Ok(OpOutput {
        revision: header.ok_or_else(invalid)?.revision,
        changed,
        found: decode_values(kvs).ok_or_else(invalid)?,
    })
}
