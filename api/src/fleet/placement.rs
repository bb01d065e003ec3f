//! Placement: pure functions that choose the connected cluster for a tenant cluster.
//!
//! The controllers and the gateway both decide with these functions, so a dry run predicts what a controller does.

mod runtime;
mod standby;

pub use runtime::{lacks_nodes, runtime_on, runtime_problem};
pub use standby::{PrimaryHost, check_standby, choose_standby};

use super::Cluster;
use super::intent::{BackingStore, Runtime};
use super::placement_policy::{
    DEFAULT_FAILBACK_AFTER_SECONDS, DEFAULT_FAILOVER_AFTER_SECONDS, DEFAULT_HELM_FAILOVER_AFTER_SECONDS,
    PlacementPolicySpec,
};
use crate::access::{Project, ProjectSpec};
use crate::tenants::kubernetes_version::{self, Version};
use crate::tenants::version_catalog::Download;
use crate::tenants::{Settings, VirtualClusterInstance};
use std::time::Duration;

/// Reason of the `Relocated` condition if a failover or a drain leaves a vCluster where its volumes are.
pub const HAS_VOLUMES: &str = "HasVolumes";

/// Reason of the `Scheduled` condition if no host has nodes for the pods of a tenant cluster.
pub const NO_NODES: &str = "NoNodes";

/// The combined placement policies of a tenant cluster and its project.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rules {
    /// Regions in which the control plane may run. `None` means all regions.
    pub allowed_regions: Option<Vec<String>>,
    /// Regions to try first, in this order.
    pub preferred_regions: Vec<String>,
    /// Time for which the host must be unreachable before a failover. `None` disables failover.
    pub failover_after: Option<Duration>,
    /// True if a policy sets that time.
    pub has_explicit_wait: bool,
    /// Time for which the requested region must be healthy before a failback. `None` disables failback.
    pub failback_after: Option<Duration>,
    /// True if the tenant cluster is to have a standby.
    pub standby: bool,
    /// True if a failover or a drain may delete the volumes of a vCluster.
    pub discard_volumes: bool,
    /// Place of the state of a new tenant cluster under the `helm` runtime, if a policy sets it.
    pub backing_store: Option<BackingStore>,
}

impl Default for Rules {
    fn default() -> Self {
        Self {
            allowed_regions: None,
            preferred_regions: Vec::new(),
            failover_after: Some(Duration::from_secs(DEFAULT_FAILOVER_AFTER_SECONDS.into())),
            has_explicit_wait: false,
            failback_after: Some(Duration::from_secs(DEFAULT_FAILBACK_AFTER_SECONDS.into())),
            standby: false,
            discard_volumes: false,
            backing_store: None,
        }
    }
}

impl Rules {
    /// Returns the time for which a host with `runtime` must be unreachable, or `None` if failover is disabled.
    pub fn failover_wait(&self, runtime: Runtime) -> Option<Duration> {
        let helm_default = Duration::from_secs(DEFAULT_HELM_FAILOVER_AFTER_SECONDS.into());
        let uses_it = runtime == Runtime::Helm && !self.has_explicit_wait;
        self.failover_after
            .map(|wait| if uses_it { helm_default } else { wait })
    }

    /// Narrows the regions to the project's residency, which overrides a policy that contradicts it, and then to the
    /// region of the tenant cluster's regional store group, if that is among them.
    #[must_use]
    pub fn confined(mut self, project: &Project, tenant: &VirtualClusterInstance) -> Self {
        let bound = &project.spec.residency.regions;
        let store_region = &tenant.status.store.region;
        if !bound.is_empty() {
            let shared = Vec::from_iter(bound.iter().filter(|region| self.allows_region(region)).cloned());
            self.allowed_regions = Some(if shared.is_empty() { bound.clone() } else { shared });
        }
        if !store_region.is_empty() && self.allows_region(store_region) {
            self.allowed_regions = Some(vec![store_region.clone()]);
        }
        self
    }

