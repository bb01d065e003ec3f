//! Tests of the outbox and the dispatcher, with a real store and a receiver on loopback.

use crate::plan::MAX_PROJECT_BACKLOG;
use crate::{Dispatcher, RegionalOutbox, with_outbox};
use axum::extract::Path;
use hanse_api::kinds::{PLATFORM_NAMESPACE, VIRTUAL_CLUSTER_INSTANCES, WEBHOOK_DELIVERIES, WEBHOOKS};
use hanse_api::services::webhook::{SigningSecret, Webhook, WebhookStatus};
use hanse_base::clock::testing::PauseFreeClock;
use hanse_base::rng::SystemRng;
use hanse_base::supervisor::Supervisor;
use hanse_controller::{Fence, Manager, Regional, Scope, StepCtx, spool};
use hanse_crypto::seal::Sealer;
use hanse_net::http_client::{Guard, OutboundConfig};
use hanse_state::engine::{LogWriter, MemoryEngine, WriterOptions};
use hanse_state::objects::{ObjectKey, Objects, Op, Page, StoredObject};
use hanse_state::{GroupId, LocalStore, LocalStoreDeps, Store};
use hanse_telemetry::metrics::Registry;
use hanse_testkit::eventually;
use http::StatusCode;
use serde_json::{Value, json};
use std::sync::{Arc, Mutex};

struct Fixture {
    ctx: StepCtx,
    address: String,
    /// The tenant of each acknowledged event.
    received: Arc<Mutex<Vec<Value>>>,
    supervisor: Supervisor,
}

impl Fixture {
    /// Starts a receiver that never responds to the webhook `slow`, and rejects events of the tenant `rejected`.
    async fn new() -> Self {
        let supervisor = Supervisor::default();
        let clock = PauseFreeClock::shared();
        let rng = SystemRng::shared();
        let deps = LocalStoreDeps {
            writer: LogWriter::start(Arc::new(MemoryEngine::new()), WriterOptions::default()).unwrap(),
            clock: Arc::clone(&clock),
            rng: Arc::clone(&rng),
            supervisor: supervisor.clone(),
        };
        let store: Arc<dyn Store> = LocalStore::open(GroupId::MANAGEMENT, deps).unwrap();
        let ctx = StepCtx {
            objects: with_outbox(&Objects::new(Arc::clone(&store)), &clock, &rng),
            tenants: hanse_state::LocalKeySpaces::shared(store),
            sealer: Sealer::from_key(&[1; 32]).unwrap(),
            fence: Fence {
                scope: Scope::Fleet,
                token: 0,
            },
            clock,
            rng,
        };
        let received = Arc::<Mutex<Vec<Value>>>::default();
        let sink = Arc::clone(&received);
        let receive = move |Path(name): Path<String>, body: String| async move {
            if name == "slow" {
                std::future::pending::<()>().await;
            }
            let tenant = serde_json::from_str::<Value>(&body).unwrap()["data"]["tenant"].take();
            if tenant == "rejected" {
                return StatusCode::BAD_REQUEST;
            }
            sink.lock().unwrap().push(tenant);
            StatusCode::NO_CONTENT
        };
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let router = axum::Router::new().route("/{name}", axum::routing::post(receive));
        tokio::spawn(axum::serve(listener, router).into_future());
        Self {
            ctx,
            address,
            received,
            supervisor,
        }
    }

    fn start_dispatcher(&self) {
        let config = OutboundConfig {
            allow: vec![self.address.parse().unwrap()],
            deny: Vec::new(),
        };
        let guard = Guard::new(config, PauseFreeClock::shared());
        let unseal: crate::Unseal = Box::new(|stored: StoredObject| {
            Box::pin(async move { Ok(serde_json::from_slice(&stored.value).unwrap()) })
        });
        let mut manager = Manager::default();
        Dispatcher::register(&mut manager, guard, unseal, PauseFreeClock::shared(), &Registry::new());
        manager.start_with_lease(self.ctx.clone(), &self.supervisor);
    }

    async fn add_webhook(&self, namespace: &str, name: &str, events: &[&str]) {
        let url = format!("http://{}/{name}", self.address);
        let spec = json!({ "url": url, "secret": SigningSecret::from_key(&[1; 32]), "events": events });
        let value = json!({ "metadata": { "uid": name }, "spec": spec }).to_string().into();
        let key = ObjectKey::new(&WEBHOOKS, namespace, name);
        self.ctx.commit(vec![Op::Create { key, value }]).await.unwrap();
    }

    async fn stored(&self, name: &str) -> StoredObject {
        let key = ObjectKey::new(&WEBHOOKS, "p-a", name);
        self.ctx.objects.get(&key).await.unwrap().unwrap()
    }

