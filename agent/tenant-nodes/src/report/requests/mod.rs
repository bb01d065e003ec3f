//! ProvisioningRequests (`autoscaling.x-k8s.io/v1`), with which Kueue asks for nodes before a job's pods exist.
//!
//! A request is reported as a gang of pending pods, and the notices for those pods become its conditions. The
//! conditions are its only state, so they move with the tenant's data.

#[cfg(test)]
mod tests;

use super::resolve::{Resolved, Workloads};
use crate::observed::Observed;
use crate::observed::fingerprint::hash;
use crate::observed::pod::Pod;
use crate::observed::requests::{ACCEPTED, BOOKING_EXPIRED, CAPACITY_REVOKED, FAILED, PROVISIONED, Request};
use crate::observed::shape::Shape;
use hanse_api::nodes::intent::PodNotice;
use hanse_api::nodes::pool_set::{CAPACITY_BOOKED, CAPACITY_LOST, CAPACITY_NOT_FOUND, REQUEST_PREFIX, UNSATISFIABLE};
use hanse_api::nodes::report::{Gang, NodesReport, PendingPods, RequestStage};
use hanse_api::{Condition, Conditions, Timestamp};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Time for which capacity is kept for pods that have not come, as in cluster-autoscaler.
const BOOKING_TIME: Duration = Duration::from_secs(600);
/// Time after the creation of a request within which its PodTemplates must exist.
const TEMPLATE_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum number of pod sets in a report. Newer requests wait. It also limits the shapes of pending consumers, beyond
/// which those are planned like other pods.
const MAX_SETS: usize = 256;

/// Returns the requests that wait for capacity or hold it, as far as they fit the report.
fn open<'a>(observed: &Observed<'a>) -> BTreeMap<&'a String, &'a Request> {
    let mut all = Vec::from_iter(observed.requests.entries());
    all.retain(|(_, request)| request.stage != RequestStage::Consuming);
    all.sort_by_key(|(_, request)| (request.stage != RequestStage::Booked, request.created_at));
    let mut sets = 0;
    all.retain(|(_, request)| {
        sets += request.sets.len();
        sets <= MAX_SETS
    });
    all.into_iter().collect()
}

/// Returns the PodTemplates that the report needs.
pub(crate) fn templates<'a>(observed: &Observed<'a>) -> BTreeMap<&'a String, &'a Pod> {
    let sets = open(observed).into_values().flat_map(|request| &request.sets);
    sets.filter_map(|(key, _)| Some((key, &observed.templates.entries().get(key)?.0)))
        .collect()
}

/// What one request adds to a report.
struct Demand<'a> {
    key: &'a str,
    request: &'a Request,
    /// The pods that do not exist yet. `None` if a PodTemplate is missing, or if the request is not open.
    sets: Option<Vec<(Shape, u32)>>,
    missing_template: Option<&'a str>,
    has_consumers: bool,
    /// The shapes of its pending consumers, by their ID without the gang.
    consumers: BTreeMap<String, Arc<Shape>>,
}

/// What all requests add to a report, by the hash of their `namespace/name`.
pub(crate) struct Demands<'a>(BTreeMap<u64, Demand<'a>>);

impl<'a> Demands<'a> {
    /// Returns the demands, and makes sure that no pod counts both there and in `workloads`.
    pub(crate) fn new(observed: &Observed<'a>, workloads: &mut Workloads<'a>) -> Self {
        let open = open(observed);
        let templates = BTreeMap::from_iter(workloads.templates.iter().map(|found| (found.key, &*found.shape)));

        let mut demands = BTreeMap::new();
        for (key, request) in observed.requests.entries() {
            let mut demand = Demand {
                key,
                request,
                sets: None,
                missing_template: None,
                has_consumers: false,
                consumers: BTreeMap::new(),
            };
            if open.contains_key(key) {
                demand.add_sets(&templates);
            }
            demands.insert(hash(key), demand);
        }

        let mut shapes_left = MAX_SETS;
        workloads.pods.retain_mut(|resolved| {
            let request = resolved.pod.request.filter(|_| resolved.pod.deleted_at.is_none());
            let demand = request.and_then(|request| demands.get_mut(&request));
            demand.is_none_or(|demand| demand.add_consumer(resolved, &mut shapes_left))
        });
        Self(demands)
    }