    /// Returns true if the control plane may run in `region`.
    pub fn allows_region(&self, region: &str) -> bool {
        let allowed = self.allowed_regions.as_ref();
        allowed.is_none_or(|allowed| allowed.iter().any(|name| name == region))
    }
}

/// Reason why a tenant cluster cannot be placed, for the user.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct PlacementError(pub String);

/// Returns the rules that a project and a tenant cluster select. `lookup` finds a policy by name.
///
/// The tenant's policy can only narrow the project's allowed regions, and cannot override its backing store. Each other
/// field that it sets replaces the project's. The tenant's own setting for a standby replaces that of both.
///
/// # Errors
///
/// Returns the reason and the remedy if a policy does not exist, or if the two have no allowed region in common.
pub fn rules(
    project: &ProjectSpec,
    tenant: &Settings,
    lookup: impl Fn(&str) -> Option<PlacementPolicySpec>,
) -> Result<Rules, PlacementError> {
    let mut rules = Rules::default();
    let mut fails_over = true;
    let mut failover_seconds = DEFAULT_FAILOVER_AFTER_SECONDS;
    let mut fails_back = true;
    let mut failback_seconds = DEFAULT_FAILBACK_AFTER_SECONDS;

    for (owner, selected) in [
        ("project", &project.placement_policy),
        ("tenant cluster", &tenant.placement_policy),
    ] {
        let Some(name) = selected else {
            continue;
        };
        let policy = lookup(name).ok_or_else(|| {
            PlacementError(format!(
                "the PlacementPolicy {name:?} does not exist; create it, or change the {owner}'s spec.placementPolicy"
            ))
        })?;

        if !policy.allowed_regions.is_empty() {
            let mut allowed = policy.allowed_regions;
            allowed.retain(|region| rules.allows_region(region));
            if allowed.is_empty() {
                return Err(PlacementError(format!(
                    "the PlacementPolicy {name:?} allows no region that the project's policy allows; choose another"
                )));
            }
            rules.allowed_regions = Some(allowed);
        }
        if !policy.preferred_regions.is_empty() {
            rules.preferred_regions = policy.preferred_regions;
        }

        rules.backing_store = rules.backing_store.or(policy.backing_store);
        rules.has_explicit_wait |= policy.failover.after_seconds.is_some();
        rules.standby = policy.standby.unwrap_or(rules.standby);
        rules.discard_volumes = policy.discard_volumes.unwrap_or(rules.discard_volumes);
        fails_over = policy.failover.enabled.unwrap_or(fails_over);
        failover_seconds = policy.failover.after_seconds.unwrap_or(failover_seconds);
        fails_back = policy.failback.enabled.unwrap_or(fails_back);
        failback_seconds = policy.failback.after_seconds.unwrap_or(failback_seconds);
    }

    rules.standby = tenant.standby.unwrap_or(rules.standby);
    rules.failback_after = fails_back.then(|| Duration::from_secs(failback_seconds.into()));
    rules.failover_after = fails_over.then(|| Duration::from_secs(failover_seconds.into()));
    Ok(rules)
}

/// Returns the Kubernetes version that a host needs for `tenant`: the one that it is being upgraded to, or else the
/// one that it runs, or else the `requested` one.
pub fn required_version<'a>(tenant: &'a VirtualClusterInstance, requested: Option<&'a str>) -> Option<&'a str> {
    let status = &tenant.status;
    let known = [&status.target_kubernetes_version, &status.kubernetes_version];
    let known = known.into_iter().find(|version| !version.is_empty());
    known.and_then(|version| version.split(['-', '+']).next()).or(requested)
}

/// Returns true if so many of the `expected` agents are `lost` that the observer is the likelier cause, and nothing
/// fails over. The only host of a regional registry says nothing about the network.
pub const fn is_failover_suspended(lost: usize, expected: usize, is_regional: bool) -> bool {
    lost * 2 > expected && (!is_regional || lost > 1)
}

