//! Enrolment of an agent, server or node: exchanges a one-time token and a signing request for a certificate.
//!
//! The new process has no certificate yet. All it knows about the installation is the hash of the CA certificate, which
//! is part of the token. It authenticates the server against that hash before it sends the token. Its private key is
//! never sent.

use crate::error::TunnelError;
use crate::error_code::Code;
use crate::exchange::reader::FrameReader;
use crate::exchange::writer::FrameWriter;
use crate::frame::{Grammar, Kind};
use crate::identity::{Credentials, Identity};
use crate::interface::{EnrolledAgent, EnrolledNode, EnrolledServer, NodeEnrolments, ServerEvents};
use crate::quic::{self, Conn};
use crate::settings::Settings;
use crate::wire::{self, EnrolRequest, EnrolResponse};
use bytes::Bytes;
use hanse_base::BoxError;
use hanse_base::clock::{SharedClock, timeout};
use hanse_crypto::pki;
use hanse_shares::{Eviction, OverShare};
use std::fmt;
use std::time::Duration;

/// Prefix of a token, which identifies its format.
const TOKEN_PREFIX: &str = "het1";
/// Prefix of the common name with which an agent's signing request states the UID of its Kubernetes cluster.
pub const KUBERNETES_UID_PREFIX: &str = "kubernetes:";
/// Maximum length of a token's ID and of its secret.
const PART_MAX: usize = 128;

/// An enrolment token: `het1.<id>.<secret>.<pin>`, where the pin is the hex SHA-256 of the CA certificate (DER).
#[derive(Clone, PartialEq, Eq)]
pub struct EnrolmentToken {
    text: String,
    ca_pin: String,
}

impl fmt::Debug for EnrolmentToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EnrolmentToken")
            .field("ca_pin", &self.ca_pin)
            .finish_non_exhaustive()
    }
}

impl EnrolmentToken {
    /// Parses a token.
    ///
    /// # Errors
    ///
    /// Returns an error if `text` is not a well-formed token.
    pub fn parse(text: &str) -> Result<Self, TunnelError> {
        let invalid = |reason| TunnelError::Token { reason };
        let parts: Vec<&str> = text.trim().split('.').collect();
        let &[prefix, id, secret, pin] = parts.as_slice() else {
            return Err(invalid("it must have four parts"));
        };
        if prefix != TOKEN_PREFIX {
            return Err(invalid("it does not begin with het1"));
        }

        if !is_token_part(id) || !is_token_part(secret) {
            return Err(invalid(
                "its ID or secret is empty, too long or contains invalid characters",
            ));
        }
        if pin.len() != 64 || !pin.bytes().all(|b| b.is_ascii_digit() || (b'a'..=b'f').contains(&b)) {
            return Err(invalid("its checksum is not 64 lower-case hex digits"));
        }

        Ok(Self {
            text: text.trim().to_owned(),
            ca_pin: pin.to_owned(),
        })
    }

    /// Builds a token from its parts.
    ///
    /// # Errors
    ///
    /// Returns an error if a part is malformed.
    pub fn compose(id: &str, secret: &str, ca_sha256_hex: &str) -> Result<Self, TunnelError> {
        Self::parse(&format!("{TOKEN_PREFIX}.{id}.{secret}.{ca_sha256_hex}"))
    }

    /// Returns the full token. It is a secret.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns the token's ID, which is not secret.
    pub fn id(&self) -> &str {
        self.text.split('.').nth(1).unwrap_or_default()
    }

    /// Returns the token's secret.
    pub fn secret(&self) -> &str {
        self.text.split('.').nth(2).unwrap_or_default()
    }

    /// Returns the hex SHA-256 of the CA certificate (DER).
    pub fn ca_pin(&self) -> &str {
        &self.ca_pin
    }
}

/// Enrols an agent at the server at `address`, with the key `key_pem` (PKCS#8 PEM, ECDSA P-256). The address is the
/// `https://` URL of a gateway, which needs only TCP, or the UDP `host:port` of a tunnel endpoint.
///
/// If the response is lost, the call can be retried with the same key and token.
///
/// # Errors
///
/// Returns an error if the server cannot be reached or authenticated, rejects the token, or issues a certificate that
/// does not match the request.
pub async fn enrol(
    address: &str,
    token: &EnrolmentToken,
    key_pem: &str,
    settings: &Settings,
    clock: &SharedClock,
) -> Result<EnrolledAgent, TunnelError> {
    enrol_in_cluster(address, token, key_pem, None, settings, clock).await
}

