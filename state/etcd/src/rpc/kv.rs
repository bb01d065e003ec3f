//! The `etcdserverpb.KV` service.

use super::{Service, range_stream, to_status};
use hanse_state::mvcc::{check_delete, check_put, check_range, check_txn, is_serializable, max_growth};
use hanse_state::pb::{self, kv_server::Kv, request_op, response_op};
use hanse_state::store::Access;
use std::time::Duration;
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status};

/// Response header of serializable reads: the number of milliseconds since this member last heard from a leader.
const AGE_HEADER: &str = "hanse-age-ms";

/// Builds a response, with the age header if the data may be stale.
fn response_with_age<T>(response: T, age: Option<Duration>) -> Response<T> {
    let mut response = Response::new(response);
    if let Some(age) = age {
        let age = MetadataValue::from(u64::try_from(age.as_millis()).unwrap_or(u64::MAX));
        response.metadata_mut().insert(AGE_HEADER, age);
    }
    response
}

impl Service {
    /// Returns the staleness of a serializable read. Call it before the read, because the data can only get fresher.
    fn read_age(&self, serializable: bool) -> Option<Duration> {
        serializable.then(|| self.store.staleness())
    }

    /// Executes one operation as a transaction.
    async fn execute_single(&self, access: &Access, op: request_op::Request) -> Result<response_op::Response, Status> {
        let op = pb::RequestOp { request: Some(op) };
        let txn = pb::TxnRequest {
            success: vec![op],
            ..Default::default()
        };

        self.check_quota(access, max_growth(&txn)).await?;
        let txn_response = self.store.txn(access, txn).await.map_err(to_status)?;

        let response = txn_response
            .responses
            .into_iter()
            .next()
            .and_then(|response| response.response);
        response.ok_or_else(|| Status::internal("hanse: a single-operation transaction returned no response"))
    }
}

#[tonic::async_trait]
impl Kv for Service {
    async fn range(&self, request: Request<pb::RangeRequest>) -> Result<Response<pb::RangeResponse>, Status> {
        let access = self.access(&request)?;
        let request = request.into_inner();
        check_range(&request).map_err(to_status)?;
        let age = self.read_age(request.serializable);
        let mut response = self.store.range(&access, request).await.map_err(to_status)?;
        self.fill_header(&mut response.header);
        Ok(response_with_age(response, age))
    }

    type RangeStreamStream = range_stream::RangeChunks;

    async fn range_stream(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        let access = self.access(&request)?;
        let request = request.into_inner();
        check_range(&request).map_err(to_status)?;
        let age = self.read_age(request.serializable);
        Ok(response_with_age(
            range_stream::stream_range(self.clone(), access, request)?,
            age,
        ))
    }

    async fn put(&self, request: Request<pb::PutRequest>) -> Result<Response<pb::PutResponse>, Status> {
        let access = self.access(&request)?;
        let request = request.into_inner();
        check_put(&request).map_err(to_status)?;
        match self
            .execute_single(&access, request_op::Request::RequestPut(request))
            .await?
        {
            response_op::Response::ResponsePut(mut response) => {
                self.fill_header(&mut response.header);
                Ok(Response::new(response))
            }
            _ => Err(Status::internal("hanse: unexpected response type for a put")),
        }
    }

    async fn delete_range(
        &self,
        request: Request<pb::DeleteRangeRequest>,
    ) -> Result<Response<pb::DeleteRangeResponse>, Status> {
        let access = self.access(&request)?;
        let request = request.into_inner();
        check_delete(&request).map_err(to_status)?;
        match self
            .execute_single(&access, request_op::Request::RequestDeleteRange(request))
            .await?
        {
            response_op::Response::ResponseDeleteRange(mut response) => {
                self.fill_header(&mut response.header);
                Ok(Response::new(response))
            }
            _ => Err(Status::internal("hanse: unexpected response type for a delete")),
        }
    }

    async fn txn(&self, request: Request<pb::TxnRequest>) -> Result<Response<pb::TxnResponse>, Status> {
        let access = self.access(&request)?;
        let request = request.into_inner();
        check_txn(&request).map_err(to_status)?;
        self.check_quota(&access, max_growth(&request)).await?;
        let age = self.read_age(is_serializable(&request));
        let mut response = self.store.txn(&access, request).await.map_err(to_status)?;
        self.fill_header(&mut response.header);
        Ok(response_with_age(response, age))
    }

    async fn compact(
        &self,
        request: Request<pb::CompactionRequest>,
    ) -> Result<Response<pb::CompactionResponse>, Status> {
        let access = self.access(&request)?;
        let pb::CompactionRequest {
            revision: compact_revision,
            physical,
        } = request.into_inner();
        let revision = self.store.compact(&access, compact_revision).await.map_err(to_status)?;
        if physical {
            self.store
                .machine()
                .wait_until_pruned(&access, compact_revision)
                .await
                .map_err(to_status)?;
        }
        Ok(Response::new(pb::CompactionResponse {
            header: self.header_at(revision),
        }))
    }
}
