//! `hanse token`: prints a one-hour token for one cluster. It is also kubectl's exec credential plugin after
//! `connect --no-key`.

use crate::app::App;
use crate::client::management::path;
use crate::client::{ManagementClient, Reply};
use crate::flags::{self, ProjectArgs};
use crate::kubeconfig::ContextTarget;
use crate::tenant::Instance;
use clap::Args;
use hanse_api::Timestamp;
use hanse_api::fleet::Cluster;
use hanse_api::kinds::SCOPED_TOKENS;
use hanse_api::requests::ScopedTokenStatus;
use hanse_local::error::{Error, Result};
use serde_json::{Value, json};
use std::time::Duration;

/// Environment variable in which kubectl passes the target cluster (`provideClusterInfo`).
const EXEC_INFO_ENV_VAR: &str = "KUBERNETES_EXEC_INFO";

/// Lifetime of the tokens that this command prints.
const TOKEN_TTL: Duration = Duration::from_secs(3600);

/// Options of `token`.
#[derive(Clone, Debug, Args)]
pub(crate) struct TokenArgs {
    /// Name of the tenant cluster [default: the cluster requested by kubectl]
    #[arg(value_name = flags::TENANT, value_parser = flags::parse_name, group = flags::IN_PROJECT)]
    pub(crate) name: Option<String>,
    #[command(flatten)]
    pub(crate) project: ProjectArgs,
    /// Print a token for this connected cluster instead
    #[arg(long, value_name = "NAME", conflicts_with_all = ["name", "project"])]
    pub(crate) cluster: Option<String>,
}

/// Prints a token for the selected cluster. Without one, it acts as kubectl's credential plugin and prints an
/// `ExecCredential`.
pub(crate) async fn token(app: &App, args: &TokenArgs) -> Result<()> {
    let target = ContextTarget::from_args(&args.project.project, args.name.as_deref(), args.cluster.as_deref());
    if let Some(target) = target {
        require_target(app, &target).await?;
        let issued = issue_token(app, &target, TOKEN_TTL).await?;
        return app.output.line(&issued.token);
    }

    let exec_info = std::env::var(EXEC_INFO_ENV_VAR).map_err(|_| {
        Error::usage("no cluster specified")
            .with_hint("specify a tenant cluster, or a connected cluster with --cluster; only kubectl may omit it")
    })?;
    let target = target_from_exec_info(&exec_info).ok_or_else(|| {
        Error::usage(format!(
            "{EXEC_INFO_ENV_VAR} does not refer to a cluster of a Hanse installation"
        ))
    })?;

    let IssuedToken { token, expires } = issue_token(app, &target, TOKEN_TTL).await?;
    let credential = json!({
        "apiVersion": "client.authentication.k8s.io/v1", "kind": "ExecCredential",
        "status": { "token": token, "expirationTimestamp": expires },
    });
    app.output.line(&credential.to_string())
}

/// Checks that the cluster exists, because a token for a mistyped name would be silently useless.
async fn require_target(app: &App, target: &ContextTarget) -> Result<()> {
    let management = app.management()?;
    match target {
        ContextTarget::Tenant { project, name } => {
            Instance::tenant(&management, project, name).require().await.map(|_| ())
        }
        ContextTarget::Cluster { name } => management.api::<Cluster>().require_exists(name).await,
        ContextTarget::Space { .. } | ContextTarget::Management => Ok(()),
    }
}

/// A bearer token for the Kubernetes API of one cluster.
pub(crate) struct IssuedToken {
    pub(crate) token: String,
    /// Expiry time, or `None` if the token is the login's access key.
    expires: Option<Timestamp>,
}

/// Returns a token for the Kubernetes API of one cluster. It ends with the login's access key, or after `ttl`.
///
/// No scoped token covers the whole management API, so the access key itself is returned for it. That still keeps the
/// key out of the kubeconfig.
pub(crate) async fn issue_token(app: &App, target: &ContextTarget, ttl: Duration) -> Result<IssuedToken> {
    let login = app.login()?;
    let scope = match target {
        ContextTarget::Tenant { project, name } => {
            json!({ "virtualClusters": [{ "project": project, "virtualCluster": name }], "proxyOnly": true })
        }
        ContextTarget::Space { project, name, .. } => {
            json!({ "spaces": [{ "project": project, "space": name }], "proxyOnly": true })
        }
        ContextTarget::Cluster { name } => json!({ "clusters": [{ "cluster": name }], "proxyOnly": true }),
        ContextTarget::Management => {
            return Ok(IssuedToken {
                token: login.access_key,
                expires: None,
            });
        }
    };

    let management = ManagementClient::new(app.http(&login)?);
    let body = json!({ "spec": { "scope": scope, "expirationSeconds": ttl.as_secs() } });
    let Reply::<ScopedTokenStatus> { status } = management.call(path(&SCOPED_TOKENS, None, None), &body).await?;
    Ok(IssuedToken {
        token: status.token,
        expires: Some(status.expiration_timestamp),
    })
}

/// Determines the target from the server URL in kubectl's exec info.
fn target_from_exec_info(info: &str) -> Option<ContextTarget> {
    let info: Value = serde_json::from_str(info).ok()?;
    let server = info.pointer("/spec/cluster/server")?.as_str()?;
    let (_, path) = server.split_once("/kubernetes/")?;
    let owned = |text: &str| text.to_owned();
    match path.trim_end_matches('/').split('/').collect::<Vec<_>>().as_slice() {
        ["project", project, "virtualcluster", name] => Some(ContextTarget::Tenant {
            project: owned(project),
            name: owned(name),
        }),
        ["project", project, "space", name] => Some(ContextTarget::Space {
            project: owned(project),
            name: owned(name),
            namespace: String::new(),
        }),
        ["cluster", name] => Some(ContextTarget::Cluster { name: owned(name) }),
        ["management"] => Some(ContextTarget::Management),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_is_parsed_from_exec_info() {
        let target_of = |server: &str| {
            let info = json!({ "kind": "ExecCredential", "spec": { "cluster": { "server": server } } });
            target_from_exec_info(&info.to_string())
        };
        for target in [
            ContextTarget::Tenant {
                project: "shop".into(),
                name: "web".into(),
            },
            ContextTarget::Cluster { name: "eu".into() },
            ContextTarget::Management,
        ] {
            assert_eq!(target_of(&format!("https://h:8443{}", target.path())), Some(target));
        }
        for other in [
            "https://h:6443",
            "https://h/kubernetes/project/shop",
            "https://h/kubernetes/",
        ] {
            assert_eq!(target_of(other), None, "{other}");
        }
        assert_eq!(target_from_exec_info("{}"), None);
    }
}
