//! The pods in each topology domain, and the filters of kube-scheduler's `InterPodAffinity` and `PodTopologySpread`.

use super::rules::{Rule, Rules, Site};
use super::shapes::Pods;
use hanse_api::nodes::report::Relation;
use std::collections::BTreeMap;
use std::rc::Rc;

/// Numbers that are not zero, by key.
#[derive(Clone, Default)]
struct Tally(BTreeMap<u64, u64>);

impl Tally {
    fn get(&self, key: u64) -> u64 {
        self.0.get(&key).copied().unwrap_or(0)
    }

    /// Changes a number, and returns its old and its new value.
    fn add(&mut self, key: u64, change: i64) -> (u64, u64) {
        let value = self.0.entry(key).or_default();
        let old = *value;
        let new = value.saturating_add_signed(change);
        *value = new;
        if new == 0 {
            self.0.remove(&key);
        }
        (old, new)
    }
}

/// The values of one counter.
#[derive(Clone, Default)]
struct Counts {
    by_domain: Tally,
    /// Number of domains by their number of pods.
    histogram: Tally,
}

/// The number of nodes in each domain of a spread constraint.
#[derive(Clone, Default)]
struct Domains {
    /// With those that may or may not exist when a pod is scheduled. They count for the skew, but not for `minDomains`.
    possible: Tally,
    certain: Tally,
}

/// The state that rules depend on. A clone shares what it does not change.
#[derive(Clone)]
pub(super) struct Topology {
    pub(super) rules: Rc<Rules>,
    counts: Vec<Rc<Counts>>,
    domains: Vec<Rc<Domains>>,
    nodes: u64,
    /// True once a node is vacated. The scheduler may put an evicted pod on another node than the plan does, so only
    /// pods that stay then satisfy an affinity.
    is_moving: bool,
}

impl Topology {
    pub(super) fn new(rules: Rules) -> Self {
        Self {
            counts: rules.counters.iter().map(|_| Rc::default()).collect(),
            domains: rules.scopes.iter().map(|_| Rc::default()).collect(),
            rules: Rc::new(rules),
            nodes: 0,
            is_moving: false,
        }
    }

    /// Returns the steps of making a clone in which nodes and `pods` change.
    pub(super) fn steps_to_copy(&self, pods: &[Pods]) -> usize {
        let counters = pods.iter().flat_map(|(shape, _)| &self.rules.counted_by[*shape]);
        let counts = counters.map(|counter| 1 + self.counts[*counter].by_domain.0.len());
        self.counts.len()
            + counts
                .chain(self.domains.iter().map(|domains| domains.possible.0.len()))
                .sum::<usize>()
    }

    fn domain(&self, site: &Site, scope: usize) -> Option<u64> {
        let value = site.values[scope]?;
        if self.rules.scopes[scope].is_by_node {
            Some(site.node.unwrap_or(self.nodes))
        } else {
            Some(value)
        }
    }

    /// Returns the scopes of spread constraints that a node is in, each with its domain.
    fn spread_domains(&self, site: &Site) -> Vec<(usize, u64)> {
        let scopes = (0..self.domains.len()).filter(|scope| self.rules.scopes[*scope].is_spread);
        scopes
            .filter_map(|scope| Some((scope, self.domain(site, scope)?)))
            .collect()
    }

    /// Adds a node with its DaemonSets and `pods`, and returns its own site.
    pub(super) fn add_node(&mut self, site: &Site, pods: &[Pods]) -> Site {
        let site = Site {
            node: Some(self.nodes),
            ..site.clone()
        };
        self.nodes += 1;

        for (scope, domain) in self.spread_domains(&site) {
            let domains = Rc::make_mut(&mut self.domains[scope]);
            domains.possible.add(domain, 1);
            domains.certain.add(domain, 1);
        }

        for (counter, count) in site.daemons.iter() {
            self.count(&site, *counter, count.cast_signed());
        }
        for pods in pods {
            self.add_pods(&site, *pods);
        }
        site
    }

    /// Makes spread constraints allow for the zones, or similar domains, of a node that may be added. Returns true if
    /// that can change a result.
    pub(super) fn expect_domains(&mut self, site: &Site) -> bool {
        let mut is_changed = false;
        for (scope, domain) in self.spread_domains(site) {
            if !self.rules.scopes[scope].is_by_node {
                let possible = &mut Rc::make_mut(&mut self.domains[scope]).possible;
                let (nodes_before, _) = possible.add(domain, 1);
                is_changed |= nodes_before == 0 && possible.0.len() > 1;
            }
        }
        is_changed
    }

