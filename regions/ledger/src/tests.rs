//! Tests of the decision, and of the guards against a store.

use std::sync::Arc;

use hanse_api::Timestamp;
use hanse_api::access::Owner;
use hanse_api::access::quota::{Amounts, Holder, Holding, Limits, Scope as Level};
use hanse_api::kinds::{ALLOTMENTS, ALLOWANCE_REPORTS, KindName, QUOTA_GUARDS, REGIONAL_REGISTRIES};
use hanse_api::quantity::Quantity;
use hanse_base::clock::SystemClock;
use hanse_base::rng::SystemRng;
use hanse_base::supervisor::Supervisor;
use hanse_state::engine::{LogWriter, MemoryEngine, WriterOptions};
use hanse_state::objects::{Conflict, ObjectKey, Objects, Op, Page};
use hanse_state::{GroupId, LocalStore, LocalStoreDeps};
use serde_json::{Value, json};

use crate::allowances::{Allowances, surrender};
use crate::sweep::delete_idle;
use crate::{Class, Count, Ledger, Needs, Refusal, Scope, check_tenant, guard, reserve_one};

const NAMESPACE: &str = "p-lab";
const ALLOWANCE: &str = "compute.2.0";
const NOW: Timestamp = Timestamp::from_millis(0);

fn scope() -> Scope {
    Scope::new(Class::Compute, NAMESPACE)
}

fn pods(count: u64) -> Amounts {
    [("pods".to_owned(), Quantity::whole(count))].into()
}

fn holding(user: &str, team: &str, count: u64) -> Holding {
    Holding {
        owner: Owner {
            user: user.to_owned(),
            team: team.to_owned(),
        },
        amounts: pods(count),
    }
}

fn open(group: GroupId) -> Objects {
    let deps = LocalStoreDeps {
        writer: LogWriter::start(Arc::new(MemoryEngine::new()), WriterOptions::default()).unwrap(),
        clock: SystemClock::shared(),
        rng: SystemRng::shared(),
        supervisor: Supervisor::default(),
    };
    Objects::new(LocalStore::open(group, deps).unwrap())
}

async fn commits(objects: &Objects, ops: Vec<Op>) -> bool {
    let result = objects.commit(ops).await;
    result
        .inspect_err(|error| assert!(error.is_conflict(), "{error}"))
        .is_ok()
}

async fn create(objects: &Objects, kind: KindName, name: &str, spec: Value) {
    let key = ObjectKey::new(&kind, if kind.namespaced { NAMESPACE } else { "" }, name);
    let op = Op::put(key, &json!({ "spec": spec }), None).unwrap();
    objects.commit(vec![op]).await.unwrap();
}

/// Adds a region that could use pods.
async fn add_region(objects: &Objects) {
    create(objects, REGIONAL_REGISTRIES, "2", json!({ "group": 2 })).await;
    create(objects, ALLOWANCE_REPORTS, ALLOWANCE, json!({ "used": pods(0) })).await;
}

/// Adds a region that holds three pods.
async fn add_region_with_allotment(objects: &Objects) {
    add_region(objects).await;
    let allotment = json!({ "allotted": { "pods": "3000000000" } });
    create(objects, ALLOTMENTS, ALLOWANCE, allotment).await;
}

/// Returns the ledger for a limit of ten pods, without holders.
async fn load(objects: &Objects) -> Ledger {
    let revision = objects.revision().await.unwrap();
    let allowances = Allowances::load(objects, &scope()).await.unwrap();
    Ledger::new(Count::new(scope(), revision, Limits::shared(pods(10))), allowances)
}

#[test]
fn growth_is_checked_for_the_project_and_each_owner() {
    let limits = Limits {
        project: pods(12),
        user: pods(4),
    };
    let mut count = Count::new(scope(), 0, limits);
    count.add("a", &holding("ann", "", 3));
    count.add("b", &holding("", "red", 4));
    count.add("c", &holding("", "", 2));

    let ann = Some(Level::Owner(Holder::User("ann".into())));
    let red = Some(Level::Owner(Holder::Team("red".into())));
    let nobody = Some(Level::Owner(Holder::Nobody));
    for (before, after, expected) in [
        (holding("ann", "", 0), holding("ann", "", 1), None),
        (holding("ann", "", 0), holding("ann", "", 2), ann.clone()),
        (holding("bob", "", 0), holding("bob", "", 4), Some(Level::Project)),
        (holding("red", "", 0), holding("red", "", 3), None),
        (holding("bob", "red", 0), holding("bob", "red", 1), red),
        (holding("bob", "", 2), holding("ann", "", 2), ann),
        (holding("bob", "", 3), holding("", "", 3), nobody),
        (holding("ann", "", 9), holding("ann", "", 9), None),
        (holding("ann", "", 9), holding("ann", "", 8), None),
    ] {
        let mut count = count.clone();
        count.add("changed", &before);

        let result = Ledger::undivided(count).check("changed", &after);
        assert_eq!(result.err().map(|error| error.scope), expected, "{before:?} {after:?}");
    }
}

