//! Requests for the logs of a control plane. They support the Kubernetes pod log options that apply here, and others
//! are rejected by name.

use crate::tenant::component::Component;
use crate::tenant::render::check_tenant;
use hanse_api::{ApiResult, Reason, Status};
use hanse_tunnel::{Body, RequestHead};
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Method, Response};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Message for a request for an audit log that does not exist.
pub(super) const NO_AUDIT_LOG: &str = "the tenant cluster has no audit log on its current host; to turn it on, set \
    controlPlane.audit.level in its vcluster.yaml or its template";
/// Maximum number of concurrent readers per tenant.
const MAX_READERS: usize = 20;
/// The permits of the tenants whose logs are being read.
static READER_PERMITS: Mutex<BTreeMap<String, Arc<Semaphore>>> = Mutex::new(BTreeMap::new());

/// Returns a permit to read a log of `tenant`, unless it has [`MAX_READERS`] readers.
pub(super) fn acquire_reader_permit(tenant: &str) -> Option<OwnedSemaphorePermit> {
    let mut permits = READER_PERMITS.lock();
    permits.retain(|_, semaphore| Arc::strong_count(semaphore) > 1);
    let semaphore = permits
        .entry(tenant.to_owned())
        .or_insert_with(|| Arc::new(Semaphore::new(MAX_READERS)));
    Arc::clone(semaphore).try_acquire_owned().ok()
}

/// Options parsed from the query string.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogOptions {
    /// `None` for the audit log of the API server.
    pub(super) component: Option<Component>,
    /// Number of lines to return from the end of the log.
    pub(super) lines: Option<u64>,
    pub(super) follow: bool,
}

impl LogOptions {
    fn from_query(query: &str) -> Result<Self, String> {
        let mut options = Self {
            component: Some(Component::ApiServer),
            lines: None,
            follow: false,
        };

        for option in query.split('&').filter(|option| !option.is_empty()) {
            let (name, value) = option.split_once('=').unwrap_or((option, ""));
            let invalid = |allowed: &str| format!("{name}: Invalid value: {value:?}: {allowed}");
            match name {
                "container" if value == "audit" => options.component = None,
                "container" => {
                    let names = Component::ALL.map(Component::name).join(", ");
                    let Some(component) = Component::from_name(value) else {
                        return Err(invalid(&format!("supported values: {names}, audit")));
                    };
                    options.component = Some(component);
                }
                "tailLines" => {
                    options.lines = Some(value.parse().map_err(|_| invalid("must be a non-negative integer"))?)
                }
                "follow" => {
                    options.follow = match value {
                        "" | "1" | "true" => true,
                        "0" | "false" => false,
                        _ => return Err(invalid("must be true or false")),
                    }
                }
                // Kubernetes clients send this with every request. It is ignored.
                "timeout" => {}
                _ => {
                    return Err(format!(
                        "{name}: unknown option; supported options are container, tailLines and follow"
                    ));
                }
            }
        }
        Ok(options)
    }
}

/// Validates a request for a log of `tenant`. Returns its options, and a permit to hold while the log is read.
pub(super) fn admit(tenant: &str, head: &RequestHead) -> ApiResult<(LogOptions, OwnedSemaphorePermit)> {
    let reject = |reason, message: String| Box::new(Status::new(reason, message));
    if head.method != Method::GET {
        return Err(reject(Reason::MethodNotAllowed, "logs can only be read".to_owned()));
    }
    // The ID becomes part of a path.
    check_tenant(tenant).map_err(|error| reject(Reason::BadRequest, error.to_string()))?;

    let query = head.path_and_query.query().unwrap_or_default();
    let options = LogOptions::from_query(query).map_err(|message| reject(Reason::BadRequest, message))?;

    let permit = acquire_reader_permit(tenant).ok_or_else(|| {
        let message = format!("the limit of {MAX_READERS} concurrent log readers of this tenant cluster was reached");
        reject(Reason::TooManyRequests, message)
    })?;
    Ok((options, permit))
}

/// Returns the response that streams `log`.
pub(super) fn response(log: Body) -> Response<Body> {
    let mut response = Response::new(log);
    let text = HeaderValue::from_static("text/plain; charset=utf-8");
    response.headers_mut().insert(CONTENT_TYPE, text);
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pod_log_options_are_parsed_and_others_are_rejected_by_name() {
        let options = |component, lines, follow| {
            Ok(LogOptions {
                component: Some(component),
                lines,
                follow,
            })
        };
        for (query, expected) in [
            ("", options(Component::ApiServer, None, false)),
            (
                "container=kwok&tailLines=7&follow=true",
                options(Component::Kwok, Some(7), true),
            ),
            ("follow", options(Component::ApiServer, None, true)),
            (
                "follow=maybe",
                Err("follow: Invalid value: \"maybe\": must be true or false"),
            ),
            (
                "tailLines=-1",
                Err("tailLines: Invalid value: \"-1\": must be a non-negative integer"),
            ),
            (
                "container=etcd",
                Err(
                    "container: Invalid value: \"etcd\": supported values: kube-apiserver, kube-controller-manager, kube-scheduler, kwok, audit",
                ),
            ),
            (
                "previous=true",
                Err("previous: unknown option; supported options are container, tailLines and follow"),
            ),
        ] {
            assert_eq!(
                LogOptions::from_query(query),
                expected.map_err(str::to_owned),
                "{query}"
            );
        }
    }

    #[test]
    fn readers_are_limited_per_tenant() {
        let mut held = Vec::from_iter((0..MAX_READERS).map(|_| acquire_reader_permit("busy").unwrap()));
        assert!(acquire_reader_permit("busy").is_none());
        assert!(acquire_reader_permit("other").is_some());
        held.pop();
        assert!(acquire_reader_permit("busy").is_some());
    }
}
