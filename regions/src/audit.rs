//! Audit events for changes that a server makes itself: bootstrap objects, enrolled agents, joined servers, and objects
//! that controllers create or delete.
//!
//! Status updates are not audited, because they only record state.
//!
//! The events in a regional registry, including those of gateways, move to the end of the management group's log.

use hanse_api::audit_event::{AuditEvent, AuditUser, ObjectReference};
use hanse_api::kinds::{AUDIT_EVENTS, Audit, ENROLMENT_TOKENS, JOIN_TOKENS, KindName};
use hanse_base::clock::SharedClock;
use hanse_base::rng::SharedRng;
use hanse_controller::StepCtx;
use hanse_controller::spool::Spool;
use hanse_shares::Holder;
use hanse_state::objects::{AuditAuthor, ObjectKey, Objects, Op, StoredObject};
use std::sync::Arc;

/// Maximum number of events that wait in a regional registry.
const MAX_UNSENT: u32 = 500_000;

#[derive(Clone)]
struct ServerAuthor {
    server: String,
    clock: SharedClock,
    rng: SharedRng,
}

/// Returns the audit author for changes made by `server` itself.
pub fn server_author(server: &str, clock: &SharedClock, rng: &SharedRng) -> Arc<dyn AuditAuthor> {
    Arc::new(ServerAuthor::new(server, clock, rng))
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
pub fn with_change_reason(ctx: &StepCtx, server: &str, verb: &str, key: &ObjectKey, reason: &str) -> StepCtx {
    let mut event = ServerAuthor::new(server, &ctx.clock, &ctx.rng).event(verb, key);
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
    fn new(server: &str, clock: &SharedClock, rng: &SharedRng) -> Self {
        Self {
            server: server.to_owned(),
            clock: Arc::clone(clock),
            rng: Arc::clone(rng),
        }
    }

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
                Op::Update { .. } | Op::Overwrite { .. } | Op::Require { .. } | Op::RequireNone { .. } => return None,
            };
            (key.kind.traits.audit == Audit::Always).then(|| self.event(verb, key).to_string())
        };
        ops.iter().filter_map(event).collect()
    }
}

/// The audit log of a regional registry.
#[derive(Clone)]
pub struct RegionalLog {
    author: ServerAuthor,
    limit: u32,
}

impl RegionalLog {
    /// Creates the spool with which `server` moves the events.
    pub fn new(server: &str, clock: &SharedClock, rng: &SharedRng) -> Self {
        let author = ServerAuthor::new(server, clock, rng);
        let limit = MAX_UNSENT;
        Self { author, limit }
    }
}

fn sequence(name: &str) -> u64 {
    name.parse().unwrap_or(0)
}

