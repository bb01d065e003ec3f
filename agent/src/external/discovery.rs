//! Finds the vClusters whose namespace has a registration token.

use super::snapshots;
use crate::tenant::Host;
use futures::StreamExt as _;
use hanse_api::tenants::external::{ExternalRelease, Registration, TOKEN_SECRET, TokenProof};
use hanse_k8s::Selection;
use k8s_openapi::api::core::v1::{Secret, Service};
use kube::ResourceExt as _;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::watch;

/// Selects the Services of the vCluster chart, and none that a vCluster has copied to the host for its users.
pub(crate) const SERVICE_SELECTOR: &str = "app=vcluster,!vcluster.loft.sh/managed-by";

/// The vClusters that have a token, or the reason why they are not known.
pub(super) type Inventory = Result<Vec<RegisteredVcluster>, &'static str>;

/// A vCluster that has a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RegisteredVcluster {
    pub(super) registration: Registration,
    /// Cluster IP and port of its Service.
    pub(super) address: SocketAddr,
}

#[derive(Clone, PartialEq)]
struct TokenSecret {
    namespace: String,
    /// UID of the Service that owns the Secret. `vcluster create` writes the Secret before there is one.
    owner: Option<String>,
    proof: TokenProof,
}

/// Keeps `inventory` up to date, until the future is dropped.
pub(super) async fn run(host: Arc<Host>, inventory: watch::Sender<Inventory>) {
    let client = host.cluster_client().await;
    let secrets = host.watch(&client, Selection::of(None).named(TOKEN_SECRET));
    let services = host.watch(&client, Selection::of(None).labels(SERVICE_SELECTOR));
    let mut token_watch = snapshots::of(secrets, read_token);
    let mut service_watch = snapshots::of(services, read_service);

    let mut tokens = None;
    let mut services = None;
    loop {
        tokio::select! {
            Some(all) = token_watch.next() => tokens = Some(all),
            Some(all) = service_watch.next() => services = Some(all),
            else => return,
        }

        if let (Some(tokens), Some(services)) = (&tokens, &services) {
            let found = Ok(tokens.iter().filter_map(|token| vcluster_of(token, services)).collect());
            if *inventory.borrow() != found {
                inventory.send_modify(|current| *current = found);
            }
        }
    }
}

fn read_token(secret: &Secret) -> Option<TokenSecret> {
    let owner = secret.owner_references().iter().find(|owner| owner.kind == "Service");
    Some(TokenSecret {
        namespace: secret.namespace()?,
        owner: owner.map(|owner| owner.uid.clone()),
        proof: TokenProof::of(snapshots::text(secret, "accessKey")?)?,
    })
}

/// Returns the release and the address of a control plane's Service, which is named after its release.
fn read_service(service: &Service) -> Option<(ExternalRelease, SocketAddr)> {
    let name = service.name_any();
    let spec = service.spec.as_ref()?;
    if service.labels().get("release") != Some(&name) {
        return None;
    }

    let ports = spec.ports.as_ref()?;
    let https = ports.iter().find(|port| port.name.as_deref() == Some("https"));
    let port = u16::try_from(https.or(ports.first())?.port).ok()?;

    let release = ExternalRelease {
        namespace: service.namespace()?,
        name,
        service_uid: service.uid()?,
    };
    let ip = spec.cluster_ip.as_ref()?.parse().ok()?;
    Some((release, SocketAddr::new(ip, port)))
}

/// Returns the vCluster that owns `token`, or else the only one in its namespace.
fn vcluster_of(token: &TokenSecret, services: &[(ExternalRelease, SocketAddr)]) -> Option<RegisteredVcluster> {
    let mut candidates = services.iter().filter(|(release, _)| {
        release.namespace == token.namespace && token.owner.as_ref().is_none_or(|uid| *uid == release.service_uid)
    });
    let (release, address) = candidates.next()?.clone();
    let proof = token.proof.clone();
    candidates.next().is_none().then_some(RegisteredVcluster {
        registration: Registration { proof, release },
        address,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_registers_one_vcluster_of_its_own_namespace() {
        let services = [("one", "a"), ("two", "b"), ("two", "c")].map(|(namespace, name)| {
            let release = ExternalRelease {
                namespace: namespace.into(),
                name: name.into(),
                service_uid: format!("uid-{name}"),
            };
            (release, SocketAddr::from(([127, 0, 0, 1], 443)))
        });
        for (namespace, owner, expected) in [
            ("one", None, Some("a")),
            ("two", Some("uid-c"), Some("c")),
            ("two", None, None),
            ("one", Some("uid-b"), None),
            ("three", Some("uid-a"), None),
        ] {
            let token = TokenSecret {
                namespace: namespace.into(),
                owner: owner.map(str::to_owned),
                proof: TokenProof::default(),
            };
            let found = vcluster_of(&token, &services).map(|vcluster| vcluster.registration.release.name);
            assert_eq!(found.as_deref(), expected, "{namespace} {owner:?}");
        }
    }
}
