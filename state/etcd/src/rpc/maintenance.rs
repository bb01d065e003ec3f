//! The `etcdserverpb.Maintenance` service: status, alarms, hashes, snapshots and leadership transfer.

use super::{STORAGE_VERSION, Service, VERSION, snapshot, to_status};
use crate::admin::MoveLeaderError;
use hanse_state::pb::{self, alarm_request::AlarmAction, maintenance_server::Maintenance};
use hanse_state::store::Role;
use tonic::{Request, Response, Status};

/// Folds a 64-bit hash into the 32 bits that etcd's API uses.
fn fold_hash(hash: u64) -> u32 {
    let folded = (hash >> 32) ^ (hash & u64::from(u32::MAX));
    u32::try_from(folded).unwrap_or(u32::MAX)
}

#[tonic::async_trait]
impl Maintenance for Service {
    async fn alarm(&self, request: Request<pb::AlarmRequest>) -> Result<Response<pb::AlarmResponse>, Status> {
        let access = self.access(&request)?;
        let pb::AlarmRequest {
            action,
            member_id,
            alarm,
        } = request.into_inner();

        let machine = self.store.machine();
        let requested = pb::AlarmMember { member_id, alarm };
        let alarms = match AlarmAction::try_from(action) {
            Ok(AlarmAction::Activate) if alarm != i32::from(pb::AlarmType::None) => {
                let set = self.store.set_alarm(&access, member_id, alarm, true);
                set.await.map_err(to_status)?;
                vec![requested]
            }
            Ok(AlarmAction::Deactivate) => {
                let raised = machine.alarms(&access).map_err(to_status)?.contains(&requested);
                let set = self.store.set_alarm(&access, member_id, alarm, false);
                set.await.map_err(to_status)?;
                if raised { vec![requested] } else { Vec::new() }
            }
            Ok(AlarmAction::Get) => {
                self.read_barrier(&access).await?;
                let mut alarms = machine.alarms(&access).map_err(to_status)?;
                let all = alarm == i32::from(pb::AlarmType::None);
                alarms.retain(|one| all || one.alarm == alarm);
                alarms
            }
            Ok(AlarmAction::Activate) | Err(_) => Vec::new(),
        };

        Ok(Response::new(pb::AlarmResponse {
            header: Some(self.store.header()),
            alarms,
        }))
    }

    async fn status(&self, request: Request<pb::StatusRequest>) -> Result<Response<pb::StatusResponse>, Status> {
        let access = self.access(&request)?;
        let status = self.store.status();
        let machine = self.store.machine();
        let usage = machine.usage(&access).map_err(to_status)?;

        let used = usage.bytes;
        let quota = self.settings.quota.unwrap_or(usage.limits.bytes);
        // Do not reveal the size of the whole server's database to a tenant.
        let size = if self.admin.is_some() {
            status.db_size.max(used)
        } else {
            used
        };

        let mut errors = Vec::new();
        if status.leader.is_none() {
            errors.push("etcdserver: no leader".to_owned());
        }
        for pb::AlarmMember { member_id, alarm } in machine.alarms(&access).map_err(to_status)? {
            let kind = pb::AlarmType::try_from(alarm).map_or("UNKNOWN", |kind| kind.as_str_name());
            errors.push(format!("memberID:{member_id} alarm:{kind}"));
        }

        let number = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
        Ok(Response::new(pb::StatusResponse {
            header: Some(self.store.header()),
            version: VERSION.to_owned(),
            db_size: number(size),
            leader: status.leader.unwrap_or_default(),
            raft_index: status.last_index,
            raft_term: status.term,
            raft_applied_index: status.applied_index,
            errors,
            db_size_in_use: number(used),
            db_size_quota: number(quota),
            is_learner: status.role == Role::Learner,
            storage_version: STORAGE_VERSION.to_owned(),
        }))
    }

    async fn hash(&self, request: Request<pb::HashRequest>) -> Result<Response<pb::HashResponse>, Status> {
        let access = self.access(&request)?;
        let found = self.store.hash(&access).await.map_err(to_status)?;
        Ok(Response::new(pb::HashResponse {
            header: self.header_at(found.revision),
            hash: fold_hash(found.hash),
        }))
    }

    async fn hash_kv(&self, request: Request<pb::HashKvRequest>) -> Result<Response<pb::HashKvResponse>, Status> {
        let access = self.access(&request)?;
        let revision = request.into_inner().revision;

        let machine = self.store.machine();
        let work = machine.read_whole_space(&access, move |machine, access| machine.hash_at(access, revision));
        let found = work.await.map_err(to_status)?;

        Ok(Response::new(pb::HashKvResponse {
            header: Some(self.store.header()),
            hash: fold_hash(found.hash),
            compact_revision: found.compact_revision,
            hash_revision: found.revision,
        }))
    }

    type SnapshotStream = snapshot::SnapshotChunks;

    async fn snapshot(&self, request: Request<pb::SnapshotRequest>) -> Result<Response<Self::SnapshotStream>, Status> {
        let access = self.access(&request)?;
        Ok(Response::new(self.take_snapshot(access).await?))
    }

    /// Does nothing, because the engine reclaims space automatically.
    async fn defragment(
        &self,
        request: Request<pb::DefragmentRequest>,
    ) -> Result<Response<pb::DefragmentResponse>, Status> {
        self.access(&request)?;
        let header = Some(self.store.header());
        Ok(Response::new(pb::DefragmentResponse { header }))
    }

    async fn move_leader(
        &self,
        request: Request<pb::MoveLeaderRequest>,
    ) -> Result<Response<pb::MoveLeaderResponse>, Status> {
        self.access(&request)?;
        let Some(admin) = &self.admin else {
            return Err(Status::permission_denied(
                "hanse: leadership transfer requires admin access",
            ));
        };

        let to = request.into_inner().target_id;
        admin.move_leader(to).await.map_err(MoveLeaderError::status)?;
        let header = Some(self.store.header());
        Ok(Response::new(pb::MoveLeaderResponse { header }))
    }
}
