//! The checks of adopted namespaces (invariant 24, docs/design/adoption.md), and the requests that they need.

use super::client::{Client, HANSE, LOFT, text};
use super::kubernetes::{Kubernetes, Release};
use super::state::{ADOPTING_PROJECT, CLUSTERS, Fleet, agent, fleet};
use super::store_calls::{Host, Read};
use anyhow::{Context as _, Result, bail, ensure};
use hanse_api::fleet::intent::{Adoption, SpaceState, TenantState};
use hanse_api::tenants::InstanceKind;
use hanse_api::tenants::http_traffic::{HTTP_CALL_PATH, HttpCall, Source};
use hanse_api::tenants::sleep::annotations::DELETE_AFTER;
use http::Method;
use serde_json::{Value, json};

const OPERATOR: Client = Client::operator(0);
const KINDS: [InstanceKind; 2] = [InstanceKind::Tenant, InstanceKind::Space];

/// Returns the path of the adopted instances of `kind`.
pub(super) fn instances_path(kind: InstanceKind) -> String {
    let resource = match kind {
        InstanceKind::Tenant => "virtualclusterinstances",
        InstanceKind::Space => "spaceinstances",
    };
    format!("{LOFT}/namespaces/p-{}/{resource}", ADOPTING_PROJECT.name)
}

/// Returns the path of the adopted tenant clusters that can be undeleted.
pub(super) fn retained_path() -> String {
    format!("{HANSE}/namespaces/p-{}/deletedvirtualclusters", ADOPTING_PROJECT.name)
}

/// Checks the intent that the agent with this index has just accepted.
pub(super) fn check_intent(fleet: &mut Fleet, index: usize) {
    let Some(intent) = fleet.agents[index].intents.last() else {
        return;
    };

    let mut entries = Vec::new();
    for tenant in intent.tenants.iter().filter(|it| it.project == ADOPTING_PROJECT.name) {
        let adoption = tenant.helm.as_ref().and_then(|helm| helm.adoption.clone());
        entries.push((tenant.tenant.clone(), adoption));
    }
    for space in &intent.spaces {
        entries.push((space.space.clone(), space.adoption.clone()));
    }

    for (uid, adoption) in entries {
        check_entry(fleet, index, &uid, adoption.as_deref());
    }
}

fn check_entry(fleet: &mut Fleet, index: usize, uid: &str, adoption: Option<&Adoption>) {
    let cluster = CLUSTERS[index].name;
    let is_here = |adoption: &&Adoption| fleet.adoptions.clusters.get(&adoption.namespace_uid) == Some(&index);
    let Some(adoption) = adoption.filter(is_here) else {
        let details = format!("{cluster} is to run {uid}, which has not adopted one of its namespaces");
        return fleet.violate("moved adoption", details);
    };
    if adoption.releases() {
        return;
    }

    if !fleet.adoptions.may_delete(uid, &adoption.namespace_uid) {
        let details = format!("{cluster} may delete that of {uid}, which no administrator has chosen");
        fleet.violate("deleted namespace", details);
    }
    if !has_served(fleet, uid) {
        let details = format!("{cluster} may delete that of {uid}, whose adoption has not completed");
        fleet.violate("deleted namespace", details);
    }
}

fn has_served(fleet: &Fleet, uid: &str) -> bool {
    let mut clusters = fleet.agents.iter().filter_map(|agent| agent.kubernetes.as_ref());
    clusters.any(|cluster| cluster.served.contains(uid))
}

/// Only an administrator's deletion releases a namespace. Any other may only undo an adoption that has not completed.
pub(super) fn check_release(fleet: &mut Fleet, release: &Release) {
    let uid = &release.instance;
    let known = &fleet.adoptions;
    let may_be_undone = known.may_delete(uid, &release.namespace_uid) && !known.completed.contains(uid);
    if !known.deleted_by_administrator.contains(uid) && !may_be_undone {
        let details = format!("no administrator has deleted {uid}, but its namespace runs without limits");
        fleet.violate("unrequested release", details);
    }
}

/// Returns the adopted tenant clusters that can be undeleted, and checks that each has completed its adoption.
pub(super) async fn retained(client: Client) -> Result<Vec<Value>> {
    let records = client.list(&retained_path()).await?;
    fleet(|fleet| {
        for record in &records {
            let uid = text(record, "/spec/uid");
            if !has_served(fleet, uid) {
                let details = format!("an undelete of {uid} would adopt a namespace without an administrator");
                fleet.violate("retained adoption", details);
            }
        }
    });
    Ok(records)
}

/// Records what the API has shown of an instance.
pub(super) fn observe(instance: &Value) {
    if text(instance, "/status/phase") == "Ready" {
        let uid = text(instance, "/metadata/uid").to_owned();
        fleet(|fleet| fleet.adoptions.completed.insert(uid));
    }
}

/// Deletes the instance with this UID at `path`.
pub(super) async fn delete(client: Client, path: &str, uid: &str) -> Result<()> {
    if client.user == OPERATOR.user {
        fleet(|fleet| fleet.adoptions.deleted_by_administrator.insert(uid.to_owned()));
    }
    let options = json!({ "preconditions": { "uid": uid } });
    client.send(Method::DELETE, path, &options).await.ok().map(drop)
}

/// Returns the index of the connected cluster that has the namespace of `instance`.
pub(super) fn cluster_of(instance: &Value) -> Result<usize> {
    let namespace = text(instance, "/spec/adoption/namespaceUID");
    fleet(|fleet| fleet.adoptions.clusters.get(namespace).copied()).context("its namespace is unknown")
}

