//! Adds the audit events of a change to the transaction that makes the change.

use super::AuditContext;
use super::event::{self, EventDetails, ObjectReference};
use crate::budget::BYTES_PER_EVENT;
use crate::policy::{self, AuditLevel, AuditPolicy, AuditStage};
use hanse_api::ObjectMeta;
use hanse_api::kinds::{ACCESS_KEYS, Audit, InProject, KindName, LOGIN_SESSIONS, OIDC_GRANTS, PASSWORDS};
use hanse_runtime::clock::SharedClock;
use hanse_state::objects::{AuditAuthor, Op};
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Kinds that a login creates and a logout changes. Their owner is the user who logged in or out.
const LOGIN_KINDS: [KindName; 3] = [ACCESS_KEYS, OIDC_GRANTS, LOGIN_SESSIONS];

/// Creates the audit events for the changes that a request makes.
pub struct AuditWriter {
    context: Arc<AuditContext>,
    clock: SharedClock,
    policy: AuditPolicy,
}

impl AuditWriter {
    /// Creates a writer for the request that `context` describes.
    pub fn new(context: Arc<AuditContext>, clock: SharedClock, policy: AuditPolicy) -> Arc<Self> {
        Arc::new(Self { context, clock, policy })
    }

    /// Records the user who logs in or out, which an unauthenticated request reveals only through its writes.
    fn record_login_user(&self, ops: &[Op]) {
        let login_user = ops.iter().find_map(|op| match op {
            Op::Create { key, value } | Op::Update { key, value, .. }
                if LOGIN_KINDS.contains(&key.kind) && self.context.user_info().is_none() =>
            {
                let key: StoredObject = serde_json::from_slice(value).ok()?;
                key.spec["user"]
                    .as_str()
                    .filter(|user| !user.is_empty())
                    .map(str::to_owned)
            }
            // A password that is set with a reset code is attributed to the password's user.
            Op::Create { key, .. } | Op::Update { key, .. }
                if key.kind == PASSWORDS && self.context.user_info().is_none() =>
            {
                Some(key.name.clone())
            }
            _ => None,
        });
        if let Some(login_user) = login_user {
            self.context.login_user.get_or_init(|| login_user);
        }
    }

    /// Pays for the history that `ops` leave in the store, beyond what their events pay for.
    fn pay_for_history(&self, ops: &[Op]) {
        for op in ops {
            if let Op::Create { key, value } | Op::Update { key, value, .. } = op {
                let is_routine = key.kind.traits.project == InProject::Ephemeral;
                let covered = if is_routine { 0 } else { BYTES_PER_EVENT };
                self.context.spend_bytes(value.len().saturating_sub(covered));
            }
        }
    }

    /// Adds the bodies that `level` includes to the event of a change: the request body if the request names this
    /// object, and the stored object.
    fn add_bodies(&self, event: &mut Value, level: AuditLevel, op: &Op, is_request_target: bool) {
        if level >= AuditLevel::Request
            && is_request_target
            && let Some(sent) = self.context.request_body.get()
        {
            event::attach_body(event, event::REQUEST_FIELD, sent.clone());
        }
        if level >= AuditLevel::RequestResponse
            && let Op::Create { value, .. } | Op::Update { value, .. } = op
        {
            let stored = serde_json::from_slice(value).map_err(|_| "not valid JSON".to_owned());
            let stored = stored.and_then(|object| event::check_body(object, self.policy.max_body));
            event::attach_body(event, event::RESPONSE_FIELD, stored);
        }
    }
}

/// The parts of a stored object that an event needs.
#[derive(Deserialize)]
struct StoredObject {
    #[serde(default)]
    metadata: ObjectMeta,
    #[serde(default)]
    spec: Value,
}

impl AuditAuthor for AuditWriter {
    fn events(&self, ops: &[Op]) -> Vec<String> {
        let now = self.clock.wall();
        let parsed = self.context.parse_request();
        let is_audited = |op: &&Op| op.is_write() && op.key().kind.traits.audit != Audit::Never;
        self.record_login_user(ops);
        self.pay_for_history(ops);
        let rule_level = self
            .context
            .match_rule(&self.policy, &parsed)
            .map(|rule_match| rule_match.level);
        let event = |op: &Op| {
            let object = match op {
                Op::Create { value, .. } | Op::Update { value, .. } => {
                    serde_json::from_slice::<StoredObject>(value).ok()
                }
                Op::Delete { .. } | Op::Require { .. } | Op::RequireNone { .. } => None,
            };
            let key = op.key();
            let mut reference = ObjectReference::from_object_key(key, object.map(|object| object.metadata.uid));
            let request_info = parsed.info.as_ref().filter(|info| info.resource == key.kind.plural);
            if let Some(info) = request_info {
                reference.subresource.clone_from(&info.subresource);
            }
            // A change always has an event, regardless of the rules. Otherwise the hash chain would not cover it.
            let level = match rule_level {
                Some(level) if !policy::is_hidden(self.context.registry, &key.kind) => level.max(AuditLevel::Metadata),
                _ => AuditLevel::Metadata,
            };
            let details = EventDetails {
                target: &parsed.target,
                verb: &parsed.verb,
                reference: Some(reference),
                stage: AuditStage::ResponseComplete,
                level,
                code: Some(if matches!(op, Op::Create { .. }) { 201 } else { 200 }),
                denial_reason: None,
                user: self.context.login_user.get().map(String::as_str),
            };
            let mut event = event::build(&self.context, &details, now);
            let is_request_target = request_info.is_some_and(|info| info.name.is_empty() || info.name == key.name);
            if is_request_target && parsed.verb == "delete" && matches!(op, Op::Delete { .. }) {
                // The response to a delete request is a Status that names the deleted object.
                event["responseStatus"]["status"] = "Success".into();
                event["responseStatus"]["details"] =
                    json!({ "name": key.name, "group": key.kind.group, "kind": key.kind.plural });
            }
            self.add_bodies(&mut event, level, op, is_request_target);
            self.context.spend();
            event::serialize_bounded(event)
        };
        let events: Vec<String> = ops.iter().filter(is_audited).map(event).collect();
        if !events.is_empty() {
            self.context.has_change_events.store(true, Ordering::Relaxed);
        }
        events
    }

    fn start_event(&self) -> Option<String> {
        self.context.request_received_event(&self.policy, self.clock.wall())
    }
}
