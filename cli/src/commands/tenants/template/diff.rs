//! `hanse template diff`: shows which tenant clusters a template would change, and how.
//!
//! It renders on the client, with the same rules as the controller, and changes nothing.

use super::rollout::{list_tenants, qualified_name};
use crate::app::App;
use crate::client::Served;
use crate::flags::OutputArgs;
use crate::manifest;
use crate::output::style::Painter;
use crate::output::{Format, document};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use clap::Args;
use diffy::{DiffOptions, PatchFormatter};
use hanse_api::fleet::Cluster;
use hanse_api::tenants::{
    Definition, Parameter, TemplateSpec, VirtualClusterInstance, VirtualClusterTemplate, virtual_cluster_instance,
};
use hanse_local::error::{Error, ErrorClass, Result};
use hanse_template::update::{Action, Digests, Target, pattern};
use serde::Serialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// Replacement of a password.
const MASK: &str = "********";
/// Maximum number of groups, and of names in each, that the default output shows.
const MAX_SHOWN: usize = 10;

/// Options of `template diff`.
#[derive(Clone, Debug, Args)]
pub(crate) struct DiffArgs {
    /// Name of a template, to show the changes that have not reached its tenant clusters yet
    #[arg(required_unless_present = "file", conflicts_with = "file")]
    name: Option<String>,
    /// Manifest of a template, to show what applying it would change; - reads standard input
    #[arg(short, long = "filename", value_name = "FILE")]
    file: Option<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
}

/// How a change reaches a tenant cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
enum Effect {
    /// The template cannot be selected or rendered for it.
    Error,
    /// At once.
    Immediate,
    /// In a rollout.
    Rollout,
    /// When its user sets `syncOnce`.
    OnRequest,
}

/// Tenant clusters with the same change or error.
#[derive(Debug, Serialize)]
struct Group {
    effect: Effect,
    tenants: Vec<String>,
    /// The unified diff of the first tenant cluster, or the error.
    detail: String,
}

#[derive(Debug, Serialize)]
struct Report {
    template: String,
    unchanged: usize,
    groups: Vec<Group>,
}

/// Runs `hanse template diff`. It fails if the template cannot be rendered for some tenant cluster.
pub(crate) async fn diff(app: &App, args: &DiffArgs) -> Result<()> {
    let proposed = args.file.as_deref().map(read_manifest).transpose()?;

    let management = app.management()?;
    let templates = management.api::<VirtualClusterTemplate>();
    let (template, stored) = match proposed {
        Some(proposed) => {
            let name = &proposed.metadata.name;
            let stored = templates.get(name).await?;
            (proposed, stored.map(Served::into_inner))
        }
        None => {
            let name = args.name.as_deref().unwrap_or_default();
            (templates.require(name).await?.into_inner(), None)
        }
    };

    let tenants = list_tenants(&management, &template.metadata.name).await?;
    let clusters: Vec<Cluster> = match management.api().list_strictly().await {
        Err(error) if error.kind() == ErrorClass::Denied => Vec::new(),
        result => result?,
    };

    let report = compare(&template, stored.as_ref(), &tenants, &clusters)?;
    if !app.output.print_document(args.output.output, &report)? {
        let limit = match args.output.output {
            Format::Wide => usize::MAX,
            _ => MAX_SHOWN,
        };
        app.output.print(&report.describe(limit, app.output.out))?;
    }

    match report.count(Effect::Error) {
        0 => Ok(()),
        count => Err(Error::failed(format!(
            "the template cannot be applied to {}",
            noun(count)
        ))),
    }
}

fn read_manifest(path: &Path) -> Result<VirtualClusterTemplate> {
    let (_, manifest) = manifest::read::<VirtualClusterTemplate>(path)?;
    let invalid = |problem: String| Error::usage(format!("{} is not a valid template: {problem}", path.display()));
    let template: VirtualClusterTemplate = hanse_api::json::decode(&manifest).map_err(|e| invalid(e.to_string()))?;

    let mut errors = hanse_template::validate(&template.spec);
    errors.extend(template.spec.rollout.validate());
    if errors.is_empty() {
        return Ok(template);
    }

    let errors: Vec<String> = errors.iter().map(|e| format!("{}: {}", e.field, e.message)).collect();
    Err(invalid(errors.join("; ")))
}

