//! The reconciler. Its key is the name of a project.

use std::time::Duration;

use async_trait::async_trait;
use hanse_api::access::Project;
use hanse_api::meta::Condition;
use hanse_api::services::argocd::{ArgoCdSpec, CONDITION_SYNCED};
use hanse_api::{Conditions, Timestamp};
use hanse_controller::{CachedObject, Manager, ObjectRef, Plan, Reconciler, StepCtx, StepError, StepOutcome, key_of};

use crate::access::{Access, ENABLE_AGAIN};
use crate::cache::{ArgoCdCache, Tenant};
use crate::deps::ArgoCd;
use crate::error::{Problem, problem, split, undecodable};
use crate::login::{self, Lead, Leads};
use crate::members;
use crate::registration::Destination;
use crate::settings::Settings;
use crate::sync::{Desired, DestinationSync};

/// Interval between the passes of a project whose condition is false.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of a project's former destinations that wait for the removal of their Secrets. The Secrets of further
/// ones are left behind.
const MAX_FORMER_DESTINATIONS: usize = 3;

/// The work for one project.
#[derive(Debug)]
pub struct SyncProject {
    name: String,
    project: Option<CachedObject<Project>>,
    /// `None` if the integration is disabled.
    desired: Option<Result<Desired, Problem>>,
    /// Former destinations, each with true if its cluster still exists.
    former: Vec<(Destination, bool)>,
    leads: Leads,
}

/// Returns the UID of the cluster in which Argo CD runs, and the tenant cluster if it is one.
fn locate<'a>(cache: &'a ArgoCdCache, project: &str, spec: &ArgoCdSpec) -> Option<(&'a str, Option<&'a Tenant>)> {
    if spec.virtual_cluster_instance.is_empty() {
        return Some((&cache.clusters.get_by_name(spec.cluster())?.object.metadata.uid, None));
    }
    let tenant = cache.tenant(project, &spec.virtual_cluster_instance)?;
    Some((&tenant.uid, Some(tenant)))
}

/// Returns true if the cluster in which Argo CD runs exists, but cannot be decoded.
fn is_unreadable(cache: &ArgoCdCache, project: &str, spec: &ArgoCdSpec) -> bool {
    match spec.virtual_cluster_instance.as_str() {
        "" => cache.clusters.is_unreadable(&ObjectRef::cluster_scoped(spec.cluster())),
        tenant => cache.unreadable(project).contains(tenant),
    }
}

/// Returns the leads of the logins of all projects.
fn leads(cache: &ArgoCdCache) -> Leads {
    let mut leads = Leads::new();
    for project in cache.projects.objects() {
        let spec = &project.spec.argo_cd;
        let is_active = spec.enabled && project.metadata.deletion_timestamp.is_none();
        if let Some(sso) = spec.enabled_sso().filter(|_| is_active)
            && let Some((cluster_uid, _)) = locate(cache, project.name(), spec)
        {
            let lead = Lead {
                project: project.name().to_owned(),
                url: sso.url(),
            };
            leads
                .entry(login::client_id(cluster_uid, spec.namespace()))
                .or_insert(lead);
        }
    }
    leads
}

fn desired(cache: &ArgoCdCache, project: &Project, spec: &ArgoCdSpec) -> Result<Desired, Problem> {
    let name = &project.metadata.name;
    let message = format!("it is not recorded who enabled the integration; {ENABLE_AGAIN}");
    let status = project.status.argo_cd.as_ref();
    let status = status.ok_or_else(|| problem("Forbidden", message))?;

    if is_unreadable(cache, name, spec) {
        return Err(undecodable("the cluster that spec.argoCD names"));
    }
    let message = "the cluster that spec.argoCD names does not exist; create it, or correct the name";
    let (uid, tenant) = locate(cache, name, spec).ok_or_else(|| problem("DestinationNotFound", message))?;

    Ok(Desired {
        destination: Destination {
            project: name.clone(),
            project_uid: project.metadata.uid.clone(),
            spec: spec.location(),
            cluster_uid: uid.to_owned(),
        },
        enabled_by: status.enabled_by.clone(),
        is_ready: tenant.is_none_or(|tenant| tenant.is_ready),
        readers: tenant.map(|tenant| tenant.subjects.clone()).unwrap_or_default(),
        tenants: cache.imported(name),
        unreadable: cache.unreadable(name),
        settings: Settings {
            sso: spec.enabled_sso().cloned(),
            app_project: spec.enabled_project().cloned(),
            members: members::with_owner(&project.spec),
        },
    })
}

