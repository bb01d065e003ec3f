//! The endpoints of the script that joins a machine. Their only credential is its join token.
//!
//! - `GET /node/hanse/ARCHITECTURE` sends the `hanse` binary or redirects to a mirror, with its checksum in a header.
//! - `POST /node/failure` shows on the machine's claim why it cannot join.

use crate::limits::Connection;
use crate::middleware::{ApiError, request_body, take};
use crate::state::{AnonymousPermit, GatewayState};
use axum::extract::{Request, State};
use futures::StreamExt as _;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_api::tenants::version_catalog::local_architecture;
use hanse_apiserver::body::{self, Body, Response};
use hanse_apiserver::errors::{method_not_allowed, unknown_path};
use hanse_apiserver::response;
use hanse_base::BoxError;
use hanse_base::supervisor::TaskKind;
use hanse_nodes::credentials::{self, CredentialError, Home};
use hanse_shares::{Eviction, Holder};
use hanse_tunnel::EnrolmentToken;
use http::header::{AUTHORIZATION, LOCATION};
use http::request::Parts;
use http::{HeaderValue, Method, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use std::io;
use std::sync::Arc;
use tokio::fs::File;
use tokio::sync::{OnceCell, mpsc};
use tokio_util::io::ReaderStream;

/// Maximum size of a report.
const MAX_BODY_BYTES: usize = 64 << 10;
/// Size of the parts in which the binary is read.
const CHUNK_BYTES: usize = 64 << 10;
/// The member of a project that its joining machines count as. No user has a name with spaces.
const MACHINES: &str = "joining machines";
const MEDIA_TYPE: &str = "application/octet-stream";

/// Handles both endpoints, at the expense of the project once the token is found valid.
pub(crate) async fn serve(State(state): State<Arc<GatewayState>>, request: Request) -> Result<Response, ApiError> {
    let (mut head, body) = request.map(request_body).into_parts();
    let permit = take(&mut head.extensions)?;
    let handling = Box::pin(handle(&state, permit, &head, body));
    Ok(state.with_timeout(handling).await?)
}

async fn handle(state: &GatewayState, permit: AnonymousPermit, head: &Parts, body: Body) -> ApiResult<Response> {
    let header = head.headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok());
    let token = header.and_then(|value| EnrolmentToken::parse(value.strip_prefix("Bearer ")?).ok());
    let token = token.ok_or_else(|| rejection(CredentialError::InvalidToken))?;

    let objects = &state.deps.objects;
    let now = state.deps.clock.wall();
    let home = Home::confirm(objects, &state.deps.registries, token.id(), &*state.deps.clock)
        .await
        .map_err(rejection)?;
    let claim = credentials::claim_of(home.reachable().map_err(rejection)?, &token, now).await;
    let claim = claim.map_err(|error| rejection(home.qualify(error)))?;

    let eviction = permit.release()?;
    let holder = Holder::of_namespace(&claim.key.namespace).member(MACHINES);
    let _share = state.shares.requests.acquire(&holder, 1, &eviction)?;
    if let Some(connection) = head.extensions.get::<Arc<Connection>>() {
        connection.charge_to(&holder);
    }

    match head.uri.path().strip_prefix("/node/hanse/") {
        Some(architecture) if head.method == Method::GET => binary(state, &holder, architecture).await,
        None if head.method == Method::POST => {
            state.context.authorizer.authorize_machine(&claim).await?;
            let report = body::read(&head.headers, body, MAX_BODY_BYTES).await?;
            let report = String::from_utf8_lossy(&report);
            credentials::record_failure(&home.objects, claim, &report, now)
                .await
                .map_err(rejection)?;
            Ok(response::with_body(StatusCode::OK, MEDIA_TYPE, body::empty()))
        }
        _ => Err(method_not_allowed()),
    }
}

async fn binary(state: &GatewayState, holder: &Holder, architecture: &str) -> ApiResult<Response> {
    static OWN_SHA256: OnceCell<String> = OnceCell::const_new();
    let value = |text: &str| HeaderValue::from_str(text).map_err(unreadable);
    let (mut response, sha256) = if let Some(mirror) = state.deps.node_binaries.get(architecture) {
        let mut response = response::with_body(StatusCode::FOUND, MEDIA_TYPE, body::empty());
        response.headers_mut().insert(LOCATION, value(&mirror.url)?);
        (response, &mirror.sha256)
    } else if architecture == local_architecture() {
        let sha256 = OWN_SHA256.get_or_try_init(own_sha256).await.map_err(unreadable)?;
        let body = download(state, holder).await?;
        (response::with_body(StatusCode::OK, MEDIA_TYPE, body), sha256)
    } else {
        return Err(unknown_path());
    };
    response.headers_mut().insert("hanse-sha256", value(sha256)?);
    Ok(response)
}

/// Returns a body with the running binary. A task reads the file, so that an eviction closes it even if the client does
/// not read.
async fn download(state: &GatewayState, holder: &Holder) -> ApiResult<Body> {
    let eviction = Eviction::default();
    let share = state.shares.downloads.acquire(holder, 1, &eviction)?;
    let mut chunks = own_binary().await.map_err(unreadable)?;

    let (sender, mut receiver) = mpsc::channel(1);
    let sending = async move {
        while let Some(chunk) = chunks.next().await {
            if sender.send(Some(chunk)).await.is_err() {
                return;
            }
        }
        let _is_received = sender.send(None).await.is_ok();
    };
    state.deps.supervisor.spawn(TaskKind::Request, "download", async move {
        let _share = share;
        if let Err(over_share) = eviction.run(sending).await {
            tracing::debug!(%over_share, "ended a download");
        }
        Ok(())
    });

    // A truncated binary must not look complete.
    let interrupted = || Some(Err(io::ErrorKind::Interrupted.into()));
    let received =
        futures::stream::poll_fn(move |cx| receiver.poll_recv(cx).map(|item| item.unwrap_or_else(interrupted)));
    let frames = received.map(|chunk| chunk.map(Frame::data).map_err(BoxError::from));
    Ok(StreamBody::new(frames).boxed_unsync())
}

/// Opens the running binary, even if an upgrade has replaced its file.
async fn own_binary() -> io::Result<ReaderStream<File>> {
    Ok(ReaderStream::with_capacity(
        File::open("/proc/self/exe").await?,
        CHUNK_BYTES,
    ))
}

async fn own_sha256() -> io::Result<String> {
    let mut digest = aws_lc_rs::digest::Context::new(&aws_lc_rs::digest::SHA256);
    let mut chunks = own_binary().await?;
    while let Some(chunk) = chunks.next().await {
        digest.update(&chunk?);
    }
    Ok(data_encoding::HEXLOWER.encode(digest.finish().as_ref()))
}

fn unreadable(error: impl std::error::Error) -> Box<Status> {
    tracing::error!(%error, "cannot send the hanse binary to a machine");
    Box::new(Status::new(
        Reason::InternalError,
        "cannot send the binary; see the server log",
    ))
}

fn rejection(error: CredentialError) -> Box<Status> {
    Box::new(match error {
        CredentialError::InvalidToken | CredentialError::Expired(_) => {
            Status::new(Reason::Unauthorized, "Unauthorized")
        }
        error => Status::new(Reason::ServiceUnavailable, error.to_string()),
    })
}
