//! Tests of what commands show on both sides of a partition, against a fake server.

use crate::support::{Server, User, status_body};
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

const SINCE: &str = "2020-01-01T00:00:00Z";

#[test]
fn server_that_is_cut_off_shows_its_regional_tenants() {
    let is_cut_off = Arc::new(AtomicBool::new(false));
    let flag = is_cut_off.clone();
    let server = Server::start(move |_, path, _| match path {
        "/region" => {
            let tenants = ["train", "other"].map(|name| json!({"project": "ml", "name": name, "ageSeconds": 7}));
            (
                200,
                json!({"region": "eu", "cutOffSince": SINCE, "tenants": tenants}).to_string(),
            )
        }
        _ if flag.load(Ordering::Relaxed) => (503, status_body(503, "ServiceUnavailable", "no quorum")),
        _ => (200, "{}".to_owned()),
    });
    let user = User::new();
    user.log_in(&server);
    is_cut_off.store(true, Ordering::Relaxed);
    for (line, code, rows) in [
        ("status", 0, 2),
        ("region list", 0, 2),
        ("list", 0, 2),
        ("get train", 0, 1),
        ("doctor", 1, 0),
        ("list -o json", 6, 0),
    ] {
        let run = user.run(&Vec::from_iter(line.split(' ')));
        assert_eq!(
            (run.code, run.out.matches(" 7s ").count()),
            (code, rows),
            "{line}: {run:?}"
        );
        assert!(
            run.err.contains(&format!("eu is cut off since {SINCE}")),
            "{line}: {run:?}"
        );
    }
}

#[test]
fn sleep_does_not_trust_the_last_known_status() {
    for (transition, code, expected) in [(None, 1, "not certain"), (Some("Stopping"), 124, "for region eu")] {
        let server = Server::start(move |_, _, _| {
            let sleep = json!({"sleepingSince": SINCE, "transition": transition});
            let status = json!({"sleep": sleep, "store": {"region": "eu", "cutOffSince": SINCE}});
            let tenant = json!({"metadata": {"name": "train"}, "status": status});
            (200, tenant.to_string())
        });
        let user = User::new();
        user.log_in(&server);
        let run = user.run(&["sleep", "ml/train", "--timeout", "1s"]);
        assert!(run.code == code && run.err.contains(expected), "{run:?}");
    }
}

#[test]
fn command_that_finds_its_result_in_the_last_known_status_fails() {
    for (line, asleep_since) in [
        ("sleep ml/train --no-wait", Some(SINCE)),
        ("wake ml/train --no-wait", None),
        ("move ml/train --to eu", None),
    ] {
        let server = Server::start(move |_, _, _| {
            let status = json!({
                "sleep": {"sleepingSince": asleep_since},
                "placement": {"cluster": "eu"},
                "store": {"region": "eu", "cutOffSince": SINCE},
            });
            let tenant = json!({"metadata": {"name": "train"}, "status": status});
            (200, tenant.to_string())
        });
        let user = User::new();
        user.log_in(&server);

        let run = user.run(&Vec::from_iter(line.split(' ')));
        assert!(run.code == 1 && run.err.contains("not certain"), "{line}: {run:?}");
    }
}

#[test]
fn sleep_that_waits_for_its_region_has_not_failed() {
    let server = Server::start(|_, _, _| {
        let sleep = json!({"time": SINCE, "sleepType": "forcedDurationSleep", "seconds": 0, "confirmedLoss": ""});
        let status = json!({
            "sleep": {"sleepingSince": SINCE},
            "requests": {"pending": [{"number": 1, "request": {"sleep": sleep}}]},
            "store": {"region": "eu", "cutOffSince": SINCE},
        });
        let tenant = json!({"metadata": {"name": "train"}, "status": status});
        (200, tenant.to_string())
    });
    let user = User::new();
    user.log_in(&server);

    let run = user.run(&["sleep", "ml/train", "--until-woken", "--no-wait"]);
    assert_eq!(run.code, 0, "{run:?}");

    let run = user.run(&["sleep", "ml/train", "--until-woken", "--timeout", "1s"]);
    assert!(run.code == 124 && run.err.contains("for region eu"), "{run:?}");
}

