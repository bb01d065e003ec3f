//! Tells the caller what a write that reduces access has not reached (docs/design/access.md#what-a-revocation-reports).
//!
//! Every write of the management API passes one commit hook, so no kind and no subresource has to do anything for this.
//! A repeated revocation commits nothing, and is recognized by its request instead.
//!
//! - `regions`: the regions whose servers have not confirmed the write.
//! - `tenants`: what remains in the tenant clusters to which someone has lost access.

mod regions;
mod tenants;

use crate::state::GatewayState;
use async_trait::async_trait;
use hanse_api::access::Principal;
use hanse_api::json;
use hanse_api::kinds::{
    AGENT_KEYS, CLUSTER_ROLE_TEMPLATES, IDENTITY_PROVIDERS, KindName, REGIONS, REVOCATION_WARNING_AGENT, REVOKED_KEYS,
    SERVERS, SIGN_OUTS, TEAMS, USERS,
};
use hanse_apiserver::query::Query;
use hanse_apiserver::request_info::RequestInfo;
use hanse_auth::permission_changes::{Tenants, affects_permissions, changes_rights, decides_permissions};
use hanse_state::objects::{CommitHook, ObjectError, ObjectKey, Objects, Op};
use http::HeaderMap;
use http::header::{HeaderValue, WARNING};
use parking_lot::Mutex;
use regions::Revoked;
use serde_json::Value;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The commits of a request that may have reduced access.
struct Record {
    revoked: Revoked,
    /// Revision before the first of them.
    before: i64,
    /// Revision of the last.
    last: i64,
    /// The objects whose change or deletion may have ended access to tenant clusters.
    keys: Vec<ObjectKey>,
}

/// The commit hook of one request, which records the commits that may reduce access.
pub(crate) struct Revocations {
    inner: Arc<dyn CommitHook>,
    /// True once the request has tried any commit, even as a dry run.
    has_commits: AtomicBool,
    record: Mutex<Option<Record>>,
}

impl Revocations {
    /// Creates a hook that commits through `inner`.
    pub(crate) fn new(inner: Arc<dyn CommitHook>) -> Self {
        Self {
            inner,
            has_commits: AtomicBool::new(false),
            record: Mutex::default(),
        }
    }

    /// Adds the warnings about the recorded commits to the response for `caller`. It waits for the other servers.
    pub(crate) async fn add_warnings(&self, state: &GatewayState, caller: &Principal, headers: &mut HeaderMap) {
        let Some(record) = self.record.lock().take() else {
            return;
        };

        // This also waits until the local replica has the commits, which the next step reads.
        let mut warnings = regions::warnings(state, record.revoked, record.last).await;

        let keys = record.keys.iter();
        if keys
            .clone()
            .any(|key| [TEAMS, CLUSTER_ROLE_TEMPLATES].contains(&key.kind))
        {
            state.context.authorizer.rbac().invalidate();
        }
        let affected = keys.filter_map(|key| Tenants::depending_on(&key.kind, &key.namespace, &key.name));
        let affected = BTreeSet::from_iter(affected);
        warnings.extend(tenants::warnings(state, caller, affected, record.before).await);
        append_warnings(headers, warnings);
    }

    /// Adds the warnings about regions if the request has changed nothing, because it may repeat a revocation.
    pub(crate) async fn add_earlier_warnings(
        &self,
        state: &GatewayState,
        info: &RequestInfo,
        query: &Query,
        headers: &mut HeaderMap,
    ) {
        if self.has_commits.load(Ordering::Relaxed) || query.non_empty("dryRun").is_some() {
            return;
        }
        if let Some((revoked, revision)) = earlier_revocation(state, info).await {
            append_warnings(headers, regions::warnings(state, revoked, revision).await);
        }
    }
}

