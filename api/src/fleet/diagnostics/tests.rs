//! Tests of the rules: each fault changes one fact of a healthy installation.

use super::rules::{Severity, evaluate};
use super::verdict::{Verdict, judge};
use crate::Timestamp;
use serde_json::{Value, json};

fn healthy() -> Value {
    let certificate = json!({"name": "x", "expires": "1971-01-01T00:00:00Z"});
    let server = |name: &str| {
        json!({
            "name": name, "voter": true, "version": "1.4.0", "clockOffsetMs": 3, "differingSettings": [],
            "raft": {}, "gateway": {}, "tunnel": {}, "roundTripsMs": {"a": 50, "b": 50, "c": 50},
            "groups": {"management": {"leader": name == "a", "appliedIndex": 50_000}},
            "health": {
                "electionMs": 1000, "certificateLifetimeSeconds": 7_776_000, "fsyncP99Ms": 16.0,
                "disk": {"freeBytes": 50_u64 << 30, "totalBytes": 100_u64 << 30},
                "certificates": {"ca": certificate, "public": certificate, "agent": certificate},
            },
        })
    };
    let agent = json!({"cluster": "host", "online": true, "version": "1.4.0"});
    let mut servers = ["a", "b", "c"].map(server);
    servers[0]["groups"]["local"] = json!({"leader": true, "appliedIndex": 50_000});
    json!({
        "fullStores": [], "nearlyFullStores": [], "blockedTenants": [], "sharedNetworks": {},
        "tenantsLackingStandby": [],
        "observer": "a", "servers": servers, "agents": [agent], "regionalGroups": {}, "cutOffGroups": {},
        "lacksBackups": false, "groupBackups": {}, "restoreCommands": {}, "unrepairedGroups": {},
        "kit": {"exportedAt": "1970-01-01T00:00:00Z", "changes": []},
    })
}

#[test]
fn each_fault_is_reported_by_its_check_with_a_remedy() {
    let down = json!({"name": "b", "voter": true, "raft": {"error": "refused"}});
    let first = healthy()["servers"][0].take();
    let day = |date: &str| json!(format!("{date}T00:00:00Z"));
    let backup_on = |servers: Value| {
        let latest = json!({"name": "one", "time": day("1970-01-01"), "sizeBytes": 1});
        json!({"local": {
            "latest": latest, "location": {"servers": servers}, "nextTime": day("2999-01-01"),
            "verifiedAt": day("1970-01-01"),
        }})
    };
    let mut cramped = backup_on(json!({"a": "eu", "b": "eu"}));
    cramped["local"]["backups"] = json!([cramped["local"]["latest"]]);
    cramped["local"]["shareBytes"] = json!(1);
    for (path, value, expected) in [
        ("/observer", json!("b"), ""),
        ("/servers", json!([first]), "quorum Warning"),
        ("/servers", json!([first, down]), "quorum Failed, ports Failed"),
        ("/servers/1", down, "quorum Warning, ports Failed"),
        ("/servers/0/groups/management/leader", json!(false), "quorum Failed"),
        ("/regionalGroups", json!({"local": ["a"]}), "quorum Warning"),
        ("/regionalGroups", json!({"local": ["a", "b", "c"]}), "quorum Failed"),
        ("/regionalGroups", json!({"lost": ["b"]}), "quorum Failed"),
        ("/cutOffGroups", json!({"local": day("1970-01-01")}), "quorum Failed"),
        ("/lacksBackups", json!(true), "backups Warning"),
        ("/groupBackups", json!({"local": {}}), "backups Warning"),
        ("/groupBackups", backup_on(json!({"a": "eu"})), "backups Warning"),
        ("/groupBackups", backup_on(json!({"a": "eu", "b": "eu"})), ""),
        ("/groupBackups", cramped, "backups Warning"),
        ("/restoreCommands", json!({"local": "restore it"}), "backups Failed"),
        ("/unrepairedGroups", json!({"local": "eu"}), "quorum Failed"),
        ("/kit", json!({}), "kit Advice"),
        ("/kit/changes", json!(["the keyring has changed"]), "kit Warning"),
        ("voter", json!(false), "quorum Warning"),
        ("groups/management/appliedIndex", json!(1), "quorum Warning"),
        ("differingSettings", json!(["oidc"]), "configuration Warning"),
        ("tunnel", json!({"error": "timed out"}), "ports Warning"),
        ("health", json!(null), "ports Warning"),
        (
            "health/certificates/ca/expires",
            day("1970-03-01"),
            "certificates Warning",
        ),
        ("health/certificates/public/expires", day("1970-03-01"), ""),
        (
            "health/certificates/public/expires",
            day("1970-01-01"),
            "certificates Failed",
        ),
        (
            "health/certificates/agent/expires",
            day("1970-01-20"),
            "certificates Warning",
        ),
        ("clockOffsetMs", json!(1500), "clock Warning"),
        ("clockOffsetMs", json!(-60_000), "clock Failed"),
        ("health/fsyncP99Ms", json!(32), "fsync Warning"),
        ("health/fsyncP99Ms", json!(2048), "fsync Failed"),
        ("health/disk/freeBytes", json!(5_u64 << 30), "disk Warning"),
        ("health/disk/freeBytes", json!(1 << 20), "disk Failed"),
        ("roundTripsMs/c", json!(850), "round-trip Warning"),
        ("roundTripsMs/c", json!(1100), "round-trip Failed"),
        ("roundTripsMs", json!({"a": 50}), "round-trip Warning"),
        ("version", json!("1.5.0"), "versions Warning, versions Warning"),
        ("version", json!("1.6.0"), "versions Failed, versions Failed"),
        ("/agents/0/version", json!("1.3.2"), "versions Warning"),
        ("/agents/0/version", json!("1.5.0"), "versions Failed"),
        ("/agents/0/online", json!(false), "agents Warning"),
        ("/sharedNetworks", json!({"racks": "no network"}), "networks Warning"),
        ("/fullStores", json!(["shop/web"]), "stores Warning"),
        ("/nearlyFullStores", json!(["shop/web"]), "stores Warning"),
        ("/blockedTenants", json!(["shop/web"]), "tenants Warning"),
        ("/tenantsLackingStandby", json!(["shop/web"]), "standbys Warning"),
    ] {
        let mut facts = healthy();
        let prefix = if path.starts_with('/') { "" } else { "/servers/1/" };
        *facts.pointer_mut(&format!("{prefix}{path}")).unwrap() = value.clone();
        let mut findings = evaluate(&serde_json::from_value(facts).unwrap(), Timestamp::from_millis(1));
        findings.retain(|finding| !finding.remedy.is_empty());
        let found = findings
            .iter()
            .map(|finding| format!("{} {:?}", finding.check.name(), finding.status));
        assert_eq!(Vec::from_iter(found).join(", "), expected, "{path} = {value}");
    }
}