/// Facts about a connected cluster and a tenant cluster that their objects do not contain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HostFacts<'a> {
    /// True if the cluster's region is being drained.
    pub draining: bool,
    /// True if the cluster's agent was revoked.
    pub revoked: bool,
    /// Kubernetes version that the tenant needs, from [`required_version`].
    pub version: Option<&'a str>,
    /// Kubernetes version that the tenant has run with. No other patch can then replace `version`.
    pub running: Option<Version>,
    /// Reason and remedy from [`runtime_problem`].
    pub runtime_problem: Option<(&'static str, &'static str)>,
    /// Result of [`lacks_nodes`].
    pub lacks_nodes: bool,
    /// Result of [`runtime_on`].
    pub runtime: Runtime,
    /// Number of replicas that the tenant requests.
    pub replicas: u32,
    /// Slots that the tenant needs. A control plane of the default size needs one.
    pub slots: usize,
    /// Slots that the cluster's tenants use.
    pub tenants: usize,
    /// Maximum number of slots.
    pub capacity: usize,
}

/// A connected cluster that is considered for placement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// Name.
    pub cluster: String,
    /// Region.
    pub region: String,
    /// True if its agent is connected.
    pub online: bool,
    /// True if its agent was revoked.
    pub revoked: bool,
    /// True if it is closed for new tenants.
    pub unusable: bool,
    /// True if its region is being drained.
    pub draining: bool,
    /// True if the project allows it.
    pub allowed: bool,
    /// True if the placement policy allows its region.
    pub region_allowed: bool,
    /// Position of its region among the preferred regions, or `usize::MAX`.
    pub preference: usize,
    /// True if its agent has reported any Kubernetes version.
    pub runs_tenants: bool,
    /// True if it has the requested Kubernetes version.
    pub has_version: bool,
    /// True if it would replace the requested patch with another one.
    pub replaces_patch: bool,
    /// True if it has yet to download the version that the tenant has run with.
    pub must_download: bool,
    /// Reason why its runtime cannot take the tenant, and the remedy.
    pub runtime_problem: Option<(&'static str, &'static str)>,
    /// True if the tenant expects nodes from its host, and would at best get simulated ones here.
    pub lacks_nodes: bool,
    /// True if the tenant requests several replicas, and would get one here.
    pub lacks_replicas: bool,
    /// Slots that the tenant needs here.
    pub slots: usize,
    /// Slots that its tenants use.
    pub tenants: usize,
    /// Maximum number of slots.
    pub capacity: usize,
}

impl Candidate {
    /// Describes `cluster` as a host for a tenant cluster of `project` that has `rules`.
    pub fn new(cluster: &Cluster, project: &Project, rules: &Rules, facts: HostFacts<'_>) -> Self {
        let meta = &cluster.metadata;
        let region = cluster.spec.region.clone();
        let preference = rules.preferred_regions.iter().position(|name| *name == region);

        let (versions, _) = cluster.status.versions_of(facts.runtime);
        let available = Version::parse_all(versions);
        let downloads = &cluster.status.kubernetes_downloads;
        let offered = facts.version.filter(|_| !available.is_empty());
        let has_minor = offered.is_some_and(|version| kubernetes_version::resolve(version, None, &available).is_ok());
        let is_exact = facts.version.is_none()
            || offered.is_some_and(|version| kubernetes_version::choose(version, None, &available).is_ok());

        Self {
            cluster: meta.name.clone(),
            online: cluster.status.online,
            revoked: facts.revoked,
            unusable: cluster.spec.unusable || meta.deletion_timestamp.is_some(),
            draining: facts.draining,
            allowed: project.spec.allows_cluster(&meta.name),
            region_allowed: rules.allows_region(&region),
            preference: preference.unwrap_or(usize::MAX),
            runs_tenants: !versions.is_empty(),
            has_version: is_exact || facts.running.is_none() && has_minor,
            replaces_patch: !is_exact,
            must_download: facts
                .running
                .is_some_and(|running| Download::find(downloads, running).is_some()),
            runtime_problem: facts.runtime_problem,
            lacks_nodes: facts.lacks_nodes,
            lacks_replicas: facts.replicas > 1 && facts.runtime == Runtime::Process,
            slots: facts.slots,
            tenants: facts.tenants,
            capacity: facts.capacity,
            region,
        }
    }