#[async_trait]
impl CommitHook for Revocations {
    async fn commit(&self, objects: Objects, ops: Vec<Op>) -> Result<i64, ObjectError> {
        self.has_commits.store(true, Ordering::Relaxed);
        if objects.is_dry_run() {
            return self.inner.commit(objects, ops).await;
        }

        let mut revoked = None;
        let mut keys = Vec::new();
        for op in &ops {
            if let Some(by_op) = revoked_by(&objects, op).await? {
                revoked = revoked.max(Some(by_op));
                if !is_edit_of_profile(&objects, op).await? {
                    keys.push(op.key().clone());
                }
            }
        }

        let revision = self.inner.commit(objects, ops).await?;
        if let Some(revoked) = revoked {
            let mut locked = self.record.lock();
            let record = locked.get_or_insert(Record {
                revoked,
                before: revision - 1,
                last: revision,
                keys: Vec::new(),
            });
            record.revoked = record.revoked.max(revoked);
            record.last = record.last.max(revision);
            record.keys.extend(keys);
        }
        Ok(revision)
    }
}

fn append_warnings(headers: &mut HeaderMap, warnings: Vec<String>) {
    for warning in warnings {
        let text = warning.replace('\\', "\\\\").replace('"', "\\\"");
        match HeaderValue::from_str(&format!("299 {REVOCATION_WARNING_AGENT} \"{text}\"")) {
            Ok(value) => {
                headers.append(WARNING, value);
            }
            Err(error) => tracing::error!(%error, warning, "cannot send a warning"),
        }
    }
}

/// Returns true if a write to an object of `kind` can reduce access through the gateway.
fn can_reduce_access(kind: &KindName) -> bool {
    decides_permissions(kind) || [IDENTITY_PROVIDERS, REGIONS].contains(kind)
}

/// Returns what an earlier request like `info` may have revoked, and a revision that includes it.
async fn earlier_revocation(state: &GatewayState, info: &RequestInfo) -> Option<(Revoked, i64)> {
    let objects = &state.deps.objects;
    let kinds = state.context.backend.served_kinds;
    let kind = kinds.find(&info.group, &info.version, &info.resource)?.stored_as();
    if *kind == SERVERS && info.subresource == "compromise" {
        return Some((Revoked::Peer, objects.store().revision()));
    }

    let is_change = matches!(info.verb.as_str(), "update" | "patch" | "delete") && info.subresource.is_empty();
    if !is_change || info.name.is_empty() || !can_reduce_access(kind) {
        return None;
    }

    // The request has read the object, so the local replica has its last change or its deletion.
    let key = ObjectKey::new(kind, &info.namespace, &info.name);
    let revision = match objects.get_local(&key).await {
        Ok(Some(stored)) => stored.revision,
        // This revision is an upper bound in any case.
        Ok(None) | Err(_) => objects.store().revision(),
    };
    Some((Revoked::Access, revision))
}

/// Returns what `op` may revoke. It must not be committed yet.
async fn revoked_by(objects: &Objects, op: &Op) -> Result<Option<Revoked>, ObjectError> {
    let kind = &op.key().kind;
    if [AGENT_KEYS, REVOKED_KEYS].contains(kind) {
        return Ok(op.is_write().then_some(Revoked::Peer));
    }
    if !can_reduce_access(kind) {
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

/// Returns true if `op` updates a user without changing their rights. It must not be committed yet.
async fn is_edit_of_profile(objects: &Objects, op: &Op) -> Result<bool, ObjectError> {
    let Op::Update { key, value, expected } = op else {
        return Ok(false);
    };
    if key.kind != USERS {
        return Ok(false);
    }

    let old = objects.get_local(key).await?.filter(|old| old.revision == *expected);
    Ok(old.is_some_and(|old| !changes_rights(&old.value, value)))
}

fn update_may_reduce_access(kind: &KindName, old: &[u8], new: &[u8]) -> bool {
    let Ok(before) = json::from_slice::<Value>(old) else {
        return true;
    };
    let Ok(after) = json::from_slice::<Value>(new) else {
        return true;
    };

    // A planned rotation is not among these, because the previous keys stay valid until a controller retires them.
    let mut revoking_fields = [
        "/metadata/deletionTimestamp",
        "/status/requestedCredentials/compromised",
    ]
    .into_iter();
    if revoking_fields.any(|field| before.pointer(field) != after.pointer(field)) {
        return true;
    }

    if *kind == REGIONS {
        return after["spec"]["autonomySeconds"].as_u64() < before["spec"]["autonomySeconds"].as_u64();
    }
    affects_permissions(kind, Some(old), new)
}
