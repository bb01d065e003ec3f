//! Searches the audit log from its end: a list of `events` with filters in its query (`docs/guides/audit-log.md`).
//!
//! Events never change, and their sequence numbers have no gaps. A search therefore needs neither an index nor a fixed
//! revision: it finds the ends of its range by bisection, and reads the range backwards.

use crate::admission::AuthzContext;
use crate::context::Context;
use hanse_api::access::Principal;
use hanse_api::audit::{self, ANCHOR, HEAD, Head};
use hanse_api::audit_search::{AuditFilter, AuditRecord, MAX_RESULTS, PROJECT_SUBRESOURCE, project_view};
use hanse_api::json::decode;
use hanse_api::kinds::{AUDIT_CHAINS, AUDIT_EVENTS, PROJECTS};
use hanse_api::name::check_label;
use hanse_api::status::{ApiResult, Reason, Status, bad_request};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::body::Response;
use hanse_apiserver::handlers::ApiRequest;
use hanse_apiserver::query::Query;
use hanse_apiserver::response;
use hanse_state::objects::{ObjectKey, Objects, Page, StoredObject};
use http::StatusCode;
use serde_json::{Value, json};

/// Maximum number of events that one request reads. The response then has `continue`, even if it has no items.
const MAX_SCANNED: u64 = 5000;
/// Number of events in one read of the store.
const CHUNK: u16 = 250;
/// Number of results if the request has no `last`.
const DEFAULT_RESULTS: u64 = 100;
/// Parameters of a list that a search does not support.
const LIST_PARAMETERS: [&str; 5] = [
    "watch",
    "limit",
    "labelSelector",
    "fieldSelector",
    "resourceVersionMatch",
];

/// Returns true if the request is a search.
pub(crate) fn handles(request: &ApiRequest<'_>) -> bool {
    let (info, kind) = (request.info, &AUDIT_EVENTS);
    let filters = || AuditFilter::default().parameters().map(|(name, _)| name).into_iter();
    let is_given = |name| request.query.first(name).is_some();
    [&info.group, &info.version, &info.resource] == [kind.group, kind.version, kind.plural]
        && matches!(info.verb.as_str(), "list" | "watch")
        && info.namespace.is_empty()
        && filters().chain(["last", "after"]).any(is_given)
}

/// Authorizes and answers a search.
pub(crate) async fn serve(context: &Context, principal: &Principal, query: &Query) -> ApiResult<Response> {
    let (authz, objects) = (AuthzContext::new(context, principal), &context.backend.objects);
    let project = query.non_empty("project").filter(|name| check_label(name).is_ok());
    let restriction = authorize(authz, project).await?;
    if let Some(name) = LIST_PARAMETERS.iter().find(|name| query.first(name).is_some()) {
        return Err(bad_request(format!(
            "a search of the audit log does not support {name}"
        )));
    }
    let filter = AuditFilter::parse(|name| query.non_empty(name)).map_err(bad_request)?;
    let wanted = usize::try_from(number(query, "last")?.unwrap_or(DEFAULT_RESULTS)).unwrap_or(usize::MAX);
    if !(1..=MAX_RESULTS).contains(&wanted) {
        return Err(bad_request(format!("last must be from 1 to {MAX_RESULTS}")));
    }
    // A watch from this revision repeats some events instead of missing one.
    let revision = match query.first("resourceVersion") {
        Some("0") => objects.store().revision(),
        _ => objects.revision().await?,
    };
    let head = chain_end(objects, HEAD).await?;
    let mut range = Range {
        after: chain_end(objects, ANCHOR)
            .await?
            .max(number(query, "after")?.unwrap_or(0)),
        last: head.min(number(query, "continue")?.unwrap_or(head)),
    };
    let mut view = View::Full;
    if let Some(project) = restriction {
        view = enter_project(objects, project, &mut range, head).await?;
        // Another project may have taken the name since the first check.
        authorize(authz, Some(project)).await?;
    }
    if let Some(since) = filter.since {
        range.after = bisect(objects, range, |stored| read(stored).spec.at < since.as_millis()).await?;
    }
    if let Some(until) = filter.until {
        range.last = bisect(objects, range, |stored| read(stored).spec.at <= until.as_millis()).await?;
    }
    let items = scan(objects, &mut range, wanted, |stored| view.select(&filter, stored)).await?;
    let mut metadata = json!({ "resourceVersion": revision.to_string() });
    if range.last > range.after {
        metadata["continue"] = range.last.to_string().into();
    }
    let list = json!({
        "apiVersion": AUDIT_EVENTS.api_version(), "kind": "EventList", "metadata": metadata, "items": items,
        "lastSequence": head,
    });
    Ok(response::json(StatusCode::OK, &list))
}

