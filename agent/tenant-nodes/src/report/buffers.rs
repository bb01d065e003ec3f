//! CapacityBuffers (`autoscaling.x-k8s.io/v1beta1`), which keep space free for pods that may come.
//!
//! A buffer is reported as a number of placeholders with the shape of its PodTemplate, apart from the pending pods. The
//! intent says what the planner has found for it, and that becomes its status.

use super::resolve::Workloads;
use crate::observed::Observed;
use crate::observed::buffers::{ACTIVE_CAPACITY, Buffer, Demand, MAX_REPLICAS, PROVISIONING, READY_FOR_PROVISIONING};
use crate::observed::pod::Pod;
use crate::observed::shape::Shape;
use hanse_api::nodes::report::{BufferReport, MAX_BUFFERS, NodesReport};
use hanse_api::quantity::Quantity;
use hanse_api::{Condition, Conditions};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Returns the oldest valid buffers, as far as they fit the report.
fn admitted<'a>(observed: &Observed<'a>) -> Vec<(&'a String, &'a Demand)> {
    let mut all = Vec::from_iter(observed.buffers.entries());
    all.sort_by_key(|(_, buffer)| buffer.created_at);

    let valid = all
        .into_iter()
        .filter_map(|(key, buffer)| Some((key, buffer.demand.as_ref().ok()?)));
    valid.take(MAX_BUFFERS).collect()
}

/// Returns the PodTemplates that the report needs.
pub(crate) fn templates<'a>(observed: &Observed<'a>) -> BTreeMap<&'a String, &'a Pod> {
    let keys = admitted(observed).into_iter().map(|(_, demand)| &demand.template);
    keys.filter_map(|key| Some((key, &observed.templates.entries().get(key)?.0)))
        .collect()
}

/// The placeholders of one buffer.
struct Placeholders<'a> {
    key: &'a str,
    /// Their shape and number, or the false condition `ReadyForProvisioning`.
    resolved: Result<(Shape, u32), Condition>,
}

/// What the buffers add to a report, oldest first.
pub(crate) struct Spare<'a>(Vec<Placeholders<'a>>);

impl<'a> Spare<'a> {
    pub(crate) fn new(observed: &Observed<'a>, workloads: &Workloads<'_>) -> Self {
        let templates = BTreeMap::from_iter(workloads.templates.iter().map(|found| (found.key, &*found.shape)));
        let placeholders = admitted(observed).into_iter().map(|(key, demand)| Placeholders {
            key,
            resolved: resolve(demand, templates.get(demand.template.as_str()).copied()),
        });
        Self(placeholders.collect())
    }

    /// Returns the buffers that ask for space, each with its shape.
    pub(crate) fn reports(&self) -> Vec<(&Shape, BufferReport)> {
        let mut reports = Vec::new();
        for placeholders in &self.0 {
            if let Ok((shape, replicas @ 1..)) = &placeholders.resolved {
                let report = BufferReport {
                    name: placeholders.key.to_owned(),
                    shape: shape.id.clone(),
                    replicas: *replicas,
                };
                reports.push((shape, report));
            }
        }
        reports
    }

    /// Returns the patch for each buffer whose status must change, by `namespace/name`.
    pub(crate) fn patches(&self, observed: &Observed<'_>, report: &NodesReport) -> BTreeMap<String, Value> {
        let mut patches = BTreeMap::new();
        for (key, buffer) in observed.buffers.entries() {
            let own = self.0.iter().find(|placeholders| placeholders.key == key);
            let progress = match (&buffer.demand, own.map(|own| &own.resolved)) {
                (Err(problem), _) => Progress::not_ready(not_ready("Invalid", problem)),
                (_, Some(Err(condition))) => Progress::not_ready(condition.clone()),
                (_, Some(Ok((_, replicas)))) => Progress::of(key, *replicas, observed, report),
                (_, None) => {
                    let message = format!("only the {MAX_BUFFERS} oldest CapacityBuffers count; delete some");
                    Progress::not_ready(not_ready("TooManyBuffers", &message))
                }
            };
            if let Some(patch) = progress.patch(buffer, observed) {
                patches.insert(key.clone(), patch);
            }
        }
        patches
    }
}

fn not_ready(reason: &str, message: &str) -> Condition {
    Condition::no(READY_FOR_PROVISIONING, reason, message)
}

