//! Tests of the batches, and of all controllers of a patch release together in a simulated installation.

use hanse_api::kinds::{EVENTS, KUBERNETES_VERSIONS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::rollout::RolloutSettings;
use hanse_api::tenants::version_catalog::VERSION_SUPPORTED;
use hanse_state::objects::Op;
use serde_json::{Value, json};

use super::*;
use crate::testing::simulation::Simulation;
use crate::testing::{START, tenant_ref};

const OLD: &str = "1.36.3";
const PATCH: &str = "1.36.4";

/// The results of the tenant clusters that are due, by UID. A UID begins with the letter of its project.
struct Fake(BTreeMap<&'static str, Health>);

impl Tenants for Fake {
    fn judge(&self, uid: &str) -> Health {
        self.0[uid]
    }

    fn survey(&self) -> Survey<'_> {
        let waiting = self.0.iter().filter(|(_, result)| **result == Health::Pending);
        let waiting = waiting.map(|(uid, _)| Waiting {
            uid,
            host: "eu",
            health: Health::Healthy,
        });
        Survey {
            waiting: waiting.collect(),
            render_errors: 0,
        }
    }
}

impl Recipients for Fake {
    fn project(&self, uid: &str) -> Option<&str> {
        self.0.get_key_value(uid).map(|(uid, _)| &uid[..1])
    }
}

struct Run {
    tenants: Fake,
    policy: RolloutPolicy,
    rollout: RolloutStatus,
    projects: Vec<DelayedProject>,
    now: Timestamp,
}

impl Run {
    fn new(due: &[&'static str]) -> Self {
        let policy = RolloutPolicy::new(&RolloutSettings::default(), 0);
        Self {
            tenants: Fake(due.iter().map(|uid| (*uid, Health::Pending)).collect()),
            rollout: progress::start(None, PATCH, &policy, START),
            policy,
            projects: Vec::new(),
            now: START,
        }
    }

    /// Lets `hours` pass, advances the rollout, and returns its batch.
    fn after(&mut self, hours: u64) -> Vec<String> {
        self.now = self.now.plus(Duration::from_secs(hours * 3600));
        advance(
            &mut self.rollout,
            &mut self.projects,
            &self.policy,
            &self.tenants,
            self.now,
        );
        self.rollout.batch.iter().map(|member| member.uid.clone()).collect()
    }

    fn set(&mut self, uid: &'static str, result: Health) -> &mut Self {
        self.tenants.0.insert(uid, result);
        self
    }
}

const ROLLED_BACK: Health = Health::Failed("RolledBack");

#[test]
fn one_project_stops_the_others_only_once_and_for_a_day() {
    let mut run = Run::new(&["a1", "a2", "a3", "b1"]);
    assert_eq!(run.after(0), ["a1"]);
    assert!(run.set("a1", ROLLED_BACK).after(0).is_empty());
    assert!(run.after(23).is_empty());
    assert_eq!(run.rollout.phase, RolloutPhase::Paused);

    assert_eq!(run.after(1), ["b1"], "the project that has failed comes last");
    run.policy.batch_size = 1;
    assert_eq!(run.set("b1", Health::Healthy).after(0), ["a2"]);
    assert!(
        run.set("a2", ROLLED_BACK).after(0).is_empty(),
        "its own tenant clusters wait"
    );
    assert_eq!(run.set("c1", Health::Pending).after(0), ["c1"]);
    assert!(run.set("c1", Health::Healthy).after(0).is_empty());

    assert_eq!(run.after(24), ["a3"]);
    assert_eq!(run.rollout.skipped, ["a1", "a2"]);
}

#[test]
fn project_that_interrupts_its_upgrade_comes_last_but_can_still_stop_the_rollout() {
    let mut run = Run::new(&["a1", "a2", "b1"]);
    assert_eq!(run.after(0), ["a1"]);
    assert_eq!(run.set("a1", Health::Exempt).after(0), ["b1"]);
    assert_eq!(run.set("b1", Health::Healthy).after(0), ["a2"]);
    run.set("a2", ROLLED_BACK).after(0);
    assert_eq!(run.rollout.phase, RolloutPhase::Paused);
}

#[test]
fn pause_outlasts_the_day_and_a_resume_ends_every_hold() {
    let mut run = Run::new(&["a1", "a2"]);
    run.after(0);
    run.set("a1", ROLLED_BACK).after(0);
    run.policy.resume = 1;
    assert_eq!(run.after(0), ["a2"]);

    let mut run = Run::new(&["a1", "b1"]);
    run.after(0);
    run.policy.paused = true;
    run.set("a1", ROLLED_BACK).after(0);
    assert!(run.after(1000).is_empty());
    assert_eq!(run.rollout.failures.len(), 1);
}

#[test]
fn complete_rollout_continues_when_more_tenants_are_due() {
    let mut run = Run::new(&["a1"]);
    run.after(0);
    run.set("a1", Health::Healthy).after(0);
    assert_eq!(run.rollout.phase, RolloutPhase::Complete);

    run.set("a2", Health::Pending).set("b1", Health::Pending);
    assert_eq!(run.after(100), ["a2", "b1"]);
    assert_eq!((run.rollout.processed(), run.rollout.total), (1, 3));
}

/// Starts an installation in which `names` run the old release in `eu`, and the catalog also has the patch.
async fn installation(names: &[&str]) -> Simulation {
    let sim = Simulation::three_regions().await;
    for name in names {
        sim.create_vci(name, Some("eu")).await;
    }
    sim.run_until_quiet().await;

    for name in [OLD, PATCH] {
        let key = ObjectRef::cluster_scoped(name).key(KUBERNETES_VERSIONS);
        let entry = json!({ "metadata": { "name": name, "uid": name } });
        sim.objects
            .commit(vec![Op::put(key, &entry, None).unwrap()])
            .await
            .unwrap();
    }
    sim.agents["eu"].versions.lock().push(PATCH.into());
    sim.run_until_quiet().await;
    sim
}

async fn edit_version(sim: &Simulation, name: &str, change: impl FnOnce(&mut Value)) {
    sim.edit(ObjectRef::cluster_scoped(name).key(KUBERNETES_VERSIONS), change)
        .await;
    sim.run_until_quiet().await;
}

async fn set_paused(sim: &Simulation, paused: bool) {
    edit_version(sim, PATCH, |entry| entry["spec"]["rollout"]["paused"] = paused.into()).await;
}

async fn edit_tenant(sim: &Simulation, name: &str, change: impl FnOnce(&mut Value)) {
    sim.edit(tenant_ref(name).key(VIRTUAL_CLUSTER_INSTANCES), change).await;
    sim.run_until_quiet().await;
}

async fn withdraw(sim: &Simulation, seconds: u64) {
    let deadline = START.plus(sim.clock_now() + Duration::from_secs(seconds));
    let withdrawal = json!({ "reason": "CVE-1", "deadline": deadline });
    edit_version(sim, OLD, |entry| entry["spec"]["withdrawal"] = withdrawal).await;
}

fn read<T>(sim: &Simulation, read: impl FnOnce(&ManagementCache) -> T) -> T {
    sim.nodes["eu-1"].regions.cache().read(read)
}

fn tenant(sim: &Simulation, name: &str) -> VirtualClusterInstance {
    read(sim, |cache| cache.tenants.object(&tenant_ref(name)).unwrap().clone())
}

/// Returns the version that a tenant cluster runs, and the phase of its maintenance.
fn state(sim: &Simulation, name: &str) -> (String, Option<MaintenancePhase>) {
    let status = tenant(sim, name).status;
    let version = status.kubernetes_version.trim_start_matches('v').to_owned();
    (version, status.maintenance.map(|maintenance| maintenance.phase))
}

async fn until_state(sim: &Simulation, name: &str, version: &str, phase: Option<MaintenancePhase>) {
    let what = format!("{name} has {version} and {phase:?}");
    sim.until(&what, |sim| state(sim, name) == (version.to_owned(), phase))
        .await;
    sim.run_until_quiet().await;
}

fn rollout(sim: &Simulation) -> RolloutStatus {
    let stored = read(sim, |cache| {
        cache.versions.get_by_name(PATCH)?.object.status.rollout.clone()
    });
    stored.unwrap_or_default()
}

async fn event_reasons(sim: &Simulation) -> Vec<String> {
    let events = sim
        .objects
        .api_of::<hanse_api::event::Event>(&EVENTS)
        .within("p-default");
    let all = events.select(|_| true).await.unwrap();
    all.into_iter().map(|event| event.object.reason).collect()
}

#[tokio::test]
async fn rollback_stops_the_rollout_but_not_the_deadline() {
    let sim = installation(&["a", "b"]).await;
    assert_eq!(state(&sim, "a"), (OLD.into(), None), "it has no window");
    sim.agents["eu"].rolls_back.lock().insert("a".into());
    edit_tenant(&sim, "b", |tenant| tenant["spec"]["kubernetesVersion"] = OLD.into()).await;
    let spec = tenant(&sim, "b").spec;

    set_paused(&sim, true).await;
    withdraw(&sim, 60).await;
    assert_eq!(state(&sim, "b"), (OLD.into(), Some(MaintenancePhase::Scheduled)));
    let conditions = tenant(&sim, "b").status.conditions;
    assert_eq!(conditions.find(VERSION_SUPPORTED).unwrap().reason, "Withdrawn");

    // Of the two that are due, the first by name is tried first.
    until_state(&sim, "b", OLD, Some(MaintenancePhase::Due)).await;
    set_paused(&sim, false).await;
    until_state(&sim, "a", OLD, Some(MaintenancePhase::Failed)).await;
    let failed = tenant(&sim, "a").status;
    assert_eq!(failed.target_kubernetes_version, "", "the host does not try again");
    assert!(failed.maintenance.unwrap().message.contains("kube-apiserver exited"));
    assert_eq!(rollout(&sim).phase, RolloutPhase::Paused);
    assert_eq!(state(&sim, "b"), (OLD.into(), Some(MaintenancePhase::Due)));

    until_state(&sim, "b", PATCH, None).await;
    assert_eq!(rollout(&sim).phase, RolloutPhase::Paused);
    assert_eq!(tenant(&sim, "b").spec, spec);
    assert_eq!(tenant(&sim, "a").status.target_kubernetes_version, PATCH);

    let reasons = event_reasons(&sim).await;
    for expected in ["Withdrawn", "MaintenanceScheduled", "MaintenanceFailed"] {
        assert!(reasons.iter().any(|reason| reason == expected), "{reasons:?}");
    }
}

#[tokio::test]
async fn patch_follows_the_window_a_resume_and_a_wake() {
    let names = ["a", "b", "c"];
    let sim = installation(&names).await;
    sim.agents["eu"].rolls_back.lock().insert("a".into());
    let asleep = json!({ "sleepingSince": START, "sleepType": "forcedSleep" });
    edit_tenant(&sim, "c", |tenant| tenant["status"]["sleep"] = asleep).await;

    let window = |duration: &str| json!({ "schedule": "0 * * * *", "duration": duration });
    let project = ObjectRef::cluster_scoped("default").key(hanse_api::kinds::PROJECTS);
    sim.edit(project, |it| it["spec"]["maintenanceWindow"] = window("2h"))
        .await;
    until_state(&sim, "c", OLD, Some(MaintenancePhase::Scheduled)).await;
    assert_eq!((rollout(&sim).pending, rollout(&sim).verified), (3, 0));

    // This stands for the day of notice. Another window has the time planned again.
    for name in names {
        edit_tenant(&sim, name, |tenant| {
            tenant["status"]["maintenance"]["announcedAt"] = "2023-01-01T00:00:00Z".into();
            tenant["spec"]["maintenanceWindow"] = window("3h");
        })
        .await;
    }
    until_state(&sim, "a", OLD, Some(MaintenancePhase::Failed)).await;
    assert_eq!(state(&sim, "b"), (OLD.into(), Some(MaintenancePhase::Due)));

    edit_version(&sim, PATCH, |entry| entry["status"]["requestedResume"] = 1.into()).await;
    until_state(&sim, "b", PATCH, None).await;
    assert_eq!(state(&sim, "c"), (OLD.into(), Some(MaintenancePhase::WaitingForWake)));
    let intent = sim.agents["eu"].last_intent().unwrap();
    assert!(
        intent.tenants.iter().all(|tenant| tenant.name != "c"),
        "it is not woken"
    );

    edit_tenant(&sim, "c", |tenant| tenant["status"]["sleep"] = json!({})).await;
    until_state(&sim, "c", PATCH, None).await;
    let done = rollout(&sim);
    assert_eq!(
        (done.phase, done.verified, done.skipped.len()),
        (RolloutPhase::Complete, 2, 1)
    );
}

#[tokio::test]
async fn new_tenant_waits_until_its_withdrawn_release_has_a_replacement() {
    let sim = installation(&[]).await;
    sim.agents["eu"].versions.lock().pop();
    withdraw(&sim, 3600).await;

    sim.create_vci("a", Some("eu")).await;
    sim.run_until_quiet().await;
    assert_eq!(tenant(&sim, "a").status.reason, "VersionWithdrawn");
    assert!(sim.agents["eu"].last_intent().unwrap().tenants.is_empty());

    sim.agents["eu"].versions.lock().push(PATCH.into());
    until_state(&sim, "a", PATCH, None).await;
}
