//! The scenario `disasters`: applies the procedures of the runbook in random order to one installation, under writers.
//! See `docs/guides/chaos.md`.

mod plan;
mod procedures;
mod promise;
mod site;
mod tenant;

use std::time::Instant;

use anyhow::{Context as _, Result, bail};
use tokio::runtime::Runtime;

use crate::runner::{Signals, progress};
use plan::Disaster;
use procedures::Rehearsal;
use site::{Interruption, Site};

/// Options of [`run`].
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Seed of the order of the procedures, and of the servers that they hit.
    pub seed: u64,
    /// Number of times that each procedure is applied.
    pub rounds: u32,
    /// True if the files of a run that passes are kept too.
    pub keep_logs: bool,
}

/// Makes one run, and returns the violation that ended it, if any. Progress goes to standard error.
///
/// Once the installation is ready, a command of a guide that fails and a wait that times out are violations too.
///
/// # Errors
///
/// Returns an error if the installation cannot be prepared or removed, or if SIGINT or SIGTERM interrupts the run.
pub fn run(options: Options) -> Result<Option<String>> {
    let disasters = plan::disasters(options.seed, options.rounds);
    for (number, disaster) in (1..).zip(&disasters) {
        progress(&format!("disaster {number}: {disaster}"));
    }

    let runtime = Runtime::new().context("start the async runtime")?;
    let interruption = listen_for_signals(&runtime)?;

    progress("starting three regions");
    let site = Site::up(interruption.clone())?;
    let mut rehearsal = Rehearsal::prepare(&site, &runtime).context("prepare the installation")?;
    let outcome = rehearse_all(&mut rehearsal, &disasters);
    runtime.shutdown_background();

    if let Some(reason) = interruption.get() {
        bail!("{reason}");
    }
    // Otherwise, dropping the site stops its processes, and prints where its files are.
    if outcome.is_ok() && !options.keep_logs {
        site.finish().context("remove the installation")?;
    }
    Ok(outcome.err().map(|violation| format!("{violation:#}")))
}

fn listen_for_signals(runtime: &Runtime) -> Result<Interruption> {
    let _entered = runtime.enter();
    let mut signals = Signals::listen()?;

    let interruption = Interruption::default();
    let reason = interruption.clone();
    runtime.spawn(async move {
        if let Err(error) = signals.guard(std::future::pending::<Result<()>>()).await {
            reason.get_or_init(|| error.to_string());
        }
    });
    Ok(interruption)
}

fn rehearse_all(rehearsal: &mut Rehearsal<'_>, disasters: &[Disaster]) -> Result<()> {
    for (number, disaster) in (1..).zip(disasters) {
        let title = format!("disaster {number} of {}, {disaster}", disasters.len());
        progress(&title);

        let started = Instant::now();
        rehearsal.rehearse(*disaster).context(title)?;
        progress(&format!("  passed after {:.0?}", started.elapsed()));
    }
    Ok(())
}
