//! Connects the controller that copies the values of secrets to the gateway, which seals them and enforces limits.

use hanse_api::ApiResult;
use hanse_api::kinds::KindName;
use hanse_controller::StepCtx;
use hanse_gateway::Gateway;
use hanse_regions::audit::with_change_reason;
use hanse_secrets::SecretStore;
use hanse_state::objects::{ObjectKey, Op, StoredObject};
use serde_json::Value;

pub(crate) struct GatewaySecretStore {
    pub(crate) gateway: Gateway,
    /// Name of this server, for audit events.
    pub(crate) server: String,
}

impl SecretStore for GatewaySecretStore {
    fn unseal(&self, kind: &KindName, stored: &StoredObject) -> ApiResult<Value> {
        self.gateway.unseal(kind, stored)
    }

    fn sealed_update(&self, key: ObjectKey, object: &Value, expected: i64) -> ApiResult<Op> {
        self.gateway.sealed_update(key, object, expected)
    }

    fn for_new_values(&self, ctx: &StepCtx, key: &ObjectKey, reason: &str) -> StepCtx {
        let mut ctx = with_change_reason(ctx, &self.server, "update", key, reason);
        ctx.objects = self.gateway.within_project_limits(&ctx.objects);
        ctx
    }
}
