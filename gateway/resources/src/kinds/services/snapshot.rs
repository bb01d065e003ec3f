//! Snapshots of tenant clusters (docs/design/backups.md#snapshots).
//!
//! A snapshot holds every Secret of its tenant cluster, so each write needs *full control* of that tenant cluster:
//! `update` on its object, and cluster-admin inside it. There is no `/status`, because the status locates the file.

use crate::admission::{AuthzContext, Change, TypedKind, add_finalizer, added, find};
use crate::columns::{Column, cell, cell_if_set, column, wide_column};
use crate::kinds::access::project::require_active_project;
use crate::limits;
use async_trait::async_trait;
use hanse_api::access::limits::MANUAL_SNAPSHOTS;
use hanse_api::access::{Action, CLUSTER_ADMIN, Principal, Project, ProjectSecret, Target, decide, tenant_roles};
use hanse_api::fleet::residency::OWN_BUCKET_PROBLEM;
use hanse_api::kinds::{KindName, PROJECT_SECRETS, PROJECTS, SNAPSHOTS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::name::project_of_namespace;
use hanse_api::services::namespace_restore;
use hanse_api::services::snapshot::{
    FINALIZER_SNAPSHOT, LABEL_TENANT_UID, Snapshot, SnapshotPhase, SnapshotStatus, SnapshotTrigger,
};
use hanse_api::services::snapshot_rules as rules;
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::config::TenantConfig;
use hanse_api::tenants::virtual_cluster_instance::{definition, template_name};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::errors;
use hanse_apiserver::hooks::DeletePlan;
use hanse_apiserver::kind::{KindInfo, Listing, Subresource};
use hanse_ledger::{Class, Scope, reserve_one};
use hanse_state::objects::{ObjectError, Op};
use serde_json::{Value, json};

const TENANTS: &KindName = &VIRTUAL_CLUSTER_INSTANCES;
/// Stands for the name of a deleted tenant cluster, because a role that names it now means its successor.
const DELETED_NAME: &str = "?";
/// Discovery information of the `restore` subresource of a tenant cluster, which `snapshot_restore` serves.
pub(crate) const RESTORE: Subresource = Subresource {
    name: "restore",
    kind: "RestoreRequest",
    verbs: &["create"],
    description: "Replaces the objects of this tenant cluster with those in `snapshot`, by default the latest, or \
         with those at the time `at`, which must be in `status.history`. It saves the current ones first, unless \
         `skipSafetySnapshot` is true. With `into`, it creates a clone of that name instead. It requires `update`, \
         and cluster-admin inside. `status.restore` shows the progress. If it can lose volumes or running work, \
         `confirmLoss` must have the code from the refusal.",
};
/// Discovery information of a subresource of a tenant cluster that the gateway serves, because it needs the proxy.
pub(crate) const NAMESPACE_RESTORE: Subresource = Subresource {
    name: namespace_restore::SUBRESOURCE,
    kind: namespace_restore::KIND,
    verbs: &["create"],
    description: "Creates the missing objects of `namespace` as they were in `snapshot` or at the time `at`, while \
         this tenant cluster runs. With `overwrite`, it also replaces those that differ. It requires `get`, and has \
         the caller's permissions inside. The response lists the `objects`, each with its `outcome`. `dryRun=All` \
         previews it.",
};
/// Discovery information of the `restore` subresource of a snapshot.
const CLONE: Subresource = Subresource {
    description: "Creates the tenant cluster `into` from this snapshot, or from the time `at` in its \
         `status.changes`, even if the original was deleted.",
    ..RESTORE
};

pub(crate) struct Snapshots;

#[async_trait]
impl TypedKind for Snapshots {
    type Object = Snapshot;

    const INFO: KindInfo = KindInfo {
        description: "An encrypted copy of all objects of a tenant cluster. Creating this object takes it, and \
            deleting the object deletes its file. Both need `update` on the tenant cluster, and cluster-admin inside \
            it.",
        example: || {
            json!({
                "metadata": { "name": "before-upgrade", "namespace": "p-default" },
                "spec": { "tenant": "staging", "description": "Before the upgrade of the operator" },
            })
        },
        short_names: &["vcs"],
        subresources: &[CLONE],
        listing: Listing::Copied,
        ..KindInfo::of::<Self::Object>(&SNAPSHOTS)
    };
    const COLUMNS: &[Column<Self::Object>] = &[
        column("Tenant", "Name of the tenant cluster", |snapshot| {
            cell(&snapshot.spec.tenant)
        }),
        column("Phase", "Progress", |snapshot| {
            match snapshot.metadata.deletion_timestamp {
                Some(_) => "Deleting".to_owned(),
                None => cell(snapshot.status.phase),
            }
        }),
        column("Trigger", "Why it was taken", |snapshot| cell(snapshot.status.trigger)),
        column("Bytes", "Size of the file", |snapshot| {
            cell_if_set(snapshot.status.bytes)
        }),
        wide_column("Version", "Kubernetes version", |snapshot| {
            cell(&snapshot.status.kubernetes_version)
        }),
        wide_column("Message", "Why it has failed", |snapshot| {
            cell(&snapshot.status.message)
        }),
    ];
    const KEPT_FIELDS: &[&str] = &["tenantUID", "owner"];

    fn defaults(_name: &str) -> Value {
        json!({ "status": SnapshotStatus::default() })
    }

    fn prepare(old: Option<&Snapshot>, new: &mut Snapshot, _caller: &Principal) {
        if old.is_some() && new.metadata.deletion_timestamp.is_none() {
            set_metadata(new);
        }
    }

    fn validate(old: Option<&Snapshot>, new: &Snapshot) -> Vec<Cause> {
        rules::validate(old, new)
    }

    /// Binds a new snapshot to its tenant cluster.
    async fn mutate(authz: AuthzContext<'_>, old: Option<&Snapshot>, new: &mut Snapshot) -> ApiResult<()> {
        // The handler reports the validation errors.
        if old.is_some() || !rules::validate(None, new).is_empty() {
            return Ok(());
        }

        let namespace = new.namespace();
        let name = new.spec.tenant.as_str();
        let reject = |field: &str, problem: &str| Err(errors::invalid_field(&SNAPSHOTS, new.name(), field, problem));
        let tenants = authz.backend.objects.api::<VirtualClusterInstance>().within(namespace);
        let Some(tenant) = find(tenants, name).await? else {
            require_control_of(authz, namespace, name, &Value::Null).await?;
            return reject(
                "spec.tenant",
                &format!("there is no tenant cluster {name:?} in this project"),
            );
        };
        require_tenant_control(authz, &tenant).await?;

        if let Some(reason) = rules::blocker(&tenant) {
            return reject("spec.tenant", &format!("cannot take a snapshot of {name:?}: {reason}"));
        }

        let owner = rules::owner_of(&tenant);
        let problem = "it differs from the tenant cluster's; omit it";
        if !new.spec.tenant_uid.is_empty() && new.spec.tenant_uid != tenant.metadata.uid {
            return reject("spec.tenantUID", problem);
        }
        if new.spec.owner.is_some() && new.spec.owner != owner {
            return reject("spec.owner", problem);
        }

        new.spec.owner = owner;
        new.spec.tenant_uid.clone_from(&tenant.metadata.uid);
        new.status.bucket = TenantConfig::of(&tenant).snapshots.bucket;
        set_metadata(new);
        Ok(())
    }

    async fn admit_change(authz: AuthzContext<'_>, change: Change<'_, Snapshot>) -> ApiResult<()> {
        let Change { old, new, .. } = change;
        let finalizers = added(&old.metadata.finalizers, &new.metadata.finalizers);
        if finalizers.into_iter().any(|name| name != FINALIZER_SNAPSHOT) {
            let problem = "a finalizer would block retention and the deletion of the project; remove it";
            return Err(errors::invalid_field(
                &SNAPSHOTS,
                new.name(),
                "metadata.finalizers",
                problem,
            ));
        }
        require_control(authz, new).await
    }

    async fn admit_create(backend: &Backend, new: &Snapshot) -> ApiResult<Vec<Op>> {
        let mut guards = require_active_project(backend, &SNAPSHOTS, new.namespace(), new.name()).await?;
        let namespace = new.namespace();
        let revision = backend.objects.revision().await?;

        let project = project_of_namespace(namespace).unwrap_or_default();
        let max = limits::load(&backend.objects, &PROJECTS, project)
            .await?
            .get(&MANUAL_SNAPSHOTS);

        let snapshots = backend.objects.api::<Snapshot>().within(namespace);
        let counted = snapshots.select(|other| {
            new.spec.tenant_uid == other.spec.tenant_uid
                && other.status.trigger == SnapshotTrigger::Manual
                && other.status.phase != SnapshotPhase::Failed
        });
        let scope = Scope::hashed(
            Class::Objects,
            &format!("snapshots/{namespace}/{}", new.spec.tenant_uid),
        );
        if let Some(reservation) = reserve_one(scope, revision, counted.await?.len(), max) {
            guards.extend(reservation);
            return Ok(guards);
        }

        let reason = format!(
            "exceeded quota: {} of project {project:?}, limited: {max}; delete snapshots that are no longer needed, or \
             ask an administrator to raise the limit",
            MANUAL_SNAPSHOTS.field()
        );
        Err(errors::forbidden(&SNAPSHOTS, new.name(), &reason))
    }

    async fn admit_delete(
        backend: &Backend,
        authz: Option<AuthzContext<'_>>,
        object: &Snapshot,
    ) -> ApiResult<DeletePlan> {
        let Some(authz) = authz else {
            return Ok(DeletePlan::default());
        };
        require_control(authz, object).await?;

        // If a restore starts after this check, the controller keeps the file until it has ended.
        let namespace = object.namespace();
        let name = object.name();
        let tenants = backend.objects.api::<VirtualClusterInstance>().within(namespace);
        let users = tenants.select(|tenant| rules::is_used_by(tenant, name)).await?;
        if !users.is_empty() {
            let message = format!("a restore is using snapshot {name:?}; delete it when the restore has ended");
            return Err(Box::new(Status::new(Reason::Conflict, message)));
        }
        Ok(DeletePlan::default())
    }
}

fn set_metadata(snapshot: &mut Snapshot) {
    add_finalizer(&mut snapshot.metadata, FINALIZER_SNAPSHOT);
    let uid = snapshot.spec.tenant_uid.clone();
    snapshot.metadata.labels.insert(LABEL_TENANT_UID.into(), uid);
}

/// Fails with 403 unless the caller has full control of a snapshot's tenant cluster, which may have been deleted.
pub(crate) async fn require_control(authz: AuthzContext<'_>, snapshot: &Snapshot) -> ApiResult<()> {
    let namespace = snapshot.namespace();
    let spec = &snapshot.spec;
    let tenants = authz.backend.objects.api::<VirtualClusterInstance>().within(namespace);
    match find(tenants, &spec.tenant).await {
        Ok(Some(tenant)) if tenant.metadata.uid == spec.tenant_uid => require_tenant_control(authz, &tenant).await,
        // A tenant cluster that cannot be decoded grants nothing.
        Err(ObjectError::Json { .. }) => require_control_of(authz, namespace, DELETED_NAME, &Value::Null).await,
        Err(error) => Err(error.into()),
        Ok(_) => {
            let remains = json!({ "spec": { "owner": spec.owner } });
            require_control_of(authz, namespace, DELETED_NAME, &remains).await
        }
    }
}

/// Fails with 403 unless the caller has full control of a stored tenant cluster.
pub(crate) async fn require_tenant_control(authz: AuthzContext<'_>, tenant: &VirtualClusterInstance) -> ApiResult<()> {
    require_control_of(authz, tenant.namespace(), tenant.name(), &json!(tenant)).await
}

async fn require_control_of(authz: AuthzContext<'_>, namespace: &str, name: &str, tenant: &Value) -> ApiResult<()> {
    let principal = authz.principal;
    let project = project_of_namespace(namespace).unwrap_or_default();
    let roles = Box::pin(authz.roles_for(project, tenant)).await;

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
        "User {:?} cannot manage the snapshots of this tenant cluster, or unblock it: both bypass its RBAC, so they need \
         the verb \"update\" on it and the role {CLUSTER_ADMIN} inside it",
        principal.user
    );
    Err(Box::new(Status::new(Reason::Forbidden, message)))
}

