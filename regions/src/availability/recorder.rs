//! The `availability` controller: writes the record of a tenant cluster when its situation changes.
//!
//! Its keys are hosts and not tenant clusters, because the loss of a host changes many records, which then share
//! commits.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use async_trait::async_trait;
use hanse_api::Timestamp;
use hanse_api::kinds::AVAILABILITY_RECORDS;
use hanse_api::tenants::availability::{
    AvailabilityRecord, AvailabilityRecordSpec, IncidentLog, IncidentLogSpec, MAX_INCIDENTS, Service, Situation,
};
use hanse_api::tenants::virtual_cluster_instance::host;
use hanse_base::fault_injection::Bug;
use hanse_base::simulation::is_planted;
use hanse_controller::{CachedObject, ObjectRef, Plan, QueueKey, Reconciler, StepCtx, StepError, StepOutcome};
use hanse_state::objects::{Objects, Op};

use super::log_writer::{CHECK_INTERVAL, TAKEOVER_AFTER};
use super::observer::{Observer, log_name};
use super::situation::{Finding, account_for_silence, assess, report_deadline, wake_deadline};
use crate::cache::{Change, ManagementCache};

/// Number of records per commit. The largest has about 25 KiB.
const BATCH_SIZE: usize = 50;
/// Number of incidents after which an unchanged record is written, so that it has them before the log drops them.
const MAX_PENDING_INCIDENTS: usize = MAX_INCIDENTS / 2;

/// Reconciler for the availability records of one registry.
pub(super) struct Recorder {
    pub(super) observer: Observer,
    /// The management group, which has the logs of all registries.
    pub(super) management: Objects,
    /// Start of the tenure.
    pub(super) started: Timestamp,
}

/// A set of records.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    /// Those of the tenant clusters on this connected cluster.
    Host(String),
    /// Those of deleted tenant clusters.
    Deleted,
}

impl QueueKey for Key {
    fn holder(&self) -> String {
        self.to_string()
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Host(cluster) => write!(f, "host {cluster}"),
            Self::Deleted => f.write_str("deleted tenant clusters"),
        }
    }
}

/// The new situation of one tenant cluster.
#[derive(Clone, Debug)]
pub(super) struct Update {
    key: ObjectRef,
    tenant: String,
    /// The stored record, which may be that of an earlier tenant cluster with this name.
    stored: Option<CachedObject<AvailabilityRecord>>,
    situation: Situation,
    since: Timestamp,
}

/// One commit.
#[derive(Debug)]
pub(super) enum Step {
    Write {
        updates: Vec<Update>,
        /// The registry's own log at the time of the plan.
        log: IncidentLogSpec,
        now: Timestamp,
    },
    Delete(Vec<Op>),
}

#[async_trait]
impl Reconciler for Recorder {
    type Cache = ManagementCache;
    type Key = Key;
    type Step = Step;

    const NAME: &'static str = "availability";
    const RESYNC_INTERVAL: Duration = Duration::from_secs(60);
    const MAX_HOT_LOOP_DELAY: Duration = Duration::from_millis(500);

    fn affected_keys(&self, cache: &ManagementCache, change: &Change) -> Vec<Key> {
        match change {
            Change::Tenant(key) | Change::Store(key, _) => {
                let store = cache.stores.object(key);
                let host = store.map(|store| Key::Host(store.spec.cluster.clone()));
                let deleted = is_obsolete(cache, key).then_some(Key::Deleted);
                host.into_iter().chain(deleted).collect()
            }
            Change::SessionState(cluster) => {
                // Its standbys serve the tenant clusters of other hosts.
                let primaries = cache.second_on(cluster).map(|(_, store)| &store.object.spec.cluster);
                let hosts = BTreeSet::from_iter(primaries.chain([cluster]));
                hosts.into_iter().cloned().map(Key::Host).collect()
            }
            Change::Region(_) => self.keys(cache),
            _ => Vec::new(),
        }
    }

    fn keys(&self, cache: &ManagementCache) -> Vec<Key> {
        let hosts = BTreeSet::from_iter(cache.stores.objects().map(|store| &store.spec.cluster));
        let hosts = hosts.into_iter().cloned().map(Key::Host);
        hosts.chain([Key::Deleted]).collect()
    }

    fn scanned_objects(&self, cache: &ManagementCache, key: &Key) -> usize {
        match key {
            Key::Host(cluster) => cache.tenants_on(cluster),
            Key::Deleted => cache.availability.objects().count(),
        }
    }