/// Passes on the HTTP request of a visitor, as the agent of `instance` does.
pub(super) async fn visit(instance: &Value) -> Result<()> {
    let index = cluster_of(instance)?;
    let uid = text(instance, "/metadata/uid");
    let epoch = agent(index, |agent| {
        ensure!(!agent.is_stopped(), "its agent is down");
        let report = agent.kubernetes.as_ref().and_then(|cluster| cluster.tenant_report(uid));
        // A space has no epochs.
        Ok(report.map_or(0, |report| report.epoch))
    })?;

    let call = HttpCall {
        source: Source::Received,
        user_agents: ["browser".to_owned()].into(),
    };
    let host = Host::new(index, uid, epoch);
    host.call(HTTP_CALL_PATH, serde_json::to_vec(&call)?.into(), Read::All)
        .await?;
    tracing::info!("{} is awake for a visitor", text(instance, "/metadata/name"));
    Ok(())
}

/// An adopted instance, as the API shows it.
struct Listed {
    kind: InstanceKind,
    object: Value,
}

impl Listed {
    fn text(&self, pointer: &str) -> &str {
        text(&self.object, pointer)
    }

    fn path(&self) -> String {
        format!("{}/{}", instances_path(self.kind), self.text("/metadata/name"))
    }

    fn describe(&self) -> String {
        format!("{}, {}, {}", self.path(), self.object["spec"], self.object["status"])
    }
}

async fn instances() -> Result<Vec<Listed>> {
    let mut listed = Vec::new();
    for kind in KINDS {
        for object in OPERATOR.list(&instances_path(kind)).await? {
            observe(&object);
            listed.push(Listed { kind, object });
        }
    }
    Ok(listed)
}

/// Fails unless the status of each instance agrees with its agent, and no automatic deletion is pending.
pub(super) async fn settled() -> Result<()> {
    for instance in instances().await? {
        let index = cluster_of(&instance.object)?;
        let outcome = agent(index, |agent| {
            let cluster = agent.kubernetes.as_ref().context("its host is no Kubernetes cluster")?;
            check_settled(&instance, cluster)
        });
        outcome.with_context(|| instance.describe())?;
    }
    retained(OPERATOR).await.map(drop)
}

fn check_settled(instance: &Listed, cluster: &Kubernetes) -> Result<()> {
    ensure!(
        instance.text("/metadata/deletionTimestamp").is_empty(),
        "it is being deleted"
    );

    let phase = instance.text("/status/phase");
    let uid = instance.text("/metadata/uid");
    let agrees = match instance.kind {
        InstanceKind::Tenant => matches!(
            (phase, cluster.tenant_report(uid).map(|report| report.state)),
            ("Ready", Some(TenantState::Ready))
                | ("Sleeping", Some(TenantState::Sleeping))
                | ("Failed", Some(TenantState::Failed))
        ),
        InstanceKind::Space => matches!(
            (phase, cluster.space_report(uid).map(|report| report.state)),
            ("Ready" | "Sleeping", Some(SpaceState::Synced)) | ("Failed", Some(SpaceState::Foreign))
        ),
    };
    ensure!(agrees, "its agent reports something else");

    if instance.object["metadata"]["annotations"][DELETE_AFTER].is_string() {
        check_expired(instance)?;
    }
    Ok(())
}

/// Fails unless an instance that has exceeded its inactivity limit has a reason to exist.
fn check_expired(instance: &Listed) -> Result<()> {
    if instance.text("/spec/adoption/deletionPolicy") == "Delete" {
        // The workloads of a vCluster that has failed cannot be read, which postpones its deletion.
        let has_failed = instance.text("/status/phase") == "Failed";
        ensure!(has_failed, "it is not deleted for inactivity");
        return Ok(());
    }

    let mut conditions = instance.object["status"]["conditions"].as_array().into_iter().flatten();
    let is_blocked = conditions.any(|condition| condition["reason"] == "Adopted");
    ensure!(is_blocked, "its automatic deletion is not blocked");
    Ok(())
}

/// Fails unless every instance that sleeps wakes for a visitor.
pub(super) async fn wake_all() -> Result<()> {
    for instance in instances().await? {
        if instance.text("/status/phase") == "Sleeping" {
            visit(&instance.object).await.with_context(|| instance.describe())?;
        }
    }
    Ok(())
}

/// Deletes and purges all instances. Fails until none is left.
pub(super) async fn delete_all() -> Result<()> {
    let instances = instances().await?;
    for instance in &instances {
        if instance.text("/metadata/deletionTimestamp").is_empty() {
            delete(OPERATOR, &instance.path(), instance.text("/metadata/uid")).await?;
        }
    }
    if let Some(instance) = instances.first() {
        bail!(instance.describe());
    }

    for record in retained(OPERATOR).await? {
        purge(OPERATOR, &record).await?;
    }
    Ok(())
}

/// Ends the time in which the tenant cluster of `record` can be undeleted.
pub(super) async fn purge(client: Client, record: &Value) -> Result<()> {
    let path = format!("{}/{}", retained_path(), text(record, "/metadata/name"));
    client.send(Method::DELETE, &path, &Value::Null).await.ok().map(drop)
}

/// Fails if an agent still has a namespace or a vCluster.
pub(super) fn all_given_up() -> Result<()> {
    fleet(|fleet| {
        for cluster in fleet.agents.iter().filter_map(|agent| agent.kubernetes.as_ref()) {
            let adopted = cluster.adopted_namespaces();
            ensure!(adopted.is_empty(), "{adopted:?} are neither released nor deleted");

            let listed = cluster.tenant_reports();
            ensure!(listed.is_empty(), "an intent still lists {listed:?}");
        }
        Ok(())
    })
}
