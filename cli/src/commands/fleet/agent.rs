//! `hanse agent`: runs an agent, or manages the agents of connected clusters.

use super::status;
use crate::app::App;
use crate::client::management::path as api_path;
use crate::client::{ManagementClient, Reply, Served};
use crate::commands::block_on;
use crate::confirm::{ConfirmArgs, with_losses};
use crate::duration::parse_ttl;
use crate::flags::OutputArgs;
use crate::objects;
use crate::output::Format;
use clap::{Args, Subcommand};
use hanse_api::fleet::{Cluster, ClusterSpec, Region};
use hanse_api::kinds::CLUSTERS;
use hanse_api::requests::TokenStatus;
use hanse_local::error::{Error, ErrorClass, Result};
use serde::Deserialize;
use serde_json::json;
#[cfg(feature = "server")]
use std::path::PathBuf;
use std::time::Duration;

/// Maximum number of tenant clusters that the warning before a revocation names.
const MAX_LISTED_TENANTS: usize = 50;

/// Options of `agent`. With `--config` and no subcommand, it runs the agent process.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
#[command(subcommand_required = !cfg!(feature = "server"))]
pub(crate) struct AgentArgs {
    #[command(subcommand)]
    pub(crate) command: Option<AgentCommand>,
    /// Run the agent with this configuration file
    #[arg(long, value_name = "FILE", required = true)]
    #[cfg(feature = "server")]
    pub(crate) config: Option<PathBuf>,
    /// Run detached and record the process identity in this file
    #[arg(long, value_name = "FILE", hide = true)]
    #[cfg(feature = "server")]
    pub(crate) pid_file: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum AgentCommand {
    /// Enrol this machine as the agent of a connected cluster, with a one-time token (run on the new host)
    #[cfg(feature = "server")]
    Join(super::agent_join::AgentJoinArgs),
    /// Stop and remove the agent's service, and stop its tenant clusters here; its files are kept (run on its host)
    #[cfg(feature = "server")]
    Uninstall,
    /// List connected clusters and the status of their agents
    #[command(visible_alias = "ls")]
    List(OutputArgs),
    /// Manage agent enrolment tokens
    Token {
        #[command(subcommand)]
        command: AgentTokenCommand,
    },
    /// Revoke the agent of a connected cluster immediately, and replace the keys of the tenant clusters that it had
    ///
    /// A new token is required to enrol again.
    Revoke {
        /// Name of the connected cluster
        cluster: String,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum AgentTokenCommand {
    /// Create and print a one-time enrolment token (the new agent replaces the cluster's current one)
    Create {
        /// Connected cluster that the agent will manage
        #[arg(long, value_name = "NAME")]
        cluster: String,
        /// Create the connected cluster in this region, unless it exists
        #[arg(long, value_name = "NAME")]
        region: Option<String>,
        /// Lifetime of the token, such as 30m or 2h [default: 1h]
        #[arg(long, value_name = "TIME", value_parser = parse_ttl)]
        ttl: Option<Duration>,
        #[command(flatten)]
        output: OutputArgs,
    },
}

/// Runs an `agent` subcommand, or the agent process itself.
pub(crate) fn run(app: &App, args: AgentArgs) -> Result<()> {
    #[cfg(feature = "server")]
    if let Some(config) = args.config {
        let pid_file = args.pid_file;
        return super::agent_process::run(&crate::daemon::ProcessArgs { config, pid_file });
    }
    args.command.map_or(Ok(()), |command| run_subcommand(app, &command))
}

fn run_subcommand(app: &App, command: &AgentCommand) -> Result<()> {
    match command {
        #[cfg(feature = "server")]
        AgentCommand::Join(args) if args.install.enabled => block_on(super::agent_join::join_and_install(app, args)),
        #[cfg(feature = "server")]
        AgentCommand::Uninstall => block_on(super::install::uninstall_agent(app)),
        #[cfg(feature = "server")]
        AgentCommand::Join(args) => {
            let config = block_on(super::agent_join::join(app, args))?;
            if args.start {
                super::agent_process::run(&crate::daemon::ProcessArgs { config, pid_file: None })
            } else {
                Ok(())
            }
        }
        AgentCommand::List(output) => block_on(list(app, output.output)),
        AgentCommand::Token {
            command:
                AgentTokenCommand::Create {
                    cluster,
                    region,
                    ttl,
                    output,
                },
        } => block_on(token(app, cluster, region.as_deref(), *ttl, output.output)),
        AgentCommand::Revoke { cluster, confirm } => block_on(revoke(app, cluster, *confirm)),
    }
}

async fn list(app: &App, format: Format) -> Result<()> {
    let management = app.management()?;
    let clusters = management.api().list().await?;
    let servers = management.api().list().await?;
    let tenants = management.api().list().await?;
    let table = status::agents(&clusters, &servers, &tenants, format == Format::Wide);
    let text = format!("{}{}", table.render(app.output.out), status::agent_messages(&clusters));
    app.output.show(format, &clusters, &text)
}

/// Returns a connected cluster in `region`, which may be empty.
pub(crate) fn new_cluster(name: &str, region: &str) -> Cluster {
    let mut cluster = Cluster::new(&CLUSTERS, "", name, ClusterSpec::default());
    cluster.spec.network_peer = true;
    region.clone_into(&mut cluster.spec.region);
    cluster
}

/// Creates a token with which one agent of `cluster` can enrol.
pub(crate) async fn enrolment_token(
    management: &ManagementClient,
    cluster: &str,
    ttl: Option<Duration>,
) -> Result<Served<Reply<TokenStatus>>> {
    let path = management.api::<Cluster>().path(cluster) + "/enrolmenttoken";
    management.call(path, &objects::token_request(ttl)).await
}

/// Returns the region of the connected cluster `name`. With a `requested` region, a missing cluster is created there.
async fn find_or_create(management: &ManagementClient, name: &str, requested: Option<&str>) -> Result<Option<String>> {
    if let Some(region) = requested {
        management.api::<Region>().require_exists(region).await?;
        management.api().ensure(name, &new_cluster(name, region)).await?;
    }
    let cluster = management.api::<Cluster>().get(name).await?.ok_or_else(|| {
        Error::not_found(format!("there is no cluster {name:?}"))
            .with_hint("add --region NAME to create it, or see `hanse agent list`")
    })?;
    let region = Some(cluster.spec.region.as_str()).filter(|region| !region.is_empty());
    if requested.is_some() && requested != region {
        let message = format!("cluster {name} already exists in another region");
        return Err(Error::new(ErrorClass::Conflict, message).with_hint("choose another name, or omit --region"));
    }
    Ok(region.map(str::to_owned))
}

/// Creates an enrolment token. Only the token goes to standard output, so that it can be redirected to a file.
async fn token(app: &App, cluster: &str, region: Option<&str>, ttl: Option<Duration>, format: Format) -> Result<()> {
    let management = app.management()?;
    let region = find_or_create(&management, cluster, region).await?;
    let created = enrolment_token(&management, cluster, ttl).await?;

    if app.output.print_document(format, &created)? {
        return Ok(());
    }

    app.output.note(&format!(
        "enrolment token for one agent of cluster {cluster}, valid until {}. It is shown only once. Run this on \
         the host, which asks for the token:\n  hanse agent join {}{} --install",
        created.status.expires,
        management.http().base(),
        region.map(|region| format!(" --region {region}")).unwrap_or_default()
    ));
    app.output.line(&created.status.token)
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Revocation {
    /// The tenant clusters whose keys the agent has received, as `project/name`.
    tenants: Vec<String>,
    /// The lines that say which tenant clusters would survive less.
    lowers: Vec<String>,
}

/// Returns the warning that the keys of `tenants` are replaced.
fn rotation_warning(cluster: &str, tenants: &[String]) -> String {
    let mut names = tenants[..tenants.len().min(MAX_LISTED_TENANTS)].join(", ");
    if tenants.len() > MAX_LISTED_TENANTS {
        names.push_str(", ...");
    }
    format!(
        "the agent of {cluster} has had the keys of {} tenant cluster(s): {names}\nTheir CAs, signing keys and \
         encryption keys are replaced. The service account tokens and client certificates that they have issued stop \
         working at the gateway at once, and the pods of vClusters must be restarted.",
        tenants.len()
    )
}

async fn revoke(app: &App, cluster: &str, confirm: ConfirmArgs) -> Result<()> {
    let management = app.management()?;
    management.api::<Cluster>().require_exists(cluster).await?;
    let path = format!("{}/agentrevocation", api_path(&CLUSTERS, None, Some(cluster)));

    let plan: Reply<Revocation> = management.call(format!("{path}?dryRun=All"), &json!({})).await?;
    let mut losses = vec!["its connection, until an agent enrols with a new token".to_owned()];
    losses.extend_from_slice(&plan.status.lowers);
    let mut warning = with_losses(&format!("revoking the agent of {cluster} loses:"), &losses);
    if !plan.status.tenants.is_empty() {
        warning = format!("{warning}\n{}", rotation_warning(cluster, &plan.status.tenants));
    }
    confirm.show_and_ask(app, &warning, "cluster", cluster)?;

    management.post(path, &json!({})).await?;
    if !plan.status.tenants.is_empty() {
        app.output
            .note("`hanse tenant credentials NAME` shows the progress of each rotation");
    }
    app.output.note(&format!(
        "the cluster's tenant processes keep running, but have no store until a new agent enrols: `hanse agent \
         token create --cluster {cluster}`"
    ));
    app.output.line(&format!("the agent of {cluster} is revoked"))
}