    /// Returns the pods that do not exist yet. Two entries may have the same shape.
    pub(crate) fn pending(&self) -> impl Iterator<Item = (&Shape, PendingPods)> {
        self.0.values().flat_map(|demand| {
            demand.remaining().map(move |(shape, count)| {
                let pods = PendingPods {
                    count: *count,
                    since: Some(demand.request.created_at),
                    example: format!("{REQUEST_PREFIX}{}", demand.key),
                    request: Some(demand.request.stage),
                };
                (shape, pods)
            })
        })
    }

    /// Completes `report`, and returns the patch for each request whose status must change, by `namespace/name`.
    pub(crate) fn finish(&self, observed: &Observed<'_>, report: &mut NodesReport) -> BTreeMap<String, Value> {
        let notices = BTreeMap::from_iter(observed.intent.notices.iter().map(|notice| (&notice.shape, notice)));

        let mut patches = BTreeMap::new();
        for demand in self.0.values() {
            // A request that does not fit the report must not get a part of its nodes.
            let is_cut = demand
                .remaining()
                .any(|(shape, _)| !report.pending.contains_key(&shape.id));
            if is_cut {
                for (shape, _) in demand.remaining() {
                    report.pending.remove(&shape.id);
                }
            }

            for shape in demand.consumers.values() {
                if let Some(pods) = report.pending.get_mut(&shape.id) {
                    pods.request = Some(RequestStage::Consuming);
                }
            }

            let request = demand.request;
            let mut conditions = request.conditions.clone();
            for condition in demand.conditions(&notices, observed.now) {
                conditions.set(condition, 1, observed.now);
            }
            if conditions != request.conditions {
                let metadata = json!({ "resourceVersion": request.resource_version });
                let patch = json!({ "metadata": metadata, "status": { "conditions": conditions } });
                patches.insert(demand.key.to_owned(), patch);
            }
        }
        patches
    }
}

/// Returns a key that is lowest for the pod set whose shape `set` is most similar to `pod`.
fn difference(set: &Shape, pod: &Shape) -> (usize, usize, bool) {
    let differing_amounts = set
        .requests
        .iter()
        .filter(|(name, amount)| pod.requests.get(*name) != Some(*amount))
        .count();
    let surplus_resources = set.requests.len().abs_diff(pod.requests.len());
    let has_other_terms = set.spec.terms != pod.spec.terms;
    (differing_amounts, surplus_resources, has_other_terms)
}

/// The notices, by the ID of their shape.
type Notices<'a> = BTreeMap<&'a String, &'a PodNotice>;

