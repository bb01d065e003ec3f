//! Creates and deletes tenant clusters, nodes, access keys and snapshots, and checks that nothing accumulates.
//!
//! Each round uses new names, because a leak that is indexed by name would otherwise not grow.

use crate::nodes::{apply, gpu_pod, items};
use crate::services::metrics;
use anyhow::{Context as _, Result, ensure};
use hanse_api::kinds::{
    AUDIT_EVENTS, EVENTS, KEY_ACTIVITIES, KindName, QUOTA_GUARDS, QUOTA_SWEEPS, UPTIMES, USAGE_ENTRIES, USAGE_RECORDS,
};
use hanse_e2e::{Installation, REGIONS, memory_leak, wait_for_output};
use hanse_state::backup::format::BackupEntry;
use hanse_state::backup::{BackupReader, KeySpace};
use hanse_state::engine::RocksOptions;
use hanse_state::keys::kind_prefix;
use hanse_testkit::Run as _;
use hanse_testkit::blocking::eventually;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::time::{Duration, Instant};

const DEFAULT_SECONDS: u64 = 3600;
/// Prefix of every name that a round creates.
const MARKER: &str = "churn-";
/// The store class of each tenant cluster of a round.
const STORES: [&str; 2] = ["regional", "multi-region"];
const KEYS_PER_ROUND: u64 = 5;
/// The backups that are counted, with their flags. That of a regional group has key spaces, but not its registry.
const BACKUPS: [(&str, &str); 2] = [("management", ""), ("eu-local", "--store-group eu-local")];
/// The processes of a region, with the ports of their metrics.
pub(crate) const ROLES: [(&str, u16); 2] = [("server", 8447), ("agent", 8448)];
/// Tolerance for pooled connections. A leak of one descriptor per round exceeds it well within the hour.
const DESCRIPTOR_TOLERANCE: u64 = 8;
/// The memory that a round may add to a server, for the index of the records in [`RETAINED`], for the caches of lookups
/// and assertions, which take hours to fill and have no gauge, and for the allocator's pages that those pin.
const SERVER_KIB_PER_ROUND: u64 = 128;
/// The interval of the `expiry` controller, and a minute for its work.
const SWEEP: Duration = Duration::from_secs(660);

/// The records that outlive their object by design: the registry, the kind, how many a round may add, and for how long.
/// Tenant clusters are purged, so nothing may be retained for `hanse undelete`.
const RETAINED: [(&str, KindName, u64, Duration); 5] = [
    ("management", AUDIT_EVENTS, 200, Duration::MAX),
    // One per tenant cluster and one per node, and as many again if the round passes midnight.
    ("management", USAGE_RECORDS, 8, Duration::MAX),
    (
        "management",
        EVENTS,
        50,
        Duration::from_secs(3600).saturating_add(SWEEP),
    ),
    ("management", KEY_ACTIVITIES, KEYS_PER_ROUND, SWEEP),
    // The guard of a tenant cluster's pools is deleted after a number of revisions, not after a time.
    ("management", QUOTA_GUARDS, 2, Duration::MAX),
];

/// Amounts by process or registry, and by what is measured. For keys, that is their prefix.
type Levels = BTreeMap<(String, String), u64>;
/// RocksDB fills its memtables and its block cache up to fixed limits, and does not empty them when keys are deleted.
const ENGINE_CACHES: &str = "RocksDB's caches in MiB";
const DESCRIPTORS: &str = "file descriptors";
/// A purged key space leaves its fence, which rejects the writes of a host that returns.
const FENCES: &str = "fences of dropped key spaces";

fn level<'a>(levels: &'a mut Levels, owner: &str, what: &str) -> &'a mut u64 {
    levels.entry((owner.to_owned(), what.to_owned())).or_default()
}

