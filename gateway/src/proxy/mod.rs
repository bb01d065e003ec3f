//! Impersonating proxy to the API servers of tenant clusters and connected clusters.
//!
//! The gateway authorizes the request, puts the caller's identity in a signed assertion, and forwards the request to
//! the agent. Only the agent has credentials for the API server. Bodies are streamed in both directions and never
//! inspected.

mod exchange;
pub(crate) mod headers;
pub(crate) mod path;
mod retry;
mod stream;
mod switch;
pub(crate) mod upgrade;

pub(crate) use headers::AUDIT_ID;

use crate::apiserver::backend::{Backend, registry_error};
use crate::audit::{self, AuditContext};
use crate::authn::Identity;
use crate::body::{Body, Response};
use crate::query::Query;
use crate::rights::{Grant, OwnedTarget};
use crate::seats::Seat;
use crate::{Inner, insider};
use futures::FutureExt as _;
use hanse_api::access::Principal;
use hanse_api::kinds::{CLUSTERS, TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::name::project_namespace;
use hanse_api::resources::TenantStore;
use hanse_api::status::{Reason, Status};
use hanse_state::objects::{ObjectKey, StoredObject};
use hanse_tunnel::assertion::Claims;
use hanse_tunnel::{RequestHead, Target};
use http::uri::PathAndQuery;
use http::{HeaderMap, Request, Version};
use path::RequestInfo;
use std::sync::Arc;
use std::time::Duration;

/// Lifetime of an assertion. It covers two attempts and a small clock skew.
const ASSERTION_TTL: Duration = Duration::from_secs(30);

/// Destination of a proxied request.
#[derive(Clone, Debug)]
pub(crate) enum Upstream {
    Tenant {
        project: String,
        name: String,
    },
    Cluster {
        name: String,
    },
    /// The logs of a tenant cluster's control plane. The agent serves them, not the API server.
    Logs {
        project: String,
        name: String,
    },
}

/// Context of a proxied request.
pub(crate) struct ProxyContext<'a> {
    pub(crate) inner: Arc<Inner>,
    pub(crate) audit: Arc<AuditContext>,
    pub(crate) identity: Identity,
    /// The effective identity, after impersonation.
    pub(crate) principal: Principal,
    pub(crate) upstream: Upstream,
    /// Seat in the concurrency limit for short requests. It is released if the request is long-running.
    pub(crate) permit: Seat,
    /// The raw path, relative to the root of the upstream API server.
    pub(crate) path: &'a str,
}

/// An authorized request and its destination.
pub(super) struct Route {
    /// Connected cluster whose agent receives the request.
    pub(super) cluster: String,
    pub(super) head: RequestHead,
    pub(super) info: RequestInfo,
    /// Description of the upstream, for error messages.
    pub(super) upstream_name: String,
    pub(super) right: Grant,
    /// Seat in the concurrency limit for short requests.
    pub(super) permit: Option<Seat>,
}

pub(super) fn bad_request(message: impl Into<String>) -> Box<Status> {
    Box::new(Status::new(Reason::BadRequest, message))
}

/// Returns true if the request is a protocol upgrade. Returns 400 if its upgrade headers are ambiguous.
pub(crate) fn wants_upgrade(headers: &HeaderMap, version: Version) -> Result<bool, Box<Status>> {
    upgrade::requested_protocol(headers, version)
        .map(|p| p.is_some())
        .map_err(bad_request)
}

