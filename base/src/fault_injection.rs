//! Test-only switches for the chaos tests: planted bugs, clock skew, a slow disk, other releases, and a journal.
//!
//! Planted bugs need the Cargo feature `planted-bugs`, which only `cargo xtask e2e checkers` turns on. The other
//! switches need `debug_assertions`. Without these, every function here returns a constant and reads neither the
//! environment nor a file. A process logs its active switches when it starts.
//!
//! Clock skew and disk delay can change while the process runs. Their variables name a file that contains a number of
//! milliseconds. A missing or malformed file means zero.

use parking_lot::Mutex;
use std::fmt;
use std::fs::{File, OpenOptions};
use std::io::Write as _;
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

/// Environment variable with a comma-separated list of [`Bug`] names.
pub const PLANTED_BUG_VARIABLE: &str = "HANSE_PLANTED_BUG";
/// Environment variable with the path of the file that holds the offset of the wall clock, which may be negative.
pub const CLOCK_SKEW_VARIABLE: &str = "HANSE_CLOCK_SKEW_FILE";
/// Environment variable with the path of the file that holds the time added to each sync of the storage engine.
pub const DISK_DELAY_VARIABLE: &str = "HANSE_DISK_DELAY_FILE";
/// Environment variable with the path of the file that [`journal`] appends to. Processes may share it.
pub const JOURNAL_VARIABLE: &str = "HANSE_JOURNAL_FILE";
/// Environment variable with the version that a server or an agent reports instead of its own.
pub const VERSION_VARIABLE: &str = "HANSE_SIMULATED_VERSION";
/// Environment variable with the highest feature level that a server supports, instead of its own.
pub const FEATURE_LEVEL_VARIABLE: &str = "HANSE_SIMULATED_FEATURE_LEVEL";

/// Whether this build has the switches.
const ENABLED: bool = cfg!(debug_assertions);
/// Longest time until a process notices a change of a file.
const RELOAD_INTERVAL: Duration = Duration::from_millis(100);

/// A bug that a test can plant, to prove that a checker catches it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A linearizable read returns stale data.
    StaleRead,
    /// A write is acknowledged but not stored.
    LostWrite,
    /// A watch omits an event.
    SkippedWatchEvent,
    /// The previous host of a tenant can still write its store.
    NoFence,
    /// A key space accepts writes after a migration has sealed it.
    NoSeal,
    /// Concurrent requests can exceed a quota.
    QuotaRace,
    /// An allowance is used elsewhere as soon as it is recalled, before the region has returned it.
    EarlyReclaim,
    /// The owner of a tenant cluster changes while its region still admits pods for the previous one.
    OwnerChangeInRegion,
    /// An allotment can reach a region after the tenant cluster that it was meant for has left.
    LateAllotment,
    /// A region carries out a sleep without checking again what it would lose.
    UncheckedSleep,
    /// A placement creates a key space before it has committed the choice of its store group.
    UncommittedPlacement,
    /// A migration cannot be aborted while its target is down.
    AbortNeedsTarget,
    /// A tenant cluster takes a patch release without a period of notice.
    NoNotice,
    /// Resealing misses the copies of keys in the key spaces of tenant clusters.
    SkippedKeyCopies,
    /// A promoted standby gets the controllers although its predecessor is not fenced.
    UnfencedPromotion,
    /// A standby that was removed can still write.
    UnfencedStandby,
    /// The revocation of a standby's agent does not replace the keys that it had.
    UnrotatedStandbyKeys,
    /// A restore to a point in time includes the changes after that time.
    LaterChanges,
    /// A restore to a point in time has only the snapshot.
    NoChanges,
    /// The status lists times before the start of the history.
    UnarchivedTime,
    /// A tenant cluster counts as up until its status shows that its host is lost.
    UnrecordedHostLoss,
    /// A store group without a quorum causes no incident.
    UnrecordedQuorumLoss,
    /// A sleeping tenant cluster counts as down.
    SleepAsOutage,
    /// A recorded outage never ends.
    EndlessOutage,
    /// A machine outlives the object that claimed it.
    LeakedMachine,
    /// An audit event does not link to its predecessor.
    BrokenAuditChain,
    /// The system does not converge after the faults are healed.
    NoConvergence,
}

