//! Builds, checks, tests and starts Hanse from a checkout. Run `cargo xtask --help` for the commands.

use std::process::ExitCode;

use anyhow::Result;
use clap::{Parser, Subcommand};

mod advisories;
mod api_docs;
mod bench;
mod build;
mod cargo;
mod chaos;
mod check;
mod deflake;
mod dist;
mod docs;
mod doctests;
mod down;
mod e2e;
mod formats;
mod jobs;
mod local_clusters;
mod prerequisites;
mod progress;
mod record;
mod sim;
mod stages;
mod step;
mod test;
mod tidy;
mod tools;
mod up;
mod web;
mod web_runner;

#[derive(Parser)]
#[command(
    name = "cargo xtask",
    bin_name = "cargo xtask",
    about,
    disable_help_subcommand = true
)]
struct Cli {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Install missing dependencies, build Hanse, and start it on this machine
    Up(up::Options),
    /// Stop Hanse, and remove the clusters of `up --with-kubernetes`
    Down(down::Options),
    /// Build Hanse without starting it, and print the path of the binary
    Build {
        /// Build the optimized binary of `up --release` and `bench`
        #[arg(long)]
        release: bool,
    },
    /// Run all tests of the default tier, or only the selected ones
    Test(test::Options),
    /// Repeat the selected tests under CPU load, until one fails
    Deflake(deflake::Options),
    /// Run the slow end-to-end suites
    E2e(e2e::Options),
    /// Inject faults into three regions under load, check the history, and write a report. Needs root
    Chaos {
        #[command(flatten)]
        arguments: chaos::Arguments,
        #[command(flatten)]
        record: record::Record,
    },
    /// Run the replicated store under simulated faults. One seed always gives the same run
    Sim(sim::Options),
    /// Render docs/VERIFICATION.md from the log of recorded runs, or add the cause of a failure to both
    Verification(record::Options),
    /// Check formatting, project rules, lints and dependency licences
    Check,
    /// Check the Rust, npm and Go dependencies for security advisories. Needs the network
    Advisories,
    /// Check only the project rules: layers, import cycles, size limits and vocabulary (takes seconds)
    Tidy,
    /// Run a benchmark against a peer system, with an optimized build
    Bench(bench::Options),
    /// Build the binaries, the Debian package, the image, the charts and the other files of a release into target/dist
    Dist(dist::Options),
    /// Record the profile for `dist --pgo` into deploy/pgo. Run it for each release. It takes over an hour on two cores
    RecordProfile,
    /// Build the web UI into web/dist, which the next build of the binary embeds
    Web,
    /// Regenerate the screenshots of the web UI in docs/images
    Screenshots(web_runner::ScreenshotOptions),
    /// Generate the references of the management API and of the configuration, and the API types of the web UI
    ApiDocs,
    /// Add the new types and fields that Hanse stores or sends to the frozen formats. Run it for each release
    FreezeFormats,
    /// Build the documentation site into target/docs/site, and check its links. Set HANSE_BIN to skip building Hanse
    Docs,
    /// Build the RocksDB library into the cache and configure Cargo to use it
    Rocksdb,
    /// Install Kubernetes and kwok into the cache and print the directory
    KubeTools {
        /// Kubernetes version, such as 1.33 [default: the newest that is available prebuilt]
        #[arg(long, value_name = "VERSION")]
        kubernetes: Option<String>,
    },
    /// Install the programs that tests run (etcd, helm and others) into the cache
    TestTools,
}

fn main() -> ExitCode {
    match run(Cli::parse().task) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(task: Task) -> Result<ExitCode> {
    match task {
        Task::Chaos { arguments, record } => return Ok(chaos::run(&arguments, &record)),
        Task::Up(options) => up::run(&options),
        Task::Down(options) => down::run(&options),
        Task::Test(options) => test::run(&options),
        Task::Deflake(options) => deflake::run(&options),
        Task::Build { release } => {
            build::hanse(build::Profile::from_flag(release)).map(|path| println!("{}", path.display()))
        }
        Task::E2e(options) => e2e::run(&options),
        Task::Sim(options) => sim::run(&options),
        Task::Verification(options) => record::update_page(&options),
        Task::Check => stages::run(check::stages()),
        Task::Advisories => stages::run(advisories::stages()),
        Task::Tidy => check::tidy(),
        Task::Bench(options) => bench::run(&options),
        Task::Dist(options) => dist::run(&options),
        Task::RecordProfile => dist::pgo::record(),
        Task::Web => web::build(),
        Task::Screenshots(options) => web_runner::screenshots(&options),
        Task::ApiDocs => api_docs::write(),
        Task::FreezeFormats => formats::freeze(),
        Task::Docs => docs::run(),
        Task::Rocksdb => tools::ensure_build_dependencies(),
        Task::KubeTools { kubernetes } => {
            let dir = match kubernetes {
                Some(version) => Some(tools::kubernetes::ensure_version(&version)?),
                None => tools::kubernetes::ensure_default()?,
            };
            // Progress goes to standard error, so scripts can capture the directory.
            if let Some(dir) = dir {
                println!("{}", dir.display());
            }
            Ok(())
        }
        Task::TestTools => tools::ensure_test_tools(),
    }?;
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(args: &[&str]) -> Result<Task, clap::Error> {
        Cli::try_parse_from([&["xtask"], args].concat()).map(|cli| cli.task)
    }

    /// A typing mistake must fail at once, not after a build of several minutes.
    #[test]
    fn invalid_arguments_are_rejected_before_any_build() {
        for args in [
            &["up", "--tenant"][..],
            &["up", "eu"],
            &["up", "--with-kubernetes=a,../b"],
            &["down", "--cluster="],
            &["test", "--fast"],
            &["tset"],
            &["e2e", "vclutser"],
            &["chaos", "region-los"],
            &["chaos", "--duration", "10"],
            &["e2e", "nodes", "one_test", "--record"],
            &["deflake", "--runs=0", "mvcc"],
            &["bench"],
            &["bench", "stor"],
        ] {
            assert!(parse(args).is_err(), "{args:?} was accepted");
        }
    }

    #[test]
    fn arguments_are_forwarded() {
        let up = parse(&["up", "--regions", "a,b", "--address-block", "9", "--no-tenant"]);
        let expected = ["--regions=a,b", "--address-block=9", "--no-tenant"];
        assert!(matches!(&up, Ok(Task::Up(options)) if options.hanse_args() == expected));
        assert!(matches!(parse(&["up", "--demo"]), Ok(Task::Up(options)) if options.hanse_args() == ["--demo"]));

        let test = parse(&["test", "-p", "hanse-state", "--lib", "mvcc", "--", "--nocapture"]);
        let expected = [
            "--package=hanse-state",
            "--package=hanse-features",
            "--lib",
            "mvcc",
            "--",
            "--nocapture",
        ];
        assert!(matches!(&test, Ok(Task::Test(options)) if options.nextest_args() == expected));

        let expected = ["--workspace", "--tests"];
        assert!(matches!(parse(&["test"]), Ok(Task::Test(options)) if options.nextest_args() == expected));
    }
}
