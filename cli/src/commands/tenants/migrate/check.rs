//! Checks manifests with the rules of admission and placement that need no installation.

#[cfg(test)]
mod tests;

use super::documents::{Document, VALUES_KIND, group_of};
use super::installation::{Installation, MissingVersion, host_steps};
use hanse_api::access::{OidcClient, Project, cluster_access, oidc, user};
use hanse_api::apps::app::App;
use hanse_api::apps::validation::{validate_app, validate_instance};
use hanse_api::compatibility::{Finding, Impact, fields};
use hanse_api::fleet::intent::Runtime;
use hanse_api::fleet::{Cluster, cluster};
use hanse_api::kinds::{self, KindName, LOFT_GROUP, PLATFORM_NAMESPACE, STORAGE_GROUP};
use hanse_api::meta::{HasSpec, Object};
use hanse_api::name::project_of_namespace;
use hanse_api::nodes::catalog::split_type_name;
use hanse_api::nodes::validation::{validate_claim, validate_profile, validate_provider};
use hanse_api::nodes::{NodeClaim, NodeProvider};
use hanse_api::schema::{drop_nulls, unknown_fields};
use hanse_api::tenants::config::helm::DEFAULT_CHART_VERSION;
use hanse_api::tenants::config::{TenantConfig, admission};
use hanse_api::tenants::virtual_cluster_instance::{definition, definition_path, replace_rendered, template_name};
use hanse_api::tenants::{
    Definition, InstanceKind, TemplateRef, VirtualClusterInstance, VirtualClusterTemplate, external, host_namespace,
    instance_metadata, sleep,
};
use hanse_api::validation::{self, access_key};
use hanse_api::{Cause, json};
use hanse_template::TemplateError;
use hanse_template::trial::{self, Audience};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeMap;

/// The result for one document.
#[derive(Debug, Serialize)]
pub(super) struct Checked {
    pub(super) file: String,
    pub(super) kind: String,
    pub(super) name: String,
    /// The most serious impact, or `None` if every field works.
    pub(super) impact: Option<Impact>,
    #[serde(flatten)]
    pub(super) report: Report,
}

/// What is known about an object.
#[derive(Debug, Default, Serialize)]
pub(super) struct Report {
    pub(super) findings: Vec<Finding>,
    /// What must be done before it works in a new installation.
    pub(super) steps: Vec<String>,
    /// The runtime of a tenant cluster, or those of a template's versions.
    pub(super) runtimes: Vec<Runtime>,
    #[serde(skip)]
    missing_versions: Vec<MissingVersion>,
}

impl Report {
    fn reject(&mut self, errors: impl IntoIterator<Item = Cause>) {
        extend_unique(&mut self.findings, errors.into_iter().map(Finding::from));
    }

    fn rejections(&self) -> impl Iterator<Item = &Finding> {
        let findings = self.findings.iter();
        findings.filter(|finding| finding.impact == Impact::Rejected)
    }
}

fn extend_unique<T: PartialEq>(list: &mut Vec<T>, items: impl IntoIterator<Item = T>) {
    for item in items {
        if !list.contains(&item) {
            list.push(item);
        }
    }
}

/// Checks each document. Templates, projects, clusters and providers that others refer to are looked up among them.
pub(super) fn check(documents: &[Document], installation: &Installation) -> Vec<Checked> {
    let checker = Checker {
        documents,
        installation,
    };
    let mut checked = Vec::from_iter(documents.iter().map(|document| checker.document(document)));

    let all = Vec::from_iter(checked.iter().flat_map(|own| own.report.missing_versions.clone()));
    for Checked { report, .. } in &mut checked {
        for missing in &report.missing_versions {
            report.steps.push(installation.version_step(*missing, &all));
        }
    }
    checked
}

struct Checker<'a> {
    documents: &'a [Document],
    installation: &'a Installation,
}

