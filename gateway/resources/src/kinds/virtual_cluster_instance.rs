//! Tenant clusters.

use super::deletion_protection::check_deletion_protection;
use super::grants::{admit_grants, default_owner, keep_owner};
use super::kubernetes_version::admit_version;
use super::project::require_active_project;
use super::template_admission;
use super::tenant_deletion::{admit_auto_deletion, track_first_owner, undelete_notice};
use crate::admission::{AuthzContext, KindHooks};
use crate::context::Context;
use async_trait::async_trait;
use hanse_api::access::{Action, Principal, Target, decide};
use hanse_api::encryption::{self, ANNOTATION_ROTATE, MAX_REQUEST_BYTES};
use hanse_api::external;
use hanse_api::kinds::{FINALIZER_TENANT, KindName, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::name::project_of_namespace;
use hanse_api::resources::virtual_cluster_instance as rules;
use hanse_api::resources::{InstanceKind, VirtualClusterInstance};
use hanse_api::status::{ApiResult, Cause};
use hanse_api::tenant_config::admission as config_rules;
use hanse_apiserver::backend::Backend;
use hanse_apiserver::hooks::{Caller, DeletePlan};
use hanse_apiserver::kind::schema::KindSchemas;
use hanse_apiserver::kind::{Column, Kind, Subresource, WriteInfo, cell, check, column, typed, wide_column};
use hanse_apiserver::object;
use hanse_auth::authz::roles::RoleCache;
use hanse_state::objects::Op;
use serde_json::{Value, json};

pub(super) struct VirtualClusterInstances;

impl Kind for VirtualClusterInstances {
    fn names(&self) -> &'static KindName {
        &VIRTUAL_CLUSTER_INSTANCES
    }

    fn singular(&self) -> &'static str {
        "virtualclusterinstance"
    }

    fn description(&self) -> &'static str {
        "A tenant cluster in a project. `spec.clusterRef` is its first host and is immutable, and `status.placement` \
         has the current one. With `?extended=true`, responses include what the caller may do with it."
    }

    fn example(&self) -> Value {
        json!({
            "metadata": { "name": "dev", "namespace": "p-default" },
            "spec": { "displayName": "Development", "clusterRef": { "cluster": "eu" } },
        })
    }

    fn short_names(&self) -> &'static [&'static str] {
        &["vci"]
    }

    fn categories(&self) -> &'static [&'static str] {
        &["all"]
    }

    fn subresources(&self) -> &'static [Subresource] {
        &[
            Subresource {
                name: "accesskey",
                kind: "VirtualClusterAccessKey",
                verbs: &["get"],
                description: "Creates an access key that is scoped to this tenant cluster, or the registration token \
                     of an external one.",
            },
            super::confirmation::DELETION_PLAN,
            Subresource {
                name: "forcedeletion",
                kind: "ForceDeletion",
                verbs: &["create"],
                description: "Deletes this tenant cluster without waiting for its host to stop it. It requires a role \
                     that allows it, in addition to `delete`. Being the owner is not enough.",
            },
            Subresource {
                name: "kubeconfig",
                kind: "VirtualClusterInstanceKubeConfig",
                verbs: &["create"],
                description: "Creates a kubeconfig with which the caller accesses this tenant cluster.",
            },
            Subresource {
                name: "log",
                kind: "VirtualClusterInstanceLog",
                verbs: &["get"],
                description: "The logs of the control plane, as text. `container` is kube-apiserver (the default), \
                     kube-controller-manager, kube-scheduler or kwok. `tailLines` and `follow` work as for pod \
                     logs.",
            },
            super::placement::moves::MOVE,
            super::nodes::token::NODE_TOKEN,
            super::snapshot_restore::RESTORE,
        ]
    }

    fn project<'a>(&self, namespace: &'a str, _name: &'a str) -> Option<&'a str> {
        project_of_namespace(namespace)
    }

    fn schemas(&self) -> KindSchemas {
        KindSchemas::of::<hanse_api::resources::VciSpec, hanse_api::resources::VciStatus>()
    }

    fn warnings(&self, old: &Value, new: &Value) -> Vec<String> {
        let old = typed(old).ok();
        typed(new).map_or_else(|_| Vec::new(), |new| config_rules::warnings(old.as_ref(), &new))
    }

    fn is_served_as_stored(&self, extended: bool) -> bool {
        !extended
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            column("Phase", "Lifecycle phase"),
            column("Online", "Whether its API server is reachable"),
            column("Cluster", "Connected cluster that hosts it"),
            column("Version", "Kubernetes version"),
            wide_column("Template", "Template that it is created from"),
            wide_column("Reason", "Reason why it is not ready"),
            wide_column("Message", "Human-readable reason why it is not ready"),
        ];
        COLUMNS
    }

    fn cells(&self, object: &Value) -> Vec<Value> {
        let phase = match cell(object, "/status/phase") {
            _ if object::is_terminating(object) => "Terminating".into(),
            Value::String(phase) if phase.is_empty() => "Pending".into(),
            phase => phase,
        };
        vec![
            phase,
            cell(object, "/status/online"),
            super::placement::host_of(object).into(),
            cell(object, "/status/kubernetesVersion"),
            cell(object, "/spec/templateRef/name"),
            cell(object, "/status/reason"),
            cell(object, "/status/message"),
        ]
    }

    fn prepare(&self, object: &mut Value, caller: &Principal) {
        object::add_finalizer(object, FINALIZER_TENANT);
        default_owner(object, caller);
        track_first_owner(None, object);
        let name = object::name(object).to_owned();
        // vCluster Platform clients display this as the name.
        let cluster_ref = object::member_mut(&mut object["spec"], "clusterRef");
        if cluster_ref.get("virtualCluster").is_none_or(|v| v == "") {
            cluster_ref.insert("virtualCluster".into(), name.into());
        }
        object["status"] = json!({ "phase": "Pending" });
    }

    fn prepare_update(&self, old: &Value, new: &mut Value) {
        keep_cluster_ref(old, new);
        keep_owner(old, new);
        track_first_owner(Some(old), new);
        template_admission::keep_version(old, new);
    }

    fn apply_commands(&self, old: &Value, new: &mut Value, write: WriteInfo<'_>) -> Vec<Cause> {
        super::tenant_sleep::apply_commands(old, new, write)
    }

    fn validate(&self, object: &Value) -> Vec<Cause> {
        check(object, validate_new)
    }

    fn validate_update(&self, old: &Value, new: &Value) -> Vec<Cause> {
        match (typed(old), typed(new)) {
            (Ok(old), Ok(new)) => [
                rules::validate_update(&old, &new),
                external::validate(&new),
                external::validate_change(&old, &new),
                config_rules::validate(Some(&old), &new),
                validate_placement(&old, &new),
                validate_rotation(Some(&old), &new),
            ]
            .concat(),
            // An undecodable stored object must remain repairable.
            (Err(_), Ok(new)) => validate_new(&new),
            (_, Err(error)) => vec![error],
        }
    }
}

