//! Requests to the tenant clusters of an isolated region.
//!
//! They take the tunnel and the agent's proxy like a user's request. They skip the gateway, which is what records
//! activity and wakes tenant clusters.

use super::Drills;
use super::rules::Probe;
use hanse_api::access::{GROUP_AUTHENTICATED, GROUP_TENANT_ADMINS, Principal};
use hanse_api::fleet::Routes;
use hanse_api::name::project_of_namespace;
use hanse_api::tenants::Phase;
use hanse_base::BoxError;
use hanse_base::clock::timeout;
use hanse_controller::ObjectRef;
use hanse_tunnel::assertion::Claims;
use hanse_tunnel::routing::choose_host;
use hanse_tunnel::{AgentHub as _, RequestHead, Target, empty_body};
use http::uri::PathAndQuery;
use http::{HeaderMap, Method};
use std::time::Duration;
use tokio::sync::watch;

/// Delay between two requests to one target.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// Time after which a request counts as failed.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of tenant clusters that are probed. The others fail over without being measured.
const MAX_TENANTS: usize = 20;
/// Lifetime of a probe's assertion. It allows for clocks that differ.
const ASSERTION_LIFETIME: Duration = Duration::from_secs(30);
/// The user that probes act as. It is an administrator, whom the tenant's own rules cannot reject.
const PROBE_USER: &str = "hanse:drill";
/// The path that is requested. The API server's readiness check includes a read from its store.
const PROBE_PATH: &str = "/readyz";

/// A tenant cluster that is probed.
pub(super) struct Tenant {
    object_ref: ObjectRef,
    /// ID of its key space.
    id: String,
    /// Connected cluster that hosted it at the start of the drill.
    first_host: String,
}

impl Tenant {
    /// Returns `PROJECT/NAME`.
    pub(super) fn target(&self) -> String {
        let ObjectRef { namespace, name } = &self.object_ref;
        format!("{}/{name}", project_of_namespace(namespace).unwrap_or(namespace))
    }
}

/// Returns the first [`MAX_TENANTS`] ready tenant clusters that `clusters` host.
pub(super) fn select_tenants(drills: &Drills, clusters: &[String]) -> Vec<Tenant> {
    drills.cache.read(|cache| {
        let ready = |object_ref: &ObjectRef| {
            // An external tenant cluster never fails over, and a delegated one is served by its own region.
            let (vci, store) = cache
                .placed(object_ref)
                .filter(|(vci, _)| !hanse_api::tenants::external::is_external(&vci.object))
                .filter(|(_, store)| store.spec.delegation.is_none())?;
            (vci.object.status.phase == Phase::Ready && !vci.object.status.is_asleep()).then(|| Tenant {
                object_ref: object_ref.clone(),
                id: store.spec.tenant.clone(),
                first_host: store.spec.cluster.clone(),
            })
        };
        let active = clusters.iter().flat_map(|cluster| cache.active_on(cluster));
        active
            .filter_map(|(object_ref, _)| ready(object_ref))
            .take(MAX_TENANTS)
            .collect()
    })
}

/// Probes `tenant` at the host that a gateway would choose, until it is deleted or asleep. The results go to the probe
/// at `index`.
pub(super) async fn probe_tenant(drills: &Drills, tenant: &Tenant, probes: &watch::Sender<Vec<Probe>>, index: usize) {
    while let Some(routes) = awake_routes(drills, tenant) {
        let host = choose_host(&*drills.hub, &routes, None);
        let start = drills.clock.mono();
        let response = timeout(drills.clock.as_ref(), PROBE_TIMEOUT, request(drills, host, &tenant.id)).await;
        let response = response.unwrap_or_else(|elapsed| Err(elapsed.into()));
        if let Err(error) = &response {
            tracing::debug!(tenant = tenant.id, %error, "a probe of a drill failed");
        }
        update(probes, index, |probe| {
            probe.record(start, drills.clock.mono(), response.is_ok());
            if routes.primary != tenant.first_host {
                probe.record_move(&routes.primary);
            }
        });
        drills.clock.sleep(PROBE_INTERVAL).await;
    }
    update(probes, index, |probe| probe.is_retired = true);
}

/// Changes the probe at `index`.
pub(super) fn update(probes: &watch::Sender<Vec<Probe>>, index: usize, change: impl FnOnce(&mut Probe)) {
    probes.send_modify(|probes| {
        if let Some(probe) = probes.get_mut(index) {
            change(probe);
        }
    });
}

fn awake_routes(drills: &Drills, tenant: &Tenant) -> Option<Routes> {
    drills.cache.read(|cache| {
        let (vci, store) = cache.placed(&tenant.object_ref)?;
        (store.spec.tenant == tenant.id && !vci.object.status.is_asleep()).then(|| Routes {
            primary: store.spec.cluster.clone(),
            ..Routes::of(&vci.object.status.placement)
        })
    })
}

async fn request(drills: &Drills, cluster: &str, id: &str) -> Result<(), BoxError> {
    let target = Target::Tenant { id: id.to_owned() };
    let request_id = drills.rng.uuid();
    let assertion = drills.signer.sign(&Claims {
        principal: Principal {
            user: PROBE_USER.to_owned(),
            groups: vec![GROUP_TENANT_ADMINS.to_owned(), GROUP_AUTHENTICATED.to_owned()],
            ..Principal::default()
        },
        cluster: cluster.to_owned(),
        target: target.clone(),
        request_id: request_id.clone(),
        not_after: drills.clock.wall().plus(ASSERTION_LIFETIME),
    })?;

    let head = RequestHead {
        request_id,
        project: String::new(),
        target,
        assertion,
        method: Method::GET,
        path_and_query: PathAndQuery::from_static(PROBE_PATH),
        headers: HeaderMap::new(),
        upgrade: false,
    };
    match drills.hub.request(cluster, head, empty_body()).await?.status() {
        status if status.is_success() => Ok(()),
        status => Err(format!("the response has status {status}").into()),
    }
}
