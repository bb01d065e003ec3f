//! Tells the caller what a write that reduces access has not reached (docs/design/access.md#what-a-revocation-reports).
//!
//! Every write of the management API passes one commit hook, so no kind and no subresource has to do anything for this.
//!
//! - `regions`: the regions whose servers have not confirmed the write.

mod regions;

use crate::state::GatewayState;
use async_trait::async_trait;
use hanse_api::json;
use hanse_api::kinds::{
    AGENT_KEYS, IDENTITY_PROVIDERS, KindName, REGIONS, REVOCATION_WARNING_AGENT, REVOKED_KEYS, SIGN_OUTS,
};
use hanse_auth::permission_changes::{affects_permissions, decides_permissions};
use hanse_state::objects::{CommitHook, ObjectError, Objects, Op};
use http::HeaderMap;
use http::header::{HeaderValue, WARNING};
use parking_lot::Mutex;
use regions::Revoked;
use serde_json::Value;
use std::sync::Arc;

/// What the commits of a request have revoked so far.
#[derive(Default)]
struct Record {
    revoked: Option<Revoked>,
    /// Revision of the last commit that has revoked anything.
    revision: i64,
}

/// The commit hook of one request, which records the commits that may reduce access.
pub(crate) struct Revocations {
    inner: Arc<dyn CommitHook>,
    record: Mutex<Record>,
}

impl Revocations {
    /// Creates a hook that commits through `inner`.
    pub(crate) fn new(inner: Arc<dyn CommitHook>) -> Self {
        Self {
            inner,
            record: Mutex::default(),
        }
    }

    /// Adds the warnings about the recorded commits to the headers of a response. It waits for the other servers.
    pub(crate) async fn add_warnings(&self, state: &GatewayState, headers: &mut HeaderMap) {
        let record = std::mem::take(&mut *self.record.lock());
        let Some(revoked) = record.revoked else {
            return;
        };

        for warning in regions::warnings(state, revoked, record.revision).await {
            let text = warning.replace('\\', "\\\\").replace('"', "\\\"");
            match HeaderValue::from_str(&format!("299 {REVOCATION_WARNING_AGENT} \"{text}\"")) {
                Ok(value) => _ = headers.append(WARNING, value),
                Err(error) => tracing::error!(%error, warning, "cannot send a warning"),
            }
        }
    }
}

#[async_trait]
impl CommitHook for Revocations {
    async fn commit(&self, objects: Objects, ops: Vec<Op>) -> Result<i64, ObjectError> {
        if objects.is_dry_run() {
            return self.inner.commit(objects, ops).await;
        }

        let mut revoked = None;
        for op in &ops {
            revoked = revoked.max(revoked_by(&objects, op).await?);
        }

        let revision = self.inner.commit(objects, ops).await?;
        if revoked.is_some() {
            let mut record = self.record.lock();
            record.revoked = record.revoked.max(revoked);
            record.revision = record.revision.max(revision);
        }
        Ok(revision)
    }
}

/// Returns what `op` may revoke. It must not be committed yet.
async fn revoked_by(objects: &Objects, op: &Op) -> Result<Option<Revoked>, ObjectError> {
    let kind = &op.key().kind;
    if [AGENT_KEYS, REVOKED_KEYS].contains(kind) {
        return Ok(op.is_write().then_some(Revoked::Peer));
    }
    if !decides_permissions(kind) && ![IDENTITY_PROVIDERS, REGIONS].contains(kind) {
        return Ok(None);
    }

    let may_reduce_access = match op {
        Op::Require { .. } | Op::RequireNone { .. } => false,
        Op::Create { .. } => *kind == SIGN_OUTS,
        Op::Delete { .. } | Op::Overwrite { .. } => true,
        Op::Update { key, value, expected } => {
            let old = objects.get_local(key).await?.filter(|old| old.revision == *expected);
            old.is_none_or(|old| update_may_reduce_access(kind, &old.value, value))
        }
    };
    Ok(may_reduce_access.then_some(Revoked::Access))
}

fn update_may_reduce_access(kind: &KindName, old: &[u8], new: &[u8]) -> bool {
    let (Ok(before), Ok(after)) = (json::from_slice::<Value>(old), json::from_slice::<Value>(new)) else {
        return true;
    };
    if before["metadata"]["deletionTimestamp"] != after["metadata"]["deletionTimestamp"] {
        return true;
    }

    if *kind == REGIONS {
        return after["spec"]["autonomySeconds"].as_u64() < before["spec"]["autonomySeconds"].as_u64();
    }
    affects_permissions(kind, Some(old), new)
}
