//! Some processes get a processor to themselves, as if they had a machine of their own: what they take is then not the wait for others' work.

use anyhow::{Context as _, Result, ensure};
use rustix::io::Errno;
use rustix::process::Pid;
use rustix::thread::{CpuSet, gettid, sched_getaffinity, sched_setaffinity};
use std::collections::HashMap;

/// The processors are divided for as long as this is there.
#[derive(Debug)]
pub struct Apart {
    processes: Vec<u32>,
    /// Where each thread could run before.
    before: HashMap<Pid, CpuSet>,
    all: CpuSet,
}

impl Apart {
    /// Gives the processes `alone` the last processor; `others` and the thread that asks share the rest. Fails where there is but one.
    pub fn keep(alone: &[u32], others: &[u32]) -> Result<Self> {
        let all = sched_getaffinity(None).context("ask for the processors")?;
        ensure!(all.count() > 1, "there is only one processor");
        let last = (0..CpuSet::MAX_CPU).rfind(|at| all.is_set(*at)).unwrap_or_default();
        let (mut one, mut rest) = (CpuSet::new(), all);
        one.set(last);
        rest.unset(last);
        let mut apart = Self {
            processes: [alone, others].concat(),
            before: HashMap::new(),
            all,
        };
        let shared = threads(others).chain([gettid()]).map(|thread| (thread, rest));
        for (thread, place) in threads(alone).map(|thread| (thread, one)).chain(shared) {
            match apart.shift(thread, &place) {
                // It has ended meanwhile.
                Ok(()) | Err(Errno::SRCH) => {}
                Err(error) => return Err(error).with_context(|| format!("move thread {thread:?}")),
            }
        }
        Ok(apart)
    }

    fn shift(&mut self, thread: Pid, place: &CpuSet) -> Result<(), Errno> {
        self.before.entry(thread).or_insert(sched_getaffinity(Some(thread))?);
        sched_setaffinity(Some(thread), place)
    }
}

impl Drop for Apart {
    fn drop(&mut self) {
        // Threads that began meanwhile have inherited their place.
        for thread in threads(&self.processes).chain([gettid()]) {
            // It may have ended.
            sched_setaffinity(Some(thread), self.before.get(&thread).unwrap_or(&self.all)).ok();
        }
    }
}

/// Of those of `processes` that still run.
fn threads(processes: &[u32]) -> impl Iterator<Item = Pid> {
    let folders = processes
        .iter()
        .map(|pid| std::fs::read_dir(format!("/proc/{pid}/task")));
    let entries = folders.flatten().flatten().flatten();
    entries.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::{Command, Stdio};

    #[test]
    fn one_processor_is_left_to_some_until_it_is_over() {
        let all = sched_getaffinity(None).unwrap();
        // Ends with its input.
        let mut child = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
        let places = || [Some(Pid::from_child(&child)), None].map(|of| sched_getaffinity(of).unwrap());
        let apart = Apart::keep(&[child.id()], &[]);
        assert_eq!(apart.is_ok(), all.count() > 1, "{apart:?}");
        if apart.is_ok() {
            let [its, own] = places();
            assert_eq!((its.count(), own.count()), (1, all.count() - 1));
            assert!((0..CpuSet::MAX_CPU).all(|at| !(its.is_set(at) && own.is_set(at))));
        }
        drop(apart);
        assert_eq!(places(), [all, all]);
        child.wait().unwrap();
    }
}
