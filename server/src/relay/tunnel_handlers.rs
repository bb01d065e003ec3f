//! Handlers for requests that arrive over the tunnel: observations, tenants' store calls, agent enrolment and server
//! joins.

mod http_traffic;
mod quota;

use super::agent_budget::AgentBudgets;
use super::node_calls;
use crate::membership::join::JoinHandler;
use crate::membership::join_preview;
use crate::stores::TenantEtcd;
use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use hanse_api::access::quota::host::{ALLOTMENT_PATH, REQUESTS_PATH};
use hanse_api::apps::protocol::{APP_CALL_PATH, MAX_CALL_BYTES};
use hanse_api::fleet::HostFence;
use hanse_api::kinds::AGENT_KEYS;
use hanse_api::name::project_of_namespace;
use hanse_api::tenants::InstanceKind;
use hanse_api::tenants::config::objects as tenant_objects;
use hanse_api::tenants::http_traffic::HTTP_CALL_PATH;
use hanse_api::tenants::secret_sync::{FOLLOW_SECRETS_PATH, MAX_REQUEST_BYTES, SecretSyncRequest};
use hanse_base::BoxError;
use hanse_base::clock::SharedClock;
use hanse_base::fault_injection::{Bug, planted};
use hanse_base::supervisor::error_chain;
use hanse_gateway::Gateway;
use hanse_regions::agents::reports::ReportError;
use hanse_regions::{HostCheckError, Regions};
use hanse_state::objects::{ObjectKey, Objects};
use hanse_state::{KeySpaces, StoreError};
use hanse_tunnel::dialer::{CallClass, classify_call};
use hanse_tunnel::enrol::EnrolmentToken;
use hanse_tunnel::{AgentAuthority, Body, EnrolledAgent, EnrolledServer, ServerEvents, StoreHead, TunnelError};
use http_body::Frame;
use http_body_util::{BodyExt, BodyStream, Limited, StreamBody};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Dispatches tunnel requests to the server's components.
pub struct TunnelHandlers {
    /// The tenants' etcd API.
    pub(crate) etcd: Arc<TenantEtcd>,
    /// The tenants' key spaces.
    pub tenants: Arc<dyn KeySpaces>,
    /// The registry.
    pub objects: Objects,
    /// Signs the certificates of agents and joining servers.
    pub authority: AgentAuthority,
    /// Source of time.
    pub clock: SharedClock,
    /// Set once the controllers run. They depend on the tunnel, which depends on these handlers.
    pub regions: Arc<OnceLock<Regions>>,
    /// The controllers of the regional registries that this server runs.
    pub regional: hanse_state::PerGroup<Regions>,
    /// Set once the gateway exists. It also depends on the tunnel.
    pub gateway: OnceLock<Gateway>,
    /// Handles join requests from new servers.
    pub(crate) join_handler: JoinHandler,
    /// Limits what each agent's calls may hold.
    pub(crate) budgets: AgentBudgets,
}

impl TunnelHandlers {
    /// Returns true if the registry on this server that has the state of `tenant` has a leader.
    fn registry_has_leader(&self, tenant: &str) -> bool {
        let group = self.regions.get().and_then(|it| it.hosts().registry_of(tenant));
        let regional = group.and_then(|group| self.regional.get(group));
        regional
            .as_ref()
            .map_or(&self.objects, Regions::objects)
            .store()
            .has_leader()
    }

    /// Verifies that `cluster` hosts the tenant, and returns the fence that goes with its epoch. Otherwise returns the
    /// response that rejects the call.
    fn check_host(&self, cluster: &str, head: &StoreHead) -> Result<HostFence, Box<http::Response<Body>>> {
        let Some(regions) = self.regions.get() else {
            return Err(Box::new(try_another_server("it is starting".to_owned())));
        };

        // A space has no key space, so its host may make only these calls.
        let is_for_spaces = [
            FOLLOW_SECRETS_PATH,
            ALLOTMENT_PATH,
            REQUESTS_PATH,
            HTTP_CALL_PATH,
            tenant_objects::GET_OBJECTS_PATH,
        ]
        .contains(&head.path.as_str());
        if is_for_spaces && regions.hosts().space_on(cluster, &head.tenant).is_some() {
            return Ok(HostFence::default());
        }

        let rejection = match regions.hosts().check(cluster, &head.tenant, head.epoch) {
            Ok(fence) => return Ok(fence),
            Err(rejection) => rejection,
        };
        if planted(Bug::NoFence) {
            return Ok(HostFence::default());
        }

        // The agent controls how often this happens, and it receives the reason.
        tracing::debug!(cluster, tenant = head.tenant, reason = %rejection, "rejected a store call");
        Err(match rejection {
            // Nothing was executed, and this server may just be lagging, so the agent may retry on another one.
            HostCheckError::UnknownTenant { .. } | HostCheckError::UnknownEpoch { .. } => {
                Box::new(try_another_server(rejection.to_string()))
            }
            HostCheckError::WrongHost { .. } | HostCheckError::StaleEpoch { .. } => {
                let fence = regions.hosts().host(&head.tenant).map_or(0, |(_, epoch)| epoch);
                let fenced = StoreError::Fenced {
                    tenant: head.tenant.clone(),
                    epoch: head.epoch,
                    fence,
                };
                Box::new(grpc_status(fenced.status()))
            }
        })
    }

