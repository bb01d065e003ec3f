//! Deletes the contents of terminating projects.

use crate::apiserver::backend::{Backend, registry_error};
use crate::apiserver::delete::{self, DeleteOptions, ObjectRef};
use crate::apiserver::object;
use crate::kinds::Kind;
use crate::kinds::contents::{PROJECT_KINDS, is_ephemeral};
use futures::stream::{self, StreamExt};
use hanse_api::kinds::KindName;
use hanse_api::name::project_namespace;
use hanse_api::ownership::Propagation;
use hanse_api::status::{Reason, Status};
use hanse_state::objects::{ObjectError, ObjectKey, Op, Page, StoredObject};

/// Number of objects per list page.
const PAGE_SIZE: i64 = 100;
/// Maximum number of concurrent deletions.
const WORKERS: usize = 8;
/// Maximum number of delete batches for a kind that clients keep writing.
const MAX_BATCHES: usize = 50;

/// Deletes all objects in a terminating project, and returns true if none remain.
///
/// No new objects can be created in the project. Those that remain have finalizers, and the index queues the project
/// again when they are gone. A failure to delete one object does not prevent the deletion of the others.
pub(super) async fn delete_contents(backend: &Backend, project: &str) -> Result<bool, Box<Status>> {
    let namespace = project_namespace(project);
    let (mut is_empty, mut first_error) = (true, None);
    for kind in PROJECT_KINDS.iter().copied() {
        let cleared = if is_ephemeral(kind) {
            delete_in_batches(backend, kind.stored_as(), &namespace)
                .await
                .map(|()| true)
        } else {
            delete_kind(backend, kind, &namespace).await
        };
        match cleared {
            Ok(cleared) => is_empty &= cleared,
            Err(status) => first_error = first_error.or(Some(status)),
        }
    }
    first_error.map_or(Ok(is_empty), Err)
}

/// Deletes all objects of a kind through the kind's regular delete path. Returns true if none remain.
async fn delete_kind(backend: &Backend, kind: &'static dyn Kind, namespace: &str) -> Result<bool, Box<Status>> {
    let (mut is_empty, mut first_error) = (true, None);
    let mut pages = backend
        .objects
        .pager(kind.stored_as(), Some(namespace))
        .page_size(PAGE_SIZE);
    while let Some(list) = pages.next().await.map_err(|e| registry_error(&e))? {
        let delete = |stored: StoredObject| async move { delete_object(backend, kind, &stored).await };
        let mut deletions = stream::iter(list.items.into_iter().map(delete)).buffer_unordered(WORKERS);
        while let Some(gone) = deletions.next().await {
            match gone {
                Ok(gone) => is_empty &= gone,
                Err(status) => first_error = first_error.or(Some(status)),
            }
        }
    }
    first_error.map_or(Ok(is_empty), Err)
}

/// Deletes one object. Returns true if it is gone, and false if it waits for finalizers.
async fn delete_object(backend: &Backend, kind: &'static dyn Kind, stored: &StoredObject) -> Result<bool, Box<Status>> {
    if object::is_terminating(&Backend::parse(stored)?) {
        return Ok(false);
    }
    let location = ObjectRef {
        kind,
        namespace: &stored.namespace,
        name: &stored.name,
    };
    let options = DeleteOptions {
        policy: Some(Propagation::Background),
        ..DeleteOptions::default()
    };
    match delete::remove(backend, location, &options, None).await {
        Ok(removed) => Ok(removed.marked.is_none()),
        Err(status) if status.reason == Reason::NotFound => Ok(true),
        Err(status) => Err(status),
    }
}

/// Deletes all objects of a short-lived kind, such as leases, in batches.
async fn delete_in_batches(backend: &Backend, kind: &KindName, namespace: &str) -> Result<(), Box<Status>> {
    for _ in 0..MAX_BATCHES {
        let page = Page {
            limit: PAGE_SIZE,
            ..Page::default()
        };
        let list = backend.objects.list(kind, Some(namespace), page).await;
        let list = list.map_err(|e| registry_error(&e))?;
        if list.items.is_empty() {
            return Ok(());
        }
        let delete = |stored: &StoredObject| Op::Delete {
            key: ObjectKey::new(kind, namespace, stored.name.as_str()),
            expected: stored.revision,
        };
        match backend.objects.commit(list.items.iter().map(delete).collect()).await {
            // A lease was renewed concurrently. List again.
            Ok(_) | Err(ObjectError::PreconditionFailed { .. }) => {}
            Err(error) => return Err(registry_error(&error)),
        }
    }
    let message = format!("the {} in the namespace {namespace} keep changing", kind.plural);
    Err(Box::new(Status::new(Reason::Conflict, message)))
}
