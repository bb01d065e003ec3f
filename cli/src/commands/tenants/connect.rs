//! `hanse connect` and `hanse disconnect`: manage contexts in the user's kubeconfig.

use crate::app::App;
use crate::client::{BaseUrl, ManagementClient};
use crate::commands::access::token::issue_token;
use crate::commands::access::user::password::caller;
use crate::flags::{self, KubeconfigArgs, ProjectArgs, TimeoutArgs};
use crate::kubeconfig::store::KubeconfigStore;
use crate::kubeconfig::{Changes, ConnectionInfo, ContextTarget, edit, entries};
use crate::logins::{CONFIG_ENV_VAR, Login};
use crate::output::progress::Step;
use crate::tenant::{self, Instance};
use clap::Args;
use hanse_api::fleet::{Cluster, Routes};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_local::error::{Error, ErrorClass, Result};
use serde::Deserialize;
use serde_json::{Value, json};
use std::path::Path;
use std::time::Duration;

/// Lifetime of the token in a cluster's context, which is the server's maximum. The token also ends with the login.
const CONTEXT_TOKEN_TTL: Duration = Duration::from_secs(365 * 24 * 3600);

/// Options of `connect`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ConnectArgs {
    /// Name of the tenant cluster
    #[arg(value_name = flags::TENANT, value_parser = flags::parse_name, group = flags::IN_PROJECT)]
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
    /// Print a kubeconfig for the tenant cluster's own host name, to which you add a client certificate or a token
    #[arg(long, conflicts_with_all = ["management", "cluster", "no_switch", "no_key", "kubeconfig"])]
    pub(crate) direct: bool,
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
        let instance = Instance::tenant(&management, project, name);
        let mut vci = instance.require().await?;
        if vci.status.is_asleep() {
            tenant::require_not_terminating(&vci)?;
            let message = vci.status.message.as_str();
            app.output.note(&format!("{name} is asleep: {message}"));
        } else if let Some(standby) = serving_standby(&vci) {
            let note = format!("the host of {name} is not ready; its standby on cluster {standby} answers");
            app.output.note(&note);
        } else if tenant::phase(&vci) != "Ready" {
            let mut step = Step::start(app.output, &app.clock, &format!("tenant cluster {name}"));
            instance.wait_ready(&mut step, args.timeout.timeout).await?;
            step.done("ready");
            vci = instance.require().await?;
        }

        if args.direct {
            let kubeconfig = direct_kubeconfig(&management, name, &vci.status.direct_url).await?;
            return app.output.print(&kubeconfig);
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

/// The response of `/ca-bundle`.
#[derive(Deserialize)]
struct CaBundle {
    certificates: String,
}

/// Returns a kubeconfig with the `url` of a tenant cluster's host name and the installation's CAs, but no credentials.
async fn direct_kubeconfig(management: &ManagementClient, name: &str, url: &str) -> Result<String> {
    if url.is_empty() {
        return Err(
            Error::failed(format!("tenant cluster {name} has no host name")).with_hint(
                "set controlPlane.hostName.enabled in its vcluster.yaml; the servers also need gateway.tenant_domain",
            ),
        );
    }

    // The login may trust a public or a corporate CA instead.
    let bundle: CaBundle = management.fetch("/ca-bundle").await?;
    edit::apply("", &entries::direct(name, url, &bundle.certificates))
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
        json!({ "token": issue_token(app, target, CONTEXT_TOKEN_TTL).await?.token })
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
    let gateways = match caller(management).await {
        Ok(status) => status.region_gateways,
        // A key that is restricted to tenant clusters gets only the context of the address of its login.
        Err(error) if matches!(error.kind(), ErrorClass::Denied | ErrorClass::NotFound) => Default::default(),
        Err(error) => return Err(error),
    };
    let usable = |(region, gateway): (String, String)| Some((region, BaseUrl::parse(&gateway).ok()?.to_string()));
    Ok(ConnectionInfo {
        server: login.server.clone(),
        ca: login.ca.clone(),
        insecure: login.insecure,
        credentials,
        regions: gateways.into_iter().filter_map(usable).collect(),
    })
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

/// Returns the cluster of the standby, if it answers for a host that is not ready.
fn serving_standby(vci: &VirtualClusterInstance) -> Option<String> {
    let standby = Routes::of(&vci.status.placement).ready_standby;
    standby.filter(|_| tenant::phase(vci) == "Pending")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::decoded;

    #[test]
    fn only_a_ready_standby_answers_for_a_pending_host() {
        for (phase, is_ready, expected) in [
            ("Pending", true, Some("us")),
            ("Pending", false, None),
            ("Ready", true, None),
            ("Failed", true, None),
        ] {
            let placement = json!({ "cluster": "eu", "standby": { "cluster": "us", "ready": is_ready } });
            let vci: VirtualClusterInstance = decoded(json!({ "status": { "phase": phase, "placement": placement } }));
            assert_eq!(serving_standby(&vci).as_deref(), expected, "{phase}, ready: {is_ready}");
        }
    }
}
