//! The flags that set the allowed, default and required templates of a project.

use crate::client::ManagementClient;
use clap::Args;
use hanse_api::access::ProjectSpec;
use hanse_api::access::project::AllowedTemplate;
use hanse_api::tenants::VirtualClusterTemplate;
use hanse_local::error::Result;

/// Template options of `project create` and `project update`.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct TemplatePolicyArgs {
    /// Comma-separated templates that the project may use; '*' allows all, and '' none
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    allowed_templates: Option<Vec<String>>,
    /// Template to use if one is required and none is named; it is also allowed, and '' removes the default
    #[arg(long, value_name = "NAME")]
    default_template: Option<String>,
    /// Limit the project's users to templates; --require-template=false lifts that
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    require_template: Option<bool>,
}

impl TemplatePolicyArgs {
    /// Checks that the named templates exist.
    pub(super) async fn check_names(&self, management: &ManagementClient) -> Result<()> {
        let names = self.allowed_templates.iter().flatten().chain(&self.default_template);
        for name in names.filter(|name| hanse_api::name::check_subdomain(name).is_ok()) {
            management.api::<VirtualClusterTemplate>().require_exists(name).await?;
        }
        Ok(())
    }

    /// Returns true if any of the flags is set.
    pub(super) const fn is_set(&self) -> bool {
        self.allowed_templates.is_some() || self.default_template.is_some() || self.require_template.is_some()
    }

    /// Applies the flags to the `spec` of a project.
    pub(super) fn apply(&self, spec: &mut ProjectSpec) {
        if let Some(required) = self.require_template {
            spec.require_template.disabled = !required;
        }
        if self.allowed_templates.is_none() && self.default_template.is_none() {
            return;
        }

        // The flags concern only the templates of tenant clusters, so the other entries are set aside.
        let (mut entries, others): (Vec<_>, Vec<_>) = spec
            .allowed_templates
            .drain(..)
            .partition(AllowedTemplate::is_for_tenants);
        let mut default = entries
            .iter()
            .find(|entry| entry.is_default)
            .map(|entry| entry.name.clone());

        if let Some(names) = &self.allowed_templates {
            // The previous default stays only if the new list allows it.
            let named = names.iter().filter(|name| !name.is_empty());
            entries = named.map(|name| AllowedTemplate::new(name)).collect();
            default = default.filter(|default| names.iter().any(|name| name == "*" || name == default));
        }

        let default = self.default_template.clone().or(default).unwrap_or_default();
        entries.retain(|entry| entry.name != default);
        for entry in &mut entries {
            entry.is_default = false;
        }
        if !default.is_empty() {
            entries.push(AllowedTemplate {
                is_default: true,
                ..AllowedTemplate::new(&default)
            });
        }

        entries.extend(others);
        spec.allowed_templates = entries;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::decoded;
    use serde_json::json;

    #[test]
    fn default_template_is_always_allowed_and_ends_when_it_is_not() {
        let mut spec: ProjectSpec =
            decoded(json!({ "allowedTemplates": [{ "kind": "SpaceTemplate", "name": "space" }] }));
        for (allowed, default, expected, expected_default) in [
            (Some("*"), None, "*,space", None),
            (None, Some("small"), "*,small,space", Some("small")),
            (Some("small,gpu"), None, "gpu,small,space", Some("small")),
            (None, Some("gpu"), "small,gpu,space", Some("gpu")),
            (None, Some(""), "small,gpu,space", None),
            (Some("small"), Some("gpu"), "small,gpu,space", Some("gpu")),
            (Some(""), None, "space", None),
        ] {
            let args = TemplatePolicyArgs {
                allowed_templates: allowed.map(|names: &str| names.split(',').map(str::to_owned).collect()),
                default_template: default.map(str::to_owned),
                require_template: None,
            };
            args.apply(&mut spec);
            let names = Vec::from_iter(spec.allowed_templates.iter().map(|entry| entry.name.as_str()));
            assert_eq!(names.join(","), expected, "{args:?}");
            assert_eq!(
                spec.default_template(hanse_api::tenants::InstanceKind::Tenant),
                expected_default,
                "{args:?}"
            );
        }
    }
}