fn plan(cache: &ArgoCdCache, name: &str, now: Timestamp) -> Plan<SyncProject> {
    if cache.projects.is_unreadable(&ObjectRef::cluster_scoped(name)) {
        return Plan::converged();
    }

    let project = cache.projects.get_by_name(name);
    let project = project.filter(|project| project.object.metadata.deletion_timestamp.is_none());
    let spec = project.and_then(|project| project.object.spec.argo_cd.if_enabled());
    let desired = project
        .zip(spec)
        .map(|(project, spec)| desired(cache, &project.object, spec));

    let current = match &desired {
        Some(Ok(desired)) => Some(desired.destination.id()),
        Some(Err(_)) | None => None,
    };
    let mut former = Vec::new();
    for (id, registration) in cache.registrations.iter() {
        let destination = &registration.object.spec.destination;
        if destination.project != name || Some(&id.name) == current.as_ref() {
            continue;
        }

        let cluster = locate(cache, name, &destination.spec);
        let exists = cluster.is_some_and(|(uid, _)| uid == destination.cluster_uid);
        let is_unreadable = is_unreadable(cache, name, &destination.spec);
        // A destination that the project still names does not become a former one because it cannot be decoded.
        if !is_unreadable || spec.is_none_or(|spec| spec.location() != destination.spec) {
            former.push((destination.clone(), exists || is_unreadable));
        }
    }

    let condition = project.and_then(|project| project.object.status.conditions.find(CONDITION_SYNCED));
    if desired.is_none() && former.is_empty() && condition.is_none() {
        return Plan::converged();
    }

    let step = SyncProject {
        name: name.to_owned(),
        project: project.cloned(),
        desired,
        former,
        leads: leads(cache),
    };
    let is_failing = condition.is_some_and(|condition| !condition.is_true());
    Plan::one("the state of the integration changed", step).with_requeue(is_failing.then(|| now.plus(RETRY_INTERVAL)))
}

/// Registers the controller.
pub fn register(manager: &mut Manager, argocd: ArgoCd) {
    let cache = manager.cache(ArgoCdCache::default());
    manager.on_fleet_lease(move |tenure| tenure.run(&cache, argocd.clone()));
}

#[async_trait]
impl Reconciler for ArgoCd {
    type Cache = ArgoCdCache;
    type Key = String;
    type Step = SyncProject;

    const NAME: &'static str = "argocd";
    /// Bounds the delay for what is not watched: users, teams, roles, and the Secrets themselves.
    const RESYNC_INTERVAL: Duration = Duration::from_secs(60);

    fn affected_keys(&self, _cache: &ArgoCdCache, project: &String) -> Vec<String> {
        vec![project.clone()]
    }

    fn keys(&self, cache: &ArgoCdCache) -> Vec<String> {
        cache.project_names()
    }

    fn plan(&self, cache: &ArgoCdCache, name: &String, now: Timestamp) -> Plan<SyncProject> {
        plan(cache, name, now)
    }

    async fn step(&self, ctx: &StepCtx, step: &SyncProject) -> Result<StepOutcome, StepError> {
        let access = Access {
            deps: self,
            ctx,
            project: &step.name,
        };

        let mut retired = Vec::new();
        for (destination, exists) in &step.former {
            let mut pass = DestinationSync::start(access, destination, &step.leads).await?;
            pass.retire().await?;
            let leave_secrets = !exists || retired.len() >= MAX_FORMER_DESTINATIONS;
            retired.push((pass, leave_secrets));
        }

        let mut result = match &step.desired {
            Some(Ok(desired)) => {
                let pass = DestinationSync::start(access, &desired.destination, &step.leads).await?;
                Some(split(pass.register(desired).await)?)
            }
            Some(Err(problem)) => Some(Err(problem.clone())),
            None => None,
        };

        for (pass, leave_secrets) in retired {
            if let Err(cause) = split(pass.remove(leave_secrets).await)? {
                let message =
                    format!("Secrets with revoked keys, or settings, remain at a former destination: {cause}");
                match &mut result {
                    Some(Ok(summary)) => *summary = format!("{summary}; {message}"),
                    Some(Err(_)) => {}
                    None => result = Some(Err(problem("RemovalPending", message))),
                }
            }
        }

        match &step.project {
            Some(project) => report(ctx, project, result).await,
            None => Ok(StepOutcome::Converged),
        }
    }
}

