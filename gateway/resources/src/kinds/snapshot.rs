//! Snapshots of tenant clusters (docs/design/0060-tenant-snapshots.md).
//!
//! A snapshot holds every Secret of its tenant cluster, so each write needs *full control* of that tenant cluster:
//! `update` on its object, and cluster-admin inside it. There is no `/status`, because the status locates the file.

use super::nodes::{find, invalid, list};
use super::project::require_active_project;
use crate::admission::{AuthzContext, KindHooks, TypedChange};
use crate::context::Context;
use crate::limits;
use async_trait::async_trait;
use hanse_api::access::{Action, CLUSTER_ADMIN, Principal, Target, decide, tenant_roles};
use hanse_api::kinds::{KindName, PROJECT_SECRETS, PROJECTS, SNAPSHOTS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::limits::MANUAL_SNAPSHOTS;
use hanse_api::name::project_of_namespace;
use hanse_api::resources::VirtualClusterInstance;
use hanse_api::resources::snapshot::{
    FINALIZER_SNAPSHOT, LABEL_TENANT_UID, Snapshot, SnapshotPhase, SnapshotSpec, SnapshotStatus, SnapshotTrigger,
};
use hanse_api::resources::virtual_cluster_instance::{definition, template_name};
use hanse_api::snapshots as rules;
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_api::tenant_config::TenantConfig;
use hanse_apiserver::backend::Backend;
use hanse_apiserver::hooks::DeletePlan;
use hanse_apiserver::kind::schema::KindSchemas;
use hanse_apiserver::kind::{Column, Kind, Subresource, cell, check, column, typed, wide_column};
use hanse_apiserver::object::{self, member_mut, meta_str};
use hanse_state::objects::Op;
use serde_json::{Value, json};

const TENANTS: &KindName = &VIRTUAL_CLUSTER_INSTANCES;
/// Stands for the name of a deleted tenant cluster, because a role that names it now means its successor.
const DELETED_NAME: &str = "?";

pub(super) struct Snapshots;

impl Kind for Snapshots {
    fn names(&self) -> &'static KindName {
        &SNAPSHOTS
    }

    fn singular(&self) -> &'static str {
        "virtualclustersnapshot"
    }

    fn description(&self) -> &'static str {
        "An encrypted copy of all objects of a tenant cluster. Creating this object takes it, and deleting the object \
         deletes its file. Both need `update` on the tenant cluster, and cluster-admin inside it."
    }

    fn example(&self) -> Value {
        json!({
            "metadata": { "name": "before-upgrade", "namespace": "p-default" },
            "spec": { "tenant": "staging", "description": "Before the upgrade of the operator" },
        })
    }

    fn short_names(&self) -> &'static [&'static str] {
        &["vcs"]
    }

    fn subresources(&self) -> &'static [Subresource] {
        &[super::snapshot_restore::CLONE]
    }

    fn has_status(&self) -> bool {
        false
    }

    fn project<'a>(&self, namespace: &'a str, _name: &'a str) -> Option<&'a str> {
        project_of_namespace(namespace)
    }

    fn schemas(&self) -> KindSchemas {
        KindSchemas::of::<SnapshotSpec, SnapshotStatus>()
    }

    fn is_served_as_stored(&self, _extended: bool) -> bool {
        true
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            column("Tenant", "Name of the tenant cluster"),
            column("Phase", "Progress"),
            column("Trigger", "Why it was taken"),
            column("Bytes", "Size of the file"),
            wide_column("Version", "Kubernetes version"),
            wide_column("Message", "Why it has failed"),
        ];
        COLUMNS
    }

    fn cells(&self, object: &Value) -> Vec<Value> {
        let phase = match object::is_terminating(object) {
            true => "Deleting".into(),
            false => cell(object, "/status/phase"),
        };
        vec![
            cell(object, "/spec/tenant"),
            phase,
            cell(object, "/status/trigger"),
            cell(object, "/status/bytes"),
            cell(object, "/status/kubernetesVersion"),
            cell(object, "/status/message"),
        ]
    }

    fn prepare_update(&self, old: &Value, new: &mut Value) {
        for field in ["tenantUID", "owner"] {
            if let Some(value) = old["spec"].get(field) {
                member_mut(new, "spec").entry(field).or_insert_with(|| value.clone());
            }
        }
        new["status"] = old["status"].clone();
        if !object::is_terminating(old) {
            set_metadata(new);
        }
    }

    fn validate(&self, object: &Value) -> Vec<Cause> {
        check(object, |new: &Snapshot| rules::validate(None, new))
    }

    fn validate_update(&self, old: &Value, new: &Value) -> Vec<Cause> {
        let old: Snapshot = typed(old).unwrap_or_default();
        check(new, |new: &Snapshot| rules::validate(Some(&old), new))
    }
}

