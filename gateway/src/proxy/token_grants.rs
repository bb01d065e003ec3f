//! Records who obtains tokens or certificates of a tenant cluster, so that they end with that user's access.
//!
//! Responses are not parsed. A requested token is identified by its account and the time of the request, and a request
//! for Secrets counts for all tokens that are stored in their namespace. Any write or session counts for certificates,
//! because a workload can obtain one without the gateway.

use super::{AdmittedRequest, Credential, Upstream};
use crate::state::GatewayState;
use hanse_api::Timestamp;
use hanse_api::access::GROUP_ADMINS;
use hanse_api::access::grantors::{MACHINE, Tokens};
use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES;
use hanse_api::name::{check_label, project_namespace, project_of_namespace};
use hanse_api::status::ApiResult;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_apiserver::body::Response;
use hanse_state::objects::{ObjectError, ObjectKey, Objects, Stored, retry_on_conflict};
use http::HeaderMap;
use http::header::DATE;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

/// A request whose response may contain tokens.
pub(super) struct TokenRequest {
    state: Arc<GatewayState>,
    tenant: ObjectKey,
    credential: Credential,
    /// What the response may contain, without the time of issue.
    tokens: Tokens,
    started: Timestamp,
}

impl TokenRequest {
    /// Returns `None` for any other request, and for those of global administrators.
    pub(super) fn of(state: &Arc<GatewayState>, admitted: &AdmittedRequest) -> Option<Box<Self>> {
        let (Upstream::Tenant { project, name }, info) = (&admitted.upstream, &admitted.info) else {
            return None;
        };

        let namespace = || check_label(&info.namespace).map_or("*", |()| &info.namespace);
        let is_write = |verb: &&str| matches!(*verb, "create" | "update" | "patch");
        let tokens = match (info.group.as_str(), info.resource.as_str(), info.subresource.as_str()) {
            ("", "serviceaccounts", "token") => Tokens::Requested {
                account: format!("{}/{}", namespace(), info.name),
                issued: (0, 0),
            },
            ("", "secrets", _) => Tokens::InSecrets(namespace().to_owned()),
            ("authentication.k8s.io" | "authorization.k8s.io", ..) => return None,
            // The holder of a token has been recorded for it.
            _ if matches!(admitted.credential, Credential::Token(_)) => return None,
            _ if info.verbs().iter().any(is_write) => Tokens::Certificates,
            _ => return None,
        };

        if matches!(&admitted.credential, Credential::User(grant) if grant.identity().principal.is_in(GROUP_ADMINS)) {
            return None;
        }
        Some(Box::new(Self {
            state: Arc::clone(state),
            tenant: ObjectKey::new(&VIRTUAL_CLUSTER_INSTANCES, project_namespace(project), name),
            credential: admitted.credential.clone(),
            tokens,
            started: state.deps.clock.wall(),
        }))
    }

    /// Records the caller, unless the API server has rejected the request. A token passes on its own grantors.
    pub(super) async fn record(&self, response: Response) -> ApiResult<Response> {
        if response.status().as_u16() >= 300 {
            return Ok(response);
        }

        let tokens = self.tokens(response.headers());
        let ObjectKey { namespace, name, .. } = &self.tenant;
        let project = project_of_namespace(namespace).unwrap_or_default();
        let objects = &self.state.delegations().registry_of(project, name).await;
        let tenants = || objects.api().within(namespace);

        // The local replica may not have the grantors of a new token yet.
        let passes_on = matches!(
            (&self.credential, &tokens),
            (Credential::Token(_), Tokens::Requested { .. })
        );
        if !passes_on && let Some(tenant) = tenants().local().get_opt(name).await? {
            match self.record_in(objects, tenant, &tokens).await {
                Err(ObjectError::PreconditionFailed { .. }) => {}
                result => return Ok(result.map(|()| response)?),
            }
        }

        retry_on_conflict(|| async { self.record_in(objects, tenants().get(name).await?, &tokens).await }).await?;
        Ok(response)
    }

    async fn record_in(
        &self,
        objects: &Objects,
        mut tenant: Stored<VirtualClusterInstance>,
        tokens: &Tokens,
    ) -> Result<(), ObjectError> {
        // A region's last copy may precede a write that follows the recall.
        let delegation = tenant.status.store.delegation;
        let is_recalled = delegation.is_some_and(|delegation| delegation.recalled_at.is_some());
        let management = self.state.delegations().registry(None);
        let objects = if is_recalled {
            tenant = management
                .api()
                .within(&self.tenant.namespace)
                .get(&self.tenant.name)
                .await?;
            &management
        } else {
            objects
        };

        let context = &self.state.context;
        let before = &tenant.status.grantors;
        let mut after = before.clone();
        let holders = match &self.credential {
            Credential::User(grant) => vec![context.authorizer.grantor(&grant.identity().principal).await?],
            Credential::Token(token) => {
                // The other registry may have holders of the token that have not been copied yet.
                if tenant.status.store.delegation.is_some() {
                    after.add_exchange(&token.grant, tokens);
                }
                let project = project_of_namespace(&self.tenant.namespace).unwrap_or_default();
                let machine = context.authorizer.machine_of(project, &self.tenant.name, token).await?;
                let root = machine.and_then(|claim| claim.status.grantors.get(MACHINE).cloned());
                before.of_tokens(&token.grant).into_iter().chain(root).collect()
            }
        };
        for holder in &holders {
            after.add_tokens(tokens, holder);
        }

        if after == *before {
            return Ok(());
        }
        after.check_size()?;

        let is_regional = !Arc::ptr_eq(objects.store(), management.store());
        if is_regional {
            let added = after.added_since(before);
            tenant.status.unreported_holders.add_holders(&added);
        }
        tenant.status.grantors = after;
        objects.commit(vec![tenant.update()?]).await?;
        Ok(())
    }

    fn tokens(&self, headers: &HeaderMap) -> Tokens {
        let Tokens::Requested { account, .. } = &self.tokens else {
            return self.tokens.clone();
        };
        let now = self.state.deps.clock.wall().as_millis();
        let end = date(headers).unwrap_or(now / 1000);
        let elapsed = (now - self.started.as_millis()).abs() / 1000;
        Tokens::Requested {
            account: account.clone(),
            issued: (end - elapsed - 1, end),
        }
    }
}

/// Returns the Unix time of a response on the API server's clock, which also dates its tokens.
fn date(headers: &HeaderMap) -> Option<i64> {
    let time = httpdate::parse_http_date(headers.get(DATE)?.to_str().ok()?).ok()?;
    i64::try_from(time.duration_since(UNIX_EPOCH).ok()?.as_secs()).ok()
}
