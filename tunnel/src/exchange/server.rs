//! The server end of an exchange.

use crate::error::TunnelError;
use crate::error_code::Code;
use crate::exchange::reader::{FrameReader, IncomingBody, RawReader};
use crate::exchange::splice::splice;
use crate::exchange::writer::FrameWriter;
use crate::frame::{Grammar, Kind};
use crate::interface::{Body, TunnelIo, UpgradeOutcome, take_refusal};
use crate::stream::{BiStream, RecvHalf, SendHalf};
use crate::wire::{self, DialHead, RequestHead, StoreHead};
use hanse_base::clock::Clock;
use hanse_shares::Holder;
use http_body_util::BodyExt;

/// The head of an incoming exchange.
#[derive(Debug)]
pub(crate) enum Head {
    /// A Kubernetes API request.
    Request(RequestHead),
    /// A call to a tenant's store.
    Store(StoreHead),
    /// A request for a relayed connection.
    Dial(DialHead),
}

impl Head {
    /// Returns the holder of the exchange's unread data.
    pub(crate) fn holder(&self) -> Holder {
        match self {
            Self::Request(head) => head.holder(),
            Self::Dial(head) => head.holder(),
            Self::Store(head) => Holder::unassigned().member(&head.tenant),
        }
    }
}

/// An exchange whose head has been read.
pub(crate) struct Exchange<S: SendHalf, R: RecvHalf> {
    writer: FrameWriter<S>,
    reader: FrameReader<R>,
}

/// Reads the head of an exchange. On failure, aborts both halves with the matching code.
pub(crate) async fn accept<S: SendHalf, R: RecvHalf>(
    (send, recv): BiStream<S, R>,
    peer: &str,
) -> Result<(Head, Exchange<S, R>), TunnelError> {
    // Once the response has been sent, the rest of the request body is not needed.
    let reader = FrameReader::new(recv, Grammar::Exchange, peer, Code::None);
    read_head(FrameWriter::new(send, peer), reader).await
}

/// Like [`accept`], for a stream whose earlier frames have been read.
pub(crate) async fn read_head<S: SendHalf, R: RecvHalf>(
    mut writer: FrameWriter<S>,
    mut reader: FrameReader<R>,
) -> Result<(Head, Exchange<S, R>), TunnelError> {
    let head = match reader.message(&[Kind::RequestHead, Kind::StoreHead, Kind::Dial]).await {
        Ok((Kind::Dial, bytes)) => wire::read(Kind::Dial, bytes).map(Head::Dial),
        Ok((Kind::RequestHead, bytes)) => RequestHead::read(bytes).map(Head::Request),
        Ok((_, bytes)) => StoreHead::read(bytes).map(Head::Store),
        Err(error) => Err(error),
    };
    match head {
        Ok(head) => Ok((head, Exchange { writer, reader })),
        Err(error) => {
            writer.reset(error.code());
            reader.stop(error.code());
            Err(error)
        }
    }
}

/// Rejects a stream without reading it.
pub(crate) fn reject<S: SendHalf, R: RecvHalf>((mut send, mut recv): BiStream<S, R>, code: Code) {
    send.reset(code);
    recv.stop(code);
}

impl<S: SendHalf, R: RecvHalf> Exchange<S, R> {
    /// Returns the two halves of the stream.
    pub(crate) fn into_parts(self) -> (FrameWriter<S>, FrameReader<R>) {
        (self.writer, self.reader)
    }

    /// Runs `handler` on the request body and sends its response. The handler is dropped if the client cancels.
    pub(crate) async fn serve<F, A>(self, handler: F) -> Result<(), TunnelError>
    where
        F: FnOnce(Body) -> A,
        A: Future<Output = http::Response<Body>>,
    {
        let Self { mut writer, reader } = self;
        let stopped = writer.stopped();
        let body = IncomingBody::new(reader, None).boxed_unsync();
        let response = tokio::select! {
            biased;
            response = handler(body) => response,
            error = stopped => {
                writer.reset(Code::Cancelled);
                return Err(error.into_error("the caller"));
            }
        };
        respond(&mut writer, response).await
    }

    /// Serves a protocol upgrade. If the handler switches protocols, splices the streams until they end.
    pub(crate) async fn serve_upgrade<A>(self, clock: &dyn Clock, handler: A) -> Result<(), TunnelError>
    where
        A: Future<Output = UpgradeOutcome>,
    {
        let Self { mut writer, reader } = self;
        let stopped = writer.stopped();
        let upgraded = tokio::select! {
            biased;
            upgraded = handler => upgraded,
            error = stopped => {
                writer.reset(Code::Cancelled);
                return Err(error.into_error("the caller"));
            }
        };

        let (response, upstream) = match upgraded {
            UpgradeOutcome::NotSwitched(response) => return respond(&mut writer, response).await,
            UpgradeOutcome::Switched { response, io } => (response, io),
        };
        if response.status() != http::StatusCode::SWITCHING_PROTOCOLS {
            writer.reset(Code::UpstreamReset);
            return Err(TunnelError::malformed("upgrade", "switched without a 101"));
        }

        let put = wire::put_response(response.status(), response.headers(), writer.buffer());
        if let Err(error) = put {
            writer.reset(error.code());
            return Err(error);
        }
        writer.flush().await?;

        let stream = TunnelIo::new(tokio::io::join(RawReader::new(reader), writer.into_inner()));
        splice(stream, upstream, clock).await
    }
}

async fn respond<S: SendHalf>(
    writer: &mut FrameWriter<S>,
    mut response: http::Response<Body>,
) -> Result<(), TunnelError> {
    let rejection = take_refusal(&mut response);
    let switched = response.status() == http::StatusCode::SWITCHING_PROTOCOLS;
    let (parts, body) = response.into_parts();
    let head = match rejection {
        Some(error) => Err(error),
        None if switched => Err(TunnelError::malformed(
            "response",
            "a 101 to a request that is not an upgrade",
        )),
        None => wire::put_response(parts.status, &parts.headers, writer.buffer()),
    };

    if let Err(error) = head {
        writer.reset(error.code());
        return Err(error);
    }
    writer.send_body(body).await.map(|_sent| ())
}
