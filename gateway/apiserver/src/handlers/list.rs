//! The `get` and `list` verbs.

use super::backend::{Backend, registry_error};
use super::known::ListPlan;
use super::options::{ContinueToken, ListOptions, ReadVersion};
use super::selector::Selector;
use super::stored::Item;
use super::table::ListMeta;
use super::{ResourceRequest, not_found, object, text};
use crate::answer;
use crate::authz::RoleCache;
use crate::body::Response;
use crate::kinds::{Caller, Kind};
use hanse_api::access::{Action, Principal, Target, decide};
use hanse_api::status::{Reason, Status};
use hanse_state::objects::{List, Page, StoredObject};
use http::StatusCode;
use serde_json::Value;

/// Page size for store reads when the request's `limit` does not determine it.
const SCAN_PAGE: i64 = 1000;
/// Maximum number of objects in a list without `limit`.
const MAX_UNPAGED: usize = 50_000;

/// Items and metadata of a list, before encoding.
pub(crate) struct ListResult {
    pub(crate) items: Vec<Item>,
    pub(crate) meta: ListMeta,
}

/// Handles `GET` on one object.
pub(crate) async fn get(backend: &Backend, call: &ResourceRequest<'_>) -> Result<Response, Box<Status>> {
    let value = read(backend, call).await?.1;
    let mut items = [value];
    call.kind.decorate(backend, call.caller(), &mut items).await;
    let [value] = items;
    Ok(answer::json(
        StatusCode::OK,
        &call.renderer()?.object(value, backend.clock.wall()),
    ))
}

/// Returns the named object as stored and as clients see it, without computed fields. Fails with 404 if it does not
/// exist.
pub(crate) async fn read(backend: &Backend, call: &ResourceRequest<'_>) -> Result<(StoredObject, Value), Box<Status>> {
    let key = call
        .kind
        .key(call.namespace(), call.name())
        .ok_or_else(|| not_found(call.kind, call.name()))?;
    // Revision 0 allows a possibly stale read from the local replica.
    let stored = match call.query.non_empty("resourceVersion") {
        Some("0") => backend.objects.get_local(&key).await,
        _ => backend.objects.get(&key).await,
    };
    let stored = stored
        .map_err(|e| registry_error(&e))?
        .ok_or_else(|| not_found(call.kind, call.name()))?;
    let value = backend.present(call.kind, Backend::parse(&stored)?)?;
    match call.kind.owner_filter() {
        Some(is_owned) if !is_owned(call.principal, &value) => Err(not_found(call.kind, call.name())),
        _ => Ok((stored, value)),
    }
}

/// Handles `GET` on a collection.
pub(crate) async fn list(backend: &Backend, call: &ResourceRequest<'_>) -> Result<Response, Box<Status>> {
    let renderer = call.renderer()?;
    let options = ListOptions::read(call.query, false)?;
    let scope = ListScope {
        namespace: call.namespace_filter(),
        filtered: call.filtered,
    };
    let list = collect(backend, call.kind, scope, &options, call.caller()).await?;
    text::list_response(renderer, list, backend.clock.wall()).await
}

/// The part of a collection to list.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ListScope<'a> {
    /// One namespace, or `None` for all.
    pub(crate) namespace: Option<&'a str>,
    /// True to omit objects that the caller may not get.
    pub(crate) filtered: bool,
}

/// Returns true if the caller may get `object`, by the same decision as for a `get` request.
pub(crate) async fn may_get(kind: &dyn Kind, principal: &Principal, roles: &mut RoleCache<'_>, object: &Value) -> bool {
    let (namespace, name) = (object::meta_str(object, "namespace"), object::name(object));
    let Some(project) = kind.project(namespace, name) else {
        return false;
    };
    let names = kind.names();
    let target = Target::Resource {
        group: names.group,
        resource: names.plural,
        subresource: None,
        namespace: Some(namespace).filter(|n| !n.is_empty()),
        name: Some(name),
    };
    let spec = Some(&object["spec"]).filter(|_| names.namespaced);
    decide(
        principal,
        &Action { verb: "get" },
        &target,
        &roles.for_object(Some(project), spec).await,
    )
    .allowed
}

/// Selects the objects that the caller sees, by selector, owner and permission.
struct ListFilter<'a> {
    backend: &'a Backend,
    kind: &'static dyn Kind,
    selector: &'a Selector,
    caller: Caller<'a>,
    /// Set if the list is filtered by permission.
    roles: Option<RoleCache<'a>>,
}

impl ListFilter<'_> {
    async fn apply(&mut self, stored: StoredObject) -> Result<Option<Item>, Box<Status>> {
        if self.kind.is_served_as_stored(self.caller.extended) {
            if !self.selector.matches_stored(&stored)? {
                return Ok(None);
            }
            let Some(roles) = &mut self.roles else {
                return Ok(Some(Item::Stored(stored)));
            };
            let value = Backend::parse(&stored)?;
            let visible = may_get(self.kind, self.caller.principal, roles, &value).await;
            return Ok(visible.then_some(Item::Stored(stored)));
        }
        let value = self.backend.present(self.kind, Backend::parse(&stored)?)?;
        let is_owned = |owner_filter: fn(&Principal, &Value) -> bool| owner_filter(self.caller.principal, &value);
        if !self.selector.matches(&value) || !self.kind.owner_filter().is_none_or(is_owned) {
            return Ok(None);
        }
        let visible = match &mut self.roles {
            Some(roles) => may_get(self.kind, self.caller.principal, roles, &value).await,
            None => true,
        };
        Ok(visible.then_some(Item::Decoded(value)))
    }
}

/// The remaining input of a list.
enum ListSource {
    /// A full scan, starting at this page.
    Scan(Page),
    /// Only the ranges that the subject index selected.
    Indexed(ListPlan),
    Exhausted,
}

