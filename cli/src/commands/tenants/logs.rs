//! `hanse logs`: prints the control plane logs of a tenant cluster.

use crate::app::App;
use crate::client::http::HttpRequest;
use crate::client::management::status_error;
use crate::flags::{self, ProjectArgs};
use crate::tenant::Instance;
use clap::Args;
use hanse_local::error::Result;

/// Options of `logs`.
#[derive(Clone, Debug, Args)]
pub(crate) struct LogsArgs {
    /// Name of the tenant cluster
    #[arg(value_name = flags::TENANT, value_parser = flags::parse_name)]
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) project: ProjectArgs,
    /// Control plane component to show logs for, or the API server's audit log
    #[arg(long, value_name = "NAME", default_value = "kube-apiserver")]
    #[arg(value_parser = ["kube-apiserver", "kube-controller-manager", "kube-scheduler", "kwok", "audit"])]
    pub(crate) component: String,
    /// Number of recent lines to show
    #[arg(long, value_name = "N", default_value_t = 100)]
    pub(crate) tail: u64,
    /// Stream new log lines
    #[arg(short, long)]
    pub(crate) follow: bool,
}

/// Runs `hanse logs`.
pub(crate) async fn logs(app: &App, args: &LogsArgs) -> Result<()> {
    let management = app.management()?;
    let project = &args.project.project;
    // If the tenant cluster does not exist, this error lists the ones that do.
    let instance = Instance::tenant(&management, project, &args.name);
    instance.require().await?;

    let object = instance.path();
    let container = &args.component;
    let lines = args.tail;
    let follow = args.follow;
    let request = HttpRequest::get(format!(
        "{object}/log?container={container}&tailLines={lines}&follow={follow}"
    ));

    let mut print = |chunk: &[u8]| app.output.write_bytes(chunk);
    match management.http().download(&request, None, &mut print).await? {
        None => Ok(()),
        Some(reply) => Err(status_error(&management.http().base().to_string(), &reply)),
    }
}
