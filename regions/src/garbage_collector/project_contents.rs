//! Deletes the contents of terminating projects.

use futures::stream::{self, StreamExt};
use hanse_api::json;
use hanse_api::kinds::{APP_INSTANCES, InProject, KindName};
use hanse_api::name::project_namespace;
use hanse_api::ownership::{DeletionState, Propagation, ServedKind};
use hanse_api::status::Reason;
use hanse_controller::{StepCtx, StepError};
use hanse_state::objects::{ObjectKey, Op, Page, StoredObject};

use super::api_server::ApiServer;
use super::graph::PartialObject;

/// Number of objects per list page.
const PAGE_SIZE: i64 = 100;
/// Maximum number of concurrent deletions.
const WORKERS: usize = 8;
/// Maximum number of delete batches for a kind that clients keep writing.
const MAX_BATCHES: usize = 50;

/// Deletes the objects of `kinds` in a terminating project, and returns true if none remain.
///
/// No new objects can be created in the project. Those that remain have finalizers, and the graph queues the project
/// again when they are gone. A failure to delete one object holds back only the deletion of apps.
pub(super) async fn delete_contents(
    ctx: &StepCtx,
    api_server: &dyn ApiServer,
    kinds: &[&ServedKind],
    project: &str,
) -> Result<bool, StepError> {
    let namespace = project_namespace(project);
    let mut is_empty = true;
    let mut first_error = None;
    let mut visited = Vec::new();
    for kind in kinds {
        if !kind.names.namespaced || !kind.is_deletable || visited.contains(&kind.stored_as) {
            continue;
        }
        // If a tenant cluster is not terminating yet, its apps would be uninstalled, with volumes that must be kept.
        if kind.stored_as == APP_INSTANCES && first_error.is_some() {
            continue;
        }
        visited.push(kind.stored_as);

        let cleared = if kind.stored_as.traits.project == InProject::Ephemeral {
            delete_in_batches(ctx, &kind.stored_as, &namespace).await.map(|()| true)
        } else {
            delete_kind(ctx, api_server, &kind.stored_as, &namespace).await
        };
        match cleared {
            Ok(cleared) => is_empty &= cleared,
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }

    match first_error {
        Some(error) => Err(error),
        None => Ok(is_empty),
    }
}

/// Returns true if `namespace` has an object of one of `kinds`.
pub(super) async fn has_contents(ctx: &StepCtx, kinds: &[&ServedKind], namespace: &str) -> Result<bool, StepError> {
    for kind in kinds {
        let mut pages = ctx.objects.pager(&kind.stored_as, Some(namespace)).page_size(1);
        if pages.next().await?.is_some_and(|list| !list.items.is_empty()) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Deletes all objects of a kind with the API server's admission. Returns true if none remain.
async fn delete_kind(
    ctx: &StepCtx,
    api_server: &dyn ApiServer,
    kind: &KindName,
    namespace: &str,
) -> Result<bool, StepError> {
    let mut is_empty = true;
    let mut first_error = None;
    let mut pages = ctx.objects.pager(kind, Some(namespace)).page_size(PAGE_SIZE);
    while let Some(list) = pages.next().await? {
        let delete = |stored: StoredObject| async move { delete_object(ctx, api_server, kind, &stored).await };
        let mut deletions = stream::iter(list.items.into_iter().map(delete)).buffer_unordered(WORKERS);
        while let Some(gone) = deletions.next().await {
            match gone {
                Ok(gone) => is_empty &= gone,
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
    }
    first_error.map_or(Ok(is_empty), Err)
}

/// Deletes one object. Returns true if it is gone, and false if it waits for finalizers.
async fn delete_object(
    ctx: &StepCtx,
    api_server: &dyn ApiServer,
    kind: &KindName,
    stored: &StoredObject,
) -> Result<bool, StepError> {
    // No controller removes the finalizers of an undecodable object, so its deletion does not wait for them.
    let partial =
        hanse_api::stored::parse(kind, &stored.value).and_then(|object| json::decode::<PartialObject>(&object));
    if partial.is_ok_and(|object| object.metadata.state() != DeletionState::Live) {
        return Ok(false);
    }

    let key = ObjectKey::new(kind, &stored.namespace, &stored.name);
    let ops = match api_server.prepare_delete(&key, None, Propagation::Background).await {
        Ok(ops) if ops.is_empty() => return Ok(false),
        Ok(ops) => ops,
        Err(status) if status.reason == Reason::NotFound => return Ok(true),
        Err(status) => return Err(StepError::Rejected(status)),
    };

    let is_gone = matches!(ops.first(), Some(Op::Delete { .. }));
    ctx.commit(ops).await?;
    Ok(is_gone)
}

/// Deletes all objects of a short-lived kind, such as leases, in batches.
async fn delete_in_batches(ctx: &StepCtx, kind: &KindName, namespace: &str) -> Result<(), StepError> {
    for _ in 0..MAX_BATCHES {
        let page = Page {
            limit: PAGE_SIZE,
            ..Page::default()
        };
        let list = ctx.objects.list(kind, Some(namespace), page).await?;
        if list.items.is_empty() {
            return Ok(());
        }

        let delete = |stored: &StoredObject| Op::Delete {
            key: ObjectKey::new(kind, namespace, stored.name.as_str()),
            expected: stored.revision,
        };
        match ctx.commit(list.items.iter().map(delete).collect()).await {
            // After a conflict, such as a concurrent lease renewal, list again.
            Ok(_) | Err(StepError::Conflict(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Err(StepError::Conflict(format!(
        "the {} in the namespace {namespace}",
        kind.plural
    )))
}
