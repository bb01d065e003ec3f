//! Tests of the sync between two stores. They play the part of all other controllers.

use std::sync::Arc;
use std::time::Duration;

use hanse_api::access::holders::{CredentialsChange, Holder};
use hanse_api::kinds::{self, KindName, NODE_CLAIMS, PROVIDER_RECORDS, TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::nodes::NodeProvider;
use hanse_api::services::restore::{RestorePhase, RestoreStatus};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::cut_off;
use hanse_api::tenants::home;
use hanse_api::tenants::loss::Loss;
use hanse_api::tenants::request::TenantRequest;
use hanse_api::tenants::sleep::{Client, SleepType, WakeCause, fall_asleep, wake};
use hanse_base::clock::testing::PauseFreeClock;
use hanse_base::rng::SystemRng;
use hanse_base::supervisor::Supervisor;
use hanse_controller::{Fence, Manager, ObjectRef, Regional, Scope, StepCtx};
use hanse_crypto::seal::Sealer;
use hanse_state::objects::{ObjectKey, Objects, Op, Page, retry_on_conflict};
use serde_json::{Value, json};

use super::job::{Action, Item, Job, Mode};
use super::side::Sides;
use super::view::{Key, Unit};
use crate::cache::ManagementCache;
use crate::testing::{START, objects, open_groups, vci};
use hanse_fakes::{FaultyStore, LinkState};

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
    let rng = SystemRng::shared();
    let scope = Scope::Fleet;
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
    let management = objects();
    let region = objects();
    let group = json!({ "spec": { "region": "eu" }, "status": { "id": 2, "established": true } });
    let host = json!({ "spec": { "region": "eu" }, "status": { "agentVersion": "test" } });
    let record = json!({ "spec": { "group": 2, "region": "eu", "generation": 1 } });
    let store = json!({ "spec": { "tenant": "a", "cluster": "eu", "group": 2 } });
    let tenant = json!({ "metadata": { "namespace": "p-default" }, "status": { "store": { "region": "eu" } } });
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
        let key = key(&kind, name);
        let expected = get(&region, &kind, name).await.1.unwrap();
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
    for kind in [TENANT_STORES, NODE_CLAIMS, PROVIDER_RECORDS, kinds::CLAIM_RECEIPTS] {
        until(&region, &kind, &[]).await;
    }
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
    let tenant = get(&management, &VIRTUAL_CLUSTER_INSTANCES, "a").await.0;
    assert!(tenant["status"]["issuedCredentials"]["notBefore"].is_string());
}

#[tokio::test]
async fn write_off_starts_the_limits_on_inactivity_again() {
    let supervisor = Supervisor::default();
    let (management, region, link) = diverged(&supervisor).await;
    let (before, _) = get(&management, &VIRTUAL_CLUSTER_INSTANCES, "a").await;
    assert!(before["status"]["sleep"]["lastActivity"].is_null());

    let raised = json!({ "spec": { "generation": 2, "holder": 0 } });
    patch(&management, &kinds::REGIONAL_REGISTRIES, "2", raised).await;
    link.set(LinkState::Open);
    until(&region, &NODE_CLAIMS, &["old"]).await;

    let (after, _) = get(&management, &VIRTUAL_CLUSTER_INSTANCES, "a").await;
    assert!(after["status"]["sleep"]["lastActivity"].is_string(), "{after}");
}

#[tokio::test]
async fn request_for_a_claim_is_not_repeated_at_the_next_handover() {
    let supervisor = Supervisor::default();
    let (management, region, link) = diverged(&supervisor).await;
    let report = json!({ "condition": hanse_api::Condition::yes("Outdated", "Reported", ""), "time": START });
    let requests = json!({ "pending": [{ "number": 1, "request": { "report": report } }] });
    patch(
        &management,
        &NODE_CLAIMS,
        "old",
        json!({ "status": { "requests": requests } }),
    )
    .await;

    let raised = json!({ "spec": { "generation": 2, "holder": 0 } });
    patch(&management, &kinds::REGIONAL_REGISTRIES, "2", raised).await;
    link.set(LinkState::Open);

    let is_answered = |claim: &Value| claim["status"]["requests"]["answered"] == 1;
    let claim = until_object(&region, &NODE_CLAIMS, "old", is_answered).await;
    assert!(!claim.to_string().contains("Outdated"), "{claim}");
}

