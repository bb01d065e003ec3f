//! Fetches a backup from a server that has a replica of its store group. Nothing is written to disk on the way.

use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use hanse_base::BoxError;
use hanse_consensus::{GroupId, Node};
use hanse_gateway::{BackupScope, BackupStream};
use hanse_state::StoreError;
use http::{HeaderMap, HeaderValue, Response};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use tonic::Status;
use tonic::body::Body;

/// Name of the service on the Raft port.
const SERVICE: &str = "backup";
/// Header with the ID of the group.
const GROUP_HEADER: &str = "hanse-group";
/// Header with the ID of the tenant, unless the whole group is requested.
const TENANT_HEADER: &str = "hanse-tenant";

/// Serves the requests of [`fetch`] with `take`.
pub(super) fn serve<F>(node: &Node, take: impl Fn(GroupId, BackupScope) -> F + Send + Sync + 'static)
where
    F: Future<Output = Result<BackupStream, StoreError>> + Send + 'static,
{
    node.serve_calls(SERVICE, move |request| {
        let header = |name: &str| Some(request.headers().get(name)?.to_str().ok()?.to_owned());
        let Some(group) = header(GROUP_HEADER).and_then(|id| id.parse::<u32>().ok()) else {
            return std::future::ready(Status::invalid_argument("the group is missing").into_http()).boxed();
        };
        let scope = header(TENANT_HEADER).map_or(BackupScope::Group(group), BackupScope::Tenant);
        take(GroupId(group), scope).map(respond).boxed()
    });
}

fn respond(started: Result<BackupStream, StoreError>) -> Response<Body> {
    match started {
        Ok(chunks) => Response::new(Body::new(StreamBody::new(chunks.map_ok(Frame::data)))),
        Err(error) => Status::unavailable(error.to_string()).into_http(),
    }
}

/// Asks the leader of `group` for a backup of `scope`, which is that group or one of its tenants.
pub(super) async fn fetch(node: &Node, group: GroupId, scope: &BackupScope) -> Result<BackupStream, BoxError> {
    let status = node
        .group_statuses()
        .await
        .remove(&group)
        .ok_or("none of its servers responds")?;
    let leader = status
        .members
        .iter()
        .find(|member| status.leader.as_ref() == Some(&member.name));
    let leader = leader.ok_or("it has no leader")?.id;

    let mut headers = HeaderMap::new();
    headers.insert(GROUP_HEADER, HeaderValue::from(group.0));
    if let BackupScope::Tenant(id) = scope {
        headers.insert(TENANT_HEADER, HeaderValue::from_str(id)?);
    }

    let response = node.call_member(leader, SERVICE, headers, Body::empty()).await?;
    match Status::from_header_map(response.headers()) {
        Some(rejection) => Err(rejection.into()),
        None => Ok(response.into_body().into_data_stream().map_err(BoxError::from).boxed()),
    }
}
