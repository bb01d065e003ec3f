//! Tests of the memory limit of watches, and of how a watch reports a storage failure.

use crate::support::put_op;
use bytes::Bytes;
use hanse_state::engine::{Cf, Cursor, Engine, EngineError, MemoryEngine, Reader, WriteBatch};
use hanse_state::mvcc::Machine;
use hanse_state::pb::{self, command::command::Op};
use hanse_state::{Access, GroupId, StoreError, WatchItem, WatchRequest};
use std::sync::Arc;

#[test]
fn watches_with_large_keys_use_up_only_their_own_key_space() {
    let machine = Machine::open(GroupId::TENANTS, Arc::new(MemoryEngine::new())).unwrap();
    let request = WatchRequest {
        key: vec![b'k'; 1 << 20].into(),
        range_end: vec![b'l'; 1 << 20].into(),
        ..Default::default()
    };
    let watch = |tenant| machine.watch(&Access::tenant(tenant), request.clone());
    let mut held: Vec<_> = (0..100).map_while(|_| watch("hostile").ok()).collect();
    assert_eq!(held.len(), 15);
    assert_eq!(watch("hostile").err(), Some(StoreError::Overloaded));
    assert!(watch("other").is_ok());
    held.pop();
    assert!(watch("hostile").is_ok(), "a closed watch returns its share");
}

/// An engine that cannot read values.
struct UnreadableValues(MemoryEngine);

impl Reader for UnreadableValues {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        if cf != Cf::Key {
            return self.0.get(cf, key);
        }
        Err(EngineError::Read {
            family: cf.name(),
            detail: "bad sector".to_owned(),
        })
    }

    fn cursor<'a>(&'a self, cf: Cf, from: &[u8], to: &[u8]) -> Result<Box<dyn Cursor + 'a>, EngineError> {
        self.0.cursor(cf, from, to)
    }

    fn last(&self, cf: Cf, from: &[u8], to: &[u8]) -> Result<Option<(Bytes, Bytes)>, EngineError> {
        self.0.last(cf, from, to)
    }
}

impl Engine for UnreadableValues {
    fn write(&self, batch: WriteBatch, sync: bool) -> Result<(), EngineError> {
        self.0.write(batch, sync)
    }

    fn sync(&self) -> Result<(), EngineError> {
        self.0.sync()
    }

    fn snapshot<'a>(&'a self) -> Box<dyn Reader + 'a> {
        self.0.snapshot()
    }

    fn size(&self) -> u64 {
        self.0.size()
    }
}

#[tokio::test]
async fn read_error_is_not_reported_as_a_compaction() {
    let machine = Machine::open(GroupId::TENANTS, Arc::new(UnreadableValues(MemoryEngine::new()))).unwrap();
    let access = Access::tenant("t");
    let put = |value| {
        let txn = pb::TxnRequest {
            success: vec![put_op("k", value)],
            ..Default::default()
        };
        let command = Machine::command(0, &access.space, None, Op::Txn(txn));
        machine.apply(vec![command], None).unwrap();
    };
    put("old");
    let request = WatchRequest {
        key: "k".into(),
        prev_kv: true,
        ..Default::default()
    };
    let mut watch = machine.watch(&access, request).unwrap();
    put("new");
    assert_eq!(watch.next().await, Some(WatchItem::Lagged));
}