/// Waits until an object satisfies `condition`, and returns it.
async fn until_object(objects: &Objects, kind: &KindName, name: &str, condition: impl Fn(&Value) -> bool) -> Value {
    for _ in 0..6000 {
        let (object, _) = get(objects, kind, name).await;
        if condition(&object) {
            return object;
        }
        PauseFreeClock::shared().sleep(Duration::from_millis(5)).await;
    }
    panic!("{} is not as expected", get(objects, kind, name).await.0);
}

async fn remove(objects: &Objects, kind: &KindName, name: &str) {
    let attempt = || async {
        let expected = get(objects, kind, name).await.1.unwrap();
        let key = key(kind, name);
        objects.commit(vec![Op::Delete { key, expected }]).await
    };
    retry_on_conflict(attempt).await.unwrap();
}

async fn submit(management: &Objects, request: TenantRequest) {
    let tenants = management.api::<VirtualClusterInstance>().within("p-default");
    let attempt = || async {
        let mut tenant = tenants.get("a").await?;
        home::submit(&mut tenant, None, request.clone());
        management.commit(vec![tenant.update()?]).await
    };
    retry_on_conflict(attempt).await.unwrap();
}

/// Returns the management group's tenant cluster, once it has the region's answers.
async fn answered(management: &Objects) -> VirtualClusterInstance {
    let is_answered = |copy: &Value| copy["status"]["requests"]["pending"].is_null();
    let copy = until_object(management, &VIRTUAL_CLUSTER_INSTANCES, "a", is_answered).await;
    hanse_api::json::decode(&copy).unwrap()
}

fn sleep_request(confirmed: &Loss) -> TenantRequest {
    TenantRequest::Sleep {
        time: START,
        sleep_type: SleepType::Forced,
        seconds: 0,
        confirmed_loss: confirmed.fingerprint(),
    }
}

fn loss_of(machine: &str) -> Loss {
    Loss {
        machines: vec![machine.into()],
        ..Loss::default()
    }
}

fn any_loss() -> Loss {
    Loss {
        is_incomplete: true,
        ..Loss::default()
    }
}

/// Returns losses that a user may have confirmed in the partition, and whether each covers the machine `new`.
fn confirmations() -> [(Loss, bool); 3] {
    [(Loss::default(), false), (loss_of("old"), false), (any_loss(), true)]
}

/// Like [`diverged`], with the machine `new` in a pool.
async fn diverged_with_pool(supervisor: &Supervisor) -> (Objects, Objects, Arc<FaultyStore>) {
    let (management, region, link) = diverged(supervisor).await;
    let claim = json!({ "spec": { "providerRef": "p" }, "status": { "tenantUID": "a", "pool": "workers" } });
    patch(&region, &NODE_CLAIMS, "new", claim).await;
    (management, region, link)
}

#[tokio::test]
async fn delayed_sleep_applies_only_if_its_confirmation_covers_the_machines_of_the_region() {
    for (confirmed, applies) in confirmations() {
        let supervisor = Supervisor::default();
        let (management, region, link) = diverged_with_pool(&supervisor).await;
        submit(&management, sleep_request(&confirmed)).await;
        link.set(LinkState::Open);

        let copy = answered(&management).await;
        assert_eq!(copy.status.is_asleep(), applies);
        assert_eq!(copy.metadata.annotations.is_empty(), !applies);
        assert_eq!(json!(copy).to_string().contains("was not applied"), !applies);

        let (own, _) = get(&region, &VIRTUAL_CLUSTER_INSTANCES, "a").await;
        assert_eq!(own["status"]["sleep"]["sleepingSince"].is_string(), applies);
    }
}

