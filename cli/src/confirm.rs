//! The one rule of destructive commands: show what is lost, ask, and accept `--yes`.

use crate::app::App;
use crate::output::table::sanitize;
use clap::Args;
use hanse_local::error::{Error, Result};
use std::fmt::Display;

/// Maximum number of confirmations of one request whose loss keeps changing.
const MAX_CONFIRMATIONS: usize = 5;

/// The `--yes` flag.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct ConfirmArgs {
    /// Do not ask before data, machines, running work or protection against failures are lost
    #[arg(short, long)]
    pub(crate) yes: bool,
}

impl ConfirmArgs {
    /// Fails unless the flag is set, or the user reads `warning` and types the `name` of the object.
    pub(crate) fn ask(self, app: &App, warning: &str, noun: &str, name: &str) -> Result<()> {
        if self.yes {
            return Ok(());
        }
        app.output.confirm(warning, noun, name)
    }

    /// Like [`Self::ask`], but shows `warning` even if the flag is set.
    pub(crate) fn show_and_ask(self, app: &App, warning: &str, noun: &str, name: &str) -> Result<()> {
        if self.yes {
            app.output.note(warning);
        }
        self.ask(app, warning, noun, name)
    }

    /// Sends a request with an empty confirmation code. If the server refuses it because of a loss, shows that, asks,
    /// and sends it again with the server's code. `kind` is the noun for the object `name`.
    pub(crate) async fn send<T, F: Future<Output = Result<T>>>(
        self,
        app: &App,
        kind: impl Display,
        name: &str,
        request: impl Fn(String) -> F,
    ) -> Result<T> {
        let mut result = request(String::new()).await;
        for _ in 0..MAX_CONFIRMATIONS {
            let Some(refusal) = result.as_ref().err().and_then(Error::refusal).cloned() else {
                break;
            };
            let warning = with_losses(&format!("{kind} {name} can lose:"), &refusal.losses);
            self.show_and_ask(app, &warning, &kind.to_string(), name)?;
            result = request(refusal.code).await;
        }
        result
    }

    /// Returns the flag for a command that may be a dry run, which shows the loss and does not ask.
    pub(crate) const fn or(self, dry_run: bool) -> Self {
        Self {
            yes: self.yes || dry_run,
        }
    }
}

/// Returns `heading`, followed by one line for each loss.
pub(crate) fn with_losses(heading: &str, losses: &[String]) -> String {
    let lines = losses.iter().map(|loss| sanitize(loss.clone()));
    lines.fold(heading.to_owned(), |text, line| format!("{text}\n  - {line}"))
}
