//! Turns changes of management objects into changes of meters, and those into records. No I/O.
//!
//! Planning is idempotent: an object that the meters already reflect causes no change. A revision whose changes were
//! only partly committed can therefore be replayed.

pub(crate) mod regional;

use crate::calendar::{Resolution, seconds};
use crate::meter::{Activity, Meter, Requests, State, Subject, Tenant};
use crate::observe;
use crate::record::Records;
use hanse_api::access::Project;
use hanse_api::fleet::delegation::Delegation;
use hanse_api::json;
use hanse_api::kinds::{KindName, NODE_CLAIMS, PRICE_LISTS, PROJECTS, SPACE_INSTANCES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::name::project_of_namespace;
use hanse_api::nodes::NodeClaim;
use hanse_api::services::cost::CostAccount;
use hanse_api::services::price_list::{self, PriceList, PriceListSpec};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_base::BoxError;
use hanse_controller::ObjectRef;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of gaps that the cursor lists. The oldest two are then joined.
const MAX_GAPS: usize = 16;

/// The kinds that usage depends on. Each depends only on those before it.
pub(crate) const KINDS: [KindName; 5] = [
    PROJECTS,
    PRICE_LISTS,
    SPACE_INSTANCES,
    VIRTUAL_CLUSTER_INSTANCES,
    NODE_CLAIMS,
];

/// The progress of metering. It is written in every transaction that writes a meter or a record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Cursor {
    /// Revision of the management group up to which all changes are metered, or 0 before the first list.
    pub(crate) revision: i64,
    /// The latest time that was found in the history. It dates changes that have no timestamp of their own.
    pub(crate) revision_time: i64,
    /// The watermark: no change takes effect before this time.
    pub(crate) until: i64,
    /// The latest time of any coordinator's clock. It determines the resolution of records.
    pub(crate) now: i64,
    /// The latest intervals whose history was compacted or lost before it was metered.
    pub(crate) gaps: Vec<(i64, i64)>,
    /// In the management group, the watermark of each regional registry.
    pub(crate) registries: BTreeMap<String, i64>,
    /// In a region, the number of the last entry.
    pub(crate) entries: u64,
}

impl Cursor {
    pub(crate) fn add_gap(&mut self, start: i64, end: i64) {
        if !self.gaps.iter().any(|gap| gap.0 <= start && end <= gap.1) {
            self.gaps.push((start, end));
            self.gaps.sort_unstable();
        }
        if self.gaps.len() > MAX_GAPS {
            let (start, end) = self.gaps.remove(0);
            self.gaps[0] = (start, end.max(self.gaps[0].1));
        }
    }
}

/// A new state of a meter, or its end.
#[derive(Debug)]
pub(crate) struct Change {
    pub(crate) key: ObjectRef,
    pub(crate) at: i64,
    pub(crate) state: Option<State>,
}

/// Returns the key of an object's meter.
pub(crate) fn meter_key(kind: KindName, namespace: &str, name: &str) -> ObjectRef {
    ObjectRef::new(namespace, format!("{}.{name}", kind.plural))
}

/// The state of metering at the cursor.
#[derive(Debug, Default)]
pub(crate) struct Metering {
    pub(crate) cursor: Cursor,
    pub(crate) meters: BTreeMap<ObjectRef, Meter>,
    /// The meters that the entries of regions change.
    pub(crate) regional: BTreeMap<ObjectRef, Meter>,
    /// The meters of either map whose changes are not committed.
    pub(crate) changed: BTreeSet<ObjectRef>,
    /// ID of the group, in a regional registry. Changes then produce entries in `journal` instead of records.
    pub(crate) group: Option<u32>,
    pub(crate) journal: Vec<regional::Entry>,
    pub(crate) prices: PriceListSpec,
    /// UIDs of the projects, by name.
    pub(crate) projects: BTreeMap<String, String>,
}

impl Metering {
    /// Plans the changes for a new version of an object, or for its deletion if there is no `value`. The first two
    /// changes must be committed together.
    pub(crate) fn observe(
        &mut self,
        kind: KindName,
        namespace: &str,
        name: &str,
        value: Option<&[u8]>,
    ) -> Result<Vec<Change>, BoxError> {
        let key = meter_key(kind, namespace, name);
        let mut changes = match (kind, value) {
            (PROJECTS, Some(value)) => {
                let project: Project = json::from_slice(value)?;
                self.projects.insert(name.to_owned(), project.metadata.uid);
                Vec::new()
            }
            (PROJECTS, None) => {
                self.projects.remove(name);
                Vec::new()
            }
            (PRICE_LISTS, Some(value)) => {
                let list: PriceList = json::from_slice(value)?;
                if let Some(cause) = price_list::validate(&list).pop() {
                    return Err(format!("{}: {}", cause.field, cause.message).into());
                }
                self.set_prices(list.spec)
            }
            (PRICE_LISTS, None) => self.set_prices(PriceListSpec::default()),
            (NODE_CLAIMS, Some(value)) => self.observe_claim(&key, &json::from_slice(value)?),
            (NODE_CLAIMS, None) => self.end_machine(&key, None),
            (_, Some(value)) => self.observe_tenant(&key, &json::from_slice(value)?, kind == SPACE_INSTANCES),
            (_, None) => vec![self.change(&key, None, None)],
        };

        changes.retain(|change| self.meters.get(&change.key).map(|meter| &meter.state) != change.state.as_ref());
        Ok(changes)
    }

