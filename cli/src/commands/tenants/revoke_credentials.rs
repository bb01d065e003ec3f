//! `hanse tenant revoke-credentials`: ends the tokens and certificates that a tenant cluster has issued.

use crate::app::App;
use crate::confirm::ConfirmArgs;
use crate::flags::{self, OutputArgs, ProjectArgs};
use crate::tenant::Instance;
use clap::Args;
use hanse_api::commands::RevokeCredentials;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_local::error::Result;

/// Options of `tenant revoke-credentials`.
#[derive(Debug, Args)]
pub(crate) struct RevokeArgs {
    /// Name of the tenant cluster
    #[arg(value_name = flags::TENANT, value_parser = flags::parse_name)]
    name: String,
    #[command(flatten)]
    project: ProjectArgs,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs `hanse tenant revoke-credentials`.
pub(crate) async fn run(app: &App, args: &RevokeArgs) -> Result<()> {
    let name = &args.name;
    let management = app.management()?;
    let instance = Instance::tenant(&management, &args.project.project, name);
    let tenant = instance.require().await?;

    let warning = format!(
        "All service account tokens and client certificates of {name} will stop working outside it, including those of \
         CI systems. Tokens that are stored in Secrets will never work there again."
    );
    args.confirm.ask(app, &warning, "tenant cluster", name)?;

    let tenant = instance.api().command(&tenant, RevokeCredentials {}).await?;
    if tenant.status.store.cut_off_since.is_some() {
        app.output
            .note("its region is cut off, and accepts them until it is connected again or its autonomy ends");
    }

    let text = format!("revoked the tokens and certificates of {name}; its workloads and role bindings remain");
    app.output
        .show(args.output.output, &tenant.status.issued_credentials, &text)
}

/// Returns the lines that `hanse get` shows about a tenant cluster's credentials, each with its label.
pub(super) fn describe(tenant: &VirtualClusterInstance) -> Vec<(&'static str, String)> {
    let credentials = &tenant.status.issued_credentials;

    let mut lines = Vec::new();
    if let Some(time) = credentials.not_before {
        let reason = &credentials.reason;
        lines.push((
            "Revoked",
            format!("tokens and certificates from before {time}, because {reason}"),
        ));
    }
    if !credentials.former_holders.is_empty() {
        let names = Vec::from_iter(credentials.former_holders.iter().map(String::as_str)).join(", ");
        let warning = format!(
            "{names} lost access, but may have tokens or certificates that still work; `hanse tenant \
             revoke-credentials {}` ends them",
            tenant.name()
        );
        lines.push(("Warning", warning));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::Timestamp;

    #[test]
    fn cut_off_and_former_holders_are_shown() {
        let mut tenant = VirtualClusterInstance::default();
        assert!(describe(&tenant).is_empty());

        let credentials = &mut tenant.status.issued_credentials;
        credentials.not_before = Some(Timestamp::from_millis(0));
        credentials.reason = "ann lost access".to_owned();
        credentials.former_holders.insert("bob".to_owned());

        let lines = describe(&tenant);
        assert!(lines[0].1.ends_with("1970-01-01T00:00:00Z, because ann lost access"));
        assert!(lines[1].1.starts_with("bob lost access"));
    }
}
