use super::*;
use crate::tenants::store_usage::ShareUsage;
use crate::time::Timestamp;
use std::collections::BTreeMap;
use std::time::Duration;

/// Second 30 of minute 1000.
const NOW: Timestamp = Timestamp::from_millis(60_030_000);

fn query(parameters: &[(&str, &'static str)]) -> Result<TopQuery, String> {
    TopQuery::parse(|name| parameters.iter().find(|(key, _)| *key == name).map(|(_, value)| *value))
}

/// Returns the counts of `all` requests that each took `millis`.
fn requests(all: u64, millis: u64) -> Counts {
    let mut counts = Counts::default();
    counts.requests.all = all;
    for _ in 0..all {
        counts.requests.observe_latency(Duration::from_millis(millis));
    }
    counts
}

/// Returns tenant clusters whose UIDs are their names.
fn tenants(names: &[&str]) -> BTreeMap<String, TenantLoad> {
    let tenant = |name: &str| TenantLoad {
        name: name.to_owned(),
        ..TenantLoad::default()
    };
    names.iter().map(|name| (name.to_string(), tenant(name))).collect()
}

#[test]
fn invalid_parameters_are_rejected() {
    let cases: [(&[(&str, &str)], &str); 7] = [
        (&[("minutes", "0")], "minutes must be"),
        (&[("minutes", "61")], "minutes must be"),
        (&[("limit", "501")], "limit must be"),
        (&[("sort", "cpu")], "rate, errors, latency, throttled, size"),
        (&[("project", "a/b")], "not the name of a project"),
        (&[("tenant", "dev")], "needs the parameter project"),
        (&[("project", "a"), ("contents", "true")], "needs the parameter tenant"),
    ];
    for (parameters, expected) in cases {
        let message = query(parameters).unwrap_err();
        assert!(message.contains(expected), "{parameters:?}: {message}");
    }
}

#[test]
fn percentiles_lie_in_the_bucket_of_their_request() {
    for (fast, slow, slow_millis, p50, p99) in [
        (100, 0, 0, 2.0..=5.0, 2.0..=5.0),
        (90, 10, 700, 2.0..=5.0, 500.0..=1000.0),
        (10, 90, 1000, 500.0..=1000.0, 500.0..=1000.0),
        (0, 1, 999_000, 40_000.0..=80_000.0, 40_000.0..=80_000.0),
    ] {
        let mut counts = requests(fast, 3);
        counts.add(&requests(slow, slow_millis));
        let latency = counts.load(Duration::from_mins(1)).latency.unwrap();
        assert!(p50.contains(&latency.p50_ms), "{latency:?}");
        assert!(p99.contains(&latency.p99_ms), "{latency:?}");
    }
    assert_eq!(Counts::default().load(Duration::ZERO), Load::default());
}

#[test]
fn store_takes_its_part_of_the_time_on_the_host() {
    // Ten requests spend 20 ms each on the host. A read of the store takes 2 ms.
    for (reads, writes, write_ms, store_ms) in [(0, 0, 10, 0.0), (10, 0, 10, 2.0), (5, 5, 10, 6.0), (0, 10, 90, 20.0)] {
        let mut counts = requests(10, 24);
        counts.requests = RequestCounts {
            timed: 10,
            reads,
            writes,
            gateway_micros: 10_000,
            tunnel_micros: 30_000,
            host_micros: 200_000,
            ..counts.requests
        };
        counts.store = StoreCounts {
            reads: 100,
            read_micros: 200_000,
            writes: 100,
            write_micros: write_ms * 100_000,
            throttled_writes: 0,
        };

        let expected = Stages {
            gateway_ms: 1.0,
            tunnel_ms: 3.0,
            api_server_ms: 20.0 - store_ms,
            store_ms,
        };
        let latency = counts.load(Duration::from_mins(1)).latency.unwrap();
        assert_eq!(latency.stages, Some(expected));
    }
}

#[test]
fn majority_of_requests_prevails_in_any_order() {
    for order in ["aaabc", "bcaaa", "abaca", "bbaaa", "babaa"] {
        let mut counts = CallerCounts::default();
        for request in order.chars() {
            counts.vote(&request.to_string(), "kubectl", 1);
        }
        assert_eq!(counts.request, "a", "{order}");
    }
}

#[test]
fn report_sums_the_gateways_and_names_the_silent_one() {
    let sample = |all: u64| {
        let caller = |tenant: &str| CallerSample {
            tenant: tenant.to_owned(),
            user: "ann".to_owned(),
            counts: CallerCounts {
                requests: all,
                ..CallerCounts::default()
            },
        };
        Sample {
            counting_since: Timestamp::default(),
            minutes: BTreeMap::from([(940, requests(60, 1)), (1000, requests(all, 1))]),
            tenants: BTreeMap::from(["shop", "other"].map(|uid| (uid.to_owned(), requests(all, 1)))),
            callers: vec![caller("shop"), caller("other")],
        }
    };
    let samples = Samples::from([
        ("ap-1".to_owned(), None),
        ("eu-1".to_owned(), Some(sample(60))),
        ("us-1".to_owned(), Some(sample(120))),
    ]);
    let report = summarize(
        &query(&[("limit", "1")]).unwrap(),
        tenants(&["idle", "shop"]),
        &samples,
        NOW,
    );

    assert_eq!((report.total.requests, report.total.requests_per_second), (180, 2.0));
    assert_eq!((report.tenant_count, report.tenants.len()), (2, 1));
    assert_eq!(report.tenants[0].name, "shop");

    let callers = Vec::from_iter(report.callers.iter().map(|it| (it.tenant.as_str(), it.requests)));
    assert_eq!(callers, [("shop", 180)]);

    let rates = Vec::from_iter(report.series.iter().map(|point| point.load.requests_per_second));
    assert_eq!((rates.len(), rates[0], rates[1], rates[60]), (61, 2.0, 0.0, 6.0));

    let responded = Vec::from_iter(report.gateways.iter().map(|it| it.counting_since.is_some()));
    assert_eq!(responded, [false, true, true]);
}

#[test]
fn period_begins_no_earlier_than_the_first_server_counts() {
    let sample = |age_seconds: i64| Sample {
        counting_since: Timestamp::from_millis(NOW.as_millis() - age_seconds * 1000),
        minutes: BTreeMap::from([(1000, requests(90, 1))]),
        tenants: BTreeMap::from([("shop".to_owned(), requests(90, 1))]),
        callers: Vec::new(),
    };

    for (minutes, eu_age, us_age, seconds, rate, last_rate) in [
        ("1", 12, 10, 12, 15.0, 15.0),
        ("60", 10, 12, 12, 15.0, 15.0),
        ("60", 180, 10, 180, 1.0, 6.0),
        ("1", 180, 10, 90, 2.0, 6.0),
        ("1", -5, -5, 0, 180.0, 180.0),
    ] {
        let samples = Samples::from([
            ("ap-1".to_owned(), None),
            ("eu-1".to_owned(), Some(sample(eu_age))),
            ("us-1".to_owned(), Some(sample(us_age))),
        ]);
        let query = query(&[("minutes", minutes)]).unwrap();
        let report = summarize(&query, tenants(&["shop"]), &samples, NOW);

        assert!(report.start <= report.end);
        assert_eq!(report.end.since(report.start), Duration::from_secs(seconds));
        assert_eq!(report.total.requests_per_second, rate);
        assert_eq!(report.series[60].load.requests_per_second, last_rate);
    }
}

#[test]
fn each_order_puts_its_tenant_first() {
    let mut failing = requests(2, 1);
    failing.requests.errors = 2;
    let mut throttled = Counts::default();
    throttled.store.throttled_writes = 1;

    let counts = [
        ("rate", requests(9, 1)),
        ("errors", failing),
        ("latency", requests(1, 900)),
        ("throttled", throttled),
    ];
    let sample = Sample {
        tenants: BTreeMap::from(counts.map(|(uid, counts)| (uid.to_owned(), counts))),
        ..Sample::default()
    };
    let samples = Samples::from([("eu-1".to_owned(), Some(sample))]);

    let mut tenants = tenants(&TopOrder::ALL.map(TopOrder::as_str));
    for (uid, bytes, max_bytes) in [("size", 9, 10), ("rate", 100, 1000)] {
        tenants.get_mut(uid).unwrap().size = Some(ShareUsage {
            bytes,
            max_bytes,
            ..ShareUsage::default()
        });
    }

    for order in TopOrder::ALL.map(TopOrder::as_str) {
        let report = summarize(&query(&[("sort", order)]).unwrap(), tenants.clone(), &samples, NOW);
        assert_eq!(report.tenants[0].name, order);
    }
}
