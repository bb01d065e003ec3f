//! The part of a tenant cluster's status that says where it runs, and the body of its `move` subresource.

use crate::meta::is_default;
use crate::time::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Number of host changes that a tenant cluster's status keeps.
pub const MAX_HOST_CHANGES: usize = 10;
/// Number of failed standbys that a tenant cluster's status keeps.
pub const MAX_STANDBY_FAILURES: usize = 3;
/// Condition that is `True` while the standby can serve. It does not affect readiness. It is present while there is a
/// standby, or a tenant cluster that is awake asks for one.
pub const STANDBY_READY: &str = "StandbyReady";
/// Reason of that condition while the standby starts, or waits for the tenant cluster to be ready.
pub const STANDBY_STARTING: &str = "Starting";
/// Reason of that condition while the standby's agent is offline, or its API server has stopped responding.
pub const STANDBY_UNAVAILABLE: &str = "Unavailable";
/// Reason of that condition if no host fits.
pub const NO_STANDBY_HOST: &str = "NoHost";
/// Reason of the event if a standby is removed because it did not run. It is also that of the `Relocated` condition if
/// a drain has no other host to try.
pub const STANDBY_FAILED: &str = "StandbyFailed";
/// Reason of the event if a standby gets a host.
pub const STANDBY_ADDED: &str = "StandbyAdded";
/// Reason of the event if a standby is removed for another cause than a failure.
pub const STANDBY_REMOVED: &str = "StandbyRemoved";
/// Message with which agents of all versions report a control plane that waits for its turn. That is not a failure.
pub const STARTUP_QUEUE_MESSAGE: &str = "waiting for other tenants on this host to start";

/// Current host of a tenant cluster, and its latest changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct PlacementStatus {
    /// Connected cluster that hosts the control plane. After a move, it differs from `spec.clusterRef.cluster`.
    #[serde(skip_serializing_if = "is_default")]
    pub cluster: String,
    /// Region of that cluster.
    #[serde(skip_serializing_if = "is_default")]
    pub region: String,
    /// Requested region that it had to leave in an outage or a drain. It returns there, unless its policy turns
    /// failback off. A requested move clears this field.
    #[serde(skip_serializing_if = "is_default")]
    pub displaced_from: String,
    /// Host epoch. It increases with each change of host.
    #[serde(skip_serializing_if = "is_default")]
    pub epoch: u64,
    /// The second API server: the standby that the spec asks for, or the target of a move in progress.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub standby: Option<StandbyStatus>,
    /// Connected cluster that gets no new requests and finishes its last ones: the previous host or a former standby.
    #[serde(skip_serializing_if = "is_default")]
    pub leaving_cluster: String,
    /// The latest hosts on which a standby did not run, oldest first. They are avoided for a while.
    #[serde(skip_serializing_if = "is_default")]
    pub standby_failures: Vec<StandbyFailure>,
    /// Connected cluster to which a user has asked to move it. It is cleared when the move is made or rejected.
    #[serde(skip_serializing_if = "is_default")]
    pub requested_cluster: String,
    /// Fingerprint of the loss that this user has confirmed. The move is rejected if it would lose something else.
    #[serde(skip_serializing_if = "is_default")]
    pub confirmed_loss: String,
    /// Time since which the host has been trying to make the control plane ready. If that lasts, it fails over.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failing_since: Option<Timestamp>,
    /// Latest changes of host, oldest first.
    #[serde(skip_serializing_if = "is_default")]
    pub history: Vec<HostChange>,
}

impl PlacementStatus {
    /// Removes the request for a move, and its confirmation.
    pub fn end_request(&mut self) {
        self.requested_cluster = String::new();
        self.confirmed_loss = String::new();
    }
}

/// The standby API server of a tenant cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct StandbyStatus {
    /// Connected cluster that runs it.
    pub cluster: String,
    /// Region of that cluster.
    pub region: String,
    /// True if it gets the requests while the host does not respond. A failed probe alone does not end that.
    pub ready: bool,
    /// Time since which its cluster has been trying to make it ready, or to give it new settings or keys. If that
    /// lasts, it is replaced.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failing_since: Option<Timestamp>,
}

/// A standby that did not start, or stopped responding, although its agent was connected.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct StandbyFailure {
    /// Connected cluster that it was to run on.
    pub cluster: String,
    /// Time at which it was removed.
    pub time: Timestamp,
    /// What went wrong.
    pub message: String,
}

/// The hosts that serve a tenant cluster. Gateways and node relays choose among them without a commit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Routes {
    /// The current host. Empty if there is none.
    pub primary: String,
    /// The standby, if it is ready.
    pub ready_standby: Option<String>,
    /// True if the primary reports that its control plane is failing, and the standby does not.
    pub prefers_standby: bool,
    /// The standby, ready or not, or the leaving host. Its open requests and connections may continue.
    pub second: Option<String>,
}

impl Routes {
    /// Returns the routes that `placement` shows.
    pub fn of(placement: &PlacementStatus) -> Self {
        let standby = placement.standby.as_ref();
        let leaving = Some(&placement.leaving_cluster).filter(|cluster| !cluster.is_empty());
        let is_standby_sound = standby.is_some_and(|it| it.failing_since.is_none());
        Self {
            primary: placement.cluster.clone(),
            ready_standby: standby.filter(|it| it.ready).map(|it| it.cluster.clone()),
            prefers_standby: placement.failing_since.is_some() && is_standby_sound,
            second: standby.map(|it| &it.cluster).or(leaving).cloned(),
        }
    }

