//! The usage of delegated tenant clusters (docs/design/records.md#regional-usage). No I/O.
//!
//! In the management group, a handover pauses the meters of a tenant cluster, and continues each as a regional meter,
//! which only the region's entries change. A take-back resumes them, and sets the time at which the regional ones end.

use super::{Change, Cursor, Metering, meter_key};
use crate::meter::{Meter, RegionalMeter, State};
use crate::record::Records;
use hanse_api::fleet::delegation::Delegation;
use hanse_api::kinds::{NODE_CLAIMS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_controller::ObjectRef;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// What a region tells the management group.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Entry {
    /// A meter has a new state, or ends in that state.
    Change {
        namespace: String,
        name: String,
        at: i64,
        state: Box<State>,
        ends: bool,
    },
    /// No later entry of `registry` takes effect before `until`.
    Progress {
        registry: String,
        until: i64,
        gaps: Vec<(i64, i64)>,
    },
}

impl Entry {
    pub(crate) fn registry(&self) -> String {
        match self {
            Self::Change { state, .. } => registry_of(state),
            Self::Progress { registry, .. } => registry.clone(),
        }
    }
}

/// Identifies one generation of a regional registry.
pub(crate) fn registry_id(group: u32, generation: u64) -> String {
    format!("{group}.{generation}")
}

fn registry_of(state: &State) -> String {
    let delegation = state.delegation.unwrap_or_default();
    registry_id(delegation.group, delegation.generation)
}

/// Returns the key of a regional meter. Those of an earlier delegation may still wait for their last entries.
fn regional_key(key: &ObjectRef, delegation: Delegation) -> ObjectRef {
    ObjectRef::new(&key.namespace, format!("{}.{}", delegation.since.as_millis(), key.name))
}

fn end(key: &ObjectRef, at: i64) -> Change {
    let key = key.clone();
    Change { key, at, state: None }
}

impl Cursor {
    /// Returns the time up to which all changes of a regional meter have been applied.
    pub(crate) fn regional_watermark(&self, meter: &Meter) -> i64 {
        let until = self.registries.get(&registry_of(&meter.state));
        until.map_or(meter.started, |until| meter.started.max(*until))
    }
}

impl Metering {
    /// Adds the entry for a change in a region. The end of a tenant cluster is only the removal of its copy.
    pub(super) fn add_entry(&mut self, key: &ObjectRef, at: i64, old: Option<&State>, new: Option<&State>) {
        let ended = old.filter(|old| old.tenant().is_none());
        if let Some(state) = new.or(ended).filter(|state| state.delegation.is_some()) {
            self.journal.push(Entry::Change {
                namespace: key.namespace.clone(),
                name: key.name.clone(),
                at,
                state: Box::new(state.clone()),
                ends: new.is_none(),
            });
        }
    }

    /// Starts and ends regional meters if a change is a handover or a take-back. Returns the time of the new state.
    pub(super) fn hand_over(&mut self, key: &ObjectRef, mut at: i64, old: Option<&State>, new: Option<&State>) -> i64 {
        let [before, after] = [old, new].map(|state| state.and_then(|state| state.delegation));
        if before == after {
            return at;
        }

        if let Some(key) = before.map(|before| regional_key(key, before))
            && let Some(meter) = self.regional.get_mut(&key)
        {
            at = at.max(meter.since);
            if meter.state.tenant().is_some() {
                meter.regional.get_or_insert_default().ends = Some(at);
                self.changed.insert(key);
            }
        }

        // A machine that first appears as a copy has entries of its own.
        if let Some((state, after)) = new.zip(after)
            && (state.tenant().is_some() || old.is_some_and(|old| old.uid == state.uid))
        {
            let key = regional_key(key, after);
            self.regional.entry(key.clone()).or_insert_with(|| Meter {
                state: state.clone(),
                started: at,
                since: at,
                regional: Some(RegionalMeter::default()),
            });
            self.changed.insert(key);
        }
        at
    }

    /// Returns the regional meters of a tenant cluster's machines.
    fn regional_machines(&self, namespace: &str, tenant: &State) -> Vec<(&ObjectRef, &Meter)> {
        let delegation = tenant.delegation.unwrap_or_default();
        let first = regional_key(&meter_key(NODE_CLAIMS, namespace, ""), delegation);
        self.regional
            .range(first.clone()..)
            .take_while(|(key, _)| key.namespace == namespace && key.name.starts_with(&first.name))
            .filter(|(_, meter)| meter.state.labels.account.tenant_uid == tenant.uid)
            .collect()
    }

