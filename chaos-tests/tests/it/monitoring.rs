//! The metrics endpoints and the files in `deploy/monitoring`. `e2e_services::monitoring` runs a real Prometheus.

use anyhow::{Context as _, Result, ensure};
use hanse_chaos_tests::Installation;
use hanse_testkit::tool;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{Read as _, Seek as _, Write as _};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

pub const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
pub const TIMEOUT: Duration = Duration::from_secs(180);

pub fn read(path: &str) -> String {
    fs::read_to_string(format!("{ROOT}/{path}")).unwrap()
}

/// Returns the body of a plain HTTP response. The error for another status than 200 has the whole response.
pub fn get(address: &str, path: &str, token: Option<&str>) -> Result<String> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let header = token.map_or(String::new(), |token| format!("Authorization: Bearer {token}\r\n"));
    stream.write_all(format!("GET {path} HTTP/1.0\r\n{header}\r\n").as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    ensure!(response.split(' ').nth(1) == Some("200"), "{response}");
    Ok(response.split_once("\r\n\r\n").context("no body")?.1.to_owned())
}

/// Checks that `metrics` pass promtool's lint, have no duplicate series, and are documented.
pub fn check_exposition(metrics: &str) -> Result<()> {
    let mut input: File = tempfile::tempfile()?;
    input.write_all(metrics.as_bytes())?;
    input.rewind()?;
    let output = Command::new(tool("promtool"))
        .args(["check", "metrics"])
        .stdin(input)
        .output()?;
    let findings = String::from_utf8(output.stderr)?;
    ensure!(output.status.success() || !findings.is_empty(), "{}", output.status);
    // Some of etcd's gauges end in `_total`, and its dashboards need those names.
    let is_from_etcd = |line: &str| line.starts_with("etcd_") && line.contains("should not have \"_total\"");
    ensure!(findings.lines().all(is_from_etcd), "{findings}");

    let mut seen = BTreeSet::new();
    for (series, _value) in metrics.lines().filter_map(|line| line.rsplit_once(' ')) {
        ensure!(seen.insert(series), "{series} is exported twice");
    }

    let guide = read("docs/guides/metrics.md");
    let is_documented = |name: &str| {
        let prefixes = ["", "hanse_gateway_", "hanse_audit_", "hanse_store_"];
        let mut forms = prefixes.iter().filter_map(|prefix| name.strip_prefix(prefix));
        forms.any(|form| guide.contains(&format!("`{form}`")))
    };
    let names = after(metrics, "# TYPE ")
        .into_iter()
        .filter_map(|line| line.split(' ').next());
    let missing = Vec::from_iter(names.filter(|name| name.starts_with("hanse_") && !is_documented(name)));
    ensure!(missing.is_empty(), "docs/guides/metrics.md lacks {missing:?}");
    Ok(())
}

/// Returns the rest of each line that starts with `prefix`.
fn after<'a>(text: &'a str, prefix: &str) -> Vec<&'a str> {
    text.lines()
        .filter_map(|line| line.trim().strip_prefix(prefix))
        .collect()
}

#[test]
fn alert_rules_pass_their_promtool_tests() -> Result<()> {
    for args in [
        ["check", "config", "prometheus.yaml"],
        ["test", "rules", "alerts.test.yaml"],
    ] {
        let mut promtool = Command::new(tool("promtool"));
        let output = promtool
            .args(args)
            .current_dir(format!("{ROOT}/deploy/monitoring"))
            .output()?;
        ensure!(
            output.status.success(),
            "{}",
            String::from_utf8([output.stdout, output.stderr].concat())?
        );
    }
    Ok(())
}

#[test]
fn every_alert_has_a_test_and_a_runbook_entry() {
    let rules = read("deploy/monitoring/alerts.yaml");
    let alerts = after(&rules, "- alert: ");
    assert!(!alerts.is_empty());
    assert_eq!(alerts, after(&read("docs/guides/alerts.md"), "### "));
    let anchors = Vec::from_iter(alerts.iter().map(|alert| alert.to_lowercase()));
    let link = "runbook_url: docs/guides/alerts.md#";
    assert_eq!(anchors, after(&rules, link));
    // Only a test in which the alert fires has its annotations.
    let tests = read("deploy/monitoring/alerts.test.yaml");
    let mut tested = after(&tests, link);
    tested.dedup();
    assert_eq!(anchors, tested);
}

#[test]
fn servers_and_agents_serve_valid_metrics_only_with_their_token() -> Result<()> {
    let installation = Installation::up_with_regions(144, &["eu"])?;
    let (server, agent) = ("127.144.1.1:8447", "127.144.1.1:8448");
    for (address, series) in [
        (server, "hanse_cluster_online{agent=\"eu\"} 1"),
        (agent, "hanse_agent_tunnel_up{server=\"eu-1\"} 1"),
    ] {
        installation.wait_until(series, TIMEOUT, || {
            ensure!(get(address, "/metrics", None)?.contains(series));
            Ok(())
        })?;
        let _idle_connections = Vec::from_iter((0..200).map(|_| TcpStream::connect(address).unwrap()));
        check_exposition(&get(address, "/metrics", None)?)?;
    }

    installation.hanse(&["down"])?;
    let (first, second) = ("a".repeat(16), "b".repeat(16));
    let token_file = installation.scratch_path("token");
    fs::write(&token_file, &first)?;
    for (name, address) in [("server.toml", server), ("agent.toml", agent)] {
        let file = installation.region_dir("eu").join(name);
        let text = fs::read_to_string(&file)?;
        fs::write(&file, text.replace(address, "0.0.0.0:8447"))?;
        let error = installation
            .hanse(&["config", "check", file.to_str().unwrap()])
            .unwrap_err();
        ensure!(format!("{error:#}").contains("metrics.token_file"), "{error:#}");
        fs::write(
            &file,
            text.replace("[metrics]", &format!("[metrics]\ntoken_file = {token_file:?}")),
        )?;
    }
    installation.ensure_up()?;
    for address in [server, agent] {
        installation.wait_until("the endpoint", TIMEOUT, || {
            get(address, "/metrics", Some(&first)).map(drop)
        })?;
    }
    let (first, second) = (first.as_str(), second.as_str());
    for (stored, sent, expected) in [
        (first, None, "401 Unauthorized"),
        (first, Some(second), "401 Unauthorized"),
        (second, Some(first), "401 Unauthorized"),
        (second, Some(second), "hanse_build_info"),
        ("", None, "503 Service Unavailable"),
    ] {
        fs::write(&token_file, format!("{stored}\n"))?;
        for address in [server, agent] {
            let response = get(address, "/metrics", sent).unwrap_or_else(|error| error.to_string());
            ensure!(response.contains(expected), "{stored:?}, {sent:?}: {response}");
        }
    }
    installation.finish()
}
