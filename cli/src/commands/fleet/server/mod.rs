//! `hanse server`: runs a server, or lists servers and changes their membership (docs/design/servers.md).

#[cfg(feature = "server")]
mod host;

use super::drain;
use super::keyring::{KeyringCommand, keyring};
use crate::app::App;
use crate::client::management::path as api_path;
use crate::client::{ManagementClient, Reply, Served};
use crate::commands::block_on;
use crate::confirm::{ConfirmArgs, with_losses};
use crate::duration::parse_ttl;
use crate::flags::{OutputArgs, TimeoutArgs};
use crate::objects;
use crate::output::Format;
use crate::output::progress::Step;
use crate::output::table::Table;
use crate::wait::{Progress, Wait};
use clap::{Args, Subcommand};
use hanse_api::Timestamp;
use hanse_api::fleet::server::join_command;
use hanse_api::fleet::store_group::BUILT_IN_ID;
use hanse_api::fleet::{GroupProgress, RaftGroupName, Region, Server};
use hanse_api::kinds::{REGIONS, SERVERS};
use hanse_api::name::check_label;
use hanse_api::requests::{ANY_REGION, JoinTokenRequest, TokenStatus};
use hanse_local::error::{Error, ErrorClass, Result};
use serde::Deserialize;
use serde_json::json;
#[cfg(feature = "server")]
use std::path::PathBuf;
use std::time::Duration;

/// The built-in Raft groups, by ID.
const GROUPS: [RaftGroupName; 2] = [RaftGroupName::Management, RaftGroupName::Tenants];

