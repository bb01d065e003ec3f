//! Decides what to store after a source was read.

use crate::problem::{Problem, Values};
use hanse_api::access::ProjectSecret;
use hanse_api::access::secret_source::{CONDITION_SYNCED, Source};
use hanse_api::{Condition, Conditions, Timestamp};

/// Returns the secret with the values of its source, or `None` if it has them already and says so.
pub(crate) fn with_values(
    old: &ProjectSecret,
    source: &Source,
    values: Values,
    now: Timestamp,
) -> Option<ProjectSecret> {
    let mut new = old.clone();
    if new.spec.data != values {
        new.spec.data = values;
        new.metadata.generation += 1;
    }

    let condition = Condition::yes(CONDITION_SYNCED, "Synced", format!("the values are those of {source}"));
    new.status.conditions.set(condition, new.metadata.generation, now);
    (new != *old).then_some(new)
}

/// Returns the secret with its previous values and a report of `problem`, or `None` if it has that report already.
pub(crate) fn with_problem(old: &ProjectSecret, problem: &Problem, now: Timestamp) -> Option<ProjectSecret> {
    let mut new = old.clone();
    let condition = Condition::no(CONDITION_SYNCED, problem.reason, &problem.message);
    new.status.conditions.set(condition, new.metadata.generation, now);
    (new != *old).then_some(new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changes_are_written_and_a_problem_keeps_the_values() {
        let source = Source::Shared("mail".to_owned());
        let values = |key: &str| Values::from([(key.to_owned(), "YQ==".to_owned())]);
        let problem = Problem::new("SourceNotFound", "it is gone");
        let at = Timestamp::from_millis;

        let synced = with_values(&ProjectSecret::default(), &source, values("a"), at(1000)).unwrap();
        assert!(synced.status.conditions.is_true(CONDITION_SYNCED));
        assert_eq!(with_values(&synced, &source, values("a"), at(2000)), None);

        let failing = with_problem(&synced, &problem, at(3000)).unwrap();
        assert!(!failing.status.conditions.is_true(CONDITION_SYNCED));
        assert_eq!(failing.spec.data, values("a"));
        assert_eq!(with_problem(&failing, &problem, at(4000)), None);

        let recovered = with_values(&failing, &source, values("a"), at(5000)).unwrap();
        assert_eq!(recovered.metadata.generation, 1);

        let replaced = with_values(&recovered, &source, values("b"), at(6000)).unwrap();
        assert_eq!(replaced.spec.data, values("b"));
        assert_eq!(replaced.metadata.generation, 2);
    }
}
