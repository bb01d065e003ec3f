//! Samples memory, open files and disk use after each round, and judges whether they level off.

use super::HOME;
use crate::e2e_churn::{ROLES, count_descriptors, scrape};
use anyhow::{Context as _, Result, ensure};
use hanse_e2e::{Installation, Process, REGIONS, memory_leak, usage};
use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

/// Minimum number of samples for a verdict. That many rounds also have every fault.
pub(super) const MIN_SAMPLES: usize = 9;
/// The server's memory also holds the run's audit events and Events, which are retained for longer than it lasts.
const SERVER_HEAP_KIB: Limit = Limit::Minimum(16 << 10);
const HEAP_KIB: Limit = Limit::Minimum(memory_leak::TOLERANCE_KIB);
/// The agent's pool of connections to the API server varies by a dozen.
const OPEN_FILES: Limit = Limit::Median(16);
/// The store's files grow and shrink by about this much between two of RocksDB's compactions.
const STORE_MIB: Limit = Limit::Median(256);
/// The built-in storage grows by design. Each backup has more writes and audit events, changes are archived, and a
/// server that was down while a snapshot was deleted keeps its copy for a day.
const STORAGE_MIB: Limit = Limit::Median(32);
/// The logs of processes are rotated only after hours.
const LOGS_KIB: Limit = Limit::Median(4 << 10);
const OTHER_KIB: Limit = Limit::Median(512);

/// By how much a series may grow from the second third of the rounds to the last. During the first, caches and
/// histories are filling.
#[derive(Clone, Copy)]
enum Limit {
    Median(u64),
    /// For memory. After a flush, the allocator keeps up to 100 MiB of RocksDB's memtables until they are used again.
    Minimum(u64),
}

impl Limit {
    fn check(self, values: &[u64]) -> Result<String> {
        ensure!(values.len() >= MIN_SAMPLES, "there are too few samples for a verdict");

        let third = values.len() / 3;
        let (earlier, last) = values.split_at(values.len() - third);
        let second = &earlier[earlier.len() - third..];

        let minimum = |values: &[u64]| *values.iter().min().unwrap();
        match self {
            Self::Median(growth) => memory_leak::compare(second, last, growth),
            Self::Minimum(growth) => memory_leak::compare(&[minimum(second)], &[minimum(last)], growth),
        }
    }
}

/// The values of one measure, by round.
struct Series {
    owner: String,
    measure: &'static str,
    /// `None` if the series is only printed.
    limit: Option<Limit>,
    values: Vec<u64>,
}

/// The sizes of a region's files, in bytes.
#[derive(Default)]
struct DiskUse {
    store: u64,
    storage: u64,
    logs: u64,
    other: u64,
}

impl DiskUse {
    /// Adds `path` and everything below it. Files may be deleted meanwhile.
    fn add(&mut self, path: &Path) -> std::io::Result<()> {
        match self.add_existing(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    fn add_existing(&mut self, path: &Path) -> std::io::Result<()> {
        let metadata = path.symlink_metadata()?;
        if metadata.is_dir() {
            return fs::read_dir(path)?.try_for_each(|entry| self.add(&entry?.path()));
        }

        let is_below = |dir: &str| path.ancestors().any(|ancestor| ancestor.ends_with(dir));
        if is_below("server/store") {
            self.store += metadata.len();
        } else if is_below("server/storage") {
            self.storage += metadata.len();
        } else if path.parent().is_some_and(|dir| dir.ends_with("log")) {
            self.logs += metadata.len();
        } else {
            self.other += metadata.len();
        }
        Ok(())
    }
}

/// A process that is never restarted.
struct Survivor {
    role: &'static str,
    process: Process,
    metrics_port: Option<u16>,
}

/// The samples of a run.
pub(super) struct Samples<'a> {
    site: &'a Installation,
    survivors: Vec<Survivor>,
    series: Vec<Series>,
}

impl<'a> Samples<'a> {
    pub(super) fn start(site: &'a Installation) -> Result<Self> {
        let mut survivors = Vec::new();
        for (role, port) in ROLES {
            survivors.push(Survivor {
                role,
                process: site.process(role, HOME)?,
                metrics_port: Some(port),
            });
        }
        survivors.push(Survivor {
            role: "balancer",
            process: site.process("load-balancer", "")?,
            metrics_port: None,
        });

        Ok(Self {
            site,
            survivors,
            series: Vec::new(),
        })
    }