#[async_trait]
impl KindHooks for VirtualClusterInstances {
    async fn mutate(
        &self,
        context: &Context,
        principal: &Principal,
        old: Option<&Value>,
        new: &mut Value,
    ) -> ApiResult<()> {
        template_admission::admit(self, context, principal, old, new).await
    }

    /// Owners and project administrators control access to a tenant cluster. Members may create one for themselves or
    /// their teams.
    async fn admit_change(&self, authz_context: AuthzContext<'_>, old: Option<&Value>, new: &Value) -> ApiResult<()> {
        let kind = &VIRTUAL_CLUSTER_INSTANCES;
        admit_auto_deletion(authz_context, old, new).await?;
        Box::pin(super::snapshot::admit_settings(authz_context, old, new)).await?;
        admit_version(authz_context.backend, old, new).await?;
        super::tenant_helm::admit_release(authz_context.backend, old, new).await?;
        super::placement::policy::admit_tenant(authz_context.backend, old, new).await?;
        super::project::argocd::admit_tenant(authz_context, old, new).await?;
        super::project::quotas::admit_owner(authz_context, old, new).await?;
        admit_grants(authz_context, kind, old, new).await
    }

    async fn admit_create(&self, backend: &Backend, object: &Value) -> ApiResult<Vec<Op>> {
        require_active_project(backend, &VIRTUAL_CLUSTER_INSTANCES, object).await
    }

