//! Syncs project secrets into the Secrets of a tenant cluster that request them with a label.
//!
//! A watch finds the labelled Secrets, and a streaming store call delivers the values that they refer to. Only
//! requested values reach this host, and they stay in memory only while they are requested.
//!
//! A Secret that loses its label keeps its data and is no longer synced. If the source is deleted or is not available
//! to this tenant, the Secret also keeps its data, so that workloads continue to run, and an annotation reports the
//! problem.

use super::health::Health;
use crate::error::AgentError;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::StreamExt;
use futures::future::OptionFuture;
use hanse_api::fleet::intent::TenantIntent;
use hanse_api::tenants::helm_status::LABEL_SYNCED;
use hanse_api::tenants::secret_sync::{
    FOLLOW_SECRETS_PATH, LABEL_PROJECT_SECRET, LABEL_SHARED_SECRET, MAX_LINE_BYTES, MAX_REQUESTED_SECRETS,
    SecretSyncRequest, SecretUpdate,
};
use hanse_base::backoff::Backoff;
use hanse_base::clock::{SharedClock, timeout};
use hanse_base::rng::SharedRng;
use hanse_base::supervisor::error_chain;
use hanse_k8s::{ApiClient, Change, LineError, Lines, MAX_IDENTIFIER_CHARS, Selection};
use hanse_tunnel::{Body, StoreHead, TunnelError, Uplink, full_body};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::api::PostParams;
use kube::core::PartialObjectMeta;
use kube::{Api, Client, ResourceExt};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Annotation that explains why a Secret is not synced.
const ERROR_ANNOTATION: &str = "hanse.dev/project-secret-error";
/// The same message covers missing and forbidden secrets. Otherwise, users who can create Secrets could discover the
/// names of project secrets that they cannot access.
const NOT_FOUND_MESSAGE: &str = "there is no such secret in the project that the owner of this tenant cluster may use";
const REJECTED_MESSAGE: &str = "the values do not fit the type of this Secret, or it is immutable";
/// Maximum number of labelled Secrets per tenant.
const MAX_SYNCED_SECRETS: usize = 1000;
/// Minimum and maximum backoff after a failure.
const RETRY_MIN: Duration = Duration::from_millis(200);
const RETRY_MAX: Duration = Duration::from_secs(30);
/// Duration of a session.
const SESSION_SECONDS: u32 = 290;
/// Timeout for updating one Secret.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(10);

/// Reason why a sync session ended. It never includes a server's response text, which could contain secret values.
#[derive(Debug, thiserror::Error)]
enum SyncError {
    #[error("failed to watch or update Secrets in the API server")]
    Kube(#[source] Box<kube::Error>),
    #[error("failed to get the project's secrets from a server")]
    Tunnel(#[from] TunnelError),
    #[error("a server sent secrets in a format that this agent does not support")]
    Malformed,
    #[error("the connection to a server ended")]
    StreamClosed,
    #[error("the watch of the API server ended")]
    WatchClosed,
    #[error("timed out updating a Secret")]
    UpdateTimeout,
    #[error("the tenant cluster has a new host")]
    EpochChanged,
}

impl From<kube::Error> for SyncError {
    fn from(error: kube::Error) -> Self {
        Self::Kube(Box::new(error))
    }
}

/// The Secrets that a syncer fills. By default, they are those that request project secrets, in all namespaces.
#[derive(Clone, Debug, Default)]
pub struct SecretScope {
    /// The only namespace, for a space.
    pub namespace: Option<String>,
    /// True for the Secrets that request shared secrets.
    pub shared: bool,
    /// True for the namespace of a vCluster. The copies of the tenant's own Secrets are filled inside the vCluster.
    pub is_host_namespace: bool,
}

impl SecretScope {
    const fn label(&self) -> &'static str {
        if self.shared {
            LABEL_SHARED_SECRET
        } else {
            LABEL_PROJECT_SECRET
        }
    }

    /// Returns the label selector. A Secret with both labels gets the project secret, so syncers never compete.
    fn selector(&self) -> String {
        if self.shared {
            format!("{LABEL_SHARED_SECRET},!{LABEL_PROJECT_SECRET}")
        } else if self.is_host_namespace {
            format!("{LABEL_PROJECT_SECRET},!{LABEL_SYNCED}")
        } else {
            LABEL_PROJECT_SECRET.to_owned()
        }
    }

    fn not_found_message(&self) -> &'static str {
        match self.namespace {
            Some(_) if self.shared => {
                "there is no such secret that lists this project in spec.projects and that the space's owner may use"
            }
            Some(_) if !self.is_host_namespace => "there is no such secret that the owner of this space may use",
            Some(_) | None => NOT_FOUND_MESSAGE,
        }
    }
}

