//! Records of past usage. Their amounts are exact, so they can be split and added in any order.

use crate::calendar::{Partition, Resolution};
use hanse_api::services::cost::{CostAccount, MeteredResource};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A quantity and its cost. It is stored as a pair, to keep records small.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(u64, u128)", into = "(u64, u128)")]
pub(crate) struct Amount {
    pub(crate) quantity: u64,
    /// The sum of each quantity times its hourly price in millionths. Only reports divide it.
    pub(crate) weighted: u128,
}

impl From<(u64, u128)> for Amount {
    fn from((quantity, weighted): (u64, u128)) -> Self {
        Self { quantity, weighted }
    }
}

impl From<Amount> for (u64, u128) {
    fn from(amount: Amount) -> Self {
        (amount.quantity, amount.weighted)
    }
}

impl Amount {
    /// Returns `quantity` at an hourly `price` in millionths.
    pub(crate) fn new(quantity: u64, price: u64) -> Self {
        let weighted = u128::from(quantity) * u128::from(price);
        Self { quantity, weighted }
    }

    pub(crate) const fn add(&mut self, other: Self) {
        self.quantity = self.quantity.saturating_add(other.quantity);
        self.weighted = self.weighted.saturating_add(other.weighted);
    }

    /// Returns the cost, rounded to the nearest millionth.
    pub(crate) fn micros(self, quantity_per_hour: u64) -> u64 {
        let divisor = u128::from(quantity_per_hour);
        u64::try_from(self.weighted.saturating_add(divisor / 2) / divisor).unwrap_or(u64::MAX)
    }
}

/// What distinguishes the records of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Labels {
    pub(crate) account: CostAccount,
    pub(crate) currency: String,
    pub(crate) node_type: String,
    pub(crate) gpu_model: String,
}

/// Amounts by the start of their bucket.
pub(crate) type Buckets = BTreeMap<i64, Amount>;

/// The usage with one set of labels in one partition. It has at most four series of 31 buckets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Record {
    pub(crate) labels: Labels,
    pub(crate) usage: BTreeMap<MeteredResource, Buckets>,
    /// Seconds asleep, at the hourly price that they saved.
    pub(crate) sleep: Buckets,
}

impl Record {
    /// Adds the amounts of `other` to buckets of `resolution`.
    pub(crate) fn merge(&mut self, other: &Self, resolution: Resolution) {
        let merge = |into: &mut Buckets, from: &Buckets| {
            for (start, amount) in from {
                into.entry(resolution.floor(*start)).or_default().add(*amount);
            }
        };
        for (resource, buckets) in &other.usage {
            merge(self.usage.entry(*resource).or_default(), buckets);
        }
        merge(&mut self.sleep, &other.sleep);
    }
}

/// Records in memory.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Records(pub(crate) BTreeMap<(Partition, Labels), Record>);

impl Records {
    /// Returns a record, which is created if necessary.
    pub(crate) fn entry(&mut self, partition: Partition, labels: &Labels) -> &mut Record {
        self.0.entry((partition, labels.clone())).or_insert_with(|| Record {
            labels: labels.clone(),
            ..Record::default()
        })
    }

    /// Adds a record of `partition` at the resolution that it should have by `now`, unless it has expired.
    pub(crate) fn roll_up(&mut self, partition: Partition, record: &Record, now: i64) {
        if let Some(resolution) = Resolution::at(partition.start, now) {
            self.entry(resolution.partition(partition.start), &record.labels)
                .merge(record, resolution);
        }
    }
}
