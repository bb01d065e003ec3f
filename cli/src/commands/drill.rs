//! `hanse drill`: rehearses the loss of a region, and shows the results.
//!
//! The servers run the drill. This command only creates the `Drill` object and follows it.

use super::drain;
use crate::app::App;
use crate::client::http::HttpRequest;
use crate::client::management::path;
use crate::client::{BaseUrl, ManagementClient};
use crate::daemon::shutdown_signal;
use crate::duration::parse_timeout;
use crate::error::{Error, ErrorClass, Result};
use crate::flags::OutputArgs;
use crate::logins::Login;
use crate::objects::{self, text};
use crate::output::Format;
use crate::output::progress::{Step, age, format_duration};
use crate::output::style::Painter;
use crate::output::table::{Table, sanitize};
use clap::{Args, Subcommand};
use hanse_api::Timestamp;
use hanse_api::kinds::{DRILLS, SERVERS};
use hanse_api::name::check_label;
use hanse_api::resources::drill::{MAX_DURATION_SECONDS, MIN_DURATION_SECONDS};
use hanse_api::resources::{Drill, DrillPhase};
use hanse_runtime::clock::timeout;
use serde_json::{Value, json};
use std::time::Duration;

/// Interval between polls while following a drill.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout of one poll, after which the next gateway is tried.
const POLL_TIMEOUT: Duration = Duration::from_secs(4);
/// Time for which a drill is followed in addition to its duration.
const RESULT_TIMEOUT: Duration = Duration::from_secs(300);

/// The subcommands of `drill`.
#[derive(Debug, Subcommand)]
pub(crate) enum DrillCommand {
    /// Isolate a region, measure what clients see through the other regions, and restore it
    ///
    /// The region's tenant clusters really fail over, and they stay on their new hosts. The drill is refused if the
    /// other regions would have no quorum. The region is restored on time even if this command is interrupted.
    RegionLoss(RegionLossArgs),
    /// List drills
    #[command(visible_alias = "ls")]
    List(OutputArgs),
    /// Show a drill and its results
    Show {
        /// Name of the drill
        name: String,
        #[command(flatten)]
        output: OutputArgs,
    },
}

/// Options of `drill region-loss`.
#[derive(Clone, Debug, Args)]
pub(crate) struct RegionLossArgs {
    /// Region to isolate
    #[arg(long, value_name = "NAME")]
    region: String,
    /// Time for which the region is isolated, from 10s to 1h
    #[arg(long = "for", default_value = "60s", value_name = "TIME", value_parser = parse_seconds)]
    seconds: u32,
    /// Check that the drill would be accepted, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    output: OutputArgs,
}

fn parse_seconds(text: &str) -> std::result::Result<u32, String> {
    let seconds = u32::try_from(parse_timeout(text)?.as_secs()).ok();
    let seconds = seconds.filter(|seconds| (MIN_DURATION_SECONDS..=MAX_DURATION_SECONDS).contains(seconds));
    seconds.ok_or_else(|| format!("must be between {MIN_DURATION_SECONDS}s and {MAX_DURATION_SECONDS}s"))
}

/// Runs a subcommand of `drill`.
pub(crate) async fn drill(app: &App, command: &DrillCommand) -> Result<()> {
    let management = app.management()?;
    match command {
        DrillCommand::RegionLoss(args) => region_loss(app, &management, args).await,
        DrillCommand::List(output) => {
            let mut all: Vec<Drill> = management.list(&DRILLS, None).await?;
            all.sort_by_key(|drill| drill.metadata.creation_timestamp);
            if app.output.print_document(output.output, &all)? {
                return Ok(());
            }
            if all.is_empty() {
                app.output
                    .note("no drills found; run one with `hanse drill region-loss --region NAME`");
                return Ok(());
            }
            app.output.print(&table(&all, app.clock.wall()).render(app.output.out))
        }
        DrillCommand::Show { name, output } => {
            if check_label(name).is_ok()
                && let Some(drill) = management.get::<Drill>(&DRILLS, None, name).await?
            {
                return print(app, &drill, output.output);
            }
            Err(objects::not_found_error(&management, &DRILLS, "drill", name).await)
        }
    }
}

