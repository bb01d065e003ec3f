//! The pools, claims and pending pods of one tenant cluster, and the changes between two such states.

use super::tables::{self, POOL_HEADERS, PoolSet};
use crate::client::{ManagementClient, Served};
use crate::commands::nodes::rollout;
use crate::output::style::Painter;
use crate::output::table::Table;
use hanse_api::Timestamp;
use hanse_api::kinds::NODE_POOL_SETS;
use hanse_api::name::project_namespace;
use hanse_api::nodes::NodeClaim;
use hanse_api::nodes::pool_set::{BufferStatus, PoolStatus, REQUEST_PREFIX, Rollout, WaitingPods};
use hanse_local::error::Result;
use serde::Serialize;
use std::collections::BTreeMap;

/// The nodes of a tenant cluster. It is also the document that `hanse node list -o json` prints.
#[derive(Debug, Default, PartialEq, Serialize)]
pub(super) struct Overview {
    pub(super) pools: Vec<PoolStatus>,
    pub(super) claims: Vec<Served<NodeClaim>>,
    pub(super) waiting: Vec<WaitingPods>,
    pub(super) buffers: Vec<BufferStatus>,
    pub(super) rollout: Rollout,
}

/// The state of one claim, pool or group of pods, as one line of a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    /// Kind and name, as in `node/train-x7k2`.
    pub(super) subject: String,
    pub(super) state: String,
    pub(super) detail: String,
    /// The state to report once the subject is no longer listed, if that is news.
    final_state: Option<&'static str>,
}

/// Groups of entries, in the order in which they are shown.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Section {
    WaitingPods,
    Buffers,
    BlockedPools,
    Claims,
    OutdatedNodes,
}

impl Overview {
    /// Reads the state of a tenant cluster's nodes.
    pub(super) async fn load(management: &ManagementClient, project: &str, tenant: &str) -> Result<Self> {
        let namespace = project_namespace(project);
        let mut claims = management.api::<NodeClaim>().within(Some(&namespace)).list().await?;
        claims.retain(|claim| claim.spec.v_cluster_ref == tenant);

        let set = management
            .api_of::<PoolSet>(&NODE_POOL_SETS)
            .within(Some(&namespace))
            .get(tenant)
            .await?;
        let status = set.map(|set| set.into_inner().status).unwrap_or_default();

        Ok(Self {
            pools: status.pools,
            claims,
            waiting: status.waiting,
            buffers: status.buffers,
            rollout: status.rollout,
        })
    }

    /// Returns true if there is no node, and no pod, buffer or static pool waits for one.
    pub(super) fn is_idle(&self) -> bool {
        self.claims.is_empty() && self.waiting.is_empty() && self.buffers.is_empty() && !self.has_static_nodes()
    }

    /// Returns true if a static pool keeps at least one node.
    pub(super) fn has_static_nodes(&self) -> bool {
        let wants_nodes = |pool: &PoolStatus| pool.quantity.is_some_and(|quantity| quantity > 0);
        self.pools.iter().any(wants_nodes)
    }

    /// Renders a table each for the pools, the claims, the pending pods and the buffers, if there are any.
    pub(super) fn render(&self, now: Timestamp, wide: bool, paint: Painter) -> String {
        let mut sections = Vec::new();
        if !self.pools.is_empty() {
            let table = Table::of(&POOL_HEADERS, &self.pools, tables::pool_cells);
            sections.push(table.render(paint));
        }

        if !self.claims.is_empty() {
            sections.push(tables::claim_table(&self.claims, now, false, wide).render(paint));
        }

        if !self.waiting.is_empty() {
            let table = Table::of(&["WAITING", "PODS", "REASON", "MESSAGE"], &self.waiting, |pods| {
                vec![
                    pods.example.clone(),
                    pods.count.to_string(),
                    pods.reason.clone(),
                    pods.message.clone(),
                ]
            });
            sections.push(table.render(paint));
        }

        if !self.buffers.is_empty() {
            let table = Table::of(&["BUFFER", "READY", "REASON", "MESSAGE"], &self.buffers, |buffer| {
                vec![
                    buffer.name.clone(),
                    format!("{}/{}", buffer.ready, buffer.replicas),
                    buffer.reason.clone(),
                    buffer.message.clone(),
                ]
            });
            sections.push(table.render(paint));
        }

        if !self.rollout.outdated.is_empty() {
            sections.push(rollout::table(&self.rollout).render(paint));
            sections.push(rollout::summary(&self.rollout) + "\n");
        }

        sections.join("\n")
    }

    /// Returns what has appeared, changed or disappeared since `before`.
    pub(super) fn changes_since(&self, before: &Self) -> Vec<Entry> {
        let old = before.entries();
        let new = self.entries();

        let changed = new.iter().filter(|(key, entry)| old.get(*key) != Some(*entry));
        let mut changes = Vec::from_iter(changed.map(|(_, entry)| entry.clone()));

        for (key, entry) in old {
            if !new.contains_key(&key)
                && let Some(state) = entry.final_state
            {
                changes.push(Entry {
                    state: state.to_owned(),
                    detail: String::new(),
                    ..entry
                });
            }
        }
        changes
    }