/// Options of `server`. With `--config` and no subcommand, it runs the server process.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
#[command(subcommand_required = !cfg!(feature = "server"))]
pub(crate) struct ServerArgs {
    #[command(subcommand)]
    pub(crate) command: Option<ServerCommand>,
    /// Run the server with this configuration file
    #[arg(long, value_name = "FILE", required = true)]
    #[cfg(feature = "server")]
    pub(crate) config: Option<PathBuf>,
    /// Run detached and record the process identity in this file
    #[arg(long, value_name = "FILE", hide = true)]
    #[cfg(feature = "server")]
    pub(crate) pid_file: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ServerCommand {
    #[cfg(feature = "server")]
    #[command(flatten)]
    Host(host::HostCommand),
    /// List servers and their status
    #[command(visible_alias = "ls")]
    List(OutputArgs),
    /// Show a server
    Get {
        /// Name of the server
        name: String,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Rotate the CA and the encryption keys that all servers share
    Keyring {
        #[command(subcommand)]
        command: KeyringCommand,
    },
    /// Manage server join tokens
    Token {
        #[command(subcommand)]
        command: TokenCommand,
    },
    /// Change the peer address of a server (update its configuration to match)
    Update {
        /// Name or ID of the server
        #[arg(value_name = "NAME|ID")]
        name_or_id: String,
        /// New address at which other servers reach its Raft port
        #[arg(long, value_name = "HOST:PORT")]
        peer_address: String,
    },
    /// Set the preferred region for the leaders of the built-in Raft groups (writes are fastest near the leader)
    LeaderPreference(LeaderPreferenceArgs),
    /// Permanently remove a server (rejected if too few servers would remain)
    ///
    /// The server knows the keys of all tenant clusters, so those are replaced while the workloads keep running. The
    /// service account tokens and client certificates that they have issued work for another 30 days.
    Remove(RemoveArgs),
    /// Reject at once all keys of tenant clusters that removed servers know, such as after the theft of a disk
    ReportCompromise(ConfirmArgs),
}

#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Create a join token and print it (it cannot be shown again)
    Create(TokenArgs),
}

/// Options of `server token create`.
#[derive(Debug, Args)]
pub(crate) struct TokenArgs {
    /// Only admit servers to this region, which may be new [default: each server names its region]
    #[arg(long, value_name = "NAME")]
    region: Option<String>,
    /// Number of servers that may join with the token, at most 8 [default: 1]
    #[arg(long, value_name = "N")]
    uses: Option<usize>,
    /// Lifetime of the token, such as 30m or 2h [default: 1h]
    #[arg(long, value_name = "TIME", value_parser = parse_ttl)]
    ttl: Option<Duration>,
    #[command(flatten)]
    output: OutputArgs,
}

/// Options of `server leader-preference`.
#[derive(Debug, Args)]
pub(crate) struct LeaderPreferenceArgs {
    /// Region whose servers should lead whenever one of them is able to
    #[arg(value_name = "REGION", required_unless_present = "clear")]
    pub(crate) region: Option<String>,
    /// Clear the preference and keep the current leaders
    #[arg(long, conflicts_with = "region")]
    pub(crate) clear: bool,
    /// Apply to one Raft group only: management (management API objects) or tenants (the built-in store group)
    #[arg(long, value_name = "GROUP", value_parser = ["management", "tenants"])]
    pub(crate) group: Option<String>,
}

/// Options of `server remove`.
#[derive(Debug, Args)]
pub(crate) struct RemoveArgs {
    /// Name or ID of the server
    #[arg(value_name = "NAME|ID")]
    pub(crate) name_or_id: String,
    /// Try once, instead of retrying until the server is removed
    #[arg(long)]
    pub(crate) no_wait: bool,
    #[command(flatten)]
    pub(crate) timeout: TimeoutArgs,
    #[command(flatten)]
    pub(crate) confirm: ConfirmArgs,
}

/// Runs a `server` subcommand, or the server process itself.
pub(crate) fn run(app: &App, args: ServerArgs) -> Result<()> {
    #[cfg(feature = "server")]
    if let Some(config) = args.config {
        let pid_file = args.pid_file;
        return host::run_process(&crate::daemon::ProcessArgs { config, pid_file });
    }
    args.command.map_or(Ok(()), |command| run_subcommand(app, &command))
}

fn run_subcommand(app: &App, command: &ServerCommand) -> Result<()> {
    match command {
        #[cfg(feature = "server")]
        ServerCommand::Host(command) => host::run(app, command),
        ServerCommand::List(output) => block_on(list_servers(app, output.output)),
        ServerCommand::Token {
            command: TokenCommand::Create(args),
        } => block_on(token(app, args)),
        ServerCommand::Get { name, output } => block_on(objects::get::<Server>(app, name, output.output)),
        ServerCommand::Keyring { command } => block_on(keyring(app, command)),
        ServerCommand::Update {
            name_or_id,
            peer_address,
        } => block_on(update_peer_address(app, name_or_id, peer_address)),
        ServerCommand::LeaderPreference(args) => block_on(set_leader_preference(app, args)),
        ServerCommand::Remove(args) => block_on(remove(app, args)),
        ServerCommand::ReportCompromise(confirm) => block_on(report_compromise(app, *confirm)),
    }
}

async fn list_servers(app: &App, format: Format) -> Result<()> {
    let servers = app.management()?.api::<Server>().list().await?;
    if app.output.print_document(format, &servers)? {
        return Ok(());
    }
    let table = table(&servers, app.clock.wall()).render(app.output.out);
    app.output.print(&(table + &settings_warnings(&servers)))
}

/// Returns one line for each server whose shared settings differ from those of the others.
pub(crate) fn settings_warnings(servers: &[Served<Server>]) -> String {
    let warning = |server: &Served<Server>| {
        let settings = Some(&server.status.differing_settings).filter(|all| !all.is_empty())?;
        Some(format!(
            "warning: {} differs from other servers in {}; use the same values in every server.toml\n",
            server.name(),
            settings.join(", ")
        ))
    };
    servers.iter().filter_map(warning).collect()
}

fn table(servers: &[Served<Server>], now: Timestamp) -> Table {
    let headers = &[
        "NAME", "ID", "REGION", "ROLE", "STATE", "LEADS", "ADDRESS", "APPLIED", "LAG", "VERSION", "AGE",
    ];
    let mut table = Table::new(headers);
    for server in servers {
        let groups = &server.status.groups;
        let built_in = || groups.iter().filter(|group| group.group <= BUILT_IN_ID);
        let numbers = |read: fn(&GroupProgress) -> String| Vec::from_iter(built_in().map(read)).join("/");
        let led = groups.iter().filter(|group| group.role == "Leader");
        let address = if server.status.address.is_empty() {
            &server.spec.raft
        } else {
            &server.status.address
        };

        table.row(vec![
            server.name().to_owned(),
            server.spec.id.to_string(),
            server.spec.region.clone(),
            objects::variant(server.status.role),
            if server.status.online { "Online" } else { "Offline" }.to_owned(),
            Vec::from_iter(led.map(|group| group_name(server, group))).join(","),
            address.clone(),
            numbers(|group| group.applied_index.to_string()),
            numbers(|group| objects::cell(group.lag)),
            server.status.version.clone(),
            objects::age(&server.metadata, now),
        ]);
    }
    table
}

/// Returns the name of one of a server's Raft groups.
pub(crate) fn group_name(server: &Server, progress: &GroupProgress) -> String {
    match (
        GROUPS.get(progress.group as usize),
        server.status.replica(progress.group),
    ) {
        (Some(group), _) => drain::group_name(*group).to_owned(),
        (None, Some(replica)) => replica.name.clone(),
        (None, None) => format!("group-{}", progress.group),
    }
}

/// Creates a token with which servers join `region`, or the regions that they name.
async fn create_join_token(
    management: &ManagementClient,
    region: Option<&str>,
    request: &JoinTokenRequest,
) -> Result<Served<Reply<TokenStatus>>> {
    let region = api_path(&REGIONS, None, Some(region.unwrap_or(ANY_REGION)));
    let body = json!({ "spec": request });
    management.call(format!("{region}/jointoken"), &body).await
}

/// Prints a new join token. Only the token goes to standard output, so that it can be redirected to a file.
async fn token(app: &App, args: &TokenArgs) -> Result<()> {
    let region = args.region.as_deref();
    if let Some(region) = region {
        check_label(region).map_err(|reason| Error::usage(format!("region {region:?}: {reason}")))?;
    }
    let management = app.management()?;

    let request = JoinTokenRequest {
        ttl_seconds: args.ttl.unwrap_or_default().as_secs().cast_signed(),
        uses: args.uses,
    };
    let created = create_join_token(&management, region, &request).await?;
    if app.output.print_document(args.output.output, &created)? {
        return Ok(());
    }

    app.output.note(&format!(
        "join token for {} server(s), valid until {}. It is shown only once, and gives full control of the \
         installation. Run this on each new machine, which asks for the token:\n  {}",
        args.uses.unwrap_or(1),
        created.status.expires,
        join_command(&management.http().base().to_string(), region)
    ));
    app.output.line(&created.status.token)
}

/// Returns the name of the server with this name or ID.
async fn find(management: &ManagementClient, name_or_id: &str) -> Result<String> {
    let servers = management.api::<Server>().list().await?;
    let by_name = servers.iter().find(|server| server.name() == name_or_id);
    let by_id = || servers.iter().find(|server| server.spec.id.to_string() == name_or_id);
    by_name
        .or_else(by_id)
        .map(|server| server.name().to_owned())
        .ok_or_else(|| {
            let names: Vec<&str> = servers.iter().map(|object| object.name()).collect();
            Error::not_found(format!("there is no server {name_or_id:?}"))
                .with_hint(format!("the servers are: {}", names.join(", ")))
        })
}

async fn update_peer_address(app: &App, name_or_id: &str, raft: &str) -> Result<()> {
    let management = app.management()?;
    let name = find(&management, name_or_id).await?;
    let path = format!("{}/move", api_path(&SERVERS, None, Some(&name)));
    management.post(path, &json!({ "spec": { "raft": raft } })).await?;
    app.output.note(&format!(
        "the other servers now reach {name} at {raft}; update its configuration to match ([raft] listen and its \
         own [[member]]), and restart it"
    ));
    app.output.line(&format!("{name} updated"))
}

async fn set_leader_preference(app: &App, args: &LeaderPreferenceArgs) -> Result<()> {
    let management = app.management()?;
    let regions = management.api::<Region>().list().await?;
    let names: Vec<&str> = regions.iter().map(|object| object.name()).collect();
    let chosen = args.region.as_deref();
    if let Some(region) = chosen
        && !names.contains(&region)
    {
        let error = Error::new(ErrorClass::NotFound, format!("there is no region {region:?}"));
        return Err(error.with_hint(format!("the regions are: {}", names.join(", "))));
    }

    let is_selected = |group| {
        args.group
            .as_deref()
            .is_none_or(|name| name == drain::group_name(group))
    };
    // All regions but the chosen one lose the selected groups.
    let edit = |region: &mut Region| {
        let old = std::mem::take(&mut region.spec.leader_preference);
        let leads = |group: &RaftGroupName| {
            if is_selected(*group) {
                chosen == Some(region.name())
            } else {
                old.contains(group)
            }
        };
        region.spec.leader_preference = GROUPS.into_iter().filter(leads).collect();
        Ok(region.spec.leader_preference != old)
    };
    for region in &regions {
        management.api().try_update_with(region.name(), edit).await?;
    }

    let groups = args.group.as_deref().unwrap_or("management and tenants");
    let location = match chosen {
        Some(region) => {
            format!("in {region}, within seconds and whenever a server there is able to lead (see `hanse server list`)")
        }
        None => "anywhere".to_owned(),
    };
    app.output.line(&format!("leaders of {groups}: {location}"))
}

async fn remove(app: &App, args: &RemoveArgs) -> Result<()> {
    let management = app.management()?;
    let name = find(&management, &args.name_or_id).await?;

    let lowered = management.api::<Server>().dry_run(true).delete(&name).await?;
    let mut losses = vec!["its place in the installation, to which it can return only with empty data".to_owned()];
    losses.extend(lowered.unwrap_or_default());
    let warning = with_losses(&format!("removing server {name} loses:"), &losses);
    args.confirm.show_and_ask(app, &warning, "server", &name)?;

    let mut step = Step::start(app.output, &app.clock, &format!("remove {name}"));
    // "Not found" is a success: an earlier attempt has removed the server.
    let delete = async || management.api::<Server>().delete(&name).await.map(Progress::Done);
    if args.no_wait {
        delete().await?;
    } else {
        let message = |waited: &str, error: &str| format!("{name} is still a member after {waited}: {error}");
        Wait::new(&mut step, args.timeout.timeout, message).poll(delete).await?;
    }

    step.done("no longer a member; its process exits by itself");
    app.output.note(
        "it had the installation's keyring: unless its disk is destroyed, run `hanse server keyring \
         rotate-encryption-key` and `hanse server keyring rotate-ca add`",
    );
    app.output.note(
        "it knew the keys of all tenant clusters, so those are now replaced. Tell their owners to renew the service \
         account tokens and client certificates that they use outside within 30 days, and to restart the pods of \
         vClusters. If the server was compromised, run `hanse server report-compromise` to reject the old keys at once",
    );
    app.output.line(&format!("{name} removed"))
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Compromise {
    /// The removed servers that no earlier report covers.
    servers: Vec<String>,
}

async fn report_compromise(app: &App, confirm: ConfirmArgs) -> Result<()> {
    let management = app.management()?;
    let path = format!("{}/compromise", api_path(&SERVERS, None, Some("removed")));
    let request = json!({ "spec": {} });

    let plan: Reply<Compromise> = management.call(format!("{path}?dryRun=All"), &request).await?;
    let Some(name) = plan.status.servers.first() else {
        let error = Error::not_found("no server was removed since the last report");
        return Err(error.with_hint("remove the server first, and wait until `hanse server list` no longer shows it"));
    };
    let warning = format!(
        "the gateway rejects at once all service account tokens and client certificates of tenant clusters whose keys \
         a removed server knows ({}). Pods of vClusters that are not restarted within 15 minutes lose their API access",
        plan.status.servers.join(", ")
    );
    confirm.show_and_ask(app, &warning, "server", name)?;

    let report: Reply<Compromise> = management.call(path, &request).await?;
    app.output
        .note("`hanse tenant credentials NAME` shows the progress of each rotation");
    let names = report.status.servers.join(", ");
    app.output.line(&format!("reported as compromised: {names}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::decoded;
    use crate::output::style::Painter;

    #[test]
    fn table_shows_role_leadership_and_lag() {
        let now = Timestamp::from_millis(1_700_000_060_000);
        let servers = [
            json!({
                "metadata": { "name": "eu-1", "creationTimestamp": "2023-11-14T22:13:20Z" },
                "spec": { "id": 1, "region": "eu", "raft": "old:1" },
                "status": { "online": true, "role": "Voter", "address": "h:8444", "groups": [
                    { "group": 0, "role": "Leader", "appliedIndex": 70, "lag": 0 },
                    { "group": 1, "role": "Leader", "appliedIndex": 9, "lag": 0 }] },
            }),
            json!({
                "metadata": { "name": "us-1" },
                "spec": { "id": 4, "region": "us", "raft": "u:8444" },
                "status": { "online": false, "role": "Promoting" },
            }),
        ];
        let text = table(&servers.map(decoded), now).render(Painter::new(false));
        let expected = "\
NAME   ID   REGION   ROLE        STATE     LEADS                ADDRESS   APPLIED   LAG   VERSION   AGE
eu-1   1    eu       Voter       Online    management,tenants   h:8444    70/9      0/0   -         60s
us-1   4    us       Promoting   Offline   -                    u:8444    -         -     -         -
";
        assert_eq!(text, expected);
    }
}
