//! Reserves a tenant's growth in the registry that is in charge of it.
//!
//! A reservation adds to the tenant's account, in a transaction that fails if any account of the project has changed
//! since it was read. Concurrent writes of one tenant share a transaction.

use crate::count::{FENCE_KEY, count, read};
use crate::holders::{Accounts, TenantPolicy, holder, in_charge, load_quotas, put_account, rejected};
use bytes::Bytes;
use hanse_api::access::quota::{Account, Amounts, add};
use hanse_api::kinds::{QUOTA_ACCOUNTS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::{Reason, Timestamp};
use hanse_base::clock::{SharedClock, timeout};
use hanse_base::rate_limiter::RateLimiter;
use hanse_ledger::{Class, Ledger, MAX_WAIT, RETRY_INTERVAL, Refusal, Scope, Table, Turns, check_tenant};
use hanse_state::objects::{ObjectError, ObjectKey, Objects, Op};
use hanse_state::{Access, KeySpaces};
use hanse_telemetry::metrics::IntCounter;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// Maximum rate at which one tenant causes transactions in the management group, per server.
const RESERVATIONS_PER_SECOND: u64 = 50;
/// Maximum number of one tenant's writes that wait for a reservation.
const MAX_WAITING: usize = 1024;
/// Time after which a write that has no reservation is rejected. It bounds every loop in this module.
pub(crate) const RESERVE_TIMEOUT: Duration = Duration::from_secs(15);
/// Interval between checks while a tenant is not counted.
const COUNT_POLL_INTERVAL: Duration = Duration::from_millis(25);
/// Number of checks after which the writer counts, because the controller or another writer evidently does not.
const POLLS_BEFORE_COUNTING: u32 = 20;
/// Maximum number of tenants that a writer then counts at a time.
const MAX_COUNTS: usize = 8;

/// The revision that the fence key must have when the write is applied, or the reason to reject the write.
pub(crate) type Verdict = Result<i64, Denial>;

/// Reason why a write is rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Denial {
    /// It does not fit.
    Refused(Refusal),
    /// It is not known whether it fits.
    Unknown(String),
}

/// The tenant that needs a reservation.
#[derive(Clone, Copy)]
pub(crate) struct Tenant<'a> {
    pub(crate) id: &'a str,
    pub(crate) namespace: &'a str,
    pub(crate) name: &'a str,
    /// The registry of its store group, if there is one.
    pub(crate) regional: Option<&'a Objects>,
}

/// The writes of one tenant that wait for a reservation.
struct Queue {
    waiting: Mutex<Vec<(Amounts, oneshot::Sender<Verdict>)>>,
    /// Held by the write that makes the reservations for all that wait.
    turn: tokio::sync::Mutex<RateLimiter>,
}

impl Default for Queue {
    fn default() -> Self {
        Self {
            waiting: Mutex::default(),
            turn: tokio::sync::Mutex::new(RateLimiter::new(RESERVATIONS_PER_SECOND, Duration::ZERO)),
        }
    }
}

impl Queue {
    fn join(&self, growth: &Amounts) -> Option<oneshot::Receiver<Verdict>> {
        let mut waiting = self.waiting.lock();
        waiting.retain(|(_, sender)| !sender.is_closed());
        let (sender, receiver) = oneshot::channel();
        (waiting.len() < MAX_WAITING).then(|| {
            waiting.push((growth.clone(), sender));
            receiver
        })
    }
}

enum Attempt {
    Decided(Vec<Verdict>),
    Conflict,
    /// These tenants of the project must be counted first.
    Uncounted(Vec<String>),
}

/// Makes the reservations of one server.
pub(crate) struct Reserver {
    objects: Objects,
    tenants: Arc<dyn KeySpaces>,
    clock: SharedClock,
    transactions: IntCounter,
    queues: Table<Queue>,
    turns: Turns,
}

impl Reserver {
    pub(crate) fn new(
        objects: Objects,
        tenants: Arc<dyn KeySpaces>,
        clock: SharedClock,
        transactions: IntCounter,
    ) -> Self {
        Self {
            objects,
            tenants,
            clock,
            transactions,
            queues: Table::default(),
            turns: Turns::default(),
        }
    }