async fn region_loss(app: &App, management: &ManagementClient, args: &RegionLossArgs) -> Result<()> {
    let (region, seconds, format) = (&args.region, args.seconds, args.output.output);
    drain::require(management, region).await?;
    let servers: Vec<Value> = management.list(&SERVERS, None).await?;
    let name = drill_name(app.clock.wall());
    let body = json!({
        "apiVersion": DRILLS.api_version(), "kind": DRILLS.kind, "metadata": { "name": name },
        "spec": { "region": region, "durationSeconds": seconds },
    });
    let query = if args.dry_run { "?dryRun=All" } else { "" };
    let url = format!("{}{query}", path(&DRILLS, None, None));
    let response = management.post(url, &body).await.map_err(|error| match error.kind() {
        ErrorClass::Unreachable => error.with_hint("check with `hanse drill list` whether the drill has started"),
        _ => error,
    })?;
    if args.dry_run {
        drain::check_tenants_can_leave(management, region).await?;
        if app
            .output
            .print_document(format, &management.parse::<Value>(&response)?)?
        {
            return Ok(());
        }
        let outcome = format!("region {region} would be isolated for {seconds} s; the others have a quorum (dry run)");
        return app.output.line(&outcome);
    }
    let login = app.login()?;
    let mut gateways = vec![login.server.clone()];
    gateways.extend(gateways_outside(&servers, region));
    let limit = Duration::from_secs(seconds.into()) + RESULT_TIMEOUT;
    let hint = format!("the drill continues, and {region} is restored on time; see `hanse drill show {name}`");
    let mut step = Step::start(app.output, &app.clock, &format!("drill {name}"));
    let followed = tokio::select! {
        followed = follow(app, login, &gateways, &name, &mut step, limit) => followed,
        signalled = shutdown_signal() => signalled.and(Err(Error::failed("interrupted"))),
    };
    let drill = followed.map_err(|error| error.with_hint(hint))?;
    if drill.status.phase == DrillPhase::Succeeded {
        step.done("succeeded");
        return print(app, &drill, format);
    }
    drop(step);
    print(app, &drill, format)?;
    Err(Error::failed(format!("drill {name} failed: {}", drill.status.message)))
}

/// Returns a name that sorts by time, such as `region-loss-20400301-080000`.
fn drill_name(now: Timestamp) -> String {
    let time = jiff::Timestamp::from_millisecond(now.as_millis()).unwrap_or_default();
    format!("region-loss-{}", time.strftime("%Y%m%d-%H%M%S"))
}

/// Returns the gateway URLs of the servers that are not in `region`.
fn gateways_outside(servers: &[Value], region: &str) -> Vec<String> {
    let others = servers.iter().filter(|server| text(server, "/spec/region") != region);
    let urls = others.filter_map(|server| BaseUrl::parse(text(server, "/spec/gateway")).ok());
    urls.map(|url| url.to_string()).collect()
}

/// Polls the drill until it has finished, for at most `limit`.
///
/// The first of `gateways` may be, or lead to, a server that the drill isolates. Whenever one gives no current
/// response, the next one is used, over a new connection.
async fn follow(
    app: &App,
    mut login: Login,
    gateways: &[String],
    name: &str,
    step: &mut Step,
    limit: Duration,
) -> Result<Drill> {
    for gateway in gateways.iter().cycle() {
        login.server.clone_from(gateway);
        let management = ManagementClient::new(app.http(&login)?);
        while let Some(drill) = poll(app, &management, name).await? {
            if drill.status.phase.is_finished() {
                return Ok(drill);
            }
            step.set_status(&progress(&drill));
            if step.elapsed() >= limit {
                break;
            }
            app.clock.sleep(POLL_INTERVAL).await;
        }
        if step.elapsed() >= limit {
            break;
        }
        app.clock.sleep(POLL_INTERVAL).await;
    }
    let message = format!("drill {name} has no result after {}", format_duration(limit));
    Err(Error::new(ErrorClass::TimedOut, message))
}

/// Reads the drill once. Returns `None` if the gateway is unavailable, or warns that its response is stale.
async fn poll(app: &App, management: &ManagementClient, name: &str) -> Result<Option<Drill>> {
    let request = HttpRequest::get(path(&DRILLS, None, Some(name)));
    let Ok(Ok(response)) = timeout(&*app.clock, POLL_TIMEOUT, management.http().send_once(&request)).await else {
        return Ok(None);
    };
    if !response.warnings.is_empty() || response.status.is_server_error() || response.status.as_u16() == 429 {
        return Ok(None);
    }
    management.parse(&management.check_status(response)?).map(Some)
}

