//! Relays the requests of an environment's `kubernetes` module to one tenant cluster.

use crate::namespace::PROVIDER_USER;
use crate::provider::TenantHost;
use bytes::Bytes;
use hanse_api::access::{GROUP_AUTHENTICATED, GROUP_TENANT_ADMINS, Principal};
use hanse_k8s::{ClusterApi, Recipient};
use hanse_tunnel::{Target, retain_headers};
use http::header::{ACCEPT, CONTENT_TYPE, USER_AGENT};
use http::request::Parts;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Collected, Full, Limited};
use parking_lot::Mutex;
use serde::Deserialize;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Maximum size of a response in bytes. The largest is the OpenAPI document.
const MAX_RESPONSE_BYTES: usize = 32 << 20;
/// Maximum number of objects that one run adopts. Further ones are reported as they are.
const MAX_ADOPTED: usize = 10_000;

/// The API server of a tenant cluster, for one run.
pub(super) struct TenantApi {
    clusters: Arc<dyn ClusterApi>,
    recipient: Recipient,
    /// Paths of the objects that this run has applied, or `None` if it adopts nothing.
    applied: Option<Mutex<BTreeSet<String>>>,
}

impl TenantApi {
    pub(super) fn new(clusters: Arc<dyn ClusterApi>, tenant: &TenantHost) -> Self {
        let recipient = Recipient {
            cluster: tenant.cluster.clone(),
            target: Target::Tenant { id: tenant.uid.clone() },
            principal: Principal {
                user: PROVIDER_USER.to_owned(),
                groups: vec![GROUP_TENANT_ADMINS.to_owned(), GROUP_AUTHENTICATED.to_owned()],
                ..Principal::default()
            },
            max_response_bytes: MAX_RESPONSE_BYTES,
        };
        Self {
            clusters,
            recipient,
            applied: None,
        }
    }

    /// Reports the objects of earlier runs as missing, until this run has applied them again.
    ///
    /// After a clone, an undeletion or a killed run, the tenant cluster has objects that the state does not list.
    /// `kubernetes_manifest` refuses to create those, although its server-side apply would succeed.
    pub(super) fn adopting(mut self) -> Self {
        self.applied = Some(Mutex::default());
        self
    }

    /// Relays a request. The tenant never gets the run's password, and cannot redirect the module.
    pub(super) async fn relay(&self, mut head: Parts, body: Bytes) -> Response<Full<Bytes>> {
        let may_hide = self.note(&head);
        head.headers = retain_headers(head.headers, |name| [ACCEPT, CONTENT_TYPE, USER_AGENT].contains(name));
        let request = Request::from_parts(head, body);
        let Ok(response) = self.clusters.send(&self.recipient, request).await else {
            return respond(StatusCode::BAD_GATEWAY, "the tenant cluster cannot be reached");
        };

        let (head, body) = response.into_parts();
        let body = Limited::new(body, MAX_RESPONSE_BYTES).collect().await;
        let Ok(body) = body.map(Collected::to_bytes) else {
            return respond(StatusCode::BAD_GATEWAY, "the response is incomplete or too large");
        };
        if may_hide && is_applied_by_module(&body) {
            return respond(StatusCode::NOT_FOUND, "");
        }

        let mut response = respond(head.status, body);
        *response.headers_mut() = retain_headers(head.headers, |name| name == CONTENT_TYPE);
        response
    }

    /// Records an apply. Returns true if the request reads an object that this run may still adopt.
    fn note(&self, head: &Parts) -> bool {
        let applied = self.applied.as_ref().map(Mutex::lock);
        let Some(mut applied) = applied.filter(|applied| applied.len() < MAX_ADOPTED) else {
            return false;
        };
        if head.method == Method::PATCH && !head.uri.query().is_some_and(|query| query.contains("dryRun=")) {
            applied.insert(head.uri.path().to_owned());
        }
        head.method == Method::GET && !applied.contains(head.uri.path())
    }
}

/// Returns true if `body` is an object that has the default field manager of `kubernetes_manifest`.
fn is_applied_by_module(body: &[u8]) -> bool {
    #[derive(Deserialize)]
    struct Object {
        metadata: Metadata,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Metadata {
        managed_fields: Vec<Entry>,
    }
    #[derive(Deserialize)]
    struct Entry {
        manager: String,
        operation: String,
    }

    let is_own = |entry: &Entry| entry.operation == "Apply" && entry.manager.eq_ignore_ascii_case("terraform");
    serde_json::from_slice::<Object>(body).is_ok_and(|object| object.metadata.managed_fields.iter().any(is_own))
}

pub(super) fn respond(status: StatusCode, body: impl Into<Bytes>) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    response
}
