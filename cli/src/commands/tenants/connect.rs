//! `hanse connect` and `hanse disconnect`: manage contexts in the user's kubeconfig.

use crate::app::App;
use crate::client::{ManagementClient, Served};
use crate::commands::access::token::issue_token;
use crate::flags::{KubeconfigArgs, ProjectArgs, TimeoutArgs};
use crate::kubeconfig::store::KubeconfigStore;
use crate::kubeconfig::{Changes, ConnectionInfo, ContextTarget, edit, entries};
use crate::logins::{CONFIG_ENV_VAR, Login};
use crate::output::progress::Step;
use crate::tenant::{self, Instance};
use clap::Args;
use hanse_api::fleet::{Cluster, Server};
use hanse_local::error::{Error, ErrorClass, Result};
use serde_json::{Value, json};
use std::path::Path;
use std::time::Duration;

/// Lifetime of the token in a cluster's context, which is the server's maximum. The token also ends with the login.
const CONTEXT_TOKEN_TTL: Duration = Duration::from_secs(365 * 24 * 3600);

/// Options of `connect`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ConnectArgs {
    /// Name of the tenant cluster
    #[arg(required_unless_present_any = ["management", "cluster"])]
    pub(crate) name: Option<String>,
    #[command(flatten)]
    pub(crate) project: ProjectArgs,
    /// Add a context for the management API instead
    #[arg(long, conflicts_with = "name")]
    pub(crate) management: bool,
    /// Add a context for this connected cluster instead (its agent must have a kubeconfig for it)
    #[arg(long, value_name = "NAME", conflicts_with_all = ["name", "management", "project"])]
    pub(crate) cluster: Option<String>,
    /// Do not switch the current context
    #[arg(long)]
    pub(crate) no_switch: bool,
    /// Keep all credentials out of the kubeconfig: the context runs `hanse token` to get a one-hour token
    #[arg(long)]
    pub(crate) no_key: bool,
    /// Print a kubeconfig instead of modifying the kubeconfig file
    #[arg(long, conflicts_with_all = ["no_switch", "kubeconfig"])]
    pub(crate) print: bool,
    #[command(flatten)]
    pub(crate) kubeconfig: KubeconfigArgs,
    #[command(flatten)]
    pub(crate) timeout: TimeoutArgs,
}

/// Runs `hanse connect` for a tenant cluster, a connected cluster or the management API.
pub(crate) async fn connect(app: &App, args: &ConnectArgs) -> Result<()> {
    let target = ContextTarget::from_args(&args.project.project, args.name.as_deref(), args.cluster.as_deref());
    let target = &target.unwrap_or(ContextTarget::Management);
    let login = app.login()?;
    let management = ManagementClient::new(app.http(&login)?);
    if let ContextTarget::Tenant { project, name } = target {
        let mut vci = Instance::tenant(&management, project, name).require().await?;
        if vci.status.is_asleep() {
            tenant::require_not_terminating(&vci)?;
            let message = vci.status.message.as_str();
            app.output.note(&format!("{name} is asleep: {message}"));
        } else if tenant::phase(&vci) != "Ready" {
            let mut step = Step::start(app.output, &app.clock, &format!("tenant cluster {name}"));
            Instance::tenant(&management, project, name)
                .wait_ready(&mut step, args.timeout.timeout)
                .await?;
            step.done("ready");
            vci = Instance::tenant(&management, project, name).require().await?;
        }
        if let Some(warning) = tenant::nodes_warning(&vci) {
            app.output.note(&warning);
        }
    }
    if let ContextTarget::Cluster { name } = target {
        management.api::<Cluster>().require_exists(name).await?;
        // Fail here if the cluster has no API. kubectl would only report that a resource was not found.
        let _version: Value = management.fetch(&format!("{}/version", target.path())).await?;
    }
    let options = ContextOptions {
        no_switch: args.no_switch,
        no_key: args.no_key,
        print: args.print,
        kubeconfig: args.kubeconfig.path(),
    };
    add_context(app, &management, target, &options).await
}

/// The ways to write a context. [`ConnectArgs`] describes the fields.
pub(crate) struct ContextOptions<'a> {
    pub(crate) no_switch: bool,
    pub(crate) no_key: bool,
    pub(crate) print: bool,
    pub(crate) kubeconfig: Option<&'a Path>,
}

