//! Checks the quotas of a transaction that creates, wakes or changes tenant clusters.

use crate::count::{FENCE_KEY, UNFENCED, measure, read};
use crate::holders::{
    Accounts, INSTANCE_KINDS, Instance, decode_tenant_id, holder, in_charge, instance_ledger, load_quotas, put_account,
    unchanged,
};
use async_trait::async_trait;
use bytes::Bytes;
use hanse_api::access::quota::{Account, Holder, Holding, Limits, Quotas, growth};
use hanse_api::fleet::TenantStore;
use hanse_api::kinds::{KindName, QUOTA_ACCOUNTS, SPACE_INSTANCES, TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::name::project_of_namespace;
use hanse_api::{Reason, Status, Timestamp};
use hanse_base::clock::{Clock, SharedClock};
use hanse_base::fault_injection::{Bug, planted};
use hanse_base::simulation::is_planted;
use hanse_ledger::{Class, Ledger, MAX_WAIT, RETRY_INTERVAL, Refusal, Scope, Turns, busy};
use hanse_state::objects::{CommitHook, ObjectError, ObjectKey, Objects, Op};
use hanse_state::{Access, KeySpaces};
use hanse_telemetry::metrics::{IntCounter, Registry, counter, register};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Time for which a tenant cluster that is taken back for a change stays with the management group.
const TAKE_BACK_FOR: Duration = Duration::from_secs(20);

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

    /// Returns the names of the per-template counts that it frees. A region keeps the template's node pools if the
    /// change would lose work, so no other tenant cluster may take that place while the region still has a say.
    fn freed_template_counts(&self) -> impl Iterator<Item = &String> {
        let names = self.before.iter().flat_map(|before| before.amounts.keys());
        names.filter(|name| is_template_count(name) && !self.after.amounts.contains_key(*name))
    }

    /// Returns true if it puts the tenant cluster under another limit of which regions have allowances.
    fn enters_divided_limit(&self, quotas: &Quotas) -> bool {
        let mut active = quotas.active_limits();
        let mut compute = quotas.compute_limits();
        if self.removes_owner() {
            active.user.clear();
            compute.user.clear();
        }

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

    /// Returns true if it leaves no owner. That always fits, because an owner must remain revocable. Admission keeps
    /// members from doing it.
    fn removes_owner(&self) -> bool {
        self.changes_owner() && Holder::of(&self.after.owner) == [Holder::Nobody]
    }
}

/// The key space of a deleted tenant cluster that a transaction restores.
struct Undeleted<'a> {
    key: &'a ObjectKey,
    tenant: String,
    tenants: &'a dyn KeySpaces,
}

impl<'a> Undeleted<'a> {
    fn find(ops: &'a [Op], tenants: &'a dyn KeySpaces) -> Option<Self> {
        let (key, _) = created(ops, VIRTUAL_CLUSTER_INSTANCES)?;
        let (_, store) = created(ops, TENANT_STORES)?;
        let tenant = decode_tenant_id(store)?;
        Some(Self { key, tenant, tenants })
    }