/// Describes a drill that has not finished.
fn progress(drill: &Drill) -> String {
    let (region, probes) = (&drill.spec.region, &drill.status.probes);
    match drill.status.phase {
        DrillPhase::Running if probes.is_empty() => format!("{region} is isolated"),
        DrillPhase::Running => {
            let available = probes.iter().filter(|probe| probe.available).count();
            format!("{region} is isolated; {available} of {} targets respond", probes.len())
        }
        DrillPhase::Restoring => format!("waiting for {region} to rejoin"),
        DrillPhase::Pending | DrillPhase::Succeeded | DrillPhase::Failed => format!("waiting to isolate {region}"),
    }
}

fn print(app: &App, drill: &Drill, format: Format) -> Result<()> {
    if app.output.print_document(format, drill)? {
        return Ok(());
    }
    app.output.print(&describe(drill, app.output.out))
}

fn outage(millis: u64) -> String {
    format_duration(Duration::from_millis(millis))
}

fn table(drills: &[Drill], now: Timestamp) -> Table {
    let mut table = Table::new(&["NAME", "REGION", "DURATION", "PHASE", "LONGEST OUTAGE", "AGE"]);
    for drill in drills {
        let longest = drill
            .status
            .probes
            .iter()
            .map(|probe| probe.longest_outage_millis)
            .max();
        let created = drill.metadata.creation_timestamp;
        table.row(vec![
            drill.metadata.name.clone(),
            drill.spec.region.clone(),
            format!("{} s", drill.spec.duration_seconds),
            format!("{:?}", drill.status.phase),
            longest.map(outage).unwrap_or_default(),
            created.map(|time| age(now.since(time))).unwrap_or_default(),
        ]);
    }
    table
}

fn describe(drill: &Drill, paint: Painter) -> String {
    let status = &drill.status;
    let time = |time: Option<Timestamp>| time.map(|time| time.to_string()).unwrap_or_default();
    let fields = [
        ("Name:", drill.metadata.name.clone()),
        ("Region:", drill.spec.region.clone()),
        ("Duration:", format!("{} s", drill.spec.duration_seconds)),
        ("Phase:", format!("{:?}", status.phase)),
        ("Message:", status.message.clone()),
        ("Observer:", status.observer.clone()),
        ("Started:", time(status.started_at)),
        ("Finished:", time(status.finished_at)),
    ];
    let mut out = String::new();
    for (label, value) in fields.into_iter().filter(|(_, value)| !value.is_empty()) {
        out.push_str(&format!("{label:<12} {}\n", paint.state(&sanitize(value))));
    }
    if status.probes.is_empty() {
        return out;
    }
    let mut table = Table::new(&[
        "TARGET",
        "REQUESTS",
        "FAILED",
        "LONGEST OUTAGE",
        "AVAILABLE",
        "MOVED TO",
    ]);
    for probe in &status.probes {
        table.row(vec![
            probe.target.clone(),
            probe.requests.to_string(),
            probe.failures.to_string(),
            outage(probe.longest_outage_millis),
            if probe.available { "yes" } else { "no" }.to_owned(),
            probe.moved_to.clone(),
        ]);
    }
    format!("{out}\n{}", table.render(paint))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_is_checked_before_any_request() {
        for (text, expected) in [
            ("10s", Some(10)),
            ("1h", Some(3600)),
            ("9s", None),
            ("2h", None),
            ("x", None),
        ] {
            assert_eq!(parse_seconds(text).ok(), expected, "{text}");
        }
        assert_eq!(
            drill_name(Timestamp::from_millis(61_000)),
            "region-loss-19700101-000101"
        );
    }

    #[test]
    fn only_valid_gateways_of_other_regions_are_fallbacks() {
        let server = |region: &str, gateway: &str| json!({"spec": {"region": region, "gateway": gateway}});
        let servers = [
            server("us", "https://a"),
            server("eu", "https://b/"),
            server("ap", "http://c"),
        ];
        assert_eq!(gateways_outside(&servers, "us"), ["https://b"]);
    }

    #[test]
    fn results_have_one_row_per_target() {
        let drill = json!({"metadata": {"name": "a"}, "spec": {"region": "us", "durationSeconds": 60}, "status": {
            "phase": "Running",
            "probes": [{"target": "p/t", "requests": 9, "failures": 2, "longestOutageMillis": 1500, "movedTo": "eu"}],
        }});
        let drill: Drill = serde_json::from_value(drill).unwrap();
        assert_eq!(progress(&drill), "us is isolated; 0 of 1 targets respond");
        let text = describe(&drill, Painter::new(false));
        assert!(text.contains("Phase:       Running\n"), "{text}");
        assert!(
            text.ends_with("p/t      9          2        1.5 s            no          eu\n"),
            "{text}"
        );
    }
}
