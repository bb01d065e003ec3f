//! The `apps` controller: decides when an agent deploys or uninstalls the release of an `AppInstance`.
//!
//! **Flow.** It sets `status.operation`, which the `intents` controller passes on to the destination's agent. The
//! gateway that receives the agent's report replaces the operation with `status.result`, from which this controller
//! derives the phase and the next retry. It also keeps one instance for each entry of the `charts` and `apps` of a
//! tenant cluster or space.
//!
//! **Guarantees.** An instance is bound to the UID of its destination and is deleted with it, so its parameters never
//! reach a later object of the same name. A deletion always ends: if the release cannot be uninstalled in time, it is
//! left behind with a warning event.

mod destination;
mod progress;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use hanse_api::apps::AppInstance;
use hanse_api::apps::app_instance::{
    AppInstanceSpec, AppPhase, CONDITION_RETAINED, DestinationKind, FINALIZER_APP, is_retained,
};
use hanse_api::event::Notice;
use hanse_api::kinds::{APP_INSTANCES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::tenants::config::TenantConfig;
use hanse_api::tenants::home;
use hanse_api::tenants::request::TenantRequest;
use hanse_api::tenants::sleep_status::WakeCause;
use hanse_api::tenants::virtual_cluster_instance::definition;
use hanse_api::tenants::{VirtualClusterInstance, sleep};
use hanse_api::{Condition, Conditions, ObjectMeta, Timestamp};
use hanse_controller::{
    ObjectRef, Plan, QueueKey, Reconciler, SharedCache, StepCtx, StepError, StepOutcome, key_of, update_or_remove,
};
use hanse_state::objects::{ObjectError, Op};
use hanse_telemetry::metrics::{Registry, collect, gauge_vec, register_callback};

use self::destination::{Availability, Destination};
use self::progress::Next;
use crate::app_cache::{AppChange, DestinationKey, destination_key};
use crate::audit::with_change_reason;
use crate::cache::{Change, ManagementCache};
use crate::tenants::events::update_tenant;

/// Reconciler of all app instances.
#[derive(Debug)]
pub struct Apps {
    /// Name of this server, for audit events.
    pub server: String,
}

/// What the `apps` controller reconciles.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    /// One instance.
    Instance(ObjectRef),
    /// The `charts` and `apps` in the definition of a tenant cluster or space.
    Definition(DestinationKey),
}

impl QueueKey for Key {
    fn holder(&self) -> String {
        match self {
            Self::Instance(key) | Self::Definition((_, key)) => key.holder(),
        }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Instance(key) => write!(f, "{key}"),
            Self::Definition((kind, key)) => write!(f, "apps of {} {key}", kind.noun()),
        }
    }
}

/// A step of the `apps` controller.
#[derive(Debug)]
pub enum Step {
    /// Creates or updates an instance, or removes one that is deleted and has no finalizers.
    Write {
        /// The new state.
        instance: Box<AppInstance>,
        /// Its current revision, or 0 if it is new.
        revision: i64,
        /// The destination and the revision that it must have. The cache may be behind for its kind.
        destination: Option<(DestinationKey, i64)>,
        /// A warning to record.
        warning: Option<Notice>,
    },
    /// Wakes a tenant cluster with this revision, so that a release can be uninstalled.
    Wake(ObjectRef, Box<VirtualClusterInstance>, i64),
}

#[async_trait]
impl Reconciler for Apps {
    type Cache = ManagementCache;
    type Key = Key;
    type Step = Step;

    const NAME: &'static str = "apps";

    fn affected_keys(&self, cache: &ManagementCache, change: &Change) -> Vec<Key> {
        match change {
            Change::Tenant(key) => keys_of(cache, (DestinationKind::Tenant, key.clone())),
            Change::Space { key, .. } => keys_of(cache, (DestinationKind::Space, key.clone())),
            Change::Cluster(name) => {
                let mut keys = keys_of(cache, (DestinationKind::Cluster, ObjectRef::cluster_scoped(name)));
                keys.extend(instance_keys(cache, |i| {
                    !matches!(i.status.phase, AppPhase::Ready | AppPhase::Failed)
                }));
                keys
            }
            Change::App(AppChange::Catalog(name)) => instance_keys(cache, |i| {
                i.spec.template_ref.as_ref().is_some_and(|app| app.name == *name)
            }),
            Change::App(AppChange::Instance { key, destination, .. }) => {
                let definition = destination.clone().map(Key::Definition);
                let neighbors = destination.iter().flat_map(|to| cache.apps.installed_in(to));
                let dependents = neighbors.filter(|other| {
                    let other = cache.apps.instances.object(other);
                    other.is_some_and(|other| other.spec.depends_on.contains(&key.name))
                });
                let instances = dependents.chain([key]).cloned().map(Key::Instance);
                definition.into_iter().chain(instances).collect()
            }
            _ => Vec::new(),
        }
    }