fn rejected(errors: Vec<Cause>) -> Report {
    let mut report = Report::default();
    report.reject(errors);
    report
}

fn refuse(field: &str, reason: &str) -> Report {
    rejected(vec![Cause::invalid(field, reason)])
}

/// Checks `object` against the schema of its kind, and then with `validate`.
fn typed<T: DeserializeOwned + HasSpec>(kind: &KindName, object: &Value, validate: impl FnOnce(T) -> Report) -> Report {
    let mut written = serde_json::json!({ "kind": kind.kind, "metadata": object["metadata"], "spec": object["spec"] });
    drop_nulls(&mut written);
    generate_name(&mut written["metadata"]);

    let mut report = match json::decode(&written) {
        Ok(decoded) => validate(decoded),
        Err(error) => refuse(&error.path, &error.message),
    };

    let mut spec = T::spec_schema();
    fields::extend_schema(kind, &mut spec);
    report.reject(unknown_fields(&spec, &object["spec"], "spec"));
    report.reject(validation::validate_metadata(&written));
    report.reject(check_namespace(kind, object));
    report.findings.extend(fields::findings(kind, object));
    report
}

/// Gives an object that has only a `generateName` a name such as the server would generate.
fn generate_name(metadata: &mut Value) {
    let has_name = metadata["name"].as_str().is_some_and(|name| !name.is_empty());
    let prefix = metadata["generateName"].as_str().unwrap_or_default();
    if has_name || prefix.is_empty() {
        return;
    }

    // The server shortens the prefix, so that the name fits into a DNS label.
    metadata["name"] = format!("{prefix:.58}xxxxx").into();
}

fn check_namespace(kind: &KindName, object: &Value) -> Option<Cause> {
    let namespace = object["metadata"]["namespace"].as_str().filter(|_| kind.namespaced)?;
    let expected = if *kind == kinds::SHARED_SECRETS {
        (namespace != PLATFORM_NAMESPACE).then_some(PLATFORM_NAMESPACE)?
    } else if project_of_namespace(namespace).is_some() {
        return None;
    } else {
        let renamed = namespace
            .strip_prefix("loft-")
            .filter(|rest| project_of_namespace(rest).is_some());
        renamed.unwrap_or("p- and the name of a project")
    };
    Some(Cause::invalid("metadata.namespace", format!("must be {expected}")))
}

fn check_access_key(object: &Value) -> Report {
    let mut report = rejected(Vec::from_iter(access_key::find_unsupported_field(object)));
    report.reject(access_key::key_type(object["spec"]["type"].as_str().unwrap_or_default()).err());

    let step = "give its users a new secret, which is shown only when the key is created, as by `hanse key create`";
    report.steps.push(step.to_owned());
    report
}

/// Returns the error of an instance that asks for a host namespace that it may not have.
fn check_host_namespace(instance: &VirtualClusterInstance) -> Option<Cause> {
    let namespace = &instance.spec.cluster_ref.namespace;
    if namespace.is_empty() || instance.spec.adoption.is_some() || external::is_external(instance) {
        return None;
    }

    let reason = host_namespace::check_name(namespace).err()?;
    let message = format!("Invalid value: {reason}; choose another name");
    Some(Cause::invalid("spec.clusterRef.namespace", message))
}

/// Reports a placed tenant cluster that would start without nodes, as one does whose chart no host accepts.
fn missing_nodes(tenant: &VirtualClusterInstance, config: &TenantConfig) -> Option<Finding> {
    let has_nodes = tenant.status.runtime == Some(Runtime::Helm)
        || config.private_nodes.is_some()
        || tenant.spec.settings.simulated_nodes.is_some();

    (!has_nodes).then(|| Finding {
        field: "placement".to_owned(),
        impact: Impact::Lost,
        message: "gives it no nodes for pods, because it does not become a vCluster; check it with --runtime helm"
            .to_owned(),
    })
}