impl ListSource {
    /// Replaces a full scan with a plan from the subject index, if possible.
    async fn use_index(
        &mut self,
        backend: &Backend,
        kind: &'static dyn Kind,
        scope: ListScope<'_>,
        roles: &mut RoleCache<'_>,
    ) -> Result<(), Box<Status>> {
        let Self::Scan(page) = self else { return Ok(()) };
        match ListPlan::build(backend, kind, scope.namespace, roles, page).await? {
            Some(plan) => {
                backend.subject_index.indexed_lists.inc();
                *self = Self::Indexed(plan);
            }
            None => {
                backend.subject_index.scanned_lists.inc();
            }
        }
        Ok(())
    }

    async fn read(
        &mut self,
        backend: &Backend,
        kind: &dyn Kind,
        scope: ListScope<'_>,
    ) -> Result<Option<List>, Box<Status>> {
        match std::mem::replace(self, Self::Exhausted) {
            Self::Scan(page) => {
                let list = backend.objects.list(kind.stored_as(), scope.namespace, page.clone());
                let list = list.await.map_err(|e| registry_error(&e))?;
                if let Some(next) = list.next_page(page) {
                    // This server has applied the first page's revision, so later pages can be read locally.
                    *self = Self::Scan(Page { local: true, ..next });
                }
                Ok(Some(list))
            }
            Self::Indexed(mut plan) => {
                let list = plan.next(backend).await?;
                if list.more {
                    *self = Self::Indexed(plan);
                }
                Ok(Some(list))
            }
            Self::Exhausted => Ok(None),
        }
    }
}

/// Reads a collection according to `resourceVersion`, `limit` and `continue`.
pub(crate) async fn collect(
    backend: &Backend,
    kind: &'static dyn Kind,
    scope: ListScope<'_>,
    options: &ListOptions,
    caller: Caller<'_>,
) -> Result<ListResult, Box<Status>> {
    let mut page = first_page(backend, options).await?;
    let limit = usize::try_from(options.limit).unwrap_or(usize::MAX);
    let unfiltered = options.selector.is_everything() && !scope.filtered && kind.owner_filter().is_none();
    let mut filter = ListFilter {
        backend,
        kind,
        selector: &options.selector,
        caller,
        roles: scope.filtered.then(|| RoleCache::new(backend, caller.principal)),
    };
    page.limit = if options.limit > 0 && unfiltered {
        options.limit
    } else {
        SCAN_PAGE
    };
    let mut source = ListSource::Scan(page);
    if let Some(roles) = &mut filter.roles {
        source.use_index(backend, kind, scope, roles).await?;
    }
    let (mut items, mut meta) = (Vec::new(), ListMeta::default());
    'pages: while let Some(list) = source
        .read(backend, kind, scope)
        .await
        .map_err(|status| explain_expired_token(options, status))?
    {
        meta.revision = list.revision;
        let count = list.items.len();
        for (index, stored) in list.items.into_iter().enumerate() {
            let fills_page = limit > 0 && items.len() + 1 >= limit && (list.more || index + 1 < count);
            let resume = fills_page.then(|| ContinueToken::new(list.revision, &stored.namespace, &stored.name));
            let Some(item) = filter.apply(stored).await? else {
                continue;
            };
            items.push(item);
            if let Some(resume) = resume {
                meta.continue_token = Some(resume.encode());
                let rest_of_page = i64::try_from(count - index - 1).unwrap_or(0);
                meta.remaining = unfiltered.then_some(list.remaining + rest_of_page);
                break 'pages;
            }
            if items.len() > MAX_UNPAGED {
                let message = format!("more than {MAX_UNPAGED} objects; paginate with limit and continue");
                return Err(Box::new(Status::new(Reason::RequestEntityTooLarge, message)));
            }
        }
    }
    decorate(backend, kind, caller, &mut items).await?;
    Ok(ListResult { items, meta })
}

/// Adds computed fields, for kinds that have them.
async fn decorate(
    backend: &Backend,
    kind: &dyn Kind,
    caller: Caller<'_>,
    items: &mut Vec<Item>,
) -> Result<(), Box<Status>> {
    if kind.is_served_as_stored(caller.extended) {
        return Ok(());
    }
    let values = std::mem::take(items).into_iter().map(Item::value);
    let mut values = values.collect::<Result<Vec<Value>, _>>()?;
    kind.decorate(backend, caller, &mut values).await;
    items.extend(values.into_iter().map(Item::Decoded));
    Ok(())
}

async fn first_page(backend: &Backend, options: &ListOptions) -> Result<Page, Box<Status>> {
    let mut page = Page::default();
    if let Some(token) = &options.continue_token {
        // The token may come from a server that is ahead of this one.
        backend.wait_for_revision(token.revision()).await?;
        page.after = Some(token.after());
        page.revision = token.revision();
        page.local = true;
        return Ok(page);
    }
    match options.version {
        ReadVersion::Latest => {}
        ReadVersion::Any => page.local = true,
        ReadVersion::AtLeast(revision) => {
            backend.wait_for_revision(revision).await?;
            page.local = true;
        }
        ReadVersion::Exactly(revision) => {
            backend.wait_for_revision(revision).await?;
            page.revision = revision;
            page.local = true;
        }
    }
    Ok(page)
}

/// Gives an expired `continue` token its own error message, as Kubernetes does.
fn explain_expired_token(options: &ListOptions, mut status: Box<Status>) -> Box<Status> {
    if status.reason == Reason::Expired && options.continue_token.is_some() {
        "The provided continue parameter is too old to display a consistent list result. You must start a new list without the \
         continue parameter."
            .clone_into(&mut status.message);
    }
    status
}
