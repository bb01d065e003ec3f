//! Keeps a table up to date with a paginated list and a watch.

use super::session::{self, RETRY_MAX, Session};
use super::table::{Summary, Table};
use super::wire::Object;
use crate::tenant::lines::LineError;
use crate::tenant::objects::api::{ApiError, TenantApi};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::ops::ControlFlow;
use std::time::Duration;
use tokio::sync::watch;

/// Duration of one watch request. A table that has dropped entries is listed again after it.
const WATCH_SECONDS: u32 = 120;
/// Pause between two watch requests.
const WATCH_PAUSE: Duration = Duration::from_millis(100);

#[derive(Deserialize)]
struct Event<O> {
    object: O,
}

/// An event without its object, which is a `Status` in an error.
#[derive(Deserialize)]
struct EventType {
    #[serde(rename = "type")]
    kind: String,
}

type ObjectOf<T> = Object<<T as Summary>::Spec, <T as Summary>::Status>;

/// Maintains `table` until the future is dropped. It is empty and not synced while the watch is broken, so that no task
/// acts on an outdated state.
pub(super) async fn run<T: Summary>(session: &Session, table: &watch::Sender<Table<T>>) {
    let (tenant, resource, mut backoff) = (session.tenant.as_str(), T::PATH, session::backoff());
    loop {
        let started_at = session.clock.mono();
        let result = list_and_watch(session, table).await;
        if table.send_replace(Table::new()).has_dropped {
            tracing::warn!(
                tenant,
                resource,
                "the tenant has more objects than the agent tracks for node pools"
            );
        }
        if let Err(error) = result {
            tracing::warn!(tenant, resource, %error, "failed to watch a resource for node pools");
        }
        if session.clock.mono().saturating_sub(started_at) > RETRY_MAX {
            backoff.reset();
        }
        session.clock.sleep(backoff.next(&*session.rng)).await;
    }
}

/// Returns when the objects must be listed again.
async fn list_and_watch<T: Summary>(session: &Session, table: &watch::Sender<Table<T>>) -> Result<(), ApiError> {
    let mut version = list(&session.api, table).await?;
    loop {
        let path = format!(
            "{}?watch=true&allowWatchBookmarks=true&timeoutSeconds={WATCH_SECONDS}&fieldSelector={}&resourceVersion={}",
            T::PATH,
            T::FIELDS,
            utf8_percent_encode(&version, NON_ALPHANUMERIC),
        );
        let mut lines = session.api.watch_objects(&path).await?;
        while let Some(line) = lines.next().await.map_err(api_error)? {
            match apply_event(table, &line)? {
                Some(latest) => version = latest,
                None => return Ok(()),
            }
        }
        if table.borrow().has_dropped {
            return Ok(());
        }
        session.clock.sleep(WATCH_PAUSE).await;
    }
}

const fn api_error(error: LineError) -> ApiError {
    match error {
        LineError::TooLong => ApiError::Malformed,
        LineError::Connection => ApiError::Connection,
    }
}

/// Fills `table`, and returns the resource version of the list.
async fn list<T: Summary>(api: &TenantApi, table: &watch::Sender<Table<T>>) -> Result<String, ApiError> {
    let store = |object: ObjectOf<T>| {
        table.send_if_modified(|table| {
            table.set(object.metadata.key(), T::of(object));
            false
        });
        ControlFlow::Continue(())
    };
    let path = format!("{}?fieldSelector={}", T::PATH, T::FIELDS);
    let version = api.for_each(&path, store).await?;
    table.send_modify(|table| table.is_synced = true);
    Ok(version)
}

/// Applies one line of a watch. Returns its resource version, or `None` if the watch cannot be resumed.
fn apply_event<T: Summary>(table: &watch::Sender<Table<T>>, line: &[u8]) -> Result<Option<String>, ApiError> {
    let EventType { kind } = decode(line)?;
    match kind.as_str() {
        "ERROR" => return Ok(None),
        // A bookmark has null in place of required lists.
        "BOOKMARK" => {
            let bookmark: Event<Object<IgnoredAny, IgnoredAny>> = decode(line)?;
            return Ok(Some(bookmark.object.metadata.resource_version));
        }
        _ => {}
    }
    let Event { object }: Event<ObjectOf<T>> = decode(line)?;
    let (key, version) = (object.metadata.key(), object.metadata.resource_version.clone());
    let entry = if kind == "DELETED" { None } else { T::of(object) };
    table.send_if_modified(|table| table.set(key, entry));
    Ok(Some(version))
}

fn decode<O: serde::de::DeserializeOwned>(line: &[u8]) -> Result<O, ApiError> {
    serde_json::from_slice(line).map_err(|_may_quote_secret| ApiError::Malformed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tenant::nodes::fixtures::{pending, with};
    use crate::tenant::nodes::summary::Pod;
    use serde_json::json;

    #[test]
    fn events_update_the_table_and_the_version() {
        let table = watch::Sender::new(Table::<Pod>::new());
        let pod = |version: &str| with(pending("p"), json!({ "metadata": { "resourceVersion": version } }));
        let bookmark = json!({ "metadata": { "resourceVersion": "2" }, "spec": { "containers": null } });
        for (kind, object, version, pods) in [
            ("ADDED", pod("1"), Some("1"), 1),
            ("BOOKMARK", bookmark, Some("2"), 1),
            ("DELETED", pod("3"), Some("3"), 0),
            ("ERROR", json!({ "status": "Failure", "code": 410 }), None, 0),
        ] {
            let line = json!({ "type": kind, "object": object }).to_string();
            assert_eq!(apply_event(&table, line.as_bytes()).unwrap().as_deref(), version);
            assert_eq!(table.borrow().entries().len(), pods, "{kind}");
        }
    }
}
