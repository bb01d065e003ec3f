//! Detects host pauses, so that they can be excluded from latencies.
//!
//! A hypervisor suspends some or all CPUs of a virtual machine that has used up its quota, typically for a few
//! milliseconds in every 100 ms. Servers cannot prevent this, and it would dominate the 99th percentile. The technique
//! is similar to that of [jHiccup].
//!
//! On each CPU, a thread with the highest priority repeatedly sleeps for half a millisecond. If it wakes up much later,
//! nothing ran on that CPU in between. The guest kernel is unaware of the pause and does not migrate the running task.
//!
//! [jHiccup]: https://www.azul.com/products/components/jhiccup/

use super::priority::SchedPriority;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Sleep time of the detector threads.
const SLEEP_INTERVAL: Duration = Duration::from_micros(500);
/// Wake-up delay that counts as a pause. The kernel never delays a top-priority thread this long.
const PAUSE_THRESHOLD: Duration = Duration::from_millis(1);

/// A pause, from the time at which a detector should have woken to the time at which it did.
type Pause = (Instant, Instant);

#[derive(Debug, Default)]
struct PauseLog {
    /// Pauses of individual CPUs, ordered by their end.
    per_cpu: Vec<Pause>,
    /// Sorted, disjoint intervals in which at least one CPU was paused.
    merged: Vec<Pause>,
}

impl PauseLog {
    fn add(&mut self, (mut due, mut end): Pause) {
        self.per_cpu.push((due, end));
        while let Some((begin, last)) = self.merged.pop_if(|(_, last)| *last >= due) {
            due = due.min(begin);
            end = end.max(last);
        }
        self.merged.push((due, end));
    }
}

/// Detector that records host pauses until it is dropped.
#[derive(Clone, Debug)]
pub struct PauseDetector {
    log: Arc<Mutex<PauseLog>>,
    cpus: u32,
}

impl PauseDetector {
    /// Starts the detector threads. If they cannot get real-time priority, nothing is recorded, because scheduling
    /// delays would look like pauses.
    pub fn start() -> Self {
        let all = sched_getaffinity(None).unwrap_or_default();
        let log = Arc::default();
        for cpu in (0..CpuSet::MAX_CPU).filter(|cpu| all.is_set(*cpu)) {
            spawn_detector(cpu, Arc::downgrade(&log));
        }
        Self {
            log,
            cpus: all.count().max(1),
        }
    }

    /// Returns the mean paused time per CPU between `from` and `until`. A pause is recorded just after it ends, so
    /// `until` should be at least [`SLEEP_INTERVAL`] in the past.
    pub fn lost_time(&self, from: Instant, until: Instant) -> Duration {
        let log = lock(&self.log);
        let per_cpu = log.per_cpu.iter().map(|pause| overlap(*pause, from, until));
        per_cpu.sum::<Duration>() / self.cpus
    }

    /// Subtracts pauses from the latency `elapsed` of an operation that began at `started`. A pause that outlasted the
    /// operation did not delay it, and is not subtracted.
    pub fn subtract_pauses(&self, started: Instant, elapsed: Duration) -> Duration {
        let log = lock(&self.log);
        let done = started + elapsed;
        let first = log.merged.partition_point(|(_, end)| *end <= started);
        let waited_for = log.merged[first..].iter().take_while(|(_, end)| *end <= done);
        elapsed.saturating_sub(waited_for.map(|pause| overlap(*pause, started, done)).sum())
    }
}

/// Spawns the detector thread of one CPU.
fn spawn_detector(cpu: usize, log: std::sync::Weak<Mutex<PauseLog>>) {
    std::thread::spawn(move || {
        let mut affinity = CpuSet::new();
        affinity.set(cpu);
        if !SchedPriority::Monitor.apply() || sched_setaffinity(None, &affinity).is_err() {
            eprintln!("    `chrt` is missing or not permitted, so host pauses will count as server latency");
            return;
        }
        let mut last = Instant::now();
        while let Some(log) = log.upgrade() {
            std::thread::sleep(SLEEP_INTERVAL);
            let due = last + SLEEP_INTERVAL;
            let now = Instant::now();
            if now > due + PAUSE_THRESHOLD {
                lock(&log).add((due, now));
            }
            last = now;
        }
    });
}

fn lock(log: &Mutex<PauseLog>) -> std::sync::MutexGuard<'_, PauseLog> {
    log.lock().unwrap_or_else(PoisonError::into_inner)
}

fn overlap((begin, end): Pause, from: Instant, until: Instant) -> Duration {
    end.min(until).saturating_duration_since(begin.max(from))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_are_subtracted_only_from_operations_that_waited_for_them() {
        let started = Instant::now();
        let at = |millis| started + Duration::from_millis(millis);
        let millis = Duration::from_millis;
        let mut log = PauseLog::default();
        // Two CPUs: the second overlaps a pause of the first, and later pauses alone.
        for (from, until) in [(10, 20), (14, 24), (110, 118)] {
            log.add((at(from), at(until)));
        }
        let pauses = PauseDetector {
            log: Arc::new(Mutex::new(log)),
            cpus: 2,
        };
        for (from, until, without, reason) in [
            (0, 10, 10, "before"),
            (0, 23, 23, "done on the other processor"),
            (0, 24, 10, "waited"),
            (12, 30, 6, "came meanwhile"),
            (24, 110, 86, "between"),
            (0, 200, 178, "both"),
            (118, 300, 182, "after"),
        ] {
            assert_eq!(
                pauses.subtract_pauses(at(from), millis(until - from)),
                millis(without),
                "{reason}"
            );
        }
        assert_eq!(pauses.lost_time(at(0), at(200)), millis(14));
        assert_eq!(pauses.lost_time(at(15), at(16)), millis(1));
    }
}
