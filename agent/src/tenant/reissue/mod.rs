//! Replaces what a tenant's previous CA and signing key have signed inside the tenant cluster
//! (docs/design/keys.md#renewing-what-the-old-keys-signed).
//!
//! - `secrets`: tokens in Secrets, and the CAs that aggregated APIs trust.
//! - `kubelets`: the certificates of real nodes.
//! - `synced_pods`: the pods of a vCluster, whose tokens are never renewed.
//!
//! The task compares what it finds with the current keys, whatever the phase of a rotation is. It therefore also
//! repairs a node that was down, a tenant that slept, and the data of an old snapshot.

mod kubelets;
mod secrets;
mod synced_pods;

use self::kubelets::Kubelets;
use super::Host;
use super::health::Health;
use crate::error::AgentError;
use hanse_api::fleet::intent::{TenantIntent, TenantPki};
use hanse_base::backoff::Backoff;
use hanse_k8s::{ApiClient, ApiError};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Interval between checks of whether the whole control plane has the keys of the intent.
const CONFIRMATION_INTERVAL: Duration = Duration::from_millis(250);
/// Delays between passes while something remains.
const PENDING_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
/// Interval between passes otherwise. A node that joins or returns may have certificates of an earlier CA.
const RESYNC_INTERVAL: Duration = Duration::from_secs(120);

/// Task that reissues the certificates and tokens of one tenant cluster.
pub(super) struct Reissuer {
    host: Arc<Host>,
    desired: watch::Receiver<Option<TenantIntent>>,
    health: watch::Receiver<Health>,
    api: ApiClient,
    kubelets: Kubelets,
}

impl Reissuer {
    pub(super) fn new(
        host: &Arc<Host>,
        desired: &watch::Receiver<Option<TenantIntent>>,
        health: &watch::Receiver<Health>,
        client: &kube::Client,
    ) -> Self {
        Self {
            host: host.clone(),
            desired: desired.clone(),
            health: health.clone(),
            api: ApiClient::new(client.clone(), host.clock.clone()),
            kubelets: Kubelets::default(),
        }
    }

    /// Runs until the future is dropped or the tenant is no longer managed. Failures are reported and retried.
    pub(super) async fn run(mut self) -> Result<(), AgentError> {
        let mut backoff = PENDING_BACKOFF;
        while self.health.wait_for(|health| health.ready).await.is_ok() {
            let intent = self.desired.borrow_and_update().clone();
            let pki = intent.as_ref().and_then(|intent| intent.pki.as_ref());

            let delay = match intent.as_ref().zip(pki.filter(|pki| pki.serial > 0)) {
                None => RESYNC_INTERVAL,
                // An earlier controller manager would sign with the previous keys again.
                Some((intent, _)) if !self.host.status_cache.has_confirmed_keys(intent) => CONFIRMATION_INTERVAL,
                Some((intent, pki)) => {
                    let outcome = Box::pin(self.pass(intent, pki)).await;
                    let pending = outcome.unwrap_or_else(|error| Some(format!("cannot renew its tokens: {error}")));

                    let delay = if pending.is_some() {
                        backoff.next(&*self.host.rng)
                    } else {
                        backoff.reset();
                        RESYNC_INTERVAL
                    };
                    let renewal = intent.renewal(pending);
                    self.host.status_cache.set_renewal(&intent.tenant, renewal);
                    delay
                }
            };

            tokio::select! {
                () = self.host.clock.sleep(delay) => {}
                changed = self.desired.changed() => if changed.is_err() { break },
            }
        }
        Ok(())
    }

    /// Renews what it can. Returns a description of what still needs the previous keys.
    async fn pass(&mut self, intent: &TenantIntent, pki: &TenantPki) -> Result<Option<String>, ApiError> {
        // The tenant can make one step fail, and the others must still be taken.
        let tokens = secrets::renew_tokens(&self.api, pki).await;
        let trust = secrets::forget_retired_cas(&self.api, pki).await;
        let workloads = if intent.private_nodes {
            self.kubelets.renew(&self.host, &self.api, intent, pki).await?
        } else if intent.helm.is_some() {
            let key_id = pki.signer().token_key_id().unwrap_or_default();
            synced_pods::renew(&self.api, pki, &key_id).await?
        } else {
            None
        };

        trust?;
        Ok(workloads.or(tokens?))
    }
}
