//! Connects the proxy to one external vCluster, for as long as its namespace has the tenant's token.

use super::discovery::Inventory;
use super::snapshots;
use crate::connected_cluster::host_namespace;
use crate::tenant::Host;
use crate::tenant::api_tasks::ApiTasks;
use crate::tenant::health::{Health, Origin};
use futures::{StreamExt as _, future, stream};
use hanse_api::fleet::intent::{KeyPair, TenantIntent, TenantPki, TenantReport, TenantState};
use hanse_api::tenants::external::{ExternalRelease, TOKEN_SECRET};
use hanse_base::supervisor::error_chain;
use hanse_k8s::Selection;
use k8s_openapi::api::core::v1::{Namespace, Secret};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::watch;

/// The state and the message to report for a vCluster that the agent does not connect to.
type Problem = (TenantState, String);

/// What the agent has seen in the vCluster's namespace.
#[derive(Default)]
struct Observed {
    /// True if Hanse created the namespace. `None` until it has been read.
    is_managed: Option<bool>,
    credentials: Option<TenantPki>,
}

/// Returns when `desired` no longer has the tenant.
pub(super) async fn run(
    host: &Arc<Host>,
    mut inventory: watch::Receiver<Inventory>,
    mut desired: watch::Receiver<Option<TenantIntent>>,
) {
    let Some(release) = desired.borrow().as_ref().and_then(|intent| intent.external.clone()) else {
        return;
    };

    let client = || stream::once(host.cluster_client()).boxed();
    let mut namespaces = client().flat_map(|client| {
        let is_managed = |namespace: &Namespace| Some(host_namespace::owner_uid(namespace).is_some());
        let namespace = Selection::of(None).named(&release.namespace);
        snapshots::of(host.watch(&client, namespace), is_managed)
    });
    let mut secrets = client().flat_map(|client| {
        let secret = Selection::of(Some(&release.namespace)).named(&credentials_secret(&release.name));
        snapshots::of(host.watch(&client, secret), read_credentials)
    });

    let mut observed = Observed::default();
    let mut tasks = None;
    loop {
        let Some(mut intent) = desired.borrow_and_update().clone() else {
            return;
        };
        intent.pki.clone_from(&observed.credentials);

        let address = locate(&intent.tenant, &release, &inventory.borrow_and_update(), &observed);
        let health = address.and_then(|address| connect(host, &intent, &desired, address, &mut tasks));
        if health.is_err() {
            tasks = None;
            host.targets.remove(&intent.tenant);
        }

        let report = report(&intent, health);
        if report.state != TenantState::Starting {
            host.data_paths.set_up(&intent.tenant);
        }
        host.status_cache.set(report);

        let probed = future::OptionFuture::from(tasks.as_mut().map(|tasks| tasks.health.changed()));
        tokio::select! {
            changed = desired.changed() => if changed.is_err() { return },
            Ok(()) = inventory.changed() => {}
            Some(Ok(())) = probed => {}
            Some(mut found) = namespaces.next() => observed.is_managed = found.pop(),
            Some(mut found) = secrets.next() => observed.credentials = found.pop(),
        }
    }
}

/// Returns the name of the Secret in which a vCluster publishes its administrator's credentials.
pub(crate) fn credentials_secret(release: &str) -> String {
    format!("vc-{release}")
}

/// Reads the certificates, and not the kubeconfig beside them, which could name any server, file or command.
pub(crate) fn read_credentials(secret: &Secret) -> Option<TenantPki> {
    let text = |key| snapshots::text(secret, key).map(str::to_owned);
    Some(TenantPki {
        ca: KeyPair {
            cert: text("certificate-authority")?,
            key: String::new(),
        },
        admin: KeyPair {
            cert: text("client-certificate")?,
            key: text("client-key")?,
        },
        ..TenantPki::default()
    })
}

/// Returns the address of the vCluster, if the agent may and can connect to it for `tenant`.
fn locate(
    tenant: &str,
    release: &ExternalRelease,
    inventory: &Inventory,
    observed: &Observed,
) -> Result<SocketAddr, Problem> {
    let waiting = |message: &str| (TenantState::Starting, message.to_owned());
    let mut vclusters = inventory.as_ref().map_err(|reason| waiting(reason))?.iter();
    let found =
        vclusters.find(|found| found.registration.proof.tenant == tenant && found.registration.release == *release);
    let Some(found) = found else {
        let message = format!(
            "the vCluster was uninstalled, or its Secret {TOKEN_SECRET} no longer has this tenant cluster's token; run \
             `vcluster platform add vcluster` again, or delete this tenant cluster"
        );
        return Err((TenantState::Failed, message));
    };

    match (observed.is_managed, &observed.credentials) {
        (None, _) => Err(waiting("the agent is reading the vCluster's namespace")),
        // It is a tenant already, or it is in a space, whose users must not choose the agent's peers.
        (Some(true), _) => {
            let message = "a vCluster in a namespace that Hanse manages cannot be external; delete this tenant cluster";
            Err((TenantState::Failed, message.to_owned()))
        }
        (Some(false), None) => Err(waiting(&format!(
            "the vCluster has not written a client certificate to its Secret {}; check that it is running",
            credentials_secret(&release.name)
        ))),
        (Some(false), Some(_)) => Ok(found.address),
    }
}

/// Starts `tasks` for `address` and the keys in `intent`, unless they run already. Returns the API server's health.
fn connect(
    host: &Arc<Host>,
    intent: &TenantIntent,
    desired: &watch::Receiver<Option<TenantIntent>>,
    address: SocketAddr,
    tasks: &mut Option<ApiTasks>,
) -> Result<Health, Problem> {
    if let Some(tasks) = tasks.as_mut().filter(|tasks| tasks.is_for(intent, address)) {
        return Ok(tasks.health.borrow_and_update().clone());
    }
    let started = ApiTasks::start(host, intent, None, address, Origin::External);
    let started = started.map_err(|error| (TenantState::Failed, error_chain(&error)))?;
    if let Some(replaced) = tasks.insert(started).serve(host, desired) {
        replaced.close();
    }
    Ok(Health::default())
}

fn report(intent: &TenantIntent, health: Result<Health, Problem>) -> TenantReport {
    let (state, message, kubernetes_version) = match health {
        Ok(health) if health.ready => (TenantState::Ready, health.message, health.version),
        Ok(health) if health.version.is_empty() => (TenantState::Starting, health.message, health.version),
        Ok(health) => (TenantState::Unhealthy, health.message, health.version),
        Err((state, message)) => (state, message, String::new()),
    };
    TenantReport {
        tenant: intent.tenant.clone(),
        epoch: intent.epoch,
        state,
        message,
        kubernetes_version,
        ..TenantReport::default()
    }
}
