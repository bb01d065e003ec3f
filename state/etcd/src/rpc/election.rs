//! The `v3electionpb.Election` service: server-side leader election. The first candidate in the wait queue is the
//! leader.

use super::{Service, to_status, wait_queue};
use bytes::Bytes;
use futures::stream::{BoxStream, StreamExt};
use hanse_state::error::StoreError;
use hanse_state::pb;
use hanse_state::pb::election::election_server::Election;
use hanse_state::pb::election::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest, ProclaimResponse,
    ResignRequest, ResignResponse,
};
use hanse_state::pb::request_op::Request as Op;
use hanse_state::store::{Access, WatchItem, WatchRequest};
use hanse_state::watch::Watch;
use std::collections::VecDeque;
use tonic::{Request, Response, Status};

fn require_leader_key(leader: Option<LeaderKey>) -> Result<LeaderKey, Status> {
    leader.ok_or_else(|| Status::unknown("\"leader\" field must be provided"))
}

fn not_leader() -> Status {
    Status::unknown("election: not leader")
}

fn expired() -> Status {
    Status::unknown("election: session is expired")
}

fn put(key: &Bytes, value: Bytes, lease: i64) -> Op {
    Op::RequestPut(pb::PutRequest {
        key: key.clone(),
        value,
        lease,
        ..Default::default()
    })
}

#[tonic::async_trait]
impl Election for Service {
    async fn campaign(&self, request: Request<CampaignRequest>) -> Result<Response<CampaignResponse>, Status> {
        let access = self.access(&request)?;
        let CampaignRequest { name, lease, value } = request.into_inner();
        let lease = self.session_lease(&access, lease).await?;

        let waiter = self
            .enqueue(&access, wait_queue::prefix(&name), lease, value.clone())
            .await?;
        // The lease was already in the queue with another value, so update it in place.
        if waiter.value.as_ref().is_some_and(|before| *before != value) {
            let put = put(&waiter.key, value, waiter.lease);
            let changed = self
                .execute_if_owner(&access, &waiter.key, waiter.revision, put)
                .await?;
            changed.ok_or_else(expired)?;
        }

        let mut held = self.wait_until_first(&access, &waiter).await?.ok_or_else(expired)?;
        self.fill_header(&mut held.header);

        let leader = LeaderKey {
            name,
            key: waiter.key,
            rev: waiter.revision,
            lease,
        };
        Ok(Response::new(CampaignResponse {
            header: held.header,
            leader: Some(leader),
        }))
    }

    async fn proclaim(&self, request: Request<ProclaimRequest>) -> Result<Response<ProclaimResponse>, Status> {
        let access = self.access(&request)?;
        let ProclaimRequest { leader, value } = request.into_inner();
        let LeaderKey { key, rev, lease, .. } = require_leader_key(leader)?;
        let header = self
            .execute_if_owner(&access, &key, rev, put(&key, value, lease))
            .await?;
        let header = Some(header.ok_or_else(not_leader)?);
        Ok(Response::new(ProclaimResponse { header }))
    }

    async fn leader(&self, request: Request<LeaderRequest>) -> Result<Response<LeaderResponse>, Status> {
        let access = self.access(&request)?;
        let found = self
            .first_waiter(&access, &wait_queue::prefix(&request.into_inner().name))
            .await?;
        let Some(kv) = found.kvs.into_iter().next() else {
            return Err(Status::unknown("election: no leader"));
        };
        Ok(Response::new(LeaderResponse {
            header: found.header,
            kv: Some(kv),
        }))
    }

    type ObserveStream = BoxStream<'static, Result<LeaderResponse, Status>>;

    async fn observe(&self, request: Request<LeaderRequest>) -> Result<Response<Self::ObserveStream>, Status> {
        let access = self.access(&request)?;
        let observer = Observer {
            service: self.clone(),
            access,
            prefix: wait_queue::prefix(&request.into_inner().name),
            leader: None,
            pending: VecDeque::new(),
            ended: false,
        };
        let leaders = futures::stream::unfold(observer, |mut observer| async move {
            if observer.ended {
                return None;
            }
            let leader = observer.next().await;
            let leader = observer.service.check_fence(&observer.access).and(leader);
            observer.ended |= leader.is_err();
            Some((leader, observer))
        });
        Ok(Response::new(leaders.boxed()))
    }

    async fn resign(&self, request: Request<ResignRequest>) -> Result<Response<ResignResponse>, Status> {
        let access = self.access(&request)?;
        let LeaderKey { key, rev, .. } = require_leader_key(request.into_inner().leader)?;

        let delete = Op::RequestDeleteRange(pb::DeleteRangeRequest {
            key: key.clone(),
            ..Default::default()
        });
        let header = self.execute_if_owner(&access, &key, rev, delete).await?;

        // Resigning is a no-op for a candidate that has already lost its key.
        let header = header.or_else(|| Some(self.store.header()));
        Ok(Response::new(ResignResponse { header }))
    }
}

/// State of an `UpdateStatus` stream, which reports the leader and its proclaimed values.
struct Observer {
    service: Service,
    access: Access,
    prefix: Bytes,
    /// Watch on the current leader's key.
    leader: Option<Watch>,
    pending: VecDeque<LeaderResponse>,
    ended: bool,
}

impl Observer {
    async fn watch(&mut self, key: Bytes, range_end: Bytes, from: i64) -> Result<Watch, Status> {
        let request = WatchRequest {
            key,
            range_end,
            start_revision: from,
            ..Default::default()
        };
        self.service.store.watch(&self.access, request).await.map_err(to_status)
    }

    async fn next(&mut self) -> Result<LeaderResponse, Status> {
        loop {
            if let Some(pending) = self.pending.pop_front() {
                return Ok(pending);
            }
            match &mut self.leader {
                Some(watch) => match watch.next().await {
                    Some(WatchItem::Events { revision, events }) => self.handle_events(revision, events),
                    Some(WatchItem::Progress { .. }) => {}
                    Some(WatchItem::Compacted { .. }) => self.leader = None,
                    Some(WatchItem::Lagged) | None => return Err(to_status(StoreError::Stopped)),
                },
                None => self.find_leader().await?,
            }
        }
    }

    fn handle_events(&mut self, revision: i64, events: Vec<pb::Event>) {
        for event in events {
            if event.r#type == i32::from(pb::event::EventType::Delete) {
                self.leader = None;
                return;
            }
            let header = self.service.header_at(revision);
            self.pending.push_back(LeaderResponse { header, kv: event.kv });
        }
    }

    /// Finds the current leader. If there is none, waits for a change in the queue.
    async fn find_leader(&mut self) -> Result<(), Status> {
        let found = self.service.first_waiter(&self.access, &self.prefix).await?;
        let from = found.header.as_ref().map_or(0, |header| header.revision) + 1;
        let Some(kv) = found.kvs.into_iter().next() else {
            let end = hanse_state::keys::prefix_end(&self.prefix).into();
            let mut watch = self.watch(self.prefix.clone(), end, from).await?;
            // Any event, including a compaction, makes the caller read the queue again.
            return match watch.next().await {
                Some(WatchItem::Lagged) | None => Err(to_status(StoreError::Stopped)),
                Some(_) => Ok(()),
            };
        };

        self.leader = Some(self.watch(kv.key.clone(), Bytes::new(), from).await?);
        self.pending.push_back(LeaderResponse {
            header: found.header,
            kv: Some(kv),
        });
        Ok(())
    }
}
