//! Starts the servers, agents and tenant clusters of a local installation, and waits until they are ready.

use super::templates;
use crate::app::App;
use crate::client::http::HttpRequest;
use crate::client::management::path;
use crate::client::{BaseUrl, FailureStage, HttpClient, ManagementClient};
use crate::commands::agent::ensure_cluster;
use crate::commands::create::{NewTenant, create_instance};
use crate::commands::status::is_revoked;
use crate::error::{Error, ErrorClass, Result};
use crate::files;
use crate::local::generate;
use crate::local::installation::{Installation, InstallationLock};
use crate::local::layout::{Layout, Region};
use crate::local::service::{Role, Service, StartedService};
use crate::objects;
use crate::output::progress::{Step, format_duration};
use crate::tenant;
use hanse_api::kinds::{
    APPS, CLUSTERS, NODE_PROVIDERS, PROJECTS, SERVERS, VIRTUAL_CLUSTER_INSTANCES, VIRTUAL_CLUSTER_TEMPLATES,
};
use hanse_api::name::project_of_namespace;
use hanse_api::resources::HostChangeReason;
use hanse_api::resources::MemberRole;
use hanse_api::resources::project::AllowedTemplate;
use hanse_runtime::http_client::Trust;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::time::Duration;

/// Interval between status polls.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time for the servers to elect leaders and become ready.
const SERVERS_TIMEOUT: Duration = Duration::from_secs(90);
/// Time for the agents to enrol and connect.
const AGENTS_TIMEOUT: Duration = Duration::from_secs(90);
/// Time for the servers to report that they reach the agents. It is longer than the servers' own wait for agents.
const AGENT_REACHABILITY_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for the API server of the initial tenant cluster to become ready.
const NEW_TENANT_TIMEOUT: Duration = Duration::from_secs(180);
/// Time for each existing tenant cluster to become ready after a restart.
const TENANT_RESTART_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for the initial administrator to be created after the first election.
const ADMIN_TIMEOUT: Duration = Duration::from_secs(20);
/// Name of the initial tenant cluster.
pub(super) const DEMO_TENANT: &str = "demo";
/// Project of the initial tenant cluster.
const DEFAULT_PROJECT: &str = "default";
/// Maximum number of existing tenant clusters to wait for after a restart.
const MAX_TENANTS_TO_AWAIT: usize = 16;

/// Returns whether `region` has no server left in `servers`, or `None` if that cannot be determined yet.
///
/// An entry without a role is ambiguous. It belongs either to a server that removed itself and that the management
/// group's leader has not cleaned up yet, or to one that is about to join.
fn is_removed(servers: &[Value], region: &str) -> Option<bool> {
    let own = || {
        servers
            .iter()
            .filter(|one| objects::text(one, "/spec/region") == region)
    };
    let has_role = |server: &Value| objects::text(server, "/status/role") != MemberRole::None.as_str();
    if region.is_empty() || own().any(has_role) {
        return Some(false);
    }
    (!servers.is_empty() && own().next().is_none()).then_some(true)
}

/// Returns true if a tenant cluster is expected to become ready without a change by its user.
fn should_run(vci: &Value) -> bool {
    !matches!(tenant::phase(vci), "Sleeping" | "Terminating" | "Failed")
        && objects::text(vci, "/status/reason") != "NoClusterFits"
}

/// Starts the parts of an installation and waits for them to become ready.
pub(crate) struct Launcher<'a> {
    app: &'a App,
    installation: &'a Installation,
    lock: &'a InstallationLock,
    pub(super) management: ManagementClient,
}

impl<'a> Launcher<'a> {
    /// Creates a launcher that uses the administrator's key and the load balancer.
    pub(crate) fn new(app: &'a App, installation: &'a Installation, lock: &'a InstallationLock) -> Result<Self> {
        let key = installation.admin_key()?;
        let base = BaseUrl::parse(&installation.plan.url())?;
        let http = HttpClient::new(base, &Trust::Pinned(installation.ca()?), Some(&key), app.clock.clone())?;
        Ok(Self {
            app,
            installation,
            lock,
            management: ManagementClient::new(http),
        })
    }

    fn step(&self, name: &str) -> Step {
        Step::start(self.app.output, &self.app.clock, name)
    }