    /// Plans the changes of regional meters for an entry.
    pub(crate) fn observe_entry(&self, entry: &Entry) -> Vec<Change> {
        match entry {
            Entry::Progress { registry, until, .. } => {
                self.end_delegations(|tenant, ends| ends <= *until && registry_of(&tenant.state) == *registry)
            }
            Entry::Change {
                namespace,
                name,
                at,
                state,
                ends,
            } => self.observe_regional(&ObjectRef::new(namespace, name), *at, state, *ends),
        }
    }

    fn observe_regional(&self, key: &ObjectRef, at: i64, state: &State, ends: bool) -> Vec<Change> {
        let delegation = state.delegation.unwrap_or_default();
        let tenant = meter_key(VIRTUAL_CLUSTER_INSTANCES, &key.namespace, &state.labels.account.tenant);
        // Without that meter, the time has already been estimated.
        let Some(tenant) = self.regional.get(&regional_key(&tenant, delegation)) else {
            return Vec::new();
        };
        let last = tenant.regional.and_then(|regional| regional.ends);
        let at = at.max(tenant.started).min(last.unwrap_or(i64::MAX));

        let mut changes = Vec::new();
        if state.tenant().is_some() {
            // A region reports the machines before their tenant cluster, so the others were gone when it got them.
            let machines = self.regional_machines(&key.namespace, state).into_iter();
            let gone = machines.filter(|(_, meter)| meter.regional.is_some_and(|regional| !regional.is_reported));
            changes.extend(gone.map(|(key, _)| end(key, at)));
        }

        let key = regional_key(key, delegation);
        let state = if ends { None } else { Some(state.clone()) };
        changes.push(Change { key, at, state });
        changes
    }

    /// Plans the end of the regional meters of each tenant cluster that was taken back at a time that `is_due`.
    fn end_delegations(&self, mut is_due: impl FnMut(&Meter, i64) -> bool) -> Vec<Change> {
        let mut changes = Vec::new();
        for (key, tenant) in &self.regional {
            if let Some(at) = tenant.regional.and_then(|regional| regional.ends)
                && is_due(tenant, at)
            {
                let machines = self.regional_machines(&key.namespace, &tenant.state);
                changes.extend(machines.into_iter().map(|(key, _)| end(key, at)));
                changes.push(end(key, at));
            }
        }
        changes
    }

    /// Raises the watermark of a registry. The changes for `entry` must have been applied.
    pub(crate) fn note_progress(&mut self, entry: Entry) {
        if let Entry::Progress { registry, until, gaps } = entry {
            let watermark = self.cursor.registries.entry(registry).or_default();
            let before = *watermark;
            *watermark = before.max(until);
            for (start, end) in gaps.into_iter().filter(|(_, end)| *end > before) {
                self.cursor.add_gap(start, end);
            }
        }
    }

    /// Plans the end of the meters whose registry is not `current`, in their last state, and records that as a gap.
    pub(crate) fn observe_registries(&mut self, current: &BTreeSet<String>) -> Vec<Change> {
        let mut start = i64::MAX;
        let mut end = 0;
        let changes = self.end_delegations(|tenant, ends| {
            let is_lost = !current.contains(&registry_of(&tenant.state));
            if is_lost {
                start = start.min(self.cursor.regional_watermark(tenant));
                end = end.max(ends);
            }
            is_lost
        });
        if start < end {
            self.cursor.add_gap(start, end);
        }

        let is_used = |id: &String| self.regional.values().any(|meter| registry_of(&meter.state) == *id);
        self.cursor
            .registries
            .retain(|id, _| current.contains(id) || is_used(id));
        changes
    }

    /// Applies a change of a regional meter, and adds the usage of the previous state to `records`.
    pub(crate) fn apply_regional(&mut self, Change { key, at, state }: Change, records: &mut Records) {
        let mut started = at;
        let mut since = at;
        let mut regional = RegionalMeter::default();
        if let Some(old) = self.regional.remove(&key) {
            started = old.started;
            since = at.max(old.since);
            regional = old.regional.unwrap_or_default();
            old.accrue(since, self.cursor.now, records);
        }

        if let Some(state) = state {
            regional.is_reported = true;
            let meter = Meter {
                state,
                started,
                since,
                regional: Some(regional),
            };
            self.regional.insert(key.clone(), meter);
        }
        self.changed.insert(key);
    }
}
