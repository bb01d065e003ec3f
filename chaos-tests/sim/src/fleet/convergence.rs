//! What must become true once the faults have healed and the operations have ended.

use super::client::{Client, HANSE, LOFT, pods, text};
use super::state::{
    ADOPTING_PROJECT, CLUSTERS, Enrolment, OWNER_PODS, PROJECT_MACHINES, PROJECT_PODS, PROJECTS, REGIONS, fleet,
    key_ids,
};
use super::{adoption, availability, keyring, maintenance, point_in_time};
use crate::world::{HOSTS, machine, step_start};
use anyhow::{Context as _, Result, anyhow, bail, ensure};
use hanse_api::fleet::placement_status::MAX_STANDBY_FAILURES;
use hanse_api::fleet::{HostRole, PlacementStatus};
use hanse_api::name::project_namespace;
use hanse_state::pb::command::Ownership;
use hanse_state::{GroupId, Store as _};
use http::Method;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::sleep;

/// Time within which each condition must hold. A move that makes no progress is aborted after five minutes.
const LIMIT: Duration = Duration::from_secs(330);
/// The same for a condition that needs only one request to a server and one step of an agent.
const SHORT_LIMIT: Duration = Duration::from_secs(40);
/// Age up to which a write shows that a control plane serves.
const RECENT: Duration = Duration::from_secs(3);
/// Time by which a project's bill may be short of its machines' time. Meters round to seconds.
const BILLING_TOLERANCE: Duration = Duration::from_secs(10);
const OPERATOR: Client = Client::operator(0);

/// What an agent does for a tenant cluster.
#[derive(Debug, PartialEq, Eq)]
struct Running {
    role: HostRole,
    serves: bool,
}

/// Waits until `condition` holds, with growing pauses. The error begins with `check`.
pub(super) async fn eventually<T>(check: &str, condition: impl AsyncFn() -> Result<T>) -> Result<T> {
    within(LIMIT, check, condition).await
}

async fn within<T>(limit: Duration, check: &str, condition: impl AsyncFn() -> Result<T>) -> Result<T> {
    let began = step_start();
    loop {
        let error = match condition().await {
            Ok(output) => return Ok(output),
            Err(error) => error,
        };
        let waited = step_start() - began;
        ensure!(waited < limit, "{check}: {error:#}");
        tracing::debug!("waiting: {error:#}");
        sleep(Duration::from_millis(250).max(waited / 8)).await;
    }
}

/// Checks that everything settles, still works, and can be deleted without a trace in the cloud.
pub(super) async fn check() -> Result<()> {
    for region in &HOSTS[..REGIONS] {
        let path = format!("{HANSE}/regions/{region}");
        let undrain = async || OPERATOR.patch(&path, &json!({ "spec": { "drain": false } })).await.ok();
        eventually("unavailable", undrain).await?;
    }

    eventually("stuck", async || all_enrolled()).await?;
    // A new signing key is published for five minutes, and a request waits for the rotation that is in progress.
    eventually("stuck", async || place_pending().await.and(rotations_begun().await)).await?;
    eventually("stuck", async || place_pending().await.and(settled_tenants().await)).await?;
    for point in fleet(|fleet| std::mem::take(&mut fleet.refused_times)).into_values() {
        eventually("listed time", async || point_in_time::retry_refused(&point).await).await?;
        eventually("stuck", settled_tenants).await?;
    }
    eventually("stuck", finished_snapshots).await?;
    // The later checks show that everything works without the old keys.
    eventually("stuck", keyring::finish_rotations).await?;
    eventually("stale availability", availability_agrees).await?;
    eventually("unavailable", all_serve).await?;
    // All tenant clusters are awake now, so their control planes show what each has.
    eventually("no standby", all_standbys_ready).await?;
    eventually("leaked key", async || no_leaked_keys()).await?;
    eventually("withdrawn release", async || no_withdrawn_releases()).await?;
    if fleet(|fleet| !fleet.maintenance.windows.is_empty()) {
        let upgraded = async || maintenance::finish_rollouts(&tenants().await?).await;
        eventually("missed window", upgraded).await?;
    }
    eventually("leak", machines_match_claims).await?;
    eventually("two groups", async || one_group_each()).await?;
    if fleet(|fleet| fleet.has_adoptions) {
        check_adoptions().await?;
    }

    eventually("stuck deletion", delete_tenants).await?;
    eventually("leak", empty_cloud).await?;
    eventually("unbilled", complete_bills).await
}

