//! `hanse secret`: shows the secrets of a project, and sets the sources that they follow.

use crate::app::App;
use crate::client::{Api, ManagementClient, Served};
use crate::flags::{self, OutputArgs, ProjectArgs, TimeoutArgs};
use crate::output::Format;
use crate::output::progress::Step;
use crate::output::table::{Table, sanitize};
use crate::wait::{Progress, Wait};
use clap::{Args, Subcommand};
use hanse_api::Conditions;
use hanse_api::access::secret_source::{CONDITION_SYNCED, Source};
use hanse_api::access::vault::{KvVersion, VaultPath};
use hanse_api::access::{ProjectSecret, SecretSpec};
use hanse_api::kinds::PROJECT_SECRETS;
use hanse_api::name::{project_namespace, project_of_namespace};
use hanse_local::error::{Error, Result};

/// The subcommands of `secret`.
#[derive(Debug, Subcommand)]
pub(crate) enum SecretCommand {
    /// List secrets with their keys and sources; JSON and YAML include the values
    #[command(visible_alias = "ls")]
    List {
        #[command(flatten)]
        project: ProjectArgs,
        /// List the secrets of all projects
        #[arg(short = 'A', long, conflicts_with = "project")]
        all_projects: bool,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Show a secret's keys and source; JSON and YAML include the values
    Get {
        #[command(flatten)]
        secret: SecretArgs,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Take a secret's values from a source from now on, and create the secret if necessary
    Follow(FollowArgs),
    /// Stop following a source, and keep the current values
    Unfollow(SecretArgs),
}

/// The name of a secret, and its project.
#[derive(Debug, Args)]
pub(crate) struct SecretArgs {
    /// Name of the project secret
    #[arg(value_name = flags::NAME, value_parser = flags::parse_valid_name)]
    name: String,
    #[command(flatten)]
    project: ProjectArgs,
}

/// Arguments of `secret follow`.
#[derive(Debug, Args)]
pub(crate) struct FollowArgs {
    #[command(flatten)]
    secret: SecretArgs,
    /// Name of a shared secret that is granted to the project
    #[arg(long, value_name = "SECRET", conflicts_with_all = ["vault", "mount", "kv1"])]
    shared: Option<String>,
    /// Path of a secret in the project's Vault, below its mount
    #[arg(long, value_name = "PATH", required_unless_present = "shared")]
    vault: Option<String>,
    /// Path at which the KV engine is mounted in Vault
    #[arg(long, value_name = "PATH", default_value = "secret")]
    mount: String,
    /// Read from version 1 of the KV engine instead of version 2
    #[arg(long)]
    kv1: bool,
    #[command(flatten)]
    wait: TimeoutArgs,
}

impl SecretArgs {
    fn api(&self, management: &ManagementClient) -> Api<ProjectSecret> {
        management.api::<ProjectSecret>().project(&self.project.project)
    }
}

impl FollowArgs {
    fn source(&self) -> Source {
        if let Some(name) = &self.shared {
            return Source::Shared(name.clone());
        }
        Source::Vault(VaultPath {
            version: if self.kv1 { KvVersion::V1 } else { KvVersion::V2 },
            mount: self.mount.clone(),
            path: self.vault.clone().unwrap_or_default(),
        })
    }
}

/// Runs a subcommand of `secret`.
pub(crate) async fn run(app: &App, command: &SecretCommand) -> Result<()> {
    let management = &app.management()?;
    match command {
        SecretCommand::List {
            project,
            all_projects,
            output,
        } => {
            let namespace = (!all_projects).then(|| project_namespace(&project.project));
            let secrets = management
                .api::<ProjectSecret>()
                .within(namespace.as_deref())
                .list()
                .await?;
            print(app, &secrets, output.output)
        }
        SecretCommand::Get { secret, output } => {
            let found = secret.api(management).require(&secret.name).await?;
            if app.output.print_document(output.output, &found)? {
                return Ok(());
            }
            print(app, &[found], output.output)
        }
        SecretCommand::Follow(args) => follow(app, management, args).await,
        SecretCommand::Unfollow(args) => {
            let name = &args.name;
            let secrets = args.api(management);
            secrets
                .update_with(name, |secret| Source::remove_from(&mut secret.metadata))
                .await?;
            app.output
                .line(&format!("secret {name} follows no source, and keeps its values"))
        }
    }
}

async fn follow(app: &App, management: &ManagementClient, args: &FollowArgs) -> Result<()> {
    let name = &args.secret.name;
    let source = args.source();
    let secrets = args.secret.api(management);

    let mut new = Box::new(ProjectSecret::new(&PROJECT_SECRETS, "", name, SecretSpec::default()));
    source.write_to(&mut new.metadata);
    if !secrets.ensure(name, &new).await? {
        secrets
            .update_with(name, |secret| source.write_to(&mut secret.metadata))
            .await?;
    }

    let mut step = Step::start(app.output, &app.clock, &format!("reading {source}"));
    let condition = Wait::new(&mut step, args.wait.timeout, |_, _| {
        "no server has read the source yet".to_owned()
    })
    .hint("check the servers with `hanse status`")
    .wait_for(secrets, name, async |found| {
        let secret = found.ok_or_else(|| Error::not_found(format!("secret {name} was deleted")))?;
        Ok(match secret.status.conditions.find(CONDITION_SYNCED) {
            Some(condition) => Progress::Done(condition.clone()),
            None => Progress::Waiting(String::new()),
        })
    })
    .await?;

    if !condition.is_true() {
        let message = format!("secret {name} is not synced: {}", sanitize(condition.message));
        return Err(Error::failed(message).with_hint("it keeps the source, and gets its values once this is resolved"));
    }
    step.done(&format!("secret {name} follows {source}"));
    Ok(())
}

fn print(app: &App, secrets: &[Served<ProjectSecret>], format: Format) -> Result<()> {
    let mut table = Table::new(&["NAME", "PROJECT", "KEYS", "SOURCE", "STATUS"]);
    for secret in secrets {
        let source = Source::of(&secret.metadata);
        let status = match secret.status.conditions.find(CONDITION_SYNCED) {
            Some(condition) if condition.is_true() => "Synced".to_owned(),
            Some(condition) => format!("{}: {}", condition.reason, condition.message),
            None if source.is_some() => "Pending".to_owned(),
            None => String::new(),
        };

        table.row(vec![
            secret.metadata.name.clone(),
            project_of_namespace(secret.namespace()).unwrap_or_default().to_owned(),
            Vec::from_iter(secret.spec.data.keys().map(String::as_str)).join(","),
            source.map(|source| source.to_string()).unwrap_or_default(),
            status,
        ]);
    }

    let table = table.or_note("no secrets found");
    app.output.list(format, &secrets, &table)
}
