//! Removes from a tenant's stored objects what was true only of its previous host cluster. vCluster's syncer would
//! otherwise delete them:
//!
//! - It gives a Service the cluster IP of its new host copy by deleting and creating it. The creation fails if the
//!   address is outside the stored ServiceCIDR, or still belongs to another Service, or if the tenant's admission
//!   rejects it. The pods of a webhook do not run yet.
//! - It deletes a pod that has started and has no host copy, and nothing replaces a pod that has no controller.
//!
//! These fields are immutable in the Kubernetes API, and the syncer starts together with the API server. So they are
//! edited in the store. Protobuf field numbers never change, and all other fields keep their bytes.

use crate::error::AgentError;
use crate::store::service::StoreGrant;
use crate::store::{relocated_services, start_blockers};
use hanse_api::services::restore::RESTORED_KEY;
use hanse_api::tenants::protobuf::{METADATA, RawMessage, SPEC, STATUS, edit_object, encode};

// Field numbers from the `generated.proto` files of k8s.io/apimachinery and k8s.io/api/core/v1.
const DELETION_TIMESTAMP: u32 = 9;
const OWNER_REFERENCES: u32 = 13;
const OWNER_IS_CONTROLLER: u32 = 6;
const RESTART_POLICY: u32 = 3;
const NODE_NAME: u32 = 10;
const EPHEMERAL_CONTAINERS: u32 = 34;
const PHASE: u32 = 1;
const QOS_CLASS: u32 = 9;

/// Prepares the tenant's state for a cluster that has no release of it. It is idempotent, and does nothing to the empty
/// state of a new tenant. The control plane must not be running.
///
/// # Errors
///
/// Returns an error if the store is unavailable or rejects the epoch of `grant`.
pub async fn prepare_install(grant: &StoreGrant) -> Result<(), AgentError> {
    let keys = grant.key_space();
    // The API server creates the deleted objects again, for the address range of this cluster.
    tokio::try_join!(
        keys.delete("/registry/servicecidrs/kubernetes"),
        keys.delete("/registry/ranges/serviceips"),
        keys.delete("/registry/services/specs/default/kubernetes"),
        keys.delete_all("/registry/ipaddresses"),
        prepare_wake(grant),
        forget_deployed(grant),
    )?;

    // This follows the deletion of the Service `kubernetes`, which needs no copy.
    Box::pin(relocated_services::release_addresses(&keys)).await?;
    start_blockers::remove(&keys).await;
    keys.delete(RESTORED_KEY).await
}

/// Deletes vCluster's record of what it has installed from `experimental.deploy`. When it starts, it uninstalls
/// whatever is in that record and not in its values, even if Hanse now installs it.
///
/// # Errors
///
/// Returns an error if the store is unavailable or rejects the epoch of `grant`.
pub async fn forget_deployed(grant: &StoreGrant) -> Result<(), AgentError> {
    grant
        .key_space()
        .delete("/registry/configmaps/kube-system/vcluster-deploy")
        .await
}

/// Returns true if the state was restored from a snapshot after the last [`prepare_install`].
///
/// # Errors
///
/// Returns an error if the store is unavailable or rejects the epoch of `grant`.
pub async fn is_restored(grant: &StoreGrant) -> Result<bool, AgentError> {
    grant.key_space().contains(RESTORED_KEY).await
}

/// Makes the pods without a controller pending, so that they start again. The control plane must not be running, and
/// the host copies of the pods must be gone.
///
/// # Errors
///
/// Returns an error if the store is unavailable or rejects the epoch of `grant`.
pub async fn prepare_wake(grant: &StoreGrant) -> Result<(), AgentError> {
    grant.key_space().edit_all("/registry/pods", unschedule).await
}

/// Returns a stored pod as it was before it was scheduled, or `None` if it must not start again or will be replaced.
fn unschedule(stored: &[u8]) -> Option<Vec<u8>> {
    edit_object(stored, |pod| {
        let metadata = pod.child(METADATA)?;
        let spec = pod.child(SPEC)?;
        let status = pod.child(STATUS)?;
        let mut owners = metadata.all(OWNER_REFERENCES).filter_map(RawMessage::parse);
        if owners.any(|owner| matches!(owner.get(OWNER_IS_CONTROLLER), Some([1])))
            || metadata.get(DELETION_TIMESTAMP).is_some()
            || spec.get(NODE_NAME)?.is_empty()
            || spec.get(RESTART_POLICY)? == b"Never"
            || matches!(status.get(PHASE)?, b"Succeeded" | b"Failed")
        {
            return None;
        }
        let spec = spec.without(&[NODE_NAME, EPHEMERAL_CONTAINERS]);
        let status = encode(&[(PHASE, b"Pending"), (QOS_CLASS, status.get(QOS_CLASS)?)]);
        Some(pod.with(&[(SPEC, &spec), (STATUS, &status)]))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::tenants::protobuf::{ENVELOPE_OBJECT, MAGIC};

    const UNKNOWN_FIELD: (u32, &[u8]) = (999, b"from a later version");

    fn stored(object: &[(u32, &[u8])]) -> Vec<u8> {
        [MAGIC, &encode(&[(ENVELOPE_OBJECT, &encode(object))])].concat()
    }

    fn pod(metadata: &[u8], restart_policy: &str, node: Option<&str>, phase: &str) -> Vec<u8> {
        let mut spec = vec![UNKNOWN_FIELD, (RESTART_POLICY, restart_policy.as_bytes())];
        spec.extend(node.map(|node| (NODE_NAME, node.as_bytes())));
        let status = encode(&[(PHASE, phase.as_bytes()), (QOS_CLASS, b"BestEffort")]);
        stored(&[(METADATA, metadata), (SPEC, &encode(&spec)), (STATUS, &status)])
    }

    #[test]
    fn only_restartable_pods_without_a_controller_start_again() {
        let node = Some("node-1");
        let pending = unschedule(&pod(b"", "Always", node, "Running")).unwrap();
        assert_eq!(pending, pod(b"", "Always", None, "Pending"));
        let controlled = encode(&[(OWNER_REFERENCES, b"\x30\x01")]);
        for unchanged in [
            pending,
            pod(&controlled, "Always", node, "Running"),
            pod(&encode(&[(DELETION_TIMESTAMP, b"")]), "Always", node, "Running"),
            pod(b"", "Never", node, "Running"),
            pod(b"", "OnFailure", node, "Succeeded"),
        ] {
            assert_eq!(unschedule(&unchanged), None);
        }
    }
}
