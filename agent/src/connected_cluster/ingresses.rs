//! The Services to which the Ingresses of a namespace lead.

use hanse_k8s::{ApiClient, ApiError, Selection};
use serde::Deserialize;
use std::ops::ControlFlow;

/// A port of a Service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Backend {
    pub(crate) service: String,
    /// Its name or its number.
    pub(crate) port: String,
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

/// Passes the backends of the Ingresses in `namespace` to `visit`, until that breaks.
pub(crate) async fn for_each_backend(
    api: &ApiClient,
    namespace: &str,
    mut visit: impl FnMut(Backend) -> ControlFlow<()>,
) -> Result<(), ApiError> {
    let visit_ingress = |ingress: Ingress| {
        let paths = ingress.spec.rules.into_iter().flat_map(|rule| rule.http.paths);
        let backends = paths.map(|path| path.backend).chain([ingress.spec.default_backend]);
        for IngressService { name, port } in backends.filter_map(|backend| backend.service) {
            if let Some(port) = port.name.or(port.number.map(|number| number.to_string())) {
                visit(Backend { service: name, port })?;
            }
        }
        ControlFlow::Continue(())
    };

    let ingresses = format!("/apis/networking.k8s.io/v1/namespaces/{namespace}/ingresses");
    api.for_each(&Selection::at(ingresses), visit_ingress).await
}