    async fn admit_delete(
        &self,
        backend: &Backend,
        _authz_context: Option<AuthzContext<'_>>,
        object: &Value,
    ) -> ApiResult<DeletePlan> {
        check_deletion_protection(&VIRTUAL_CLUSTER_INSTANCES, object)?;
        Ok(DeletePlan {
            warnings: Vec::from_iter(undelete_notice(backend, object).await?),
            // Earlier versions let an update remove it.
            finalizer: object["status"]["placement"]["epoch"]
                .is_u64()
                .then_some(FINALIZER_TENANT),
            ..DeletePlan::default()
        })
    }

    async fn decorate(&self, context: &Context, caller: Caller<'_>, objects: &mut [Value]) {
        if !caller.extended {
            return;
        }
        let mut roles = RoleCache::new(&context.authorizer, caller.principal);
        for object in objects {
            let (name, namespace) = (
                object::name(object).to_owned(),
                object::meta_str(object, "namespace").to_owned(),
            );
            let project = project_of_namespace(&namespace).unwrap_or_default();
            let roles = roles.for_object(Some(project), Some(&*object)).await;
            let allows = |verb, target: &Target<'_>| decide(caller.principal, &Action { verb }, target, &roles).allowed;
            // Spaces are decorated in the same way.
            let kind = InstanceKind::named(object["kind"].as_str().unwrap_or_default());
            let can_use = match kind {
                InstanceKind::Tenant => allows("use", &Target::Tenant { project, name: &name }),
                InstanceKind::Space => allows("use", &Target::Space { project, name: &name }),
            };
            let can_update = allows(
                "update",
                &Target::Resource {
                    group: VIRTUAL_CLUSTER_INSTANCES.group,
                    resource: kind.instances().plural,
                    subresource: None,
                    namespace: Some(&namespace),
                    name: Some(&name),
                },
            );
            super::tenant_sleep::add_sleep_mode_config(object, context.backend.clock.wall());
            // `vcluster describe` reads the definition here, even if it is inline.
            let definition = object["spec"].get("template").cloned().unwrap_or_else(|| json!({}));
            let status = object::member_mut(object, "status");
            status.entry(kind.rendered_field()).or_insert(definition);
            status.insert("canUse".into(), can_use.into());
            status.insert("canUpdate".into(), can_update.into());
            status.entry("online").or_insert(false.into());
        }
    }
}

fn validate_new(new: &VirtualClusterInstance) -> Vec<Cause> {
    [
        rules::validate(new),
        external::validate(new),
        config_rules::validate(None, new),
        validate_rotation(None, new),
    ]
    .concat()
}

/// Rejects a new request to rotate the encryption key that would have no effect.
fn validate_rotation(old: Option<&VirtualClusterInstance>, new: &VirtualClusterInstance) -> Vec<Cause> {
    let request = new.metadata.annotations.get(ANNOTATION_ROTATE);
    if request.is_none() || request == old.and_then(|old| old.metadata.annotations.get(ANNOTATION_ROTATE)) {
        return Vec::new();
    }
    let message = if encryption::request(&new.metadata).is_none() {
        format!("Invalid value: must have 1 to {MAX_REQUEST_BYTES} bytes")
    } else if new.status.has_state_in_cluster() || external::is_external(new) {
        "Invalid value: the tenant cluster has no key, because its state is not in Hanse's store".to_owned()
    } else {
        return Vec::new();
    };
    vec![Cause::invalid(
        format!("metadata.annotations[{ANNOTATION_ROTATE}]"),
        message,
    )]
}