    /// Returns true if the cluster can take the tenant.
    pub fn fits(&self) -> bool {
        self.problem().is_none()
    }

    /// Returns the reason why the cluster cannot take the tenant, and the remedy.
    fn problem(&self) -> Option<(&'static str, &'static str)> {
        if self.allowed && self.runtime_problem.is_some() {
            return self.runtime_problem;
        }

        let checks = [
            (
                !self.allowed,
                "not allowed by the project",
                "add it to the project's spec.allowedClusters",
            ),
            (
                !self.region_allowed,
                "its region is not allowed by the placement policy, the residency or the store group",
                "change the policy's spec.allowedRegions, the project's spec.residency or the regional store group",
            ),
            (self.unusable, "closed for new tenants (spec.unusable)", "reopen it"),
            (self.draining, "its region is drained", "run `hanse region undrain`"),
            (self.revoked, "its agent was revoked", "enrol the agent again"),
            (!self.online, "its agent is not connected", "start the agent"),
            (
                !self.runs_tenants,
                "its agent offers no Kubernetes version",
                "create a KubernetesVersion, and run an agent on a machine",
            ),
            (
                !self.has_version,
                "it does not have the requested Kubernetes version",
                "offer it with a KubernetesVersion, or in the agent's configuration",
            ),
            (self.is_full(), "it is full", "raise its tenant limit"),
        ];
        let failed = checks.into_iter().find(|(fails, ..)| *fails);
        failed.map(|(_, reason, remedy)| (reason, remedy))
    }

    const fn is_full(&self) -> bool {
        self.slots > self.capacity.saturating_sub(self.tenants)
    }

    const fn is_open(&self) -> bool {
        self.allowed && self.region_allowed && !self.unusable && !self.draining && self.runtime_problem.is_none()
    }

    const fn is_eligible(&self) -> bool {
        self.is_open() && self.online && !self.revoked && self.runs_tenants && self.has_version
    }
}

/// Placement constraints of a tenant cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlacementRequest {
    /// Required cluster, if any.
    pub cluster: Option<String>,
    /// Required region, if any.
    pub region: Option<String>,
}

/// Returns the eligible cluster with free capacity in the most preferred region. Ties are broken by the requested
/// replicas and patch, the load, and the name. A cluster that would keep the tenant down for a download comes last.
///
/// # Errors
///
/// Returns an explanation for the user if no cluster is eligible.
pub fn choose<'a>(request: &PlacementRequest, candidates: &'a [Candidate]) -> Result<&'a Candidate, PlacementError> {
    matching(request, candidates)
        .into_iter()
        .filter(|c| c.fits())
        .min_by_key(|&c| {
            (
                c.must_download,
                c.preference,
                c.lacks_replicas,
                c.replaces_patch,
                c.tenants,
                c.cluster.as_str(),
            )
        })
        .ok_or_else(|| PlacementError(explain(request, candidates)))
}

/// Returns the candidate named `cluster` if it can take the tenant.
///
/// # Errors
///
/// Returns the reason why it cannot, with the remedy.
pub fn check_target<'a>(cluster: &str, candidates: &'a [Candidate]) -> Result<&'a Candidate, PlacementError> {
    let Some(target) = candidates.iter().find(|c| c.cluster == cluster) else {
        return Err(PlacementError(format!(
            "no connected cluster is named {cluster:?}; choose one that the project allows"
        )));
    };
    match target.problem() {
        None => Ok(target),
        Some((reason, remedy)) => Err(PlacementError(format!(
            "cluster {cluster} does not fit: {reason}; {remedy}, or choose another cluster"
        ))),
    }
}