async fn check_adoptions() -> Result<()> {
    eventually("stuck", adoption::settled).await?;
    within(SHORT_LIMIT, "missed visitor", adoption::wake_all).await?;
    eventually("stuck", adoption::settled).await?;
    eventually("stuck deletion", adoption::delete_all).await?;
    within(SHORT_LIMIT, "kept namespace", async || adoption::all_given_up()).await
}

/// Returns the tenant clusters that have a fake control plane. Adopted ones have none.
pub(super) async fn tenants() -> Result<Vec<Value>> {
    let mut tenants = OPERATOR.list(&format!("{LOFT}/virtualclusterinstances")).await?;
    let adopting = project_namespace(ADOPTING_PROJECT.name);
    tenants.retain(|tenant| text(tenant, "/metadata/namespace") != adopting);
    Ok(tenants)
}

/// Returns the path of `tenant` in the management API.
fn path_of(tenant: &Value) -> String {
    let namespace = text(tenant, "/metadata/namespace");
    let name = text(tenant, "/metadata/name");
    format!("{LOFT}/namespaces/{namespace}/virtualclusterinstances/{name}")
}

fn all_enrolled() -> Result<()> {
    for (index, cluster) in CLUSTERS.map(|cluster| cluster.name).into_iter().enumerate() {
        let enrolment = fleet(|fleet| fleet.agents[index].enrolment);
        ensure!(enrolment == Enrolment::Enrolled, "{cluster} has not enrolled again");
    }
    Ok(())
}

/// Moves each tenant cluster whose store group has left the region that it asks for, as its status advises.
async fn place_pending() -> Result<()> {
    let tenants = tenants().await?;
    let has_no_group = |tenant: &&Value| {
        let mut conditions = tenant["status"]["conditions"].as_array().into_iter().flatten();
        conditions.any(|condition| condition["reason"] == "NoStoreGroup")
    };
    for tenant in tenants.iter().filter(has_no_group) {
        let path = format!("{}/move", path_of(tenant));
        for cluster in CLUSTERS.map(|cluster| cluster.name) {
            if OPERATOR.post(&path, &json!({ "cluster": cluster })).await.is_success() {
                break;
            }
        }
    }
    Ok(())
}

fn describe(tenant: &Value) -> String {
    let status = &tenant["status"];
    let conditions = status["conditions"].as_array().into_iter().flatten();
    let conditions =
        conditions.map(|it| format!("{}={} {}", text(it, "/type"), text(it, "/status"), text(it, "/reason")));
    format!(
        "{}/{}, {} {}, {}, store {}, placement {}",
        text(tenant, "/metadata/namespace"),
        text(tenant, "/metadata/name"),
        status["phase"],
        status["message"],
        Vec::from_iter(conditions).join(", "),
        status["store"],
        status["placement"],
    )
}

/// Fails unless no operation is in progress, and the status of each tenant cluster agrees with the agents.
pub(super) async fn settled_tenants() -> Result<()> {
    let tenants = tenants().await?;
    let mut hosts = BTreeMap::<String, BTreeMap<&str, Running>>::new();
    fleet(|fleet| {
        for (agent, cluster) in fleet.agents.iter().zip(CLUSTERS) {
            for (uid, running) in &agent.control_planes {
                let serves = running.wrote_at.is_some_and(|time| time + RECENT > step_start());
                let role = running.intent.role;
                let of_tenant = hosts.entry(uid.clone()).or_default();
                of_tenant.insert(cluster.name, Running { role, serves });
            }
        }
    });

    for tenant in &tenants {
        let running = hosts.remove(text(tenant, "/metadata/uid")).unwrap_or_default();
        check_settled(tenant, &running).with_context(|| describe(tenant))?;
        check_rotated(tenant).with_context(|| describe(tenant))?;
        check_cut_off(tenant).with_context(|| describe(tenant))?;
    }
    ensure!(
        hosts.is_empty(),
        "agents run tenant clusters that do not exist: {hosts:?}"
    );
    Ok(())
}

