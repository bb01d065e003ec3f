//! Starts the store Service in the agent's pod. Its address and its CA are objects of the cluster, so control planes
//! reconnect without a change after the pod is replaced.

use super::{CERTIFICATE_DAYS, OWNER, PORT, StoreService};
use crate::error::AgentError;
use crate::tenant::Host;
use hanse_api::Timestamp;
use hanse_crypto::pki::Ca;
use k8s_openapi::api::core::v1::{Secret, Service};
use kube::api::{ObjectMeta, PostParams};
use kube::{Api, Client, Resource as _, ResourceExt as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use tokio::net::TcpListener;

impl StoreService {
    /// Listens on [`PORT`] for the Service `name` in the client's default namespace. Control planes get its cluster IP,
    /// so their store does not depend on the cluster's DNS.
    ///
    /// # Errors
    ///
    /// Returns an error if the Service is missing or headless, the CA cannot be read or stored, or the port is in use.
    pub async fn in_cluster(client: &Client, name: &str, host: &Host) -> Result<Self, AgentError> {
        let service = Api::<Service>::default_namespaced(client.clone()).get(name).await;
        let service = service.map_err(AgentError::host_api(format!("return the agent's Service {name}")))?;
        let ip = service.spec.as_ref().and_then(|spec| spec.cluster_ip.as_ref());
        let ip: IpAddr = ip.and_then(|ip| ip.parse().ok()).ok_or_else(|| AgentError::Malformed {
            what: "store Service",
            reason: format!("{name} has no cluster IP; install the agent chart again"),
        })?;

        let ca = Box::pin(load_or_create_ca(client, &service, host.clock.wall())).await?;

        let address = match ip {
            IpAddr::V4(_) => SocketAddr::from((Ipv4Addr::UNSPECIFIED, PORT)),
            IpAddr::V6(_) => SocketAddr::from((Ipv6Addr::UNSPECIFIED, PORT)),
        };
        let listener = TcpListener::bind(address).await;
        let listener = listener.map_err(|source| AgentError::Bind { address, source })?;

        let uplink = host.uplink.clone();
        let clock = host.clock.clone();
        Self::start(
            listener,
            SocketAddr::new(ip, PORT),
            ca,
            uplink,
            clock,
            &host.supervisor,
            host.store_metrics.clone(),
        )
    }
}

/// Returns the CA from its Secret. `service` owns the Secret, so uninstalling the agent removes it.
async fn load_or_create_ca(client: &Client, service: &Service, now: Timestamp) -> Result<Ca, AgentError> {
    let secrets = Api::<Secret>::default_namespaced(client.clone());
    let name = format!("{}-ca", service.name_any());
    let existing = secrets.get_opt(&name).await;
    let secret = match existing.map_err(AgentError::host_api(format!("return the Secret {name}")))? {
        Some(secret) => secret,
        None => create_ca(&secrets, &name, service, now).await?,
    };

    let data = secret.data.unwrap_or_default();
    let [cert, key] = ["tls.crt", "tls.key"].map(|key| data.get(key).map(|pem| String::from_utf8_lossy(&pem.0)));
    let owner = format!("the Secret {name} (delete it and restart the agent's pods to get new ones)");
    Ca::load(&cert.unwrap_or_default(), &key.unwrap_or_default()).map_err(AgentError::keys(&owner))
}

/// Creates the Secret `name`, or returns the one that another replica has created first.
async fn create_ca(secrets: &Api<Secret>, name: &str, service: &Service, now: Timestamp) -> Result<Secret, AgentError> {
    let ca = Ca::generate("hanse store CA", CERTIFICATE_DAYS, now).map_err(AgentError::keys(OWNER))?;
    let pair = ca.key_pair();
    let secret = Secret {
        metadata: ObjectMeta {
            name: Some(name.to_owned()),
            owner_references: service.owner_ref(&()).map(|owner| vec![owner]),
            ..ObjectMeta::default()
        },
        type_: Some("kubernetes.io/tls".into()),
        immutable: Some(true),
        string_data: Some([("tls.crt".into(), pair.cert), ("tls.key".into(), pair.key)].into()),
        ..Secret::default()
    };
    let created = match secrets.create(&PostParams::default(), &secret).await {
        Err(kube::Error::Api(status)) if status.code == 409 => secrets.get(name).await,
        created => created,
    };
    created.map_err(AgentError::host_api(format!("create the Secret {name}")))
}
