//! Reads what a tenant's pods request, for metering. It needs no quota, and writes nothing.

use crate::count::VALUE_PAGE;
use crate::usage::{is_scheduled, usage};
use bytes::Bytes;
use hanse_api::access::quota::CountedResource;
use hanse_api::nodes::labels::GPU_RESOURCES;
use hanse_api::quantity::Quantity;
use hanse_state::{Access, KeySpaces, StoreError, keys, pb};

/// The requests of the pods of one tenant that have a node and have not ended.
#[derive(Clone, Copy, Debug, Default)]
pub struct PodRequests {
    /// CPUs.
    pub cpu: Quantity,
    /// Bytes of memory.
    pub memory: Quantity,
    /// GPUs, including parts of one.
    pub gpus: Quantity,
    /// Number of all pods that were read.
    pods: i64,
    /// Revision before they were read.
    revision: i64,
}

impl PodRequests {
    /// Updates the sums from the nearest replica. If no pod has changed, it reads only the index.
    ///
    /// # Errors
    ///
    /// Returns an error if the key space cannot be read. The sums are then unchanged.
    pub async fn refresh(&mut self, store: &dyn KeySpaces, access: &Access) -> Result<(), StoreError> {
        let prefix = CountedResource::PODS.prefix.as_bytes();
        let mut request = pb::RangeRequest {
            key: Bytes::from_static(prefix),
            range_end: keys::prefix_end(prefix).into(),
            limit: VALUE_PAGE,
            serializable: true,
            ..Default::default()
        };
        let changed = pb::RangeRequest {
            min_mod_revision: self.revision + 1,
            keys_only: true,
            limit: 1,
            ..request.clone()
        };

        // As in etcd, the count ignores the filter. It reveals deletions.
        let changed = store.range(access, changed).await?;
        if changed.kvs.is_empty() && changed.count == self.pods {
            return Ok(());
        }

        let mut sums = Self {
            revision: changed.header.unwrap_or_default().revision,
            ..Self::default()
        };
        // The store's limit on the tenant's keys bounds this loop.
        loop {
            let page = store.range(access, request.clone()).await?;
            for pod in &page.kvs {
                sums.add(pod);
            }
            let Some(last) = page.kvs.last().filter(|_| page.more) else {
                *self = sums;
                return Ok(());
            };
            request.key = [&last.key[..], &[0_u8][..]].concat().into();
            tokio::task::yield_now().await;
        }
    }

    /// Adds a pod. A value that is not a pod cannot run, and must not keep the other pods from being metered.
    fn add(&mut self, pod: &pb::KeyValue) {
        self.pods += 1;
        if is_scheduled(&pod.value)
            && let Ok(amounts) = usage(CountedResource::PODS, &pod.key, &pod.value)
        {
            let amount = |name: &str| amounts.get(name).copied().unwrap_or_default();
            self.cpu = self.cpu.plus(amount("requests.cpu"));
            self.memory = self.memory.plus(amount("requests.memory"));
            for name in GPU_RESOURCES {
                self.gpus = self.gpus.plus(amount(&format!("requests.{name}")));
            }
        }
    }
}
