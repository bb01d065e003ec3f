//! Compares the availability that Hanse has recorded for the main tenant cluster with what its clients saw.
//!
//! The two differ by the time that a failure takes to be noticed, so the difference is only measured. A violation is a
//! statement that no delay explains.

use std::ops::Range;
use std::time::Duration;

use crate::checkers::CheckResult;
use crate::history::{History, RecordedAvailability, TENANT};
use crate::report::{Measurement, Observations};

/// Time without a served request through any region from which the clients have seen an outage. It is the
/// shortest election that is recorded, which would otherwise count as an error with its whole length.
const MIN_OUTAGE: Duration = Duration::from_secs(1);
/// Largest part of one outage that only one side may have seen.
const MAX_ERROR: Duration = Duration::from_secs(20);
/// Time around a skewed clock that is not compared. It is twice the largest skew.
const SKEW_MARGIN: Duration = Duration::from_secs(120);

type Span = Range<Duration>;

/// Returns the result of the checker, and the error of each outage.
pub(super) fn check(history: &History, observations: &Observations) -> Option<(CheckResult, Measurement)> {
    let recorded = history.availability.as_ref()?;
    let samples = Vec::from_iter(history.requests.iter().map(|request| &request.sample));
    let target = &samples.iter().find(|sample| sample.workload == TENANT)?.target;

    let served = samples.iter().filter(|sample| sample.ok && sample.target == *target);
    let seen = silences(served.map(|sample| sample.end), observations.start..observations.end);

    let first = recorded.listed_since.max(observations.start);
    let mut ignored = vec![Duration::ZERO..first, observations.end..Duration::MAX];
    for skew in observations.events.iter().filter(|event| event.kind == "clock-skew") {
        ignored.push(skew.start.saturating_sub(SKEW_MARGIN)..skew.end + SKEW_MARGIN);
    }
    let (mut result, measurement) = compare(&seen, recorded, &ignored);

    // The time between the outages is evidence too, because it could have had a false one.
    let run = observations.start..observations.end;
    if overlap(&run, &ignored) < length(&run) {
        result.checked += 1;
    }
    Some((result, measurement))
}

/// Returns the periods of `run` in which no request was served.
fn silences(served_at: impl Iterator<Item = Duration>, run: Span) -> Vec<Span> {
    let mut times = Vec::from_iter(served_at.filter(|time| run.contains(time)));
    times.extend([run.start, run.end]);
    times.sort();

    let gaps = times.windows(2).map(|pair| pair[0]..pair[1]);
    gaps.filter(|gap| length(gap) >= MIN_OUTAGE).collect()
}

/// Compares the outages that the clients have `seen` with the `recorded` ones, except those that touch `ignored`.
fn compare(seen: &[Span], recorded: &RecordedAvailability, ignored: &[Span]) -> (CheckResult, Measurement) {
    let mut errors = Vec::new();
    let mut violations = Vec::new();

    for outage in seen.iter().filter(|outage| overlap(outage, ignored).is_zero()) {
        let observed = length(outage).saturating_sub(overlap(outage, &recorded.unobserved));
        let matching = recorded
            .outages
            .iter()
            .filter(|it| it.start < outage.end && outage.start < it.end);
        errors.push(observed.abs_diff(matching.map(length).sum()));

        let missed = observed.saturating_sub(overlap(outage, &recorded.outages));
        if missed > MAX_ERROR {
            violations.push(format!(
                "no request was served in {outage:.1?}, but {missed:.1?} of that are recorded as uptime"
            ));
        }
    }

    for outage in recorded
        .outages
        .iter()
        .filter(|outage| overlap(outage, ignored).is_zero())
    {
        let confirmed = overlap(outage, seen);
        if confirmed.is_zero() {
            errors.push(length(outage));
        }

        let served = length(outage).saturating_sub(confirmed);
        if served > MAX_ERROR {
            violations.push(format!(
                "an outage is recorded in {outage:.1?}, but requests were served for {served:.1?} of it"
            ));
        }
    }

    let measurement = Measurement {
        name: "Error of each recorded outage (target: 2 s)".to_owned(),
        seconds: errors.iter().map(Duration::as_secs_f64).collect(),
    };
    (CheckResult::new("availability", errors.len(), violations), measurement)
}

fn length(span: &Span) -> Duration {
    span.end.saturating_sub(span.start)
}

/// Returns the time that `span` has in common with each of `others`, summed up.
fn overlap(span: &Span, others: &[Span]) -> Duration {
    let common = |other: &Span| span.end.min(other.end).saturating_sub(span.start.max(other.start));
    others.iter().map(common).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the spans of `sign` in a timeline with one character for each 10 seconds.
    fn spans(timeline: &str, sign: char) -> Vec<Span> {
        let others = timeline.char_indices().filter(|(_, found)| *found != sign);
        let halves = others.flat_map(|(index, _)| index as u64 * 20..=index as u64 * 20 + 20);
        let run = Duration::ZERO..Duration::from_secs(timeline.len() as u64 * 10);
        silences(halves.map(|half| Duration::from_millis(half * 500)), run)
    }

    #[test]
    fn short_outage_is_compared_with_its_own_silence() {
        let millis = Duration::from_millis;
        let seen = silences([millis(500), millis(2250)].into_iter(), Duration::ZERO..millis(2500));
        let election = millis(500)..millis(2000);
        let recorded = RecordedAvailability {
            outages: Vec::from([election]),
            unobserved: Vec::new(),
            listed_since: Duration::ZERO,
        };
        assert_eq!(compare(&seen, &recorded, &[]).1.seconds, [0.25]);
    }

    #[test]
    fn only_a_long_disagreement_is_a_violation() {
        // `x` is an outage, `?` is unobserved, and `-` is ignored.
        for (case, seen, recorded, errors, violations) in [
            ("healthy", "......", "......", vec![], 0),
            ("exact", ".xxx..", ".xxx..", vec![0.0], 0),
            ("noticed late", ".xxx..", "..xx..", vec![10.0], 0),
            ("missed", ".xxx..", "......", vec![30.0], 1),
            ("unobserved", ".xxxx.", ".???x.", vec![0.0], 0),
            ("short false outage", "......", ".x....", vec![10.0], 0),
            ("long false outage", "......", ".xxx..", vec![30.0], 1),
            ("never ended", ".x....", ".xxxxx", vec![40.0], 1),
            ("skewed clock", ".xxx..", "--....", vec![], 0),
        ] {
            let availability = RecordedAvailability {
                outages: spans(recorded, 'x'),
                unobserved: spans(recorded, '?'),
                listed_since: Duration::ZERO,
            };
            let (result, measured) = compare(&spans(seen, 'x'), &availability, &spans(recorded, '-'));
            assert_eq!(
                (measured.seconds, result.violations.len()),
                (errors, violations),
                "{case}"
            );
        }
    }
}