fn run_round(site: &Installation, round: usize) -> Result<()> {
    let names = STORES.map(|store| format!("{MARKER}{round}-{store}"));
    let context = |name: &str| format!("hanse_{name}_default");
    for ((name, store), region) in names.iter().zip(STORES).zip(["eu", "us"]) {
        site.hanse(&format!(
            "create {name} --template gpu --region {region} --store {store}"
        ))?;
        site.hanse(&["connect", name])?;
        if store == "regional" {
            site.wait_for(&format!("hanse get {name} -o json | grep delegation"))?;
        }
        apply(site, &context(name), &gpu_pod("work", 1))?;
    }
    for (number, name) in (0..KEYS_PER_ROUND).zip(names.iter().cycle()) {
        let key = format!("{MARKER}{round}-{number}");
        let ann = site.as_user(&site.hanse(&["key", "create", &key, "--user", "ann"])?)?;
        ann.hanse(&["connect", name])?;
        eventually("a request with the key", || ann.kubectl(&context(name), "get pods"))?;
        site.hanse(&["key", "delete", &key, "--yes"])?;
    }
    for name in &names {
        wait_for_output("Running", || {
            site.kubectl(&context(name), "get pod work -o jsonpath={.status.phase}")
        })?;
        site.hanse(&format!("snapshot create {name} {MARKER}{round}"))?;
        site.hanse(&format!("snapshot delete {name} {MARKER}{round} --yes"))?;
    }
    // One node is released because it is empty, and the other with its tenant cluster.
    let emptied = &names[round % 2];
    let busy = &names[1 - round % 2];
    site.kubectl(&context(emptied), "delete pod work")?;
    site.hanse(&["delete", busy, "--purge", "--yes"])?;
    wait_for_output("0", || {
        Ok(items(&site.json(&["node", "list", emptied])?["claims"])
            .len()
            .to_string())
    })?;
    site.hanse(&["delete", emptied, "--purge", "--yes"]).map(drop)
}

/// Counts the keys of a registry in a backup, which also has the kinds that are not served. Returns the leftovers.
fn count_keys(site: &Installation, registry: &str, flags: &str, levels: &mut Levels) -> Result<Vec<String>> {
    site.hanse(&format!("backup create keys.backup --no-encrypt {flags}"))?;
    let file = File::open(site.scratch_path("keys.backup"))?;
    fs::remove_file(site.scratch_path("keys.backup"))?;
    let mut reader = BackupReader::new(file)?;
    let mut keys = Vec::new();
    let mut leftovers = Vec::new();
    let mut is_registry = false;
    while let Some(entry) = reader.next_entry()? {
        match entry {
            BackupEntry::Space(space, _) => is_registry = space == KeySpace::Registry,
            BackupEntry::Rows(rows) if is_registry => keys.extend(rows.keys.into_iter().map(|row| row.key)),
            BackupEntry::SpaceEnd(end) if end.dropped => *level(levels, registry, FENCES) += 1,
            BackupEntry::SpaceEnd(end) if !is_registry => leftovers.push(format!("{registry}: {end:?}")),
            BackupEntry::Group(_) | BackupEntry::Rows(_) | BackupEntry::SpaceEnd(_) => {}
        }
    }
    ensure!(
        !keys.is_empty() || registry != "management",
        "the backup lacks the registry"
    );
    for key in keys.iter().map(|key| String::from_utf8_lossy(key)) {
        let prefix = String::from_iter(key.split_inclusive('/').take(4));
        *level(levels, registry, &prefix) += 1;
        let is_retained =
            |(owner, kind, ..): &(&str, KindName, _, _)| *owner == registry && kind_prefix(kind) == prefix;
        if key.contains(MARKER) && !RETAINED.iter().any(is_retained) {
            leftovers.push(format!("{registry}: {key}"));
        }
    }
    Ok(leftovers)
}

pub(crate) fn count_descriptors(pid: i32) -> Result<u64> {
    let mut count = 0;
    for entry in fs::read_dir(format!("/proc/{pid}/fd"))? {
        // RocksDB keeps its tables open, up to a limit. The link to a deleted one has another ending, and counts.
        let target = fs::read_link(entry?.path()).unwrap_or_default();
        if target.extension().is_none_or(|ending| ending != "sst") {
            count += 1;
        }
    }
    Ok(count)
}

