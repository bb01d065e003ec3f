//! Access to the connected cluster's own Kubernetes API, if it has one. Connects to that API and reconciles the roles
//! that ClusterAccess objects grant.

use super::api_proxy::{ApiEndpoint, ApiTarget, ClientIdentity, DeferredTarget, Token, client_tls};
use crate::config::KubernetesConfig;
use crate::error::AgentError;
use crate::files;
use crate::tenant::roles::RoleReconciler;
use crate::tenant::{ClusterClient, Host};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hanse_base::backoff::Backoff;
use hanse_base::supervisor::{TaskKind, error_chain};
use hanse_crypto::pki::{load_certs, load_key};
use hanse_k8s::Limits;
use hanse_net::proxy::Proxy;
use http::Uri;
use kube::config::{AuthInfo, KubeConfigOptions, Kubeconfig};
use kube::{Client, Config};
use rustls::pki_types::{CertificateDer, ServerName};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Default port for a server URL without one.
const DEFAULT_HTTPS_PORT: u16 = 443;

/// Bounds of the backoff between attempts to load an unusable kubeconfig.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(30);

/// Spawns a task that connects to the cluster's API and then reconciles its roles.
///
/// If the kubeconfig is unusable, the task retries. The agent keeps running meanwhile, because its tenants depend on
/// it.
pub fn start(config: &KubernetesConfig, cluster: &str, host: &Arc<Host>) -> Arc<DeferredTarget> {
    let owner = format!("connected cluster {cluster:?}");
    let target = Arc::new(DeferredTarget::new(&owner, "its kubeconfig is being read"));

    let deferred = Arc::clone(&target);
    let config = config.clone();
    let host = Arc::clone(host);
    let supervisor = host.supervisor.clone();
    supervisor.spawn(TaskKind::BestEffort, "API of the connected cluster", async move {
        let stop = host.supervisor.shutdown_token();
        tokio::select! {
            () = stop.cancelled() => Ok(()),
            result = connect_and_reconcile(&config, owner, &deferred, &host) => Ok(result?),
        }
    });
    target
}

async fn connect_and_reconcile(
    config: &KubernetesConfig,
    owner: String,
    deferred: &DeferredTarget,
    host: &Host,
) -> Result<(), AgentError> {
    let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
    let client = loop {
        match connect(config, &owner, host).await {
            Ok((target, client)) => {
                deferred.set(target);
                break client;
            }
            Err(error) => {
                let reason = error_chain(&error);
                tracing::warn!(error = reason, "the API of the connected cluster is not usable yet");
                deferred.set_unavailable(reason);
                host.clock.sleep(backoff.next(host.rng.as_ref())).await;
            }
        }
    };

    let reconciler = RoleReconciler {
        role_names: host.cluster_roles.subscribe(),
        definitions: host.role_definitions.subscribe(),
        clock: host.clock.clone(),
        rng: host.rng.clone(),
    };
    tokio::select! {
        never = host.leadership.lead(host.self_upgrade.run(client.clone(), &*host.clock)) => match never {},
        never = host.leadership.lead(reconciler.run(client)) => match never {},
    }
}

/// Returns a client of the cluster's API, without contacting it.
pub(crate) async fn client(config: &KubernetesConfig) -> Result<Client, AgentError> {
    let (access, _proxy) = read_access(config).await?;
    hanse_k8s::connect(access, Limits::CONNECTED_CLUSTER).map_err(|error| unusable(config, error.to_string()))
}

async fn connect(config: &KubernetesConfig, owner: &str, host: &Host) -> Result<(Arc<ApiTarget>, Client), AgentError> {
    let (access, proxy) = read_access(config).await?;
    let endpoint = endpoint_from_config(owner, &access, proxy).map_err(|reason| unusable(config, reason))?;
    let client = client(config).await?;
    let target = ApiTarget::from_endpoint("", endpoint, host.clock.clone(), host.supervisor.clone())?;
    target.open();
    let target = Arc::new(target);
    let access = ClusterClient {
        client: client.clone(),
        target: Arc::clone(&target),
    };
    let _first = host.cluster_access.set(access).is_ok();
    Ok((target, client))
}

fn unusable(config: &KubernetesConfig, reason: String) -> AgentError {
    match &config.kubeconfig {
        Some(file) => AgentError::Malformed {
            what: "kubeconfig of the connected cluster",
            reason: format!("{}: {reason}", file.display()),
        },
        None => AgentError::Malformed {
            what: "service account of the agent's pod",
            reason: format!("{reason}; kubernetes.in_cluster needs a pod with a service account token"),
        },
    }
}

