//! A client for the Kubernetes cluster that is being connected or disconnected.

use super::diagnosis::{self, Workload};
use crate::app::App;
use crate::client::AnyObject;
use crate::flags::KubeconfigArgs;
use crate::objects;
use clap::Args;
use hanse_api::name::check_label;
use hanse_base::clock::{SharedClock, timeout};
use hanse_base::supervisor::error_chain;
use hanse_local::error::{Error, ErrorClass, Result};
use http::{Method, Request};
use kube::config::{KubeConfigOptions, Kubeconfig, KubeconfigError};
use kube::{Client, Config};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

/// Time limit of one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Labels of the objects of all agents.
const AGENT_LABELS: &str = "app.kubernetes.io/name=hanse,app.kubernetes.io/component=agent";
/// Label with the name of the release.
const LABEL_RELEASE: &str = "app.kubernetes.io/instance";
/// Number of log lines that are searched for a problem.
const LOG_LINES: usize = 30;

/// The arguments that name a connected cluster and its Kubernetes cluster.
#[derive(Debug, Args)]
pub(crate) struct TargetArgs {
    /// Name of the connected cluster
    #[arg(value_parser = parse_label)]
    pub(super) name: String,
    /// Context of the Kubernetes cluster [default: the current context]
    #[arg(long, value_name = "NAME")]
    pub(super) kube_context: Option<String>,
    #[command(flatten)]
    pub(super) kubeconfig: KubeconfigArgs,
    /// Namespace of the agent [default: where it is installed, or hanse-agent]
    #[arg(short, long, value_name = "NAME", value_parser = parse_label)]
    pub(super) namespace: Option<String>,
}

fn parse_label(text: &str) -> Result<String> {
    check_label(text).map_err(|reason| Error::usage(format!("invalid name: {reason}")))?;
    Ok(text.to_owned())
}

/// A release of the agent chart. Its Deployment has the same name.
pub(super) struct Release {
    pub(super) namespace: String,
    pub(super) name: String,
}

impl Release {
    /// Returns the path of a core resource in the release's namespace.
    pub(super) fn path(&self, resource: &str) -> String {
        format!("/api/v1/namespaces/{}/{resource}", self.namespace)
    }

    /// Returns the label selector for the objects of the release.
    pub(super) fn selector(&self) -> String {
        format!("{AGENT_LABELS},{LABEL_RELEASE}={}", self.name)
    }
}

/// A Kubernetes cluster that has responded.
pub(super) struct Kubernetes {
    client: Client,
    clock: SharedClock,
    pub(super) kubeconfig: Option<PathBuf>,
    pub(super) context: String,
    /// UID of the namespace `kube-system`.
    pub(super) uid: String,
}

impl Kubernetes {
    /// Reads the kubeconfig and identifies the cluster.
    pub(super) async fn open(app: &App, args: &TargetArgs) -> Result<Self> {
        let hint = "pass --kube-context with a name from `kubectl config get-contexts`";
        let invalid =
            |error: KubeconfigError| Error::usage(format!("cannot use the kubeconfig: {error}")).with_hint(hint);

        let file = args.kubeconfig.path();
        let kubeconfig = match file {
            Some(file) => Kubeconfig::read_from(file),
            None => Kubeconfig::read(),
        };
        let kubeconfig = kubeconfig.map_err(invalid)?;

        let options = KubeConfigOptions {
            context: args.kube_context.clone().or_else(|| kubeconfig.current_context.clone()),
            ..KubeConfigOptions::default()
        };
        let config = Config::from_custom_kubeconfig(kubeconfig, &options)
            .await
            .map_err(invalid)?;
        let context = options.context.unwrap_or_default();

        let gateway_paths = ["/kubernetes/project/", "/kubernetes/cluster/", "/kubernetes/management"];
        if gateway_paths
            .iter()
            .any(|path| config.cluster_url.path().starts_with(path))
        {
            let message = format!("the context {context} goes through Hanse, but this command needs direct access");
            return Err(Error::usage(message).with_hint(hint));
        }

        // kube uses the process-wide default provider. Installing it again has no effect.
        let _first = rustls::crypto::aws_lc_rs::default_provider().install_default().is_ok();
        let mut cluster = Self {
            client: Client::try_from(config)
                .map_err(|e| Error::usage(format!("cannot use the context {context}: {e}")))?,
            clock: app.clock.clone(),
            kubeconfig: file.map(PathBuf::from),
            context,
            uid: String::new(),
        };

        let system: AnyObject = cluster.get("/api/v1/namespaces/kube-system").await?;
        cluster.uid = system.metadata.uid;
        Ok(cluster)
    }

