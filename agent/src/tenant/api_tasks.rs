//! The tasks that belong to one API server of a tenant, whichever runtime started it: its probe, and once it receives
//! requests, the reconcilers of what the agent maintains inside the tenant. Only the leader runs those, and
//! only while the host's role includes the controllers.

use super::health::{self, Health, Origin, Probe};
use super::nodes::NodeTask;
use super::reissue::Reissuer;
use super::repair::Repairer;
use super::simulated_nodes::DesiredNodes;
use super::{Host, deprecated_apis, objects, secret_sync};
use crate::error::AgentError;
use crate::proxy::api_proxy::ApiTarget;
use crate::replica::leadership::Leadership;
use crate::store::key_space::KeySpace;
use crate::store::{relocated_services, start_blockers};
use hanse_api::fleet::intent::{KeyPair, TenantIntent, TenantPki};
use hanse_base::backoff::Backoff;
use hanse_base::supervisor::TaskKind;
use hanse_k8s::ApiClient;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Delays between the examinations of a start that does not finish.
const START_BACKOFF: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_secs(60));

/// The tasks of one API server. Dropping it stops them.
pub(crate) struct ApiTasks {
    address: SocketAddr,
    /// The keys with which the tasks were started. They serve until the API server is replaced.
    pki: TenantPki,
    key_space: KeySpace,
    pub(crate) target: Arc<ApiTarget>,
    pub(crate) client: kube::Client,
    client_without_retries: kube::Client,
    pub(crate) health: watch::Receiver<Health>,
    nodes: watch::Sender<DesiredNodes>,
    stop: CancellationToken,
    stop_reconcilers: CancellationToken,
}

pub(crate) fn keys(intent: &TenantIntent) -> Result<&TenantPki, AgentError> {
    intent.pki.as_ref().ok_or_else(|| AgentError::NoKeys {
        tenant: intent.tenant.clone(),
    })
}

/// Runs `work` from the first role of this host that includes the controllers, until the next one that does not. A host
/// gets them back only with a new epoch, and so with another API server.
fn with_controllers<F: Future<Output = Result<(), AgentError>>>(
    desired: &watch::Receiver<Option<TenantIntent>>,
    work: F,
) -> impl Future<Output = Result<(), AgentError>> + use<F> {
    let mut desired = desired.clone();
    let work = Box::pin(work);
    async move {
        await_role(&mut desired, true).await;
        tokio::select! {
            biased;
            () = await_role(&mut desired, false) => Ok(()),
            result = work => result,
        }
    }
}

/// Waits for an intent whose role runs the controllers, or for one whose role does not.
async fn await_role(desired: &mut watch::Receiver<Option<TenantIntent>>, runs_controllers: bool) {
    let has_role = |intent: &Option<TenantIntent>| {
        let role = intent.as_ref().map(|intent| intent.role);
        role.is_some_and(|role| role.runs_controllers() == runs_controllers)
    };
    let is_closed = desired.wait_for(has_role).await.is_err();
    if is_closed {
        std::future::pending::<()>().await;
    }
}

impl ApiTasks {
    /// Starts to probe the API server at `address`. `renewed` is the agent's latest client certificate for it.
    pub(crate) fn start(
        host: &Host,
        intent: &TenantIntent,
        renewed: Option<&KeyPair>,
        address: SocketAddr,
        origin: Origin,
    ) -> Result<Self, AgentError> {
        let clock = host.clock.clone();
        let supervisor = host.supervisor.clone();
        let target = ApiTarget::new(&intent.tenant, address, keys(intent)?, clock, supervisor)?;
        Self::start_with(host, intent, renewed, address, origin, Arc::new(target))
    }

    /// Does the same for an existing `target`.
    pub(crate) fn start_with(
        host: &Host,
        intent: &TenantIntent,
        renewed: Option<&KeyPair>,
        address: SocketAddr,
        origin: Origin,
        target: Arc<ApiTarget>,
    ) -> Result<Self, AgentError> {
        let pki = keys(intent)?;
        let (nodes, nodes_rx) = watch::channel(DesiredNodes::of(intent));
        let (health_tx, health) = watch::channel(Health::default());
        let (blockers_tx, blockers) = watch::channel(Vec::new());

        // A standby leaves the bootstrap objects to the primary, as a follower leaves them to its leader.
        let leadership = if intent.role.runs_controllers() {
            host.leadership.clone()
        } else {
            Leadership::follower()
        };
        let probe = Probe {
            target: target.clone(),
            address,
            origin,
            pki: pki.clone(),
            clock: host.clock.clone(),
            nodes: nodes_rx,
            leadership,
            blockers,
        };

        let tasks = Self {
            address,
            pki: pki.clone(),
            key_space: host.key_space(&intent.tenant, intent.epoch),
            client: health::renewing_client(&target, address, pki, None)?,
            client_without_retries: health::client_without_retries(&target, address, pki)?,
            target,
            health,
            nodes,
            stop: CancellationToken::new(),
            stop_reconcilers: CancellationToken::new(),
        };
        tasks.update(intent, renewed)?;

        tasks.spawn(host, "probe", probe.run(health_tx));
        // The API server of a vCluster cannot be probed before it has started, so its worker does this.
        if intent.helm.is_none() && origin != Origin::External {
            tasks.unblock_starts(host, blockers_tx);
        }
        Ok(tasks)
    }

