//! Admission of the Kubernetes version that a tenant cluster requests.

use hanse_api::access::Project;
use hanse_api::fleet::Cluster;
use hanse_api::fleet::placement::runtime_on;
use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES;
use hanse_api::name::project_of_namespace;
use hanse_api::nodes::NodeClaim;
use hanse_api::nodes::drift::{check_skew, kubelet_of};
use hanse_api::status::{ApiResult, Cause};
use hanse_api::tenants::config::TenantConfig;
use hanse_api::tenants::kubernetes_version::{self as rules, Version, VersionError};
use hanse_api::tenants::version_catalog::{Catalog, KubernetesVersion};
use hanse_api::tenants::virtual_cluster_instance::{definition, host, template_name};
use hanse_api::tenants::{TemplateSpec, VirtualClusterInstance};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::errors;
use hanse_state::objects::Stored;

const FIELD: &str = "spec.kubernetesVersion";

/// Rejects a change of the requested version that no host could carry out, that needs a withdrawn release, or that
/// leaves a kubelet too far behind. A request that stays the same is not judged again, so a host that loses a version
/// does not block unrelated changes.
pub(crate) async fn admit_version(
    backend: &Backend,
    old: &VirtualClusterInstance,
    new: &VirtualClusterInstance,
) -> ApiResult<()> {
    let before = TenantConfig::of(old);
    let after = TenantConfig::of(new);
    let setting = new.spec.settings.kubernetes_version.as_deref();
    let is_unchanged = setting == old.spec.settings.kubernetes_version.as_deref()
        && after.kubernetes_version == before.kubernetes_version;
    if is_unchanged {
        return Ok(());
    }
    let Some(requested) = after.requested_version(new) else {
        return Ok(());
    };

    let reject = |cause: Cause| errors::invalid(&VIRTUAL_CLUSTER_INSTANCES, new.name(), vec![cause]);
    let (field, source) = match (&after.kubernetes_version, template_name(new)) {
        (None, _) => (FIELD.to_owned(), String::new()),
        (Some(_), Some(template)) => ("spec.templateRef".to_owned(), format!("the template {template:?}")),
        (Some(_), None) => (
            "spec.template.helmRelease.values".to_owned(),
            "vcluster.yaml".to_owned(),
        ),
    };

    if let Some((setting, configured)) = setting.zip(after.kubernetes_version.as_deref())
        && !rules::agree(setting, configured)
    {
        let reason =
            format!("{source} sets the Kubernetes version to {configured}; remove this field, and change it there");
        return Err(reject(rules::cause(FIELD, setting, &reason)));
    }
    if before.requested_version(old) == Some(requested) {
        return Ok(());
    }

    let running = Version::parse(&old.status.kubernetes_version);
    let offered = available(backend, new).await?;
    let is_undelete = running.is_none() && new.status.deletion.restores > 0;
    let chosen = if is_undelete {
        // It starts with the release that it had, and maintenance then replaces a withdrawn one.
        rules::resolve(requested, None, &offered)
    } else {
        let is_inherited = is_inherited(old, new, &after);
        choose(&catalog(backend).await?, requested, is_inherited, running, &offered)
    };

    let mut claims = Vec::new();
    if running.is_some() {
        let all = backend.objects.api::<NodeClaim>().within(new.namespace());
        claims = all.select(|claim| claim.spec.v_cluster_ref == new.name()).await?;
    }

    let kubelets = claims
        .iter()
        .filter_map(|claim| Some((claim.object.name(), kubelet_of(&claim.object)?)));
    match chosen.and_then(|chosen| check_skew(running, chosen, kubelets)) {
        Ok(_version) => Ok(()),
        Err(reason) => Err(reject(rules::cause(&field, requested, &reason.0))),
    }
}

/// Returns the catalog of Kubernetes versions.
pub(super) async fn catalog(backend: &Backend) -> ApiResult<Catalog> {
    let entries = backend.objects.api::<KubernetesVersion>().select(|_| true).await?;
    Ok(Catalog::new(entries.iter().map(|entry| &entry.object)))
}

