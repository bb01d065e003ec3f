//! `hanse agent list`, `token` and `revoke`: management of the agents of connected clusters.

use super::people::require_exists;
use super::{print_document, status, tenant};
use crate::agent_args::{AgentCommand, AgentTokenCommand};
use crate::app::App;
use crate::client::management::path as api_path;
use crate::error::Result;
use crate::output::Format;
use hanse_api::kinds::{CLUSTERS, SERVERS, VIRTUAL_CLUSTER_INSTANCES};
use serde_json::{Value, json};
use std::time::Duration;

/// Runs an `agent` subcommand.
pub(crate) async fn agent(app: &App, command: &AgentCommand) -> Result<()> {
    match command {
        AgentCommand::List(output) => list(app, output.output).await,
        AgentCommand::Token {
            command: AgentTokenCommand::Create { cluster, ttl, output },
        } => token(app, cluster, *ttl, output.output).await,
        AgentCommand::Revoke { cluster } => revoke(app, cluster).await,
    }
}

async fn list(app: &App, format: Format) -> Result<()> {
    let management = app.management()?;
    let (clusters, servers, tenants): (Vec<Value>, Vec<Value>, Vec<Value>) = futures::try_join!(
        management.list(&CLUSTERS, None),
        management.list(&SERVERS, None),
        management.list(&VIRTUAL_CLUSTER_INSTANCES, None),
    )?;
    if print_document(&app.output, format, &clusters)? {
        return Ok(());
    }
    let table = status::agents(&clusters, &servers, &tenants, format == Format::Wide);
    app.output.print(&format!(
        "{}{}",
        table.render(app.output.out),
        status::revoked_messages(&clusters)
    ))
}

/// Creates an enrolment token. Only the token goes to standard output, so that it can be redirected to a file.
async fn token(app: &App, cluster: &str, ttl: Option<Duration>, format: Format) -> Result<()> {
    let management = app.management()?;
    require_exists(&management, &CLUSTERS, "cluster", cluster).await?;
    let mut body = json!({ "spec": {} });
    if let Some(lifetime) = ttl {
        body["spec"]["ttlSeconds"] = lifetime.as_secs().into();
    }
    let path = format!("{}/enrolmenttoken", api_path(&CLUSTERS, None, Some(cluster)));
    let created: Value = management.parse(&management.post(path, &body).await?)?;
    if print_document(&app.output, format, &created)? {
        return Ok(());
    }
    app.output.note(&format!(
        "enrolment token for one agent of cluster {cluster}, valid until {}. It is shown only once: save it with \
         mode 0600 in the file that the agent's enrolment_token_file names",
        tenant::text(&created, "/status/expires")
    ));
    app.output.line(tenant::text(&created, "/status/token"))
}

async fn revoke(app: &App, cluster: &str) -> Result<()> {
    let management = app.management()?;
    require_exists(&management, &CLUSTERS, "cluster", cluster).await?;
    let path = format!("{}/agentrevocation", api_path(&CLUSTERS, None, Some(cluster)));
    management.post(path, &json!({})).await?;
    app.output.note(&format!(
        "the cluster's tenant processes keep running, but have no store until a new agent enrols: `hanse agent \
         token create --cluster {cluster}`"
    ));
    app.output.line(&format!("the agent of {cluster} is revoked"))
}
