//! The `get` and `list` verbs.

use super::ResourceRequest;
use crate::authorization::ObjectFilter;
use crate::backend::Backend;
use crate::body::Response;
use crate::encoding::raw::Item;
use crate::encoding::stream::{self, ListResult};
use crate::encoding::table::ListMeta;
use crate::errors::not_found;
use crate::hooks::Caller;
use crate::kind::{Kind, Listing};
use crate::list_plan::ListPlan;
use crate::options::{ContinueToken, ListOptions, ReadVersion};
use crate::selector::Selector;
use crate::server::ApiServer;
use crate::{response, undecodable};
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_base::fault_injection::{Bug, planted};
use hanse_state::objects::{List, Page, StoredObject};
use http::StatusCode;
use serde_json::Value;

/// Page size for store reads when the request's `limit` does not determine it.
const SCAN_PAGE: i64 = 1000;
/// Maximum number of objects in a list without `limit`.
const MAX_UNPAGED: usize = 50_000;

/// Handles `GET` on one object.
pub(crate) async fn get(server: &ApiServer, call: &ResourceRequest<'_>) -> ApiResult<Response> {
    let value = read(&server.backend, call).await?.1;
    let mut items = [value];
    server.hooks.decorate(call.kind, call.caller(), &mut items).await;
    let [value] = items;
    Ok(response::json(
        StatusCode::OK,
        &call.renderer()?.object(value, server.backend.clock.wall()),
    ))
}

/// Returns the named object as stored and as clients see it, without computed fields. Fails with 404 if it does not
/// exist.
pub(crate) async fn read(backend: &Backend, call: &ResourceRequest<'_>) -> ApiResult<(StoredObject, Value)> {
    let key = call
        .kind
        .info()
        .key(call.namespace(), call.name())
        .ok_or_else(|| not_found(call.kind, call.name()))?;
    // Revision 0 allows a possibly stale read from the local replica.
    let stored = match call.query.non_empty("resourceVersion") {
        Some("0") => backend.objects.get_local(&key).await,
        _ if planted(Bug::StaleRead) && call.kind.names().kind == "ConfigMap" => backend.objects.get_local(&key).await,
        _ => backend.objects.get(&key).await,
    };
    let stored = stored?.ok_or_else(|| not_found(call.kind, call.name()))?;
    let value = Backend::parse(&stored).and_then(|parsed| backend.present(call.kind, parsed));
    match call.kind.info().owner_filter {
        Some(is_owned) if !value.as_ref().is_ok_and(|value| is_owned(call.principal, value)) => {
            Err(not_found(call.kind, call.name()))
        }
        _ => Ok((stored, value?)),
    }
}

/// Handles `GET` on a collection.
pub(crate) async fn list(server: &ApiServer, call: &ResourceRequest<'_>) -> ApiResult<Response> {
    let renderer = call.renderer()?;
    let options = call.list_options(false)?;
    let scope = ListScope {
        namespace: call.namespace_filter(),
        filtered: call.filtered,
    };
    let list = collect(server, call.kind, scope, &options, call.caller()).await?;
    stream::list_response(renderer, list, server.backend.clock.wall()).await
}

/// The part of a collection to list.
#[derive(Clone, Copy, Debug, Default)]
pub struct ListScope<'a> {
    /// One namespace, or `None` for all.
    pub namespace: Option<&'a str>,
    /// True to omit objects that the caller may not get.
    pub filtered: bool,
}

/// Selects the objects that the caller sees, by selector, owner and permission.
struct ListFilter<'a> {
    server: &'a ApiServer,
    kind: &'static dyn Kind,
    selector: &'a Selector,
    caller: Caller<'a>,
    /// Set if the list is filtered by permission.
    permissions: Option<Box<dyn ObjectFilter + 'a>>,
}

