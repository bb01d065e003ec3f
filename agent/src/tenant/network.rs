//! The listeners that the agent runs for one tenant besides its store socket: the egress proxy and the stub for
//! simulated pods. Nothing is shared, so a tenant that reaches a limit does not affect the others.

use super::Host;
use super::render::RenderedTenant;
use crate::error::AgentError;
use crate::files;
use crate::proxy::egress::{Egress, NodeAccess, Selector, SimulatedKubelet, TenantInfo};
use crate::proxy::simulated_pods;
use crate::store::socket;
use crate::tenant::component::Component;
use hanse_api::fleet::intent::TenantIntent;
use hanse_base::supervisor::{TaskKind, error_chain};
use hanse_tenant_nodes::{ClusterRanges, UNSUPPORTED_HOST};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

/// Usage under which the port of a tenant's stub for simulated pods is allocated.
pub(crate) const POD_PORT: &str = "simulated-pods";

/// The open listeners of a tenant. Dropping it closes them and their connections.
pub(crate) struct Network {
    egress: Arc<Egress>,
    sockets: Vec<PathBuf>,
    stop: CancellationToken,
}

impl Network {
    /// Opens the listeners of `tenant`. Their addresses are stable, for processes that outlive an agent.
    pub(crate) fn open(host: &Host, tenant: &str) -> Result<Self, AgentError> {
        let mut network = Self {
            egress: Arc::new(Egress::new(tenant, host.egress.clone(), host.clock.clone())),
            sockets: Vec::new(),
            stop: host
                .supervisor
                .shutdown_token()
                .phase(TaskKind::Session.phase())
                .child_token(),
        };

        for selector in Selector::ALL {
            let path = selector.socket(&host.info.layout.socket(tenant));
            let listener = socket::listen(&path)?;
            network.sockets.push(path);
            let serve = network.egress.clone().serve(listener, selector);
            network.spawn(host, format!("egress of {tenant}"), serve);
        }

        let listener = bind(host, host.ports.get(tenant, POD_PORT)?).or_else(|error| {
            tracing::warn!(
                tenant,
                error = error_chain(&error),
                "the port for simulated pods is in use; allocating another one"
            );
            bind(host, host.ports.replace(tenant, POD_PORT)?)
        })?;
        let serve = simulated_pods::serve(listener, host.clock.clone());
        network.spawn(host, format!("simulated pods of {tenant}"), serve);
        Ok(network)
    }

    /// Tells the egress proxy about the tenant's CA and nodes.
    pub(crate) fn update(&self, host: &Host, intent: &TenantIntent, rendered: &RenderedTenant) {
        let port = rendered.specs.get(&Component::Kwok).and_then(|spec| spec.ports.first());
        let kubelet = port.map(|port| SimulatedKubelet {
            address: SocketAddr::new(host.info.address, *port),
            exec_on_host: host.info.exec_on_host,
        });
        let info = egress_info(host, intent, (!host.info.restricts_ports).then_some(UNSUPPORTED_HOST));
        self.egress.set_info(TenantInfo { kubelet, ..info });
    }

    fn spawn(&self, host: &Host, name: String, serve: impl Future<Output = ()> + Send + 'static) {
        let stop = self.stop.clone();
        host.supervisor.spawn(TaskKind::Session, name, async move {
            stop.run_until_cancelled(serve).await;
            Ok(())
        });
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.stop.cancel();
        for path in &self.sockets {
            if let Err(error) = files::remove_file(path) {
                tracing::warn!(%error, "failed to remove an egress socket");
            }
        }
    }
}

/// Returns what the egress proxy knows about a tenant without simulated nodes. `refusal` denies it its real nodes.
pub(crate) fn egress_info(host: &Host, intent: &TenantIntent, refusal: Option<&'static str>) -> TenantInfo {
    TenantInfo {
        pki: intent.pki.clone().unwrap_or_default(),
        kubelet: None,
        services: Some(super::settings::service_cidr(&intent.control_plane)),
        nodes: intent.private_nodes.then(|| NodeAccess {
            nodes: host.real_nodes.of(&intent.tenant),
            ranges: ClusterRanges::of(&intent.control_plane),
            uplink: host.uplink.clone(),
            epoch: intent.epoch,
            refusal,
        }),
    }
}

fn bind(host: &Host, port: u16) -> Result<TcpListener, AgentError> {
    let address = SocketAddr::new(host.info.address, port);
    let listen = || {
        let listener = std::net::TcpListener::bind(address)?;
        listener.set_nonblocking(true)?;
        TcpListener::from_std(listener)
    };
    listen().map_err(|source| AgentError::Bind { address, source })
}
