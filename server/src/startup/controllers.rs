//! Starts the controllers of the management group's registry, and those of regional registries.

use super::{ProcessContext, Startup, open_registry, spawn_until_shutdown};
use crate::api_server::{LocalApiServer, ProviderSecrets};
use crate::error::ServerError;
use crate::keys::secrets::fingerprint;
use crate::regional::RegionalRegistries;
use crate::secret_sources::GatewaySecretStore;
use hanse_api::kinds::WEBHOOKS;
use hanse_base::supervisor::Supervisor;
use hanse_controller::{Manager, Regional, spool};
use hanse_gateway::Gateway;
use hanse_k8s::TunnelClusterApi;
use hanse_nodes::credentials::Issuer;
use hanse_nodes::{Nodes, NodesDeps};
use hanse_notifications::{Dispatcher, QuotaAlerts, RegionalOutbox, Unseal, with_outbox};
use hanse_providers::Tofu;
use hanse_regions::audit::RegionalLog;
use hanse_regions::{Hosts, Regions, RegionsDeps};
use hanse_secrets::SecretSources;
use hanse_state::{PerGroup, Store};
use hanse_telemetry::metrics::Registry;
use hanse_tunnel::AgentHub;
use hanse_tunnel::assertion::Signer;
use std::convert::Infallible;
use std::sync::Arc;

/// What the controllers of all registries share.
pub(super) struct Shared {
    gateway: Gateway,
    hub: Arc<dyn AgentHub>,
    clusters: Arc<TunnelClusterApi>,
    tofu: Arc<Tofu>,
    ca_sha256: String,
}

