//! Renders a template before all of its inputs are known: when it is saved, and for a tenant cluster without a host.
//!
//! When it is saved, names, the host and the parameters without a default are unknown. Each version is therefore
//! rendered several times with different stand-ins, and an error counts only if it does not depend on them.

use crate::definition::{Source, for_each_source};
use crate::error::{MAX_CAUSES, TemplateError, bounded};
use crate::parameters::{Argument, convert};
use crate::rendering::{BuiltIns, render, render_unchecked};
use crate::text::Text;
use crate::value::{Context, Value};
use crate::versions::{Selected, parse_version};
use hanse_api::access::Project;
use hanse_api::compatibility::{Finding, Impact};
use hanse_api::fleet::Cluster;
use hanse_api::fleet::intent::Runtime;
use hanse_api::fleet::placement::{Rules, runtime_on, runtime_problem};
use hanse_api::name::project_of_namespace;
use hanse_api::tenants::config::{MAX_VALUES_BYTES, TenantConfig, admission, helm};
use hanse_api::tenants::helm_status::{HelmStatus, host_namespace};
use hanse_api::tenants::virtual_cluster_instance::{self as rules, definition, replace_rendered};
use hanse_api::tenants::{
    Definition, InstanceKind, Parameter, TemplateRef, TemplateSpec, VirtualClusterInstance, instance_metadata, sleep,
    space,
};
use hanse_api::{Cause, yaml};
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;
use std::convert::Infallible;

/// Texts that stand in for an unknown value, one for each rendering.
const STAND_INS: [&str; 3] = ["", "7", "example"];
/// Maximum number of versions that one write has rendered. The highest ones are chosen.
const MAX_VERSIONS: usize = 16;
/// Maximum number of the host's annotations that get a stand-in.
const MAX_ANNOTATIONS: usize = 500;
/// Maximum number of hosts with which a tenant cluster is rendered before placement.
const MAX_HOSTS: usize = 8;
/// Words with which a template reads something about the host.
const HOST_VALUES: [&str; 4] = [
    "loft.cluster",
    "clusterAnnotations",
    "loft.space",
    "virtualClusterNamespace",
];

/// The instances that a template is tried for.
#[derive(Clone, Copy, Debug)]
pub struct Audience<'a> {
    /// Their kind.
    pub kind: InstanceKind,
    /// The hosts that [`place`] chooses from. Without any, their runtime is unknown.
    pub hosts: &'a [Cluster],
}

/// Renders each version of `spec` that `old` does not have, with its defaults. Returns its errors and its fields
/// without effect. `spec` must have passed [`crate::validate`].
pub fn check(old: Option<&TemplateSpec>, spec: &TemplateSpec, audience: Audience<'_>) -> Vec<Finding> {
    let known = old.map(versions).unwrap_or_default();
    let mut added = versions(spec);
    added.retain(|(_, selected)| known.iter().all(|(_, other)| other != selected));
    added.sort_by_key(|(_, selected)| std::cmp::Reverse(parse_version(selected.version)));

    let mut findings = Vec::new();
    for (path, selected) in added.into_iter().take(MAX_VERSIONS) {
        findings.extend(
            check_version(selected, audience)
                .iter()
                .map(|finding| finding.below(&path)),
        );
    }
    findings
}

/// Returns the versions that instances can use, each with the path of its definition.
fn versions(spec: &TemplateSpec) -> Vec<(String, Selected<'_>)> {
    let selected = |version, definition, parameters| Selected {
        version,
        definition,
        parameters,
    };
    if spec.versions.is_empty() {
        return vec![("spec.template".into(), selected("", &spec.template, &spec.parameters))];
    }
    let mut all = Vec::new();
    for (index, own) in spec.versions.iter().enumerate() {
        let path = format!("spec.versions[{index}].template");
        all.push((path, selected(&own.version, &own.template, &own.parameters)));
    }
    all
}

