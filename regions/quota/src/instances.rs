//! Checks the quotas of a transaction that creates, wakes or changes tenant clusters.
//!
//! Usage is counted on the local replica. The transaction also rewrites a guard object of the project, at the revision
//! that was read before counting. Of two writes that counted the same usage, on any servers, one therefore fails and
//! counts again.

use crate::count::{FENCE_KEY, UNFENCED, measure, read};
use crate::ledger::{Instance, Ledger, decode_tenant_id, load_quotas, put_account, unchanged};
use crate::table::Table;
use async_trait::async_trait;
use bytes::Bytes;
use hanse_api::access::quota::{Account, Exceeded, Holder, Holding, Limits, check, growth};
use hanse_api::kinds::{
    KindName, QUOTA_ACCOUNTS, QUOTA_GUARDS, SPACE_INSTANCES, TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES,
};
use hanse_api::name::project_of_namespace;
use hanse_api::{Reason, Status};
use hanse_runtime::fault_injection::{Bug, planted};
use hanse_runtime::metrics::{IntCounter, Registry, counter, register};
use hanse_state::objects::{CommitHook, Conflict, ObjectError, ObjectKey, Objects, Op, retry_on_conflict};
use hanse_state::{Access, KeySpaces};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Prefix of the name of a project's guard.
const GUARD_PREFIX: &str = "instances.";

/// The kinds that count against instance quotas.
const INSTANCE_KINDS: [KindName; 2] = [VIRTUAL_CLUSTER_INSTANCES, SPACE_INSTANCES];

/// The change of one tenant cluster or space.
struct Change<'a> {
    key: &'a ObjectKey,
    /// `None` if it is created.
    before: Option<Holding>,
    after: Holding,
}

impl Change<'_> {
    fn changes_owner(&self) -> bool {
        self.before
            .as_ref()
            .is_some_and(|before| before.owner != self.after.owner)
    }

    fn may_grow(&self) -> bool {
        let grows = |before: &Holding| !growth(&before.amounts, &self.after.amounts).is_empty();
        self.changes_owner() || self.before.as_ref().is_none_or(grows)
    }

    fn forbidden(&self, exceeded: &Exceeded) -> ObjectError {
        let ObjectKey { kind, name, .. } = self.key;
        let status = Status::forbidden(kind.group, kind.plural, name, &exceeded.to_string());
        ObjectError::Rejected(Box::new(status))
    }

    /// Returns the limits to check. Removing an owner always works, because an owner must remain revocable. Admission
    /// keeps members from doing it.
    fn limits(&self, limits: &Limits) -> Limits {
        let mut limits = limits.clone();
        if self.changes_owner() && Holder::of(&self.after.owner) == [Holder::Nobody] {
            limits.user.clear();
        }
        limits
    }
}

/// Returns the project that the guard object with this name belongs to. The guard can be deleted with the project.
pub fn guarded_project(guard: &str) -> Option<&str> {
    guard.strip_prefix(GUARD_PREFIX)
}

/// Checks the instance quotas for `ops`, which may create, wake or change tenant clusters. Returns operations to append
/// to the same transaction. They fail if another write has used the quota in the meantime; the caller then tries again.
///
/// # Errors
///
/// Returns [`ObjectError::Rejected`] with a 403 status if a quota would be exceeded, or the error of the store.
pub async fn admit(objects: &Objects, ops: &[Op]) -> Result<Vec<Op>, ObjectError> {
    let mut by_namespace: BTreeMap<&str, Vec<Change<'_>>> = BTreeMap::new();
    for op in ops.iter().filter(|op| INSTANCE_KINDS.contains(&op.key().kind)) {
        let (key, value, expected) = match op {
            Op::Create { key, value } => (key, value, None),
            Op::Update { key, value, expected } => (key, value, Some(*expected)),
            Op::Delete { .. } | Op::Require { .. } | Op::RequireNone { .. } => continue,
        };
        let mut old = objects.get_local(key).await?;
        if old.as_ref().map(|old| old.revision) != expected {
            old = objects.get(key).await?;
        }
        if old.as_ref().map(|old| old.revision) != expected {
            // The caller should see its own conflict. This precondition contradicts it, so nothing commits unchecked.
            return Ok(vec![unchanged(key.clone(), old.as_ref())]);
        }
        let change = Change {
            key,
            before: old.map(|old| Instance::decode(&old.value).holding),
            after: Instance::decode(value).holding,
        };
        if change.may_grow() {
            by_namespace.entry(&key.namespace).or_default().push(change);
        }
    }
    let mut extra = Vec::new();
    for (namespace, changes) in by_namespace {
        // Catch up, so that deletions and changed limits count as soon as they are acknowledged.
        let revision = objects.revision().await?;
        let (quotas, same_quotas) = load_quotas(objects, namespace).await?;
        extra.push(same_quotas);
        extra.extend(check_instances(objects, namespace, &quotas.instance_limits(), &changes).await?);
        extra.extend(check_spaces(objects, namespace, revision, &quotas.compute_limits(), &changes).await?);
        extra.extend(move_accounts(objects, namespace, revision, &quotas.compute_limits(), &changes).await?);
    }
    Ok(extra)
}

