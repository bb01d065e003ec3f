//! Validates a template when it is written.

use crate::budget::{Budget, RENDER_BUDGET, RenderError};
use crate::definition::{Source, for_each_source};
use crate::error::{MAX_CAUSES, bounded};
use crate::parameters::{BUILT_INS, convert, is_below};
use crate::program::Program;
use crate::value::Context;
use crate::versions::parse_version;
use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES;
use hanse_api::tenants::{Definition, Parameter, TemplateSpec, instance_metadata};
use hanse_api::{Cause, annotations};
use std::collections::BTreeSet;

/// Maximum number of versions of a template.
const MAX_VERSIONS: usize = 100;
/// Maximum number of parameters of a version.
const MAX_PARAMETERS: usize = 100;
/// Maximum number of options of a parameter.
const MAX_OPTIONS: usize = 256;
/// Maximum length of a variable in bytes.
const MAX_VARIABLE_BYTES: usize = 128;
/// Maximum number of parts of a variable.
const MAX_VARIABLE_PARTS: usize = 8;

/// Validates the versions, parameter definitions and template syntax of a template. Fields start with `spec`.
pub fn validate(spec: &TemplateSpec) -> Vec<Cause> {
    if spec.versions.len() > MAX_VERSIONS {
        let message = format!("must have at most {MAX_VERSIONS} items; remove versions that are no longer used");
        return vec![Cause::invalid("spec.versions", message)];
    }

    let mut cx = Context::new();
    // All versions share one budget for their regular expressions.
    cx.budget = Budget::new(4 * RENDER_BUDGET);
    let mut causes = check_version(&mut cx, "spec", &spec.template, &spec.parameters);

    let mut seen = BTreeSet::new();
    for (index, version) in spec.versions.iter().enumerate() {
        if causes.len() >= MAX_CAUSES {
            break;
        }
        let path = format!("spec.versions[{index}]");
        let field = format!("{path}.version");
        if let Some(parsed) = parse_version(&version.version) {
            if !seen.insert(parsed) {
                causes.push(Cause::invalid(field, "duplicates an earlier version"));
            }
        } else {
            causes.push(Cause::invalid(field, "must be a version such as 1.2.0 or 2.0.0-rc.1"));
        }
        causes.extend(check_version(&mut cx, &path, &version.template, &version.parameters));
    }
    bounded(causes)
}

fn check_version(cx: &mut Context, path: &str, definition: &Definition, parameters: &[Parameter]) -> Vec<Cause> {
    if parameters.len() > MAX_PARAMETERS {
        let message = format!("must have at most {MAX_PARAMETERS} items");
        return vec![Cause::invalid(format!("{path}.parameters"), message)];
    }

    let mut causes = Vec::new();
    for (index, parameter) in parameters.iter().enumerate() {
        let checked = check_variable(&parameter.variable, &parameters[..index]);
        if let Err((name, message)) = checked.and_then(|()| check_rules(cx, parameter)) {
            causes.push(Cause::invalid(format!("{path}.parameters[{index}].{name}"), message));
        }
    }

    let mut parse = |source: Source<'_>| match Program::parse(source.text) {
        // A template's rules have no grantor, so users must not be able to choose whom they name.
        Ok(_) if source.path.starts_with("access.rules") && !source.path.ends_with(".clusterRole") => {
            Err(Cause::invalid(
                format!("{path}.template.{}", source.path),
                "must be a fixed name; use defaultClusterRole for the owner, who can add others in spec.extraAccessRules",
            ))
        }
        Ok(_) => Ok(()),
        Err(RenderError(message)) => Err(Cause::invalid(format!("{path}.template.{}", source.path), message)),
    };
    causes.extend(for_each_source(&mut definition.to_value(), &mut parse).err());

    // Keys are not rendered, so they are known now.
    let defined = instance_metadata::of(definition).annotations;
    let mut unknown = annotations::validate(&VIRTUAL_CLUSTER_INSTANCES, &defined);
    unknown.extend(instance_metadata::validate_setting_names(definition));
    for error in unknown {
        causes.push(Cause::invalid(
            format!("{path}.template.{}", error.field),
            error.message,
        ));
    }
    causes
}

/// The name of a parameter's invalid field, and the message.
type FieldError = (&'static str, String);

fn check_variable(variable: &str, earlier: &[Parameter]) -> Result<(), FieldError> {
    let is_part = |part: &str| !part.is_empty() && part.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c));
    let overlaps = |other: &str| other == variable || is_below(other, variable) || is_below(variable, other);
    let message = if variable.len() > MAX_VARIABLE_BYTES || variable.split('.').count() > MAX_VARIABLE_PARTS {
        format!("must have at most {MAX_VARIABLE_BYTES} characters and {MAX_VARIABLE_PARTS} parts")
    } else if !variable.split('.').all(is_part) {
        "must be names of letters, digits, '_' and '-', separated by dots".to_owned()
    } else if overlaps(BUILT_INS) {
        format!("must not be {BUILT_INS} or below it, which holds the built-in values")
    } else if let Some(other) = earlier.iter().find(|other| overlaps(&other.variable)) {
        format!("conflicts with the parameter {}", other.variable)
    } else {
        return Ok(());
    };
    Err(("variable", message))
}

fn check_rules(cx: &mut Context, parameter: &Parameter) -> Result<(), FieldError> {
    let kind = parameter.kind.as_str();
    if !matches!(kind, "" | "string" | "multiline" | "boolean" | "number" | "password") {
        return Err(("type", "must be string, multiline, boolean, number or password".into()));
    }
    for (name, bound) in [("min", parameter.min), ("max", parameter.max)] {
        if bound.is_some() && kind != "number" {
            return Err((name, "is allowed only for the type number".into()));
        }
    }
    if parameter.min.zip(parameter.max).is_some_and(|(min, max)| min > max) {
        return Err(("min", "must not be greater than max".into()));
    }

    for (name, source) in [
        ("validation", &parameter.validation),
        ("invalidation", &parameter.invalidation),
    ] {
        if source.is_empty() {
            continue;
        }
        if kind == "boolean" {
            return Err((name, "is not allowed for the type boolean".into()));
        }
        cx.pattern(source).map_err(|error| (name, error.0))?;
    }

    if parameter.options.len() > MAX_OPTIONS {
        return Err(("options", format!("must have at most {MAX_OPTIONS} items")));
    }
    for option in &parameter.options {
        convert(cx, parameter, option).map_err(|message| ("options", format!("each option {message}")))?;
    }
    convert(cx, parameter, &parameter.default_value).map_err(|error| ("defaultValue", error.0))?;
    Ok(())
}
