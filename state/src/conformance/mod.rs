//! Conformance tests that every [`Store`] implementation must pass (feature `testing`).
//!
//! All cases share one store of the tenant group, and each uses its own tenant. No case assumes a starting revision:
//! revisions are only compared with ones that the store returned earlier.

#![expect(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "this is test code that other crates run"
)]

mod helpers;
mod kv;
mod lease;
mod registry;
mod spaces;
mod watch;

pub use helpers::Tenant;

use crate::store::Store;
use std::sync::Arc;

/// Runs all registry cases against a store of the management group. No existing key may start with `prefix`.
pub async fn registry_suite(store: Arc<dyn Store>, prefix: &str) {
    registry::change_and_events_are_atomic(&store, &format!("/{prefix}-audited")).await;
    registry::writers_share_one_chain(&store, &format!("/{prefix}-shared")).await;
}

/// Runs all cases against a store of the tenant group. `prefix` is used for tenant names and must not be in use.
///
/// Panics at the first violation.
pub async fn store_suite(store: Arc<dyn Store>, prefix: &str) {
    let tenant = |case: &str| Tenant::new(store.clone(), format!("{prefix}-{case}"));
    let quick = async {
        kv::revisions_and_versions(&tenant("kv-revisions")).await;
        kv::ranges(&tenant("kv-ranges")).await;
        kv::large_ranges(&tenant("kv-large")).await;
        kv::transactions(&tenant("kv-txn")).await;
        kv::kubernetes_requests(&tenant("kv-kubernetes")).await;
        kv::invalid_requests(&tenant("kv-refusals")).await;
        kv::compaction(&tenant("kv-compaction")).await;
        kv::concurrent_writers(&tenant("kv-concurrent")).await;
        lease::lifecycle(&tenant("lease")).await;

        watch::watch_replays_history_then_streams(&tenant("watch-past")).await;
        watch::atomic_and_filtered(&tenant("watch-atomic")).await;
        watch::compacted(&tenant("watch-compacted")).await;
        watch::future(&tenant("watch-future")).await;
        watch::slow_reader(&tenant("watch-slow")).await;
        watch::many_watches_under_load(&tenant("watch-load")).await;

        spaces::spaces_are_isolated(&tenant("space-a"), &tenant("space-b")).await;
        spaces::fence(&tenant("space-fence")).await;
        spaces::dropped(&tenant("space-dropped")).await;
        spaces::hashes(&tenant("hash-a"), &tenant("hash-b")).await;
        spaces::restored(&tenant("restored-a"), &tenant("restored-b")).await;
        let target = tenant("copy-target");
        Box::pin(spaces::restored_from_another_space(&target, &tenant("copy-source"))).await;
        spaces::limits(&tenant("limits-a"), &tenant("limits-b")).await;
        spaces::alarms(&tenant("alarm-a"), &tenant("alarm-b")).await;
    };

    // These cases wait for timers, so they run concurrently with the others.
    let lease = tenant("lease-expiry");
    let watch = tenant("watch-progress");
    futures::join!(lease::expiry(&lease), watch::progress(&watch), quick);
}
