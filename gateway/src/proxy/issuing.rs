//! Guards the requests by which a caller can obtain a token or a certificate of a tenant cluster
//! (docs/design/access.md#credentials-that-a-tenant-cluster-issues).

use super::{AdmittedRequest, Credential, Upstream};
use crate::partition;
use crate::state::GatewayState;
use futures::FutureExt as _;
use hanse_api::Timestamp;
use hanse_api::access::GROUP_ADMINS;
use hanse_api::access::holders::CUT_OFF_MARGIN;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::request_info::RequestInfo;
use http::header::DATE;
use http::{HeaderMap, StatusCode};
use std::time::{Duration, UNIX_EPOCH};

/// Maximum time by which the clock that dates a token may be ahead of this server's. The rest of [`CUT_OFF_MARGIN`] is
/// for the differences between servers.
const MAX_CLOCK_LEAD: Duration = Duration::from_secs(3);
/// Maximum number of times that a request for a token waits for a cut-off time. A region moves that time when it
/// receives the cut-off.
const MAX_WAITS: usize = 2;

/// Returns true if a request can give its caller a credential. Any write can, through a workload.
fn can_obtain_credentials(info: &RequestInfo) -> bool {
    let is_write = |verb: &&str| matches!(*verb, "create" | "update" | "patch");
    match (info.group.as_str(), info.resource.as_str()) {
        ("", "secrets") => true,
        ("authentication.k8s.io" | "authorization.k8s.io", _) => false,
        _ => info.verbs().iter().any(is_write),
    }
}

/// Records the user of a request that can obtain a credential. It precedes the request, whose response may be lost.
pub(super) async fn record_caller(state: &GatewayState, admitted: &AdmittedRequest) -> ApiResult<()> {
    let Upstream::Tenant { project, name } = &admitted.upstream else {
        return Ok(());
    };
    let Credential::User(grant) = &admitted.credential else {
        return Ok(());
    };
    if !can_obtain_credentials(&admitted.info) {
        return Ok(());
    }

    let authorizer = &state.context.authorizer;
    let holders = authorizer.unrecorded_holders(project, name, grant).boxed().await?;
    if holders.is_empty() {
        return Ok(());
    }

    // A delegated tenant cluster has its record in its region.
    if admitted.audit.group.get().is_none() {
        // Operators need shells and Secrets most during an outage.
        let caller = &grant.identity().principal;
        if caller.is_in(GROUP_ADMINS) && partition::lacks_quorum(state) {
            let user = &caller.user;
            tracing::warn!(project, name, user, "cannot record a holder without a quorum");
            return Ok(());
        }
        partition::check_new_holder(state)?;
    }

    let record = authorizer.record_holders(project, name, &holders);
    state.with_timeout(record.boxed()).await
}

/// A request for a service account token.
pub(super) struct TokenRequest {
    project: String,
    name: String,
    credential: Credential,
}

impl TokenRequest {
    /// Returns `None` for any other request.
    pub(super) fn of(admitted: &AdmittedRequest) -> Option<Self> {
        let Upstream::Tenant { project, name } = &admitted.upstream else {
            return None;
        };
        let info = &admitted.info;
        let asks_for_token = info.group.is_empty() && info.resource == "serviceaccounts" && info.subresource == "token";
        asks_for_token.then(|| Self {
            project: project.clone(),
            name: name.clone(),
            credential: admitted.credential.clone(),
        })
    }

    /// Waits until the latest cut-off time has passed, so that the token works.
    pub(super) async fn wait_for_cut_off(&self, state: &GatewayState) -> ApiResult<()> {
        let authorizer = &state.context.authorizer;
        let clock = &state.deps.clock;

        for _ in 0..MAX_WAITS {
            let not_before = authorizer.cut_off_time(&self.project, &self.name).await?;
            let remaining = not_before.unwrap_or_default().since(clock.wall());
            if remaining.is_zero() {
                break;
            }
            clock.sleep(remaining.min(2 * CUT_OFF_MARGIN)).await;
        }
        Ok(())
    }

    /// Fails if the response has a token that could outlast the cut-off for its caller.
    ///
    /// A client can hold back the body of its request until that cut-off has passed, and a clock that is ahead dates
    /// the token after it.
    pub(super) async fn check(&self, state: &GatewayState, status: StatusCode, headers: &HeaderMap) -> ApiResult<()> {
        if !status.is_success() {
            return Ok(());
        }

        self.credential
            .require_unrevoked(state, &self.project, &self.name)
            .await?;

        let lead = date(headers).unwrap_or_default().since(state.deps.clock.wall());
        if lead <= MAX_CLOCK_LEAD {
            return Ok(());
        }
        let message = format!(
            "the token is withheld, because the clock of the tenant cluster's host is {} s ahead of the server's, so \
             the token could not be revoked; ask an administrator to synchronize the clocks",
            lead.as_secs()
        );
        Err(Box::new(Status::new(Reason::BadGateway, message)))
    }
}

/// Returns the time of a response on the API server's clock, which also dates its tokens.
fn date(headers: &HeaderMap) -> Option<Timestamp> {
    let time = httpdate::parse_http_date(headers.get(DATE)?.to_str().ok()?).ok()?;
    Some(Timestamp::from_millis(0).plus(time.duration_since(UNIX_EPOCH).ok()?))
}
