//! Audit events for changes that a server makes itself: bootstrap objects, enrolled agents, joined servers, and objects
//! that controllers create or delete.
//!
//! Status updates are not audited, because they only record state.

use hanse_api::audit_event::{AuditEvent, AuditUser, ObjectReference};
use hanse_api::kinds::{Audit, ENROLMENT_TOKENS, JOIN_TOKENS};
use hanse_controller::StepCtx;
use hanse_runtime::clock::SharedClock;
use hanse_runtime::rng::SharedRng;
use hanse_state::objects::{AuditAuthor, ObjectKey, Op, StoredObject};
use std::sync::Arc;

struct ServerAuthor {
    server: String,
    clock: SharedClock,
    rng: SharedRng,
}

/// Returns the audit author for changes made by `server` itself.
pub fn server_author(server: &str, clock: &SharedClock, rng: &SharedRng) -> Arc<dyn AuditAuthor> {
    Arc::new(ServerAuthor {
        server: server.to_owned(),
        clock: Arc::clone(clock),
        rng: Arc::clone(rng),
    })
}

/// Author whose events do not depend on the operations.
struct FixedAuthor(Vec<String>);

impl AuditAuthor for FixedAuthor {
    fn events(&self, _ops: &[Op], _replaced: &[(&ObjectKey, StoredObject)]) -> Vec<String> {
        self.0.clone()
    }
}

/// Returns a context for one commit, which is audited as the deletion of `key` by `server` for `reason`.
pub(crate) fn with_deletion_reason(ctx: &StepCtx, server: &str, key: &ObjectKey, reason: &str) -> StepCtx {
    with_change_reason(ctx, server, "delete", key, reason)
}

/// Returns a context for one commit, which is audited as `verb` on `key` by `server` for `reason`.
pub(crate) fn with_change_reason(ctx: &StepCtx, server: &str, verb: &str, key: &ObjectKey, reason: &str) -> StepCtx {
    let author = ServerAuthor {
        server: server.to_owned(),
        clock: Arc::clone(&ctx.clock),
        rng: Arc::clone(&ctx.rng),
    };
    let mut event = author.event(verb, key);
    event.annotate("hanse.dev/reason", reason);
    StepCtx {
        objects: ctx.objects.with_author(Arc::new(FixedAuthor(vec![event.to_string()]))),
        ..ctx.clone()
    }
}

/// Returns a context for a commit that only completes what an earlier audit event has recorded.
pub(crate) fn already_audited(ctx: &StepCtx) -> StepCtx {
    StepCtx {
        objects: ctx.objects.with_author(Arc::new(FixedAuthor(Vec::new()))),
        ..ctx.clone()
    }
}

impl ServerAuthor {
    fn event(&self, verb: &str, key: &ObjectKey) -> AuditEvent {
        let name = format!("system:hanse:server:{}", self.server);
        let user = AuditUser::in_groups(&name, vec!["system:hanse:servers".into()]);
        let object = ObjectReference::new(&key.kind, &key.namespace, &key.name);
        let code = if verb == "create" { 201 } else { 200 };
        AuditEvent::new(self.rng.uuid(), user, verb, object, self.clock.wall()).completed(code)
    }
}

impl AuditAuthor for ServerAuthor {
    fn events(&self, ops: &[Op], _replaced: &[(&ObjectKey, StoredObject)]) -> Vec<String> {
        let event = |op: &Op| {
            let (verb, key) = match op {
                Op::Create { key, .. } => ("create", key),
                Op::Delete { key, .. } => ("delete", key),
                // A token is updated when an agent enrols or a server joins with it.
                Op::Update { key, .. } if [ENROLMENT_TOKENS, JOIN_TOKENS].contains(&key.kind) => ("update", key),
                Op::Update { .. } | Op::Require { .. } | Op::RequireNone { .. } => return None,
            };
            (key.kind.traits.audit == Audit::Always).then(|| self.event(verb, key).to_string())
        };
        ops.iter().filter_map(event).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::kinds::{AUDIT_EVENTS, INTENTS, KindName, SERVERS, USERS, VIRTUAL_CLUSTER_INSTANCES};
    use hanse_runtime::clock::SystemClock;
    use hanse_runtime::rng::SystemRng;
    use serde_json::Value;

    #[test]
    fn creations_and_deletions_are_audited_but_status_updates_are_not() {
        let author = server_author("eu-1", &SystemClock::shared(), &SystemRng::shared());
        let key = |kind: &KindName| {
            let namespace = if kind.namespaced { "p-a" } else { "" };
            ObjectKey::new(kind, namespace, "x")
        };
        let value = bytes::Bytes::from_static(b"{}");
        let create = |kind: &KindName| Op::Create {
            key: key(kind),
            value: value.clone(),
        };
        let update = |kind: &KindName| Op::Update {
            key: key(kind),
            value: value.clone(),
            expected: 1,
        };
        let delete = |kind: &KindName| Op::Delete {
            key: key(kind),
            expected: 1,
        };
        let events = author.events(
            &[
                create(&USERS),
                update(&VIRTUAL_CLUSTER_INSTANCES),
                delete(&VIRTUAL_CLUSTER_INSTANCES),
                create(&INTENTS),
                // Not audited, because trimming the audit log would then make it grow.
                delete(&AUDIT_EVENTS),
                update(&ENROLMENT_TOKENS),
                create(&SERVERS),
                update(&JOIN_TOKENS),
                // Not audited: a server updates its own addresses at every start.
                update(&SERVERS),
            ],
            &[],
        );
        let read = |event: &String| {
            let event: Value = serde_json::from_str(event).unwrap();
            let text = |pointer: &str| {
                event
                    .pointer(pointer)
                    .and_then(Value::as_str)
                    .unwrap_or_default()
                    .to_owned()
            };
            assert_eq!(text("/user/username"), "system:hanse:server:eu-1");
            [text("/verb"), text("/objectRef/resource"), text("/objectRef/namespace")].join(" ")
        };
        let audited: Vec<String> = events.iter().map(read).collect();
        assert_eq!(
            audited,
            [
                "create users ",
                "delete virtualclusterinstances p-a",
                "update enrolmenttokens ",
                "create servers ",
                "update jointokens "
            ]
        );
    }
}
