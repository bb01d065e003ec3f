//! Dependencies of the API server: the object registry, caches, clock, RNG and live server status.

use super::burst::EncodeCache;
use super::{object, sealed};
use crate::authn::activity::ActivityTracker;
use crate::directory::{LookupCache, RbacCache};
use crate::kinds::{Kind, api_version};
use crate::named::SubjectIndex;
use crate::oidc::Oidc;
use crate::parts::ClusterStatus;
use crate::passwords::Passwords;
use bytes::Bytes;
use hanse_api::kinds::KindName;
use hanse_api::status::{Cause, Details, Reason, Status};
use hanse_runtime::clock::{SharedClock, timeout};
use hanse_runtime::rng::SharedRng;
use hanse_runtime::seal::Sealer;
use hanse_state::StoreError;
use hanse_state::objects::{AuditAuthor, ObjectError, Objects, StoredObject};
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;

/// Maximum wait for this server to apply a revision that the client has seen on another server.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval at which the applied revision is polled.
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Shared dependencies of all API server handlers.
#[derive(Clone)]
pub(crate) struct Backend {
    pub(crate) objects: Objects,
    pub(crate) clock: SharedClock,
    pub(crate) rng: SharedRng,
    /// Seals secrets before they enter the Raft log.
    pub(crate) sealer: Sealer,
    pub(crate) cluster_status: Arc<dyn ClusterStatus>,
    /// SHA-256 of the installation's CA certificate, for enrolment tokens.
    pub(crate) ca_sha256: String,
    /// The installation's CA certificates in PEM, for kubeconfigs and agents.
    pub(crate) ca_pem: String,
    /// Cache of teams and roles.
    pub(crate) rbac: RbacCache,
    /// Cache from a tenant cluster's project and name to its host cluster and its ID.
    pub(crate) hosts: LookupCache<(String, String)>,
    /// Index from subjects to the objects that name them.
    pub(crate) subject_index: SubjectIndex,
    /// Cache of recently encoded watch events.
    pub(crate) encode_cache: EncodeCache,
    /// Last use of each access key.
    pub(crate) activity: ActivityTracker,
    /// Login configuration, if login is enabled.
    pub(crate) oidc: Option<Arc<Oidc>>,
    /// Password verifier.
    pub(crate) passwords: Passwords,
}

impl Backend {
    /// Returns a backend whose writes carry audit events from `author`.
    pub(crate) fn with_author(&self, author: Arc<dyn AuditAuthor>) -> Self {
        let mut audited = self.clone();
        audited.objects = self.objects.with_author(author);
        audited
    }

    /// Decodes a stored object and sets its `resourceVersion`.
    pub(crate) fn parse(stored: &StoredObject) -> Result<Value, Box<Status>> {
        let mut value: Value = serde_json::from_slice(&stored.value).map_err(|e| Self::decode_error(stored, &e))?;
        object::meta_mut(&mut value).insert("resourceVersion".into(), stored.revision.to_string().into());
        Ok(value)
    }

    /// Returns the 500 error for an undecodable stored object.
    pub(crate) fn decode_error(stored: &StoredObject, error: &serde_json::Error) -> Box<Status> {
        let StoredObject { namespace, name, .. } = stored;
        let message = format!("the stored object {namespace}/{name} cannot be read: {error}");
        Box::new(Status::new(Reason::InternalError, message))
    }

    /// Returns a backend that discards all writes, for dry runs.
    pub(crate) fn dry_run(&self) -> Self {
        let mut dry = self.clone();
        dry.objects = self.objects.dry_run();
        dry
    }

    /// Converts the result of [`Backend::parse`] into the form that clients see.
    pub(crate) fn present(&self, kind: &dyn Kind, parsed: Value) -> Result<Value, Box<Status>> {
        sealed::open(self, kind, parsed).map(|object| kind.present(object))
    }

    /// Encodes an object for storage. An alias is converted to its stored kind.
    pub(crate) fn encode(&self, kind: &dyn Kind, object: &Value) -> Result<Bytes, Box<Status>> {
        let stored = kind.stored_as();
        if stored == kind.names() {
            return sealed::encode(self, kind, object);
        }
        let mut object = kind.to_stored(object.clone());
        object["apiVersion"] = api_version(stored).into();
        object["kind"] = stored.kind.into();
        sealed::encode(self, kind, &object)
    }