    pub(super) fn add_pods(&mut self, site: &Site, (shape, count): Pods) {
        let rules = Rc::clone(&self.rules);
        for &counter in &rules.counted_by[shape] {
            if !(self.is_moving && rules.counters[counter].is_affinity) {
                self.count(site, counter, count.into());
            }
        }
    }

    /// Removes the pods of a node that is drained. They must be schedulable both before and after its deletion.
    pub(super) fn vacate(&mut self, site: &Site, pods: &[Pods]) {
        self.is_moving = true;
        let rules = Rc::clone(&self.rules);
        for &(shape, count) in pods {
            for &counter in &rules.counted_by[shape] {
                self.count(site, counter, -i64::from(count));
            }
        }
        for (scope, domain) in self.spread_domains(site) {
            Rc::make_mut(&mut self.domains[scope]).certain.add(domain, -1);
        }
    }

    fn count(&mut self, site: &Site, counter: usize, change: i64) {
        if let Some(domain) = self.domain(site, self.rules.counters[counter].scope) {
            let counts = Rc::make_mut(&mut self.counts[counter]);
            let (old, new) = counts.by_domain.add(domain, change);
            counts.histogram.add(old, -1);
            if new > 0 {
                counts.histogram.add(new, 1);
            }
        }
    }

    /// Returns the position of a rule that forbids one more pod on a node, which may be a new one.
    pub(super) fn violated(&self, shape: usize, site: &Site) -> Option<usize> {
        self.rules
            .of(shape)
            .iter()
            .position(|rule| !self.holds(shape, rule, site))
    }

    fn holds(&self, shape: usize, rule: &Rule, site: &Site) -> bool {
        let scope = self.rules.counters[rule.counter].scope;
        let counts = &self.counts[rule.counter];
        let Some(domain) = self.domain(site, scope) else {
            return rule.relation == Relation::AntiAffinity;
        };

        let daemons = site.daemons.get(&rule.counter).filter(|_| site.node.is_none());
        let count = counts.by_domain.get(domain) + daemons.unwrap_or(&0);

        match rule.relation {
            Relation::AntiAffinity => count == 0,
            Relation::Affinity => count > 0 || (rule.selects_itself && !self.is_moving && self.is_first(shape)),
            Relation::Spread(spread) => {
                let Domains { possible, certain } = &*self.domains[scope];
                let mut domains = certain.0.len();
                if site.node.is_none() && certain.get(domain) == 0 {
                    domains += 1;
                }

                let has_empty_domain = counts.by_domain.0.len() < possible.0.len();
                let least = if domains < spread.min_domains as usize || has_empty_domain {
                    0
                } else {
                    counts.histogram.0.keys().next().copied().unwrap_or(count)
                };

                let count_with_pod = if rule.selects_itself { count + 1 } else { count };
                count_with_pod <= least + u64::from(spread.max_skew)
            }
        }
    }

    /// Returns true if no pod matches the affinity of a shape yet.
    fn is_first(&self, shape: usize) -> bool {
        let mut affinities = self
            .rules
            .of(shape)
            .iter()
            .filter(|rule| rule.relation == Relation::Affinity);
        affinities.all(|rule| self.counts[rule.counter].by_domain.0.is_empty())
    }

    /// Estimates how many of some pods their rules let share one node.
    pub(super) fn per_node(&self, (shape, count): Pods) -> u32 {
        let mut most = count;
        for rule in self.rules.of(shape).iter().filter(|rule| rule.selects_itself) {
            let scope = self.rules.counters[rule.counter].scope;
            let domains = if self.rules.scopes[scope].is_by_node {
                1
            } else {
                u32::try_from(self.domains[scope].possible.0.len()).unwrap_or(u32::MAX)
            };

            let limit = match rule.relation {
                Relation::Affinity => count,
                Relation::AntiAffinity => 1,
                Relation::Spread(spread) => count.div_ceil(domains.max(spread.min_domains).max(1)),
            };
            most = most.min(limit);
        }
        most
    }
}
