//! Starts the servers, agents and tenant clusters of a local installation, and waits until they are ready.

use super::templates;
use crate::app::App;
use crate::client::http::HttpRequest;
use crate::client::{AnyObject, BaseUrl, FailureStage, HttpClient, ManagementClient, Served};
use crate::commands::access::project::new_project;
use crate::commands::fleet::agent::{enrolment_token, new_cluster};
use crate::commands::fleet::status::is_revoked;
use crate::commands::tenants::create::{NewTenant, create_instance};
use crate::objects;
use crate::output::progress::Step;
use crate::suggest::name_list;
use crate::tenant::{self, Instance, MissingData};
use crate::wait::{Progress, Wait};
use hanse_api::access::Project;
use hanse_api::fleet::{Cluster, HostChangeReason, MemberRole, Server, StoreGroup};
use hanse_api::kinds::{APPS, CONFIG_MAPS, NODE_PROVIDERS, VIRTUAL_CLUSTER_TEMPLATES};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::virtual_cluster_instance::host;
use hanse_local::error::{Error, ErrorClass, Result};
use hanse_local::files;
use hanse_local::generate;
use hanse_local::installation::{Installation, InstallationLock};
use hanse_local::layout::{Layout, Region};
use hanse_local::service::{Role, Service, StartedService};
use hanse_net::http_client::Trust;
use std::path::PathBuf;
use std::time::Duration;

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
/// Time for the default store groups of a new installation to be established.
const STORE_GROUPS_TIMEOUT: Duration = Duration::from_secs(20);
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
fn is_removed(servers: &[Served<Server>], region: &str) -> Option<bool> {
    let own = || servers.iter().filter(|one| one.spec.region == region);
    let has_role = |server: &Served<Server>| server.status.role != MemberRole::None;
    if region.is_empty() || own().any(has_role) {
        return Some(false);
    }
    (!servers.is_empty() && own().next().is_none()).then_some(true)
}

/// Returns true if a tenant cluster is expected to become ready without a change by its user.
fn should_run(vci: &VirtualClusterInstance) -> bool {
    !matches!(tenant::phase(vci), "Sleeping" | "Terminating" | "Failed") && vci.status.reason != "NoClusterFits"
}

/// A gateway that is not yet known to be ready.
struct PendingGateway {
    region: String,
    http: HttpClient,
    /// Log file of its server.
    log: PathBuf,
}

