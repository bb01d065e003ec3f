//! Transaction execution: checks the [`budget`], evaluates the compares to choose a path, validates the whole path, and
//! then applies it.
//!
//! As in etcd, the compares of all nested transactions are evaluated before the first write. Nothing can be rejected
//! after validation, so a transaction never needs a rollback.

use crate::engine::Cf;
use crate::error::StoreError;
use crate::keys;
use crate::mvcc::ApplyError;
use crate::mvcc::budget;
use crate::mvcc::index::{KeyRange, Version};
use crate::mvcc::record::{self, EventRecord};
use crate::mvcc::space::Space;
use crate::mvcc::stage::Stage;
use crate::mvcc::txn_path::TxnPath;
use crate::mvcc::view::{View, header};
use crate::mvcc::watch::event::{Change, Commit};
use crate::pb::{self, request_op::Request, response_op::Response};
use bytes::Bytes;
use hanse_base::fault_injection::{Bug, planted};
use hanse_crypto::pki::sha256_hex;
use hanse_meta::audit::{HEAD, Head};
use std::sync::Arc;

/// Accumulates the changes of one revision.
pub(crate) struct WriteTxn<'a> {
    stage: &'a mut Stage,
    space: Arc<Space>,
    /// The revision before these changes.
    base: i64,
    changes: Vec<Change>,
}

impl<'a> WriteTxn<'a> {
    pub(crate) fn new(stage: &'a mut Stage, space: Arc<Space>) -> Self {
        let base = stage.revision;
        Self {
            stage,
            space,
            base,
            changes: Vec::new(),
        }
    }

    /// Executes a transaction. If its compares succeed, also writes the audit `events`.
    pub(crate) fn run(mut self, req: pb::TxnRequest, events: &[String]) -> Result<pb::TxnResponse, ApplyError> {
        let view = self.view();
        if budget::cost(&view, &req).is_none() {
            return Err(ApplyError::Rejected(StoreError::OverBudget));
        }

        let path = TxnPath::choose(&view, &req).map_err(ApplyError::Fatal)?;
        path.check(&view, &req).map_err(ApplyError::Rejected)?;

        let puts = path.puts(&req);
        budget::check_leases(&view, &puts).map_err(ApplyError::Rejected)?;
        self.space.check_limits(&puts).map_err(ApplyError::Rejected)?;

        if self.space.reduce_excess() {
            self.stage.write_space_record(&self.space);
        }
        let mut response = self.execute_branch(req, &path)?;
        if path.succeeded && !events.is_empty() {
            self.append_audit_events(events)?;
        }

        response.header = header(self.revision());
        self.finish();
        Ok(response)
    }

    /// Deletes keys. The revision advances only if at least one of them existed.
    pub(crate) fn delete_keys(mut self, keys: impl IntoIterator<Item = Bytes>) -> Result<(), ApplyError> {
        for key in keys {
            self.delete_key(&key, false)?;
        }
        self.finish();
        Ok(())
    }

    /// Appends events to the audit hash chain, in the same revision as the changes.
    fn append_audit_events(&mut self, events: &[String]) -> Result<(), ApplyError> {
        let mut head = match self.stage.chain_head.take() {
            Some(head) => head,
            None => self.chain_head()?,
        };

        for event in events {
            if planted(Bug::BrokenAuditChain) && head.sequence % 10 == 9 {
                head.hash = Head::start(head.group).hash;
            }
            let link = head.chain(self.base + 1, self.stage.clock_millis, event, sha256_hex);
            head = link.head();
            self.write(keys::audit_event_key(&link.name()), link.to_object(event))?;
        }

        self.write(keys::audit_chain_key(HEAD), head.to_object(HEAD))?;
        self.stage.chain_head = Some(head);
        Ok(())
    }