#[test]
fn majority_shows_the_last_contact_and_what_a_write_off_loses() {
    let server = Server::start(|_, path, _| {
        let cut_off = json!({"region": "eu", "cutOffSince": SINCE, "amount": "8", "resource": "pods"});
        let object = |name: &str, status| json!({"metadata": {"name": name, "namespace": "p-ml"}, "status": status});
        let reply = match path.split('?').next().unwrap().rsplit('/').next().unwrap() {
            "eu" => object("eu", cut_off),
            "regions" => json!({"items": [object("eu", cut_off)]}),
            "train" => object("train", json!({"phase": "Unknown", "store": cut_off})),
            "virtualclusterinstances" => json!({"items": [object("train", json!({"store": cut_off}))]}),
            "projects" => json!({"items": [object("ml", json!({"quotas": {"allowances": [cut_off]}}))]}),
            _ => json!({"items": []}),
        };
        (200, reply.to_string())
    });
    let user = User::new();
    user.log_in(&server);
    for (line, expected) in [
        ("status", "CutOff"),
        ("region list", "CutOff"),
        ("list", "d old)"),
        ("get train", "Cut off:"),
        ("get train", "Phase:       Unknown\n"),
        ("get train", "not confirmed"),
        ("node list train", "eu is cut off"),
        ("region write-off eu", "ml/train\n  - its allowance of 8 pods in ml"),
    ] {
        let run = user.run(&Vec::from_iter(line.split(' ')));
        let text = run.out + &run.err;
        assert!(text.contains(expected) && text.contains(SINCE), "{line}: {text}");
    }
    let is_written_off = || server.requests().iter().any(|line| line.ends_with("/eu/writeoff"));
    assert!(!is_written_off());
    assert!(user.run(&["region", "write-off", "eu", "--yes"]).code == 0 && is_written_off());
}

