//! Installs the programs that a machine with systemd lacks, and configures its kernel and containerd.

use crate::containerd::{self, CNI_DIR};
use crate::error::NodeError;
use crate::state::DataDir;
use crate::supervise::run_command;
use crate::systemd::{CONTAINERD_UNIT, UNIT_DIR, containerd_unit};
use hanse_api::nodes::drift::MAX_KUBELET_SKEW;
use hanse_api::nodes::join::NodeBootstrap;
use hanse_api::tenants::kubernetes_version::Version;
use hanse_api::tenants::version_catalog::{CNI_PLUGINS, CONTAINERD, KUBELET, RUNC, local_architecture};
use hanse_base::backoff::Backoff;
use hanse_base::clock::Clock;
use hanse_net::download::download;
use hanse_os::fs::{FileMode, write_atomic};
use hanse_tunnel::TunnelDeps;
use std::fs;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Directory of the programs that are installed.
const BIN_DIR: &str = "/usr/local/bin";
/// The plugins that the default network needs.
const REQUIRED_PLUGINS: [&str; 4] = ["bridge", "host-local", "loopback", "portmap"];
const MODULES: [&str; 2] = ["overlay", "br_netfilter"];
/// Kernel settings that are turned on. Without the second, Services and policies do not apply within a node.
const SYSCTLS: [&str; 2] = ["net/ipv4/ip_forward", "net/bridge/bridge-nf-call-iptables"];
/// Time after which a download that fails is not repeated.
const RETRY_PERIOD: Duration = Duration::from_secs(30);
/// Minimum delay before a download is repeated.
const MIN_BACKOFF: Duration = Duration::from_secs(1);
/// Maximum delay before a download is repeated.
const MAX_BACKOFF: Duration = Duration::from_secs(8);

/// Returns the absolute path of an executable. A bare name is looked up on `PATH`, and among the installed programs.
pub(crate) fn find_program(program: impl AsRef<Path>) -> Result<PathBuf, NodeError> {
    let program = program.as_ref();
    let is_bare_name = program.components().count() == 1;
    let mut found = which::which(program);
    if found.is_err() && is_bare_name {
        found = which::which(Path::new(BIN_DIR).join(program));
    }

    let found = found.map_err(|_missing| NodeError::MissingProgram(program.display().to_string()))?;
    std::path::absolute(&found).map_err(NodeError::file("resolve", &found))
}

/// Writes a file that everyone can read, with its directories.
pub(crate) fn write_file(path: impl AsRef<Path>, content: &str) -> Result<(), NodeError> {
    let path = path.as_ref();
    let created = path.parent().map_or(Ok(()), fs::create_dir_all);
    let written = created.and_then(|()| write_atomic(path, content.as_bytes(), FileMode::Exact(0o644)));
    written.map_err(NodeError::file("write", path))
}

/// The installation on one machine. Each step can be repeated.
pub(crate) struct Installer<'a> {
    pub(crate) dir: &'a DataDir,
    pub(crate) node: &'a NodeBootstrap,
    pub(crate) deps: &'a TunnelDeps,
}