    /// Streams the requested project secrets to the host of a tenant cluster.
    async fn follow_secrets(&self, cluster: &str, head: StoreHead, body: Body) -> http::Response<Body> {
        let (Some(regions), Some(gateway)) = (self.regions.get(), self.gateway.get()) else {
            return empty_response(http::StatusCode::SERVICE_UNAVAILABLE);
        };
        let Some(permit) = self.budgets.secret_stream(&head.tenant) else {
            return empty_response(http::StatusCode::TOO_MANY_REQUESTS);
        };

        let hosts = regions.hosts().clone();
        let Ok(collected) = Limited::new(body, MAX_REQUEST_BYTES).collect().await else {
            return empty_response(http::StatusCode::PAYLOAD_TOO_LARGE);
        };
        let Ok(request) = hanse_api::json::from_slice::<SecretSyncRequest>(&collected.to_bytes()) else {
            return empty_response(http::StatusCode::BAD_REQUEST);
        };

        let space = hosts.space_on(cluster, &head.tenant);
        let kind = if space.is_some() {
            InstanceKind::Space
        } else {
            InstanceKind::Tenant
        };
        let Some((namespace, name)) = space.or_else(|| hosts.namespaced_name(&head.tenant)) else {
            return empty_response(http::StatusCode::NOT_FOUND);
        };

        let host = cluster.to_owned();
        let instance = ObjectKey::new(kind.instances(), namespace, name);
        let is_hosted = move || match kind {
            InstanceKind::Tenant => hosts.check(&host, &head.tenant, head.epoch).is_ok(),
            InstanceKind::Space => hosts.space_on(&host, &head.tenant).is_some(),
        };

        match gateway.watch_secrets(cluster, kind, instance, request, is_hosted) {
            Some(lines) => {
                let frames = lines.map(move |line| {
                    let _permit = &permit;
                    Ok(Frame::data(line))
                });
                http::Response::new(StreamBody::new(frames).boxed_unsync())
            }
            None => empty_response(http::StatusCode::TOO_MANY_REQUESTS),
        }
    }

    /// Returns the objects of a tenant cluster's definition to its host.
    async fn get_objects(&self, cluster: &str, tenant: &str, body: Body) -> http::Response<Body> {
        let Some(permit) = self.budgets.object_call(cluster) else {
            return empty_response(http::StatusCode::TOO_MANY_REQUESTS);
        };
        let Ok(collected) = Limited::new(body, tenant_objects::MAX_REQUEST_BYTES).collect().await else {
            return empty_response(http::StatusCode::PAYLOAD_TOO_LARGE);
        };

        let digest = String::from_utf8_lossy(&collected.to_bytes()).into_owned();
        let bundle = self
            .regions
            .get()
            .and_then(|regions| regions.hosts().objects(tenant, &digest));
        let Some(json) = bundle.and_then(|bundle| serde_json::to_vec(&bundle).ok()) else {
            return empty_response(http::StatusCode::NOT_FOUND);
        };

        let body = hanse_tunnel::full_body(json).map_err(move |error| {
            // The call counts until its response body is dropped.
            let _permit = &permit;
            error
        });
        http::Response::new(body.boxed_unsync())
    }