/// Reads the kubeconfig or the pod's service account, and chooses the proxy for its server.
async fn read_access(config: &KubernetesConfig) -> Result<(Config, Option<Proxy>), AgentError> {
    let Some(file) = &config.kubeconfig else {
        let access = Config::incluster().map_err(|error| unusable(config, error.to_string()))?;
        return Ok((access, None));
    };

    let invalid = |error: kube::config::KubeconfigError| unusable(config, error.to_string());
    let kubeconfig = Kubeconfig::read_from(file).map_err(invalid)?;
    let options = KubeConfigOptions {
        context: config.context.clone(),
        ..KubeConfigOptions::default()
    };
    let proxy_url = proxy_url(&kubeconfig, config.context.as_ref());
    let mut access = Config::from_custom_kubeconfig(kubeconfig, &options)
        .await
        .map_err(invalid)?;

    let proxy = choose_proxy(&access.cluster_url, proxy_url, Proxy::from_env());
    let proxy = proxy.map_err(|reason| unusable(config, reason.to_owned()))?;
    // Overrule kube's own choice, so that both clients take the same route.
    access.proxy_url = proxy.as_ref().and_then(|proxy| proxy.url.parse().ok());
    Ok((access, proxy))
}

/// Chooses the proxy for `server` as kubectl does: the kubeconfig's `proxy-url`, or else that of the environment.
fn choose_proxy(server: &Uri, proxy_url: Option<String>, mut proxy: Proxy) -> Result<Option<Proxy>, &'static str> {
    if let Some(url) = proxy_url.filter(|url| !url.is_empty()) {
        proxy.url = url;
        proxy.no_proxy = String::new();
    }
    let Ok(selected) = proxy.select(server) else {
        return Err("the proxy in proxy-url or HTTPS_PROXY must have the form http://host:port");
    };
    if !proxy.url.contains("://") {
        proxy.url.insert_str(0, "http://");
    }
    Ok(selected.map(|_| proxy))
}

/// Returns the `proxy-url` of the cluster that `context`, or else the current context, refers to.
fn proxy_url(kubeconfig: &Kubeconfig, context: Option<&String>) -> Option<String> {
    let name = context.or(kubeconfig.current_context.as_ref())?;
    let context = kubeconfig.contexts.iter().find(|context| context.name == *name)?;
    let name = &context.context.as_ref()?.cluster;
    let cluster = kubeconfig.clusters.iter().find(|cluster| cluster.name == *name)?;
    cluster.cluster.as_ref()?.proxy_url.clone()
}

/// Builds the endpoint of the API server that `config` describes. The error is a human-readable message.
fn endpoint_from_config(owner: &str, config: &Config, proxy: Option<Proxy>) -> Result<ApiEndpoint, String> {
    let url = &config.cluster_url;
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
    if url.scheme_str() != Some("https") || host.is_empty() || !matches!(url.path(), "" | "/") {
        return Err(format!(
            "the server URL {url} must be https://host:port, without a path"
        ));
    }
    if config.accept_invalid_certs {
        return Err("insecure-skip-tls-verify is not supported".to_owned());
    }

    let roots = config.root_cert.as_ref().filter(|roots| !roots.is_empty());
    let roots = roots.ok_or("the cluster has no certificate-authority")?;
    let roots = roots.iter().map(|cert| CertificateDer::from(cert.clone())).collect();
    let (identity, token) = credentials(&config.auth_info)?;

    let name = config.tls_server_name.as_ref().unwrap_or(&host).clone();
    Ok(ApiEndpoint {
        server_name: ServerName::try_from(name).map_err(|error| error.to_string())?,
        tls: client_tls(owner, roots, identity).map_err(|error| error.to_string())?,
        display_name: owner.to_owned(),
        address: (host, url.port_u16().unwrap_or(DEFAULT_HTTPS_PORT)),
        proxy,
        token,
    })
}

/// Extracts a client certificate or a token. Credential plugins are not supported.
fn credentials(user: &AuthInfo) -> Result<(Option<ClientIdentity>, Option<Token>), String> {
    use secrecy::ExposeSecret as _;

    let cert = pem(
        user.client_certificate_data.as_deref(),
        user.client_certificate.as_deref(),
    )?;
    let key = user.client_key_data.as_ref().map(|data| data.expose_secret());
    let key = pem(key, user.client_key.as_deref())?;
    if let (Some(cert), Some(key)) = (cert, key) {
        let chain = load_certs(&cert).map_err(|error| error.to_string())?;
        let key = load_key(&key).map_err(|error| error.to_string())?;
        return Ok((Some((chain, key)), None));
    }

    if let Some(file) = &user.token_file {
        return Ok((None, Some(Token::from_file(file.into()))));
    }
    if let Some(token) = &user.token {
        let token = Token::fixed(token.expose_secret()).map_err(|error| error.to_string())?;
        return Ok((None, Some(token)));
    }
    Err(
        "the user needs a client certificate with its key, a token or a tokenFile, such as those of a service account"
            .to_owned(),
    )
}

