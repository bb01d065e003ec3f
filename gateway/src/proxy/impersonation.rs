//! Asks a tenant cluster whether a caller may impersonate an identity.
//!
//! The agent already uses the `Impersonate-*` headers to present the caller, so the API server cannot check the
//! caller's own. The gateway makes the same checks as kube-apiserver's impersonation filter, as one
//! SelfSubjectAccessReview for each attribute. Results are not cached, so a revoked permission ends at once.

use super::availability::{choose_host, replaced};
use super::sign_assertion;
use crate::sleep::TrackedRequest;
use crate::state::GatewayState;
use hanse_api::access::Principal;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_auth::authn::service_account::split_user_name;
use hanse_base::clock::timeout;
use hanse_tunnel::{RequestHead, Target, full_body};
use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use http_body_util::{BodyExt, Limited};
use serde::Serialize;
use serde_json::{Value, json};
use std::time::Duration;

const REVIEWS: &str = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
const AUTHENTICATION_GROUP: &str = "authentication.k8s.io";
/// Maximum size of the response to a review.
const MAX_RESPONSE_BYTES: usize = 64 << 10;
/// Timeout for all reviews of one request. The limit on impersonation headers bounds their number.
const REVIEW_TIMEOUT: Duration = Duration::from_secs(15);

/// The tenant cluster that is asked.
pub(super) struct Reviewer<'a> {
    pub(super) tracked: Option<&'a TrackedRequest>,
    /// The host that was found for the request.
    pub(super) cluster: &'a str,
    pub(super) target: &'a Target,
}

/// The `resourceAttributes` of one review.
#[derive(Debug, Default, Serialize)]
struct Attributes<'a> {
    verb: &'a str,
    group: &'a str,
    resource: &'a str,
    subresource: String,
    namespace: &'a str,
    name: &'a str,
}

/// Returns what a caller must be allowed in order to impersonate `requested`.
fn required_attributes(requested: &Principal) -> Vec<Attributes<'_>> {
    let attributes = |group, resource, name| Attributes {
        verb: "impersonate",
        group,
        resource,
        name,
        ..Attributes::default()
    };

    let mut all = vec![match split_user_name(&requested.user) {
        Some((namespace, name)) => Attributes {
            namespace,
            ..attributes("", "serviceaccounts", name)
        },
        None => attributes("", "users", requested.user.as_str()),
    }];

    for group in &requested.groups {
        all.push(attributes("", "groups", group.as_str()));
    }
    if !requested.uid.is_empty() {
        all.push(attributes(AUTHENTICATION_GROUP, "uids", requested.uid.as_str()));
    }
    for (key, values) in &requested.extra {
        for value in values {
            all.push(Attributes {
                // The agent sends the key in lower case.
                subresource: key.to_lowercase(),
                ..attributes(AUTHENTICATION_GROUP, "userextras", value.as_str())
            });
        }
    }
    all
}

/// Checks that `reviewer` allows `caller` to impersonate `requested`. Fails with 403 if it does not, and with 503 if it
/// cannot be asked.
pub(super) async fn review(
    state: &GatewayState,
    request_id: &str,
    caller: &Principal,
    requested: &Principal,
    reviewer: Reviewer<'_>,
) -> ApiResult<()> {
    let reviews = async {
        let first = choose_host(state, reviewer.tracked, reviewer.cluster, false);
        let result = review_at(state, request_id, caller, requested, &reviewer, &first).await;
        if !result.as_ref().is_err_and(|status| status.code == 503) {
            return result;
        }

        // A review changes nothing, so it may be repeated.
        let second = choose_host(state, reviewer.tracked, &first, true);
        if second == first {
            return result;
        }
        review_at(state, request_id, caller, requested, &reviewer, &second).await
    };
    let result = timeout(state.deps.clock.as_ref(), REVIEW_TIMEOUT, reviews).await;
    result.unwrap_or_else(|_| Err(unavailable()))
}

/// Makes all reviews at the API server on `host`.
async fn review_at(
    state: &GatewayState,
    request_id: &str,
    caller: &Principal,
    requested: &Principal,
    reviewer: &Reviewer<'_>,
    host: &str,
) -> ApiResult<()> {
    let head = RequestHead {
        request_id: request_id.to_owned(),
        project: String::new(),
        target: reviewer.target.clone(),
        assertion: sign_assertion(&state.deps, caller.clone(), host, reviewer.target)?,
        method: Method::POST,
        path_and_query: PathAndQuery::from_static(REVIEWS),
        headers: HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static("application/json"))]),
        upgrade: false,
    };

    for attributes in required_attributes(requested) {
        let allowed = tokio::select! {
            biased;
            allowed = is_allowed(state, host, head.clone(), &attributes) => allowed,
            () = replaced(state, reviewer.tracked, host) => None,
        };
        if !allowed.ok_or_else(unavailable)? {
            return Err(forbidden(caller, &attributes));
        }
    }
    Ok(())
}

/// Sends one review. Returns `None` if the API server is unavailable.
async fn is_allowed(
    state: &GatewayState,
    cluster: &str,
    mut head: RequestHead,
    attributes: &Attributes<'_>,
) -> Option<bool> {
    let review = json!({
        "apiVersion": "authorization.k8s.io/v1",
        "kind": "SelfSubjectAccessReview",
        "spec": { "resourceAttributes": attributes },
    })
    .to_string();
    head.headers.insert(CONTENT_LENGTH, review.len().into());

    let response = state.deps.hub.request(cluster, head, full_body(review)).await.ok()?;
    let status = response.status();
    if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
        return None;
    }

    let body = Limited::new(response.into_body(), MAX_RESPONSE_BYTES);
    let body = body.collect().await.ok()?.to_bytes();
    let result: Value = hanse_api::json::parse(&body).unwrap_or_default();
    Some(status.is_success() && result["status"]["allowed"] == true)
}

fn unavailable() -> Box<Status> {
    let message = "the tenant cluster cannot be asked whether it allows this impersonation; try again";
    Box::new(Status::new(Reason::ServiceUnavailable, message).retry_after(1))
}

/// Returns the 403 for a denied attribute, with Kubernetes' wording.
fn forbidden(caller: &Principal, attributes: &Attributes<'_>) -> Box<Status> {
    let user = &caller.user;
    let group = attributes.group;
    let resource = attributes.resource;
    let name = attributes.name;
    let qualified = format!("{resource}.{group}");
    let full = format!("{resource}/{}", attributes.subresource);
    let scope = match attributes.namespace {
        "" => "at the cluster scope".to_owned(),
        namespace => format!("in the namespace {namespace:?}"),
    };

    let message = format!(
        "{} {name:?} is forbidden: User {user:?} cannot impersonate resource {:?} in API group {group:?} {scope}",
        qualified.trim_end_matches('.'),
        full.trim_end_matches('/'),
    );
    Box::new(Status::new(Reason::Forbidden, message))
}
