//! Connections between members that carry relayed tunnel traffic instead of Raft.
//!
//! They share the port and the authentication of Raft, and are told apart by ALPN (RFC 7301). Each is a TCP connection
//! of its own, so its data never queues in front of a heartbeat.

use crate::transport::outgoing::{MemberConnector, MemberStream};
use crate::transport::revocation::{Caller, Revocations};
use crate::transport::tls::{self, RELAY_ALPN, Tls};
use crate::types::Member;
use hanse_base::BoxError;
use hyper_util::client::legacy::connect::HttpConnector;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_rustls::server::TlsStream;

/// Maximum number of accepted connections that wait for their receiver. Further ones are closed.
const MAX_QUEUED: usize = 64;

/// Hands accepted relay connections to the layer above.
#[derive(Default)]
pub(crate) struct RelayListener(Mutex<Option<mpsc::Sender<MemberStream>>>);

impl RelayListener {
    /// Returns the receiver of all later connections.
    pub(crate) fn listen(&self) -> mpsc::Receiver<MemberStream> {
        let (sender, receiver) = mpsc::channel(MAX_QUEUED);
        *self.0.lock() = Some(sender);
        receiver
    }

    /// Queues `stream` if its peer is a member. Otherwise, or if there is no receiver, the connection is closed.
    pub(crate) fn accept(&self, stream: TlsStream<TcpStream>, revoked: &Revocations) -> Result<(), BoxError> {
        let (_, session) = stream.get_ref();
        let certs = session.peer_certificates().unwrap_or_default();
        let name = certs.first().and_then(tls::server_name);
        let name = name.ok_or("rejected a relay connection: its certificate does not name a server")?;
        Caller::from_certs(certs, Some(name.clone()), revoked)?.check()?;

        let stream = MemberStream::new(stream.into(), name, revoked.clone())?;
        let sender = self.0.lock().clone();
        if sender.is_none_or(|sender| sender.try_send(stream).is_err()) {
            tracing::debug!("closed a relay connection, because this server cannot serve it now");
        }
        Ok(())
    }
}

/// Opens a relay connection to `member`. `connect_timeout` does not cover the TLS handshake.
pub(crate) async fn connect(tls: &Tls, member: &Member, connect_timeout: Duration) -> Result<MemberStream, BoxError> {
    let config = tls.client_for_name(&member.name)?;
    let mut config = config.ok_or("only members that are authenticated by name can relay")?;
    config.alpn_protocols = vec![RELAY_ALPN.to_vec()];
    let mut tcp = HttpConnector::new();
    tcp.set_connect_timeout(Some(connect_timeout));
    tcp.set_nodelay(true);
    let uri = format!("{}://{}", tls.scheme(), member.address).parse()?;
    let connector = MemberConnector::new(tcp, config, &member.name, tls.revoked());
    Ok(connector.connect(uri).await?.into_inner())
}
