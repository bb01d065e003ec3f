//! The client end of an exchange.

use crate::error::TunnelError;
use crate::error_code::Code;
use crate::exchange::reader::{FrameReader, IncomingBody, RawReader};
use crate::exchange::writer::{FrameWriter, SendOutcome};
use crate::frame::Grammar;
use crate::interface::{Body, TunnelIo, UpgradeOutcome, empty_body};
use crate::stream::{BiStream, RecvHalf, SendHalf};
use bytes::BytesMut;
use hanse_base::supervisor::{Supervisor, TaskKind};
use http_body_util::BodyExt;
use tokio_util::sync::CancellationToken;

/// Sends `head` (an encoded frame) and `body`, and returns the response.
///
/// The response head may arrive before the body has been sent. A task then continues the upload until the response is
/// dropped.
pub(crate) async fn call<S: SendHalf, R: RecvHalf>(
    (send, recv): BiStream<S, R>,
    peer: &str,
    head: BytesMut,
    body: Body,
    supervisor: &Supervisor,
) -> Result<http::Response<Body>, TunnelError> {
    let mut reader = FrameReader::new(recv, Grammar::Exchange, peer, Code::Cancelled);
    let mut writer = FrameWriter::new(send, peer);
    *writer.buffer() = head;

    let mut upload = Box::pin(async move { writer.send_body(body).await });
    let (response, uploading) = tokio::select! {
        biased;
        sent = &mut upload => (after_upload(sent, &mut reader).await?, false),
        response = reader.response() => (response?, true),
    };

    let guard = if uploading {
        let cancelled = CancellationToken::new();
        let guard = cancelled.clone().drop_guard();
        supervisor.spawn(TaskKind::Session, "tunnel upload", async move {
            tokio::select! {
                biased;
                () = cancelled.cancelled() => {}
                sent = upload => {
                    if let Err(error) = sent {
                        // The peer also sees the reset and fails the response, so the caller gets the error there.
                        tracing::debug!(%error, "an upload through the tunnel ended early");
                    }
                }
            }
            Ok(())
        });
        Some(guard)
    } else {
        None
    };
    Ok(response.map(|()| IncomingBody::new(reader, guard).boxed_unsync()))
}

/// Reads the response after the upload has ended. A server may respond early and stop the upload, so that is not an
/// error.
async fn after_upload<R: RecvHalf>(
    sent: Result<SendOutcome, TunnelError>,
    reader: &mut FrameReader<R>,
) -> Result<http::Response<()>, TunnelError> {
    match sent {
        Ok(_sent) => reader.response().await,
        Err(error @ (TunnelError::Body(_) | TunnelError::TooLarge { .. } | TunnelError::Lost { .. })) => Err(error),
        Err(_stopped) => reader.response().await,
    }
}

/// Requests a protocol upgrade. Only the head is sent before the response arrives.
pub(crate) async fn upgrade<S: SendHalf, R: RecvHalf>(
    (send, recv): BiStream<S, R>,
    peer: &str,
    head: BytesMut,
) -> Result<UpgradeOutcome, TunnelError> {
    let mut reader = FrameReader::new(recv, Grammar::Exchange, peer, Code::Cancelled);
    let mut writer = FrameWriter::new(send, peer);
    *writer.buffer() = head;

    writer.flush().await?;
    let response = reader.response().await?;
    if response.status() == http::StatusCode::SWITCHING_PROTOCOLS {
        let io = TunnelIo::new(tokio::io::join(RawReader::new(reader), writer.into_inner()));
        return Ok(UpgradeOutcome::Switched { response, io });
    }

    if let Err(error) = writer.send_body(empty_body()).await {
        // The response has arrived, so it does not matter that the peer no longer reads.
        tracing::debug!(%error, "failed to finish a request whose upgrade was rejected");
    }
    Ok(UpgradeOutcome::NotSwitched(
        response.map(|()| IncomingBody::new(reader, None).boxed_unsync()),
    ))
}
