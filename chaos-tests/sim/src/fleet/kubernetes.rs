//! A fake Kubernetes cluster with the namespaces of teams, and what its agent does to them (docs/design/adoption.md).
//!
//! The agent obeys its intent, as the real one does. The checks judge the intents, and the [`Release`]s that follow.

use hanse_api::fleet::intent::{
    Adoption, HelmIntent, Intent, SpaceIntent, SpaceReport, SpaceState, TenantIntent, TenantReport, TenantState,
};
use hanse_api::tenants::InstanceKind;
use hanse_api::tenants::adoption::AdoptionPlan;
use hanse_tunnel::Target;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// The versions of every vCluster that a team runs.
pub(super) const CHART_VERSION: &str = "0.36.1";
const KUBERNETES_VERSION: &str = "1.36.3";
/// The message of a report on an adoption that is refused.
const REFUSAL: &str = "the namespace was replaced, or has another owner";

#[derive(Debug)]
struct Namespace {
    uid: String,
    /// A tenant cluster if it has a vCluster, and else a space.
    kind: InstanceKind,
    /// The UID of the instance that has adopted it.
    owner: Option<String>,
}

/// The agent's record of a vCluster.
#[derive(Debug)]
struct Vcluster {
    /// The latest entry of an intent, which decides what a removal does.
    intent: TenantIntent,
    /// True once an intent has omitted it. The removal is completed even if it returns meanwhile.
    is_removing: bool,
    report: TenantReport,
}

/// A namespace that the agent has given up, and that keeps running.
#[derive(Debug)]
pub(super) struct Release {
    pub(super) instance: String,
    pub(super) namespace_uid: String,
}

/// A connected cluster whose agent has the `helm` and `pod` runtimes.
#[derive(Debug, Default)]
pub(super) struct Kubernetes {
    /// By name.
    namespaces: BTreeMap<String, Namespace>,
    /// By the UID of the tenant cluster.
    vclusters: BTreeMap<String, Vcluster>,
    /// By the UID of the space.
    spaces: BTreeMap<String, SpaceReport>,
    /// The UIDs of the instances that have ever been reported as usable. Only their adoption can have completed.
    pub(super) served: BTreeSet<String>,
    /// Those that have not been checked yet.
    pub(super) releases: Vec<Release>,
}

impl Kubernetes {
    pub(super) fn has_namespace(&self, name: &str) -> bool {
        self.namespaces.contains_key(name)
    }

    /// Creates a namespace, or replaces one that no instance has adopted.
    pub(super) fn create_namespace(&mut self, name: &str, uid: String, kind: InstanceKind) {
        if self.owner_of(name).is_none() {
            let owner = None;
            self.namespaces.insert(name.to_owned(), Namespace { uid, kind, owner });
        }
    }

    fn owner_of(&self, name: &str) -> Option<&str> {
        self.namespaces.get(name)?.owner.as_deref()
    }

    /// Returns the names of the namespaces that have an owner.
    pub(super) fn adopted_namespaces(&self) -> Vec<&String> {
        let names = self.namespaces.keys();
        names.filter(|name| self.owner_of(name).is_some()).collect()
    }

    /// Returns the response to a request for `target`, if that is in this cluster. Every list of workloads is empty.
    pub(super) fn serve(&self, target: &Target) -> Option<Value> {
        let empty = json!({ "metadata": {}, "items": [] });
        match target {
            Target::AdoptionPlan { namespace } => Some(json!(self.plan(namespace)?)),
            Target::Tenant { id } => (self.tenant_report(id)?.state == TenantState::Ready).then_some(empty),
            Target::Cluster => Some(empty),
            Target::TenantWithToken { .. } | Target::Logs { .. } | Target::GpuSamples => None,
        }
    }

    /// Returns the plan for adopting the namespace `name`, if it exists.
    fn plan(&self, name: &str) -> Option<AdoptionPlan> {
        let namespace = self.namespaces.get(name)?;
        let mut plan = AdoptionPlan::default();
        name.clone_into(&mut plan.namespace);
        plan.adoption.namespace_uid.clone_from(&namespace.uid);

        if namespace.kind == InstanceKind::Tenant {
            "vcluster".clone_into(&mut plan.release);
            CHART_VERSION.clone_into(&mut plan.adoption.chart_version);
            KUBERNETES_VERSION.clone_into(&mut plan.adoption.kubernetes_version);
        }
        Some(plan)
    }

    pub(super) fn tenant_reports(&self) -> Vec<TenantReport> {
        let vclusters = self.vclusters.values();
        vclusters.map(|vcluster| vcluster.report.clone()).collect()
    }

    pub(super) fn space_reports(&self) -> Vec<SpaceReport> {
        self.spaces.values().cloned().collect()
    }

