//! Tenant clusters.

use super::deletion::{admit_auto_deletion, track_first_owner, undelete_notice};
use super::kubernetes_version::admit_version;
use super::template_admission;
use crate::admission::{AuthzContext, Change, ServedCommand, TypedKind, add_finalizer, default_to};
use crate::columns::{Column, cell, column, wide_column};
use crate::commands::{Apply, command};
use crate::context::Context;
use crate::kinds::access::grants::{TAKE_OVER_GRANTS, admit_grants, prepare_owner, suspension_warning};
use crate::kinds::access::project::require_active_project;
use crate::kinds::deletion_protection::check_tenant_protection;
use crate::kinds::fleet::placement::{standby, stores, survival};
use async_trait::async_trait;
use hanse_api::access::holders::CredentialsChange;
use hanse_api::access::{Action, Owner, Principal, Target, decide};
use hanse_api::commands::{RevokeCredentials, RotateCredentials, RotateEncryptionKey};
use hanse_api::compatibility;
use hanse_api::kinds::{FINALIZER_TENANT, KindName, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::name::project_of_namespace;
use hanse_api::nodes::NodeProvider;
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_api::tenants::config::{TenantConfig, admission as config_rules};
use hanse_api::tenants::{
    InstanceKind, VirtualClusterInstance, adoption, cut_off, maintenance_window, virtual_cluster_instance as rules,
};
use hanse_api::validation;
use hanse_apiserver::backend::Backend;
use hanse_apiserver::hooks::{Caller, DeletePlan};
use hanse_apiserver::kind::{KindInfo, Listing, Subresource, WriteInfo};
use hanse_apiserver::object;
use hanse_auth::authz::roles::RoleCache;
use hanse_state::objects::Op;
use serde_json::{Value, json};

pub(crate) struct VirtualClusterInstances;

#[async_trait]
impl TypedKind for VirtualClusterInstances {
    type Object = VirtualClusterInstance;

    const INFO: KindInfo = KindInfo {
        description: "A tenant cluster in a project. `spec.clusterRef` is its first host and is immutable, and \
            `status.placement` has the current one. With `?extended=true`, responses include what the caller may do \
            with it. With `?extended=live`, a get or a list also says what it survives.",
        example: || {
            json!({
                "metadata": { "name": "dev", "namespace": "p-default" },
                "spec": { "displayName": "Development", "clusterRef": { "cluster": "eu" } },
            })
        },
        short_names: &["vci"],
        categories: &["all"],
        has_status: true,
        subresources: &[
            Subresource {
                name: "accesskey",
                kind: "VirtualClusterAccessKey",
                verbs: &["get"],
                description: "Creates an access key that is scoped to this tenant cluster, or the registration token \
                    of an external one.",
            },
            super::availability::AVAILABILITY,
            crate::kinds::confirmation::DELETION_PLAN,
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
                    kube-controller-manager, kube-scheduler, kwok, or audit for the API server's audit log, which also \
                    requires the verb `audit`. `tailLines` and `follow` work as for pod logs.",
            },
            crate::kinds::fleet::placement::moves::MOVE,
            crate::kinds::services::snapshot::NAMESPACE_RESTORE,
            crate::kinds::nodes::token::NODE_TOKEN,
            crate::kinds::services::snapshot::RESTORE,
            super::unblock::UNBLOCK,
        ],
        listing: Listing::CopiedUnlessExtended,
        ..KindInfo::of::<Self::Object>(&VIRTUAL_CLUSTER_INSTANCES)
    };
    const COMMANDS: &[&dyn ServedCommand] = &[
        command::<RevokeCredentials, Self::Object>(),
        command::<RotateEncryptionKey, Self::Object>(),
        command::<RotateCredentials, Self::Object>(),
        TAKE_OVER_GRANTS,
    ];
    const COLUMNS: &[Column<Self::Object>] = &[
        column("Phase", "Lifecycle phase", phase_cell),
        column("Online", "Whether its API server is reachable", |tenant| {
            cell(tenant.status.online)
        }),
        column("Cluster", "Connected cluster that hosts it", |tenant| {
            cell(rules::host(tenant))
        }),
        column("Version", "Kubernetes version", |tenant| {
            cell(&tenant.status.kubernetes_version)
        }),
        column("Nodes", "Kind of nodes that its pods run on", |tenant| {
            cell(tenant.status.nodes)
        }),
        wide_column("Template", "Template that it is created from", |tenant| {
            cell(tenant.spec.template_ref.as_ref().map(|reference| &reference.name))
        }),
        wide_column("Reason", "Reason why it is not ready", |tenant| {
            cell(&tenant.status.reason)
        }),
        wide_column("Message", "Human-readable reason why it is not ready", |tenant| {
            cell(&tenant.status.message)
        }),
    ];
    const KEPT_FIELDS: &[&str] = &[
        "owner",
        "clusterRef.cluster",
        "clusterRef.namespace",
        "clusterRef.virtualCluster",
    ];

    fn defaults(_name: &str) -> Value {
        json!({ "status": { "phase": "Pending" } })
    }

    fn prepare(old: Option<&Self::Object>, new: &mut Self::Object, caller: &Principal) {
        prepare_owner(
            old.map(|old| &old.spec.owner),
            &mut new.spec.owner,
            &mut new.spec.access,
            caller,
        );
        new.spec.settings.take_annotations(&mut new.metadata);
        if let Some(old) = old {
            return template_admission::keep_version(old, new);
        }
        add_finalizer(&mut new.metadata, FINALIZER_TENANT);
        // vCluster Platform clients display this as the name.
        default_to(&mut new.spec.cluster_ref.virtual_cluster, &new.metadata.name);
    }

    fn validate(old: Option<&Self::Object>, new: &Self::Object) -> Vec<Cause> {
        let mut errors = validate_all(old, new);
        // An update is validated before `mutate`, which reports these with the limit that applies to the caller.
        let sizes = old.map(|_| new.spec.settings.validate()).unwrap_or_default();
        errors.retain(|error| !sizes.contains(error));
        errors
    }

    async fn mutate(authz: AuthzContext<'_>, old: Option<&Self::Object>, new: &mut Self::Object) -> ApiResult<()> {
        track_first_owner(old, new);
        crate::limits::admit_sizes(authz, old, new).await?;
        Box::pin(super::host_namespace::admit(authz, old, new)).await?;
        Box::pin(template_admission::admit(authz, old, new, validate_all)).await?;
        if old.is_none() {
            crate::limits::set_defaults(&authz.backend.objects, new).await?;
        }
        if changes_content(old, new) {
            Box::pin(authz.authorizer.add_author(old, new, authz.principal)).await?;
        }
        Ok(())
    }

    /// Owners and project administrators control access to a tenant cluster. Members may create one for themselves or
    /// their teams.
    async fn admit_change(authz: AuthzContext<'_>, change: Change<'_, Self::Object>) -> ApiResult<()> {
        let Change { old, new, written } = change;
        let existing = written.is_update().then_some(old);
        crate::limits::admit_settings(authz, existing, new).await?;
        Box::pin(super::adoption::admit(authz, &change)).await?;

        // Each change makes the region's concurrent write fail, so continuous ones could keep machines from release.
        let store = &old.status.store;
        let is_returning = store.delegation.is_some_and(|it| it.recalled_at.is_some());
        if is_returning && store.cut_off_since.is_none() && !hanse_auth::authz::is_admin(authz.principal) {
            let message = "the tenant cluster's region is handing it back to the management group; try again";
            return Err(Box::new(Status::new(Reason::TooManyRequests, message).retry_after(1)));
        }

        admit_auto_deletion(authz, existing, new).await?;
        Box::pin(crate::kinds::services::snapshot::admit_settings(authz, existing, new)).await?;
        admit_version(authz.backend, old, new).await?;
        super::helm::admit_release(authz.backend, old, new).await?;
        crate::kinds::fleet::placement::policy::admit_tenant(authz.backend, &change).await?;
        Box::pin(stores::admit_tenant(authz.backend, &change)).await?;
        Box::pin(standby::admit_tenant(authz.context, &change)).await?;
        crate::kinds::access::project::argocd::admit_tenant(authz, &change).await?;
        crate::kinds::access::project::quotas::admit_owner(authz, &change).await?;
        admit_grants(authz, &VIRTUAL_CLUSTER_INSTANCES, written).await
    }

    fn apply_commands(old: Option<&Self::Object>, new: &mut Self::Object, write: WriteInfo<'_>) -> Vec<Cause> {
        super::sleep::apply_commands(old, new, write)
    }

    async fn admit_create(backend: &Backend, new: &Self::Object) -> ApiResult<Vec<Op>> {
        require_active_project(backend, &VIRTUAL_CLUSTER_INSTANCES, new.namespace(), new.name()).await
    }

    async fn warnings(backend: &Backend, old: Option<&Self::Object>, new: &Self::Object) -> Vec<String> {
        let mut warnings = config_rules::warnings(old, new);
        warnings.extend(old.and_then(|old| stores::warning(old, new)));
        if old.is_none_or(|old| old.spec != new.spec) {
            warnings.extend(property_warnings(backend, new).await);
            if new.spec.maintenance_window.is_some() {
                warnings.extend(maintenance_window::pinned_patch_warning(new));
            }
        }
        if old.is_some_and(|old| old.spec.owner != new.spec.owner) {
            let is_affected = |tenant: &str, by: &Owner| tenant == new.name() && Some(by) != new.spec.owner.as_ref();
            warnings.extend(suspension_warning(backend, new.namespace(), is_affected).await);
        }
        warnings
    }

    async fn admit_delete(
        backend: &Backend,
        authz: Option<AuthzContext<'_>>,
        object: &Self::Object,
    ) -> ApiResult<DeletePlan> {
        check_tenant_protection(object)?;
        super::adoption::admit_release(authz, object).await?;
        Ok(DeletePlan {
            warnings: Vec::from_iter(undelete_notice(backend, object).await?),
            ..DeletePlan::default()
        })
    }

    async fn decorate(context: &Context, caller: Caller<'_>, objects: &mut [Value]) {
        if !caller.extended {
            return;
        }
        if caller.live {
            survival::add_status(context, objects).await;
        }

        let mut roles = RoleCache::new(&context.authorizer, caller.principal);
        for object in objects {
            let name = object::name(object).to_owned();
            let namespace = object::meta_str(object, "namespace").to_owned();
            let project = project_of_namespace(&namespace).unwrap_or_default();
            let roles = roles.for_object(Some(project), Some(&*object)).await;
            let allows = |verb, target: &Target<'_>| decide(caller.principal, &Action { verb }, target, &roles).allowed;

            // Spaces are decorated in the same way.
            let kind = InstanceKind::named(object["kind"].as_str().unwrap_or_default());
            let can_use = match kind {
                InstanceKind::Tenant => allows("use", &Target::Tenant { project, name: &name }),
                InstanceKind::Space => allows("use", &Target::Space { project, name: &name }),
            };
            let resource = Target::Resource {
                group: VIRTUAL_CLUSTER_INSTANCES.group,
                resource: kind.instances().plural,
                subresource: None,
                namespace: Some(&namespace),
                name: Some(&name),
            };
            let can_update = allows("update", &resource);

            super::sleep::add_sleep_mode_config(object, context.backend.clock.wall());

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

/// Returns true if a write decides what runs in the tenant cluster. That can obtain credentials for its author.
fn changes_content(old: Option<&VirtualClusterInstance>, new: &VirtualClusterInstance) -> bool {
    let spec = &new.spec;
    match old {
        Some(old) => {
            old.spec.template != spec.template
                || old.spec.template_ref != spec.template_ref
                || old.spec.parameters != spec.parameters
        }
        None => spec.template.is_some() || spec.template_ref.is_some(),
    }
}

fn validate_all(old: Option<&VirtualClusterInstance>, new: &VirtualClusterInstance) -> Vec<Cause> {
    let mut errors = validation::validate_tenant(old, new);
    errors.extend(old.map_or_else(Vec::new, |old| validate_placement(old, new)));
    errors
}

/// Returns a warning for each property of a pool that its provider does not permit.
async fn property_warnings(backend: &Backend, tenant: &VirtualClusterInstance) -> Vec<String> {
    let pools = TenantConfig::of(tenant).private_nodes.unwrap_or_default().pools;
    if pools.iter().all(|pool| pool.properties.is_empty()) {
        return Vec::new();
    }
    let is_used = |provider: &NodeProvider| pools.iter().any(|pool| pool.provider == provider.name());
    let found = backend.objects.api::<NodeProvider>().select(is_used).await;
    let providers = Vec::from_iter(found.into_iter().flatten().map(|provider| provider.object));
    compatibility::warnings(config_rules::property_findings(tenant, &providers))
}

#[async_trait]
impl Apply<VirtualClusterInstance> for RevokeCredentials {
    async fn apply(
        self,
        authz: AuthzContext<'_>,
        _kind: &KindName,
        tenant: &mut VirtualClusterInstance,
    ) -> ApiResult<()> {
        if adoption::has_own_keys(tenant) {
            let message = "the credentials of an external or adopted tenant cluster do not pass the gateway, so Hanse \
                           cannot revoke them; recreate its service accounts";
            return Err(Box::new(Status::new(Reason::Invalid, message)));
        }

        let reason = format!("{} revoked them", authz.principal.user);
        cut_off::submit(
            tenant,
            None,
            CredentialsChange::cut_off(authz.backend.clock.wall(), reason),
        );
        Ok(())
    }
}

/// Rejects a write to `/status` that changes the placement, which must agree with the tenant's fenced host.
fn validate_placement(old: &VirtualClusterInstance, new: &VirtualClusterInstance) -> Vec<Cause> {
    let old = &old.status;
    let new = &new.status;

    let (field, reason) = if old.runtime != new.runtime || old.helm != new.helm {
        (
            "status.helm",
            "Forbidden: only the server writes the runtime and the release",
        )
    } else if old.default_simulated_nodes != new.default_simulated_nodes {
        (
            "status.defaultSimulatedNodes",
            "Forbidden: only the server writes it; set spec.simulatedNodes",
        )
    } else if old.restore != new.restore {
        (
            "status.restore",
            "Forbidden: only the server writes it; use `hanse snapshot restore`",
        )
    } else if old.requests != new.requests {
        ("status.requests", "Forbidden: only the server writes it")
    } else if old.requested_credentials != new.requested_credentials {
        (
            "status.requestedCredentials",
            "Forbidden: only the server writes it; use `hanse tenant rotate-credentials`",
        )
    } else if old.store != new.store {
        (
            "status.store",
            "Forbidden: only the server writes it; use `hanse move NAME --store-group GROUP`",
        )
    } else if old.placement != new.placement {
        (
            "status.placement",
            "Forbidden: only the server writes it; use `hanse move` to change the host",
        )
    } else {
        return Vec::new();
    };
    vec![Cause::forbidden(field, reason)]
}

/// Returns the table cell with the phase of a tenant cluster or a space.
pub(crate) fn phase_cell(instance: &VirtualClusterInstance) -> String {
    match instance.metadata.deletion_timestamp {
        Some(_) => "Terminating".to_owned(),
        None => cell(instance.status.phase),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::adapter::served;

    fn prepared(mut object: Value) -> Value {
        served::<VirtualClusterInstances>()
            .prepare(
                None,
                &mut object,
                &Principal {
                    user: "ann".into(),
                    ..Default::default()
                },
            )
            .unwrap();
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
        served::<VirtualClusterInstances>()
            .prepare(Some(&old), &mut new, &Principal::default())
            .unwrap();
        assert_eq!(new["spec"]["clusterRef"], old["spec"]["clusterRef"]);
        assert_eq!(new["spec"]["owner"]["user"], "ann");
        let mut moved = json!({ "spec": { "clusterRef": { "cluster": "us" } } });
        served::<VirtualClusterInstances>()
            .prepare(Some(&old), &mut moved, &Principal::default())
            .unwrap();
        assert_eq!(
            served::<VirtualClusterInstances>().validate(Some(&old), &moved).len(),
            2,
            "only the host change is an error; both lack the name"
        );
    }

    #[test]
    fn phase_column_shows_pending_and_terminating() {
        let phase = |object: Value| served::<VirtualClusterInstances>().cells(&object)[0].clone();
        assert_eq!(phase(json!({})), "Pending");
        assert_eq!(phase(json!({ "status": { "phase": "Ready" } })), "Ready");
        assert_eq!(
            phase(
                json!({ "metadata": { "deletionTimestamp": "2026-01-02T03:04:05Z" }, "status": { "phase": "Ready" } })
            ),
            "Terminating"
        );
    }
}
