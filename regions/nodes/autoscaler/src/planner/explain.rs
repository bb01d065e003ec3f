//! Why a pod gets no new node, and what would help.

use super::Planner;
use super::catalog::Offering;
use super::packing::Packing;
use super::shapes::{Shape, meets_volume};
use crate::blocker::{Blocker, clip};
use crate::machine::{HOSTNAME, format_amount};
use hanse_api::nodes::amount;
use hanse_api::nodes::labels::NODE_TYPE;
use hanse_api::nodes::report::{Relation, TopologyRule};
use hanse_api::nodes::scheduling::Requirement;
use hanse_api::quantity::Quantity;

impl<'a> Planner<'a> {
    /// Returns why none of `offerings` can be claimed for a pod that `packing` has left, or `None` if one can.
    pub(super) fn explain(&self, shape: usize, offerings: &[usize], packing: &Packing) -> Option<Blocker> {
        let suitable = match self.suitable(shape, offerings) {
            Ok(suitable) => suitable,
            Err(blocker) => return Some(blocker),
        };
        let violated = |offering: &Offering<'_>| packing.topology.violated(shape, &offering.site);
        match narrow(&suitable, |offering| violated(offering).is_none()) {
            Some(helpful) if helpful.iter().any(|offering| packing.headroom.permits(offering)) => None,
            Some(helpful) => self.catalog.blocker(&helpful, &packing.headroom),
            None if packing.is_cut_short => None,
            None => Some(conflict(&self.shapes.all[shape].spec.rules[violated(suitable[0])?])),
        }
    }

    /// Returns those of `offerings` that a pod could run on, or the test that the last of them failed.
    pub(super) fn suitable(&self, shape: usize, offerings: &[usize]) -> Result<Vec<&Offering<'a>>, Blocker> {
        let shape = &self.shapes.all[shape];
        let all = Vec::from_iter(offerings.iter().map(|index| &self.catalog.offerings[*index]));
        if all.is_empty() {
            return Err(self.no_offerings());
        }

        let selected = narrow(&all, |o| shape.selects(&o.labels)).ok_or_else(|| no_match(shape, &all))?;
        let reaching = narrow(&selected, |o| shape.reaches_volumes(&o.labels));
        let selected = reaching.ok_or_else(|| unreachable_volume(shape, &selected))?;
        let fitting = narrow(&selected, |o| o.space.fits(shape, 1) > 0);
        let fitting = fitting.ok_or_else(|| self.no_fit(shape, &selected))?;
        let tolerated = narrow(&fitting, |o| shape.untolerated(&o.taints).is_none());
        let tolerated = tolerated.ok_or_else(|| untolerated(shape, fitting[0]))?;
        narrow(&tolerated, |o| shape.wants_gpu || !o.has_gpu).ok_or_else(|| {
            let message = "only node types with GPUs suit the pod, and it requests no GPU; request one, such as \
                           nvidia.com/gpu, or allow a node type without GPUs in a dynamic pool";
            Blocker::new("GpuNotRequested", message.to_owned())
        })
    }

    fn no_offerings(&self) -> Blocker {
        let mut pools = self.input.pools.iter().filter(|pool| pool.quantity.is_none());
        pools.find_map(|pool| self.catalog.problem_of(pool)).unwrap_or_else(|| {
            let message = "no node has space for the pod, and the tenant cluster has no dynamic pool; add one to \
                           privateNodes.autoNodes, or add nodes";
            Blocker::new("NoDynamicPool", message.to_owned())
        })
    }

    fn no_fit(&self, shape: &Shape<'_>, offerings: &[&Offering<'_>]) -> Blocker {
        let requests = &shape.spec.requests;
        let excessive = requests.keys().find_map(|name| {
            let need = amount(requests, name);
            if need == Quantity::ZERO {
                return None;
            }
            let spaces = offerings.iter().map(|offering| offering.space.open_to(shape));
            let most = spaces.map(|space| self.shapes.free(&space, name)).max()?;
            let most = Quantity::from_millis(most);
            (need > most).then(|| {
                let need = format_amount(name, need);
                let most = format_amount(name, most);
                format!(
                    "the pod requests {need} of {}, but the matching node types have at most {most} beside their \
                     DaemonSets",
                    clip(name)
                )
            })
        });

        let problem = excessive.as_deref();
        let problem = problem.unwrap_or("no matching node type has all resources and host ports that the pod requests");
        let message = format!("{problem}; request less, or allow a larger node type in a dynamic pool");
        Blocker::new("NoNodeTypeFits", message)
    }
}

