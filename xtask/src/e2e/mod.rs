//! `cargo xtask e2e`: suites that are too slow for `cargo xtask test`.
//!
//! A Rust test belongs to a suite if it is in a module named `e2e_<suite>`. `cargo xtask test` compiles such tests but
//! does not run them.

use std::process::Command;

use anyhow::{Result, ensure};
use clap::ValueEnum;

use crate::record::{self, Record, Summary};
use crate::stages::{self, Stage};
use crate::tools::{self, packages};
use crate::web_runner::Set;
use crate::{build, cargo, chaos, test, web};

mod conformance;
mod etcd;
mod failures;
mod pod;
mod upgrade;
mod vcluster;

/// Selection of end-to-end tests.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Suite to run [default: all]
    suite: Option<Suite>,
    /// Run only tests whose names contain this text. For the etcd suite, this is a `go test -run` pattern. For
    /// the pod suite, it is the step after which to stop and keep the clusters
    #[arg(conflicts_with = "record")]
    name: Option<String>,
    #[command(flatten)]
    record: Record,
    #[command(flatten)]
    conformance: conformance::Options,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Suite {
    /// vClusters, spaces and apps on real Kubernetes clusters, and the unmodified vcluster CLI. Needs root
    Vcluster,
    /// Replicated control planes in pods, from the charts to a GPU job and the loss of their cluster. Needs root
    Pod,
    /// etcd's own end-to-end tests against `hanse store`
    Etcd,
    /// kube-apiserver and a client-go informer on `hanse store`, while members are killed
    Soak,
    /// An hour of tenant clusters, nodes, access keys and snapshots leaks no memory, file descriptor or key
    Churn,
    /// An hour of GPU jobs, backups and random faults on real nodes loses and leaks nothing. Needs root
    Endurance,
    /// Real kubelets in local namespaces, from OpenTofu and joined by hand. Needs root
    Nodes,
    /// Queued training jobs and AI workloads, with real kubelets, the real Kueue and fake GPUs. Needs root
    Gpu,
    /// Kubernetes' conformance tests, through the gateway on two real nodes. Needs root
    Conformance,
    /// A short chaos run passes and writes its reports, and an interrupted one cleans up. Needs root
    Chaos,
    /// Each checker of the chaos runs catches a bug that is planted in the real processes. Needs root
    Checkers,
    /// Each check of the simulation catches a planted bug
    Planted,
    /// The commands of the installation guides, with the artifacts of a release build. Needs root
    Install,
    /// Losses of agents, partitions, stale reads, region drains and drills
    Failover,
    /// Recovery from the loss of a majority, and restores of backups
    Recovery,
    /// No damage inside a tenant cluster prevents its wake, failover, upgrade, restore or deletion
    Repair,
    /// Servers that are discovered, removed, replaced, upgraded and relayed through
    Servers,
    /// A rolling upgrade under load, and restores of the backups of earlier builds
    Upgrade,
    /// Regional store groups, moves between groups, and their repair
    Groups,
    /// Regional tenant clusters keep working while their region is cut off
    Autonomy,
    /// Certificate renewal and key rotation
    Certificates,
    /// Node pools under quotas, and through the loss of their coordinator
    Autoscaling,
    /// Withheld logins and unread watches fail no request of another customer
    Fairness,
    /// Snapshots and backups on a real S3 server and on emulators of Azure and GCS, and interrupted restores
    Snapshots,
    /// Dashboards and alerts with a real Prometheus, traces with a real collector, usage, and webhooks
    Monitoring,
    /// Tenant clusters respond through the gateway as they do directly, and get Argo CD's cluster Secrets
    Clients,
    /// The real Argo CD, Keycloak, Vault, and OpenTofu's Kubernetes provider. Needs micromamba, mamba or conda
    Integrations,
    /// The AWS module against moto, and a module that runs in a tenant cluster. Needs micromamba, mamba or conda
    Clouds,
    /// The parsers of customers' input stay within limits on time, memory and stack
    Fuzz,
    /// The accessibility scan of every page, and the slow browser journeys
    Web,
}

impl Suite {
    fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    /// Returns true if the suite needs the switches of a debug build, or runs no binary.
    fn ignores_prebuilt(self) -> bool {
        matches!(
            self,
            Self::Chaos | Self::Checkers | Self::Planted | Self::Servers | Self::Fuzz
        )
    }

    /// Describes the binary under test, for the record.
    fn build(self) -> Result<String> {
        match self {
            _ if self.ignores_prebuilt() => Ok("dev".to_owned()),
            Self::Install => record::build_under_test("release"),
            _ => record::build_under_test("dev"),
        }
    }

    fn needs_root(self) -> bool {
        matches!(
            self,
            Self::Vcluster
                | Self::Pod
                | Self::Nodes
                | Self::Gpu
                | Self::Endurance
                | Self::Conformance
                | Self::Chaos
                | Self::Checkers
                | Self::Install
        )
    }
}

