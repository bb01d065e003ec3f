//! `hanse create`: creates a tenant cluster.

use super::definition::{DefinitionArgs, explain_refusal};
use super::deletion::DeletionArgs;
use super::standby::{self, StandbyArgs};
use super::{hosts, survival, template_apps};
use crate::app::App;
use crate::client::ManagementClient;
use crate::commands::fleet::placement_policy::PlacementPolicyArgs;
use crate::flags::{self, ProjectArgs, TimeoutArgs};
use crate::output::progress::Step;
use crate::tenant::{self, Instance};
use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use hanse_api::fleet::store_group::StoreClass;
use hanse_api::kinds::{CLUSTERS, REGIONS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::meta::Object;
use hanse_api::name::{check_label, project_namespace};
use hanse_api::tenants::{InstanceKind, Settings, VciSpec, VirtualClusterInstance};
use hanse_local::error::{Error, ErrorClass, Result};

/// Options of `create`.
#[derive(Clone, Debug, Args)]
pub(crate) struct CreateArgs {
    /// Name of the tenant cluster
    #[arg(value_name = flags::TENANT, value_parser = flags::parse_name)]
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) project: ProjectArgs,
    #[command(flatten)]
    pub(crate) definition: DefinitionArgs,
    /// Region to start in, and to return to after a failover; only a placement policy keeps it there [default: any]
    #[arg(long, value_name = "NAME", conflicts_with = "cluster")]
    pub(crate) region: Option<String>,
    /// Connected cluster to start the tenant cluster on [default: any]
    #[arg(long, value_name = "NAME")]
    pub(crate) cluster: Option<String>,
    #[command(flatten)]
    pub(crate) placement: PlacementPolicyArgs,
    #[command(flatten)]
    standby: StandbyArgs,
    /// Keep its objects in all regions, so that it can survive the loss of one, or only in its own, where writes are
    /// faster [default: multi-region]
    #[arg(long, value_name = "CLASS", value_parser = store_class_parser())]
    store: Option<StoreClass>,
    /// Store group for its objects [default: one of its region]
    #[arg(
        long,
        value_name = "NAME",
        conflicts_with = "store",
        help_heading = "Advanced options"
    )]
    store_group: Option<String>,
    /// Kubernetes version, such as 1.34 (see `hanse tenant versions`) [default: the host's]
    #[arg(long, value_name = "VERSION", value_parser = super::upgrade::parse_version)]
    pub(crate) kubernetes: Option<String>,
    /// Number of simulated nodes, which run no containers [default: the project's, unless it gets real nodes]
    #[arg(long, value_name = "N")]
    pub(crate) simulated_nodes: Option<u32>,
    /// Number of GPUs per simulated node [default: 0]
    #[arg(long, value_name = "N")]
    pub(crate) gpus: Option<u32>,
    #[command(flatten)]
    deletion: DeletionArgs,
    #[command(flatten)]
    pub(crate) limits: StoreLimitArgs,
    /// Do not wait for the tenant cluster to become ready
    #[arg(long)]
    pub(crate) no_wait: bool,
    #[command(flatten)]
    pub(crate) timeout: TimeoutArgs,
}

fn store_class_parser() -> impl TypedValueParser<Value = StoreClass> {
    let names = [StoreClass::Regional, StoreClass::MultiRegion].map(StoreClass::as_str);
    PossibleValuesParser::new(names).map(|name| {
        if name == StoreClass::Regional.as_str() {
            StoreClass::Regional
        } else {
            StoreClass::MultiRegion
        }
    })
}

/// Store limits of a tenant cluster. The server validates them.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct StoreLimitArgs {
    /// Storage quota in bytes (minimum 16777216) [default: the project's]
    #[arg(long, value_name = "N")]
    pub(crate) store_bytes: Option<u64>,
    /// Maximum number of stored objects (minimum 1000) [default: the project's]
    #[arg(long, value_name = "N")]
    pub(crate) store_keys: Option<u64>,
    /// Maximum store writes per second on each server (minimum 20) [default: the project's]
    #[arg(long, value_name = "N")]
    pub(crate) store_writes_per_second: Option<u32>,
}