/// Returns the project to which the caller is restricted, or `None` if the caller may read the whole log.
async fn authorize<'a>(authz: AuthzContext<'_>, project: Option<&'a str>) -> ApiResult<Option<&'a str>> {
    match authz.require("list", &AUDIT_EVENTS, None, "", None).await {
        Err(status) if status.reason == Reason::Forbidden && project.is_some() => {
            let required = authz.require("get", &PROJECTS, Some(PROJECT_SUBRESOURCE), "", project);
            required.await.map(|()| project)
        }
        result => result.map(|()| None),
    }
}

fn number(query: &Query, name: &str) -> ApiResult<Option<u64>> {
    let parsed = query.non_empty(name).map(str::parse).transpose();
    parsed.map_err(|_| bad_request(format!("{name} must be a whole number")))
}

/// The sequence numbers above `after`, up to `last`.
#[derive(Clone, Copy)]
struct Range {
    after: u64,
    last: u64,
}

/// What the caller sees of the events.
enum View {
    Full,
    /// The [`project_view`] of the requests that began at this time or later, in the format of an event.
    Project {
        created: String,
    },
}

impl View {
    fn select(&self, filter: &AuditFilter, stored: &StoredObject) -> Option<Value> {
        let record = Some(read(stored)).filter(|record| filter.matches(record))?;
        let Self::Project { created } = self else {
            return Backend::parse(stored).ok();
        };
        // Events of proxied and denied requests are stored with a delay, during which a name can be reused.
        (record.status.request_received_timestamp >= *created).then(|| {
            json!({
                "apiVersion": AUDIT_EVENTS.api_version(), "kind": AUDIT_EVENTS.kind,
                "metadata": { "name": stored.name }, "spec": record.spec, "status": project_view(&record.status),
            })
        })
    }
}

/// Decodes an event. One that is damaged is empty, so only a search without filters returns it.
fn read(stored: &StoredObject) -> AuditRecord {
    let parsed = Backend::parse(stored).ok();
    parsed.and_then(|value| decode(&value).ok()).unwrap_or_default()
}

async fn event(objects: &Objects, sequence: u64) -> ApiResult<Option<StoredObject>> {
    let key = ObjectKey::new(&AUDIT_EVENTS, "", audit::name(sequence));
    Ok(objects.get_local(&key).await?)
}

/// Returns the sequence number in the AuditChain object `name`, or 0.
async fn chain_end(objects: &Objects, name: &str) -> ApiResult<u64> {
    let stored = objects.get_local(&ObjectKey::new(&AUDIT_CHAINS, "", name)).await?;
    let head = stored.and_then(|stored| Head::from_object(&stored.value));
    Ok(head.map_or(0, |head| head.sequence))
}

/// Removes the events before the creation of the project from `range`, and returns the view of its administrators.
async fn enter_project(objects: &Objects, name: &str, range: &mut Range, head: u64) -> ApiResult<View> {
    let project = objects.get_local(&ObjectKey::new(&PROJECTS, "", name)).await?;
    let project = project.ok_or_else(|| Status::not_found(PROJECTS.group, PROJECTS.plural, name))?;
    let all = Range { after: 0, last: head };
    let before = bisect(objects, all, |stored| stored.created < project.created).await?;
    range.after = range.after.max(before);
    let creation = event(objects, before + 1).await?;
    let creation = creation.filter(|stored| stored.created == project.created);
    Ok(View::Project {
        created: creation.map_or_else(String::new, |stored| read(&stored).status.request_received_timestamp),
    })
}

/// Returns the last number in `range` whose event `is_early`, or `range.after`. An expired event counts as early.
async fn bisect(objects: &Objects, range: Range, is_early: impl Fn(&StoredObject) -> bool) -> ApiResult<u64> {
    let Range { mut after, mut last } = range;
    while after < last {
        let middle = after + (last - after).div_ceil(2);
        if event(objects, middle).await?.as_ref().is_none_or(&is_early) {
            after = middle;
        } else {
            last = middle - 1;
        }
    }
    Ok(after)
}

/// Returns the last `wanted` events that `select` accepts, oldest first. `range` keeps what has not been read.
async fn scan(
    objects: &Objects,
    range: &mut Range,
    wanted: usize,
    select: impl Fn(&StoredObject) -> Option<Value>,
) -> ApiResult<Vec<Value>> {
    let (mut items, end) = (Vec::new(), range.after.max(range.last.saturating_sub(MAX_SCANNED)));
    while range.last > end && items.len() < wanted {
        let start = end.max(range.last.saturating_sub(CHUNK.into()));
        let page = Page {
            limit: CHUNK.into(),
            after: Some((String::new(), audit::name(start))),
            revision: 0,
            local: true,
        };
        let (chunk, last) = (objects.list(&AUDIT_EVENTS, None, page).await?, audit::name(range.last));
        range.last = start;
        for stored in chunk.items.iter().rev().filter(|stored| stored.name <= last) {
            if items.len() == wanted {
                range.last = stored.name.parse().unwrap_or(start);
                break;
            }
            items.extend(select(stored));
        }
    }
    items.reverse();
    Ok(items)
}
