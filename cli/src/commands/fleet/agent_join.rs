//! `hanse agent join`: enrols this machine as the agent of a connected cluster, and writes the agent's files.

use super::install::{AGENT_DIR, AGENT_METRICS, InstallArgs, Installer, checks};
use crate::app::App;
use crate::client::BaseUrl;
use crate::output::progress::Step;
use crate::output::secret;
use clap::Args;
use hanse_agent::tools::ToolSearch;
use hanse_agent::{AgentConfig, AgentError, identity, replica};
use hanse_base::config::{load, parse_text};
use hanse_base::supervisor::error_chain;
use hanse_local::error::{Error, ErrorClass, Result};
use hanse_local::files;
use hanse_telemetry::logging::Format;
use hanse_telemetry::metrics_endpoint::MetricsConfig;
use serde::Serialize;
use std::path::{Path, PathBuf};

/// Name of the configuration. It is written last, and marks the setup as complete.
const CONFIG_FILE: &str = "agent.toml";
/// Name of the file that keeps the token.
const TOKEN_FILE: &str = "enrolment.token";
/// Name of the token in prompts and errors.
const TOKEN_LABEL: &str = "Enrolment token";

/// Options of `agent join`.
#[derive(Debug, Args)]
pub(crate) struct AgentJoinArgs {
    /// URL of the load balancer or of a server, such as https://hanse.example.com:8443
    pub(crate) url: String,
    /// File with the enrolment token (mode 0600), or - for standard input [default: prompt]
    #[arg(long, value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,
    /// Directory for the agent's configuration, key and state
    #[arg(long, value_name = "DIR", default_value = AGENT_DIR)]
    pub(crate) dir: PathBuf,
    /// Region whose servers the agent prefers
    #[arg(long, value_name = "NAME")]
    pub(crate) region: Option<String>,
    /// Directory with kube-apiserver, kube-controller-manager and kube-scheduler [default: search, or download them]
    #[arg(long, value_name = "DIR")]
    pub(crate) kube_tools: Option<PathBuf>,
    /// Connect the Kubernetes cluster that this pod runs in, with the pod's service account
    #[arg(long, conflicts_with_all = ["kube_tools", "install"])]
    pub(crate) in_cluster: bool,
    /// JSON file with further settings of agent.toml, which the Helm chart provides
    #[arg(long, value_name = "FILE", requires = "in_cluster", hide = true)]
    pub(crate) settings: Option<PathBuf>,
    /// Run the agent in the foreground afterwards, and skip the setup if it has been done
    #[arg(long)]
    pub(crate) start: bool,
    #[command(flatten)]
    pub(crate) install: InstallArgs,
}

/// The section `[isolation]` of an installed agent, which is root.
#[derive(Debug, Serialize)]
struct Isolation {
    required: bool,
}

/// The settings that `join` writes. The others are left out, so that they follow the defaults of later versions.
#[derive(Debug, Serialize)]
struct Settings {
    cluster: String,
    url: String,
    region: Option<String>,
    data_dir: PathBuf,
    ca_file: PathBuf,
    enrolment_token_file: PathBuf,
    kube_tools: Option<PathBuf>,
    log_format: Format,
    #[serde(skip_serializing_if = "Option::is_none")]
    isolation: Option<Isolation>,
    #[serde(skip_serializing_if = "Option::is_none")]
    metrics: Option<MetricsConfig>,
    /// The settings of an agent in a pod. Repeating one of the other keys is an error.
    #[serde(flatten)]
    pod: Option<toml::Table>,
}