/// Parameters of a new tenant cluster.
#[derive(Clone, Debug, Default)]
pub(crate) struct NewTenant {
    pub(crate) name: String,
    pub(crate) project: String,
    pub(crate) definition: DefinitionArgs,
    pub(crate) region: Option<String>,
    pub(crate) cluster: Option<String>,
    pub(crate) placement: PlacementPolicyArgs,
    pub(crate) standby: StandbyArgs,
    pub(crate) store: Option<StoreClass>,
    pub(crate) store_group: Option<String>,
    pub(crate) kubernetes: Option<String>,
    pub(crate) simulated_nodes: Option<u32>,
    pub(crate) gpus: Option<u32>,
    pub(crate) deletion: DeletionArgs,
    pub(crate) limits: StoreLimitArgs,
}

/// Runs `hanse create`.
pub(crate) async fn create(app: &App, args: CreateArgs) -> Result<()> {
    let new_tenant = NewTenant {
        name: args.name,
        project: args.project.project,
        definition: args.definition,
        region: args.region,
        cluster: args.cluster,
        placement: args.placement,
        standby: args.standby,
        store: args.store,
        store_group: args.store_group,
        kubernetes: args.kubernetes,
        simulated_nodes: args.simulated_nodes,
        gpus: args.gpus,
        deletion: args.deletion,
        limits: args.limits,
    };
    check_name(&new_tenant.name)?;
    let management = app.management()?;

    let mut step = Step::start(app.output, &app.clock, &format!("tenant cluster {}", new_tenant.name));
    create_instance(&management, &new_tenant).await?;
    if args.no_wait {
        step.done("created; not waiting for it to become ready");
        return app.output.line(&format!("{} created", new_tenant.name));
    }

    let instance = Instance::tenant(&management, &new_tenant.project, &new_tenant.name);
    instance.wait_ready(&mut step, args.timeout.timeout).await?;
    let NewTenant { name, project, .. } = &new_tenant;
    let mut warnings = instance.wait_applied(&mut step, args.timeout.timeout).await?;
    warnings.extend(template_apps::wait(&management, project, name, &mut step, args.timeout.timeout).await?);
    warnings.extend(standby::wait(instance, &mut step, args.timeout.timeout).await?);
    step.done("ready");

    for warning in &warnings {
        app.output.note(warning);
    }
    let survives = survival::describe(&survival::read(instance).await, app.clock.wall());
    app.output.note(&format!("Survives: {survives}"));
    app.output.line(&format!(
        "{name} is ready; use it with `hanse connect {project}/{name}`"
    ))
}

/// Validates a tenant cluster name before any request is sent.
pub(crate) fn check_name(name: &str) -> Result<()> {
    check_label(name).map_err(|reason| {
        Error::usage(format!("{name:?} is not a valid tenant cluster name: {reason}"))
            .with_hint("use lower-case letters, digits and -, such as team-a")
    })
}

/// Checks that the referenced project, region and cluster exist, and creates the object.
pub(crate) async fn create_instance(management: &ManagementClient, new_tenant: &NewTenant) -> Result<()> {
    tenant::require_project(management, &new_tenant.project).await?;
    if let Some(region) = &new_tenant.region {
        hosts::require(management, &new_tenant.project, &REGIONS, region).await?;
    }
    if let Some(cluster) = &new_tenant.cluster {
        hosts::require(management, &new_tenant.project, &CLUSTERS, cluster).await?;
    }
    new_tenant.placement.check_name(management).await?;

    let mut body = body(new_tenant);
    new_tenant.placement.apply(&mut body.spec.settings.placement_policy);
    new_tenant.standby.apply(&mut body.spec.settings);
    new_tenant.deletion.apply(&mut body.metadata);
    new_tenant
        .definition
        .define(management, InstanceKind::Tenant, &new_tenant.project, &mut body.spec)
        .await?;

    match management.api().project(&new_tenant.project).create(&body).await {
        Err(error) if error.kind() == ErrorClass::Conflict && error.to_string().contains("already exists") => {
            Err(name_taken(management, new_tenant).await)
        }
        Err(error) => Err(explain_refusal(management, InstanceKind::Tenant, &body, error).await),
        Ok(created) => {
            let context = format!("{} was created", new_tenant.name);
            new_tenant
                .deletion
                .check(&created)
                .map_err(|error| error.context(&context))
        }
    }
}

