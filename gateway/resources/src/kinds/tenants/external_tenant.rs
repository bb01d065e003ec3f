//! The registration token of an external tenant cluster, which its `accesskey` subresource returns. Unlike an access
//! key it authenticates nothing, so the readers of the vCluster's namespace gain no access to Hanse.

use crate::context::Context;
use hanse_api::access::grantors::REGISTRATION;
use hanse_api::access::{Owner, Principal};
use hanse_api::kinds::{KindName, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::status::ApiResult;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::external::{self, is_external};
use hanse_apiserver::errors;
use hanse_state::objects::{ObjectError, Stored, retry_on_conflict};

const KIND: &KindName = &VIRTUAL_CLUSTER_INSTANCES;

/// Returns a new registration token, or `None` if the tenant cluster is not external.
pub(crate) async fn issue_token(
    context: &Context,
    caller: &Principal,
    namespace: &str,
    name: &str,
) -> Result<Option<String>, ObjectError> {
    let backend = &context.backend;
    retry_on_conflict(|| async {
        let mut tenant: Stored<VirtualClusterInstance> = context.api().within(namespace).get(name).await?;
        if !is_external(&tenant) {
            return Ok(None);
        }

        let (token, hash) = external::new_token(&tenant.metadata.uid, &backend.rng.token());
        if external::release(&tenant).is_some() {
            // From now on, the token only has to name the instance.
            return Ok(Some(token));
        }

        check_creator(&tenant, caller)?;
        let grantors = &mut tenant.status.grantors;
        grantors.set(REGISTRATION, &context.authorizer.grantor(caller).await?);

        tenant.status.registration_hash = hash;
        backend.objects.commit(vec![tenant.update()?]).await?;
        Ok(Some(token))
    })
    .await
}

/// Fails unless the caller has always owned `tenant`. The `vcluster` CLI reuses a waiting instance of the same name, so
/// a member could otherwise create one in advance, and own the vCluster that an administrator adds.
fn check_creator(tenant: &VirtualClusterInstance, caller: &Principal) -> ApiResult<()> {
    let was_transferred = tenant.status.first_owner.is_some();
    if tenant.spec.owner == Some(Owner::of(caller)) && !was_transferred {
        return Ok(());
    }
    let reason = "only its first owner can register a vCluster as this external tenant cluster; delete it, or choose \
         another name with --import-name";
    let name = &tenant.metadata.name;
    Err(errors::forbidden(KIND, name, reason))
}