fn measure_descriptors(site: &Installation, role: &str, region: &str, levels: &mut Levels) -> Result<()> {
    let pid = site.process(role, region)?.pid;
    *level(levels, &format!("{role} {region}"), DESCRIPTORS) = count_descriptors(pid)?;
    Ok(())
}

pub(crate) fn scrape(site: &Installation, subnet: u8, port: u16) -> Result<String> {
    metrics::get(&format!("{}:{port}", site.ip(subnet, 1)), "/metrics", None)
}

/// Returns the size of the block cache, of the memtables that are being flushed, and of their successors.
fn engine_caches_limit_mib() -> u64 {
    let options = RocksOptions::default();
    (options.block_cache as u64 + 2 * options.max_wal) >> 20
}

/// Returns the size of RocksDB's caches, from the `metrics` of a server.
fn engine_caches_mib(metrics: &str) -> Result<u64> {
    let size = metrics
        .lines()
        .find_map(|line| line.strip_prefix("hanse_engine_cache_bytes "));
    Ok(size.context("the size of the caches is not exported")?.parse::<u64>()? >> 20)
}

/// Returns the memory of each process without its caches, in KiB.
fn sample_memory(site: &Installation) -> Result<BTreeMap<String, u64>> {
    let sample = |role: &str, region: &str, metrics: &str| {
        let pid = site.process(role, region)?.pid;
        memory_leak::sample_kib(&fs::read_to_string(format!("/proc/{pid}/status"))?, metrics)
    };

    let mut memory = BTreeMap::from([("load-balancer".to_owned(), sample("load-balancer", "", "")?)]);
    for (region, subnet) in REGIONS.into_iter().zip(1..) {
        for (role, port) in ROLES {
            let metrics = scrape(site, subnet, port)?;
            memory.insert(format!("{role} {region}"), sample(role, region, &metrics)?);
        }
    }
    Ok(memory)
}

/// Returns the current levels. Fails while a key, key space, metric series or process of a round remains.
fn measure(site: &Installation) -> Result<Levels> {
    let mut levels = Levels::new();
    let mut leftovers = Vec::new();
    measure_descriptors(site, "load-balancer", "", &mut levels)?;
    for (region, subnet) in REGIONS.into_iter().zip(1..) {
        for (role, port) in ROLES {
            measure_descriptors(site, role, region, &mut levels)?;
            let text = scrape(site, subnet, port)?;
            if role == "server" {
                *level(&mut levels, &format!("{role} {region}"), ENGINE_CACHES) = engine_caches_mib(&text)?;
            }
            let series = text
                .lines()
                .filter(|line| line.contains(MARKER) || line.contains("\"tenant/"));
            leftovers.extend(series.map(|line| format!("{role} {region}: {line}")));
        }
        leftovers.extend(site.tenant_processes(region)?.into_keys());
    }
    for (registry, flags) in BACKUPS {
        leftovers.extend(count_keys(site, registry, flags, &mut levels)?);
    }
    ensure!(leftovers.is_empty(), "left behind:\n{}", leftovers.join("\n"));
    Ok(levels)
}

/// Returns the growth that is by design, for rounds that ended at `ends`. `measurements` is how often `measure` ran.
fn expected_growth(ends: &[Instant], measurements: u64) -> Levels {
    let mut growth = Levels::new();
    for (registry, kind, per_round, retention) in RETAINED {
        let rounds = ends.iter().filter(|end| end.elapsed() < retention).count();
        *level(&mut growth, registry, &kind_prefix(&kind)) = per_round * rounds as u64;
    }
    // The first deletion of guards creates one object, and so does the first record of the uptime.
    for kind in [QUOTA_SWEEPS, UPTIMES] {
        *level(&mut growth, "management", &kind_prefix(&kind)) = 1;
    }
    // A region sends its watermark every 3 seconds, and the management group consumes those every 10.
    *level(&mut growth, "management", &kind_prefix(&USAGE_ENTRIES)) = 4;
    for (registry, _) in BACKUPS {
        *level(&mut growth, registry, FENCES) = ends.len() as u64;
        // The backups are audited.
        *level(&mut growth, "management", &kind_prefix(&AUDIT_EVENTS)) += 2 * measurements;
    }
    growth
}

