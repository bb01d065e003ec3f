//! Decides which pods of a control plane may lead (docs/design/control-planes.md#roles-of-a-host).
//!
//! The controller manager and the scheduler share a pod with the API server, so they cannot be stopped alone. They act
//! only while they hold their Lease, however, and each write of it passes through the agent.

use crate::store::key_space;

/// The keys of the two Leases.
const KEYS: [&[u8]; 2] = [
    b"/registry/leases/kube-system/kube-controller-manager",
    b"/registry/leases/kube-system/kube-scheduler",
];

/// The pods of this host whose controller manager and scheduler may acquire or renew their Leases.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Leaders {
    #[default]
    Any,
    /// Only the pods with these names. A standby has none.
    Only(Vec<String>),
}

impl Leaders {
    /// Returns true if the transaction in `frame` may reach the store.
    pub(super) fn admit(&self, frame: &[u8]) -> bool {
        let Self::Only(pods) = self else { return true };
        let Some(put) = key_space::written(frame).filter(|put| KEYS.contains(&put.key.as_slice())) else {
            return true;
        };

        // The identity of a holder is the name of its pod, an underscore and a UUID.
        let lease = String::from_utf8_lossy(&put.value);
        pods.iter().any(|pod| lease.contains(&format!("{pod}_")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message as _;

    #[test]
    fn only_the_leader_leases_of_other_pods_are_withheld() {
        let standby = Leaders::Only(Vec::new());
        let held = Leaders::Only(vec!["old".to_owned()]);
        for (leaders, key, holder, expected) in [
            (&Leaders::Any, "leases/kube-system/kube-scheduler", "new_1f", true),
            (&standby, "leases/kube-system/kube-scheduler", "new_1f", false),
            (&standby, "leases/kube-system/kube-controller-manager", "", false),
            (&standby, "leases/kube-system/kube-scheduler-of-a-user", "new_1f", true),
            (&standby, "leases/kube-node-lease/node-1", "node-1", true),
            (&standby, "configmaps/kube-system/kube-scheduler", "", true),
            (&held, "leases/kube-system/kube-scheduler", "old_1f", true),
            (&held, "leases/kube-system/kube-scheduler", "older_1f", false),
        ] {
            for revision in [0, 7] {
                let txn = key_space::replacement(format!("/registry/{key}").into(), revision, holder.into());
                let frame = key_space::frame(&txn.encode_to_vec());
                assert_eq!(leaders.admit(&frame), expected, "{leaders:?} {key} {holder}");
            }
        }
    }
}
