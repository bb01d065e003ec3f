//! `hanse drill`: rehearses the loss of a region, and shows the results.
//!
//! The servers run the drill. This command only creates the `Drill` object and follows it.

use super::drain;
use crate::app::App;
use crate::client::{BaseUrl, ManagementClient, Served};
use crate::duration::parse_timeout;
use crate::flags::OutputArgs;
use crate::objects;
use crate::output::Format;
use crate::output::progress::{Step, format_duration};
use crate::output::style::Painter;
use crate::output::table::{Table, sanitize};
use crate::signal::shutdown_signal;
use crate::wait::{Progress, Wait};
use clap::{Args, Subcommand};
use hanse_api::Timestamp;
use hanse_api::fleet::drill::{MAX_DURATION_SECONDS, MIN_DURATION_SECONDS};
use hanse_api::fleet::{Drill, DrillPhase, DrillSpec, Region, Server, StoreGroup};
use hanse_api::kinds::DRILLS;
use hanse_local::error::{Error, ErrorClass, Result};
use std::time::Duration;

/// Time for which a drill is followed in addition to its duration.
const RESULT_TIMEOUT: Duration = Duration::from_secs(300);

/// The subcommands of `drill`.
#[derive(Debug, Subcommand)]
pub(crate) enum DrillCommand {
    /// Isolate a region, measure what clients see through the other regions, and restore it
    ///
    /// Its multi-region tenant clusters really fail over, and may fail back afterwards. The drill is refused if the
    /// other regions would have no quorum. The region is restored on time even if this command is interrupted.
    RegionLoss(RegionLossArgs),
    /// List drills
    #[command(visible_alias = "ls")]
    List(OutputArgs),
    /// Show a drill and its results
    Get {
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
            let mut all = management.api::<Drill>().list().await?;
            all.sort_by_key(|drill| drill.metadata.creation_timestamp);
            let table = table(&all, app.clock.wall())
                .or_note("no drills found; run one with `hanse drill region-loss --region NAME`");
            app.output.list(output.output, &all, &table)
        }
        DrillCommand::Get { name, output } => print(app, &management.api().require(name).await?, output.output),
    }
}

async fn region_loss(app: &App, management: &ManagementClient, args: &RegionLossArgs) -> Result<()> {
    let region = &args.region;
    let seconds = args.seconds;
    let format = args.output.output;

    let autonomy = management.api::<Region>().require(region).await?.spec.autonomy_seconds;
    let servers = management.api::<Server>().list().await?;

    // The warning is optional, and a server or a role may be older than store groups.
    let groups = management.api::<StoreGroup>().list().await.unwrap_or_default();
    if autonomy < seconds && groups.iter().any(|g| g.spec.is_regional() && g.spec.region == *region) {
        app.output.note(&format!(
            "warning: credentials for the regional tenant clusters of {region} may expire during the drill; extend \
             them beforehand with `hanse region update {region} --autonomy TIME`"
        ));
    }

    let name = drill_name(app.clock.wall());
    let spec = DrillSpec {
        region: region.clone(),
        duration_seconds: seconds,
    };
    let drills = management.api().dry_run(args.dry_run);
    let drill = Drill::new(&DRILLS, "", &name, spec);
    let created = drills.create(&drill).await.map_err(|error| match error.kind() {
        ErrorClass::Unreachable => error.with_hint("check with `hanse drill list` whether the drill has started"),
        _ => error,
    })?;

    if args.dry_run {
        drain::check_tenants_can_leave(management, region).await?;
        let outcome = format!("region {region} would be isolated for {seconds} s; the others have a quorum (dry run)");
        return app.output.show(format, &created, &outcome);
    }

    let limit = Duration::from_secs(seconds.into()) + RESULT_TIMEOUT;
    let mut step = Step::start(app.output, &app.clock, &format!("drill {name}"));
    // The gateway of the login may be, or lead to, a server that the drill isolates.
    let finished = Wait::new(&mut step, limit, |waited, _| {
        format!("drill {name} has no result after {waited}")
    })
    .fallbacks(gateways_outside(&servers, region))
    .wait_for(drills, &name, async |found| match found {
        Some(drill) if drill.status.phase.is_finished() => Ok(Progress::Done(drill)),
        Some(drill) => Ok(Progress::Waiting(progress(&drill))),
        None => Err(Error::not_found(format!("drill {name} was deleted in the meantime"))),
    });

    let followed = tokio::select! {
        followed = finished => followed,
        signalled = shutdown_signal() => signalled.and(Err(Error::failed("interrupted"))),
    };
    let hint = format!("the drill continues, and {region} is restored on time; see `hanse drill get {name}`");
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
fn gateways_outside(servers: &[Served<Server>], region: &str) -> Vec<BaseUrl> {
    let others = servers.iter().filter(|server| server.spec.region != region);
    let urls = others.filter_map(|server| BaseUrl::parse(server.spec.gateway.as_str()).ok());
    urls.collect()
}

/// Describes a drill that has not finished.
fn progress(drill: &Drill) -> String {
    let region = &drill.spec.region;
    let probes = &drill.status.probes;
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

fn print(app: &App, drill: &Served<Drill>, format: Format) -> Result<()> {
    app.output.show(format, drill, &describe(drill, app.output.out))
}

fn outage(millis: u64) -> String {
    format_duration(Duration::from_millis(millis))
}

fn table(drills: &[Served<Drill>], now: Timestamp) -> Table {
    let mut table = Table::new(&["NAME", "REGION", "DURATION", "PHASE", "LONGEST OUTAGE", "AGE"]);
    for drill in drills {
        let longest = drill
            .status
            .probes
            .iter()
            .map(|probe| probe.longest_outage_millis)
            .max();
        table.row(vec![
            drill.metadata.name.clone(),
            drill.spec.region.clone(),
            format!("{} s", drill.spec.duration_seconds),
            format!("{:?}", drill.status.phase),
            longest.map(outage).unwrap_or_default(),
            objects::age(&drill.metadata, now),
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
    use crate::client::decoded;
    use serde_json::json;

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
        assert_eq!(
            gateways_outside(&servers.map(decoded), "us"),
            [BaseUrl::parse("https://b").unwrap()]
        );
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
