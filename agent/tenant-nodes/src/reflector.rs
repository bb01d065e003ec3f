//! Keeps a table up to date with a paginated list and a watch.

use crate::observed::table::{Summary, Table};
use crate::observed::wire::Object;
use crate::session::{self, Session};
use hanse_k8s::{ApiError, Change, Event, Selection, Watcher};
use tokio::sync::watch;

/// Maintains `table` until the future is dropped. It is empty and not synced while the watch is broken, so that no task
/// acts on an outdated state.
pub(crate) async fn run<T: Summary>(session: &Session, table: &watch::Sender<Table<T>>) {
    let tenant = session.tenant.as_str();
    let resource = T::PATH;
    let selection = Selection::at(resource).with("fieldSelector", T::FIELDS);
    let mut watcher = Watcher::new(session.api.clone(), selection, session::backoff(), session.rng.clone());

    loop {
        let mut event = watcher.next().await;
        if matches!(event, Event::Skipped) {
            watcher.restart();
            event = Event::Reset(Some(ApiError::Malformed));
        } else if matches!(event, Event::Renewed) && table.borrow().has_dropped {
            // Only a new list brings back the entries that did not fit.
            watcher.restart();
            event = Event::Reset(None);
        }

        if let Event::Reset(Some(error)) = &event
            && !is_absent::<T>(error)
        {
            tracing::warn!(tenant, resource, %error, "failed to watch a resource for node pools");
        }
        if matches!(event, Event::Reset(_)) && table.borrow().has_dropped {
            tracing::warn!(
                tenant,
                resource,
                "the tenant has more objects than the agent tracks for node pools"
            );
        }

        table.send_if_modified(|table| apply(table, event));
    }
}

const fn is_absent<T: Summary>(error: &ApiError) -> bool {
    T::IS_OPTIONAL_API && matches!(error, ApiError::Rejected { code: 404, .. })
}

/// Returns true if the table's subscribers must be notified.
pub(crate) fn apply<T: Summary>(table: &mut Table<T>, event: Event<Object<T::Spec, T::Status>>) -> bool {
    let was_served = table.is_served;
    // The resource may have appeared, and then its list is not complete yet.
    if !was_served {
        *table = Table::new();
    }

    match event {
        Event::Listed(object) | Event::Changed(Change::Applied(object)) => {
            return table.set(object.metadata.key(), T::of(object)) && table.is_synced;
        }
        Event::Changed(Change::Deleted(object)) => return table.set(object.metadata.key(), None),
        Event::Renewed => return false,
        Event::Synced => table.is_synced = true,
        Event::Reset(Some(error)) if is_absent::<T>(&error) => {
            *table = Table::new();
            table.is_synced = true;
            table.is_served = false;
            return was_served;
        }
        Event::Reset(_) | Event::Skipped => *table = Table::new(),
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::pending;
    use crate::observed::pod::Pod;

    #[test]
    fn events_update_the_table() {
        let mut table = Table::<Pod>::new();
        let pod = |name| serde_json::from_value(pending(name)).unwrap();
        for (event, notifies, pods) in [
            (Event::Listed(pod("a")), false, 1),
            (Event::Synced, true, 1),
            (Event::Changed(Change::Applied(pod("b"))), true, 2),
            (Event::Changed(Change::Deleted(pod("a"))), true, 1),
            (Event::Reset(None), true, 0),
        ] {
            assert_eq!((apply(&mut table, event), table.entries().len()), (notifies, pods));
        }
    }
}
