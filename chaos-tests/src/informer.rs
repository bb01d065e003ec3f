//! Runs client-go's informer as a separate process (`deploy/kube-tools/kube/informer`) and records its requests and
//! events.
//!
//! This is the informer that Go controllers use. It connects to one region and fails over to the next.

use anyhow::{Context as _, Result, ensure};
use hanse_e2e::Installation;
use hanse_testkit::{eventually, tool};
use serde_json::Value;
use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader};
use std::process::{Child, Stdio};
use std::sync::{Arc, Mutex, PoisonError};

/// Returns how often the informer has reported each name as added.
fn count_additions(output: &[Value]) -> BTreeMap<String, usize> {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    let added = output.iter().filter(|line| line["event"] == "add");
    for name in added.filter_map(|line| line["name"].as_str()) {
        *counts.entry(name.to_owned()).or_default() += 1;
    }
    counts
}

/// Returns true if `request` reads all objects: as a list, or as a watch that begins with them.
fn is_list(request: &str) -> bool {
    !request.contains("watch=true") || request.contains("sendInitialEvents=true")
}

/// A running informer.
#[derive(Debug)]
pub struct Informer {
    child: Child,
    output: Arc<Mutex<Vec<Value>>>,
}

impl Informer {
    /// Starts an informer that uses the first region while it is available, and waits until its cache has synced.
    /// `resource` has the form `plural.version.group`.
    ///
    /// # Errors
    ///
    /// Returns an error if the informer cannot be started or does not sync in time.
    pub async fn start(installation: &Installation, context: &str, resource: &str) -> Result<Self> {
        let mut command = installation.command(tool("informer"));
        command.args(["--context", context, "--resource", resource]);
        command.args(["--dial", &installation.gateways().join(",")]);
        let mut child = command.stdout(Stdio::piped()).spawn().context("start the informer")?;
        let stdout = BufReader::new(child.stdout.take().context("capture the informer's stdout")?);

        let output: Arc<Mutex<Vec<Value>>> = Arc::default();
        let sink = output.clone();
        // The thread ends when the process exits.
        std::thread::spawn(move || {
            for line in stdout.lines().map_while(Result::ok) {
                let line = serde_json::from_str(&line).unwrap_or_default();
                sink.lock().unwrap_or_else(PoisonError::into_inner).push(line);
            }
        });

        let informer = Self { child, output };
        informer
            .wait_until("cache sync", |output| {
                output.iter().any(|line| line["event"] == "synced")
            })
            .await?;
        Ok(informer)
    }

    async fn wait_until(&self, what: &str, condition: impl Fn(&[Value]) -> bool) -> Result<()> {
        eventually(what, async || {
            let output = self.output.lock().unwrap_or_else(PoisonError::into_inner);
            let last = Vec::from_iter(output.iter().rev().take(5));
            ensure!(condition(&output), "the informer's last output: {last:?}");
            Ok(())
        })
        .await
    }

    /// Waits until the informer has seen each of `names` exactly once. Checks that it listed only once and resumed its
    /// watch at least `min_resumes` times.
    ///
    /// # Errors
    ///
    /// Returns an error if an object does not arrive or any of these checks fails.
    pub async fn check_resumed(&self, names: &[String], min_resumes: usize) -> Result<()> {
        let all = |output: &[Value]| {
            let counts = count_additions(output);
            names.iter().all(|name| counts.contains_key(name))
        };
        self.wait_until("all objects", all).await?;

        let output = self.output.lock().unwrap_or_else(PoisonError::into_inner);
        // Other names may exist in several namespaces.
        let mut duplicates = count_additions(&output);
        duplicates.retain(|name, count| *count > 1 && names.contains(name));
        ensure!(
            duplicates.is_empty(),
            "the informer saw duplicate objects: {duplicates:?}"
        );

        let succeeded = output.iter().filter(|line| line["status"] == 200);
        let requests: Vec<&str> = succeeded.filter_map(|line| line["request"].as_str()).collect();
        let lists = Vec::from_iter(requests.iter().filter(|request| is_list(request)));
        ensure!(lists.len() == 1, "the informer listed again: {lists:?}");

        let resumes = requests.len() - 1;
        ensure!(
            resumes >= min_resumes,
            "the informer resumed its watch too few times: {requests:?}"
        );

        println!(
            "the informer resumed its watch {resumes} times, saw all {} objects once, and listed once",
            names.len()
        );
        Ok(())
    }
}

impl Drop for Informer {
    fn drop(&mut self) {
        if let Err(error) = self.child.kill().and_then(|()| self.child.wait()) {
            eprintln!("failed to stop the informer: {error}");
        }
    }
}