/// `running` has the tenant's control planes, by their host.
fn check_settled(tenant: &Value, running: &BTreeMap<&str, Running>) -> Result<()> {
    let status = &tenant["status"];
    ensure!(tenant["metadata"]["deletionTimestamp"].is_null(), "it is being deleted");
    ensure!(status["store"]["migration"].is_null(), "it is migrating");

    let restore = text(status, "/restore/phase");
    ensure!(
        matches!(restore, "" | "Completed" | "Failed"),
        "its restore is {restore}"
    );

    let placement = placement_of(tenant)?;
    ensure!(!placement.cluster.is_empty(), "it has no host");
    ensure!(placement.requested_cluster.is_empty(), "it is moving");
    ensure!(placement.leaving_cluster.is_empty(), "a host is leaving");

    let is_regional = text(status, "/store/group").ends_with("-local");
    let is_autonomous = status["store"]["autonomous"] == true;
    ensure!(is_regional == is_autonomous, "the wrong registry has it");

    match text(status, "/phase") {
        "Ready" => {
            let expected = expected_hosts(&placement);
            ensure!(*running == expected, "{expected:?} should run it, but {running:?} do");
        }
        // Invariant 21.
        "Sleeping" => {
            ensure!(running.is_empty(), "{running:?} run it");
            ensure!(placement.standby.is_none(), "it has a standby");
        }
        _ => bail!("it is neither ready nor asleep"),
    }
    Ok(())
}

fn placement_of(tenant: &Value) -> Result<PlacementStatus> {
    let placement = tenant.pointer("/status/placement").context("it is not placed")?;
    Ok(serde_json::from_value(placement.clone())?)
}

/// Returns the control planes that `placement` shows for a tenant cluster that is ready, by their host.
fn expected_hosts(placement: &PlacementStatus) -> BTreeMap<&str, Running> {
    let serving = |role| Running { role, serves: true };
    let primary = placement.cluster.as_str();
    match &placement.standby {
        None => BTreeMap::from([(primary, serving(HostRole::Sole))]),
        Some(standby) => BTreeMap::from([
            (primary, serving(HostRole::Primary)),
            (standby.cluster.as_str(), serving(HostRole::Standby)),
        ]),
    }
}

/// Fails unless exactly those tenant clusters have a standby that ask for one, and for which a host fits.
async fn all_standbys_ready() -> Result<()> {
    for tenant in tenants().await? {
        if text(&tenant, "/status/phase") != "Sleeping" {
            check_standby(&tenant).with_context(|| describe(&tenant))?;
        }
    }
    Ok(())
}

fn check_standby(tenant: &Value) -> Result<()> {
    let placement = placement_of(tenant)?;
    if tenant["spec"]["standby"] != true {
        ensure!(placement.standby.is_none(), "it has a standby that it does not ask for");
        return Ok(());
    }

    // A regional tenant cluster cannot leave its region. Any other must survive the loss of its region.
    let is_regional = text(tenant, "/status/store/group").ends_with("-local");
    let mut fitting = Vec::new();
    for cluster in CLUSTERS {
        let is_in_same_region = HOSTS[cluster.region] == placement.region;
        if cluster.name != placement.cluster && is_in_same_region == is_regional {
            fitting.push(cluster.name);
        }
    }

    let Some(standby) = &placement.standby else {
        // A host on which a standby has failed is avoided for longer than `LIMIT`, and so are all after many failures.
        let failures = &placement.standby_failures;
        if failures.len() >= MAX_STANDBY_FAILURES {
            return Ok(());
        }
        fitting.retain(|name| failures.iter().all(|failure| failure.cluster != *name));
        ensure!(fitting.is_empty(), "it has no standby, although {fitting:?} fit");
        return Ok(());
    };
    ensure!(standby.ready, "its standby is not ready");
    ensure!(
        fitting.contains(&standby.cluster.as_str()),
        "its standby is not on one of {fitting:?}"
    );
    Ok(())
}

/// Fails if the cut-off time of its credentials is earlier than one that a revocation has acknowledged.
fn check_cut_off(tenant: &Value) -> Result<()> {
    let stored = text(tenant, "/status/issuedCredentials/notBefore");
    let acknowledged = fleet(|fleet| fleet.tenant(text(tenant, "/metadata/uid")).cut_off.clone());
    ensure!(
        stored >= acknowledged.as_str(),
        "its cut-off time moved from {acknowledged} back to {stored:?}"
    );
    Ok(())
}

/// Fails if a request for new credentials has not begun its rotation.
async fn rotations_begun() -> Result<()> {
    for tenant in tenants().await? {
        let requested = tenant["status"]["requestedCredentials"]["number"].as_u64();
        let begun = tenant["status"]["credentials"]["request"].as_u64();
        ensure!(begun >= requested, "{}: its rotation has not begun", describe(&tenant));
    }
    Ok(())
}

