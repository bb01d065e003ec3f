//! Renders a definition for a tenant cluster, or one text for a preview.

use crate::budget::{RenderError, Result, check_size};
use crate::definition::{Source, for_each_source};
use crate::error::{MAX_CAUSES, PARAMETER_ERROR, RENDER_ERROR, TemplateError};
use crate::evaluator;
use crate::parameters::{self, Argument, BUILT_INS, field_of};
use crate::program::Program;
use crate::text::Text;
use crate::value::{Context, Value};
use crate::versions::Selected;
use crate::yaml::{self, Scalars};
use hanse_api::Cause;
use hanse_api::fleet::Cluster;
use hanse_api::fleet::intent::Runtime;
use hanse_api::name::project_of_namespace;
use hanse_api::tenants::config::{HostContent, MAX_VALUES_BYTES, TenantConfig, admission};
use hanse_api::tenants::definition::Metadata;
use hanse_api::tenants::{Definition, InstanceKind, Parameter, VirtualClusterInstance};
use serde_json::Value as Json;
use std::collections::BTreeMap;

/// Units of work for parsing one byte of a template.
const PARSE_COST: usize = 16;
/// Texts that stand in for a free-text parameter without a default. A template may reject the empty one.
const PLACEHOLDERS: [&str; 2] = ["", "hanse-placeholder"];
/// Prefix of the annotations of a namespace that the host's admission policy reads.
const ALLOW_PREFIX: &str = "allow.hanse.dev/";

/// The facts about a tenant cluster that templates read from `.Values.loft`.
#[derive(Clone, Copy, Debug, Default)]
pub struct BuiltIns<'a> {
    /// Name of the tenant cluster.
    pub name: &'a str,
    /// Name of its project.
    pub project: &'a str,
    /// Name of its host.
    pub cluster: &'a str,
    /// Region of its host.
    pub cluster_region: &'a str,
    /// Its namespace on the host.
    pub namespace: &'a str,
    /// Its name on the host, if that differs from `name`.
    pub name_on_host: &'a str,
    /// The user who owns it, if any.
    pub user: &'a str,
    /// The team that owns it, if any.
    pub team: &'a str,
    /// Annotations of its host.
    pub cluster_annotations: Option<&'a BTreeMap<String, String>>,
}

impl<'a> BuiltIns<'a> {
    pub(crate) fn of(tenant: &'a VirtualClusterInstance, cluster: Option<&'a Cluster>) -> Self {
        let reference = &tenant.spec.cluster_ref;
        let helm = tenant.status.helm.as_ref();
        let owner = tenant.spec.owner.as_ref();
        let namespace = tenant.metadata.namespace.as_deref();
        Self {
            name: &tenant.metadata.name,
            project: namespace.and_then(project_of_namespace).unwrap_or_default(),
            cluster: cluster.map_or(hanse_api::tenants::virtual_cluster_instance::host(tenant), |host| {
                host.metadata.name.as_str()
            }),
            cluster_region: cluster.map_or("", |host| &host.spec.region),
            namespace: helm.map_or(&reference.namespace, |helm| &helm.namespace),
            name_on_host: helm.map_or(&reference.virtual_cluster, |helm| &helm.release),
            user: owner.map_or("", |owner| &owner.user),
            team: owner.map_or("", |owner| &owner.team),
            cluster_annotations: cluster.map(|host| &host.metadata.annotations),
        }
    }

    /// Adds the built-in values to `values`, and returns the data of a template.
    fn data(&self, cx: &mut Context, values: Value) -> Result<Value> {
        // Users choose these strings, too.
        cx.saw_untrusted = true;
        let mut annotations = Vec::new();
        for (key, value) in self.cluster_annotations.into_iter().flatten() {
            annotations.push((cx.new_text(key)?, cx.new_string(value)?));
        }
        let annotations = cx.new_map(annotations)?;
        let loft = cx.new_map([(Text::trusted("clusterAnnotations"), annotations)])?;

        let name_on_host = if self.name_on_host.is_empty() {
            self.name
        } else {
            self.name_on_host
        };
        for (path, text) in [
            ("name", self.name),
            ("project", self.project),
            ("cluster", self.cluster),
            ("clusterRegion", self.cluster_region),
            ("space", self.namespace),
            ("virtualClusterName", name_on_host),
            ("virtualClusterNamespace", self.namespace),
            ("user.name", self.user),
            ("team.name", self.team),
        ] {
            // Without an owner of that kind, `if .Values.loft.team` is false.
            if !(text.is_empty() && path.contains('.')) {
                let value = cx.new_string(text)?;
                set_path(cx, &loft, path, value)?;
            }
        }

        cx.set(&values, Text::trusted(BUILT_INS), loft)?;
        cx.new_map([(Text::trusted("Values"), values)])
    }
}

