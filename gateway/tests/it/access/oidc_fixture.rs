//! Test fixture: a gateway with identity providers.

pub use super::oidc_browser::{Browser, Page, RealProvider, SECRET, authority, exchange, leaf, parameter};

use crate::fixture::Fixture;
use futures::future::BoxFuture;
use hanse_api::Timestamp;
use hanse_base::clock::testing::PauseFreeClock;
use hanse_base::clock::{Clock, SharedClock};
use hanse_base::rng::SystemRng;
use hanse_crypto::seal::Sealer;
use hanse_gateway::{GatewayDeps, Oidc, OidcFiles, OidcIssuer};
use serde_json::Value;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::net::TcpListener;

/// Returns the settings of an issuer, with the defaults overridden by `more`.
pub fn settings(id: &str, issuer: &str, more: &Value) -> OidcIssuer {
    let mut all = serde_json::json!({ "id": id, "issuer": issuer, "client_id": "hanse" });
    for (key, value) in more.as_object().unwrap() {
        all[key] = value.clone();
    }
    serde_json::from_value(all).unwrap()
}

/// A gateway that has bound its address but is not serving yet.
pub struct BoundGateway {
    pub listener: TcpListener,
    pub url: String,
}

impl BoundGateway {
    pub async fn bind() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        Self { listener, url }
    }

    pub fn callback(&self, id: &str) -> String {
        format!("{}/auth/{id}/callback", self.url)
    }

    /// Starts serving with `issuers`, each with its CA certificate. Also returns the dependencies, for starting more
    /// servers.
    pub async fn serve(self, issuers: Vec<(OidcIssuer, &str)>) -> (Fixture, GatewayDeps) {
        self.serve_with_clock(issuers, PauseFreeClock::shared(), Duration::from_secs(3600))
            .await
    }

    /// Like [`Self::serve`], with a custom clock and session lifetime.
    pub async fn serve_with_clock(
        self,
        issuers: Vec<(OidcIssuer, &str)>,
        clock: SharedClock,
        session: Duration,
    ) -> (Fixture, GatewayDeps) {
        self.serve_with(issuers, clock, session, |oidc| oidc).await
    }

    /// Like [`Self::serve_with_clock`], with further settings from `adapt`.
    pub async fn serve_with(
        self,
        issuers: Vec<(OidcIssuer, &str)>,
        clock: SharedClock,
        session: Duration,
        adapt: impl FnOnce(Oidc) -> Oidc,
    ) -> (Fixture, GatewayDeps) {
        let rng = SystemRng::shared();
        let sealer = Sealer::from_key(&Sealer::generate(rng.as_ref())).unwrap();
        let with_files = |(issuer, ca): (OidcIssuer, &str)| {
            let files = OidcFiles {
                client_secret: Some(SECRET.to_owned()),
                ca: Some(ca.to_owned()),
            };
            (issuer, files)
        };
        let issuers = issuers.into_iter().map(with_files).collect();
        let oidc = Oidc::new(issuers, sealer, &self.url, session, &clock).unwrap();
        let mut saved_deps = None;
        let fixture = Fixture::at(self.listener, |deps| {
            deps.oidc = Some(Arc::new(adapt(oidc)));
            deps.clock = clock;
            saved_deps = Some(deps.clone());
        })
        .await;
        (fixture, saved_deps.unwrap())
    }
}

/// The fixture's clock plus an adjustable wall-clock offset.
pub struct OffsetClock {
    base: SharedClock,
    offset_millis: AtomicU64,
}

impl OffsetClock {
    pub fn new() -> Arc<Self> {
        Arc::new(Self {
            base: PauseFreeClock::shared(),
            offset_millis: AtomicU64::new(0),
        })
    }

    /// Advances the wall clock by `time`. The monotonic clock is unaffected.
    pub fn advance(&self, time: Duration) {
        let millis = u64::try_from(time.as_millis()).unwrap();
        self.offset_millis.fetch_add(millis, Ordering::SeqCst);
    }
}

impl Clock for OffsetClock {
    fn wall(&self) -> Timestamp {
        let offset_millis = self.offset_millis.load(Ordering::SeqCst);
        self.base.wall().plus(Duration::from_millis(offset_millis))
    }

    fn mono(&self) -> Duration {
        self.base.mono()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.base.sleep(duration)
    }
}
