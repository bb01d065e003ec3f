//! Tests of what a tenant cluster survives. A list of servers or hosts has one word for each: its name, which begins
//! with the two letters of its region, and ends in `-` if it is down.

use super::*;
use crate::fleet::{Server, StoreGroup};
use SurvivalLevel::{Nothing, Region, Unknown};
use serde_json::{Value, json};

const SERVER: SurvivalLevel = SurvivalLevel::Server;
const THREE: &str = "eu1 us1 ap1";
const LOCAL: &str = "eu1 eu2 eu3";

fn voters(list: &str) -> Vec<Voter> {
    let voter = |word: &str| Voter {
        server: word.trim_end_matches('-').to_owned(),
        region: word[..2].to_owned(),
        is_up: !word.ends_with('-'),
    };
    list.split_whitespace().map(voter).collect()
}

/// Returns a fleet with the store group `own`. Each host uses one of ten slots.
fn fleet(management: &str, group: &str, hosts: &str) -> Fleet {
    let host = |voter: Voter| Host {
        name: voter.server,
        region: voter.region,
        is_up: voter.is_up,
        load: 1,
        capacity: 10,
    };
    Fleet {
        management: voters(management),
        groups: [("own".to_owned(), voters(group))].into(),
        hosts: voters(hosts).into_iter().map(host).collect(),
        ..Fleet::default()
    }
}

/// Returns a tenant cluster on `eu1` and in the group `own`, unless `status` replaces that.
fn tenant(status: &Value) -> VirtualClusterInstance {
    let mut all = json!({ "placement": { "cluster": "eu1" }, "store": { "group": "own" } });
    all.as_object_mut().unwrap().extend(status.as_object().unwrap().clone());
    crate::json::decode(&json!({ "status": all })).unwrap()
}

fn to(hosts: &str) -> Failover {
    Failover::To(voters(hosts).into_iter().map(|host| host.server).collect())
}

#[track_caller]
fn check(survival: &Survival, level: SurvivalLevel, reason: &str) {
    assert!(
        survival.level == level && survival.reason.contains(reason),
        "{survival:?}"
    );
    assert_eq!(survival.reason.is_empty(), level == Region, "{survival:?}");
    assert!(survival.objects >= survival.level, "{survival:?}");
}

#[test]
fn weakest_of_store_management_and_hosts_decides() {
    for (management, group, hosts, level, reason) in [
        (THREE, THREE, THREE, Region, ""),
        (THREE, "eu1 eu2 us1 us2 ap1", "eu1 us1", Region, ""),
        (
            THREE,
            "eu1 eu2 us1 us2 ap1-",
            THREE,
            SERVER,
            "not all servers that store",
        ),
        (THREE, "eu1 eu2 us1", THREE, SERVER, "are in one region"),
        (THREE, LOCAL, THREE, SERVER, "are in region eu"),
        (THREE, "eu1 us1", THREE, Nothing, "only two servers to store"),
        (THREE, "ap1", THREE, Nothing, "only one server to store"),
        (THREE, "eu1 us1 ap1-", THREE, Nothing, "not all servers that store"),
        (THREE, "eu1 us1- ap1-", THREE, Unknown, "too few"),
        (THREE, "", THREE, Unknown, "too few"),
        ("eu1 us1 ap1-", LOCAL, THREE, Nothing, "run the installation are up"),
        ("eu1 us1- ap1-", LOCAL, THREE, Unknown, "run the installation respond"),
        (THREE, THREE, "eu1", Nothing, "no other host can run it"),
        (THREE, THREE, "eu1 us1-", Nothing, "no other host that can run it is up"),
        (THREE, THREE, "eu1 eu2", SERVER, "no host in another region can run it"),
        (THREE, THREE, "eu1 eu2 us1", SERVER, "most hosts"),
        (THREE, THREE, "eu1 us1 ap1-", Nothing, "most hosts"),
        (THREE, THREE, "eu1- us1 ap1", Nothing, "most hosts"),
        (THREE, THREE, "eu1-", Nothing, "no host that can run it is up"),
    ] {
        let survival = assess(&fleet(management, group, hosts), &tenant(&json!({})), &to(hosts));
        check(&survival, level, reason);
    }
}

#[test]
fn state_of_the_tenant_can_rule_out_a_failover() {
    let mut fleet = fleet(THREE, THREE, THREE);
    fleet.groups.insert("single".to_owned(), voters("ap1"));
    let vcluster = |claims: bool| json!({ "helm": {}, "storeUsage": { "hasVolumeClaims": claims } });
    let moving = json!({ "store": { "group": "own", "migration": { "target": "single" } } });
    let emptied = json!({ "store": { "group": "own", "restoreCommand": "restore it" } });

    for (status, failover, level, reason) in [
        (json!({}), Failover::Off, Nothing, "turns failover off"),
        (json!({}), Failover::Invalid, Nothing, "cannot be applied"),
        (json!({}), to("eu1"), Nothing, "no other host"),
        (json!({}), to("us1"), Region, ""),
        (vcluster(false), to(THREE), Region, ""),
        (vcluster(true), to(THREE), Nothing, "volumes"),
        (json!({ "helm": {} }), to(THREE), Unknown, "checked for volumes"),
        (
            json!({ "helm": { "backingStore": "Cluster" } }),
            to(""),
            Nothing,
            "stored in its host",
        ),
        (json!({ "placement": {} }), to(THREE), Unknown, "no host yet"),
        (json!({ "store": {} }), to(THREE), Unknown, "no servers yet"),
        (moving, to(THREE), Nothing, "only one"),
        (emptied, to(THREE), Nothing, "restore"),
    ] {
        check(&assess(&fleet, &tenant(&status), &failover), level, reason);
    }
}

