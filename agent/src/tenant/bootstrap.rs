//! Objects that the agent creates in every tenant cluster: the admin bindings and the default service account.

use futures::future::{join_all, try_join, try_join_all};
use hanse_api::access::{CLUSTER_ADMIN, GROUP_TENANT_ADMINS, GROUP_TENANT_ROLE_PREFIX, TENANT_ROLES};
use k8s_openapi::api::core::v1::ServiceAccount;
use k8s_openapi::api::rbac::v1::{ClusterRoleBinding, RoleRef, Subject};
use kube::api::{ObjectMeta, PostParams};
use kube::{Api, Client};

/// Returns true if `error` reports that the object already exists.
fn is_already_exists(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if status.code == 409)
}

/// Binds the built-in groups to which the gateway maps its callers. The number of bindings does not depend on the
/// number of users.
pub(super) async fn bind_admins(client: &Client) -> Result<(), kube::Error> {
    let mut writes = vec![bind(client, GROUP_TENANT_ADMINS.to_owned(), CLUSTER_ADMIN)];
    for role in TENANT_ROLES {
        writes.push(bind(client, format!("{GROUP_TENANT_ROLE_PREFIX}{role}"), role));
    }
    join_all(writes).await.into_iter().collect()
}

/// Returns true if all objects of this module exist, as they do after the first start. Unlike an attempt to create
/// them, this writes nothing to the store and calls none of the tenant's webhooks.
pub(super) async fn is_complete(client: &Client) -> bool {
    let bindings: Api<ClusterRoleBinding> = Api::all(client.clone());
    let accounts: Api<ServiceAccount> = Api::namespaced(client.clone(), "default");
    let mut groups = vec![GROUP_TENANT_ADMINS.to_owned()];
    for role in TENANT_ROLES {
        groups.push(format!("{GROUP_TENANT_ROLE_PREFIX}{role}"));
    }
    let mut lookups = Vec::new();
    for group in &groups {
        lookups.push(bindings.get(group));
    }
    try_join(try_join_all(lookups), accounts.get("default")).await.is_ok()
}

async fn bind(client: &Client, group: String, role: &str) -> Result<(), kube::Error> {
    create_if_absent(&Api::all(client.clone()), &binding(&group, role)).await
}

/// Builds a binding of `group` to `role`, named after the group.
pub(super) fn binding(group: &str, role: &str) -> ClusterRoleBinding {
    ClusterRoleBinding {
        metadata: ObjectMeta {
            name: Some(group.into()),
            ..ObjectMeta::default()
        },
        role_ref: RoleRef {
            api_group: Some("rbac.authorization.k8s.io".into()),
            kind: "ClusterRole".into(),
            name: role.into(),
        },
        subjects: Some(vec![Subject {
            api_group: Some("rbac.authorization.k8s.io".into()),
            kind: "Group".into(),
            name: group.into(),
            namespace: None,
        }]),
    }
}

/// Creates the default service account. The controller manager would do so a few seconds later, but pods would be
/// rejected until then.
pub(super) async fn create_default_service_account(client: &Client) -> Result<(), kube::Error> {
    let account = ServiceAccount {
        metadata: ObjectMeta {
            name: Some("default".into()),
            ..ObjectMeta::default()
        },
        ..ServiceAccount::default()
    };
    create_if_absent(&Api::namespaced(client.clone(), "default"), &account).await
}

/// Creates `object` unless it already exists.
pub(super) async fn create_if_absent<K>(api: &Api<K>, object: &K) -> Result<(), kube::Error>
where
    K: Clone + std::fmt::Debug + serde::Serialize + serde::de::DeserializeOwned,
{
    match api.create(&PostParams::default(), object).await {
        Err(error) if !is_already_exists(&error) => Err(error),
        _exists => Ok(()),
    }
}