    /// Returns true if this registry decides the usage of `meter`.
    pub(crate) const fn is_responsible_for(&self, meter: &Meter) -> bool {
        meter.state.delegation.is_some() == self.group.is_some()
    }

    fn change(&self, key: &ObjectRef, at: Option<i64>, state: Option<State>) -> Change {
        let key = key.clone();
        let at = at.unwrap_or(self.cursor.revision_time);
        Change { key, at, state }
    }

    fn state(&self, key: &ObjectRef, uid: &str) -> Option<&State> {
        self.meters
            .get(key)
            .map(|meter| &meter.state)
            .filter(|state| state.uid == uid)
    }

    fn new_account(&self, namespace: &str, tenant: &str, tenant_uid: &str) -> CostAccount {
        let project = project_of_namespace(namespace).unwrap_or(namespace);
        CostAccount {
            project: project.to_owned(),
            project_uid: self.projects.get(project).cloned().unwrap_or_default(),
            tenant: tenant.to_owned(),
            tenant_uid: tenant_uid.to_owned(),
            owner: String::new(),
        }
    }

    fn set_prices(&mut self, prices: PriceListSpec) -> Vec<Change> {
        self.prices = prices;
        let reprice = |(key, Meter { state, .. }): (&ObjectRef, &Meter)| {
            self.change(key, None, Some(state.with(state.subject.clone(), &self.prices)))
        };
        self.meters.iter().map(reprice).collect()
    }

    fn observe_tenant(&self, key: &ObjectRef, vci: &VirtualClusterInstance, is_space: bool) -> Vec<Change> {
        let meta = &vci.metadata;
        let (activity, since) = observe::activity(vci);
        let old = self.state(key, &meta.uid);
        let before = old.and_then(State::tenant);

        // A region stops at the recall. Its last state lasts until the management group has the tenant cluster back.
        let delegation = vci.status.store.delegation;
        let delegation = delegation.filter(|d| self.group.is_none() || d.recalled_at.is_none());
        let delegation = delegation.map(|d| Delegation { recalled_at: None, ..d });
        let stays = old.is_some_and(|old| old.delegation == delegation);
        let at = match (before, observe::placed_since(vci)) {
            (Some(before), _) => since.filter(|_| stays && before.activity != activity),
            (None, None) => return vec![self.change(key, meta.creation_timestamp.map(seconds), None)],
            (None, placed) => since.max(placed),
        };

        let before = before.unwrap_or_default();
        let reported = observe::host_requests(vci);
        let tenant = Tenant {
            activity,
            has_private_nodes: !is_space && observe::has_private_nodes(vci),
            // A sleep also saves the standby that it dismisses.
            has_standby: if activity == Activity::Awake {
                vci.status.placement.standby.is_some()
            } else {
                before.has_standby
            },
            is_space,
            is_sampled_by_host: is_space || reported.is_some(),
            // The last sample before a sleep estimates its savings.
            requests: reported
                .filter(|_| activity == Activity::Awake)
                .unwrap_or(before.requests),
            released: if activity == Activity::Asleep {
                before.released
            } else {
                0
            },
        };

        let old_account = old.map(|old| &old.labels.account);
        let mut account = match old_account {
            Some(account) => account.clone(),
            None => self.new_account(&key.namespace, &meta.name, &meta.uid),
        };
        account.owner = observe::owner(vci);

        // The machines come first, because a replay does not look at them once the tenant's account is current.
        let mut changes = if stays && old_account == Some(&account) {
            Vec::new()
        } else {
            self.transfer_machines(&key.namespace, &account, delegation)
        };
        let state = State::new(&meta.uid, account, Subject::Tenant(tenant), &self.prices);
        changes.push(self.change(key, at, Some(state.delegated(delegation))));
        changes
    }