/// Compares the definition of each tenant cluster with what `template` gives. `stored` is the template it replaces.
fn compare(
    template: &VirtualClusterTemplate,
    stored: Option<&VirtualClusterTemplate>,
    tenants: &[VirtualClusterInstance],
    clusters: &[Cluster],
) -> Result<Report> {
    let digests = Digests::of(&template.spec);
    let specs = std::iter::once(template).chain(stored).map(|template| &template.spec);
    let secret_parameters: Vec<&Parameter> = specs.flat_map(password_parameters).collect();

    let mut groups: BTreeMap<(Effect, String), Group> = BTreeMap::new();
    let mut unchanged = 0;
    for tenant in tenants {
        let host = clusters
            .iter()
            .find(|c| c.metadata.name == virtual_cluster_instance::host(tenant));
        let passwords = passwords(&secret_parameters, tenant);
        let (effect, detail) = match next_definition(&template.spec, &digests, tenant, host) {
            Ok(Some((effect, new))) => {
                let old = tenant.status.virtual_cluster.as_deref().unwrap_or(Definition::empty());
                (effect, unified(old, &new, &passwords)?)
            }
            Ok(None) => (Effect::Rollout, String::new()),
            Err(error) => (Effect::Error, mask(&error.message, &passwords)),
        };
        if detail.is_empty() {
            unchanged += 1;
            continue;
        }

        // The context differs between tenant clusters whose change is the same.
        let is_change = |line: &&str| effect == Effect::Error || line.starts_with(['+', '-']);
        let change: String = detail.split_inclusive('\n').filter(is_change).collect();
        let group = groups.entry((effect, change)).or_insert(Group {
            effect,
            tenants: Vec::new(),
            detail,
        });
        group.tenants.push(qualified_name(tenant));
    }

    let mut groups: Vec<Group> = groups.into_values().collect();
    groups.sort_by_key(|group| (group.effect, std::cmp::Reverse(group.tenants.len())));
    Ok(Report {
        template: template.metadata.name.clone(),
        unchanged,
        groups,
    })
}

fn next_definition(
    spec: &TemplateSpec,
    digests: &Digests,
    tenant: &VirtualClusterInstance,
    host: Option<&Cluster>,
) -> std::result::Result<Option<(Effect, Box<Definition>)>, hanse_template::TemplateError> {
    let target = Target::find(spec, digests, pattern(tenant))?;
    let effect = match target.action(tenant, &target.inputs(tenant, host)) {
        Action::Keep => return Ok(None),
        Action::Apply => Effect::Immediate,
        Action::AwaitRollout => Effect::Rollout,
        Action::AwaitSync => Effect::OnRequest,
    };
    Ok(Some((
        effect,
        target.apply(tenant, host)?.status.virtual_cluster.unwrap_or_default(),
    )))
}

/// Returns the unified diff of two definitions, with one part for each of their YAML texts and one for the rest.
fn unified(old: &Definition, new: &Definition, passwords: &[String]) -> Result<String> {
    let mut text = String::new();
    for ((name, old), (_, new)) in parts(old)?.into_iter().zip(parts(new)?) {
        let old = mask(&old, passwords);
        let new = mask(&new, passwords);
        if old != new {
            let mut options = DiffOptions::new();
            options.set_original_filename(name).set_modified_filename(name);
            let patch = options.create_patch(&old, &new);

            let formatter = PatchFormatter::new().suppress_blank_empty(false);
            text.push_str(&formatter.fmt_patch(&patch).to_string());
        }
    }
    Ok(text)
}

