//! The flags of `create` and `update` that define a tenant cluster: a template with parameters, or a `vcluster.yaml`.

use super::template::allowed_in;
use crate::client::{ManagementClient, Served};
use crate::objects;
use crate::output::document;
use crate::suggest::name_list;
use clap::Args;
use hanse_api::access::Project;
use hanse_api::tenants::{InstanceKind, TemplateRef, VciSpec, VirtualClusterInstance};
use hanse_local::error::{Error, ErrorClass, Result};
use hanse_local::files;
use serde_json::{Map, Value};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

/// The definition of a tenant cluster. The server validates it.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct DefinitionArgs {
    /// Template to use (see `hanse template list`)
    #[arg(short, long, value_name = "NAME")]
    pub(crate) template: Option<String>,
    /// Version of the template, such as 1.2.0, or a pattern to follow, such as 1.x.x
    #[arg(long, value_name = "VERSION")]
    pub(crate) template_version: Option<String>,
    /// Value of a template parameter (repeatable; see `hanse template get`)
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_assignment)]
    pub(crate) set: Vec<(String, String)>,
    /// YAML file with the values of all template parameters; --set takes precedence
    #[arg(long, value_name = "FILE")]
    pub(crate) params: Option<PathBuf>,
    /// vcluster.yaml to use instead of a template
    #[arg(short = 'f', long, value_name = "FILE", conflicts_with_all = ["template", "template_version", "set", "params"])]
    pub(crate) values: Option<PathBuf>,
    /// Content of the file of `--values` or `--params`. A request may be repeated, but a pipe can be read only once.
    #[arg(skip)]
    pub(crate) file: OnceLock<String>,
}

pub(crate) fn parse_assignment(text: &str) -> std::result::Result<(String, String), &'static str> {
    match text.split_once('=') {
        Some((name, value)) if !name.split('.').any(str::is_empty) => Ok((name.to_owned(), value.to_owned())),
        Some(_) | None => Err("expected NAME=VALUE, such as team=blue"),
    }
}

impl DefinitionArgs {
    fn read(&self, path: &Path) -> Result<String> {
        let content = self
            .file
            .get()
            .cloned()
            .map_or_else(|| files::read_required(path), Ok)?;
        Ok(self.file.get_or_init(|| content).clone())
    }

    /// Returns true if a flag needs a template.
    pub(crate) const fn uses_template(&self) -> bool {
        self.template.is_some() || self.template_version.is_some() || !self.set.is_empty() || self.params.is_some()
    }

    /// Sets the definition in the `spec` of a new instance. Without `--template` or `--values`, it is the
    /// project's default template if the project requires one or another flag needs one.
    pub(crate) async fn define(
        &self,
        management: &ManagementClient,
        kind: InstanceKind,
        project: &str,
        spec: &mut VciSpec,
    ) -> Result<()> {
        let mut args = self.clone();
        if args.template.is_none() && args.values.is_none() {
            let stored = management.api::<Project>().get(project).await?;
            let policy = stored.map(Served::into_inner).unwrap_or_default().spec;
            if args.uses_template() || !policy.require_template.disabled {
                args.template = policy.default_template(kind).map(str::to_owned);
            }
        }
        args.apply(spec, &[])
    }

    /// Applies the flags to a `spec`, and removes the parameters in `unset`. Parameters that no flag names are kept,
    /// unless the template changes.
    pub(crate) fn apply(&self, spec: &mut VciSpec, unset: &[String]) -> Result<()> {
        if let Some(path) = &self.values {
            spec.template_ref = None;
            spec.parameters.clear();
            let release = &mut spec.template.get_or_insert_default().helm_release;
            release.values = self.read(path)?;
            // `vcluster create --upgrade` requires this chart name.
            if release.chart.name.is_empty() {
                release.chart.name = "vcluster".into();
            }
        }

        if let Some(name) = &self.template
            && spec.template_ref.as_ref().is_none_or(|current| current.name != *name)
        {
            spec.template = None;
            spec.parameters.clear();
            spec.template_ref.insert(TemplateRef::default()).name.clone_from(name);
        }

        let reference = spec.template_ref.as_mut().filter(|current| !current.name.is_empty());
        if reference.is_none() && (self.uses_template() || !unset.is_empty()) {
            return Err(Error::usage("parameters and versions need a template")
                .with_hint("name one with --template; `hanse template list` shows them"));
        }
        if let Some(reference) = reference
            && let Some(version) = &self.template_version
        {
            reference.version.clone_from(version);
        }

        if self.params.is_none() && self.set.is_empty() && unset.is_empty() {
            return Ok(());
        }
        let text = match &self.params {
            Some(path) => self.read(path)?,
            None => spec.parameters.clone(),
        };
        spec.parameters = self.edit_parameters(text, unset)?;
        Ok(())
    }