#[test]
fn other_hosts_must_have_capacity_for_all_that_are_displaced() {
    let mut fleet = fleet(THREE, THREE, THREE);
    for (load, level, reason) in [(18, Region, ""), (19, Nothing, "capacity")] {
        fleet.hosts[0].load = load;
        check(&assess(&fleet, &tenant(&json!({})), &to(THREE)), level, reason);
    }
}

#[test]
fn ready_standby_needs_no_free_capacity() {
    let mut fleet = fleet(THREE, THREE, THREE);
    fleet.hosts[0].load = 19;
    for (is_ready, hosts, level, reason) in [
        (true, THREE, Region, ""),
        (false, THREE, Nothing, "capacity"),
        (true, "eu1 ap1", Nothing, "capacity"),
    ] {
        let placement = json!({ "cluster": "eu1", "standby": { "cluster": "us1", "ready": is_ready } });
        let tenant = tenant(&json!({ "placement": placement }));
        check(&assess(&fleet, &tenant, &to(hosts)), level, reason);
    }
}

#[test]
fn host_without_a_region_may_be_in_any() {
    for index in [0, 1] {
        let mut fleet = fleet(THREE, THREE, "eu1 us1");
        fleet.hosts[index].region.clear();
        check(&assess(&fleet, &tenant(&json!({})), &to(THREE)), SERVER, "region");
    }
}

#[test]
fn only_a_long_autonomy_replaces_the_management_group() {
    let mut fleet = fleet("eu1 us1", LOCAL, "eu1 eu2 us1- us2- us3-");
    for (seconds, autonomous, level, caveats) in [
        (0, true, Nothing, 0),
        (60, true, Nothing, 0),
        (86_400, false, Nothing, 0),
        (86_400, true, SERVER, 1),
    ] {
        fleet.autonomy.insert("eu".to_owned(), Duration::from_secs(seconds));
        let status = json!({ "store": { "group": "own", "region": "eu", "autonomous": autonomous } });
        let survival = assess(&fleet, &tenant(&status), &to("eu1 eu2"));
        assert_eq!(
            (survival.level, survival.caveats.len()),
            (level, caveats),
            "{survival:?}"
        );
    }
}

#[test]
fn lowering_is_found_during_an_outage_and_without_a_second_host() {
    let outlook = |group, hosts| Scenario::new(fleet(THREE, group, hosts)).outlook(&tenant(&json!({})), &to(hosts));
    for (before, after, hosts, expected) in [
        (
            THREE,
            "ap1",
            THREE,
            "what it survives falls from the loss of a region to nothing",
        ),
        ("eu1 us1 ap1-", "eu1", THREE, "from the loss of a region to nothing"),
        (LOCAL, "eu1 eu2 eu4-", THREE, "from the loss of a server to nothing"),
        (THREE, "eu1", "eu1", "what its objects survive falls"),
        (LOCAL, THREE, THREE, "none"),
        (THREE, THREE, THREE, "none"),
    ] {
        let lowering = outlook(before, hosts).lowering(&outlook(after, hosts));
        let text = lowering.as_deref().unwrap_or("none");
        assert!(text.contains(expected), "{before} to {after}: {text}");
    }
}

#[test]
fn voters_come_from_the_replicas_and_are_down_without_a_report() {
    let server = |name: &str| {
        let progress =
            json!({ "group": 2, "role": "Follower", "term": 1, "leader": "", "appliedIndex": 1, "revision": 1 });
        let replica = json!({ "group": 2, "voters": ["eu1", "eu3"], "learners": ["eu2"] });
        let status = json!({ "online": true, "role": "Voter", "groups": [progress], "replicas": [replica] });
        let server = json!({ "metadata": { "name": name }, "spec": { "region": "eu" }, "status": status });
        crate::json::decode::<Server>(&server).unwrap()
    };
    let servers = ["eu1", "eu2"].map(server);

    for (status, expected) in [
        (json!({ "id": 2 }), "eu1 eu3-"),
        (json!({ "id": 2, "cutOffSince": "2020-01-01T00:00:00Z" }), "eu1- eu3-"),
        (json!({ "id": 3 }), "eu1- eu2- eu3-"),
    ] {
        let spec = json!({ "region": "eu", "voters": ["eu1", "eu2", "eu3"] });
        let group = json!({ "metadata": { "name": "own" }, "spec": spec, "status": status });
        let group: StoreGroup = crate::json::decode(&group).unwrap();
        let fleet = Fleet::new(&servers, &[group], &[], Vec::new());
        assert_eq!(fleet.groups["own"], voters(expected), "{status}");
    }
}