#[test]
fn verdict_names_the_most_urgent_problem_first() {
    let down = json!({"name": "b", "voter": true, "raft": {"error": "refused"}});
    let first = healthy()["servers"][0].take();
    for (path, value, expected, check) in [
        ("/observer", json!("a"), Verdict::Healthy, None),
        ("/kit", json!({}), Verdict::Healthy, None),
        ("/agents/0/online", json!(false), Verdict::Degraded, Some("agents")),
        ("/servers/1", down.clone(), Verdict::Degraded, Some("ports")),
        (
            "/regionalGroups",
            json!({"lost": ["b"]}),
            Verdict::Degraded,
            Some("quorum"),
        ),
        ("/servers", json!([first, down]), Verdict::Down, Some("quorum")),
        ("/servers", json!([]), Verdict::Unknown, None),
    ] {
        let mut facts = healthy();
        *facts.pointer_mut(path).unwrap() = value;
        let facts = serde_json::from_value(facts).unwrap();
        let findings = evaluate(&facts, Timestamp::from_millis(1));

        let (verdict, problems) = judge(&facts, &findings);
        let named = problems.first().map(|finding| finding.check.name());
        assert_eq!((verdict, named), (expected, check), "{path}");
    }
}

#[test]
fn move_without_progress_is_reported_with_the_remedy_for_its_phase() {
    for (phase, seconds, expected) in [
        ("Copying", 29, None),
        ("Copying", 30, Some("`hanse move shop --project web --abort`")),
        ("Aborting", 30, Some("`hanse region replace ")),
    ] {
        let status = json!({"target": "us", "phase": phase, "progressedAt": "1970-01-01T00:00:00Z"});
        let mut facts = healthy();
        facts["moves"] = json!([{"project": "web", "name": "shop", "group": "eu", "status": status}]);

        let now = Timestamp::from_millis(seconds * 1000);
        let findings = evaluate(&serde_json::from_value(facts).unwrap(), now);
        let found = findings.iter().find(|finding| finding.subject == "web/shop");
        assert_eq!(found.is_some(), expected.is_some(), "{phase} for {seconds} s");
        assert!(
            found
                .zip(expected)
                .is_none_or(|(found, text)| found.remedy.contains(text))
        );
    }
}