#[test]
fn holder_with_a_saturated_amount_does_not_hide_the_others() {
    let mut count = Count::new(scope(), 0, Limits::shared(pods(10)));
    count.add("modest", &Holding::unowned(pods(7)));
    count.add("greedy", &Holding::unowned(pods(u64::MAX)));

    let available = Ledger::undivided(count).available("greedy", &Owner::default(), "pods");
    assert_eq!(available, Quantity::whole(3));
}

#[test]
fn message_has_the_form_of_kubernetes() {
    let memory = |text: &str| Amounts::from([("memory".to_owned(), text.parse().unwrap())]);
    let error = check_tenant(&memory("2Gi"), &memory("1536Mi"), &memory("2560Mi")).unwrap_err();
    let expected = "exceeded quota: tenant cluster, requested: memory=1Gi, used: memory=1536Mi, limited: memory=2Gi;";
    assert!(error.to_string().starts_with(expected), "{error}");
}

#[tokio::test]
async fn each_registry_reserves_exactly_its_part() {
    for (group, part) in [(GroupId::MANAGEMENT, 7), (GroupId(2), 3)] {
        let objects = open(group);
        add_region_with_allotment(&objects).await;
        let mut ledger = load(&objects).await;
        assert_eq!(ledger.available("a", &Owner::default(), "pods"), Quantity::whole(part));

        let mut reserve = |holder: &str, count: u64| ledger.reserve(holder, &Holding::unowned(pods(count)), NOW);
        assert_eq!(reserve("a", 1), Ok(()));
        assert!(matches!(reserve("b", 10), Err(Refusal::Exceeded(_))));
        assert!(matches!(reserve("b", part), Err(Refusal::Short(_))));
        assert_eq!(reserve("b", part - 1), Ok(()));
    }
}

#[tokio::test]
async fn reservations_conflict_only_within_a_scope() {
    for (other, expected) in [
        (scope(), false),
        (Scope::new(Class::Compute, "p-la"), true),
        (Scope::new(Class::Compute, "p-lab2"), true),
        (Scope::new(Class::Nodes, NAMESPACE), true),
    ] {
        let objects = open(GroupId::MANAGEMENT);
        // The first round creates the guards, and the second rewrites them.
        for _ in 0..2 {
            let revision = objects.revision().await.unwrap();
            assert!(commits(&objects, guard([&scope()], revision)).await);
            assert_eq!(commits(&objects, guard([&other], revision)).await, expected, "{other}");
        }
    }
}

#[tokio::test]
async fn delayed_reservation_fails_even_if_the_guard_was_deleted() {
    let objects = open(GroupId::MANAGEMENT);
    let delayed = load(&objects).await.guard();
    assert!(commits(&objects, delayed.clone()).await);

    let written = objects.revision().await.unwrap();
    assert!(delete_idle(&objects, written - 1).await.unwrap().is_empty());
    assert!(commits(&objects, delete_idle(&objects, written).await.unwrap()).await);
    let guards = objects.list(&QUOTA_GUARDS, None, Page::default()).await.unwrap();
    assert_eq!(guards.items, []);

    assert!(!commits(&objects, delayed).await);
    assert!(commits(&objects, load(&objects).await.guard()).await);
}

#[tokio::test]
async fn reservation_from_before_the_first_region_conflicts_with_its_allotment() {
    for order in [[0, 1], [1, 0]] {
        let objects = open(GroupId::MANAGEMENT);
        let reservation = load(&objects).await.guard();
        add_region(&objects).await;
        let allotment = load(&objects).await.rebalance(&Needs::default(), NOW).unwrap();

        let both = [reservation, allotment];
        let [first, second] = order.map(|index| both[index].clone());
        assert!(commits(&objects, first).await);
        assert!(!commits(&objects, second).await);
    }
}

#[tokio::test]
async fn reservation_fails_after_its_region_has_returned_the_allowance() {
    for is_take_back in [false, true] {
        let region = open(GroupId(2));
        add_region_with_allotment(&region).await;
        let ledger = load(&region).await;

        let returning = if is_take_back {
            surrender(&region, NAMESPACE).await
        } else {
            ledger.rebalance(&Needs::default(), NOW)
        };
        assert!(commits(&region, returning.unwrap()).await);
        assert!(!commits(&region, ledger.guard()).await);
    }
}

#[tokio::test]
async fn last_free_object_goes_to_one_of_two_requests() {
    let objects = open(GroupId::MANAGEMENT);
    let revision = objects.revision().await.unwrap();
    let reserve = |used| reserve_one(scope(), revision, used, 3);

    assert!(reserve(3).is_none());
    objects.commit(reserve(2).unwrap()).await.unwrap();
    assert!(objects.commit(reserve(2).unwrap()).await.is_err());
}