/// Task that syncs secrets into one tenant or space.
pub struct SecretSyncer {
    /// The Secrets to fill.
    pub scope: SecretScope,
    /// Tenant ID.
    pub tenant: String,
    /// Desired state of the tenant, including its host epoch.
    pub desired: watch::Receiver<Option<TenantIntent>>,
    /// Health of the tenant's API server.
    pub health: watch::Receiver<Health>,
    /// Connection to the servers.
    pub uplink: Arc<dyn Uplink>,
    /// Time source.
    pub clock: SharedClock,
    /// Random number generator.
    pub rng: SharedRng,
}

impl std::fmt::Debug for SecretSyncer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SecretSyncer")
            .field("tenant", &self.tenant)
            .finish_non_exhaustive()
    }
}

impl SecretSyncer {
    /// Runs until the future is dropped or the tenant is no longer managed.
    ///
    /// # Errors
    ///
    /// Currently never fails. Sync errors are logged and retried.
    pub async fn run(mut self, client: Client) -> Result<(), AgentError> {
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        while self.health.wait_for(|health| health.ready).await.is_ok() {
            let Some(epoch) = self.epoch() else {
                // The tenant may be assigned here again before its removal completes.
                if self.desired.changed().await.is_err() {
                    return Ok(());
                }
                continue;
            };

            let started_at = self.clock.mono();
            let Err(cause) = self.run_session(&client, epoch).await;
            if self.clock.mono().saturating_sub(started_at) > RETRY_MAX {
                backoff.reset();
            }

            match cause {
                // Both are routine.
                SyncError::WatchClosed | SyncError::EpochChanged => {
                    tracing::debug!(tenant = self.tenant, reason = %cause, "restarting the secret sync")
                }
                cause => {
                    let error = error_chain(&cause);
                    tracing::warn!(tenant = self.tenant, error, "failed to sync project secrets");
                }
            }
            self.clock.sleep(backoff.next(&*self.rng)).await;
        }
        Ok(())
    }

    fn epoch(&mut self) -> Option<u64> {
        self.desired.borrow_and_update().as_ref().map(|intent| intent.epoch)
    }

    /// Syncs until the Secret watch or the server's stream ends.
    async fn run_session(&mut self, client: &Client, epoch: u64) -> Result<std::convert::Infallible, SyncError> {
        let secrets = Selection::of(self.scope.namespace.as_deref()).labels(&self.scope.selector());
        let secrets = secrets
            .with("timeoutSeconds", SESSION_SECONDS)
            .with("allowWatchBookmarks", true);
        let api = ApiClient::new(client.clone(), self.clock.clone());
        let mut events = api.changes(&secrets).await.map_err(kube::Error::from)?;

        let mut state = SyncState {
            scope: self.scope.clone(),
            ..SyncState::default()
        };
        let mut subscription: Option<Subscription> = None;
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        let mut retry_at: Option<Duration> = None;

        loop {
            let retry = retry_at.map(|at| self.clock.sleep(at.saturating_sub(self.clock.mono())));
            tokio::select! {
                Some(()) = OptionFuture::from(retry) => {
                    state.retry_rejected();
                    retry_at = None;
                }
                event = events.next() => state.apply_event(event.ok_or(SyncError::WatchClosed)?),
                update = next_update(&mut subscription) => state.apply_update(update?)?,
                Ok(()) = self.desired.changed() => {
                    if self.epoch() != Some(epoch) {
                        return Err(SyncError::EpochChanged);
                    }
                }
            }

            let requested = state.requested();
            let is_current = match &subscription {
                Some(subscription) => subscription.requested == requested,
                None => requested.is_empty(),
            };
            if !is_current {
                subscription = None;
                if !requested.is_empty() {
                    subscription = Some(self.subscribe(epoch, requested).await?);
                }
            }

            for (key, secret, values) in state.pending() {
                let sync_secret = sync_secret(client, &self.scope, &key, &secret, &values);
                let attempt = timeout(&*self.clock, UPDATE_TIMEOUT, sync_secret)
                    .await
                    .map_err(|_elapsed| SyncError::UpdateTimeout)??;
                state.record(key, &attempt);
            }

            // No event reports the removal of the webhook or the policy that has rejected an update.
            if state.rejected.is_empty() {
                backoff.reset();
            } else if retry_at.is_none() {
                retry_at = Some(self.clock.mono() + backoff.next(&*self.rng));
            }
        }
    }

