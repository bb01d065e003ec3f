//! Which requests inside clusters are recorded by default, and which budget pays for them.

use hanse_apiserver::request_info::RequestInfo;

/// Determines which budget pays for an event, and what happens to a request once that budget is used up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EventClass {
    /// Beyond `audit.proxied_events_per_minute`, the request is served and counted in a summary event.
    Ordinary,
    /// The request grants access or opens a session, so a flood must not hide it. It draws on the identity's
    /// [`crate::budget::EventBudget`], and gets 429 beyond that.
    Protected,
}

/// Returns the class of a request whose response is recorded by default.
pub(crate) fn classify(info: &RequestInfo) -> Option<EventClass> {
    // Sessions and requests to applications count as `create`, whatever their method.
    if info.verbs().iter().all(|verb| is_read(verb)) {
        return None;
    }
    match (info.group.as_str(), info.resource.as_str(), info.subresource.as_str()) {
        // Leases and Events change constantly and grant nothing, and reviews change nothing.
        ("coordination.k8s.io", "leases", _)
        | ("" | "events.k8s.io", "events", _)
        | ("authorization.k8s.io" | "authentication.k8s.io", _, _) => None,
        (
            "rbac.authorization.k8s.io"
            | "certificates.k8s.io"
            | "admissionregistration.k8s.io"
            | "apiregistration.k8s.io",
            _,
            _,
        )
        | ("", "serviceaccounts", _)
        | ("", "nodes", "proxy")
        | ("", "pods", "exec" | "attach" | "portforward" | "ephemeralcontainers") => Some(EventClass::Protected),
        _ => Some(EventClass::Ordinary),
    }
}

fn is_read(verb: &str) -> bool {
    matches!(verb, "get" | "list" | "watch" | "head" | "options")
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_apiserver::query::Query;
    use hanse_apiserver::request_info;

    #[test]
    fn writes_and_sessions_are_recorded_and_grants_are_protected() {
        use EventClass::{Ordinary, Protected};
        for (method, path, class) in [
            ("GET", "/api/v1/pods", None),
            ("HEAD", "/version", None),
            ("GET", "/apis/rbac.authorization.k8s.io/v1/clusterroles", None),
            ("PUT", "/apis/coordination.k8s.io/v1/namespaces/a/leases/l", None),
            ("POST", "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", None),
            ("POST", "/api/v1/namespaces/a/configmaps", Some(Ordinary)),
            ("DELETE", "/api/v1/namespaces/a/pods", Some(Ordinary)),
            ("PUT", "/debug/flags/v", Some(Ordinary)),
            ("PUT", "/apis/example.com/v1/leases/l", Some(Ordinary)),
            ("GET", "/api/v1/namespaces/a/services/s/proxy/x", Some(Ordinary)),
            ("GET", "/api/v1/nodes/n/proxy/exec/a/b/c", Some(Protected)),
            ("GET", "/api/v1/namespaces/a/pods/p/exec", Some(Protected)),
            ("POST", "/api/v1/namespaces/a/serviceaccounts/s/token", Some(Protected)),
            (
                "PATCH",
                "/apis/rbac.authorization.k8s.io/v1/clusterroles/r",
                Some(Protected),
            ),
        ] {
            let info = request_info::parse(path, &method.parse().unwrap(), &Query::default()).unwrap();
            assert_eq!(classify(&info), class, "{method} {path}");
        }
    }
}
