//! `hanse region`: lists, updates, drains and undrains regions.

use super::replace::{ReplaceArgs, replace};
use crate::app::App;
use crate::client::management::path;
use crate::client::{ManagementClient, Served};
use crate::confirm::{ConfirmArgs, with_losses};
use crate::duration::parse_grace_period;
use crate::flags::{OutputArgs, TimeoutArgs};
use crate::objects;
use crate::output::Format;
use crate::output::progress::Step;
use crate::output::table::Table;
use crate::wait::{Progress, Wait};
use crate::{partition, tenant};
use clap::{Args, Subcommand};
use hanse_api::Timestamp;
use hanse_api::fleet::region::{DrainPlan, MAX_AUTONOMY_SECONDS, PlannedMove};
use hanse_api::fleet::{HostChangeReason, MemberRole, RaftGroupName, Region, Server};
use hanse_api::kinds::REGIONS;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::loss::ANNOTATION_CONFIRM;
use hanse_api::tenants::virtual_cluster_instance::host;
use hanse_local::error::{Error, ErrorClass, Result};

/// Maximum number of items that a progress line names.
const MAX_NAMED: usize = 8;

/// The subcommands of `region`.
#[derive(Debug, Subcommand)]
pub(crate) enum RegionCommand {
    /// List regions with their servers and tenant clusters
    #[command(visible_alias = "ls")]
    List(OutputArgs),
    /// Show a region
    Get {
        /// Name of the region
        name: String,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Set how long credentials stay valid in a region that is cut off
    ///
    /// It applies to the region's regional tenant clusters. Revocations reach them up to that much later.
    Update {
        /// Name of the region
        region: String,
        /// Time of up to 7d, or 0 for the servers' default of 30s
        #[arg(long, value_name = "TIME", value_parser = parse_autonomy)]
        autonomy: u32,
    },
    /// Make a region that is cut off stop accepting credentials, so that revoked ones stop working there
    ///
    /// Run it with --server and one of the region's own servers. Its regional tenant clusters keep running, but reject
    /// all requests through the gateway until the partition ends.
    EndAutonomy {
        /// Name of the region
        region: String,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
    /// Move Raft leaders, coordinators and tenant clusters out of a region, and place nothing new there
    ///
    /// The region's servers keep voting and serving requests. The drain is refused if the other regions would have no
    /// quorum without them. It asks first if it lowers what tenant clusters survive.
    Drain(DrainArgs),
    /// Let a drained region take leaders, coordinators and tenant clusters again; those that requested it return
    Undrain {
        /// Name of the region
        region: String,
        /// Show what would happen, and change nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Give up the servers and hosts of a region that are lost for good, and repair its store groups
    ///
    /// It shows its steps and what is lost, and asks. Machines that respond are not touched. Run it again to continue
    /// after an interruption, or after a new machine has joined.
    Replace(ReplaceArgs),
    /// Take back the quota allowances and tenant clusters of a region that is cut off for long, but will return
    ///
    /// Without this, a region that is cut off catches up when it is back. If its machines are lost for good, run
    /// `hanse region replace` instead.
    WriteOff {
        /// Name of the region
        region: String,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
}

fn parse_autonomy(text: &str) -> std::result::Result<u32, String> {
    let seconds = u32::try_from(parse_grace_period(text)?.as_secs()).ok();
    let seconds = seconds.filter(|seconds| *seconds <= MAX_AUTONOMY_SECONDS);
    seconds.ok_or_else(|| "must be at most 7d".to_owned())
}

/// Options of `region drain`.
#[derive(Clone, Debug, Args)]
pub(crate) struct DrainArgs {
    /// Name of the region
    region: String,
    /// Show what would move where, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Format of the plan that --dry-run prints
    #[arg(short, long, value_enum, requires = "dry_run")]
    output: Option<Format>,
    /// Do not wait for the region to be empty
    #[arg(long, conflicts_with = "dry_run")]
    no_wait: bool,
    #[command(flatten)]
    timeout: TimeoutArgs,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

/// Runs a subcommand of `region`.
pub(crate) async fn region(app: &App, command: &RegionCommand) -> Result<()> {
    let management = app.management()?;
    match command {
        RegionCommand::List(output) => {
            partition::show_or_regional(app, output.output, list(app, &management, output.output), |_| true).await
        }
        RegionCommand::Update { region, autonomy } => {
            let edit = |object: &mut Region| object.spec.autonomy_seconds = *autonomy;
            management.api().update_with(region, edit).await?;
            if *autonomy > 0 {
                app.output.note(
                    "while the region is cut off, revoked credentials keep working there until its autonomy ends",
                );
            }
            app.output.line(&format!("{region} updated"))
        }
        RegionCommand::EndAutonomy { region, confirm } => super::autonomy::end(app, region, *confirm).await,
        RegionCommand::Replace(args) => Box::pin(replace(app, args)).await,
        RegionCommand::WriteOff { region, confirm } => super::write_off::write_off(app, region, *confirm).await,
        RegionCommand::Get { name, output } => objects::get::<Region>(app, name, output.output).await,
        RegionCommand::Drain(args) => drain(app, &management, args).await,
        RegionCommand::Undrain { region, dry_run } => {
            if !management.api::<Region>().require(region).await?.spec.drain {
                return app.output.line(&format!("{region} is not drained"));
            }
            if *dry_run {
                return app.output.line(&format!("{region} would be undrained (dry run)"));
            }

            set_drain(&management, region, false, String::new()).await?;
            app.output
                .note("tenant clusters that requested this region return, unless their policy turns failback off");
            app.output.line(&format!("{region} undrained"))
        }
    }
}

/// Size of a set of servers, and how many of them are online.
struct ServerCount {
    online: usize,
    total: usize,
}

impl ServerCount {
    fn of(servers: &[Served<Server>], is_counted: impl Fn(&Server) -> bool) -> Self {
        let counted = Vec::from_iter(servers.iter().filter(|server| is_counted(server)));
        Self {
            online: counted.iter().filter(|server| server.status.online).count(),
            total: counted.len(),
        }
    }
}

/// Returns the state of a region that is shown to users.
pub(crate) fn state(
    region: &Region,
    servers: &[Served<Server>],
    tenants: &[Served<VirtualClusterInstance>],
    now: Timestamp,
) -> String {
    if let Some(time) = region.status.cut_off_since {
        return format!("CutOff {}", partition::since(time, now));
    }

    let own = ServerCount::of(servers, |server| server.spec.region == region.name());
    let voters = ServerCount::of(servers, |server| server.status.role == MemberRole::Voter);
    let has_tenants = tenants.iter().any(|vci| {
        let standby = vci.status.placement.standby.as_ref();
        tenant::region(vci) == region.name() || standby.is_some_and(|standby| standby.region == region.name())
    });

    let state = if own.total > 0 && own.online == 0 {
        "Offline"
    } else if voters.total > 0 && voters.online <= voters.total / 2 {
        "NoQuorum"
    } else if region.spec.drain && has_tenants {
        "Draining"
    } else if region.spec.drain {
        "Drained"
    } else if own.total == 0 {
        "NoServers"
    } else if own.online < own.total {
        "Degraded"
    } else {
        "Active"
    };
    state.to_owned()
}

/// Begins or ends a drain. `code` confirms that it lowers what tenant clusters survive, or is empty.
async fn set_drain(management: &ManagementClient, name: &str, drain: bool, code: String) -> Result<()> {
    let edit = |region: &mut Region| {
        region.spec.drain = drain;
        objects::annotate(&mut region.metadata, ANNOTATION_CONFIRM, &code);
    };
    management.api().update_with(name, edit).await
}

async fn list(app: &App, management: &ManagementClient, format: Format) -> Result<()> {
    let regions = management.api::<Region>().list().await?;
    let servers = management.api::<Server>().list().await?;
    let tenants = management.api::<VirtualClusterInstance>().list().await?;

    let row = |region: &Served<Region>| {
        let name = region.name();
        let own = ServerCount::of(&servers, |server| server.spec.region == name);
        let hosted = tenants.iter().filter(|vci| tenant::region(vci) == name).count();
        vec![
            name.to_owned(),
            state(region, &servers, &tenants, app.clock.wall()),
            format!("{}/{}", own.online, own.total),
            region.status.coordinator.clone(),
            hosted.to_string(),
        ]
    };

    let headers = ["NAME", "STATE", "SERVERS", "COORDINATOR", "TENANTS"];
    let table = Table::of(&headers, &regions, row);
    app.output.list(format, &regions, &table)
}

async fn fetch_plan(management: &ManagementClient, region: &str) -> Result<DrainPlan> {
    let url = format!("{}/drainplan", path(&REGIONS, None, Some(region)));
    management.fetch(&url).await
}

async fn drain(app: &App, management: &ManagementClient, args: &DrainArgs) -> Result<()> {
    let name = &args.region;
    let was_drained = management.api::<Region>().require(name).await?.spec.drain;
    let plan = fetch_plan(management, name).await?;
    if !was_drained && !plan.refusal.is_empty() {
        let message = format!("region {name} cannot be drained: {}", plan.refusal);
        return Err(Error::new(ErrorClass::Conflict, message));
    }

    if args.dry_run {
        if !app.output.print_document(args.output.unwrap_or_default(), &plan)? {
            app.output.print(&table(&plan).render(app.output.out))?;
        }
        if !plan.lowers.is_empty() {
            let heading = format!("region {name} can lose:");
            app.output.note(&with_losses(&heading, &plan.lowers));
        }
        app.output.note("dry run: nothing was changed");
        return check_unblocked(&plan, name);
    }

    if !was_drained {
        let request = |code| set_drain(management, name, true, code);
        args.confirm.send(app, "region", name, request).await?;
    }
    if args.no_wait {
        return app.output.line(&format!("{name} is being drained"));
    }

    let mut step = Step::start(app.output, &app.clock, &format!("draining region {name}"));
    let left = wait(management, args, &mut step).await?;
    if let Err(error) = check_unblocked(&left, name) {
        drop(step);
        app.output.print(&table(&left).render(app.output.out))?;
        return Err(error.context("the drain is in effect but incomplete"));
    }

    step.done("no leader, coordinator or tenant cluster is left");
    app.output.line(&format!("{name} drained"))
}

/// Waits until only blocked tenant clusters are left in the region, and returns that plan.
async fn wait(management: &ManagementClient, args: &DrainArgs, step: &mut Step) -> Result<DrainPlan> {
    let name = &args.region;
    let hint = format!(
        "the drain continues; see what remains with `hanse region drain {name} --dry-run`, or end it with \
         `hanse region undrain {name}`"
    );
    let wait = Wait::new(step, args.timeout.timeout, |waited, status| {
        format!("region {name} is not empty after {waited}: {status}")
    });
    wait.hint(hint).poll(async || observe(management, name).await).await
}

/// Returns the plan, or what the drain still waits for. The plan omits tenant clusters that have left the region, so
/// those that are not ready yet are looked up once nothing else remains.
async fn observe(management: &ManagementClient, region: &str) -> Result<Progress<DrainPlan>> {
    if !management.api::<Region>().require(region).await?.spec.drain {
        let message = format!("region {region} was undrained in the meantime");
        return Err(Error::new(ErrorClass::Conflict, message));
    }
    let plan = fetch_plan(management, region).await?;
    let mut pending = movable(&plan);
    if pending.is_empty() {
        let tenants = management.api::<VirtualClusterInstance>().list().await?;
        let starting = tenants.iter().filter(|vci| is_starting_elsewhere(vci, region));
        pending.extend(starting.map(|vci| format!("{} to start on {}", vci.name(), host(vci))));
    }
    Ok(if pending.is_empty() {
        Progress::Done(plan)
    } else {
        Progress::Polling(summary(&pending, blocked(&plan).count()))
    })
}

/// Returns true if a drain has moved the tenant cluster out of `region`, and it is not ready on its new host yet.
fn is_starting_elsewhere(vci: &VirtualClusterInstance, region: &str) -> bool {
    // If it does not start, failovers follow.
    let changes = vci.status.placement.history.iter().rev();
    let mut open = changes.take_while(|change| !change.asleep && change.ready_at.is_none());
    let was_drained = open.any(|change| change.reason == HostChangeReason::Drain && change.from_region == region);
    was_drained && !vci.status.is_asleep() && tenant::phase(vci) != "Terminating"
}

/// Returns the name of a Raft group.
pub(crate) const fn group_name(group: RaftGroupName) -> &'static str {
    match group {
        RaftGroupName::Management => "management",
        RaftGroupName::Tenants => "tenants",
    }
}

fn blocked(plan: &DrainPlan) -> impl Iterator<Item = &PlannedMove> {
    plan.tenants.iter().filter(|tenant| !tenant.blocked.is_empty())
}

/// Names everything in `plan` that can move.
fn movable(plan: &DrainPlan) -> Vec<String> {
    let leaders = plan.leaders.iter().map(|group| format!("leader of {group}"));
    let leases = plan.leases.iter().map(|lease| format!("lease {lease}"));
    let tenants = plan.tenants.iter().filter(|tenant| tenant.blocked.is_empty());
    let tenants = tenants.map(|tenant| format!("{}/{}", tenant.project, tenant.name));
    leaders.chain(leases).chain(tenants).collect()
}

/// Builds a progress line that names the first of the `pending` items.
fn summary(pending: &[String], blocked: usize) -> String {
    let (named, others) = pending.split_at(pending.len().min(MAX_NAMED));
    let mut line = format!("waiting for {}", named.join(", "));
    if !others.is_empty() {
        line.push_str(&format!(" and {} more", others.len()));
    }
    if blocked > 0 {
        line.push_str(&format!("; {blocked} tenant cluster(s) cannot move"));
    }
    line
}

/// Fails if a tenant cluster in `region` has no other cluster to go to.
pub(crate) async fn check_tenants_can_leave(management: &ManagementClient, region: &str) -> Result<()> {
    let hint = format!("they would be unavailable; `hanse region drain {region} --dry-run` gives the reasons");
    check_unblocked(&fetch_plan(management, region).await?, region).map_err(|error| error.with_hint(hint))
}

fn check_unblocked(plan: &DrainPlan, region: &str) -> Result<()> {
    match blocked(plan).count() {
        0 => Ok(()),
        count => Err(
            Error::failed(format!("{count} tenant cluster(s) cannot leave region {region}"))
                .with_hint("the plan gives the reasons; a drain moves each of them as soon as another cluster fits"),
        ),
    }
}

fn table(plan: &DrainPlan) -> Table {
    let mut table = Table::new(&["KIND", "NAME", "FROM", "TO", "NOTE"]);
    for group in &plan.leaders {
        table.row(vec!["Leader".to_owned(), group.clone()]);
    }
    for lease in &plan.leases {
        table.row(vec!["Lease".to_owned(), lease.clone()]);
    }
    for tenant in &plan.tenants {
        let note = match tenant.blocked.as_str() {
            "" if tenant.asleep => "asleep; only reassigned".to_owned(),
            "" => String::new(),
            reason => format!("blocked: {reason}"),
        };
        let name = format!("{}/{}", tenant.project, tenant.name);
        let kind = if tenant.standby { "Standby" } else { "Tenant" };
        table.row(vec![
            kind.to_owned(),
            name,
            tenant.from.clone(),
            tenant.to.clone(),
            note,
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::decoded;
    use crate::output::style::Painter;
    use serde_json::json;

    #[test]
    fn blocked_tenants_are_reported_but_not_awaited() {
        let plan = json!({"leaders": ["tenants"], "leases": ["fleet"], "tenants": [
            {"project": "p", "name": "a", "from": "us", "to": "eu", "asleep": true},
            {"project": "p", "name": "b", "from": "us", "blocked": "no cluster fits"},
        ]});
        let plan: DrainPlan = serde_json::from_value(plan).unwrap();
        assert_eq!(
            summary(&movable(&plan), blocked(&plan).count()),
            "waiting for leader of tenants, lease fleet, p/a; 1 tenant cluster(s) cannot move"
        );
        assert!(check_unblocked(&plan, "us").is_err());
        let text = table(&plan).render(Painter::new(false));
        assert!(
            text.ends_with("p/b       us     -    blocked: no cluster fits\n"),
            "{text}"
        );
        assert!(summary(&vec!["x".to_owned(); MAX_NAMED + 2], 0).ends_with("x and 2 more"));
    }

    #[test]
    fn region_is_drained_only_once_its_tenants_have_left() {
        let region = decoded(json!({"metadata": {"name": "eu"}, "spec": {"drain": true}}));
        for (location, expected) in [("eu", "Draining"), ("us", "Drained")] {
            let tenants = [decoded(json!({"status": {"placement": {"region": location}}}))];
            assert_eq!(state(&region, &[], &tenants, Timestamp::from_millis(0)), expected);
        }
    }

    #[test]
    fn drain_waits_for_a_standby() {
        let region = decoded(json!({"metadata": {"name": "eu"}, "spec": {"drain": true}}));
        let placement = json!({"region": "us", "standby": {"cluster": "eu", "region": "eu"}});
        let tenants = [decoded(json!({"status": {"placement": placement}}))];
        assert_eq!(state(&region, &[], &tenants, Timestamp::from_millis(0)), "Draining");

        let plan: DrainPlan =
            decoded(json!({"tenants": [{"project": "p", "name": "a", "from": "eu", "standby": true}]}));
        assert_eq!(movable(&plan), ["p/a"]);
        assert!(table(&plan).render(Painter::new(false)).contains("Standby   p/a"));
    }

    #[test]
    fn drain_waits_for_the_tenants_that_it_has_moved() {
        for (change, expected) in [
            (json!({"reason": "Drain", "fromRegion": "us"}), true),
            (json!({"reason": "Drain", "fromRegion": "us", "asleep": true}), false),
            (
                json!({"reason": "Drain", "fromRegion": "us", "readyAt": "2040-01-01T00:00:00Z"}),
                false,
            ),
            (json!({"reason": "Drain", "fromRegion": "eu"}), false),
            (json!({"reason": "Failover", "fromRegion": "us"}), false),
        ] {
            let vci = json!({"status": {"placement": {"history": [change]}}});
            assert_eq!(is_starting_elsewhere(&decoded(vci), "us"), expected, "{change}");
        }
    }
}