fn set_metadata(snapshot: &mut Value) {
    object::add_finalizer(snapshot, FINALIZER_SNAPSHOT);
    let uid = snapshot["spec"]["tenantUID"].clone();
    member_mut(&mut snapshot["metadata"], "labels").insert(LABEL_TENANT_UID.into(), uid);
}

#[async_trait]
impl KindHooks for Snapshots {
    /// Binds a new snapshot to its tenant cluster.
    async fn mutate(
        &self,
        context: &Context,
        principal: &Principal,
        old: Option<&Value>,
        new: &mut Value,
    ) -> ApiResult<()> {
        // The handler reports the validation errors.
        if old.is_some() || !self.validate(new).is_empty() {
            return Ok(());
        }
        let requested = TypedChange::<Snapshot>::decode(None, new)?.new.spec;
        let (namespace, name) = (meta_str(new, "namespace"), requested.tenant.as_str());
        let authz_context = AuthzContext::new(context, principal);
        let Some((tenant, _)) = find::<Value>(&context.backend, TENANTS, namespace, name).await? else {
            require_control_of(authz_context, namespace, name, &Value::Null).await?;
            let problem = format!("there is no tenant cluster {name:?} in this project");
            return Err(invalid(&SNAPSHOTS, new, "spec.tenant", &problem));
        };
        require_tenant_control(authz_context, &tenant).await?;
        let tenant = TypedChange::<VirtualClusterInstance>::decode(None, &tenant)?.new;
        if let Some(reason) = rules::blocker(&tenant) {
            let problem = format!("cannot take a snapshot of {name:?}: {reason}");
            return Err(invalid(&SNAPSHOTS, new, "spec.tenant", &problem));
        }
        let spec = SnapshotSpec {
            tenant_uid: tenant.metadata.uid.clone(),
            owner: rules::owner_of(&tenant),
            ..requested.clone()
        };
        for (field, is_valid) in [
            (
                "spec.tenantUID",
                requested.tenant_uid.is_empty() || requested.tenant_uid == spec.tenant_uid,
            ),
            ("spec.owner", requested.owner.is_none() || requested.owner == spec.owner),
        ] {
            if !is_valid {
                return Err(invalid(
                    &SNAPSHOTS,
                    new,
                    field,
                    "it differs from the tenant cluster's; omit it",
                ));
            }
        }
        new["spec"] = json!(spec);
        new["status"] = json!(SnapshotStatus {
            bucket: TenantConfig::of(&tenant).snapshots.bucket,
            ..SnapshotStatus::default()
        });
        set_metadata(new);
        Ok(())
    }

    async fn admit_change(&self, authz_context: AuthzContext<'_>, old: Option<&Value>, new: &Value) -> ApiResult<()> {
        let existing = old.map(object::finalizers).unwrap_or_default();
        let is_foreign = |name: &&str| *name != FINALIZER_SNAPSHOT && !existing.contains(name);
        if object::finalizers(new).iter().any(is_foreign) {
            let problem = "a finalizer would block retention and the deletion of the project; remove it";
            return Err(invalid(&SNAPSHOTS, new, "metadata.finalizers", problem));
        }
        let snapshot = TypedChange::<Snapshot>::decode(None, new)?.new;
        require_control(authz_context, &snapshot).await
    }

