//! Client that creates, updates, reads and deletes objects of one kind, and always knows their expected state.

use super::history::{ObjectHistory, WriteHistory, check_state};
use super::kinds::ResourceKind;
use super::request_stats::{RequestRecorder, transient_cause};
use anyhow::{Result, bail, ensure};
use hanse_base::rng::{Rng as _, SeededRng};
use kube::api::{Api, DeleteParams, DynamicObject, ListParams, PostParams, Preconditions};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// Timeout of one request. After it, the outcome is indeterminate and must be resolved.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// Time after which a request that keeps failing is a violation, regardless of the error.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(300);
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Maximum number of live objects per writer.
const MAX_LIVE_OBJECTS: usize = 8;
/// Page size of a paginated list. It is less than [`MAX_LIVE_OBJECTS`].
const PAGE_SIZE: u32 = 3;

/// Outcome of one request.
#[derive(Debug)]
enum RequestOutcome<T> {
    Success(T),
    /// 404 Not Found.
    NotFound,
    /// 409 Conflict.
    Conflict,
    /// The request failed, but may still take effect.
    Indeterminate,
}

/// One writer.
pub(super) struct Writer {
    pub(super) kind: ResourceKind,
    pub(super) history: WriteHistory,
    name: String,
    api: Api<DynamicObject>,
    rng: SeededRng,
    pause: Duration,
    live: Vec<String>,
    created: u64,
    sequence: u64,
    recorder: Arc<RequestRecorder>,
}

pub(super) fn revision(object: &DynamicObject) -> Result<u64> {
    let text = object.metadata.resource_version.as_deref().unwrap_or_default();
    text.parse().map_err(|_| anyhow::anyhow!("{text:?} is not a revision"))
}

fn uid(object: &DynamicObject) -> String {
    object.metadata.uid.clone().unwrap_or_default()
}

impl Writer {
    pub(super) fn new(
        kind: ResourceKind,
        number: u64,
        client: &kube::Client,
        seed: u64,
        recorder: &Arc<RequestRecorder>,
    ) -> Self {
        // Event writers only create, so they are paced more slowly.
        let pause = if kind == ResourceKind::Event { 20 } else { 2 };
        Self {
            kind,
            history: WriteHistory::new(),
            name: format!("w{number}"),
            api: kind.api(client),
            rng: SeededRng::new(seed.wrapping_mul(1000).wrapping_add(number)),
            pause: Duration::from_millis(pause),
            live: Vec::new(),
            created: 0,
            sequence: 0,
            recorder: recorder.clone(),
        }
    }

    /// Runs until `stop` is set. An error is a violation by the store or the API server, never a transient failure.
    pub(super) async fn run(mut self, stop: watch::Receiver<bool>) -> Result<Self> {
        while !*stop.borrow() {
            self.step().await?;
            tokio::time::sleep(self.pause).await;
        }
        Ok(self)
    }

    async fn step(&mut self) -> Result<()> {
        let roll = self.rng.unit();
        if self.kind == ResourceKind::Event {
            return self.create().await;
        }
        let Some(name) = self.pick() else {
            return self.create().await;
        };
        match roll {
            d if d < 0.12 && self.live.len() < MAX_LIVE_OBJECTS => self.create().await,
            d if d < 0.22 => self.delete(&name).await,
            d if d < 0.80 => self.update(&name).await,
            d if d < 0.95 => self.get(&name).await,
            _ => self.list().await,
        }
    }