/// Runs the selected suite, or all suites. Without root, all suites means those that do not need it.
pub(crate) fn run(options: &Options) -> Result<()> {
    let flags = &options.conformance.flags();
    ensure!(
        flags.is_empty() || matches!(options.suite, Some(Suite::Conformance)),
        "only the suite conformance accepts {}",
        flags.join(" ")
    );
    if options.suite.is_some_and(Suite::needs_root) {
        chaos::require_root()?;
    }

    let suites = match &options.suite {
        Some(suite) => std::slice::from_ref(suite),
        None => Suite::value_variants(),
    };
    let mut all = Vec::new();
    for &suite in suites {
        let title = format!("e2e {}", suite.name());
        if suite.needs_root() && !packages::is_root()? {
            eprintln!("SKIP [needs root] {title}");
            continue;
        }
        all.push(Stage::new(&title.clone(), move || {
            options.record.run(&title, flags, &suite.build()?, |summary| {
                run_suite(suite, options, summary)
            })
        }));
    }
    stages::run(all)
}

fn run_suite(suite: Suite, options: &Options, summary: &mut Summary) -> Result<()> {
    let name = options.name.as_deref();
    if matches!(suite, Suite::Conformance) {
        return conformance::run(&options.conformance, name, options.record.is_requested(), summary);
    }
    if matches!(suite, Suite::Pod) {
        return pod::run(name, |steps| run_tests(steps, options, summary));
    }

    tools::ensure_build_dependencies()?;
    tools::ensure_test_tools()?;
    web::build()?;
    if suite.needs_root() {
        packages::install_chaos_packages()?;
    }

    let mut tests = test::nextest("run")?;
    tests.args(["--workspace", "--ignore-default-filter"]).args(name);
    tests.arg(format!("--filterset=test(/(^|::)e2e_{}::/)", suite.name()));
    match build::prebuilt()? {
        Some(binary) if !suite.ignores_prebuilt() => tests.env("HANSE_BIN", binary),
        _ => tests.env_remove("HANSE_BIN"),
    };

    match suite {
        Suite::Etcd => return etcd::run(name, &mut summary.failures),
        Suite::Web => return run_tests(Set::Slow.command()?.args(name), options, summary),
        Suite::Vcluster => {
            tools::programs::traefik()?;
            return vcluster::with_installation(|home| {
                run_tests(tests.env(vcluster::HOME_VARIABLE, home), options, summary)
            });
        }
        Suite::Snapshots => {
            tools::programs::seaweedfs()?;
            tools::npm::azurite()?;
            tools::programs::fake_gcs_server()?;
        }
        Suite::Monitoring => drop(tools::programs::otelcol()?),
        Suite::Integrations => tools::integrations::ensure()?,
        Suite::Clouds => tools::integrations::ensure_clouds()?,
        Suite::Soak => drop(tools::programs::informer()?),
        Suite::Groups => {
            tools::programs::informer()?;
            // Cargo builds this file with the tests.
            tests.env("HANSE_DEBUG_BIN", cargo::target_dir()?.join("debug/hanse"));
        }
        Suite::Upgrade => {
            tools::programs::informer()?;
            upgrade::prepare(&mut tests)?;
        }
        Suite::Nodes => {
            tools::programs::csi_mock()?;
            tools::local_node::ensure_stock_os()?;
            tools::local_node::ensure_with_addons()?;
        }
        Suite::Gpu => {
            tools::gpu_stack::ensure()?;
        }
        Suite::Endurance => {
            tools::local_node::ensure()?;
            tools::gpu_stack::fake_gpu()?;
            // It prints its progress.
            tests.arg("--no-capture");
        }
        Suite::Checkers => {
            tests.env("HANSE_BIN", build::hanse_with_planted_bugs()?);
        }
        Suite::Install => prepare_install(&mut tests)?,
        _ => {}
    }

    run_tests(&mut tests, options, summary)
}

/// Runs a test runner. It keeps the terminal, unless the record needs the names of the failed tests.
fn run_tests(runner: &mut Command, options: &Options, summary: &mut Summary) -> Result<()> {
    if options.record.is_requested() {
        failures::run_and_collect(runner, &mut summary.failures)
    } else {
        test::run_tests(runner)
    }
}

/// Makes `tests` run on the artifacts of a release.
fn prepare_install(tests: &mut Command) -> Result<()> {
    packages::install_machine_packages()?;
    tools::local_node::ensure_with_addons()?;
    tools::local_node::ensure_control_plane()?;
    tests.env("HANSE_BIN", crate::dist::for_tests()?.join("hanse"));
    // Only a debug build can act as the outdated agent that the release has to replace.
    let debug = build::binary("hanse", build::Profile::Dev)?;
    let image = debug.with_extension("oci.tar");
    tests.env("HANSE_DEBUG_IMAGE", &image);
    crate::dist::write_image(&debug, &image)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::step;

    /// Nothing would run the tests of such a module.
    #[test]
    fn no_module_is_named_after_a_missing_suite() {
        let mut grep = Command::new("git");
        grep.args(["grep", "--untracked", "-hoE", "mod e2e_[a-z_]+", "--", "*.rs"]);
        for module in step::stdout(grep.current_dir(cargo::root())).unwrap().lines() {
            let (_, suite) = module.split_once('_').unwrap();
            assert!(Suite::from_str(suite, false).is_ok(), "{module}");
        }
    }
}
