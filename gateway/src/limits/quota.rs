//! The commit hook that enforces quotas. It sees every write of a request, whichever handler makes it.
//!
//! Usage is counted on the local replica. The identity and the project are scopes of the ledger.

use super::charges::{Charges, Growth};
use super::edits;
use super::ledger::{Exceeded, ObjectQuota};
use super::limiter::{Account, Limiter, describe, load_limits};
use async_trait::async_trait;
use hanse_api::access::limits::quota::{GRANTS, Quota, SESSIONS, Usage, stored_uid};
use hanse_api::access::limits::{LOGINS_PER_MINUTE, LimitValues, MAX_OBJECT_SIZE};
use hanse_api::kinds::{ACCESS_KEYS, LOGIN_GRANTS, LOGIN_SESSIONS, OIDC_GRANTS, PROJECTS};
use hanse_api::meta::Object;
use hanse_api::name::project_of_namespace;
use hanse_api::status::Status;
use hanse_audit::budget::Priority;
use hanse_ledger::{Class, Scope, busy, guard};
use hanse_state::objects::{CommitHook, ObjectError, ObjectKey, Objects, Op};
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum number of times that a request is compared with a local replica that is behind.
const MAX_MEASUREMENTS: usize = 8;
/// Page size when measuring a project. Each object may be about a megabyte.
const PAGE_SIZE: i64 = 32;

/// Enforces quotas on the commits of one request.
pub(crate) struct QuotaHook {
    limiter: Arc<Limiter>,
    writer: Writer,
}

/// The kind of request that commits.
enum Writer {
    /// A request of the account with this name.
    Account(String),
    /// A deletion. Marking an object makes it larger, but must work at any usage, so only the rate of changes applies.
    Deletion,
    /// A login, whose user is known only from what it writes.
    Login,
    /// A controller that stores what a project has asked for. Only the project's limits apply.
    Controller,
}

#[async_trait]
impl CommitHook for QuotaHook {
    async fn commit(&self, objects: Objects, ops: Vec<Op>) -> Result<i64, ObjectError> {
        let budgets = edits::admit(&self.limiter, &ops)?;

        let revision = match &self.writer {
            Writer::Account(account) => self.commit_within_quota(&objects, account, ops).await?,
            Writer::Deletion => objects.commit(ops).await?,
            Writer::Login => self.commit_login(&objects, ops).await?,
            Writer::Controller => self.commit_within_project_quota(&objects, ops).await?,
        };

        if !objects.is_dry_run() {
            for budget in budgets {
                budget.spend();
            }
        }
        Ok(revision)
    }
}

/// Enforces the limits of a request's account, if it has any, and then the quotas of projects, which apply to everyone.
pub(crate) struct RequestHooks {
    pub(crate) limits: Option<QuotaHook>,
    pub(crate) projects: Arc<dyn CommitHook>,
}

#[async_trait]
impl CommitHook for RequestHooks {
    async fn commit(&self, objects: Objects, ops: Vec<Op>) -> Result<i64, ObjectError> {
        let objects = objects.with_hook(Arc::clone(&self.projects));
        match &self.limits {
            Some(limits) => limits.commit(objects, ops).await,
            None => objects.commit(ops).await,
        }
    }
}

/// What keys, grants and sessions have in common.
#[derive(Default, Deserialize)]
struct SessionSpec {
    user: Option<String>,
    ended: Option<IgnoredAny>,
}

/// Returns the user for whom an operation starts or extends a session, and the name of that activity.
fn login_activity(op: &Op) -> Option<(String, &'static str)> {
    let (value, activity) = match op {
        Op::Update { key, value, .. } if key.kind == OIDC_GRANTS => (value, "token refreshes"),
        Op::Update { key, value, .. } if key.kind == LOGIN_SESSIONS => (value, "logins"),
        Op::Create { key, value } if [ACCESS_KEYS, OIDC_GRANTS, LOGIN_SESSIONS, LOGIN_GRANTS].contains(&key.kind) => {
            (value, "logins")
        }
        _ => return None,
    };
    let Object::<SessionSpec, IgnoredAny> { spec, .. } = hanse_api::json::from_slice(value).ok()?;
    Some((spec.user.filter(|_| spec.ended.is_none())?, activity))
}

impl QuotaHook {
    /// Returns the hook for an authenticated request, or `None` if no limits apply.
    pub(crate) fn for_account(limiter: &Arc<Limiter>, account: &Account) -> Option<Self> {
        account.is_limited().then(|| Self {
            limiter: Arc::clone(limiter),
            writer: Writer::Account(account.name.clone()),
        })
    }

    /// Like [`Self::for_account`], for a request that deletes objects.
    pub(crate) fn for_deletion(limiter: &Arc<Limiter>, account: &Account) -> Option<Self> {
        account.is_limited().then(|| Self {
            limiter: Arc::clone(limiter),
            writer: Writer::Deletion,
        })
    }

