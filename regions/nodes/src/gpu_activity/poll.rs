//! Fetches samples with one request per agent. It is relayed if the agent is connected only to other servers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use hanse_api::access::Principal;
use hanse_api::nodes::capacity::GpuSamples;
use hanse_base::clock::SharedClock;
use hanse_controller::SharedCache;
use hanse_k8s::{ClusterApi, Recipient};
use hanse_tunnel::Target;
use parking_lot::Mutex;

use crate::cache::{NodesCache, tenant_of};

/// Pause between two rounds.
const INTERVAL: Duration = Duration::from_secs(10);
/// Time for one agent, and for all of them. The GPUs of an agent that has not responded by then are unknown.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const ROUND_TIMEOUT: Duration = Duration::from_secs(20);
/// Number of agents that are asked at the same time.
const CONCURRENCY: usize = 32;
/// Maximum size of a response in bytes, which is enough for 35,000 nodes.
const MAX_RESPONSE_BYTES: usize = 4 << 20;

/// The samples of this server's latest round. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct LatestSamples(Arc<Mutex<Arc<GpuSamples>>>);

impl LatestSamples {
    /// Returns the samples.
    pub fn get(&self) -> Arc<GpuSamples> {
        Arc::clone(&self.0.lock())
    }
}

/// Returns the UIDs of the claims of real GPU nodes, by the connected cluster that hosts their tenant cluster.
fn claims_by_host(cache: &NodesCache) -> BTreeMap<String, Vec<String>> {
    let mut hosts = BTreeMap::<String, Vec<String>>::new();
    for claim in cache.claims.objects() {
        if claim.status.allocation.as_ref().is_some_and(|held| held.gpus > 0)
            && cache.simulation_of(claim).is_none()
            && let Some(host) = tenant_of(claim).and_then(|tenant| cache.host(&tenant))
            && host.object.spec.tenant == claim.status.tenant_uid
        {
            let claims = hosts.entry(host.object.spec.cluster.clone()).or_default();
            claims.push(claim.metadata.uid.clone());
        }
    }
    hosts
}

/// Returns the samples of one agent, or none if it does not provide them.
async fn request(cluster: String, clusters: Arc<dyn ClusterApi>, clock: SharedClock) -> GpuSamples {
    let recipient = Recipient {
        cluster: cluster.clone(),
        target: Target::GpuSamples,
        principal: Principal {
            user: "hanse:gpu-samples".to_owned(),
            ..Principal::default()
        },
        max_response_bytes: MAX_RESPONSE_BYTES,
    };
    let mut api = recipient.client(clusters, clock);
    api.bounds.timeout = REQUEST_TIMEOUT;
    api.get("/").await.unwrap_or_else(|error| {
        tracing::debug!(cluster, %error, "cannot fetch the samples of GPUs");
        GpuSamples::new()
    })
}

/// Returns the samples that arrive before `deadline`. An agent speaks only for the tenant clusters that it hosts now.
async fn round(
    hosts: BTreeMap<String, Vec<String>>,
    request: impl Fn(String) -> BoxFuture<'static, GpuSamples> + Send,
    deadline: BoxFuture<'static, ()>,
) -> GpuSamples {
    let requests = futures::stream::iter(hosts).map(move |(cluster, claims)| {
        request(cluster)
            .map(move |mut all| GpuSamples::from_iter(claims.iter().filter_map(|uid| all.remove_entry(uid))))
    });
    let responses = requests.buffer_unordered(CONCURRENCY).take_until(deadline).boxed();
    responses.concat().await
}

/// Runs until the future is dropped. Each round replaces all samples, so none becomes stale.
pub(crate) async fn run(
    cache: &SharedCache<NodesCache>,
    clusters: &Arc<dyn ClusterApi>,
    clock: &SharedClock,
    latest: &LatestSamples,
) {
    loop {
        let request = |cluster| request(cluster, Arc::clone(clusters), Arc::clone(clock)).boxed();
        let samples = round(cache.read(claims_by_host), request, clock.sleep(ROUND_TIMEOUT)).await;
        *latest.0.lock() = Arc::new(samples);
        clock.sleep(INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::future::{pending, ready};
    use hanse_api::nodes::capacity::GpuSample;

    #[tokio::test]
    async fn silent_agent_is_skipped_and_no_other_speaks_for_it() {
        let hosts = [("eu", "1"), ("us", "2")].map(|(cluster, uid)| (cluster.to_owned(), vec![uid.to_owned()]));
        let both = GpuSamples::from(["1", "2"].map(|uid| (uid.to_owned(), GpuSample::default())));
        let request = |cluster: String| match cluster.as_str() {
            "eu" => pending().boxed(),
            _ => ready(both.clone()).boxed(),
        };
        let (expire, deadline) = tokio::sync::oneshot::channel::<()>();
        let mut samples = round(hosts.into(), request, deadline.map(drop).boxed()).boxed();
        assert!((&mut samples).now_or_never().is_none());
        drop(expire);
        assert_eq!(Vec::from_iter(samples.await.into_keys()), ["2"]);
    }
}