/// Fails unless every rotation is complete, and the control plane has only the newest keys.
fn check_rotated(tenant: &Value) -> Result<()> {
    let status = &tenant["status"];
    let encryption = &status["encryption"];
    let credentials = &status["credentials"];
    let is_answered = |requested: &Value, keys: &Value| keys["request"].as_u64() >= requested.as_u64();
    let is_complete = status["keyRotation"].is_null()
        && credentials["compromise"].is_null()
        && is_answered(&status["requestedKeyRotation"], encryption)
        && is_answered(&status["requestedCredentials"]["number"], credentials);
    ensure!(
        is_complete,
        "a rotation is not complete: {} {encryption} {credentials}",
        status["keyRotation"]
    );
    if encryption.is_null() {
        return Ok(());
    }

    let uid = text(tenant, "/metadata/uid");
    let expected = text(encryption, "/key");
    fleet(|fleet| {
        let running = fleet.agents.iter().filter_map(|agent| agent.control_planes.get(uid));
        for pki in running.filter_map(|running| running.intent.pki.as_ref()) {
            ensure!(pki.standby.is_none(), "its control plane still trusts two CAs");
            let keys = &pki.encryption;
            let is_only_key = keys.active.as_deref() == Some(expected) && keys.iter().count() == 1;
            ensure!(
                is_only_key,
                "its control plane has the keys {keys:?} instead of {expected}"
            );
        }
        Ok(())
    })
}

/// Fails if a control plane trusts a key that a revoked agent had.
fn no_leaked_keys() -> Result<()> {
    fleet(|fleet| {
        let running = fleet.agents.iter().flat_map(|agent| agent.control_planes.values());
        for intent in running.map(|running| &running.intent) {
            // The record of a move is lost with the region that made it (docs/design/keys.md#limits).
            if fleet.may_have_lost_region(&intent.tenant) {
                continue;
            }

            let mut trusted = intent.pki.iter().flat_map(key_ids);
            if let Some(cluster) = trusted.find_map(|id| fleet.leaked_keys.get(&id)) {
                bail!(
                    "{}/{} trusts a key that the revoked agent of {cluster} had",
                    intent.project,
                    intent.name
                );
            }
        }
        Ok(())
    })
}

/// Fails if a control plane runs a withdrawn release. Each has a patch release, and a deadline well within [`LIMIT`].
fn no_withdrawn_releases() -> Result<()> {
    fleet(|fleet| {
        for running in fleet.agents.iter().flat_map(|agent| agent.control_planes.values()) {
            let release = running.release();
            ensure!(
                !fleet.withdrawn.contains(release),
                "{}/{} still runs Kubernetes {release}",
                running.intent.project,
                running.intent.name
            );
        }
        Ok(())
    })
}

async fn finished_snapshots() -> Result<()> {
    for snapshot in OPERATOR.list(&format!("{HANSE}/virtualclustersnapshots")).await? {
        let is_finished = match text(&snapshot, "/status/phase") {
            "Completed" | "Failed" => true,
            // Nothing damages a file here, but the operator deletes old keys that a snapshot may need.
            "Unreadable" => text(&snapshot, "/status/message").contains("has deleted an encryption key"),
            _ => false,
        };
        ensure!(
            is_finished,
            "{} has {}",
            snapshot["metadata"]["name"],
            snapshot["status"]
        );
    }
    Ok(())
}

async fn availability_agrees() -> Result<()> {
    for tenant in tenants().await? {
        let is_asleep = text(&tenant, "/status/phase") == "Sleeping";
        availability::check_settled(&path_of(&tenant), is_asleep).await?;
    }
    Ok(())
}

/// Fails unless each tenant cluster wakes on request and has its pods, and those are within the quotas.
async fn all_serve() -> Result<()> {
    let mut used = BTreeMap::<(String, usize), usize>::new();
    for tenant in tenants().await? {
        let project = text(&tenant, "/metadata/namespace").trim_start_matches("p-");
        let path = pods(project, text(&tenant, "/metadata/name"));
        let mut list = OPERATOR.get(&path).await.with_context(|| describe(&tenant))?;
        let found: BTreeSet<String> = serde_json::from_value(list["names"].take())?;

        let owner = text(&tenant, "/spec/owner/user");
        for holder in [(project.to_owned(), PROJECT_PODS), (owner.to_owned(), OWNER_PODS)] {
            *used.entry(holder).or_default() += found.len();
        }

        fleet(|fleet| {
            let uid = text(&tenant, "/metadata/uid");
            let mut acknowledged = fleet.tenant(uid).pods.keys();
            let lost = acknowledged.find(|name| !found.contains(*name)).cloned();
            if let Some(name) = lost
                && !fleet.may_have_lost_data(uid)
            {
                fleet.violate("lost write", format_args!("{name} is missing in {}", describe(&tenant)));
            }
        });
    }

    fleet(|fleet| {
        let excess = used.iter().find(|((_, limit), pods)| *pods > limit);
        if !fleet.has_lost_region
            && let Some(((holder, limit), pods)) = excess
        {
            fleet.violate("quota", format_args!("{holder} has {pods} pods, and may have {limit}"));
        }
    });
    Ok(())
}