    /// Returns the hook for a login. At the limit, it ends the oldest sessions instead of failing.
    pub(crate) fn for_login(limiter: &Arc<Limiter>) -> Self {
        Self {
            limiter: Arc::clone(limiter),
            writer: Writer::Login,
        }
    }

    /// Returns the hook for a controller that makes the objects of a project larger.
    pub(crate) fn for_controller(limiter: &Arc<Limiter>) -> Self {
        Self {
            limiter: Arc::clone(limiter),
            writer: Writer::Controller,
        }
    }

    const fn is_login(&self) -> bool {
        matches!(self.writer, Writer::Login)
    }

    async fn commit_login(&self, objects: &Objects, ops: Vec<Op>) -> Result<i64, ObjectError> {
        let Some((user, activity)) = ops.iter().find_map(login_activity) else {
            return objects.commit(ops).await;
        };

        // These budgets are separate from the user's audit events and from each other, so that neither a stolen key nor
        // an OIDC client can keep the user from logging in.
        let usage = self.limiter.usage(&format!("{activity}/{user}"));
        let rate = load_limits(objects, &user).await?.get(&LOGINS_PER_MINUTE);
        if let Some(seconds) = usage.events.delay(rate, Priority::Normal, self.limiter.clock.mono()) {
            let usage = format!("has more than {rate} {activity} per minute");
            let status = self.limiter.throttled(&user, &LOGINS_PER_MINUTE, &usage, seconds);
            return Err(ObjectError::Rejected(status));
        }

        let revision = self.commit_within_quota(objects, &user, ops).await?;
        usage.events.spend();
        Ok(revision)
    }

    async fn commit_within_quota(&self, objects: &Objects, account: &str, ops: Vec<Op>) -> Result<i64, ObjectError> {
        let mut growths = measure(objects, &ops).await?;
        if self.is_login() {
            growths.retain(|growth| [SESSIONS, GRANTS].contains(&growth.quota) && growth.added.objects > 0);
        }
        if growths.is_empty() {
            return objects.commit(ops).await;
        }

        let scopes = scopes(account, &growths);
        let _turn = self.limiter.turns.wait(objects, &scopes).await;

        let reserve = || async {
            // Catch up, so that deletions and raised limits count as soon as they are acknowledged.
            let revision = objects.revision().await?;
            self.check_projects(objects, revision, &growths).await?;

            let mut reservation = guard(&scopes, revision);
            reservation.extend(self.charge_identity(objects, revision, account, &growths).await?);
            Ok(reservation)
        };
        hanse_ledger::commit(objects, &ops, reserve).await
    }

    async fn commit_within_project_quota(&self, objects: &Objects, ops: Vec<Op>) -> Result<i64, ObjectError> {
        let growths = measure(objects, &ops).await?;
        if growths.is_empty() {
            return objects.commit(ops).await;
        }

        let scopes = project_scopes(&growths);
        let _turn = self.limiter.turns.wait(objects, &scopes).await;

        let reserve = || async {
            let revision = objects.revision().await?;
            self.check_projects(objects, revision, &growths).await?;
            Ok(guard(&scopes, revision))
        };
        hanse_ledger::commit(objects, &ops, reserve).await
    }

    /// Checks the quotas of the projects that the objects belong to.
    async fn check_projects(&self, objects: &Objects, revision: i64, growths: &[Growth]) -> Result<(), ObjectError> {
        for growth in growths {
            let ObjectKey { kind, namespace, .. } = &growth.key;
            let Some(project) = project_of_namespace(namespace) else {
                continue;
            };
            let limits = hanse_resources::limits::load(objects, &PROJECTS, project).await?;
            let quota = Quota::of_project(kind);
            if quota.is_unlimited(&limits) {
                continue;
            }
            let same_quota = |other: &&Growth| other.key.kind == *kind && other.key.namespace == *namespace;
            let added: Usage = growths.iter().filter(same_quota).map(|other| other.added).sum();
            let used = namespace_usage(objects, &growth.key).await?;
            let quota = ObjectQuota::new(Scope::new(Class::Objects, namespace), revision, quota, &limits);
            if let Err(exceeded) = quota.check(used, added) {
                return Err(self.rejection(&growth.key, &format!("project {project:?}"), exceeded));
            }
        }
        Ok(())
    }

    /// Checks the identity's quotas, and returns the operations that record the new usage.
    async fn charge_identity(
        &self,
        objects: &Objects,
        revision: i64,
        account: &str,
        growths: &[Growth],
    ) -> Result<Vec<Op>, ObjectError> {
        let limits = load_limits(objects, account).await?;
        let mut by_quota: BTreeMap<&str, Vec<&Growth>> = BTreeMap::new();
        for growth in growths {
            self.check_size(account, &limits, growth)?;
            by_quota.entry(growth.quota.count.name).or_default().push(growth);
        }

        let mut ops = Vec::new();
        for group in by_quota.into_values() {
            let Some(&first) = group.first().filter(|first| !first.quota.is_unlimited(&limits)) else {
                continue;
            };

            let added: Usage = group.iter().map(|growth| growth.added).sum();
            let quota = ObjectQuota::new(Scope::hashed(Class::Identity, account), revision, first.quota, &limits);
            let mut charges = Charges::load(objects, account, first.quota).await?;
            if quota.check(charges.used(), added).is_err() {
                charges.refresh(objects).await?;
            }

            if self.is_login() {
                ops.extend(charges.evict(objects, &first.key.kind, &quota, added).await?);
            } else if let Err(exceeded) = quota.check(charges.used(), added) {
                return Err(self.rejection(&first.key, &describe(account), exceeded));
            }
            ops.extend(charges.record(&group)?);
        }
        Ok(ops)
    }

