//! Keeps a clone from owning what its source has outside the cluster: disks, their snapshots, devices and load
//! balancers. The clone has the same drivers and credentials, so it could otherwise change or delete them.
//!
//! Objects that stand for such a resource are left out. Objects that request one are reset, and get a new UID, because
//! drivers derive the name of a disk or a load balancer from it and adopt an existing one.

use hanse_api::tenants::protobuf::{METADATA, RawMessage, SPEC, STATUS, edit_object, encode};
use hanse_base::rng::Rng;
use hanse_state::pb::KeyValue;

/// Prefixes of the objects that stand for an external resource.
const RESOURCES: [&str; 7] = [
    "/registry/csistoragecapacities/",
    "/registry/groupsnapshot.storage.k8s.io/volumegroupsnapshotcontents/",
    "/registry/groupsnapshot.storage.k8s.io/volumegroupsnapshots/",
    "/registry/persistentvolumes/",
    "/registry/resourceslices/",
    "/registry/snapshot.storage.k8s.io/volumesnapshotcontents/",
    "/registry/snapshot.storage.k8s.io/volumesnapshots/",
];
/// Prefixes of the annotations that record the binding and the provisioning of a volume claim.
const BINDING_ANNOTATIONS: [&str; 3] = [
    "pv.kubernetes.io/",
    "volume.beta.kubernetes.io/storage-provisioner",
    "volume.kubernetes.io/",
];
/// Ending of the annotations in which the controllers of DigitalOcean and OpenStack record a load balancer.
const LOAD_BALANCER_ANNOTATION: &str = "/load-balancer-id";

// Field numbers from the `generated.proto` files of k8s.io/apimachinery and k8s.io/api/core/v1.
const UID: u32 = 5;
const ANNOTATIONS: u32 = 12;
const MAP_KEY: u32 = 1;
const VOLUME_NAME: u32 = 3;
const DATA_SOURCE: u32 = 7;
const DATA_SOURCE_REF: u32 = 8;
const SERVICE_TYPE: u32 = 4;
const LOAD_BALANCER_IP: u32 = 8;

/// Returns what a clone gets of a key of its source. A request that cannot be decoded is left out.
pub(super) fn detach(mut stored: KeyValue, rng: &dyn Rng) -> Option<KeyValue> {
    let under = |prefix: &str| stored.key.starts_with(prefix.as_bytes());
    let value = if under("/registry/persistentvolumeclaims/") {
        edit_object(&stored.value, |claim| {
            reset(&claim, &[VOLUME_NAME, DATA_SOURCE, DATA_SOURCE_REF], rng)
        })
    } else if under("/registry/services/specs/") {
        edit_object(&stored.value, |service| match service.child(SPEC)?.get(SERVICE_TYPE) {
            Some(b"LoadBalancer") => reset(&service, &[LOAD_BALANCER_IP], rng),
            _ => Some(service.without(&[])),
        })
    } else if under("/registry/ingress/") || under("/registry/resourceclaims/") {
        edit_object(&stored.value, |object| reset(&object, &[], rng))
    } else {
        return (!RESOURCES.into_iter().any(under)).then_some(stored);
    };
    stored.value = value?.into();
    Some(stored)
}

/// Encodes a request as if it were new, and without `spec_fields`. The API server sets the defaults of its status.
fn reset(object: &RawMessage<'_>, spec_fields: &[u32], rng: &dyn Rng) -> Option<Vec<u8>> {
    let metadata = object.child(METADATA)?;
    let spec = object.child(SPEC)?;

    let uid = rng.uuid();
    let mut fields = vec![(UID, uid.as_bytes())];
    for entry in metadata.all(ANNOTATIONS) {
        let key = std::str::from_utf8(RawMessage::parse(entry)?.get(MAP_KEY)?).ok()?;
        let is_binding = BINDING_ANNOTATIONS.iter().any(|prefix| key.starts_with(prefix));
        if !is_binding && !key.ends_with(LOAD_BALANCER_ANNOTATION) {
            fields.push((ANNOTATIONS, entry));
        }
    }

    let metadata = [metadata.without(&[UID, ANNOTATIONS]), encode(&fields)].concat();
    Some(object.with(&[(METADATA, &metadata), (SPEC, &spec.without(spec_fields)), (STATUS, b"")]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_base::rng::SeededRng;

    #[test]
    fn clone_gets_classes_but_neither_resources_nor_undecodable_requests() {
        for (key, is_copied) in [
            ("/registry/storageclasses/fast", true),
            ("/registry/snapshot.storage.k8s.io/volumesnapshotclasses/daily", true),
            ("/registry/snapshot.storage.k8s.io/volumesnapshotcontents/a", false),
            ("/registry/persistentvolumes/a", false),
            ("/registry/persistentvolumeclaims/default/a", false),
        ] {
            let stored = KeyValue {
                key: key.into(),
                value: "{}".into(),
                ..KeyValue::default()
            };
            assert_eq!(detach(stored, &SeededRng::new(1)).is_some(), is_copied, "{key}");
        }
    }
}
