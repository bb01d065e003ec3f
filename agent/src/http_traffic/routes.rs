//! Finds the Services to which the Ingresses and HTTPRoutes of a namespace lead.

use crate::connected_cluster::ingresses::{Backend, for_each_backend};
use hanse_k8s::{ApiClient, ApiError, Metadata, Selection, optional};
use serde::Deserialize;
use std::collections::BTreeSet;
use std::ops::ControlFlow;

/// Maximum number of backends, and of HTTPRoutes, that are kept for one namespace. Further ones are not tracked.
const MAX_ENTRIES: usize = 256;

/// The routes of one namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Routes {
    pub(super) backends: BTreeSet<Backend>,
    /// Names of the HTTPRoutes.
    pub(super) http_routes: BTreeSet<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct HttpRoute {
    metadata: Metadata,
    spec: HttpRouteSpec,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct HttpRouteSpec {
    rules: Vec<HttpRouteRule>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct HttpRouteRule {
    backend_refs: Vec<BackendRef>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct BackendRef {
    group: String,
    kind: Option<String>,
    namespace: Option<String>,
    name: String,
    port: Option<u16>,
}

impl Routes {
    /// Reads the routes of `namespace`. The cluster need not have the Gateway API.
    pub(super) async fn read(api: &ApiClient, namespace: &str) -> Result<Self, ApiError> {
        let mut routes = Self::default();
        for_each_backend(api, namespace, |backend| routes.add(backend)).await?;

        let http_routes = format!("/apis/gateway.networking.k8s.io/v1/namespaces/{namespace}/httproutes");
        let add = |route: HttpRoute| routes.add_http_route(route);
        optional(api.for_each(&Selection::at(http_routes), add).await)?;
        Ok(routes)
    }

    /// Returns true if a route leads to the port of `service` that has this name and number.
    pub(super) fn lead_to(&self, service: &str, name: &str, number: u16) -> bool {
        [name.to_owned(), number.to_string()].into_iter().any(|port| {
            let service = service.to_owned();
            self.backends.contains(&Backend { service, port })
        })
    }

    fn add(&mut self, backend: Backend) -> ControlFlow<()> {
        if self.backends.len() >= MAX_ENTRIES {
            return ControlFlow::Break(());
        }
        self.backends.insert(backend);
        ControlFlow::Continue(())
    }

    fn add_http_route(&mut self, route: HttpRoute) -> ControlFlow<()> {
        if self.http_routes.len() >= MAX_ENTRIES {
            return ControlFlow::Break(());
        }
        self.http_routes.insert(route.metadata.name);

        let own = route.metadata.namespace;
        for backend in route.spec.rules.into_iter().flat_map(|rule| rule.backend_refs) {
            let is_service = backend.group.is_empty() && backend.kind.is_none_or(|kind| kind == "Service");
            let is_own = backend.namespace.is_none_or(|namespace| namespace == own);
            if let Some(port) = backend.port.filter(|_| is_service && is_own) {
                self.add(Backend {
                    service: backend.name,
                    port: port.to_string(),
                })?;
            }
        }
        ControlFlow::Continue(())
    }
}
