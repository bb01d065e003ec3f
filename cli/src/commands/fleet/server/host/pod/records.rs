//! The objects that a server writes to its Kubernetes namespace. Helm does not own them, so they outlive the release.

use crate::app::App;
use crate::commands::fleet::server::host::setup::{HOST_TOKEN_LIFETIME, host_registration, new_host_token};
use hanse_api::Timestamp;
use hanse_base::clock::timeout;
use hanse_base::supervisor::error_chain;
use hanse_local::error::{Error, Result};
use hanse_server::config::BootstrapCluster;
use hanse_tunnel::EnrolmentToken;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Secret};
use kube::api::{Patch, PatchParams};
use kube::{Api, Client, Config};
use serde_json::{Value, json};
use std::time::Duration;

/// The ConfigMap that says that the namespace has belonged to an installation. Its name is the same in every release.
pub(super) const INSTALLATION: &str = "hanse-installation";
/// Timeout of a request to the Kubernetes API.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// Client for the records of one release.
pub(super) struct Records<'a> {
    app: &'a App,
    release: &'a str,
    config_maps: Api<ConfigMap>,
    secrets: Api<Secret>,
}

impl<'a> Records<'a> {
    /// Creates a client with the pod's service account. It sends no request.
    pub(super) fn connect(app: &'a App, release: &'a str) -> Result<Self> {
        // kube uses the process-wide default provider. Installing it again has no effect.
        let _first = rustls::crypto::aws_lc_rs::default_provider().install_default().is_ok();
        let config = Config::incluster().map_err(|e| failed("read the pod's service account", &e))?;
        let client = Client::try_from(config).map_err(|e| failed("use the pod's service account", &e))?;
        Ok(Self {
            app,
            release,
            config_maps: Api::default_namespaced(client.clone()),
            secrets: Api::default_namespaced(client),
        })
    }

    /// Returns true if a server has run in this namespace before.
    pub(super) async fn has_installation(&self) -> Result<bool> {
        let record = self.send(INSTALLATION, self.config_maps.get_opt(INSTALLATION)).await?;
        Ok(record.is_some())
    }

    /// Returns the UID of the pod's namespace.
    pub(super) async fn namespace_uid(&self) -> Result<String> {
        let client = self.secrets.clone().into_client();
        let namespaces = Api::<Namespace>::all(client.clone());
        let name = client.default_namespace();
        let namespace = self.send(name, namespaces.get(name)).await?;
        Ok(namespace.metadata.uid.unwrap_or_default())
    }

    /// Records the installation, with its CA certificates.
    pub(super) async fn write_installation(&self, ca: &str) -> Result<()> {
        let object = Patch::Apply(
            json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": INSTALLATION }, "data": { "ca.crt": ca } }),
        );
        self.send(INSTALLATION, self.config_maps.patch(INSTALLATION, &apply(), &object))
            .await
            .map(drop)
    }

    /// Stores the access key of the first administrator.
    pub(super) async fn write_admin_key(&self, key: &str) -> Result<()> {
        let name = format!("{}-admin", self.release);
        self.write_secret(&name, json!({ "accessKey": key })).await.map(drop)
    }

    /// Returns the cluster to register while its agent's token is valid. It creates a token only if the Secret is
    /// missing or `replace` is set, so a restart does not admit a revoked agent again.
    pub(super) async fn local_cluster(
        &self,
        cluster: &str,
        ca: &str,
        replace: bool,
    ) -> Result<Option<BootstrapCluster>> {
        let name = format!("{}-local-agent", self.release);
        let now = self.app.clock.wall();
        let secret = match self.send(&name, self.secrets.get_opt(&name)).await? {
            Some(secret) if !replace => secret,
            Some(_) | None => {
                let token = new_host_token(self.app, ca)?;
                let data = json!({ "token": token.text(), "expires": now.plus(HOST_TOKEN_LIFETIME) });
                self.write_secret(&name, data).await?
            }
        };
        Ok(registration(cluster, &secret, now))
    }

    async fn write_secret(&self, name: &str, data: Value) -> Result<Secret> {
        let object = Patch::Apply(
            json!({ "apiVersion": "v1", "kind": "Secret", "metadata": { "name": name }, "stringData": data }),
        );
        self.send(name, self.secrets.patch(name, &apply(), &object)).await
    }

    async fn send<T>(&self, name: &str, request: impl Future<Output = kube::Result<T>>) -> Result<T> {
        let action = format!("access {name} in the Kubernetes API");
        let response = timeout(&*self.app.clock, REQUEST_TIMEOUT, request).await;
        response
            .map_err(|e| failed(&action, &e))?
            .map_err(|e| failed(&action, &e))
    }
}

/// Selects server-side apply, for which RBAC can limit creation to certain names.
fn apply() -> PatchParams {
    PatchParams::apply("hanse-server").force()
}

fn failed(action: &str, error: &(dyn std::error::Error + 'static)) -> Error {
    Error::failed(format!("cannot {action}: {}", error_chain(error)))
}

/// Returns what to register for the token in `secret`. A token without an expiry time comes from an administrator, and
/// is registered already.
fn registration(cluster: &str, secret: &Secret, now: Timestamp) -> Option<BootstrapCluster> {
    let text = |key: &str| std::str::from_utf8(&secret.data.as_ref()?.get(key)?.0).ok();
    let token = EnrolmentToken::parse(text("token")?).ok()?;
    let token_expires: Timestamp = serde_json::from_value(text("expires")?.into()).ok()?;
    (now < token_expires).then(|| host_registration(cluster, &token, token_expires))
}
