//! `hanse tenant`: the commands for tenant clusters. The everyday ones also work without the noun.

use super::{
    adopt, availability, connect, create, credentials, delete, list, logs, move_tenant, revoke_credentials, share,
    sleep, unblock, undelete, update, upgrade,
};
use crate::app::App;
use crate::commands::access::token;
use crate::commands::block_on;
use crate::flags::KubeconfigArgs;
use clap::Subcommand;
use hanse_api::tenants::InstanceKind;
use hanse_local::error::Result;

/// The subcommands of `tenant`.
#[derive(Debug, Subcommand)]
pub(crate) enum TenantCommand {
    #[command(flatten)]
    Everyday(TenantVerb),
    /// Take over a vCluster that helm has installed, without restarting it (administrators of its cluster only)
    ///
    /// It keeps its release, values, CA, version and volumes, and stays on its cluster. Deleting the tenant cluster
    /// releases the vCluster, which keeps running.
    Adopt(adopt::AdoptArgs),
    /// Show whether a tenant cluster was up: its availability in each month, and its outages with their causes
    ///
    /// Sleep, and time in which no server could observe it, count as neither up nor down. This does not wake it.
    Availability(credentials::ShowArgs),
    /// List the Kubernetes versions that a project's tenant clusters can run
    Versions(upgrade::VersionsArgs),
    /// Delete an admission policy or a webhook configuration that keeps a tenant cluster from starting
    Unblock(unblock::UnblockArgs),
    /// Revoke all service account tokens and client certificates that a tenant cluster has issued
    ///
    /// The gateway rejects them from now on, and never again accepts the tokens that are stored in Secrets. Pods,
    /// nodes, logins and access keys are not affected.
    RevokeCredentials(revoke_credentials::RevokeArgs),
    /// Show the age of a tenant cluster's CA and signing key, and the progress of their rotation
    Credentials(credentials::ShowArgs),
    /// Replace the CA, the service account signing key and the encryption key of a tenant cluster
    ///
    /// Workloads keep running, and access keys keep working. Watches have to reconnect, and the kubelets of private
    /// nodes are restarted once. Service account tokens and client certificates that are used outside the cluster stop
    /// working.
    RotateCredentials(credentials::RotateArgs),
}

/// The subcommands of `tenant` that are also top-level commands.
#[derive(Debug, Subcommand)]
pub(crate) enum TenantVerb {
    /// Create a tenant cluster, and wait until it is ready
    Create(Box<create::CreateArgs>),
    /// List tenant clusters
    #[command(visible_alias = "ls")]
    List(list::ListArgs),
    /// Show a tenant cluster and its conditions
    Get(list::GetArgs),
    /// Add a kubeconfig context for a tenant cluster, and switch to it
    Connect(connect::ConnectArgs),
    /// Switch back to the last context that Hanse did not create
    Disconnect(KubeconfigArgs),
    /// Change the template, parameters or settings of a tenant cluster
    Update(Box<update::UpdateArgs>),
    /// Move a tenant cluster to a newer version of Kubernetes or vCluster
    ///
    /// The new API server starts beside the old one, and receives requests only once it is ready. If it does not become
    /// ready, the old one keeps serving and the command fails. Minor versions cannot be skipped or downgraded.
    Upgrade(upgrade::UpgradeArgs),
    /// Stop tenant clusters and keep their objects; the next request wakes them
    Sleep(sleep::SleepArgs),
    /// Wake tenant clusters, and wait until they are ready
    Wake(sleep::WakeArgs),
    /// Show or set when a tenant cluster sleeps and wakes by itself
    AutoSleep(sleep::AutoSleepArgs),
    /// Show or change who else may use a tenant cluster
    Share(share::ShareArgs),
    /// Move a tenant cluster to another host, or its objects to other servers
    ///
    /// Its objects, certificates and kubeconfigs stay the same. It keeps serving while an API server starts on the new
    /// host, and then watches and exec sessions have to reconnect. A vCluster restarts instead, and requests wait.
    Move(move_tenant::MoveArgs),
    /// Print the control plane logs of a tenant cluster
    Logs(logs::LogsArgs),
    /// Print a one-hour token for a cluster
    ///
    /// It is for scripts, and kubectl runs this command after `hanse connect --no-key`.
    Token(token::TokenArgs),
    /// Delete tenant clusters
    Delete(delete::DeleteArgs),
    /// Undo the deletion of a tenant cluster, by default within 24 hours
    Undelete(undelete::UndeleteArgs),
}

/// Runs a subcommand of `tenant`.
pub(crate) fn run(app: &App, command: TenantCommand) -> Result<()> {
    let verb = match command {
        TenantCommand::Everyday(verb) => verb,
        TenantCommand::Adopt(args) => return block_on(adopt::adopt(app, InstanceKind::Tenant, &args, None)),
        TenantCommand::Availability(args) => return block_on(availability::show(app, &args)),
        TenantCommand::Versions(args) => return block_on(upgrade::versions(app, &args)),
        TenantCommand::Unblock(args) => return block_on(unblock::run(app, &args)),
        TenantCommand::RevokeCredentials(args) => return block_on(revoke_credentials::run(app, &args)),
        TenantCommand::Credentials(args) => return block_on(credentials::show(app, &args)),
        TenantCommand::RotateCredentials(args) => return block_on(credentials::rotate(app, &args)),
    };
    match verb {
        TenantVerb::Create(args) => block_on(create::create(app, *args)),
        TenantVerb::List(args) => block_on(list::list(app, &args)),
        TenantVerb::Get(args) => block_on(list::get(app, &args)),
        TenantVerb::Connect(args) => block_on(connect::connect(app, &args)),
        TenantVerb::Disconnect(kubeconfig) => block_on(connect::disconnect(app, kubeconfig.path())),
        TenantVerb::Update(args) => block_on(update::update(app, &args)),
        TenantVerb::Upgrade(args) => block_on(upgrade::upgrade(app, &args)),
        TenantVerb::Sleep(args) => block_on(sleep::sleep(app, &args)),
        TenantVerb::Wake(args) => block_on(sleep::wake(app, &args)),
        TenantVerb::AutoSleep(args) => block_on(sleep::auto_sleep(app, &args)),
        TenantVerb::Share(args) => block_on(share::share(app, &args)),
        TenantVerb::Move(args) => block_on(move_tenant::move_tenant(app, &args)),
        TenantVerb::Logs(args) => block_on(logs::logs(app, &args)),
        TenantVerb::Token(args) => block_on(token::token(app, &args)),
        TenantVerb::Delete(args) => block_on(delete::delete(app, &args)),
        TenantVerb::Undelete(args) => block_on(undelete::undelete(app, &args)),
    }
}
