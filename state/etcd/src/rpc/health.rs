//! The `grpc.health.v1.Health` service.

use super::Service;
use futures::stream::{BoxStream, StreamExt};
use hanse_state::pb::health::health_check_response::ServingStatus;
use hanse_state::pb::health::{HealthCheckRequest, HealthCheckResponse, health_server::Health};
use std::time::Duration;
use tonic::{Request, Response, Status};

/// Polling interval of a health watch.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

impl Service {
    fn serving_status(&self) -> ServingStatus {
        if self.store.has_leader() {
            ServingStatus::Serving
        } else {
            ServingStatus::NotServing
        }
    }
}

#[tonic::async_trait]
impl Health for Service {
    /// Reports `SERVING` if this member is in contact with a leader. As in etcd, the service name is ignored.
    async fn check(&self, _request: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
        Ok(Response::new(HealthCheckResponse {
            status: self.serving_status().into(),
        }))
    }

    type WatchStream = BoxStream<'static, Result<HealthCheckResponse, Status>>;

    /// Streams the current status and every later change.
    async fn watch(&self, _request: Request<HealthCheckRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let statuses = futures::stream::unfold((self.clone(), None), |(service, last_sent)| async move {
            loop {
                let status = service.serving_status();
                if last_sent != Some(status) {
                    let response = HealthCheckResponse { status: status.into() };
                    return Some((Ok(response), (service, Some(status))));
                }
                service.clock.sleep(POLL_INTERVAL).await;
            }
        });
        Ok(Response::new(statuses.boxed()))
    }
}