    /// Waits until this server has applied `revision`.
    pub(crate) async fn wait_for_revision(&self, revision: i64) -> Result<(), Box<Status>> {
        let store = self.objects.store();
        let wait = async {
            while store.revision() < revision {
                self.clock.sleep(CATCH_UP_POLL_INTERVAL).await;
            }
        };
        timeout(self.clock.as_ref(), CATCH_UP_TIMEOUT, wait)
            .await
            .map_err(|_| too_large_version(revision, store.revision()))
    }

    /// Fails with 409 if any object of `kind` satisfies `uses`. The error message starts with `prefix`.
    pub(crate) async fn ensure_unused(
        &self,
        kind: &KindName,
        prefix: &str,
        uses: impl Fn(&Value) -> bool + Send,
    ) -> Result<(), Box<Status>> {
        let mut pages = self.objects.pager(kind, None);
        while let Some(list) = pages.next().await.map_err(|e| registry_error(&e))? {
            for stored in &list.items {
                if uses(&Self::parse(stored)?) {
                    let namespaced = if stored.namespace.is_empty() {
                        String::new()
                    } else {
                        format!("{}/", stored.namespace)
                    };
                    let message = format!("{prefix} ({namespaced}{}); delete them first", stored.name);
                    return Err(Box::new(Status::new(Reason::Conflict, message)));
                }
            }
        }
        Ok(())
    }
}

/// Returns the 504 error by which client-go recognizes that it is ahead of the server. The wording must match
/// Kubernetes.
fn too_large_version(requested: i64, current: i64) -> Box<Status> {
    let details = Details {
        causes: vec![Cause {
            reason: "ResourceVersionTooLarge".into(),
            message: "Too large resource version".into(),
            field: String::new(),
        }],
        retry_after_seconds: Some(1),
        ..Details::default()
    };
    let message = format!("Timeout: Too large resource version: {requested}, current: {current}");
    Box::new(Status::new(Reason::Timeout, message).with_details(details))
}

/// Converts a registry error into an API error.
pub(crate) fn registry_error(error: &ObjectError) -> Box<Status> {
    let status = match error {
        ObjectError::PreconditionFailed { .. } => {
            Status::new(Reason::Conflict, "the object has been modified; please try again")
        }
        ObjectError::InvalidKey(_) | ObjectError::MissingRevision(_) => {
            Status::new(Reason::BadRequest, error.to_string())
        }
        ObjectError::Store(error) => store_error(error),
    };
    Box::new(status)
}

fn store_error(error: &StoreError) -> Status {
    match error {
        StoreError::Compacted { .. } => expired(),
        StoreError::FutureRevision { current } => *too_large_version(current.saturating_add(1), *current),
        StoreError::TooLarge => Status::new(
            Reason::RequestEntityTooLarge,
            "Request entity too large: the object does not fit the store",
        ),
        StoreError::Overloaded => {
            Status::new(Reason::TooManyRequests, "the store is overloaded; try again later").retry_after(1)
        }
        // The request was never proposed, so a retry is safe for every verb.
        StoreError::NoLeader => Status::new(
            Reason::ServiceUnavailable,
            "the control plane has no leader now (no quorum); try again",
        )
        .retry_after(1),
        StoreError::Restoring(_) | StoreError::LevelTooLow { .. } => {
            Status::new(Reason::ServiceUnavailable, error.to_string()).retry_after(5)
        }
        StoreError::LeaderChanged | StoreError::Timeout | StoreError::Stopped => {
            let message = format!(
                "the store did not confirm the request: {error}; check whether it took effect before you retry"
            );
            Status::new(Reason::Timeout, message)
        }
        other => {
            tracing::error!(error = %other, "store request failed");
            Status::new(Reason::InternalError, format!("the store failed: {other}"))
        }
    }
}

/// Returns the 410 error for a compacted revision.
pub(crate) fn expired() -> Status {
    Status::new(
        Reason::Expired,
        "The resourceVersion for the provided list or watch is too old.",
    )
}
