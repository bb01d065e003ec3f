//! Tests of the choice of a repair, for a group of region `eu` with the voters 1 to 3 and the learner 4.

use super::*;
use crate::fleet::store_repair::StoreRepair;
use serde_json::json;

/// The servers, in the order of their IDs from 1.
const SERVERS: [&str; 6] = ["eu-1", "eu-2", "eu-3", "us-1", "eu-4", "ap-1"];

fn group() -> StoreGroup {
    let spec = json!({ "region": "eu", "voters": ["eu-1", "eu-2", "eu-3"], "learner": "us-1" });
    serde_json::from_value(json!({ "spec": spec, "status": { "id": 2, "established": true } })).unwrap()
}

fn second(number: &str) -> Timestamp {
    Timestamp::from_millis(number.parse::<i64>().unwrap() * 1000)
}

/// Parses offers such as `eu-1:r7:b5`: a replica at revision 7, and a backup at revision 5, each from that second.
fn offers(text: &str) -> Vec<RepairOffer> {
    text.split(' ').map(offer).collect()
}

fn offer(text: &str) -> RepairOffer {
    let mut parts = text.split(':');
    let server = parts.next().unwrap();
    let mut offer = RepairOffer {
        server: server.to_owned(),
        id: (1..).zip(SERVERS).find(|(_, name)| *name == server).unwrap().0,
        region: server[..2].to_owned(),
        ..RepairOffer::default()
    };

    for part in parts {
        if let Some(number) = part.strip_prefix('r') {
            offer.replica = Some(OfferedReplica {
                index: number.parse().unwrap(),
                revision: number.parse().unwrap(),
                last_write: Some(second(number)),
                voter_sets: vec![[1, 2, 3].into()],
                ..OfferedReplica::default()
            });
        } else {
            offer.backups.push(OfferedBackup {
                name: part.to_owned(),
                time: second(&part[1..]),
                revision: part[1..].parse().unwrap(),
                ..OfferedBackup::default()
            });
        }
    }
    offer
}

fn unbound(group: &StoreGroup, offers: &[RepairOffer], on: &str) -> Result<RepairPlan, RepairRefusal> {
    plan(group, offers, on, &BTreeMap::new())
}

fn replica(offer: &mut RepairOffer) -> &mut OfferedReplica {
    offer.replica.as_mut().unwrap()
}

#[test]
fn newest_data_is_chosen_and_the_group_stays_in_its_region() {
    // The result is the first server, the source, the backup, the voters and the learner.
    for (servers, on, expected) in [
        ("eu-2:r7 us-1:r6", "", "eu-2 replica [] eu-2 [us-1]"),
        ("eu-2:r7 us-1:r7", "", "eu-2 replica [] eu-2 [us-1]"),
        ("eu-2:r6 us-1:r7", "", "us-1 replica [] eu-2 [us-1]"),
        ("eu-4 us-1:r7", "", "us-1 replica [] eu-4 [us-1]"),
        ("eu-4 eu-2:r7", "", "eu-2 replica [] eu-2,eu-4 []"),
        ("us-1:r7 ap-1", "", "us-1 replica [] us-1 []"),
        ("eu-4:b5 us-1:r7", "", "us-1 replica [b5] eu-4 [us-1]"),
        ("eu-4:b5:b8 us-1:r7", "", "eu-4 empty [b8] eu-4 [us-1]"),
        ("eu-1 eu-4:b5", "", "eu-4 empty [b5] eu-4,eu-1 []"),
        ("eu-4 ap-1", "", "eu-4 empty [] eu-4 []"),
        ("eu-2:r7 eu-4", "eu-4", "eu-2 replica [] eu-4 []"),
        ("eu-4:b8 us-1:r7:b8", "us-1", "us-1 replica [] us-1 []"),
        ("ap-1", "ap-1", "ap-1 empty [] ap-1 []"),
    ] {
        let plan = unbound(&group(), &offers(servers), on).unwrap();
        let source = if plan.from_replica { "replica" } else { "empty" };
        let voters = plan.voters.join(",");
        let actual = format!("{} {source} [{}] {voters} [{}]", plan.server, plan.backup, plan.learner);
        assert_eq!(actual, expected, "{servers}");
        assert!(voters.starts_with(&plan.region), "{servers}");
    }
}

#[test]
fn revision_and_not_time_decides_between_a_replica_and_a_backup() {
    for (case, servers, taken_at, from_replica) in [
        ("an idle group", "eu-2:r7:b7", "900", true),
        ("a clock that was behind", "eu-2:r7:b8", "1", false),
    ] {
        let mut offers = offers(servers);
        offers[0].backups[0].time = second(taken_at);

        assert_eq!(
            unbound(&group(), &offers, "").unwrap().from_replica,
            from_replica,
            "{case}"
        );
    }
}