    async fn subscribe(&self, epoch: u64, requested: BTreeSet<String>) -> Result<Subscription, SyncError> {
        let head = StoreHead {
            tenant: self.tenant.clone(),
            epoch,
            path: FOLLOW_SECRETS_PATH.to_owned(),
            headers: http::HeaderMap::new(),
            needs_leader: false,
        };
        let request = SecretSyncRequest {
            secrets: requested,
            shared: self.scope.shared,
        };
        let body = serde_json::to_vec(&request).map_err(|_unlikely| SyncError::Malformed)?;
        let response = self.uplink.store_call(head, full_body(body)).await?;
        Ok(Subscription {
            requested: request.secrets,
            lines: Lines::new(response.into_body(), MAX_LINE_BYTES),
        })
    }
}

/// Stream of secret updates from a server.
struct Subscription {
    requested: BTreeSet<String>,
    lines: Lines<Body>,
}

/// Returns the next update, or waits forever if there is no subscription. This function is cancel safe.
async fn next_update(subscription: &mut Option<Subscription>) -> Result<SecretUpdate, SyncError> {
    let Some(subscription) = subscription else {
        return std::future::pending().await;
    };
    match subscription.lines.next().await {
        Ok(Some(line)) => serde_json::from_slice(&line).map_err(|_may_quote_secret| SyncError::Malformed),
        Ok(None) | Err(LineError::Connection) => Err(SyncError::StreamClosed),
        Err(LineError::TooLong) => Err(SyncError::Malformed),
    }
}

/// Namespace and name of a Secret.
type NamespacedName = (String, String);
/// A secret's values by key. `None` if the secret is not available to the tenant.
type SecretValues = Arc<Option<BTreeMap<String, ByteString>>>;

/// A labelled Secret: the project secret that it requests, and its resource version.
#[derive(Clone, Debug, PartialEq, Eq)]
struct SyncTarget {
    secret: String,
    version: String,
}

/// The result of an attempt to sync one Secret.
struct Attempt {
    /// Its resource version afterwards, whether or not it was updated.
    version: String,
    /// True if the API server has rejected its update.
    is_rejected: bool,
}

/// State of a sync session: the labelled Secrets and the values received for them.
#[derive(Default)]
struct SyncState {
    scope: SecretScope,
    targets: BTreeMap<NamespacedName, SyncTarget>,
    values: BTreeMap<String, SecretValues>,
    /// Resource version at which each Secret was last in sync, or was rejected.
    synced: BTreeMap<NamespacedName, String>,
    /// The Secrets that wait for a retry.
    rejected: BTreeSet<NamespacedName>,
}

impl SyncState {
    fn apply_event(&mut self, event: Change<PartialObjectMeta<Secret>>) {
        let key = |object: &PartialObjectMeta<Secret>| (object.namespace().unwrap_or_default(), object.name_any());
        match event {
            Change::Applied(object) => {
                let key = key(&object);
                let (namespace, name) = &key;
                if self.targets.len() >= MAX_SYNCED_SECRETS && !self.targets.contains_key(&key) {
                    tracing::warn!(
                        namespace,
                        name,
                        "too many Secrets request project secrets; ignoring this one"
                    );
                    return;
                }

                let target = SyncTarget {
                    secret: object.labels().get(self.scope.label()).cloned().unwrap_or_default(),
                    version: object.resource_version().unwrap_or_default(),
                };
                // Only a forged API server sends longer ones.
                let identifiers = [namespace, name, &target.secret, &target.version];
                if identifiers.iter().all(|text| text.len() <= MAX_IDENTIFIER_CHARS) {
                    self.targets.insert(key, target);
                }
            }
            // Also sent when only the label was removed.
            Change::Deleted(object) => {
                let key = key(&object);
                self.targets.remove(&key);
                self.synced.remove(&key);
                self.rejected.remove(&key);
            }
        }
    }

    /// Returns the names of the requested project secrets, and drops cached values that are no longer requested.
    fn requested(&mut self) -> BTreeSet<String> {
        let all = self.targets.values().map(|target| &target.secret);
        let all: BTreeSet<&String> = all.filter(|secret| !secret.is_empty()).collect();
        let requested: BTreeSet<String> = all.into_iter().take(MAX_REQUESTED_SECRETS).cloned().collect();
        self.values.retain(|secret, _| requested.contains(secret));
        requested
    }

