//! Placement: a pure function that chooses the connected cluster for a new tenant cluster.

/// A connected cluster that is considered for placement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// Name.
    pub cluster: String,
    /// Region.
    pub region: String,
    /// True if its agent is connected.
    pub online: bool,
    /// True if its agent was revoked.
    pub revoked: bool,
    /// True if it is closed for new tenants.
    pub unusable: bool,
    /// True if the project allows it.
    pub allowed: bool,
    /// True if it has the requested Kubernetes version.
    pub has_version: bool,
    /// Number of tenant clusters that it hosts.
    pub tenants: usize,
    /// Maximum number of tenant clusters that it may host.
    pub capacity: usize,
}

impl Candidate {
    const fn is_eligible(&self) -> bool {
        self.online && !self.revoked && !self.unusable && self.allowed && self.has_version
    }
}

/// Placement constraints of a tenant cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlacementRequest {
    /// Required cluster, if any.
    pub cluster: Option<String>,
    /// Required region, if any.
    pub region: Option<String>,
}

/// Returns the eligible cluster with the fewest tenants, among those with free capacity. Ties are broken by name.
///
/// # Errors
///
/// Returns an explanation for the user if no cluster is eligible.
pub fn choose<'a>(request: &PlacementRequest, candidates: &'a [Candidate]) -> Result<&'a Candidate, String> {
    matching(request, candidates)
        .into_iter()
        .filter(|c| c.is_eligible() && c.tenants < c.capacity)
        .min_by(|a, b| (a.tenants, &a.cluster).cmp(&(b.tenants, &b.cluster)))
        .ok_or_else(|| explain(request, candidates))
}

fn matching<'a>(request: &PlacementRequest, candidates: &'a [Candidate]) -> Vec<&'a Candidate> {
    candidates
        .iter()
        .filter(|c| request.cluster.as_deref().is_none_or(|name| name == c.cluster))
        .filter(|c| request.region.as_deref().is_none_or(|region| region == c.region))
        .collect()
}

/// Returns true if every otherwise usable cluster has a revoked agent, so that retrying cannot help.
pub fn only_revoked(request: &PlacementRequest, candidates: &[Candidate]) -> bool {
    let mut usable = matching(request, candidates)
        .into_iter()
        .filter(|c| c.allowed && !c.unusable)
        .peekable();
    usable.peek().is_some() && usable.all(|c| c.revoked)
}

/// Returns the clusters that would be eligible if they were not full.
pub fn full_clusters<'a>(request: &PlacementRequest, candidates: &'a [Candidate]) -> Vec<&'a Candidate> {
    let mut full = matching(request, candidates);
    full.retain(|c| c.is_eligible() && c.tenants >= c.capacity);
    full
}

fn explain(request: &PlacementRequest, candidates: &[Candidate]) -> String {
    let matching = matching(request, candidates);
    if matching.is_empty() {
        let problem = match (&request.cluster, &request.region) {
            (Some(cluster), _) => format!("no connected cluster is named {cluster:?}"),
            (None, Some(region)) => format!("no connected cluster is in region {region:?}"),
            (None, None) => "no cluster is connected".to_owned(),
        };
        return format!("{problem}; connect one, or choose another");
    }
    let reasons: Vec<String> = matching
        .iter()
        .map(|c| {
            let reason = match (c.allowed, c.unusable, c.online) {
                (false, _, _) => "not allowed by the project",
                (true, true, _) => "closed for new tenants (spec.unusable)",
                (true, false, _) if c.revoked => "its agent was revoked",
                (true, false, true) if !c.has_version => "it does not have the requested Kubernetes version",
                (true, false, true) => "it is full",
                (true, false, false) => "its agent is not connected",
            };
            format!("{}: {reason}", c.cluster)
        })
        .collect();
    format!("no cluster fits: {}", reasons.join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn candidate(cluster: &str, tenants: usize) -> Candidate {
        Candidate {
            cluster: cluster.into(),
            region: cluster.into(),
            online: true,
            revoked: false,
            unusable: false,
            allowed: true,
            has_version: true,
            tenants,
            capacity: 100,
        }
    }

    #[test]
    fn fewest_tenants_win_and_ties_go_by_name() {
        let all = [candidate("us", 1), candidate("eu", 1), candidate("ap", 2)];
        assert_eq!(choose(&PlacementRequest::default(), &all).unwrap().cluster, "eu");
        let us = PlacementRequest {
            region: Some("us".into()),
            cluster: None,
        };
        assert_eq!(choose(&us, &all).unwrap().cluster, "us");
    }

    #[test]
    fn only_hosts_with_the_requested_version_are_chosen() {
        let mut all = [candidate("eu", 0), candidate("us", 9)];
        all[0].has_version = false;
        assert_eq!(choose(&PlacementRequest::default(), &all).unwrap().cluster, "us");
        let reason = choose(&PlacementRequest::default(), &all[..1]).unwrap_err();
        assert!(reason.contains("eu: it does not have the requested"), "{reason}");
    }

    #[test]
    fn placement_error_explains_each_candidate() {
        let mut eu = candidate("eu", 0);
        eu.online = false;
        let mut us = candidate("us", 0);
        us.unusable = true;
        let mut ap = candidate("ap", 0);
        ap.allowed = false;
        let reason = choose(&PlacementRequest::default(), &[eu, us, ap]).unwrap_err();
        for part in ["eu: its agent is not connected", "us: closed", "ap: not allowed"] {
            assert!(reason.contains(part), "{reason}");
        }
        let mut revoked_cluster = candidate("eu", 0);
        revoked_cluster.revoked = true;
        let offline = candidate("us", 0);
        let both = [revoked_cluster, offline];
        assert!(
            only_revoked(&PlacementRequest::default(), &both[..1])
                && !only_revoked(&PlacementRequest::default(), &both)
        );
        assert!(!only_revoked(&PlacementRequest::default(), &[]));
        let reason = choose(&PlacementRequest::default(), &both[..1]).unwrap_err();
        assert!(reason.contains("eu: its agent was revoked"), "{reason}");
        let unknown = PlacementRequest {
            region: Some("xx".into()),
            cluster: None,
        };
        assert!(choose(&unknown, &[]).unwrap_err().contains("region \"xx\""));
    }
}