impl Demand<'_> {
    /// Returns `shape` as a member of a gang. The gang is complete at any size, so the ID stays while pods come.
    fn in_gang(&self, shape: &Shape, suffix: &str, topology_key: &str) -> Shape {
        let mut spec = shape.spec.clone();
        spec.gang = Some(Gang {
            name: format!("{:.100}-{:.8}{suffix}", self.key, self.request.uid),
            size: 1,
            topology_key: topology_key.to_owned(),
        });
        Shape::new(shape.requests.clone(), spec)
    }

    fn add_sets(&mut self, templates: &BTreeMap<&str, &Shape>) {
        let request = self.request;
        let mut sets = Vec::new();
        for (key, count) in &request.sets {
            let Some(shape) = templates.get(key.as_str()) else {
                self.missing_template = Some(key);
                return;
            };
            sets.push((*shape, *count));
        }

        let gang = sets.iter().find_map(|(shape, _)| shape.spec.gang.as_ref());
        let key = gang.map_or("", |gang| gang.topology_key.as_str());
        self.sets = Some(
            sets.iter()
                .map(|(shape, count)| (self.in_gang(shape, "", key), *count))
                .collect(),
        );
    }

    fn is_waiting(&self) -> bool {
        matches!(self.request.stage, RequestStage::Check | RequestStage::ScaleUp)
    }

    fn remaining(&self) -> impl Iterator<Item = &(Shape, u32)> {
        self.sets.iter().flatten().filter(|(_, count)| *count > 0)
    }

    /// Counts a pod that uses the request. Returns false if the request stands in for it.
    fn add_consumer(&mut self, resolved: &mut Resolved<'_>, shapes_left: &mut usize) -> bool {
        let is_pending = resolved.pod.node.is_empty();
        if is_pending && self.is_waiting() {
            return false;
        }
        self.has_consumers = true;
        let own = Arc::clone(&resolved.shape);

        // Admission may have changed the pod, so it belongs to the most similar set.
        let sets = self.sets.iter_mut().flatten().filter(|(_, count)| *count > 0);
        let set = sets.min_by_key(|(shape, _)| difference(shape, &own));
        if let Some((_, count)) = set {
            *count -= 1;
        }

        if is_pending && own.spec.gang.is_none() {
            if *shapes_left > 0 && !self.consumers.contains_key(&own.id) {
                *shapes_left -= 1;
                self.consumers
                    .insert(own.id.clone(), Arc::new(self.in_gang(&own, "-pods", "")));
            }
            resolved.shape = Arc::clone(self.consumers.get(&own.id).unwrap_or(&own));
        }
        true
    }

    /// Returns the conditions to set.
    fn conditions(&self, notices: &Notices<'_>, now: Timestamp) -> Vec<Condition> {
        if !self.is_waiting() {
            return Vec::from_iter(self.end_of_booking(notices, now));
        }

        let message = if self.request.has_unknown_parameters {
            "parameters other than ValidUntilSeconds and noRetry have no effect"
        } else {
            "the node pools handle the request"
        };
        let accepted = Condition::yes(ACCEPTED, ACCEPTED, message);

        let (provisioned, is_final) = self.progress(notices, now);
        let is_late = !provisioned.is_true() && self.request.deadline.is_some_and(|deadline| deadline <= now);
        let failed = if is_final {
            Condition::yes(FAILED, &provisioned.reason, &provisioned.message)
        } else if is_late {
            let message = format!("ValidUntilSeconds has passed: {}", provisioned.message);
            Condition::yes(FAILED, "Expired", message)
        } else {
            return vec![accepted, provisioned];
        };
        vec![accepted, provisioned, failed]
    }

    /// Returns the condition `Provisioned` of a waiting request, and true if the request has failed.
    fn progress(&self, notices: &Notices<'_>, now: Timestamp) -> (Condition, bool) {
        let request = self.request;
        let no = |reason: &str, message: &str| Condition::no(PROVISIONED, reason, message);

        if let Some(problem) = &request.problem {
            return (no("Invalid", problem), true);
        }
        if let Some(key) = self.missing_template {
            let message =
                format!("PodTemplate {key} was not found; create it, or delete others if there are thousands");
            let is_overdue = request.created_at.plus(TEMPLATE_TIMEOUT) <= now;
            return (no("PodTemplateNotFound", &message), is_overdue);
        }
        if self.sets.is_none() {
            return (
                no("Deferred", "there are too many requests, so older ones come first"),
                false,
            );
        }

        let own: Option<Vec<_>> = self.remaining().map(|(shape, _)| notices.get(&shape.id)).collect();
        let Some(own) = own else {
            return (no("Pending", "waiting for the autoscaler"), false);
        };

        let unmet = own.into_iter().filter(|notice| notice.reason != CAPACITY_BOOKED);
        let Some(notice) = unmet.max_by_key(|notice| notice.is_warning) else {
            let reason = if request.stage == RequestStage::Check {
                "CapacityIsFound"
            } else {
                "CapacityIsProvisioned"
            };
            return (
                Condition::yes(PROVISIONED, reason, "ready nodes have space for all pods"),
                false,
            );
        };

        let is_final = [UNSATISFIABLE, "UnsupportedConstraint"].contains(&notice.reason.as_str())
            || (request.is_tried_once && notice.reason == CAPACITY_NOT_FOUND);
        (no(&notice.reason, &notice.message), is_final)
    }

    /// Returns the condition that ends a provisioned request. After `BookingExpired`, Kueue asks again unless the job
    /// has started. After `CapacityRevoked` it stops the job for good, so that is only for pods that can never run.
    fn end_of_booking(&self, notices: &Notices<'_>, now: Timestamp) -> Option<Condition> {
        let since = self.request.conditions.met(PROVISIONED)?.last_transition_time;
        let notice = |shape: &Shape, reason: &str| notices.get(&shape.id).filter(|notice| notice.reason == reason);
        if let Some(notice) = self.consumers.values().find_map(|shape| notice(shape, UNSATISFIABLE)) {
            return Some(Condition::yes(CAPACITY_REVOKED, UNSATISFIABLE, &notice.message));
        }
        if self.request.stage != RequestStage::Booked {
            return None;
        }

        let lost = self.remaining().find_map(|(shape, _)| notice(shape, CAPACITY_LOST));
        let (reason, message) = if let Some(notice) = lost
            && !self.has_consumers
        {
            (CAPACITY_LOST, notice.message.as_str())
        } else if self.sets.is_some() && self.remaining().next().is_none() {
            ("Consumed", "all pods have been created")
        } else if since.plus(BOOKING_TIME) <= now {
            ("CapacityReservationTimeExpired", "unused nodes are no longer kept")
        } else {
            return None;
        };
        Some(Condition::yes(BOOKING_EXPIRED, reason, message))
    }
}