impl Bug {
    /// Returns the name in [`PLANTED_BUG_VARIABLE`], which is that of the variant.
    pub const fn name(self) -> &'static str {
        match self {
            Self::StaleRead => "StaleRead",
            Self::LostWrite => "LostWrite",
            Self::SkippedWatchEvent => "SkippedWatchEvent",
            Self::NoFence => "NoFence",
            Self::NoSeal => "NoSeal",
            Self::QuotaRace => "QuotaRace",
            Self::EarlyReclaim => "EarlyReclaim",
            Self::OwnerChangeInRegion => "OwnerChangeInRegion",
            Self::LateAllotment => "LateAllotment",
            Self::UncheckedSleep => "UncheckedSleep",
            Self::UncommittedPlacement => "UncommittedPlacement",
            Self::AbortNeedsTarget => "AbortNeedsTarget",
            Self::NoNotice => "NoNotice",
            Self::SkippedKeyCopies => "SkippedKeyCopies",
            Self::UnfencedPromotion => "UnfencedPromotion",
            Self::UnfencedStandby => "UnfencedStandby",
            Self::UnrotatedStandbyKeys => "UnrotatedStandbyKeys",
            Self::LaterChanges => "LaterChanges",
            Self::NoChanges => "NoChanges",
            Self::UnarchivedTime => "UnarchivedTime",
            Self::UnrecordedHostLoss => "UnrecordedHostLoss",
            Self::UnrecordedQuorumLoss => "UnrecordedQuorumLoss",
            Self::SleepAsOutage => "SleepAsOutage",
            Self::EndlessOutage => "EndlessOutage",
            Self::LeakedMachine => "LeakedMachine",
            Self::BrokenAuditChain => "BrokenAuditChain",
            Self::NoConvergence => "NoConvergence",
        }
    }

    #[cfg(any(test, feature = "planted-bugs"))]
    fn is_listed_in(self, list: &str) -> bool {
        list.split(',').any(|name| name.trim() == self.name())
    }
}

/// Returns true if [`PLANTED_BUG_VARIABLE`] lists `bug`. The variable is read once.
#[cfg(feature = "planted-bugs")]
pub fn planted(bug: Bug) -> bool {
    static LIST: LazyLock<String> = LazyLock::new(|| std::env::var(PLANTED_BUG_VARIABLE).unwrap_or_default());
    ENABLED && bug.is_listed_in(&LIST)
}

/// Returns false, because this build has no planted bugs.
#[cfg(not(feature = "planted-bugs"))]
pub const fn planted(_bug: Bug) -> bool {
    false
}

/// Logs a warning for each switch that this build has and that the environment sets.
pub fn log_active_switches() {
    let variables = [
        // `cargo xtask dist` rejects a binary that contains this name.
        #[cfg(feature = "planted-bugs")]
        PLANTED_BUG_VARIABLE,
        CLOCK_SKEW_VARIABLE,
        DISK_DELAY_VARIABLE,
        JOURNAL_VARIABLE,
        VERSION_VARIABLE,
        FEATURE_LEVEL_VARIABLE,
    ];
    for variable in variables {
        if ENABLED && let Some(value) = std::env::var_os(variable) {
            let value = value.display();
            tracing::warn!(variable, %value, "fault injection is active; unset this variable unless this is a test");
        }
    }
}

/// Returns the value of [`VERSION_VARIABLE`], which is read once.
pub(crate) fn simulated_version() -> Option<&'static str> {
    static VERSION: LazyLock<Option<String>> = LazyLock::new(|| std::env::var(VERSION_VARIABLE).ok());
    if ENABLED { VERSION.as_deref() } else { None }
}

