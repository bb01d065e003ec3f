//! Tests of the replacement of region `us`, against a model of what each step changes.

use super::*;
use crate::fleet::repair_choice::{OfferedBackup, OfferedReplica};
use crate::fleet::store_group::begin_repair;
use crate::fleet::store_repair::StoreRepair;
use serde_json::json;

/// Returns an installation with `servers`, of which those that begin with `!` are lost, and the store group `g`.
fn fleet(servers: &str, voters: &str, learner: &str) -> FleetSurvey {
    let mut fleet = FleetSurvey::default();
    for name in servers.split(' ') {
        join(&mut fleet, name);
    }

    let spec = json!({ "region": &voters[..2], "voters": Vec::from_iter(voters.split(' ')), "learner": learner });
    let group = json!({ "metadata": { "name": "g" }, "spec": spec, "status": { "id": 2, "established": true } });
    fleet.groups.push(GroupSurvey {
        group: serde_json::from_value(group).unwrap(),
        ..GroupSurvey::default()
    });
    fleet
}

fn join(fleet: &mut FleetSurvey, text: &str) {
    let name = text.trim_start_matches('!');
    let id = fleet.servers.last().map_or(1, |last| last.spec.id + 1);
    let spec = json!({ "id": id, "region": &name[..2] });
    let server = json!({ "metadata": { "name": name }, "spec": spec, "status": { "online": name == text } });
    fleet.servers.push(serde_json::from_value(server).unwrap());
}

fn add_host(fleet: &mut FleetSurvey, name: &str, status: &serde_json::Value, is_in_use: bool) {
    fleet.hosts.push(HostSurvey {
        cluster: serde_json::from_value(json!({ "metadata": { "name": name }, "status": status })).unwrap(),
        is_revoked: false,
        is_in_use,
    });
}

fn bind(fleet: &mut FleetSurvey, regions: &[&str]) {
    let regions = regions.iter().map(ToString::to_string).collect();
    fleet.groups[0]
        .projects
        .insert("bank".to_owned(), Residency { regions });
}

/// Computes the live status and the offers. Each member that runs has a replica.
fn observed(fleet: &FleetSurvey) -> FleetSurvey {
    let mut fleet = fleet.clone();
    let GroupSurvey { group, offers, .. } = &mut fleet.groups[0];

    for server in fleet.servers.iter().filter(|server| server.status.online) {
        offers.push(RepairOffer {
            server: server.name().to_owned(),
            id: server.spec.id,
            region: server.spec.region.clone(),
            replica: group.spec.has_member(server.name()).then(OfferedReplica::default),
            ..RepairOffer::default()
        });
    }
    let votes = offers.iter().filter(|offer| group.spec.voters.contains(&offer.server));
    group.status.ready = 2 * votes.count() > group.spec.voters.len();
    fleet
}

/// Applies `step`, and returns a short name for it.
fn apply(fleet: &mut FleetSurvey, step: ReplacementStep) -> String {
    let GroupSurvey {
        group, is_written_off, ..
    } = &mut fleet.groups[0];
    match step {
        ReplacementStep::Repair { plan, .. } => {
            let name = format!("repair on {}", plan.voters.join(" "));
            group.status.repair = Some(Box::new(StoreRepair {
                plan: *plan,
                ..StoreRepair::default()
            }));
            name
        }
        ReplacementStep::FinishRepair { .. } => {
            begin_repair(group);
            group.status.repair.as_mut().unwrap().enter(RepairPhase::Completed, "");
            "finish".to_owned()
        }
        ReplacementStep::WriteOff { .. } => {
            *is_written_off = true;
            "write off".to_owned()
        }
        ReplacementStep::SetMembers { voters, learner, .. } => {
            let name = format!("set {} [{learner}]", voters.join(" "));
            group.spec.voters = voters;
            group.spec.learner = learner;
            name
        }
        ReplacementStep::RemoveServer { server, .. } => {
            if group.spec.learner == server {
                group.spec.learner.clear();
            }
            fleet.servers.retain(|other| other.name() != server);
            format!("remove {server}")
        }
        ReplacementStep::RevokeAgent { host } => {
            let survey = fleet.hosts.iter_mut().find(|survey| survey.cluster.name() == host);
            survey.unwrap().is_revoked = true;
            format!("revoke {host}")
        }
        ReplacementStep::RemoveHost { host } => {
            fleet.hosts.retain(|survey| survey.cluster.name() != host);
            format!("delete {host}")
        }
    }
}

/// Runs a replacement that plans anew after each step, as one does after an interruption. Returns the names of the
/// steps, and the last plan.
fn replace(fleet: &mut FleetSurvey) -> (String, ReplacementPlan) {
    let confirmed = plan("us", &observed(fleet)).unwrap().steps;
    let mut taken = Vec::new();
    for _ in 0..=2 * confirmed.len() {
        let current = plan("us", &observed(fleet)).unwrap();
        let Some(step) = current.steps.first() else {
            return (taken.join(", "), current);
        };

        assert!(confirmed.iter().any(|earlier| earlier.covers(step)), "{step}");
        taken.push(apply(fleet, step.clone()));
    }
    panic!("it does not end: {taken:?}");
}