    fn apply_update(&mut self, update: SecretUpdate) -> Result<(), SyncError> {
        let decode = |(name, value): (String, String)| STANDARD.decode(value).map(|value| (name, ByteString(value)));
        let values = update.data.map(|data| data.into_iter().map(decode).collect());
        let values = values.transpose().map_err(|_may_quote_secret| SyncError::Malformed)?;
        let targets = &self.targets;
        let unaffected = |key: &NamespacedName| targets.get(key).is_some_and(|targets| targets.secret != update.secret);
        self.synced.retain(|key, _| unaffected(key));
        self.values.insert(update.secret, Arc::new(values));
        Ok(())
    }

    /// Returns the Secrets that have not been synced since they or their source changed.
    fn pending(&self) -> Vec<(NamespacedName, String, SecretValues)> {
        let pending = self.targets.iter().filter_map(|(key, target)| {
            let values = self.values.get(&target.secret)?;
            let is_pending = self.synced.get(key) != Some(&target.version);
            is_pending.then(|| (key.clone(), target.secret.clone(), Arc::clone(values)))
        });
        pending.collect()
    }

    /// Makes the Secrets whose update was rejected pending again.
    fn retry_rejected(&mut self) {
        for key in std::mem::take(&mut self.rejected) {
            self.synced.remove(&key);
        }
    }

    /// Records an attempt to sync a Secret. The watch event for its version may not have arrived yet.
    fn record(&mut self, key: NamespacedName, attempt: &Attempt) {
        if attempt.is_rejected {
            self.rejected.insert(key.clone());
        }

        let version: String = attempt.version.chars().take(MAX_IDENTIFIER_CHARS).collect();
        if let Some(target) = self.targets.get_mut(&key) {
            target.version.clone_from(&version);
        }
        self.synced.insert(key, version);
    }
}

/// Returns the desired form of a Secret that requests `secret`. Returns `None` if it is already in sync or no longer
/// requests `secret`.
fn desired_secret(
    scope: &SecretScope,
    old: &Secret,
    secret: &str,
    values: &Option<BTreeMap<String, ByteString>>,
) -> Option<Secret> {
    let requested = old.labels().get(scope.label())?;
    if requested != secret {
        return None;
    }

    let Some(values) = values else {
        return with_error_annotation(old, scope.not_found_message());
    };

    let mut new = old.clone();
    new.data = Some(values.clone()).filter(|values| !values.is_empty());
    if old.annotations().contains_key(ERROR_ANNOTATION) {
        new.annotations_mut().remove(ERROR_ANNOTATION);
    }
    (new != *old).then_some(new)
}

fn with_error_annotation(old: &Secret, message: &str) -> Option<Secret> {
    let mut new = old.clone();
    let before = new
        .annotations_mut()
        .insert(ERROR_ANNOTATION.to_owned(), message.to_owned());
    (before.as_deref() != Some(message)).then_some(new)
}