/// Returns the offerings that pass `test`, or `None` if there are none.
fn narrow<'o, 'a>(
    offerings: &[&'o Offering<'a>],
    test: impl Fn(&Offering<'a>) -> bool,
) -> Option<Vec<&'o Offering<'a>>> {
    let passed = Vec::from_iter(offerings.iter().copied().filter(|offering| test(offering)));
    Some(passed).filter(|passed| !passed.is_empty())
}

fn describe(unmet: Option<&Requirement>) -> String {
    let Some(Requirement { key, operator, values }) = unmet else {
        return "all requirements of the pod together".to_owned();
    };
    clip(&format!("the requirement {key} {operator:?} [{}]", values.join(", "))).to_owned()
}

fn unreachable_volume(shape: &Shape<'_>, offerings: &[&Offering<'_>]) -> Blocker {
    let mut requirements = shape.spec.volumes.iter().flatten().flatten();
    let unmet = requirements.find(|r| !offerings.iter().any(|offering| meets_volume(r, &offering.labels)));
    let what = describe(unmet);
    if shape.spec.has_devices && unmet.is_some_and(|r| [NODE_TYPE, HOSTNAME].contains(&r.key.as_str())) {
        let message = format!(
            "the pod's claims need a node that meets {what}, and no new node that the pod selects does; make space on \
             such a node, or change the claims or the pod's nodeSelector"
        );
        return Blocker::new("DevicesUnavailable", message);
    }

    let message = format!(
        "no new node would reach the pod's volumes, because no node type that the pod selects meets {what}; allow such \
         a type in a dynamic pool, or make space on a node that reaches them"
    );
    Blocker::new("VolumeUnreachable", message)
}

fn conflict(rule: &TopologyRule) -> Blocker {
    let key = clip(&rule.key);
    let message = match rule.relation {
        Relation::Affinity => format!(
            "no new node would share its {key} with a pod that the pod's podAffinity selects; start such a pod, make \
             space beside it, or make the term preferred"
        ),
        Relation::AntiAffinity => format!(
            "the podAntiAffinity of this pod or of another one excludes every {key} in which a node can be added; \
             allow node types with other values of that label, or make the term preferred"
        ),
        Relation::Spread(_) => format!(
            "no new node would meet the pod's topology spread constraint on {key}; allow node types with other values \
             of that label, lower minDomains, or use ScheduleAnyway"
        ),
    };
    Blocker::new("TopologyConflict", message)
}

fn no_match(shape: &Shape<'_>, offerings: &[&Offering<'_>]) -> Blocker {
    let mut requirements = shape.spec.terms.iter().flatten();
    let unmet = requirements.find(|r| !offerings.iter().any(|offering| r.matches(&offering.labels)));
    let what = describe(unmet);
    let message = format!(
        "no node type of a dynamic pool meets {what}; correct the pod's nodeSelector or node affinity, or add a pool \
         with such nodes"
    );
    Blocker::new("NoNodeTypeMatches", message)
}

fn untolerated(shape: &Shape<'_>, offering: &Offering<'_>) -> Blocker {
    let key = shape.untolerated(&offering.taints).map_or("", |taint| clip(&taint.key));
    let message = format!(
        "the pod does not tolerate the taint {key} of pool {}; add a toleration, or add a pool without the taint",
        offering.pool.name
    );
    Blocker::new("UntoleratedTaint", message)
}