/// Invariant 23: every machine has a claim, and every claim that is available has a machine.
async fn machines_match_claims() -> Result<()> {
    let claims = OPERATOR.list(&format!("{LOFT}/nodeclaims")).await?;
    let mut machines = fleet(|fleet| fleet.cloud.0.lock().machines.clone());
    for claim in &claims {
        let has_machine = machines.remove(text(claim, "/metadata/uid")).is_some();
        let is_available = text(claim, "/status/phase") == "Available";
        let name = &claim["metadata"]["name"];
        ensure!(
            has_machine == is_available,
            "{name} has a machine: {has_machine}, and {}",
            claim["status"]
        );
    }

    // The machines of a lost region are only reported.
    let is_allowed = machines.is_empty() || fleet(|fleet| fleet.has_lost_region);
    ensure!(is_allowed, "machines have no claim: {:?}", machines.keys());
    Ok(())
}

/// Invariant 29: no two store groups are ready to serve one tenant cluster. Only their disks show that.
fn one_group_each() -> Result<()> {
    let uids = fleet(|fleet| Vec::from_iter(fleet.tenants.keys().cloned()));
    let servers = (0..REGIONS).filter_map(|host| machine(host, |machine| machine.process.endpoints.clone()));
    let replicas = Vec::from_iter(servers.flat_map(|server| server.node.stores().borrow().clone()));
    for uid in uids {
        let mut groups = BTreeSet::<&GroupId>::new();
        for (group, store) in replicas.iter().filter(|(group, _)| *group != GroupId::MANAGEMENT) {
            let owner = store.machine().describe(&uid)?.owner.unwrap_or_default();
            if owner.ownership() == Ownership::Active {
                groups.insert(group);
            }
        }
        ensure!(groups.len() <= 1, "{uid} is active in {groups:?}");
    }
    Ok(())
}

async fn delete_tenants() -> Result<()> {
    let tenants = tenants().await?;
    for tenant in tenants
        .iter()
        .filter(|it| it["metadata"]["deletionTimestamp"].is_null())
    {
        fleet(|fleet| fleet.tenant(text(tenant, "/metadata/uid")).may_be_deleted = true);
        OPERATOR
            .send(Method::DELETE, &path_of(tenant), &Value::Null)
            .await
            .ok()?;
    }

    match tenants.first() {
        Some(tenant) => Err(anyhow!(describe(tenant))),
        None => settled_tenants().await,
    }
}

async fn empty_cloud() -> Result<()> {
    let claims = OPERATOR.list(&format!("{LOFT}/nodeclaims")).await?;
    ensure!(claims.is_empty(), "a claim is left: {}", claims[0]);
    fleet(|fleet| {
        let cloud = fleet.cloud.0.lock();
        let is_empty = cloud.machines.is_empty() && cloud.environments.is_empty();
        let left = (cloud.machines.keys(), &cloud.environments);
        ensure!(
            is_empty || fleet.has_lost_region,
            "machines or environments are left: {left:?}"
        );
        Ok(())
    })
}

/// Fails unless each project is billed for the time for which the cloud has run its machines.
async fn complete_bills() -> Result<()> {
    // A coordinator whose clock is ahead meters up to its time, and a machine that starts earlier is billed from then.
    let clock_error = fleet(|fleet| fleet.max_clock_skew) * u32::try_from(PROJECT_MACHINES)?;

    for project in PROJECTS.map(|project| project.name) {
        let report = OPERATOR
            .get(&format!("{HANSE}/costreports/project?project={project}"))
            .await?;
        let items = report["total"]["items"].as_array().into_iter().flatten();
        let gpus = items.filter(|item| text(item, "/name") == "l4");
        let billed = Duration::from_secs(gpus.filter_map(|item| item["quantity"].as_u64()).sum());

        let used = fleet(|fleet| {
            fleet
                .machine_time
                .get(project)
                .copied()
                .filter(|_| !fleet.has_lost_region)
        });
        let used = used.unwrap_or_default();
        let is_complete = billed + BILLING_TOLERANCE + clock_error + used / 10 >= used;
        ensure!(is_complete, "{project} has used {used:?}, and has {}", report["total"]);
    }
    Ok(())
}