/// Enrols an agent as [`enrol`] does, and states the UID of the Kubernetes cluster that it runs in.
///
/// # Errors
///
/// Returns the errors of [`enrol`]. The server also rejects a UID that another connected cluster has.
pub async fn enrol_in_cluster(
    address: &str,
    token: &EnrolmentToken,
    key_pem: &str,
    kubernetes_uid: Option<&str>,
    settings: &Settings,
    clock: &SharedClock,
) -> Result<EnrolledAgent, TunnelError> {
    let name = kubernetes_uid.map(|uid| format!("{KUBERNETES_UID_PREFIX}{uid}"));
    let request = build_request(token, name.as_deref().unwrap_or("agent"), key_pem, Bytes::new())?;
    let response = exchange(address, token, request, settings, settings.handshake_timeout, clock).await?;
    verify_response(&response, token, key_pem, &Identity::Agent(response.cluster.clone()))?;
    Ok(EnrolledAgent {
        cert_pem: response.cert_pem,
        ca_pem: response.ca_pem,
        cluster: response.cluster,
    })
}

/// Enrols a node at the server at `address`, as [`enrol`] does for an agent. The token's ID is the UID of its claim.
///
/// # Errors
///
/// Returns an error if the server cannot be reached or authenticated, rejects the token, or issues a certificate that
/// does not match the request. [`TunnelError::retryable`] says whether to try again.
pub async fn enrol_node(
    address: &str,
    token: &EnrolmentToken,
    key_pem: &str,
    settings: &Settings,
    clock: &SharedClock,
) -> Result<EnrolledNode, TunnelError> {
    let request = EnrolRequest {
        is_node: true,
        ..build_request(token, "node", key_pem, Bytes::new())?
    };
    let response = exchange(address, token, request, settings, settings.handshake_timeout, clock).await?;
    verify_response(&response, token, key_pem, &Identity::Node(token.id().to_owned()))?;
    Ok(EnrolledNode {
        cert_pem: response.cert_pem,
        ca_pem: response.ca_pem,
        join_info: response.join_info,
    })
}

/// A server that wants to join the installation.
#[derive(Clone, Debug)]
pub struct JoiningServer {
    /// Name of the server.
    pub name: String,
    /// The server's description of itself, which is opaque to the tunnel.
    pub description: Bytes,
}

/// Enrols a server at the server at `address`, as [`enrol`] does for an agent.
///
/// The Raft membership changes before the response is sent, so the call waits for up to `limit`.
///
/// # Errors
///
/// Returns an error if the server cannot be reached or authenticated, rejects the token, or issues a certificate that
/// does not match the request.
pub async fn join(
    address: &str,
    token: &EnrolmentToken,
    key_pem: &str,
    newcomer: &JoiningServer,
    settings: &Settings,
    limit: Duration,
    clock: &SharedClock,
) -> Result<EnrolledServer, TunnelError> {
    let request = build_request(token, "server", key_pem, newcomer.description.clone())?;
    let response = exchange(address, token, request, settings, limit, clock).await?;
    verify_response(&response, token, key_pem, &Identity::Server(newcomer.name.clone()))?;
    Ok(EnrolledServer {
        cert_pem: response.cert_pem,
        ca_pem: response.ca_pem,
        name: response.server,
        join_info: response.join_info,
    })
}

/// Asks the server at `address` whether it would accept [`join`] with this `description`, and returns its response. The
/// token is not used up.
///
/// # Errors
///
/// Returns an error if the server cannot be reached or authenticated, or would reject the request.
pub async fn preview_join(
    address: &str,
    token: &EnrolmentToken,
    key_pem: &str,
    description: Bytes,
    limit: Duration,
    clock: &SharedClock,
) -> Result<Bytes, TunnelError> {
    let request = EnrolRequest {
        is_preview: true,
        ..build_request(token, "server", key_pem, description)?
    };
    let response = exchange(address, token, request, &Settings::default(), limit, clock).await?;
    Ok(response.join_info)
}

fn build_request(
    token: &EnrolmentToken,
    common_name: &str,
    key_pem: &str,
    newcomer: Bytes,
) -> Result<EnrolRequest, TunnelError> {
    let csr_pem = pki::csr_for_key(common_name, key_pem)
        .map_err(|error| TunnelError::credentials("creating a certificate signing request")(error.to_string()))?;
    Ok(EnrolRequest {
        token: token.text().to_owned(),
        csr_pem,
        newcomer,
        is_node: false,
        is_preview: false,
        format: hanse_base::format::VERSION,
    })
}