    /// Starts the servers of `regions` and the load balancer, and waits until each gateway is ready.
    pub(crate) async fn start_servers(&self, regions: &[Region]) -> Result<()> {
        let mut step = self.step("servers");
        let layout = &self.installation.layout;
        let services: Vec<Service> = regions
            .iter()
            .map(|region| Service::in_region(layout, &region.name, Role::Server))
            .collect();
        let mut started = start_all(self.app, self.lock, &services).await?;
        let newly_started = started.len();
        started.extend(start_all(self.app, self.lock, &[Service::load_balancer(layout)]).await?);
        let ca = Trust::Pinned(self.installation.ca()?);
        let mut waiting = Vec::new();
        for (region, service) in regions.iter().zip(&services) {
            let http = HttpClient::new(BaseUrl::parse(&region.url())?, &ca, None, self.app.clock.clone())?;
            waiting.push((region.name.clone(), http, service.log.clone()));
        }
        let clock = &self.app.clock;
        let deadline = clock.mono() + SERVERS_TIMEOUT;
        loop {
            let mut left = Vec::new();
            let mut last_reason = String::new();
            for (name, http, log) in waiting {
                // Exclude the agents check, because the agents may not have been started yet.
                if let Err(reason) = check_ready(&http, "/readyz?exclude=agents").await {
                    last_reason = reason;
                    left.push((name, http, log));
                }
            }
            if left.is_empty() {
                break;
            }
            waiting = left;
            let mut exited = 0;
            for one in &mut started {
                let Err(error) = one.ensure_running() else { continue };
                exited += 1;
                let undecided = !one.region().is_empty() && exited < regions.len() && clock.mono() < deadline;
                match self.is_removed(one.region()).await {
                    Some(true) => waiting.retain(|(name, ..)| name != one.region()),
                    // A removed server may exit before the others have elected a leader that can confirm the removal.
                    None if undecided => {}
                    Some(false) | None => return Err(error),
                }
            }
            let names: Vec<&str> = waiting.iter().map(|(name, ..)| name.as_str()).collect();
            if clock.mono() >= deadline {
                let message = format!(
                    "servers not ready after {}: {} ({last_reason})",
                    format_duration(SERVERS_TIMEOUT),
                    names.join(", ")
                );
                let log = waiting
                    .first()
                    .map(|(.., log)| log.display().to_string())
                    .unwrap_or_default();
                return Err(
                    Error::new(ErrorClass::TimedOut, message).with_hint(format!("see the first server's log at {log}"))
                );
            }
            step.set_status(&format!("waiting for {}", names.join(", ")));
            clock.sleep(POLL_INTERVAL).await;
        }
        step.done(&start_summary(regions.len(), newly_started));
        Ok(())
    }

    /// Registers the clusters of `regions`, starts their agents, and waits until they are connected.
    pub(crate) async fn start_agents(&self, regions: &[Region]) -> Result<()> {
        let mut step = self.step("agents");
        self.wait_for_admin().await?;
        let layout = &self.installation.layout;
        let services: Vec<Service> = regions
            .iter()
            .map(|region| Service::in_region(layout, &region.name, Role::Agent))
            .collect();
        for (region, service) in regions.iter().zip(&services) {
            if service.running().is_none() {
                ensure_cluster(&self.management, &region.name, &region.name).await?;
                self.ensure_enrolment_token(region).await?;
            }
        }
        let mut started = start_all(self.app, self.lock, &services).await?;
        let newly_started = started.len();
        let clock = &self.app.clock;
        let deadline = clock.mono() + AGENTS_TIMEOUT;
        loop {
            let clusters: Vec<Value> = self.management.list(&CLUSTERS, None).await?;
            let online = |region: &&Region| {
                // The cluster's status may be stale. An agent that has yet to enrol cannot be connected.
                let enrolled = agent_cert(layout, &region.name).is_file();
                let own = clusters.iter().find(|c| objects::name(c) == region.name);
                enrolled && own.and_then(|c| c.pointer("/status/online")).and_then(Value::as_bool) == Some(true)
            };
            let waiting: Vec<&str> = regions.iter().filter(|r| !online(r)).map(|r| r.name.as_str()).collect();
            if waiting.is_empty() {
                break;
            }
            started.iter_mut().try_for_each(StartedService::ensure_running)?;
            if let Some(region) = waiting
                .iter()
                .find(|region| is_agent_revoked(layout, &clusters, region))
            {
                return Err(revoked_error(layout, region));
            }
            if clock.mono() >= deadline {
                let message = format!(
                    "agents not connected after {}: {}",
                    format_duration(AGENTS_TIMEOUT),
                    waiting.join(", ")
                );
                let log = layout.region(waiting.first().unwrap_or(&""), "log/agent.log");
                return Err(Error::new(ErrorClass::TimedOut, message)
                    .with_hint(format!("see the first agent's log at {}", log.display())));
            }
            step.set_status(&format!("waiting for {}", waiting.join(", ")));
            clock.sleep(POLL_INTERVAL).await;
        }
        for region in regions {
            // The one-time token has been used.
            files::remove(&generate::enrolment_token(layout, &region.name))?;
        }
        self.wait_agents_reachable(regions, &mut step).await?;
        step.done(&start_summary(regions.len(), newly_started));
        Ok(())
    }