/// Sets the value at a path with dots, and creates the dictionaries on the way.
fn set_path(cx: &mut Context, map: &Value, path: &str, value: Value) -> Result<()> {
    let mut keys = path.split('.');
    let last = keys.next_back().unwrap_or_default();
    let mut map = map.clone();
    for key in keys {
        let inner = match cx.get(&map, key)? {
            Some(inner) => inner,
            None => cx.new_map([])?,
        };
        cx.set(&map, Text::trusted(key), inner.clone())?;
        map = inner;
    }
    cx.set(&map, Text::trusted(last), value)
}

fn injection(field: String, path: &str) -> TemplateError {
    let message = format!(
        "a value would change the structure of the YAML in {path}; remove its special characters, or change the \
         template to use quote or toYaml"
    );
    TemplateError::new(PARAMETER_ERROR, vec![Cause::invalid(field, message)])
}

/// Returns true if no untrusted value changes the structure of `text`, or of the YAML that it installs.
fn check_yaml(cx: &mut Context, text: &Text) -> Result<bool> {
    let in_rendered = |error| RenderError(format!("in the rendered text: {error}"));
    if !yaml::keeps_structure(&mut cx.budget, text).map_err(in_rendered)? {
        return Ok(false);
    }
    if text.real() == text.masked() {
        return Ok(true);
    }

    cx.budget.charge(2 * text.real().len())?;
    let real = deployed_documents(text.real());
    if real.is_empty() {
        return Ok(true);
    }
    let masked = deployed_documents(text.masked());
    for (real, masked) in real.iter().zip(&masked) {
        if !yaml::keeps_structure(&mut cx.budget, &Text::mixed(real, masked)).map_err(in_rendered)? {
            return Ok(false);
        }
    }
    Ok(real.len() == masked.len())
}

/// Returns the manifests and the values of charts that a `vcluster.yaml` holds as strings.
fn deployed_documents(values: &str) -> Vec<String> {
    let documents = hanse_api::yaml::parse(values, MAX_VALUES_BYTES).unwrap_or_default();
    let mut texts = Vec::new();
    for section in documents
        .iter()
        .map(|values| &values["experimental"]["deploy"]["vcluster"])
    {
        let charts = section["helm"].as_array().into_iter().flatten();
        let all = [&section["manifests"], &section["manifestsTemplate"]].into_iter();
        let all = all.chain(charts.map(|chart| &chart["values"]));
        texts.extend(all.filter_map(Json::as_str).map(str::to_owned));
        // A value that adds an action changes the number of texts. It would keep all the manifests from being applied.
        let has_action = section["manifestsTemplate"]
            .as_str()
            .is_some_and(|text| text.contains("{{"));
        texts.extend(has_action.then(String::new));
    }
    texts
}

/// Returns true if `text` means nothing to YAML or to Helm's `tpl`, and is neither a wildcard nor a parent directory.
fn is_plain(text: &str) -> bool {
    !text.contains("..") && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_./:@".contains(c))
}

/// Returns true for text from a user, unless it is plain and the template's author has restricted it with a pattern.
fn is_free_text(argument: &Argument<'_>) -> bool {
    let Value::Text(text) = &argument.value else {
        return false;
    };
    text.is_untrusted() && (argument.parameter.validation.is_empty() || !is_plain(text.real()))
}

/// Returns the part of a namespace's metadata that can grant something: the annotations that extend the host's
/// admission policy, and all labels, by which Pod Security, webhooks and network policies select namespaces.
fn privileged_metadata(metadata: &Metadata) -> Metadata {
    let mut privileged = metadata.clone();
    privileged.annotations.retain(|key, _| key.starts_with(ALLOW_PREFIX));
    privileged
}

/// Returns the field of a namespace's `own` metadata that can grant something, and that differs in `other`.
fn metadata_beyond(own: &Metadata, other: &Metadata) -> Option<String> {
    let own = privileged_metadata(own);
    for (field, entries, known) in [
        ("labels", &own.labels, &other.labels),
        ("annotations", &own.annotations, &other.annotations),
    ] {
        if let Some((key, _)) = entries.iter().find(|(key, value)| known.get(*key) != Some(*value)) {
            return Some(format!("metadata.{field}[{key}]"));
        }
    }
    None
}

