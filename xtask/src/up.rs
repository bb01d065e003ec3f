//! `cargo xtask up`: goes from a fresh machine to a running installation.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

use crate::build::{self, Profile};
use crate::local_clusters::{self, LocalClusters};
use crate::step::Step;
use crate::tools::packages::on_path;
use crate::tools::{cache, kubernetes, local_node, packages, programs};
use crate::{cargo, chaos, jobs, prerequisites, step};

/// Options of `cargo xtask up`. Those of `hanse up` are repeated here so that mistakes are reported before the build.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Comma-separated region names for a new installation [default: eu,us,ap]
    #[arg(long, value_name = "NAMES")]
    regions: Option<String>,
    /// Use the addresses from 127.<B>.0.1 upwards for a new installation [default: 0]
    #[arg(long, value_name = "B")]
    address_block: Option<u8>,
    /// Do not create the first tenant cluster
    #[arg(long)]
    no_tenant: bool,
    /// Add sample projects, users, templates and tenant clusters
    #[arg(long)]
    demo: bool,
    /// Let `kubectl exec` in a simulated pod run its command on this machine (only for trusted users)
    #[arg(long)]
    exec_on_host: bool,
    /// Also start real Kubernetes clusters with contexts of these names. Needs root [default: prod-us,prod-eu]
    #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = local_clusters::parse_name)]
    #[arg(num_args = 0..=1, default_missing_value = "prod-us,prod-eu")]
    with_kubernetes: Vec<String>,
    /// Add the template `production`, whose nodes are real kubelets on this machine. Needs root
    #[arg(long)]
    real_nodes: bool,
    /// Run an optimized binary. It is several times faster, but takes much longer to build
    #[arg(long)]
    release: bool,
}

impl Options {
    /// Returns the arguments for `hanse up` that are fixed when the installation is created.
    fn layout_args(&self) -> Vec<String> {
        let regions = self.regions.as_ref().map(|names| format!("--regions={names}"));
        let block = self.address_block.map(|block| format!("--address-block={block}"));
        regions.into_iter().chain(block).collect()
    }

    /// Returns the arguments for `hanse up`.
    pub(crate) fn hanse_args(&self) -> Vec<String> {
        let no_tenant = self.no_tenant.then(|| "--no-tenant".to_owned());
        let demo = self.demo.then(|| "--demo".to_owned());
        let exec_on_host = self.exec_on_host.then(|| "--exec-on-host".to_owned());
        let flags = [no_tenant, demo, exec_on_host].into_iter().flatten();
        self.layout_args().into_iter().chain(flags).collect()
    }
}

/// Installs dependencies, builds Hanse, and runs `hanse up`.
pub(crate) fn run(options: &Options) -> Result<()> {
    let needs_root = options.real_nodes || !options.with_kubernetes.is_empty();
    if needs_root {
        chaos::require_root()?;
    }
    let profile = Profile::from_flag(options.release);
    let stage = |number, title| step::begin_stage(number, 3, title);

    stage(1, "Checking prerequisites");
    prerequisites::ensure(options.address_block.unwrap_or(0))?;

    stage(2, "Building Hanse, and installing Kubernetes and helm");
    // The agents find helm in the cache, and install apps with it.
    let install_tools = || Ok((programs::helm()?, kubernetes::ensure_all()?));
    let (binary, (helm, tools)) = jobs::join(|| build::hanse(profile), install_tools)?;

    stage(3, "Starting Hanse");
    match link_into_path("hanse", &binary) {
        Ok(link) => eprintln!("hanse: {} (linked as {})", binary.display(), link.display()),
        Err(error) => eprintln!("hanse: {} (not linked into PATH: {error:#})", binary.display()),
    }
    if let Some(dir) = tools {
        link_if_missing("kubectl", &dir.join("bin/kubectl"));
    }

    let mut up = Command::new(&binary);
    up.arg("up").args(options.hanse_args());
    if !needs_root {
        return Err(up.exec()).with_context(|| format!("start {}", binary.display()));
    }

    link_if_missing("helm", &helm);
    let mut next_steps = String::new();
    if options.real_nodes {
        next_steps += add_real_nodes(options)?;
    }
    if let Some(first) = options.with_kubernetes.first() {
        LocalClusters::of_user()?
            .start(&binary, &options.layout_args(), &options.with_kubernetes)
            .context("start the Kubernetes clusters (`cargo xtask down` removes them)")?;
        next_steps += &format!(
            "\nYour kubeconfig has a context for each Kubernetes cluster: {}. `cargo xtask down` removes them.\n\n  \
             hanse cluster add {first} --kube-context {first}\n  \
             hanse create shop --cluster {first} --template small\n  \
             hanse space create sandbox\n",
            options.with_kubernetes.join(", ")
        );
    }

    ensure!(up.status().context("run hanse up")?.success(), "hanse up failed");
    print!("{next_steps}");
    Ok(())
}

/// Installs what real nodes need, and adds their provider and template. Returns the next steps for the user.
fn add_real_nodes(options: &Options) -> Result<&'static str> {
    packages::install_chaos_packages()?;
    link_if_missing("tofu", &programs::tofu()?);
    // The servers run them, also after a later `hanse up` or `hanse start`.
    for name in ["hanse", "tofu"] {
        on_path(name).with_context(|| format!("real nodes need {name} on PATH; add its directory, shown above"))?;
    }

    let tools = local_node::ensure_with_addons()?;
    let mut setup = LocalClusters::of_user()?.command(cargo::root().join("deploy/examples/nodes/local/setup.sh"));
    let step = Step::start(
        "real nodes",
        "adding the provider `local` and the template `production`",
    );
    step.run(setup.arg(tools).args(options.layout_args()))?;
    step.finish("added");

    Ok(
        "\nThe template `production` has real nodes. Their pods can become root on this machine.\n\n  \
        hanse create shop --template production\n  \
        hanse connect shop\n  \
        helm install shop deploy/examples/shop --wait\n",
    )
}

/// Links a third-party program into `PATH`. One that the user installed takes precedence.
fn link_if_missing(name: &str, program: &Path) {
    if on_path(name).is_none() {
        match link_into_path(name, program) {
            Ok(link) => eprintln!("{name}: linked as {}", link.display()),
            Err(error) => eprintln!("{name}: {} (not linked into PATH: {error:#})", program.display()),
        }
    }
}

/// Creates a symbolic link to `program` in one of the user's directories on `PATH`, and returns the link.
fn link_into_path(name: &str, program: &Path) -> Result<PathBuf> {
    let home = PathBuf::from(std::env::var_os("HOME").context("HOME is not set")?);
    let path = Vec::from_iter(std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()));
    let dir = [home.join(".cargo/bin"), home.join(".local/bin")]
        .into_iter()
        .find(|dir| path.contains(dir) && dir.is_dir())
        .context("neither ~/.cargo/bin nor ~/.local/bin is on PATH")?;

    let link = dir.join(name);
    // An existing link comes from this or another checkout and may be replaced. An installed file may not.
    if link.symlink_metadata().is_ok_and(|metadata| !metadata.is_symlink()) {
        bail!("{} already exists", link.display());
    }

    cache::relink(&link, program)?;
    match on_path(name) {
        Some(first) if first != link => bail!("{} comes first on PATH", first.display()),
        _ => Ok(link),
    }
}
