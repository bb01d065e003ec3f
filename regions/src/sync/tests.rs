//! Tests of the merge, and of the sync between two stores. They play the part of all other controllers.

use std::sync::Arc;
use std::time::Duration;

use hanse_api::access::grantors::{Grantors, Tokens, UNKNOWN};
use hanse_api::kinds::{self, KindName, NODE_CLAIMS, PROVIDER_RECORDS, TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::loss::{Loss, REQUEST_REJECTED};
use hanse_api::tenants::sleep::{Client, SleepType, WakeCause, fall_asleep, wake};
use hanse_controller::{Fence, Manager, ObjectRef, Regional, Scope, StepCtx};
use hanse_runtime::clock::testing::PauseFreeClock;
use hanse_runtime::rng::{Rng, SeededRng, SystemRng};
use hanse_runtime::seal::Sealer;
use hanse_runtime::supervisor::Supervisor;
use hanse_state::objects::{ObjectKey, Objects, Op, Page, retry_on_conflict};
use serde_json::{Value, json};

use super::kinds::Rule;
use super::merge::{Versions, plan};
use super::view::{Item, Job, MANAGEMENT, Mode, REGION, Unit};
use crate::cache::ManagementCache;
use crate::testing::{START, objects, open_groups, vci};
use hanse_fakes::{FaultyStore, LinkState};

/// Makes the first `commits` of the two commits of a merge, and returns true if there was anything to write.
fn merge(rule: Rule, base: &mut Value, sides: &mut [Value; 2], commits: usize) -> bool {
    let [region, management] = &*sides;
    let planned = plan(
        rule,
        Versions {
            base,
            management,
            region,
        },
        false,
        START,
    );
    let has_writes = planned.iter().any(|one| one.object.is_some() || one.base.is_some());
    for (side, writes) in sides.iter_mut().zip(planned).take(commits) {
        *side = writes.object.unwrap_or_else(|| side.take());
        *base = writes.base.unwrap_or_else(|| base.take());
    }
    has_writes
}

/// Returns the value that a field has after a merge, from its last common value and its values on both sides.
type Resolve = fn(u64, [u64; 2]) -> u64;

fn prefer(winner: usize, common: u64, values: [u64; 2]) -> u64 {
    if values[winner] == common {
        values[1 - winner]
    } else {
        values[winner]
    }
}

/// Returns fields with the winners that `docs/design/0071-regional-autonomy.md` names.
fn contested_fields(rule: Rule) -> Vec<(&'static str, Resolve)> {
    let management: Resolve = |common, values| prefer(MANAGEMENT, common, values);
    let region: Resolve = |common, values| prefer(REGION, common, values);
    let only_management: Resolve = |_, values| values[MANAGEMENT];
    let higher: Resolve = |common, values| prefer(REGION, common, values).max(prefer(MANAGEMENT, common, values));
    let in_spec = |resolve| if rule == Rule::Merged { resolve } else { only_management };

    vec![
        ("/metadata/labels/a", management),
        ("/metadata/labels/b", management),
        ("/spec/a", in_spec(region)),
        ("/spec/power", in_spec(management)),
        ("/spec/epoch", in_spec(higher)),
        ("/status/conditions/0/n", region),
        ("/status/conditions/1/n", region),
        ("/status/placement/cluster", region),
        ("/status/placement/requestedCluster", management),
        ("/status/store/a", management),
    ]
}

#[test]
fn interrupted_merges_converge_and_undo_only_writes_that_lose_a_conflict() {
    let initial = json!({
        "metadata": { "labels": { "a": 0, "b": 0 } },
        "spec": { "a": 0, "power": 0, "epoch": 0 },
        "status": {
            "conditions": [{ "type": "A", "n": 0 }, { "type": "B", "n": 0 }],
            "placement": { "cluster": 0, "requestedCluster": 0 },
            "store": { "a": 0 },
        },
    });

    for seed in 0..200 {
        let rng = SeededRng::new(seed);
        let below = |limit: usize| (rng.unit() * limit as f64) as usize;
        let rule = [Rule::Merged, Rule::MergedStatus][seed as usize % 2];
        let fields = contested_fields(rule);

        let mut base = Value::Null;
        let mut sides = [Value::Null, initial.clone()];
        merge(rule, &mut base, &mut sides, 2);
        let mut common = initial.clone();

        for _ in 0..40 {
            // With three values, fields often conflict, and often return to an earlier value.
            for _ in 0..below(8) {
                let (path, _) = fields[below(fields.len())];
                *sides[below(2)].pointer_mut(path).unwrap() = below(3).into();
            }

            let mut expected = initial.clone();
            for (path, resolve) in &fields {
                let read = |object: &Value| object.pointer(path).unwrap().as_u64().unwrap();
                *expected.pointer_mut(path).unwrap() = resolve(read(&common), sides.each_ref().map(read)).into();
            }

            // The link fails before the first commit, between the two, or not at all.
            let commits = below(3);
            let is_news_for_region = sides[REGION] != expected;
            merge(rule, &mut base, &mut sides, commits);
            if commits == 0 {
                continue;
            }

            assert_eq!(sides[REGION], expected, "seed {seed}");
            if commits == 2 {
                assert_eq!(sides[MANAGEMENT], expected, "seed {seed}");
                assert!(!merge(rule, &mut base, &mut sides, 2), "seed {seed}");
            }

            // If the only write was the one that failed, the merge has left no trace.
            if is_news_for_region || sides[MANAGEMENT] == expected {
                common.clone_from(&sides[MANAGEMENT]);
            }
        }
    }
}

#[test]
fn latest_sleep_or_wake_counts_as_a_whole_unless_the_sleep_is_locked() {
    let at = |seconds| START.plus(Duration::from_secs(seconds));
    for (kind, requested_at, is_asleep) in [
        (SleepType::Forced, 5, false),
        (SleepType::Forced, 30, true),
        (SleepType::ForcedDuration, 5, true),
    ] {
        let (mut copy, mut own) = (vci("a"), vci("a"));
        fall_asleep(&mut copy, kind, None, at(requested_at));
        fall_asleep(&mut own, SleepType::Inactivity, None, at(10));
        wake(&mut own, WakeCause::Request, Client::default(), at(20));
        own.status.online = true;
        let mut sides = [json!(own), json!(copy)];
        merge(Rule::MergedStatus, &mut json!(vci("a")), &mut sides, 2);
        let VirtualClusterInstance { metadata, status, .. } = hanse_api::json::decode(&sides[REGION]).unwrap();
        assert_eq!((status.is_asleep(), status.online), (is_asleep, !is_asleep));
        assert_eq!(metadata, if is_asleep { copy.metadata } else { own.metadata });
        assert!(status.sleep.last_activity == Some(at(20)) && !status.sleep.is_stopped());
    }
}

#[test]
fn tenant_is_autonomous_from_its_arrival_in_the_region_until_its_recall() {
    let tenant = json!({ "metadata": { "uid": "a" }, "status": { "store": { "delegation": { "group": 2 } } } });
    let (mut base, mut sides) = (Value::Null, [Value::Null, tenant]);
    for (recalled_at, expected) in [(None, None), (None, Some(true)), (Some(START), None)] {
        sides[MANAGEMENT]["status"]["store"]["delegation"]["recalledAt"] = json!(recalled_at);
        merge(Rule::MergedStatus, &mut base, &mut sides, 2);
        assert_eq!(sides[MANAGEMENT]["status"]["store"]["autonomous"].as_bool(), expected);
    }
}

#[test]
fn claim_that_got_a_machine_while_its_copy_was_deleted_is_released() {
    let mut sides = [json!({ "metadata": { "finalizers": ["machine"] } }), Value::Null];
    merge(Rule::Merged, &mut json!({ "metadata": {} }), &mut sides, 2);
    assert!(
        sides
            .iter()
            .all(|claim| claim["metadata"]["deletionTimestamp"].is_string())
    );
}

#[test]
fn each_occurrence_of_an_event_is_counted_once() {
    let event = |uid: &str, count: u32| json!({ "metadata": { "uid": uid }, "involvedObject": {}, "count": count });
    let mut sides = [Value::Null, event("a", 5)];
    for (uid, count, total) in [("b", 1, 6), ("b", 3, 8), ("c", 1, 9), ("c", 1, 9)] {
        sides[REGION] = event(uid, count);
        merge(Rule::Event, &mut Value::Null, &mut sides, 2);
        assert_eq!(sides[MANAGEMENT]["count"], total);
    }
    assert!(sides[REGION].is_null());
}

fn key(kind: &KindName, name: &str) -> ObjectKey {
    ObjectKey::new(kind, if kind.namespaced { "p-default" } else { "" }, name)
}

async fn get(objects: &Objects, kind: &KindName, name: &str) -> (Value, Option<i64>) {
    let stored = objects.get(&key(kind, name)).await.unwrap();
    stored.map_or((Value::Null, None), |it| {
        (serde_json::from_slice(&it.value).unwrap(), Some(it.revision))
    })
}

/// Patches or creates an object whose UID is its name.
async fn patch(objects: &Objects, kind: &KindName, name: &str, patch: Value) -> i64 {
    let attempt = || async {
        let (mut object, revision) = get(objects, kind, name).await;
        hanse_api::json::merge(&mut object, &json!({ "metadata": { "name": name, "uid": name } }));
        hanse_api::json::merge(&mut object, &patch);
        objects.commit(vec![Op::put(key(kind, name), &object, revision)?]).await
    };
    retry_on_conflict(attempt).await.unwrap()
}

/// Waits until the objects of `kind` have these names.
async fn until(objects: &Objects, kind: &KindName, names: &[&str]) {
    for _ in 0..6000 {
        let list = objects.list(kind, None, Page::default()).await.unwrap();
        if Vec::from_iter(list.items.iter().map(|item| item.name.as_str())) == names {
            return;
        }
        PauseFreeClock::shared().sleep(Duration::from_millis(5)).await;
    }
    panic!("the {} are not {names:?}", kind.plural);
}

fn inspector(objects: &Objects) -> hanse_nodes::Inspector {
    hanse_nodes::Inspector {
        objects: objects.clone(),
        tenants: hanse_state::LocalKeySpaces::shared(objects.store().clone()),
        clusters: None,
        clock: PauseFreeClock::shared(),
    }
}

async fn start(objects: &Objects, mut manager: Manager, supervisor: &Supervisor) {
    let cache = manager.cache(ManagementCache::default());
    super::register(
        &mut manager,
        &cache,
        &Default::default(),
        Arc::new(|_: &ObjectRef| false),
        inspector(objects),
    );
    manager.start_with_lease(lease(objects).await, supervisor);
}

async fn lease(objects: &Objects) -> StepCtx {
    let (rng, scope) = (SystemRng::shared(), Scope::Fleet);
    let token = patch(objects, &kinds::REGION_LEASES, scope.lease_name(), json!({})).await;
    StepCtx {
        objects: objects.clone(),
        tenants: hanse_state::LocalKeySpaces::shared(objects.store().clone()),
        sealer: Sealer::from_key(&Sealer::generate(rng.as_ref())).unwrap(),
        fence: Fence { scope, token },
        clock: PauseFreeClock::shared(),
        rng,
    }
}

async fn add_machine(objects: &Objects, name: &str) {
    // Unknown fields must not hide a claim from the sync.
    let spec = json!({ "vClusterRef": "a", "tenant": 1, "delegation": 1 });
    patch(objects, &NODE_CLAIMS, name, json!({ "spec": spec })).await;
    patch(objects, &PROVIDER_RECORDS, &format!("p.state.{name}"), json!({})).await;
}

/// Delegates a tenant cluster that has the machine `old`, and cuts off its region, which replaces that with `new`.
async fn diverged(supervisor: &Supervisor) -> (Objects, Objects, Arc<FaultyStore>) {
    let (management, region) = (objects(), objects());
    let group = json!({ "spec": { "region": "eu" }, "status": { "id": 2, "established": true } });
    let host = json!({ "spec": { "region": "eu" }, "status": { "agentVersion": "test" } });
    let record = json!({ "spec": { "group": 2, "region": "eu", "generation": 1 } });
    let store = json!({ "spec": { "tenant": "a", "cluster": "eu", "group": 2 } });
    let tenant = json!({ "status": { "store": { "region": "eu" } } });
    for (kind, name, object) in [
        (kinds::PROJECTS, "default", json!({})),
        (kinds::STORE_GROUPS, "eu", group),
        (kinds::CLUSTERS, "eu", host),
        (kinds::REGIONAL_REGISTRIES, "2", record),
        (TENANT_STORES, "a", store),
        (VIRTUAL_CLUSTER_INSTANCES, "a", tenant),
    ] {
        patch(&management, &kind, name, object).await;
    }
    add_machine(&management, "old").await;
    let link = FaultyStore::new(management.store().clone(), Arc::default());
    let regional = Regional {
        group: 2,
        region: "eu".into(),
        management: Objects::new(link.clone()),
    };
    start(&management, Manager::default(), supervisor).await;
    start(&region, Manager::regional(regional), supervisor).await;
    until(&region, &TENANT_STORES, &["a"]).await;
    link.set(LinkState::Partitioned);
    for (kind, name) in [(NODE_CLAIMS, "old"), (PROVIDER_RECORDS, "p.state.old")] {
        let (key, expected) = (key(&kind, name), get(&region, &kind, name).await.1.unwrap());
        region.commit(vec![Op::Delete { key, expected }]).await.unwrap();
    }
    add_machine(&region, "new").await;
    (management, region, link)
}

#[tokio::test]
async fn deleted_tenant_returns_with_the_machines_that_it_got_in_a_partition() {
    let supervisor = Supervisor::default();
    let (management, region, link) = diverged(&supervisor).await;
    let deleted = json!({ "metadata": { "deletionTimestamp": START } });
    patch(&management, &VIRTUAL_CLUSTER_INSTANCES, "a", deleted).await;
    link.set(LinkState::Open);
    for kind in [TENANT_STORES, NODE_CLAIMS, PROVIDER_RECORDS, kinds::MERGE_BASES] {
        until(&region, &kind, &[]).await;
    }
    until(&management, &kinds::MERGE_BASES, &[]).await;
    until(&management, &NODE_CLAIMS, &["new"]).await;
    until(&management, &PROVIDER_RECORDS, &["p.state.new"]).await;
    assert!(get(&management, &TENANT_STORES, "a").await.0["spec"]["delegation"].is_null());
}

#[tokio::test]
async fn registry_that_was_written_off_is_replaced_by_the_copies() {
    let supervisor = Supervisor::default();
    let (management, region, link) = diverged(&supervisor).await;
    let raised = json!({ "spec": { "generation": 2, "holder": 0 } });
    patch(&management, &kinds::REGIONAL_REGISTRIES, "2", raised).await;
    link.set(LinkState::Open);
    until(&region, &NODE_CLAIMS, &["old"]).await;
    until(&region, &PROVIDER_RECORDS, &["p.state.old"]).await;
    assert!(get(&region, &TENANT_STORES, "a").await.0["spec"]["epoch"].as_u64() > Some(0));
    let grantors = Grantors::of(&get(&management, &VIRTUAL_CLUSTER_INSTANCES, "a").await.0);
    let issued_at = |time| Tokens::Requested {
        account: "a/b".into(),
        issued: (time, time),
    };
    for tokens in [issued_at(1), Tokens::InSecrets("a".into())] {
        assert_eq!(grantors.of_tokens(&tokens)[0].name(), UNKNOWN);
    }
    assert!(grantors.of_tokens(&issued_at(i64::MAX)).is_empty());
}

/// Returns both versions of the tenant cluster once a request is rejected, is applied, or has ended the delegation.
async fn until_decided(management: &Objects, region: &Objects, is_applied: impl Fn(&Value) -> bool) -> (Value, Value) {
    for _ in 0..6000 {
        let copy = get(management, &VIRTUAL_CLUSTER_INSTANCES, "a").await.0;
        let own = get(region, &VIRTUAL_CLUSTER_INSTANCES, "a").await.0;
        let is_back = copy["status"]["store"]["delegation"].is_null();
        if copy.to_string().contains("was not applied") || is_applied(&own) || is_back {
            return (copy, own);
        }
        PauseFreeClock::shared().sleep(Duration::from_millis(5)).await;
    }
    panic!("the request has not reached the region");
}

#[tokio::test]
async fn delayed_request_applies_only_if_its_confirmation_covers_the_machines_of_the_region() {
    let values = "privateNodes: {enabled: true, autoNodes: [{provider: p, dynamic: [{name: other}]}]}";
    let sleep = json!({ "status": { "sleep": { "sleepingSince": START, "sleepType": SleepType::Forced } } });
    let pools = json!({ "spec": { "template": { "helmRelease": { "values": values } } } });
    let restore = json!({ "status": { "restore": { "id": "r", "phase": "Verifying" } } });
    let known = Loss {
        machines: vec!["old".into()],
        ..Loss::default()
    };
    let unknown = Loss {
        is_incomplete: true,
        ..Loss::default()
    };
    assert!(known.is_covered_by(&known.fingerprint()));
    for (name, request, path) in [
        ("sleep", sleep, "/status/sleep/sleepingSince"),
        ("pools", pools, "/spec/template/helmRelease/values"),
        ("restore", restore, "/status/restore/phase"),
    ] {
        for (confirmed, applies) in [(&Loss::default(), false), (&known, false), (&unknown, true)] {
            let (supervisor, kind) = (Supervisor::default(), &VIRTUAL_CLUSTER_INSTANCES);
            let (management, region, link) = diverged(&supervisor).await;
            let claim = json!({ "spec": { "providerRef": "p" }, "status": { "tenantUID": "a", "pool": "workers" } });
            patch(&region, &NODE_CLAIMS, "new", claim).await;
            patch(&region, kind, "a", json!({ "metadata": { "namespace": "p-default" } })).await;
            if name == "restore" {
                // A restore keeps the machines, but workloads that cannot be read count as a loss.
                patch(
                    &region,
                    &kinds::NODE_OBSERVATIONS,
                    "a",
                    json!({ "spec": { "nodes": 1 } }),
                )
                .await;
            }
            let store = json!({ "confirmedLoss": { name: confirmed.fingerprint() } });
            patch(&management, kind, "a", json!({ "status": { "store": store } })).await;
            patch(&management, kind, "a", request.clone()).await;
            link.set(LinkState::Open);
            let (copy, own) =
                until_decided(&management, &region, |own| own.pointer(path) == request.pointer(path)).await;
            assert_eq!(copy.pointer(path) == request.pointer(path), applies, "{copy}");
            assert_eq!(copy.to_string().contains("was not applied"), !applies, "{copy}");
            // A restore takes the tenant cluster back.
            if name != "restore" {
                assert_eq!(own.pointer(path), copy.pointer(path), "{own}");
                assert_eq!(own.to_string().contains(REQUEST_REJECTED), !applies, "{own}");
            }
        }
    }
}

#[tokio::test]
async fn tenant_is_taken_back_on_request_and_that_fences_grants() {
    let supervisor = Supervisor::default();
    let (management, region, link) = diverged(&supervisor).await;
    let needed =
        json!({ "spec": { "undelegatedUntil": PauseFreeClock::shared().wall().plus(Duration::from_secs(3600)) } });
    patch(&management, &TENANT_STORES, "a", needed).await;
    link.set(LinkState::Open);
    until(&region, &TENANT_STORES, &[]).await;
    let fences = management.list(&kinds::QUOTA_GUARDS, None, Page::default()).await;
    assert_eq!(fences.unwrap().items.len(), 1);
    let expired = json!({ "spec": { "undelegatedUntil": "2001-01-01T00:00:00Z" } });
    patch(&management, &TENANT_STORES, "a", expired).await;
    until(&region, &TENANT_STORES, &["a"]).await;
}

#[tokio::test]
async fn grant_that_is_on_its_way_at_a_take_back_is_returned_too() {
    let groups = [hanse_state::GroupId::MANAGEMENT, hanse_state::GroupId(2)];
    let [management, region] = open_groups(&PauseFreeClock::shared(), &SystemRng::shared(), groups).map(Objects::new);
    for side in [&management, &region] {
        let record = json!({ "spec": { "group": 2, "region": "eu", "generation": 1 } });
        patch(side, &kinds::REGIONAL_REGISTRIES, "2", record).await;
    }
    let (name, pods) = ("compute.2.1", json!({ "pods": "3000000000" }));
    patch(
        &region,
        &kinds::ALLOWANCE_REPORTS,
        name,
        json!({ "spec": { "used": { "pods": "3" } } }),
    )
    .await;
    let written = patch(&region, &TENANT_STORES, "a", json!({})).await;
    let tenant = ObjectRef::new("p-default", "a");
    let job = Job {
        unit: Unit::Tenant(tenant.clone()),
        mode: Mode::Erase,
        revisions: [written, management.revision().await.unwrap()],
        shared: 1,
        items: vec![Item {
            key: (super::kinds::STORE, tenant),
            revisions: [written, 0],
            is_taken: [false; 2],
            is_orphan: false,
        }],
    };
    let (ctx, inspector) = (lease(&region).await, inspector(&region));
    let regional = Regional {
        group: 2,
        region: "eu".into(),
        management,
    };
    let link = super::link::Link::open(&ctx, &regional, Arc::new(|_: &ObjectRef| false), &inspector);
    let (link, mut settled) = (link.await.unwrap(), Default::default());
    link.applied.send_replace([i64::MAX; 2]);
    let arrives_late = async {
        for _ in (0..6000).take_while(|_| link.mirrored.receiver_count() == 0) {
            ctx.clock.sleep(Duration::from_millis(5)).await;
        }
        patch(
            &region,
            &kinds::ALLOWANCE_GRANTS,
            name,
            json!({ "spec": { "granted": pods } }),
        )
        .await;
        link.mirrored.send_replace(job.shared);
    };
    let (erased, ()) = tokio::join!(Box::pin(super::copy::run(&link, &job, &mut settled)), arrives_late);
    erased.unwrap();
    assert_eq!(
        get(&region, &kinds::ALLOWANCE_REPORTS, name).await.0["spec"]["returned"],
        pods
    );
}