    /// Reserves `growth`, if it fits all quotas of the tenant.
    pub(crate) async fn reserve(&self, tenant: Tenant<'_>, growth: &Amounts) -> Verdict {
        let reserving = async {
            let deadline = self.clock.mono() + MAX_WAIT;
            loop {
                match self.wait_in_queue(tenant, growth).await {
                    Err(Denial::Refused(Refusal::Short(_))) if self.clock.mono() < deadline => {
                        self.clock.sleep(RETRY_INTERVAL).await
                    }
                    verdict => return verdict,
                }
            }
        };
        let reserved = timeout(self.clock.as_ref(), RESERVE_TIMEOUT, reserving).await;
        let problem = "the project's usage is being counted, or a region or the management group is unavailable";
        reserved.unwrap_or_else(|_| Err(Denial::Unknown(problem.to_owned())))
    }

    async fn wait_in_queue(&self, tenant: Tenant<'_>, growth: &Amounts) -> Verdict {
        let queue = self.queues.get(tenant.id);
        // A write joins again if the one that took it from the queue was cancelled.
        loop {
            let Some(mut verdict) = queue.join(growth) else {
                return Err(Denial::Unknown("too many writes wait for a reservation".to_owned()));
            };
            let mut limiter = tokio::select! {
                biased;
                verdict = &mut verdict => match verdict {
                    Ok(verdict) => return verdict,
                    Err(_) => continue,
                },
                limiter = queue.turn.lock() => limiter,
            };

            let batch = std::mem::take(&mut *queue.waiting.lock());
            let (growths, senders): (Vec<Amounts>, Vec<_>) = batch.into_iter().unzip();
            if !growths.is_empty() {
                let verdicts = self.reserve_all(tenant, &growths, &mut limiter).await;
                let verdicts =
                    verdicts.unwrap_or_else(|error| vec![Err(Denial::Unknown(error.to_string())); growths.len()]);
                for (sender, verdict) in senders.into_iter().zip(verdicts) {
                    // The reservation of a cancelled write expires.
                    sender.send(verdict).ok();
                }
            }

            if let Ok(verdict) = verdict.try_recv() {
                return verdict;
            }
        }
    }

    async fn reserve_all(
        &self,
        tenant: Tenant<'_>,
        growths: &[Amounts],
        limiter: &mut RateLimiter,
    ) -> Result<Vec<Verdict>, ObjectError> {
        let mut polls: u32 = 0;
        loop {
            let pause = limiter.pause(self.clock.mono(), 1);
            if !pause.is_zero() {
                self.clock.sleep(pause).await;
            }

            let Some((objects, same_registry)) = self.registry(tenant).await? else {
                continue;
            };
            let uncounted = match self.attempt(objects, same_registry, tenant, growths).await? {
                Attempt::Decided(verdicts) => return Ok(verdicts),
                Attempt::Conflict => continue,
                Attempt::Uncounted(names) => names,
            };

            polls += 1;
            if !polls.is_multiple_of(POLLS_BEFORE_COUNTING) {
                self.clock.sleep(COUNT_POLL_INTERVAL).await;
                continue;
            }
            for name in uncounted.iter().take(MAX_COUNTS) {
                self.count(objects, tenant.namespace, name).await.map_err(|error| {
                    // The error may name an object of another tenant, so it is only logged.
                    tracing::warn!(namespace = tenant.namespace, name, %error, "cannot count a tenant's usage");
                    rejected(
                        Reason::ServiceUnavailable,
                        format!("tenant cluster {name} cannot be counted"),
                    )
                })?;
            }
        }
    }

