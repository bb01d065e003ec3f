//! Slows down the disk for one process, using the kernel's block I/O throttle (cgroup v1 `blkio`).
//!
//! The limit is calibrated so that an fdatasync takes a chosen multiple of its normal time. The throttle applies to I/O
//! that the process submits itself, which includes synced writes but not the file system's journal writes. It admits
//! writes in slices of up to 100 ms. The first writes of a slice are fast and the rest wait, so only means are
//! compared.

use anyhow::{Context as _, Result, ensure};
use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const CONTROLLER: &str = "/sys/fs/cgroup/blkio";
const IOPS_LIMIT_FILE: &str = "blkio.throttle.write_iops_device";
/// Warm-up and measurement times. Each covers several throttle slices.
const WARM_UP: Duration = Duration::from_millis(500);
const MEASURE_TIME: Duration = Duration::from_secs(1);
/// Maximum number of calibration rounds.
const CALIBRATION_ROUNDS: usize = 5;
/// Payload of one write, about the size of a log entry.
const ENTRY: [u8; 512] = [7; 512];

/// A cgroup with a throttled disk. Dropping it moves its processes back to the root cgroup.
#[derive(Debug)]
pub(super) struct SlowDisk {
    group: PathBuf,
    /// Mean fdatasync latency without the throttle.
    pub baseline_sync: Duration,
    /// Mean fdatasync latency with the throttle.
    pub slow_sync: Duration,
}

impl SlowDisk {
    /// Creates a cgroup in which syncs on the device of `dir` take `factor` times as long. Returns `None` if throttling
    /// is unavailable for this device or user.
    ///
    /// # Errors
    ///
    /// Returns an error if a measurement fails or the throttle achieves less than half of `factor`.
    pub(super) fn new(dir: &Path, factor: f64) -> Result<Option<Self>> {
        let group = Path::new(CONTROLLER).join(format!("hanse-{}", std::process::id()));
        let device = fs::metadata(dir).context("stat the data directory")?.dev();
        let device = format!("{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
        if !Path::new(CONTROLLER).join(IOPS_LIMIT_FILE).exists() || fs::create_dir(&group).is_err() {
            return Ok(None);
        }

        let mut disk = Self {
            group,
            baseline_sync: Duration::ZERO,
            slow_sync: Duration::ZERO,
        };

        let baseline = measure(dir, None)?;
        disk.baseline_sync = baseline;
        let target = baseline.as_secs_f64() * factor;
        let mut limit = 1.0 / target;
        for _ in 0..CALIBRATION_ROUNDS {
            #[expect(
                clippy::cast_possible_truncation,
                clippy::cast_sign_loss,
                reason = "small and positive"
            )]
            let iops = limit.clamp(1.0, 1e6) as u64;
            // The file system may not be on a block device that the kernel can throttle.
            if fs::write(disk.group.join(IOPS_LIMIT_FILE), format!("{device} {iops}")).is_err() {
                return Ok(None);
            }

            disk.slow_sync = measure(dir, Some(&disk.group))?;
            let ratio = disk.slow_sync.as_secs_f64() / target;
            if (0.8..1.25).contains(&ratio) {
                return Ok(Some(disk));
            }
            limit *= ratio;
        }

        let slow = disk.slow_sync;
        let reached = slow.as_secs_f64() / baseline.as_secs_f64();
        ensure!(
            reached > factor / 2.0,
            "the throttle only raised the sync latency from {baseline:?} to {slow:?}"
        );
        Ok(Some(disk))
    }

    /// Moves process `pid` into the throttled cgroup.
    ///
    /// # Errors
    ///
    /// Returns an error if the cgroup cannot be written.
    pub(super) fn add_process(&self, pid: u32) -> Result<()> {
        fs::write(self.group.join("cgroup.procs"), pid.to_string()).context("limit a member's disk")
    }
}

impl Drop for SlowDisk {
    fn drop(&mut self) {
        let members = fs::read_to_string(self.group.join("tasks")).unwrap_or_default();
        for task in members.lines() {
            // The task may have exited.
            fs::write(Path::new(CONTROLLER).join("tasks"), task).ok();
        }
        if let Err(error) = fs::remove_dir(&self.group) {
            eprintln!("{}: {error}", self.group.display());
        }
    }
}

/// Measures the mean fdatasync latency of a thread in `group`.
fn measure(dir: &Path, group: Option<&Path>) -> Result<Duration> {
    let file = tempfile::NamedTempFile::new_in(dir).context("create a temporary file")?;
    let thread = std::thread::scope(|scope| {
        let measuring = scope.spawn(|| {
            if let Some(group) = group {
                let thread_id = fs::read_link("/proc/thread-self").context("find this thread")?;
                let thread_id = thread_id.file_name().unwrap_or_default().to_string_lossy().into_owned();
                fs::write(group.join("tasks"), thread_id).context("limit this thread's disk")?;
            }
            mean_sync_latency(file.as_file())
        });
        measuring.join()
    });
    thread.map_err(|_| anyhow::anyhow!("the measuring thread failed"))?
}

fn mean_sync_latency(mut file: &File) -> Result<Duration> {
    let mut sync_for = |time: Duration| {
        let started = Instant::now();
        let mut count = 0_u32;
        while count == 0 || started.elapsed() < time {
            file.write_all(&ENTRY).context("write the probe file")?;
            file.sync_data().context("sync the probe file")?;
            count += 1;
        }
        anyhow::Ok(started.elapsed() / count)
    };
    sync_for(WARM_UP)?;
    sync_for(MEASURE_TIME)
}