    #[expect(
        clippy::cast_precision_loss,
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "a small number"
    )]
    fn pick(&self) -> Option<String> {
        let index = (self.rng.unit() * self.live.len() as f64) as usize;
        self.live.get(index).cloned()
    }

    /// Sends a request once, without retrying.
    async fn send<T>(
        &self,
        verb: &'static str,
        request: impl Future<Output = kube::Result<T>>,
    ) -> Result<RequestOutcome<T>> {
        let started = Instant::now();
        let cause = match tokio::time::timeout(REQUEST_TIMEOUT, request).await {
            Ok(Ok(done)) => {
                self.recorder.record_success(verb, started.elapsed(), Instant::now());
                return Ok(RequestOutcome::Success(done));
            }
            Ok(Err(kube::Error::Api(status))) if status.code == 404 => return Ok(RequestOutcome::NotFound),
            Ok(Err(kube::Error::Api(status))) if status.code == 409 => return Ok(RequestOutcome::Conflict),
            Ok(Err(error)) => match transient_cause(&error) {
                Some(cause) => cause,
                None => bail!("{verb} of {} by {}: {error:?}", self.kind.plural(), self.name),
            },
            Err(_) => "no response",
        };
        self.recorder.record_failure(cause, Instant::now());
        tokio::time::sleep(RETRY_DELAY).await;
        Ok(RequestOutcome::Indeterminate)
    }

    async fn create(&mut self) -> Result<()> {
        self.created += 1;
        self.sequence += 1;
        let name = format!("{}-{}", self.name, self.created);
        let object = self.kind.object(&name, &self.name, self.sequence);

        let started = Instant::now();
        let mut object_history = ObjectHistory {
            created_at: Some(started),
            ..ObjectHistory::default()
        };
        let api = self.api.clone();
        let params = PostParams::default();
        let created = loop {
            ensure!(started.elapsed() < RESOLVE_TIMEOUT, "timed out creating {name}");
            match self.send("create", api.create(&params, &object)).await? {
                RequestOutcome::Success(created) => break created,
                RequestOutcome::Indeterminate => object_history.indeterminate_create = true,
                RequestOutcome::Conflict if object_history.indeterminate_create => match self.read(&name).await? {
                    Some(created) => break created,
                    // An Event that an earlier attempt created may already have expired.
                    None if self.kind == ResourceKind::Event => {}
                    None => bail!("creating {name} conflicted, but a read does not find it"),
                },
                outcome => bail!("unexpected outcome of creating {name}: {outcome:?}"),
            }
        };

        object_history.uid = uid(&created);
        object_history.revisions.push(revision(&created)?);
        self.history.insert(name.clone(), object_history);
        if self.kind != ResourceKind::Event {
            self.live.push(name);
        }
        Ok(())
    }

    async fn update(&mut self, name: &str) -> Result<()> {
        let Some(object_history) = self.history.get(name).cloned() else {
            return Ok(());
        };

        self.sequence += 1;
        let before = object_history.revisions.last().copied().unwrap_or_default();
        let mut object = self.kind.object(name, &self.name, self.sequence);
        object.metadata.resource_version = Some(before.to_string());

        let started = Instant::now();
        let mut indeterminate = false;
        let api = self.api.clone();
        let params = PostParams::default();
        let updated = loop {
            ensure!(started.elapsed() < RESOLVE_TIMEOUT, "timed out updating {name}");
            match self.send("update", api.replace(name, &params, &object)).await? {
                RequestOutcome::Success(updated) => break updated,
                RequestOutcome::Indeterminate => indeterminate = true,
                // An earlier attempt took effect.
                RequestOutcome::Conflict if indeterminate => match self.read(name).await? {
                    Some(updated) if self.kind.sequence_number(&updated) == Some(self.sequence) => break updated,
                    read => bail!(
                        "updating {name} to {} conflicted, and a read then returned {read:?}",
                        self.sequence
                    ),
                },
                outcome => bail!("unexpected outcome of updating {name} at revision {before}: {outcome:?}"),
            }
        };

        let after = revision(&updated)?;
        ensure!(
            uid(&updated) == object_history.uid,
            "the UID of {name} has changed: {updated:?}"
        );
        ensure!(
            after > before,
            "updating {name} at revision {before} returned revision {after}"
        );

        if let Some(object_history) = self.history.get_mut(name) {
            object_history.revisions.push(after);
        }
        Ok(())
    }

    async fn delete(&mut self, name: &str) -> Result<()> {
        let Some(object_history) = self.history.get(name).cloned() else {
            return Ok(());
        };

        let params = DeleteParams {
            preconditions: Some(Preconditions {
                uid: Some(object_history.uid.clone()),
                resource_version: object_history.revisions.last().map(u64::to_string),
            }),
            ..DeleteParams::default()
        };

        let started = Instant::now();
        let mut indeterminate = false;
        let api = self.api.clone();
        loop {
            ensure!(started.elapsed() < RESOLVE_TIMEOUT, "timed out deleting {name}");
            match self.send("delete", api.delete(name, &params)).await? {
                RequestOutcome::Success(_) => break,
                RequestOutcome::Indeterminate => indeterminate = true,
                RequestOutcome::NotFound if indeterminate => break,
                outcome => bail!("unexpected outcome of deleting {name} ({object_history:?}): {outcome:?}"),
            }
        }

        if let Some(object_history) = self.history.get_mut(name) {
            object_history.deleted = true;
        }
        self.live.retain(|item| item != name);
        Ok(())
    }

    /// Reads the object with a linearizable read.
    async fn read(&self, name: &str) -> Result<Option<DynamicObject>> {
        let started = Instant::now();
        loop {
            ensure!(started.elapsed() < RESOLVE_TIMEOUT, "timed out reading {name}");
            match self.send("get", self.api.get(name)).await? {
                RequestOutcome::Success(found) => return Ok(Some(found)),
                RequestOutcome::NotFound => return Ok(None),
                RequestOutcome::Indeterminate => {}
                RequestOutcome::Conflict => bail!("reading {name} returned a conflict"),
            }
        }
    }

    async fn get(&self, name: &str) -> Result<()> {
        let mut present = BTreeMap::new();
        if let Some(found) = self.read(name).await? {
            present.insert(name.to_owned(), (uid(&found), revision(&found)?));
        }

        let mut history = WriteHistory::new();
        if let Some(object_history) = self.history.get(name) {
            history.insert(name.to_owned(), object_history.clone());
        }

        let violations = check_state(&history, &present).lines();
        ensure!(violations.is_empty(), "a read: {violations:?}");
        Ok(())
    }

    /// Lists the writer's objects, with or without pagination, and checks them. A list without a resource version is
    /// linearizable.
    async fn list(&self) -> Result<()> {
        let limit = (self.rng.unit() < 0.5).then_some(PAGE_SIZE);

        let started = Instant::now();
        let items = loop {
            ensure!(
                started.elapsed() < RESOLVE_TIMEOUT,
                "timed out listing the objects of {}",
                self.name
            );
            match self.send("list", self.pages(limit)).await? {
                RequestOutcome::Success(items) => break items,
                RequestOutcome::Indeterminate => {}
                outcome => bail!(
                    "unexpected outcome of listing the objects of {}: {outcome:?}",
                    self.name
                ),
            }
        };

        let mut present = BTreeMap::new();
        for item in &items {
            let name = item.metadata.name.clone().unwrap_or_default();
            present.insert(name, (uid(item), revision(item)?));
        }

        let violations = check_state(&self.history, &present).lines();
        ensure!(
            violations.is_empty(),
            "inconsistent list (page size {limit:?}): {violations:?}"
        );
        Ok(())
    }

    async fn pages(&self, limit: Option<u32>) -> kube::Result<Vec<DynamicObject>> {
        let mut params = ListParams::default().labels(&format!("writer={}", self.name));
        params.limit = limit;
        let mut all = Vec::new();
        // A writer has few objects, which bounds the number of pages.
        for _ in 0..=MAX_LIVE_OBJECTS {
            let page = self.api.list(&params).await?;
            all.extend(page.items);
            match page.metadata.continue_.filter(|token| !token.is_empty()) {
                Some(token) => params.continue_token = Some(token),
                None => break,
            }
        }
        Ok(all)
    }
}
