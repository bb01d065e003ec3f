//! Records who obtains service account tokens of a tenant cluster, so that the tokens end with that user's access.
//!
//! Responses are not parsed. A requested token is identified by its account and the time of the request, and a request
//! for Secrets counts for all tokens that are stored in their namespace.

use super::{AdmittedRequest, Credential, Upstream};
use crate::state::GatewayState;
use hanse_api::Timestamp;
use hanse_api::access::GROUP_ADMINS;
use hanse_api::access::grantors::{Grantors, Tokens};
use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES;
use hanse_api::name::{check_label, project_namespace};
use hanse_api::status::{ApiResult, Status};
use hanse_apiserver::backend::{Backend, stored_json};
use hanse_apiserver::body::Response;
use hanse_apiserver::object;
use hanse_state::objects::{ObjectError, ObjectKey, Op};
use http::HeaderMap;
use http::header::DATE;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

/// Maximum number of attempts when the tenant cluster changes concurrently.
const MAX_ATTEMPTS: usize = 10;

/// A request whose response may contain tokens.
pub(super) struct TokenRequest {
    state: Arc<GatewayState>,
    tenant: ObjectKey,
    credential: Credential,
    namespace: String,
    /// Name of the service account, or `None` in a request for Secrets.
    account: Option<String>,
    started: Timestamp,
}

impl TokenRequest {
    /// Returns `None` for any other request, and for those of global administrators.
    pub(super) fn of(state: &Arc<GatewayState>, admitted: &AdmittedRequest) -> Option<Box<Self>> {
        let (Upstream::Tenant { project, name }, info) = (&admitted.upstream, &admitted.info) else {
            return None;
        };
        let account = match (info.group.as_str(), info.resource.as_str(), info.subresource.as_str()) {
            ("", "serviceaccounts", "token") => Some(info.name.clone()),
            ("", "secrets", _) => None,
            _ => return None,
        };
        if matches!(&admitted.credential, Credential::User(grant) if grant.identity().principal.is_in(GROUP_ADMINS)) {
            return None;
        }
        Some(Box::new(Self {
            state: Arc::clone(state),
            tenant: ObjectKey::new(&VIRTUAL_CLUSTER_INSTANCES, project_namespace(project), name),
            credential: admitted.credential.clone(),
            namespace: check_label(&info.namespace)
                .map_or("*", |()| &info.namespace)
                .to_owned(),
            account,
            started: state.deps.clock.wall(),
        }))
    }

    /// Records the caller, unless the API server has rejected the request. A token passes on its own grantors.
    pub(super) async fn record(&self, response: Response) -> ApiResult<Response> {
        if response.status().as_u16() >= 300 {
            return Ok(response);
        }
        let (tokens, context, key) = (self.tokens(response.headers()), &self.state.context, &self.tenant);
        let objects = &context.backend.objects;
        let mut current = match (&self.credential, &self.account) {
            // The local replica may not have the grantors of a new token yet.
            (Credential::Token(_), Some(_)) => objects.get(key).await?,
            _ => super::get_local_first(&context.backend, key).await?,
        };
        for _ in 0..MAX_ATTEMPTS {
            let stored = current.ok_or_else(|| Status::not_found(key.kind.group, key.kind.plural, &key.name))?;
            let mut tenant = Backend::parse(&stored)?;
            let (before, mut after) = (Grantors::of(&tenant), Grantors::of(&tenant));
            let holders = match &self.credential {
                Credential::User(grant) => vec![context.authorizer.grantor(&grant.identity().principal).await?],
                Credential::Token(token) => before.of_tokens(token),
            };
            for holder in &holders {
                after.add_tokens(&tokens, holder);
            }
            if after == before {
                return Ok(response);
            }
            after.write_to(&mut tenant)?;
            object::meta_mut(&mut tenant).remove("resourceVersion");
            let update = Op::Update {
                key: key.clone(),
                value: stored_json(&tenant)?,
                expected: stored.revision,
            };
            match objects.commit(vec![update]).await {
                Ok(_) => return Ok(response),
                Err(ObjectError::PreconditionFailed { found, .. }) => current = found,
                Err(error) => return Err(error.into()),
            }
        }
        Err(Box::new(Status::conflict(key.kind.group, key.kind.plural, &key.name)))
    }

    fn tokens(&self, headers: &HeaderMap) -> Tokens {
        let Some(name) = &self.account else {
            return Tokens::InSecrets(self.namespace.clone());
        };
        let now = self.state.deps.clock.wall().as_millis();
        let (end, elapsed) = (
            date(headers).unwrap_or(now / 1000),
            (now - self.started.as_millis()).abs() / 1000,
        );
        Tokens::Requested {
            account: format!("{}/{name}", self.namespace),
            issued: (end - elapsed - 1, end),
        }
    }
}

/// Returns the Unix time of a response on the API server's clock, which also dates its tokens.
fn date(headers: &HeaderMap) -> Option<i64> {
    let time = httpdate::parse_http_date(headers.get(DATE)?.to_str().ok()?).ok()?;
    i64::try_from(time.duration_since(UNIX_EPOCH).ok()?.as_secs()).ok()
}