#[test]
fn move_whose_source_is_down_names_that_group_and_no_abort() {
    let status = json!({"target": "local", "phase": "Copying", "progressedAt": "1970-01-01T00:00:00Z"});
    let mut facts = healthy();
    facts["moves"] = json!([{"project": "web", "name": "shop", "group": "lost", "status": status}]);
    facts["regionalGroups"] = json!({"lost": ["gone"], "local": ["a"]});
    facts["groupRegions"] = json!({"lost": "us", "local": "eu"});

    let findings = evaluate(&serde_json::from_value(facts).unwrap(), Timestamp::from_millis(30_000));
    let found = findings.iter().find(|finding| finding.subject == "web/shop").unwrap();
    assert!(found.remedy.contains("store group lost"), "{found:?}");
    assert!(found.remedy.ends_with("`hanse region replace us`."), "{found:?}");
}

#[test]
fn each_loss_names_the_first_command_of_its_remedy() {
    let down = json!({"name": "b", "voter": true, "raft": {"error": "refused"}});
    let first = healthy()["servers"][0].take();
    let replace = "`hanse region replace us`";
    for (path, value, expected) in [
        ("/servers/1", down.clone(), replace),
        ("/regionalGroups", json!({"lost": ["gone"]}), replace),
        ("/cutOffGroups", json!({"lost": "1970-01-01T00:00:00Z"}), replace),
        (
            "/agents/0",
            json!({"cluster": "host", "region": "us", "version": "1.4.0"}),
            replace,
        ),
        ("/servers", json!([first, down]), "`hanse server recover "),
    ] {
        let mut facts = healthy();
        facts["serverRegions"] = json!({"b": "us"});
        facts["groupRegions"] = json!({"lost": "us"});
        *facts.pointer_mut(path).unwrap() = value;

        let facts = serde_json::from_value(facts).unwrap();
        let findings = evaluate(&facts, Timestamp::from_millis(1));
        let (_, problems) = judge(&facts, &findings);
        assert!(problems[0].remedy.contains(expected), "{path}: {problems:?}");
    }
}

#[test]
fn voter_that_runs_without_a_copy_need_not_be_started() {
    let mut facts = healthy();
    facts["regionalGroups"] = json!({"local": ["b"]});

    let findings = evaluate(&serde_json::from_value(facts).unwrap(), Timestamp::from_millis(1));
    let found = findings.iter().find(|finding| finding.subject == "store group local");
    assert_eq!(
        found.unwrap().remedy,
        "If this lasts, run `hanse store-group repair local`."
    );
}

#[test]
fn group_whose_voter_responds_without_its_data_is_not_reported_as_cut_off() {
    let mut facts = healthy();
    facts["regionalGroups"] = json!({"local": ["b"]});
    facts["cutOffGroups"] = json!({"local": "1970-01-01T00:00:00Z"});

    let findings = evaluate(&serde_json::from_value(facts).unwrap(), Timestamp::from_millis(1));
    let found = Vec::from_iter(findings.iter().filter(|finding| finding.subject == "store group local"));
    assert_eq!(found.len(), 1, "{found:?}");
    assert!(
        found[0].remedy.contains("`hanse store-group repair local`"),
        "{found:?}"
    );
}

#[test]
fn region_whose_voters_are_electing_a_leader_is_not_to_be_replaced() {
    let mut facts = healthy();
    facts["regionalGroups"] = json!({"local": ["a"]});
    facts["servers"][0]["groups"]["local"]["leader"] = json!(false);

    let findings = evaluate(&serde_json::from_value(facts).unwrap(), Timestamp::from_millis(1));
    let found = findings.iter().find(|finding| finding.subject == "store group local");
    let found = found.unwrap();
    assert_eq!(found.status, Severity::Failed);
    assert!(found.remedy.starts_with("Wait for their election."), "{found:?}");
}

#[test]
fn revoked_agent_is_to_be_removed_and_not_started() {
    let facts = json!({"agents": [{"cluster": "us-1", "region": "us", "revoked": true}]});

    let findings = evaluate(&serde_json::from_value(facts).unwrap(), Timestamp::from_millis(1));
    let found = Vec::from_iter(findings.iter().filter(|finding| finding.message.contains("us-1")));
    assert_eq!(found.len(), 1, "{found:?}");
    assert!(found[0].remedy.contains("remove them with `hanse region replace us`"));
}

