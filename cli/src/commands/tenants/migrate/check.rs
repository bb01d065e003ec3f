//! Checks manifests with the rules of admission that need no installation.

use super::documents::{Document, VALUES_KIND};
use hanse_api::access::{Project, ProjectSecret, cluster_access, project, secret, user};
use hanse_api::apps::app::App;
use hanse_api::apps::validation::{validate_app, validate_instance};
use hanse_api::compatibility::{Finding, Impact, fields};
use hanse_api::fleet::intent::Runtime;
use hanse_api::fleet::{Cluster, cluster};
use hanse_api::kinds::{self, KindName, LOFT_GROUP, PLATFORM_NAMESPACE};
use hanse_api::meta::{HasSpec, Object};
use hanse_api::name::project_of_namespace;
use hanse_api::nodes::validation::{validate_claim, validate_profile, validate_provider};
use hanse_api::nodes::{NodeClaim, NodeProvider};
use hanse_api::schema::{drop_nulls, unknown_fields};
use hanse_api::tenants::config::{TenantConfig, admission, helm};
use hanse_api::tenants::virtual_cluster_instance::{self as tenant, definition, replace_rendered, template_name};
use hanse_api::tenants::{
    Definition, InstanceKind, VirtualClusterInstance, VirtualClusterTemplate, external, instance_metadata, sleep, space,
};
use hanse_api::{Cause, json};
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
    pub(super) findings: Vec<Finding>,
}

/// Checks each document. Templates, clusters and providers that others refer to are looked up among them.
pub(super) fn check(documents: &[Document], runtime: Runtime) -> Vec<Checked> {
    let checker = Checker { documents, runtime };
    let check_one = |Document { file, content }: &Document| {
        let object = content.as_ref().unwrap_or(&Value::Null);
        let kind = object["kind"]
            .as_str()
            .unwrap_or(if content.is_ok() { VALUES_KIND } else { "" });
        let mut findings = match content {
            Ok(values) if kind == VALUES_KIND => checker.values(values),
            Ok(object) => checker.object(kind, object),
            Err(reason) => vec![Finding::new("file", Impact::Rejected, reason)],
        };
        Finding::sort(&mut findings);
        Checked {
            file: file.clone(),
            kind: kind.to_owned(),
            name: object["metadata"]["name"].as_str().unwrap_or_default().to_owned(),
            impact: findings.first().map(|finding| finding.impact),
            findings,
        }
    };
    documents.iter().map(check_one).collect()
}

struct Checker<'a> {
    documents: &'a [Document],
    runtime: Runtime,
}

fn rejected(errors: Vec<Cause>) -> Vec<Finding> {
    errors.into_iter().map(Finding::from).collect()
}

/// Checks `object` against the schema of its kind, and then with `validate`.
fn typed<T: DeserializeOwned + HasSpec>(
    kind: &KindName,
    object: &Value,
    validate: impl FnOnce(T) -> Vec<Finding>,
) -> Vec<Finding> {
    let mut spec = T::spec_schema();
    fields::extend_schema(kind, &mut spec);
    let mut findings = rejected(unknown_fields(&spec, &object["spec"], "spec"));
    findings.extend(fields::findings(kind, object));

    let mut written = serde_json::json!({ "kind": kind.kind, "metadata": object["metadata"], "spec": object["spec"] });
    drop_nulls(&mut written);
    match json::decode(&written) {
        Ok(decoded) => findings.extend(validate(decoded)),
        Err(error) => findings.push(Finding::new(error.path, Impact::Rejected, &error.message)),
    }
    findings
}

fn check_namespace(kind: &KindName, object: &Value) -> Option<Finding> {
    let namespace = object["metadata"]["namespace"].as_str().filter(|_| kind.namespaced)?;
    let (is_valid, expected) = if *kind == kinds::SHARED_SECRETS {
        (namespace == PLATFORM_NAMESPACE, PLATFORM_NAMESPACE)
    } else {
        (
            project_of_namespace(namespace).is_some(),
            "p- and the name of a project",
        )
    };
    (!is_valid).then(|| Finding::new("metadata.namespace", Impact::Rejected, &format!("must be {expected}")))
}