impl Settings {
    /// Returns the settings for `args`. The cluster is known only after the enrolment.
    fn new(args: &AgentJoinArgs) -> Result<Self> {
        let dir = files::absolute(&args.dir)?;
        Ok(Self {
            cluster: "unknown".to_owned(),
            url: BaseUrl::parse(&args.url)?.to_string(),
            region: args.region.clone(),
            ca_file: dir.join("ca.pem"),
            enrolment_token_file: match &args.token_file {
                // A container gets a new token in the same file, such as a mounted Secret.
                Some(file) if (args.start || args.in_cluster) && file.is_file() => files::absolute(file)?,
                // The chart's Secret is optional, and may be created later.
                Some(file) if args.settings.is_some() => files::absolute(file)?,
                Some(_) | None => dir.join(TOKEN_FILE),
            },
            data_dir: dir,
            kube_tools: args.kube_tools.as_deref().map(files::absolute).transpose()?,
            log_format: Format::Json,
            isolation: args.install.enabled.then_some(Isolation {
                required: !args.install.partial_isolation,
            }),
            metrics: args.install.enabled.then_some(MetricsConfig {
                listen: AGENT_METRICS,
                token_file: None,
            }),
            pod: args
                .in_cluster
                .then(|| pod_settings(args.settings.as_deref()))
                .transpose()?,
        })
    }

    /// Returns the contents of `agent.toml`, or an error if the agent would reject them.
    fn validated_text(&self) -> Result<String> {
        let text =
            toml::to_string(self).map_err(|e| Error::usage(format!("cannot serialize the configuration: {e}")))?;
        parse_text::<AgentConfig>(&text, Path::new(CONFIG_FILE)).map_err(|error| Error::usage(error.to_string()))?;
        Ok(format!(
            "# After editing, run `hanse config check FILE` and restart the agent.\n{text}"
        ))
    }
}

/// Returns the settings in the JSON `file`, if any, with `kubernetes.in_cluster` set.
fn pod_settings(file: Option<&Path>) -> Result<toml::Table> {
    let text = file.map(files::read_required).transpose()?;
    let mut settings: toml::Table = serde_json::from_str(text.as_deref().unwrap_or("{}"))
        .map_err(|error| Error::usage(format!("the chart's value config is invalid: {error}")))?;
    // Validation rejects any other type.
    if let toml::Value::Table(kubernetes) = settings.entry("kubernetes").or_insert(toml::Table::new().into()) {
        kubernetes.insert("in_cluster".to_owned(), true.into());
    }
    Ok(settings)
}

/// Returns true if an agent has enrolled in the directory of the systemd unit.
pub(crate) fn is_enrolled() -> bool {
    Path::new(AGENT_DIR).join(CONFIG_FILE).exists()
}

/// Returns the file in which the agent of the systemd unit keeps its token.
pub(crate) fn token_file() -> PathBuf {
    Path::new(AGENT_DIR).join(TOKEN_FILE)
}

/// Runs `hanse agent join --install`.
pub(crate) async fn join_and_install(app: &App, args: &AgentJoinArgs) -> Result<()> {
    let url = BaseUrl::parse(&args.url)?;
    let installer = Installer::new(app)?;

    if !is_enrolled() {
        let step = Step::start(app.output, &app.clock, "check this machine");
        checks::host(app, args.install)?;
        checks::gateway(app, &url).await?;
        step.done("");
    }

    if is_enrolled() && args.token_file.is_none() {
        app.output
            .note("this machine has enrolled before; its configuration is unchanged");
    } else {
        Box::pin(join(app, args)).await?;
    }

    installer.install_program()?;
    installer.start_agent().await?;
    app.output.line("\nThis machine hosts tenant clusters.")
}

/// Enrols the agent, and returns the path of its configuration.
pub(crate) async fn join(app: &App, args: &AgentJoinArgs) -> Result<PathBuf> {
    let mut settings = Settings::new(args)?;
    // Mistakes must be reported before the token is spent.
    settings.validated_text()?;

    let _lock = files::lock_dir(&settings.data_dir)?;
    let config_file = settings.data_dir.join(CONFIG_FILE);
    if !config_file.exists() {
        enrol(app, args, settings).await?;
    } else if !args.start {
        store_new_token(app, args, &settings.url, &config_file)?;
    } else if args.in_cluster {
        // The file cannot be edited in a pod, so it follows the values of the chart.
        let current: AgentConfig = load(&config_file).map_err(|error| Error::usage(error.to_string()))?;
        settings.cluster = current.cluster;
        if let Some(file) = current.enrolment_token_file {
            settings.enrolment_token_file = file;
        }
        files::write(&config_file, settings.validated_text()?.as_bytes(), files::PUBLIC)?;
    }

    if !args.start && !args.install.enabled {
        let command = if args.dir == Path::new(AGENT_DIR) {
            format!("hanse agent join {} --install", args.url)
        } else {
            format!("hanse agent --config {}", config_file.display())
        };
        app.output.line(&format!("\nStart the agent:\n  {command}"))?;
    }
    Ok(config_file)
}

