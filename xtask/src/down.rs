//! `cargo xtask down`: undoes `cargo xtask up`, including its Kubernetes clusters.

use std::os::unix::process::CommandExt;

use anyhow::{Context, Result};

use crate::cargo;
use crate::local_clusters::{self, LocalClusters};
use crate::tools::packages::on_path;

/// Options of `cargo xtask down`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Also delete the data of Hanse. The Kubernetes clusters always lose theirs
    #[arg(long)]
    delete: bool,
    /// Only kill and remove this Kubernetes cluster, for example to try a failover
    #[arg(long, value_name = "NAME", value_parser = local_clusters::parse_name, conflicts_with = "delete")]
    cluster: Option<String>,
}

/// Removes one cluster, or removes all and replaces this process with `hanse down`.
pub(crate) fn run(options: &Options) -> Result<()> {
    let clusters = LocalClusters::of_user()?;
    if let Some(name) = &options.cluster {
        return clusters.remove(name);
    }
    clusters.remove_all()?;

    let target = cargo::target_dir()?;
    let built = ["debug/hanse", "release/hanse"].map(|file| target.join(file));
    let binary = on_path("hanse").into_iter().chain(built).find(|file| file.is_file());
    let mut down = clusters.command(binary.context("hanse is neither on PATH nor built")?);
    down.arg("down");
    if options.delete {
        down.arg("--delete");
    }
    Err(down.exec()).context("run hanse down")
}