    /// Answers a call about an app. It names no tenant: the gateway checks that the task is one of `cluster`.
    async fn app_call(&self, cluster: &str, body: Body) -> Result<http::Response<Body>, http::StatusCode> {
        use http::StatusCode;
        let gateway = self.gateway.get().ok_or(StatusCode::SERVICE_UNAVAILABLE)?;
        let permit = self.budgets.object_call(cluster).ok_or(StatusCode::TOO_MANY_REQUESTS)?;

        let collected = Limited::new(body, MAX_CALL_BYTES).collect().await;
        let bytes = collected.map_err(|_| StatusCode::PAYLOAD_TOO_LARGE)?.to_bytes();
        let call = hanse_api::json::from_slice(&bytes).map_err(|_| StatusCode::BAD_REQUEST)?;

        let job = gateway.app_call(cluster, call).await?.ok_or(StatusCode::GONE)?;
        let body = hanse_tunnel::full_body(serde_json::json!(job).to_string()).map_err(move |error| {
            // The call counts until its response body is dropped.
            let _permit = &permit;
            error
        });
        Ok(http::Response::new(body.boxed_unsync()))
    }

    /// Counts a call for `hanse top`. Its agent has been checked to host `tenant`, so it cannot affect other figures.
    fn count_store_call(&self, tenant: &str, class: CallClass, duration: Duration) {
        let Some(gateway) = self.gateway.get() else {
            return;
        };
        match class {
            CallClass::Read => gateway.load_tracker().record_store_read(tenant, duration),
            CallClass::Write => gateway.load_tracker().record_store_write(tenant, duration),
            CallClass::Stream => {}
        }
    }

    async fn call_etcd(&self, cluster: &str, head: StoreHead, fence: HostFence, body: Body) -> http::Response<Body> {
        let charge = self.budgets.store_call(cluster);
        let request_charge = Arc::clone(&charge);
        let frames = BodyStream::new(body).map(move |frame| -> Result<_, BoxError> {
            let frame = frame?;
            if frame.data_ref().is_some_and(|data| !request_charge.admit(data)) {
                return Err(StoreError::Overloaded.status().into());
            }
            Ok(frame)
        });
        let body = tonic::body::Body::new(StreamBody::new(frames));

        let tenant = head.tenant.clone();
        let class = classify_call(&head.path);
        let started = self.clock.mono();
        let response = match self.etcd.call(cluster, head, fence, body).await {
            Ok(response) => response,
            Err(StoreError::NoLeader) => return no_leader(),
            // The directory of this server may be stale.
            Err(error @ StoreError::NotOwner(_)) => return try_another_server(error.to_string()),
            Err(error) => return grpc_status(error.status()),
        };
        self.count_store_call(&tenant, class, self.clock.mono().saturating_sub(started));

        let to_tunnel_error = move |error: tonic::Status| {
            // The call is charged until its response body is dropped.
            let _charge = &charge;
            TunnelError::Body(error.into())
        };
        response.map(|body| body.map_err(to_tunnel_error).boxed_unsync())
    }
}

/// Passes a report to one registry. Returns false if another server may be able to store it.
async fn receive_report(regions: &Regions, cluster: &str, report: &[u8]) -> bool {
    let outcome = regions.reports().receive(cluster, report).await;
    match &outcome {
        Ok(()) => {}
        // A warning for each of these would let the agent flood the log instead.
        Err(error @ ReportError::RateLimited) => tracing::debug!(cluster, %error, "dropped an agent's report"),
        Err(error) => tracing::warn!(cluster, error = error_chain(error), "cannot process an agent's report"),
    }
    !matches!(outcome, Err(ReportError::Store(_)))
}

/// Rejects a call that has had no effect, so that the agent may repeat it elsewhere.
fn try_another_server(reason: String) -> http::Response<Body> {
    let peer = "this server".to_owned();
    hanse_tunnel::refuse(TunnelError::NotDialed { peer, reason })
}

fn no_leader() -> http::Response<Body> {
    let peer = "this server".to_owned();
    hanse_tunnel::refuse(TunnelError::NoLeader { peer })
}

/// Returns a response with an empty body.
fn empty_response(code: http::StatusCode) -> http::Response<Body> {
    let mut response = http::Response::new(hanse_tunnel::empty_body());
    *response.status_mut() = code;
    response
}

/// Returns a gRPC response that has only a status.
fn grpc_status(status: tonic::Status) -> http::Response<Body> {
    status
        .into_http::<tonic::body::Body>()
        .map(|_| hanse_tunnel::empty_body())
}

#[async_trait]
impl ServerEvents for TunnelHandlers {
    fn agent_authority(&self) -> Option<AgentAuthority> {
        Some(self.authority.clone())
    }

