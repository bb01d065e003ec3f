//! Real Kubernetes clusters beside a local installation, for `up --with-kubernetes`, `down` and `e2e vcluster`.
//!
//! The directory `kubernetes` in the installation's home has `images`, `charts`, and one directory per cluster in
//! `clusters`. The fixture in `e2e/src/installation/connected.rs` relies on this layout.

use std::ffi::OsStr;
use std::fs;
use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::step::Step;
use crate::tools::{cache, kubernetes, local_node, packages, programs, vcluster_images};
use crate::{cargo, dist};

const SCRIPT: &str = "deploy/local-cluster/cluster.sh";
const AGENT_VALUES: &str = r#"
# Written by `cargo xtask up --with-kubernetes`. Only its clusters have this image and this repository.
[gateway.agent_values]
image.repository = "localhost/hanse"
vcluster.chart.repo = "http://charts.hanse.test"
"#;

/// The clusters of one local installation.
pub(crate) struct LocalClusters {
    home: PathBuf,
    /// Environment variables that replace the user's login and kubeconfig.
    env: Vec<(&'static str, PathBuf)>,
}

impl LocalClusters {
    /// Selects the installation that `hanse up` would.
    pub(crate) fn of_user() -> Result<Self> {
        let variable = |name| {
            std::env::var_os(name)
                .filter(|value| !value.is_empty())
                .map(PathBuf::from)
        };

        let data = variable("XDG_DATA_HOME").filter(|dir| dir.is_absolute());
        let data = data.or_else(|| Some(variable("HOME")?.join(".local/share")));
        let home = variable("HANSE_HOME").or_else(|| Some(data?.join("hanse")));
        let home = std::path::absolute(home.context("set HANSE_HOME or HOME")?)?;
        Ok(Self { home, env: Vec::new() })
    }

    /// Selects an installation in `dir` that has its own login and kubeconfig.
    pub(crate) fn isolated(dir: &Path) -> Self {
        let env = vec![
            ("HANSE_CONFIG", dir.join("login.toml")),
            ("KUBECONFIG", dir.join("kubeconfig")),
        ];
        Self {
            home: dir.join("home"),
            env,
        }
    }

    /// Returns the home directory of the installation.
    pub(crate) fn home(&self) -> &Path {
        &self.home
    }

    /// Builds a command that acts on this installation.
    pub(crate) fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        command.env("HANSE_HOME", &self.home).envs(self.env.clone());
        command
    }

    /// Starts the clusters that do not run yet, and adds their contexts to the kubeconfig. A missing installation is
    /// created with `layout`, which are arguments of `hanse up`. The caller runs `hanse up` afterwards.
    pub(crate) fn start(&self, hanse: &Path, layout: &[String], names: &[String]) -> Result<()> {
        packages::install_chaos_packages()?;
        let node_tools = local_node::ensure()?;
        let vcluster = vcluster_images::ensure()?;
        let kubectl = kubernetes::ensure_default()?
            .context("unset HANSE_KUBE_TOOLS")?
            .join("bin/kubectl");
        let programs = [hanse.to_owned(), kubectl, programs::etcd()?, programs::helm()?];

        self.configure_servers(hanse, layout)?;
        let shared = self.home.join("kubernetes");
        copy_packages(&vcluster, &shared).with_context(|| format!("fill {}", shared.display()))?;
        dist::write_image(hanse, &shared.join("images/hanse.tar"))?;

        for name in names {
            let step = Step::start("Kubernetes cluster", &format!("starting {name}"));
            let dir = shared.join("clusters").join(name);
            fs::create_dir_all(&dir).with_context(|| format!("create {}", dir.display()))?;
            for part in ["images", "charts"] {
                cache::relink(&dir.join(part), &shared.join(part))?;
            }

            step.run(
                self.script("start", &dir)
                    .args(&programs)
                    .env("LOCAL_NODE_TOOLS", &node_tools),
            )?;
            step.run(self.script("context", &dir).arg(name))?;
            step.finish(&format!("{name} is running"));
        }
        Ok(())
    }

