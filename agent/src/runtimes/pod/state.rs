//! The state of one tenant's rollout, which is stored in its namespace, and the choice of the pods that serve.

use super::resize::Resize;
use crate::paths::short_hash;
use crate::runtimes::config::{self, Config};
use crate::runtimes::hosted::observed::Pod;
use crate::runtimes::rollout::Rollout;
use crate::runtimes::traffic::Replica;
use crate::store::socket::Leaders;
use hanse_api::fleet::intent::{ControlPlaneSize, TenantIntent};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// What the other agents need to know about a tenant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct State {
    /// Digest of the host epoch, and the agent's address and CA. If one of them changes, the pods are of no use.
    pub(super) access: String,
    pub(super) rollout: Rollout<Config>,
    /// The size with which failed configurations were tried.
    pub(super) size: ControlPlaneSize,
    pub(super) resize: Option<Resize>,
    /// Revision of the previous active configuration, while it has pods.
    pub(super) retired: Option<String>,
    /// True if the NetworkPolicy is known to be enforced. A new agent would otherwise refuse real nodes at first.
    #[serde(default)]
    pub(super) is_isolated: bool,
    /// The revisions whose pods were started for a standby. They keep their arguments after a promotion, because a
    /// change would replace the API server.
    pub(super) standby_revisions: BTreeSet<String>,
}

/// How often the controller manager and the scheduler renew their Leases, or try to acquire them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Election {
    /// The pod may have to take over from another one.
    Fast,
    Slow,
}

/// Returns the digest of the version, the settings and the keys. Pods that share it are interchangeable.
pub(super) fn revision(config: &Config) -> String {
    short_hash(&json!([config.version, config.control_plane, config.keys]).to_string())
}

/// Returns a name for the current run of the API server of `pod`.
fn replica_id(pod: &Pod) -> String {
    format!("{}/{}", pod.instance.uid, pod.api_server.unwrap_or_default().restarts)
}

fn is_api_ready(pod: &Pod) -> bool {
    !pod.is_terminating && pod.api_server.is_some_and(|container| container.is_ready)
}

impl State {
    /// Returns `intent` with the size to deploy.
    pub(super) fn sized(&self, intent: &TenantIntent) -> TenantIntent {
        let size = self.resize.as_ref().map_or(self.size, |resize| resize.size(self.size));
        TenantIntent { size, ..intent.clone() }
    }

    /// Records the configurations that are deployed while the host is a standby, and forgets those that are gone.
    pub(super) fn track_standby_revisions(&mut self, intent: &TenantIntent) {
        let configs = [Some(self.rollout.active()), self.rollout.candidate()];
        let mut revisions = BTreeSet::from_iter(configs.into_iter().flatten().map(revision));
        if intent.role.runs_controllers() {
            revisions.retain(|revision| self.standby_revisions.contains(revision));
        }
        self.standby_revisions = revisions;
    }

    /// Returns the pace of the leader election in the pods of `config`, of which there are `replicas`.
    pub(super) fn election(&self, config: &Config, replicas: u32) -> Election {
        if replicas == 1 && !self.standby_revisions.contains(&revision(config)) {
            Election::Slow
        } else {
            Election::Fast
        }
    }

    /// Returns those of `pods` whose controllers may lead, if the host's role includes the controllers.
    pub(super) fn leaders(&self, pods: &[Pod], intent: &TenantIntent) -> Leaders {
        if !config::is_held(&self.rollout, intent) {
            return Leaders::Any;
        }
        let previous = pods.iter().filter(|pod| self.is_retired(pod));
        Leaders::Only(previous.map(|pod| pod.instance.name.clone()).collect())
    }

    pub(super) fn is_active(&self, pod: &Pod) -> bool {
        pod.instance.fingerprint.starts_with(&revision(self.rollout.active()))
    }

    pub(super) fn is_retired(&self, pod: &Pod) -> bool {
        self.retired
            .iter()
            .any(|retired| pod.instance.fingerprint.starts_with(retired))
    }

    /// Returns the address of the pod that the `holder` of a lease names, if it is ready and has the active
    /// configuration.
    pub(super) fn address_of_holder(&self, pods: &[Pod], holder: &str) -> Option<IpAddr> {
        let (name, _unique_suffix) = holder.split_once('_')?;
        let pod = pods.iter().find(|pod| pod.instance.name == name)?;
        pod.ready_address.filter(|_| self.is_active(pod))
    }

    /// Returns true if the retired configuration has to serve, because no pod of the active one does.
    pub(super) fn needs_retired(&self, pods: &[Pod], is_serving: impl Fn(&str) -> bool) -> bool {
        let serves = |pod: &Pod| self.is_active(pod) && is_api_ready(pod) && is_serving(&replica_id(pod));
        !pods.iter().any(serves) && pods.iter().any(|pod| self.is_retired(pod) && is_api_ready(pod))
    }

