//! Credentials for one tenant cluster or connected cluster. They are created on request, shown once and stored as
//! hashes. They never grant more than the caller has.

use super::access_key::create::{self, KeyResource, MAX_KEY_TTL};
use crate::context::Context;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hanse_api::access::{Principal, Target};
use hanse_api::kinds::{CLUSTERS, LOFT_GROUP, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::name::{PROJECT_NAMESPACE_PREFIX, project_of_namespace};
use hanse_api::resources::Cluster;
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::errors::unknown_path;
use hanse_apiserver::object;
use hanse_auth::authn::Identity;
use hanse_auth::authn::derive::Purpose;
use hanse_state::objects::ObjectKey;
use http::Uri;
use http::header::{HOST, HeaderMap};
use http::uri::Authority;
use serde_json::{Value, json};

/// Default TTL in seconds of the key in a kubeconfig.
const KUBECONFIG_TTL: i64 = 24 * 3600;
/// TTL in seconds of the key for a tenant cluster's own components.
const INSTANCE_KEY_TTL: i64 = 30 * 24 * 3600;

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
        let (project, name) = (self.project, self.name);
        context
            .authorizer
            .authorize(principal, &["use"], &Target::Tenant { project, name })
            .await?;
        if principal.scope.is_everything() {
            return Ok(());
        }
        let message = "a scoped access key cannot create other keys; use an unscoped key";
        Err(Box::new(Status::new(Reason::Forbidden, message)))
    }

    async fn ensure_exists(&self, backend: &Backend) -> ApiResult<()> {
        let kind = &VIRTUAL_CLUSTER_INSTANCES;
        let key = ObjectKey::new(kind, self.namespace, self.name);
        let stored = backend.objects.get(&key).await?;
        let stored = stored.ok_or_else(|| Box::new(Status::not_found(kind.group, kind.plural, self.name)))?;
        if object::is_terminating(&Backend::parse(&stored)?) {
            let message = format!(
                "tenant cluster {:?} is being deleted; cannot issue credentials for it",
                self.name
            );
            return Err(Box::new(Status::new(Reason::Conflict, message)));
        }
        Ok(())
    }

    /// Creates an access key for the caller, scoped to this tenant cluster. Without roles, it is not valid for the
    /// management API.
    async fn create_key(
        &self,
        context: &Context,
        caller: &Identity,
        (purpose, ttl, roles): (&str, i64, &[&str]),
    ) -> ApiResult<Value> {
        let roles: Vec<Value> = roles.iter().map(|role| json!({ "role": role })).collect();
        let request = json!({ "spec": {
            "displayName": format!("{purpose} of {}/{}", self.project, self.name),
            "ttl": ttl,
            "scope": {
                "proxyOnly": roles.is_empty(),
                "roles": roles,
                "virtualClusters": [{ "project": self.project, "virtualCluster": self.name }],
            },
        }});
        let mut created = create::create_key(context, (caller, Purpose::Session), KeyResource::Owned, &request).await?;
        Ok(created["spec"]["key"].take())
    }
}

