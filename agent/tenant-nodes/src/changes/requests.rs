//! Installs the definition of ProvisioningRequests, watches them, and writes their status.

use crate::observed::requests::{Request, definition};
use crate::observed::table::{Summary, Table};
use crate::reflector;
use crate::session::{self, Session, ignore_race};
use hanse_applier::{Entry, Goal};
use hanse_k8s::{ApiError, Event, Selection, Watcher};
use std::time::Duration;

/// Number of consecutive refused lists after which the cluster counts as having no requests.
const MAX_REFUSALS: u32 = 5;
/// Interval at which the deadlines of requests are checked, and at which a failed write is repeated.
const INTERVAL: Duration = Duration::from_secs(5);
/// Pause after writing a status. Each one is a write to the replicated store.
const WRITE_PAUSE: Duration = Duration::from_millis(100);

/// Creates the definition unless it exists. After a failure, the watch tries again.
pub(crate) async fn install(session: &Session) {
    let entry = Entry::new(definition(), Goal::Exists);
    if let Err(error) = entry.enforce(&session.api).await {
        tracing::warn!(tenant = session.tenant, %error, "failed to install the ProvisioningRequest API");
    }
}

/// Runs until the future is dropped.
pub(crate) async fn run(session: &Session) {
    tokio::join!(
        reflector::run(session, &session.templates),
        watch(session),
        prompt_reports(session),
        write_statuses(session)
    );
}

/// Maintains the table of requests. Unlike the others, it stays in use while its watch is broken: the tenant can delete
/// or break the definition, and its pods must still get nodes.
async fn watch(session: &Session) {
    let selection = Selection::at(Request::PATH);
    let mut watcher = Watcher::new(session.api.clone(), selection, session::backoff(), session.rng.clone());
    let mut listed = Table::<Request>::new();
    let mut refusals = 0_u32;

    let publish = |mut table: Table<Request>| {
        table.is_synced = true;
        session.requests.send_replace(table);
    };

    loop {
        match watcher.next().await {
            event @ Event::Listed(_) => {
                reflector::apply(&mut listed, event);
            }
            event @ Event::Changed(_) => {
                session
                    .requests
                    .send_if_modified(|table| reflector::apply(table, event));
            }
            Event::Synced => {
                refusals = 0;
                publish(std::mem::replace(&mut listed, Table::new()));
            }
            Event::Renewed if session.requests.borrow().is_complete => {}
            Event::Renewed | Event::Skipped => watcher.restart(),
            Event::Reset(error) => {
                listed = Table::new();
                let Some(error) = error.filter(|error| *error != ApiError::Connection) else {
                    continue;
                };

                tracing::debug!(tenant = session.tenant, %error, "failed to watch ProvisioningRequests");
                refusals = refusals.saturating_add(1);
                if refusals == MAX_REFUSALS {
                    tracing::warn!(tenant = session.tenant, %error, "ignoring the tenant's ProvisioningRequests");
                    publish(Table::new());
                }
                install(session).await;
            }
        }
    }
}

/// Has the report computed again when a PodTemplate changes, and while a request may reach a deadline.
async fn prompt_reports(session: &Session) {
    let mut templates = session.templates.subscribe();
    let mut requests = session.requests.subscribe();
    loop {
        let is_open = requests
            .borrow_and_update()
            .entries()
            .values()
            .any(|request| !request.is_optional());
        tokio::select! {
            _ = templates.changed() => {}
            _ = requests.changed(), if !is_open => {}
            () = session.clock.sleep(INTERVAL), if is_open => {}
        }
        session.requests.send_modify(|_| {});
        session.clock.sleep(WRITE_PAUSE).await;
    }
}

async fn write_statuses(session: &Session) {
    let mut patches = session.request_patches.subscribe();
    loop {
        let keys = Vec::from_iter(patches.borrow_and_update().keys().cloned());
        for key in &keys {
            // A later report may have withdrawn the patch.
            let Some(patch) = patches.borrow().get(key).cloned() else {
                continue;
            };
            let (namespace, name) = key.split_once('/').unwrap_or_default();
            let path =
                format!("/apis/autoscaling.x-k8s.io/v1/namespaces/{namespace}/provisioningrequests/{name}/status");
            if let Err(error) = ignore_race(session.api.merge(&path, &patch).await) {
                tracing::debug!(tenant = session.tenant, key, %error, "failed to update a ProvisioningRequest");
            }
            session.clock.sleep(WRITE_PAUSE).await;
        }
        tokio::select! {
            _ = patches.changed() => {}
            () = session.clock.sleep(INTERVAL), if !keys.is_empty() => {}
        }
    }
}
