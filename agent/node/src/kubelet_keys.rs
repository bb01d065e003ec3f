//! Follows a rotation of the tenant cluster's CA, on behalf of the kubelet ([`hanse_api::nodes::kubelet_keys`]).
//!
//! A kubelet reloads the CAs that it accepts from clients, but renews its own certificates only before they expire. It
//! is therefore restarted with a new client certificate, and without its serving certificate, which it then requests
//! again. Its pods keep running, and get new tokens.

use crate::error::NodeError;
use crate::kubelet::{CLIENT_CERT, TENANT_CA};
use crate::state::DataDir;
use crate::supervise::Restarter;
use hanse_api::nodes::kubelet_keys::{MAX_MESSAGE_BYTES, Offer, Response};
use hanse_base::BoxError;
use hanse_base::supervisor::error_chain;
use hanse_crypto::pki::{generate_csr, load_certs, names_issuer};
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, DuplexStream};
use tokio::sync::Mutex;

/// The kubelet's serving certificate, once it has one.
const SERVING_CERT: &str = "kubelet-pki/kubelet-server-current.pem";
/// The client certificate and key that this module has installed. The kubelet requires [`CLIENT_CERT`] to be a link.
const INSTALLED_CERT: &str = "kubelet-pki/kubelet-client-hanse.pem";
const NEW_LINK: &str = "kubelet-pki/kubelet-client-hanse.link";
/// Exists from before the files change until the kubelet has been restarted, so that a crash cannot skip that.
const RESTART_MARKER: &str = "kubelet-restart.pending";

/// The certificates of this node's kubelet.
pub(crate) struct KubeletKeys {
    /// The lock keeps two exchanges apart.
    dir: Mutex<DataDir>,
    kubelet: Restarter,
}

impl KubeletKeys {
    pub(crate) fn new(dir: DataDir, kubelet: Restarter) -> Self {
        Self {
            dir: Mutex::new(dir),
            kubelet,
        }
    }

    /// Serves one connection of the agent that hosts the tenant cluster.
    pub(crate) async fn serve(&self, stream: DuplexStream) {
        if let Err(error) = self.exchange(&mut BufReader::new(stream)).await {
            tracing::error!(
                error = error_chain(&*error),
                "cannot renew the certificates of the kubelet"
            );
        }
    }

    async fn exchange(&self, stream: &mut BufReader<DuplexStream>) -> Result<(), BoxError> {
        let Offer { ca_bundle } = receive(stream).await?;
        let signer = load_certs(&ca_bundle)?.swap_remove(0);

        let dir = self.dir.lock().await;
        if dir.read_optional(TENANT_CA)?.as_ref() != Some(&ca_bundle) {
            dir.write(TENANT_CA, &ca_bundle)?;
        }

        // `None` while the kubelet is requesting the certificate. A damaged one is replaced like an outdated one.
        let is_current = |name| -> Result<Option<bool>, NodeError> {
            let check = |pem: String| names_issuer(&load_certs(&pem)?.swap_remove(0), &signer);
            Ok(dir.read_optional(name)?.map(|pem| check(pem).unwrap_or(false)))
        };
        let client = is_current(CLIENT_CERT)?;
        let serving = is_current(SERVING_CERT)?;

        if client == Some(false) {
            let (key, request) = generate_csr("kubelet")?;
            send(stream, &Response::Request(request)).await?;
            let certificate: String = receive(stream).await?;
            load_certs(&certificate)?;

            dir.write(RESTART_MARKER, "")?;
            dir.write(INSTALLED_CERT, certificate + &key)?;
            dir.remove(NEW_LINK)?;
            std::os::unix::fs::symlink(dir.path(INSTALLED_CERT), dir.path(NEW_LINK))?;
            std::fs::rename(dir.path(NEW_LINK), dir.path(CLIENT_CERT))?;
        }
        if serving == Some(false) {
            dir.write(RESTART_MARKER, "")?;
            dir.remove(SERVING_CERT)?;
        }

        let needs_restart = dir.read_optional(RESTART_MARKER)?.is_some();
        if needs_restart {
            tracing::info!("restarting the kubelet, because its tenant cluster has a new CA");
            self.kubelet.restart().await?;
            dir.remove(RESTART_MARKER)?;
        }

        let is_done = !needs_restart && client == Some(true) && serving == Some(true);
        send(
            stream,
            if is_done {
                &Response::Current
            } else {
                &Response::Waiting
            },
        )
        .await
    }
}