fn check_version(selected: Selected<'_>, audience: Audience<'_>) -> Vec<Finding> {
    let text = actions(selected.definition);
    let reads_unknown = text.contains("clusterAnnotations") || text.contains("clusterRegion");
    let lacks_values = selected.parameters.iter().any(is_unknown) || reads_unknown;
    let is_constant = !lacks_values && !text.contains("loft");

    // A definition that depends on nothing unknown is the same in every round, so the last one is enough.
    let first_round = if is_constant { STAND_INS.len() - 1 } else { 0 };
    let mut instances = Vec::new();
    let mut failure = None;
    for round in first_round..STAND_INS.len() {
        match render_stand_in(selected, &text, round) {
            Ok(rendered) => instances.push(instance(rendered, audience)),
            Err(error) => failure = Some(error),
        }
    }
    let Some((last, others)) = instances.split_last() else {
        let findings = failure.into_iter().flat_map(|error| error.causes);
        return findings.map(|cause| render_failure(&cause, is_constant)).collect();
    };

    // An error is definite only if every rendering has it.
    let mut definite = errors(last);
    let document = expand(definition(last));
    if lacks_values && others.is_empty() {
        definite.clear();
    }
    for other in others {
        let own = errors(other);
        let expanded = expand(definition(other));
        definite.retain(|error| {
            let is_same = !lacks_values || find(&expanded, &error.field) == find(&document, &error.field);
            is_same && own.iter().any(|same| same.field == error.field)
        });
    }
    definite.truncate(MAX_CAUSES);

    let mut findings = Vec::from_iter(bounded(definite).into_iter().map(Finding::from));
    if audience.kind == InstanceKind::Tenant {
        for mut finding in admission::findings(last) {
            finding.field = relative(last, &finding.field);
            findings.push(finding);
        }
    }
    findings
}

/// Describes a rendering that failed with all stand-ins. Unless the template `is_constant`, real values may work.
fn render_failure(cause: &Cause, is_constant: bool) -> Finding {
    let message = cause.message.trim_start_matches("the template's ");
    let (field, reason) = message.split_once(": ").unwrap_or(("helmRelease.values", message));
    let (impact, message) = if is_constant {
        (
            Impact::Rejected,
            format!("cannot be rendered with the default parameters: {reason}"),
        )
    } else {
        (
            Impact::Lost,
            format!("was not checked, because example values do not render it: {reason}"),
        )
    };
    Finding {
        field: field.to_owned(),
        impact,
        message,
    }
}

/// Returns the text of all actions in a definition.
fn actions(definition: &Definition) -> String {
    let mut all = String::new();
    let Ok(()) = for_each_source::<Infallible>(&mut definition.to_value(), &mut |source: Source<'_>| {
        for action in source.text.split("{{").skip(1) {
            all.extend([action.split("}}").next().unwrap_or_default(), " "]);
        }
        Ok(())
    });
    all
}

/// Returns true if a parameter has no value until a user gives one. An optional switch is off.
fn is_unknown(parameter: &Parameter) -> bool {
    parameter.default_value.is_empty() && (parameter.required || parameter.kind != "boolean")
}

/// Returns the default of a parameter, or else the stand-in of this round.
fn argument<'a>(cx: &mut Context, parameter: &'a Parameter, round: usize) -> Argument<'a> {
    let text = match (parameter.kind.as_str(), parameter.options.as_slice()) {
        _ if round == 0 || !is_unknown(parameter) => parameter.default_value.clone(),
        ("boolean", _) => (round == 1).to_string(),
        ("number", []) => parameter
            .min
            .unwrap_or(1)
            .saturating_add(i64::from(round > 1))
            .to_string(),
        (_, []) => STAND_INS[round].to_owned(),
        (_, options) => options[round % options.len()].clone(),
    };
    let value = match parameter.kind.as_str() {
        "boolean" | "number" => convert(cx, parameter, &text).unwrap_or(Value::Nil),
        _ => Value::Text(Text::trusted(text.as_str())),
    };
    Argument {
        parameter,
        value,
        is_set: !text.is_empty(),
    }
}

