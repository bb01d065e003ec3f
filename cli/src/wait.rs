//! How commands wait: on a watch for an object, and by polling for everything else. Both outlast an outage.

use crate::client::http::HttpRequest;
use crate::client::watch::{Changes, POLL_INTERVAL};
use crate::client::{Api, BaseUrl, ManagementClient, Served};
use crate::output::progress::{Step, format_duration};
use hanse_base::clock::{SharedClock, timeout};
use hanse_local::error::{Error, ErrorClass, Result};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::Duration;

/// Minimum interval between two reads of an object that keeps changing.
const MIN_READ_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout of one read if there is another gateway to try.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(4);

/// Result of one check. The texts say what is awaited.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Progress<T> {
    /// The wait is over.
    Done(T),
    /// Check again when the object changes.
    Waiting(String),
    /// Check again soon, because the result depends on more than the object.
    Polling(String),
}

/// Builds the message of a timeout from the formatted limit and the last status.
type TimeoutMessage<'a> = dyn Fn(&str, &str) -> String + 'a;

/// One wait: its deadline, and what the user sees.
pub(crate) struct Wait<'a> {
    clock: SharedClock,
    step: Option<&'a mut Step>,
    limit: Duration,
    deadline: Duration,
    message: Box<TimeoutMessage<'a>>,
    hint: Option<String>,
    fallbacks: Vec<BaseUrl>,
}

impl<'a> Wait<'a> {
    /// Starts a wait that shows its progress in `step`. After `limit`, it fails with `message(limit, last status)`.
    pub(crate) fn new(step: &'a mut Step, limit: Duration, message: impl Fn(&str, &str) -> String + 'a) -> Self {
        let mut wait = Self::silent(step.clock(), limit, message);
        wait.step = Some(step);
        wait
    }

    /// Starts a wait that shows no progress.
    pub(crate) fn silent(clock: &SharedClock, limit: Duration, message: impl Fn(&str, &str) -> String + 'a) -> Self {
        Self {
            clock: clock.clone(),
            step: None,
            limit,
            deadline: clock.mono() + limit,
            message: Box::new(message),
            hint: None,
            fallbacks: Vec::new(),
        }
    }

    /// Sets the hint of a timeout.
    pub(crate) fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Sets the gateways that are used in turn with that of the login, whenever one gives no current response.
    pub(crate) fn fallbacks(mut self, gateways: Vec<BaseUrl>) -> Self {
        self.fallbacks = gateways;
        self
    }

    /// Calls `check` with the object, or `None` if it does not exist, now and after each change until it is done.
    ///
    /// If the caller may read the object but not watch it, it is polled.
    pub(crate) async fn wait_for<K: Clone + Serialize + DeserializeOwned, T>(
        mut self,
        mut api: Api<K>,
        name: &str,
        mut check: impl AsyncFnMut(Option<Served<K>>) -> Result<Progress<T>>,
    ) -> Result<T> {
        let mut changes = Changes::new(vec![api.watch_path(Some(name))], MIN_READ_INTERVAL);
        loop {
            let progress = match Box::pin(self.read(&api, name)).await {
                Ok(object) => Box::pin(check(object)).await,
                Err(error) if error.kind() == ErrorClass::Unreachable => {
                    // Even at the same address, a new connection may lead to another server.
                    self.fallbacks.push(api.client.http().base().clone());
                    api.client = ManagementClient::new(api.client.http().reconnect(self.fallbacks.remove(0))?);
                    changes.close();
                    Err(error)
                }
                Err(error) => Err(error),
            };

            let left = self.deadline.saturating_sub(self.clock.mono());
            match self.report(progress)? {
                Progress::Done(outcome) => return Ok(outcome),
                Progress::Waiting(_) => Box::pin(changes.next(api.client.http(), left)).await,
                Progress::Polling(_) => self.clock.sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Calls `check` until it is done. This is for what cannot be watched, such as a computed response.
    pub(crate) async fn poll<T>(mut self, mut check: impl AsyncFnMut() -> Result<Progress<T>>) -> Result<T> {
        loop {
            if let Progress::Done(outcome) = self.report(Box::pin(check()).await)? {
                return Ok(outcome);
            }
            self.clock.sleep(POLL_INTERVAL).await;
        }
    }

    /// Reads the object. With fallbacks, a gateway that is slow or warns of a stale response counts as unreachable.
    async fn read<K: Clone + Serialize + DeserializeOwned>(
        &self,
        api: &Api<K>,
        name: &str,
    ) -> Result<Option<Served<K>>> {
        if self.fallbacks.is_empty() {
            return api.get(name).await;
        }
        let client = &api.client;
        let request = HttpRequest::get(api.path(name));
        match timeout(&*self.clock, FAILOVER_TIMEOUT, client.http().send_once(&request)).await {
            Ok(Ok(reply)) if reply.warnings.is_empty() && !reply.status.is_server_error() => match reply.status {
                http::StatusCode::NOT_FOUND => Ok(None),
                _ => client.parse(&client.check_status(reply)?),
            },
            _ => Err(Error::new(ErrorClass::Unreachable, "trying another gateway")),
        }
    }

    /// Shows the result of a check, where an outage is a reason to wait. Fails once the deadline has passed.
    fn report<T>(&mut self, progress: Result<Progress<T>>) -> Result<Progress<T>> {
        let progress = match progress {
            Err(error) if error.kind() == ErrorClass::Unreachable => Progress::Polling(error.to_string()),
            progress => progress?,
        };
        if let Progress::Waiting(status) | Progress::Polling(status) = &progress {
            if let Some(step) = &mut self.step {
                step.set_status(status);
            }
            if self.clock.mono() >= self.deadline {
                let error = Error::new(
                    ErrorClass::TimedOut,
                    (self.message)(&format_duration(self.limit), status),
                );
                return Err(self.hint.iter().fold(error, Error::with_hint));
            }
        }
        Ok(progress)
    }
}