fn invalid_spec(field: &str, message: String) -> Box<Status> {
    let cause = Cause::invalid(format!("spec.{field}"), message);
    Box::new(Status::invalid(
        LOFT_GROUP,
        "VirtualClusterInstanceKubeConfig",
        "",
        vec![cause],
    ))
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
fn parse_kubeconfig_spec(tenant: &TenantRef<'_>, address: &str, spec: &Value) -> ApiResult<(i64, String)> {
    if spec["clientCert"] == true {
        let message = "Invalid value: true: client certificates are not supported for tenant clusters; omit the field to get \
             a token";
        return Err(invalid_spec("clientCert", message.into()));
    }
    let ttl = match &spec["certificateTTL"] {
        Value::Null => KUBECONFIG_TTL,
        value => match value.as_i64() {
            Some(0) => KUBECONFIG_TTL,
            Some(seconds) if (1..=MAX_KEY_TTL).contains(&seconds) => seconds,
            _ => {
                let message = format!("Invalid value: {value}: must be from 0 to {MAX_KEY_TTL} seconds");
                return Err(invalid_spec("certificateTTL", message));
            }
        },
    };
    let server = spec["server"].as_str().unwrap_or_default();
    if server.is_empty() {
        let TenantRef { project, name, .. } = tenant;
        return Ok((
            ttl,
            format!("{address}/kubernetes/project/{project}/virtualcluster/{name}"),
        ));
    }
    let is_valid = server.parse::<Uri>().is_ok_and(|uri| {
        let plain = uri.query().is_none() && uri.authority().is_some_and(|a| !a.as_str().contains('@'));
        uri.scheme_str() == Some("https") && plain
    });
    if is_valid {
        Ok((ttl, server.to_owned()))
    } else {
        let message = format!("Invalid value: {server:?}: must be an https URL without user info or query");
        Err(invalid_spec("server", message))
    }
}

/// Returns a kubeconfig that authenticates as the caller, for this tenant cluster only.
pub(crate) async fn kubeconfig(
    context: &Context,
    caller: &Identity,
    tenant: TenantRef<'_>,
    address: &str,
    request: &Value,
) -> ApiResult<Value> {
    tenant.ensure_exists(&context.backend).await?;
    let (ttl, server) = parse_kubeconfig_spec(&tenant, address, &request["spec"])?;
    let key = tenant.create_key(context, caller, ("kubeconfig", ttl, &[])).await?;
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
    Ok(json!({
        "kind": "VirtualClusterInstanceKubeConfig",
        "apiVersion": "management.loft.sh/v1",
        "metadata": { "name": tenant.name, "namespace": tenant.namespace },
        "spec": request.get("spec").cloned().unwrap_or_else(|| json!({})),
        // JSON is valid YAML.
        "status": { "kubeConfig": format!("{config:#}\n") },
    }))
}

/// Returns an access key for a tenant cluster's own components, or the registration token of an external one.
pub(crate) async fn instance_key(context: &Context, caller: &Identity, tenant: TenantRef<'_>) -> ApiResult<Value> {
    tenant.ensure_exists(&context.backend).await?;
    let params = ("access key", INSTANCE_KEY_TTL, &["vcluster"][..]);
    let token = super::external_tenant::issue_token(context, &caller.principal, tenant.namespace, tenant.name);
    let key = match Box::pin(token).await? {
        Some(token) => token.into(),
        None => tenant.create_key(context, caller, params).await?,
    };
    Ok(json!({
        "kind": "VirtualClusterAccessKey",
        "apiVersion": "management.loft.sh/v1",
        "metadata": { "name": tenant.name, "namespace": tenant.namespace },
        "accessKey": key,
    }))
}

/// Returns the one-time token and the settings that an agent needs to enrol for a connected cluster.
pub(crate) async fn cluster_key(context: &Context, cluster: &str, address: &str) -> ApiResult<Value> {
    let mut created = create::create_enrolment_token(context, cluster, &json!({})).await?;
    Ok(json!({
        "kind": "ClusterAccessKey",
        "apiVersion": "management.loft.sh/v1",
        "metadata": { "name": cluster },
        "accessKey": created["status"]["token"].take(),
        "loftHost": address,
        "insecure": false,
        "caCert": STANDARD.encode(context.ca_pem.as_bytes()),
    }))
}

/// Returns the installation's settings for an agent. They contain no secrets.
pub(crate) async fn agent_config(context: &Context, cluster: &str, address: &str) -> ApiResult<Value> {
    let stored_cluster: Cluster = hanse_apiserver::backend::get_typed(&context.backend, &CLUSTERS, cluster).await?;
    Ok(json!({
        "kind": "ClusterAgentConfig",
        "apiVersion": "management.loft.sh/v1",
        "metadata": { "name": cluster },
        "cluster": stored_cluster.metadata.name,
        "loftHost": address,
        "projectNamespacePrefix": PROJECT_NAMESPACE_PREFIX,
        "tokenCaCert": STANDARD.encode(context.ca_pem.as_bytes()),
        "analyticsSpec": {},
        "authenticateVersionEndpoint": false,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn demo() -> TenantRef<'static> {
        TenantRef::new("p-default", "demo").unwrap()
    }

    #[test]
    fn kubeconfig_spec_is_validated() {
        let parse_kubeconfig_spec =
            |spec: Value| parse_kubeconfig_spec(&demo(), "https://h:1", &spec).map_err(|e| e.message);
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
