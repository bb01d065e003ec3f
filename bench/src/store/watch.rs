//! Watch workload: many clients watch one prefix while it is written at a fixed rate.

use super::client::MAX_CONNECTIONS;
use super::requests::{VALUE_BYTES, key, put};
use crate::measure::fan_out::{FanOut, WATCH_TIMEOUT, WatchRecorder};
use crate::measure::{RunStats, Window};
use anyhow::{Context as _, Result, ensure};
use hanse_e2e::store_cluster::StoreCluster;
use hanse_state::pb;
use hanse_state::pb::kv_client::KvClient;
use hanse_state::pb::watch_client::WatchClient;
use hanse_state::pb::watch_request::RequestUnion;
use tonic::transport::Channel;

const PREFIX: &str = "/watch/";
const KEYS: u64 = 10_000;
/// Number of connections used for writes.
const WRITERS: usize = 4;

/// Runs the workload.
pub(super) async fn run(cluster: &StoreCluster, watchers: usize, rate: u32, window: Window) -> Result<RunStats> {
    let channels = |count: usize| (0..count).map(|n| cluster.any_channel(n)).collect::<Result<Vec<_>>>();
    let writers = channels(WRITERS)?;
    let channels = channels(watchers.min(MAX_CONNECTIONS))?;

    let follow = |n: usize, watcher| follow(channels[n % channels.len()].clone(), watcher);
    let write = |n: usize, stamp: u64| {
        let mut value = vec![b'v'; VALUE_BYTES];
        value[..8].copy_from_slice(&stamp.to_le_bytes());
        let request = put(key(PREFIX, n as u64 % KEYS), value);
        let mut kv = KvClient::new(writers[n % WRITERS].clone());
        async move { kv.put(request).await.map(|_| ()).context("put a key") }
    };

    let fan_out = FanOut { watchers, rate, window };
    fan_out.run(&cluster.pids(), follow, write).await
}

/// Runs one watcher on its own stream until it has seen the last write.
async fn follow(channel: Channel, mut watcher: WatchRecorder) -> Result<WatchRecorder> {
    let create = pb::WatchCreateRequest {
        key: PREFIX.into(),
        range_end: "/watch0".into(),
        ..Default::default()
    };
    let request = pb::WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    };
    let requests = futures::StreamExt::chain(futures::stream::iter([request]), futures::stream::pending());
    let mut responses = WatchClient::new(channel).watch(requests).await?.into_inner();

    let mut last = 0;
    while !watcher.is_done() {
        let response = tokio::time::timeout(WATCH_TIMEOUT, responses.message()).await;
        let response = response.with_context(|| watcher.progress())??;
        let response = response.context("the server closed the watch")?;
        ensure!(!response.canceled, "a watch was cancelled: {}", response.cancel_reason);
        if response.created {
            watcher.mark_established();
        }

        for kv in response.events.iter().filter_map(|event| event.kv.as_ref()) {
            ensure!(
                kv.mod_revision > last,
                "revision {} arrived out of order, after {last}",
                kv.mod_revision
            );
            last = kv.mod_revision;
            let stamp = kv.value.first_chunk::<8>().context("value without a timestamp")?;
            watcher.record(u64::from_le_bytes(*stamp));
        }
    }
    Ok(watcher)
}
