//! Keeps an upgrade from deleting objects that hold data.
//!
//! helm deletes what a chart no longer renders, such as a volume claim whose name contains a value that has changed.
//! It is told that the object is already gone, so the object leaves the release and the upgrade succeeds.

use crate::api_proxy::{ApiTarget, forward_as};
use hanse_api::access::Principal;
use hanse_api::tenant_config::objects::DATA_KINDS;
use hanse_api::{Reason, Status};
use hanse_tunnel::empty_body;
use http::{HeaderValue, Request, StatusCode, Uri};
use http_body_util::{BodyExt as _, Limited};
use parking_lot::Mutex;
use serde_json::Value;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Maximum size of an object's metadata in bytes. An object with more is kept.
const MAX_METADATA_BYTES: usize = 1 << 20;
/// Maximum number of kept objects that are named.
const MAX_NAMED: usize = 10;

/// The objects that the runs of one deployment were kept from deleting.
#[derive(Debug, Default)]
pub(crate) struct DataGuard(Mutex<BTreeSet<String>>);

impl DataGuard {
    /// Fails with 404 if the object at `uri` holds data, unless it is a hook or its annotation allows the deletion.
    pub(super) async fn admit_delete(
        &self,
        target: &Arc<ApiTarget>,
        user: &Principal,
        uri: &Uri,
    ) -> Result<(), Box<Status>> {
        let Some(object) = data_object(uri.path()) else {
            return Ok(());
        };
        let mut request = Request::new(empty_body());
        *request.uri_mut() = uri.clone();
        let accept = HeaderValue::from_static("application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1");
        request.headers_mut().insert(http::header::ACCEPT, accept);
        let response = forward_as(target, user, request).await?;
        if response.status() != StatusCode::NOT_FOUND {
            let body = Limited::new(response.into_body(), MAX_METADATA_BYTES)
                .collect()
                .await
                .ok();
            let found: Value = body
                .and_then(|body| serde_json::from_slice(&body.to_bytes()).ok())
                .unwrap_or_default();
            let annotations = &found["metadata"]["annotations"];
            if annotations["hanse.dev/prune"] == "true" || annotations["helm.sh/hook"].is_string() {
                return Ok(());
            }
            let mut kept = self.0.lock();
            if kept.len() < MAX_NAMED {
                kept.insert(object);
            }
        }
        Err(Box::new(Status::new(
            Reason::NotFound,
            "the object is not part of the release",
        )))
    }

    /// Returns the message for the user. It is empty if nothing was kept.
    pub(crate) fn message(&self) -> String {
        match Vec::from_iter(self.0.lock().iter().cloned()).join(", ") {
            none if none.is_empty() => none,
            kept => {
                format!("no longer in the chart, but kept because they may hold data: {kept}; delete them with kubectl")
            }
        }
    }
}

/// Describes the object at `path`, if its kind holds data.
fn data_object(path: &str) -> Option<String> {
    let segments = Vec::from_iter(path.split('/'));
    let (group, rest) = match segments.as_slice() {
        ["", "api", _, rest @ ..] => ("", rest),
        ["", "apis", group, _, rest @ ..] => (*group, rest),
        _ => return None,
    };
    let (plural, name) = match rest {
        ["namespaces", namespace, plural, name] => (plural, format!("{namespace}/{name}")),
        [plural, name] => (plural, (*name).to_owned()),
        _ => return None,
    };
    let singular = plural.strip_suffix('s')?;
    let (_, kind) = DATA_KINDS
        .iter()
        .find(|(of, kind)| *of == group && kind.eq_ignore_ascii_case(singular))?;
    Some(format!("{kind} {name}"))
}
