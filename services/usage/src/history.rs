//! Feeds every change of the registry after the cursor to [`Metering`], in order.

use crate::calendar::seconds;
use crate::metering::{Change, KINDS, Metering, meter_key};
use crate::storage::View;
use crate::writer::Writer;
use hanse_api::json;
use hanse_api::kinds::{
    AUDIT_EVENTS, KindName, NODE_CLAIMS, PRICE_LISTS, PROJECTS, REGION_LEASES, SPACE_INSTANCES,
    VIRTUAL_CLUSTER_INSTANCES,
};
use hanse_api::meta::ObjectMeta;
use hanse_api::services::price_list::PriceListSpec;
use hanse_controller::{StepCtx, StepError};
use hanse_state::objects::{ObjectError, Objects};
use hanse_state::{Access, StoreError, WatchItem, WatchRequest, keys, pb};
use serde::Deserialize;
use std::collections::BTreeSet;

/// Prefix of the keys of all management objects. One watch of it keeps the changes of different kinds in order.
const REGISTRY: &[u8] = b"/registry/";

/// Plans the changes for an object. The meters keep their state if it cannot be decoded.
async fn observe(
    metering: &mut Metering,
    kind: KindName,
    namespace: &str,
    name: &str,
    value: Option<&[u8]>,
) -> Vec<Change> {
    let _definition = hanse_controller::reflector::parse_definition(kind, value.unwrap_or_default()).await;
    metering.observe(kind, namespace, name, value).unwrap_or_else(|error| {
        tracing::warn!(
            kind = kind.kind,
            namespace,
            name,
            error,
            "cannot meter an invalid object"
        );
        Vec::new()
    })
}

/// Reads the projects and the prices at the cursor. Returns false if there is no history from there.
pub(crate) async fn resume(metering: &mut Metering, objects: &Objects) -> Result<bool, ObjectError> {
    let revision = metering.cursor.revision;
    if revision == 0 {
        return Ok(false);
    }
    match read_settings(metering, View { objects, revision }).await {
        Err(ObjectError::Store(StoreError::Compacted { .. })) => Ok(false),
        result => result.map(|()| true),
    }
}

/// Reads the projects and the prices, without changing any meter.
async fn read_settings(metering: &mut Metering, view: View<'_>) -> Result<(), ObjectError> {
    metering.projects.clear();
    metering.prices = PriceListSpec::default();
    for kind in [PROJECTS, PRICE_LISTS] {
        let mut scan = view.scan(kind, "");
        while let Some(page) = scan.next().await? {
            for stored in page {
                observe(metering, kind, "", &stored.name, Some(&stored.value[..])).await;
            }
        }
    }
    Ok(())
}

/// Returns the time at which an audit event or a lease renewal was written. A user's change has an audit event in the
/// same revision, and leases are renewed every two seconds.
fn write_time(event: &pb::Event) -> Option<i64> {
    #[derive(Deserialize)]
    struct Dated {
        metadata: ObjectMeta,
    }
    let kv = event.kv.as_ref()?;
    keys::split_object_key(&AUDIT_EVENTS, &kv.key).or_else(|| keys::split_object_key(&REGION_LEASES, &kv.key))?;
    let dated: Dated = json::from_slice(&kv.value).ok()?;
    dated.metadata.creation_timestamp.map(seconds)
}

/// Meters the changes after the cursor, up to revision `target`. Returns false if some of them have been compacted.
pub(crate) async fn replay(writer: &mut Writer, ctx: &StepCtx, target: i64) -> Result<bool, StepError> {
    let request = WatchRequest {
        key: REGISTRY.into(),
        range_end: keys::prefix_end(REGISTRY).into(),
        start_revision: writer.metering.cursor.revision + 1,
        progress_notify: true,
        ..Default::default()
    };
    let watch = ctx.objects.store().watch(&Access::registry(), request).await;
    let mut watch = watch.map_err(|error| StepError::Management(error.into()))?;

    while writer.metering.cursor.revision < target {
        let (revision, events) = match watch.next().await {
            Some(WatchItem::Events { revision, events }) => (revision, events),
            Some(WatchItem::Progress { revision }) => (revision, Vec::new()),
            Some(WatchItem::Compacted { .. }) => return Ok(false),
            Some(WatchItem::Lagged) | None => return Err(StepError::Timeout("reading the history of usage")),
        };

        let cursor = &mut writer.metering.cursor;
        let time = events.iter().find_map(write_time).unwrap_or(0);
        cursor.revision_time = cursor.revision_time.max(time.min(cursor.now));

        for event in events {
            let is_put = event.r#type == i32::from(pb::event::EventType::Put);
            let kv = event.kv.unwrap_or_default();
            for kind in KINDS {
                if let Some((namespace, name)) = keys::split_object_key(&kind, &kv.key) {
                    let value = is_put.then_some(&kv.value[..]);
                    let changes = observe(&mut writer.metering, kind, namespace, name, value).await;
                    writer.apply(ctx, changes).await?;
                }
            }
        }

        writer.metering.cursor.revision = revision;
        tokio::task::coop::consume_budget().await;
    }
    Ok(true)
}

/// Brings the meters in line with the current objects, when there is no history. The latest change of each object is
/// dated by its timestamps, and objects that are gone end at the watermark.
pub(crate) async fn relist(writer: &mut Writer, ctx: &StepCtx) -> Result<(), StepError> {
    let view = View::latest(&ctx.objects).await?;
    read_settings(&mut writer.metering, view).await?;
    writer.metering.cursor.revision_time = writer.metering.cursor.now;

    let mut gone: BTreeSet<_> = writer.metering.meters.keys().cloned().collect();
    for kind in [SPACE_INSTANCES, VIRTUAL_CLUSTER_INSTANCES, NODE_CLAIMS] {
        let mut scan = view.scan(kind, "");
        while let Some(page) = scan.next().await? {
            for stored in page {
                let namespace = stored.namespace.as_str();
                let name = stored.name.as_str();
                gone.remove(&meter_key(kind, namespace, name));
                let changes = observe(&mut writer.metering, kind, namespace, name, Some(&stored.value[..])).await;
                writer.apply(ctx, changes).await?;
            }
        }
    }

    let at = writer.metering.cursor.until;
    let ends = gone.into_iter().map(|key| Change { key, at, state: None }).collect();
    writer.apply(ctx, ends).await?;

    let cursor = &mut writer.metering.cursor;
    if cursor.revision > 0 {
        cursor.add_gap(cursor.until, cursor.now);
    }
    cursor.revision = view.revision;
    Ok(())
}