    /// Returns the entries by their identity. Pods come first, because they are the cause of claims.
    fn entries(&self) -> BTreeMap<(Section, String), Entry> {
        let mut entries = BTreeMap::new();
        for pods in &self.waiting {
            let others = match pods.count {
                0 | 1 => String::new(),
                count if pods.example.starts_with(REQUEST_PREFIX) => format!("{count} pods"),
                count => format!("one of {count} pods"),
            };
            let entry = Entry {
                subject: match pods.example.strip_prefix(REQUEST_PREFIX) {
                    Some(name) => format!("provisioningrequest/{name}"),
                    None => format!("pod/{}", pods.example),
                },
                state: if pods.is_blocked { "Blocked" } else { "Pending" }.to_owned(),
                detail: tables::join(&[&others, &pods.reason, &pods.message], ": "),
                // Pods that leave the list may have been scheduled, deleted or blocked. Other lines tell which.
                final_state: pods.is_blocked.then_some("Unblocked"),
            };
            entries.insert(
                (Section::WaitingPods, format!("{}/{}", pods.shape, pods.is_blocked)),
                entry,
            );
        }

        for buffer in &self.buffers {
            let entry = buffer_entry(buffer);
            entries.insert((Section::Buffers, buffer.name.clone()), entry);
        }

        for pool in self.pools.iter().filter(|pool| !pool.reason.is_empty()) {
            let entry = Entry {
                subject: format!("pool/{}", pool.name),
                state: "Blocked".to_owned(),
                detail: tables::join(&[&pool.reason, &pool.message], ": "),
                final_state: Some("Unblocked"),
            };
            entries.insert((Section::BlockedPools, pool.name.clone()), entry);
        }

        for claim in &self.claims {
            let entry = Entry {
                subject: format!("node/{}", claim.metadata.name),
                state: tables::phase(claim).to_owned(),
                detail: claim_detail(claim),
                final_state: Some("Released"),
            };
            let id = format!("{}/{}", claim.metadata.name, claim.metadata.uid);
            entries.insert((Section::Claims, id), entry);
        }

        for found in &self.rollout.outdated {
            let entry = Entry {
                subject: format!("node/{}", found.node),
                state: "Outdated".to_owned(),
                detail: tables::join(&[&found.cause, &found.message], "; "),
                final_state: None,
            };
            entries.insert((Section::OutdatedNodes, found.node.clone()), entry);
        }

        entries
    }
}

fn buffer_entry(buffer: &BufferStatus) -> Entry {
    let state = if buffer.is_blocked {
        "Blocked"
    } else if buffer.ready < buffer.replicas {
        "Pending"
    } else {
        "Ready"
    };
    let space = format!("space for {} of {} pods", buffer.ready, buffer.replicas);
    Entry {
        subject: format!("capacitybuffer/{}", buffer.name),
        state: state.to_owned(),
        detail: tables::join(&[&space, &buffer.reason, &buffer.message], ": "),
        final_state: None,
    }
}

fn claim_detail(claim: &NodeClaim) -> String {
    let mut detail = tables::message(claim);
    if tables::phase(claim) == "Available" && detail.is_empty() {
        detail = match tables::gpu_use(claim).as_str() {
            "" => "Ready".to_owned(),
            gpus => format!("Ready, {gpus} GPUs in use"),
        };
    }
    tables::join(&[&tables::node_type(claim), &detail], ": ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn overview(claims: &[Value], waiting: Value) -> Overview {
        Overview {
            pools: Vec::new(),
            buffers: Vec::new(),
            rollout: Rollout::default(),
            claims: serde_json::from_value(json!(claims)).unwrap(),
            waiting: serde_json::from_value(waiting).unwrap(),
        }
    }

    fn claim(phase: &str, requested: &str) -> Value {
        let allocation = json!({ "nodeType": "cloud.l4", "gpus": 1, "gpuModel": "l4" });
        json!({
            "metadata": { "name": "a", "uid": "1" },
            "status": { "phase": phase, "allocation": allocation, "requested": { "nvidia.com/gpu": requested } },
        })
    }

    #[test]
    fn each_change_is_reported_once() {
        let pod = json!([{ "shape": "s", "example": "default/job", "count": 2, "reason": "Provisioning" }]);
        let states = [
            Overview::default(),
            overview(&[claim("Provisioning", "0")], pod.clone()),
            overview(&[claim("Provisioning", "0")], pod),
            overview(&[claim("Available", "1")], json!([])),
            overview(&[claim("Available", "0")], json!([])),
            Overview::default(),
        ];
        let changes = states.windows(2).flat_map(|pair| pair[1].changes_since(&pair[0]));
        let lines = Vec::from_iter(changes.map(|e| format!("{}|{}|{}", e.subject, e.state, e.detail)));
        let expected = [
            "pod/default/job|Pending|one of 2 pods: Provisioning",
            "node/a|Provisioning|cloud.l4",
            "node/a|Available|cloud.l4: Ready, 1/1 l4 GPUs in use",
            "node/a|Available|cloud.l4: Ready, 0/1 l4 GPUs in use",
            "node/a|Released|",
        ];
        assert_eq!(lines, expected);
    }

    #[test]
    fn only_blocked_pods_get_a_line_when_they_leave_the_list() {
        let pods = |is_blocked| Overview {
            waiting: vec![WaitingPods {
                is_blocked,
                ..WaitingPods::default()
            }],
            ..Overview::default()
        };
        let states =
            |old: Overview, new: Overview| Vec::from_iter(new.changes_since(&old).into_iter().map(|e| e.state));
        assert_eq!(states(pods(false), pods(true)), ["Blocked"]);
        assert_eq!(states(pods(true), Overview::default()), ["Unblocked"]);
    }

    #[test]
    fn tenant_is_not_idle_between_a_failed_claim_and_its_replacement() {
        assert!(Overview::default().is_idle());
        assert!(!overview(&[], json!([{ "count": 1 }])).is_idle());
        let with_static_pool = Overview {
            pools: serde_json::from_value(json!([{ "name": "fixed", "quantity": 1 }])).unwrap(),
            ..Overview::default()
        };
        assert!(!with_static_pool.is_idle());
    }
}