#[test]
fn only_what_is_lost_in_the_region_is_replaced() {
    for (servers, voters, learner, expected) in [
        ("eu-1 us-1 ap-1", "us-1", "eu-1", ""),
        ("eu-1 us-1 !ap-1", "ap-1", "", ""),
        ("eu-1 !us-1 ap-1", "eu-1", "", "remove us-1"),
        ("eu-1 !us-1 ap-1", "eu-1", "us-1", "set eu-1 [ap-1], remove us-1"),
        ("eu-1 !us-1 ap-1 us-2", "eu-1", "us-1", "set eu-1 [us-2], remove us-1"),
        (
            "eu-1 !us-1 ap-1",
            "us-1",
            "eu-1",
            "repair on eu-1, finish, set eu-1 [ap-1], remove us-1",
        ),
        (
            "eu-1 !us-1 ap-1 us-2",
            "us-1",
            "eu-1",
            "repair on us-2, finish, remove us-1",
        ),
        (
            "eu-1 !us-1 ap-1 us-2",
            "us-1",
            "",
            "repair on us-2, finish, remove us-1",
        ),
        (
            "eu-1 !us-1 us-2 us-3 us-4",
            "us-1 us-2 us-3",
            "",
            "set us-4 us-2 us-3 [], remove us-1",
        ),
    ] {
        let (taken, last) = replace(&mut fleet(servers, voters, learner));
        assert_eq!(taken, expected, "{servers}: {voters} [{learner}]");
        assert!(last.postponed.is_empty() && last.losses.is_empty(), "{last:?}");
    }
}

#[test]
fn what_needs_a_new_server_is_finished_by_the_next_run() {
    for (servers, voters, learner, first, second) in [
        (
            "eu-1 !us-1 ap-1",
            "us-1",
            "",
            "write off, remove us-1",
            "repair on us-9, finish",
        ),
        (
            "eu-1 !us-1 ap-1",
            "us-1",
            "eu-1",
            "write off, remove us-1",
            "repair on us-9, finish",
        ),
        (
            "eu-1 !us-1 us-2 us-3",
            "us-1 us-2 us-3",
            "",
            "remove us-1",
            "set us-9 us-2 us-3 []",
        ),
    ] {
        let mut fleet = fleet(servers, voters, learner);
        bind(&mut fleet, &["us"]);

        let (taken, waiting) = replace(&mut fleet);
        assert_eq!(taken, first);
        assert!(waiting.lacks_server && waiting.postponed.len() == 1, "{waiting:?}");

        join(&mut fleet, "us-9");
        let (taken, last) = replace(&mut fleet);
        assert_eq!(taken, second);
        assert!(!last.lacks_server && last.postponed.is_empty(), "{last:?}");
    }
}

#[test]
fn write_off_names_the_source_and_the_loss_of_the_later_repair() {
    let mut fleet = observed(&fleet("eu-1 !us-1 ap-1", "us-1", ""));
    let without = plan("us", &fleet).unwrap();
    assert!(without.losses[0].contains("all data"), "{without:?}");

    fleet.groups[0].offers[0].backups.push(OfferedBackup {
        name: "b1".to_owned(),
        ..OfferedBackup::default()
    });
    let with = plan("us", &fleet).unwrap();
    assert!(with.losses[0].contains("every write since"), "{with:?}");
    assert!(with.postponed[0].ends_with("the backup b1"), "{with:?}");
}

#[test]
fn new_learner_keeps_to_the_residency() {
    let mut fleet = fleet("eu-1 !us-1 ap-1", "eu-1", "us-1");
    bind(&mut fleet, &["eu", "us"]);

    let losses = plan("us", &observed(&fleet)).unwrap().losses;
    assert!(losses[0].contains("--learner SERVER"), "{losses:?}");
    assert_eq!(replace(&mut fleet).0, "remove us-1");
}

#[test]
fn lost_host_is_removed_once_it_is_empty() {
    let mut fleet = fleet("eu-1 !us-1 ap-1", "eu-1", "");
    let lost = json!({ "phase": "Initialized" });
    add_host(&mut fleet, "empty", &lost, false);
    add_host(&mut fleet, "used", &lost, true);
    add_host(&mut fleet, "unenrolled", &json!({}), false);
    add_host(
        &mut fleet,
        "new",
        &json!({ "phase": "Initialized", "online": true }),
        false,
    );

    let (taken, waiting) = replace(&mut fleet);
    assert_eq!(taken, "revoke used, remove us-1, delete empty");
    assert!(
        waiting.postponed[0].contains("host used") && !waiting.lacks_host,
        "{waiting:?}"
    );

    let removal = ReplacementStep::RemoveHost {
        host: "used".to_owned(),
    };
    assert!(waiting.awaits_empty_hosts() && waiting.covers(&removal), "{waiting:?}");

    fleet.hosts[0].is_in_use = false;
    assert_eq!(replace(&mut fleet).0, "delete used");
}

#[test]
fn confirmation_covers_neither_another_source_nor_another_server() {
    let first_step = |servers, learner| {
        plan("us", &observed(&fleet(servers, "us-1", learner)))
            .unwrap()
            .steps
            .remove(0)
    };
    let from_learner = first_step("eu-1 !us-1 us-2", "eu-1");
    assert!(!from_learner.covers(&first_step("eu-1 !us-1 us-2", "")));

    let removal = |id| ReplacementStep::RemoveServer {
        server: "us-1".to_owned(),
        id,
    };
    assert!(!removal(2).covers(&removal(4)));
}

#[test]
fn group_that_never_started_on_a_lost_server_stops_the_plan() {
    let mut fleet = fleet("eu-1 !us-1 ap-1", "us-1", "");
    fleet.groups[0].group.status.established = false;

    let blocked = plan("us", &observed(&fleet)).unwrap_err();
    assert_eq!(blocked.reason, RepairRefusal::NotEstablished);
}