async fn enrol(app: &App, args: &AgentJoinArgs, mut settings: Settings) -> Result<()> {
    if !args.in_cluster {
        ToolSearch::from_env(settings.kube_tools.clone())
            .find_all(&[])
            .map_err(|error| {
                Error::usage(error_chain(&error))
                    .with_hint("without --kube-tools and HANSE_KUBE_TOOLS, the agent downloads the programs")
            })?;
    }

    let config = parse_text(&settings.validated_text()?, Path::new(CONFIG_FILE));
    let config: AgentConfig = config.map_err(|error| Error::usage(error.to_string()))?;

    let failed = |error: AgentError| enrolment_error(&error);
    let state = replica::open_state(&config, &app.clock).await.map_err(failed)?;
    let shared = identity::shared_enrolment(&state).await.map_err(failed)?;

    let mut step;
    let mut new_token = None;
    let enrolled = match shared {
        Some(enrolled) => {
            step = Step::start(app.output, &app.clock, "enrol the agent");
            enrolled
        }
        None => {
            // The prompt comes before the progress line, which a terminal redraws.
            let token = secret::read(TOKEN_LABEL, args.token_file.as_deref())?;
            step = Step::start(app.output, &app.clock, "enrol the agent");
            step.set_status(&format!("contacting {}", settings.url));

            let enrolment = identity::enrol_at(&settings.url, &token, &state, args.in_cluster, &app.clock);
            let enrolled = Box::pin(enrolment).await.map_err(failed)?;
            new_token = Some(token);
            enrolled
        }
    };

    settings.cluster = enrolled.cluster;
    files::write(&settings.ca_file, enrolled.ca_pem.as_bytes(), files::PUBLIC)?;
    if let Some(token) = new_token {
        store_token(&settings.enrolment_token_file, &token)?;
    }

    let text = settings.validated_text()?;
    files::write(&settings.data_dir.join(CONFIG_FILE), text.as_bytes(), files::PUBLIC)?;
    step.done(&format!("connected cluster {}", settings.cluster));
    Ok(())
}

fn enrolment_error(error: &AgentError) -> Error {
    if !error.retryable() || matches!(error, AgentError::UnknownCluster(_) | AgentError::SharedState(_)) {
        return Error::failed(error_chain(error));
    }
    Error::new(ErrorClass::Unreachable, error_chain(error))
        .with_hint("check the URL and its port (8443 by default); you can retry until the token expires")
}

/// Gives an enrolled agent the token with which it enrols again once the servers reject its certificate.
fn store_new_token(app: &App, args: &AgentJoinArgs, url: &str, config_file: &Path) -> Result<()> {
    let config: AgentConfig = load(config_file).map_err(|error| Error::usage(error.to_string()))?;
    let state = format!("this is already the agent of {}", config.cluster);
    let has_same_url = config.url.as_deref() == Some(url);
    let Some(file) = config.enrolment_token_file.filter(|_| has_same_url) else {
        let message = format!("{state}, with another url or without an enrolment_token_file");
        let hint = format!("edit {}, or choose another --dir", config_file.display());
        return Err(Error::new(ErrorClass::Conflict, message).with_hint(hint));
    };

    app.output.note(&format!("{state}; its configuration is unchanged"));
    let token = secret::read(TOKEN_LABEL, args.token_file.as_deref())?;
    if store_token(&file, &token)? {
        app.output
            .note("saved the new token, which the agent uses if the servers reject its certificate");
    }
    Ok(())
}

/// Writes `token` to `file`. Returns false if it was already there.
fn store_token(file: &Path, token: &str) -> Result<bool> {
    if files::read(file)?.is_some_and(|stored| stored.trim() == token.trim()) {
        return Ok(false);
    }
    files::write(file, token.as_bytes(), files::PRIVATE).map(|()| true)
}