/// Builds the error for a name that another tenant cluster has.
async fn name_taken(management: &ManagementClient, NewTenant { name, project, .. }: &NewTenant) -> Error {
    // The caller may not be allowed to read the other tenant cluster.
    if let Ok(existing) = Instance::tenant(management, project, name).require().await
        && let Err(error) = tenant::require_not_terminating(&existing)
    {
        return error;
    }
    let message = format!("tenant cluster {name:?} already exists in project {project:?}");
    Error::new(ErrorClass::Conflict, message).with_hint(format!(
        "choose another name, or connect to it with `hanse connect {project}/{name}`"
    ))
}

fn body(new_tenant: &NewTenant) -> VirtualClusterInstance {
    let name = &new_tenant.name;
    let namespace = project_namespace(&new_tenant.project);
    let mut vci = Object::new(&VIRTUAL_CLUSTER_INSTANCES, &namespace, name, VciSpec::default());
    *vci.spec.settings = Settings {
        region: new_tenant.region.clone(),
        store: new_tenant.store,
        store_group: new_tenant.store_group.clone(),
        kubernetes_version: new_tenant.kubernetes.clone(),
        simulated_nodes: new_tenant.simulated_nodes,
        simulated_gpus_per_node: new_tenant.gpus,
        store_bytes: new_tenant.limits.store_bytes,
        store_keys: new_tenant.limits.store_keys,
        store_writes_per_second: new_tenant.limits.store_writes_per_second,
        ..Settings::default()
    };

    // `vcluster create --upgrade` can update only an instance that has an inline template with this chart.
    vci.spec.template.get_or_insert_default().helm_release.chart.name = "vcluster".to_owned();
    vci.spec.cluster_ref.cluster = new_tenant.cluster.clone().unwrap_or_default();
    vci
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::fleet::StoreLimits;
    use hanse_api::tenants::virtual_cluster_instance;
    use serde_json::json;

    #[test]
    fn request_body_has_only_requested_settings() {
        let plain = NewTenant {
            name: "a".into(),
            project: "default".into(),
            ..NewTenant::default()
        };
        let object = hanse_api::json::encode_over(&json!({ "spec": {} }), &body(&plain)).unwrap();
        assert_eq!(object["metadata"]["namespace"], "p-default");
        let chart = json!({ "helmRelease": { "chart": { "name": "vcluster" } } });
        assert_eq!(object["spec"], json!({ "template": chart }));
        let full = NewTenant {
            region: Some("us".into()),
            cluster: Some("us".into()),
            simulated_nodes: Some(5),
            gpus: Some(8),
            limits: StoreLimitArgs {
                store_bytes: Some(64 << 20),
                store_keys: Some(5000),
                store_writes_per_second: Some(100),
            },
            ..plain
        };
        let object = json!(body(&full));
        assert_eq!(object["spec"]["simulatedNodes"], 5);
        assert_eq!(object["spec"]["simulatedGpusPerNode"], 8);
        assert_eq!(object["spec"]["region"], "us");
        assert_eq!(object["spec"]["clusterRef"]["cluster"], "us");
        let typed: hanse_api::tenants::VirtualClusterInstance = serde_json::from_value(object).unwrap();
        assert!(virtual_cluster_instance::validate(&typed).is_empty());
        let limits = StoreLimits {
            bytes: 64 << 20,
            keys: 5000,
            writes_per_second: 100,
        };
        assert_eq!(virtual_cluster_instance::store_limits(&typed), limits);
    }

    #[test]
    fn invalid_names_are_rejected_locally() {
        for bad in ["", "A", "a.b", "-a", "a/../b"] {
            assert_eq!(check_name(bad).unwrap_err().kind(), ErrorClass::Usage, "{bad}");
        }
        assert!(check_name("team-a").is_ok());
    }
}
