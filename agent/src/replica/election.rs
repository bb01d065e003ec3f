//! Elects the leader among the replicas with a Lease, by the rules of client-go. A Lease expires when it has not
//! changed for its duration by the observer's own clock, so the clocks of nodes need not agree.

use crate::replica::leadership::Leadership;
use crate::replica::records::OwnNamespace;
use hanse_k8s::{ApiError, optional};
use k8s_openapi::api::coordination::v1::Lease;
use serde_json::json;
use std::time::Duration;

/// Time without a renewal after which another replica may lead.
const LEASE_DURATION: Duration = Duration::from_secs(15);
/// Time after a renewal in which the leader may begin a change.
const RENEW_DEADLINE: Duration = Duration::from_secs(10);

/// The contents of the Lease. The default stands for a missing one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Record {
    version: Option<String>,
    holder: String,
    /// The number of transitions.
    pub(crate) term: u64,
}

/// The record that a follower has last seen, and since when.
#[derive(Default)]
pub(crate) struct Observer(Option<(Record, Duration)>);

impl Observer {
    /// Returns true if `pod` may take the Lease. One with its own name is from the pod's previous container.
    pub(crate) fn is_vacant(&mut self, record: &Record, pod: &str, now: Duration) -> bool {
        // Deleting the Lease does not stop its holder, which creates it again.
        if record.version.is_some() {
            self.0.take_if(|(seen, _)| *seen != *record);
        }
        let (seen, since) = self.0.get_or_insert_with(|| (record.clone(), now));
        seen.holder.is_empty() || seen.holder == pod || now.saturating_sub(*since) >= LEASE_DURATION
    }
}

/// The access of the replica `pod` to the Lease.
pub(crate) struct Election {
    pub(crate) own: OwnNamespace,
    pub(crate) pod: String,
    pub(crate) leadership: Leadership,
}

impl Election {
    fn leases(&self) -> String {
        format!("/apis/coordination.k8s.io/v1/namespaces/{}/leases", self.own.namespace)
    }

    pub(crate) async fn read(&self) -> Result<Record, ApiError> {
        let path = format!("{}/{}", self.leases(), self.own.name);
        let lease: Lease = optional(self.own.api.get(&path).await)?.unwrap_or_default();
        let spec = lease.spec.unwrap_or_default();
        Ok(Record {
            version: lease.metadata.resource_version,
            holder: spec.holder_identity.unwrap_or_default(),
            term: spec.lease_transitions.unwrap_or(0).unsigned_abs().into(),
        })
    }

    /// Gives the Lease to `holder`. Returns false if it has changed since `old` was read.
    pub(crate) async fn write(&self, old: &Record, holder: &str, term: u64) -> Result<bool, ApiError> {
        let OwnNamespace { api, name, .. } = &self.own;
        let spec = json!({
            "holderIdentity": holder,
            "leaseTransitions": term,
            "leaseDurationSeconds": LEASE_DURATION.as_secs(),
            "renewTime": api.clock.wall().to_micro_time(),
        });
        let mut lease = json!({ "metadata": self.own.metadata(name), "spec": spec });
        lease["metadata"]["resourceVersion"] = json!(old.version);

        let started = api.clock.mono();
        let written = match old.version {
            Some(_) => api.merge(&format!("{}/{name}", self.leases()), &lease).await,
            None => api.create(&self.leases(), &lease).await,
        };
        if written.is_ok() && holder == self.pod {
            self.leadership.extend(started + RENEW_DEADLINE);
        }

        match written {
            Err(ApiError::Rejected { code: 409, .. }) => Ok(false),
            other => other.map(|()| true),
        }
    }

    /// Renews the Lease. Returns false if another replica has held it since `term` began.
    pub(crate) async fn renew(&self, term: u64) -> Result<bool, ApiError> {
        let record = self.read().await?;
        let is_own = record.version.is_none() || record.holder == self.pod;
        if is_own {
            // After a conflict, the next renewal finds the successor.
            self.write(&record, &self.pod, term).await?;
        }
        Ok(is_own)
    }

    /// Frees the Lease if this replica holds it.
    pub(crate) async fn release(&self) -> Result<(), ApiError> {
        // A cancelled renewal may still arrive, and cause one conflict.
        for _attempt in 0..2 {
            let record = self.read().await?;
            if record.holder != self.pod || self.write(&record, "", record.term).await? {
                break;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_is_vacant_if_it_is_new_released_expired_or_our_own() {
        let mut observer = Observer::default();
        for (seconds, version, holder, expected) in [
            (0, None, "", true),
            (100, Some("1"), "other", false),
            (114, Some("2"), "other", false),
            (128, Some("2"), "other", false),
            (129, Some("2"), "other", true),
            (130, Some("3"), "other", false),
            (131, None, "", false),
            (145, None, "", true),
            (146, Some("4"), "", true),
            (147, Some("5"), "own", true),
        ] {
            let version = version.map(str::to_owned);
            let holder = holder.to_owned();
            let record = Record {
                version,
                holder,
                term: 1,
            };
            let now = Duration::from_secs(seconds);
            assert_eq!(observer.is_vacant(&record, "own", now), expected, "{seconds}");
        }
    }
}