    async fn status(&self, name: &str) -> WebhookStatus {
        serde_json::from_slice::<Webhook>(&self.stored(name).await.value)
            .unwrap()
            .status
    }

    /// Returns the namespace of each stored delivery.
    async fn deliveries(&self) -> Vec<String> {
        let list = self.ctx.objects.list(&WEBHOOK_DELIVERIES, None, Page::default()).await;
        list.unwrap().items.into_iter().map(|stored| stored.namespace).collect()
    }
}

fn ready(name: &str) -> Vec<Op> {
    let value = json!({ "metadata": { "name": name }, "status": { "phase": "Ready" } })
        .to_string()
        .into();
    let key = ObjectKey::new(&VIRTUAL_CLUSTER_INSTANCES, "p-a", name);
    vec![Op::Create { key, value }]
}

#[tokio::test]
async fn deliveries_commit_with_their_cause_and_only_for_subscribers() {
    let fixture = Fixture::new().await;
    fixture.add_webhook("p-a", "own", &["tenant.ready"]).await;
    fixture.add_webhook("p-a", "other-type", &["tenant.failed"]).await;
    fixture.add_webhook("p-ab", "other-project", &[]).await;
    fixture.add_webhook(PLATFORM_NAMESPACE, "all", &[]).await;
    let mut fenced = fixture.ctx.clone();
    fenced.fence.token = 1;
    fenced.commit(ready("web")).await.unwrap_err();
    assert!(fixture.deliveries().await.is_empty());
    fixture.ctx.commit(ready("web")).await.unwrap();
    assert_eq!(fixture.deliveries().await, ["p-a", PLATFORM_NAMESPACE]);
}

#[tokio::test]
async fn full_backlog_drops_the_oldest_and_the_rest_arrive_once_in_order() {
    let fixture = Fixture::new().await;
    fixture.add_webhook("p-a", "hook", &[]).await;
    let names = Vec::from_iter((0..MAX_PROJECT_BACKLOG + 70).map(|n| n.to_string()));
    for name in &names {
        fixture.ctx.commit(ready(name)).await.unwrap();
    }
    fixture.start_dispatcher();
    eventually("the backlog", async || {
        fixture.status("hook").await.delivered == MAX_PROJECT_BACKLOG as u64
    })
    .await
    .unwrap();
    assert_eq!(fixture.status("hook").await.dropped, 70);
    assert!(fixture.deliveries().await.is_empty());
    assert_eq!(*fixture.received.lock().unwrap(), names[70..]);
}

#[tokio::test]
async fn slow_receiver_and_rejected_event_delay_nothing_else() {
    let fixture = Fixture::new().await;
    fixture.add_webhook("p-a", "slow", &[]).await;
    fixture.add_webhook("p-a", "working", &[]).await;
    fixture.start_dispatcher();
    for name in ["rejected", "accepted"] {
        fixture.ctx.commit(ready(name)).await.unwrap();
    }
    eventually("the delivery", async || fixture.status("working").await.delivered == 1)
        .await
        .unwrap();
    assert_eq!(fixture.status("slow").await.last_attempt, None);

    // The backlog of a deleted webhook is removed.
    eventually("the deletion", async || {
        let key = ObjectKey::new(&WEBHOOKS, "p-a", "working");
        let expected = fixture.stored("working").await.revision;
        fixture.ctx.commit(vec![Op::Delete { key, expected }]).await.is_ok()
    })
    .await
    .unwrap();
    eventually("two deliveries", async || fixture.deliveries().await.len() == 2)
        .await
        .unwrap();
}

#[tokio::test]
async fn events_of_a_region_arrive_once_and_with_a_rising_sequence() {
    let management = Fixture::new().await;
    let region = Fixture::new().await;
    management.add_webhook("p-a", "hook", &[]).await;
    region.add_webhook("p-a", "hook", &[]).await;
    // They have the same UID, so these are changes of one tenant cluster.
    let names = ["a", "b", "c", "d"];
    for name in names {
        region.ctx.commit(ready(name)).await.unwrap();
    }
    let mut manager = Manager::regional(Regional {
        group: 2,
        region: "eu".into(),
        management: management.ctx.objects.clone(),
    });
    spool::register(&mut manager, RegionalOutbox, &Registry::new());
    manager.start_with_lease(region.ctx.clone(), &region.supervisor);
    eventually("the move", async || region.deliveries().await.is_empty())
        .await
        .unwrap();
    let moved = management.ctx.objects.list(&WEBHOOK_DELIVERIES, None, Page::default());
    assert!(moved.await.unwrap().items.is_sorted_by(|a, b| a.created < b.created));
    management.start_dispatcher();
    eventually("the delivery", async || management.deliveries().await.is_empty())
        .await
        .unwrap();
    assert_eq!(*management.received.lock().unwrap(), names);
}