    async fn admit_create(&self, backend: &Backend, object: &Value) -> ApiResult<Vec<Op>> {
        let mut guards = require_active_project(backend, &SNAPSHOTS, object).await?;
        let namespace = meta_str(object, "namespace");
        let revision = backend.objects.revision().await?;
        guards.push(Op::none_created_since(&SNAPSHOTS, namespace, revision));
        let project = project_of_namespace(namespace).unwrap_or_default();
        let limits = limits::load(&backend.objects, &PROJECTS, project).await;
        let max = limits?.get(&MANUAL_SNAPSHOTS);
        let mut counted: Vec<Snapshot> = list(backend, &SNAPSHOTS, Some(namespace)).await?;
        counted.retain(|other| {
            object["spec"]["tenantUID"] == other.spec.tenant_uid
                && other.status.trigger == SnapshotTrigger::Manual
                && other.status.phase != SnapshotPhase::Failed
        });
        if (counted.len() as u64) < max {
            return Ok(guards);
        }
        let reason = format!(
            "exceeded quota: {} of project {project:?}, limited: {max}; delete snapshots that are no longer needed, or \
             ask an administrator to raise the limit",
            MANUAL_SNAPSHOTS.annotation()
        );
        Err(Box::new(Status::forbidden(
            SNAPSHOTS.group,
            SNAPSHOTS.plural,
            object::name(object),
            &reason,
        )))
    }

    async fn admit_delete(
        &self,
        backend: &Backend,
        authz_context: Option<AuthzContext<'_>>,
        object: &Value,
    ) -> ApiResult<DeletePlan> {
        let (Some(authz_context), Ok(snapshot)) = (authz_context, typed::<Snapshot>(object)) else {
            return Ok(DeletePlan::default());
        };
        require_control(authz_context, &snapshot).await?;
        // If a restore starts after this check, the controller keeps the file until it has ended.
        let (namespace, name) = (meta_str(object, "namespace"), object::name(object));
        let tenants: Vec<VirtualClusterInstance> = list(backend, TENANTS, Some(namespace)).await?;
        if tenants.iter().any(|tenant| rules::is_used_by(tenant, name)) {
            let message = format!("a restore is using snapshot {name:?}; delete it when the restore has ended");
            return Err(Box::new(Status::new(Reason::Conflict, message)));
        }
        Ok(DeletePlan::default())
    }
}

/// Fails with 403 unless the caller has full control of a snapshot's tenant cluster, which may have been deleted.
pub(super) async fn require_control(authz_context: AuthzContext<'_>, snapshot: &Snapshot) -> ApiResult<()> {
    let (namespace, spec) = (
        snapshot.metadata.namespace.as_deref().unwrap_or_default(),
        &snapshot.spec,
    );
    match find::<Value>(authz_context.backend, TENANTS, namespace, &spec.tenant).await? {
        Some((tenant, _)) if meta_str(&tenant, "uid") == spec.tenant_uid => {
            require_tenant_control(authz_context, &tenant).await
        }
        _ => {
            let remains = json!({ "spec": { "owner": spec.owner } });
            require_control_of(authz_context, namespace, DELETED_NAME, &remains).await
        }
    }
}

/// Fails with 403 unless the caller has full control of a stored tenant cluster.
pub(super) async fn require_tenant_control(authz_context: AuthzContext<'_>, tenant: &Value) -> ApiResult<()> {
    require_control_of(
        authz_context,
        meta_str(tenant, "namespace"),
        object::name(tenant),
        tenant,
    )
    .await
}

