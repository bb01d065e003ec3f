//! Decides which servers get a copy of a file. No I/O.

use crate::backend::Peer;
use aws_lc_rs::digest::{SHA256, digest};
use std::collections::BTreeSet;

/// What is to happen to a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rule {
    /// It is needed.
    Keep(Placement),
    /// Nothing refers to it.
    Delete,
    /// Its subject is unknown, so it is neither copied nor deleted.
    Ignore,
}

/// The copies that a file should have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement {
    /// Number of servers.
    pub copies: usize,
    /// Region that the file must not leave. Without one, its copies span at least two regions.
    pub region: Option<String>,
}

impl Placement {
    /// Returns true if `server` may have a copy.
    pub(super) fn allows(&self, server: &Peer) -> bool {
        self.region.as_ref().is_none_or(|region| *region == server.region)
    }

    /// Returns the one of `servers` that should get the next copy of a file in `folder`, or `None` if none of them
    /// would add to its `holders`.
    ///
    /// The order depends only on the folder (rendezvous hashing), so a backup and its manifest get the same servers.
    pub(super) fn next_holder<'a>(&self, folder: &str, holders: &[Peer], servers: &'a [Peer]) -> Option<&'a Peer> {
        let counted = Vec::from_iter(holders.iter().filter(|holder| self.allows(holder)));
        let regions = BTreeSet::from_iter(counted.iter().map(|holder| &holder.region));

        let candidates = servers
            .iter()
            .filter(|server| self.allows(server) && !holders.contains(server));
        let best = candidates.min_by_key(|server| (regions.contains(&server.region), rank(folder, server)))?;

        let adds_second_region = regions.len() < 2 && !regions.contains(&best.region);
        (counted.len() < self.copies || adds_second_region).then_some(best)
    }
}

fn rank(folder: &str, server: &Peer) -> Vec<u8> {
    let key = format!("{folder}\0{}", server.name);
    digest(&SHA256, key.as_bytes()).as_ref().to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peers(names: &str) -> Vec<Peer> {
        let peer = |name: &str| Peer {
            name: name.to_owned(),
            region: name[..2].to_owned(),
        };
        names.split(' ').map(peer).collect()
    }

    #[test]
    fn copies_span_regions_unless_they_are_bound_to_one() {
        for (case, region, holders, servers, expected) in [
            ("one server", None, "eu-1", "eu-1", None),
            ("one region", None, "eu-1", "eu-1 eu-2", Some("eu-2")),
            ("two regions", None, "eu-1", "eu-1 eu-2 eu-3 us-1", Some("us-1")),
            ("enough", None, "eu-1 us-1", "eu-1 us-1 ap-1", None),
            ("new region", None, "eu-1 eu-2", "eu-1 eu-2 eu-3 us-1", Some("us-1")),
            ("bound", Some("eu"), "eu-1", "eu-1 eu-2 us-1", Some("eu-2")),
            ("bound and alone", Some("eu"), "eu-1", "eu-1 us-1", None),
            ("bound later", Some("eu"), "eu-1 us-1", "eu-1 eu-2 us-1", Some("eu-2")),
            ("only outside", Some("eu"), "us-1", "eu-1 us-1 us-2", Some("eu-1")),
        ] {
            let placement = Placement {
                copies: 2,
                region: region.map(str::to_owned),
            };
            let servers = peers(servers);
            let next = placement.next_holder("backups", &peers(holders), &servers);
            assert_eq!(next.map(|server| server.name.as_str()), expected, "{case}");
        }
    }
}