/// Returns the step for an instance that names its host namespace, which in an export already exists.
fn adoption_step(instance: &VirtualClusterInstance) -> Option<String> {
    if instance.spec.cluster_ref.namespace.is_empty() || instance.spec.adoption.is_some() {
        return None;
    }

    let command = match InstanceKind::of(instance) {
        InstanceKind::Tenant => "hanse tenant adopt",
        InstanceKind::Space => "hanse space adopt",
    };
    Some(format!(
        "if the namespace in spec.clusterRef.namespace exists, adopt it with `{command}` instead of applying this"
    ))
}

impl Checker<'_> {
    fn document(&self, Document { file, content }: &Document) -> Checked {
        let object = content.as_ref().unwrap_or(&Value::Null);
        let kind = object["kind"]
            .as_str()
            .unwrap_or(if content.is_ok() { VALUES_KIND } else { "" });
        let mut report = match content {
            Ok(values) if kind == VALUES_KIND => self.values(values),
            Ok(object) => self.object(kind, object),
            Err(reason) => refuse("file", reason),
        };

        Finding::sort(&mut report.findings);
        Checked {
            file: file.clone(),
            kind: kind.to_owned(),
            name: object["metadata"]["name"].as_str().unwrap_or_default().to_owned(),
            impact: report.findings.first().map(|finding| finding.impact),
            report,
        }
    }

    fn object(&self, name: &str, object: &Value) -> Report {
        let Some(kind) = kinds::ALL
            .iter()
            .find(|kind| kind.group == LOFT_GROUP && kind.kind == name)
        else {
            return refuse("kind", "Hanse does not have this kind");
        };

        let mut report = match name {
            "VirtualClusterInstance" | "SpaceInstance" => typed(kind, object, |own| self.instance(own)),
            "VirtualClusterTemplate" => typed(kind, object, |own| self.template(&own, InstanceKind::Tenant)),
            "SpaceTemplate" => typed(kind, object, |own| self.template(&own, InstanceKind::Space)),
            "Project" => typed(kind, object, |own: Project| {
                let argo_cd = own.spec.argo_cd.if_enabled().map(|spec| spec.validate());
                let mut report = rejected([validation::validate_project(&own), argo_cd.unwrap_or_default()].concat());
                if let Some(patterns) = &own.spec.namespace_pattern {
                    report.reject(hanse_template::namespace::validate(patterns));
                }
                report.findings.extend(self.unlisted_node_types(&own));
                report
            }),
            "App" => typed(kind, object, |own: App| {
                let mut errors = validate_app(&own.spec);
                errors.extend(hanse_template::app::validate(&own.spec, "spec"));
                rejected(errors)
            }),
            "AppInstance" => typed(kind, object, |own| rejected(validate_instance(None, &own))),
            "Cluster" => typed(kind, object, |own| rejected(cluster::validate(&own))),
            "ClusterAccess" => typed(kind, object, |own| rejected(cluster_access::validate(&own))),
            "ClusterRoleTemplate" => typed(kind, object, |own| rejected(user::validate_role(&own))),
            "User" => typed(kind, object, |own| rejected(user::validate_user(&own))),
            "Team" => typed(kind, object, |own| rejected(user::validate_team(&own))),
            "ProjectSecret" => typed(kind, object, |own| {
                rejected(validation::validate_project_secret(None, &own))
            }),
            "SharedSecret" => typed(kind, object, |own| rejected(validation::validate_shared_secret(&own))),
            "NodeProvider" => typed(kind, object, |own| rejected(validate_provider(None, &own))),
            "NodeProfile" => typed(kind, object, |own| rejected(validate_profile(&own))),
            "NodeClaim" => typed(kind, object, |mut own: NodeClaim| {
                if own.spec.provider_ref.is_empty() {
                    let (provider, _) = split_type_name(&own.spec.type_ref).unwrap_or_default();
                    own.spec.provider_ref = provider.to_owned();
                }
                rejected(validate_claim(None, &own))
            }),
            "OIDCClient" => typed(kind, object, |mut own: OidcClient| {
                oidc::prepare_client(None, &mut own);
                rejected(oidc::validate_client(&own))
            }),
            "AccessKey" | "OwnedAccessKey" => check_access_key(object),
            _ => return refuse("kind", "only the server writes this kind; leave it out"),
        };

        let is_key = *kind == kinds::ACCESS_KEYS;
        let in_storage_group = group_of(object) == Some(STORAGE_GROUP);
        if in_storage_group != is_key && !kinds::STORAGE_ALIASES.contains(kind) {
            let group = if is_key { STORAGE_GROUP } else { LOFT_GROUP };
            report.reject([Cause::invalid("apiVersion", format!("must be {group}/v1"))]);
        }
        report
    }

    /// Reports a project that relies on vCluster Platform to allow all node types if it lists none.
    fn unlisted_node_types(&self, project: &Project) -> Option<Finding> {
        let mut objects = self.documents.iter().flat_map(|document| &document.content);
        let has_provider = objects.any(|object| object["kind"] == kinds::NODE_PROVIDERS.kind);

        (has_provider && project.spec.allowed_node_types.is_none()).then(|| Finding {
            field: "spec.allowedNodeTypes".to_owned(),
            impact: Impact::Lost,
            message: "is absent, so the project gets no real machines; list its node types, or * for all".to_owned(),
        })
    }

    /// Returns the objects of `kind` that can be decoded.
    fn all<S, T>(&self, kind: &KindName) -> Vec<Object<S, T>>
    where
        Object<S, T>: DeserializeOwned,
    {
        let objects = self
            .documents
            .iter()
            .filter_map(|document| document.content.as_ref().ok());
        let decode = |object: &Value| {
            let mut written = serde_json::json!({ "metadata": object["metadata"], "spec": object["spec"] });
            drop_nulls(&mut written);
            json::decode(&written).ok()
        };
        objects
            .filter(|object| object["kind"] == kind.kind)
            .filter_map(decode)
            .collect()
    }

    fn find<S, T>(&self, kind: &KindName, name: &str) -> Option<Object<S, T>>
    where
        Object<S, T>: DeserializeOwned,
    {
        let all: Vec<Object<S, T>> = self.all(kind);
        all.into_iter().find(|object| object.metadata.name == name)
    }

    fn template(&self, template: &VirtualClusterTemplate, kind: InstanceKind) -> Report {
        let mut errors = match kind {
            InstanceKind::Tenant => template.spec.rollout.validate(),
            InstanceKind::Space => validation::validate_space_template(template),
        };
        errors.extend(hanse_template::validate(&template.spec));
        if !errors.is_empty() {
            return rejected(errors);
        }

        let hosts = &self.installation.hosts;
        let audience = Audience { kind, hosts };
        let mut report = Report {
            findings: trial::check(None, &template.spec, audience),
            ..Report::default()
        };
        for example in trial::examples(&template.spec, audience) {
            self.add_needs(&mut report, &example);
        }
        report
    }

    /// Adds what a placed tenant cluster needs of the installation.
    fn add_needs(&self, report: &mut Report, tenant: &VirtualClusterInstance) {
        extend_unique(&mut report.runtimes, tenant.status.runtime);
        extend_unique(&mut report.steps, host_steps(tenant));
        if definition(tenant).access_point.ingress.enabled {
            let step = "replace accessPoint with controlPlane.hostName, or use `hanse connect`: with accessPoint, \
                        `vcluster platform connect` expects a client certificate and cannot connect";
            extend_unique(&mut report.steps, [step.to_owned()]);
        }
        extend_unique(&mut report.missing_versions, self.installation.missing_version(tenant));
    }

    /// Checks a `vcluster.yaml` as the definition of a tenant cluster, or of its template if it needs one.
    fn values(&self, values: &Value) -> Report {
        let defined = Definition::with_values(values.to_string());
        let mut inline = VirtualClusterInstance::default();
        "example".clone_into(&mut inline.metadata.name);

        let mut templated = inline.clone();
        templated.spec.template_ref = Some(TemplateRef {
            name: "example".to_owned(),
            ..TemplateRef::default()
        });
        replace_rendered(&mut templated, defined.clone());
        inline.spec.template = Some(Box::new(defined));

        let [inline, mut report] = [inline, templated].map(|instance| {
            let prefix = format!("{}.helmRelease.values[", definition_path(&instance));
            let mut report = self.rendered_instance(instance);
            for finding in &mut report.findings {
                if let Some(path) = finding
                    .field
                    .strip_prefix(&prefix)
                    .and_then(|rest| rest.strip_suffix(']'))
                {
                    finding.field = path.to_owned();
                }
            }
            report
        });

        if report.rejections().next().is_none()
            && let Some(Finding { field, .. }) = inline.rejections().next()
        {
            let step = format!("put it into a VirtualClusterTemplate, because only a template may set {field}");
            report.steps.insert(0, step);
        }
        report
    }

    fn instance(&self, mut instance: VirtualClusterInstance) -> Report {
        instance.spec.settings.take_annotations(&mut instance.metadata);
        let mut errors = validation::validate_template_fields(&instance);
        errors.extend(self.check_project(&instance));
        errors.extend(check_host_namespace(&instance));

        let Some(template) = template_name(&instance).map(str::to_owned) else {
            let mut report = self.rendered_instance(instance);
            report.reject(errors);
            return report;
        };

        let rendering = self.render_for_runtime(&mut instance, &template);
        let rendered_path = definition_path(&instance);
        let mut report = self.rendered_instance(instance);
        report.reject(errors);
        for finding in &mut report.findings {
            if let Some(rest) = finding.field.strip_prefix(rendered_path) {
                finding.field = format!("spec.templateRef[{template}]{rest}");
            }
        }

        if let Err(failure) = rendering {
            report.runtimes.clear();
            match failure {
                NotRendered::Invalid(errors) => report.reject(errors),
                NotRendered::Lacks(input) => report.steps.push(format!("check it again together with {input}")),
            }
        }
        report
    }

    /// Returns the template and the cluster that the project of `instance` does not allow, if it is among the files.
    fn check_project(&self, instance: &VirtualClusterInstance) -> Vec<Cause> {
        let name = project_of_namespace(instance.namespace());
        let project: Option<Project> = name.and_then(|name| self.find(&kinds::PROJECTS, name));
        let Some(project) = project else { return Vec::new() };

        let mut errors = Vec::new();
        let kind = InstanceKind::of(instance);
        if template_name(instance).is_some_and(|template| !project.spec.allows_template(kind, template)) {
            let message = "its project does not allow it; add it to the project's spec.allowedTemplates";
            errors.push(Cause::forbidden("spec.templateRef.name", message));
        }
        let cluster = &instance.spec.cluster_ref.cluster;
        if !cluster.is_empty() && !project.spec.allows_cluster(cluster) {
            let message = "its project does not allow it; add it to the project's spec.allowedClusters";
            errors.push(Cause::forbidden("spec.clusterRef.cluster", message));
        }
        errors
    }

    /// Checks a tenant cluster or a space that has its definition.
    fn rendered_instance(&self, mut instance: VirtualClusterInstance) -> Report {
        let defined = definition(&instance).clone();
        instance_metadata::apply(&mut instance, Definition::empty(), &defined);
        let config = TenantConfig::of(&instance);
        let path = definition_path(&instance);
        let in_definition = |error: Cause| Cause {
            field: format!("{path}.{}", error.field),
            ..error
        };

        let mut report = Report::default();
        report.reject(
            instance_metadata::validate_settings(&defined)
                .into_iter()
                .map(in_definition),
        );
        let kind = InstanceKind::of(&instance);
        report.reject(hanse_api::annotations::validate(
            kind.instances(),
            &instance.metadata.annotations,
        ));
        report.reject(sleep::validate_annotations(&BTreeMap::new(), &instance, || {
            config.sleep.clone()
        }));
        if kind == InstanceKind::Space {
            report.reject(validation::validate_space(None, &instance));
            report.steps.extend(adoption_step(&instance));
            return report;
        }

        report.reject(validation::validate_tenant(None, &instance));
        if external::is_external(&instance) {
            return report;
        }

        let adoption = adoption_step(&instance);
        let problem = trial::place(&mut instance, &self.installation.hosts);
        report.reject(config.errors.iter().cloned().map(in_definition));
        if instance.status.helm.is_some() {
            report.reject(validation::validate_release(&instance, DEFAULT_CHART_VERSION));
            report.steps.extend(adoption);
        }
        if let Some((reason, remedy)) = problem.filter(|_| report.findings.is_empty()) {
            let message = format!("no host could start it, because {reason}; {remedy}");
            report.reject([Cause::invalid("placement", message)]);
        }
        if problem.is_none() {
            report.findings.extend(missing_nodes(&instance, &config));
        }

        // An error says more than that its field has no effect. A second rejection stays, because the remedy of the
        // error, such as a template, would not remove it.
        let has_error = |field: &str| report.findings.iter().any(|error| error.field == field);
        let mut findings = admission::findings(&instance);
        findings.retain(|finding| finding.impact == Impact::Rejected || !has_error(&finding.field));
        report.findings.extend(findings);
        let providers: Vec<NodeProvider> = self.all(&kinds::NODE_PROVIDERS);
        report
            .findings
            .extend(admission::property_findings(&instance, &providers));

        self.add_needs(&mut report, &instance);
        report
    }

    /// Gives `instance` the definition of its template. Like the server, it renders again once the runtime is known,
    /// because that decides what a parameter may change.
    fn render_for_runtime(&self, instance: &mut VirtualClusterInstance, name: &str) -> Result<(), NotRendered> {
        let template: Option<VirtualClusterTemplate> = self.find(InstanceKind::of(instance).templates(), name);
        let template = template.ok_or_else(|| NotRendered::Lacks(format!("its template {name}")))?;
        let rendered = self.render(instance, &template)?;
        replace_rendered(instance, rendered);

        let mut placed = instance.clone();
        trial::place(&mut placed, &self.installation.hosts);
        self.render(&placed, &template).map(drop)
    }

    fn render(
        &self,
        instance: &VirtualClusterInstance,
        template: &VirtualClusterTemplate,
    ) -> Result<Definition, NotRendered> {
        let invalid = |error: TemplateError| {
            if error.causes.is_empty() {
                return NotRendered::Invalid(vec![Cause::invalid("spec.templateRef", error.message)]);
            }
            NotRendered::Invalid(error.causes)
        };
        let pattern = hanse_template::update::pattern(instance);
        let selected = hanse_template::select(&template.spec, pattern).map_err(invalid)?;

        let mut hosts: Vec<Cluster> = self.all(&kinds::CLUSTERS);
        let named = &instance.spec.cluster_ref.cluster;
        hosts.retain(|host| named.is_empty() || host.name() == named);
        trial::render_unplaced(selected, instance, &hosts).map_err(|error| {
            // The annotations of the real host may be all that is missing.
            let is_in_template = error.causes.iter().all(|cause| cause.field == "spec.templateRef");
            if hosts.is_empty() && is_in_template && trial::reads_host(selected.definition) {
                return NotRendered::Lacks("the Cluster that its template reads".to_owned());
            }
            invalid(error)
        })
    }
}

/// Why an instance does not get the definition of its template.
enum NotRendered {
    Invalid(Vec<Cause>),
    /// An object is not among the files.
    Lacks(String),
}
