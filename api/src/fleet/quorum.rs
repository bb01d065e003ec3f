//! The rule that decides whether the installation can do without a region.

use super::{MemberRole, Server};

/// Reason why the loss of a region would end the quorum, with the remedies.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct QuorumAtRisk(pub String);

/// Checks that a majority of the voters is online outside `region` and the regions in `also_lost`.
///
/// `servers` must have their live status. `also_lost` lists the regions that are drained or under a drill, whose
/// servers may go away at any time. It may contain `region`.
///
/// # Errors
///
/// Returns the reason and the remedy if the remaining voters are not a majority.
pub fn check_region_loss(region: &str, servers: &[Server], also_lost: &[String]) -> Result<(), QuorumAtRisk> {
    let voters = || servers.iter().filter(|server| server.status.role == MemberRole::Voter);
    let total = voters().count();
    let needed = total / 2 + 1;

    let mut remaining = 0;
    let mut remedies = Vec::new();
    for server in voters().filter(|server| server.spec.region != region) {
        let remedy = if also_lost.contains(&server.spec.region) {
            format!("end the drain or drill of region {}", server.spec.region)
        } else if server.status.online {
            remaining += 1;
            continue;
        } else {
            format!("bring server {} back online", server.metadata.name)
        };
        if !remedies.contains(&remedy) {
            remedies.push(remedy);
        }
    }

    if remaining >= needed {
        return Ok(());
    }
    remedies.push("add voting servers in other regions with `hanse server join`".to_owned());
    Err(QuorumAtRisk(format!(
        "without region {region}, {remaining} of {total} voters would be available, and a quorum needs {needed}: {}",
        remedies.join(", or ")
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses `REGION` as an online voter, `REGION-` as an offline voter and `REGION?` as an online learner.
    fn server(text: &str) -> Server {
        let mut server = Server::default();
        server.spec.region = text.trim_end_matches(['-', '?']).to_owned();
        server.metadata.name = format!("{}-1", server.spec.region);
        server.status.online = !text.ends_with('-');
        server.status.role = if text.ends_with('?') {
            MemberRole::Learner
        } else {
            MemberRole::Voter
        };
        server
    }

    #[test]
    fn region_may_be_lost_only_if_a_majority_is_online_elsewhere() {
        let cases: [(&str, &[&str], Option<&str>); 10] = [
            ("us eu ap", &[], None),
            ("us- eu ap", &["us"], None),
            ("us us eu eu ap", &[], None),
            ("eu", &[], None),
            (
                "us eu ap-",
                &[],
                Some("1 of 3 voters would be available, and a quorum needs 2: bring server ap-1"),
            ),
            ("us eu ap", &["eu"], Some("end the drain or drill of region eu")),
            ("us eu ap?", &[], Some("1 of 2 voters")),
            ("us us eu ap", &[], Some("needs 3: add voting servers")),
            ("us", &[], Some("0 of 1 voters")),
            ("", &[], Some("0 of 0 voters")),
        ];
        for (servers, also_lost, expected) in cases {
            let parsed: Vec<Server> = servers.split_whitespace().map(server).collect();
            let also_lost: Vec<String> = also_lost.iter().map(|name| (*name).to_owned()).collect();
            match (check_region_loss("us", &parsed, &also_lost), expected) {
                (Ok(()), None) => {}
                (Err(reason), Some(expected)) => assert!(reason.0.contains(expected), "{servers}: {reason}"),
                (result, _) => panic!("{servers}: {result:?}"),
            }
        }
    }
}