/// Returns the shape and the number of the placeholders of a buffer whose PodTemplate has the shape `template`.
fn resolve(demand: &Demand, template: Option<&Shape>) -> Result<(Shape, u32), Condition> {
    let Some(template) = template else {
        let message = format!("PodTemplate {} was not found; create it", demand.template);
        return Err(not_ready("PodTemplateNotFound", &message));
    };

    let within_limits = demand.limits.iter().filter_map(|(resource, limit)| {
        let each = template
            .requests
            .get(resource)
            .filter(|each| **each != Quantity::ZERO)?;
        Some(limit.in_units_of(*each))
    });
    let Some(count) = within_limits.chain(demand.replicas.map(u64::from)).min() else {
        let message = "the PodTemplate requests none of the resources in limits; set replicas";
        return Err(not_ready("Invalid", message));
    };

    // Each placeholder is of use by itself.
    let mut spec = template.spec.clone();
    spec.gang = None;
    let shape = Shape::new(template.requests.clone(), spec);
    Ok((shape, u32::try_from(count).unwrap_or(MAX_REPLICAS).min(MAX_REPLICAS)))
}

/// The status that a buffer should have.
struct Progress {
    replicas: u32,
    ready: u32,
    conditions: [Condition; 2],
}

impl Progress {
    fn not_ready(cause: Condition) -> Self {
        let provisioning = Condition::no(PROVISIONING, &cause.reason, &cause.message);
        Self {
            replicas: 0,
            ready: 0,
            conditions: [cause, provisioning],
        }
    }

    /// Returns the progress of a valid buffer. A plan counts only if it is for what `report` asks for.
    fn of(key: &str, replicas: u32, observed: &Observed<'_>, report: &NodesReport) -> Self {
        let reported = report.buffers.iter().find(|buffer| buffer.name == key);
        let planned = reported.and_then(|reported| {
            let mut plans = observed.intent.buffers.iter();
            plans.find(|plan| plan.name == key && plan.shape == reported.shape && plan.replicas == replicas)
        });

        let provisioning = match planned {
            Some(plan) => Condition::new(PROVISIONING, plan.ready == replicas, &plan.reason, &plan.message),
            None if replicas == 0 => Condition::no(PROVISIONING, "BufferEmpty", "its replicas or limits allow no pod"),
            None if reported.is_some() => Condition::no(PROVISIONING, "Pending", "waiting for the autoscaler"),
            None => Condition::no(
                PROVISIONING,
                "Deferred",
                "there are too many different pods, which come first",
            ),
        };
        let resolved = Condition::yes(READY_FOR_PROVISIONING, "Resolved", "the node pools handle the buffer");
        Self {
            replicas,
            ready: planned.map_or(0, |plan| plan.ready),
            conditions: [resolved, provisioning],
        }
    }

