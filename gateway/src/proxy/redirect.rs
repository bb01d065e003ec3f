//! Rewrites redirects, so that they lead to the same cluster through the gateway.
//!
//! A client follows a redirect with its credentials, and after a 307 with its body too (CVE-2022-3172). A redirect may
//! therefore never leave the cluster's path. One from an application may not leave that application's path either.

use hanse_apiserver::query::Query;
use hanse_apiserver::request_info::{self, RequestInfo};
use http::header::LOCATION;
use http::{HeaderMap, HeaderValue, Method};

/// Rewrites the `Location` of the response to `request`, whose cluster the gateway serves at `prefix`. Removes it and
/// returns false if it leads elsewhere, or if there is no prefix.
pub(super) fn rewrite_location(headers: &mut HeaderMap, prefix: Option<&str>, request: &RequestInfo) -> bool {
    let mut values = headers.get_all(LOCATION).iter();
    let location = match (values.next(), values.next()) {
        (None, _) => return true,
        (Some(value), None) => value.to_str().ok().and_then(|text| resolve(text, request)),
        (Some(_), Some(_)) => None,
    };
    headers.remove(LOCATION);

    let (Some(prefix), Some(location)) = (prefix, location) else {
        return false;
    };
    let Ok(value) = HeaderValue::from_str(&format!("{prefix}{location}")) else {
        return false;
    };
    headers.insert(LOCATION, value);
    true
}

/// Resolves `location` (RFC 3986, section 5.2) to a path below the cluster's root that has no dot segments, however a
/// client decodes it.
fn resolve(location: &str, request: &RequestInfo) -> Option<String> {
    let (path, suffix) = location.split_at(location.find(['?', '#']).unwrap_or(location.len()));
    let has_scheme = path.split('/').next().is_some_and(|first| first.contains(':'));
    // Browsers ignore tabs, and read a backslash as a slash.
    if has_scheme || path.starts_with("//") || path.contains(['\\', '\t']) {
        return None;
    }

    let absolute = if path.is_empty() {
        request.path.clone()
    } else if path.starts_with('/') {
        path.to_owned()
    } else {
        let (directory, _) = request.path.rsplit_once('/')?;
        format!("{directory}/{path}")
    };

    let resolved = remove_dot_segments(&absolute)?;
    let lower = resolved.to_ascii_lowercase();
    let decoded = lower.replace("%2e", ".").replace("%2f", "/").replace("%5c", "/");
    if decoded.split('/').any(|segment| segment.trim_end() == "..") {
        return None;
    }

    let target = request_info::parse(&resolved, &Method::GET, &Query::default()).ok()?;
    let is_same_application = target.is_app_proxy()
        && (&target.namespace, &target.resource, &target.name)
            == (&request.namespace, &request.resource, &request.name);
    if request.is_app_proxy() && !is_same_application {
        return None;
    }
    Some(format!("{resolved}{suffix}"))
}

/// Returns `path` without dot segments, or `None` if they lead above the root.
fn remove_dot_segments(path: &str) -> Option<String> {
    let mut segments = Vec::new();
    for segment in path.split('/').skip(1) {
        match segment {
            "." => {}
            ".." => segments.truncate(segments.len().checked_sub(1)?),
            _ => segments.push(segment),
        }
    }
    if path.ends_with("/.") || path.ends_with("/..") {
        segments.push("");
    }
    Some(format!("/{}", segments.join("/")))
}

#[cfg(test)]
mod tests {
    use super::*;

    const APP: &str = "/api/v1/namespaces/a/services/web:80/proxy";

    fn resolved(path: &str, location: &str) -> Option<String> {
        let request = request_info::parse(path, &Method::GET, &Query::default()).unwrap();
        resolve(location, &request)
    }

    #[test]
    fn redirects_within_the_cluster_are_resolved() {
        assert_eq!(
            resolved("/openapi/v3/api", "/openapi/v3/api?hash=1").unwrap(),
            "/openapi/v3/api?hash=1"
        );
        assert_eq!(resolved(APP, &format!("{APP}/")).unwrap(), format!("{APP}/"));
        for (location, tail) in [
            ("login?next=//x/../y", "/a/login?next=//x/../y"),
            ("./", "/a/"),
            ("..", "/"),
            ("../c%2Fd#top", "/c%2Fd#top"),
            ("?page=2", "/a/b?page=2"),
        ] {
            assert_eq!(resolved(&format!("{APP}/a/b"), location), Some(format!("{APP}{tail}")));
        }
    }

    #[test]
    fn redirects_cannot_leave_the_cluster_or_the_application() {
        for location in [
            "https://evil.example/",
            "https:evil.example",
            "//evil.example/",
            "/\\evil.example",
            "/\t/evil.example",
            "/../other/api",
            "../../../../../management",
            "/%2e%2e/other",
            "/api/.%2E/..%2fother",
        ] {
            assert_eq!(resolved("/api/v1", location), None, "{location}");
        }
        for location in [
            "/api/v1/secrets",
            "../../../secrets",
            "/api/v1/namespaces/a/services/other/proxy/",
            "%2e%2e/%2E%2E/x",
            "..%2f..%5cx",
            ".\t./x",
        ] {
            assert_eq!(resolved(&format!("{APP}/"), location), None, "{location}");
        }
    }
}