impl Checker<'_> {
    fn object(&self, name: &str, object: &Value) -> Vec<Finding> {
        let refuse = |reason: &str| vec![Finding::new("kind", Impact::Rejected, reason)];
        let Some(kind) = kinds::ALL
            .iter()
            .find(|kind| kind.group == LOFT_GROUP && kind.kind == name)
        else {
            return refuse("Hanse does not have this kind");
        };

        let mut findings = match name {
            "VirtualClusterInstance" | "SpaceInstance" => typed(kind, object, |own| self.instance(own)),
            "VirtualClusterTemplate" => typed(kind, object, |own| self.template(&own, InstanceKind::Tenant)),
            "SpaceTemplate" => typed(kind, object, |own| self.template(&own, InstanceKind::Space)),
            "Project" => typed(kind, object, |own: Project| {
                let argo_cd = own.spec.argo_cd.if_enabled().map(|spec| spec.validate());
                let mut findings = rejected([project::validate(&own), argo_cd.unwrap_or_default()].concat());
                findings.extend(self.unlisted_node_types(&own));
                findings
            }),
            "App" => typed(kind, object, |own: App| {
                let mut errors = validate_app(&own.spec);
                errors.extend(hanse_template::app::validate(&own.spec, "spec"));
                rejected(errors)
            }),
            "AppInstance" => typed(kind, object, |own| rejected(validate_instance(None, &own))),
            "Cluster" => typed(kind, object, |own| rejected(cluster::validate(&own))),
            "ClusterAccess" => typed(kind, object, |own| rejected(cluster_access::validate(&own))),
            "ClusterRoleTemplate" => typed(kind, object, |_: user::ClusterRoleTemplate| Vec::new()),
            "User" => typed(kind, object, |own| rejected(user::validate_user(&own))),
            "Team" => typed(kind, object, |own| rejected(user::validate_team(&own))),
            "ProjectSecret" | "SharedSecret" => {
                typed(kind, object, |own: ProjectSecret| rejected(secret::validate(&own.spec)))
            }
            "NodeProvider" => typed(kind, object, |own| rejected(validate_provider(None, &own))),
            "NodeProfile" => typed(kind, object, |own| rejected(validate_profile(&own))),
            "NodeClaim" => typed(kind, object, |mut own: NodeClaim| {
                if own.spec.provider_ref.is_empty() {
                    own.spec.provider_ref = own.spec.type_ref.split('.').next().unwrap_or_default().to_owned();
                }
                rejected(validate_claim(None, &own))
            }),
            "OIDCClient" => typed(kind, object, |own| {
                rejected(hanse_api::access::oidc::validate_client(&own))
            }),
            "AccessKey" | "OwnedAccessKey" => refuse("keys are not imported; create new ones with `hanse key create`"),
            _ => refuse("only the server writes this kind; leave it out"),
        };

        findings.extend(check_namespace(kind, object));
        findings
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

    fn template(&self, template: &VirtualClusterTemplate, kind: InstanceKind) -> Vec<Finding> {
        let errors = [
            template.spec.rollout.validate(),
            hanse_template::validate(&template.spec),
        ]
        .concat();
        let runtime = Some(self.runtime);
        if errors.is_empty() {
            trial::check(None, &template.spec, Audience { kind, runtime })
        } else {
            rejected(errors)
        }
    }

    /// Checks a `vcluster.yaml` as the definition of a tenant cluster.
    fn values(&self, values: &Value) -> Vec<Finding> {
        let mut instance = VirtualClusterInstance::default();
        instance.metadata.name = "example".to_owned();
        instance.spec.template = Some(Box::new(Definition::with_values(values.to_string())));

        let mut findings = self.instance(instance);
        for finding in &mut findings {
            let inner = finding.field.strip_prefix("spec.template.helmRelease.values[");
            if let Some(path) = inner.and_then(|rest| rest.strip_suffix(']')) {
                finding.field = path.to_owned();
            }
        }
        findings
    }

    fn instance(&self, mut instance: VirtualClusterInstance) -> Vec<Finding> {
        instance.spec.settings.take_annotations(&mut instance.metadata);
        let mut errors = self.render(&mut instance);
        let defined = definition(&instance).clone();
        instance_metadata::apply(&mut instance, Definition::empty(), &defined);
        for error in instance_metadata::validate_settings(&defined) {
            let field = format!("{}.{}", admission::definition_path(&instance), error.field);
            errors.push(Cause { field, ..error });
        }

        let kind = InstanceKind::of(&instance).instances();
        errors.extend(hanse_api::annotations::validate(kind, &instance.metadata.annotations));

        let config = TenantConfig::of(&instance);
        errors.extend(sleep::validate_annotations(&BTreeMap::new(), &instance, || {
            config.sleep.clone()
        }));

        if InstanceKind::of(&instance) == InstanceKind::Space {
            return rejected([errors, space::validate(None, &instance)].concat());
        }

        errors.extend([tenant::validate(&instance), external::validate(&instance)].concat());
        if external::is_external(&instance) {
            return rejected(errors);
        }

        instance.status.runtime = Some(self.runtime);
        errors.extend(match self.runtime {
            Runtime::Process | Runtime::Pod => admission::validate(None, &instance),
            Runtime::Helm => {
                instance.status.helm = Some(Box::default());
                helm::resolve(&instance, &config, "").err().unwrap_or_default()
            }
        });

        let mut findings = admission::findings(&instance);
        // These are reported for the template.
        findings.retain(|finding| !finding.field.starts_with("status."));
        let providers: Vec<NodeProvider> = self.all(&kinds::NODE_PROVIDERS);
        let mut all = rejected(errors);
        all.extend(findings);
        all.extend(admission::property_findings(&instance, &providers));
        all
    }

    /// Gives `instance` the definition of its template, if that is among the documents. Returns the errors.
    fn render(&self, instance: &mut VirtualClusterInstance) -> Vec<Cause> {
        let templates: Vec<VirtualClusterTemplate> = self.all(InstanceKind::of(instance).templates());
        let template = templates.iter().find(|own| Some(own.name()) == template_name(instance));
        let Some(template) = template else { return Vec::new() };

        let selected = match hanse_template::select(&template.spec, hanse_template::update::pattern(instance)) {
            Ok(selected) => selected,
            Err(error) => return error.causes,
        };

        let mut hosts: Vec<Cluster> = self.all(&kinds::CLUSTERS);
        let named = &instance.spec.cluster_ref.cluster;
        hosts.retain(|host| named.is_empty() || host.name() == named);
        match trial::render_unplaced(selected, instance, &hosts) {
            Ok(rendered) => drop(replace_rendered(instance, rendered)),
            // The annotations of the real host may be all that is missing.
            Err(error)
                if trial::reads_host(selected.definition)
                    && error.causes.iter().all(|c| c.field == "spec.templateRef") => {}
            Err(error) => return error.causes,
        }
        Vec::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Impact::{Harmless, Lost, Rejected, Unknown};

    fn parse(text: &str) -> Vec<Document> {
        let mut found = super::super::documents::Manifests::default();
        found.add(std::path::Path::new("all.yaml"), text);
        found.documents
    }

    const MANIFESTS: &str = r#"
apiVersion: management.loft.sh/v1
kind: VirtualClusterTemplate
metadata: {name: web, creationTimestamp: null}
spec:
  parameters: [{variable: idle, options: [1h, 7d]}]
  template:
    helmRelease:
      values: |
        sleep: {auto: {afterInactivity: "{{ .Values.idle }}"}}
        sync: {toHost: {ingresses: {enabled: true}}}
---
apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: ConfigMap, metadata: {name: unrelated}}
- apiVersion: storage.loft.sh/v1
  kind: VirtualClusterInstance
  metadata: {name: shop, namespace: p-web}
  spec: {templateRef: {name: web}, parameters: "idle: 2h"}
- {apiVersion: management.loft.sh/v1, kind: Project, metadata: {name: web}, spec: {allowedRunners: [{name: a}]}}
- {apiVersion: management.loft.sh/v1, kind: Team, metadata: {name: a}, spec: {user: [ann]}}
- {apiVersion: management.loft.sh/v1, kind: User, metadata: {name: ann}}
- {apiVersion: management.loft.sh/v1, kind: OSImage, metadata: {name: a}}
---
controlPlane: {statefulset: {replicas: 3}}
"#;

    #[test]
    fn each_object_gets_its_most_serious_finding_under_the_chosen_runtime() {
        let documents = parse(MANIFESTS);
        let checked = check(&documents, Runtime::Process);
        let first = |own: &Checked| {
            own.findings
                .first()
                .map(|finding| (finding.impact, finding.field.clone()))
        };
        let expected = [
            Some((Lost, "spec.template.helmRelease.values[sync.toHost.ingresses]")),
            Some((Rejected, "spec.parameters[idle]")),
            Some((Harmless, "spec.allowedRunners")),
            Some((Rejected, "spec.user")),
            None,
            Some((Rejected, "kind")),
            Some((Unknown, "controlPlane.statefulset")),
        ];
        let expected = expected.map(|finding| finding.map(|(impact, field)| (impact, field.to_owned())));
        assert_eq!(Vec::from_iter(checked.iter().map(first)), expected);
        assert!(
            checked[3].findings[0].message.contains("did you mean users"),
            "{checked:?}"
        );
        assert_eq!(check(&documents, Runtime::Helm)[0].findings, []);
    }

    #[test]
    fn project_without_node_types_is_reported_if_there_is_a_provider() {
        for (spec, other_kind, expected) in [
            ("{}", "NodeProvider", Some(Lost)),
            ("{}", "User", None),
            ("{allowedNodeTypes: []}", "NodeProvider", None),
            ("{allowedNodeTypes: [{name: '*'}]}", "NodeProvider", None),
        ] {
            let head = "apiVersion: management.loft.sh/v1\nmetadata: {name: a}";
            let text = format!("{head}\nkind: Project\nspec: {spec}\n---\n{head}\nkind: {other_kind}\n");
            let documents = parse(&text);
            assert_eq!(check(&documents, Runtime::Process)[0].impact, expected, "{text}");
        }
    }
}
