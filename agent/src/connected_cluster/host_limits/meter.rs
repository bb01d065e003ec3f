//! Reports what the pods of a namespace request. Its customer cannot hide a pod from the host.

use super::{ACTIVE_PODS, CALL_TIMEOUT, Desired, NamespaceLimits, RESYNC_MIN, path};
use hanse_api::access::quota::host::{HostRequests, REQUESTS_PATH};
use hanse_api::nodes::gpus::in_gpus;
use hanse_base::backoff::Backoff;
use hanse_base::clock::timeout;
use hanse_k8s::{ApiError, Selection, optional};
use hanse_tenant_nodes::PodRequests;
use k8s_openapi::api::core::v1::Namespace;
use serde_json::json;
use std::convert::Infallible;
use std::ops::ControlFlow;
use std::time::Duration;
use tokio::sync::watch;

/// Maximum interval between samples. Each is random, so that pods cannot avoid them, and they average 30 seconds.
const MAX_INTERVAL: Duration = Duration::from_secs(55);

impl NamespaceLimits<'_> {
    /// Samples the namespace that `select` finds in the intent. That continues during sleep, which a pod may outlast.
    pub(crate) async fn meter<T>(&self, intent: watch::Receiver<T>, select: fn(&T) -> Option<Desired>) -> Infallible {
        self.host.leadership.lead(self.keep_metering(intent, select)).await
    }

    async fn keep_metering<T>(&self, mut intent: watch::Receiver<T>, select: fn(&T) -> Option<Desired>) -> Infallible {
        let mut backoff = Backoff::new(RESYNC_MIN, MAX_INTERVAL);
        loop {
            let desired = select(&intent.borrow_and_update());
            if let Some(desired) = desired {
                match Box::pin(self.report(&desired)).await {
                    Ok(()) => {}
                    // A deleted vCluster also sleeps, and the servers no longer know it.
                    Err(error) if desired.sleeping => {
                        tracing::debug!(namespace = desired.namespace, error, "failed to meter a namespace");
                    }
                    Err(error) => {
                        self.host.limit_failures.inc();
                        tracing::warn!(namespace = desired.namespace, error, "failed to meter a namespace");
                    }
                }
            }
            let delay = backoff.next(&*self.host.rng);
            tokio::select! {
                Ok(()) = intent.changed() => backoff.reset(),
                () = self.host.clock.sleep(delay) => {}
            }
        }
    }

    async fn report(&self, desired: &Desired) -> Result<(), String> {
        let requests = self.sample(desired).await.map_err(|error| error.to_string())?;
        let call = self.send(desired, REQUESTS_PATH, json!(requests));
        let response = timeout(&*self.host.clock, CALL_TIMEOUT, call).await;
        match response.map_err(|_elapsed| "the call timed out".to_owned())??.status() {
            status if status.is_success() => Ok(()),
            status => Err(format!("the server responded with {status}")),
        }
    }

    async fn sample(&self, desired: &Desired) -> Result<HostRequests, ApiError> {
        let api = self.api().await;
        let mut total = HostRequests::default();
        let namespace: Option<Namespace> = optional(api.get(&path(desired)).await)?;
        if namespace.is_some_and(|found| self.owner.owns(&found)) {
            let pods = self.workloads(&desired.namespace, &format!("{ACTIVE_PODS},spec.nodeName!%3D"));
            let count = |pod: PodRequests| {
                add(&mut total, &pod);
                ControlFlow::Continue(())
            };
            api.for_each(&Selection::at(pods), count).await?;
        }
        Ok(total)
    }
}

fn add(total: &mut HostRequests, pod: &PodRequests) {
    for (name, amount) in pod.amounts() {
        match name.as_str() {
            "cpu" => total.cpu = total.cpu.plus(amount),
            "memory" => total.memory = total.memory.plus(amount),
            _ => total.gpus = total.gpus.plus(in_gpus(&name, amount)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_includes_parts_of_gpus() {
        let requests = json!({"cpu": "2", "memory": "5", "nvidia.com/gpu": "1", "nvidia.com/mig-1g.10gb": "14"});
        let pod = json!({"spec": {"initContainers": [{"resources": {"requests": requests}}]}});
        let mut total = HostRequests::default();
        add(&mut total, &serde_json::from_value(pod).unwrap());
        assert_eq!(json!(total), json!({"cpu": "2", "memory": "5", "gpus": "3"}));
    }
}