/// Adds the contexts of `target` to the kubeconfig, or prints them.
pub(crate) async fn add_context(
    app: &App,
    management: &ManagementClient,
    target: &ContextTarget,
    args: &ContextOptions<'_>,
) -> Result<()> {
    let login = app.login()?;
    let credentials = if args.no_key {
        exec_plugin(&login)?
    } else {
        json!({ "token": issue_token(app, target, CONTEXT_TOKEN_TTL).await?.0 })
    };
    let access = connection_info(&login, credentials, management).await?;
    if args.print {
        let config = json!({});
        let text = edit::apply("", &entries::connect(&config, &access, target, true))?;
        return app.output.print(&text);
    }
    let switch = !args.no_switch;
    let store = KubeconfigStore::find(args.kubeconfig, &app.clock)?;
    store
        .change(|config| entries::connect(config, &access, target, switch))
        .await?;
    let context = target.context();
    let file = store.primary_path().display();
    if switch {
        app.output.note(&format!(
            "switched to context {context} ({file}); run `hanse disconnect` to switch back"
        ));
    } else {
        app.output.note(&format!("added context {context} ({file})"));
    }
    let regions: Vec<String> = access
        .regions
        .iter()
        .map(|(region, _)| target.region_context(region))
        .collect();
    if !regions.is_empty() {
        app.output
            .note(&format!("region-specific contexts: {}", regions.join(", ")));
    }
    Ok(())
}

/// Builds a kubeconfig user entry with an exec credential plugin that runs this binary.
fn exec_plugin(login: &Login) -> Result<Value> {
    let program = std::env::current_exe().map_err(|e| Error::failed(format!("cannot locate the hanse binary: {e}")))?;
    // Record the variable that locates the logins file, because it may not be set when kubectl runs.
    let file = std::env::var(CONFIG_ENV_VAR)
        .ok()
        .map(|file| json!({ "name": CONFIG_ENV_VAR, "value": file }));
    Ok(json!({ "exec": {
        "apiVersion": "client.authentication.k8s.io/v1",
        "command": program,
        "args": ["--server", login.server, "token"],
        "env": file.into_iter().collect::<Vec<Value>>(),
        "interactiveMode": "Never",
        "provideClusterInfo": true,
    }}))
}

/// Collects the endpoints of the installation, including those of its regions.
async fn connection_info(login: &Login, credentials: Value, management: &ManagementClient) -> Result<ConnectionInfo> {
    let servers = match management.api::<Server>().list().await {
        Ok(servers) => servers,
        // Project users cannot list servers. They get only the context of the address that they logged in to.
        Err(error) if error.kind() == ErrorClass::Denied => Vec::new(),
        Err(error) => return Err(error),
    };
    Ok(ConnectionInfo {
        server: login.server.clone(),
        ca: login.ca.clone(),
        insecure: login.insecure,
        credentials,
        regions: regions(&servers),
    })
}

/// Returns one gateway per region: that of the server with the lowest ID.
fn regions(servers: &[Served<Server>]) -> Vec<(String, String)> {
    let mut sorted = Vec::from_iter(servers);
    sorted.sort_by_key(|server| server.spec.id);
    let mut regions: Vec<(String, String)> = Vec::new();
    for server in sorted {
        let (region, gateway) = (&server.spec.region, &server.spec.gateway);
        let seen = regions.iter().any(|(name, _)| name == region);
        if !seen && !region.is_empty() && crate::client::BaseUrl::parse(gateway).is_ok() {
            regions.push((region.to_owned(), gateway.trim_end_matches('/').to_owned()));
        }
    }
    regions
}

/// Runs `hanse disconnect`.
pub(crate) async fn disconnect(app: &App, kubeconfig: Option<&Path>) -> Result<()> {
    let store = KubeconfigStore::find(kubeconfig, &app.clock)?;
    let changes = store
        .change(|config| Changes {
            current: entries::disconnect_target(config),
            ..Changes::default()
        })
        .await?;
    match changes.current.as_deref() {
        None => {
            let config = store.load()?;
            let current = edit::current(&config).unwrap_or("none");
            app.output.note(&format!(
                "nothing to do: the current context ({current}) was not created by hanse"
            ));
        }
        Some("") => app
            .output
            .note("disconnected; there is no previous context, so the current context is now unset"),
        Some(context) => app.output.note(&format!("switched back to context {context}")),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::decoded;

    #[test]
    fn one_gateway_per_region() {
        let server =
            |id: u64, region: &str, gateway: &str| json!({"spec": {"id": id, "region": region, "gateway": gateway}});
        let servers = [
            server(4, "eu", "https://127.0.1.2:8443"),
            server(1, "eu", "https://127.0.1.1:8443"),
            server(2, "us", "https://127.0.2.1:8443/"),
            server(3, "ap", ""),
            server(5, "", "https://x"),
        ];
        let expected = [("eu", "https://127.0.1.1:8443"), ("us", "https://127.0.2.1:8443")];
        assert_eq!(
            regions(&servers.map(decoded)),
            expected.map(|(r, g)| (r.to_owned(), g.to_owned()))
        );
    }
}