/// Returns the field of `own` that can grant something on the host, and that `other` does not have with that value.
///
/// A chart may write a value into its manifests without quotes, or evaluate it with `tpl`, so all of an entry counts.
fn host_content_beyond(own: &HostContent, other: &HostContent) -> Option<String> {
    if let Some(field) = metadata_beyond(&own.metadata, &other.metadata) {
        return Some(format!("spaceTemplate.{field}"));
    }

    (own.apps != other.apps).then(|| "spaceTemplate.charts or spaceTemplate.apps".to_owned())
}

struct Renderer<'a> {
    cx: Context,
    arguments: Vec<Argument<'a>>,
    built_ins: BuiltIns<'a>,
    rendered_bytes: usize,
}

impl Renderer<'_> {
    /// Runs `program` on fresh data, since a template can change its data. If there is a `suspect`, all other
    /// parameters are trusted.
    fn run(&mut self, program: &Program, suspect: Option<usize>) -> Result<Text> {
        let values = self.cx.new_map([])?;
        for (index, argument) in self.arguments.iter().enumerate() {
            let value = match &argument.value {
                Value::Text(text) if suspect.is_some_and(|s| s != index) => {
                    Value::Text(Text::trusted(text.form(false)))
                }
                other => other.clone(),
            };
            set_path(&mut self.cx, &values, &argument.parameter.variable, value)?;
        }
        let data = self.built_ins.data(&mut self.cx, values)?;
        evaluator::run(&mut self.cx, program, &data)
    }

    /// Returns the field of the first parameter that changes the structure on its own.
    fn blame(&mut self, program: &Program) -> String {
        for index in 0..self.arguments.len() {
            if !matches!(&self.arguments[index].value, Value::Text(text) if text.is_untrusted()) {
                continue;
            }
            let text = self.run(program, Some(index));
            if text.and_then(|text| check_yaml(&mut self.cx, &text)) == Ok(false) {
                return field_of(&self.arguments[index].parameter.variable);
            }
        }
        parameters::FIELD.to_owned()
    }

    fn render(&mut self, source: Source<'_>) -> std::result::Result<(), TemplateError> {
        match self.try_render(source.text, source.is_yaml) {
            Ok(None) => Ok(()),
            Ok(Some(field)) => Err(injection(field, source.path)),
            Err(RenderError(message)) => Err(self.error([(source.path, message.as_str())])),
        }
    }

    /// Replaces `text` with its output, or returns the field of a parameter that changes its structure.
    fn try_render(&mut self, text: &mut String, is_yaml: bool) -> Result<Option<String>> {
        let program = Program::parse(text)?;
        self.cx.budget.charge(text.len() * PARSE_COST)?;
        let output = self.run(&program, None)?;

        self.rendered_bytes += output.real().len();
        check_size(self.rendered_bytes)?;
        if is_yaml && !check_yaml(&mut self.cx, &output)? {
            return Ok(Some(self.blame(&program)));
        }
        output.real().clone_into(text);
        Ok(None)
    }

    /// Returns the field of a privileged setting in `rendered` that depends on free text from a user.
    ///
    /// It renders those settings again without that text. Whatever is the same in both results is the author's choice.
    /// `space` is the rendered metadata of the namespace, if the definition is that of a space.
    fn privileged_by_free_text(
        &mut self,
        definition: &Definition,
        rendered: &TenantConfig,
        space: Option<&Metadata>,
        is_helm: bool,
    ) -> Option<String> {
        let beyond = |other: &TenantConfig, metadata: &Metadata| {
            if let Some(field) = space.and_then(|own| metadata_beyond(own, metadata)) {
                return Some(field);
            }
            if is_helm && let Some(field) = rendered.helm.privileged_beyond(&other.helm) {
                return Some(field);
            }
            if is_helm && let Some(field) = host_content_beyond(&rendered.host_content, &other.host_content) {
                return Some(field);
            }
            rendered.switches_beyond(other)
        };
        let mut field = beyond(&TenantConfig::default(), &Metadata::default())?;

        let host = &definition.space_template;
        let mut document = serde_json::json!({ "helmRelease": definition.helm_release });
        if space.is_some() {
            document["metadata"] = serde_json::json!(privileged_metadata(&definition.metadata));
        }
        if is_helm {
            let metadata = privileged_metadata(&host.metadata);
            document["spaceTemplate"] =
                serde_json::json!({ "metadata": metadata, "charts": host.charts, "apps": host.apps });
        }

        let given = Vec::from_iter(self.arguments.iter().map(|a| a.value.clone()));
        let built_ins = self.built_ins;
        for placeholder in PLACEHOLDERS {
            for argument in self.arguments.iter_mut().filter(|argument| is_free_text(argument)) {
                let default = argument.parameter.default_value.as_str();
                argument.value = Value::Text(Text::trusted(if default.is_empty() { placeholder } else { default }));
            }
            self.built_ins.user = if is_plain(built_ins.user) {
                built_ins.user
            } else {
                placeholder
            };
            self.built_ins.team = if is_plain(built_ins.team) {
                built_ins.team
            } else {
                placeholder
            };

            self.rendered_bytes = 0;
            let result = self.render_all(document.clone());
            // Errors need the real values, to redact passwords.
            for (argument, value) in self.arguments.iter_mut().zip(&given) {
                argument.value = value.clone();
            }
            if let Ok(reference) = result {
                field = beyond(&TenantConfig::parse(&reference), &reference.metadata)?;
            }
        }
        Some(field)
    }

    /// Renders each string of a definition.
    fn render_all(&mut self, mut document: Json) -> std::result::Result<Definition, TemplateError> {
        for_each_source::<TemplateError>(&mut document, &mut |source| self.render(source))?;
        hanse_api::json::decode(&document).map_err(|error| self.error([(error.path.as_str(), error.message.as_str())]))
    }

    /// Returns the error for messages about paths of the definition, without the values of passwords.
    fn error<'m>(&self, messages: impl IntoIterator<Item = (&'m str, &'m str)>) -> TemplateError {
        let mut passwords: Vec<String> = Vec::new();
        for argument in self.arguments.iter().filter(|a| a.parameter.kind == "password") {
            if let Value::Text(text) = &argument.value {
                let escaped = format!("{:?}", text.real());
                passwords.extend([text.real().trim().to_owned(), escaped[1..escaped.len() - 1].to_owned()]);
            }
        }
        passwords.retain(|password| !password.is_empty());
        // One password may be a part of another.
        passwords.sort_by_key(|password| std::cmp::Reverse(password.len()));

        let causes = messages.into_iter().map(|(path, message)| {
            let mut message = format!("the template's {path}: {message}");
            // A single character never makes the message longer, whatever the passwords are.
            for password in &passwords {
                message = message.replace(password.as_str(), "*");
            }
            Cause::invalid("spec.templateRef", message)
        });
        TemplateError::new(RENDER_ERROR, causes.take(MAX_CAUSES).collect())
    }
}