    /// Applies `--set` and `--unset` to YAML text. Values stay strings, because the server knows their types.
    fn edit_parameters(&self, text: String, unset: &[String]) -> Result<String> {
        if self.set.is_empty() && unset.is_empty() {
            return Ok(text);
        }

        let parsed: Option<Map<String, Value>> = match text.trim() {
            "" => None,
            _ => serde_saphyr::from_str(&text)
                .map_err(|e| Error::usage(format!("the parameters are not a YAML map: {e}")))?,
        };
        let mut values = parsed.unwrap_or_default();

        for name in unset {
            if !remove_path(&mut values, name) {
                return Err(Error::usage(format!("--unset: parameter {name:?} is not set")));
            }
        }
        for (name, value) in &self.set {
            set_path(&mut values, name, value);
        }

        if values.is_empty() {
            return Ok(String::new());
        }
        document::yaml(&values)
    }
}

/// Lists the project's templates if the creation of `instance` was denied because it has none.
pub(crate) async fn explain_refusal(
    management: &ManagementClient,
    kind: InstanceKind,
    instance: &VirtualClusterInstance,
    error: Error,
) -> Error {
    let is_restricted = error.kind() == ErrorClass::Denied && error.to_string().contains("/restricted");
    if !is_restricted || instance.spec.template_ref.is_some() {
        return error;
    }

    let project = objects::project(&instance.metadata);
    let Ok(allowed) = allowed_in(management, project).await else {
        return error;
    };

    let names = name_list(match kind {
        InstanceKind::Tenant => &allowed.virtual_cluster_templates,
        InstanceKind::Space => &allowed.space_templates,
    });
    let message = format!("project {project} requires a template for each {kind}");
    Error::new(ErrorClass::Denied, message).with_hint(match names.as_str() {
        "" => "the project allows none; ask an administrator to allow one".to_owned(),
        names => format!("pass --template with one of: {names}"),
    })
}

/// Sets the value at a path with dots between its parts.
pub(crate) fn set_path(values: &mut Map<String, Value>, path: &str, value: &str) {
    let Some((head, rest)) = path.split_once('.') else {
        values.insert(path.to_owned(), value.into());
        return;
    };
    let mut inner = values.get(head).and_then(Value::as_object).cloned().unwrap_or_default();
    set_path(&mut inner, rest, value);
    values.insert(head.to_owned(), inner.into());
}

/// Removes the value at a path, and the maps that become empty. Returns false if there is no such value.
pub(crate) fn remove_path(values: &mut Map<String, Value>, path: &str) -> bool {
    let Some((head, rest)) = path.split_once('.') else {
        return values.remove(path).is_some();
    };
    let Some(inner) = values.get_mut(head).and_then(Value::as_object_mut) else {
        return false;
    };
    let is_removed = remove_path(inner, rest);
    if inner.is_empty() {
        values.remove(head);
    }
    is_removed
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::decoded;
    use serde_json::json;

    fn flags(template: Option<&str>, set: &[&str]) -> DefinitionArgs {
        DefinitionArgs {
            template: template.map(str::to_owned),
            set: set.iter().map(|text| parse_assignment(text).unwrap()).collect(),
            ..DefinitionArgs::default()
        }
    }

    fn parameters(spec: &VciSpec) -> Value {
        serde_saphyr::from_str(&spec.parameters).unwrap()
    }

    #[test]
    fn parameters_are_merged_until_the_template_changes() {
        let mut spec: VciSpec = decoded(json!({ "template": { "helmRelease": {} } }));
        flags(Some("small"), &["team=a: b", "size.cpu=04"])
            .apply(&mut spec, &[])
            .unwrap();
        assert_eq!(
            (&spec.template, json!(spec.template_ref)),
            (&None, json!({ "name": "small" }))
        );
        assert_eq!(parameters(&spec), json!({ "team": "a: b", "size": { "cpu": "04" } }));

        spec.template_ref.as_mut().unwrap().version = "1.0.0".into();
        flags(Some("small"), &["ha=x=y"])
            .apply(&mut spec, &["size.cpu".into()])
            .unwrap();
        assert_eq!(parameters(&spec), json!({ "team": "a: b", "ha": "x=y" }));
        assert_eq!(spec.template_ref.as_mut().unwrap().version, "1.0.0");

        flags(Some("gpu"), &[]).apply(&mut spec, &[]).unwrap();
        assert_eq!(spec, decoded::<VciSpec>(json!({ "templateRef": { "name": "gpu" } })));
    }

    #[test]
    fn parameters_need_a_template_and_a_name() {
        assert!(flags(None, &["team=blue"]).apply(&mut VciSpec::default(), &[]).is_err());
        for bad in ["team", "=x", "a..b=x"] {
            assert!(parse_assignment(bad).is_err(), "{bad}");
        }
    }
}