/// Returns true if the requested version comes from a template or from the source of a clone, which the caller cannot
/// change.
fn is_inherited(old: &VirtualClusterInstance, new: &VirtualClusterInstance, config: &TenantConfig) -> bool {
    let is_clone = old.status.restore.is_none() && new.status.restore.is_some();
    let settings = &definition(new).instance_template.spec;
    let is_defined = config.kubernetes_version.is_some() || settings.contains_key("kubernetesVersion");
    is_clone || (template_name(new).is_some() && is_defined)
}

/// Returns the version that a request gets. A withdrawn release that the caller has named is rejected, whereas an
/// inherited one is replaced with another patch release.
fn choose(
    catalog: &Catalog,
    requested: &str,
    is_inherited: bool,
    running: Option<Version>,
    offered: &[Version],
) -> Result<Version, VersionError> {
    let with_remedy = |error: VersionError| {
        VersionError(format!(
            "{error}; request a version that `hanse tenant versions` offers"
        ))
    };
    if let Some(named) = Version::parse(requested).filter(|_| !is_inherited) {
        catalog.check_use(named, running).map_err(with_remedy)?;
    }

    let chosen = catalog.resolve(requested, running, offered)?;
    catalog.check_use(chosen, running).map_err(with_remedy)
}

/// Returns a warning if no host offers the version that the latest version of a template requests with its default
/// parameters. It is no error, because a host may offer it later.
pub(crate) async fn template_warning(backend: &Backend, template: &TemplateSpec) -> Option<String> {
    let mut tenant = VirtualClusterInstance::default();
    tenant.metadata.name = "example".into();
    tenant.metadata.namespace = Some("p-example".into());
    let definition = hanse_template::render(hanse_template::select(template, "").ok()?, &tenant, None).ok()?;

    let clusters = backend.objects.api::<Cluster>().select(|_| true).await.ok()?;
    let config = TenantConfig::parse(&definition);
    let offered = offered_to(&clusters, &tenant, &config);
    let requested = config.kubernetes_version?;
    let catalog = catalog(backend).await.ok()?;
    let usable = catalog.usable(&offered);
    if offered.is_empty() || (!usable.is_empty() && rules::choose(&requested, None, &usable).is_ok()) {
        return None;
    }

    let problem = match rules::choose(&requested, None, &offered) {
        Ok(_) => "is withdrawn",
        Err(_) => "is not offered",
    };
    let outcome = match choose(&catalog, &requested, true, None, &offered) {
        Ok(_) => "get another patch release",
        Err(_) => "are rejected",
    };
    let remedy = match usable.as_slice() {
        [] => "add a KubernetesVersion".to_owned(),
        usable => format!("choose one of {}", rules::join(usable)),
    };
    Some(format!(
        "Kubernetes {requested} {problem}, so new tenant clusters of this template {outcome}; {remedy}"
    ))
}

/// Returns the versions of the tenant cluster's host, or of all hosts on which it could be placed.
async fn available(backend: &Backend, tenant: &VirtualClusterInstance) -> ApiResult<Vec<Version>> {
    let name = project_of_namespace(tenant.namespace());
    let Some(name) = name else { return Ok(Vec::new()) };
    let project = backend.objects.api::<Project>().get(name).await?;

    let host = host(tenant);
    let region = tenant.spec.settings.region.as_ref();
    let has_run = !tenant.status.kubernetes_version.is_empty();
    let is_candidate = |cluster: &Cluster| {
        let meta = &cluster.metadata;
        let is_allowed = project.spec.allows_cluster(&meta.name);
        if !host.is_empty() {
            return meta.name == host && (is_allowed || has_run);
        }
        let is_in_region = region.is_none_or(|region| *region == cluster.spec.region);
        is_allowed && is_in_region && !cluster.spec.unusable
    };

    let clusters = backend.objects.api::<Cluster>().select(is_candidate).await?;
    Ok(offered_to(&clusters, tenant, &TenantConfig::of(tenant)))
}

/// Returns the versions of `clusters`, each under the runtime that `tenant` would have there.
fn offered_to(clusters: &[Stored<Cluster>], tenant: &VirtualClusterInstance, config: &TenantConfig) -> Vec<Version> {
    let hosts = clusters.iter();
    Version::parse_all(hosts.flat_map(|host| host.status.versions_of(runtime_on(host, tenant, config)).0))
}
