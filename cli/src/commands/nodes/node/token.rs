//! `hanse node token`: prints the command that joins a machine of the user's own.

use crate::app::App;
use crate::client::{Reply, Served};
use crate::duration::parse_ttl;
use crate::flags::{self, OutputArgs, ProjectArgs, parse_pair};
use crate::tenant::Instance;
use clap::Args;
use hanse_api::nodes::scheduling::{Taint, TaintEffect};
use hanse_api::requests::{NodeTokenSpec, NodeTokenStatus};
use hanse_local::error::Result;
use serde_json::json;
use std::time::Duration;

/// Options of `node token`.
#[derive(Debug, Args)]
pub(crate) struct TokenArgs {
    /// Name of the tenant cluster
    #[arg(value_name = flags::TENANT, value_parser = flags::parse_name)]
    name: String,
    #[command(flatten)]
    project: ProjectArgs,
    /// Name of the node and its claim [default: a generated one]
    #[arg(long, value_name = "NAME")]
    node_name: Option<String>,
    /// Node profile [default: the project's]
    #[arg(long, value_name = "NAME")]
    profile: Option<String>,
    /// Label of the node (repeatable)
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_pair)]
    label: Vec<(String, String)>,
    /// Taint of the node, such as dedicated=ml:NoSchedule (repeatable)
    #[arg(long, value_name = "KEY[=VALUE]:EFFECT", value_parser = parse_taint)]
    taint: Vec<Taint>,
    /// Time within which the machine must join, at most 24h
    #[arg(long, value_name = "TIME", value_parser = parse_ttl, default_value = "1h")]
    ttl: Duration,
    #[command(flatten)]
    output: OutputArgs,
}

/// Parses a taint in the syntax of `kubectl taint`.
fn parse_taint(text: &str) -> std::result::Result<Taint, &'static str> {
    let (pair, effect) = match text.rsplit_once(':') {
        Some((pair, "NoSchedule")) => (pair, TaintEffect::NoSchedule),
        Some((pair, "PreferNoSchedule")) => (pair, TaintEffect::PreferNoSchedule),
        Some((pair, "NoExecute")) => (pair, TaintEffect::NoExecute),
        _ => return Err("it must end with :NoSchedule, :PreferNoSchedule or :NoExecute"),
    };
    let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
    Ok(Taint {
        key: key.to_owned(),
        value: value.to_owned(),
        effect,
    })
}

/// Runs `hanse node token`. Only the command goes to standard output, so that it can be piped to a shell.
pub(super) async fn token(app: &App, args: &TokenArgs) -> Result<()> {
    let management = app.management()?;
    let project = &args.project.project;
    let instance = Instance::tenant(&management, project, &args.name);
    instance.require().await?;

    let object = instance.path();
    let spec = NodeTokenSpec {
        node_name: args.node_name.clone().unwrap_or_default(),
        profile_ref: args.profile.clone().unwrap_or_default(),
        node_labels: args.label.iter().cloned().collect(),
        taints: args.taint.clone(),
        ttl_seconds: Some(args.ttl.as_secs().cast_signed()),
    };
    let Reply::<Served<NodeTokenStatus>> { status } =
        management.call(object + "/nodetoken", &json!({ "spec": spec })).await?;
    if app.output.print_document(args.output.output, &status)? {
        return Ok(());
    }

    let NodeTokenStatus {
        command,
        claim,
        expires,
    } = &*status;
    app.output.note(&format!(
        "Run this as root on one machine before {expires}. It contains a secret, and is not shown again.\n\
         To revoke it, or to remove the node later, run `hanse node delete {claim} --project {project}`.\n"
    ));
    app.output.line(command)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn taints_have_the_syntax_of_kubectl() {
        let taint = parse_taint("example.com/dedicated=ml:NoExecute").unwrap();
        let expected = json!({ "key": "example.com/dedicated", "value": "ml", "effect": "NoExecute" });
        assert_eq!(json!(taint), expected);
        assert_eq!(parse_taint("gpu:NoSchedule").unwrap().key, "gpu");
        assert!(parse_taint("gpu").is_err() && parse_taint("gpu:Never").is_err());
    }
}
