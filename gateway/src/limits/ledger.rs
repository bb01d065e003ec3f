//! A quota on stored objects, in the terms of the ledger.

use hanse_api::access::limits::quota::{Quota, Usage};
use hanse_api::access::limits::{Limit, LimitValues};
use hanse_api::access::quota::{Amounts, Holding, Limits};
use hanse_api::quantity::Quantity;
use hanse_ledger::{Count, Ledger, Scope};

/// Names of the two limits of a quota. The ledger checks them in alphabetical order.
const COUNT: &str = "count";
const SIZE: &str = "size";

/// A limit that a request would exceed.
pub(super) struct Exceeded {
    pub(super) limit: Limit,
    /// Value of the limit.
    pub(super) max: u64,
    /// Usage before the request.
    pub(super) used: u64,
    /// Usage that the request adds.
    pub(super) requested: u64,
}

/// One quota of an identity or a project.
pub(super) struct ObjectQuota {
    quota: Quota,
    /// A count without holders.
    empty: Count,
}

impl ObjectQuota {
    pub(super) fn new(scope: Scope, revision: i64, quota: Quota, values: &LimitValues) -> Self {
        let limits = amounts(Usage {
            objects: values.get(&quota.count),
            bytes: values.get(&quota.bytes),
        });
        let empty = Count::new(scope, revision, Limits::shared(limits));
        Self { quota, empty }
    }

    /// Checks that `added` fits beside `used`.
    pub(super) fn check(&self, used: Usage, added: Usage) -> Result<(), Exceeded> {
        let mut count = self.empty.clone();
        count.add("stored objects", &Holding::unowned(amounts(used)));

        let result = Ledger::undivided(count).check("request", &Holding::unowned(amounts(added)));
        result.map_err(|exceeded| Exceeded {
            limit: if exceeded.name == COUNT {
                self.quota.count
            } else {
                self.quota.bytes
            },
            max: exceeded.limit.in_units_of(Quantity::ONE),
            used: exceeded.used.in_units_of(Quantity::ONE),
            requested: exceeded.requested.in_units_of(Quantity::ONE),
        })
    }
}

fn amounts(usage: Usage) -> Amounts {
    Amounts::from([
        (COUNT.to_owned(), Quantity::whole(usage.objects)),
        (SIZE.to_owned(), Quantity::whole(usage.bytes)),
    ])
}