    /// Counts the pods that it still holds. No host can write to it before the restore has committed.
    async fn account(&self, limits: &Limits) -> Result<Account, ObjectError> {
        let access = Access::tenant(self.tenant.clone());
        // This linearizable read waits until the local replica has the tenant's last write.
        read(self.tenants, &access, Bytes::from_static(FENCE_KEY), false).await?;

        Ok(Account {
            tenant: self.tenant.clone(),
            fence: UNFENCED,
            counted: measure(self.tenants, &access, &limits.names()).await?,
            ..Account::default()
        })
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
    undeleted: Option<&'a Undeleted<'a>>,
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

        let deadline = self.clock.mono() + MAX_WAIT;
        let until = self.now.plus(TAKE_BACK_FOR);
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

    /// Reserves a change, and asks for a larger part of the quota if this registry's is too small.
    async fn reserve(&mut self, ledger: &mut Ledger, change: &Change<'_>) -> Result<(), ObjectError> {
        let holder = holder(&change.key.kind, &change.key.name);
        if let Some(before) = &change.before
            && change.removes_owner()
        {
            ledger.charge(&holder, &Holding::unowned(before.amounts.clone()));
        }

        let Err(refusal) = ledger.reserve(&holder, &change.after, self.now) else {
            return Ok(());
        };
        if let Refusal::Short(_) = refusal {
            // A dry run cannot ask, so it assumes that it would get the allotment.
            if self.objects.is_dry_run() {
                return Ok(());
            }

            ledger.ask(self.objects, self.now).await?;
            self.is_short = true;
        }
        Err(change.forbidden(&refusal))
    }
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
    let undeleted = hook.and_then(|hook| Undeleted::find(ops, hook.tenants.as_ref()));
    let deadline = clock.mono() + MAX_WAIT;
    loop {
        let mut attempt = Attempt {
            objects,
            clock,
            now: clock.wall(),
            undeleted: undeleted.as_ref(),
            is_short: false,
        };
        let result = Box::pin(admit_changes(&mut attempt, ops)).await;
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
        extra.extend(reserve_instances(attempt, namespace, revision, &quotas, &changes).await?);
        extra.extend(reserve_compute(attempt, namespace, revision, &quotas.compute_limits(), &changes).await?);

        let limited = quotas.instance_limits().names();
        for change in &changes {
            let frees_limited_template = change.freed_template_counts().any(|name| limited.contains(name));
            if !frees_limited_template && !change.enters_divided_limit(&quotas) {
                continue;
            }

            if let Some(&is_cut_off) = delegated.get(&(&change.key.namespace, &change.key.name))
                && !is_planted(Bug::OwnerChangeInRegion)
            {
                attempt.take_back(change, is_cut_off).await?;
            }
        }
    }
    Ok(extra)
}

/// Reserves the numbers of tenant clusters and spaces, and returns the operations to commit.
async fn reserve_instances(
    attempt: &mut Attempt<'_>,
    namespace: &str,
    revision: i64,
    quotas: &Quotas,
    changes: &[Change<'_>],
) -> Result<Vec<Op>, ObjectError> {
    if quotas.instance_limits().is_empty() || project_of_namespace(namespace).is_none() {
        return Ok(Vec::new());
    }

    let mut ledger = instance_ledger(attempt.objects, namespace, revision, quotas).await?;
    for change in changes {
        attempt.reserve(&mut ledger, change).await?;
    }

    if planted(Bug::QuotaRace) {
        return Ok(Vec::new());
    }
    Ok(ledger.guard())
}

/// Reserves the compute quota of spaces, and of tenant clusters that get a new owner or are undeleted. Returns the
/// operations to commit.
async fn reserve_compute(
    attempt: &mut Attempt<'_>,
    namespace: &str,
    revision: i64,
    limits: &Limits,
    changes: &[Change<'_>],
) -> Result<Vec<Op>, ObjectError> {
    let undeleted = attempt.undeleted.filter(|_| !limits.is_empty());
    let changes = Vec::from_iter(changes.iter().filter(|change| {
        if change.key.kind == SPACE_INSTANCES {
            return !limits.is_empty();
        }
        change.changes_owner() || undeleted.is_some_and(|undeleted| undeleted.key == change.key)
    }));
    if changes.is_empty() {
        return Ok(Vec::new());
    }

    let accounts = Accounts::load(attempt.objects, namespace, revision).await?;
    let mut ledger = accounts.ledger(limits);
    let mut ops = ledger.guard();
    for change in changes {
        if change.key.kind == SPACE_INSTANCES {
            accounts.ensure_counted(&limits.names())?;
            attempt.reserve(&mut ledger, change).await?;
            continue;
        }

        let stored = accounts.tenants.get(&change.key.name).cloned().flatten();
        let mut written = stored.as_ref().map(|(_, written)| *written);
        let stored = stored.map(|(account, _)| account);
        let before = stored.as_ref().map(Account::holding);

        let key = ObjectKey::new(&QUOTA_ACCOUNTS, namespace, &change.key.name);
        let account = match undeleted.filter(|undeleted| undeleted.key == change.key) {
            Some(undeleted) => {
                accounts.ensure_counted(&limits.names())?;
                // The account from before the deletion may still exist.
                written = attempt.objects.get_local(&key).await?.map(|old| old.revision);
                Some(undeleted.account(limits).await?)
            }
            None if change.removes_owner() => stored,
            None => {
                accounts.ensure_counted(&limits.user.keys().cloned().collect())?;
                stored
            }
        };
        let Some(mut account) = account else { continue };

        account.owner = change.after.owner.clone();
        let charged = Change {
            key: change.key,
            before,
            after: account.holding(),
        };
        attempt.reserve(&mut ledger, &charged).await?;

        // A region writes the account of its tenant itself, when the new owner arrives there.
        if in_charge(attempt.objects, namespace, &change.key.name).await?.is_some() {
            ops.push(put_account(key, &account, written)?);
        }
    }
    Ok(ops)
}

/// Returns the first object of `kind` that `ops` create.
fn created(ops: &[Op], kind: KindName) -> Option<(&ObjectKey, &[u8])> {
    ops.iter().find_map(|op| match op {
        Op::Create { key, value } if key.kind == kind => Some((key, &value[..])),
        _ => None,
    })
}

/// Commits `ops` within the instance quotas. Conflicts with other users of the quota are retried.
///
/// # Errors
///
/// Returns the errors of [`admit`] and of the commit.
pub async fn commit(objects: &Objects, clock: &dyn Clock, ops: Vec<Op>) -> Result<i64, ObjectError> {
    hanse_ledger::commit(objects, &ops, || admit(objects, clock, &ops)).await
}

/// The commit hook that enforces instance quotas for all requests to one server.
pub struct InstanceQuotas {
    tenants: Arc<dyn KeySpaces>,
    clock: SharedClock,
    turns: Turns,
    rejections: IntCounter,
}

impl InstanceQuotas {
    /// Creates the hook and registers its metric. `tenants` is the store of the tenant group.
    pub fn new(tenants: Arc<dyn KeySpaces>, clock: SharedClock, metrics: &Registry) -> Self {
        let help = "Changes of tenant clusters that were rejected because of a project's quota.";
        Self {
            tenants,
            clock,
            turns: Turns::default(),
            rejections: register(metrics, counter("hanse_quota_instance_rejections_total", help)),
        }
    }

    /// Commits like [`commit`], and also checks restores. A request waits for its turn only after a conflict, because
    /// one that waits for a region would otherwise delay all others.
    async fn commit_in_turn(&self, objects: &Objects, ops: &[Op]) -> Result<i64, ObjectError> {
        let scopes = &instance_scopes(ops);
        let turn = &tokio::sync::OnceCell::new();

        let mut attempts = 0;
        let reserve = || {
            attempts += 1;
            let is_retry = attempts > 1;
            async move {
                if is_retry {
                    turn.get_or_init(|| self.turns.wait(objects, scopes)).await;
                }
                admit_with(objects, self.clock.as_ref(), ops, Some(self)).await
            }
        };
        hanse_ledger::commit(objects, ops, reserve).await
    }
}

/// Returns the scopes of the tenant clusters and spaces that `ops` write.
fn instance_scopes(ops: &[Op]) -> Vec<Scope> {
    let written = ops.iter().filter(|op| op.is_write()).map(Op::key);
    let instances = written.filter(|key| INSTANCE_KINDS.contains(&key.kind));
    instances
        .map(|key| Scope::new(Class::Instances, &key.namespace))
        .collect()
}

#[async_trait]
impl CommitHook for InstanceQuotas {
    async fn commit(&self, objects: Objects, ops: Vec<Op>) -> Result<i64, ObjectError> {
        let result = self.commit_in_turn(&objects, &ops).await;
        if matches!(&result, Err(ObjectError::Rejected(status)) if status.reason == Reason::Forbidden) {
            self.rejections.inc();
        }
        result
    }
}