/// Checks the number of tenant clusters, and returns the write to the project's guard.
async fn check_instances(
    objects: &Objects,
    namespace: &str,
    limits: &Limits,
    changes: &[Change<'_>],
) -> Result<Option<Op>, ObjectError> {
    let Some(project) = project_of_namespace(namespace).filter(|_| !limits.is_empty()) else {
        return Ok(None);
    };
    let guard = ObjectKey::new(&QUOTA_GUARDS, "", format!("{GUARD_PREFIX}{project}"));
    let revision = objects.get_local(&guard).await?.map(|stored| stored.revision);
    let mut holdings = BTreeMap::new();
    for kind in INSTANCE_KINDS {
        let instances = Instance::list(objects, &kind, namespace).await?.into_iter();
        holdings.extend(instances.map(|(name, instance)| ((kind, name), instance.holding)));
    }
    for change in changes {
        let key = (change.key.kind, change.key.name.clone());
        holdings.remove(&key);
        let before = change.before.clone().unwrap_or_default();
        check(&change.limits(limits), holdings.values(), &before, &change.after)
            .map_err(|exceeded| change.forbidden(&exceeded))?;
        holdings.insert(key, change.after.clone());
    }
    if planted(Bug::QuotaRace) {
        return Ok(None);
    }
    Ok(Some(Op::put(guard, &serde_json::json!({ "spec": {} }), revision)?))
}

/// Checks the compute quota that spaces reserve, and returns the preconditions that no other usage has grown.
async fn check_spaces(
    objects: &Objects,
    namespace: &str,
    revision: i64,
    limits: &Limits,
    changes: &[Change<'_>],
) -> Result<Vec<Op>, ObjectError> {
    let spaces = Vec::from_iter(changes.iter().filter(|change| change.key.kind == SPACE_INSTANCES));
    if limits.is_empty() || spaces.is_empty() {
        return Ok(Vec::new());
    }
    let mut ledger = Ledger::load(objects, namespace, revision).await?;
    if let Some(tenant) = ledger.uncounted(&limits.names()).first() {
        return Err(busy(&format!(
            "the usage of tenant cluster {tenant} is not counted yet"
        )));
    }
    for change in spaces {
        ledger.spaces.remove(&change.key.name);
        let (others, before) = (ledger.others(""), change.before.clone().unwrap_or_default());
        check(&change.limits(limits), others.iter(), &before, &change.after)
            .map_err(|exceeded| change.forbidden(&exceeded))?;
        let (cluster, holding, held) = (String::new(), change.after.clone(), BTreeMap::new());
        ledger
            .spaces
            .insert(change.key.name.clone(), Instance { cluster, holding, held });
    }
    Ok(ledger.guards.to_vec())
}

/// Charges the compute usage of tenant clusters to their new owners, if it fits their quotas.
async fn move_accounts(
    objects: &Objects,
    namespace: &str,
    revision: i64,
    limits: &Limits,
    changes: &[Change<'_>],
) -> Result<Vec<Op>, ObjectError> {
    let moves: Vec<&Change<'_>> = changes
        .iter()
        .filter(|change| change.changes_owner() && change.key.kind == VIRTUAL_CLUSTER_INSTANCES)
        .collect();
    if moves.is_empty() {
        return Ok(Vec::new());
    }
    let mut ledger = Ledger::load(objects, namespace, revision).await?;
    let mut ops = ledger.guards.to_vec();
    for change in moves {
        let (name, limits) = (&change.key.name, change.limits(limits));
        if !limits.user.is_empty()
            && let Some(tenant) = ledger.uncounted(&limits.user.keys().cloned().collect()).first()
        {
            return Err(busy(&format!(
                "the usage of tenant cluster {tenant} is not counted yet"
            )));
        }
        let others = ledger.others(name);
        let Some(Some((account, written))) = ledger.accounts.get_mut(name) else {
            continue;
        };
        let before = account.holding();
        account.owner = change.after.owner.clone();
        check(&limits, others.iter(), &before, &account.holding()).map_err(|exceeded| change.forbidden(&exceeded))?;
        let key = ObjectKey::new(&QUOTA_ACCOUNTS, namespace, name);
        ops.push(put_account(key, account, Some(*written))?);
    }
    Ok(ops)
}

/// Checks the compute quotas if `ops` restore a deleted tenant cluster, whose key space still holds its pods.
/// Returns the operations that charge them. No host can write to that key space before the restore has committed.
async fn admit_restore(objects: &Objects, tenants: &dyn KeySpaces, ops: &[Op]) -> Result<Vec<Op>, ObjectError> {
    let (Some((key, instance)), Some((_, store))) =
        (created(ops, VIRTUAL_CLUSTER_INSTANCES), created(ops, TENANT_STORES))
    else {
        return Ok(Vec::new());
    };
    let revision = objects.revision().await?;
    let (quotas, same_quotas) = load_quotas(objects, &key.namespace).await?;
    let limits = quotas.compute_limits();
    let Some(tenant) = decode_tenant_id(store).filter(|_| !limits.is_empty()) else {
        return Ok(vec![same_quotas]);
    };
    let (ledger, names) = (Ledger::load(objects, &key.namespace, revision).await?, limits.names());
    if let Some(tenant) = ledger.uncounted(&names).first() {
        return Err(busy(&format!(
            "the usage of tenant cluster {tenant} is not counted yet"
        )));
    }
    let access = Access::tenant(tenant.clone());
    // This linearizable read waits until the local replica has the tenant's last write.
    read(tenants, &access, Bytes::from_static(FENCE_KEY), false).await?;
    let account = Account {
        tenant,
        owner: Instance::decode(instance).holding.owner,
        fence: UNFENCED,
        counted: measure(tenants, &access, &names).await?,
        ..Account::default()
    };
    let (before, after) = (None, account.holding());
    let change = Change { key, before, after };
    check(
        &limits,
        ledger.others(&key.name).iter(),
        &Holding::default(),
        &change.after,
    )
    .map_err(|exceeded| change.forbidden(&exceeded))?;
    let key = ObjectKey::new(&QUOTA_ACCOUNTS, &key.namespace, &key.name);
    let written = objects.get_local(&key).await?.map(|stored| stored.revision);
    let mut extra = vec![same_quotas, put_account(key, &account, written)?];
    extra.extend(ledger.guards);
    Ok(extra)
}

/// Returns the first object of `kind` that `ops` create.
fn created(ops: &[Op], kind: KindName) -> Option<(&ObjectKey, &[u8])> {
    ops.iter().find_map(|op| match op {
        Op::Create { key, value } if key.kind == kind => Some((key, &value[..])),
        _ => None,
    })
}

pub(crate) fn busy(problem: &str) -> ObjectError {
    let status = Status::new(Reason::TooManyRequests, format!("{problem}; try again"));
    ObjectError::Rejected(Box::new(status.retry_after(1)))
}

/// Turns a conflict that outlasts its retries into [`busy`].
pub(crate) fn busy_if_conflict(problem: &str) -> impl FnOnce(ObjectError) -> ObjectError {
    move |error| if error.is_conflict() { busy(problem) } else { error }
}

/// Commits `ops` within the instance quotas. Conflicts with other users of the quota are retried.
///
/// # Errors
///
/// Returns the errors of [`admit`] and of the commit.
pub async fn commit(objects: &Objects, ops: Vec<Op>) -> Result<i64, ObjectError> {
    commit_in_turn(objects, ops, None).await
}

/// Commits like [`commit`]. With a `hook`, it also checks restores, and waits for the project's lock after a conflict,
/// so that a burst of requests to one server does not keep conflicting.
async fn commit_in_turn(objects: &Objects, ops: Vec<Op>, hook: Option<&InstanceQuotas>) -> Result<i64, ObjectError> {
    let turn = tokio::sync::OnceCell::new();
    let committing = retry_on_conflict(|| async {
        let mut extra = admit(objects, &ops).await?;
        if let Some(hook) = hook {
            extra.extend(Box::pin(admit_restore(objects, hook.tenants.as_ref(), &ops)).await?);
        }
        let conflict = match objects.commit(ops.iter().cloned().chain(extra).collect()).await {
            Err(conflict @ ObjectError::PreconditionFailed { index, .. }) if index >= ops.len() => conflict,
            // The caller's own conflicts are not retried.
            result => return Ok(result),
        };
        let tenant = ops.iter().map(Op::key).find(|key| INSTANCE_KINDS.contains(&key.kind));
        if let Some((hook, tenant)) = hook.zip(tenant) {
            turn.get_or_init(|| hook.turns.get(&tenant.namespace).lock_owned())
                .await;
        }
        Err(conflict)
    });
    committing
        .await
        .map_err(busy_if_conflict("too many concurrent requests use the same quota"))?
}

/// The commit hook that enforces instance quotas for all requests to one server.
pub struct InstanceQuotas {
    tenants: Arc<dyn KeySpaces>,
    turns: Table<tokio::sync::Mutex<()>>,
    rejections: IntCounter,
}

impl InstanceQuotas {
    /// Creates the hook and registers its metric. `tenants` is the store of the tenant group.
    pub fn new(tenants: Arc<dyn KeySpaces>, metrics: &Registry) -> Self {
        let help = "Changes of tenant clusters that were rejected because of a project's quota.";
        Self {
            tenants,
            turns: Table::default(),
            rejections: register(metrics, counter("hanse_quota_instance_rejections_total", help)),
        }
    }
}

#[async_trait]
impl CommitHook for InstanceQuotas {
    async fn commit(&self, objects: Objects, ops: Vec<Op>) -> Result<i64, ObjectError> {
        let result = commit_in_turn(&objects, ops, Some(self)).await;
        if matches!(&result, Err(ObjectError::Rejected(status)) if status.reason == Reason::Forbidden) {
            self.rejections.inc();
        }
        result
    }
}