/// Returns the value of [`FEATURE_LEVEL_VARIABLE`], which is read once.
pub fn simulated_feature_level() -> Option<u32> {
    static LEVEL: LazyLock<Option<u32>> = LazyLock::new(|| std::env::var(FEATURE_LEVEL_VARIABLE).ok()?.parse().ok());
    if ENABLED { *LEVEL } else { None }
}

/// Appends a line to the file that [`JOURNAL_VARIABLE`] names, if it is set. The journal gives the checkers facts that
/// no API shows, such as the host epoch of each write.
pub fn journal(line: fmt::Arguments<'_>) {
    static JOURNAL: LazyLock<Option<File>> = LazyLock::new(|| {
        let path = std::env::var_os(JOURNAL_VARIABLE)?;
        let opened = OpenOptions::new().create(true).append(true).open(path);
        opened
            .inspect_err(|error| tracing::warn!(%error, "cannot open the test journal"))
            .ok()
    });
    // A line is written in one call, so that the lines of different processes do not mix.
    if ENABLED
        && let Some(mut file) = JOURNAL.as_ref()
        && let Err(error) = file.write_all(format!("{line}\n").as_bytes())
    {
        tracing::warn!(%error, "cannot write to the test journal");
    }
}

/// Returns the offset of the wall clock in milliseconds.
pub(crate) fn clock_skew_millis() -> i64 {
    static SKEW: LazyLock<Option<Setting>> = LazyLock::new(|| Setting::from_variable(CLOCK_SKEW_VARIABLE));
    if !ENABLED {
        return 0;
    }
    SKEW.as_ref().map_or(0, |skew| skew.get(Instant::now()))
}

/// Blocks the thread for as long as a sync of a slow disk would.
pub fn delay_disk_sync() {
    static DELAY: LazyLock<Option<Setting>> = LazyLock::new(|| Setting::from_variable(DISK_DELAY_VARIABLE));
    if ENABLED
        && let Some(delay) = DELAY.as_ref()
        && let Ok(millis @ 1..) = u64::try_from(delay.get(Instant::now()))
    {
        std::thread::sleep(Duration::from_millis(millis));
    }
}

/// A number in a file that another process changes.
struct Setting {
    path: PathBuf,
    /// Time and result of the last read.
    cached: Mutex<Option<(Instant, i64)>>,
}

impl Setting {
    fn new(path: PathBuf) -> Self {
        let cached = Mutex::new(None);
        Self { path, cached }
    }

    fn from_variable(name: &str) -> Option<Self> {
        std::env::var_os(name).map(|path| Self::new(path.into()))
    }

    fn get(&self, now: Instant) -> i64 {
        let mut cached = self.cached.lock();
        match *cached {
            Some((read_at, value)) if now.duration_since(read_at) < RELOAD_INTERVAL => value,
            Some(_) | None => {
                let text = std::fs::read_to_string(&self.path).unwrap_or_default();
                let value = text.trim().parse().unwrap_or(0);
                *cached = Some((now, value));
                value
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_bugs_are_planted() {
        for (list, listed) in [
            ("", false),
            ("NoFence", true),
            ("StaleRead, NoFence", true),
            ("NoFences", false),
        ] {
            assert_eq!(Bug::NoFence.is_listed_in(list), listed, "{list}");
        }
    }

    #[test]
    fn setting_follows_its_file() {
        let dir = tempfile::tempdir().unwrap();
        let setting = Setting::new(dir.path().join("skew"));
        let start = Instant::now();
        assert_eq!(setting.get(start), 0);
        std::fs::write(&setting.path, "-2500\n").unwrap();
        assert_eq!(setting.get(start), 0);
        assert_eq!(setting.get(start + RELOAD_INTERVAL), -2500);
    }
}
