//! Properties of the pure core.

use super::{START, quantity, tenant};
use crate::ReportQuery;
use crate::calendar::{DAY, Resolution, timestamp};
use crate::meter::{Meter, Requests, State, Subject, Tenant};
use crate::metering::Metering;
use crate::record::Records;
use crate::summary::Summary;
use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES;
use hanse_api::services::cost::MeteredResource::{ControlPlane, Cpu, Gpu};
use hanse_api::services::cost::{CostAccount, CostGrouping, CostReport};
use hanse_api::services::price_list::{PriceListSpec, parse_price};
use proptest::prelude::*;
use serde_json::json;

fn meter(since: i64, has_private_nodes: bool) -> Meter {
    let requests = Requests {
        millicores: 1500,
        mebibytes: 2048,
        gpus: 2,
    };
    let subject = Subject::Tenant(Tenant {
        has_private_nodes,
        requests,
        ..Tenant::default()
    });
    let state = State::new("a", CostAccount::default(), subject, &PriceListSpec::default());
    Meter {
        state,
        started: since,
        since,
        regional: None,
    }
}

fn summarize(records: &Records, start: i64, now: i64) -> CostReport {
    let step = Resolution::at(start, now).unwrap().name();
    let start = timestamp(start).to_string();
    let query = ReportQuery::parse(CostGrouping::Tenant, [("start", start.as_str()), ("step", step)]).unwrap();
    let mut summary = Summary::new(&query, query.period(now).unwrap(), "USD", now);
    records.0.values().for_each(|record| summary.add(record).unwrap());
    summary.finish()
}

/// Returns lengths of time that end in each resolution.
fn length() -> impl Strategy<Value = i64> {
    prop_oneof![1..5000_i64, 1..6 * DAY, 1..200 * DAY, 1..700 * DAY]
}

#[test]
fn requests_on_private_nodes_have_no_price() {
    assert_eq!(
        [false, true].map(|private| meter(START, private).state.hourly_cost()),
        [119_000, 100_000]
    );
}

#[test]
fn gpus_of_pods_are_metered_only_on_shared_nodes() {
    let prices = PriceListSpec {
        gpu_hour: [("shared".into(), "3.6".into())].into(),
        ..PriceListSpec::default()
    };
    for (is_private, expected) in [(false, vec![("shared", 120, 120_000)]), (true, vec![])] {
        let mut meter = meter(START, is_private);
        let mut records = Records::default();
        meter.state = meter.state.with(meter.state.subject.clone(), &prices);
        meter.accrue(START + 60, START + 60, &mut records);
        let total = summarize(&records, START, START + 60).total;
        let gpus = total.items.iter().filter(|item| item.resource == Gpu);
        assert_eq!(
            Vec::from_iter(gpus.map(|item| (item.name.as_str(), item.quantity, item.cost_micros))),
            expected
        );
    }
}

#[test]
fn malformed_prices_and_queries_are_rejected() {
    for price in ["", ".5", "1.", "-1", "+1", "1e3", "0.0000001", "1000000000", "1,5"] {
        assert_eq!(parse_price(price), None, "{price}");
    }
    let now = START + 20 * DAY;
    for (name, value) in [
        ("start", "today"),
        ("start", "2030-01-01T00:00:00Z"),
        ("start", "2001-01-01T00:00:00Z"),
        ("step", "hour"),
        ("owner", "ann"),
        ("projekt", "a"),
    ] {
        let period = ReportQuery::parse(CostGrouping::Tenant, [(name, value)]).and_then(|query| query.period(now));
        assert!(period.unwrap_err().message.contains(name), "{name}");
    }
}

proptest! {
    #[test]
    fn records_do_not_depend_on_when_they_were_written(lengths in prop::collection::vec(length(), 1..8)) {
        let mut stepwise = Records::default();
        let mut now = START;
        for length in lengths {
            meter(now, false).accrue(now + length, now + length, &mut stepwise);
            now += length;
            for ((partition, _), record) in std::mem::take(&mut stepwise).0 {
                stepwise.roll_up(partition, &record, now);
            }
        }
        let mut at_once = Records::default();
        meter(START, false).accrue(now, now, &mut at_once);
        let bytes: usize = at_once.0.values().map(|record| serde_json::to_vec(record).unwrap().len()).sum();
        prop_assert!(at_once.0.len() <= 14 && bytes < 42_000, "{} bytes", bytes);
        prop_assert_eq!(stepwise, at_once);
    }

    #[test]
    fn total_rows_and_series_count_every_second_once(offset in length(), length in length()) {
        let start = START + offset;
        let now = START + offset + length;
        let mut records = Records::default();
        meter(start, false).accrue(now, now, &mut records);
        let report = summarize(&records, start, now);
        let expected = length.unsigned_abs() * 1500;
        prop_assert_eq!(quantity(&report.total, Cpu), expected);
        prop_assert_eq!(report.series.iter().map(|point| quantity(&point.usage, Cpu)).sum::<u64>(), expected);
        prop_assert_eq!(&report.rows[0].usage, &report.total);
    }

    #[test]
    fn skewed_and_repeated_changes_neither_lose_nor_double_time(
        changes in prop::collection::vec((any::<bool>(), -100..10_100_i64), 0..20),
    ) {
        let mut metering = Metering::default();
        let mut records = Records::default();
        let now = START + 10_000;
        (metering.cursor.until, metering.cursor.now) = (START, now);
        for (is_asleep, offset) in [(false, 0)].into_iter().chain(changes) {
            let mut dev = tenant("dev", START);
            let time = timestamp(START + offset);
            dev["status"]["sleep"] = json!({ "sleepingSince": is_asleep.then_some(time), "lastWake": { "time": time } });
            let value = dev.to_string();
            let observe = |metering: &mut Metering| {
                metering.observe(VIRTUAL_CLUSTER_INSTANCES, "p-lab", "dev", Some(value.as_bytes())).unwrap()
            };
            for change in observe(&mut metering) {
                metering.apply(change, &mut records);
            }
            prop_assert!(observe(&mut metering).is_empty());
        }
        metering.meters.values().for_each(|meter| meter.accrue(now, now, &mut records));
        let total = summarize(&records, START, now).total;
        prop_assert_eq!(quantity(&total, ControlPlane) + total.sleep_seconds, 10_000);
    }

    #[test]
    fn prices_are_parsed_exactly(micros in 0..1_000_000_000_000_000_u64) {
        let text = format!("{}.{:06}", micros / 1_000_000, micros % 1_000_000);
        prop_assert_eq!(parse_price(text.trim_end_matches('0').trim_end_matches('.')), Some(micros));
    }
}
