//! Scrapes the DCGM exporter of each real node, and keeps the samples for the servers to fetch.
//!
//! Requests go through the tenant's API server, so its egress proxy decides what the address of a pod leads to. They
//! pass no gateway, so they do not keep the tenant awake.

use super::{dcgm, real_claims};
use crate::observed::pod::Pod;
use crate::observed::table::Table;
use crate::session::{CONCURRENCY, Session};
use futures::StreamExt;
use hanse_api::nodes::capacity::GpuSamples;
use hanse_api::nodes::intent::NodesIntent;
use hanse_k8s::Resource;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The labels of the exporter's pods: that of the GPU Operator, and that of the exporter's own chart.
const LABELS: [(&str, &str); 2] = [
    ("app", "nvidia-dcgm-exporter"),
    ("app.kubernetes.io/name", "dcgm-exporter"),
];
const PORT: u16 = 9400;
/// Pause between two rounds.
const INTERVAL: Duration = Duration::from_secs(15);
/// Time for one exporter, and for all of them. A node that has not responded by then has no sample.
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(10);
const ROUND_TIMEOUT: Duration = Duration::from_secs(30);

/// The latest samples of the tenants of a host. Those of a tenant are gone as soon as its task ends.
#[derive(Debug, Default)]
pub struct SampleSources(Mutex<Vec<Weak<Mutex<GpuSamples>>>>);

impl SampleSources {
    fn register(&self) -> Arc<Mutex<GpuSamples>> {
        let mut tenants = self.0.lock();
        let samples = Arc::default();
        tenants.retain(|tenant| tenant.strong_count() > 0);
        tenants.push(Arc::downgrade(&samples));
        samples
    }

    /// Returns the samples of all tenants.
    pub fn all(&self) -> GpuSamples {
        let tenants = Vec::from_iter(self.0.lock().iter().filter_map(Weak::upgrade));
        tenants.iter().flat_map(|samples| samples.lock().clone()).collect()
    }
}

/// Returns the path of the metrics of one exporter for each claim that has any, by the UID of the claim.
fn paths(intent: &NodesIntent, pods: &Table<Pod>) -> BTreeMap<String, String> {
    let mut claims = BTreeMap::from_iter(real_claims(intent).map(|claim| (&claim.name, &claim.claim_uid)));
    let mut paths = BTreeMap::new();
    for (key, pod) in pods.entries() {
        if pod.is_ready
            && LABELS.iter().any(|(key, value)| pod.labels.has_pair(key, value))
            && let Some((namespace, name)) = key.split_once('/')
            && let Some(uid) = claims.remove(&pod.node)
        {
            let path = Resource::core("pods", true).path(namespace, name);
            paths.insert(uid.clone(), format!("{path}:{PORT}/proxy/metrics"));
        }
    }
    paths
}

async fn scrape(session: &Session, paths: BTreeMap<String, String>) -> GpuSamples {
    let mut api = session.api.clone();
    api.bounds.timeout = SCRAPE_TIMEOUT;
    let api = &api;

    let requests = futures::stream::iter(paths).map(|(uid, path)| async move { (uid, api.get_text(&path).await) });
    let deadline = session.clock.sleep(ROUND_TIMEOUT);
    let mut responses = requests.buffer_unordered(CONCURRENCY).take_until(deadline).boxed();

    let mut samples = GpuSamples::new();
    while let Some((uid, response)) = responses.next().await {
        match response {
            Ok(text) => {
                let (sample, pause) = session.measure(|| dcgm::sample(&text));
                if let Some(sample) = sample {
                    samples.insert(uid, sample);
                }
                session.clock.sleep(pause).await;
            }
            // Not a warning, because a tenant could flood the log.
            Err(error) => tracing::debug!(tenant = session.tenant, %error, "cannot scrape a DCGM exporter"),
        }
    }
    samples
}

/// Runs until the future is dropped. Each round replaces all samples, so none becomes stale.
pub(super) async fn run(session: &Session, sources: &SampleSources) {
    let latest = sources.register();
    loop {
        session.clock.sleep(INTERVAL).await;
        let intent = session.intent.borrow().clone();
        let paths = intent.map(|intent| paths(&intent, &session.pods.borrow()));
        let samples = scrape(session, paths.unwrap_or_default()).await;
        *latest.lock() = samples;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{intent, running, table, with};
    use hanse_api::nodes::capacity::GpuSample;
    use serde_json::json;

    #[test]
    fn one_ready_exporter_is_scraped_on_each_real_node() {
        let claims = intent(json!([
            { "name": "one", "claimUid": "1" },
            { "name": "two", "claimUid": "2" },
            { "name": "simulated", "claimUid": "3", "simulated": {} },
        ]));
        let exporter = |name, node, (key, value): (&str, &str)| {
            with(running(name, node), json!({ "metadata": { "labels": { key: value } } }))
        };
        let pods = table([
            running("a", "one"),
            with(
                exporter("b", "one", LABELS[0]),
                json!({ "status": { "conditions": [] } }),
            ),
            exporter("c", "one", LABELS[0]),
            exporter("d", "one", LABELS[0]),
            exporter("e", "two", LABELS[1]),
            exporter("f", "simulated", LABELS[0]),
            exporter("g", "forged", LABELS[0]),
        ]);
        let path = |pod| format!("/api/v1/namespaces/ml/pods/{pod}:9400/proxy/metrics");
        assert_eq!(json!(paths(&claims, &pods)), json!({ "1": path("c"), "2": path("e") }));
    }

    #[test]
    fn samples_end_with_the_task_of_their_tenant() {
        let sources = SampleSources::default();
        let latest = sources.register();
        latest.lock().insert("1".into(), GpuSample::default());
        assert_eq!(sources.all().len(), 1);
        drop(latest);
        assert!(sources.all().is_empty());
    }
}