#[test]
fn repair_shows_its_plan_and_sends_the_code_only_after_a_confirmation() {
    let is_requested = Arc::new(AtomicBool::new(false));
    let flag = is_requested.clone();
    let server = Server::start(move |method, path, body| {
        if path.contains("/repairplan") {
            let plan = json!({"source": "the backup b1", "voters": ["eu-4"], "losses": ["a write"], "code": "c1"});
            return (200, plan.to_string());
        }
        if method == "POST" {
            flag.store(body.contains(r#""code":"c1""#), Ordering::Relaxed);
        }
        let status = json!({"repair": {"phase": "Failed", "message": "b1 is damaged"}});
        (
            200,
            json!({"metadata": {"name": "local"}, "status": status}).to_string(),
        )
    });
    let user = User::new();
    user.log_in(&server);

    let preview = user.run(&["store-group", "repair", "local", "--dry-run"]);
    let shows_plan = preview.out.contains("the backup b1, on eu-4") && preview.out.contains("- a write");
    assert!(preview.code == 0 && shows_plan, "{preview:?}");
    let unconfirmed = user.run(&["store-group", "repair", "local"]);
    assert!(
        unconfirmed.code != 0 && unconfirmed.err.contains("not confirmed: ") && unconfirmed.err.contains("--yes"),
        "{unconfirmed:?}"
    );
    assert!(!is_requested.load(Ordering::Relaxed));

    let failed = user.run(&["store-group", "repair", "local", "--yes"]);
    assert!(failed.code != 0 && failed.err.contains("b1 is damaged"), "{failed:?}");
    assert!(is_requested.load(Ordering::Relaxed));
}

#[test]
fn replacement_takes_only_confirmed_steps_and_ends_with_the_join_line() {
    let removal = |server: &str| json!({"removeServer": {"server": server, "id": 2}});
    for (later_steps, code, expected) in [
        (json!([]), 0, "server join https://eu:8443 --region us"),
        (json!([removal("us-2")]), 1, "the plan has changed"),
    ] {
        let is_removed = AtomicBool::new(false);
        let server = Server::start(move |method, _, _| {
            let steps = if is_removed.fetch_or(method == "DELETE", Ordering::Relaxed) {
                later_steps.clone()
            } else {
                json!([removal("us-1")])
            };
            let plan = json!({"steps": steps, "lacksServer": true, "joinUrl": "https://eu:8443"});
            (200, plan.to_string())
        });
        let user = User::new();
        user.log_in(&server);
        let deletions = || {
            server
                .requests()
                .iter()
                .filter(|line| line.starts_with("DELETE"))
                .count()
        };

        let preview = user.run(&["region", "replace", "us", "--dry-run"]);
        let shows_plan = preview.out.contains("- remove server us-1") && preview.out.contains("30 days");
        assert!(preview.code == 0 && shows_plan, "{preview:?}");
        assert_eq!((user.run(&["region", "replace", "us"]).code, deletions()), (2, 0));

        let run = user.run(&["region", "replace", "us", "--yes"]);
        assert_eq!((run.code, deletions()), (code, 1), "{run:?}");
        assert!((run.out + &run.err).contains(expected), "{expected}");
    }
}

#[test]
fn replacement_follows_a_plan_that_loses_no_more_and_waits_for_the_empty_host() {
    let occupied = json!({"revokedHosts": ["old"], "postponed": ["the removal of host old waits"]});
    let plans = std::sync::Mutex::new(std::collections::VecDeque::from([
        json!({"steps": [{"removeServer": {"server": "us-1", "id": 2}}], "revokedHosts": ["old"]}),
        json!({"steps": [{"finishRepair": {"group": "local"}}], "revokedHosts": ["old"]}),
        occupied.clone(),
        occupied,
        json!({"steps": [{"removeHost": {"host": "old"}}], "revokedHosts": ["old"]}),
    ]));
    let server = Server::start(move |_, path, _| {
        let plan = path.contains("/replaceplan").then(|| plans.lock().unwrap().pop_front());
        (200, plan.flatten().unwrap_or_else(|| json!({})).to_string())
    });
    let user = User::new();
    user.log_in(&server);

    let run = user.run(&["region", "replace", "us", "--yes"]);
    assert!(run.code == 0 && run.err.contains("still on old"), "{run:?}");
    assert!(
        run.err.contains("the plan has changed") && !run.out.contains("again"),
        "{run:?}"
    );
    let is_removal = |line: &String| line.starts_with("DELETE") && line.contains("/clusters/old");
    assert!(server.requests().iter().any(is_removal));
}

#[test]
fn updates_deletions_and_subresources_show_what_a_revocation_has_not_reached() {
    let header = "warning: 299 hanse-revocation \"region eu has not confirmed this change\"\r\n";
    let server = Server::with_headers(header, |_, _, _| {
        let object = json!({"metadata": {"name": "ann"}, "status": {"cutOffSince": SINCE}, "items": []});
        (200, object.to_string())
    });
    let user = User::new();
    user.log_in(&server);

    for line in ["user lock ann", "team delete ops --yes", "region write-off eu --yes"] {
        let run = user.run(&Vec::from_iter(line.split(' ')));
        let count = run.err.matches("warning: region eu has not confirmed").count();
        assert_eq!((run.code, count), (0, 1), "{line}: {run:?}");
    }
}

#[test]
fn end_of_autonomy_fails_unless_every_server_confirms_it() {
    for (unconfirmed, code, expected) in [(json!([]), 0, "eu ended"), (json!(["eu-2"]), 1, "continue on eu-2")] {
        let server = Server::start(move |_, _, _| (200, json!({"unconfirmed": unconfirmed}).to_string()));
        let user = User::new();
        user.log_in(&server);

        let is_sent = || {
            server
                .requests()
                .contains(&"POST /region/end-autonomy?region=eu".to_owned())
        };
        assert!(user.run(&["region", "end-autonomy", "eu"]).code == 2 && !is_sent());

        let run = user.run(&["region", "end-autonomy", "eu", "--yes"]);
        assert!(run.code == code && is_sent(), "{run:?}");
        assert!((run.out + &run.err).contains(expected), "{expected}");
    }
}