#[test]
fn group_is_told_to_get_three_voters_only_if_its_region_has_them() {
    for (other, expected) in [("eu", "Give it three voters"), ("us", "Add servers")] {
        let mut facts = healthy();
        facts["regionalGroups"] = json!({"local": ["a"]});
        facts["groupRegions"] = json!({"local": "eu"});
        facts["serverRegions"] = json!({"a": "eu", "b": "eu", "c": other});

        let findings = evaluate(&serde_json::from_value(facts).unwrap(), Timestamp::from_millis(1));
        let found = findings.iter().find(|finding| finding.subject == "store group local");
        assert!(found.unwrap().remedy.starts_with(expected), "{found:?}");
    }
}

#[test]
fn handover_that_takes_minutes_fails() {
    let facts = json!({ "recalledTenants": { "shop/web": "1970-01-01T00:00:00Z" } });
    let facts = serde_json::from_value(facts).unwrap();

    for (seconds, expected) in [(299, None), (300, Some(Severity::Failed))] {
        let findings = evaluate(&facts, Timestamp::from_millis(seconds * 1000));
        let finding = findings.iter().find(|finding| finding.message.ends_with("shop/web"));
        assert_eq!(finding.map(|finding| finding.status), expected);
    }
}

#[test]
fn backup_that_has_not_been_read_recently_does_not_pass() {
    let read = json!("1970-01-01T00:00:00Z");
    for (verified_at, hours, expected) in [
        (&read, 8, Severity::Passed),
        (&read, 9, Severity::Warning),
        (&Value::Null, 0, Severity::Warning),
    ] {
        let facts = json!({"backups": {
            "latest": {"name": "one", "time": read, "sizeBytes": 1}, "location": {"url": "s3://bucket"},
            "nextTime": "2999-01-01T00:00:00Z", "verifiedAt": verified_at,
        }});

        let now = Timestamp::from_millis(hours * 3_600_000);
        let findings = evaluate(&serde_json::from_value(facts).unwrap(), now);
        assert_eq!(findings[0].status, expected, "{verified_at} after {hours} h");
    }
}

#[test]
fn each_gap_in_the_checklist_is_only_advice() {
    let mut ready = healthy();
    for server in ready["servers"].as_array_mut().unwrap() {
        server["health"]["features"] = json!(["Metrics", "SingleSignOn", "PublicCertificate", "AuditSink"]);
    }
    ready["backups"] = json!({
        "latest": {"name": "one", "time": "1970-01-01T00:00:00Z", "sizeBytes": 1}, "location": {"url": "s3://bucket"},
        "nextTime": "2999-01-01T00:00:00Z", "verifiedAt": "1970-01-01T00:00:00Z",
    });
    ready["serverRegions"] = json!({"a": "eu", "b": "us", "c": "ap"});
    ready["checklist"] = json!({
        "hostRegions": ["eu", "us"], "unisolatedHosts": [],
        "unlimitedProjects": [], "drilledRegions": ["eu", "us", "ap"],
    });

    let features = "metrics, single sign-on, public certificate, audit log";
    let on_servers = json!({"servers": {"a": "eu", "b": "us"}});
    for (path, value, expected) in [
        ("/observer", json!("a"), ""),
        ("/serverRegions/b", json!("eu"), "voters"),
        ("/checklist/hostRegions", json!(["eu"]), "hosts"),
        ("/checklist/drilledRegions", json!(["eu", "us"]), "drills"),
        ("/checklist/unisolatedHosts", json!(["lab"]), "isolation"),
        ("/checklist/unlimitedProjects", json!(["shop"]), "quotas"),
        ("/backups/location", on_servers, "storage"),
        ("/servers/1/health/features", json!([]), features),
    ] {
        let mut facts = ready.clone();
        *facts.pointer_mut(path).unwrap() = value;
        let mut findings = evaluate(&serde_json::from_value(facts).unwrap(), Timestamp::from_millis(1));
        findings.retain(|finding| finding.status != Severity::Passed);

        let subjects = Vec::from_iter(findings.iter().map(|finding| finding.subject.as_str()));
        assert_eq!(subjects.join(", "), expected, "{path}");
        assert!(findings.iter().all(|finding| finding.status == Severity::Advice));
    }
}
