//! The flag that allows a project to claim machines.

use crate::app::App;
use crate::client::ManagementClient;
use crate::suggest::did_you_mean;
use clap::Args;
use hanse_api::access::ProjectSpec;
use hanse_api::nodes::NodeType;
use std::collections::BTreeSet;

/// Node type options of `project create` and `project update`.
#[derive(Debug, Args)]
pub(crate) struct NodeTypeArgs {
    /// Comma-separated node types to allow in addition, such as 'aws.*' or '*'; limit them with `hanse quota set`
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    allow_node_types: Vec<String>,
}

impl NodeTypeArgs {
    /// Returns true if the flag is set.
    pub(super) fn is_set(&self) -> bool {
        !self.allow_node_types.is_empty()
    }

    /// Applies the flag to the `spec` of a project.
    pub(super) fn apply(&self, spec: &mut ProjectSpec) {
        for pattern in &self.allow_node_types {
            spec.allow_node_types(pattern);
        }
    }

    /// Warns about each pattern that matches no node type. That is no error, because its provider may be added later.
    pub(super) async fn warn_about_unknown(&self, app: &App, management: &ManagementClient) {
        if !self.is_set() {
            return;
        }

        let types = match management.api::<NodeType>().list().await {
            Ok(types) => types,
            Err(error) => {
                let warning = format!("cannot check whether these node types exist: {error}");
                return app.output.warn(&warning);
            }
        };
        let names = Vec::from_iter(types.iter().map(|node_type| node_type.name()));

        for pattern in &self.allow_node_types {
            if let Some(warning) = unknown_warning(pattern, &names) {
                app.output.warn(&warning);
            }
        }
    }
}

/// Returns a warning if `pattern` matches none of the node types `names`.
fn unknown_warning(pattern: &str, names: &[&str]) -> Option<String> {
    let mut only_pattern = ProjectSpec {
        allowed_node_types: Some(Vec::new()),
        ..ProjectSpec::default()
    };
    only_pattern.allow_node_types(pattern);
    if names.iter().any(|name| only_pattern.allows_node_type(name)) {
        return None;
    }

    let hint = near_matches(pattern, names).unwrap_or_else(|| "`hanse node types -A` lists them".to_owned());
    Some(format!("{pattern:?} is now allowed, but matches no node type; {hint}"))
}

/// Suggests the types that lack only their provider in `pattern`, or else similar types and providers.
fn near_matches(pattern: &str, names: &[&str]) -> Option<String> {
    let mut providers = BTreeSet::new();
    for name in names {
        let Some((provider, own_name)) = name.split_once('.') else {
            continue;
        };
        if own_name == pattern {
            return Some(format!("did you mean {name}?"));
        }
        providers.insert(format!("{provider}.*"));
    }

    let patterns = providers.iter().map(String::as_str);
    did_you_mean(pattern, &Vec::from_iter(names.iter().copied().chain(patterns)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pattern_without_a_match_gets_a_warning_with_near_matches() {
        let names = ["aws.large", "metal.h100"];
        for (pattern, expected) in [
            ("*", None),
            ("aws.*", None),
            ("metal.h100", None),
            ("aws.lagre", Some("did you mean aws.large?")),
            ("asw.*", Some("did you mean aws.*?")),
            ("metal", Some("did you mean metal.*?")),
            ("h100", Some("did you mean metal.h100?")),
            ("simulated.*", Some("`hanse node types -A` lists them")),
        ] {
            let warning = unknown_warning(pattern, &names);
            let hint = warning.as_deref().and_then(|text| text.rsplit("; ").next());
            assert_eq!(hint, expected, "{pattern}");
        }
    }
}
