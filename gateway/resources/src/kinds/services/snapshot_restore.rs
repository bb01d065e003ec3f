//! The `restore` subresource of tenant clusters and snapshots (docs/design/backups.md#restoring-a-tenant-cluster). It
//! records the request in the status of the tenant cluster, or of a new clone, and a controller restores the data.

use super::snapshot::{RESTORE, require_control, require_tenant_control};
use crate::adapter::served;
use crate::admission::{AuthzContext, find};
use crate::context::Context;
use crate::kinds::tenants::virtual_cluster_instance::VirtualClusterInstances;
use crate::request::SpecialRequest;
use hanse_api::Timestamp;
use hanse_api::access::Principal;
use hanse_api::fleet::intent::Runtime;
use hanse_api::fleet::store_group::StoreClass;
use hanse_api::kinds::{KindName, SNAPSHOTS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::services::history_rules::{NotRestorable, choose, choose_for_request};
use hanse_api::services::restore::{RestorePhase, RestoreRequest, RestoreStatus};
use hanse_api::services::snapshot::Snapshot;
use hanse_api::services::snapshot_rules::{self, check_version};
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::config::TenantConfig;
use hanse_api::tenants::home;
use hanse_api::tenants::loss::{FIELD_CONFIRM, Operation};
use hanse_api::tenants::request::TenantRequest;
use hanse_apiserver::hooks::Hooks;
use hanse_apiserver::kind::{WriteInfo, typed};
use hanse_apiserver::request_info::RequestInfo;
use hanse_apiserver::{errors, object};
use hanse_state::objects::{ObjectError, ObjectKey, Op, Stored, retry_on_conflict};
use serde_json::{Value, json};

const TENANTS: &KindName = &VIRTUAL_CLUSTER_INSTANCES;
/// Fields of `spec` that a clone gets from its source.
const CLONED_FIELDS: [&str; 13] = [
    "chartVersion",
    "maintenanceWindow",
    "parameters",
    "placementPolicy",
    "region",
    "simulatedGpusPerNode",
    "simulatedNodes",
    "standby",
    "storeBytes",
    "storeKeys",
    "storeWritesPerSecond",
    "template",
    "templateRef",
];

/// Returns true if the request is for either subresource.
pub(crate) fn handles(info: &RequestInfo) -> bool {
    let is_for = |kind: &KindName| info.group == kind.group && info.version == "v1" && info.resource == kind.plural;
    info.subresource == RESTORE.name && (is_for(TENANTS) || is_for(&SNAPSHOTS))
}

/// Handles an authorized request for either subresource.
pub(crate) async fn serve(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let info = request.info;
    let principal = request.principal;
    // A null is rejected here, because the absence of `into` or `snapshot` replaces data.
    let sent = request.flat_document::<RestoreRequest>()?;
    let sent = hanse_api::json::decode(&sent).map_err(|error| Status::new(Reason::BadRequest, error.to_string()))?;
    let call = Call {
        context,
        principal,
        info,
        sent,
    };

    let RestoreStatus { snapshot, id, .. } = retry_on_conflict(|| async {
        let (restore, ops) = Box::pin(call.prepare()).await?;
        match context.backend.objects.commit(ops).await {
            Err(ObjectError::PreconditionFailed { index: 0, .. }) if !call.sent.into.is_empty() => {
                Err(Status::already_exists(TENANTS.group, TENANTS.plural, &call.sent.into).into())
            }
            result => result.map(|_| restore),
        }
    })
    .await?;

    let accepted = RestoreRequest {
        snapshot,
        id,
        ..call.sent
    };
    Ok(request.flat_response(RESTORE.kind, accepted))
}

/// One request.
struct Call<'a> {
    context: &'a Context,
    principal: &'a Principal,
    info: &'a RequestInfo,
    sent: RestoreRequest,
}

