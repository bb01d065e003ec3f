//! `cargo xtask e2e`: suites that are too slow for `cargo xtask test`.
//!
//! A Rust test belongs to a suite if it is in a module named `e2e_<suite>`. `cargo xtask test` compiles such tests but
//! does not run them.

use std::path::Path;

use anyhow::Result;
use clap::ValueEnum;

use crate::{chaos, test, tools, web};

mod etcd;
mod vcluster;

/// Selection of end-to-end tests.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Suite to run [default: all]
    suite: Option<Suite>,
    /// Run only tests whose names contain this text. For the etcd suite, this is a `go test -run` pattern
    name: Option<String>,
}

#[derive(Clone, Copy, ValueEnum)]
enum Suite {
    /// vClusters, spaces and apps on real Kubernetes clusters, and the unmodified vcluster CLI. Needs root
    Vcluster,
    /// etcd's own end-to-end tests against `hanse store`
    Etcd,
    /// kube-apiserver and a client-go informer on `hanse store`, while members are killed
    Soak,
    /// Real kubelets in local namespaces, from OpenTofu and joined by hand. Needs root
    Nodes,
    /// A short chaos run passes and writes its reports, and an interrupted one cleans up. Needs root
    Chaos,
    /// Each checker of the chaos runs catches a bug that is planted in the real processes. Needs root
    Checkers,
    /// The commands of the installation guides, and upgrades under load. Needs root
    Install,
    /// Losses of servers and agents, backups, membership changes, key rotation and node pools
    Operations,
    /// Snapshots, monitoring with a real Prometheus, usage, notifications and GitOps
    Services,
}

/// Runs the selected suites in order, and stops at the first that fails.
pub(crate) fn run(options: &Options) -> Result<()> {
    if matches!(
        options.suite,
        None | Some(Suite::Vcluster | Suite::Chaos | Suite::Checkers | Suite::Install)
    ) {
        chaos::require_root()?;
    }
    tools::ensure_build_dependencies()?;
    tools::ensure_test_tools()?;
    web::build()?;
    let name = options.name.as_deref();
    for suite in options
        .suite
        .as_ref()
        .map_or(Suite::value_variants(), std::slice::from_ref)
    {
        match suite {
            Suite::Vcluster => {
                vcluster::with_installation(|home| {
                    run_module_with("e2e_vcluster", name, &[(vcluster::HOME_VARIABLE, home)])
                })?;
            }
            Suite::Operations => run_module("e2e_operations", name)?,
            Suite::Services => {
                tools::programs::seaweedfs()?;
                run_module("e2e_services", name)?;
            }
            Suite::Etcd => etcd::run(name)?,
            Suite::Soak => {
                tools::programs::informer()?;
                run_module("e2e_soak", name)?;
            }
            Suite::Nodes => {
                tools::local_node::ensure()?;
                run_module("e2e_nodes", name)?;
            }
            Suite::Chaos => run_chaos_module("e2e_chaos", name)?,
            Suite::Checkers => run_chaos_module("e2e_checkers", name)?,
            Suite::Install => {
                tools::packages::install_machine_packages()?;
                tools::local_node::ensure()?;
                crate::dist::package_dev()?;
                run_chaos_module("e2e_install", name)?;
            }
        }
    }
    Ok(())
}

fn run_chaos_module(module: &str, name: Option<&str>) -> Result<()> {
    tools::packages::install_chaos_packages()?;
    run_module(module, name)
}

fn run_module(module: &str, name: Option<&str>) -> Result<()> {
    run_module_with(module, name, &[])
}

fn run_module_with(module: &str, name: Option<&str>, env: &[(&str, &Path)]) -> Result<()> {
    let filter = format!("--filterset=test(/(^|::){module}::/)");
    let args = ["--workspace", "--ignore-default-filter", &filter]
        .into_iter()
        .chain(name);
    test::nextest(&Vec::from_iter(args.map(str::to_owned)), env)
}