    /// Returns the change of a buffer, unless it has this status.
    fn patch(self, buffer: &Buffer, observed: &Observed<'_>) -> Option<Value> {
        let mut conditions = buffer.conditions.clone();
        for condition in self.conditions {
            conditions.set(condition, buffer.generation, observed.now);
        }

        let is_current = conditions == buffer.conditions
            && buffer.replicas == i64::from(self.replicas)
            && buffer.ready_replicas.is_none_or(|ready| ready == i64::from(self.ready));
        if is_current {
            return None;
        }

        let demand = buffer.demand.as_ref().ok();
        let template = demand.and_then(|demand| demand.template.split_once('/'));
        let status = json!({
            "podTemplateRef": template.map(|(_namespace, name)| json!({ "name": name })),
            "provisioningStrategy": ACTIVE_CAPACITY,
            "replicas": self.replicas,
            "readyReplicas": self.ready,
            "conditions": conditions,
        });
        Some(json!({ "metadata": { "resourceVersion": buffer.resource_version }, "status": status }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{Cluster, at, node, pending, table, with};
    use hanse_api::nodes::labels::{GANG_NAME, GANG_SIZE};
    use hanse_api::nodes::pool_set::BufferStatus;

    fn buffer(name: &str, spec: Value) -> Value {
        let base = json!({
            "metadata": { "namespace": "ml", "name": name, "generation": 3, "creationTimestamp": at(0) },
            "spec": { "podTemplateRef": { "name": "t" } },
        });
        with(base, json!({ "spec": spec }))
    }

    /// Returns a cluster with `buffers`, and the PodTemplate `t` of a gang's pods with one CPU each.
    fn cluster(buffers: impl IntoIterator<Item = Value>) -> Cluster {
        let pod = pending("t");
        let gang = json!({ "annotations": { GANG_NAME: "g", GANG_SIZE: "2" } });
        let template = json!({ "metadata": pod["metadata"], "template": { "metadata": gang, "spec": pod["spec"] } });

        let mut cluster = Cluster::new(node("n"), Vec::new());
        cluster.templates = table([template]);
        cluster.buffers = table(buffers);
        cluster
    }

    #[test]
    fn buffer_is_reported_with_the_lowest_of_its_sizes_or_says_why_not() {
        for (spec, replicas, reason) in [
            (json!({ "replicas": 3 }), 3, "Pending"),
            (json!({ "replicas": 3, "limits": { "cpu": "2500m" } }), 2, "Pending"),
            (json!({ "limits": { "cpu": 4, "memory": "1Gi" } }), 4, "Pending"),
            (json!({ "limits": { "cpu": "1T" } }), MAX_REPLICAS, "Pending"),
            (json!({ "replicas": 0 }), 0, "BufferEmpty"),
            (json!({}), 0, "Invalid"),
            (json!({ "replicas": -1 }), 0, "Invalid"),
            (json!({ "limits": { "memory": "1Gi" } }), 0, "Invalid"),
            (json!({ "replicas": 1, "limits": { "cpu": "many" } }), 0, "Invalid"),
            (json!({ "replicas": 1, "percentage": 20 }), 0, "Invalid"),
            (
                json!({ "replicas": 1, "podTemplateRef": { "name": "x" } }),
                0,
                "PodTemplateNotFound",
            ),
        ] {
            let mut cluster = cluster([buffer("b", spec.clone())]);
            let report = cluster.report(1);
            let reported: u32 = report.buffers.iter().map(|buffer| buffer.replicas).sum();
            assert_eq!(reported, replicas, "{spec}");
            assert!(report.pending.is_empty());
            assert!(
                report
                    .buffers
                    .iter()
                    .all(|buffer| report.shapes[&buffer.shape].gang.is_none())
            );

            let patch = cluster.reporter.buffer_patches.remove("ml/b").unwrap();
            assert_eq!(patch["status"]["replicas"], replicas, "{spec}");
            assert_eq!(patch["status"]["conditions"][1]["reason"], reason, "{spec}");

            cluster.buffers = table([with(buffer("b", spec), patch)]);
            cluster.report(2);
            assert_eq!(cluster.reporter.buffer_patches, BTreeMap::new(), "one write suffices");
        }
    }

    #[test]
    fn status_follows_only_a_plan_for_the_current_size() {
        for (replicas, ready, expected) in [(2, 2, (2, "True")), (2, 1, (1, "False")), (3, 2, (0, "False"))] {
            let mut cluster = cluster([buffer("b", json!({ "replicas": 2 }))]);
            let reported = cluster.report(1).buffers.remove(0);
            cluster.intent.buffers = vec![BufferStatus {
                name: reported.name,
                shape: reported.shape,
                replicas,
                ready,
                ..BufferStatus::default()
            }];
            cluster.report(2);

            let status = &cluster.reporter.buffer_patches["ml/b"]["status"];
            let provisioning = &status["conditions"][1];
            assert_eq!(
                json!([status["readyReplicas"], provisioning["status"]]),
                json!(expected)
            );
            assert_eq!(provisioning["observedGeneration"], 3);
        }
    }

    #[test]
    fn only_the_oldest_buffers_are_reported() {
        let one = json!({ "replicas": 1 });
        let newest = with(
            buffer("a", one.clone()),
            json!({ "metadata": { "creationTimestamp": at(1) } }),
        );
        let others = (0..MAX_BUFFERS).map(|n| buffer(&format!("b{n}"), one.clone()));
        let mut cluster = cluster(others.chain([newest]));

        assert_eq!(cluster.report(2).buffers.len(), MAX_BUFFERS);
        let conditions = &cluster.reporter.buffer_patches["ml/a"]["status"]["conditions"];
        assert_eq!(conditions[0]["reason"], "TooManyBuffers");
    }
}
