//! `hanse webhook`: manages the receivers of lifecycle events.

use crate::app::App;
use crate::client::ManagementClient;
use crate::error::{Error, ErrorClass, Result};
use crate::flags::{OutputArgs, ProjectArgs};
use crate::output::progress::Step;
use crate::output::table::{Table, sanitize};
use crate::output::{Format, secret};
use crate::{files, objects};
use clap::builder::PossibleValuesParser;
use clap::{Args, Subcommand};
use hanse_api::kinds::{PLATFORM_NAMESPACE, WEBHOOKS};
use hanse_api::name::{check_subdomain, project_namespace, project_of_namespace};
use hanse_api::resources::webhook::{ANNOTATION_TEST_REQUEST, SigningSecret, Webhook, WebhookEventType, WebhookSpec};
use hanse_runtime::http_client::Url;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::time::Duration;

/// Time to wait for the result of a test. It covers a request that is already in flight, and a change of coordinator.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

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
        all: bool,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Delete a webhook and its pending events
    Delete(WebhookArgs),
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
    #[arg(value_parser = |text: &str| check_subdomain(text).map(|()| text.to_owned()))]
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
        Error::not_found(format!("webhook {} not found", self.name))
            .with_hint("`hanse webhook list --all` shows the webhooks; select one with --project or --platform")
    }

    async fn get(&self, management: &ManagementClient) -> Result<Webhook> {
        let webhook = management
            .get(&WEBHOOKS, Some(&self.scope.namespace()), &self.name)
            .await?;
        webhook.ok_or_else(|| self.not_found())
    }
}

/// Runs a subcommand of `webhook`.
pub(crate) async fn run(app: &App, command: &WebhookCommand) -> Result<()> {
    let management = &app.management()?;
    match command {
        WebhookCommand::Create(args) => create(app, management, args).await,
        WebhookCommand::List { scope, all, output } => {
            let namespace = (!all).then(|| scope.namespace());
            let webhooks: Vec<Webhook> = management.list(&WEBHOOKS, namespace.as_deref()).await?;
            print(app, &webhooks, output.output)
        }
        WebhookCommand::Delete(args) => {
            if !management
                .delete(&WEBHOOKS, Some(&args.scope.namespace()), &args.name)
                .await?
            {
                return Err(args.not_found());
            }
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
    let object = objects::new_object(&WEBHOOKS, name, json!(spec));
    management
        .create::<Value>(&WEBHOOKS, Some(&scope.namespace()), &object)
        .await?;
    let flag = scope.flag();
    app.output.note(&format!(
        "webhook {name} created; try it with `hanse webhook test {name} {flag}`"
    ));
    if args.secret_file.is_some() {
        return Ok(());
    }
    app.output
        .note("give the signing secret to the receiver; it is shown only once");
    app.output.line(&spec.secret.0)
}

fn print(app: &App, webhooks: &[Webhook], format: Format) -> Result<()> {
    if app.output.print_document(format, &webhooks)? {
        return Ok(());
    }
    if webhooks.is_empty() {
        app.output
            .note("no webhooks found; add one with `hanse webhook create NAME --url URL`");
        return Ok(());
    }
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
    for Webhook {
        metadata, spec, status, ..
    } in webhooks
    {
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
    app.output.print(&table.render(app.output.out))
}

async fn test(app: &App, management: &ManagementClient, args: &WebhookArgs) -> Result<()> {
    let (name, namespace) = (&args.name, args.scope.namespace());
    let step = Step::start(app.output, &app.clock, &format!("sending a test event to {name}"));
    let mut is_requested = false;
    while step.elapsed() < TEST_TIMEOUT {
        let mut webhook = args.get(management).await?;
        let annotations = &mut webhook.metadata.annotations;
        if !is_requested {
            annotations.insert(ANNOTATION_TEST_REQUEST.to_owned(), app.rng.uuid());
            match management.replace(&WEBHOOKS, Some(&namespace), name, &webhook).await {
                Ok(()) => is_requested = true,
                Err(error) if error.kind() == ErrorClass::Conflict => {}
                Err(error) => return Err(error),
            }
        } else if annotations.get(ANNOTATION_TEST_REQUEST) == Some(&webhook.status.observed_test_request)
            && let Some(attempt) = webhook.status.last_test
        {
            let message = sanitize(attempt.message);
            if !attempt.succeeded {
                return Err(Error::failed(format!("the test event was not delivered: {message}")));
            }
            step.done(&message);
            return Ok(());
        }
        app.clock.sleep(POLL_INTERVAL).await;
    }
    let error = Error::new(ErrorClass::TimedOut, "no server has sent the test event yet");
    Err(error.with_hint("check the servers with `hanse status`"))
}