/// Sets the project's condition, or removes it if there is no result.
async fn report(
    ctx: &StepCtx,
    project: &CachedObject<Project>,
    result: Option<Result<String, Problem>>,
) -> Result<StepOutcome, StepError> {
    let mut conditions = project.object.status.conditions.clone();
    if let Some(result) = result {
        let condition = match result {
            Ok(message) => Condition::yes(CONDITION_SYNCED, "Synced", message),
            Err(Problem { reason, message }) => Condition::no(CONDITION_SYNCED, reason, message),
        };
        conditions.set(condition, project.object.metadata.generation, ctx.clock.wall());
    } else {
        conditions.unset(CONDITION_SYNCED);
    }

    if conditions == project.object.status.conditions {
        return Ok(StepOutcome::Converged);
    }
    let mut changed = Project::clone(&project.object);
    changed.status.conditions = conditions;
    ctx.update(key_of(&changed), &changed, project.revision).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::kinds::{ARGOCD_REGISTRATIONS, CLUSTERS, PROJECTS, VIRTUAL_CLUSTER_INSTANCES};
    use hanse_controller::{Cache, Delta};
    use serde_json::{Value, json};

    #[test]
    fn undecodable_tenant_destination_or_project_is_not_unregistered() {
        let mut cache = ArgoCdCache::default();
        let mut put = |kind, namespace: &str, name: &str, object: Value| {
            cache.apply(&Delta::put(
                kind,
                ObjectRef::new(namespace, name),
                object.to_string(),
                1,
            ));
            let mut steps = plan(&cache, "a", Timestamp::default()).steps;
            steps.pop().map(|planned| planned.step)
        };
        let spec = json!({ "argoCD": { "enabled": true, "virtualClusterInstance": "argo" } });
        put(PROJECTS, "", "a", json!({ "spec": spec, "status": { "argoCD": {} } }));
        put(VIRTUAL_CLUSTER_INSTANCES, "p-a", "argo", json!({}));
        let step = put(VIRTUAL_CLUSTER_INSTANCES, "p-a", "demo", json!(1)).unwrap();
        let desired = step.desired.unwrap().unwrap();
        assert!(desired.unreadable.contains("demo"));

        let registration = json!({ "spec": { "destination": desired.destination } });
        put(ARGOCD_REGISTRATIONS, "", &desired.destination.id(), registration);
        let step = put(VIRTUAL_CLUSTER_INSTANCES, "p-a", "argo", json!(1)).unwrap();
        assert!(step.former.is_empty());
        assert_eq!(step.desired.unwrap().unwrap_err().reason, "Undecodable");
        assert!(put(PROJECTS, "", "a", json!(1)).is_none());
        let disabled = put(PROJECTS, "", "a", json!({})).unwrap();
        assert_eq!(disabled.former, [(desired.destination, true)]);
    }

    #[test]
    fn projects_share_the_login_of_a_destination_until_the_last_one_leaves() {
        let mut cache = ArgoCdCache::default();
        cache.apply(&Delta::put(
            CLUSTERS,
            ObjectRef::cluster_scoped("eu"),
            json!({}).to_string(),
            1,
        ));
        let mut set = |name: &str, enabled: bool| {
            let sso = json!({ "enabled": enabled, "host": "argocd.example.com" });
            let spec = json!({ "argoCD": { "enabled": true, "cluster": "eu", "sso": sso } });
            let project = json!({ "metadata": { "name": name }, "spec": spec });
            cache.apply(&Delta::put(
                PROJECTS,
                ObjectRef::cluster_scoped(name),
                project.to_string(),
                1,
            ));
            Vec::from_iter(leads(&cache).into_values().map(|lead| lead.project))
        };

        assert_eq!(set("b", true), ["b"]);
        assert_eq!(set("a", true), ["a"]);
        assert_eq!(set("a", false), ["b"]);
        assert!(set("b", false).is_empty());
    }
}