/// Validates the parameters of `tenant`, and renders the definition for it. `cluster` is its host, if it has one yet.
/// The result has no [`hanse_api::tenants::config::TenantConfig::errors`].
///
/// # Errors
///
/// Returns an error if a parameter is invalid, or if rendering fails, exceeds a limit or gives an invalid definition.
pub fn render(
    selected: Selected<'_>,
    tenant: &VirtualClusterInstance,
    cluster: Option<&Cluster>,
) -> std::result::Result<Definition, TemplateError> {
    let mut cx = Context::new();
    let arguments = parameters::resolve(&mut cx, selected.parameters, &tenant.spec.parameters);
    let mut renderer = Renderer {
        cx,
        arguments: arguments.map_err(|causes| TemplateError::new(PARAMETER_ERROR, causes))?,
        built_ins: BuiltIns::of(tenant, cluster),
        rendered_bytes: 0,
    };

    let definition = renderer.render_all(selected.definition.to_value())?;
    let mut config = TenantConfig::parse(&definition);
    let mut errors = std::mem::take(&mut config.errors);
    if errors.is_empty() && InstanceKind::of(tenant) == InstanceKind::Space {
        errors = hanse_api::tenants::space::validate_definition(&definition, &tenant.spec.cluster_ref.namespace);
    } else if errors.is_empty() {
        errors.extend(admission::check_network(tenant, &config));
    }

    let on_host = cluster.map(|cluster| hanse_api::fleet::placement::runtime_on(cluster, tenant, &config));
    let runtime = tenant.status.runtime.or(on_host);
    if runtime == Some(Runtime::Helm) {
        errors.extend(config.host_content.errors.iter().cloned());
    }
    if errors.is_empty() {
        let message = "it can affect the host cluster, so it must not depend on a free-text parameter; use the \
                       default, or ask an administrator to give the parameter options or a validation";
        let is_helm = runtime == Some(Runtime::Helm);
        let space = (InstanceKind::of(tenant) == InstanceKind::Space).then_some(&definition.metadata);
        if let Some(field) = renderer.privileged_by_free_text(selected.definition, &config, space, is_helm) {
            errors.push(Cause::invalid(field, message));
        }
    }

    if !errors.is_empty() {
        let messages = errors
            .iter()
            .map(|cause| (cause.field.as_str(), cause.message.as_str()));
        return Err(renderer.error(messages));
    }
    Ok(definition)
}

