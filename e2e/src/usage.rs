//! Measures the CPU time and memory of server processes.

use std::time::Duration;

/// Interval between memory samples.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// Resource usage of a set of processes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ResourceUsage {
    /// Total CPU time.
    pub cpu: Duration,
    /// Peak of their total resident memory, in MiB.
    pub memory_mib: u64,
}

fn sum(pids: &[u32], read: impl Fn(u32) -> Option<u64>) -> u64 {
    pids.iter().filter_map(|pid| read(*pid)).sum()
}

/// Returns the total CPU time that `pids` have used so far.
pub fn cpu_time(pids: &[u32]) -> Duration {
    let ticks = sum(pids, |pid| {
        let text = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        let mut fields = text.rsplit_once(')')?.1.split_whitespace().skip(11);
        let user: u64 = fields.next()?.parse().ok()?;
        let system: u64 = fields.next()?.parse().ok()?;
        Some(user + system)
    });
    // A tick is 10 ms on all supported Linux systems (USER_HZ, proc(5)).
    Duration::from_millis(ticks * 10)
}

/// Returns the current total resident memory of `pids`, in MiB.
pub fn memory_mib(pids: &[u32]) -> u64 {
    let kib = sum(pids, |pid| {
        let text = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        let line = text.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
        line.split_whitespace().next()?.parse().ok()
    });
    kib / 1024
}

/// Runs `future` and returns its output together with the resources that `pids` used meanwhile.
pub async fn measure_usage<T>(pids: &[u32], future: impl Future<Output = T>) -> (T, ResourceUsage) {
    let before = cpu_time(pids);
    let mut peak = memory_mib(pids);
    let mut ticker = tokio::time::interval(SAMPLE_INTERVAL);
    ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut future = std::pin::pin!(future);
    let output = loop {
        tokio::select! {
            output = &mut future => break output,
            _ = ticker.tick() => peak = peak.max(memory_mib(pids)),
        }
    };
    let usage = ResourceUsage {
        cpu: cpu_time(pids).saturating_sub(before),
        memory_mib: peak.max(memory_mib(pids)),
    };
    (output, usage)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Instant;

    #[tokio::test]
    async fn cpu_time_and_memory_of_a_process_are_measured() {
        let own_pid = [std::process::id()];
        let before = memory_mib(&own_pid);
        let (checksum, usage) = measure_usage(&own_pid, async {
            // Spin until this process has used several ticks of CPU time, regardless of other load.
            let target = cpu_time(&own_pid) + Duration::from_millis(50);
            let started = Instant::now();
            let mut checksum = 0_u64;
            while cpu_time(&own_pid) < target && started.elapsed() < Duration::from_secs(60) {
                checksum += vec![1_u8; 1 << 20].iter().map(|byte| u64::from(*byte)).sum::<u64>();
            }
            checksum
        })
        .await;
        assert!(checksum > 0 && usage.cpu >= Duration::from_millis(50), "{usage:?}");
        assert!(
            before > 0 && usage.memory_mib >= before,
            "unexpected usage {usage:?}; memory was {before} MiB before"
        );
        assert_eq!(memory_mib(&[u32::MAX]), 0, "a nonexistent PID must report no memory");
    }
}
