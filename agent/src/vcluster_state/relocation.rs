//! Removes from a tenant's stored objects what was true only of its previous host cluster. vCluster's syncer would
//! otherwise delete them:
//!
//! - It gives a Service the cluster IP of its new host copy by deleting and creating it. The creation fails if the
//!   address is outside the stored ServiceCIDR, or still belongs to another Service.
//! - It deletes a pod that has started and has no host copy, and nothing replaces a pod that has no controller.
//!
//! These fields are immutable in the Kubernetes API, and the syncer starts together with the API server. So they are
//! edited in the store. Protobuf field numbers never change, and all other fields keep their bytes.

use super::key_space::KeySpace;
use crate::error::AgentError;
use crate::store_service::StoreGrant;
use hanse_api::resources::restore::RESTORED_KEY;
use prost::encoding::{WireType, decode_key, decode_varint, encode_key, encode_varint};

/// Prefix of an object that kube-apiserver stores as protobuf.
const MAGIC: &[u8] = b"k8s\0";

// Field numbers from the `generated.proto` files of k8s.io/apimachinery and k8s.io/api/core/v1.
const ENVELOPE_OBJECT: u32 = 2;
const METADATA: u32 = 1;
const SPEC: u32 = 2;
const STATUS: u32 = 3;
const DELETION_TIMESTAMP: u32 = 9;
const OWNER_REFERENCES: u32 = 13;
const OWNER_IS_CONTROLLER: u32 = 6;
const CLUSTER_IP: u32 = 3;
const CLUSTER_IPS: u32 = 18;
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
    let keys = KeySpace(grant);
    // The API server creates the deleted objects again, for the address range of this cluster.
    tokio::try_join!(
        keys.delete("/registry/servicecidrs/kubernetes"),
        keys.delete("/registry/ranges/serviceips"),
        keys.delete("/registry/services/specs/default/kubernetes"),
        keys.delete_all("/registry/ipaddresses"),
        keys.edit_all("/registry/services/specs", release_cluster_ip),
        prepare_wake(grant),
    )?;
    keys.delete(RESTORED_KEY).await
}

/// Returns true if the state was restored from a snapshot after the last [`prepare_install`].
///
/// # Errors
///
/// Returns an error if the store is unavailable or rejects the epoch of `grant`.
pub async fn is_restored(grant: &StoreGrant) -> Result<bool, AgentError> {
    KeySpace(grant).contains(RESTORED_KEY).await
}

/// Makes the pods without a controller pending, so that they start again. The control plane must not be running, and
/// the host copies of the pods must be gone.
///
/// # Errors
///
/// Returns an error if the store is unavailable or rejects the epoch of `grant`.
pub async fn prepare_wake(grant: &StoreGrant) -> Result<(), AgentError> {
    KeySpace(grant).edit_all("/registry/pods", unschedule).await
}

/// Returns a stored Service without its cluster IPs, or `None` if it has none.
fn release_cluster_ip(stored: &[u8]) -> Option<Vec<u8>> {
    edit_object(stored, |service| {
        let spec = service.child(SPEC)?;
        if matches!(spec.get(CLUSTER_IP)?, b"" | b"None") {
            return None;
        }
        Some(service.with(&[(SPEC, &spec.without(&[CLUSTER_IP, CLUSTER_IPS]))]))
    })
}

/// Returns a stored pod as it was before it was scheduled, or `None` if it must not start again or will be replaced.
fn unschedule(stored: &[u8]) -> Option<Vec<u8>> {
    edit_object(stored, |pod| {
        let (metadata, spec, status) = (pod.child(METADATA)?, pod.child(SPEC)?, pod.child(STATUS)?);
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

/// Applies `edit` to the object in a stored value. Returns `None` if the value is not protobuf.
fn edit_object(stored: &[u8], edit: impl FnOnce(RawMessage<'_>) -> Option<Vec<u8>>) -> Option<Vec<u8>> {
    let envelope = RawMessage::parse(stored.strip_prefix(MAGIC)?)?;
    let object = edit(envelope.child(ENVELOPE_OBJECT)?)?;
    Some([MAGIC, &envelope.with(&[(ENVELOPE_OBJECT, &object)])].concat())
}

/// The fields of a protobuf message. Unlike a generated type, it keeps those that it does not know.
struct RawMessage<'a>(Vec<RawField<'a>>);

struct RawField<'a> {
    number: u32,
    value: &'a [u8],
    /// The whole field, with its number and length.
    encoded: &'a [u8],
}

impl<'a> RawMessage<'a> {
    fn parse(mut rest: &'a [u8]) -> Option<Self> {
        let mut fields = Vec::new();
        while !rest.is_empty() {
            let start = rest;
            let (number, wire_type) = decode_key(&mut rest).ok()?;
            let length = match wire_type {
                WireType::Varint => rest.iter().position(|byte| byte & 0x80 == 0)? + 1,
                WireType::LengthDelimited => usize::try_from(decode_varint(&mut rest).ok()?).ok()?,
                WireType::SixtyFourBit => 8,
                WireType::ThirtyTwoBit => 4,
                WireType::StartGroup | WireType::EndGroup => return None,
            };
            let value = rest.split_off(..length)?;
            let encoded = start.get(..start.len() - rest.len())?;
            fields.push(RawField { number, value, encoded });
        }
        Some(Self(fields))
    }

    fn all(&self, number: u32) -> impl Iterator<Item = &'a [u8]> {
        let fields = self.0.iter().filter(move |field| field.number == number);
        fields.map(|field| field.value)
    }

    fn get(&self, number: u32) -> Option<&'a [u8]> {
        self.all(number).last()
    }

    fn child(&self, number: u32) -> Option<Self> {
        Self::parse(self.get(number)?)
    }

    /// Encodes the message without the fields `numbers`.
    fn without(&self, numbers: &[u32]) -> Vec<u8> {
        let kept = self.0.iter().filter(|field| !numbers.contains(&field.number));
        kept.flat_map(|field| field.encoded).copied().collect()
    }

    /// Encodes the message with other values for `fields`.
    fn with(&self, fields: &[(u32, &[u8])]) -> Vec<u8> {
        let numbers: Vec<u32> = fields.iter().map(|(number, _)| *number).collect();
        [self.without(&numbers), encode(fields)].concat()
    }
}

/// Encodes length-delimited fields.
fn encode(fields: &[(u32, &[u8])]) -> Vec<u8> {
    let mut message = Vec::new();
    for (number, value) in fields {
        encode_key(*number, WireType::LengthDelimited, &mut message);
        encode_varint(value.len() as u64, &mut message);
        message.extend_from_slice(value);
    }
    message
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::{any, proptest};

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
    fn service_loses_only_its_allocated_addresses() {
        let service = |ip: &[u8]| stored(&[(SPEC, &encode(&[(CLUSTER_IP, ip), UNKNOWN_FIELD, (CLUSTER_IPS, ip)]))]);
        let released = release_cluster_ip(&service(b"10.96.0.7")).unwrap();
        assert_eq!(released, stored(&[(SPEC, &encode(&[UNKNOWN_FIELD]))]));
        for unchanged in [released, service(b"None"), service(b""), b"{}".to_vec()] {
            assert_eq!(release_cluster_ip(&unchanged), None);
        }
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

    proptest! {
        #[test]
        fn parsing_keeps_every_byte_or_fails(bytes in proptest::collection::vec(any::<u8>(), 0..12)) {
            assert!(RawMessage::parse(&bytes).is_none_or(|message| message.without(&[]) == bytes));
        }
    }
}