/// Serves one proxied request.
pub(crate) async fn serve(call: ProxyContext<'_>, mut request: Request<Body>) -> Result<Response, Box<Status>> {
    let protocol = upgrade::requested_protocol(request.headers(), request.version()).map_err(bad_request)?;
    let info = request_info(&call, &request)?;
    let target = authz_target(&call.upstream);
    let verbs = info.verbs();
    let principals = (&call.identity.principal, &call.principal);
    let principal = insider::admit(&call.inner.backend, principals, &verbs, &target.as_target()).await?;
    let verbs = verbs.into_iter().map(str::to_owned).collect();
    let (cluster, agent_target) = locate(&call.inner.backend, &call.upstream).await?;
    if audit::is_sensitive(&info) {
        call.inner.audit_request_start(&call.audit).boxed().await?;
    }
    let forwarding = headers::ForwardingContext {
        audit_id: &call.audit.id,
        client: call.audit.source,
        upgrade: protocol,
        app_proxy: info.is_app_proxy(),
    };
    let outgoing = headers::request_headers(request.headers(), &forwarding);
    let path_and_query = path_and_query(&info, request.uri().query())?;
    let asserted_groups = principal.groups.clone();
    let assertion = sign_assertion(&call, principal, (&cluster, &agent_target))?;
    let head = RequestHead {
        request_id: call.audit.id.clone(),
        target: agent_target,
        assertion,
        method: request.method().clone(),
        path_and_query,
        headers: outgoing,
        upgrade: protocol.is_some(),
    };
    let right = Grant {
        identity: call.identity,
        principal: call.principal,
        verbs,
        target,
        filtered: false,
        forwarded_groups: asserted_groups,
    };
    let route = Route {
        cluster,
        head,
        upstream_name: describe(&call.upstream),
        info,
        right,
        permit: Some(call.permit),
    };
    match protocol {
        Some(protocol) if route.info.may_upgrade() => {
            let client = hyper::upgrade::on(&mut request);
            switch::serve(call.inner, route, protocol, client).boxed().await
        }
        Some(_) => Err(bad_request(format!(
            "protocol upgrades are not supported at {:?}",
            route.info.path
        ))),
        None => exchange::serve(call.inner, route, request.into_body()).await,
    }
}

/// Signs the assertion that identifies the caller to the agent. No request is forwarded without one.
fn sign_assertion(
    call: &ProxyContext<'_>,
    principal: Principal,
    destination: (&str, &Target),
) -> Result<Vec<u8>, Box<Status>> {
    let parts = &call.inner.deps;
    let now = parts.clock.wall();
    let signed = if parts.hub.shares_assertions(destination.0) {
        parts.signer.sign_shared(principal, destination, now)
    } else {
        parts.signer.sign(&Claims {
            principal,
            cluster: destination.0.to_owned(),
            target: destination.1.clone(),
            request_id: call.audit.id.clone(),
            not_after: now.plus(ASSERTION_TTL),
        })
    };
    signed.map_err(|error| {
        tracing::error!(%error, "failed to sign an identity assertion");
        let message = "the caller's identity could not be signed";
        Box::new(Status::new(Reason::InternalError, message))
    })
}

fn request_info(call: &ProxyContext<'_>, request: &Request<Body>) -> Result<RequestInfo, Box<Status>> {
    let parse = |query: &Query| path::parse(call.path, request.method(), query).map_err(|e| bad_request(e.0));
    match Query::parse(request.uri().query().unwrap_or_default()) {
        Ok(query) => parse(&query),
        // An application behind the API server may use its own query syntax.
        Err(reason) => match parse(&Query::default()) {
            Ok(info) if info.is_app_proxy() => Ok(info),
            Ok(_) => Err(bad_request(reason)),
            Err(other) => Err(other),
        },
    }
}

fn path_and_query(info: &RequestInfo, query: Option<&str>) -> Result<PathAndQuery, Box<Status>> {
    let text = query.map_or_else(|| info.path.clone(), |query| format!("{}?{query}", info.path));
    text.parse()
        .map_err(|e| bad_request(format!("the path cannot be forwarded: {e}")))
}

fn authz_target(upstream: &Upstream) -> OwnedTarget {
    match upstream {
        Upstream::Tenant { project, name } => OwnedTarget::Tenant {
            project: project.clone(),
            name: name.clone(),
        },
        Upstream::Cluster { name } => OwnedTarget::Cluster { name: name.clone() },
        Upstream::Logs { project, name } => OwnedTarget::Resource {
            group: VIRTUAL_CLUSTER_INSTANCES.group.to_owned(),
            resource: VIRTUAL_CLUSTER_INSTANCES.plural.to_owned(),
            subresource: "log".to_owned(),
            namespace: project_namespace(project),
            name: name.clone(),
        },
    }
}

