//! Checks the dependencies in every `Cargo.toml` against the layering in `docs/ARCHITECTURE.md`.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use serde_json::Value;

use super::finding::Finding;
use crate::cargo;

/// Workspace crates from the bottom up, each with the crates that it may depend on. The `hanse-` prefix is omitted.
///
/// A new edge is a design decision: update `docs/ARCHITECTURE.md` together with this table.
const LAYERS: &[(&str, &str)] = &[
    ("meta", ""),
    ("api", "meta"),
    ("template", "meta api"),
    ("base", "meta"),
    ("crypto", "meta base"),
    ("os", "base"),
    ("net", "meta base crypto os"),
    ("telemetry", "meta base crypto net"),
    ("testkit", ""),
    ("shares", "meta api telemetry"),
    ("state", "meta base crypto os telemetry"),
    ("etcd", "meta base crypto net telemetry state"),
    ("storage", "meta api base crypto os net"),
    ("tunnel", "meta api base crypto net telemetry shares"),
    ("k8s", "meta api base tunnel"),
    ("consensus", "meta base crypto os telemetry state etcd"),
    ("controller", "meta api base crypto telemetry shares state"),
    ("ledger", "meta api base crypto state controller"),
    ("quota", "meta api base crypto telemetry state controller ledger"),
    ("usage", "meta api base crypto telemetry state controller quota"),
    (
        "notifications",
        "meta api base crypto net telemetry state controller quota",
    ),
    (
        "snapshots",
        "meta api base crypto net telemetry shares state storage controller quota",
    ),
    ("secrets", "meta api base net telemetry state controller"),
    ("autoscaler", "meta api"),
    ("providers", "meta api base crypto os net telemetry tunnel k8s"),
    (
        "nodes",
        "meta api base crypto net telemetry shares state tunnel k8s controller ledger autoscaler providers",
    ),
    ("fakes", "meta api base telemetry state providers nodes"),
    ("apiserver", "meta api base crypto state"),
    ("audit", "meta api base crypto net telemetry shares state apiserver"),
    ("auth", "meta api base crypto os telemetry shares state apiserver"),
    ("argocd", "meta api base crypto state tunnel k8s controller"),
    ("oidc", "meta api base crypto net state apiserver auth"),
    (
        "resources",
        "meta api template base crypto net telemetry state ledger quota usage autoscaler nodes apiserver auth oidc",
    ),
    (
        "gateway",
        "meta api base crypto net telemetry shares state tunnel k8s ledger quota nodes apiserver audit auth oidc \
         resources",
    ),
    (
        "regions",
        "meta api template base crypto telemetry shares state tunnel controller ledger quota providers nodes",
    ),
    ("node", "meta api base crypto os net tunnel"),
    ("agent-testing", "base crypto testkit tunnel k8s"),
    ("applier", "meta api k8s"),
    ("tenant-nodes", "meta api base crypto net tunnel k8s applier"),
    (
        "agent",
        "meta api base crypto os net telemetry shares tunnel k8s applier tenant-nodes",
    ),
    (
        "server",
        "meta api base crypto os net telemetry shares storage state etcd tunnel k8s consensus controller quota \
         usage snapshots notifications secrets providers nodes argocd gateway regions",
    ),
    ("web", ""),
    ("local", "meta api base crypto os net tunnel agent"),
    (
        "hanse",
        "meta api template base crypto os net telemetry storage tunnel agent node server web local",
    ),
    (
        "e2e",
        "meta api base crypto os net telemetry storage state etcd consensus testkit",
    ),
    (
        "chaos-tests",
        "meta api base crypto os state etcd consensus testkit e2e",
    ),
    (
        "sim",
        "meta api base crypto os testkit state tunnel consensus controller ledger fakes agent server chaos-tests",
    ),
    (
        "bench",
        "meta api base crypto state etcd tunnel consensus autoscaler gateway testkit e2e chaos-tests",
    ),
    (FEATURES, ""),
    ("xtask", ""),
];

/// Additional edges that only tests may use. The gateway's tests of deletion and expiry need the controllers, and
/// end-to-end tests use the workloads and faults of the chaos tests. The installer's tests load its server files.
/// The tests of `agent`, `applier` and `tenant-nodes` need an API server, and the last compare the planner with
/// kube-scheduler.
const DEV_EDGES: &[(&str, &str)] = &[
    ("agent", "agent-testing"),
    ("applier", "agent-testing"),
    ("tenant-nodes", "agent-testing"),
    ("tenant-nodes", "autoscaler"),
    ("gateway", "controller"),
    ("gateway", "fakes"),
    ("gateway", "regions"),
    ("regions", "k8s"),
    ("regions", "fakes"),
    ("e2e", "chaos-tests"),
    ("local", "server"),
];

/// Crate that lists every third-party dependency. See `xtask/features/lib.rs`.
const FEATURES: &str = "features";

/// Libraries that would bring an async runtime or I/O into the crates of pure types and rules.
const IO_LIBRARIES: &[&str] = &[
    "tokio",
    "async-std",
    "mio",
    "hyper",
    "axum",
    "tonic",
    "reqwest",
    "kube",
    "rustix",
];

/// Third-party libraries that a crate must not depend on, as name prefixes.
const FORBIDDEN: &[(&str, &[&str])] = &[
    ("meta", IO_LIBRARIES),
    ("api", IO_LIBRARIES),
    ("template", IO_LIBRARIES),
    ("autoscaler", IO_LIBRARIES),
    ("base", &["axum"]),
    ("state", &["axum"]),
    ("tunnel", &["axum"]),
    ("xtask", &["tokio"]),
];

