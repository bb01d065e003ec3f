//! Records who can get a client certificate of a tenant cluster without a request through the proxy. Its host name
//! closes when one of them loses access (docs/guides/host-names.md#lock-out-a-former-member).

use crate::admission::AuthzContext;
use hanse_api::access::grantors::{Grantors, MACHINE, Tokens};
use hanse_api::access::{GROUP_ADMINS, Owner};
use hanse_api::kinds::{APP_INSTANCES, KindName, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::status::ApiResult;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_apiserver::backend::Backend;
use hanse_state::objects::{ObjectError, Op};
use serde_json::Value;

/// Fields in the `spec` of a tenant cluster or an app instance that decide what runs in the tenant cluster.
const CONTENT: [&str; 3] = ["template", "templateRef", "parameters"];

/// Adds the holders that result from a write: a former owner, and the author of a definition or an app.
pub(super) async fn record_write(
    authz: AuthzContext<'_>,
    kind: &KindName,
    [old, new]: [&Value; 2],
    grantors: &mut Grantors,
) -> ApiResult<()> {
    let is_tenant = *kind == VIRTUAL_CLUSTER_INSTANCES;
    if !is_tenant && *kind != APP_INSTANCES {
        return Ok(());
    }

    let owner = |object: &Value| hanse_api::json::decode::<Owner>(object.pointer("/spec/owner")?).ok();
    if is_tenant && let Some(former) = owner(old).filter(|former| owner(new).as_ref() != Some(former)) {
        if !former.user.is_empty() {
            let user = authz.authorizer.former_owner(Owner::user(&former.user)).await?;
            grantors.add_tokens(&Tokens::Certificates, &user);
        }
        grantors.add_tokens(&Tokens::Certificates, &authz.authorizer.former_owner(former).await?);
    }

    // The current owner counts without a record.
    let is_owner = is_tenant && owner(new) == Some(Owner::user(&authz.principal.user));
    let is_author = CONTENT.iter().any(|field| old["spec"][field] != new["spec"][field]);
    if is_author && !is_owner && !authz.principal.is_in(GROUP_ADMINS) {
        grantors.add_tokens(&Tokens::Certificates, &authz.authorizer.grantor(authz.principal).await?);
    }
    Ok(())
}

/// Returns a write that copies the holders `recorded` for a machine or an app instance to its tenant cluster `name`.
/// A certificate outlasts its source.
pub(crate) async fn copy_to_tenant(
    backend: &Backend,
    recorded: &Grantors,
    namespace: &str,
    name: &str,
) -> Result<Option<Op>, ObjectError> {
    let mut holders = recorded.of_credentials();
    holders.extend(recorded.get(MACHINE));
    if holders.is_empty() {
        return Ok(None);
    }

    let tenants = backend.objects.api::<VirtualClusterInstance>();
    let mut tenant = tenants.within(namespace).get(name).await?;
    let mut after = tenant.status.grantors.clone();
    for holder in holders {
        after.add_tokens(&Tokens::Certificates, holder);
    }
    if after == tenant.status.grantors {
        return Ok(None);
    }

    after.check_size()?;
    tenant.status.grantors = after;
    Ok(Some(tenant.update()?))
}
