//! The `v3lockpb.Lock` service: server-side distributed locks.

use super::{Service, to_status, wait_queue};
use bytes::Bytes;
use hanse_state::mvcc::check_delete;
use hanse_state::pb;
use hanse_state::pb::lock::lock_server::Lock;
use hanse_state::pb::lock::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use tonic::{Request, Response, Status};

#[tonic::async_trait]
impl Lock for Service {
    async fn lock(&self, request: Request<LockRequest>) -> Result<Response<LockResponse>, Status> {
        let access = self.access(&request)?;
        let LockRequest { name, lease } = request.into_inner();
        let lease = self.session_lease(&access, lease).await?;

        let waiter = self
            .enqueue(&access, wait_queue::prefix(&name), lease, Bytes::new())
            .await?;
        let held = self.wait_until_first(&access, &waiter).await?;
        let mut held = held.ok_or_else(|| Status::unknown("mutex: session is expired"))?;

        self.fill_header(&mut held.header);
        Ok(Response::new(LockResponse {
            header: held.header,
            key: waiter.key,
        }))
    }

    async fn unlock(&self, request: Request<UnlockRequest>) -> Result<Response<UnlockResponse>, Status> {
        let access = self.access(&request)?;
        let key = request.into_inner().key;
        let delete = pb::DeleteRangeRequest {
            key: key.clone(),
            ..Default::default()
        };
        check_delete(&delete).map_err(to_status)?;
        let header = self.dequeue(&access, key).await?;
        Ok(Response::new(UnlockResponse { header }))
    }
}
