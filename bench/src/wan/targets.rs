//! The targets of `wan`, which `docs/bench/distance.md` lists. The slowest region counts.

use super::groups::{IDLE_CPU, MULTI_REGION, PAUSE, REGIONAL};
use super::restore::{IDLE_UPLOADS, LAG, PRECISION, STOP};
use super::{BASELINE, CREATE, HANSE, Operation, Options, WAKE};
use crate::measure::Targets;
use crate::measure::curves::Curves;

/// The round-trip time at which the targets apply, in milliseconds.
const RTT: usize = 100;

/// Compares the results in `curves` with the targets.
pub(super) fn check(options: &Options, curves: &Curves) -> Targets {
    if options.groups {
        return check_groups(curves);
    }
    if options.restore {
        return check_restore(curves);
    }

    let mut targets = Targets::default();
    for clients in &options.clients {
        let title = Operation::Read.title(clients.get(), "ms");
        targets.at_most(&title, curves.highest(&title, HANSE, RTT), 110.0);
    }

    for (name, title) in [("Create", CREATE), ("Wake", WAKE)] {
        let added = options.regions.iter().filter_map(|region| {
            let series = format!("{HANSE} in {region}");
            Some(curves.highest(title, &series, RTT)? - curves.highest(title, &series, 0)?)
        });
        let name = format!("{name}, above the time at 0 ms (s)");
        targets.at_most(&name, added.max_by(f64::total_cmp), 2.0);
    }

    let limit = match options.setup.loss {
        // The wait, 3 s for the start of kube-apiserver, and 2 s.
        0 => f64::from(options.setup.failover_seconds) + 5.0,
        _ => 45.0,
    };
    let title = options.setup.failover_title();
    targets.at_most(&title, curves.highest(&title, HANSE, RTT), limit);
    targets
}

fn check_groups(curves: &Curves) -> Targets {
    let write = |system: &str| curves.highest(&Operation::Write.title(1, "ms"), system, RTT);
    let overhead = write(REGIONAL)
        .zip(write(BASELINE))
        .map(|(hanse, baseline)| hanse - baseline);

    let mut targets = Targets::default();
    targets.at_most("Write, multi-region (ms)", write(MULTI_REGION), 120.0);
    targets.at_most("Write, regional, above the baseline (ms)", overhead, 2.0);
    targets.at_most(PAUSE, curves.highest(PAUSE, "", RTT), 2.0);
    targets.at_most(IDLE_CPU, curves.highest(IDLE_CPU, "", RTT), 0.5);
    targets
}

fn check_restore(curves: &Curves) -> Targets {
    let mut targets = Targets::default();
    for (title, limit) in [(IDLE_UPLOADS, 0.0), (LAG, 60.0), (PRECISION, 5.0), (STOP, 5.0)] {
        targets.at_most(title, curves.highest(title, HANSE, RTT), limit);
    }
    targets
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Cli {
        #[command(flatten)]
        options: Options,
    }

    #[test]
    fn slowest_region_of_hanse_decides() {
        let options = Cli::parse_from(["wan", "--clients=1", "--failover-seconds=3"]).options;
        let read = Operation::Read.title(1, "ms");
        let mut curves = Curves::new("ms");
        curves.add(&read, "Hanse in eu", 100, 105.0);
        curves.add(&read, "kube-apiserver in eu", 100, 204.0);
        curves.add(CREATE, "Hanse in eu", 0, 5.0);
        curves.add(CREATE, "Hanse in eu", 100, 6.0);
        curves.add(CREATE, "Hanse in us", 0, 3.0);
        curves.add(CREATE, "Hanse in us", 100, 6.0);
        curves.add(WAKE, "Hanse in eu", 100, 1.0);
        curves.add(&options.setup.failover_title(), "Hanse in eu", 100, 7.9);

        let targets = check(&options, &curves);

        let summary = targets.summary();
        assert_eq!(summary.met.len(), 2);
        assert_eq!(
            summary.missed,
            ["Create, above the time at 0 ms (s): 3.000, target ≤ 2"]
        );
        assert_eq!(summary.not_run, ["Wake, above the time at 0 ms (s)"]);
    }
}