impl Call<'_> {
    fn invalid(&self, field: &str, problem: &str) -> Box<Status> {
        let cause = Cause::invalid(field, format!("Invalid value: {problem}"));
        Box::new(Status::invalid(
            &self.info.group,
            RESTORE.kind,
            &self.info.name,
            vec![cause],
        ))
    }

    fn refuse(&self, refusal: NotRestorable) -> Box<Status> {
        self.invalid("at", &refusal.to_string())
    }

    /// Returns the time to restore, as it is stored.
    fn time(&self) -> Option<Timestamp> {
        self.sent.at.map(Timestamp::floor_to_second)
    }

    /// Admits the request. Returns the new restore, and the operations that start it.
    async fn prepare(&self) -> ApiResult<(RestoreStatus, Vec<Op>)> {
        let backend = &self.context.backend;
        let info = self.info;
        let authz = AuthzContext::new(self.context, self.principal);
        if !self.sent.id.is_empty() {
            return Err(self.invalid("id", "only the response has it; omit it"));
        }

        if info.resource == SNAPSHOTS.plural {
            if self.sent.into.is_empty() {
                return Err(self.invalid("into", "\"\": must be the name of the new tenant cluster"));
            }
            if !self.sent.snapshot.is_empty() && self.sent.snapshot != info.name {
                return Err(self.invalid("snapshot", "must be empty, or the name in the URL"));
            }
            let snapshot = self.snapshot(&info.name, None).await?;
            require_control(authz, &snapshot).await?;
            if let Some(at) = self.time() {
                choose([&snapshot.object], at, None).map_err(|refusal| self.refuse(refusal))?;
            }
            return Box::pin(self.prepare_clone(&snapshot, &Value::Null)).await;
        }

        let tenants = backend.objects.api::<VirtualClusterInstance>().within(&info.namespace);
        let mut tenant = tenants.get(&info.name).await?;
        require_tenant_control(authz, &tenant).await?;

        let uid = &tenant.metadata.uid;
        let name = match (self.time(), self.sent.snapshot.as_str()) {
            (Some(at), _) => self.snapshot_with_time(&tenant, at).await?,
            (None, "") => self.latest(uid).await?,
            (None, name) => name.to_owned(),
        };
        let snapshot = self.snapshot(&name, Some(uid)).await?;
        if !self.sent.into.is_empty() {
            return Box::pin(self.prepare_clone(&snapshot, &tenant.written()?)).await;
        }

        // A member must not end an administrator's upload of a backup.
        let blocks = |other: &RestoreStatus| !other.is_replaceable() || (other.is_active() && other.from_backup);
        let is_busy = tenant.status.restore.as_deref().is_some_and(blocks);
        let has_lost_data = !tenant.status.store.restore_command.is_empty();
        let problem = if is_busy {
            Some("another restore is in progress; wait until it has ended")
        } else if has_lost_data && !self.sent.skip_safety_snapshot {
            Some("its current data is lost, so it can have no safety snapshot; use --skip-safety-snapshot")
        } else {
            snapshot_rules::blocker(&tenant)
        };
        if let Some(problem) = problem {
            let message = format!("tenant cluster {:?} cannot be restored: {problem}", info.name);
            return Err(Box::new(Status::new(Reason::Conflict, message)));
        }

        let mut restore = self.new_restore(&snapshot, &tenant.status.kubernetes_version)?;
        let code = &self.sent.confirm_loss;
        let loss =
            crate::kinds::confirmation::require(self.context, &tenant, Operation::Restore, FIELD_CONFIRM, code).await?;
        if !self.sent.skip_safety_snapshot {
            restore.safety_snapshot = snapshot_rules::safety_name(&info.name, restore.started_at, &restore.id);
        }

        let request = TenantRequest::Restore {
            restore: Box::new(restore.clone()),
            confirmed_loss: loss.fingerprint(),
        };
        home::submit(&mut tenant, None, request);
        Ok((restore, vec![tenant.update()?, snapshot.require()]))
    }

    /// Returns the name of the snapshot whose changes have the time `at`.
    async fn snapshot_with_time(&self, tenant: &VirtualClusterInstance, at: Timestamp) -> ApiResult<String> {
        let is_own = |found: &Snapshot| found.spec.tenant_uid == tenant.metadata.uid;
        let own = self.context.api().within(&self.info.namespace).select(is_own).await?;
        let snapshots = Vec::from_iter(own.iter().map(|found| &found.object));

        let now = self.context.backend.clock.wall();
        let chosen = choose_for_request(tenant, &snapshots, &self.sent.snapshot, at, now);
        Ok(chosen.map_err(|refusal| self.refuse(refusal))?.name().to_owned())
    }

    /// Returns the name of a tenant cluster's latest manual or scheduled snapshot. Safety snapshots do not count, or
    /// repeating a restore would undo it.
    async fn latest(&self, uid: &str) -> ApiResult<String> {
        let is_candidate = |found: &Snapshot| {
            let is_regular = found.status.trigger.is_default_choice();
            found.spec.tenant_uid == uid && snapshot_rules::is_restorable(found) && is_regular
        };
        let all = self.context.api().within(&self.info.namespace);
        let candidates = all.select(is_candidate).await?.into_iter();
        let latest = candidates.map(|found| (found.status.sequence, found.key.name)).max();
        latest.map(|(_, name)| name).ok_or_else(|| {
            let name = &self.info.name;
            let message = format!(
                "tenant cluster {name:?} has no completed manual or scheduled snapshot; see `hanse snapshot list {name}`"
            );
            Box::new(Status::new(Reason::NotFound, message))
        })
    }

    /// Returns a snapshot that can be restored. One of another tenant cluster than `uid` is treated as missing.
    async fn snapshot(&self, name: &str, uid: Option<&str>) -> ApiResult<Stored<Snapshot>> {
        let found = find(self.context.api::<Snapshot>().within(&self.info.namespace), name).await?;
        let found = found.filter(|snapshot| uid.is_none_or(|uid| snapshot.spec.tenant_uid == uid));
        let found = found.ok_or_else(|| {
            let message = format!("the tenant cluster has no snapshot {name:?}; see `hanse snapshot list`");
            Status::new(Reason::NotFound, message)
        })?;
        if !snapshot_rules::has_file(&found) {
            let problem = format!("{name:?}: it has not completed, or is being deleted; choose another snapshot");
            return Err(self.invalid("snapshot", &problem));
        }
        Ok(found)
    }

    /// Returns a restore of `snapshot` into a tenant cluster with this Kubernetes `version`.
    fn new_restore(&self, snapshot: &Snapshot, version: &str) -> ApiResult<RestoreStatus> {
        let backend = &self.context.backend;
        let written = &snapshot.status.kubernetes_version;
        check_version(written, version).map_err(|problem| self.invalid("snapshot", &problem.0))?;

        let mut restore = RestoreStatus {
            id: backend.rng.uuid(),
            snapshot: snapshot.metadata.name.clone(),
            snapshot_uid: snapshot.metadata.uid.clone(),
            at: self.time(),
            snapshot_region: snapshot.status.region.clone(),
            kubernetes_version: written.clone(),
            started_at: backend.clock.wall(),
            ..RestoreStatus::default()
        };
        restore.enter(RestorePhase::Verifying, restore.started_at);
        Ok(restore)
    }

    /// Admits a clone like any new tenant cluster. It has the definition that the snapshot recorded, or else that of
    /// the `current` tenant cluster.
    async fn prepare_clone(&self, snapshot: &Stored<Snapshot>, current: &Value) -> ApiResult<(RestoreStatus, Vec<Op>)> {
        let context = self.context;
        let principal = self.principal;
        let kind = served::<VirtualClusterInstances>();
        let namespace = &self.info.namespace;
        let name = &self.sent.into;
        let source = &snapshot.status;
        AuthzContext::new(context, principal)
            .require("create", TENANTS, None, namespace, None)
            .await?;

        let original = if source.instance.is_null() {
            current
        } else {
            &source.instance
        };
        if original.is_null() {
            let problem = "the definition of its tenant cluster was too large to record; clone it through the tenant \
                           cluster, after `hanse undelete` if necessary";
            return Err(self.invalid("snapshot", problem));
        }
        let mut tenant = copy_definition(original, namespace, name);
        if !source.region.is_empty() {
            edit(&mut tenant, |clone| {
                clone.spec.settings.store = Some(StoreClass::Regional);
                clone.spec.settings.region = Some(source.region.clone());
            })?;
        }

        let now = context.backend.clock.wall();
        object::init_metadata(&mut tenant, context.backend.rng.uuid(), now);
        kind.prepare(None, &mut tenant, principal)?;
        Hooks::mutate(context, kind, principal, None, &mut tenant).await?;
        let version = edit(&mut tenant, |clone| pin_version(clone, snapshot))?;
        let causes = [object::validate_metadata(&tenant), kind.validate(None, &tenant)].concat();
        errors::require_valid(TENANTS, name, causes)?;

        let write = WriteInfo {
            user: principal.user.as_str(),
            user_agent: "",
            now,
        };
        kind.apply_commands(None, &mut tenant, write)?;

        let mut restore = self.new_restore(snapshot, &version)?;
        restore.cloned_from.clone_from(&snapshot.spec.tenant);
        edit(&mut tenant, |clone| {
            clone.status.restore = Some(Box::new(restore.clone()));
            clone.status.runtime = Some(source.runtime.unwrap_or_default());
            clone.status.service_cidr.clone_from(&source.service_cidr);
            clone.status.pod_cidr.clone_from(&source.pod_cidr);
            clone.status.cluster_domain.clone_from(&source.cluster_domain);
            hanse_nodes::withheld_addresses::record(clone);
        })?;

        Hooks::admit_change(context, kind, principal, None, &tenant).await?;
        let guards = Hooks::admit_create(context, kind, &tenant).await?;
        let create = Op::put(ObjectKey::new(TENANTS, namespace, name), &tenant, None)?;
        Ok((restore, [vec![create, snapshot.require()], guards].concat()))
    }
}