/// Renders `definition` with values that are not checked against its parameters, and does not validate the result.
pub(crate) fn render_unchecked<'a>(
    definition: &Definition,
    arguments: Vec<Argument<'a>>,
    built_ins: BuiltIns<'a>,
) -> std::result::Result<Definition, TemplateError> {
    let mut renderer = Renderer {
        cx: Context::new(),
        arguments,
        built_ins,
        rendered_bytes: 0,
    };
    renderer.render_all(definition.to_value())
}

/// Validates the `given` parameters of an app. Returns the rendered `source`, and the parameters that are set.
pub(crate) fn render_values(
    source: &str,
    declared: &[Parameter],
    given: &str,
    built_ins: BuiltIns<'_>,
) -> std::result::Result<(String, Json), TemplateError> {
    let mut cx = Context::new();
    let arguments = parameters::resolve(&mut cx, declared, given);
    let arguments = arguments.map_err(|causes| TemplateError::new(PARAMETER_ERROR, causes))?;

    let mut values = serde_json::json!({});
    for argument in arguments.iter().filter(|argument| argument.is_set) {
        let slot = argument.parameter.variable.split('.').fold(&mut values, |parent, key| {
            if !parent.is_object() {
                *parent = Json::Null;
            }
            &mut parent[key]
        });
        *slot = match &argument.value {
            Value::Bool(flag) => Json::from(*flag),
            Value::Int(number) => Json::from(*number),
            Value::Text(text) => Json::from(text.real()),
            _ => Json::Null,
        };
    }

    let mut renderer = Renderer {
        cx,
        arguments,
        built_ins,
        rendered_bytes: 0,
    };
    let mut text = source.to_owned();
    renderer.render(Source {
        path: "config.values",
        is_yaml: true,
        text: &mut text,
    })?;
    Ok((text, values))
}

/// Renders a text that is a single name. The error describes the failure.
pub(crate) fn render_name(source: &str, built_ins: BuiltIns<'_>) -> std::result::Result<String, String> {
    let mut renderer = Renderer {
        cx: Context::new(),
        arguments: Vec::new(),
        built_ins,
        rendered_bytes: 0,
    };
    let mut text = source.to_owned();
    renderer
        .try_render(&mut text, false)
        .map_err(|RenderError(message)| message)?;
    Ok(text)
}

/// Renders one YAML text for a preview. There are no parameter definitions, so each value in `parameters` has the type
/// that YAML gives it.
///
/// # Errors
///
/// Returns an error for the field `spec.parameters` if the parameters are not a YAML mapping or change the structure
/// of the result, and for `spec.values` if rendering fails, exceeds a limit or does not give YAML.
pub fn preview(source: &str, parameters: &str, built_ins: BuiltIns<'_>) -> std::result::Result<String, TemplateError> {
    let mut cx = Context::new();
    let values = parameters::parse(&mut cx, parameters, Scalars::Typed).map_err(|RenderError(message)| {
        TemplateError::new(PARAMETER_ERROR, vec![Cause::invalid(parameters::FIELD, message)])
    })?;

    let failed = |RenderError(message)| TemplateError::new(RENDER_ERROR, vec![Cause::invalid("spec.values", message)]);
    let program = Program::parse(source).map_err(failed)?;
    let data = built_ins.data(&mut cx, values).map_err(failed)?;
    let output = evaluator::run(&mut cx, &program, &data).map_err(failed)?;
    if !check_yaml(&mut cx, &output).map_err(failed)? {
        return Err(injection(parameters::FIELD.to_owned(), "spec.values"));
    }
    Ok(output.real().to_owned())
}
