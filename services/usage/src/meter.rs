//! A meter holds the current rates of one tenant cluster or machine, and the time up to which it has been recorded.

use crate::calendar::{HOUR, Resolution};
use crate::record::{Amount, Labels, Records};
use hanse_api::fleet::delegation::Delegation;
use hanse_api::nodes::gpus::{SHARED_MODEL, round_up};
use hanse_api::quantity::Quantity;
use hanse_api::services::cost::{CostAccount, MeteredResource};
use hanse_api::services::price_list::{PriceListSpec, parse_price};
use serde::{Deserialize, Serialize};

/// The state of a tenant cluster that has been placed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Activity {
    #[default]
    Awake,
    Asleep,
    Deleted,
}

/// What the pods of a tenant cluster request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Requests {
    pub(crate) millicores: u64,
    pub(crate) mebibytes: u64,
    #[serde(default)]
    pub(crate) gpus: u32,
}

/// The most that one tenant cluster is metered for. Absurd requests must not overflow totals.
const MAX_REQUESTS: Requests = Requests {
    millicores: 1_000_000_000,
    mebibytes: 1 << 32,
    gpus: 1_000_000,
};

impl Requests {
    pub(crate) fn new(cpu: Quantity, memory: Quantity, gpus: Quantity) -> Self {
        Self {
            millicores: cpu.as_millis().min(MAX_REQUESTS.millicores),
            mebibytes: memory.in_units_of(Quantity::whole(1 << 20)).min(MAX_REQUESTS.mebibytes),
            gpus: round_up(gpus).min(MAX_REQUESTS.gpus),
        }
    }
}

/// What the cost of a tenant cluster or a space depends on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Tenant {
    pub(crate) activity: Activity,
    /// True if it pays for whole nodes, so that its requests have no price.
    pub(crate) has_private_nodes: bool,
    /// True if it pays for a second control plane.
    pub(crate) has_standby: bool,
    /// True if it has no control plane.
    pub(crate) is_space: bool,
    /// True if `requests` come from its status, and not from its key space.
    pub(crate) is_sampled_by_host: bool,
    pub(crate) requests: Requests,
    /// Hourly price of the machines that the current sleep has released, in millionths.
    pub(crate) released: u64,
}

/// What the cost of a machine depends on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Machine {
    pub(crate) node_type: String,
    /// Hourly price in millionths.
    pub(crate) price: u64,
    pub(crate) gpu_model: String,
    pub(crate) gpus: u32,
    /// True if its cost counts as saved once it is gone.
    pub(crate) is_released_by_sleep: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Subject {
    Tenant(Tenant),
    Machine(Machine),
}

/// The consumption of one resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Rate {
    resource: MeteredResource,
    /// Quantity per second.
    units: u64,
    /// Hourly price in millionths.
    price: u64,
}

/// Everything that determines the usage and the cost of one second.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct State {
    /// UID of the tenant cluster or the node claim.
    pub(crate) uid: String,
    pub(crate) subject: Subject,
    pub(crate) labels: Labels,
    rates: Vec<Rate>,
    /// The delegation under which a region meters it, without the time of a recall.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) delegation: Option<Delegation>,
}

impl State {
    /// Prices `subject` with a valid price list.
    pub(crate) fn new(uid: &str, account: CostAccount, subject: Subject, prices: &PriceListSpec) -> Self {
        let parse = |price: &String| parse_price(price).unwrap_or(0);
        let rate = |resource, units, price| Rate { resource, units, price };
        let mut labels = Labels {
            account,
            currency: prices.currency.clone(),
            ..Labels::default()
        };

        let mut rates = match &subject {
            Subject::Tenant(tenant) => {
                let shared = |price| if tenant.has_private_nodes { 0 } else { parse(price) };
                // The GPUs of private nodes are metered with their machines.
                let gpus = if tenant.has_private_nodes {
                    0
                } else {
                    tenant.requests.gpus
                };
                if gpus > 0 {
                    SHARED_MODEL.clone_into(&mut labels.gpu_model);
                }
                let control_planes = if tenant.is_space {
                    0
                } else if tenant.has_standby {
                    2
                } else {
                    1
                };
                vec![
                    rate(
                        MeteredResource::ControlPlane,
                        control_planes,
                        parse(&prices.control_plane_hour),
                    ),
                    rate(
                        MeteredResource::Cpu,
                        tenant.requests.millicores,
                        shared(&prices.cpu_hour),
                    ),
                    rate(
                        MeteredResource::Memory,
                        tenant.requests.mebibytes,
                        shared(&prices.memory_gib_hour),
                    ),
                    rate(MeteredResource::Gpu, gpus.into(), prices.gpu_price(SHARED_MODEL)),
                ]
            }
            Subject::Machine(machine) => {
                labels.node_type.clone_from(&machine.node_type);
                labels.gpu_model.clone_from(&machine.gpu_model);
                vec![
                    rate(MeteredResource::Node, 1, machine.price),
                    rate(
                        MeteredResource::Gpu,
                        machine.gpus.into(),
                        prices.gpu_price(&machine.gpu_model),
                    ),
                ]
            }
        };

        rates.retain(|rate| rate.units > 0);
        Self {
            uid: uid.to_owned(),
            subject,
            labels,
            rates,
            delegation: None,
        }
    }

