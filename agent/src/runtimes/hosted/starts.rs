//! The starts of control plane pods to which the agent has no connection yet.

use super::observed::{Instance, Observed};
use crate::store::service::StoreGrant;
use crate::store::start_blockers;

/// Removes the tenant's objects from the path of its control plane, once for each start of a pod.
#[derive(Default)]
pub(crate) struct Starts {
    /// The pods that were starting at the last call.
    known: Vec<Instance>,
    /// The tenant's policies and quotas that may still block a start.
    pub(crate) blockers: Vec<String>,
}

impl Starts {
    /// Edits the tenant's objects if a pod has begun to start since the last call.
    pub(crate) async fn unblock(&mut self, observed: &Observed, grant: &StoreGrant) {
        let pods = observed.pods.iter();
        let starting = pods.filter(|pod| pod.ready_address.is_none() && !pod.is_terminating);
        let starting = Vec::from_iter(starting.map(|pod| pod.instance.clone()));

        if starting.iter().any(|pod| !self.known.contains(pod)) {
            self.blockers = start_blockers::remove(&grant.key_space()).await;
        }
        self.known = starting;
    }
}
