//! The registration token of an external tenant cluster, which its `accesskey` subresource returns. Unlike an access
//! key it authenticates nothing, so the readers of the vCluster's namespace gain no access to Hanse.

use super::grants::default_owner;
use crate::context::Context;
use hanse_api::access::Principal;
use hanse_api::access::grantors::{Grantors, REGISTRATION};
use hanse_api::external::{self, is_external};
use hanse_api::kinds::{KindName, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::resources::VirtualClusterInstance;
use hanse_api::resources::deletion::ANNOTATION_FIRST_OWNER;
use hanse_api::status::{ApiResult, Status};
use hanse_apiserver::backend::{Backend, stored_json};
use hanse_apiserver::object;
use hanse_state::objects::{ObjectError, ObjectKey, Op};
use serde_json::json;

const KIND: &KindName = &VIRTUAL_CLUSTER_INSTANCES;
/// Maximum number of attempts when the tenant cluster changes concurrently.
const MAX_ATTEMPTS: usize = 10;

/// Returns a new registration token, or `None` if the tenant cluster is not external.
pub(super) async fn issue_token(
    context: &Context,
    caller: &Principal,
    namespace: &str,
    name: &str,
) -> ApiResult<Option<String>> {
    let backend = &context.backend;
    for _ in 0..MAX_ATTEMPTS {
        let key = ObjectKey::new(KIND, namespace, name);
        let stored = backend.objects.get(&key).await?;
        let stored = stored.ok_or_else(|| Box::new(Status::not_found(KIND.group, KIND.plural, name)))?;
        let mut value = Backend::parse(&stored)?;
        let tenant: VirtualClusterInstance =
            hanse_api::json::decode(&value).map_err(|error| Backend::decode_error(&stored, &error))?;
        if !is_external(&tenant) {
            return Ok(None);
        }
        let (token, hash) = external::new_token(&tenant.metadata.uid, &backend.rng.token());
        if external::release(&tenant).is_some() {
            // From now on, the token only has to name the instance.
            return Ok(Some(token));
        }
        check_creator(&tenant, caller)?;
        let mut grantors = Grantors::of(&value);
        grantors.set(REGISTRATION, &context.authorizer.grantor(caller).await?);
        grantors.write_to(&mut value)?;
        object::meta_mut(&mut value).remove("resourceVersion");
        object::member_mut(&mut value, "status").insert("registrationHash".into(), hash.into());
        let update = Op::Update {
            key,
            value: stored_json(&value)?,
            expected: stored.revision,
        };
        match backend.objects.commit(vec![update]).await {
            Ok(_) => return Ok(Some(token)),
            Err(ObjectError::PreconditionFailed { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(Box::new(Status::conflict(KIND.group, KIND.plural, name)))
}

/// Fails unless the caller has always owned `tenant`. The `vcluster` CLI reuses a waiting instance of the same name, so
/// a member could otherwise create one in advance, and own the vCluster that an administrator adds.
fn check_creator(tenant: &VirtualClusterInstance, caller: &Principal) -> ApiResult<()> {
    let mut own = json!({ "spec": {} });
    default_owner(&mut own, caller);
    let was_transferred = tenant.metadata.annotations.contains_key(ANNOTATION_FIRST_OWNER);
    if serde_json::json!(tenant.spec.owner) == own["spec"]["owner"] && !was_transferred {
        return Ok(());
    }
    let reason = "only its first owner can register a vCluster as this external tenant cluster; delete it, or choose \
         another name with --import-name";
    let name = &tenant.metadata.name;
    Err(Box::new(Status::forbidden(KIND.group, KIND.plural, name, reason)))
}