    pub(crate) fn delegated(self, delegation: Option<Delegation>) -> Self {
        Self { delegation, ..self }
    }

    /// Returns the state of the same object and account with another subject or other prices.
    pub(crate) fn with(&self, subject: Subject, prices: &PriceListSpec) -> Self {
        Self::new(&self.uid, self.labels.account.clone(), subject, prices).delegated(self.delegation)
    }

    pub(crate) const fn tenant(&self) -> Option<Tenant> {
        match &self.subject {
            Subject::Tenant(tenant) => Some(*tenant),
            Subject::Machine(_) => None,
        }
    }

    /// Returns the cost of running for one hour, in millionths.
    pub(crate) fn hourly_cost(&self) -> u64 {
        let cost = |rate: &Rate| {
            let quantity = rate.units.saturating_mul(HOUR.unsigned_abs());
            Amount::new(quantity, rate.price).micros(rate.resource.quantity_per_hour())
        };
        self.rates.iter().map(cost).fold(0, u64::saturating_add)
    }
}

/// The stored meter of one tenant cluster or machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Meter {
    pub(crate) state: State,
    /// Time at which metering began.
    pub(crate) started: i64,
    /// The watermark: all usage before this time is in the records, and none after it.
    pub(crate) since: i64,
    /// Set if the entries of a region change it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) regional: Option<RegionalMeter>,
}

/// What only the meters for a region have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct RegionalMeter {
    /// False while it has the state from before the handover.
    pub(crate) is_reported: bool,
    /// Time at which a tenant cluster was taken back. It also applies to its machines.
    pub(crate) ends: Option<i64>,
}

impl Meter {
    /// Returns true if it records nothing, because a regional meter in the management group does.
    pub(crate) const fn is_paused(&self) -> bool {
        self.state.delegation.is_some() && self.regional.is_none()
    }

    /// Adds the usage from the watermark to `until` to `records`, at the resolutions that apply by `now`. However long
    /// that interval is, it touches at most 14 partitions.
    pub(crate) fn accrue(&self, until: i64, now: i64, records: &mut Records) {
        let state = &self.state;
        let saving = match state.tenant().map(|tenant| (tenant.activity, tenant.released)) {
            _ if self.is_paused() => return,
            Some((Activity::Deleted, _)) => return,
            Some((Activity::Asleep, released)) => Some(state.hourly_cost().saturating_add(released)),
            Some((Activity::Awake, _)) | None => None,
        };

        let mut from = self.since.max(Resolution::Month.oldest(now));
        while from < until
            && let Some(resolution) = Resolution::at(from, now)
        {
            let bucket = resolution.floor(from);
            let to = resolution.end(from).min(until);
            let record = records.entry(resolution.partition(from), &state.labels);
            let seconds = to.abs_diff(from);

            if let Some(price) = saving {
                record.sleep.entry(bucket).or_default().add(Amount::new(seconds, price));
            } else {
                for rate in &state.rates {
                    let amount = Amount::new(rate.units.saturating_mul(seconds), rate.price);
                    let buckets = record.usage.entry(rate.resource).or_default();
                    buckets.entry(bucket).or_default().add(amount);
                }
            }
            from = to;
        }
    }
}