fn parts(definition: &Definition) -> Result<[(&'static str, String); 3]> {
    let mut rest = definition.clone();
    let values = std::mem::take(&mut rest.helm_release.values);
    let objects = std::mem::take(&mut rest.objects);
    if !rest.helm_release.chart.password.is_empty() {
        rest.helm_release.chart.password = MASK.into();
    }

    let rest = if rest.is_empty() {
        String::new()
    } else {
        document::yaml(&rest.to_value())?
    };
    Ok([("vcluster.yaml", values), ("objects", objects), ("definition", rest)])
}

fn password_parameters(spec: &TemplateSpec) -> impl Iterator<Item = &Parameter> {
    let versioned = spec.versions.iter().flat_map(|version| &version.parameters);
    let all = spec.parameters.iter().chain(versioned);
    all.filter(|parameter| parameter.kind == "password")
}

/// Returns each line of the values and defaults of the password parameters, as it is and escaped, longest first.
fn passwords(parameters: &[&Parameter], tenant: &VirtualClusterInstance) -> Vec<String> {
    let values: Value = serde_saphyr::from_str(&tenant.spec.parameters).unwrap_or_default();
    let mut texts = Vec::new();
    for parameter in parameters {
        let nested = parameter.variable.split('.').fold(&values, |value, key| &value[key]);
        for value in [nested, &values[&parameter.variable]] {
            match value {
                Value::String(text) => texts.push(text.clone()),
                Value::Number(number) => texts.push(number.to_string()),
                _ => {}
            }
        }
        texts.push(parameter.default_value.clone());
    }

    let mut forms = Vec::new();
    for line in texts.iter().flat_map(|text| text.lines()).map(str::trim) {
        let escaped = line.replace('\\', "\\\\").replace('"', "\\\"");
        forms.extend([escaped, line.replace('\'', "''"), line.to_owned()]);
    }
    forms.retain(|form| !form.is_empty());
    forms.sort_by_key(|form| std::cmp::Reverse(form.len()));
    forms
}

/// Hides `passwords`, also inside base64, and replaces control characters. Each line of the result ends with a newline.
fn mask(text: &str, passwords: &[String]) -> String {
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && c != '+' && c != '/';
    let has_password = |bytes: Vec<u8>| {
        let decoded = String::from_utf8_lossy(&bytes);
        passwords.iter().any(|password| decoded.contains(password.as_str()))
    };
    let mask_line = |line: &str| {
        let words = line.split(is_separator);
        let encoded =
            words.filter(|word| !passwords.is_empty() && STANDARD_NO_PAD.decode(word).is_ok_and(has_password));
        let secrets = encoded.chain(passwords.iter().map(String::as_str));
        let masked = secrets.fold(line.to_owned(), |line, secret| line.replace(secret, MASK));
        masked.replace(|c: char| c.is_control() && c != '\t', " ") + "\n"
    };
    text.lines().map(mask_line).collect()
}

fn noun(count: usize) -> String {
    format!("{count} tenant cluster{}", if count == 1 { "" } else { "s" })
}

impl Report {
    fn count(&self, effect: Effect) -> usize {
        let groups = self.groups.iter().filter(|group| group.effect == effect);
        groups.map(|group| group.tenants.len()).sum()
    }

    /// Describes up to `limit` groups, each with up to `limit` names.
    fn describe(&self, limit: usize, paint: Painter) -> String {
        let mut text = String::new();
        for group in self.groups.iter().take(limit) {
            let effect = match group.effect {
                Effect::Error => "cannot be updated",
                Effect::Immediate => "to change at once",
                Effect::Rollout => "to change in a rollout",
                Effect::OnRequest => "to change once spec.templateRef.syncOnce is set",
            };
            let names = group.tenants[..group.tenants.len().min(limit)].join(", ");
            let more = if group.tenants.len() > limit { ", ..." } else { "" };
            let heading = paint.bold(&format!("{} {effect}:", noun(group.tenants.len())));
            text.push_str(&format!("{heading} {names}{more}\n"));

            for line in group.detail.lines() {
                text.push_str(&match line.chars().next() {
                    Some('+') => paint.green(line),
                    Some('-') => paint.red(line),
                    Some('@') => paint.dim(line),
                    _ => line.to_owned(),
                });
                text.push('\n');
            }
            text.push('\n');
        }

        if self.groups.len() > limit {
            let hidden = self.groups.len() - limit;
            text.push_str(&format!("{hidden} more distinct changes; show all with -o wide\n\n"));
        }

        let changing = self.count(Effect::Immediate) + self.count(Effect::Rollout);
        let on_request = self.count(Effect::OnRequest);
        let errors = self.count(Effect::Error);
        let template = &self.template;
        let unchanged = self.unchanged;
        format!(
            "{text}template {template}: {changing} to change, {on_request} on request, {errors} failing, {unchanged} unchanged\n"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn template(data: &str) -> VirtualClusterTemplate {
        let objects = format!(
            "apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: {{{{ .Values.loft.name }}}}\ndata:\n  {data}\n"
        );
        let spec = json!({
            "parameters": [{ "variable": "db.password", "type": "password" }],
            "template": { "objects": objects },
        });
        serde_json::from_value(json!({ "metadata": { "name": "small" }, "spec": spec })).unwrap()
    }

    fn tenant(template: &VirtualClusterTemplate, name: &str, version: &str) -> VirtualClusterInstance {
        let tenant = json!({
            "metadata": { "name": name, "namespace": "p-shop" },
            "spec": {
                "templateRef": { "name": "small", "version": version },
                "parameters": format!("db:\n  password: hunter-{name}\n"),
            },
        });
        let tenant: VirtualClusterInstance = serde_json::from_value(tenant).unwrap();
        let target = Target::find(&template.spec, &Digests::of(&template.spec), version).unwrap();
        target.apply(&tenant, None).unwrap()
    }

    #[test]
    fn tenants_are_grouped_by_their_change_and_by_how_it_reaches_them() {
        let old = template("size: small");
        let new = template("size: large");
        let mut tenants = vec![tenant(&new, "done", "x.x.x"), tenant(&old, "frozen", "")];
        tenants.extend(["a", "b", "pinned"].map(|name| tenant(&old, name, "x.x.x")));
        tenants[4].spec.template_ref.as_mut().unwrap().version = "1.0.0".into();
        let report = compare(&new, Some(&old), &tenants, &[]).unwrap();
        let text = report.describe(MAX_SHOWN, Painter::new(false));
        for expected in [
            "1 tenant cluster cannot be updated: shop/pinned\n",
            "2 tenant clusters to change in a rollout: shop/a, shop/b\n--- objects\n",
            "1 tenant cluster to change once spec.templateRef.syncOnce is set: shop/frozen\n",
            "\n-  size: small\n+  size: large\n",
            "2 to change, 1 on request, 1 failing, 1 unchanged\n",
        ] {
            assert!(text.contains(expected), "{expected} is missing from:\n{text}");
        }
    }

    #[test]
    fn passwords_are_masked_in_plain_text_and_in_base64() {
        let old = template("url: {{ .Values.db.password | quote }}");
        let new = template("url: {{ printf \"app:%s\" .Values.db.password | b64enc }}");
        let report = compare(&new, Some(&old), &[tenant(&old, "a", "x.x.x")], &[]).unwrap();
        let text = report.describe(MAX_SHOWN, Painter::new(false));
        assert!(text.contains("-  url: \"********\"\n+  url: ********"), "{text}");
    }
}
