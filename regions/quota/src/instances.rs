//! Checks the quotas of a transaction that creates, wakes or changes tenant clusters.
//!
//! Usage is counted on the local replica. The transaction also rewrites a guard object of the project, at the revision
//! that was read before counting. Of two writes that counted the same usage, on any servers, one therefore fails and
//! counts again.

use crate::count::{FENCE_KEY, UNFENCED, measure, read};
use crate::ledger::{Instance, Ledger, decode_tenant_id, load_quotas, put_account, unchanged};
use crate::share::{ACTIVE, MAX_WAIT, RETRY_INTERVAL, Share, demand};
use crate::table::Table;
use async_trait::async_trait;
use bytes::Bytes;
use hanse_api::access::quota::allowance::Demand;
use hanse_api::access::quota::{Account, Holder, Holding, Limits, Quotas, check, growth};
use hanse_api::fleet::TenantStore;
use hanse_api::kinds::{
    KindName, QUOTA_ACCOUNTS, QUOTA_GUARDS, SPACE_INSTANCES, TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES,
};
use hanse_api::name::project_of_namespace;
use hanse_api::{Reason, Status, Timestamp};
use hanse_controller::allowances::Allowances;
use hanse_runtime::clock::{Clock, SharedClock};
use hanse_runtime::fault_injection::{Bug, planted};
use hanse_runtime::metrics::{IntCounter, Registry, counter, register};
use hanse_runtime::simulation::is_planted;
use hanse_state::objects::{CommitHook, Conflict, ObjectError, ObjectKey, Objects, Op, retry_on_conflict};
use hanse_state::{Access, KeySpaces};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Time for which a tenant cluster that is taken back for a change stays with the management group.
const TAKE_BACK_FOR: Duration = Duration::from_secs(20);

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

    /// Returns the names of the per-template counts that it frees. A region undoes a change of the template that would
    /// lose work, so no other tenant cluster may take that place while the region still has a say.
    fn freed_template_counts(&self) -> impl Iterator<Item = &String> {
        let names = self.before.iter().flat_map(|before| before.amounts.keys());
        names.filter(|name| is_template_count(name) && !self.after.amounts.contains_key(*name))
    }

    /// Returns true if it puts the tenant cluster under another limit of which regions have allowances.
    fn enters_divided_limit(&self, quotas: &Quotas) -> bool {
        let (active, compute) = (
            self.limits(&quotas.active_limits()),
            self.limits(&quotas.compute_limits()),
        );
        let is_new = |name: &String| {
            let had = self
                .before
                .as_ref()
                .is_none_or(|before| before.amounts.contains_key(name));
            !had && self.after.amounts.contains_key(name)
        };
        let limits_owners = !(active.user.is_empty() && compute.user.is_empty());
        self.changes_owner() && limits_owners || active.names().iter().any(is_new)
    }

    fn forbidden(&self, exceeded: &impl ToString) -> ObjectError {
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

/// Returns true for the name under which the instances of a template count, whether they are awake or not.
fn is_template_count(name: &str) -> bool {
    name.contains(".template=") && !name.split('.').any(|part| part == "active")
}

/// One attempt to admit a transaction.
struct Attempt<'a> {
    objects: &'a Objects,
    clock: &'a dyn Clock,
    now: Timestamp,
    /// Set if it has failed for lack of an allowance or a take-back, so that another attempt may succeed.
    is_short: bool,
}