fn region_names(gateways: &[PendingGateway]) -> String {
    Vec::from_iter(gateways.iter().map(|gateway| gateway.region.as_str())).join(", ")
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
            waiting.push(PendingGateway {
                region: region.name.clone(),
                http,
                log: service.log.clone(),
            });
        }

        let clock = &self.app.clock;
        let deadline = clock.mono() + SERVERS_TIMEOUT;
        let mut last_reason = String::new();
        let ready = Wait::new(&mut step, SERVERS_TIMEOUT, |waited, _| {
            format!("servers not ready after {waited}")
        })
        .poll(async || {
            let mut left = Vec::new();
            for gateway in std::mem::take(&mut waiting) {
                // Exclude the agents check, because the agents may not have been started yet.
                if let Err(reason) = check_ready(&gateway.http, "/readyz?exclude=agents").await {
                    last_reason = reason;
                    left.push(gateway);
                }
            }
            if left.is_empty() {
                return Ok(Progress::Done(()));
            }
            waiting = left;

            let mut exited = 0;
            for one in &mut started {
                let Err(error) = one.ensure_running() else { continue };
                exited += 1;
                let undecided = !one.region().is_empty() && exited < regions.len() && clock.mono() < deadline;
                match self.is_removed(one.region()).await {
                    Some(true) => waiting.retain(|gateway| gateway.region != one.region()),
                    // A removed server may exit before the others have elected a leader that can confirm the removal.
                    None if undecided => {}
                    Some(false) | None => return Err(error),
                }
            }

            Ok(Progress::Polling(format!("waiting for {}", region_names(&waiting))))
        });
        ready.await.map_err(|error| match (error.kind(), waiting.first()) {
            (ErrorClass::TimedOut, Some(first)) => Error::new(
                error.kind(),
                format!("{error}: {} ({last_reason})", region_names(&waiting)),
            )
            .with_hint(format!("see the first server's log at {}", first.log.display())),
            _ => error,
        })?;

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
                let cluster = new_cluster(&region.name, &region.name);
                self.management.api().ensure(&region.name, &cluster).await?;
                self.ensure_enrolment_token(region).await?;
            }
        }

        let mut started = start_all(self.app, self.lock, &services).await?;
        let newly_started = started.len();

        let mut waiting = Vec::from_iter(regions.iter().map(|region| region.name.as_str()));
        let connected = Wait::new(&mut step, AGENTS_TIMEOUT, |waited, _| {
            format!("agents not connected after {waited}")
        })
        .poll(async || {
            let clusters = self.management.api::<Cluster>().list().await?;
            let online = |region: &&Region| {
                // The cluster's status may be stale. An agent that has yet to enrol cannot be connected.
                let enrolled = agent_cert(layout, &region.name).is_file();
                let own = clusters.iter().find(|c| c.name() == region.name);
                enrolled && own.is_some_and(|cluster| cluster.status.online)
            };
            waiting = regions.iter().filter(|r| !online(r)).map(|r| r.name.as_str()).collect();
            if waiting.is_empty() {
                return Ok(Progress::Done(()));
            }

            started.iter_mut().try_for_each(StartedService::ensure_running)?;
            if let Some(region) = waiting
                .iter()
                .find(|region| is_agent_revoked(layout, &clusters, region))
            {
                return Err(revoked_error(layout, region));
            }
            Ok(Progress::Polling(format!("waiting for {}", waiting.join(", "))))
        });
        connected.await.map_err(|error| match (error.kind(), waiting.first()) {
            (ErrorClass::TimedOut, Some(region)) => {
                let log = layout.region(region, "log/agent.log");
                Error::new(error.kind(), format!("{error}: {}", waiting.join(", ")))
                    .with_hint(format!("see the first agent's log at {}", log.display()))
            }
            _ => error,
        })?;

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
        for region in regions {
            let http = HttpClient::new(BaseUrl::parse(&region.url())?, &ca, None, self.app.clock.clone())?;
            let server = Service::in_region(&self.installation.layout, &region.name, Role::Server);

            let message = |waited: &str, reason: &str| {
                format!("the server of {} is not ready after {waited}: {reason}", region.name)
            };
            Wait::silent(&self.app.clock, AGENT_REACHABILITY_TIMEOUT, message)
                .hint(format!("see the log at {}", server.log.display()))
                .poll(async || {
                    let Err(reason) = check_ready(&http, "/readyz").await else {
                        return Ok(Progress::Done(()));
                    };

                    if server.running().is_none() && self.is_removed(&region.name).await == Some(true) {
                        let text = "no longer has a server: it was removed from the installation";
                        self.app.output.note(&format!("region {} {text}", region.name));
                        return Ok(Progress::Done(()));
                    }
                    step.set_status(&format!("waiting for {} to reach all agents", region.name));
                    Ok(Progress::Polling(reason))
                })
                .await?;
        }
        Ok(())
    }

    /// Returns whether the other servers report that the server of `region` was removed, or `None` if that is not known
    /// yet. A removed server exits by itself.
    async fn is_removed(&self, region: &str) -> Option<bool> {
        let servers = self.management.api::<Server>().list().await.ok()?;
        is_removed(&servers, region)
    }

    /// Waits until the administrator's key is accepted. It is created after the first election.
    async fn wait_for_admin(&self) -> Result<()> {
        Wait::silent(&self.app.clock, ADMIN_TIMEOUT, |_, error| error.to_owned())
            .poll(async || match self.management.api::<Project>().revision().await {
                Err(error) if error.kind() == ErrorClass::Denied => Ok(Progress::Polling(error.to_string())),
                listed => listed.map(|_| Progress::Done(())),
            })
            .await
    }

    /// Obtains an enrolment token for an agent that has no certificate yet.
    async fn ensure_enrolment_token(&self, region: &Region) -> Result<()> {
        let layout = &self.installation.layout;
        if agent_cert(layout, &region.name).is_file() {
            return Ok(());
        }
        let created = enrolment_token(&self.management, &region.name, None).await?;
        let file = generate::enrolment_token(layout, &region.name);
        files::write(&file, created.status.token.as_bytes(), files::PRIVATE)
    }

    /// Installs the built-in defaults, node provider and templates, once. Later changes and deletions are left alone.
    pub(crate) async fn ensure_templates(&self) -> Result<()> {
        let marker = self.installation.layout.templates_marker();
        if marker.exists() {
            return Ok(());
        }
        for (kind, manifests) in [
            (CONFIG_MAPS, vec![templates::limits()]),
            (NODE_PROVIDERS, vec![templates::node_provider()?]),
            (VIRTUAL_CLUSTER_TEMPLATES, templates::built_in()?),
            (APPS, vec![templates::sample_app()?]),
        ] {
            for manifest in manifests {
                let object: AnyObject = hanse_api::json::decode(&manifest).map_err(|e| Error::failed(e.to_string()))?;
                let api = self
                    .management
                    .api_of(&kind)
                    .within(object.metadata.namespace.as_deref());
                api.ensure(object.name(), &manifest).await?;
            }
        }
        files::write(&marker, b"", files::PRIVATE)
    }

    /// Waits for the default store group of each region, so that the first tenant clusters need not move there later.
    pub(super) async fn wait_for_store_groups(&self) -> Result<()> {
        let message = |waited: &str, names: &str| format!("store groups not ready after {waited}: {names}");
        Wait::silent(&self.app.clock, STORE_GROUPS_TIMEOUT, message)
            .poll(async || {
                let groups = self.management.api::<StoreGroup>().list().await?;
                let mut missing = self.installation.plan.regions.clone();
                missing.retain(|name| !groups.iter().any(|g| g.name() == name && g.status.established));
                Ok(if missing.is_empty() {
                    Progress::Done(())
                } else {
                    Progress::Polling(missing.join(", "))
                })
            })
            .await
    }

    /// Creates the initial tenant cluster if there is none, or waits for the existing ones. Returns the name of one to
    /// suggest to the user.
    pub(crate) async fn ensure_tenants(&self, create_initial: bool) -> Result<Option<String>> {
        let all = self.management.api::<VirtualClusterInstance>().list().await?;
        if all.is_empty() && create_initial {
            let project = new_project(DEFAULT_PROJECT, "Default".to_owned());
            self.management.api().ensure(DEFAULT_PROJECT, &project).await?;
            let demo = NewTenant {
                name: DEMO_TENANT.to_owned(),
                project: DEFAULT_PROJECT.to_owned(),
                ..NewTenant::default()
            };
            create_instance(&self.management, &demo).await?;
            let mut step = self.step(&format!("tenant {DEMO_TENANT}"));
            Instance::tenant(&self.management, DEFAULT_PROJECT, DEMO_TENANT)
                .wait_ready(&mut step, NEW_TENANT_TIMEOUT)
                .await?;
            step.done("API server is ready");
            return Ok(Some(DEMO_TENANT.to_owned()));
        }
        let existing = self.wait_for_tenants(&all).await;
        let demo = existing.iter().find(|name| *name == DEMO_TENANT);
        Ok(demo.or(existing.first()).cloned())
    }

    /// Waits until the tenant clusters hosted in `regions` are ready.
    pub(crate) async fn wait_for_tenants_in(&self, regions: &[Region]) -> Result<()> {
        let mut all = self.management.api::<VirtualClusterInstance>().list().await?;
        all.retain(|vci| regions.iter().any(|r| r.name == host(vci)));
        self.wait_for_tenants(&all).await;
        Ok(())
    }

    /// Reports the tenant clusters that have failed over from `region`, and can return there.
    pub(crate) async fn report_failovers_from(&self, region: &str) -> Result<()> {
        let mut all = self.management.api::<VirtualClusterInstance>().list().await?;
        all.retain(|vci| can_return_to(vci, region));
        if !all.is_empty() {
            self.app.output.note(&format!(
                "these tenant clusters have failed over: {}; by default, those that requested {region} return in five \
                 minutes; to move one now, run `hanse move NAME --project PROJECT --to {region}`",
                name_list(&all)
            ));
        }
        Ok(())
    }

    /// Waits for the tenant clusters in `all` that should be running, and returns the ready ones in the default
    /// project. A failure of one is reported but does not fail the command.
    async fn wait_for_tenants(&self, all: &[Served<VirtualClusterInstance>]) -> Vec<String> {
        let mut ready_tenants = Vec::new();
        for vci in all.iter().filter(|vci| should_run(vci)).take(MAX_TENANTS_TO_AWAIT) {
            let project = objects::project(&vci.metadata);
            let name = vci.name();
            let mut step = self.step(&format!("tenant {name}"));
            match Instance::tenant(&self.management, project, name)
                .wait_ready_with(&mut step, TENANT_RESTART_TIMEOUT, MissingData::Fail)
                .await
            {
                Ok(()) => {
                    step.done("API server is ready");
                    if project == DEFAULT_PROJECT {
                        ready_tenants.push(name.to_owned());
                    }
                }
                Err(error) => {
                    drop(step);
                    self.app.output.note(&format!("    {error}"));
                }
            }
        }
        ready_tenants
    }
}

