//! Searches the audit log from its end: a list of `events` with filters in its query (`docs/guides/audit-log.md`).
//!
//! Events never change, and their sequence numbers have no gaps. A search therefore needs neither an index nor a fixed
//! revision: it finds the ends of its range by bisection, and reads the range backwards.

use crate::admission::AuthzContext;
use crate::context::Context;
use hanse_api::access::Principal;
use hanse_api::audit::{self, HEAD, Head};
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
const MAX_SCANNED: u16 = 5000;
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
    let info = request.info;
    let kind = &AUDIT_EVENTS;
    let filters = || AuditFilter::default().parameters().map(|(name, _)| name).into_iter();
    let is_given = |name| request.query.first(name).is_some();
    [&info.group, &info.version, &info.resource] == [kind.group, kind.version, kind.plural]
        && matches!(info.verb.as_str(), "list" | "watch")
        && info.namespace.is_empty()
        && filters().chain(["last", "after"]).any(is_given)
}

/// Authorizes and answers a search.
pub(crate) async fn serve(context: &Context, principal: &Principal, query: &Query) -> ApiResult<Response> {
    let authz = AuthzContext::new(context, principal);
    let objects = &context.backend.objects;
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

    // Retention leaves the older events of small projects in front of the anchor.
    let first = event_from(objects, 1).await?;
    let before_first = first.map_or(head, |stored| sequence_of(&stored).saturating_sub(1));
    let mut range = Range {
        after: before_first.max(number(query, "after")?.unwrap_or(0)),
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

fn sequence_of(stored: &StoredObject) -> u64 {
    stored.name.parse().unwrap_or(0)
}

/// Returns up to `limit` events with a sequence number above `after`.
async fn events_after(objects: &Objects, after: u64, limit: u16) -> ApiResult<Vec<StoredObject>> {
    let page = Page {
        limit: limit.into(),
        after: Some((String::new(), audit::name(after))),
        revision: 0,
        local: true,
    };
    Ok(objects.list(&AUDIT_EVENTS, None, page).await?.items)
}

/// Returns the event with this sequence number, or the next one if retention has removed it.
async fn event_from(objects: &Objects, sequence: u64) -> ApiResult<Option<StoredObject>> {
    let key = ObjectKey::new(&AUDIT_EVENTS, "", audit::name(sequence));
    match objects.get_local(&key).await? {
        Some(stored) => Ok(Some(stored)),
        None => Ok(events_after(objects, sequence, 1).await?.pop()),
    }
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

    let creation = event_from(objects, before + 1).await?;
    let creation = creation.filter(|stored| stored.created == project.created);
    Ok(View::Project {
        created: creation.map_or_else(String::new, |stored| read(&stored).status.request_received_timestamp),
    })
}

/// Returns the last number in `range` whose event `is_early`, or `range.after`. A removed event counts as the next.
async fn bisect(objects: &Objects, range: Range, is_early: impl Fn(&StoredObject) -> bool) -> ApiResult<u64> {
    let Range { mut after, mut last } = range;
    while after < last {
        let middle = after + (last - after).div_ceil(2);
        if event_from(objects, middle).await?.as_ref().is_none_or(&is_early) {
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
    let mut items = Vec::new();
    // The store reads only forwards, and retention leaves gaps, so this many numbers are expected to fill a chunk.
    let mut span = u64::from(CHUNK);
    for _ in 0..MAX_SCANNED / CHUNK {
        if range.last <= range.after || items.len() == wanted {
            break;
        }

        let start = range.after.max(range.last.saturating_sub(span));
        let mut chunk = events_after(objects, start, CHUNK).await?;
        let end = chunk.last().map_or(start, sequence_of);
        if chunk.len() == usize::from(CHUNK) && end < range.last {
            span = (span / 2).max(CHUNK.into());
            continue;
        }

        chunk.retain(|stored| sequence_of(stored) <= range.last);
        if chunk.len() < usize::from(CHUNK) / 2 {
            span = span.saturating_mul(2);
        }

        range.last = start;
        for stored in chunk.iter().rev() {
            if items.len() == wanted {
                range.last = sequence_of(stored);
                break;
            }
            items.extend(select(stored));
        }
    }

    items.reverse();
    Ok(items)
}