impl Startup<'_> {
    pub(super) fn shared_by_controllers(
        &self,
        gateway: &Gateway,
        hub: Arc<dyn AgentHub>,
        signer: &Arc<Signer>,
    ) -> Result<Shared, ServerError> {
        let dir = self.config.data_dir.join("tofu");
        let tofu = Tofu::new("tofu".into(), dir, self.config.isolation.clone(), self.metrics);
        let checked = tofu.check_isolation(&self.config.private_paths());
        checked.map_err(|error| ServerError::component("the sandbox for OpenTofu", error))?;
        Ok(Shared {
            gateway: gateway.clone(),
            hub: Arc::clone(&hub),
            clusters: Arc::new(TunnelClusterApi {
                hub,
                signer: Arc::clone(signer),
                clock: Arc::clone(self.clock),
                rng: Arc::clone(self.rng),
            }),
            tofu: Arc::new(tofu),
            ca_sha256: fingerprint(&self.secrets.ca_pem)?,
        })
    }

    pub(super) fn start_management_controllers(
        &self,
        mut manager: Manager,
        shared: &Shared,
        files: hanse_snapshots::Files,
    ) -> Regions {
        let Shared { gateway, clusters, .. } = shared;
        let argocd = crate::argocd::controller(self.config, self.secrets, gateway, Arc::clone(clusters));
        hanse_argocd::register(&mut manager, argocd);
        hanse_snapshots::register(&mut manager, files, self.metrics);
        register_webhooks(&mut manager, self.context, gateway.clone());
        self.register_secret_sources(&mut manager, gateway);

        let regions = self.start_controllers(manager, shared);
        let polling = regions
            .nodes()
            .clone()
            .poll_gpus(gateway.gpu_samples(), Arc::clone(self.clock));
        spawn_until_shutdown(self.context, "GPU samples", polling);
        regions
    }

    pub(super) async fn run_regional_controllers(
        &self,
        shared: &Shared,
        hosts: &Hosts,
        regions: &PerGroup<Regions>,
    ) -> Infallible {
        let start = |regional: Regional, store: Arc<dyn Store>, supervisor: &Supervisor, metrics: &Registry| {
            let objects = &open_registry(store, &self.config.name, self.secrets, self.context);
            let startup = Startup {
                objects,
                metrics,
                supervisor,
                ..self.clone()
            };
            let regions = startup.start_controllers(Manager::regional(regional), shared);
            (objects.clone(), regions)
        };

        let registries = RegionalRegistries {
            server: &self.config.name,
            node: self.node,
            management: self.objects,
            clock: self.clock,
            supervisor: self.supervisor,
            registries: &self.registries,
            regions,
            hosts,
            start: &start,
        };
        registries.run(self.metrics).await
    }

    /// Adds the controllers that every registry has to those in `manager`, and starts them all on `self.objects`.
    fn start_controllers(&self, mut manager: Manager, shared: &Shared) -> Regions {
        hanse_quota::register(&mut manager);
        hanse_usage::register(&mut manager, self.metrics);
        let log = RegionalLog::new(&self.config.name, self.clock, self.rng);
        spool::register(&mut manager, log, self.metrics);
        spool::register(&mut manager, RegionalOutbox, self.metrics);

        let node = self.node.clone();
        let deps = RegionsDeps {
            registries: self.registries.clone(),
            lost_servers: Box::new(move || node.lost_members()),
            quorums: super::quorums::reader(self.node, &shared.gateway, manager.registry().is_some()),
            external_url: self.config.gateway.external_url.clone(),
            tenant_domain: self.config.gateway.tenant_domain.clone(),
            server: self.config.name.clone(),
            objects: self.objects.clone(),
            tenants: Arc::clone(&self.key_spaces),
            hub: Arc::clone(&shared.hub),
            nodes: self.register_nodes(&mut manager, shared),
            inspector: hanse_nodes::Inspector {
                objects: self.objects.clone(),
                ..shared.gateway.inspector()
            },
            api_server: Arc::new(LocalApiServer(shared.gateway.clone())),
            sealer: self.secrets.sealer.clone(),
            clock: Arc::clone(self.clock),
            rng: Arc::clone(self.rng),
            supervisor: self.supervisor.clone(),
            step_objects: with_outbox(self.objects, self.clock, self.rng),
            metrics: self.metrics.clone(),
        };
        Regions::start(deps, manager)
    }

    fn register_secret_sources(&self, manager: &mut Manager, gateway: &Gateway) {
        let store = GatewaySecretStore {
            gateway: gateway.clone(),
            server: self.config.name.clone(),
        };
        let guard = self.context.outbound.clone();
        SecretSources::register(manager, Arc::new(store), guard, Arc::clone(self.clock), self.metrics);
    }

    /// Registers the controllers of node pools, and exports their metrics.
    fn register_nodes(&self, manager: &mut Manager, shared: &Shared) -> Nodes {
        let deps = NodesDeps {
            issuer: Issuer {
                sealer: self.secrets.sealer.clone(),
                rng: Arc::clone(self.rng),
                ca_sha256: shared.ca_sha256.clone(),
                ca_pem: self.secrets.ca_pem.clone(),
                public_names: self.secrets.public_names(),
            },
            secrets: Arc::new(ProviderSecrets {
                gateway: shared.gateway.clone(),
                is_regional: manager.registry().is_some(),
            }),
            clusters: Arc::clone(&shared.clusters) as _,
            tofu: Arc::clone(&shared.tofu),
            build: Arc::clone(&self.context.providers),
            supervisor: self.supervisor.clone(),
        };
        let nodes = Nodes::register(manager, deps, self.objects.clone(), Arc::clone(self.clock));
        nodes.export_metrics(self.metrics, shared.gateway.gpu_samples(), Arc::clone(self.clock));
        nodes
    }
}

fn register_webhooks(manager: &mut Manager, context: &ProcessContext, gateway: Gateway) {
    let unseal: Unseal = Box::new(move |stored| {
        let gateway = gateway.clone();
        Box::pin(async move {
            gateway.authorizer().authorize_webhook(&stored).await?;
            gateway.unseal(&WEBHOOKS, &stored)
        })
    });
    let guard = context.outbound.clone();
    let clock = Arc::clone(&context.clock);
    Dispatcher::register(manager, guard, unseal, clock, &context.metrics);
    QuotaAlerts::register(manager);
}
