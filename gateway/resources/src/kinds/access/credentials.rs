//! Credentials for one tenant cluster or connected cluster. They are created on request, shown once and stored as
//! hashes. They never grant more than the caller has.

use super::access_key::create::{self, KeyRequest, KeyResource, MAX_KEY_TTL};
use crate::context::Context;
use crate::request::{SpecialRequest, invalid};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hanse_api::access::{Principal, Scope, ScopeRole, ScopeVirtualCluster, Target};
use hanse_api::fleet::Cluster;
use hanse_api::name::{PROJECT_NAMESPACE_PREFIX, project_of_namespace};
use hanse_api::requests::TokenSpec;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_apiserver::errors::unknown_path;
use hanse_auth::authn::Identity;
use hanse_auth::authn::derive::Purpose;
use http::Uri;
use http::header::{HOST, HeaderMap};
use http::uri::Authority;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// Default TTL in seconds of the key in a kubeconfig.
const KUBECONFIG_TTL: i64 = 24 * 3600;
/// TTL in seconds of the key for a tenant cluster's own components.
const INSTANCE_KEY_TTL: i64 = 30 * 24 * 3600;

const KUBECONFIG: &str = "VirtualClusterInstanceKubeConfig";

/// The `spec` of a request for a kubeconfig.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct KubeconfigSpec {
    #[serde(rename = "certificateTTL", skip_serializing_if = "Option::is_none")]
    certificate_ttl: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    client_cert: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    server: Option<String>,
}

/// The tenant cluster that credentials are issued for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TenantRef<'a> {
    project: &'a str,
    namespace: &'a str,
    name: &'a str,
}

impl<'a> TenantRef<'a> {
    /// Fails with 404 if `namespace` is not a project namespace.
    pub(crate) fn new(namespace: &'a str, name: &'a str) -> ApiResult<Self> {
        let project = project_of_namespace(namespace).ok_or_else(unknown_path)?;
        Ok(Self {
            project,
            namespace,
            name,
        })
    }

    /// Fails unless the caller may use the tenant cluster. A scoped key cannot create keys, because they could outlive
    /// it.
    pub(crate) async fn authorize(&self, context: &Context, principal: &Principal) -> ApiResult<()> {
        let target = Target::Tenant {
            project: self.project,
            name: self.name,
        };
        context.authorizer.authorize(principal, &["use"], &target).await?;

        if principal.scope.is_everything() {
            return Ok(());
        }
        let message = "a scoped access key cannot create other keys; use an unscoped key";
        Err(Box::new(Status::new(Reason::Forbidden, message)))
    }

    async fn ensure_exists(&self, context: &Context) -> ApiResult<()> {
        let tenants = context.api::<VirtualClusterInstance>().within(self.namespace);
        if tenants.get(self.name).await?.metadata.deletion_timestamp.is_some() {
            let message = format!(
                "tenant cluster {:?} is being deleted; cannot issue credentials for it",
                self.name
            );
            return Err(Box::new(Status::new(Reason::Conflict, message)));
        }
        Ok(())
    }

    /// Creates an access key for the caller, scoped to this tenant cluster. Without a role, it is not valid for the
    /// management API.
    async fn create_key(
        &self,
        context: &Context,
        caller: &Identity,
        purpose: &str,
        ttl: i64,
        role: Option<&str>,
    ) -> ApiResult<Option<String>> {
        let mut request = KeyRequest::default();
        request.spec.display_name = format!("{purpose} of {}/{}", self.project, self.name);
        request.spec.ttl = ttl;
        request.spec.scope = Scope {
            proxy_only: role.is_none(),
            roles: Vec::from_iter(role.map(|role| ScopeRole { role: role.into() })),
            virtual_clusters: vec![ScopeVirtualCluster {
                project: self.project.into(),
                virtual_cluster: self.name.into(),
            }],
            ..Scope::default()
        };

        let (_, text) = create::create_key(context, caller, Purpose::Session, KeyResource::Owned, request).await?;
        Ok(text)
    }
}

