//! Applies the manifests once the tenant has had a claim with a machine, and reports the health of the add-ons.

use super::addon_health::{self, Installed, Observed, Settling, Workload};
use super::manifests::{ADDONS, APP_LABEL, Cluster, Inputs};
use super::{Desired, RESYNC_INTERVAL, RealNodeDeps, cluster_ranges, real_claims};
use crate::observed::pod::{ADDON_LABEL, Owner};
use crate::observed::wire::Object;
use crate::session::{self, Session};
use hanse_api::nodes::addons::AddonHealth;
use hanse_api::tenants::kubernetes_version::Version;
use hanse_applier::Applier;
use hanse_k8s::{ApiClient, ApiError, Selection};
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::time::Duration;
use tokio::sync::watch;

/// Minimum pause between two looks at the tenant's pods.
const PAUSE: Duration = Duration::from_millis(500);
/// Pause after a change of the health, because the servers store each one.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// Number of failed passes that are not reported. A new kind is served only after a moment.
const QUIET_FAILURES: u32 = 4;
const DEFAULT_CLASS: &str = "storageclass.kubernetes.io/is-default-class";

/// Maintains the add-ons until the future is dropped.
pub(super) async fn run(session: &Session, deps: &RealNodeDeps, desired: &Desired) {
    let installed = watch::Sender::new(Installed::default());
    tokio::join!(
        install(session, desired, &installed),
        report(session, deps, desired, &installed)
    );
}

/// Returns a future that waits for `pause`, and then until the intent, a pod or a node has changed since this call.
fn next_change(session: &Session, pause: Duration) -> impl Future<Output = ()> {
    let mut intent = session.intent.subscribe();
    let mut pods = session.pods.subscribe();
    let mut nodes = session.nodes.subscribe();
    async move {
        session.clock.sleep(pause).await;
        tokio::select! {
            _ = intent.changed() => {}
            _ = pods.changed() => {}
            _ = nodes.changed() => {}
        }
    }
}

/// Returns `None` while a part of the state is unknown.
fn inputs(session: &Session, desired: &Desired) -> Option<Inputs> {
    let intent = session.intent.borrow().clone()?;
    let control_plane = desired.borrow().as_ref()?.control_plane.clone();
    let pods = session.pods.borrow();
    let nodes = session.nodes.borrow();
    let is_ready = |name: &str| nodes.entries().get(name).is_some_and(|node| node.is_ready);

    // Deployments use tainted nodes, such as those with GPUs, only if there is no other.
    let has_untainted_node =
        real_claims(&intent).any(|claim| claim.taints.is_empty() && !claim.is_cordoned() && is_ready(&claim.name));
    let mut tolerated = BTreeSet::new();
    if !has_untainted_node {
        let taints = real_claims(&intent).flat_map(|claim| &claim.taints);
        tolerated.extend(taints.map(|taint| taint.key.clone()));
    }

    let mut serving = pods
        .entries()
        .values()
        .filter(|pod| pod.owner == Owner::Addon && pod.is_serving());
    let inputs = Inputs {
        addons: intent.addons.clone(),
        control_plane,
        has_machine: real_claims(&intent).next().is_some(),
        tolerated,
        serves_metrics: serving.any(|pod| pod.labels.has_pair(APP_LABEL, "metrics-server") && is_ready(&pod.node)),
    };
    (pods.is_synced && nodes.is_synced).then_some(inputs)
}

async fn install(session: &Session, desired: &Desired, installed: &watch::Sender<Installed>) {
    let mut applier = Applier::new(&session.api);
    let mut backoff = session::backoff();
    let mut applied = None;
    let mut resync_at = Duration::ZERO;

    loop {
        if resync_at <= session.clock.mono() {
            applier.resync();
            applied = None;
            resync_at = session.clock.mono() + RESYNC_INTERVAL;
        }

        let changed = next_change(session, PAUSE);
        let (current, pause) = session.measure(|| inputs(session, desired));
        if let Some(current) = current.filter(|current| applied.as_ref() != Some(current)) {
            let outcome = pass(&session.api, &mut applier, &current).await;
            let outcome = outcome.unwrap_or_else(|error| Installed {
                failure: Some(format!("cannot install the add-ons: {error}")),
                ..Installed::default()
            });

            if let Some(error) = &outcome.failure {
                if backoff.attempts() >= QUIET_FAILURES {
                    tracing::warn!(tenant = session.tenant, %error, "failed to install the add-ons of real nodes");
                    session::publish(installed, outcome);
                }
                applied = None;
                session.clock.sleep(pause + PAUSE + backoff.next(&*session.rng)).await;
                continue;
            }

            backoff.reset();
            session::publish(installed, outcome);
            applied = Some(current);
        }

        session.clock.sleep(pause).await;
        tokio::select! {
            () = changed => {}
            () = session.clock.sleep(resync_at.saturating_sub(session.clock.mono())) => {}
        }
    }
}

