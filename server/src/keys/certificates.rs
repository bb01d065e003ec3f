//! The metric that tells when the certificates of the CA, this server and its agents expire.

use super::secrets::Secrets;
use hanse_api::Timestamp;
use hanse_telemetry::metrics::{self, Registry};
use hanse_tunnel::Hub;
use std::sync::Arc;

/// Registers the expiry gauge. `server` is this server's name.
pub(crate) fn export_expiry(
    registry: &Registry,
    ca_expires: Timestamp,
    server: String,
    secrets: &Secrets,
    hub: Arc<Hub>,
) {
    let certificate = secrets.certificate.clone();
    let public = secrets.public.clone();
    metrics::register_callback(registry, "certificates", move || {
        let gauge = metrics::gauge_vec(
            "hanse_certificate_expiry_timestamp_seconds",
            "Unix time at which the certificate of the CA, this server or a connected agent expires",
            &["role", "name"],
        );
        let set =
            |role: &str, name: &str, at: Timestamp| gauge.with_label_values(&[role, name]).set(at.as_millis() / 1000);

        set("ca", "installation", ca_expires);
        set("server", &server, certificate.current().expires);
        if let Some(public) = &public {
            set("public", &server, public.current().expires);
        }
        for (cluster, expires) in hub.certificate_expiries() {
            set("agent", &cluster, expires);
        }

        metrics::collect(&[&gauge])
    });
}
