//! Keeps an upgrade from deleting objects that hold data.
//!
//! helm deletes what a chart no longer renders, such as a volume claim whose name contains a value that has changed.
//! It is told that the object is already gone, so the object leaves the release and the upgrade succeeds.

use crate::proxy::api_proxy::{ApiTarget, forward_as};
use hanse_api::access::Principal;
use hanse_api::tenants::config::objects::{DATA_KINDS, MAX_CLAIMS, may_own_claims};
use hanse_api::{ApiResult, Reason, Status};
use hanse_tunnel::empty_body;
use http::{Request, StatusCode, Uri};
use http_body_util::{BodyExt as _, Limited};
use parking_lot::Mutex;
use serde_json::Value;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Maximum size of the metadata of an object, or of all claims that it may own, in bytes. With more, it is kept.
const MAX_METADATA_BYTES: usize = 4 << 20;
/// Maximum number of kept objects that are remembered.
const MAX_KEPT: usize = 1000;
/// Maximum number of kept objects that are named.
const MAX_NAMED: usize = 10;

/// The objects that the runs of one deployment were kept from deleting, and have not applied since.
#[derive(Debug, Default)]
pub(crate) struct DataGuard(Mutex<BTreeSet<String>>);

impl DataGuard {
    /// Fails with 404 if the object at `uri` holds data, unless it is a hook or its annotation allows the deletion.
    pub(super) async fn admit_delete(&self, target: &Arc<ApiTarget>, user: &Principal, uri: &Uri) -> ApiResult<()> {
        let Some(object) = data_object(uri.path()) else {
            return Ok(());
        };
        if let Some(found) = read(target, user, uri.path(), "PartialObjectMetadata").await? {
            let annotations = &found["metadata"]["annotations"];
            if annotations["hanse.dev/prune"] == "true" || annotations["helm.sh/hook"].is_string() {
                return Ok(());
            }
            if let Some(path) = object.claims_path {
                let claims = read(target, user, &path, "PartialObjectMetadataList").await?;
                if claims.is_some_and(|claims| owns_none(&found["metadata"]["uid"], &claims)) {
                    return Ok(());
                }
            }
            let mut kept = self.0.lock();
            if kept.len() < MAX_KEPT {
                kept.insert(object.description);
            }
        }
        Err(Box::new(Status::new(
            Reason::NotFound,
            "the object is not part of the release",
        )))
    }

    /// Notes that the object at `uri` is in the chart. The recovery of an interrupted run may have tried to delete it.
    pub(super) fn record_apply(&self, uri: &Uri) {
        if let Some(object) = data_object(uri.path()) {
            self.0.lock().remove(&object.description);
        }
    }

    /// Returns the message for the user. It is empty if nothing was kept.
    pub(crate) fn message(&self) -> String {
        match Vec::from_iter(self.0.lock().iter().take(MAX_NAMED).cloned()).join(", ") {
            none if none.is_empty() => none,
            kept => {
                format!("no longer in the chart, but kept because they may hold data: {kept}; delete them with kubectl")
            }
        }
    }
}

/// Returns the response to a GET as `kind`. It is null if it cannot be decoded, and `None` if nothing is at `path`.
async fn read(target: &Arc<ApiTarget>, user: &Principal, path: &str, kind: &str) -> ApiResult<Option<Value>> {
    let accept = format!("application/json;as={kind};g=meta.k8s.io;v=v1");
    let request = Request::get(path)
        .header(http::header::ACCEPT, accept)
        .body(empty_body());
    let request = request.map_err(|error| Box::new(Status::new(Reason::BadRequest, error.to_string())))?;

    let response = forward_as(target, user, request).await?;
    if response.status() == StatusCode::NOT_FOUND {
        return Ok(None);
    }

    let body = Limited::new(response.into_body(), MAX_METADATA_BYTES)
        .collect()
        .await
        .ok();
    let found: Option<Value> = body.and_then(|body| serde_json::from_slice(&body.to_bytes()).ok());
    Ok(Some(found.unwrap_or_default()))
}

/// Returns true if `claims` is a complete list, and the object with `uid` owns none of them.
fn owns_none(uid: &Value, claims: &Value) -> bool {
    let is_complete = claims["kind"] == "PartialObjectMetadataList" && claims["metadata"]["continue"].is_null();
    let items = claims["items"].as_array().into_iter().flatten();
    let mut owners = items
        .filter_map(|claim| claim["metadata"]["ownerReferences"].as_array())
        .flatten();
    is_complete && uid.is_string() && owners.all(|owner| owner["uid"] != *uid)
}

/// An object whose kind can hold data.
struct DataObject {
    /// Its kind and name.
    description: String,
    /// The path that lists volume claims, if it holds data only by owning some.
    claims_path: Option<String>,
}

/// Returns the object at `path`, if its kind can hold data.
fn data_object(path: &str) -> Option<DataObject> {
    let segments = Vec::from_iter(path.split('/'));
    let (group, rest) = match segments.as_slice() {
        ["", "api", _, rest @ ..] => ("", rest),
        ["", "apis", group, _, rest @ ..] => (*group, rest),
        _ => return None,
    };
    let (plural, name, scope) = match rest {
        ["namespaces", namespace, plural, name] => (
            *plural,
            format!("{namespace}/{name}"),
            format!("/namespaces/{namespace}"),
        ),
        [plural, name] => (*plural, (*name).to_owned(), String::new()),
        _ => return None,
    };

    let singular = plural.strip_suffix('s').unwrap_or(plural);
    let is_kind = |of: &str, kind: &str| of == group && kind.eq_ignore_ascii_case(singular);
    if let Some((_, kind)) = DATA_KINDS.iter().find(|(of, kind)| is_kind(of, kind)) {
        return Some(DataObject {
            description: format!("{kind} {name}"),
            claims_path: None,
        });
    }
    if !may_own_claims(group, singular) {
        return None;
    }
    Some(DataObject {
        description: format!("{plural}.{group} {name}"),
        claims_path: Some(format!("/api/v1{scope}/persistentvolumeclaims?limit={MAX_CLAIMS}")),
    })
}