#[test]
fn refusal_names_what_is_in_the_way() {
    let regions = vec!["eu".to_owned()];
    let projects = BTreeMap::from([("bank".to_owned(), Residency { regions })]);
    for (servers, on, expected) in [
        ("eu-1:r7 eu-3:r6", "", "it has a quorum"),
        ("ap-1", "", "region eu has no running server"),
        ("eu-2:r7", "eu-3", "no server named"),
        ("us-1:r7", "", "residency excludes region us"),
        ("eu-2:r7 ap-1", "ap-1", "residency excludes region ap"),
    ] {
        let refusal = plan(&group(), &offers(servers), on, &projects).unwrap_err();
        assert!(refusal.to_string().contains(expected), "{servers}: {refusal}");
    }
    assert!(plan(&group(), &offers("eu-4 us-1:r7"), "", &projects).is_ok());
}

#[test]
fn quorum_is_that_of_the_current_generation_and_its_member_ids() {
    type Change = fn(&mut StoreGroup, &mut [RepairOffer]);
    let cases: [(&str, &str, Change, Option<u32>); 8] = [
        ("a reused name", "eu-1:r7 eu-2:r7", |_, all| all[1].id = 9, Some(1)),
        ("a voter without data", "eu-1:r7 eu-2", |_, _| {}, Some(1)),
        (
            "a leader that only the learner reaches",
            "us-1:r7",
            |_, all| replica(&mut all[0]).has_leader = true,
            None,
        ),
        (
            "joint consensus",
            "eu-1:r7 eu-2:r6",
            |_, all| replica(&mut all[0]).voter_sets.push([1, 8, 9].into()),
            Some(1),
        ),
        (
            "a repair whose server was lost",
            "eu-1:r7 eu-2:r7",
            |group, _| group.status.generation = 1,
            Some(2),
        ),
        (
            "a repair that the registry has lost",
            "eu-1:r7 eu-2:r7",
            |_, all| all[0].generation = 4,
            Some(5),
        ),
        (
            "a learner that is handing the group over",
            "us-1:r7 eu-1",
            |_, all| replica(&mut all[0]).voter_sets = vec![[4].into()],
            None,
        ),
        (
            "a learner that has lost its successors",
            "us-1:r7",
            |_, all| replica(&mut all[0]).voter_sets = vec![[4].into()],
            Some(1),
        ),
    ];
    for (case, servers, change, generation) in cases {
        let mut group = group();
        let mut offers = offers(servers);
        change(&mut group, &mut offers);

        let planned = unbound(&group, &offers, "").map(|plan| plan.generation);
        assert_eq!(planned, generation.ok_or(RepairRefusal::HasQuorum), "{case}");
    }
}

#[test]
fn damaged_backup_and_that_of_a_deleted_group_are_skipped() {
    let mut group = group();
    let offers = offers("eu-4:b3:b5:b8");
    group.status.repair = Some(Box::new(StoreRepair {
        damaged_backups: vec!["b8".to_owned()],
        ..StoreRepair::default()
    }));
    assert_eq!(unbound(&group, &offers, "").unwrap().backup, "b5");

    group.metadata.creation_timestamp = Some(second("6"));
    assert_eq!(unbound(&group, &offers, "").unwrap().backup, "");
}

#[test]
fn code_covers_the_source_and_losses_name_what_is_unknown() {
    let code = |servers: &str| unbound(&group(), &offers(servers), "").unwrap().code;
    assert_eq!(code("eu-2:r7"), code("eu-2:r8"));
    for other in ["eu-3:r7", "eu-2:r7:b8", "eu-2", "eu-2:r7 eu-4"] {
        assert_ne!(code("eu-2:r7"), code(other), "{other}");
    }

    let mut offers = offers("eu-2:r7");
    offers[0].storage_problem = "access denied".to_owned();
    let losses = unbound(&group(), &offers, "").unwrap().losses.join("\n");
    assert!(
        losses.contains("access denied") && losses.contains("on eu-1, eu-3, us-1,"),
        "{losses}"
    );
}

#[test]
fn silent_servers_are_named_whether_or_not_a_backup_was_found() {
    for servers in ["eu-4", "eu-4:b5", "eu-2:r7:b5"] {
        let mut offers = offers(servers);
        let losses = unbound(&group(), &offers, "").unwrap().losses.join("\n");
        assert!(!losses.contains("does not respond"), "{losses}");

        offers[0].silent_holders = vec!["eu-1".to_owned(), "ap-1".to_owned()];
        let losses = unbound(&group(), &offers, "").unwrap().losses.join("\n");
        assert!(losses.contains("does not respond (eu-1, ap-1)"), "{losses}");
    }
}

#[test]
fn losses_name_the_tenant_clusters_that_the_backup_lacks() {
    let mut offers = offers("eu-4:b8");
    let backup = &mut offers[0].backups[0];
    backup.earliest_time = Some(second("5"));
    backup.from_earlier.push("bank/old".to_owned());
    for number in 1..=5 {
        backup.without_data.push(format!("bank/{number}"));
    }

    let losses = unbound(&group(), &offers, "").unwrap().losses;
    assert!(losses[0].contains("hanse snapshot list"), "{losses:?}");
    assert!(losses[2].contains("hanse snapshot restore"), "{losses:?}");
    assert!(losses[1].ends_with("older backups: bank/old"), "{losses:?}");
    assert!(losses[2].ends_with("bank/1, bank/2, bank/3 and 2 more"), "{losses:?}");
}
