//! A connection to the host name of a tenant cluster (docs/guides/host-names.md).
//!
//! The server name of the handshake selects the tenant cluster. No path or header of a request can select another one,
//! or any other endpoint of the gateway.

use crate::route::Route;
use crate::sleep::{SleepState, TrackedTenant};
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_tunnel::Target;
use rustls_pki_types::CertificateDer;
use std::net::IpAddr;
use std::sync::Arc;

/// Reason why a client may not be connected to a host name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// The host name is disabled, or no tenant cluster has its UID.
    Unknown,
    /// The client's address is not in `allowedSources`.
    Denied,
    /// This server cannot read the tenant cluster, or issue the certificate.
    Unavailable,
}

/// The connection that a request for a host name arrived on. The listener adds it to every such request.
pub(crate) struct HostConnection {
    /// The UID in the server name.
    pub(crate) uid: String,
    pub(crate) project: String,
    pub(crate) tenant: Arc<TrackedTenant>,
    pub(crate) client: IpAddr,
    /// The certificate whose key the client has proven to hold. Each request verifies the certificate itself.
    pub(crate) certificate: Option<CertificateDer<'static>>,
}

impl HostConnection {
    /// Returns the route of a request for `path`.
    pub(crate) fn route(&self, path: &str) -> Route {
        Route::Tenant {
            project: self.project.clone(),
            name: self.tenant.key.name.clone(),
            rest: path.to_owned(),
        }
    }

    /// Checks that the client may be connected while its tenant cluster is in `state`.
    pub(crate) fn check(&self, state: &SleepState) -> Result<(), Refusal> {
        let settings = state.host_name.as_ref().filter(|_| state.uid == self.uid);
        if settings.ok_or(Refusal::Unknown)?.allows(self.client) {
            Ok(())
        } else {
            Err(Refusal::Denied)
        }
    }

    /// Checks that a request may be sent to `target` now. The proxy finds that by the name of the tenant cluster, which
    /// a new one may have taken.
    pub(crate) fn check_target(&self, target: &Target) -> ApiResult<()> {
        let is_own = matches!(target, Target::Tenant { id } | Target::TenantWithToken { id } if *id == self.uid);
        if is_own && self.check(&self.tenant.state()).is_ok() {
            return Ok(());
        }
        let message = "this host name no longer exists, or no longer allows the client's address";
        Err(Box::new(Status::new(Reason::Forbidden, message)))
    }
}

/// Completes when the client of `connection` may no longer be connected. Without one, it never does.
pub(crate) async fn refused(connection: Option<&HostConnection>) {
    let Some(connection) = connection else {
        return std::future::pending().await;
    };
    let is_refused = |state: &SleepState| connection.check(state).is_err();
    connection.tenant.wait_for(is_refused).await;
}