    /// Removes the tenant's objects from the path of the API server whenever that does not serve. Publishes the
    /// objects that may still be in its way to `blockers`.
    ///
    /// A standby does this too, or a tenant could prevent its own move. Each edit compares revisions.
    fn unblock_starts(&self, host: &Host, blockers: watch::Sender<Vec<String>>) {
        let keys = self.key_space.clone();
        let mut health = self.health.clone();
        let rng = host.rng.clone();
        let work = Box::pin(async move {
            let mut backoff = START_BACKOFF;
            // The message is empty before the first probe.
            let is_down = |health: &Health| !health.serving && !health.message.is_empty();
            while health.wait_for(is_down).await.is_ok() {
                blockers.send_replace(start_blockers::remove(&keys).await);

                tokio::select! {
                    () = keys.clock.sleep(backoff.next(&*rng)) => {}
                    true = async { health.wait_for(|health| health.serving).await.is_ok() } => backoff.reset(),
                }
            }
            Ok(())
        });

        let leadership = host.leadership.clone();
        self.spawn(host, "start blockers", async move { leadership.lead(work).await });
    }

    /// Puts back the Services that the syncer of a relocated vCluster loses.
    pub(crate) fn restore_lost_services(&self, host: &Host) {
        let keys = self.key_space.clone();
        self.reconcile(host, "relocated Services", async move {
            relocated_services::restore_lost(&keys).await;
            Ok(())
        });
    }

    /// Returns true if the tasks use `address`, and the keys of `intent` or those of a neighbouring step of a rotation.
    pub(crate) fn is_for(&self, intent: &TenantIntent, address: SocketAddr) -> bool {
        // The tasks of a new pod start with the keys of the active configuration, which is one step behind the pod.
        let knows = |one: &TenantPki, other: &TenantPki| one.standby.as_ref().is_some_and(|it| it.ca == other.ca);
        let has_keys = |pki: &TenantPki| pki.admin == self.pki.admin || knows(&self.pki, pki) || knows(pki, &self.pki);
        self.address == address && intent.pki.as_ref().is_some_and(has_keys)
    }

    /// Passes the number of nodes and the latest client certificate on to the tasks.
    pub(crate) fn update(&self, intent: &TenantIntent, renewed: Option<&KeyPair>) -> Result<(), AgentError> {
        // During a rotation, the renewed certificate may be for the keys of another API server.
        let admin = renewed.filter(|admin| admin.key == self.pki.admin.key);
        let admin = admin.unwrap_or(&self.pki.admin);
        self.target.renew(&self.pki.ca_bundle(), admin)?;

        let desired = DesiredNodes::of(intent);
        self.nodes
            .send_if_modified(|nodes| std::mem::replace(nodes, desired.clone()) != desired);
        Ok(())
    }

    /// Returns true if the API server is ready and admits users.
    pub(crate) fn can_take_over(&self) -> bool {
        self.health.borrow().ready
    }