    fn keys(&self, cache: &ManagementCache) -> Vec<Key> {
        let mut keys = instance_keys(cache, |_| true);
        for (kind, all) in [
            (DestinationKind::Tenant, &cache.tenants),
            (DestinationKind::Space, &cache.spaces.instances),
        ] {
            keys.extend(all.iter().flat_map(|(key, _)| keys_of(cache, (kind, key.clone()))));
        }
        keys.sort();
        keys.dedup();
        keys
    }

    fn plan(&self, cache: &ManagementCache, key: &Key, now: Timestamp) -> Plan<Step> {
        let plan = match key {
            Key::Instance(key) => plan_instance(cache, key, now),
            Key::Definition(key) => plan_definition(cache, key, now),
        };
        plan.unwrap_or_else(Plan::converged)
    }

    async fn step(&self, ctx: &StepCtx, step: &Step) -> Result<StepOutcome, StepError> {
        match step {
            Step::Write {
                instance,
                revision,
                destination,
                warning,
            } => {
                let mut ops = vec![write_op(ctx, instance, *revision)?];
                if let Some(((kind, key), revision)) = destination {
                    ops.push(Op::Require {
                        key: key.key(kind.names()),
                        revision: *revision,
                    });
                }
                ops.extend(
                    ctx.events()
                        .record(APP_INSTANCES, &instance.metadata, warning.as_slice())
                        .await?,
                );
                ctx.commit(ops).await
            }
            Step::Wake(key, tenant, revision) => self.wake(ctx, key, tenant.clone(), *revision).await,
        }
    }
}

impl Apps {
    async fn wake(
        &self,
        ctx: &StepCtx,
        object_ref: &ObjectRef,
        mut tenant: Box<VirtualClusterInstance>,
        expected: i64,
    ) -> Result<StepOutcome, StepError> {
        let user = format!("system:hanse:server:{}", self.server);
        let client = sleep::Client {
            user: &user,
            user_agent: "app uninstall",
        };
        let wake = client.wake(WakeCause::Request, ctx.clock.wall());
        home::submit(&mut tenant, None, TenantRequest::Wake(wake));

        let key = object_ref.key(VIRTUAL_CLUSTER_INSTANCES);
        let ctx = with_change_reason(ctx, &self.server, "update", &key, "woken to uninstall an app");
        let update = [Op::put(key, &*tenant, Some(expected))?];
        match hanse_quota::admit(&ctx.objects, ctx.clock.as_ref(), &update).await {
            Ok(ops) => update_tenant(&ctx, object_ref, &tenant, expected, ops).await,
            // The project's quota is used up. The instance's status asks the user to wake the tenant cluster.
            Err(ObjectError::Rejected(status)) if status.code == 403 => Ok(StepOutcome::Converged),
            Err(error) => Err(StepError::Management(error)),
        }
    }
}

fn write_op(ctx: &StepCtx, instance: &AppInstance, expected: i64) -> Result<Op, StepError> {
    if expected != 0 {
        return Ok(update_or_remove(key_of(instance), instance, expected)?);
    }
    let mut instance = instance.clone();
    instance.metadata.uid = ctx.rng.uuid();
    Ok(Op::put(key_of(&instance), &instance, None)?)
}

fn instance_keys(cache: &ManagementCache, matches: impl Fn(&AppInstance) -> bool) -> Vec<Key> {
    let matching = cache
        .apps
        .instances
        .iter()
        .filter(|(_, cached)| matches(&cached.object));
    matching.map(|(key, _)| Key::Instance(key.clone())).collect()
}

/// Returns the keys that depend on a destination. Most destinations have none.
fn keys_of(cache: &ManagementCache, destination: DestinationKey) -> Vec<Key> {
    let mut keys: Vec<Key> = cache
        .apps
        .installed_in(&destination)
        .cloned()
        .map(Key::Instance)
        .collect();
    let defined = Destination::find(cache, &destination)
        .and_then(|found| found.instance)
        .map(definition);
    if !keys.is_empty() || defined.is_some_and(hanse_api::tenants::Definition::may_have_apps) {
        keys.push(Key::Definition(destination));
    }
    keys
}

