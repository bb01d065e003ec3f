//! Syslog sink: sends one RFC 5424 message per event, as a datagram (Unix socket, or UDP as in RFC 5426) or with octet
//! counting over TCP (RFC 6587).
//!
//! Syslog has no acknowledgements, so an event counts as delivered once the operating system accepts it. Events in
//! flight are lost when a TCP connection breaks, and UDP may lose any event.

use super::Sink;
use crate::settings::{SyslogAddress, SyslogSink};
use async_trait::async_trait;
use hanse_base::BoxError;
use serde_json::Value;
use std::io;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpStream, UdpSocket, UnixDatagram};

/// Severity "informational".
const INFORMATIONAL: u8 = 6;
/// Severity "notice", used for denials.
const NOTICE: u8 = 5;

/// Address and facility of a syslog daemon, and the host name to report to it.
#[derive(Clone, Debug)]
pub(super) struct SyslogConfig {
    address: SyslogAddress,
    facility: u8,
    server: String,
}

impl SyslogConfig {
    pub(super) fn new(settings: &SyslogSink, server: &str) -> Result<Self, BoxError> {
        Ok(Self {
            address: SyslogAddress::parse(&settings.address).ok_or("syslog.address is invalid")?,
            facility: settings.facility,
            server: server.to_owned(),
        })
    }

    /// Formats an event as a syslog message.
    fn message(&self, event: &Value) -> String {
        let denied = event["annotations"]["authorization.k8s.io/decision"] == "forbid";
        let priority = self.facility * 8 + if denied { NOTICE } else { INFORMATIONAL };
        let at = event["stageTimestamp"].as_str().unwrap_or("-");
        format!("<{priority}>1 {at} {} hanse - audit - {event}", self.server)
    }
}

enum Socket {
    Unix(UnixDatagram),
    Udp(UdpSocket),
    Tcp(TcpStream),
}

/// Sink that sends to a syslog daemon.
pub(super) struct SyslogWriter {
    config: SyslogConfig,
    socket: Option<Socket>,
}

impl SyslogWriter {
    pub(super) fn new(config: SyslogConfig) -> Self {
        Self { config, socket: None }
    }

    async fn connect(&self) -> io::Result<Socket> {
        Ok(match &self.config.address {
            SyslogAddress::Unix(path) => {
                let socket = UnixDatagram::unbound()?;
                socket.connect(path)?;
                Socket::Unix(socket)
            }
            SyslogAddress::Tcp(authority) => Socket::Tcp(TcpStream::connect(authority).await?),
            SyslogAddress::Udp(authority) => {
                let remote = tokio::net::lookup_host(authority).await?.next();
                let remote = remote.ok_or_else(|| io::Error::other("the host has no address"))?;
                let local: &str = if remote.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
                let socket = UdpSocket::bind(local).await?;
                socket.connect(remote).await?;
                Socket::Udp(socket)
            }
        })
    }

    async fn send(&mut self, events: &[Value]) -> io::Result<()> {
        let mut socket = match self.socket.take() {
            Some(socket) => socket,
            None => self.connect().await?,
        };

        let messages = events.iter().map(|event| self.config.message(event));
        match &mut socket {
            Socket::Unix(unix) => {
                for message in messages {
                    unix.send(message.as_bytes()).await?;
                }
            }
            Socket::Udp(udp) => {
                for message in messages {
                    udp.send(message.as_bytes()).await?;
                }
            }
            Socket::Tcp(stream) => {
                check_not_closed(stream)?;
                let frames: String = messages.map(|message| format!("{} {message}", message.len())).collect();
                stream.write_all(frames.as_bytes()).await?;
                stream.flush().await?;
            }
        }

        self.socket = Some(socket);
        Ok(())
    }
}

/// Fails if the daemon has closed the connection. The next write alone would not detect this.
fn check_not_closed(stream: &TcpStream) -> io::Result<()> {
    match stream.try_read(&mut [0; 64]) {
        Ok(0) => Err(io::Error::new(
            io::ErrorKind::ConnectionReset,
            "the connection was closed",
        )),
        Ok(_) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(()),
        Err(error) => Err(error),
    }
}

#[async_trait]
impl Sink for SyslogWriter {
    async fn deliver(&mut self, events: &[Value]) -> Result<(), BoxError> {
        self.send(events)
            .await
            .map_err(|e| format!("{:?}: {e}", self.config.address).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn messages_follow_rfc_5424() {
        let config = SyslogConfig {
            address: SyslogAddress::Tcp("h:1".into()),
            facility: 13,
            server: "eu-1".into(),
        };
        let event = json!({ "stageTimestamp": "2023-11-14T22:13:20.500000Z", "verb": "get" });
        let header = "1 2023-11-14T22:13:20.500000Z eu-1 hanse - audit - ";
        assert_eq!(config.message(&event), format!("<110>{header}{event}"));
        let mut denied = event;
        denied["annotations"] = json!({ "authorization.k8s.io/decision": "forbid" });
        assert_eq!(config.message(&denied), format!("<109>{header}{denied}"));
    }
}
