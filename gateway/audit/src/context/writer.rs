//! Adds the audit events of a change to the transaction that makes the change.

use super::event::{self, Body};
use super::{AuditContext, ParsedRequest, changes};
use crate::budget::BYTES_PER_EVENT;
use crate::policy::{self, AuditLevel, AuditPolicy};
use hanse_api::Timestamp;
use hanse_api::access::Owner;
use hanse_api::audit_event::{AuditEvent, AuditUser};
use hanse_api::json;
use hanse_api::kinds::{ACCESS_KEYS, Audit, InProject, KindName, LOGIN_SESSIONS, OIDC_GRANTS, PASSWORDS};
use hanse_api::meta::Object;
use hanse_api::status::Details;
use hanse_apiserver::backend::Backend;
use hanse_apiserver::kind::Kind;
use hanse_apiserver::negotiation::Omitted;
use hanse_state::objects::{AuditAuthor, ObjectKey, Op, StoredObject};
use serde::de::IgnoredAny;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Kinds that a login creates and a logout changes. Their owner is the user who logged in or out.
const LOGIN_KINDS: [KindName; 3] = [ACCESS_KEYS, OIDC_GRANTS, LOGIN_SESSIONS];

/// Creates the audit events for the changes that a request makes.
pub struct AuditWriter {
    context: Arc<AuditContext>,
    backend: Backend,
    policy: AuditPolicy,
}

impl AuditWriter {
    /// Creates a writer for the request that `context` describes.
    pub fn new(context: Arc<AuditContext>, backend: Backend, policy: AuditPolicy) -> Arc<Self> {
        Arc::new(Self {
            context,
            backend,
            policy,
        })
    }