/// Keeps the objects of all add-ons. One that is rejected does not hold up the others.
async fn pass(api: &ApiClient, applier: &mut Applier, inputs: &Inputs) -> Result<Installed, ApiError> {
    let mut installed = Installed::default();
    let earlier = format!("/apis/discovery.k8s.io/v1/namespaces/default/endpointslices?labelSelector={ADDON_LABEL}");
    if !inputs.has_machine && api.list(&earlier, 1).await?.is_empty() {
        return Ok(installed);
    }

    let cluster = read_cluster(api).await?;
    for addon in &ADDONS {
        let objects = addon.render(inputs, &cluster).unwrap_or_else(|error| {
            installed.failure = Some(format!("{}: its manifest is invalid: {error}", addon.name));
            Vec::new()
        });

        let mut entries = Vec::new();
        for object in objects {
            if addon.wants(&object, inputs) {
                installed.workloads.extend(Workload::of(addon, &object));
            }
            entries.extend(addon.entry(object, inputs));
        }

        if let Err(error) = applier.keep_all(&entries).await {
            installed.failure.get_or_insert(format!("{}: {error}", addon.name));
        }
    }
    Ok(installed)
}

async fn read_cluster(api: &ApiClient) -> Result<Cluster, ApiError> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct ServerVersion {
        git_version: String,
    }

    let server: ServerVersion = api.get("/version").await?;

    let mut has_default_class = false;
    let visit = |Object { metadata, .. }: Object<IgnoredAny, IgnoredAny>| {
        let is_default = metadata
            .annotations
            .get(DEFAULT_CLASS)
            .is_some_and(|value| value == "true");
        has_default_class |= is_default && !metadata.labels.contains_key(ADDON_LABEL);
        ControlFlow::Continue(())
    };
    api.for_each(&Selection::at("/apis/storage.k8s.io/v1/storageclasses"), visit)
        .await?;

    Ok(Cluster {
        version: Version::parse(&server.git_version).ok_or(ApiError::Malformed)?,
        has_default_class,
    })
}

/// Passes the current health to `settling`, unless a part of the state is unknown. Returns true if it did.
fn observe(session: &Session, desired: &Desired, installed: &Installed, settling: &mut Settling) -> bool {
    let (Some(intent), Some(ranges)) = (session.intent.borrow().clone(), cluster_ranges(desired)) else {
        return false;
    };
    let pods = session.pods.borrow();
    let nodes = session.nodes.borrow();
    if !pods.is_synced || !nodes.is_synced {
        return false;
    }

    let observed = Observed {
        intent: &intent,
        ranges,
        pods: &pods,
        nodes: &nodes,
    };
    settling.update(addon_health::assess(installed, &observed), session.clock.mono());
    true
}

async fn report(session: &Session, deps: &RealNodeDeps, desired: &Desired, installed: &watch::Sender<Installed>) {
    let mut installed = installed.subscribe();
    let mut settling = Settling::default();

    loop {
        let changed = next_change(session, PAUSE);
        let before: Option<AddonHealth> = settling.reported.clone();
        let (is_known, mut pause) =
            session.measure(|| observe(session, desired, &installed.borrow_and_update(), &mut settling));
        if is_known {
            (deps.report_addons)(settling.reported.clone());
        }

        if before != settling.reported {
            pause += REPORT_INTERVAL;
        }
        session.clock.sleep(pause).await;
        tokio::select! {
            () = changed => {}
            _ = installed.changed() => {}
            () = session.clock.sleep(REPORT_INTERVAL), if settling.depends_on_time() => {}
        }
    }
}