    fn plan(&self, cache: &ManagementCache, key: &Key, now: Timestamp) -> Plan<Step> {
        let Key::Host(cluster) = key else {
            return plan_deletions(cache);
        };
        let Some(name) = log_name(cache) else {
            return Plan::converged();
        };

        // A write would make the time before this server's start unobserved for good. Another server may still add it.
        if now < self.started.plus(TAKEOVER_AFTER) && !self.observer.is_witness(cache, &name) {
            return Plan::requeue(now.plus(CHECK_INTERVAL));
        }
        plan_host(cache, cluster, &name, &self.observer.current_log(cache, &name), now)
    }

    async fn step(&self, ctx: &StepCtx, step: &Step) -> Result<StepOutcome, StepError> {
        let ops = match step {
            Step::Write { updates, log, now } => self.writes(updates, log, *now).await?,
            Step::Delete(ops) => ops.clone(),
        };
        ctx.commit(ops).await
    }
}

impl Recorder {
    async fn writes(
        &self,
        updates: &[Update],
        own_log: &IncidentLogSpec,
        now: Timestamp,
    ) -> Result<Vec<Op>, StepError> {
        let mut other_logs = BTreeMap::<String, IncidentLogSpec>::new();
        let mut ops = Vec::new();
        for update in updates {
            let situation = update.situation.clone();
            let stored = update.stored.as_ref();
            let previous = stored.map(|stored| &stored.object.spec);

            let spec = match previous.filter(|previous| previous.tenant == update.tenant) {
                Some(previous) => {
                    // After a handover or a take-back, the time so far is judged by the log of the previous registry.
                    let name = &previous.situation().log;
                    if *name != situation.log && !other_logs.contains_key(name) {
                        other_logs.insert(name.clone(), self.read_log(name).await?);
                    }

                    let mut spec = previous.clone();
                    spec.change(situation, update.since, other_logs.get(name).unwrap_or(own_log), now);
                    spec
                }
                None => AvailabilityRecordSpec::new(update.tenant.clone(), situation, update.since),
            };

            let key = &update.key;
            let record = AvailabilityRecord::new(&AVAILABILITY_RECORDS, &key.namespace, key.name.as_str(), spec);
            let revision = stored.map(|stored| stored.revision);
            ops.push(Op::put(key.key(AVAILABILITY_RECORDS), &record, revision)?);
        }
        Ok(ops)
    }

    /// Reads the log of another registry from this server's replica, which needs no quorum.
    async fn read_log(&self, name: &str) -> Result<IncidentLogSpec, StepError> {
        let logs = self.management.api::<IncidentLog>().local();
        let stored = logs.get_readable(name).await?;
        Ok(stored.map(|stored| stored.object.spec).unwrap_or_default())
    }
}

/// Plans the records of the tenant clusters whose primary host is `cluster`. `log` has the name `name`.
fn plan_host(cache: &ManagementCache, cluster: &str, name: &str, log: &IncidentLogSpec, now: Timestamp) -> Plan<Step> {
    let mut updates = Vec::new();
    let mut deadlines = Vec::from_iter(cache.silences.get(cluster).copied().map(report_deadline));
    for (key, _) in cache.hosted_by(cluster) {
        updates.extend(update_of(cache, key, name, log, now));
        deadlines.extend(
            cache
                .tenants
                .object(key)
                .and_then(|tenant| wake_deadline(&tenant.status)),
        );
    }

    let next_deadline = deadlines.into_iter().filter(|deadline| *deadline > now).min();
    let mut plan = Plan::converged().with_requeue(next_deadline);
    for batch in updates.chunks(BATCH_SIZE) {
        let step = Step::Write {
            updates: batch.to_vec(),
            log: log.clone(),
            now,
        };
        plan = plan.then(
            format!("record the availability of {} tenant clusters", batch.len()),
            step,
        );
    }
    plan
}