    /// Returns the pods except those of candidates, and marks those that may receive new requests.
    ///
    /// Only the API server counts, so a restarting scheduler fails no request. While the kubelets call none ready, the
    /// agent's own probe decides. It is faster, and does not wait for default roles that already exist.
    pub(super) fn replicas(&self, pods: &[Pod], needs_retired: bool) -> Vec<Replica> {
        let is_eligible = |pod: &Pod| self.is_active(pod) || needs_retired && self.is_retired(pod);
        let has_ready = pods.iter().any(|pod| is_eligible(pod) && is_api_ready(pod));
        let pods = pods.iter().filter(|pod| self.is_active(pod) || self.is_retired(pod));
        Vec::from_iter(pods.filter_map(|pod| {
            let is_running = !pod.is_terminating && pod.api_server.is_some();
            Some(Replica {
                uid: replica_id(pod),
                ip: pod.address?,
                scheduler_run: pod.scheduler_run,
                is_ready: is_eligible(pod) && (is_api_ready(pod) || is_running && !has_ready),
            })
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtimes::config::tests::{intent, versions};
    use crate::runtimes::hosted::observed::{Container, Instance};

    fn state() -> State {
        State {
            access: String::new(),
            rollout: config::start(&intent("1.34"), &versions()).unwrap(),
            size: ControlPlaneSize::default(),
            resize: None,
            retired: Some("old".into()),
            is_isolated: false,
            standby_revisions: BTreeSet::new(),
        }
    }

    #[test]
    fn single_replica_renews_its_leases_less_often() {
        let state = state();
        assert_eq!(state.election(state.rollout.active(), 1), Election::Slow);
        assert_eq!(state.election(state.rollout.active(), 2), Election::Fast);
    }

    #[test]
    fn only_the_previous_pods_may_lead_during_a_hold() {
        let mut state = state();
        state.rollout.mark_unverified();
        let pods = [revision(state.rollout.active()), "old".to_owned()].map(|fingerprint| Pod {
            instance: Instance {
                name: format!("pod-{fingerprint}"),
                fingerprint,
                ..Instance::default()
            },
            ..Pod::default()
        });

        let mut desired = intent("1.34");
        assert_eq!(state.leaders(&pods, &desired), Leaders::Any);
        desired.holds_controllers = true;
        assert_eq!(state.leaders(&pods, &desired), Leaders::Only(vec!["pod-old".into()]));
    }

    #[test]
    fn only_the_lease_of_a_ready_new_pod_counts() {
        let state = state();
        let address = IpAddr::from([10, 0, 0, 1]);
        let pod = |name: &str, fingerprint: &str, ready_address| Pod {
            instance: Instance {
                name: name.into(),
                fingerprint: fingerprint.into(),
                ..Instance::default()
            },
            ready_address,
            ..Pod::default()
        };
        let active = revision(state.rollout.active());
        let pods = [
            pod("new", &active, Some(address)),
            pod("crashing", &active, None),
            pod("old", "old", Some(address)),
        ];

        assert_eq!(state.address_of_holder(&pods, "new_1f"), Some(address));
        for holder in ["", "crashing_1f", "old_1f", "gone_1f"] {
            assert_eq!(state.address_of_holder(&pods, holder), None, "{holder}");
        }
    }

    #[test]
    fn requests_go_to_the_active_configuration_and_never_to_a_candidate() {
        let state = state();
        let pod = |name: &str| Pod {
            instance: Instance {
                uid: name.into(),
                fingerprint: name.replace("active", &revision(state.rollout.active())),
                ..Instance::default()
            },
            address: Some([10, 0, 0, 1].into()),
            is_terminating: name.contains("deleted"),
            api_server: Some(Container {
                restarts: 0,
                is_ready: !name.contains("starting"),
            }),
            ..Pod::default()
        };
        for (names, expected) in [
            (["active-starting", "candidate"], [true, false]),
            (["active-starting", "active-probed"], [false, true]),
            (["active", "old"], [true, true]),
            (["active-probed", "old"], [true, false]),
            (["active-probed-deleted", "old"], [false, true]),
        ] {
            let pods = names.map(pod);
            let replicas = state.replicas(&pods, state.needs_retired(&pods, |id| id.contains("probed")));
            let is_ready = |index: usize| replicas.get(index).is_some_and(|replica| replica.is_ready);
            assert_eq!([0, 1].map(is_ready), expected, "{names:?}");
        }
    }
}