    /// Reads the stored head of the audit hash chain.
    fn chain_head(&self) -> Result<Head, ApplyError> {
        let key: Bytes = keys::audit_chain_key(HEAD).into();
        let Some(version) = self.latest(&key) else {
            return Ok(Head::start(self.space.group.0));
        };
        let stored = self.key_value(&key, &version)?;
        let unreadable = || {
            ApplyError::Fatal(StoreError::Corrupt(
                "cannot decode the head of the audit hash chain".to_owned(),
            ))
        };
        Head::from_object(&stored.value).ok_or_else(unreadable)
    }

    fn write(&mut self, key: String, value: String) -> Result<(), ApplyError> {
        let put = pb::PutRequest {
            key: key.into(),
            value: value.into(),
            ..Default::default()
        };
        self.put(put).map(|_| ())
    }

    fn view(&self) -> View<'_> {
        View {
            engine: self.stage.engine.as_ref(),
            space: &self.space,
            pending: Some(&self.stage.pending),
            at: i64::MAX,
            revision: self.revision(),
            compact_revision: self.space.staged_compact_revision(),
        }
    }

    /// Returns the revision for response headers. It advances with the first change.
    fn revision(&self) -> i64 {
        if self.changes.is_empty() {
            self.base
        } else {
            self.base + 1
        }
    }

    fn execute_branch(&mut self, req: pb::TxnRequest, path: &TxnPath) -> Result<pb::TxnResponse, ApplyError> {
        let mut nested = path.nested.iter();
        let mut responses = Vec::new();
        let chosen = if path.succeeded { req.success } else { req.failure };
        for op in chosen {
            let response = match op.request {
                Some(Request::RequestRange(range)) => Some(Response::ResponseRange(self.range(&range)?)),
                Some(Request::RequestPut(put)) => Some(Response::ResponsePut(self.put(put)?)),
                Some(Request::RequestDeleteRange(delete)) => Some(Response::ResponseDeleteRange(self.delete(&delete)?)),
                Some(Request::RequestTxn(txn)) => match nested.next() {
                    Some(path) => Some(Response::ResponseTxn(self.execute_branch(txn, path)?)),
                    None => None,
                },
                None => None,
            };
            responses.push(pb::ResponseOp { response });
        }

        // Only the outermost header has a revision, as in etcd.
        Ok(pb::TxnResponse {
            header: header(0),
            succeeded: path.succeeded,
            responses,
        })
    }

    fn range(&self, req: &pb::RangeRequest) -> Result<pb::RangeResponse, ApplyError> {
        let view = self.view();
        let at = view.read_revision(req).map_err(ApplyError::Fatal)?;
        let matches = view.find(req, at);
        let response = view.build_response(req, matches).map_err(ApplyError::Fatal)?;
        response.ok_or_else(|| ApplyError::Fatal(StoreError::Corrupt("the value of a live key is missing".to_owned())))
    }

    fn latest(&self, key: &[u8]) -> Option<Version> {
        self.space
            .index
            .read()
            .latest(key)
            .filter(|version| !version.is_tombstone())
            .copied()
    }

    fn key_value(&self, key: &Bytes, version: &Version) -> Result<pb::KeyValue, ApplyError> {
        let value = self.view().value(key, version).map_err(ApplyError::Fatal)?;
        let missing = || ApplyError::Fatal(StoreError::Corrupt("the value of a live key is missing".to_owned()));
        Ok(record::key_value(key.clone(), version, value.ok_or_else(missing)?))
    }

    fn put(&mut self, req: pb::PutRequest) -> Result<pb::PutResponse, ApplyError> {
        let pb::PutRequest {
            key,
            value,
            mut lease,
            prev_kv,
            ignore_value,
            ignore_lease,
        } = req;

        // Watchers' queues account only for the key and value, so they must not keep the whole log entry alive.
        let key = Bytes::copy_from_slice(&key);
        let mut value = Bytes::copy_from_slice(&value);

        let previous = self.latest(&key);
        let mut before = None;
        if let Some(previous) = previous {
            if prev_kv || ignore_value {
                let kv = self.key_value(&key, &previous)?;
                if ignore_value {
                    value = kv.value.clone();
                }
                before = Some(kv);
            }
            if ignore_lease {
                lease = previous.lease;
            }
        }

        let modified = self.base + 1;
        let version = Version {
            modified,
            created: previous.map_or(modified, |previous| previous.created),
            version: previous.map_or(1, |previous| previous.version + 1),
            lease,
            size: u32::try_from(value.len()).unwrap_or(u32::MAX),
        };

        self.record_change(key, value, version, previous, before.clone());
        Ok(pb::PutResponse {
            header: header(self.revision()),
            prev_kv: if prev_kv { before } else { None },
        })
    }

    fn delete(&mut self, req: &pb::DeleteRangeRequest) -> Result<pb::DeleteRangeResponse, ApplyError> {
        let range = KeyRange::new(&req.key, &req.range_end);
        let keys: Vec<Bytes> = {
            let index = self.space.index.read();
            index
                .range(&range, i64::MAX)
                .map(|(key, _)| Bytes::copy_from_slice(key))
                .collect()
        };

        let deleted = i64::try_from(keys.len()).unwrap_or(i64::MAX);
        let mut prev_kvs = Vec::new();
        for key in &keys {
            if let Some(before) = self.delete_key(key, req.prev_kv)? {
                prev_kvs.push(before);
            }
        }
        Ok(pb::DeleteRangeResponse {
            header: header(self.revision()),
            deleted,
            prev_kvs,
        })
    }

    fn delete_key(&mut self, key: &Bytes, prev_kv: bool) -> Result<Option<pb::KeyValue>, ApplyError> {
        let Some(previous) = self.latest(key) else {
            return Ok(None);
        };
        let before = if prev_kv {
            Some(self.key_value(key, &previous)?)
        } else {
            None
        };
        let version = Version::tombstone(self.base + 1);
        self.record_change(key.clone(), Bytes::new(), version, Some(previous), before.clone());
        Ok(before)
    }

    /// Records a change in the batch, the index, the leases and the event list.
    fn record_change(
        &mut self,
        key: Bytes,
        value: Bytes,
        version: Version,
        previous: Option<Version>,
        before: Option<pb::KeyValue>,
    ) {
        let deleted = version.is_tombstone();
        let sub = u32::try_from(self.changes.len()).unwrap_or(u32::MAX);
        let version_key = Bytes::from(self.space.version_key(&key, version.modified));
        if !deleted {
            self.stage.pending.insert(version_key.clone(), value.clone());
        }

        let event_key = keys::event_key(&self.space.prefix, version.modified, sub);
        let (visible, before) = self.previous_for_watch(&key, previous, before);
        let event = EventRecord {
            version,
            previous: visible.map_or(0, |visible| visible.modified),
            key: key.clone(),
        };

        self.stage
            .batch
            .put(Cf::Key, version_key, record::encode_version(&version, &value));
        self.stage.batch.put(Cf::Rev, event_key, event.encode());

        self.space.update_lease_attachment(&key, previous.as_ref(), &version);
        self.space.update_index(|index| index.push(&key, version));

        let kv = if deleted {
            pb::KeyValue {
                key,
                mod_revision: version.modified,
                ..Default::default()
            }
        } else {
            record::key_value(key, &version, value)
        };
        self.changes
            .push(Change::new(kv, deleted, visible).with_previous(before));
    }

    /// Returns the previous version for watch events. As in etcd, this is the version before the transaction, not an
    /// intermediate one written by it.
    fn previous_for_watch(
        &self,
        key: &Bytes,
        previous: Option<Version>,
        before: Option<pb::KeyValue>,
    ) -> (Option<Version>, Option<pb::KeyValue>) {
        if previous.is_none_or(|previous| previous.modified <= self.base) {
            return (previous, before);
        }
        let index = self.space.index.read();
        let visible = index.at(key, self.base).filter(|version| !version.is_tombstone());
        (visible.copied(), None)
    }

    fn finish(self) {
        if !self.changes.is_empty() {
            let revision = self.base + 1;
            self.stage.revision = revision;
            self.stage
                .commits
                .push((self.space, Arc::new(Commit::new(revision, self.changes))));
        }
    }
}
