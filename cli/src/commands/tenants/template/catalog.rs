//! `hanse template list` and `hanse template get`.

use crate::app::App;
use crate::client::{ManagementClient, Served};
use crate::flags::{OutputArgs, ProjectFilterArgs};
use crate::output::style::Painter;
use crate::output::table::Table;
use crate::output::{Format, document};
use crate::suggest::name_list;
use crate::tenant;
use clap::Args;
use hanse_api::access::Project;
use hanse_api::tenants::{Parameter, TemplateSpec, VirtualClusterTemplate, instance_metadata};
use hanse_local::error::{Error, ErrorClass, Result};
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;

/// Maximum number of projects that are asked for their templates if none is named.
const MAX_PROJECTS: usize = 50;

/// Options of `template list`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    project: ProjectFilterArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Options of `template get`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ShowArgs {
    /// Name of the template
    name: String,
    /// Version or pattern to show [default: the latest]
    #[arg(long, value_name = "VERSION")]
    template_version: Option<String>,
    /// Look for the template among those that this project allows
    #[arg(short, long, value_name = "NAME")]
    project: Option<String>,
    #[command(flatten)]
    output: OutputArgs,
}

/// The templates that the caller can see.
#[derive(Debug, Default)]
struct Catalog {
    templates: Vec<Served<VirtualClusterTemplate>>,
    /// Name of the default template, if they belong to one project.
    default: String,
}

/// Returns the templates of one project. Without a project, returns all templates, or else those of the caller's
/// projects.
async fn load(management: &ManagementClient, project: Option<&str>) -> Result<Catalog> {
    if let Some(project) = project {
        tenant::require_project(management, project).await?;
        return of_project(management, project).await;
    }

    let api = management.api::<VirtualClusterTemplate>();
    if !api.is_denied("list", None).await {
        return Ok(Catalog {
            templates: api.list().await?,
            ..Catalog::default()
        });
    }

    let projects = management.api::<Project>().list().await?;
    if let [only] = projects.as_slice() {
        return of_project(management, only.name()).await;
    }
    if projects.len() > MAX_PROJECTS {
        return Err(
            Error::usage(format!("you can see {} projects", projects.len())).with_hint("name one with --project")
        );
    }

    let mut by_name = BTreeMap::new();
    for project in &projects {
        let templates = match of_project(management, project.name()).await {
            // The caller may see a project without being a member, and it may have been deleted.
            Err(error) if matches!(error.kind(), ErrorClass::Denied | ErrorClass::NotFound) => continue,
            catalog => catalog?.templates,
        };
        by_name.extend(templates.into_iter().map(|t| (t.name().to_owned(), t)));
    }
    Ok(Catalog {
        templates: by_name.into_values().collect(),
        ..Catalog::default()
    })
}

/// The subresource `templates` of a project.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct AllowedTemplates {
    pub(crate) virtual_cluster_templates: Vec<Served<VirtualClusterTemplate>>,
    default_virtual_cluster_template: String,
    pub(crate) space_templates: Vec<Served<VirtualClusterTemplate>>,
    pub(crate) default_space_template: String,
}

/// Returns the templates that a project allows.
pub(crate) async fn allowed_in(management: &ManagementClient, project: &str) -> Result<AllowedTemplates> {
    let subresource = management.api::<Project>().path(project) + "/templates";
    management.fetch(&subresource).await
}

async fn of_project(management: &ManagementClient, project: &str) -> Result<Catalog> {
    let allowed = allowed_in(management, project).await?;
    Ok(Catalog {
        templates: allowed.virtual_cluster_templates,
        default: allowed.default_virtual_cluster_template,
    })
}

fn versions(spec: &TemplateSpec) -> String {
    let all: Vec<&str> = spec.versions.iter().map(|version| version.version.as_str()).collect();
    all.join(",")
}

/// Runs `hanse template list`.
pub(super) async fn list(app: &App, args: &ListArgs) -> Result<()> {
    let catalog = load(&app.management()?, args.project.project()).await?;
    let format = args.output.output;
    let table = table(&catalog, format == Format::Wide)
        .or_note("no templates found; an administrator creates them and allows them in a project");
    app.output.list(format, &catalog.templates, &table)
}

fn table(catalog: &Catalog, wide: bool) -> Table {
    let mut headers = vec!["NAME", "LATEST", "PARAMETERS", "DESCRIPTION"];
    if wide {
        headers.push("VERSIONS");
    }
    let mut table = Table::new(&headers);
    for template in &catalog.templates {
        let name = template.name();
        let spec = &template.spec;
        let latest = hanse_template::select(spec, "").ok();
        let parameters = latest.map(|latest| latest.parameters).unwrap_or_default();
        let variables: Vec<&str> = parameters.iter().map(|parameter| parameter.variable.as_str()).collect();
        let marker = if name == catalog.default { " (default)" } else { "" };
        table.row(vec![
            format!("{name}{marker}"),
            latest.map_or("", |latest| latest.version).to_owned(),
            variables.join(","),
            spec.description.lines().next().unwrap_or(&spec.display_name).to_owned(),
            versions(spec),
        ]);
    }
    table
}