/// Returns true if `vci` has failed over from `region`, and its objects do not bind it to another one. They do once
/// a repair has moved its regional store group to the region of the learner.
fn can_return_to(vci: &VirtualClusterInstance, region: &str) -> bool {
    let change = vci.status.placement.history.last();
    change.is_some_and(|change| change.reason == HostChangeReason::Failover && change.from_region == region)
        && vci.status.placement.region != region
        && vci.status.store.region.is_empty()
}

/// Returns the path of the certificate that the agent of `region` receives at enrolment.
fn agent_cert(layout: &Layout, region: &str) -> PathBuf {
    layout.region(region, "agent").join(hanse_agent::paths::CERT_FILE)
}

/// Returns true if the agent of `region` was revoked and has no new token.
fn is_agent_revoked(layout: &Layout, clusters: &[Served<Cluster>], region: &str) -> bool {
    let own = clusters.iter().find(|cluster| cluster.name() == region);
    own.is_some_and(|cluster| is_revoked(cluster)) && !generate::enrolment_token(layout, region).exists()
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::decoded;
    use serde_json::json;

    #[test]
    fn server_without_role_is_inconclusive() {
        let server = |region, role| decoded(json!({ "spec": { "region": region }, "status": { "role": role } }));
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
    fn start_summary_counts_running_processes() {
        assert_eq!(start_summary(3, 0), "all 3 already running");
        assert_eq!(start_summary(3, 1), "1 started, 2 already running");
    }

    #[test]
    fn tenant_that_fits_no_cluster_is_not_awaited() {
        let tenant = |phase, reason| decoded(json!({ "status": { "phase": phase, "reason": reason } }));
        assert!(should_run(&tenant("Pending", "AgentOffline")));
        assert!(!should_run(&tenant("Pending", "NoClusterFits")));
        assert!(!should_run(&tenant("Sleeping", "Sleeping")));
    }
}
