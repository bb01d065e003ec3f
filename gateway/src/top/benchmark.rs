//! The counting of one request, without the request.

use super::meter::{Measurement, RequestMeter};
use super::tracker::LoadTracker;
use crate::sleep::SleepState;
use hanse_api::access::Principal;
use hanse_api::services::top::HOST_TIME_HEADER;
use hanse_apiserver::query::Query;
use hanse_apiserver::request_info;
use hanse_apiserver::served_kinds::ServedKinds;
use hanse_audit::context::{AuditContext, Destination};
use hanse_base::BoxError;
use hanse_base::clock::SharedClock;
use hanse_telemetry::metrics::Registry;
use http::header::USER_AGENT;
use http::{Extensions, HeaderMap, HeaderValue, Method, Request};
use std::net::Ipv4Addr;
use std::sync::Arc;

const PATH: &str = "/api/v1/namespaces/default/configmaps/settings";
const TENANT_UID: &str = "0b9f6c1e-7a52-4d38-9c41-5e2f8a6d3b70";

static NO_KINDS: ServedKinds = ServedKinds {
    kinds: Vec::new(),
    special: &[],
};

/// Returns a function that does what `hanse top` adds to one read of a tenant cluster, with its call of the store.
///
/// # Errors
///
/// Returns an error if the sample request is invalid.
pub fn request_counter(clock: SharedClock) -> Result<impl Fn(), BoxError> {
    let request = Request::get(PATH).header(USER_AGENT, "kubectl/v1.36.0").body(())?;
    let info = request_info::parse(PATH, &Method::GET, &Query::default()).map_err(|_| "the path is invalid")?;
    let destination = Destination::Tenant {
        project: "default".to_owned(),
        name: "shop".to_owned(),
        path: PATH.to_owned(),
    };
    let source = Ipv4Addr::LOCALHOST.into();
    let audit = AuditContext::new(String::new(), &request, destination, &NO_KINDS, source, clock.wall());

    let user = Principal {
        user: "ann".to_owned(),
        ..Principal::default()
    };
    audit.set_user(&user, "key", &user);

    let tracker = LoadTracker::new(Arc::clone(&clock), &Registry::new());
    Ok(move || {
        let mut extensions = Extensions::new();
        let meter = RequestMeter::start(&tracker, &unknown_state, &audit, &mut extensions);
        Measurement::note_authorized(&extensions, TENANT_UID, &info);

        let started = clock.mono();
        let mut headers = HeaderMap::new();
        headers.insert(HOST_TIME_HEADER, HeaderValue::from(700_u64));
        tracker.record_store_read(TENANT_UID, clock.mono().saturating_sub(started));

        if let Some(measurement) = Measurement::of(&extensions) {
            measurement.note_response(clock.mono().saturating_sub(started), &headers);
        }
        if let Some(meter) = meter {
            meter.finish(200);
        }
    })
}

fn unknown_state(_project: &str, _name: &str) -> Option<Arc<SleepState>> {
    None
}
