//! The metrics endpoints. `e2e_monitoring` runs a real Prometheus.

use crate::deploy::{after, read};
use anyhow::{Context as _, Result, ensure};
use hanse_base::clock::SystemClock;
use hanse_base::supervisor::Supervisor;
use hanse_e2e::{Installation, ensure_fails, wait_for_text};
use hanse_telemetry::metrics::{Registry, export_process};
use hanse_telemetry::metrics_endpoint::{self, MetricsConfig};
use hanse_testkit::blocking::eventually;
use hanse_testkit::{Run as _, TIMEOUT, lease_port, tool};
use std::collections::BTreeSet;
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

const TOKEN: &str = "aaaaaaaaaaaaaaaa";
const OTHER_TOKEN: &str = "bbbbbbbbbbbbbbbb";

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
    let output = Command::new(tool("promtool"))
        .args(["check", "metrics"])
        .input(metrics)?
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

    let guide = read("docs/reference/metrics.md");
    let is_documented = |name: &str| {
        let prefixes = ["", "hanse_gateway_", "hanse_audit_", "hanse_store_"];
        let mut forms = prefixes.iter().filter_map(|prefix| name.strip_prefix(prefix));
        forms.any(|form| guide.contains(&format!("`{form}`")))
    };
    let names = after(metrics, "# TYPE ")
        .into_iter()
        .filter_map(|line| line.split(' ').next());
    let missing = Vec::from_iter(names.filter(|name| name.starts_with("hanse_") && !is_documented(name)));
    ensure!(missing.is_empty(), "docs/reference/metrics.md lacks {missing:?}");
    Ok(())
}

/// Returns the metrics addresses of the first region's server and agent.
fn addresses(installation: &Installation) -> [String; 2] {
    [8447, 8448].map(|port| format!("{}:{port}", installation.ip(1, 1)))
}

#[test]
fn servers_and_agents_serve_valid_metrics() -> Result<()> {
    let installation = Installation::shared_without_project()?;
    let [server, agent] = &addresses(&installation);
    for (address, series) in [
        (server, "hanse_cluster_online{agent=\"eu\"} 1"),
        (agent, "hanse_agent_tunnel_up{server=\"eu-1\"} 1"),
    ] {
        wait_for_text(series, || get(address, "/metrics", None))?;
        let _idle_connections = Vec::from_iter((0..200).map(|_| TcpStream::connect(address).unwrap()));
        check_exposition(&get(address, "/metrics", None)?)?;
    }
    installation.finish()
}

/// Checks that the endpoint at `address` accepts only the token that is in `token_file` at the time of a request.
fn check_tokens(address: &str, token_file: &Path) -> Result<()> {
    for (stored, sent, expected) in [
        (TOKEN, None, "401 Unauthorized"),
        (TOKEN, Some(OTHER_TOKEN), "401 Unauthorized"),
        (OTHER_TOKEN, Some(TOKEN), "401 Unauthorized"),
        (OTHER_TOKEN, Some(OTHER_TOKEN), "hanse_build_info"),
        ("", None, "503 Service Unavailable"),
    ] {
        fs::write(token_file, format!("{stored}\n"))?;
        let response = get(address, "/metrics", sent).unwrap_or_else(|error| error.to_string());
        ensure!(response.contains(expected), "{stored:?}, {sent:?}: {response}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn endpoint_accepts_only_its_current_token() -> Result<()> {
    let token_file = tempfile::NamedTempFile::new()?;
    fs::write(token_file.path(), TOKEN)?;
    let config = MetricsConfig {
        listen: ([127, 0, 0, 1], lease_port()).into(),
        token_file: Some(token_file.path().to_owned()),
    };

    let clock = SystemClock::shared();
    let registry = Registry::new();
    export_process(&registry, "test", clock.wall());
    let supervisor = Supervisor::default();
    metrics_endpoint::start(&config, &registry, &clock, &supervisor).await?;

    check_tokens(&config.listen.to_string(), token_file.path())
}

/// Tests that reconfigure the server and the agent.
mod e2e_monitoring {
    use super::*;

    #[test]
    fn servers_and_agents_serve_metrics_only_with_their_token() -> Result<()> {
        let installation = Installation::up_with_regions(&["eu"])?;
        let [server, agent] = &addresses(&installation);

        installation.hanse("down")?;
        let token_file = installation.scratch_path("token");
        fs::write(&token_file, TOKEN)?;
        for (name, address) in [("server.toml", server), ("agent.toml", agent)] {
            let file = installation.region_dir("eu").join(name);
            let text = fs::read_to_string(&file)?;
            fs::write(&file, text.replace(address, "0.0.0.0:8447"))?;
            ensure_fails(
                installation.hanse(&["config", "check", file.to_str().unwrap()]),
                "metrics.token_file",
            )?;
            fs::write(
                &file,
                text.replace("[metrics]", &format!("[metrics]\ntoken_file = {token_file:?}")),
            )?;
        }
        installation.ensure_up()?;
        for address in [server, agent] {
            eventually("the endpoint", || get(address, "/metrics", Some(TOKEN)))?;
        }

        check_tokens(server, &token_file)?;
        check_tokens(agent, &token_file)?;
        installation.finish()
    }
}
