//! Runs the user's helm on the agent's release. The chart is part of this binary.

use super::kubernetes::{Kubernetes, Release};
use hanse_local::error::{Error, Result};
use hanse_local::files;
use hanse_os::process;
use serde_json::{Value, json};
use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::time::Duration;
use tokio::process::Command;

macro_rules! chart_files {
    ($($name:literal),* $(,)?) => {
        &[$(($name, include_str!(concat!("../../../../../deploy/charts/hanse-agent/", $name)))),*]
    };
}

/// Paths and contents of the files of the agent chart.
const CHART: &[(&str, &str)] = chart_files![
    "Chart.yaml",
    "values.schema.json",
    "values.yaml",
    "templates/NOTES.txt",
    "templates/_shared.tpl",
    "templates/agent.yaml",
];

/// Writes the agent chart to `dir`.
pub(super) fn write_chart(dir: &Path) -> Result<()> {
    files::create_private_dir(&dir.join("templates"))?;
    CHART
        .iter()
        .try_for_each(|(name, text)| files::write(&dir.join(name), text.as_bytes(), files::PRIVATE))
}

/// The helm program, for one release in one cluster.
pub(super) struct Helm<'a> {
    kubernetes: &'a Kubernetes,
    release: &'a Release,
    is_version_3: bool,
}

impl<'a> Helm<'a> {
    /// Checks that helm runs.
    pub(super) async fn new(kubernetes: &'a Kubernetes, release: &'a Release) -> Result<Self> {
        let mut helm = Self {
            kubernetes,
            release,
            is_version_3: false,
        };
        helm.is_version_3 = helm.run(&["version", "--short"], "").await?.starts_with("v3.");
        Ok(helm)
    }

    /// Returns the values that were last passed for the release. They are empty if it does not exist.
    pub(super) async fn values(&self) -> Result<Value> {
        if self
            .kubernetes
            .list::<Value>(&self.release.path("secrets"), &self.revisions())
            .await?
            .is_empty()
        {
            return Ok(json!({}));
        }
        let text = self
            .run(&["get", "values", &self.release.name, "--output=json"], "")
            .await?;
        let values: Option<serde_json::Map<String, Value>> = serde_json::from_str(&text)
            .map_err(|error| Error::failed(format!("cannot read the values of the release: {error}")))?;
        Ok(values.unwrap_or_default().into())
    }

    /// Renders the chart, which checks the values. `args` has the chart and its values, and `last` overrides its files.
    pub(super) async fn check(&self, args: &[OsString], last: &Value) -> Result<()> {
        // Without a version, helm compares the chart's kubeVersion with a default of its own.
        self.run_with_values(&["template", "--kube-version=1.36.0"], args, last)
            .await
    }

    /// Installs or upgrades the release, with the arguments of [`Self::check`]. It does not wait for the pod.
    pub(super) async fn install(&self, args: &[OsString], last: &Value) -> Result<()> {
        // An interrupted helm leaves a revision that blocks all later operations. The next one adopts its objects.
        let unfinished = format!("{},status notin (deployed,superseded,failed)", self.revisions());
        self.kubernetes
            .delete_all(&self.release.path("secrets"), &unfinished)
            .await?;
        let mut command = vec!["upgrade", "--install", "--create-namespace", "--reset-values"];
        if !self.is_version_3 {
            // An agent that has upgraded itself manages the field with its image.
            command.extend(["--server-side=true", "--force-conflicts"]);
        }
        self.run_with_values(&command, args, last).await
    }

    /// Uninstalls the release if it exists.
    pub(super) async fn uninstall(&self, limit: Duration) -> Result<()> {
        let timeout = format!("--timeout={}s", limit.as_secs());
        self.run(&["uninstall", &self.release.name, "--ignore-not-found", &timeout], "")
            .await
            .map(drop)
    }

    /// Returns the selector of the Secrets in which helm records the revisions.
    fn revisions(&self) -> String {
        format!("owner=helm,name={}", self.release.name)
    }

    /// Passes `last` on standard input, so that the token is neither in an argument nor in a file.
    async fn run_with_values(&self, command: &[&str], args: &[OsString], last: &Value) -> Result<()> {
        let mut all: Vec<OsString> = command.iter().map(OsString::from).collect();
        all.push((&self.release.name).into());
        all.extend_from_slice(args);
        all.push("--values=-".into());
        self.run(&all, &last.to_string()).await.map(drop)
    }

    async fn run(&self, args: &[impl AsRef<OsStr>], input: &str) -> Result<String> {
        let failed = |error: std::io::Error| {
            Error::failed(format!("cannot run helm: {error}")).with_hint("put Helm 3.13 or later on PATH")
        };

        #[cfg(feature = "server")]
        let program = hanse_agent::helm::find_program();
        #[cfg(not(feature = "server"))]
        let program = std::env::var_os("HANSE_HELM").unwrap_or_else(|| "helm".into());

        let mut command = Command::new(program);
        command.args(args).env("HELM_DRIVER", "secret");
        command.args([
            "--kube-context",
            &self.kubernetes.context,
            "--namespace",
            &self.release.namespace,
        ]);
        if let Some(file) = &self.kubernetes.kubeconfig {
            command.arg("--kubeconfig").arg(file);
        }

        let output = process::output(&mut command, input.as_bytes(), Command::spawn)
            .await
            .map_err(failed)?;
        if !output.status.success() {
            return Err(Error::failed(format!(
                "helm failed: {}",
                output.stderr.trim().trim_start_matches("Error: ")
            )));
        }
        if output.is_cut {
            return Err(Error::failed("the output of helm is too large"));
        }
        Ok(output.stdout)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_file_of_the_chart_is_embedded() {
        let chart = hanse_testkit::repo_path("deploy/charts/hanse-agent");
        let entries = ["", "templates"]
            .into_iter()
            .flat_map(|dir| chart.join(dir).read_dir().unwrap());
        // The additional entry is the directory of the templates.
        assert_eq!(entries.count(), CHART.len() + 1);
    }
}
