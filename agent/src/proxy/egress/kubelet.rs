//! Connections to the kubelet API of a tenant's simulated nodes.
//!
//! The agent terminates TLS to read the first request, so that it can explain why a command cannot run. The API server
//! opens a new connection for each `kubectl exec`. This is not what keeps commands off the host: kwok runs none unless
//! its configuration says so.

use super::stream::{read_head, reject, relay, request_line};
use super::{ESTABLISHED, SETUP_TIMEOUT};
use hanse_api::fleet::intent::{KeyPair, TenantPki};
use hanse_base::BoxError;
use hanse_base::clock::{Clock, timeout};
use hanse_crypto::pki::{Ca, LeafSpec, load_certs, load_key};
use hanse_tunnel::TunnelIo;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// Maximum size of a request head. The query contains the command of `kubectl exec`.
const MAX_HEAD_BYTES: u64 = 256 << 10;
const NOT_RUNNING: &str = "the simulated nodes of this tenant cluster are not running; try again shortly";
const NO_EXEC: &str = "this pod is simulated: no container runs, so it cannot execute commands or copy files";
const NO_STDIN: &str = "this pod is simulated: commands can read input only from a terminal, and files cannot be \
                        copied into it";

/// The kubelet API of a tenant's simulated nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SimulatedKubelet {
    /// Address on which kwok listens.
    pub(crate) address: SocketAddr,
    /// True if kwok runs commands on the host.
    pub(crate) exec_on_host: bool,
}

impl SimulatedKubelet {
    /// Responds to the CONNECT request of `client`, and serves the connection.
    pub(super) async fn serve(
        &self,
        mut client: BufReader<TunnelIo>,
        pki: &TenantPki,
        clock: &dyn Clock,
    ) -> Result<(), BoxError> {
        let Ok(Ok(mut kwok)) = timeout(clock, SETUP_TIMEOUT, Box::pin(self.connect(pki))).await else {
            return Ok(reject(&mut client, 502, NOT_RUNNING).await?);
        };

        let acceptor = self.acceptor(&pki.ca, clock)?;
        client.write_all(ESTABLISHED).await?;
        let mut client = BufReader::new(timeout(clock, SETUP_TIMEOUT, acceptor.accept(client)).await??);

        // No timeout: the API server may keep a new connection in its pool before it uses it.
        let head = read_head(&mut client, MAX_HEAD_BYTES).await?;
        if let Some(message) = request_line(&head).and_then(|(_, path)| refusal(path, self.exec_on_host)) {
            return Ok(reject(&mut client, 400, message).await?);
        }

        kwok.write_all(&head).await?;
        kwok.flush().await?;
        Box::pin(relay(client, kwok, clock)).await;
        Ok(())
    }

    /// Connects to kwok. Its certificate proves that no other process has taken its port.
    async fn connect(&self, pki: &TenantPki) -> Result<TlsStream<TcpStream>, BoxError> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(load_certs(&pki.ca_bundle())?);
        let config = ClientConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();

        let stream = TcpStream::connect(self.address).await?;
        stream.set_nodelay(true)?;
        let connector = TlsConnector::from(Arc::new(config));
        Ok(connector.connect(self.address.ip().into(), stream).await?)
    }

    /// Issues a certificate for one connection. That is cheap, and leaves nothing to store or renew.
    fn acceptor(&self, ca: &KeyPair, clock: &dyn Clock) -> Result<TlsAcceptor, BoxError> {
        let spec = LeafSpec {
            common_name: "simulated-nodes".into(),
            ips: vec![self.address.ip()],
            server: true,
            days: 1,
            ..LeafSpec::default()
        };
        let pair = Ca::load(&ca.cert, &ca.key)?.issue(&spec, clock.wall())?;
        let config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(load_certs(&pair.cert)?, load_key(&pair.key)?)?;
        Ok(TlsAcceptor::from(Arc::new(config)))
    }
}

/// Returns the reason why simulated nodes cannot serve a request for `path_and_query`, if there is one.
fn refusal(path_and_query: &str, exec_on_host: bool) -> Option<&'static str> {
    let (path, query) = path_and_query.split_once('?').unwrap_or((path_and_query, ""));
    let has = |parameter| query.split('&').any(|pair| pair == parameter);
    if !path.starts_with("/exec/") {
        None
    } else if !exec_on_host {
        Some(NO_EXEC)
    } else {
        // kwok never closes a command's standard input, so a command that reads to its end would wait forever.
        (has("input=1") && !has("tty=1")).then_some(NO_STDIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_commands_that_can_complete_reach_kwok() {
        for (path, exec_on_host, expected) in [
            ("/containerLogs/a/b/c?follow=true", false, None),
            ("/attach/a/b/c?input=1", false, None),
            ("/exec/a/b/c?command=ls&output=1", false, Some(NO_EXEC)),
            ("/exec/a/b/c?command=input%3D1&output=1", true, None),
            ("/exec/a/b/c?command=cat&input=1&output=1", true, Some(NO_STDIN)),
            ("/exec/a/b/c?command=sh&input=1&output=1&tty=1", true, None),
        ] {
            assert_eq!(refusal(path, exec_on_host), expected, "{path}");
        }
    }
}
