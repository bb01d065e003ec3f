//! Counts the seeds of recorded runs of the simulation.

use std::collections::BTreeSet;

use super::Entry;

/// The distinct seeds of some runs. A seed that has both passed and failed is only in `failed`.
#[derive(Debug, Default)]
pub(super) struct Seeds {
    pub(super) passed: BTreeSet<u64>,
    pub(super) failed: BTreeSet<u64>,
}

impl Seeds {
    pub(super) fn of(runs: &[&Entry]) -> Self {
        let mut seeds = Self::default();
        for run in runs {
            seeds.add(run);
        }

        seeds.passed.retain(|seed| !seeds.failed.contains(seed));
        seeds
    }

    fn add(&mut self, run: &Entry) {
        let failures = run.summary.iter().flat_map(|summary| &summary.failures);
        let failed = Vec::from_iter(failures.filter_map(|failure| number_after(failure, "seed ")));
        self.failed.extend(&failed);

        // Otherwise, the run has ended early, and the log does not say which of its seeds have run.
        let has_run_all = !run.failed || (!failed.is_empty() && run.arguments.contains("--keep-going"));
        if !has_run_all || run.arguments.contains("--budgets") {
            return;
        }

        let option = |prefix| run.arguments.split(' ').find_map(|word| number_after(word, prefix));
        if let Some(first) = option("--seed=") {
            let count = option("--seeds=").unwrap_or(1);
            self.passed.extend((0..count).map(|offset| first.wrapping_add(offset)));
        }
    }
}

fn number_after(text: &str, prefix: &str) -> Option<u64> {
    text.strip_prefix(prefix)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Summary;

    fn run(arguments: &str, failure: Option<&str>) -> Entry {
        Entry {
            arguments: arguments.to_owned(),
            failed: failure.is_some(),
            summary: Some(Summary {
                failures: Vec::from_iter(failure.map(str::to_owned)),
                ..Summary::default()
            }),
            ..Entry::default()
        }
    }

    #[test]
    fn only_seeds_that_are_known_to_have_run_count() {
        for (arguments, failure, passed, failed) in [
            ("--seed=7", None, vec![7], vec![]),
            ("--seed=7 --seeds=3", None, vec![7, 8, 9], vec![]),
            ("--seed=7 --seeds=3 --keep-going", Some("seed 8"), vec![7, 9], vec![8]),
            ("--seed=7 --seeds=3", Some("seed 8"), vec![], vec![8]),
            ("--seed=7 --seeds=3 --keep-going", Some("no build"), vec![], vec![]),
            ("--seed=7 --budgets=10", None, vec![], vec![]),
            ("--history=a.txt", None, vec![], vec![]),
        ] {
            let seeds = Seeds::of(&[&run(arguments, failure)]);
            assert_eq!(Vec::from_iter(seeds.passed), passed, "{arguments} {failure:?}");
            assert_eq!(Vec::from_iter(seeds.failed), failed, "{arguments} {failure:?}");
        }
    }
}