    async fn send(&self, method: Method, path: &str) -> Result<String> {
        let failed = |class, reason: &str| Error::new(class, format!("context {}: {reason}", self.context));
        let request = Request::builder().method(method).uri(path).body(Vec::new());
        let request = request.map_err(|error| failed(ErrorClass::Usage, &error.to_string()))?;
        match timeout(
            &*self.clock,
            REQUEST_TIMEOUT,
            Box::pin(self.client.request_text(request)),
        )
        .await
        {
            Ok(Ok(body)) => Ok(body),
            Ok(Err(kube::Error::Api(status))) => Err(match status.code {
                401 | 403 => failed(ErrorClass::Denied, &status.message)
                    .with_hint("use a context of an administrator of that cluster"),
                429 | 500.. => failed(ErrorClass::Unreachable, &status.message),
                _ => failed(ErrorClass::Failed, &status.message),
            }),
            Ok(Err(error)) => Err(failed(ErrorClass::Unreachable, &error_chain(&error))),
            Err(_elapsed) => Err(failed(ErrorClass::Unreachable, "the API server does not respond")),
        }
    }

    async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        serde_json::from_str(&self.send(Method::GET, path).await?)
            .map_err(|error| Error::failed(format!("context {}: invalid response: {error}", self.context)))
    }

    /// Lists the objects of a collection that match a label selector.
    pub(super) async fn list<T: DeserializeOwned>(&self, path: &str, selector: &str) -> Result<Vec<T>> {
        #[derive(Deserialize)]
        struct List<T> {
            items: Option<Vec<T>>,
        }
        let list: List<T> = self.get(&with_selector(path, selector)).await?;
        Ok(list.items.unwrap_or_default())
    }

    /// Deletes the objects of a collection that match a label selector.
    pub(super) async fn delete_all(&self, path: &str, selector: &str) -> Result<()> {
        self.send(Method::DELETE, &with_selector(path, selector))
            .await
            .map(drop)
    }

    /// Finds the agent's release by the Secret with its state, which remains after `helm uninstall`.
    pub(super) async fn find_release(&self, namespace: Option<&str>) -> Result<Option<Release>> {
        let mut found = BTreeSet::new();
        for object in self.list::<AnyObject>("/api/v1/secrets", AGENT_LABELS).await? {
            // The names differ for the local agent, whose release also contains the servers.
            let name = object.metadata.labels.get(LABEL_RELEASE);
            let name = name.filter(|name| object.name() == format!("{name}-state"));
            found.extend(name.map(|name| (object.namespace().to_owned(), name.clone())));
        }
        let mut releases = found
            .into_iter()
            .map(|(namespace, name)| Release { namespace, name })
            .filter(|release| namespace.is_none_or(|namespace| namespace == release.namespace));
        match (releases.next(), releases.next()) {
            (Some(a), Some(b)) => {
                let message = format!("there are agents in the namespaces {} and {}", a.namespace, b.namespace);
                Err(Error::usage(message).with_hint("choose one with --namespace"))
            }
            (release, _) => Ok(release),
        }
    }

    /// Returns the reason why the agent does not work, if Kubernetes shows one. The log of a running agent is read
    /// only if it is not `online`.
    pub(super) async fn agent_problem(&self, release: &Release, online: bool) -> Result<Option<String>> {
        let selector = release.selector();
        let deployments = format!("/apis/apps/v1/namespaces/{}/deployments", release.namespace);
        let workload = Workload {
            deployment: self.list(&deployments, &selector).await?.pop(),
            pods: self.list(&release.path("pods"), &selector).await?,
            events: self.list(&release.path("events"), "").await?,
        };
        match (workload.problem(), workload.pod()) {
            // A pod that runs is not ready before it has reached a server.
            (problem, Some(pod)) if !online && (problem.is_none() || diagnosis::is_running(pod)) => {
                let name = pod.name();
                let container = objects::cell(pod.spec.containers.first().map(|c| &c.name));
                let path = release.path(&format!("pods/{name}/log?container={container}&tailLines={LOG_LINES}"));
                Ok(match self.send(Method::GET, &path).await {
                    Ok(log) => diagnosis::log_problem(&log).or(problem),
                    Err(error) => Some(format!("cannot read the agent's log: {error}")),
                })
            }
            (problem, _) => Ok(problem),
        }
    }
}

fn with_selector(path: &str, selector: &str) -> String {
    format!(
        "{path}?labelSelector={}",
        utf8_percent_encode(selector, NON_ALPHANUMERIC)
    )
}