/// Admits a change of a tenant cluster's `snapshots.auto`, which takes and deletes snapshots, and uses a secret.
pub(crate) async fn admit_settings(
    authz: AuthzContext<'_>,
    old: Option<&VirtualClusterInstance>,
    new: &VirtualClusterInstance,
) -> ApiResult<()> {
    let is_unchanged = match old {
        Some(old) => definition(old) == definition(new),
        None => definition(new).is_empty(),
    };
    if is_unchanged {
        return Ok(());
    }

    let before = old.map(TenantConfig::of).unwrap_or_default().snapshots;
    let after = TenantConfig::of(new).snapshots;
    if before == after {
        return Ok(());
    }

    let namespace = new.namespace();
    let has_template = template_name(new).is_some();
    // One template serves tenant clusters of all runtimes, so there the condition reports this.
    if !has_template
        && after.schedule.is_some()
        && let Some(reason) = rules::unsupported_reason(new)
    {
        let field = "spec.template.helmRelease.values[snapshots.auto]";
        return Err(errors::invalid_field(TENANTS, new.name(), field, reason));
    }

    if let Some(bucket) = &after.bucket
        && after.bucket != before.bucket
    {
        let secret = Some(bucket.secret_name.as_str());
        authz.require("get", &PROJECT_SECRETS, None, namespace, secret).await?;
        let project = project_of_namespace(namespace).unwrap_or_default();
        let project = find(authz.backend.objects.api::<Project>(), project).await?;
        if project.is_some_and(|project| project.spec.residency.is_bound()) {
            return Err(errors::forbidden(TENANTS, new.name(), OWN_BUCKET_PROBLEM));
        }
    }

    let Some(old) = old else {
        return Ok(());
    };
    // An owner to whom the template gives a weaker role must still be able to follow that template.
    let name = new.name();
    if has_template
        && authz
            .require("delete", TENANTS, None, namespace, Some(name))
            .await
            .is_ok()
    {
        return Ok(());
    }
    require_control_of(authz, namespace, name, &json!(old)).await
}

/// Plans the deletion of a ProjectSecret. The garbage collector waits for the snapshots whose files need the secret to
/// be deleted, and a user gets a warning.
pub(crate) async fn admit_secret_deletion(
    backend: &Backend,
    is_by_user: bool,
    secret: &ProjectSecret,
) -> ApiResult<DeletePlan> {
    let snapshots = backend
        .objects
        .api::<Snapshot>()
        .within(secret.namespace())
        .select(|_| true)
        .await?;
    let mut buckets = snapshots.iter().filter_map(|snapshot| snapshot.status.bucket.as_ref());
    let warning = buckets.any(|bucket| bucket.secret_name == secret.name()).then(|| {
        "snapshots use this secret; without it, they cannot be restored and their files cannot be deleted".to_owned()
    });
    match warning {
        Some(message) if !is_by_user => Err(Box::new(Status::new(Reason::Conflict, message))),
        warning => Ok(DeletePlan {
            warnings: Vec::from_iter(warning),
            ..DeletePlan::default()
        }),
    }
}