    /// Takes a sample of each series, when the run has lasted for `elapsed`.
    pub(super) fn take(&mut self, elapsed: Duration) -> Result<()> {
        let mut row = Vec::new();
        let mut add = |owner: &str, measure, limit, value| {
            row.push(Series {
                owner: owner.to_owned(),
                measure,
                limit,
                values: vec![value],
            });
        };
        add("time", "seconds", None, elapsed.as_secs());

        for survivor in &self.survivors {
            let role = survivor.role;
            let pid = survivor.process.pid;
            ensure!(survivor.process.is_alive(), "the {role} has exited");

            // The home region is the first.
            let metrics = survivor.metrics_port.map(|port| scrape(self.site, 1, port));
            let metrics = metrics.transpose()?.unwrap_or_default();
            let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
            let memory = memory_leak::sample_kib(&status, &metrics).with_context(|| format!("sample the {role}"))?;
            let heap_limit = if role == "server" { SERVER_HEAP_KIB } else { HEAP_KIB };

            add(role, "RSS MiB", None, usage::memory_mib(&[pid.unsigned_abs()]));
            add(role, "heap KiB", Some(heap_limit), memory);
            add(role, "files", Some(OPEN_FILES), count_descriptors(pid)?);
        }

        for region in REGIONS {
            let mut disk = DiskUse::default();
            let dir = self.site.region_dir(region);
            disk.add(&dir)?;
            disk.add(&dir.join("agent/shared").canonicalize()?)?;

            add(region, "store MiB", Some(STORE_MIB), disk.store >> 20);
            add(region, "storage MiB", Some(STORAGE_MIB), disk.storage >> 20);
            add(region, "logs KiB", Some(LOGS_KIB), disk.logs >> 10);
            add(region, "other KiB", Some(OTHER_KIB), disk.other >> 10);
        }

        println!("  {:?}", Vec::from_iter(row.iter().map(|series| series.values[0])));
        if self.series.is_empty() {
            self.series = row;
            return Ok(());
        }
        for (series, sample) in self.series.iter_mut().zip(row) {
            series.values.extend(sample.values);
        }
        Ok(())
    }

    fn rounds(&self) -> usize {
        self.series.first().map_or(0, |series| series.values.len())
    }

    /// Prints a table with a row for each round.
    pub(super) fn print(&self) {
        let print_row = |cell: &dyn Fn(&Series) -> String| {
            let cells = self.series.iter().map(|series| format!("{:>11}", cell(series)));
            println!("{}", Vec::from_iter(cells).join(" "));
        };

        print_row(&|series| series.owner.clone());
        print_row(&|series| series.measure.to_owned());
        for round in 0..self.rounds() {
            print_row(&|series| series.values[round].to_string());
        }
    }

    /// Prints the change of each series, and fails if one has not levelled off.
    pub(super) fn check(&self) -> Result<()> {
        let mut leaks = Vec::new();
        for series in &self.series {
            let name = format!("{}, {}", series.owner, series.measure);
            match series.limit.map(|limit| limit.check(&series.values)) {
                Some(Ok(change)) => println!("{name}: {change}"),
                Some(Err(error)) => leaks.push(format!("{name}: {error}")),
                None => {}
            }
        }
        ensure!(leaks.is_empty(), "{}", leaks.join("\n"));
        Ok(())
    }
}

#[test]
fn only_growth_after_the_first_third_fails() {
    let hour = |value: fn(u64) -> u64| Vec::from_iter((0..60).map(value));

    for (case, values, passes) in [
        ("warm-up", hour(|round| 10 * round.min(20)), true),
        ("sawtooth", hour(|round| 100 + 20 * (round % 5)), true),
        ("one more per round", hour(|round| round), false),
        ("growth under a sawtooth", hour(|round| round + 20 * (round % 5)), false),
        ("too short", vec![1; MIN_SAMPLES - 1], false),
    ] {
        for limit in [Limit::Median(16), Limit::Minimum(16)] {
            let verdict = limit.check(&values);
            assert_eq!(verdict.is_ok(), passes, "{case}: {verdict:?}");
        }
    }
}
