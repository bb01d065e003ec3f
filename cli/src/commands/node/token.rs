//! `hanse node token`: prints the command that joins a machine of the user's own.

use crate::app::App;
use crate::client::management::path;
use crate::duration::parse_ttl;
use crate::error::{Error, Result};
use crate::flags::{OutputArgs, ProjectArgs, parse_pair};
use crate::objects::text;
use crate::tenant;
use clap::Args;
use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES;
use hanse_api::name::project_namespace;
use hanse_api::nodes::Labels;
use hanse_api::nodes::scheduling::{Taint, TaintEffect};
use serde_json::{Value, json};
use std::time::Duration;

/// Options of `node token`.
#[derive(Debug, Args)]
pub(crate) struct TokenArgs {
    /// Name of the tenant cluster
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
    let (management, project) = (app.management()?, &args.project.project);
    tenant::require(&management, project, &args.name).await?;
    let namespace = project_namespace(project);
    let object = path(&VIRTUAL_CLUSTER_INSTANCES, Some(&namespace), Some(&args.name));
    let labels: Labels = args.label.iter().cloned().collect();
    let body = json!({ "spec": {
        "nodeName": args.node_name, "profileRef": args.profile, "nodeLabels": labels, "taints": args.taint,
        "ttlSeconds": args.ttl.as_secs(),
    } });
    let reply = management.post(format!("{object}/nodetoken"), &body).await?;
    let issued: Value = management.parse(&reply)?;
    let [command, claim, expires] = ["/command", "/claim", "/expires"].map(|field| text(&issued["status"], field));
    if command.is_empty() {
        return Err(Error::failed("the server returned no join command"));
    }
    if app.output.print_document(args.output.output, &issued["status"])? {
        return Ok(());
    }
    app.output.note(&format!(
        "Run this as root on one machine before {expires}. It contains a secret, and is not shown again.\n\
         To revoke it, or to remove the node later, run `hanse node release {claim} --project {project}`.\n"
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
