//! Sends a request to another gateway of the installation if that of the login cannot be reached.
//!
//! A request moves on only if it has certainly not left this machine, so a write is never sent twice.

use crate::output::Output;
use hanse_api::fleet::server_list::MAX_SERVERS;
use hanse_local::url::BaseUrl;
use hanse_net::http_client::{FailureStage, TransportError};
use parking_lot::Mutex;

/// The gateways of one login. All clients of a command share them.
#[derive(Debug)]
pub(crate) struct Gateways {
    /// The URL of the login, which may be that of a load balancer.
    base: BaseUrl,
    /// The gateways that an earlier command has stored.
    stored: Vec<BaseUrl>,
    /// The gateway that has responded last.
    current: Mutex<BaseUrl>,
    /// The gateways that a response to this command has listed.
    listed: Mutex<Option<Vec<String>>>,
}

impl Gateways {
    /// Creates the gateways of a login at `base`. Entries of `stored` that are not URLs are ignored.
    pub(crate) fn new(base: BaseUrl, stored: &[String]) -> Self {
        Self {
            stored: stored.iter().filter_map(|url| BaseUrl::parse(url).ok()).collect(),
            current: Mutex::new(base.clone()),
            listed: Mutex::default(),
            base,
        }
    }

    /// Returns the URL of the login.
    pub(crate) const fn base(&self) -> &BaseUrl {
        &self.base
    }

    /// Returns the gateway that the next request tries first.
    pub(crate) fn current(&self) -> BaseUrl {
        self.current.lock().clone()
    }

    /// Returns the gateways that a response has listed, if one has.
    pub(crate) fn listed(&self) -> Option<Vec<String>> {
        self.listed.lock().clone()
    }

    /// Records the list in the header of a response.
    pub(super) fn learn(&self, header: &str) {
        let urls = header.split(' ').filter_map(|url| BaseUrl::parse(url).ok());
        *self.listed.lock() = Some(urls.take(MAX_SERVERS).map(|url| url.to_string()).collect());
    }

    /// Calls `send` with one gateway after the other, until the request may have reached one. If it reaches none, the
    /// error is that of the login's URL.
    pub(super) async fn send<T, F>(&self, send: impl Fn(BaseUrl) -> F) -> Result<T, TransportError>
    where
        F: Future<Output = Result<T, TransportError>>,
    {
        let first = self.current();
        let mut candidates = vec![&first];
        for gateway in std::iter::once(&self.base).chain(&self.stored) {
            if !candidates.contains(&gateway) {
                candidates.push(gateway);
            }
        }

        let mut own_failure = TransportError::new(FailureStage::Connect, "no gateway can be reached");
        for gateway in candidates {
            let is_own = *gateway == self.base;
            match send(gateway.clone()).await {
                // The user must learn of this, instead of getting a response from elsewhere.
                Err(failure) if is_own && failure.stage == FailureStage::Untrusted => return Err(failure),
                Err(failure) if failure.stage.is_before_request() => {
                    if is_own {
                        own_failure = failure;
                    }
                }
                outcome => {
                    self.switch_to(gateway);
                    return outcome;
                }
            }
        }
        Err(own_failure)
    }

    fn switch_to(&self, gateway: &BaseUrl) {
        let previous = std::mem::replace(&mut *self.current.lock(), gateway.clone());
        if previous != *gateway {
            Output::detect().warn(&format!("cannot reach {previous}; using {gateway}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use FailureStage::{Connect, Exchange, Refused, Resolve, Untrusted};

    fn gateways() -> Gateways {
        let stored = ["https://a", "https://b", "not a URL", "https://c"].map(str::to_owned);
        Gateways::new(BaseUrl::parse("https://a").unwrap(), &stored)
    }

    /// Sends a request that fails at each of `failures` in turn. Returns the hosts that it went to, and its error.
    async fn send(gateways: &Gateways, failures: &[FailureStage]) -> (String, Option<FailureStage>) {
        let hosts = Mutex::new(String::new());
        let attempt = |gateway: BaseUrl| {
            let mut hosts = hosts.lock();
            let failure = failures.get(hosts.len()).map(|stage| TransportError::new(*stage, ""));
            hosts.push_str(gateway.host());
            std::future::ready(failure.map_or(Ok(()), Err))
        };
        let outcome = gateways.send(attempt).await;
        (hosts.into_inner(), outcome.err().map(|failure| failure.stage))
    }

    #[tokio::test]
    async fn request_moves_on_only_if_it_has_not_been_sent() {
        for (failures, hosts, error) in [
            (&[][..], "a", None),
            (&[Refused], "ab", None),
            (&[Connect, Untrusted], "abc", None),
            (&[Exchange], "a", Some(Exchange)),
            (&[Resolve, Exchange], "ab", Some(Exchange)),
            (&[Untrusted], "a", Some(Untrusted)),
            (&[Refused, Connect, Connect], "abc", Some(Refused)),
        ] {
            let sent = send(&gateways(), failures).await;
            assert_eq!(sent, (hosts.to_owned(), error), "{failures:?}");
        }
    }

    #[tokio::test]
    async fn later_requests_begin_with_the_gateway_that_has_responded() {
        let gateways = gateways();
        assert_eq!(send(&gateways, &[Connect]).await.0, "ab");
        assert_eq!(send(&gateways, &[]).await.0, "b");
        assert_eq!(send(&gateways, &[Refused]).await.0, "ba");
    }
}