impl Attempt<'_> {
    /// Fails a change of a delegated tenant cluster, and takes that back for the next attempt. Its region would
    /// otherwise admit growth against the previous limits until the change arrives.
    async fn take_back(&mut self, change: &Change<'_>, is_cut_off: bool) -> Result<(), ObjectError> {
        if is_cut_off {
            return Err(change.forbidden(
                &"its region is cut off, so its usage cannot be checked against the quota of the new owner or \
                  template; try again when the region is connected",
            ));
        }
        if self.objects.is_dry_run() {
            return Ok(());
        }
        // The audit event of the caller belongs to its own commit.
        let objects = Objects::new(Arc::clone(self.objects.store()));
        let stores = objects.api::<TenantStore>().within(&change.key.namespace).local();
        let (deadline, until) = (self.clock.mono() + MAX_WAIT, self.now.plus(TAKE_BACK_FOR));
        while self.clock.mono() < deadline {
            let store = stores.get_opt(&change.key.name).await?;
            let Some(mut store) = store.filter(|store| store.spec.delegation.is_some()) else {
                break;
            };
            if store
                .spec
                .undelegated_until
                .is_none_or(|old| old.plus(MAX_WAIT) < until)
            {
                store.spec.undelegated_until = Some(until);
                match objects.commit(vec![store.update()?]).await {
                    Ok(_) | Err(ObjectError::PreconditionFailed { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
            self.clock.sleep(RETRY_INTERVAL).await;
        }
        self.is_short = true;
        Err(busy(
            "the tenant cluster's region has not reported its final usage for the quota check yet",
        ))
    }

    /// Checks a change against this registry's part of `limits`, and asks for more if that is too small.
    async fn take(&mut self, share: &mut Share, limits: &Limits, change: &Change<'_>) -> Result<(), ObjectError> {
        let before = change.before.clone().unwrap_or_default();
        match share.take(&change.limits(limits), &before, &change.after, self.now) {
            Err(shortage) if !self.objects.is_dry_run() => {
                share.ask(self.objects, self.now).await?;
                self.is_short = !shortage.is_final;
                Err(change.forbidden(&shortage.message))
            }
            _ => Ok(()),
        }
    }
}

/// The tenant clusters and spaces of one project.
pub(crate) struct Census {
    guard: ObjectKey,
    /// Revision of the guard.
    revision: Option<i64>,
    instances: BTreeMap<(KindName, String), Instance>,
    pub(crate) allowances: Allowances,
}

impl Census {
    pub(crate) async fn load(objects: &Objects, namespace: &str) -> Result<Self, ObjectError> {
        let project = project_of_namespace(namespace).unwrap_or(namespace);
        let guard = ObjectKey::new(&QUOTA_GUARDS, "", format!("{GUARD_PREFIX}{project}"));
        let revision = objects.get_local(&guard).await?.map(|stored| stored.revision);
        let allowances = Allowances::load(objects, namespace, ACTIVE).await?;
        let mut instances = BTreeMap::new();
        for kind in INSTANCE_KINDS {
            let listed = Instance::list(objects, &kind, namespace).await?.into_iter();
            instances.extend(listed.map(|(name, instance)| ((kind, name), instance)));
        }
        Ok(Self {
            guard,
            revision,
            instances,
            allowances,
        })
    }

    pub(crate) fn demand(&self, limits: &Limits) -> Demand {
        demand(limits, self.instances.iter().map(|((_, name), one)| one.consumer(name)))
    }

    /// Returns the precondition that no growth has been admitted since.
    pub(crate) fn unchanged(&self) -> Op {
        let (key, revision) = (self.guard.clone(), self.revision.unwrap_or(0));
        Op::Require { key, revision }
    }
}

/// Returns the project that the guard object with this name belongs to. The guard can be deleted with the project.
pub fn guarded_project(guard: &str) -> Option<&str> {
    guard.strip_prefix(GUARD_PREFIX)
}

/// Checks the instance quotas for `ops`, which may create, wake or change tenant clusters. Returns operations to append
/// to the same transaction. They fail if another write has used the quota in the meantime; the caller then tries again.
/// If another registry has the free part of a quota, this waits up to 5 seconds for it.
///
/// # Errors
///
/// Returns [`ObjectError::Rejected`] with a 403 status if a quota would be exceeded, or the error of the store.
pub async fn admit(objects: &Objects, clock: &dyn Clock, ops: &[Op]) -> Result<Vec<Op>, ObjectError> {
    admit_with(objects, clock, ops, None).await
}

/// Admits like [`admit`]. With a `hook`, it also checks restores.
async fn admit_with(
    objects: &Objects,
    clock: &dyn Clock,
    ops: &[Op],
    hook: Option<&InstanceQuotas>,
) -> Result<Vec<Op>, ObjectError> {
    let deadline = clock.mono() + MAX_WAIT;
    loop {
        let (now, is_short) = (clock.wall(), false);
        let mut attempt = Attempt {
            objects,
            clock,
            now,
            is_short,
        };
        let admitting = async {
            let mut extra = admit_changes(&mut attempt, ops).await?;
            if let Some(hook) = hook {
                extra.extend(admit_restore(&mut attempt, hook.tenants.as_ref(), ops).await?);
            }
            Ok::<_, ObjectError>(extra)
        };
        let result = Box::pin(admitting).await;
        if !attempt.is_short || clock.mono() >= deadline {
            return result;
        }
        clock.sleep(RETRY_INTERVAL).await;
    }
}

async fn admit_changes(attempt: &mut Attempt<'_>, ops: &[Op]) -> Result<Vec<Op>, ObjectError> {
    let objects = attempt.objects;
    let mut by_namespace: BTreeMap<&str, Vec<Change<'_>>> = BTreeMap::new();
    // Whether the region of each delegated tenant cluster is cut off.
    let mut delegated = BTreeMap::new();
    for op in ops.iter().filter(|op| INSTANCE_KINDS.contains(&op.key().kind)) {
        let (key, value, expected) = match op {
            Op::Create { key, value } => (key, value, None),
            Op::Update { key, value, expected } => (key, value, Some(*expected)),
            Op::Delete { .. } | Op::Overwrite { .. } | Op::Require { .. } | Op::RequireNone { .. } => continue,
        };
        let mut old = objects.get_local(key).await?;
        if old.as_ref().map(|old| old.revision) != expected {
            old = objects.get(key).await?;
        }
        if old.as_ref().map(|old| old.revision) != expected {
            // The caller should see its own conflict. This precondition contradicts it, so nothing commits unchecked.
            return Ok(vec![unchanged(key.clone(), old.as_ref())]);
        }
        let old = old.map(|old| Instance::decode(&old.value));
        if let Some(old) = old.as_ref().filter(|old| old.delegation.is_some()) {
            delegated.insert((&key.namespace, &key.name), old.is_cut_off);
        }
        let change = Change {
            key,
            before: old.map(|old| old.holding),
            after: Instance::decode(value).holding,
        };
        if change.may_grow() || change.freed_template_counts().next().is_some() {
            by_namespace.entry(&key.namespace).or_default().push(change);
        }
    }
    let mut extra = Vec::new();
    for (namespace, changes) in by_namespace {
        // Catch up, so that deletions and changed limits count as soon as they are acknowledged.
        let revision = objects.revision().await?;
        let (quotas, same_quotas) = load_quotas(objects, namespace).await?;
        extra.push(same_quotas);
        extra.extend(check_instances(attempt, namespace, &quotas, &changes).await?);
        extra.extend(check_spaces(attempt, namespace, revision, &quotas.compute_limits(), &changes).await?);
        extra.extend(move_accounts(attempt, namespace, revision, &quotas.compute_limits(), &changes).await?);
        let limited = quotas.instance_limits().names();
        for change in changes.iter().filter(|change| {
            change.enters_divided_limit(&quotas) || change.freed_template_counts().any(|name| limited.contains(name))
        }) {
            if let Some(&is_cut_off) = delegated.get(&(&change.key.namespace, &change.key.name))
                && !is_planted(Bug::OwnerChangeInRegion)
            {
                attempt.take_back(change, is_cut_off).await?;
            }
        }
    }
    Ok(extra)
}

/// Checks the number of tenant clusters, and returns the write to the project's guard.
async fn check_instances(
    attempt: &mut Attempt<'_>,
    namespace: &str,
    quotas: &Quotas,
    changes: &[Change<'_>],
) -> Result<Vec<Op>, ObjectError> {
    let (limits, active) = (&quotas.instance_limits(), &quotas.active_limits());
    if limits.is_empty() || project_of_namespace(namespace).is_none() {
        return Ok(Vec::new());
    }
    let census = Census::load(attempt.objects, namespace).await?;
    let mut share = Share::new(&census.allowances, || census.demand(active));
    let mut holdings = BTreeMap::from_iter(census.instances.into_iter().map(|(key, one)| (key, one.holding)));
    for change in changes {
        let key = (change.key.kind, change.key.name.clone());
        holdings.remove(&key);
        let before = change.before.clone().unwrap_or_default();
        check(&change.limits(limits), holdings.values(), &before, &change.after)
            .map_err(|exceeded| change.forbidden(&exceeded))?;
        attempt.take(&mut share, active, change).await?;
        holdings.insert(key, change.after.clone());
    }
    let mut ops = census.allowances.guards();
    if !planted(Bug::QuotaRace) {
        ops.push(Op::put(
            census.guard,
            &serde_json::json!({ "spec": {} }),
            census.revision,
        )?);
    }
    Ok(ops)
}

/// Checks the compute quota that spaces reserve, and returns the preconditions that no other usage has grown.
async fn check_spaces(
    attempt: &mut Attempt<'_>,
    namespace: &str,
    revision: i64,
    limits: &Limits,
    changes: &[Change<'_>],
) -> Result<Vec<Op>, ObjectError> {
    let spaces = Vec::from_iter(changes.iter().filter(|change| change.key.kind == SPACE_INSTANCES));
    if limits.is_empty() || spaces.is_empty() {
        return Ok(Vec::new());
    }
    let mut ledger = Ledger::load(attempt.objects, namespace, revision).await?;
    let mut share = ledger.share(limits);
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
        attempt.take(&mut share, limits, change).await?;
        ledger.spaces.entry(change.key.name.clone()).or_default().holding = change.after.clone();
    }
    Ok(ledger.guards)
}

/// Charges the compute usage of tenant clusters to their new owners, if it fits their quotas.
async fn move_accounts(
    attempt: &mut Attempt<'_>,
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
    let mut ledger = Ledger::load(attempt.objects, namespace, revision).await?;
    let mut share = ledger.share(limits);
    let mut ops = ledger.guards.clone();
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
        let (key, before, after) = (change.key, Some(before), account.holding());
        attempt
            .take(&mut share, &limits, &Change { key, before, after })
            .await?;
        let key = ObjectKey::new(&QUOTA_ACCOUNTS, namespace, name);
        ops.push(put_account(key, account, Some(*written))?);
    }
    Ok(ops)
}

/// Checks the compute quotas if `ops` restore a deleted tenant cluster, whose key space still holds its pods.
/// Returns the operations that charge them. No host can write to that key space before the restore has committed.
async fn admit_restore(attempt: &mut Attempt<'_>, tenants: &dyn KeySpaces, ops: &[Op]) -> Result<Vec<Op>, ObjectError> {
    let objects = attempt.objects;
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
    attempt.take(&mut ledger.share(&limits), &limits, &change).await?;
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
pub async fn commit(objects: &Objects, clock: &dyn Clock, ops: Vec<Op>) -> Result<i64, ObjectError> {
    commit_in_turn(objects, clock, ops, None).await
}

/// Commits like [`commit`]. With a `hook`, it also checks restores, and waits for the project's lock after a conflict,
/// so that a burst of requests to one server does not keep conflicting.
async fn commit_in_turn(
    objects: &Objects,
    clock: &dyn Clock,
    ops: Vec<Op>,
    hook: Option<&InstanceQuotas>,
) -> Result<i64, ObjectError> {
    let turn = tokio::sync::OnceCell::new();
    let committing = retry_on_conflict(|| async {
        let extra = admit_with(objects, clock, &ops, hook).await?;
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
    clock: SharedClock,
    turns: Table<tokio::sync::Mutex<()>>,
    rejections: IntCounter,
}

impl InstanceQuotas {
    /// Creates the hook and registers its metric. `tenants` is the store of the tenant group.
    pub fn new(tenants: Arc<dyn KeySpaces>, clock: SharedClock, metrics: &Registry) -> Self {
        let help = "Changes of tenant clusters that were rejected because of a project's quota.";
        Self {
            tenants,
            clock,
            turns: Table::default(),
            rejections: register(metrics, counter("hanse_quota_instance_rejections_total", help)),
        }
    }
}

#[async_trait]
impl CommitHook for InstanceQuotas {
    async fn commit(&self, objects: Objects, ops: Vec<Op>) -> Result<i64, ObjectError> {
        let result = commit_in_turn(&objects, self.clock.as_ref(), ops, Some(self)).await;
        if matches!(&result, Err(ObjectError::Rejected(status)) if status.reason == Reason::Forbidden) {
            self.rejections.inc();
        }
        result
    }
}