async fn require_control_of(
    authz_context: AuthzContext<'_>,
    namespace: &str,
    name: &str,
    tenant: &Value,
) -> ApiResult<()> {
    let (principal, project) = (
        authz_context.principal,
        project_of_namespace(namespace).unwrap_or_default(),
    );
    let roles = Box::pin(authz_context.roles_for(project, tenant)).await;
    let api = Target::Tenant { project, name };
    let object = Target::Resource {
        group: TENANTS.group,
        resource: TENANTS.plural,
        subresource: None,
        namespace: Some(namespace),
        name: Some(name),
    };
    let allows = |verb, target: &Target<'_>| decide(principal, &Action { verb }, target, &roles).allowed;
    let is_admin = tenant_roles(principal, &api, &roles)
        .iter()
        .any(|role| role == CLUSTER_ADMIN);
    if allows("update", &object) && allows("use", &api) && is_admin {
        return Ok(());
    }
    let message = format!(
        "User {:?} cannot manage the snapshots of this tenant cluster: they hold all of its Secrets, so that needs the \
         verb \"update\" on it and the role {CLUSTER_ADMIN} inside it",
        principal.user
    );
    Err(Box::new(Status::new(Reason::Forbidden, message)))
}

/// Admits a change of a tenant cluster's `snapshots.auto`, which takes and deletes snapshots, and uses a secret.
pub(super) async fn admit_settings(authz_context: AuthzContext<'_>, old: Option<&Value>, new: &Value) -> ApiResult<()> {
    let change = Box::new(TypedChange::<VirtualClusterInstance>::decode(old, new)?);
    if definition(&change.old) == definition(&change.new) {
        return Ok(());
    }
    let [before, after] = [&change.old, &change.new].map(|tenant| TenantConfig::of(tenant).snapshots);
    if before == after {
        return Ok(());
    }
    let (namespace, has_template) = (meta_str(new, "namespace"), template_name(&change.new).is_some());
    // One template serves tenant clusters of all runtimes, so there the condition reports this.
    if let Some(reason) = rules::unsupported_reason(&change.new).filter(|_| !has_template && after.schedule.is_some()) {
        return Err(invalid(
            TENANTS,
            new,
            "spec.template.helmRelease.values[snapshots.auto]",
            reason,
        ));
    }
    if let Some(bucket) = after.bucket.as_ref().filter(|_| after.bucket != before.bucket) {
        let secret = (namespace, Some(bucket.secret_name.as_str()));
        authz_context.require("get", &PROJECT_SECRETS, None, secret).await?;
    }
    let Some(old) = old else {
        return Ok(());
    };
    // An owner to whom the template gives a weaker role must still be able to follow that template.
    let tenant = (namespace, Some(object::name(old)));
    if has_template && authz_context.require("delete", TENANTS, None, tenant).await.is_ok() {
        return Ok(());
    }
    require_tenant_control(authz_context, old).await
}

/// Plans the deletion of a ProjectSecret. The garbage collector waits for the snapshots whose files need the secret to
/// be deleted, and a user gets a warning.
pub(super) async fn admit_secret_deletion(
    backend: &Backend,
    is_by_user: bool,
    secret: &Value,
) -> ApiResult<DeletePlan> {
    let snapshots: Vec<Snapshot> = list(backend, &SNAPSHOTS, Some(meta_str(secret, "namespace"))).await?;
    let mut buckets = snapshots.iter().filter_map(|snapshot| snapshot.status.bucket.as_ref());
    let warning = buckets
        .any(|bucket| bucket.secret_name == object::name(secret))
        .then(|| {
            "snapshots use this secret; without it, they cannot be restored and their files cannot be deleted"
                .to_owned()
        });
    match warning {
        Some(message) if !is_by_user => Err(Box::new(Status::new(Reason::Conflict, message))),
        warning => Ok(DeletePlan {
            warnings: Vec::from_iter(warning),
            ..DeletePlan::default()
        }),
    }
}
