//! Watches a tenant's key space until its account is out of date. An idle tenant causes no reads and no writes.

use crate::count::{FENCE_KEY, measure};
use crate::usage::{resource_of, resources_for, usage};
use bytes::Bytes;
use futures::StreamExt;
use hanse_api::access::quota::{Account, Amounts, growth};
use hanse_base::clock::{Clock, timeout};
use hanse_state::objects::ObjectError;
use hanse_state::{Access, KeySpaces, StoreError, WatchItem, WatchRequest, keys, pb};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::Semaphore;

/// Time after which reservations are replaced by a count, which frees those that were not used.
pub(crate) const RESERVATION_TTL: Duration = Duration::from_secs(10);
/// Minimum interval between the counts that a tenant causes by deleting objects.
const COUNT_INTERVAL: Duration = Duration::from_secs(1);
/// Time to wait after a key space could not be read or watched.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Reason why watching ended.
#[derive(PartialEq, Eq)]
enum End {
    Changed,
    /// Changes may have been missed, for example because the key space was compacted, restored or migrated.
    Interrupted,
}

/// Completes when a tenant should be counted again. `readers` limits how many key spaces are read at once.
pub(crate) async fn outdated(tenants: &dyn KeySpaces, clock: &dyn Clock, readers: &Semaphore, account: &Account) {
    let access = Access::tenant(account.tenant.clone());
    let started = clock.mono();
    let mut after = account.fence;
    // This loop repeats only while the watches fail.
    while !matches!(watch(tenants, clock, &access, account, after).await, Ok(End::Changed)) {
        match verify(tenants, readers, &access, account).await {
            Ok(Some(revision)) => after = revision,
            Ok(None) => break,
            Err(error) => tracing::debug!(tenant = account.tenant, %error, "cannot read a tenant's usage"),
        }
        clock.sleep(RETRY_INTERVAL).await;
    }
    clock
        .sleep((started + COUNT_INTERVAL).saturating_sub(clock.mono()))
        .await;
}

/// Returns a revision at which the account was still right, or `None` if it is not. It writes nothing, so that a new
/// coordinator does not rewrite the accounts of idle tenants.
async fn verify(
    tenants: &dyn KeySpaces,
    readers: &Semaphore,
    access: &Access,
    account: &Account,
) -> Result<Option<i64>, ObjectError> {
    // This comes before the permit, so that the tenants of a store group without quorum hold none.
    let request = pb::RangeRequest {
        key: Bytes::from_static(FENCE_KEY),
        ..Default::default()
    };
    let mut response = tenants.range(access, request).await?;
    let fence = response.kvs.pop().unwrap_or_default();
    let revision = response.header.unwrap_or_default().revision;

    let _permit = readers.acquire().await;
    let names: BTreeSet<String> = account.counted.keys().cloned().collect();
    let is_right = fence.mod_revision == account.fence && measure(tenants, access, &names).await? == account.counted;
    Ok(is_right.then_some(revision))
}

/// Waits for a change after revision `after`. Freed quota ends the wait at once. Growth is normally reserved already,
/// so counting it can wait.
async fn watch(
    tenants: &dyn KeySpaces,
    clock: &dyn Clock,
    access: &Access,
    account: &Account,
    after: i64,
) -> Result<End, StoreError> {
    let mut watches = Vec::new();
    for resource in resources_for(account.counted.keys()) {
        let request = WatchRequest {
            key: Bytes::from_static(resource.prefix.as_bytes()),
            range_end: keys::prefix_end(resource.prefix.as_bytes()).into(),
            start_revision: after + 1,
            prev_kv: true,
            ..Default::default()
        };
        // `select_all` would hide the end of one watch, so that counts as a lag.
        let end = futures::stream::iter([WatchItem::Lagged]);
        watches.push(tenants.watch(access, request).await?.chain(end));
    }

    let mut items = futures::stream::select_all(watches);
    let mut deadline: Option<Duration> = None;
    loop {
        let item = match deadline {
            Some(deadline) if deadline <= clock.mono() => return Ok(End::Changed),
            Some(deadline) => match timeout(clock, deadline.saturating_sub(clock.mono()), items.next()).await {
                Ok(item) => item,
                Err(_) => return Ok(End::Changed),
            },
            None => items.next().await,
        };

        let events = match item {
            Some(WatchItem::Events { events, .. }) => events,
            Some(WatchItem::Progress { .. }) => continue,
            Some(WatchItem::Compacted { .. } | WatchItem::Lagged) | None => return Ok(End::Interrupted),
        };

        for event in &events {
            match change(account, event) {
                Some((before, after)) if before == after => {}
                Some((before, after)) if growth(&after, &before).is_empty() => {
                    deadline.get_or_insert(clock.mono() + RESERVATION_TTL);
                }
                Some(_) | None => return Ok(End::Changed),
            }
        }
    }
}

/// Returns the counted usage of an object before and after an event, or `None` if that is not known.
fn change(account: &Account, event: &pb::Event) -> Option<(Amounts, Amounts)> {
    let counted = |object: &pb::KeyValue| {
        let mut amounts = usage(resource_of(&object.key)?, &object.key, &object.value).ok()?;
        amounts.retain(|name, _| account.counted.contains_key(name));
        Some(amounts)
    };
    let new = event.kv.as_ref()?;
    let is_deleted = event.r#type == i32::from(pb::event::EventType::Delete);
    let before = if !is_deleted && new.version == 1 {
        Amounts::new()
    } else {
        counted(event.prev_kv.as_ref()?)?
    };
    Some((before, if is_deleted { Amounts::new() } else { counted(new)? }))
}
