//! `hanse logs`: prints the control plane logs of a tenant cluster.

use super::tenant;
use crate::app::App;
use crate::args::LogsArgs;
use crate::client::http::HttpRequest;
use crate::client::management::{path, status_error};
use crate::error::Result;
use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES;
use hanse_api::name::project_namespace;

/// Runs `hanse logs`.
pub(crate) async fn logs(app: &App, args: &LogsArgs) -> Result<()> {
    let (management, project) = (app.management()?, &args.project.project);
    // If the tenant cluster does not exist, this error lists the ones that do.
    tenant::require(&management, project, &args.name).await?;
    let namespace = project_namespace(project);
    let object = path(&VIRTUAL_CLUSTER_INSTANCES, Some(&namespace), Some(&args.name));
    let (container, lines, follow) = (&args.component, args.tail, args.follow);
    let request = HttpRequest::get(format!(
        "{object}/log?container={container}&tailLines={lines}&follow={follow}"
    ));
    let mut print = |chunk: &[u8]| app.output.write_bytes(chunk);
    match management.http().download(&request, None, &mut print).await? {
        None => Ok(()),
        Some(reply) => Err(status_error(&management.http().base().to_string(), &reply)),
    }
}
