//! The log and state machine of one group without Raft, and entries with known effects.

use hanse_base::rng::SystemRng;
use hanse_consensus::log::store::LogStore;
use hanse_consensus::snapshot::spool::Spool;
use hanse_consensus::state_machine::StateMachine;
use hanse_consensus::state_machine::pending::PendingWrites;
use hanse_consensus::types::{Entry, LogId, Proposal, ProposalId, TypeConfig};
use hanse_consensus::{ConsensusError, GroupId};
use hanse_state::engine::{LogWriter, SharedEngine, WriterOptions};
use hanse_state::mvcc::Machine;
use hanse_state::pb::{self, command::command::Op, request_op::Request, response_op::Response};
use hanse_state::{Access, KeySpace};
use openraft::EntryPayload;
use openraft::storage::{RaftLogReader, RaftStateMachine};
use openraft::type_config::alias::CommittedLeaderIdOf;
use prost::Message;
use std::io;
use std::path::Path;
use std::sync::Arc;

pub(crate) const GROUP: GroupId = GroupId::TENANTS;
/// Number of keys that the entries write in rotation.
pub(crate) const KEYS: u64 = 4;

pub(crate) struct Server {
    pub(crate) log: LogStore,
    pub(crate) state: StateMachine,
    pub(crate) machine: Arc<Machine>,
}

fn access() -> Access {
    Access::tenant("t")
}

/// Returns an entry that writes its index and term to one of the keys.
pub(crate) fn entry(term: u64, index: u64) -> Entry {
    let put = pb::PutRequest {
        key: format!("k{}", index % KEYS).into(),
        value: format!("{index} of term {term}").into(),
        ..Default::default()
    };
    let op = pb::RequestOp {
        request: Some(Request::RequestPut(put)),
    };
    let txn = pb::TxnRequest {
        success: vec![op],
        ..Default::default()
    };
    let command = Machine::command(1, &KeySpace::Tenant("t".into()), None, Op::Txn(txn));
    let id = ProposalId {
        origin: 1,
        sequence: index,
    };
    let proposal = Proposal {
        id,
        command: command.encode_to_vec().into(),
    };
    Entry {
        log_id: LogId::new(CommittedLeaderIdOf::<TypeConfig>::new(term), index),
        payload: EntryPayload::Normal(proposal),
    }
}

impl Server {
    pub(crate) fn open(engine: SharedEngine, dir: &Path) -> Result<Self, ConsensusError> {
        let writer = LogWriter::start(Arc::clone(&engine), WriterOptions::default()).unwrap();
        let log = LogStore::open(GROUP, writer, Some(dir))?;
        let machine = Arc::new(Machine::open(GROUP, Arc::clone(&engine))?);
        let spool = Spool::new(dir, GROUP);
        let pending = PendingWrites::new(&SystemRng);
        let state = StateMachine::open(GROUP, Arc::clone(&machine), engine, pending, spool)?;
        Ok(Self { log, state, machine })
    }

    /// Returns the index of the last applied entry, or 0.
    pub(crate) async fn applied(&mut self) -> u64 {
        let (last, _) = self.state.applied_state().await.unwrap();
        last.map_or(0, |id| id.index)
    }

    /// Applies the log's entries up to `upto`, as Raft would.
    pub(crate) async fn apply(&mut self, upto: u64) -> io::Result<()> {
        let from = self.applied().await + 1;
        let entries = self.log.try_get_log_entries(from..=upto).await?;
        assert_eq!(
            entries.len() as u64,
            (upto + 1).saturating_sub(from),
            "entries are missing between {from} and {upto}"
        );
        let entries = entries.into_iter().map(|entry| Ok((entry, None)));
        self.state.apply(futures::stream::iter(entries)).await
    }

    /// Returns the values of all keys.
    pub(crate) fn values(&self) -> Vec<String> {
        let all = pb::RangeRequest {
            key: "k".into(),
            range_end: "l".into(),
            ..Default::default()
        };
        let op = pb::RequestOp {
            request: Some(Request::RequestRange(all)),
        };
        let txn = pb::TxnRequest {
            success: vec![op],
            ..Default::default()
        };
        let response = self.machine.read_txn(&access(), &txn).unwrap();
        let Some(Response::ResponseRange(found)) = response.responses.into_iter().next().unwrap().response else {
            panic!("expected a range response")
        };
        let values = found
            .kvs
            .into_iter()
            .map(|kv| String::from_utf8(kv.value.to_vec()).unwrap());
        values.collect()
    }
}