    /// Returns the registry that has the tenant's account, and the precondition for that. In a handover, none has.
    async fn registry<'a>(&'a self, tenant: Tenant<'a>) -> Result<Option<(&'a Objects, Op)>, ObjectError> {
        for objects in tenant.regional.into_iter().chain([&self.objects]) {
            if let Some(same) = in_charge(objects, tenant.namespace, tenant.name).await? {
                return Ok(Some((objects, same)));
            }
        }
        Ok(None)
    }

    async fn count(&self, objects: &Objects, namespace: &str, name: &str) -> Result<(), ObjectError> {
        let count = count(objects, self.tenants.as_ref(), namespace, name).await?;
        match objects.commit(count.ops.clone()).await {
            Ok(_) => Ok(count.finish(self.tenants.as_ref()).await?),
            Err(ObjectError::PreconditionFailed { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    async fn attempt(
        &self,
        objects: &Objects,
        same_registry: Op,
        tenant: Tenant<'_>,
        growths: &[Amounts],
    ) -> Result<Attempt, ObjectError> {
        let Tenant {
            id, namespace, name, ..
        } = tenant;
        let access = Access::tenant(id);
        let key = Bytes::from_static(FENCE_KEY);
        let fence = read(self.tenants.as_ref(), &access, key, false).await?.mod_revision;

        let _turn = self.turns.wait(objects, &[Scope::new(Class::Compute, namespace)]).await;
        let revision = objects.revision().await?;
        let (quotas, same_quotas) = load_quotas(objects, namespace).await?;
        let limits = quotas.compute_limits();
        let (policy, _) = TenantPolicy::load(objects, namespace, name).await?;
        let own_limits = policy.limits;

        let mut names = limits.names();
        let shared: BTreeSet<String> = growths
            .iter()
            .flat_map(Amounts::keys)
            .filter(|n| names.contains(*n))
            .cloned()
            .collect();
        names.extend(own_limits.keys().cloned());

        if names.is_empty() && fence == 0 {
            return Ok(Attempt::Decided(vec![Ok(0); growths.len()]));
        }

        let accounts = Accounts::load(objects, namespace, revision).await?;
        let is_current = |(account, _): &(Account, i64)| {
            !names.is_empty() && account.tenant == id && account.fence == fence && account.counts(&names)
        };
        let Some((mut account, written)) = accounts.tenants.get(name).cloned().flatten().filter(is_current) else {
            return Ok(Attempt::Uncounted(vec![name.to_owned()]));
        };
        let uncounted = accounts.uncounted(&shared);
        if !shared.is_empty() && !uncounted.is_empty() {
            return Ok(Attempt::Uncounted(uncounted));
        }

        let before = account.clone();
        let now = self.clock.wall();
        let mut ledger = accounts.ledger(&limits);
        let decide = |growth: &Amounts| charge(&mut ledger, name, &mut account, growth, &own_limits, now);
        let verdicts: Vec<Verdict> = growths.iter().map(decide).collect();

        if account != before {
            let key = ObjectKey::new(&QUOTA_ACCOUNTS, namespace, name);
            let mut ops = vec![put_account(key, &account, Some(written))?, same_quotas, same_registry];
            if !shared.is_empty() {
                ops.extend(ledger.guard());
            }
            self.transactions.inc();
            match objects.commit(ops).await {
                Err(ObjectError::PreconditionFailed { .. }) => return Ok(Attempt::Conflict),
                result => result?,
            };
        }

        ledger.ask(objects, now).await?;
        Ok(Attempt::Decided(verdicts))
    }
}

/// Adds `growth` to an account, if it fits the limits of the project and of the tenant itself.
fn charge(
    ledger: &mut Ledger,
    name: &str,
    account: &mut Account,
    growth: &Amounts,
    own_limits: &Amounts,
    now: Timestamp,
) -> Verdict {
    let mut growth = growth.clone();
    growth.retain(|name, _| account.counted.contains_key(name));
    let mut after = account.clone();
    add(&mut after.reserved, &growth);

    check_tenant(own_limits, &account.admitted(), &after.admitted())
        .map_err(|exceeded| Denial::Refused(Refusal::Exceeded(exceeded)))?;
    ledger
        .reserve(&holder(&VIRTUAL_CLUSTER_INSTANCES, name), &after.holding(), now)
        .map_err(Denial::Refused)?;

    if !growth.is_empty() {
        *account = after;
        account.reserved_since.get_or_insert(now);
    }
    Ok(account.fence)
}
