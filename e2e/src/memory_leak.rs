//! Detects a memory leak in a process that repeats the same work, from one sample after each round.

use anyhow::{Context as _, Result, ensure};

/// Number of initial samples that are ignored, because buffers, pools and the store's history are still filling.
const WARM_UP_SAMPLES: usize = 10;
/// Number of samples whose median is compared, so that a flush or a large request does not decide the verdict.
const WINDOW_SAMPLES: usize = 5;
/// Minimum number of samples for a verdict.
pub const MIN_SAMPLES: usize = WARM_UP_SAMPLES + 2 * WINDOW_SAMPLES;
/// Tolerance for partly used pages of the allocator.
pub const TOLERANCE_KIB: u64 = 4 << 10;
/// The gauges of the caches that grow up to a limit, and do not shrink when objects are deleted.
const CACHE_GAUGES: [&str; 2] = ["hanse_engine_cache_bytes", "hanse_store_log_cache_bytes"];

/// Returns the anonymous memory of a process without its caches, in KiB, from its `/proc/PID/status` and its metrics.
///
/// The resident size is no substitute: it includes the program's pages, which the kernel loads and drops at any time.
///
/// # Errors
///
/// Returns an error if either text is malformed, or if the caches are larger than the memory.
pub fn sample_kib(status: &str, metrics: &str) -> Result<u64> {
    let mut anonymous_kib = 0;
    for field in ["RssAnon:", "VmSwap:"] {
        let value = status.lines().find_map(|line| line.strip_prefix(field));
        let value = value.with_context(|| format!("the status lacks {field}"))?;
        anonymous_kib += value.trim_end_matches("kB").trim().parse::<u64>()?;
    }

    let mut cache_bytes = 0;
    for (series, value) in metrics.lines().filter_map(|line| line.rsplit_once(' ')) {
        let name = series.split_once('{').map_or(series, |(name, _labels)| name);
        if CACHE_GAUGES.contains(&name) {
            cache_bytes += value.parse::<u64>()?;
        }
    }

    u64::checked_sub(anonymous_kib, cache_bytes >> 10).context("the caches are larger than the memory")
}

/// Compares the memory after the warm-up with that at the end, and returns a description of the change.
///
/// `per_round_kib` is the growth that each round may add to [`TOLERANCE_KIB`], for what the process retains by design.
///
/// # Errors
///
/// Returns an error if the memory grew by more than that, or if there are fewer than [`MIN_SAMPLES`].
pub fn check(samples_kib: &[u64], per_round_kib: u64) -> Result<String> {
    let count = samples_kib.len();
    ensure!(count >= MIN_SAMPLES, "{count} samples are too few for a verdict");

    let last_window = count - WINDOW_SAMPLES;
    let before = &samples_kib[WARM_UP_SAMPLES..][..WINDOW_SAMPLES];
    let after = &samples_kib[last_window..];

    let rounds = (last_window - WARM_UP_SAMPLES) as u64;
    compare(before, after, TOLERANCE_KIB + rounds * per_round_kib)
}

/// Compares the medians of two periods, and returns a description of the change. The samples can have any unit.
///
/// # Errors
///
/// Returns an error if the median grew by more than `tolerance`, or if a period has no sample.
pub fn compare(before: &[u64], after: &[u64], tolerance: u64) -> Result<String> {
    ensure!(!before.is_empty() && !after.is_empty(), "a period has no sample");

    let before = median(before);
    let after = median(after);
    let limit = before + tolerance;

    let change = format!("{before} -> {after} (limit {limit})");
    ensure!(after <= limit, "it keeps growing: {change}");
    Ok(change)
}

fn median(samples: &[u64]) -> u64 {
    let mut sorted = samples.to_vec();
    sorted.sort_unstable();
    sorted[sorted.len() / 2]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_counts_swapped_memory_but_neither_program_pages_nor_caches() {
        let status = "VmRSS:\t 900 kB\nRssAnon:\t 100 kB\nRssFile:\t 800 kB\nVmSwap:\t 20 kB\n";
        let metrics = r#"# TYPE hanse_engine_cache_bytes gauge
hanse_engine_cache_bytes 10240
hanse_store_log_cache_bytes{group="a"} 1024
hanse_store_log_cache_bytes{group="b"} 2048
hanse_store_log_bytes{group="a"} 4096"#;

        assert_eq!(sample_kib(status, metrics).unwrap(), 107);
        assert!(sample_kib("VmRSS:\t 900 kB\n", "").is_err());
        assert!(sample_kib(status, "hanse_engine_cache_bytes 1048576").is_err());
    }

    #[test]
    fn only_lasting_growth_after_the_warm_up_is_a_leak() {
        let hour = |mib: fn(u64) -> u64| Vec::from_iter((0..=70).map(|round| mib(round) << 10));

        for (case, samples, passes) in [
            ("constant", hour(|_| 40), true),
            ("shrinking", hour(|round| 100 - round), true),
            ("warm-up", hour(|round| 20 + 2 * round.min(10)), true),
            ("final peak", hour(|round| if round == 70 { 90 } else { 40 }), true),
            ("tolerated step", hour(|round| if round > 30 { 44 } else { 40 }), true),
            ("larger step", hour(|round| if round > 30 { 45 } else { 40 }), false),
            ("9 MiB per hour", hour(|round| 40 + 9 * round / 70), false),
            (
                "leak after a peak",
                hour(|round| if round == 10 { 200 } else { round }),
                false,
            ),
            ("shortest run", vec![40; MIN_SAMPLES], true),
            ("too short", vec![40; MIN_SAMPLES - 1], false),
        ] {
            let verdict = check(&samples, 0);
            assert_eq!(verdict.is_ok(), passes, "{case}: {verdict:?}");
        }
    }

    #[test]
    fn expected_growth_counts_only_between_the_compared_rounds() {
        // The medians are those of rounds 12 and 68, so the tolerance covers 73 KiB for each of 56 rounds.
        let hour = |per_round_kib: u64| Vec::from_iter((0..=70).map(|round| round * per_round_kib));

        assert!(check(&hour(173), 100).is_ok());
        assert!(check(&hour(174), 100).is_err());
    }
}