    /// Gives the servers default values for the agent chart, unless they have some. Stops them if that is a change.
    fn configure_servers(&self, hanse: &Path, layout: &[String]) -> Result<()> {
        let step = Step::start("defaults for agents", "configuring");
        if !self.home.join("installation.toml").exists() {
            step.run(self.command(hanse).args(["up", "--no-tenant"]).args(layout))?;
        }

        let versions = toml::Value::from(vcluster_images::kubernetes_versions()?);
        let values =
            format!("{AGENT_VALUES}vcluster.kubernetesVersions = {versions}\npod.kubernetesVersions = {versions}\n");
        for region in entries(&self.home.join("regions"))? {
            let path = region.join("server.toml");
            let text = fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
            if !text.contains("agent_values") {
                step.run(self.command(hanse).arg("down"))?;
                let url = url_for_pods(&text).with_context(|| format!("read {}", path.display()))?;
                let values = format!("{values}url = \"{url}\"\n");
                let file = fs::File::options().append(true).open(&path);
                file.and_then(|mut file| file.write_all(values.as_bytes()))
                    .with_context(|| format!("write {}", path.display()))?;
            }
        }
        step.finish("configured");
        Ok(())
    }

    /// Kills the cluster `name`, and removes its data and its context.
    pub(crate) fn remove(&self, name: impl AsRef<Path>) -> Result<()> {
        let name = name.as_ref();
        let dir = self.home.join("kubernetes/clusters").join(name);
        ensure!(dir.is_dir(), "there is no cluster in {}", dir.display());
        let step = Step::start("Kubernetes cluster", &format!("removing {}", name.display()));
        step.run(&mut self.script("stop", &dir))?;
        cache::remove_dir(&dir)?;
        step.finish(&format!("{} is removed", name.display()));
        Ok(())
    }

    /// Removes all clusters, with their images and charts.
    pub(crate) fn remove_all(&self) -> Result<()> {
        for dir in entries(&self.home.join("kubernetes/clusters"))? {
            self.remove(dir.file_name().unwrap_or_default())?;
        }
        cache::remove_dir(&self.home.join("kubernetes"))
    }

    fn script(&self, action: &str, dir: &Path) -> Command {
        let mut command = self.command(cargo::root().join(SCRIPT));
        command.arg(action).arg(dir);
        command
    }
}

/// Returns the URL at which pods reach the server with the configuration `config`. In a pod, 127.0.0.1 is the pod
/// itself, so a load balancer at that address is bypassed.
fn url_for_pods(config: &str) -> Result<String> {
    let config: toml::Table = toml::from_str(config)?;
    let gateway = |key: &str| {
        let value = config.get("gateway").and_then(|section| section.get(key)?.as_str());
        value.with_context(|| format!("gateway.{key} is missing"))
    };

    let external = gateway("external_url")?;
    if external.starts_with("https://127.0.0.1:") {
        return Ok(format!("https://{}", gateway("listen")?));
    }
    Ok(external.to_owned())
}

/// Links the images, and copies the charts, because users and tests add their own to the repository.
fn copy_packages(cached: &Path, shared: &Path) -> Result<()> {
    fs::create_dir_all(shared.join("images"))?;
    fs::create_dir_all(shared.join("charts"))?;
    for image in entries(&cached.join("images"))? {
        cache::relink(&shared.join(image.strip_prefix(cached)?), &image)?;
    }
    for chart in entries(&cached.join("charts"))? {
        fs::copy(&chart, shared.join(chart.strip_prefix(cached)?))?;
    }
    Ok(())
}

/// Returns the paths in `dir`, or none if it does not exist.
fn entries(dir: &Path) -> Result<Vec<PathBuf>> {
    match fs::read_dir(dir).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect()) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        result => result.with_context(|| format!("list {}", dir.display())),
    }
}

/// Parses the name of a cluster, which also names a directory.
pub(crate) fn parse_name(name: &str) -> Result<String> {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    ensure!(
        name.starts_with(char::is_alphanumeric) && name.chars().all(is_allowed),
        "use lowercase letters, digits and hyphens, as in prod-us"
    );
    Ok(name.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_do_not_dial_their_own_loopback_address() {
        for (listen, external, expected) in [
            ("127.0.1.1:8443", "https://127.0.0.1:8443", "https://127.0.1.1:8443"),
            ("127.7.1.1:8443", "https://127.7.0.1:8443", "https://127.7.0.1:8443"),
        ] {
            let config = format!("[gateway]\nlisten = '{listen}'\nexternal_url = '{external}'");
            assert_eq!(url_for_pods(&config).unwrap(), expected);
        }
    }
}
