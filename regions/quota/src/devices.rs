//! The GPUs of a ResourceClaim, which count like those that a container requests. The messages declare only the fields
//! of `k8s.io/api/resource/v1` that matter.

use bytes::Bytes;
use hanse_api::access::quota::Amounts;
use hanse_api::nodes::labels::GPU_RESOURCES;
use hanse_api::quantity::Quantity;
use prost::Message;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ResourceClaim {
    #[prost(bytes = "bytes", tag = "2")]
    spec: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    status: Bytes,
}

/// A message of which only the first field matters.
#[derive(Clone, PartialEq, Message)]
struct First {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    items: Vec<Bytes>,
}

#[derive(Clone, PartialEq, Message)]
struct Request {
    #[prost(message, optional, tag = "2")]
    exactly: Option<Exactly>,
}

#[derive(Clone, PartialEq, Message)]
struct Exactly {
    #[prost(bytes = "bytes", tag = "1")]
    class: Bytes,
    #[prost(uint64, tag = "4")]
    count: u64,
}

#[derive(Clone, PartialEq, Message)]
struct Allocated {
    #[prost(bytes = "bytes", tag = "2")]
    driver: Bytes,
}

/// Follows the first field `depth` times. The requests of `v1beta1` have another format, and are skipped.
fn nested<T: Message + Default>(message: Bytes, depth: usize) -> Vec<T> {
    let mut level = vec![message];
    for _ in 0..depth {
        level = level
            .into_iter()
            .flat_map(|bytes| First::decode(bytes).unwrap_or_default().items)
            .collect();
    }
    level.into_iter().filter_map(|bytes| T::decode(bytes).ok()).collect()
}

/// Returns the GPUs that a claim has, or those that it requests of a vendor's own classes if they are more. A tenant
/// can give a class any name, but not the driver.
pub(crate) fn gpus(claim: ResourceClaim) -> Amounts {
    // These are `spec.devices.requests` and `status.allocation.devices.results`.
    let requests = nested::<Request>(claim.spec, 2);
    let results = nested::<Allocated>(claim.status, 3);
    let mut amounts = Amounts::new();
    for resource in GPU_RESOURCES {
        let [driver, mig] = ["gpu", "mig"].map(|kind| format!("{kind}.{}", resource.trim_end_matches("/gpu")));
        let exact = requests.iter().filter_map(|request| request.exactly.as_ref());
        let own = exact.filter(|request| request.class == driver || request.class == mig);
        let requested = own.map(|request| request.count.max(1)).fold(0, u64::saturating_add);
        let count = requested.max(results.iter().filter(|result| result.driver == driver).count() as u64);
        if count > 0 {
            amounts.extend(["requests", "limits"].map(|side| (format!("{side}.{resource}"), Quantity::whole(count))));
        }
    }
    amounts
}