#[tokio::test]
async fn renewed_sleep_keeps_the_confirmation_of_the_one_that_waits() {
    let supervisor = Supervisor::default();
    let (management, _region, link) = diverged_with_pool(&supervisor).await;
    submit(&management, sleep_request(&any_loss())).await;
    submit(&management, sleep_request(&Loss::default())).await;
    link.set(LinkState::Open);

    assert!(answered(&management).await.status.is_asleep());
}

#[tokio::test]
async fn delayed_restore_fails_unless_its_confirmation_covers_the_workloads_of_the_region() {
    for (confirmed, applies) in confirmations() {
        let supervisor = Supervisor::default();
        let (management, region, link) = diverged_with_pool(&supervisor).await;
        // A restore keeps the machines, but workloads that cannot be read count as a loss.
        patch(
            &region,
            &kinds::NODE_OBSERVATIONS,
            "a",
            json!({ "spec": { "nodes": 1 } }),
        )
        .await;

        let request = TenantRequest::Restore {
            restore: Box::<RestoreStatus>::default(),
            confirmed_loss: confirmed.fingerprint(),
        };
        submit(&management, request).await;
        link.set(LinkState::Open);

        let restore = answered(&management).await.status.restore.unwrap();
        assert_eq!(restore.phase == RestorePhase::Verifying, applies);
        assert_eq!(restore.message.contains("was not applied"), !applies);
    }
}

#[tokio::test]
async fn rejected_pools_leave_the_spec_alone_and_apply_once_they_are_confirmed() {
    let values = "privateNodes: {enabled: true, autoNodes: [{provider: p, dynamic: [{name: other}]}]}";
    let change = json!({ "spec": { "template": { "helmRelease": { "values": values } } } });
    let request = |confirmed: &Loss| TenantRequest::ApplyPools {
        confirmed_loss: confirmed.fingerprint(),
    };

    let supervisor = Supervisor::default();
    let (management, _region, link) = diverged_with_pool(&supervisor).await;
    patch(&management, &VIRTUAL_CLUSTER_INSTANCES, "a", change.clone()).await;

    for (confirmed, applies) in confirmations() {
        submit(&management, request(&confirmed)).await;
        link.set(LinkState::Open);

        let copy = answered(&management).await;
        assert_eq!(copy.status.held_definition.is_none(), applies);
        assert_eq!(json!(copy).to_string().contains("was not applied"), !applies);
        assert_eq!(
            get(&management, &VIRTUAL_CLUSTER_INSTANCES, "a").await.0["spec"],
            change["spec"]
        );
    }
}

/// Returns both versions of a tenant cluster right after its handover.
fn handed_over() -> (Box<VirtualClusterInstance>, Box<VirtualClusterInstance>) {
    let mut tenant = vci("a");
    tenant.status.store.delegation = Some(Default::default());
    (super::tenant::received(&tenant), Box::new(tenant))
}

async fn exchange(
    own: &VirtualClusterInstance,
    copy: &VirtualClusterInstance,
) -> super::kinds::Versions<Box<VirtualClusterInstance>> {
    let (next, _) = super::tenant::exchange(&inspector(&objects()), own, copy)
        .await
        .unwrap();
    next
}

#[tokio::test]
async fn request_is_carried_out_once_when_it_arrives_whatever_the_clocks_say() {
    let later = START.plus(Duration::from_secs(3600));
    let (mut own, mut copy) = handed_over();
    home::submit(&mut copy, None, sleep_request(&any_loss()));
    fall_asleep(&mut own, SleepType::Inactivity, None, later);
    wake(&mut own, WakeCause::Request, Client::default(), later);

    own = exchange(&own, &copy).await.region;
    assert!(own.status.is_asleep());

    // The answer is lost, and the region wakes it before the next exchange.
    wake(&mut own, WakeCause::Request, Client::default(), START);
    let next = exchange(&own, &copy).await;
    assert_eq!(next.region, own);
    assert!(!next.management.status.is_asleep() && !next.management.status.requests.is_pending());
}

