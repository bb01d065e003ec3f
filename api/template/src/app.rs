//! Versions, parameters and values of apps. They follow the same rules as those of templates.

use crate::error::{PARAMETER_ERROR, RENDER_ERROR, TemplateError};
use crate::parameters::field_of;
use crate::rendering::{BuiltIns, render_values};
use hanse_api::Cause;
use hanse_api::apps::app::{AppDefinition, AppSpec, AppVersion};
use hanse_api::tenants::template::TemplateVersion;
use hanse_api::tenants::{Definition, TemplateSpec};
use serde_json::{Map, Value, json};

/// Returns the highest version of `app` that matches `pattern`, and its definition. It is cheap.
///
/// # Errors
///
/// Returns an error if the pattern is invalid or matches no version.
pub fn select<'a>(app: &'a AppSpec, pattern: &str) -> Result<(&'a str, &'a AppDefinition), TemplateError> {
    let number = |version: &AppVersion| TemplateVersion {
        version: version.version.clone(),
        ..TemplateVersion::default()
    };
    let numbers = TemplateSpec {
        versions: app.versions.iter().map(number).collect(),
        ..TemplateSpec::default()
    };
    let selected = crate::versions::select(&numbers, pattern).map_err(about_app)?.version;
    Ok(match app.versions.iter().find(|version| version.version == selected) {
        Some(found) => (found.version.as_str(), &found.definition),
        None => ("", &app.definition),
    })
}

/// Validates the versions, parameter definitions and template syntax of `app`, whose fields are below `path`.
pub fn validate(app: &AppSpec, path: &str) -> Vec<Cause> {
    let sources =
        |definition: &AppDefinition| Definition::with_values(templated_values(definition).unwrap_or_default());
    let version = |version: &AppVersion| TemplateVersion {
        version: version.version.clone(),
        template: sources(&version.definition),
        parameters: version.definition.parameters.clone(),
    };
    let mut causes = crate::validation::validate(&TemplateSpec {
        template: sources(&app.definition),
        parameters: app.definition.parameters.clone(),
        versions: app.versions.iter().map(version).collect(),
        ..TemplateSpec::default()
    });
    for cause in &mut causes {
        cause.field = cause
            .field
            .replace(".template.helmRelease.", ".config.")
            .replacen("spec", path, 1);
    }
    causes
}

/// Validates `parameters`, and returns the documents of Helm values. Later ones override earlier ones.
///
/// # Errors
///
/// Returns an error if there is nothing to install, a parameter is invalid, or the values cannot be rendered.
pub fn values(
    definition: &AppDefinition,
    parameters: &Map<String, Value>,
    built_ins: BuiltIns<'_>,
) -> Result<Vec<String>, TemplateError> {
    if !definition.config.is_installable() {
        let message = "the app has no chart, manifests or script; choose another app";
        return Err(TemplateError::new(
            RENDER_ERROR,
            vec![Cause::invalid("spec.templateRef", message)],
        ));
    }

    let source = templated_values(definition);
    let given = json!(parameters).to_string();
    let rendered = render_values(source.unwrap_or_default(), &definition.parameters, &given, built_ins);
    let (rendered, arguments) = rendered.map_err(about_app)?;

    let own_values = if source.is_some() {
        rendered
    } else {
        definition.config.values.clone()
    };
    let mut documents = vec![own_values, arguments.to_string()];
    // The schema of a chart may reject values that it does not know.
    if definition.config.template().is_some() {
        let (loft, _) = render_values("loft: {{ toJson .Values.loft }}", &[], "", built_ins)?;
        documents.push(loft);
    }
    Ok(documents)
}