/// Returns what to write for one tenant cluster, if anything. `log` has the name `name`.
fn update_of(
    cache: &ManagementCache,
    key: &ObjectRef,
    name: &str,
    log: &IncidentLogSpec,
    now: Timestamp,
) -> Option<Update> {
    let (tenant, store) = cache.placed(key)?;
    if !cache.reconciles(key) || cache.availability.is_unreadable(key) {
        return None;
    }

    let stored = cache.availability.get(key);
    let record = stored.map(|stored| &stored.object.spec);
    let record = record.filter(|record| record.tenant == store.spec.tenant);

    let lost_at = |cluster: &str| {
        let session = cache.session_state(cluster);
        (!session.connected && !is_planted(Bug::UnrecordedHostLoss)).then_some(session.since)
    };
    let recorded = record.map(|record| &record.situation().service);
    let mut finding = assess(&tenant.object, recorded, lost_at, now);
    if let Some(record) = record
        && let Some(silence) = cache.silences.get(host(&tenant.object))
    {
        let recorded = Finding {
            service: record.situation().service.clone(),
            since: record.since(),
        };
        finding = account_for_silence(finding, &tenant.object, &recorded, *silence, now);
    }

    let situation = Situation {
        service: finding.service,
        group: (!tenant.object.status.has_state_in_cluster()).then(|| store.spec.group_id()),
        log: name.to_owned(),
    };

    let is_due = match record {
        Some(_) if is_planted(Bug::EndlessOutage) && matches!(recorded, Some(Service::Down { .. })) => false,
        Some(record) => *record.situation() != situation || log.count_after(record.since()) > MAX_PENDING_INCIDENTS,
        // The first start is not an outage.
        None => matches!(situation.service, Service::Up { .. }),
    };
    is_due.then(|| Update {
        key: key.clone(),
        tenant: store.spec.tenant.clone(),
        stored: stored.cloned(),
        situation,
        since: finding.since,
    })
}

/// Returns true if `key` has a record, and its tenant cluster is deleted. In a region, the sync erases such records.
fn is_obsolete(cache: &ManagementCache, key: &ObjectRef) -> bool {
    let Some(record) = cache.availability.object(key) else {
        return false;
    };

    let metadata = cache.tenants.object(key).map(|tenant| &tenant.metadata);
    let is_live = metadata.is_some_and(|it| it.uid == record.spec.tenant && it.deletion_timestamp.is_none());
    !is_live && cache.registry.is_none() && cache.reconciles(key) && !cache.tenants.is_unreadable(key)
}

fn plan_deletions(cache: &ManagementCache) -> Plan<Step> {
    let obsolete = cache.availability.iter().filter(|(key, _)| is_obsolete(cache, key));
    let ops = Vec::from_iter(obsolete.map(|(key, record)| Op::Delete {
        key: key.key(AVAILABILITY_RECORDS),
        expected: record.revision,
    }));

    let mut plan = Plan::converged();
    for batch in ops.chunks(BATCH_SIZE) {
        plan = plan.then("their tenant clusters are deleted", Step::Delete(batch.to_vec()));
    }
    plan
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Fixture, START, tenant_ref, vci};
    use hanse_api::tenants::availability::Trouble;

    const LOG: &str = "management";

    /// Returns a cache with 120 tenant clusters on `eu` that are recorded as up.
    fn fleet() -> Fixture {
        let mut fixture = Fixture::new();
        for number in 0..120 {
            let name = format!("t{number}");
            let mut tenant = vci(&name);
            tenant.status.online = true;
            tenant.status.placement.cluster = "eu".into();
            fixture.tenant(&tenant).store(&name, "eu");

            let situation = Situation {
                service: Service::Up { cluster: "eu".into() },
                group: Some(1),
                log: LOG.into(),
            };
            let spec = AvailabilityRecordSpec::new(tenant.metadata.uid, situation, START);
            let record = AvailabilityRecord::new(&AVAILABILITY_RECORDS, "p-default", name.as_str(), spec);
            fixture.put(AVAILABILITY_RECORDS, &tenant_ref(&name), &record);
        }
        fixture
    }

    /// Returns a log with this number of quorum losses.
    fn log(incidents: usize) -> IncidentLogSpec {
        let mut log = IncidentLogSpec::new(START);
        let trouble = Trouble::NoQuorum {
            groups: BTreeSet::from([1]),
            management: false,
        };
        for _ in 0..incidents {
            for trouble in [Some(trouble.clone()), None] {
                let now = log.end().plus(Duration::from_secs(1));
                log.observe(trouble, now);
            }
        }
        log
    }

    #[test]
    fn quorum_loss_writes_no_record_and_a_lost_host_writes_batches() {
        for (case, is_connected, incidents, commits) in [
            ("idle", true, 0, 0),
            ("quorum losses", true, MAX_PENDING_INCIDENTS, 0),
            ("the log will drop some", true, MAX_PENDING_INCIDENTS + 1, 3),
            ("lost host", false, 0, 3),
        ] {
            let mut fixture = fleet();
            let sessions = BTreeSet::from_iter(is_connected.then(|| "eu".to_owned()));
            fixture.cache.set_sessions(&sessions, START);

            let log = log(incidents);
            let plan = plan_host(&fixture.cache, "eu", LOG, &log, log.end());
            assert_eq!(plan.steps.len(), commits, "{case}");
        }
    }
}
