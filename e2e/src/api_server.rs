//! Runs an unmodified kube-apiserver on a store cluster.

use crate::processes::Background;
use crate::store_cluster::{StoreCluster, loopback, tail};
use anyhow::{Context as _, Result, bail};
use hanse_base::clock::SystemClock;
use hanse_crypto::pki::{Ca, LeafSpec, load_certs};
use hanse_testkit::{eventually, lease_port};
use kube::Client;
use kube::api::{Api, ApiResource, DynamicObject, PostParams};
use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Bearer token of the only user, who has full access.
pub const TOKEN: &str = "soak";

/// A kube-apiserver process that is killed on drop.
pub struct ApiServer {
    /// Client with full access. Retries are disabled, so that each operation in a history is sent exactly once.
    pub client: Client,
    /// Listen address.
    pub address: SocketAddr,
    /// CA certificate, in PEM format.
    pub ca_pem: String,
    child: Background,
    log: PathBuf,
}

impl ApiServer {
    /// Starts kube-apiserver on `cluster`, with `flags` added to the defaults. Call [`ApiServer::wait_ready`] before
    /// using it.
    ///
    /// # Errors
    ///
    /// Returns an error if its files cannot be written or the process cannot be spawned.
    pub fn start(program: &Path, cluster: &StoreCluster, flags: &[String]) -> Result<Self> {
        Self::start_on(program, &cluster.urls().join(","), cluster.dir(), flags)
    }

    /// Starts kube-apiserver on the store at `urls`. Its configuration and log are written to `dir`.
    ///
    /// # Errors
    ///
    /// Returns an error if its files cannot be written or the process cannot be spawned.
    pub fn start_on(program: &Path, urls: &str, dir: &Path, flags: &[String]) -> Result<Self> {
        let provider = rustls::crypto::aws_lc_rs::default_provider();
        // Another test in this process may already have installed it.
        let _first = provider.install_default().is_ok();

        let now = SystemClock::shared().wall();
        let ca = Ca::generate("soak", 1, now)?;
        let spec = LeafSpec {
            ips: vec!["127.0.0.1".parse()?],
            server: true,
            days: 1,
            ..LeafSpec::default()
        };
        let leaf = ca.issue(&spec, now)?;

        let address = loopback(lease_port());
        // Several API servers may share one cluster directory.
        let path_for = |name: &str| dir.join(format!("kube-apiserver-{}-{name}", address.port()));
        let file = |name: &str, text: &str| {
            let path = path_for(name);
            std::fs::write(&path, text).with_context(|| format!("write {}", path.display()))?;
            Ok::<_, anyhow::Error>(path.display().to_string())
        };
        let cert = file("tls.crt", &leaf.cert)?;
        let key = file("tls.key", &leaf.key)?;
        let tokens = file("tokens", &format!("{TOKEN},admin,admin,system:masters\n"))?;

        let log = path_for("log");
        let output = File::create(&log).context("open a log")?;
        let mut command = Command::new(program);
        command
            .arg(format!("--etcd-servers={urls}"))
            .args(["--bind-address=127.0.0.1", &format!("--secure-port={}", address.port())])
            .arg(format!("--tls-cert-file={cert}"))
            .arg(format!("--tls-private-key-file={key}"))
            .arg(format!("--token-auth-file={tokens}"))
            .args([
                "--authorization-mode=AlwaysAllow",
                "--endpoint-reconciler-type=none",
                "--service-cluster-ip-range=10.96.0.0/16",
                "--service-account-issuer=https://kubernetes.default.svc",
            ])
            .arg(format!("--service-account-key-file={cert}"))
            .arg(format!("--service-account-signing-key-file={key}"))
            .args(flags)
            .stdin(Stdio::null())
            .stdout(output.try_clone().context("duplicate the log file handle")?)
            .stderr(output);

        let mut config = kube::Config::new(format!("https://{address}").parse()?);
        config.root_cert = Some(load_certs(ca.cert_pem())?.iter().map(|cert| cert.to_vec()).collect());
        config.auth_info.token = Some(TOKEN.to_owned().into());
        config.default_retry = false;
        let client = Client::try_from(config).context("make a client")?;

        let child = command
            .spawn()
            .with_context(|| format!("start {}", program.display()))?;
        Ok(Self {
            client,
            address,
            ca_pem: ca.cert_pem().to_owned(),
            child: Background(child),
            log,
        })
    }

    /// Retries `prepare` until it succeeds and `/readyz` passes. The API server rejects some requests while it starts.
    ///
    /// # Errors
    ///
    /// Returns an error if the process exits or is not ready in time.
    pub async fn wait_ready(&mut self, prepare: impl AsyncFn(&Client) -> Result<()>) -> Result<()> {
        let ready = eventually("kube-apiserver", async || {
            // An exit ends the wait, and is reported below.
            if self.ensure_running().is_ok() {
                prepare(&self.client).await?;
                let request = http::Request::get("/readyz").body(Vec::new())?;
                self.client.request_text(request).await?;
            }
            anyhow::Ok(())
        });
        ready.await.with_context(|| tail(&self.log))?;
        self.ensure_running()
    }

    /// Checks that the process is still running.
    ///
    /// # Errors
    ///
    /// Returns an error with the end of its log if it has exited.
    pub fn ensure_running(&mut self) -> Result<()> {
        if let Some(status) = self.child.0.try_wait().context("poll kube-apiserver")? {
            bail!(
                "kube-apiserver exited unexpectedly ({status}); end of its log: {}",
                tail(&self.log)
            );
        }
        Ok(())
    }

    /// Returns the process ID.
    pub fn pid(&self) -> u32 {
        self.child.0.id()
    }
}

/// Returns the CustomResourceDefinition resource.
pub fn crd_resource() -> ApiResource {
    ApiResource {
        group: "apiextensions.k8s.io".into(),
        version: "v1".into(),
        api_version: "apiextensions.k8s.io/v1".into(),
        kind: "CustomResourceDefinition".into(),
        plural: "customresourcedefinitions".into(),
    }
}

/// Creates a cluster-scoped object unless it already exists.
///
/// # Errors
///
/// Returns any other error from the API server.
pub async fn create_if_absent(client: &Client, resource: &ApiResource, object: &DynamicObject) -> Result<()> {
    let api: Api<DynamicObject> = Api::all_with(client.clone(), resource);
    match api.create(&PostParams::default(), object).await {
        Ok(_) => Ok(()),
        Err(kube::Error::Api(status)) if status.reason == "AlreadyExists" => Ok(()),
        Err(error) => Err(error.into()),
    }
}
