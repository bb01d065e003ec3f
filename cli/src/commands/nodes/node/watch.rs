//! `hanse node list TENANT`: shows the nodes of a tenant cluster, and follows their changes.

use super::catalog::{self, ScopeArgs};
use super::overview::{Entry, Overview};
use crate::app::App;
use crate::client::ManagementClient;
use crate::client::watch::Changes;
use crate::duration::parse_timeout;
use crate::flags;
use crate::output::Format;
use crate::output::progress::format_duration;
use crate::output::style::Painter;
use crate::output::table::sanitize;
use crate::tenant::Instance;
use clap::Args;
use hanse_api::nodes::{NodeClaim, NodePoolSet};
use hanse_local::error::{Error, ErrorClass, Result};
use std::time::Duration;

/// Minimum interval between two reads of a watch.
const MIN_READ_INTERVAL: Duration = Duration::from_secs(1);
/// Time for which a watch keeps trying while no server responds.
const MAX_OUTAGE: Duration = Duration::from_secs(120);

/// Options of `node list`.
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Name of a tenant cluster [default: list all claims, including standalone machines]
    #[arg(value_name = flags::TENANT, value_parser = flags::parse_name, conflicts_with = "all_projects")]
    tenant: Option<String>,
    #[command(flatten)]
    scope: ScopeArgs,
    /// Print changes until the tenant cluster has released its last node, and no pod waits for one
    #[arg(short, long, requires = "tenant")]
    watch: bool,
    /// Keep watching after that
    #[arg(long, requires = "watch")]
    forever: bool,
    /// Maximum time to watch, such as 90s or 5m [default: no limit]
    #[arg(long, requires = "watch", value_name = "TIME", value_parser = parse_timeout)]
    timeout: Option<Duration>,
}

/// Runs `hanse node list`.
pub(super) async fn list(app: &App, args: &ListArgs) -> Result<()> {
    let Some(name) = &args.tenant else {
        return catalog::claims(app, &args.scope).await;
    };

    let management = app.management()?;
    let format = args.scope.output.output;
    let instance = Instance::tenant(&management, &args.scope.project.project, name)
        .require()
        .await?;
    let overview = Overview::load(&management, &args.scope.project.project, name).await?;

    if format == Format::Name {
        app.output.print_document(format, &overview.claims)?;
    } else if !app.output.print_document(format, &overview)? {
        let tables = overview.render(app.clock.wall(), format == Format::Wide, app.output.out);
        app.output.print(&tables)?;
        if instance.status.is_asleep() {
            app.output
                .note(&format!("{name} is asleep, so its pools have no nodes"));
        } else if tables.is_empty() {
            app.output.note(&format!(
                "{name} has no node pools; declare them in privateNodes.autoNodes, as the template gpu does"
            ));
        }
    }
    crate::partition::warn_about(app, [&*instance.status.store]);

    if args.watch {
        watch(app, &management, args, name, overview).await?;
    }
    Ok(())
}

async fn watch(
    app: &App,
    management: &ManagementClient,
    args: &ListArgs,
    name: &str,
    mut shown: Overview,
) -> Result<()> {
    let start = app.clock.mono();
    let until = if args.forever || shown.has_static_nodes() {
        ""
    } else if shown.is_idle() {
        ", which has no nodes and no pods that wait for one"
    } else {
        " until it has released its last node"
    };
    app.output.note(&format!("\nwatching {name}{until}; Ctrl-C stops"));

    let project = &args.scope.project.project;
    let claims = management.api::<NodeClaim>().project(project).watch_path(None);
    let pools = management.api::<NodePoolSet>().project(project).watch_path(Some(name));
    let mut changes = Changes::new(vec![claims, pools], MIN_READ_INTERVAL);

    let format = args.scope.output.output;
    let mut had_nodes = false;
    let mut outage_since = None;
    loop {
        had_nodes |= !shown.claims.is_empty();
        if had_nodes && shown.is_idle() && !args.forever {
            app.output.note(&format!("{name} has no nodes left"));
            return Ok(());
        }

        if let Some(timeout) = args.timeout.filter(|timeout| app.clock.mono() >= start + *timeout) {
            let message = format!("stopped watching {name} after {}", format_duration(timeout));
            let hint = format!("run `hanse node list {name} --project {project}` for its state");
            return Err(Error::new(ErrorClass::TimedOut, message).with_hint(hint));
        }

        let left = args
            .timeout
            .map(|limit| (start + limit).saturating_sub(app.clock.mono()));
        changes.next(management.http(), left.unwrap_or(Duration::MAX)).await;

        let loaded = reload(management, project, name, &shown).await;
        let now = app.clock.mono();
        let current = match loaded {
            Ok(current) => current,
            Err(error) if error.kind().retryable() && now < outage_since.unwrap_or(now) + MAX_OUTAGE => {
                if outage_since.is_none() {
                    app.output.note(&format!("{error}; trying again"));
                    outage_since = Some(now);
                }
                changes.close();
                continue;
            }
            Err(error) => return Err(error),
        };
        outage_since = None;

        if !matches!(format, Format::Json | Format::Yaml) {
            for entry in current.changes_since(&shown) {
                app.output
                    .line(&line(now.saturating_sub(start), entry, app.output.out))?;
            }
        } else if current != shown {
            if format == Format::Yaml {
                app.output.print("---\n")?;
            }
            app.output.print_document(format, &current)?;
        }
        shown = current;
    }
}

/// Reads the current state. It fails if the tenant cluster is gone, unless the release of nodes remains to be shown.
async fn reload(management: &ManagementClient, project: &str, name: &str, shown: &Overview) -> Result<Overview> {
    if shown.claims.is_empty() {
        Instance::tenant(management, project, name).require().await?;
    }
    Overview::load(management, project, name).await
}

fn line(elapsed: Duration, entry: Entry, paint: Painter) -> String {
    let minutes = elapsed.as_secs() / 60;
    let seconds = elapsed.as_secs() % 60;
    let time = paint.dim(&format!("{minutes:>3}:{seconds:02}"));
    let state = paint.state(&format!("{:<12}", sanitize(entry.state)));
    let subject = sanitize(entry.subject);
    let detail = sanitize(entry.detail);
    format!("{time}   {subject:<28}   {state}   {detail}")
}