    /// Returns the host for a new request or connection: the primary, unless it is failing or unavailable and a ready
    /// standby is not. `is_unavailable` returns true for a host that is silent, or has just rejected this request.
    pub fn choose(&self, is_unavailable: impl Fn(&str) -> bool) -> &str {
        let avoids_primary = || self.prefers_standby || is_unavailable(&self.primary);
        match &self.ready_standby {
            Some(standby) if avoids_primary() && !is_unavailable(standby) => standby,
            Some(_) | None => &self.primary,
        }
    }

    /// Returns true if `cluster` is the primary or the second host.
    pub fn lists(&self, cluster: &str) -> bool {
        self.primary == cluster || self.second.as_deref() == Some(cluster)
    }
}

/// One change of a tenant cluster's host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct HostChange {
    /// Cause of the change.
    pub reason: HostChangeReason,
    /// Previous connected cluster.
    pub from: String,
    /// Region of the previous cluster.
    pub from_region: String,
    /// New connected cluster.
    pub to: String,
    /// Region of the new cluster.
    pub to_region: String,
    /// Host epoch of the new host.
    pub epoch: u64,
    /// Time at which the previous host was last heard from, or began to fail. It is set only for a failover.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost_at: Option<Timestamp>,
    /// Time of the change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub moved_at: Option<Timestamp>,
    /// Time at which the control plane was ready on the new host. It is absent until then, and if it was asleep.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ready_at: Option<Timestamp>,
    /// True if the tenant cluster was asleep, so that it was only reassigned.
    #[serde(skip_serializing_if = "is_default")]
    pub asleep: bool,
    /// Reason why the previous host could not run the control plane, although its agent was connected.
    #[serde(skip_serializing_if = "is_default")]
    pub failure: String,
    /// True if the new host was the standby, so that no API server had to start.
    #[serde(skip_serializing_if = "is_default")]
    pub promoted: bool,
    /// True if no user asked for this move, which returned the tenant cluster to its requested region.
    #[serde(skip_serializing_if = "is_default")]
    pub failback: bool,
}

impl HostChange {
    /// Returns true if a user asked for this change.
    pub fn is_requested(&self) -> bool {
        self.reason == HostChangeReason::Move && !self.failback
    }
}

/// Cause of a change of host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum HostChangeReason {
    /// The previous host was unreachable, or could not run the control plane.
    #[default]
    Failover,
    /// A user asked for the move, or it is a failback.
    Move,
    /// The previous region was drained.
    Drain,
}

/// Request and response of the `move` subresource. With `?dryRun=All`, the move is checked but not made.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct MoveRequest {
    /// Connected cluster to move the tenant cluster to.
    pub cluster: String,
    /// Store group to move its data to, instead of moving the control plane. `from` then names a store group.
    #[serde(skip_serializing_if = "is_default")]
    pub store_group: String,
    /// If true, the move to another store group is aborted.
    #[serde(skip_serializing_if = "is_default")]
    pub abort: bool,
    /// Code with which the caller accepts what is lost. The response to a request that needs one has it.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub confirm_loss: String,
    /// Connected cluster that hosts it now. In a request, it is an optional precondition.
    #[serde(skip_serializing_if = "is_default")]
    pub from: String,
    /// Region to which `storeGroup` binds the control plane, if that group is regional. Only the response has it.
    #[serde(skip_serializing_if = "is_default")]
    pub region: String,
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn standby_serves_only_if_it_is_ready_and_the_primary_is_unavailable() {
        for (is_ready, unavailable, expected) in [
            (true, "", "eu"),
            (true, "eu", "us"),
            (true, "us", "eu"),
            (true, "eu us", "eu"),
            (false, "eu", "eu"),
        ] {
            let placement = json!({ "cluster": "eu", "standby": { "cluster": "us", "ready": is_ready } });
            let routes = Routes::of(&serde_json::from_value(placement).unwrap());
            assert_eq!(routes.choose(|host| unavailable.contains(host)), expected);
            assert!(routes.lists("us"));
        }
    }

    #[test]
    fn failing_primary_yields_to_a_standby_that_works() {
        let since = Some(Timestamp::default());
        for (ready, failing_since, unavailable, expected) in [
            (true, None, "", "us"),
            (true, None, "us", "eu"),
            (true, since, "", "eu"),
            (true, since, "eu", "us"),
            (false, None, "", "eu"),
        ] {
            let standby = StandbyStatus {
                cluster: "us".to_owned(),
                ready,
                failing_since,
                ..StandbyStatus::default()
            };
            let placement = PlacementStatus {
                cluster: "eu".to_owned(),
                failing_since: since,
                standby: Some(standby),
                ..PlacementStatus::default()
            };

            let routes = Routes::of(&placement);
            let chosen = routes.choose(|host| unavailable.contains(host));
            assert_eq!(chosen, expected, "{placement:?}, unavailable: {unavailable}");
        }
    }

    #[test]
    fn leaving_host_is_listed_but_never_chosen() {
        let placement = json!({ "cluster": "us", "leavingCluster": "eu" });
        let routes = Routes::of(&serde_json::from_value(placement).unwrap());
        assert_eq!(routes.choose(|host| host == "us"), "us");
        assert!(routes.lists("eu") && !routes.lists("ap"));
    }
}
