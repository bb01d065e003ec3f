//! `hanse snapshot restore --namespace`: previews and restores one namespace of a running tenant cluster.

use crate::app::App;
use crate::client::ManagementClient;
use crate::confirm::ConfirmArgs;
use crate::output::Format;
use crate::output::progress::Step;
use crate::output::table::Table;
use crate::tenant::Instance;
use hanse_api::services::namespace_restore::{
    NamespaceRestore, NamespaceRestoreRequest, Outcome, SUBRESOURCE, TIMEOUT,
};
use hanse_local::error::{Error, Result};
use std::time::Duration;

/// Time that a request may take beyond the server's own limit, so that the server's error arrives.
const TIMEOUT_MARGIN: Duration = Duration::from_secs(180);

/// The restore that the user has asked for.
pub(super) struct NamespaceCommand<'a> {
    pub(super) project: &'a str,
    pub(super) tenant: &'a str,
    pub(super) request: NamespaceRestoreRequest,
    pub(super) dry_run: bool,
    pub(super) confirm: ConfirmArgs,
    pub(super) format: Format,
}

impl NamespaceCommand<'_> {
    /// Shows the preview and asks, unless the user has confirmed already, and restores the namespace.
    pub(super) async fn run(mut self, app: &App) -> Result<()> {
        if self.dry_run {
            let preview = self.send(app, true).await?;
            return self.show(app, &preview);
        }

        if !self.confirm.yes {
            let preview = self.send(app, true).await?;
            if preview.count(Outcome::Create) + preview.count(Outcome::Overwrite) == 0 {
                self.show(app, &preview)?;
                return require_success(&preview);
            }

            app.output
                .note(table(&preview, self.format).render(app.output.err).trim_end());
            show_warnings(app, &preview);
            self.confirm
                .ask(app, &summary(&preview, self.format), "namespace", &preview.namespace)?;

            // A snapshot that has completed meanwhile must not replace the one that was shown.
            if self.request.at.is_none() {
                self.request.snapshot = preview.snapshot;
            }
        }

        let restored = self.send(app, false).await?;
        self.show(app, &restored)?;
        require_success(&restored)
    }

    async fn send(&self, app: &App, dry_run: bool) -> Result<NamespaceRestore> {
        let management = ManagementClient::new(app.management()?.http().with_timeout(TIMEOUT + TIMEOUT_MARGIN));
        let tenant = Instance::tenant(&management, self.project, self.tenant).path();
        let (query, activity) = if dry_run {
            ("?dryRun=All", "comparing")
        } else {
            ("", "restoring")
        };

        // A repetition needs the exact time, and a duration in `--at` would mean a later one.
        let time = self.request.at.map(|at| format!(" as of {at}")).unwrap_or_default();
        let name = format!("{activity} namespace {}{time}", self.request.namespace);
        let step = Step::start(app.output, &app.clock, &name);
        let url = format!("{tenant}/{SUBRESOURCE}{query}");
        let result: NamespaceRestore = management.call(url, &self.request).await?;
        step.done("");
        Ok(result)
    }

    fn show(&self, app: &App, result: &NamespaceRestore) -> Result<()> {
        let table = table(result, self.format).or_note("nothing is missing or differs");
        app.output.list(self.format, result, &table)?;
        app.output.note(&summary(result, self.format));
        show_warnings(app, result);
        Ok(())
    }
}

/// Returns the table of objects. Only the wide one has those that need no attention.
fn table(result: &NamespaceRestore, format: Format) -> Table {
    let shown = result.objects.iter().filter(|object| {
        matches!(format, Format::Wide) || !matches!(object.outcome, Outcome::Unchanged | Outcome::LeftOut)
    });
    Table::of(&["KIND", "NAME", "OUTCOME", "NOTE"], shown, |object| {
        vec![
            object.kind.clone(),
            object.name.clone(),
            object.outcome.to_string(),
            object.message.clone(),
        ]
    })
}

fn summary(result: &NamespaceRestore, format: Format) -> String {
    let source = match result.at {
        Some(at) => format!("as of {at}"),
        None => format!("from snapshot {}", result.snapshot),
    };
    let [create, overwrite, failed] = if result.dry_run {
        ["to create", "to overwrite", "cannot be restored"]
    } else {
        ["created", "overwritten", "failed"]
    };
    let left_out = if matches!(format, Format::Table) {
        "left out (-o wide says why)"
    } else {
        "left out"
    };

    let mut counts = Vec::new();
    for (outcome, text) in [
        (Outcome::Create, create),
        (Outcome::Overwrite, overwrite),
        (Outcome::Failed, failed),
        (Outcome::Differs, "changed since and kept (--overwrite replaces them)"),
        (Outcome::Unchanged, "unchanged"),
        (Outcome::LeftOut, left_out),
    ] {
        let count = result.count(outcome);
        if count > 0 {
            counts.push(format!("{count} {text}"));
        }
    }
    format!("namespace {} {source}: {}", result.namespace, counts.join(", "))
}

fn show_warnings(app: &App, result: &NamespaceRestore) {
    for warning in &result.warnings {
        app.output.warn(warning);
    }
}

fn require_success(result: &NamespaceRestore) -> Result<()> {
    match result.count(Outcome::Failed) {
        0 => Ok(()),
        failed => Err(Error::failed(format!("{failed} of the objects cannot be restored"))
            .with_hint("remove the causes in their notes, and repeat the command")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn wide_output_is_not_told_to_be_wide() {
        let object = json!({ "apiVersion": "v1", "kind": "Pod", "name": "a", "outcome": Outcome::LeftOut });
        let result: NamespaceRestore = serde_json::from_value(json!({ "objects": [object] })).unwrap();

        assert!(summary(&result, Format::Table).ends_with("1 left out (-o wide says why)"));
        assert!(summary(&result, Format::Wide).ends_with("1 left out"));
    }
}
