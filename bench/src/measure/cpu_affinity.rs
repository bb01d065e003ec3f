//! Pins some processes to a dedicated CPU, as if they had their own machine. Their latency then excludes time spent
//! waiting for other processes.

use anyhow::{Context as _, Result, ensure};
use rustix::io::Errno;
use rustix::process::Pid;
use rustix::thread::{CpuSet, gettid, sched_getaffinity, sched_setaffinity};
use std::collections::HashMap;

/// Guard that partitions the CPUs. Dropping it restores the previous affinities.
#[derive(Debug)]
pub struct CpuPartition {
    processes: Vec<u32>,
    /// Previous affinity of each thread.
    previous: HashMap<Pid, CpuSet>,
    all: CpuSet,
}

impl CpuPartition {
    /// Pins the processes in `isolated` to the last CPU. `others` and the calling thread share the rest.
    ///
    /// # Errors
    ///
    /// Returns an error if there is only one CPU or an affinity cannot be set.
    pub fn isolate(isolated: &[u32], others: &[u32]) -> Result<Self> {
        let all = sched_getaffinity(None).context("get the CPU affinity")?;
        ensure!(all.count() > 1, "there is only one processor");

        let last = (0..CpuSet::MAX_CPU).rfind(|cpu| all.is_set(*cpu)).unwrap_or_default();
        let mut one = CpuSet::new();
        one.set(last);
        let mut rest = all;
        rest.unset(last);

        let mut partition = Self {
            processes: [isolated, others].concat(),
            previous: HashMap::new(),
            all,
        };
        let shared = threads(others).chain([gettid()]).map(|thread| (thread, rest));
        for (thread, cpus) in threads(isolated).map(|thread| (thread, one)).chain(shared) {
            match partition.pin(thread, &cpus) {
                // The thread has exited in the meantime.
                Ok(()) | Err(Errno::SRCH) => {}
                Err(error) => return Err(error).with_context(|| format!("move thread {thread:?}")),
            }
        }
        Ok(partition)
    }

    fn pin(&mut self, thread: Pid, cpus: &CpuSet) -> Result<(), Errno> {
        self.previous.entry(thread).or_insert(sched_getaffinity(Some(thread))?);
        sched_setaffinity(Some(thread), cpus)
    }
}

impl Drop for CpuPartition {
    fn drop(&mut self) {
        // Threads that were created in the meantime have inherited the pinned affinity.
        for thread in threads(&self.processes).chain([gettid()]) {
            // The thread may have exited.
            sched_setaffinity(Some(thread), self.previous.get(&thread).unwrap_or(&self.all)).ok();
        }
    }
}

/// Returns the threads of those `processes` that are still running.
fn threads(processes: &[u32]) -> impl Iterator<Item = Pid> {
    let dirs = processes
        .iter()
        .map(|pid| std::fs::read_dir(format!("/proc/{pid}/task")));
    let entries = dirs.flatten().flatten().flatten();
    entries.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::{Command, Stdio};

    #[test]
    fn isolated_process_has_one_cpu_until_the_guard_is_dropped() {
        let all = sched_getaffinity(None).unwrap();
        // `cat` exits when its input is closed.
        let mut child = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
        let affinities = || [Some(Pid::from_child(&child)), None].map(|pid| sched_getaffinity(pid).unwrap());
        let partition = CpuPartition::isolate(&[child.id()], &[]);
        assert_eq!(partition.is_ok(), all.count() > 1, "{partition:?}");
        if partition.is_ok() {
            let [child_cpus, own_cpus] = affinities();
            assert_eq!((child_cpus.count(), own_cpus.count()), (1, all.count() - 1));
            assert!((0..CpuSet::MAX_CPU).all(|cpu| !(child_cpus.is_set(cpu) && own_cpus.is_set(cpu))));
        }
        drop(partition);
        assert_eq!(affinities(), [all, all]);
        child.wait().unwrap();
    }
}
