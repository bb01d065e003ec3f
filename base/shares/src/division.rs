//! The rule of the [`crate::Holdings`] for usage that is only counted, such as stored records.

use crate::holder::Holder;
use std::collections::BTreeMap;

/// A holder and its usage.
type Usage<'a> = (&'a Holder, &'a u64);

/// Returns how much each holder loses, so that the rest of `usage` fits into `capacity`. Holders that lose nothing are
/// left out.
pub fn excess(usage: &BTreeMap<Holder, u64>, capacity: u64) -> BTreeMap<Holder, u64> {
    let mut losses = BTreeMap::new();
    divide(&Vec::from_iter(usage), 0, capacity, &mut losses);
    losses
}

fn total(usage: &[Usage<'_>]) -> u64 {
    usage.iter().map(|(_, used)| **used).sum()
}

/// Divides `capacity` among sorted holders whose first `depth` parts are equal, by progressive filling (Bertsekas and
/// Gallager, "Data Networks", section 6.5.2).
fn divide(usage: &[Usage<'_>], depth: usize, capacity: u64, losses: &mut BTreeMap<Holder, u64>) {
    if total(usage) <= capacity {
        return;
    }
    if let [(holder, used)] = usage {
        losses.insert((*holder).clone(), **used - capacity);
        return;
    }

    let mut branches = Vec::from_iter(usage.chunk_by(|a, b| a.0.parts().get(depth) == b.0.parts().get(depth)));
    branches.sort_by_cached_key(|branch| total(branch));

    let mut left = capacity;
    for (position, branch) in branches.iter().enumerate() {
        let waiting = (branches.len() - position) as u64;
        let share = total(branch).min(left / waiting);
        divide(branch, depth + 1, share, losses);
        left -= share;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::holdings::{Capacity, Holdings};
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn each_customer_loses_as_much_as_in_holdings(
            records in prop::collection::vec((0..4_u8, 0..6_u8), 0..200),
            capacity in 0..100_u64,
        ) {
            let mut holdings = Holdings::new(Capacity::of(capacity));
            let mut usage = BTreeMap::new();
            for (project, user) in records {
                let holder = Holder::project(&project.to_string()).member(&user.to_string());
                holdings.add(&holder, 1, ());
                *usage.entry(holder).or_default() += 1;
            }

            let evicted = holdings.shed();
            let losses = excess(&usage, capacity);
            prop_assert_eq!(losses.values().sum::<u64>(), evicted.len() as u64);

            for project in ["0", "1", "2", "3"] {
                let is_own = |holder: &Holder| holder.project_name() == Some(project);
                let lost: u64 = losses.iter().filter(|(holder, _)| is_own(holder)).map(|(_, lost)| lost).sum();
                let expected = evicted.iter().filter(|(holder, ())| is_own(holder)).count();
                // The two break ties differently.
                prop_assert!(lost.abs_diff(expected as u64) <= 1);
            }
        }
    }
}