/// Returns the base URL by which the client reached this server.
pub(crate) fn request_base_url(headers: &HeaderMap, uri: &Uri) -> ApiResult<String> {
    let authority = headers.get(HOST).and_then(|h| h.to_str().ok());
    let authority = authority
        .or_else(|| uri.authority().map(Authority::as_str))
        .unwrap_or_default();
    match authority.parse::<Authority>() {
        Ok(host) if !host.as_str().contains('@') => Ok(format!("https://{host}")),
        _ => Err(Box::new(Status::new(
            Reason::BadRequest,
            "the request has no valid Host header",
        ))),
    }
}

/// Parses `spec` into the key's TTL and the server URL for the kubeconfig.
fn parse_kubeconfig_spec(tenant: &TenantRef<'_>, address: &str, spec: &KubeconfigSpec) -> ApiResult<(i64, String)> {
    if spec.client_cert == Some(true) {
        let message = "Invalid value: true: Hanse issues no client certificates; omit the field to get a token";
        return Err(invalid(KUBECONFIG, "", "spec.clientCert", message.into()));
    }

    let ttl = match spec.certificate_ttl {
        None | Some(0) => KUBECONFIG_TTL,
        Some(seconds @ 1..=MAX_KEY_TTL) => seconds,
        Some(seconds) => {
            let message = format!("Invalid value: {seconds}: must be from 0 to {MAX_KEY_TTL} seconds");
            return Err(invalid(KUBECONFIG, "", "spec.certificateTTL", message));
        }
    };

    let server = spec.server.as_deref().unwrap_or_default();
    if server.is_empty() {
        let TenantRef { project, name, .. } = tenant;
        let url = format!("{address}/kubernetes/project/{project}/virtualcluster/{name}");
        return Ok((ttl, url));
    }

    let is_valid = server.parse::<Uri>().is_ok_and(|uri| {
        let plain = uri.query().is_none() && uri.authority().is_some_and(|a| !a.as_str().contains('@'));
        uri.scheme_str() == Some("https") && plain
    });
    if !is_valid {
        let message = format!("Invalid value: {server:?}: must be an https URL without user info or query");
        return Err(invalid(KUBECONFIG, "", "spec.server", message));
    }
    Ok((ttl, server.to_owned()))
}

/// Returns a kubeconfig that authenticates as the caller, for this tenant cluster only.
pub(crate) async fn kubeconfig(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let tenant = TenantRef::new(&request.info.namespace, &request.info.name)?;
    let caller = request.identity;
    let spec = request.spec()?;
    let address = request_base_url(request.headers, request.uri)?;
    tenant.ensure_exists(context).await?;

    let (ttl, server) = parse_kubeconfig_spec(&tenant, &address, &spec)?;
    let key = tenant.create_key(context, caller, "kubeconfig", ttl, None).await?;

    let name = format!("hanse_{}_{}", tenant.project, tenant.name);
    let mut cluster = json!({ "server": server });
    // Without a CA, kubectl verifies a public certificate against the system trust store.
    let url = server.parse::<http::Uri>();
    if !url.is_ok_and(|url| url.host().is_some_and(&*context.public_names)) {
        cluster["certificate-authority-data"] = STANDARD.encode(context.ca_pem.as_bytes()).into();
    }

    let config = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{ "name": name, "cluster": cluster }],
        "users": [{ "name": name, "user": { "token": key } }],
        "contexts": [{ "name": name, "context": { "cluster": name, "user": name } }],
        "current-context": name,
    });

    // JSON is valid YAML.
    let status = json!({ "kubeConfig": format!("{config:#}\n") });
    Ok(request.response(KUBECONFIG, json!({ "spec": spec, "status": status })))
}

/// Returns an access key for a tenant cluster's own components, or the registration token of an external one.
pub(crate) async fn instance_key(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let tenant = TenantRef::new(&request.info.namespace, &request.info.name)?;
    let caller = request.identity;
    tenant.ensure_exists(context).await?;

    let mut key =
        crate::kinds::tenants::external_tenant::issue_token(context, &caller.principal, tenant.namespace, tenant.name)
            .await?;
    if key.is_none() {
        key = tenant
            .create_key(context, caller, "access key", INSTANCE_KEY_TTL, Some("vcluster"))
            .await?;
    }
    Ok(request.response("VirtualClusterAccessKey", json!({ "accessKey": key })))
}