/// Reads PEM from base64 `data`, or else from `file`.
fn pem(data: Option<&str>, file: Option<&str>) -> Result<Option<String>, String> {
    let bytes = match (data, file) {
        (Some(data), _) => Some(STANDARD.decode(data).map_err(|error| error.to_string())?),
        (None, Some(file)) => {
            let content = files::read_optional(Path::new(file)).map_err(|error| error.to_string())?;
            Some(content.ok_or_else(|| format!("file {file} does not exist"))?)
        }
        (None, None) => None,
    };
    let text =
        bytes.map(|bytes| String::from_utf8(bytes).map_err(|_binary| "a key or certificate is not PEM".to_owned()));
    text.transpose()
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn endpoint_error(server: &str, cluster: &str, user: &str) -> Option<String> {
        let dir = tempfile::tempdir().unwrap();
        let kubeconfig = dir.path().join("config");
        let text = format!(
            "apiVersion: v1\nkind: Config\ncurrent-context: a\ncontexts: [{{name: a, context: {{cluster: a, user: a}}}}]\n\
             clusters: [{{name: a, cluster: {{server: \"{server}\"{cluster}}}}}]\nusers: [{{name: a, user: {{{user}}}}}]\n"
        );
        std::fs::write(&kubeconfig, text).unwrap();
        let config = KubernetesConfig {
            store_service: None,
            limits: crate::config::LimitsConfig::default(),
            http_traffic: crate::config::HttpTrafficConfig::default(),
            kubeconfig: Some(kubeconfig),
            in_cluster: false,
            context: None,
        };
        let (access, proxy) = read_access(&config).await.unwrap();
        let error = endpoint_from_config("it", &access, proxy).err();
        error.or_else(|| Client::try_from(access).err().map(|error| error.to_string()))
    }

    #[test]
    fn proxy_of_the_kubeconfig_overrides_the_environment() {
        let choose = |proxy_url: &str, no_proxy: &str| {
            let url = "env:1".to_owned();
            let no_proxy = no_proxy.to_owned();
            let server = Uri::from_static("https://10.1.2.3:6443");
            let chosen = choose_proxy(&server, Some(proxy_url.to_owned()), Proxy { url, no_proxy });
            chosen.map(|proxy| proxy.unwrap_or_default().url)
        };
        assert_eq!(choose("", "").unwrap(), "http://env:1");
        assert_eq!(choose("", "10.0.0.0/8").unwrap(), "");
        assert_eq!(choose("http://own:2", "*").unwrap(), "http://own:2");
        assert!(choose("socks5://ann:secret@p:1", "").is_err());
    }

    #[tokio::test]
    async fn unusable_kubeconfigs_are_rejected_with_a_reason() {
        let ca = hanse_crypto::pki::Ca::generate("a", 1, hanse_api::Timestamp::from_millis(0)).unwrap();
        let ca = format!(", certificate-authority-data: {}", STANDARD.encode(ca.cert_pem()));
        let token = "token: abc";
        assert_eq!(endpoint_error("https://api.example.com", &ca, token).await, None);
        assert_eq!(endpoint_error("https://[::1]:6443", &ca, token).await, None);
        let proxied = format!("{ca}, proxy-url: 'http://proxy:3128'");
        assert_eq!(endpoint_error("https://api.example.com", &proxied, token).await, None);
        for (server, cluster, user, expected) in [
            ("http://api:80", ca.as_str(), token, "must be https"),
            ("https://api:6443/k8s/x", &ca, token, "without a path"),
            ("https://api:6443", "", token, "certificate-authority"),
            (
                "https://api:6443",
                ", insecure-skip-tls-verify: true",
                token,
                "not supported",
            ),
            ("https://api:6443", &ca, "username: a, password: b", "service account"),
            (
                "https://api:6443",
                &ca,
                "client-certificate: /none, client-key: /none",
                "does not exist",
            ),
        ] {
            let message = endpoint_error(server, cluster, user).await.unwrap();
            assert!(message.contains(expected), "{message}");
        }
    }
}