async fn exchange(
    address: &str,
    token: &EnrolmentToken,
    request: EnrolRequest,
    settings: &Settings,
    limit: Duration,
    clock: &SharedClock,
) -> Result<EnrolResponse, TunnelError> {
    let connect_limit = settings.handshake_timeout;
    // The idle timeout must not expire while waiting for the response.
    let settings = &Settings {
        handshake_timeout: settings.handshake_timeout.max(limit),
        ..settings.clone()
    };

    let conn = timeout(
        &**clock,
        connect_limit,
        quic::connect_to_enrol(address, token.ca_pin(), settings),
    )
    .await
    .map_err(|_elapsed| TunnelError::Connect {
        server: address.to_owned(),
        reason: "no response; check the address and firewalls; if UDP is blocked, use the gateway's https:// URL"
            .into(),
    })??;

    let response = timeout(&**clock, limit, send_request(&conn, &request)).await;
    conn.close(Code::None, "enrolment finished");
    let response = response.map_err(TunnelError::deadline("the server's enrolment response"))??;

    if response.retryable {
        return Err(TunnelError::NotDialed {
            peer: conn.peer().to_owned(),
            reason: response.refusal,
        });
    }
    if !response.refusal.is_empty() {
        return Err(TunnelError::EnrolmentRefused {
            reason: response.refusal,
        });
    }
    Ok(response)
}

async fn send_request(conn: &Conn, request: &EnrolRequest) -> Result<EnrolResponse, TunnelError> {
    let (send, recv) = conn.open(0).await?;
    let mut writer = FrameWriter::new(send, conn.peer());
    let mut reader = FrameReader::new(recv, Grammar::Enrol, conn.peer(), Code::Cancelled);
    wire::put(Kind::EnrolRequest, request, writer.buffer())?;
    writer.finish().await?;
    let (_, bytes) = reader.message(&[Kind::EnrolResponse]).await?;
    wire::read(Kind::EnrolResponse, bytes)
}

/// Checks that the issued certificate comes with the pinned CA, matches the key, and has the expected identity.
fn verify_response(
    response: &EnrolResponse,
    token: &EnrolmentToken,
    key_pem: &str,
    expected: &Identity,
) -> Result<(), TunnelError> {
    let identity_error = |reason: &str| TunnelError::Identity { reason: reason.into() };

    let credentials = Credentials::from_pem(&response.cert_pem, key_pem, &response.ca_pem)?;
    if pki::sha256_hex(&credentials.ca.signer) != token.ca_pin() {
        return Err(identity_error(
            "the server responded with a CA that does not match the token",
        ));
    }
    if credentials.identity()? != *expected {
        return Err(TunnelError::Identity {
            reason: format!("the issued certificate does not name {expected}"),
        });
    }
    if !credentials.key_matches() {
        return Err(identity_error("the issued certificate is for another key"));
    }
    Ok(())
}

/// Returns true if `part` can be the ID or the secret of a token.
fn is_token_part(part: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    (1..=PART_MAX).contains(&part.len()) && part.bytes().all(is_allowed)
}

/// Closes the connection of a client whose network has used up its share of the enrolments.
pub(crate) fn reject(conn: &Conn, over_share: &OverShare) -> TunnelError {
    conn.close(Code::Busy, &over_share.to_string());
    TunnelError::Busy {
        peer: "this server".to_owned(),
    }
}