/// Returns the one-time token with which an agent enrols for a connected cluster.
pub(crate) async fn enrolment_token(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let status = create::create_enrolment_token(context, &request.info.name, &request.spec()?).await?;
    Ok(request.response("EnrolmentToken", json!({ "status": status })))
}

/// Returns the one-time token and the settings that an agent needs to enrol for a connected cluster.
pub(crate) async fn cluster_key(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let address = request_base_url(request.headers, request.uri)?;
    let created = create::create_enrolment_token(context, &request.info.name, &TokenSpec::default()).await?;
    let ca = STANDARD.encode(context.ca_pem.as_bytes());
    let key = json!({ "accessKey": created.token, "loftHost": address, "insecure": false, "caCert": ca });
    Ok(request.response("ClusterAccessKey", key))
}

/// Returns the installation's settings for an agent. They contain no secrets.
pub(crate) async fn agent_config(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let cluster = context.api::<Cluster>().get(&request.info.name).await?;
    let config = json!({
        "cluster": cluster.name(),
        "loftHost": request_base_url(request.headers, request.uri)?,
        "projectNamespacePrefix": PROJECT_NAMESPACE_PREFIX,
        "tokenCaCert": STANDARD.encode(context.ca_pem.as_bytes()),
        "analyticsSpec": {},
        "authenticateVersionEndpoint": false,
    });
    Ok(request.response("ClusterAgentConfig", config))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn demo() -> TenantRef<'static> {
        TenantRef::new("p-default", "demo").unwrap()
    }

    #[test]
    fn kubeconfig_spec_is_validated() {
        let parse_kubeconfig_spec = |spec: Value| {
            let spec = hanse_api::json::decode(&spec).map_err(|e| format!("spec.{e}"))?;
            parse_kubeconfig_spec(&demo(), "https://h:1", &spec).map_err(|e| e.message)
        };
        let default_server = "https://h:1/kubernetes/project/default/virtualcluster/demo".to_owned();
        assert_eq!(
            parse_kubeconfig_spec(json!({})),
            Ok((KUBECONFIG_TTL, default_server.clone()))
        );
        assert_eq!(
            parse_kubeconfig_spec(json!({ "certificateTTL": 0 })),
            Ok((KUBECONFIG_TTL, default_server.clone()))
        );
        assert_eq!(
            parse_kubeconfig_spec(json!({ "certificateTTL": 60, "clientCert": false })),
            Ok((60, default_server))
        );
        let other = "https://other.example:8443/x";
        assert_eq!(
            parse_kubeconfig_spec(json!({ "server": other })),
            Ok((KUBECONFIG_TTL, other.to_owned()))
        );
        for (bad, field) in [
            (json!({ "certificateTTL": -1 }), "spec.certificateTTL"),
            (json!({ "certificateTTL": "1h" }), "spec.certificateTTL"),
            (json!({ "certificateTTL": MAX_KEY_TTL + 1 }), "spec.certificateTTL"),
            (json!({ "clientCert": true }), "spec.clientCert"),
            (json!({ "server": "http://plain.example" }), "spec.server"),
            (json!({ "server": "https://me:pw@h.example" }), "spec.server"),
            (json!({ "server": "https://h.example/?a=b" }), "spec.server"),
            (json!({ "server": "nonsense" }), "spec.server"),
        ] {
            let message = parse_kubeconfig_spec(bad.clone()).unwrap_err();
            assert!(message.contains(field), "{bad}: {message}");
        }
        assert!(TenantRef::new("kube-system", "demo").is_err());
    }

    #[test]
    fn base_url_comes_from_the_request() {
        let address = |host: Option<&str>, uri: &str| {
            let mut headers = HeaderMap::new();
            headers.extend(host.map(|h| (HOST, h.parse().unwrap())));
            request_base_url(&headers, &uri.parse().unwrap()).ok()
        };
        assert_eq!(address(Some("h.example:443"), "/x").unwrap(), "https://h.example:443");
        assert_eq!(address(None, "https://h2.example/x").unwrap(), "https://h2.example");
        assert_eq!(address(None, "/x"), None);
        assert_eq!(address(Some("u@h.example"), "/x"), None);
    }
}