fn render_stand_in(selected: Selected<'_>, actions: &str, round: usize) -> Result<Definition, TemplateError> {
    let mut cx = Context::new();
    let stand_in = STAND_INS[round];
    let arguments = selected
        .parameters
        .iter()
        .map(|parameter| argument(&mut cx, parameter, round));

    // Any word of an action can be the key of an annotation.
    let mut annotations = BTreeMap::new();
    if round > 0 && actions.contains("clusterAnnotations") {
        let quoted = actions.split(['"', '`']).skip(1).step_by(2);
        for word in quoted.chain(actions.split(|c: char| !c.is_ascii_alphanumeric() && c != '_')) {
            if annotations.len() < MAX_ANNOTATIONS {
                annotations.insert(word.to_owned(), stand_in.to_owned());
            }
        }
    }

    let name = if stand_in.is_empty() { "dev" } else { stand_in };
    let built_ins = BuiltIns {
        name,
        project: name,
        cluster: name,
        cluster_region: stand_in,
        namespace: name,
        user: if round == 0 { "" } else { name },
        team: if round == 0 { name } else { "" },
        cluster_annotations: Some(&annotations),
        ..BuiltIns::default()
    };
    render_unchecked(selected.definition, arguments.collect(), built_ins)
}

/// Returns an instance whose template has given it this definition.
fn instance(rendered: Definition, audience: Audience<'_>) -> VirtualClusterInstance {
    let mut instance =
        VirtualClusterInstance::new(audience.kind.instances(), "p-example", "example", Default::default());
    instance.spec.template_ref = Some(TemplateRef {
        name: "example".into(),
        ..TemplateRef::default()
    });

    instance_metadata::apply(&mut instance, Definition::empty(), &rendered);
    replace_rendered(&mut instance, rendered);
    place(&mut instance, audience.hosts);
    instance
}

/// Gives a new tenant cluster the runtime that placement would choose on the first of `hosts` that can take it. If none
/// can, it gets that of the first host, and the result is the reason and the remedy.
pub fn place(tenant: &mut VirtualClusterInstance, hosts: &[Cluster]) -> Option<(&'static str, &'static str)> {
    if hosts.is_empty() || InstanceKind::of(tenant) == InstanceKind::Space {
        return None;
    }

    let config = TenantConfig::of(tenant);
    let project = Project::default();
    let rules = Rules {
        standby: tenant.spec.settings.standby.unwrap_or_default(),
        ..Rules::default()
    };
    let is_simulated = matches!(tenant.spec.settings.simulated_nodes, Some(1..));
    let problem_on = |host: &Cluster| runtime_problem(host, tenant, &config, &project, &rules, is_simulated);

    let host = hosts.iter().find(|host| problem_on(host).is_none()).or(hosts.first())?;
    let problem = problem_on(host);
    let runtime = runtime_on(host, tenant, &config);

    tenant.status.runtime = Some(runtime);
    if runtime == Runtime::Helm {
        let namespace = match tenant.spec.cluster_ref.namespace.as_str() {
            "" => host_namespace(&tenant.metadata, |_| false),
            chosen => chosen.to_owned(),
        };
        tenant.status.helm = Some(Box::new(HelmStatus {
            namespace,
            ..HelmStatus::default()
        }));
    }
    problem
}

/// Returns an instance of each version of `spec` that can be rendered with its defaults and with stand-ins.
pub fn examples(spec: &TemplateSpec, audience: Audience<'_>) -> Vec<VirtualClusterInstance> {
    let mut all = versions(spec);
    all.sort_by_key(|(_, selected)| std::cmp::Reverse(parse_version(selected.version)));

    let mut instances = Vec::new();
    for (_, selected) in all.into_iter().take(MAX_VERSIONS) {
        if let Ok(rendered) = render_stand_in(selected, &actions(selected.definition), STAND_INS.len() - 1) {
            instances.push(instance(rendered, audience));
        }
    }
    instances
}