/// Returns a table of the processes and of the prefixes that grew. It is an error if a level exceeds its limit.
fn compare(baseline: &Levels, current: &Levels, expected: &Levels) -> Result<String> {
    let mut lines = Vec::new();
    let mut has_leak = false;
    for (key @ (owner, what), &after) in current {
        let [before, growth] = [baseline, expected].map(|levels| levels.get(key).copied().unwrap_or(0));
        let tolerance = match what.as_str() {
            ENGINE_CACHES => engine_caches_limit_mib().saturating_sub(before),
            DESCRIPTORS => DESCRIPTOR_TOLERANCE,
            _ => 0,
        };
        let limit = before + growth + tolerance;
        has_leak |= after > limit;
        if after > before || tolerance > 0 {
            let verdict = if after > limit { "LEAK" } else { "ok" };
            lines.push(format!(
                "{verdict:<5}{owner:<15}{what:<48}{before} -> {after} (limit {limit})"
            ));
        }
    }
    ensure!(!has_leak, "\n{}", lines.join("\n"));
    Ok(lines.join("\n"))
}

#[test]
fn memory_descriptors_and_keys_return_to_their_level() -> Result<()> {
    let seconds = std::env::var("HANSE_CHURN_SECONDS").map_or(Ok(DEFAULT_SECONDS), |text| text.parse());
    let duration = Duration::from_secs(seconds.context("read HANSE_CHURN_SECONDS")?);

    // By default, mimalloc keeps free pages for a while, and they would count as used.
    let site = Installation::new()?;
    site.up_command("").env("MIMALLOC_PURGE_DELAY", "0").run()?;
    site.hanse("store-group create eu-local --region eu")?;
    // With quotas, tenant clusters have accounts, and the region has allowances.
    site.hanse("quota set pods=100 gpu.hanse.dev/l4=8")?;
    site.add_user("ann", "admin")?;
    run_round(&site, 0).context("warm-up round")?;
    let baseline = eventually("the end of the warm-up round", || measure(&site))?;

    // The warm-up round counts, because its usage and the activity of its keys are written with a delay.
    let started = Instant::now();
    let mut ends = vec![started];
    let mut samples = BTreeMap::<String, Vec<u64>>::new();
    while ends.len() <= memory_leak::MIN_SAMPLES || started.elapsed() < duration {
        let round = ends.len();
        run_round(&site, round).with_context(|| format!("round {round}"))?;
        ends.push(Instant::now());

        let memory = sample_memory(&site)?;
        println!("round {round} ended after {:.0?}, KiB: {memory:?}", started.elapsed());
        for (process, kib) in memory {
            samples.entry(process).or_default().push(kib);
        }
    }

    let mut measurements = 0;
    let table = eventually("the levels of the baseline", || {
        measurements += 1;
        compare(&baseline, &measure(&site)?, &expected_growth(&ends, measurements))
    })?;
    println!("{table}");

    let mut leaks = Vec::new();
    for (process, samples) in samples {
        let is_server = process.starts_with("server");
        let per_round_kib = if is_server { SERVER_KIB_PER_ROUND } else { 0 };
        match memory_leak::check(&samples, per_round_kib) {
            Ok(change) => println!("{process}, memory in KiB: {change}"),
            Err(error) => leaks.push(format!("{process}, memory in KiB: {error}")),
        }
    }
    ensure!(leaks.is_empty(), "{}", leaks.join("\n"));

    site.finish()
}