fn plan_instance(cache: &ManagementCache, key: &ObjectRef, now: Timestamp) -> Option<Plan<Step>> {
    let cached = cache.apps.instances.get(key)?;
    let old = cached.object.as_ref();
    let to = destination_key(&cached.object)?;
    let found = Destination::find(cache, &to);

    let bound = &old.status.destination_uid;
    let deleted = old.metadata.deletion_timestamp;
    let destination = found
        .as_ref()
        .filter(|found| bound.is_empty() || found.metadata.uid == *bound);
    let app = old
        .spec
        .template_ref
        .as_ref()
        .and_then(|app| cache.apps.catalog.get_by_name(&app.name));

    let find = |name: &str| {
        let other = cache.apps.instances.object(&ObjectRef::new(&key.namespace, name));
        other.filter(|other| destination_key(other).as_ref() == Some(&to))
    };
    let next = match deleted {
        Some(_) if !old.metadata.finalizers.iter().any(|name| name == FINALIZER_APP) => Next::Finish(None),
        Some(deleted) => progress::uninstall(old, destination, deleted, now),
        None if destination.is_none() && !bound.is_empty() => Next::Finish(None),
        None => progress::deploy(old, app.map(|app| app.object.as_ref()), destination, &find, now),
    };

    let mut instance = Box::new(old.clone());
    let revision = cached.revision;
    match next {
        Next::Finish(problem) => {
            instance.metadata.deletion_timestamp.get_or_insert(now);
            instance.metadata.finalizers.retain(|name| name != FINALIZER_APP);
            instance.status.operation = None;
            let destination = Some((to, found.map_or(0, |found| found.revision)));
            let warning = problem.map(|problem| left_behind(old, &problem));
            if *instance == *old {
                return None;
            }

            let step = Step::Write {
                instance,
                revision,
                destination,
                warning,
            };
            Some(Plan::one("it or its destination was deleted", step))
        }
        Next::Status(status, _) if *status != old.status => {
            let reason = format!("its phase is {:?}", status.phase);
            instance.status = *status;
            Some(Plan::one(
                reason,
                Step::Write {
                    instance,
                    revision,
                    destination: None,
                    warning: None,
                },
            ))
        }
        Next::Status(_, requeue) => {
            let wake = destination
                .filter(|_| deleted.is_some())
                .and_then(|found| plan_wake(&to, found, now));
            Some(wake.unwrap_or_else(Plan::converged).with_requeue(requeue))
        }
    }
}

fn left_behind(instance: &AppInstance, problem: &str) -> Notice {
    let status = &instance.status;
    let destination = instance.spec.destination.label();
    let command = format!(
        "helm uninstall {} --namespace {}",
        status.release_name, status.release_namespace
    );
    Notice::warning(
        "ReleaseLeftBehind",
        format!("the release may remain in {destination}; remove it with `{command}`: {problem}"),
    )
}

/// Wakes a sleeping tenant cluster, if a request could wake it.
fn plan_wake((kind, key): &DestinationKey, destination: &Destination<'_>, now: Timestamp) -> Option<Plan<Step>> {
    let is_asleep = *kind == DestinationKind::Tenant && destination.availability == Availability::Asleep;
    let tenant = destination
        .instance
        .filter(|tenant| is_asleep && !tenant.status.sleep.is_locked(now))?;
    let step = Step::Wake(key.clone(), Box::new(tenant.clone()), destination.revision);
    Some(Plan::one("an app in it is being uninstalled", step))
}