/// Returns the path of a field of `instance`, relative to its definition.
fn relative(instance: &VirtualClusterInstance, field: &str) -> String {
    let below = field.strip_prefix(admission::definition_path(instance));
    below.map_or(field, |rest| rest.trim_start_matches('.')).to_owned()
}

/// Returns the errors that the definition of `instance` causes, relative to it.
fn errors(instance: &VirtualClusterInstance) -> Vec<Cause> {
    let defined = definition(instance);
    let config = TenantConfig::of(instance);
    let mut errors = match InstanceKind::of(instance) {
        InstanceKind::Space => {
            // An object may name the namespace that a space is given later.
            let mut errors = space::validate_definition(defined, "");
            errors.retain(|error| !error.message.contains("another namespace"));
            errors
        }
        InstanceKind::Tenant if instance.status.helm.is_some() => {
            let of_chart = helm::resolve(instance, &config, "").err().unwrap_or_default();
            [of_chart, rules::validate(instance)].concat()
        }
        InstanceKind::Tenant => [config.errors.clone(), rules::validate(instance)].concat(),
    };

    errors.extend(instance_metadata::validate(defined));
    errors.extend(sleep::validate_annotations(&BTreeMap::new(), instance, || {
        config.sleep.clone()
    }));
    for error in &mut errors {
        error.field = relative(instance, &error.field).replace("spec.extraAccessRules", "access");
    }
    errors
}

/// Returns a definition as one document, in which the fields of its errors can be found.
fn expand(definition: &Definition) -> Json {
    let mut document = definition.to_value();
    document["metadata"] = json!(instance_metadata::of(definition));
    if let Ok([values]) = yaml::parse(&definition.helm_release.values, MAX_VALUES_BYTES).as_deref() {
        document["helmRelease"]["values"] = values.clone();
    }
    document
}

/// Returns the value at the path of an error, or the closest one that exists. Keys may contain dots.
fn find<'a>(value: &'a Json, path: &str) -> &'a Json {
    const SEPARATORS: [char; 3] = ['.', '[', ']'];
    let path = path.trim_start_matches(SEPARATORS);
    let child = |end: usize| {
        let (key, rest) = path.split_at(end);
        let item = key.parse::<usize>().ok().and_then(|index| value.get(index));
        Some(find(item.or_else(|| value.get(key)).filter(|_| end > 0)?, rest))
    };
    let ends = path.rmatch_indices(SEPARATORS).map(|(end, _)| end);
    std::iter::once(path.len()).chain(ends).find_map(child).unwrap_or(value)
}

/// Returns true if a definition reads something about the host.
pub fn reads_host(definition: &Definition) -> bool {
    let text = actions(definition);
    HOST_VALUES.iter().any(|word| text.contains(word))
}

/// Renders the provisional definition of a tenant cluster that has no host yet. If it is valid only with a host, it is
/// rendered for the first of the possible `hosts` with which it is.
///
/// # Errors
///
/// Returns the errors of [`render`] without a host.
pub fn render_unplaced(
    selected: Selected<'_>,
    tenant: &VirtualClusterInstance,
    hosts: &[Cluster],
) -> Result<Definition, TemplateError> {
    let is_valid = |result: &Result<Definition, TemplateError>| {
        let audience = Audience {
            kind: InstanceKind::of(tenant),
            hosts: &[],
        };
        result
            .as_ref()
            .is_ok_and(|rendered| errors(&instance(rendered.clone(), audience)).is_empty())
    };

    let without_host = render(selected, tenant, None);
    if hosts.is_empty() || is_valid(&without_host) {
        return without_host;
    }

    let mut placed = tenant.clone();
    if placed.spec.cluster_ref.namespace.is_empty() {
        let project = project_of_namespace(tenant.namespace()).unwrap_or_default();
        placed.spec.cluster_ref.namespace = format!("loft-{project}-v-{}", tenant.name());
    }
    let mut results = hosts
        .iter()
        .take(MAX_HOSTS)
        .map(|host| render(selected, &placed, Some(host)));
    results.find(is_valid).unwrap_or(without_host)
}