    async fn has_no_agent(&self, cluster: &str) -> bool {
        matches!(
            self.objects.get(&ObjectKey::new(&AGENT_KEYS, "", cluster)).await,
            Ok(None)
        )
    }

    fn project_of(&self, tenant: &str) -> Option<String> {
        let (namespace, _) = self.regions.get()?.hosts().namespaced_name(tenant)?;
        project_of_namespace(&namespace).map(str::to_owned)
    }

    async fn report(&self, cluster: &str, report: Bytes) {
        if let Some(regions) = self.regions.get() {
            receive_report(regions, cluster, &report).await;
        }
    }

    async fn regional_report(&self, cluster: &str, group: u32, report: Bytes) -> bool {
        match self.regional.get(group).filter(|it| it.objects().store().has_leader()) {
            Some(regions) => receive_report(&regions, cluster, &report).await,
            None => false,
        }
    }

    async fn store_call(&self, cluster: &str, head: StoreHead, body: Body) -> http::Response<Body> {
        // An etcd call of a known host needs only the leader of its own group.
        let needs_registry = || !head.path.starts_with("/etcdserverpb.") || self.check_host(cluster, &head).is_err();
        if head.needs_leader && !self.registry_has_leader(&head.tenant) && needs_registry() {
            return no_leader();
        }

        if head.path == APP_CALL_PATH {
            return Box::pin(self.app_call(cluster, body))
                .await
                .unwrap_or_else(empty_response);
        }

        let fence = match self.check_host(cluster, &head) {
            Ok(fence) => fence,
            Err(rejection) => return *rejection,
        };

        if head.path == FOLLOW_SECRETS_PATH {
            return self.follow_secrets(cluster, head, body).await;
        }
        if head.path == ALLOTMENT_PATH || head.path == REQUESTS_PATH {
            return Box::pin(quota::serve(self, cluster, head, body))
                .await
                .unwrap_or_else(empty_response);
        }
        if head.path == HTTP_CALL_PATH {
            let (Ok(status) | Err(status)) = Box::pin(http_traffic::serve(self, cluster, head, body)).await;
            return empty_response(status);
        }
        if head.path == tenant_objects::GET_OBJECTS_PATH {
            return self.get_objects(cluster, &head.tenant, body).await;
        }
        if let Some(regions) = self.regions.get().filter(|_| node_calls::handles(&head.path)) {
            let group = regions.hosts().registry_of(&head.tenant);
            let regional = group.and_then(|group| self.regional.get(group));
            return node_calls::serve(regional.as_ref().unwrap_or(regions), &self.budgets, head, body).await;
        }

        self.call_etcd(cluster, head, fence, body).await
    }

    async fn enrol(&self, token: &str, csr_pem: &str) -> Result<EnrolledAgent, BoxError> {
        let token = EnrolmentToken::parse(token)?;
        let secret = format!("{}.{}", token.id(), token.secret());
        let now = self.clock.wall();
        match hanse_regions::enrol(&self.objects, &self.authority.ca, &secret, csr_pem, now).await {
            Ok(enrolled) => Ok(EnrolledAgent {
                cert_pem: enrolled.cert_pem,
                ca_pem: enrolled.ca_pem,
                cluster: enrolled.cluster,
            }),
            Err(error) => {
                tracing::warn!(
                    token_id = token.id(),
                    error = error_chain(&error),
                    "rejected an enrolment"
                );
                Err(error.into())
            }
        }
    }

    async fn admit(&self, token: &str, csr_pem: &str, newcomer: Bytes) -> Result<EnrolledServer, BoxError> {
        let token = EnrolmentToken::parse(token)?;
        let gateway = self.gateway.get().ok_or("the server is starting; try again")?;

        let handler = &self.join_handler;
        let ca = &self.authority.ca;
        let admitted = handler.admit(ca, gateway, &token, csr_pem, &newcomer).await;
        admitted.map_err(|error| {
            let reason = error_chain(&*error);
            tracing::warn!(token_id = token.id(), reason, "rejected a server's join request");
            reason.into()
        })
    }

    async fn preview_join(&self, token: &str, csr_pem: &str, newcomer: Bytes) -> Result<Bytes, BoxError> {
        let token = EnrolmentToken::parse(token)?;
        let gateway = self.gateway.get().ok_or("the server is starting; try again")?;

        let response = join_preview::respond(&self.join_handler, gateway, &token, csr_pem, &newcomer).await;
        response.map_err(|error| error_chain(&*error).into())
    }
}
