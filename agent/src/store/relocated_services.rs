//! Keeps a copy of each Service of a relocated vCluster until it has its new address.
//!
//! vCluster's syncer changes the cluster IP of a Service by deleting and creating it. If the creation is rejected, for
//! example by a quota that still counts the deleted Service, the syncer does not try again. The agent then puts the
//! Service back, so that the syncer starts over.

use super::key_space::{KeySpace, Pages};
use crate::error::AgentError;
use hanse_api::tenants::protobuf::{SPEC, edit_object};
use hanse_base::backoff::Backoff;
use hanse_base::supervisor::error_chain;
use std::time::Duration;

const SERVICES: &str = "/registry/services/specs";
/// Directory of the copies. The rest of each key is the same as in [`SERVICES`].
const COPIES: &str = "hanse/relocated-services";
/// Time after which the syncer has recreated every Service that its host accepts.
const SYNC_TIME: Duration = Duration::from_secs(60);
/// Intervals between the checks of the copies.
const CHECK_INTERVALS: Backoff = Backoff::new(Duration::from_secs(2), SYNC_TIME);

// Field numbers from the `generated.proto` file of k8s.io/api/core/v1.
const CLUSTER_IP: u32 = 3;
const CLUSTER_IPS: u32 = 18;

/// Removes the cluster IPs of all Services, and keeps a copy of each. The control plane must not be running.
pub(super) async fn release_addresses(keys: &KeySpace) -> Result<(), AgentError> {
    let mut pages = Pages::below(SERVICES);
    while let Some(services) = keys.next_page(&mut pages).await? {
        for service in services {
            let Some(released) = release_cluster_ip(&service.value) else {
                continue;
            };
            // A full store must not prevent a failover, and most Services do not need their copy.
            if let Err(error) = keys.create(move_key(&service.key, SERVICES, COPIES), released).await {
                let error = error_chain(&error);
                tracing::warn!(tenant = keys.tenant, error, "cannot keep a copy of a Service");
            }
        }
    }
    keys.edit_all(SERVICES, release_cluster_ip).await
}

/// Puts back the Services that the syncer has lost. Returns when no copy is left.
pub(crate) async fn restore_lost(keys: &KeySpace) {
    for attempt in 0..u32::MAX {
        let interval = CHECK_INTERVALS.delay(attempt);
        keys.clock.sleep(interval).await;

        match Box::pin(check_copies(keys, interval)).await {
            Ok(0) => return,
            Ok(_pending) => {}
            Err(error) => {
                let error = error_chain(&error);
                tracing::debug!(tenant = keys.tenant, error, "cannot check the relocated Services");
            }
        }
    }
}

/// Restores or deletes each copy. Returns the number that remain. `waited` is the time since the last check.
///
/// A Service that the syncer has left alone for long also loses its copy. Its owner could otherwise never delete it.
async fn check_copies(keys: &KeySpace, waited: Duration) -> Result<usize, AgentError> {
    let mut pending = 0;
    let mut pages = Pages::below(COPIES);
    while let Some(copies) = keys.next_page(&mut pages).await? {
        for copy in copies {
            let key = move_key(&copy.key, COPIES, SERVICES);
            match keys.get(key.clone()).await? {
                Some(service) if has_address(&service) || waited >= SYNC_TIME => keys.delete(copy.key).await?,
                Some(_) => pending += 1,
                None => {
                    let service = String::from_utf8_lossy(&key).into_owned();
                    tracing::warn!(
                        tenant = keys.tenant,
                        service,
                        "restoring a Service that the syncer has lost"
                    );
                    keys.create(key, copy.value).await?;
                    pending += 1;
                }
            }
        }
    }
    Ok(pending)
}

/// Returns `key`, which is below the directory `from`, as a key below `to`.
fn move_key(key: &[u8], from: &str, to: &str) -> Vec<u8> {
    [to.as_bytes(), key.strip_prefix(from.as_bytes()).unwrap_or(key)].concat()
}

fn has_address(stored: &[u8]) -> bool {
    release_cluster_ip(stored).is_some()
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

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::tenants::protobuf::{ENVELOPE_OBJECT, MAGIC, encode};

    const UNKNOWN_FIELD: (u32, &[u8]) = (999, b"from a later version");

    fn stored(object: &[(u32, &[u8])]) -> Vec<u8> {
        [MAGIC, &encode(&[(ENVELOPE_OBJECT, &encode(object))])].concat()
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
}