/// Runs `hanse template get`.
pub(super) async fn show(app: &App, args: &ShowArgs) -> Result<()> {
    let management = app.management()?;
    let name = &args.name;
    let catalog = load(&management, args.project.as_deref()).await?;
    let mut found = catalog.templates.iter().find(|t| t.name() == name).cloned();
    if found.is_none() && args.project.is_none() {
        // Its access list may name the caller.
        found = match management.api::<VirtualClusterTemplate>().get(name).await {
            Err(error) if error.kind() == ErrorClass::Denied => None,
            result => result?,
        };
    }

    let Some(template) = found else {
        let names = name_list(&catalog.templates);
        let hint = if names.is_empty() {
            "no templates are visible to you".to_owned()
        } else {
            format!("the templates are: {names}")
        };
        return Err(Error::not_found(format!("there is no template {name:?} that you can use")).with_hint(hint));
    };

    if app.output.print_document(args.output.output, &template)? {
        return Ok(());
    }
    let pattern = args.template_version.as_deref().unwrap_or_default();
    app.output
        .print(&describe(name, &template.spec, pattern, app.output.out)?)
}

fn describe(name: &str, spec: &TemplateSpec, pattern: &str, paint: Painter) -> Result<String> {
    let selected = hanse_template::select(spec, pattern).map_err(|error| Error::usage(error.message))?;

    let mut out = String::new();
    let all_versions = versions(spec);
    for (key, value) in [
        ("Name:", name),
        ("Display name:", spec.display_name.as_str()),
        ("Description:", spec.description.trim()),
        ("Version:", selected.version),
        ("Versions:", all_versions.as_str()),
    ] {
        if !value.is_empty() {
            out.push_str(&format!("{key:<14} {}\n", printable(value)));
        }
    }

    if !selected.parameters.is_empty() {
        let headers = ["PARAMETER", "TYPE", "DEFAULT", "ALLOWED", "DESCRIPTION"];
        let table = Table::of(&headers, selected.parameters, parameter_row);
        out.push_str(&format!("\n{}", table.render(paint)));
    }

    let definition = selected.definition;
    let yaml = |part: &Value| {
        if part.is_null() {
            Ok(String::new())
        } else {
            document::yaml(part)
        }
    };
    let metadata = |entries: BTreeMap<String, String>| {
        let lines: Vec<String> = entries.iter().map(|(key, value)| format!("{key}: {value}")).collect();
        lines.join("\n")
    };
    for (title, text) in [
        ("Labels", metadata(instance_metadata::of(definition).labels)),
        ("Annotations", metadata(instance_metadata::of(definition).annotations)),
        ("Settings", yaml(&definition.to_value()["instanceTemplate"]["spec"])?),
        ("Access", yaml(&definition.to_value()["access"])?),
        ("vcluster.yaml", definition.helm_release.values.clone()),
        ("Objects", definition.objects.clone()),
    ] {
        if !text.is_empty() {
            out.push_str(&format!("\n{title}:\n"));
            for line in text.lines() {
                out.push_str(&format!("  {}\n", printable(line)));
            }
        }
    }
    Ok(out)
}

/// Replaces control characters, so that a template cannot send escape sequences to the terminal.
fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
}

fn parameter_row(parameter: &Parameter) -> Vec<String> {
    let mut allowed = Vec::new();
    if !parameter.options.is_empty() {
        allowed.push(parameter.options.join("|"));
    }
    if let Some(min) = parameter.min {
        allowed.push(format!(">={min}"));
    }
    if let Some(max) = parameter.max {
        allowed.push(format!("<={max}"));
    }
    if !parameter.validation.is_empty() {
        allowed.push(parameter.validation.clone());
    }
    if !parameter.invalidation.is_empty() {
        allowed.push(format!("not {}", parameter.invalidation));
    }

    let or = |text: &str, fallback: &str| if text.is_empty() { fallback } else { text }.to_owned();
    vec![
        parameter.variable.clone(),
        or(&parameter.kind, "string"),
        or(
            &parameter.default_value,
            if parameter.required { "(required)" } else { "" },
        ),
        allowed.join(" "),
        or(&parameter.description, &parameter.label),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::decoded;
    use serde_json::json;

    fn small() -> Value {
        json!({ "metadata": { "name": "small" }, "spec": {
            "description": "A small one",
            "parameters": [
                { "variable": "team", "required": true, "label": "Team" },
                { "variable": "pods", "type": "number", "min": 1, "max": 9, "defaultValue": "5" },
            ],
            "template": { "helmRelease": { "values": "a: \u{1b}[2J\n" } },
        } })
    }

    #[test]
    fn list_marks_the_default_template() {
        let catalog = Catalog {
            templates: vec![decoded(small())],
            default: "small".into(),
        };
        let expected = "NAME              LATEST   PARAMETERS   DESCRIPTION\n\
                        small (default)   -        team,pods    A small one\n";
        assert_eq!(table(&catalog, false).render(Painter::new(false)), expected);
    }

    #[test]
    fn show_explains_parameters_and_prints_no_escape_sequences() {
        let text = describe("small", &decoded(small()["spec"].take()), "", Painter::new(false)).unwrap();
        for line in [
            "team        string   (required)   -         Team\n",
            "pods        number   5            >=1 <=9   -\n",
            "vcluster.yaml:\n  a:  [2J\n",
        ] {
            assert!(text.contains(line), "{line:?} in {text}");
        }
    }
}