/// Applies `change` to the document of a tenant cluster. The other fields stay as they were written.
fn edit<T>(tenant: &mut Value, change: impl FnOnce(&mut VirtualClusterInstance) -> T) -> ApiResult<T> {
    let mut decoded = typed(tenant).map_err(|cause| errors::invalid(TENANTS, object::name(tenant), vec![cause]))?;
    let result = change(&mut decoded);
    *tenant = hanse_api::json::encode_over(tenant, &decoded)
        .map_err(|error| Status::new(Reason::InternalError, error.to_string()))?;
    Ok(result)
}

/// Returns a new tenant cluster with the definition of `original`, but without its owner, sharing and host.
fn copy_definition(original: &Value, namespace: &str, name: &str) -> Value {
    let mut fields = original["spec"].as_object().cloned().unwrap_or_default();
    fields.retain(|name, _| CLONED_FIELDS.contains(&name.as_str()));

    let mut spec = Value::from(fields);
    if let Some(access) = spec.pointer_mut("/template/access").and_then(Value::as_object_mut) {
        access.remove("rules");
    }
    json!({
        "apiVersion": TENANTS.api_version(), "kind": TENANTS.kind,
        "metadata": { "name": name, "namespace": namespace },
        "spec": spec,
    })
}

/// Returns the Kubernetes version that a clone requests. If its definition has none, it gets that of the snapshot.
fn pin_version(tenant: &mut VirtualClusterInstance, snapshot: &Snapshot) -> String {
    if let Some(requested) = TenantConfig::of(tenant).requested_version(tenant) {
        return requested.to_owned();
    }

    // A host may no longer have the patch release, but the image of a vCluster needs one.
    let parts = if snapshot.status.runtime == Some(Runtime::Helm) {
        3
    } else {
        2
    };
    let written = snapshot.status.kubernetes_version.trim_start_matches('v');
    let version = Vec::from_iter(written.split(['.', '-', '+']).take(parts)).join(".");
    tenant.spec.settings.kubernetes_version = Some(version.clone());
    version
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clone_has_the_zero_values_of_its_source_but_not_its_sharing() {
        let spec =
            json!({ "parameters": "", "template": { "objects": "", "charts": [{ "name": "a", "wait": false }] } });
        let mut written = json!({ "spec": spec });
        written["spec"]["owner"] = json!({ "user": "ann" });
        written["spec"]["template"]["access"] = json!({ "rules": [{ "users": ["bob"] }] });
        let mut status = Snapshot::default().status;
        snapshot_rules::record_source(&mut status, &typed(&written).unwrap(), &written);
        assert_eq!(status.instance["spec"], spec);
        assert_eq!(copy_definition(&status.instance, "p-a", "copy")["spec"], spec);
    }
}