impl Installer<'_> {
    /// Sets up the machine, and returns the kubelet: `chosen`, the image's, or a new one.
    pub(crate) async fn run(&self, chosen: Option<PathBuf>) -> Result<PathBuf, NodeError> {
        let clock = &*self.deps.clock;
        find_program("iptables")?;
        configure_kernel(clock).await?;

        let kubelet = match chosen {
            Some(kubelet) => kubelet,
            None => self.kubelet().await?,
        };
        if !REQUIRED_PLUGINS
            .iter()
            .all(|name| Path::new(CNI_DIR).join(name).exists())
        {
            self.unpack(CNI_PLUGINS, Path::new(CNI_DIR)).await?;
        }

        if self.node.setup.containerd.is_disabled {
            return Ok(kubelet);
        }

        if find_program(RUNC).is_err() {
            self.download(RUNC, &Path::new(BIN_DIR).join(RUNC)).await?;
        }
        if find_program(CONTAINERD).is_err() || find_program("containerd-shim-runc-v2").is_err() {
            self.unpack(CONTAINERD, Path::new(BIN_DIR)).await?;
        }
        self.start_containerd().await?;
        Ok(kubelet)
    }

    /// Keeps a kubelet of the tenant's minor version. If there is nothing to download, an older one will do.
    async fn kubelet(&self) -> Result<PathBuf, NodeError> {
        let target = Path::new(BIN_DIR).join(KUBELET);
        let max_skew = if self.node.artifacts.is_empty() {
            MAX_KUBELET_SKEW
        } else {
            0
        };
        for path in [find_program(&target), find_program(KUBELET)].into_iter().flatten() {
            let output = run_command(&path.to_string_lossy(), &["--version"], &*self.deps.clock).await;
            let version = output.unwrap_or_default().split_whitespace().find_map(Version::parse);
            let versions = version.zip(Version::parse(&self.node.kubernetes_version));
            if versions
                .and_then(|(own, tenant)| own.minors_behind(tenant))
                .is_some_and(|skew| skew <= max_skew)
            {
                return Ok(path);
            }
        }
        self.download(KUBELET, &target).await?;
        Ok(target)
    }

    async fn download(&self, name: &'static str, target: &Path) -> Result<(), NodeError> {
        let artifacts = self.node.artifacts.get(local_architecture());
        let artifact = artifacts.and_then(|list| list.iter().find(|artifact| artifact.name == name));
        let artifact = artifact.ok_or_else(|| NodeError::NotInCatalog {
            name,
            version: self.node.kubernetes_version.clone(),
        })?;

        let clock = &self.deps.clock;
        let began = clock.mono();
        let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
        while let Err(error) = download(artifact, target, clock, |_| ()).await {
            if !error.retryable() || clock.mono().saturating_sub(began) >= RETRY_PERIOD {
                return Err(error.into());
            }
            tracing::warn!(%error, "will retry a download");
            clock.sleep(backoff.next(&*self.deps.rng)).await;
        }

        tracing::info!(
            "downloaded {name} in {:.2} s",
            clock.mono().saturating_sub(began).as_secs_f64()
        );
        Ok(())
    }

    async fn unpack(&self, name: &'static str, dir: &Path) -> Result<(), NodeError> {
        let archive = self.dir.path("download.tar.gz");
        self.download(name, &archive).await?;
        extract_programs(&archive, dir).map_err(NodeError::file("unpack programs into", dir))?;
        fs::remove_file(&archive).map_err(NodeError::file("remove", &archive))
    }

    /// Configures containerd and restarts it, which leaves its containers running.
    async fn start_containerd(&self) -> Result<(), NodeError> {
        let settings = &self.node.setup.containerd;
        let clock = &*self.deps.clock;
        let program = find_program(CONTAINERD)?;
        let checked = run_command(&program.to_string_lossy(), &["--version"], clock).await;
        checked.map_err(|error| NodeError::Containerd(error.to_string()))?;

        let path = Path::new(containerd::CONFIG);
        let update = || -> io::Result<()> {
            let text = if path.exists() {
                fs::read_to_string(path)?
            } else {
                String::new()
            };
            // The file may contain passwords of image registries, which the full error would quote.
            let parsed = text.parse::<toml::Table>();
            let mut config = parsed.map_err(|error| io::Error::other(error.message().to_owned()))?;
            containerd::configure(&mut config, settings);
            path.parent().map_or(Ok(()), fs::create_dir_all)?;
            write_atomic(path, config.to_string().as_bytes(), FileMode::Exact(0o600))
        };
        update().map_err(NodeError::file("update", path))?;

        for (name, registry) in &settings.registries {
            let path = format!("{}/{name}/hosts.toml", containerd::hosts_dir(settings));
            write_file(path, &containerd::hosts(registry))?;
        }

        let has_unit = run_command("systemctl", &["cat", CONTAINERD_UNIT], clock).await.is_ok();
        if !has_unit {
            write_file(Path::new(UNIT_DIR).join(CONTAINERD_UNIT), &containerd_unit(&program))?;
        }
        // This also reloads the units.
        run_command("systemctl", &["enable", CONTAINERD_UNIT], clock).await?;
        run_command("systemctl", &["restart", CONTAINERD_UNIT], clock)
            .await
            .map(drop)
    }
}

/// Adds the executable files of an archive that `dir` lacks. Only their names count, so none can end up elsewhere.
fn extract_programs(archive: &Path, dir: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    for entry in tar::Archive::new(flate2::read::GzDecoder::new(fs::File::open(archive)?)).entries()? {
        let mut entry = entry?;
        let is_program = entry.header().entry_type().is_file() && entry.header().mode()? & 0o111 != 0;
        let target = entry.path()?.file_name().map(|name| dir.join(name));
        if let Some(target) = target.filter(|target| is_program && !target.exists()) {
            let mut content = Vec::new();
            entry.read_to_end(&mut content)?;
            write_atomic(&target, &content, FileMode::Exact(0o755))?;
        }
    }
    Ok(())
}

/// Loads the modules and turns on the settings that pods need, now and at every boot.
async fn configure_kernel(clock: &dyn Clock) -> Result<(), NodeError> {
    write_file("/etc/modules-load.d/hanse-node.conf", &(MODULES.join("\n") + "\n"))?;
    write_file(
        "/etc/sysctl.d/zz-hanse-node.conf",
        &SYSCTLS.map(|name| format!("{name} = 1\n")).concat(),
    )?;
    for module in MODULES {
        if let Err(error) = run_command("modprobe", &[module], clock).await {
            tracing::debug!(module, %error, "cannot load a module, which may be built in");
        }
    }
    for name in SYSCTLS {
        let written = fs::write(Path::new("/proc/sys").join(name), "1");
        written.map_err(|error| NodeError::Kernel(name, error.kind()))?;
    }
    Ok(())
}