/// Serves one enrolment. `limit` and `eviction` end the waits for the unauthenticated peer, but not the server's own
/// decision.
pub(crate) async fn serve(
    conn: &Conn,
    events: &dyn ServerEvents,
    nodes: Option<&dyn NodeEnrolments>,
    limit: Duration,
    eviction: &Eviction,
    clock: &SharedClock,
) -> Result<(), TunnelError> {
    let peer = conn.peer();
    let receive = async {
        let ((send, recv), guard) = conn.accept(0).await?;
        let mut reader = FrameReader::new(recv, Grammar::Enrol, peer, Code::None);
        let (_, bytes) = reader.message(&[Kind::EnrolRequest]).await?;
        let request: EnrolRequest = wire::read(Kind::EnrolRequest, bytes)?;
        Ok((request, FrameWriter::new(send, peer), guard))
    };
    let received = eviction.run(timeout(&**clock, limit, receive)).await;
    let received = received.map_err(|over_share| reject(conn, &over_share))?;
    let (request, mut writer, _guard) = received.map_err(TunnelError::deadline("an enrolment"))??;

    let response = match decide(&request, events, nodes).await {
        Ok(response) => response,
        Err(rejection) => {
            tracing::warn!(peer, reason = %rejection, "an enrolment was refused");
            EnrolResponse {
                refusal: rejection.to_string(),
                ..Default::default()
            }
        }
    };
    wire::put(Kind::EnrolResponse, &response, writer.buffer())?;

    let send_response = async {
        writer.finish().await?;
        // Keep the connection open until the peer has received the response.
        writer.stopped().await;
        Ok(())
    };
    let sending = timeout(&**clock, limit, send_response);
    let sent = if response.refusal.is_empty() {
        // The token is used up, so the certificate must not get lost.
        sending.await
    } else {
        let sent = eviction.run(sending).await;
        sent.map_err(|over_share| reject(conn, &over_share))?
    };
    sent.map_err(TunnelError::deadline("an enrolment"))?
}

async fn decide_node(token: &EnrolmentToken, csr_pem: &str, nodes: Option<&dyn NodeEnrolments>) -> EnrolResponse {
    let (refusal, retryable) = match nodes {
        None => ("it is starting".to_owned(), true),
        Some(nodes) => match nodes.enrol(token.text(), csr_pem).await {
            Ok(enrolled) => {
                return EnrolResponse {
                    cert_pem: enrolled.cert_pem,
                    ca_pem: enrolled.ca_pem,
                    join_info: enrolled.join_info,
                    ..Default::default()
                };
            }
            Err(rejection) => (rejection.message, rejection.retryable),
        },
    };
    EnrolResponse {
        refusal,
        retryable,
        ..Default::default()
    }
}

async fn decide(
    request: &EnrolRequest,
    events: &dyn ServerEvents,
    nodes: Option<&dyn NodeEnrolments>,
) -> Result<EnrolResponse, BoxError> {
    wire::check_format("the enrolling machine", request.format)?;

    let token = EnrolmentToken::parse(&request.token)?;
    if request.is_preview {
        let newcomer = request.newcomer.clone();
        return Ok(EnrolResponse {
            join_info: events.preview_join(token.text(), &request.csr_pem, newcomer).await?,
            ..Default::default()
        });
    }
    if request.is_node {
        return Ok(decide_node(&token, &request.csr_pem, nodes).await);
    }

    if request.newcomer.is_empty() {
        let enrolled = events.enrol(token.text(), &request.csr_pem).await?;
        return Ok(EnrolResponse {
            cert_pem: enrolled.cert_pem,
            ca_pem: enrolled.ca_pem,
            cluster: enrolled.cluster,
            ..Default::default()
        });
    }

    let newcomer = request.newcomer.clone();
    let admitted = events.admit(token.text(), &request.csr_pem, newcomer).await?;
    Ok(EnrolResponse {
        cert_pem: admitted.cert_pem,
        ca_pem: admitted.ca_pem,
        server: admitted.name,
        join_info: admitted.join_info,
        ..Default::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_parsed_strictly_and_redacted_in_debug() {
        let pin = "0123456789abcdef".repeat(4);
        let token = EnrolmentToken::compose("id-1", "s_e", &pin).unwrap();
        assert_eq!(
            (token.id(), token.secret(), token.ca_pin()),
            ("id-1", "s_e", pin.as_str())
        );
        assert!(!format!("{token:?}").contains("s_e"));
        let long = "a".repeat(129);
        let upper = pin.to_uppercase();
        for bad in [
            String::new(),
            "het1.a.b".into(),
            format!("het2.a.b.{pin}"),
            format!("het1..b.{pin}"),
            format!("het1.a.{long}.{pin}"),
            format!("het1.a.b c.{pin}"),
            format!("het1.a.b.{upper}"),
            format!("het1.a.b.{pin}0"),
            format!("het1.a.b.c.{pin}"),
        ] {
            assert!(EnrolmentToken::parse(&bad).is_err(), "{bad}");
        }
        assert_eq!(EnrolmentToken::parse(&format!(" {}\n", token.text())).unwrap(), token);
    }
}
