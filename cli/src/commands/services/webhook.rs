//! `hanse webhook`: manages the receivers of lifecycle events.

use crate::app::App;
use crate::client::{Api, ManagementClient, Served};
use crate::confirm::ConfirmArgs;
use crate::flags::{self, OutputArgs, ProjectArgs};
use crate::output::progress::Step;
use crate::output::table::{Table, sanitize};
use crate::output::{Format, secret};
use crate::wait::{Progress, Wait};
use clap::builder::PossibleValuesParser;
use clap::{Args, Subcommand};
use hanse_api::commands::Test;
use hanse_api::kinds::{PLATFORM_NAMESPACE, WEBHOOKS};
use hanse_api::name::{project_namespace, project_of_namespace};
use hanse_api::services::webhook::{SigningSecret, Webhook, WebhookEventType, WebhookSpec};
use hanse_local::error::{Error, Result};
use hanse_local::files;
use hanse_net::http_client::Url;
use std::path::PathBuf;
use std::time::Duration;

/// Time to wait for the result of a test. It covers a request that is already in flight, and a change of coordinator.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The subcommands of `webhook`.
#[derive(Debug, Subcommand)]
pub(crate) enum WebhookCommand {
    /// Create a webhook, and print its signing secret
    Create(CreateArgs),
    /// List webhooks and the state of their deliveries
    #[command(visible_alias = "ls")]
    List {
        #[command(flatten)]
        scope: ScopeArgs,
        /// List the webhooks of all projects and of the platform
        #[arg(short = 'A', long, conflicts_with_all = ["project", "platform"])]
        all_projects: bool,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Show a webhook and the state of its deliveries
    Get {
        #[command(flatten)]
        webhook: WebhookArgs,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Delete a webhook and its pending events
    Delete {
        #[command(flatten)]
        webhook: WebhookArgs,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
    /// Send a test event; if it arrives, pending events are retried at once
    Test(WebhookArgs),
}

/// The project of a webhook, or the platform.
#[derive(Debug, Args)]
pub(crate) struct ScopeArgs {
    #[command(flatten)]
    project: ProjectArgs,
    /// Select the platform's webhooks, which receive the events of all projects
    #[arg(long, conflicts_with = "project")]
    platform: bool,
}

/// The name and the scope of a webhook.
#[derive(Debug, Args)]
pub(crate) struct WebhookArgs {
    /// Name of the webhook
    #[arg(value_name = flags::NAME, value_parser = flags::parse_valid_name)]
    name: String,
    #[command(flatten)]
    scope: ScopeArgs,
}

/// Arguments of `webhook create`.
#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    #[command(flatten)]
    webhook: WebhookArgs,
    /// HTTPS URL of the receiver
    #[arg(long)]
    url: String,
    /// Comma-separated types of events to send [default: all]
    #[arg(long, value_delimiter = ',', value_name = "TYPES")]
    #[arg(value_parser = PossibleValuesParser::new(WebhookEventType::ALL.map(WebhookEventType::as_str)))]
    events: Vec<String>,
    /// Read the signing secret from a file instead of generating it
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,
    /// CA certificates of the receiver, in PEM [default: the servers' system trust store]
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
}

impl ScopeArgs {
    fn namespace(&self) -> String {
        if self.platform {
            PLATFORM_NAMESPACE.to_owned()
        } else {
            project_namespace(&self.project.project)
        }
    }

    fn flag(&self) -> String {
        if self.platform {
            "--platform".to_owned()
        } else {
            format!("--project {}", self.project.project)
        }
    }
}

impl WebhookArgs {
    fn not_found(&self) -> Error {
        Error::not_found(format!("webhook {} not found", self.name)).with_hint(
            "`hanse webhook list --all-projects` shows the webhooks; select one with --project or --platform",
        )
    }

    fn api(&self, management: &ManagementClient) -> Api<Webhook> {
        management.api().within(Some(&self.scope.namespace()))
    }
}

/// Runs a subcommand of `webhook`.
pub(crate) async fn run(app: &App, command: &WebhookCommand) -> Result<()> {
    let management = &app.management()?;
    match command {
        WebhookCommand::Create(args) => create(app, management, args).await,
        WebhookCommand::List {
            scope,
            all_projects,
            output,
        } => {
            let namespace = (!all_projects).then(|| scope.namespace());
            let webhooks = management.api::<Webhook>().within(namespace.as_deref()).list().await?;
            print(app, &webhooks, output.output)
        }
        WebhookCommand::Get { webhook, output } => {
            let found = webhook.api(management).get(&webhook.name).await?;
            let found = found.ok_or_else(|| webhook.not_found())?;
            if app.output.print_document(output.output, &found)? {
                return Ok(());
            }
            print(app, &[found], output.output)
        }
        WebhookCommand::Delete { webhook: args, confirm } => {
            let warning = format!("this deletes webhook {} with its secret and pending events", args.name);
            confirm.ask(app, &warning, "webhook", &args.name)?;
            let deleted = args.api(management).delete(&args.name).await?;
            deleted.ok_or_else(|| args.not_found())?;
            app.output.line(&format!("webhook {} deleted", args.name))
        }
        WebhookCommand::Test(args) => test(app, management, args).await,
    }
}

async fn create(app: &App, management: &ManagementClient, args: &CreateArgs) -> Result<()> {
    let WebhookArgs { name, scope } = &args.webhook;
    let secret = if let Some(path) = &args.secret_file {
        SigningSecret(secret::from_file("the signing secret", path)?.trim().to_owned())
    } else {
        let mut key = [0; 32];
        app.rng.fill(&mut key);
        SigningSecret::from_key(&key)
    };

    let is_selected = |kind: &WebhookEventType| args.events.iter().any(|name| name == kind.as_str());
    let ca = args.ca_file.as_deref().map(files::read_required).transpose()?;
    let spec = WebhookSpec {
        url: args.url.clone(),
        events: WebhookEventType::ALL.into_iter().filter(is_selected).collect(),
        secret,
        ca_certificates: ca.unwrap_or_default(),
    };
    let object = Webhook::new(&WEBHOOKS, "", name, spec);
    args.webhook.api(management).create(&object).await?;

    let flag = scope.flag();
    app.output.note(&format!(
        "webhook {name} created; try it with `hanse webhook test {name} {flag}`"
    ));
    if args.secret_file.is_some() {
        return Ok(());
    }
    app.output
        .note("give the signing secret to the receiver; it is shown only once");
    let SigningSecret(secret) = &object.spec.secret;
    app.output.line(secret)
}

fn print(app: &App, webhooks: &[Served<Webhook>], format: Format) -> Result<()> {
    let mut table = Table::new(&[
        "NAME",
        "PROJECT",
        "RECEIVER",
        "EVENTS",
        "DELIVERED",
        "PENDING",
        "DROPPED",
        "LAST RESULT",
    ]);
    for webhook in webhooks {
        let metadata = &webhook.metadata;
        let spec = &webhook.spec;
        let status = &webhook.status;
        let project = metadata.namespace.as_deref().and_then(project_of_namespace);
        let events = Vec::from_iter(spec.events.iter().map(|kind| kind.as_str()));
        let result = status.conditions.first().map(|condition| condition.message.clone());

        table.row(vec![
            metadata.name.clone(),
            project.unwrap_or("(platform)").to_owned(),
            // The rest of the URL may contain a token.
            Url::parse(&spec.url)
                .map(|url| url.authority().to_owned())
                .unwrap_or_default(),
            if events.is_empty() {
                "all".to_owned()
            } else {
                events.join(",")
            },
            status.delivered.to_string(),
            status.pending.to_string(),
            status.dropped.to_string(),
            result.unwrap_or_default(),
        ]);
    }

    let table = table.or_note("no webhooks found; add one with `hanse webhook create NAME --url URL`");
    app.output.list(format, &webhooks, &table)
}

async fn test(app: &App, management: &ManagementClient, args: &WebhookArgs) -> Result<()> {
    let name = &args.name;
    let webhooks = args.api(management);
    let mut step = Step::start(app.output, &app.clock, &format!("sending a test event to {name}"));

    let webhook = webhooks.get(name).await?.ok_or_else(|| args.not_found())?;
    let request = webhooks.command(&webhook, Test {}).await?.status.requested_test;

    let attempt = Wait::new(&mut step, TEST_TIMEOUT, |_, _| {
        "no server has sent the test event yet".to_owned()
    })
    .hint("check the servers with `hanse status`")
    .wait_for(webhooks, name, async |found| {
        let Webhook { status, .. } = found.ok_or_else(|| args.not_found())?.into_inner();
        Ok(match status.last_test {
            Some(attempt) if status.observed_test >= request => Progress::Done(attempt),
            _ => Progress::Waiting(String::new()),
        })
    })
    .await?;

    let message = sanitize(attempt.message);
    if !attempt.succeeded {
        return Err(Error::failed(format!("the test event was not delivered: {message}")));
    }
    step.done(&message);
    Ok(())
}
