//! Adds and removes servers as `docs/guides/servers.md` describes. Each step is retried, because other faults may keep
//! it from succeeding for a while.

use super::access::through_any_region;
use super::services::{Role, Services};
use super::{Access, REGIONS, network};
use anyhow::{Context as _, Result, ensure};
use hanse_os::fs::{FileMode, write_atomic};
use http::{Request, StatusCode};
use kube::client::Body;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::task::JoinSet;

/// Time for one step, including the time for which other faults prevent it.
const STEP_TIMEOUT: Duration = Duration::from_secs(240);
/// Path of the servers in the management API.
const SERVERS: &str = "/apis/hanse.dev/v1/servers";
/// Header on the responses of a server that has no quorum.
const STALE_HEADER: &str = "hanse-stale-seconds";

/// A server that is about to join.
#[derive(Debug)]
pub(super) struct NewServer {
    pub(super) access: Access,
    pub(super) services: Services,
    pub(super) name: String,
    pub(super) region: usize,
    /// [`Role::Server`] if it takes the address and disk of a removed server, otherwise [`Role::ExtraServer`].
    pub(super) role: Role,
}

impl NewServer {
    /// Joins the installation, starts the server, and waits until it votes. A fourth server may stay a learner.
    pub(super) async fn join(&self) -> Result<()> {
        let name = &self.name;
        let create_token = ["server", "token", "create", "--region", REGIONS[self.region]];
        let token = through_any_region("a join token", STEP_TIMEOUT, |_| self.access.hanse(&create_token)).await?;
        let token_file = self.access.layout.dir().join(format!("{name}.token"));
        write_atomic(&token_file, token.as_bytes(), FileMode::Exact(0o600)).context("write the join token")?;

        let joined = through_any_region("the join", STEP_TIMEOUT, |via| self.request_join(via, &token_file)).await;
        joined.with_context(|| format!("{name} cannot join"))?;

        self.services
            .add(self.region, self.role, name, self.dir().join("server.toml"));

        let votes = through_any_region("the promotion", STEP_TIMEOUT, |via| self.check_votes(via)).await;
        votes.with_context(|| format!("{name} has not become a voter"))
    }

    fn dir(&self) -> PathBuf {
        match self.role {
            Role::Server => self.access.layout.disk(REGIONS[self.region]).join(&self.name),
            _ => self.access.layout.dir().join(&self.name),
        }
    }

    async fn request_join(&self, via: usize, token_file: &Path) -> Result<()> {
        let host = if self.role == Role::Server {
            network::MAIN_HOST
        } else {
            network::EXTRA_HOST
        };
        let url = format!("https://{}:8443", network::address(via, network::MAIN_HOST));
        let address = network::address(self.region, host).to_string();
        let token = token_file.display().to_string();
        let dir = self.dir().display().to_string();

        let mut args = vec!["server", "join", &url, "--name", &self.name, "--address", &address];
        args.extend(["--token-file", &token, "--dir", &dir]);
        self.access.hanse(&args).await.map(drop)
    }

    async fn check_votes(&self, via: usize) -> Result<()> {
        let request = Request::get(format!("{SERVERS}/{}", self.name)).body(Vec::new())?;
        let server: Value = self.access.client(REGIONS[via])?.request(request).await?;
        let status = &server["status"];
        let has_role = status["role"] == "Voter" || (self.role == Role::ExtraServer && status["role"] == "Learner");
        ensure!(has_role && status["online"] == true, "its status is {status}");
        Ok(())
    }
}

/// Removes the server with `role` in `region` from the installation, and ends its process.
pub(super) async fn remove(access: &Access, services: &Services, region: usize, role: Role) -> Result<()> {
    let name = services.expect_removal(region, role)?;
    let removed = through_any_region("the removal", STEP_TIMEOUT, |via| delete_until_gone(access, via, &name)).await;
    removed.with_context(|| format!("{name} cannot be removed"))?;
    services.retire(region, role)
}

/// Requests the removal of a server. Succeeds only if a server with a quorum no longer knows it.
async fn delete_until_gone(access: &Access, via: usize, name: &str) -> Result<()> {
    let request = Request::delete(format!("{SERVERS}/{name}")).body(Body::empty())?;
    let response = access.client(REGIONS[via])?.send(request).await?;
    let status = response.status();
    let is_gone = status == StatusCode::NOT_FOUND && !response.headers().contains_key(STALE_HEADER);
    let body = response.into_body().collect_bytes().await?;

    ensure!(
        is_gone,
        "the last response was {status}: {}",
        String::from_utf8_lossy(&body)
    );
    Ok(())
}

/// Waits for a membership change that runs in the background, if there is one.
pub(super) async fn finish(change: Option<JoinSet<Result<()>>>) -> Result<()> {
    let mut change = change.unwrap_or_default();
    while let Some(outcome) = change.join_next().await {
        outcome.context("a membership change was interrupted")??;
    }
    Ok(())
}