impl ListFilter<'_> {
    async fn apply(&mut self, stored: StoredObject) -> ApiResult<Option<Item>> {
        if self.kind.info().is_served_as_stored(self.caller.extended) {
            let stored = self.server.caches.decodable.screen(self.kind.stored_as(), stored);
            if !self.selector.matches_stored(&stored)? {
                return Ok(None);
            }

            let Some(permissions) = &mut self.permissions else {
                return Ok(Some(Item::Stored(stored)));
            };
            let value = Backend::parse(&stored)?;
            let visible = permissions.may_get(self.kind, &value).await;
            return Ok(visible.then_some(Item::Stored(stored)));
        }

        let value = undecodable::present(&self.server.backend, self.kind, &stored);
        if !self.selector.matches(&value) {
            return Ok(None);
        }
        if let Some(is_owned) = self.kind.info().owner_filter
            && !is_owned(self.caller.principal, &value)
        {
            return Ok(None);
        }

        let visible = match &mut self.permissions {
            Some(permissions) => permissions.may_get(self.kind, &value).await,
            None => true,
        };
        Ok(visible.then_some(Item::Decoded(value)))
    }
}

/// The remaining input of a list.
enum ListSource {
    /// A full scan, starting at this page.
    Scan(Page),
    /// Only the ranges that may contain visible objects.
    Indexed(ListPlan),
    Exhausted,
}

impl ListSource {
    async fn read(&mut self, backend: &Backend, kind: &dyn Kind, scope: ListScope<'_>) -> ApiResult<Option<List>> {
        match std::mem::replace(self, Self::Exhausted) {
            Self::Scan(page) => {
                let list = backend.objects.list(kind.stored_as(), scope.namespace, page.clone());
                let list = list.await?;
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
///
/// # Errors
///
/// Returns 410 if the revision is compacted, 413 if the list is too long, or an error from the store.
pub async fn collect(
    server: &ApiServer,
    kind: &'static dyn Kind,
    scope: ListScope<'_>,
    options: &ListOptions,
    caller: Caller<'_>,
) -> ApiResult<ListResult> {
    let mut page = first_page(&server.backend, options).await?;
    let limit = usize::try_from(options.limit).unwrap_or(usize::MAX);
    let unfiltered = options.selector.is_everything() && !scope.filtered && kind.info().owner_filter.is_none();
    let mut filter = ListFilter {
        server,
        kind,
        selector: &options.selector,
        caller,
        permissions: scope.filtered.then(|| server.access.object_filter(caller.principal)),
    };

    page.limit = if options.limit > 0 && unfiltered {
        options.limit
    } else {
        SCAN_PAGE
    };

    let plan = match &mut filter.permissions {
        Some(permissions) => permissions.plan_list(kind, scope.namespace, &page).await?,
        None => None,
    };
    let mut source = plan.map_or(ListSource::Scan(page), ListSource::Indexed);

    let mut items = Vec::new();
    let mut meta = ListMeta::default();
    'pages: while let Some(list) = source
        .read(&server.backend, kind, scope)
        .await
        .map_err(|status| explain_expired_token(options, status))?
    {
        meta.revision = list.revision;
        let count = list.items.len();
        for (index, stored) in list.items.into_iter().enumerate() {
            let is_last = !list.more && index + 1 == count;
            let fills_page = limit > 0 && items.len() + 1 >= limit && !is_last;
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

    decorate(server, kind, caller, &mut items).await?;
    Ok(ListResult { items, meta })
}

/// Adds computed fields, for kinds that have them.
async fn decorate(server: &ApiServer, kind: &dyn Kind, caller: Caller<'_>, items: &mut Vec<Item>) -> ApiResult<()> {
    if kind.info().is_served_as_stored(caller.extended) {
        for item in items {
            if let Item::Stored(stored) = &*item
                && matches!(kind.info().listing, Listing::CopiedUnless(is_computed) if is_computed(&stored.value))
            {
                let mut values = [Backend::parse(stored)?];
                server.hooks.decorate(kind, caller, &mut values).await;
                let [value] = values;
                *item = Item::Decoded(value);
            }
        }
        return Ok(());
    }

    let values = std::mem::take(items).into_iter().map(Item::value);
    let mut values = values.collect::<Result<Vec<Value>, _>>()?;
    server.hooks.decorate(kind, caller, &mut values).await;
    items.extend(values.into_iter().map(Item::Decoded));
    Ok(())
}

async fn first_page(backend: &Backend, options: &ListOptions) -> ApiResult<Page> {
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
