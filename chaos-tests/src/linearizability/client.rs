//! Clients that run random operations against a real store and record the history.

use super::{Model, OpInput, OpOutput, Operation, VersionedValue};
use anyhow::{Context as _, Result, ensure};
use hanse_base::rng::{Rng as _, SeededRng};
use hanse_state::pb::kv_client::KvClient;
use hanse_state::pb::{self, compare, request_op::Request, response_op::Response};
use hanse_state::{Access, KeySpaces, StoreError};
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
        let mut operations = Vec::new();
        while !self.stop.load(Ordering::SeqCst) {
            let member = generator.below(self.channels.len());
            let input = generator.next_input(operations.last(), || self.next_value.fetch_add(1, Ordering::SeqCst));
            let Some(operation) = self.invoke(client, member, input).await else {
                tokio::time::sleep(RECONNECT_DELAY).await;
                continue;
            };
            if operation.completion.is_some() {
                self.completed.fetch_add(1, Ordering::SeqCst);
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

/// A source of random operations.
#[derive(Debug)]
pub struct Generator(pub SeededRng);

impl Generator {
    /// Returns a number in `0..n`.
    pub fn below(&self, n: usize) -> usize {
        let mut bytes = [0; 4];
        self.0.fill(&mut bytes);
        u32::from_le_bytes(bytes) as usize % n
    }

    fn key(&self) -> u8 {
        u8::try_from(self.below(usize::from(KEY_COUNT))).unwrap_or(0)
    }

    /// Generates the next operation. After a read, this is usually a compare-and-swap of the key at the revision that
    /// it returned, which other clients may have changed since.
    pub fn next_input(&self, previous: Option<&Operation>, value: impl FnOnce() -> u64) -> OpInput {
        let last_read = previous.and_then(|previous| match (&previous.input, &previous.completion) {
            (OpInput::Get(key) | OpInput::Swap { key, .. }, Some((_, output))) if !output.changed => {
                Some((*key, output.found.get(key).map_or(0, |value| value.mod_revision)))
            }
            _ => None,
        });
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
    let unchanged = pb::Compare {
        result: compare::CompareResult::Equal.into(),
        target: compare::CompareTarget::Mod.into(),
        key: key_name(key),
        target_union: Some(compare::TargetUnion::ModRevision(revision)),
        ..Default::default()
    };

    let mut keys = vec![key, other];
    keys.dedup();
    let op = |request| pb::RequestOp { request: Some(request) };
    let puts = keys.into_iter().map(|key| op(Request::RequestPut(put(key, value))));
    pb::TxnRequest {
        compare: vec![unchanged],
        success: puts.collect(),
        failure: vec![op(Request::RequestRange(get(key)))],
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

fn request(input: &OpInput, serializable: bool) -> Request {
    let range = |key, range_end| {
        Request::RequestRange(pb::RangeRequest {
            key,
            range_end,
            serializable,
            ..Default::default()
        })
    };
    match *input {
        OpInput::Get(key) => range(key_name(key), bytes::Bytes::new()),
        OpInput::List => range(KEY_RANGE[0].into(), KEY_RANGE[1].into()),
        OpInput::Put(key, value) => Request::RequestPut(put(key, value)),
        OpInput::Delete(key) => Request::RequestDeleteRange(pb::DeleteRangeRequest {
            key: key_name(key),
            ..Default::default()
        }),
        OpInput::Swap {
            key,
            other,
            expected_revision,
            value,
        } => Request::RequestTxn(swap(key, other, expected_revision, value)),
    }
}

/// Decodes a response. Returns `None` if it is malformed.
fn output(response: Response) -> Option<OpOutput> {
    let (header, changed, kvs) = match response {
        Response::ResponseRange(reply) => (reply.header, false, reply.kvs),
        Response::ResponsePut(reply) => (reply.header, true, Vec::new()),
        Response::ResponseDeleteRange(reply) => (reply.header, reply.deleted > 0, Vec::new()),
        Response::ResponseTxn(reply) => match reply.responses.into_iter().next()?.response? {
            Response::ResponseRange(range) => (reply.header, reply.succeeded, range.kvs),
            Response::ResponseDeleteRange(delete) => (reply.header, delete.deleted > 0, Vec::new()),
            Response::ResponsePut(_) | Response::ResponseTxn(_) => (reply.header, reply.succeeded, Vec::new()),
        },
    };
    Some(OpOutput {
        revision: header?.revision,
        changed,
        found: decode_values(kvs)?,
    })
}

async fn execute(channel: Channel, input: &OpInput, serializable: bool) -> Result<OpOutput, Status> {
    let mut kv = KvClient::new(channel);
    let response = match request(input, serializable) {
        Request::RequestRange(range) => Response::ResponseRange(kv.range(range).await?.into_inner()),
        Request::RequestPut(put) => Response::ResponsePut(kv.put(put).await?.into_inner()),
        Request::RequestDeleteRange(keys) => Response::ResponseDeleteRange(kv.delete_range(keys).await?.into_inner()),
        Request::RequestTxn(txn) => Response::ResponseTxn(kv.txn(txn).await?.into_inner()),
    };
    output(response).ok_or_else(|| Status::internal("malformed response from the store"))
}

/// Executes one operation on a store in this process.
///
/// # Errors
///
/// Returns the error of the store, or [`StoreError::Corrupt`] if its response is malformed.
pub async fn execute_on_store(store: &dyn KeySpaces, access: &Access, input: &OpInput) -> Result<OpOutput, StoreError> {
    let response = match request(input, false) {
        Request::RequestRange(range) => Response::ResponseRange(store.range(access, range).await?),
        Request::RequestTxn(txn) => Response::ResponseTxn(store.txn(access, txn).await?),
        write => {
            let txn = pb::TxnRequest {
                success: vec![pb::RequestOp { request: Some(write) }],
                ..Default::default()
            };
            Response::ResponseTxn(store.txn(access, txn).await?)
        }
    };
    output(response).ok_or_else(|| StoreError::Corrupt("malformed response".to_owned()))
}