    /// Attributes the machines of a tenant cluster to its new account and delegation.
    fn transfer_machines(&self, namespace: &str, account: &CostAccount, delegation: Option<Delegation>) -> Vec<Change> {
        let first = meter_key(NODE_CLAIMS, namespace, "");
        self.meters
            .range(first.clone()..)
            .take_while(|(key, _)| key.namespace == namespace && key.name.starts_with(&first.name))
            .filter(|(_, meter)| meter.state.labels.account.tenant_uid == account.tenant_uid)
            .map(|(key, Meter { state, .. })| {
                let state = State::new(&state.uid, account.clone(), state.subject.clone(), &self.prices);
                self.change(key, None, Some(state.delegated(delegation)))
            })
            .collect()
    }

    fn observe_claim(&self, key: &ObjectRef, claim: &NodeClaim) -> Vec<Change> {
        let (machine, at) = observe::machine(claim);
        let Some(machine) = machine else {
            return self.end_machine(key, at);
        };

        let uid = &claim.metadata.uid;
        let tenant_name = &claim.spec.v_cluster_ref;
        let tenant_uid = &claim.status.tenant_uid;
        let tenant_key = meter_key(VIRTUAL_CLUSTER_INSTANCES, &key.namespace, tenant_name);
        let old = self.state(key, uid);
        let parent = self.state(&tenant_key, tenant_uid);
        let account = match parent.or(old) {
            Some(state) => state.labels.account.clone(),
            None => self.new_account(&key.namespace, tenant_name, tenant_uid),
        };

        let state = State::new(uid, account, Subject::Machine(machine), &self.prices);
        let state = state.delegated(parent.and_then(|parent| parent.delegation));
        vec![self.change(key, at.filter(|_| old.is_none()), Some(state))]
    }

    fn end_machine(&self, key: &ObjectRef, at: Option<i64>) -> Vec<Change> {
        let mut changes = vec![self.change(key, at, None)];
        let Some(Meter { state: old, .. }) = self.meters.get(key) else {
            return changes;
        };

        let account = &old.labels.account;
        let tenant_key = meter_key(VIRTUAL_CLUSTER_INSTANCES, &key.namespace, &account.tenant);
        if matches!(&old.subject, Subject::Machine(machine) if machine.is_released_by_sleep)
            && let Some(parent) = self.state(&tenant_key, &account.tenant_uid)
            && let Some(mut tenant) = parent.tenant().filter(|tenant| tenant.activity == Activity::Asleep)
        {
            tenant.released = tenant.released.saturating_add(old.hourly_cost());
            let state = parent.with(Subject::Tenant(tenant), &self.prices);
            changes.push(self.change(&tenant_key, at, Some(state)));
        }
        changes
    }

    /// Plans the change for a sample of a tenant cluster's requests, if they have changed.
    pub(crate) fn observe_requests(&self, key: &ObjectRef, requests: Requests) -> Option<Change> {
        let state = &self.meters.get(key)?.state;
        let tenant = state.tenant().filter(|tenant| tenant.requests != requests)?;
        let state = state.with(Subject::Tenant(Tenant { requests, ..tenant }), &self.prices);
        Some(self.change(key, Some(self.cursor.until), Some(state)))
    }

    /// Plans the daily recording of meters that have not changed, which keeps the work of reports small.
    pub(crate) fn overdue(&self) -> impl Iterator<Item = Change> {
        let today = Resolution::Day.floor(self.cursor.until);
        let overdue = self
            .meters
            .iter()
            .filter(move |(_, meter)| meter.since < today && self.is_responsible_for(meter));
        overdue.map(|(key, meter)| self.change(key, Some(self.cursor.until), Some(meter.state.clone())))
    }

    /// Applies a change, and adds the usage of the previous state to `records`.
    pub(crate) fn apply(&mut self, Change { key, at, state }: Change, records: &mut Records) {
        let mut since = at.min(self.cursor.now).max(self.cursor.until);
        let mut started = since;
        let old = self.meters.remove(&key);
        // The times of a copy must not delay the take-back.
        if let Some(old) = old.as_ref().filter(|old| self.is_responsible_for(old)) {
            // The first state lasts for at least a second, so that nothing is free.
            since = since.max(old.since).max(old.started + 1);
            started = old.started;
            old.accrue(since, self.cursor.now, records);
        }

        let old = old.as_ref().map(|old| &old.state);
        match self.group {
            Some(_) => self.add_entry(&key, since, old, state.as_ref()),
            None => since = self.hand_over(&key, since, old, state.as_ref()),
        }

        if let Some(state) = state {
            let meter = Meter {
                state,
                started,
                since,
                regional: None,
            };
            self.meters.insert(key.clone(), meter);
        }
        self.changed.insert(key);
    }
}