#[tokio::test]
async fn late_request_counts_from_its_arrival() {
    let used_in_region = START.plus(Duration::from_secs(10 * 3600));
    let (mut own, mut copy) = handed_over();
    fall_asleep(&mut copy, SleepType::Inactivity, None, START);
    own.status.sleep.last_activity = Some(used_in_region);
    fall_asleep(&mut own, SleepType::Inactivity, None, used_in_region);

    // With an earlier time, the tenant cluster would look idle, and could be deleted automatically.
    let late_wake = TenantRequest::Wake(Client::default().wake(WakeCause::Request, START));
    home::submit(&mut copy, None, late_wake);
    let mut next = exchange(&own, &copy).await;
    assert!(next.region.status.sleep.last_activity >= Some(used_in_region));

    let late_sleep = TenantRequest::Sleep {
        time: START,
        sleep_type: SleepType::ForcedDuration,
        seconds: 60,
        confirmed_loss: any_loss().fingerprint(),
    };
    home::submit(&mut next.management, None, late_sleep);
    let next = exchange(&next.region, &next.management).await;
    assert!(next.region.status.sleep.forced_until > Some(used_in_region));
}

#[tokio::test]
async fn change_of_something_else_leaves_held_pools_alone() {
    let (mut own, mut copy) = handed_over();
    own.status.held_definition = Some(Box::default());
    copy.spec.template.get_or_insert_default().helm_release.values = "policies: {}".into();

    let next = exchange(&own, &copy).await;
    assert_eq!(next.region.spec, copy.spec);
    assert_eq!(next.region.status.held_definition, own.status.held_definition);
}

#[tokio::test]
async fn neither_registry_changes_the_part_of_the_other() {
    let (mut own, mut copy) = handed_over();
    for (tenant, writer) in [(&mut own, "region"), (&mut copy, "management")] {
        tenant.spec.description = writer.into();
        tenant.status.store.error = writer.into();
        tenant.status.placement.cluster = writer.into();
    }

    let next = exchange(&own, &copy).await;
    assert_eq!(next.region, next.management);
    assert_eq!(next.management.spec, copy.spec);
    assert_eq!(next.management.status.store.error, "management");
    assert_eq!(next.management.status.placement, own.status.placement);
}

#[tokio::test]
async fn tenant_is_autonomous_from_its_arrival_in_the_region_until_its_recall() {
    let (own, copy) = handed_over();
    let mut copy = exchange(&own, &copy).await.management;
    assert!(copy.status.store.autonomous);

    copy.status.store.delegation.get_or_insert_default().recalled_at = Some(START);
    assert!(!exchange(&own, &copy).await.management.status.store.autonomous);
}

#[tokio::test]
async fn late_cut_off_covers_what_the_region_has_issued_and_keeps_the_holders_of_both_sides() {
    let holder = |user: &str| {
        let mut holder = Holder::default();
        holder.subject.user = user.to_owned();
        holder
    };
    let (mut own, mut copy) = handed_over();
    cut_off::add_holders(&mut own, Some(2), &[holder("ann")]).unwrap();
    cut_off::submit(&mut copy, None, CredentialsChange::cut_off(Default::default(), "test"));
    cut_off::add_holders(&mut copy, None, &[holder("bob")]).unwrap();
    assert!(cut_off::is_pending(&copy, Some(&own)));

    let next = exchange(&own, &copy).await;
    assert!(!cut_off::is_pending(&copy, Some(&next.region)) && !cut_off::is_pending(&next.management, None));
    let credentials = &next.management.status.issued_credentials;
    assert!(credentials.not_before > Some(START));
    assert_eq!(credentials.holders, [holder("ann"), holder("bob")]);
}

#[test]
fn quarantine_from_the_region_is_reported_until_it_is_listed_and_can_then_be_ended() {
    let empty = NodeProvider::default();
    let mut own = empty.clone();
    own.status.unreported_quarantine.push(Default::default());

    let reported = super::machines::provider(&own, &empty);
    assert_eq!(reported.management.status.quarantined.len(), 1);

    own = super::machines::provider(&reported.region, &reported.management).region;
    assert_eq!(own, reported.management);
    assert_eq!(super::machines::provider(&own, &empty).region, empty);
}