fn matching<'a>(request: &PlacementRequest, candidates: &'a [Candidate]) -> Vec<&'a Candidate> {
    let mut matching: Vec<&Candidate> = candidates
        .iter()
        .filter(|c| request.cluster.as_deref().is_none_or(|name| name == c.cluster))
        .filter(|c| request.region.as_deref().is_none_or(|region| region == c.region))
        .collect();
    // A tenant waits for a host with real nodes that is full, drained or offline, instead of getting simulated ones.
    let has_nodes = |c: &&Candidate| c.runs_tenants && !c.lacks_nodes && c.runtime_problem.is_none();
    if matching.iter().any(|c| c.allowed && c.region_allowed && has_nodes(c)) {
        matching.retain(|c| !c.lacks_nodes);
    }
    matching
}

/// Returns true if every otherwise usable cluster has a revoked agent, so that retrying cannot help.
pub fn only_revoked(request: &PlacementRequest, candidates: &[Candidate]) -> bool {
    let mut usable = matching(request, candidates)
        .into_iter()
        .filter(|c| c.is_open())
        .peekable();
    usable.peek().is_some() && usable.all(|c| c.revoked)
}

/// Returns the remedy if a cluster was rejected because it has no nodes, and none of the others has any either.
pub fn remedy_for_no_nodes(request: &PlacementRequest, candidates: &[Candidate]) -> Option<&'static str> {
    let mut problems = matching(request, candidates).into_iter().filter_map(Candidate::problem);
    problems
        .find(|problem| *problem == runtime::NO_NODES)
        .map(|(_, remedy)| remedy)
}

/// Returns the clusters that would be eligible if they were not full.
pub fn full_clusters<'a>(request: &PlacementRequest, candidates: &'a [Candidate]) -> Vec<&'a Candidate> {
    let mut full = matching(request, candidates);
    full.retain(|c| c.is_eligible() && c.is_full());
    full
}