/// Makes the instances that come from a definition match it. A definition that is invalid or not yet rendered changes
/// nothing, and entries are removed only while the destination is ready, so that a template's rollout wakes nothing.
fn plan_definition(cache: &ManagementCache, key: &DestinationKey, now: Timestamp) -> Option<Plan<Step>> {
    let destination = Destination::find(cache, key).filter(|found| found.metadata.deletion_timestamp.is_none())?;
    let parent = destination
        .instance
        .filter(|parent| !crate::tenants::template_conditions::awaits_template(parent))?;
    let config = Some(TenantConfig::shared(definition(parent))).filter(|config| !config.has_invalid_apps)?;

    let (kind, ObjectRef { name: parent_name, .. }) = key;
    let mut wanted = config.apps.instances(*kind, parent_name);
    if let Some(content) = config.host_content_of(parent) {
        wanted.extend(content.apps.host_instances(parent_name));
    }
    for spec in wanted.values_mut() {
        spec.owner.clone_from(&parent.spec.owner);
    }

    let write = |instance, revision, warning| Step::Write {
        instance: Box::new(instance),
        revision,
        destination: Some((key.clone(), destination.revision)),
        warning,
    };
    let mut plan = Plan::converged();
    for cached in cache
        .apps
        .installed_in(key)
        .filter_map(|key| cache.apps.instances.get(key))
    {
        let old = cached.object.as_ref();
        let spec = wanted.remove(&cached.object.metadata.name);
        let is_own = old.status.from_template && old.status.destination_uid == parent.metadata.uid;
        let may_change = spec.is_some() || destination.availability == Availability::Ready;
        if is_own && old.metadata.deletion_timestamp.is_none() && may_change {
            let (instance, warning) = follow_entry(old, spec, parent, now);
            if instance != *old {
                plan = plan.then(
                    "an entry was changed or removed",
                    write(instance, cached.revision, warning),
                );
            }
        }
    }

    for (name, spec) in wanted {
        plan = plan.then(
            "an entry was added",
            write(new_instance(&parent.metadata, name, spec, now), 0, None),
        );
    }
    Some(plan)
}

/// Returns an instance as its entry in the definition of `parent` demands, and the warning if it becomes retained.
///
/// An entry also disappears when its name depends on an owner or a parameter that changes. Uninstalling deletes the
/// release's volume claims, so that needs a request.
fn follow_entry(
    old: &AppInstance,
    entry: Option<AppInstanceSpec>,
    parent: &VirtualClusterInstance,
    now: Timestamp,
) -> (AppInstance, Option<Notice>) {
    let mut instance = old.clone();
    let mut warning = None;
    let may_prune = parent.spec.settings.prune_apps == Some(true);
    if let Some(spec) = entry {
        instance.spec = spec;
        instance.status.conditions.unset(CONDITION_RETAINED);
    } else if may_prune || old.status.release_namespace.is_empty() {
        instance.metadata.deletion_timestamp = Some(now);
    } else {
        // A former owner must not be able to uninstall it.
        instance.spec.owner.clone_from(&parent.spec.owner);
        if !is_retained(old) {
            let message = format!(
                "no longer in the definition of {}, but kept because it may hold data; remove it with `hanse app \
                 delete {}`",
                old.spec.destination.label(),
                old.metadata.name
            );
            let reason = "DataRetained";
            let retained = Condition::yes(CONDITION_RETAINED, reason, &message);
            instance.status.conditions.set(retained, old.metadata.generation, now);
            warning = Some(Notice::warning(reason, message));
        }
    }

    if instance.spec != old.spec {
        instance.metadata.generation += 1;
    }
    (instance, warning)
}

fn new_instance(parent: &ObjectMeta, name: String, spec: AppInstanceSpec, now: Timestamp) -> AppInstance {
    let namespace = parent.namespace.as_deref().unwrap_or_default();
    let mut instance = AppInstance::new(&APP_INSTANCES, namespace, name, spec).created(String::new(), now);
    instance.metadata.finalizers.push(FINALIZER_APP.to_owned());
    instance.status.from_template = true;
    instance.status.destination_uid = parent.uid.clone();
    instance
}

/// Exports the number of instances in each phase, which is counted at each scrape.
pub fn export_metrics(registry: &Registry, cache: &Arc<SharedCache<ManagementCache>>) {
    use AppPhase::{Deleting, Deploying, Failed, Pending, Ready};
    let cache = Arc::downgrade(cache);
    register_callback(registry, "apps", move || {
        let gauge = gauge_vec(
            "hanse_app_instances",
            "Number of app instances in the installation.",
            &["phase"],
        );

        let Some(cache) = cache.upgrade() else {
            return Vec::new();
        };
        for phase in [Pending, Deploying, Ready, Failed, Deleting] {
            let count = cache.read(|cache| {
                let instances = cache.apps.instances.iter();
                instances.filter(|(_, i)| i.object.status.phase == phase).count()
            });
            gauge
                .with_label_values(&[format!("{phase:?}")])
                .set(i64::try_from(count).unwrap_or(i64::MAX));
        }
        collect(&[&gauge])
    });
}