    /// Records the user who logs in or out, which an unauthenticated request reveals only through its writes.
    fn record_login_user(&self, ops: &[Op]) {
        let login_user = ops.iter().find_map(|op| match op {
            Op::Create { key, value } | Op::Update { key, value, .. }
                if LOGIN_KINDS.contains(&key.kind) && self.context.user_info().is_none() =>
            {
                let credential: Object<Owner, IgnoredAny> = json::from_slice(value).ok()?;
                Some(credential.spec.user).filter(|user| !user.is_empty())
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

    /// Returns the served kind of a stored object.
    fn served(&self, key: &ObjectKey) -> Option<&'static dyn Kind> {
        let kinds = self.backend.served_kinds.kinds.iter().copied();
        // A project is also served as a namespace, which has few of its fields.
        let serving = kinds.filter(|kind| *kind.stored_as() == key.kind);
        serving.min_by_key(|kind| (kind.info().is_alias, *kind.names() != key.kind))
    }

    /// Adds what `op` changes. The objects are compared unsealed, because each write seals a secret anew.
    fn add_changes(&self, event: &mut AuditEvent, op: &Op, replaced: &[(&ObjectKey, StoredObject)]) {
        if let Op::Update { key, value, .. } = op
            && let Some((_, old)) = replaced.iter().find(|(other, _)| *other == key)
            && let Some(kind) = self.served(key)
        {
            let open = |bytes: &[u8]| self.backend.present(kind, json::parse_stored(bytes).ok()?).ok();
            if let (Some(old), Some(new)) = (open(&old.value), open(value)) {
                changes::annotate(event, &key.kind, &old, &new);
            }
        }
    }

    /// Adds the bodies that `level` includes to the event of a change: the request body if the request names this
    /// object, and the stored object.
    fn add_bodies(&self, event: &mut AuditEvent, op: &Op, is_request_target: bool) {
        if event.level >= AuditLevel::Request
            && is_request_target
            && let Some(sent) = self.context.request_body.get()
        {
            Body::Request.set(event, sent.clone());
        }
        if event.level >= AuditLevel::RequestResponse
            && let Op::Create { value, .. } | Op::Update { value, .. } = op
        {
            let stored = json::parse_stored(value).map_err(|_| Omitted("not valid JSON".to_owned()));
            let stored = stored.and_then(|object| event::check_body(object, self.policy.max_body));
            Body::Response.set(event, stored);
        }
    }

    /// Builds the event of one write. `rule_level` is the level of the rule that matches the request, if one does.
    fn change_event(
        &self,
        op: &Op,
        replaced: &[(&ObjectKey, StoredObject)],
        parsed: &ParsedRequest,
        rule_level: Option<AuditLevel>,
        now: Timestamp,
    ) -> AuditEvent {
        let key = op.key();
        let request_info = parsed.info.as_ref().filter(|info| info.resource == key.kind.plural);
        let mut reference = event::stored_object(key);
        reference.uid = written_uid(op).unwrap_or_default();
        if let Some(info) = request_info {
            reference.subresource = event::bounded(&info.subresource);
        }

        // A change always has an event, regardless of the rules. Otherwise the hash chain would not cover it.
        let level = match rule_level {
            Some(level) if !policy::is_hidden(self.context.served_kinds, &key.kind) => level.max(AuditLevel::Metadata),
            _ => AuditLevel::Metadata,
        };

        let code = if matches!(op, Op::Create { .. }) { 201 } else { 200 };
        let mut event = event::build(&self.context, parsed, now).completed(code);
        event.level = level;
        event.object_ref = Some(reference);
        if let (None, Some(user)) = (self.context.user_info(), self.context.login_user.get()) {
            event.user = AuditUser::named(&event::bounded(user));
        }

        let is_request_target = request_info.is_some_and(|info| info.name.is_empty() || info.name == key.name);
        if is_request_target && parsed.verb == "delete" && matches!(op, Op::Delete { .. }) {
            // The response to a delete request is a Status that names the deleted object.
            let status = event.response_status.get_or_insert_default();
            status.status = "Success".into();
            status.details = Some(Details {
                name: key.name.clone(),
                group: key.kind.group.to_owned(),
                kind: key.kind.plural.to_owned(),
                ..Details::default()
            });
        }

        self.add_changes(&mut event, op, replaced);
        self.add_bodies(&mut event, op, is_request_target);
        event
    }
}

/// Returns the UID of the object that `op` creates or updates.
fn written_uid(op: &Op) -> Option<String> {
    match op {
        Op::Create { value, .. } | Op::Update { value, .. } => {
            let object = json::from_slice::<Object<IgnoredAny, IgnoredAny>>(value).ok()?;
            Some(event::bounded(&object.metadata.uid))
        }
        Op::Delete { .. } | Op::Overwrite { .. } | Op::Require { .. } | Op::RequireNone { .. } => None,
    }
}

impl AuditAuthor for AuditWriter {
    fn compares(&self, key: &ObjectKey) -> bool {
        key.kind.traits.audit != Audit::Never && self.served(key).is_some()
    }

    fn events(&self, ops: &[Op], replaced: &[(&ObjectKey, StoredObject)]) -> Vec<String> {
        let now = self.backend.clock.wall();
        let parsed = self.context.parse_request();
        self.record_login_user(ops);
        self.pay_for_history(ops);

        let rule_match = self.context.match_rule(&self.policy, &parsed);
        let rule_level = rule_match.map(|rule_match| rule_match.level);

        let is_audited = |op: &&Op| op.is_write() && op.key().kind.traits.audit != Audit::Never;
        let mut events = Vec::new();
        for op in ops.iter().filter(is_audited) {
            let event = self.change_event(op, replaced, &parsed, rule_level, now);
            self.context.spend();
            events.push(event::serialize_bounded(event));
        }

        if !events.is_empty() {
            self.context.has_change_events.store(true, Ordering::Relaxed);
        }
        events
    }

    fn start_event(&self) -> Option<String> {
        self.context
            .request_received_event(&self.policy, self.backend.clock.wall())
    }
}