#[tokio::test]
async fn claim_of_a_user_reaches_the_region_once_and_with_its_records() {
    let supervisor = Supervisor::default();
    let (management, region, link) = diverged(&supervisor).await;
    add_machine(&management, "own").await;
    link.set(LinkState::Open);
    until(&region, &NODE_CLAIMS, &["new", "own"]).await;
    assert!(get(&region, &PROVIDER_RECORDS, "p.state.own").await.1.is_some());

    // Its record outlives it, and is left to the management group's sweep.
    remove(&region, &NODE_CLAIMS, "own").await;
    until(&management, &NODE_CLAIMS, &["new"]).await;
    until(&region, &kinds::CLAIM_RECEIPTS, &["new"]).await;
    until(&region, &PROVIDER_RECORDS, &["p.state.new"]).await;
    until(&management, &PROVIDER_RECORDS, &["p.state.new", "p.state.own"]).await;
}

#[tokio::test]
async fn claim_whose_copy_is_removed_is_released_first_and_removed_the_second_time() {
    let supervisor = Supervisor::default();
    let (management, region, link) = diverged(&supervisor).await;
    let bound = json!({ "metadata": { "finalizers": [hanse_api::nodes::claim::FINALIZER] } });
    patch(&region, &NODE_CLAIMS, "new", bound).await;
    link.set(LinkState::Open);
    until(&region, &kinds::CLAIM_RECEIPTS, &["new"]).await;

    remove(&management, &NODE_CLAIMS, "new").await;
    let is_deleted = |copy: &Value| copy["metadata"]["deletionTimestamp"].is_string();
    until_object(&management, &NODE_CLAIMS, "new", is_deleted).await;
    until(&region, &kinds::CLAIM_RECEIPTS, &["new"]).await;

    remove(&management, &NODE_CLAIMS, "new").await;
    until(&region, &NODE_CLAIMS, &[]).await;
}

#[tokio::test]
async fn tenant_is_taken_back_on_request_and_that_fences_allotments() {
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
async fn allotment_that_is_on_its_way_at_a_take_back_is_returned_too() {
    let groups = [hanse_state::GroupId::MANAGEMENT, hanse_state::GroupId(2)];
    let [management, region] = open_groups(&PauseFreeClock::shared(), &SystemRng::shared(), groups).map(Objects::new);
    for side in [&management, &region] {
        let record = json!({ "spec": { "group": 2, "region": "eu", "generation": 1 } });
        patch(side, &kinds::REGIONAL_REGISTRIES, "2", record).await;
    }
    let name = "compute.2.1";
    let pods = json!({ "pods": "3000000000" });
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
        revisions: Sides {
            region: written,
            management: management.revision().await.unwrap(),
        },
        shared: 1,
        items: vec![Item {
            key: Key::new(super::kinds::STORE, &tenant),
            action: Action::Erase,
            revisions: Sides {
                region: written,
                management: 0,
            },
            new_receipt: None,
        }],
    };
    let ctx = lease(&region).await;
    let inspector = inspector(&region);
    let regional = Regional {
        group: 2,
        region: "eu".into(),
        management,
    };
    let link = super::link::Link::open(&ctx, &regional, Arc::new(|_: &ObjectRef| false), &inspector);
    let link = link.await.unwrap();
    let mut settled = Default::default();
    link.applied.send_replace(Sides {
        region: i64::MAX,
        management: i64::MAX,
    });
    let arrives_late = async {
        for _ in (0..6000).take_while(|_| link.mirrored.receiver_count() == 0) {
            ctx.clock.sleep(Duration::from_millis(5)).await;
        }
        patch(
            &region,
            &kinds::ALLOTMENTS,
            name,
            json!({ "spec": { "allotted": pods } }),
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
