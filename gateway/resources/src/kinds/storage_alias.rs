//! Aliases of management API kinds in `storage.loft.sh/v1`, where GitOps and backup tools for vCluster Platform expect
//! them. They serve the same objects with the same rules, but requests are authorized under this group's name.

use super::cluster::Clusters;
use super::cluster_access::ClusterAccesses;
use super::cluster_role_template::ClusterRoleTemplates;
use super::project::Projects;
use super::secret;
use super::space::{SpaceInstances, SpaceTemplates};
use super::team::Teams;
use super::template::VirtualClusterTemplates;
use super::user::Users;
use super::virtual_cluster_instance::VirtualClusterInstances;
use crate::admission::{AuthzContext, KindHooks};
use crate::context::Context;
use async_trait::async_trait;
use hanse_api::access::Principal;
use hanse_api::kinds::{self, KindName, STORAGE_GROUP};
use hanse_api::status::{ApiResult, Cause};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::hooks::{Caller, DeletePlan};
use hanse_apiserver::kind::schema::KindSchemas;
use hanse_apiserver::kind::{Column, Kind, WriteInfo};
use hanse_state::objects::{ObjectKey, Op};
use serde_json::Value;

/// Alias of a kind in the storage group.
pub(super) struct StorageAlias {
    names: &'static KindName,
    inner: &'static dyn KindHooks,
}

const fn in_storage_group(names: &KindName) -> KindName {
    KindName {
        group: STORAGE_GROUP,
        ..*names
    }
}

pub(super) static CLUSTER_ACCESSES: StorageAlias = StorageAlias {
    names: &in_storage_group(&kinds::CLUSTER_ACCESSES),
    inner: &ClusterAccesses,
};
pub(super) static CLUSTER_ROLE_TEMPLATES: StorageAlias = StorageAlias {
    names: &in_storage_group(&kinds::CLUSTER_ROLE_TEMPLATES),
    inner: &ClusterRoleTemplates,
};
pub(super) static CLUSTERS: StorageAlias = StorageAlias {
    names: &in_storage_group(&kinds::CLUSTERS),
    inner: &Clusters,
};
pub(super) static PROJECTS: StorageAlias = StorageAlias {
    names: &in_storage_group(&kinds::PROJECTS),
    inner: &Projects,
};
pub(super) static SHARED_SECRETS: StorageAlias = StorageAlias {
    names: &in_storage_group(&kinds::SHARED_SECRETS),
    inner: &secret::SHARED,
};
pub(super) static SPACE_INSTANCES: StorageAlias = StorageAlias {
    names: &in_storage_group(&kinds::SPACE_INSTANCES),
    inner: &SpaceInstances,
};
pub(super) static SPACE_TEMPLATES: StorageAlias = StorageAlias {
    names: &in_storage_group(&kinds::SPACE_TEMPLATES),
    inner: &SpaceTemplates,
};
pub(super) static TEAMS: StorageAlias = StorageAlias {
    names: &in_storage_group(&kinds::TEAMS),
    inner: &Teams,
};
pub(super) static USERS: StorageAlias = StorageAlias {
    names: &in_storage_group(&kinds::USERS),
    inner: &Users,
};
pub(super) static VIRTUAL_CLUSTER_INSTANCES: StorageAlias = StorageAlias {
    names: &in_storage_group(&kinds::VIRTUAL_CLUSTER_INSTANCES),
    inner: &VirtualClusterInstances,
};
pub(super) static VIRTUAL_CLUSTER_TEMPLATES: StorageAlias = StorageAlias {
    names: &in_storage_group(&kinds::VIRTUAL_CLUSTER_TEMPLATES),
    inner: &VirtualClusterTemplates,
};

impl Kind for StorageAlias {
    fn names(&self) -> &'static KindName {
        self.names
    }

    fn singular(&self) -> &'static str {
        self.inner.singular()
    }

    fn description(&self) -> &'static str {
        "An alias of the kind with the same name in `management.loft.sh/v1`, for GitOps tools."
    }

    fn verbs(&self) -> &'static [&'static str] {
        self.inner.verbs()
    }

    fn has_status(&self) -> bool {
        self.inner.has_status()
    }

    fn schemas(&self) -> KindSchemas {
        self.inner.schemas()
    }

    fn has_extra_fields(&self) -> bool {
        self.inner.has_extra_fields()
    }

    fn columns(&self) -> &'static [Column] {
        self.inner.columns()
    }

    fn cells(&self, object: &Value) -> Vec<Value> {
        self.inner.cells(object)
    }

    fn is_alias(&self) -> bool {
        true
    }

    fn stored_as(&self) -> &'static KindName {
        self.inner.stored_as()
    }

    fn key(&self, namespace: &str, name: &str) -> Option<ObjectKey> {
        self.inner.key(namespace, name)
    }

    fn secret_field(&self) -> Option<&'static str> {
        self.inner.secret_field()
    }

    fn present(&self, object: Value) -> Value {
        self.inner.present(object)
    }

    fn redact(&self, object: &mut Value) {
        self.inner.redact(object);
    }

    fn prepare(&self, object: &mut Value, caller: &Principal) {
        self.inner.prepare(object, caller);
    }

    fn prepare_update(&self, old: &Value, new: &mut Value) {
        self.inner.prepare_update(old, new);
    }

    fn warnings(&self, old: &Value, new: &Value) -> Vec<String> {
        self.inner.warnings(old, new)
    }

    fn apply_commands(&self, old: &Value, new: &mut Value, write: WriteInfo<'_>) -> Vec<Cause> {
        self.inner.apply_commands(old, new, write)
    }

    fn validate(&self, object: &Value) -> Vec<Cause> {
        self.inner.validate(object)
    }

    fn validate_update(&self, old: &Value, new: &Value) -> Vec<Cause> {
        self.inner.validate_update(old, new)
    }
}

#[async_trait]
impl KindHooks for StorageAlias {
    async fn mutate(
        &self,
        context: &Context,
        principal: &Principal,
        old: Option<&Value>,
        new: &mut Value,
    ) -> ApiResult<()> {
        self.inner.mutate(context, principal, old, new).await
    }

    async fn admit_change(&self, authz_context: AuthzContext<'_>, old: Option<&Value>, new: &Value) -> ApiResult<()> {
        self.inner.admit_change(authz_context, old, new).await
    }

    async fn admit_create(&self, backend: &Backend, object: &Value) -> ApiResult<Vec<Op>> {
        self.inner.admit_create(backend, object).await
    }

    async fn admit_delete(
        &self,
        backend: &Backend,
        authz_context: Option<AuthzContext<'_>>,
        object: &Value,
    ) -> ApiResult<DeletePlan> {
        self.inner.admit_delete(backend, authz_context, object).await
    }

    async fn custom_delete(&self, context: &Context, object: &Value) -> ApiResult<bool> {
        self.inner.custom_delete(context, object).await
    }

    async fn decorate(&self, context: &Context, caller: Caller<'_>, objects: &mut [Value]) {
        self.inner.decorate(context, caller, objects).await;
    }
}