/// Third-party libraries, as name prefixes, that only one crate may depend on, so that they can be replaced there.
const OWNERS: &[(&str, &str)] = &[
    ("reqwest", "net"),
    ("openraft", "consensus"),
    ("rocksdb", "state"),
    ("quinn", "tunnel"),
];

/// Checks the manifests of all workspace members.
pub(super) fn check(root: &Path) -> Result<Vec<Finding>> {
    let metadata = cargo::metadata()?;
    let packages = metadata["packages"]
        .as_array()
        .context("cargo metadata lists no packages")?;
    let features = packages.iter().find(|package| short_name(&package["name"]) == FEATURES);
    let unified = features.map(dependencies).unwrap_or_default();

    let mut findings = Vec::new();
    for package in packages {
        let manifest = Path::new(package["manifest_path"].as_str().unwrap_or_default());
        let text = fs::read_to_string(manifest).with_context(|| format!("read {}", manifest.display()))?;
        let file = manifest.strip_prefix(root).unwrap_or(manifest);
        let name = short_name(&package["name"]);

        if !LAYERS.iter().any(|(layer, _)| *layer == name) {
            findings.push(Finding::new(
                file,
                1,
                "layers",
                format!("add {name} to xtask/src/tidy/layers.rs"),
            ));
            continue;
        }

        for dependency in dependencies(package) {
            let line = line_of(&text, dependency["name"].as_str().unwrap_or_default());
            let is_dev = dependency["kind"] == "dev";
            let problem = check_edge(name, short_name(&dependency["name"]), is_dev);
            findings.extend(problem.map(|message| Finding::new(file, line, "layers", message)));

            let is_listed =
                |other: &Value| other["name"] == dependency["name"] && other["features"] == dependency["features"];
            if dependency["path"].is_null() && dependency["optional"] == false && !unified.iter().any(is_listed) {
                let message = "set its features in the workspace manifest, and list it in xtask/features/Cargo.toml";
                findings.push(Finding::new(file, line, "features", message));
            }
        }
    }

    Ok(findings)
}

fn dependencies(package: &Value) -> &[Value] {
    package["dependencies"]
        .as_array()
        .map(Vec::as_slice)
        .unwrap_or_default()
}

fn short_name(name: &Value) -> &str {
    name.as_str().unwrap_or_default().trim_start_matches("hanse-")
}

/// Returns the problem and its remedy if the crate `name` must not depend on `dependency`.
fn check_edge(name: &str, dependency: &str, is_dev: bool) -> Option<String> {
    let is_dev_edge = dependency == "testkit" || DEV_EDGES.contains(&(name, dependency));
    if name == FEATURES || dependency == name || is_dev && is_dev_edge {
        return None;
    }
    if LAYERS.iter().any(|(layer, _)| *layer == dependency) {
        let allowed = LAYERS
            .iter()
            .any(|(layer, below)| *layer == name && below.split(' ').any(|b| b == dependency));
        return (!allowed)
            .then(|| format!("{name} must not depend on {dependency}: move the shared code to a lower crate"));
    }
    // The microbenchmarks call the Raft log through openraft's storage traits.
    if (name, dependency) == ("bench", "openraft") {
        return None;
    }
    if let Some((_, owner)) = OWNERS
        .iter()
        .find(|(prefix, owner)| dependency.starts_with(prefix) && *owner != name)
    {
        return Some(format!("only {owner} may depend on {dependency}: use that crate's API"));
    }
    let (_, prefixes) = FORBIDDEN.iter().find(|(layer, _)| *layer == name)?;
    let forbidden = prefixes.iter().any(|prefix| dependency.starts_with(prefix));
    forbidden.then(|| format!("{name} must not depend on {dependency}: do this in a higher crate"))
}

/// Returns the number of the line that declares `dependency`, or 1.
fn line_of(manifest: &str, dependency: &str) -> usize {
    let declares = |line: &str| {
        line.strip_prefix(dependency)
            .is_some_and(|rest| rest.starts_with([' ', '.', '=']))
    };
    manifest.lines().position(declares).map_or(1, |index| index + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_crate_depends_only_on_lower_layers() {
        for (index, (name, dependencies)) in LAYERS.iter().enumerate() {
            for dependency in dependencies.split_whitespace() {
                let is_below = LAYERS[..index].iter().any(|(layer, _)| *layer == dependency);
                assert!(is_below, "{name} depends on {dependency}, which is not below it");
            }
        }
    }

    #[test]
    fn edges_are_checked_against_layers_owners_and_forbidden_libraries() {
        for (name, dependency, is_dev, allowed) in [
            ("gateway", "state", false, true),
            ("gateway", "axum", false, true),
            ("gateway", "consensus", false, false),
            ("gateway", "consensus", true, false),
            ("gateway", "regions", true, true),
            ("gateway", "regions", false, false),
            ("agent", "state", false, false),
            ("agent", "testkit", true, true),
            ("agent", "testkit", false, false),
            ("consensus", "openraft-multi", false, true),
            ("server", "openraft-multi", false, false),
            ("gateway", "quinn-proto", false, false),
            ("api", "serde", false, true),
            ("api", "tokio-util", false, false),
        ] {
            assert_eq!(
                check_edge(name, dependency, is_dev).is_none(),
                allowed,
                "{name} -> {dependency}"
            );
        }
    }

    #[test]
    fn finding_points_at_the_declaration() {
        let manifest = "[dependencies]\nkube-runtime = \"1\"\nkube.workspace = true\n";
        assert_eq!(line_of(manifest, "kube"), 3);
        assert_eq!(line_of(manifest, "absent"), 1);
    }
}