fn describe(upstream: &Upstream) -> String {
    match upstream {
        Upstream::Tenant { project, name } => format!("tenant cluster {name:?} of project {project:?}"),
        Upstream::Cluster { name } => format!("connected cluster {name:?}"),
        Upstream::Logs { project, name } => format!("the host of tenant cluster {name:?} of project {project:?}"),
    }
}

/// Returns the connected cluster whose agent reaches the upstream, and the target at that agent.
async fn locate(backend: &Backend, upstream: &Upstream) -> Result<(String, Target), Box<Status>> {
    match upstream {
        Upstream::Cluster { name } => {
            let key = ObjectKey::new(&CLUSTERS, "", name);
            get_local_first(backend, &key)
                .await?
                .map(|_| (name.clone(), Target::Cluster))
                .ok_or_else(|| Box::new(Status::not_found(CLUSTERS.group, CLUSTERS.plural, name)))
        }
        Upstream::Tenant { project, name } => {
            let (cluster, id) = find_host(backend, project, name).await?;
            Ok((cluster, Target::Tenant { id }))
        }
        Upstream::Logs { project, name } => {
            let (cluster, id) = find_host(backend, project, name).await?;
            Ok((cluster, Target::Logs { id }))
        }
    }
}

/// Returns the connected cluster that hosts a tenant cluster, and the tenant's ID.
async fn find_host(backend: &Backend, project: &str, name: &str) -> Result<(String, String), Box<Status>> {
    let cache_key = format!("{project}/{name}").into_bytes();
    let (hosts, state) = (&backend.hosts, backend.rbac.version());
    if let Some(host) = hosts.get(&cache_key, state) {
        return Ok(host);
    }
    let namespace = project_namespace(project);
    let key = ObjectKey::new(&TENANT_STORES, &namespace, name);
    let stored = backend.objects.get_local(&key).await.map_err(|e| registry_error(&e))?;
    if let Some(host) = stored.as_ref().map(decode_host).transpose()?.flatten() {
        hosts.put(cache_key, state, host.clone());
        return Ok(host);
    }
    find_host_linearizable(backend, &namespace, name).boxed().await
}

fn decode_host(stored: &StoredObject) -> Result<Option<(String, String)>, Box<Status>> {
    let store: TenantStore = serde_json::from_slice(&stored.value).map_err(|error| {
        tracing::error!(%error, name = stored.name, "failed to decode a stored TenantStore");
        Box::new(Status::new(
            Reason::InternalError,
            "failed to read the tenant cluster's placement",
        ))
    })?;
    let spec = store.spec;
    Ok(Some((spec.cluster, spec.tenant)).filter(|(cluster, _)| !cluster.is_empty()))
}

/// Handles a tenant cluster that has no host in the local replica.
///
/// A linearizable read distinguishes three cases: the cluster does not exist (404), it is not placed yet (503), or the
/// local replica is behind (the host is returned).
async fn find_host_linearizable(
    backend: &Backend,
    namespace: &str,
    name: &str,
) -> Result<(String, String), Box<Status>> {
    let kind = VIRTUAL_CLUSTER_INSTANCES;
    let key = ObjectKey::new(&kind, namespace, name);
    if backend
        .objects
        .get(&key)
        .await
        .map_err(|e| registry_error(&e))?
        .is_none()
    {
        return Err(Box::new(Status::not_found(kind.group, kind.plural, name)));
    }
    let key = ObjectKey::new(&TENANT_STORES, namespace, name);
    let stored = backend.objects.get(&key).await.map_err(|e| registry_error(&e))?;
    stored.as_ref().map(decode_host).transpose()?.flatten().ok_or_else(|| {
        let message = format!("tenant cluster {name:?} has no host yet; try again");
        Box::new(Status::new(Reason::ServiceUnavailable, message).retry_after(1))
    })
}

async fn get_local_first(backend: &Backend, key: &ObjectKey) -> Result<Option<StoredObject>, Box<Status>> {
    match backend.objects.get_local(key).await.map_err(|e| registry_error(&e))? {
        Some(stored) => Ok(Some(stored)),
        None => backend.objects.get(key).await.map_err(|e| registry_error(&e)),
    }
}
