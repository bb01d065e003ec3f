//! The order of the procedures, as a function of the seed.

use std::fmt;

use hanse_base::rng::{Rng as _, SeededRng};

/// A server, named by its part in the regional store group. A repair can change which server that is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// The only voter of the group.
    Voter,
    /// The learner of the group.
    Learner,
    /// The server without a replica of the group.
    Outsider,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Voter => "the voter",
            Self::Learner => "the learner",
            Self::Outsider => "the outsider",
        })
    }
}

/// A procedure of the runbook, with the loss that calls for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Procedure {
    /// One server is lost, and is replaced. It is never the voter, whose loss needs a repair.
    Replace { lost: Role },
    /// The voter is lost while the learner lags. Its replacement is interrupted, and resumed.
    Resume,
    /// The voter's region is lost with its agent, and the group moves to its learner.
    RegionWithLearner,
    /// The same region is lost while the group has only a scheduled backup, which a new server there restores.
    RegionWithBackup,
    /// Two servers are lost while the third lags, and the installation is recovered from it.
    Recover { survivor: Role },
    /// All servers are lost, and a backup is restored with the keys of one of them.
    Restore { first: Role },
}

/// One disaster of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Disaster {
    pub(super) procedure: Procedure,
    /// True if new servers get the names of the lost ones.
    pub(super) reuses_names: bool,
}

impl fmt::Display for Disaster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.procedure {
            Procedure::Replace { lost } => write!(f, "replace {lost}"),
            Procedure::Resume => write!(f, "replace the voter, with an interruption"),
            Procedure::RegionWithLearner => write!(f, "replace the voter's region from the learner"),
            Procedure::RegionWithBackup => write!(f, "replace the voter's region from a backup"),
            Procedure::Recover { survivor } => write!(f, "recover from {survivor}"),
            Procedure::Restore { first } => write!(f, "restore a backup on {first}"),
        }?;

        let names = if self.reuses_names { "old" } else { "new" };
        write!(f, " ({names} names)")
    }
}

/// Returns the disasters of a run. Each round has every procedure once. More rounds of the same seed begin with the
/// same disasters.
pub(super) fn disasters(seed: u64, rounds: u32) -> Vec<Disaster> {
    const ROLES: [Role; 3] = [Role::Voter, Role::Learner, Role::Outsider];

    let rng = SeededRng::new(seed);
    let below = |count: usize| (rng.unit() * count as f64) as usize;

    let mut disasters = Vec::new();
    for _ in 0..rounds {
        let lost = [Role::Learner, Role::Outsider][below(2)];
        let survivor = ROLES[below(ROLES.len())];
        let first = ROLES[below(ROLES.len())];
        let mut remaining = vec![
            Procedure::Replace { lost },
            Procedure::Resume,
            Procedure::RegionWithLearner,
            Procedure::RegionWithBackup,
            Procedure::Recover { survivor },
            Procedure::Restore { first },
        ];

        while !remaining.is_empty() {
            disasters.push(Disaster {
                procedure: remaining.remove(below(remaining.len())),
                reuses_names: below(2) == 0,
            });
        }
    }
    disasters
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::mem::discriminant;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn same_seed_gives_the_same_disasters(seed: u64, rounds in 1..10_u32) {
            prop_assert_eq!(disasters(seed, rounds), disasters(seed, rounds));
            prop_assert!(disasters(seed, 10).starts_with(&disasters(seed, rounds)));
            prop_assert_ne!(disasters(seed, 10), disasters(seed ^ 1, 10));
        }

        #[test]
        fn each_round_has_every_procedure_once(seed: u64) {
            let all = disasters(seed, 3);
            prop_assert_eq!(all.len(), 18);

            for round in all.chunks(6) {
                let kinds: HashSet<_> = round.iter().map(|one| discriminant(&one.procedure)).collect();
                prop_assert_eq!(kinds.len(), 6);
            }
        }
    }

    #[test]
    fn seeds_reach_every_order() {
        let order = |seed| Vec::from_iter(disasters(seed, 1).iter().map(|one| discriminant(&one.procedure)));
        let orders: HashSet<_> = (0..20_000).map(order).collect();
        assert_eq!(orders.len(), 720);
    }
}