/// Rejects a write to `/status` that changes the placement, which must agree with the tenant's fenced host.
fn validate_placement(old: &VirtualClusterInstance, new: &VirtualClusterInstance) -> Vec<Cause> {
    if (old.status.runtime, &old.status.helm) != (new.status.runtime, &new.status.helm) {
        return vec![Cause::forbidden(
            "status.helm",
            "Forbidden: only the server writes the runtime and the release",
        )];
    }
    if old.status.restore != new.status.restore {
        return vec![Cause::forbidden(
            "status.restore",
            "Forbidden: only the server writes it; use `hanse snapshot restore`",
        )];
    }
    if old.status.placement == new.status.placement {
        return Vec::new();
    }
    vec![Cause::forbidden(
        "status.placement",
        "Forbidden: only the server writes it; use `hanse move` to change the host",
    )]
}

/// Keeps the fields of `spec.clusterRef` that an update omits.
pub(super) fn keep_cluster_ref(old: &Value, new: &mut Value) {
    let old_ref = old["spec"]["clusterRef"].as_object().cloned().unwrap_or_default();
    let cluster_ref = object::member_mut(spec_mut(new), "clusterRef");
    for (key, value) in old_ref {
        cluster_ref.entry(key).or_insert(value);
    }
}

fn spec_mut(object: &mut Value) -> &mut Value {
    object::member_mut(object, "spec");
    &mut object["spec"]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prepared(mut object: Value) -> Value {
        VirtualClusterInstances.prepare(
            &mut object,
            &Principal {
                user: "ann".into(),
                ..Default::default()
            },
        );
        object
    }

    #[test]
    fn new_instance_gets_defaults() {
        let got = prepared(json!({ "metadata": { "name": "demo" } }));
        assert_eq!(got["spec"]["owner"]["user"], "ann");
        assert_eq!(got["spec"]["clusterRef"]["virtualCluster"], "demo");
        assert_eq!(got["metadata"]["finalizers"][0], FINALIZER_TENANT);
        let with_owner = prepared(json!({ "metadata": { "name": "demo" }, "spec": { "owner": { "team": "t" } } }));
        assert_eq!(with_owner["spec"]["owner"], json!({ "team": "t" }));
    }

    #[test]
    fn update_without_placement_keeps_the_existing_placement() {
        let old = json!({ "spec": { "owner": { "user": "ann" }, "clusterRef": { "cluster": "eu", "virtualCluster": "demo" } } });
        let mut new = json!({ "spec": { "displayName": "x" } });
        VirtualClusterInstances.prepare_update(&old, &mut new);
        assert_eq!(new["spec"]["clusterRef"], old["spec"]["clusterRef"]);
        assert_eq!(new["spec"]["owner"]["user"], "ann");
        let mut moved = json!({ "spec": { "clusterRef": { "cluster": "us" } } });
        VirtualClusterInstances.prepare_update(&old, &mut moved);
        assert_eq!(
            VirtualClusterInstances.validate_update(&old, &moved).len(),
            2,
            "only the host change is an error; both lack the name"
        );
    }

    #[test]
    fn phase_column_shows_pending_and_terminating() {
        let phase = |object: Value| VirtualClusterInstances.cells(&object)[0].clone();
        assert_eq!(phase(json!({})), "Pending");
        assert_eq!(phase(json!({ "status": { "phase": "Ready" } })), "Ready");
        assert_eq!(
            phase(json!({ "metadata": { "deletionTimestamp": "t" }, "status": { "phase": "Ready" } })),
            "Terminating"
        );
    }
}