async fn receive<T: DeserializeOwned>(stream: &mut BufReader<DuplexStream>) -> Result<T, BoxError> {
    let mut line = Vec::new();
    stream.take(MAX_MESSAGE_BYTES).read_until(b'\n', &mut line).await?;
    Ok(serde_json::from_slice(&line)?)
}

async fn send(stream: &mut BufReader<DuplexStream>, response: &Response) -> Result<(), BoxError> {
    let mut line = serde_json::to_vec(response)?;
    line.push(b'\n');
    Ok(stream.write_all(&line).await?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::Timestamp;
    use hanse_crypto::pki::{Ca, LeafSpec};
    use std::sync::Arc;
    use tokio::sync::Notify;

    const NOW: Timestamp = Timestamp::from_millis(1_790_000_000_000);

    /// Offers `ca`, and signs a request if the node sends one. Returns the last response.
    async fn offer(keys: &KubeletKeys, ca: &Ca) -> Response {
        let (agent, node) = tokio::io::duplex(1 << 16);
        let mut agent = BufReader::new(agent);
        let mut call = async |message: serde_json::Value| {
            agent.write_all(format!("{message}\n").as_bytes()).await.unwrap();
            receive::<Response>(&mut agent).await.unwrap()
        };
        let agent = async {
            match call(serde_json::json!({ "caBundle": ca.cert_pem() })).await {
                Response::Request(csr) => call(ca.sign_csr(&csr, &LeafSpec::default(), NOW).unwrap().into()).await,
                other => other,
            }
        };
        tokio::join!(agent, keys.serve(node)).0
    }

    #[tokio::test]
    async fn kubelet_is_restarted_once_with_a_new_client_certificate_and_no_serving_certificate() {
        let root = tempfile::tempdir().unwrap();
        let dir = DataDir::new(root.path()).unwrap();
        dir.create("kubelet-pki").unwrap();
        let [old, new] = ["old", "new"].map(|name| Ca::generate(name, 10, NOW).unwrap());
        let issue = |name, ca: &Ca| {
            dir.write(name, ca.issue(&LeafSpec::default(), NOW).unwrap().cert)
                .unwrap()
        };
        issue(CLIENT_CERT, &old);
        issue(SERVING_CERT, &old);

        let restart = Arc::new(Notify::new());
        let keys = KubeletKeys::new(dir.clone(), Restarter::Child(Arc::clone(&restart)));
        let was_restarted = || std::pin::pin!(restart.notified()).enable();
        assert_eq!(offer(&keys, &old).await, Response::Current);
        assert!(!was_restarted());

        assert_eq!(offer(&keys, &new).await, Response::Waiting);
        assert!(was_restarted() && dir.path(CLIENT_CERT).is_symlink() && !dir.path(SERVING_CERT).exists());
        assert!(dir.read(CLIENT_CERT).unwrap().contains("PRIVATE KEY"));
        assert_eq!(dir.read(TENANT_CA).unwrap(), new.cert_pem());

        assert_eq!(offer(&keys, &new).await, Response::Waiting);
        issue(SERVING_CERT, &new);
        assert_eq!(offer(&keys, &new).await, Response::Current);
        assert!(!was_restarted());

        // The process was killed between the change of the files and the restart.
        dir.write(RESTART_MARKER, "").unwrap();
        assert_eq!(offer(&keys, &new).await, Response::Waiting);
        assert!(was_restarted());
    }
}