    /// Returns the report on the vCluster of the tenant cluster with this UID.
    pub(super) fn tenant_report(&self, uid: &str) -> Option<&TenantReport> {
        Some(&self.vclusters.get(uid)?.report)
    }

    pub(super) fn space_report(&self, uid: &str) -> Option<&SpaceReport> {
        self.spaces.get(uid)
    }

    /// Records the vClusters of an intent. Nothing in the cluster changes before the next [`Self::advance`].
    pub(super) fn follow(&mut self, intent: &Intent) {
        for (uid, vcluster) in &mut self.vclusters {
            if intent.tenants.iter().all(|tenant| tenant.tenant != *uid) {
                vcluster.is_removing = true;
                vcluster.report.state = TenantState::Stopping;
            }
        }

        for tenant in intent.tenants.iter().filter(|tenant| tenant.helm.is_some()) {
            let entry = self.vclusters.entry(tenant.tenant.clone());
            let vcluster = entry.or_insert_with(|| Vcluster {
                intent: tenant.clone(),
                is_removing: false,
                report: TenantReport {
                    tenant: tenant.tenant.clone(),
                    epoch: tenant.epoch,
                    ..TenantReport::default()
                },
            });
            vcluster.intent.clone_from(tenant);
        }
    }

    /// Takes one step for each vCluster and each space. `intent` is the latest one.
    pub(super) fn advance(&mut self, intent: &Intent) {
        for (uid, mut vcluster) in std::mem::take(&mut self.vclusters) {
            let Some(helm) = vcluster.intent.helm.clone() else {
                continue;
            };
            if vcluster.is_removing {
                self.remove(&helm.namespace, &uid, helm.adoption.as_deref());
                continue;
            }

            self.advance_vcluster(&mut vcluster, &helm);
            self.vclusters.insert(uid, vcluster);
        }

        // One that has returned during its removal starts again.
        self.follow(intent);

        self.spaces.clear();
        for space in &intent.spaces {
            let report = SpaceReport {
                space: space.space.clone(),
                digest: space.digest(),
                state: self.advance_space(space),
                ..SpaceReport::default()
            };
            self.spaces.insert(space.space.clone(), report);
        }
    }

    fn advance_vcluster(&mut self, vcluster: &mut Vcluster, helm: &HelmIntent) {
        let uid = &vcluster.intent.tenant;
        let report = &mut vcluster.report;
        report.epoch = vcluster.intent.epoch;
        report.message.clear();

        if helm.sleeping {
            report.state = TenantState::Sleeping;
        } else if self.owner_of(&helm.namespace) == Some(uid) {
            report.state = TenantState::Ready;
            report.config_digest = vcluster.intent.config_digest();
            report.kubernetes_version = format!("v{KUBERNETES_VERSION}");
            self.served.insert(uid.clone());
        } else if self.adopt(&helm.namespace, uid, helm.adoption.as_deref()) {
            report.state = TenantState::Starting;
        } else {
            report.state = TenantState::Failed;
            REFUSAL.clone_into(&mut report.message);
        }
    }

    fn advance_space(&mut self, space: &SpaceIntent) -> SpaceState {
        let adoption = space.adoption.as_deref();
        if space.deleting {
            self.remove(&space.namespace, &space.space, adoption);
            SpaceState::Synced
        } else if self.owner_of(&space.namespace) == Some(&space.space) {
            self.served.insert(space.space.clone());
            SpaceState::Synced
        } else if self.adopt(&space.namespace, &space.space, adoption) {
            SpaceState::Progressing
        } else {
            SpaceState::Foreign
        }
    }

    /// Gives the namespace `name` to `instance`, which is the commit point. Returns false if that is refused.
    fn adopt(&mut self, name: &str, instance: &str, adoption: Option<&Adoption>) -> bool {
        let Some((namespace, adoption)) = self.namespaces.get_mut(name).zip(adoption) else {
            return false;
        };
        if namespace.owner.is_some() || namespace.uid != adoption.namespace_uid {
            return false;
        }

        tracing::info!(instance, "the agent adopts {name}");
        namespace.owner = Some(instance.to_owned());
        true
    }

    /// Releases or deletes the namespace `name`, if it belongs to `instance`.
    fn remove(&mut self, name: &str, instance: &str, adoption: Option<&Adoption>) {
        let found = self.namespaces.get_mut(name);
        let Some(namespace) = found.filter(|namespace| namespace.owner.as_deref() == Some(instance)) else {
            return;
        };

        if adoption.is_some_and(Adoption::releases) {
            tracing::info!(instance, "the agent releases {name}");
            namespace.owner = None;
            self.releases.push(Release {
                instance: instance.to_owned(),
                namespace_uid: namespace.uid.clone(),
            });
        } else {
            tracing::info!(instance, "the agent deletes {name}");
            self.namespaces.remove(name);
        }
    }
}
