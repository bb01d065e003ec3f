//! Finds the Services to which the Ingresses and HTTPRoutes of a namespace lead.

use hanse_k8s::{ApiClient, ApiError, Metadata, Selection, optional};
use serde::Deserialize;
use std::collections::BTreeSet;
use std::ops::ControlFlow;

/// Maximum number of backends, and of HTTPRoutes, that are kept for one namespace. Further ones are not tracked.
const MAX_ENTRIES: usize = 256;

/// A port of a Service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Backend {
    pub(super) service: String,
    /// Its name or its number.
    pub(super) port: String,
}

/// The routes of one namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Routes {
    pub(super) backends: BTreeSet<Backend>,
    /// Names of the HTTPRoutes.
    pub(super) http_routes: BTreeSet<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Ingress {
    spec: IngressSpec,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct IngressSpec {
    default_backend: IngressBackend,
    rules: Vec<IngressRule>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct IngressRule {
    http: IngressPaths,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct IngressPaths {
    paths: Vec<IngressPath>,
}

#[derive(Deserialize)]
struct IngressPath {
    backend: IngressBackend,
}

#[derive(Default, Deserialize)]
struct IngressBackend {
    service: Option<IngressService>,
}

#[derive(Deserialize)]
struct IngressService {
    name: String,
    port: IngressPort,
}

#[derive(Deserialize)]
struct IngressPort {
    name: Option<String>,
    number: Option<u16>,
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
        let ingresses = format!("/apis/networking.k8s.io/v1/namespaces/{namespace}/ingresses");
        let add = |ingress: Ingress| routes.add_ingress(ingress);
        api.for_each(&Selection::at(ingresses), add).await?;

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

    fn add(&mut self, service: String, port: String) -> ControlFlow<()> {
        if self.backends.len() >= MAX_ENTRIES {
            return ControlFlow::Break(());
        }
        self.backends.insert(Backend { service, port });
        ControlFlow::Continue(())
    }

    fn add_ingress(&mut self, ingress: Ingress) -> ControlFlow<()> {
        let paths = ingress.spec.rules.into_iter().flat_map(|rule| rule.http.paths);
        let backends = paths.map(|path| path.backend).chain([ingress.spec.default_backend]);
        for IngressService { name, port } in backends.filter_map(|backend| backend.service) {
            if let Some(port) = port.name.or(port.number.map(|number| number.to_string())) {
                self.add(name, port)?;
            }
        }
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
                self.add(backend.name, port.to_string())?;
            }
        }
        ControlFlow::Continue(())
    }
}