    fn check_size(&self, account: &str, limits: &LimitValues, growth: &Growth) -> Result<(), ObjectError> {
        let max = limits.get(&MAX_OBJECT_SIZE);
        if growth.size <= max || self.is_login() || !growth.quota.limits_object_size() {
            return Ok(());
        }
        let exceeded = Exceeded {
            limit: MAX_OBJECT_SIZE,
            max,
            used: growth.size - growth.added.bytes,
            requested: growth.added.bytes,
        };
        Err(self.rejection(&growth.key, &describe(account), exceeded))
    }

    /// Returns the 403 error for a quota of `subject`, in the style of a Kubernetes ResourceQuota.
    fn rejection(&self, key: &ObjectKey, subject: &str, exceeded: Exceeded) -> ObjectError {
        let Exceeded {
            limit,
            max,
            used,
            requested,
        } = exceeded;
        self.limiter.count_rejection(limit.name);

        let [requested, used, max] = [requested, used, max].map(|amount| limit.format(amount));
        let remedy = if limit == MAX_OBJECT_SIZE {
            "make the object smaller"
        } else {
            "delete or shrink objects that are no longer needed"
        };
        let reason = format!(
            "exceeded quota: {} of {subject}, requested: {requested}, used: {used}, limited: {max}; {remedy}, or ask \
             an administrator to raise the limit",
            limit.field()
        );
        Status::forbidden(key.kind.group, key.kind.plural, &key.name, &reason).into()
    }
}

/// Returns what `ops` add to the store, or their conflict. They name the revisions that they replace, so the result
/// holds whenever they commit.
async fn measure(objects: &Objects, ops: &[Op]) -> Result<Vec<Growth>, ObjectError> {
    for _ in 0..MAX_MEASUREMENTS {
        if let Some(growths) = measure_locally(objects, ops).await? {
            return Ok(growths);
        }

        // Report the caller's own conflict. If there is none, the local replica was behind and has caught up.
        objects.dry_run().commit(ops.to_vec()).await?;
    }
    Err(busy("the object keeps changing"))
}

/// Returns what `ops` add to the store, or `None` if one of their preconditions fails on the local replica.
async fn measure_locally(objects: &Objects, ops: &[Op]) -> Result<Option<Vec<Growth>>, ObjectError> {
    let mut growths = Vec::new();
    for op in ops {
        let (key, value, expected) = match op {
            Op::Create { key, value } => (key, value, None),
            Op::Update { key, value, expected } => (key, value, Some(*expected)),
            _ => continue,
        };

        let old = objects.get_local(key).await?;
        if old.as_ref().map(|old| old.revision) != expected {
            return Ok(None);
        }

        let added = Usage {
            objects: if old.is_none() { 1 } else { 0 },
            bytes: value.len().saturating_sub(old.map_or(0, |old| old.value.len())) as u64,
        };
        if added != Usage::default()
            && let Some(quota) = Quota::of_identity(&key.kind, value)
        {
            growths.push(Growth {
                key: key.clone(),
                uid: stored_uid(value).unwrap_or_default(),
                quota,
                size: value.len() as u64,
                added,
            });
        }
    }
    Ok(Some(growths))
}

/// Returns the scopes whose usage `growths` raise.
fn scopes(account: &str, growths: &[Growth]) -> Vec<Scope> {
    let mut scopes = vec![Scope::hashed(Class::Identity, account)];
    scopes.extend(project_scopes(growths));
    scopes
}

/// Returns the scopes of the projects whose usage `growths` raise.
fn project_scopes(growths: &[Growth]) -> Vec<Scope> {
    let mut scopes = Vec::new();
    for growth in growths {
        if project_of_namespace(&growth.key.namespace).is_some() {
            scopes.push(Scope::new(Class::Objects, &growth.key.namespace));
        }
    }
    scopes
}

/// Measures all objects that have the kind and namespace of `key`.
async fn namespace_usage(objects: &Objects, key: &ObjectKey) -> Result<Usage, ObjectError> {
    let pages = objects.pager(&key.kind, Some(&key.namespace));
    let mut pages = pages.local().page_size(PAGE_SIZE);
    let mut usage = Usage::default();
    while let Some(list) = pages.next().await? {
        usage.objects += list.items.len() as u64;
        usage.bytes += list.items.iter().map(|stored| stored.value.len() as u64).sum::<u64>();
    }
    Ok(usage)
}