/// Returns the exact text of the event in an object from [`hanse_api::audit::Link::to_object`].
fn event_text(stored: &StoredObject) -> Option<&str> {
    let (_link, rest) = std::str::from_utf8(&stored.value).ok()?.split_once(r#","status":"#)?;
    rest.strip_suffix('}')
}

impl Spool for RegionalLog {
    const KIND: KindName = AUDIT_EVENTS;
    /// A flood must not push out the evidence of what preceded it.
    const KEEPS_FIRST: bool = true;

    fn limit(&self) -> i64 {
        self.limit.into()
    }

    fn holder(&self, record: &StoredObject) -> Holder {
        Holder::of_stored_event(&record.value)
    }

    /// Appends the events, and one that counts those which are missing before or among them.
    fn store(&self, management: &Objects, batch: &[StoredObject], previous: &str) -> (Objects, Vec<Op>) {
        let mut events = Vec::from_iter(batch.iter().filter_map(event_text).map(str::to_owned));
        let last = batch.last().map_or(0, |last| sequence(&last.name));
        let lost = last.saturating_sub(sequence(previous) + events.len() as u64);
        if lost > 0 {
            let mut event = self.author.event("discard", &ObjectKey::new(&AUDIT_EVENTS, "", ""));
            event.annotate(
                "hanse.dev/reason",
                format!("{lost} events of this server's region were lost"),
            );
            events.push(event.to_string());
        }
        (management.with_author(Arc::new(FixedAuthor(events))), Vec::new())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::kinds::{INTENTS, SERVERS, USERS, VIRTUAL_CLUSTER_INSTANCES};
    use hanse_base::clock::SystemClock;
    use hanse_base::rng::SystemRng;
    use hanse_controller::spool::Forwarder;
    use hanse_controller::{Fence, Regional, Scope};
    use hanse_crypto::seal::Sealer;
    use hanse_state::objects::Page;
    use serde_json::Value;

    /// A regional registry with the events 1 to `count`, and an empty management group.
    struct Logs {
        region: Objects,
        management: Objects,
    }

    impl Logs {
        async fn new(count: u64) -> Self {
            let region = crate::testing::objects();
            let management = crate::testing::objects();
            for number in 1..=count {
                let event = format!(r#"{{"number":{number},"status":{{}}}}"#);
                region.record_audit_events(vec![event]).await.unwrap();
            }
            Self { region, management }
        }

        /// Returns a forwarder that holds the lease if `token` is 0, and trims the log to 100 events.
        fn forwarder(&self, token: i64) -> Forwarder<RegionalLog> {
            let clock = SystemClock::shared();
            let rng = SystemRng::shared();
            let scope = Scope::Fleet;
            let author = ServerAuthor::new("eu-1", &clock, &rng);
            let ctx = StepCtx {
                objects: self.region.clone(),
                tenants: hanse_state::LocalKeySpaces::shared(Arc::clone(self.region.store())),
                sealer: Sealer::from_key(&[1; 32]).unwrap(),
                fence: Fence { scope, token },
                clock,
                rng,
            };
            let regional = Regional {
                group: 2,
                region: "eu".into(),
                management: self.management.clone(),
            };
            Forwarder::new(RegionalLog { author, limit: 100 }, ctx, &regional)
        }

        /// Verifies the management group's log, and returns the number of each event, or else its reason.
        async fn received(&self) -> Vec<Value> {
            let mut verifier = hanse_api::audit::Verifier::new(None, hanse_crypto::pki::sha256_hex);
            let list = self.management.list(&AUDIT_EVENTS, None, Page::default()).await;
            Vec::from_iter(list.unwrap().items.iter().map(|stored| {
                let object: Value = serde_json::from_slice(&stored.value).unwrap();
                verifier.verify_object(&object).unwrap();
                let reason = &object["status"]["annotations"]["hanse.dev/reason"];
                object["status"].get("number").unwrap_or(reason).clone()
            }))
        }
    }

    #[tokio::test]
    async fn regional_events_arrive_once_although_a_server_stops_between_the_two_commits() {
        let mut logs = Logs::new(200).await;
        logs.forwarder(1).forward().await.unwrap_err();
        assert_eq!(logs.received().await.len(), 63);
        let mut one = logs.forwarder(0);
        let mut other = logs.forwarder(0);
        let _either_may_conflict = tokio::join!(one.forward(), other.forward());
        one.forward().await.unwrap();
        assert_eq!(logs.received().await, Vec::from_iter(1..=200_u64));
        // A registry that was lost starts again at 1.
        logs.region = Logs::new(2).await.region;
        logs.forwarder(0).forward().await.unwrap();
        assert_eq!(logs.received().await[199..], [200_u64, 1, 2]);
    }

    #[tokio::test]
    async fn full_regional_log_keeps_its_oldest_events_and_reports_the_loss() {
        let logs = Logs::new(300).await;
        logs.forwarder(0).trim().await.unwrap();
        logs.forwarder(0).forward().await.unwrap();
        let mut received = logs.received().await;
        assert_eq!(received.pop().unwrap(), "209 events of this server's region were lost");
        assert_eq!(received, Vec::from_iter((1..=90_u64).chain([300])));
    }

    #[tokio::test]
    async fn flood_in_a_cut_off_region_does_not_discard_the_events_of_another_project() {
        let logs = Logs::new(0).await;
        for (namespace, numbers) in [("p-hostile", 1..=200_u64), ("p-shop", 201..=220)] {
            for number in numbers {
                let event = format!(r#"{{"number":{number},"objectRef":{{"namespace":"{namespace}"}}}}"#);
                logs.region.record_audit_events(vec![event]).await.unwrap();
            }
        }

        logs.forwarder(0).trim().await.unwrap();
        logs.forwarder(0).forward().await.unwrap();
        let mut received = logs.received().await;
        received.retain(Value::is_number);
        assert_eq!(received, Vec::from_iter((1..=71_u64).chain(201..=220)));
    }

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
