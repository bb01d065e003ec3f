//! Connects the generic API server to the hooks of each kind.

use super::access::{grants, members};
use super::hooks_of;
use crate::adapter::KindHooks;
use crate::admission::{AuthzContext, Written};
use crate::context::Context;
use crate::limits;
use async_trait::async_trait;
use hanse_api::access::Principal;
use hanse_api::kinds::{SNAPSHOTS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::status::ApiResult;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_apiserver::errors::{require_valid, unknown_path};
use hanse_apiserver::hooks::{Caller, DeletePlan, Hooks, Statuses};
use hanse_apiserver::kind::{Kind, typed};
use hanse_apiserver::object;
use hanse_apiserver::server::ApiServer;
use hanse_state::objects::Op;
use serde_json::Value;
use std::sync::Arc;

/// Returns the API server for the management API.
pub(crate) fn api_server(context: &Context) -> ApiServer {
    ApiServer {
        backend: context.backend.clone(),
        access: context.authorizer.clone(),
        hooks: Arc::new(context.clone()),
        caches: Arc::clone(&context.caches),
    }
}

fn hooks(kind: &dyn Kind) -> ApiResult<&'static dyn KindHooks> {
    hooks_of(kind.names()).ok_or_else(unknown_path)
}

/// Returns true if a write restores a deleted tenant cluster. Only the server creates an object with a status.
fn is_undelete(kind: &dyn Kind, written: Written<'_>) -> bool {
    *kind.stored_as() == VIRTUAL_CLUSTER_INSTANCES
        && !written.is_update()
        && typed::<VirtualClusterInstance>(written.new).is_ok_and(|tenant| tenant.status.deletion.restores > 0)
}

/// Rejects the unknown annotations that a write adds. Mutation has removed those that are only inputs.
fn admit_annotations(kind: &dyn Kind, written: Written<'_>) -> ApiResult<()> {
    let stored = object::annotations(written.old.unwrap_or(&Value::Null));
    let all = object::annotations(written.new).as_object().into_iter().flatten();
    let added = all
        .filter(|(key, value)| stored.get(key) != Some(value))
        .map(|(key, value)| (key.clone(), value.as_str().unwrap_or_default().to_owned()));

    let errors = hanse_api::annotations::validate(kind.stored_as(), &added.collect());
    require_valid(kind.names(), object::name(written.new), errors)
}

#[async_trait]
impl Hooks for Context {
    async fn mutate(
        &self,
        kind: &dyn Kind,
        principal: &Principal,
        old: Option<&Value>,
        new: &mut Value,
    ) -> ApiResult<()> {
        let authz = AuthzContext::new(self, principal);
        hooks(kind)?.mutate(authz, old, new).await?;
        grants::record_grantors(authz, kind.stored_as(), old, new).await
    }

    async fn run_command(
        &self,
        kind: &dyn Kind,
        principal: &Principal,
        name: &str,
        body: &Value,
        object: &mut Value,
    ) -> ApiResult<()> {
        let command = hooks(kind)?.command(name).ok_or_else(unknown_path)?;
        let authz = AuthzContext::new(self, principal);
        command.run(authz, kind.stored_as(), body, object).await
    }

    async fn admit_change(
        &self,
        kind: &dyn Kind,
        principal: &Principal,
        old: Option<&Value>,
        new: &Value,
    ) -> ApiResult<()> {
        let authz = AuthzContext::new(self, principal);
        let written = Written { old, new };
        admit_annotations(kind, written)?;
        limits::admit_change(authz, kind.stored_as(), written).await?;
        hooks(kind)?.admit_change(authz, written).await?;

        // The server copies the owner of a snapshot, and the owner and shares of an undeleted tenant cluster.
        if *kind.stored_as() == SNAPSHOTS || is_undelete(kind, written) {
            return Ok(());
        }
        grants::admit_owner(authz, written).await?;
        members::admit_subjects(authz, kind.stored_as(), written).await
    }

    async fn admit_create(&self, kind: &dyn Kind, object: &Value) -> ApiResult<Vec<Op>> {
        hooks(kind)?.admit_create(&self.backend, object).await
    }

    async fn warnings(&self, kind: &dyn Kind, old: Option<&Value>, new: &Value) -> Vec<String> {
        let Ok(hooks) = hooks(kind) else { return Vec::new() };
        [
            hooks.warnings(&self.backend, old, new).await,
            self.replace_warnings(Vec::new()),
        ]
        .concat()
    }

    async fn admit_delete(
        &self,
        kind: &dyn Kind,
        principal: Option<&Principal>,
        object: &Value,
    ) -> ApiResult<DeletePlan> {
        let authz = principal.map(|principal| AuthzContext::new(self, principal));
        limits::admit_delete(authz, kind.stored_as(), object).await?;
        hooks(kind)?.admit_delete(&self.backend, authz, object).await
    }

    async fn custom_delete(&self, kind: &dyn Kind, object: &Value) -> ApiResult<bool> {
        hooks(kind)?.custom_delete(self, object).await
    }

    async fn decorate(&self, kind: &dyn Kind, caller: Caller<'_>, objects: &mut [Value]) {
        if let Some(hooks) = hooks_of(kind.names()) {
            hooks.decorate(self, caller, objects).await;
        }
    }

    async fn sample_statuses(&self, kind: &dyn Kind) -> Statuses {
        match hooks_of(kind.names()) {
            Some(hooks) => hooks.sample_statuses(self).await,
            None => Statuses::new(),
        }
    }
}
