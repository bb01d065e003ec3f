//! Progress reporting: one line per step with its duration. The line is redrawn on a terminal and appended otherwise.

use super::Output;
use hanse_base::clock::SharedClock;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use std::time::Duration;

pub(crate) use hanse_api::duration::age;

/// Refresh interval of the spinner.
const TICK: Duration = Duration::from_millis(120);

/// A step in progress. If it is dropped without [`Step::done`], it is shown as failed.
pub(crate) struct Step {
    name: String,
    output: Output,
    clock: SharedClock,
    started: Duration,
    bar: Option<ProgressBar>,
    last_status: String,
    finished: bool,
}

impl Step {
    /// Starts a step called `name`.
    pub(crate) fn start(output: Output, clock: &SharedClock, name: &str) -> Self {
        let bar = output.interactive.then(|| {
            let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr());
            if let Ok(style) = ProgressStyle::with_template("  {spinner} {msg} {elapsed}") {
                bar.set_style(style);
            }
            bar.set_message(name.to_owned());
            bar.enable_steady_tick(TICK);
            bar
        });
        Self {
            name: name.to_owned(),
            output,
            clock: clock.clone(),
            started: clock.mono(),
            bar,
            last_status: String::new(),
            finished: false,
        }
    }

    /// Shows what the step is waiting for. A repeated status is shown only once.
    pub(crate) fn set_status(&mut self, status: &str) {
        if status.is_empty() || status == self.last_status {
            return;
        }
        status.clone_into(&mut self.last_status);
        match &self.bar {
            Some(bar) => bar.set_message(format!("{}: {status}", self.name)),
            None => eprintln!("  {}: {status}", self.name),
        }
    }

    /// Finishes the step successfully, with a short description of the outcome.
    pub(crate) fn done(mut self, outcome: &str) {
        self.finish(true, outcome);
    }

    /// Returns the step's clock.
    pub(crate) const fn clock(&self) -> &SharedClock {
        &self.clock
    }

    /// Returns the time since the step started.
    pub(crate) fn elapsed(&self) -> Duration {
        self.clock.mono().saturating_sub(self.started)
    }

    fn finish(&mut self, success: bool, outcome: &str) {
        self.finished = true;
        if let Some(bar) = self.bar.take() {
            bar.finish_and_clear();
        }
        let paint = self.output.err;
        let mark = if success { paint.green("✓") } else { paint.red("✗") };
        let time = paint.dim(&format!("({})", format_duration(self.elapsed())));
        let colon = if outcome.is_empty() { "" } else { ": " };
        eprintln!("  {mark} {}{colon}{outcome} {time}", self.name);
    }
}

impl Drop for Step {
    fn drop(&mut self) {
        if !self.finished {
            let last_status = std::mem::take(&mut self.last_status);
            self.finish(false, &last_status);
        }
    }
}

/// Formats a duration for display.
pub(crate) fn format_duration(duration: Duration) -> String {
    if duration < Duration::from_secs(100) {
        format!("{:.1} s", duration.as_secs_f64())
    } else {
        format!("{} min {:02} s", duration.as_secs() / 60, duration.as_secs() % 60)
    }
}

/// Formats a size in MiB, with one decimal.
pub(crate) fn format_mib(bytes: u64) -> String {
    format!("{}.{} MiB", bytes >> 20, ((bytes & 0xf_ffff) * 10) >> 20)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_durations_and_ages() {
        assert_eq!(format_duration(Duration::from_millis(1234)), "1.2 s");
        assert_eq!(format_duration(Duration::from_secs(125)), "2 min 05 s");
        assert_eq!(age(Duration::from_secs(90)), "90s");
        assert_eq!(age(Duration::from_secs(180)), "3m");
        assert_eq!(age(Duration::from_secs(10_800)), "3h");
        assert_eq!(age(Duration::from_secs(200_000)), "2d");
    }
}