/// Syncs one Secret. A rejection is not an error, so that it does not hold up the other Secrets.
async fn sync_secret(
    client: &Client,
    scope: &SecretScope,
    (namespace, name): &NamespacedName,
    secret: &str,
    values: &Option<BTreeMap<String, ByteString>>,
) -> Result<Attempt, kube::Error> {
    let api: Api<Secret> = Api::namespaced(client.clone(), namespace);
    let old = api.get_opt(name).await?.unwrap_or_default();
    let mut attempt = Attempt {
        version: old.resource_version().unwrap_or_default(),
        is_rejected: false,
    };

    let mut desired = desired_secret(scope, &old, secret, values);
    while let Some(new) = desired.take() {
        match api.replace(name, &PostParams::default(), &new).await {
            Ok(new) => attempt.version = new.resource_version().unwrap_or_default(),
            // It was modified or deleted concurrently, so a watch event will follow.
            Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => {}
            Err(kube::Error::Api(status)) => {
                // Do not log the message, because a webhook may have put secret values into it.
                tracing::warn!(
                    namespace,
                    name,
                    code = status.code,
                    reason = status.reason,
                    "the API server rejected an update of a synced Secret"
                );
                if status.code == 422 && !attempt.is_rejected {
                    desired = with_error_annotation(&old, REJECTED_MESSAGE);
                }
                attempt.is_rejected = true;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(attempt)
}

#[cfg(test)]
mod tests {
    use super::*;
    use kube::api::ObjectMeta;
    use kube::core::PartialObjectMetaExt;

    fn secret(name: &str, source: &str, version: &str) -> Secret {
        Secret {
            metadata: ObjectMeta {
                name: Some(name.into()),
                namespace: Some("default".into()),
                labels: Some([(LABEL_PROJECT_SECRET.to_owned(), source.to_owned())].into()),
                resource_version: Some(version.into()),
                ..ObjectMeta::default()
            },
            type_: Some("Opaque".into()),
            ..Secret::default()
        }
    }

    fn modified_event(name: &str, source: &str, version: &str) -> Change<PartialObjectMeta<Secret>> {
        Change::Applied(secret(name, source, version).metadata.into_response_partial())
    }

    fn secret_update(secret: &str, value: Option<&str>) -> SecretUpdate {
        SecretUpdate {
            secret: secret.into(),
            data: value.map(|value| [("k".to_owned(), value.to_owned())].into()),
        }
    }

    fn attempt(version: &str, is_rejected: bool) -> Attempt {
        Attempt {
            version: version.into(),
            is_rejected,
        }
    }

    fn pending(state: &SyncState) -> Vec<String> {
        state.pending().into_iter().map(|((_, name), _, _)| name).collect()
    }

    #[test]
    fn each_change_of_a_secret_or_its_source_is_synced_once() {
        let mut state = SyncState::default();
        state.apply_event(modified_event("a", "mail", "1"));
        state.apply_event(modified_event("b", "db", "2"));
        assert!(state.requested().iter().eq(["db", "mail"]));
        assert!(pending(&state).is_empty(), "no values have been received yet");
        state.apply_update(secret_update("mail", Some("YQ=="))).unwrap();
        assert_eq!(pending(&state), ["a"]);
        let a = ("default".to_owned(), "a".to_owned());
        state.record(a.clone(), &attempt("5", false));
        assert!(
            pending(&state).is_empty(),
            "nothing may be pending, even before the watch event arrives"
        );
        state.apply_event(modified_event("a", "mail", "5"));
        assert!(pending(&state).is_empty());
        state.apply_event(modified_event("a", "mail", "6"));
        assert_eq!(
            pending(&state),
            ["a"],
            "an externally modified secret must be pending again"
        );
        state.record(a.clone(), &attempt("6", true));
        assert!(pending(&state).is_empty(), "a rejected update must wait for its retry");
        state.retry_rejected();
        assert_eq!(pending(&state), ["a"]);
        state.record(a, &attempt("6", false));
        state.apply_update(secret_update("mail", None)).unwrap();
        assert_eq!(pending(&state), ["a"]);
        // Once the label is removed, the Secret is no longer tracked and the values are dropped.
        state.apply_event(Change::Deleted(
            secret("a", "mail", "7").metadata.into_response_partial(),
        ));
        assert!(state.requested().iter().eq(["db"]));
        assert!(pending(&state).is_empty() && state.values.is_empty());
        assert!(matches!(
            state.apply_update(secret_update("db", Some("no base64"))),
            Err(SyncError::Malformed)
        ));
    }

    #[test]
    fn sync_replaces_the_data_and_preserves_other_fields() {
        let values = |name: &str| Some(BTreeMap::from([(name.to_owned(), ByteString(b"v".to_vec()))]));
        let mut old = secret("a", "mail", "1");
        old.data = values("old");
        let new = desired_secret(&SecretScope::default(), &old, "mail", &values("new")).unwrap();
        assert_eq!((&new.data, &new.type_), (&values("new"), &old.type_));
        assert_eq!(
            desired_secret(&SecretScope::default(), &new, "mail", &values("new")),
            None
        );
        assert_eq!(
            desired_secret(&SecretScope::default(), &old, "other", &values("new")),
            None,
            "no update is expected for an object that requests a different secret"
        );
        let annotated = desired_secret(&SecretScope::default(), &new, "mail", &None).unwrap();
        assert_eq!(annotated.data, new.data, "the secret's data must be preserved");
        assert_eq!(annotated.annotations()[ERROR_ANNOTATION], NOT_FOUND_MESSAGE);
        assert_eq!(desired_secret(&SecretScope::default(), &annotated, "mail", &None), None);
        let recovered = desired_secret(&SecretScope::default(), &annotated, "mail", &values("new")).unwrap();
        assert!(!recovered.annotations().contains_key(ERROR_ANNOTATION));
    }
}