    /// Waits until the servers of `regions` can reach all connected agents, so that a region is usable as soon as it is
    /// reported ready.
    ///
    /// A server eventually stops waiting for agents that cannot reach it.
    async fn wait_agents_reachable(&self, regions: &[Region], step: &mut Step) -> Result<()> {
        let ca = Trust::Pinned(self.installation.ca()?);
        let clock = &self.app.clock;
        let deadline = clock.mono() + AGENT_REACHABILITY_TIMEOUT;
        for region in regions {
            let http = HttpClient::new(BaseUrl::parse(&region.url())?, &ca, None, clock.clone())?;
            let server = Service::in_region(&self.installation.layout, &region.name, Role::Server);
            while let Err(last_reason) = check_ready(&http, "/readyz").await {
                if server.running().is_none() && self.is_removed(&region.name).await == Some(true) {
                    let text = "no longer has a server: it was removed from the installation";
                    self.app.output.note(&format!("region {} {text}", region.name));
                    break;
                }
                if clock.mono() >= deadline {
                    let limit = format_duration(AGENT_REACHABILITY_TIMEOUT);
                    let message = format!(
                        "the server of {} is not ready after {limit}: {last_reason}",
                        region.name
                    );
                    let log = self.installation.layout.region(&region.name, "log/server.log");
                    return Err(Error::new(ErrorClass::TimedOut, message)
                        .with_hint(format!("see the log at {}", log.display())));
                }
                step.set_status(&format!("waiting for {} to reach all agents", region.name));
                clock.sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Returns whether the other servers report that the server of `region` was removed, or `None` if that is not known
    /// yet. A removed server exits by itself.
    async fn is_removed(&self, region: &str) -> Option<bool> {
        let servers: Vec<Value> = self.management.list(&SERVERS, None).await.ok()?;
        is_removed(&servers, region)
    }

    /// Waits until the administrator's key is accepted. It is created after the first election.
    async fn wait_for_admin(&self) -> Result<()> {
        let clock = &self.app.clock;
        let deadline = clock.mono() + ADMIN_TIMEOUT;
        loop {
            match self.management.list::<Value>(&PROJECTS, None).await {
                Ok(_) => return Ok(()),
                Err(error) if error.kind() == ErrorClass::Denied && clock.mono() < deadline => {
                    clock.sleep(POLL_INTERVAL).await
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Obtains an enrolment token for an agent that has no certificate yet.
    async fn ensure_enrolment_token(&self, region: &Region) -> Result<()> {
        let layout = &self.installation.layout;
        if agent_cert(layout, &region.name).is_file() {
            return Ok(());
        }
        let path = format!("{}/enrolmenttoken", path(&CLUSTERS, None, Some(&region.name)));
        let reply = self.management.post(path, &json!({})).await?;
        let response: Value = self.management.parse(&reply)?;
        let token = find_token(&response).ok_or_else(|| {
            Error::failed(format!(
                "the server returned no enrolment token for cluster {}",
                region.name
            ))
            .with_hint("compare the client and server versions with `hanse version`")
        })?;
        files::write(
            &generate::enrolment_token(layout, &region.name),
            token.as_bytes(),
            files::PRIVATE,
        )
    }

    /// Installs the built-in node provider and templates, once. Later changes and deletions are left alone.
    pub(crate) async fn ensure_templates(&self) -> Result<()> {
        let marker = self.installation.layout.templates_marker();
        if marker.exists() {
            return Ok(());
        }
        let provider = templates::node_provider()?;
        objects::ensure(&self.management, &NODE_PROVIDERS, objects::name(&provider), &provider).await?;
        for template in templates::built_in()? {
            objects::ensure(
                &self.management,
                &VIRTUAL_CLUSTER_TEMPLATES,
                objects::name(&template),
                &template,
            )
            .await?;
        }
        let app = templates::sample_app()?;
        objects::ensure(&self.management, &APPS, objects::name(&app), &app).await?;
        templates::allow_in_project(&self.management, DEFAULT_PROJECT).await?;
        files::write(&marker, b"", files::PRIVATE)
    }

    /// Creates the initial tenant cluster if there is none, or waits for the existing ones. Returns the name of one to
    /// suggest to the user.
    pub(crate) async fn ensure_tenants(&self, create_initial: bool) -> Result<Option<String>> {
        let all: Vec<Value> = self.management.list(&VIRTUAL_CLUSTER_INSTANCES, None).await?;
        if all.is_empty() && create_initial {
            self.ensure_project().await?;
            let demo = NewTenant {
                name: DEMO_TENANT.to_owned(),
                project: DEFAULT_PROJECT.to_owned(),
                ..NewTenant::default()
            };
            create_instance(&self.management, &demo).await?;
            let mut step = self.step(&format!("tenant {DEMO_TENANT}"));
            tenant::wait_ready(
                &self.management,
                DEFAULT_PROJECT,
                DEMO_TENANT,
                &mut step,
                NEW_TENANT_TIMEOUT,
            )
            .await?;
            step.done("API server is ready");
            return Ok(Some(DEMO_TENANT.to_owned()));
        }
        let existing = self.wait_for_tenants(&all).await;
        let is_demo = |name: &&String| *name == DEMO_TENANT;
        let in_default_project: Vec<&String> = existing
            .iter()
            .filter(|(p, _)| p == DEFAULT_PROJECT)
            .map(|(_, name)| name)
            .collect();
        Ok(in_default_project
            .iter()
            .copied()
            .find(is_demo)
            .or(in_default_project.first().copied())
            .cloned())
    }

    /// Waits until the tenant clusters hosted in `regions` are ready.
    pub(crate) async fn wait_for_tenants_in(&self, regions: &[Region]) -> Result<()> {
        let mut all: Vec<Value> = self.management.list(&VIRTUAL_CLUSTER_INSTANCES, None).await?;
        all.retain(|vci| regions.iter().any(|r| r.name == tenant::host(vci)));
        self.wait_for_tenants(&all).await;
        Ok(())
    }

    /// Reports the tenant clusters that have failed over from `region`, because they do not move back.
    pub(crate) async fn report_failovers_from(&self, region: &str) -> Result<()> {
        let mut all: Vec<Value> = self.management.list(&VIRTUAL_CLUSTER_INSTANCES, None).await?;
        all.retain(|vci| {
            let change = tenant::placement(vci).history.pop();
            change.is_some_and(|change| change.reason == HostChangeReason::Failover && change.from_region == region)
        });
        if !all.is_empty() {
            self.app.output.note(&format!(
                "these tenant clusters have failed over and stay on their new hosts: {}; move one back with \
                 `hanse move NAME --to {region}`",
                objects::name_list(&all)
            ));
        }
        Ok(())
    }

    /// Waits for the tenant clusters in `all` that should be running, and returns the ready ones. A failure of one is
    /// reported but does not fail the command.
    async fn wait_for_tenants(&self, all: &[Value]) -> Vec<(String, String)> {
        let mut ready_tenants = Vec::new();
        for vci in all.iter().filter(|vci| should_run(vci)).take(MAX_TENANTS_TO_AWAIT) {
            let (project, name) = project_and_name(vci);
            let mut step = self.step(&format!("tenant {name}"));
            match tenant::wait_ready(&self.management, &project, &name, &mut step, TENANT_RESTART_TIMEOUT).await {
                Ok(()) => {
                    step.done("API server is ready");
                    ready_tenants.push((project, name));
                }
                Err(error) => {
                    drop(step);
                    self.app.output.note(&format!("    {error}"));
                }
            }
        }
        ready_tenants
    }

    async fn ensure_project(&self) -> Result<()> {
        let object = json!({
            "apiVersion": PROJECTS.api_version(),
            "kind": PROJECTS.kind,
            "metadata": { "name": DEFAULT_PROJECT },
            "spec": {
                "displayName": "Default",
                "allowedClusters": [{ "name": "*" }],
                "allowedTemplates": [AllowedTemplate::new("*")],
            },
        });
        objects::ensure(&self.management, &PROJECTS, DEFAULT_PROJECT, &object).await
    }
}

/// Returns the path of the certificate that the agent of `region` receives at enrolment.
fn agent_cert(layout: &Layout, region: &str) -> PathBuf {
    hanse_agent::paths::Layout::new(&layout.region(region, "agent")).cert()
}

/// Returns true if the agent of `region` was revoked and has no new token.
fn is_agent_revoked(layout: &Layout, clusters: &[Value], region: &str) -> bool {
    let own = clusters.iter().find(|cluster| objects::name(cluster) == region);
    own.is_some_and(is_revoked) && !generate::enrolment_token(layout, region).exists()
}

fn revoked_error(layout: &Layout, region: &str) -> Error {
    let file = generate::enrolment_token(layout, region);
    Error::new(
        ErrorClass::Denied,
        format!("the agent of {region} was revoked, and the servers reject it"),
    )
    .with_hint(format!(
        "enrol it again with a new token: `hanse agent token create --cluster {region} > {}`",
        file.display()
    ))
}

fn project_and_name(vci: &Value) -> (String, String) {
    let namespace = objects::text(vci, "/metadata/namespace");
    (
        project_of_namespace(namespace).unwrap_or(namespace).to_owned(),
        objects::name(vci).to_owned(),
    )
}

/// Concurrently starts the services that are not running, and returns those.
async fn start_all(app: &App, lock: &InstallationLock, services: &[Service]) -> Result<Vec<StartedService>> {
    let started = futures::future::try_join_all(services.iter().map(|s| s.start(lock, &app.clock))).await?;
    Ok(started.into_iter().flatten().collect())
}

fn start_summary(all: usize, newly_started: usize) -> String {
    match newly_started {
        0 if all == 1 => "already running".to_owned(),
        0 => format!("all {all} already running"),
        n if n == all => format!("{n} started"),
        n => format!("{n} started, {} already running", all - n),
    }
}

/// Checks a gateway's readiness endpoint at `path`. The error is the reason why it is not ready.
async fn check_ready(http: &HttpClient, path: &str) -> std::result::Result<(), String> {
    /// Maximum number of characters shown from the response.
    const MAX_EXCERPT_CHARS: usize = 120;
    match http.send_once(&HttpRequest::get(path)).await {
        Ok(reply) if reply.status.is_success() => Ok(()),
        Ok(reply) => {
            let text = String::from_utf8_lossy(&reply.body);
            Err(text
                .trim()
                .chars()
                .filter(|c| !c.is_control())
                .take(MAX_EXCERPT_CHARS)
                .collect())
        }
        Err(error) if error.stage == FailureStage::Refused => Err("not listening yet".to_owned()),
        Err(error) => Err(error.reason),
    }
}

/// Finds the enrolment token anywhere in the response, by its unique prefix.
fn find_token(response: &Value) -> Option<&str> {
    match response {
        Value::String(text) => text.starts_with("het1.").then_some(text.as_str()),
        Value::Array(items) => items.iter().find_map(find_token),
        Value::Object(map) => map.values().find_map(find_token),
        Value::Null | Value::Bool(_) | Value::Number(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_without_role_is_inconclusive() {
        let server = |region, role| json!({ "spec": { "region": region }, "status": { "role": role } });
        let servers = [server("eu", "None"), server("us", "Voter"), server("ap", "Learner")];
        for (region, left) in [
            ("eu", None),
            ("us", Some(false)),
            ("ap", Some(false)),
            ("sa", Some(true)),
            ("", Some(false)),
        ] {
            assert_eq!(is_removed(&servers, region), left, "{region}");
        }
        assert_eq!(is_removed(&[], "eu"), None);
    }

    #[test]
    fn token_is_found_at_any_depth() {
        assert_eq!(
            find_token(&json!({"status": {"token": "het1.a.b.c"}})),
            Some("het1.a.b.c")
        );
        assert_eq!(
            find_token(&json!({"kind": "EnrolmentToken", "x": [1, null, "y"]})),
            None
        );
    }

    #[test]
    fn start_summary_counts_running_processes() {
        assert_eq!(start_summary(3, 0), "all 3 already running");
        assert_eq!(start_summary(3, 1), "1 started, 2 already running");
    }

    #[test]
    fn tenant_that_fits_no_cluster_is_not_awaited() {
        let tenant = |phase, reason| json!({ "status": { "phase": phase, "reason": reason } });
        assert!(should_run(&tenant("Pending", "AgentOffline")));
        assert!(!should_run(&tenant("Pending", "NoClusterFits")));
        assert!(!should_run(&tenant("Sleeping", "Sleeping")));
    }
}