/// Checks the parameters of a script that has more rights than the user who may have chosen them.
///
/// # Errors
///
/// Returns an error for a parameter that a shell could read as a command or an option, unless the app's author has
/// restricted it.
pub fn check_script_parameters(
    definition: &AppDefinition,
    parameters: &Map<String, Value>,
) -> Result<(), TemplateError> {
    let given = json!(parameters).to_string();
    let (_, arguments) = render_values("", &definition.parameters, &given, BuiltIns::default()).map_err(about_app)?;

    let is_word = |text: &str| {
        let is_safe = |c: char| c.is_ascii_alphanumeric() || "-_./:@+,".contains(c);
        !text.starts_with('-') && text.chars().all(is_safe)
    };
    for parameter in &definition.parameters {
        let value = parameter
            .variable
            .split('.')
            .fold(&arguments, |parent, key| &parent[key]);
        let text = value.as_str().unwrap_or_default();
        let is_restricted = !parameter.options.is_empty() || !parameter.validation.is_empty();
        if !is_restricted && text != parameter.default_value && !is_word(text) {
            let message = "a script in a definition takes only letters, digits and -_./:@+, as free text, and no \
                           leading '-'; remove the other characters, or give the app's parameter options or a \
                           validation";
            let cause = Cause::invalid(field_of(&parameter.variable), message);
            return Err(TemplateError::new(PARAMETER_ERROR, vec![cause]));
        }
    }
    Ok(())
}

/// Returns the values if they are a template. Without parameters they are not, so that the values of a definition's
/// `charts` are not rendered twice, and actions that are meant for the chart's own `tpl` stay intact.
fn templated_values(definition: &AppDefinition) -> Option<&str> {
    (!definition.parameters.is_empty()).then_some(definition.config.values.as_str())
}

fn about_app(mut error: TemplateError) -> TemplateError {
    for cause in &mut error.causes {
        cause.message = cause.message.replace("the template", "the app");
    }
    TemplateError::new(error.reason, error.causes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn render(definition: Value, parameters: Value) -> Result<Vec<String>, TemplateError> {
        let built_ins = BuiltIns {
            project: "shop",
            ..BuiltIns::default()
        };
        values(
            &serde_json::from_value(definition).unwrap(),
            parameters.as_object().unwrap(),
            built_ins,
        )
    }

    #[test]
    fn parameters_become_typed_values_and_unset_ones_keep_the_defaults_of_the_chart() {
        let config = json!({ "chart": { "name": "web" }, "values": "host: {{ .Values.name }}" });
        let definition = json!({ "config": config, "parameters": [
            { "variable": "name", "defaultValue": "web" }, { "variable": "web.replicas", "type": "number" },
            { "variable": "tls", "type": "boolean" },
        ]});
        let documents = render(definition.clone(), json!({ "web.replicas": "2" })).unwrap();
        assert_eq!(documents, ["host: web", r#"{"name":"web","web":{"replicas":2}}"#]);
        for hostile in [json!({ "name": "a\nhostPID: true" }), json!({ "hostPID": true })] {
            let error = render(definition.clone(), hostile).unwrap_err();
            assert!(error.message.starts_with("spec.parameters["), "{error}");
        }
    }

    #[test]
    fn values_without_parameters_are_not_rendered_and_manifests_get_built_in_values() {
        let definition = json!({ "config": { "manifests": "a", "values": "a: '{{ .Release.Name }}'" } });
        let documents = render(definition, json!({})).unwrap();
        assert_eq!(documents[0], "a: '{{ .Release.Name }}'");
        assert!(documents[2].contains(r#""project":"shop""#), "{documents:?}");
    }

    #[test]
    fn free_text_of_a_script_cannot_be_a_command() {
        let definition = json!({ "config": { "bash": { "script": "id" } }, "parameters": [
            { "variable": "repo.url" }, { "variable": "title", "defaultValue": "My shop" },
            { "variable": "note", "validation": "^[a-z ]*$" },
        ]});
        let definition: AppDefinition = serde_json::from_value(definition).unwrap();
        for (parameters, is_accepted) in [
            (json!({ "repo.url": "https://example.com/a.git", "note": "a b" }), true),
            (json!({ "repo.url": "$(id)" }), false),
            (json!({ "repo": { "url": "a; id" } }), false),
            (json!({ "title": "a --as admin" }), false),
            (json!({ "title": "--all" }), false),
        ] {
            let checked = check_script_parameters(&definition, parameters.as_object().unwrap());
            assert_eq!(checked.is_ok(), is_accepted, "{parameters}");
        }
    }
}
