//! Installs the definitions of ProvisioningRequests and CapacityBuffers, watches both, and writes their status.

use crate::observed::table::{Summary, Table};
use crate::observed::{buffers, requests};
use crate::reflector;
use crate::session::{self, Session, ignore_race};
use hanse_applier::{Entry, Goal};
use hanse_k8s::{ApiError, Event, Selection, Watcher};
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch::Sender;

/// Number of consecutive refused lists after which the cluster counts as having no objects of a kind.
const MAX_REFUSALS: u32 = 5;
/// Interval at which the deadlines of requests are checked, and at which a failed write is repeated.
const INTERVAL: Duration = Duration::from_secs(5);
/// Pause after writing a status. Each one is a write to the replicated store.
const WRITE_PAUSE: Duration = Duration::from_millis(100);

/// Creates the definitions unless they exist. After a failure, the watches try again.
pub(crate) async fn install(session: &Session) {
    tokio::join!(
        Box::pin(define(session, requests::definition())),
        Box::pin(define(session, buffers::definition()))
    );
}

async fn define(session: &Session, definition: Value) {
    let kind = definition["spec"]["names"]["kind"].to_string();
    let entry = Entry::new(definition, Goal::Exists);
    if let Err(error) = entry.enforce(&session.api).await {
        tracing::warn!(tenant = session.tenant, kind, %error, "failed to install an API for node pools");
    }
}

/// Runs until the future is dropped.
pub(crate) async fn run(session: &Session) {
    tokio::join!(
        Box::pin(reflector::run(session, &session.templates)),
        Box::pin(watch(session, &session.requests, requests::definition)),
        Box::pin(watch(session, &session.buffers, buffers::definition)),
        Box::pin(prompt_reports(session)),
        Box::pin(write_statuses(
            session,
            requests::Request::PATH,
            &session.request_patches
        )),
        Box::pin(write_statuses(session, buffers::Buffer::PATH, &session.buffer_patches))
    );
}

/// Maintains the table of a custom resource. Unlike the others, it stays in use while its watch is broken: the tenant
/// can delete or break the definition, and its pods must still get nodes.
async fn watch<T: Summary>(session: &Session, table: &Sender<Table<T>>, definition: fn() -> Value) {
    let resource = T::PATH;
    let selection = Selection::at(resource);
    let mut watcher = Watcher::new(session.api.clone(), selection, session::backoff(), session.rng.clone());
    let mut listed = Table::<T>::new();
    let mut refusals = 0_u32;

    let publish = |mut complete: Table<T>| {
        complete.is_synced = true;
        table.send_replace(complete);
    };

    loop {
        match watcher.next().await {
            event @ Event::Listed(_) => {
                reflector::apply(&mut listed, event);
            }
            event @ Event::Changed(_) => {
                table.send_if_modified(|table| reflector::apply(table, event));
            }
            Event::Synced => {
                refusals = 0;
                publish(std::mem::replace(&mut listed, Table::new()));
            }
            Event::Renewed if table.borrow().is_complete => {}
            Event::Renewed | Event::Skipped => watcher.restart(),
            Event::Reset(error) => {
                listed = Table::new();
                let Some(error) = error.filter(|error| *error != ApiError::Connection) else {
                    continue;
                };

                tracing::debug!(tenant = session.tenant, resource, %error, "failed to watch a custom resource");
                refusals = refusals.saturating_add(1);
                if refusals == MAX_REFUSALS {
                    tracing::warn!(tenant = session.tenant, resource, %error, "ignoring a resource for node pools");
                    publish(Table::new());
                }
                define(session, definition()).await;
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

/// Applies `patches` to the objects of `resource`, which is their path in all namespaces.
async fn write_statuses(session: &Session, resource: &str, patches: &Sender<BTreeMap<String, Value>>) {
    let (api, plural) = resource.rsplit_once('/').unwrap_or_default();
    let mut patches = patches.subscribe();
    loop {
        let keys = Vec::from_iter(patches.borrow_and_update().keys().cloned());
        for key in &keys {
            // A later report may have withdrawn the patch.
            let Some(patch) = patches.borrow().get(key).cloned() else {
                continue;
            };
            let (namespace, name) = key.split_once('/').unwrap_or_default();
            let path = format!("{api}/namespaces/{namespace}/{plural}/{name}/status");
            if let Err(error) = ignore_race(session.api.merge(&path, &patch).await) {
                tracing::debug!(tenant = session.tenant, resource, key, %error, "failed to update a status");
            }
            session.clock.sleep(WRITE_PAUSE).await;
        }
        tokio::select! {
            _ = patches.changed() => {}
            () = session.clock.sleep(INTERVAL), if !keys.is_empty() => {}
        }
    }
}