    /// Makes this the API server that receives the tenant's requests, and starts the reconcilers. Returns the target
    /// that received them before, which the caller must close.
    pub(crate) fn serve(
        &self,
        host: &Arc<Host>,
        desired: &watch::Receiver<Option<TenantIntent>>,
    ) -> Option<Arc<ApiTarget>> {
        let tenant = self.target.tenant();
        let repairer = Repairer::new(host, tenant, desired, &self.health, &self.client);
        self.reconcile(host, "repair", with_controllers(desired, repairer.run()));

        // An external tenant gets nothing else. Its administrators need not be members of the project.
        let is_external = desired
            .borrow()
            .as_ref()
            .is_some_and(|intent| intent.external.is_some());
        if is_external {
            return host.targets.switch(self.target.clone());
        }

        let object_syncer = objects::ObjectSyncer::new(host, tenant, desired, &self.health);
        let objects = object_syncer.run(self.client.clone());
        self.reconcile(host, "objects", with_controllers(desired, objects));

        let secret_syncer = secret_sync::SecretSyncer {
            scope: secret_sync::SecretScope::default(),
            tenant: tenant.to_owned(),
            desired: desired.clone(),
            health: self.health.clone(),
            uplink: host.uplink.clone(),
            clock: host.clock.clone(),
            rng: host.rng.clone(),
        };
        let secrets = secret_syncer.run(self.client.clone());
        self.reconcile(host, "secrets", with_controllers(desired, secrets));

        let api = ApiClient::new(self.client.clone(), host.clock.clone());
        let recorder = deprecated_apis::run(self.key_space.clone(), api, desired.clone());
        self.reconcile(host, "deprecated APIs", with_controllers(desired, recorder));

        let reissuer = Reissuer::new(host, desired, &self.health, &self.client);
        self.reconcile(
            host,
            "certificates and tokens",
            with_controllers(desired, reissuer.run()),
        );

        let node_task = NodeTask::new(host, tenant, desired, &self.health);
        self.while_serving(host, "nodes", node_task.run(self.client_without_retries.clone()));

        host.targets.switch(self.target.clone())
    }

    /// Saves what only the API server's memory has, before it stops. This takes at most a few seconds.
    pub(crate) async fn prepare_stop(&self, host: &Host) {
        let is_serving = self.health.borrow().serving;
        if is_serving && host.leadership.is_leader() {
            let api = ApiClient::new(self.client.clone(), host.clock.clone());
            deprecated_apis::record(&self.key_space, &api).await;
        }
    }

    /// Stops the reconcilers, so that they can run against another replica.
    pub(crate) fn stop_reconcilers(&mut self) {
        std::mem::take(&mut self.stop_reconcilers).cancel();
    }

    fn reconcile(&self, host: &Host, what: &str, work: impl Future<Output = Result<(), AgentError>> + Send + 'static) {
        let leadership = host.leadership.clone();
        let work = Box::pin(work);
        self.while_serving(host, what, async move { leadership.lead(work).await });
    }

    fn while_serving(
        &self,
        host: &Host,
        what: &str,
        work: impl Future<Output = Result<(), AgentError>> + Send + 'static,
    ) {
        let stop = self.stop_reconcilers.clone();
        let work = Box::pin(work);
        let work = async move { stop.run_until_cancelled(work).await.unwrap_or(Ok(())) };
        self.spawn(host, what, work);
    }

    /// Spawns `work`. It is dropped together with the tasks, or when the agent shuts down.
    pub(crate) fn spawn(
        &self,
        host: &Host,
        what: &str,
        work: impl Future<Output = Result<(), AgentError>> + Send + 'static,
    ) {
        let stopped = self.stop.clone();
        let shutdown = host.supervisor.shutdown_token();
        let name = format!("{what} of {}", self.target.tenant());
        host.supervisor.spawn(TaskKind::BestEffort, name, async move {
            tokio::select! {
                () = stopped.cancelled() => Ok(()),
                () = shutdown.cancelled() => Ok(()),
                result = work => Ok(result?),
            }
        });
    }
}

impl Drop for ApiTasks {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;
    use hanse_api::fleet::HostRole::{Leaving, Primary, Sole, Standby};

    #[test]
    fn reconcilers_run_only_while_the_role_includes_the_controllers() {
        for steps in [
            [
                (Some(Standby), false),
                (Some(Sole), true),
                (Some(Primary), true),
                (Some(Leaving), false),
            ],
            [
                (Some(Standby), false),
                (None, false),
                (Some(Standby), false),
                (Some(Leaving), false),
            ],
            // The tenant may be assigned here again before its removal completes.
            [
                (Some(Sole), true),
                (None, true),
                (Some(Sole), true),
                (Some(Standby), false),
            ],
        ] {
            let (sender, desired) = watch::channel(None);
            let lock = tokio::sync::Mutex::new(());
            let work = async {
                let _held = lock.lock().await;
                std::future::pending::<Result<(), AgentError>>().await
            };
            let mut task = Box::pin(with_controllers(&desired, work));

            for (role, expected) in steps {
                sender.send_replace(role.map(|role| TenantIntent {
                    role,
                    ..TenantIntent::default()
                }));
                let has_ended = task.as_mut().now_or_never().is_some();
                assert_eq!(
                    !has_ended && lock.try_lock().is_err(),
                    expected,
                    "{role:?} in {steps:?}"
                );
            }
        }
    }
}