fn explain(request: &PlacementRequest, candidates: &[Candidate]) -> String {
    let matching = matching(request, candidates);
    if matching.is_empty() {
        let problem = match (&request.cluster, &request.region) {
            (Some(cluster), _) => format!("no connected cluster is named {cluster:?}"),
            (None, Some(region)) => format!("no connected cluster is in region {region:?}"),
            (None, None) => "no cluster is connected".to_owned(),
        };
        return format!("{problem}; connect one, or choose another");
    }
    let reasons: Vec<String> = matching
        .iter()
        .filter_map(|c| c.problem().map(|(reason, _)| format!("{}: {reason}", c.cluster)))
        .collect();
    format!("no cluster fits: {}", reasons.join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn candidate(cluster: &str, tenants: usize) -> Candidate {
        Candidate {
            cluster: cluster.into(),
            region: cluster.into(),
            online: true,
            revoked: false,
            unusable: false,
            draining: false,
            allowed: true,
            region_allowed: true,
            preference: usize::MAX,
            runs_tenants: true,
            has_version: true,
            replaces_patch: false,
            must_download: false,
            runtime_problem: None,
            lacks_nodes: false,
            lacks_replicas: false,
            slots: 1,
            tenants,
            capacity: 100,
        }
    }

    fn rules_of(project: &str, tenant: &str) -> Result<Rules, PlacementError> {
        let project = crate::json::decode(&serde_json::json!({ "placementPolicy": project })).unwrap();
        let tenant = crate::json::decode(&serde_json::json!({ "placementPolicy": tenant })).unwrap();
        let policies = serde_json::json!({
            "west": {"allowedRegions": ["eu", "us"], "preferredRegions": ["us"], "failover": {"afterSeconds": 30}},
            "east": {"allowedRegions": ["eu", "ap"]},
            "asia": {"allowedRegions": ["ap"]},
            "manual": {"failover": {"enabled": false}},
        });
        rules(&project, &tenant, |name| {
            serde_json::from_value(policies.get(name)?.clone()).ok()
        })
    }

    #[test]
    fn tenant_policy_narrows_the_regions_and_inherits_unset_fields() {
        assert_eq!(rules_of("", ""), Ok(Rules::default()));
        let narrowed = Rules {
            allowed_regions: Some(vec!["eu".into()]),
            preferred_regions: vec!["us".into()],
            failover_after: Some(Duration::from_secs(30)),
            has_explicit_wait: true,
            ..Rules::default()
        };
        assert_eq!(rules_of("west", "east"), Ok(narrowed));
        let manual = rules_of("west", "manual").unwrap();
        assert!(manual.failover_after.is_none() && !manual.allows_region("ap"));
        assert_eq!(rules_of("manual", "east").unwrap().failover_after, None);
        assert!(rules_of("west", "asia").unwrap_err().0.contains("allows no region"));
        assert!(rules_of("gone", "west").unwrap_err().0.contains("does not exist"));
    }

    #[test]
    fn own_setting_for_a_standby_replaces_that_of_the_policy() {
        let project = crate::json::decode(&serde_json::json!({ "placementPolicy": "any" })).unwrap();
        for (of_policy, own, expected) in [
            (None, None, false),
            (Some(true), None, true),
            (Some(true), Some(false), false),
            (Some(false), Some(true), true),
        ] {
            let policy = PlacementPolicySpec {
                standby: of_policy,
                ..PlacementPolicySpec::default()
            };
            let settings = Settings {
                standby: own,
                ..Settings::default()
            };
            let combined = rules(&project, &settings, |_| Some(policy.clone())).unwrap();
            assert_eq!(combined.standby, expected, "{of_policy:?} {own:?}");
        }
    }

    #[test]
    fn preferred_region_wins_unless_it_cannot_take_the_tenant() {
        let mut all = [candidate("eu", 0), candidate("us", 9)];
        all[1].preference = 0;
        assert_eq!(choose(&PlacementRequest::default(), &all).unwrap().cluster, "us");
        all[1].draining = true;
        assert_eq!(choose(&PlacementRequest::default(), &all).unwrap().cluster, "eu");
        assert!(check_target("us", &all).unwrap_err().0.contains("undrain"));
        all[0].region_allowed = false;
        assert!(check_target("eu", &all).unwrap_err().0.contains("allowedRegions"));
        assert!(check_target("xx", &all).unwrap_err().0.contains("is named"));
    }

    #[test]
    fn real_and_simulated_nodes_never_replace_each_other() {
        use crate::tenants::config::TenantConfig;
        use serde_json::json;
        let private = "privateNodes: {enabled: true}";
        let shared = "{}";
        // The host with the helm runtime is absent, online or offline.
        for (default, nodes, values, expected) in [
            (0, None, "", ["on process", "on helm", "not connected"]),
            (0, None, shared, ["no nodes", "on helm", "not connected"]),
            (3, None, "", ["on process", "on helm", "not connected"]),
            (0, Some(2), "", ["on process"; 3]),
            (0, Some(0), "", ["on process", "on helm", "on process"]),
            (0, None, private, ["on process"; 3]),
        ] {
            let mut tenant: VirtualClusterInstance = serde_json::from_value(json!({
                "metadata": { "name": "dev", "namespace": "p-default" },
                "spec": { "template": { "helmRelease": { "values": values } } },
                "status": { "defaultSimulatedNodes": default },
            }))
            .unwrap();
            tenant.spec.settings.simulated_nodes = nodes;

            let config = TenantConfig::of(&tenant);
            let host = |runtime: Runtime, online| {
                let mut cluster = Cluster::default();
                cluster.status.runtime = Some(runtime);
                cluster.status.default_chart_version = "0.36.1".into();
                Candidate {
                    online,
                    runtime_problem: runtime_problem(
                        &cluster,
                        &tenant,
                        &config,
                        &Project::default(),
                        &Rules::default(),
                        false,
                    ),
                    lacks_nodes: lacks_nodes(&cluster, &tenant, &config),
                    ..candidate(&runtime.to_string(), 0)
                }
            };

            for (helm, expected) in [None, Some(true), Some(false)].into_iter().zip(expected) {
                let mut all = vec![host(Runtime::Process, true)];
                all.extend(helm.map(|online| host(Runtime::Helm, online)));

                let chosen = choose(&PlacementRequest::default(), &all);
                let remedy = remedy_for_no_nodes(&PlacementRequest::default(), &all);
                assert_eq!(remedy.is_some(), expected == "no nodes");

                let text = chosen.map_or_else(|error| error.0, |host| format!("on {}", host.cluster));
                assert!(text.contains(expected), "{default} {nodes:?} {values} {helm:?}: {text}");
            }
        }
    }

    #[test]
    fn fewest_tenants_win_and_ties_go_by_name() {
        let all = [candidate("us", 1), candidate("eu", 1), candidate("ap", 2)];
        assert_eq!(choose(&PlacementRequest::default(), &all).unwrap().cluster, "eu");
        let us = PlacementRequest {
            region: Some("us".into()),
            cluster: None,
        };
        assert_eq!(choose(&us, &all).unwrap().cluster, "us");
    }

    #[test]
    fn only_hosts_with_the_requested_version_are_chosen() {
        let mut all = [candidate("eu", 0), candidate("us", 9)];
        all[0].replaces_patch = true;
        assert_eq!(choose(&PlacementRequest::default(), &all).unwrap().cluster, "us");
        (all[1].must_download, all[1].preference) = (true, 0);
        assert_eq!(choose(&PlacementRequest::default(), &all).unwrap().cluster, "eu");
        all[0].has_version = false;
        assert_eq!(choose(&PlacementRequest::default(), &all).unwrap().cluster, "us");
        let reason = choose(&PlacementRequest::default(), &all[..1]).unwrap_err().0;
        assert!(reason.contains("eu: it does not have the requested"), "{reason}");
    }

    #[test]
    fn agent_without_kubernetes_programs_gets_no_tenant() {
        let mut pod = candidate("eu", 0);
        pod.runs_tenants = false;
        let reason = choose(&PlacementRequest::default(), &[pod]).unwrap_err().0;
        assert!(reason.contains("no Kubernetes version"), "{reason}");
    }

    #[test]
    fn placement_error_explains_each_candidate() {
        let mut eu = candidate("eu", 0);
        eu.online = false;
        let mut us = candidate("us", 0);
        us.unusable = true;
        let mut ap = candidate("ap", 0);
        ap.allowed = false;
        let reason = choose(&PlacementRequest::default(), &[eu, us, ap]).unwrap_err().0;
        for part in ["eu: its agent is not connected", "us: closed", "ap: not allowed"] {
            assert!(reason.contains(part), "{reason}");
        }
        let mut revoked_cluster = candidate("eu", 0);
        revoked_cluster.revoked = true;
        let offline = candidate("us", 0);
        let both = [revoked_cluster, offline];
        assert!(
            only_revoked(&PlacementRequest::default(), &both[..1])
                && !only_revoked(&PlacementRequest::default(), &both)
        );
        assert!(!only_revoked(&PlacementRequest::default(), &[]));
        let reason = choose(&PlacementRequest::default(), &both[..1]).unwrap_err().0;
        assert!(reason.contains("eu: its agent was revoked"), "{reason}");
        let unknown = PlacementRequest {
            region: Some("xx".into()),
            cluster: None,
        };
        assert!(choose(&unknown, &[]).unwrap_err().0.contains("region \"xx\""));
    }
}
