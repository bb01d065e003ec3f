//! Strict parser from a Kubernetes API request path to a [`RequestInfo`].
//!
//! An API server splits the *decoded* path, so a gateway that authorizes the raw path can be bypassed. This parser
//! decodes every segment first, rejects anything ambiguous, and rebuilds the upstream path from the decoded segments.
//! Only the part after `/proxy/` of pods, services and nodes is forwarded verbatim, because it belongs to the
//! application.

use crate::query::{Query, decode};
use http::Method;

/// Maximum length of a path, in bytes.
const MAX_PATH_LEN: usize = 8 * 1024;

/// Error for a rejected path. The message is shown to the caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidPath(pub String);

/// Attributes of a request, as a Kubernetes authorizer sees them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestInfo {
    /// The path to send upstream.
    pub path: String,
    /// True for a resource request, false for a path such as `/version`.
    pub is_resource: bool,
    /// Kubernetes verb.
    pub verb: String,
    /// API group, empty for core.
    pub group: String,
    /// API version.
    pub version: String,
    /// Namespace, or empty.
    pub namespace: String,
    /// Plural resource, or empty.
    pub resource: String,
    /// Subresource, or empty.
    pub subresource: String,
    /// Object name, or empty.
    pub name: String,
    /// True if more segments follow the subresource.
    pub has_subpath: bool,
}

impl RequestInfo {
    /// Returns true if the response has no time limit.
    pub fn long_running(&self) -> bool {
        self.is_resource
            && (matches!(self.verb.as_str(), "watch" | "proxy")
                || matches!(
                    self.subresource.as_str(),
                    "attach" | "exec" | "proxy" | "log" | "portforward"
                ))
    }

    /// Returns true if the API server proxies the request to an application.
    pub fn is_app_proxy(&self) -> bool {
        self.is_resource
            && self.group.is_empty()
            && self.subresource == "proxy"
            && matches!(self.resource.as_str(), "pods" | "services" | "nodes")
    }

    /// Returns true if the endpoint supports protocol upgrades.
    pub fn may_upgrade(&self) -> bool {
        let streams = self.group.is_empty()
            && self.resource == "pods"
            && matches!(self.subresource.as_str(), "exec" | "attach" | "portforward" | "log");
        self.is_resource && (streams || self.is_app_proxy() || self.verb == "watch")
    }

    /// Returns the verbs that the caller must be authorized for. A request that can execute something also requires
    /// `create`, regardless of its method.
    pub fn verbs(&self) -> Vec<&str> {
        let executes =
            matches!(self.subresource.as_str(), "exec" | "attach" | "portforward" | "proxy") || self.verb == "proxy";
        if self.is_resource && executes && self.verb != "create" {
            vec![&self.verb, "create"]
        } else {
            vec![&self.verb]
        }
    }
}

/// Parses the path of a Kubernetes API request, as it appears in the request line but without the query.
///
/// # Errors
///
/// Returns an error if the path is malformed or ambiguous.
pub fn parse(raw: &str, method: &Method, query: &Query) -> Result<RequestInfo, InvalidPath> {
    let (segments, path) = canonicalize(raw)?;
    let mut info = RequestInfo {
        path,
        verb: method_verb(method)?.to_owned(),
        ..Default::default()
    };

    let parts: Vec<&str> = segments.iter().map(String::as_str).collect();
    let rest = match parts.split_first() {
        Some((&"api", rest)) if rest.len() >= 2 => {
            rest[0].clone_into(&mut info.version);
            &rest[1..]
        }
        Some((&"apis", rest)) if rest.len() >= 3 => {
            rest[0].clone_into(&mut info.group);
            rest[1].clone_into(&mut info.version);
            &rest[2..]
        }
        _ => {
            // As in Kubernetes, the verb of a non-resource request is its HTTP method.
            method.as_str().to_ascii_lowercase().clone_into(&mut info.verb);
            return Ok(info);
        }
    };

    info.is_resource = true;
    parse_resource(&mut info, rest)?;

    if info.name.is_empty() && info.verb == "get" {
        info.verb = if query.flag("watch") { "watch" } else { "list" }.to_owned();
        info.name = name_from_selector(query).unwrap_or_default();
    }
    if info.name.is_empty() && info.verb == "delete" {
        "deletecollection".clone_into(&mut info.verb);
    }
    Ok(info)
}

fn parse_resource(info: &mut RequestInfo, mut rest: &[&str]) -> Result<(), InvalidPath> {
    if let Some((&special @ ("watch" | "proxy"), after)) = rest.split_first() {
        if after.is_empty() {
            return Err(InvalidPath(format!(
                "path {:?} has no resource after {special:?}",
                info.path
            )));
        }
        special.clone_into(&mut info.verb);
        rest = after;
    }

    if rest[0] == "namespaces" && rest.len() > 1 {
        rest[1].clone_into(&mut info.namespace);
        if rest.len() > 2 && !matches!(rest[2], "status" | "finalize") {
            rest = &rest[2..];
        }
    }

    rest[0].clone_into(&mut info.resource);
    if let Some(name) = rest.get(1) {
        (*name).clone_into(&mut info.name);
    }
    if let Some(subresource) = rest.get(2)
        && info.verb != "proxy"
    {
        (*subresource).clone_into(&mut info.subresource);
    }
    info.has_subpath = rest.len() > 3;
    Ok(())
}

fn name_from_selector(query: &Query) -> Option<String> {
    let mut terms = query.non_empty("fieldSelector")?.split(',');
    terms.find_map(|t| {
        let (field, value) = t.split_once("==").or_else(|| t.split_once('='))?;
        (field == "metadata.name").then(|| value.to_owned())
    })
}

fn method_verb(method: &Method) -> Result<&'static str, InvalidPath> {
    match method.as_str() {
        "GET" | "HEAD" => Ok("get"),
        "POST" => Ok("create"),
        "PUT" => Ok("update"),
        "PATCH" => Ok("patch"),
        "DELETE" => Ok("delete"),
        // CORS preflight. Only applications behind the proxy can respond to it.
        "OPTIONS" => Ok("options"),
        other => Err(InvalidPath(format!("method {other:?} is not served"))),
    }
}

/// Returns the decoded segments and the re-encoded path. The raw tail of an application proxy path appears only in the
/// path.
fn canonicalize(raw: &str) -> Result<(Vec<String>, String), InvalidPath> {
    if raw.len() > MAX_PATH_LEN {
        return Err(InvalidPath(format!("the path is longer than {MAX_PATH_LEN} bytes")));
    }
    if raw.is_empty() {
        return Ok((Vec::new(), "/".into()));
    }
    let Some(mut rest) = raw.strip_prefix('/') else {
        return Err(InvalidPath("the path has no leading /".into()));
    };

    let mut segments = Vec::new();
    let mut path = String::with_capacity(raw.len());
    while !rest.is_empty() {
        let (segment, after) = match rest.split_once('/') {
            Some((segment, after)) => (segment, Some(after)),
            None => (rest, None),
        };
        let decoded = decode(segment, false).map_err(|status| InvalidPath(status.message))?;
        check_segment(&decoded).map_err(|reason| InvalidPath(format!("path segment {segment:?} {reason}")))?;

        path.push('/');
        encode_segment(&decoded, &mut path);
        segments.push(decoded);

        match after {
            Some(tail) if is_app_proxy_prefix(&segments) => {
                path.push('/');
                path.push_str(tail);
                return Ok((segments, path));
            }
            Some("") => path.push('/'),
            Some(_) | None => {}
        }
        rest = after.unwrap_or_default();
    }

    if path.is_empty() {
        path.push('/');
    }
    Ok((segments, path))
}

fn check_segment(decoded: &str) -> Result<(), &'static str> {
    match decoded {
        "" => Err("is empty"),
        "." | ".." => Err("is a dot segment"),
        text if text.contains(['/', '\\', '%', ';']) => Err("contains an ambiguous character (/ \\ % ;)"),
        text if text.chars().any(char::is_control) => Err("contains a control character"),
        _ => Ok(()),
    }
}

fn is_app_proxy_prefix(segments: &[String]) -> bool {
    let parts: Vec<&str> = segments.iter().map(String::as_str).collect();
    matches!(
        parts[..],
        ["api", "v1", "namespaces", _, "pods" | "services", _, "proxy"] | ["api", "v1", "nodes", _, "proxy"]
    )
}

fn encode_segment(segment: &str, out: &mut String) {
    for byte in segment.bytes() {
        let plain = byte.is_ascii_alphanumeric() || b"-._~!$&'()*+,=:@".contains(&byte);
        if plain {
            out.push(char::from(byte));
        } else {
            out.push_str(&format!("%{byte:02X}"));
        }
    }
}

#[cfg(test)]
mod fuzz;

#[cfg(test)]
mod tests {
    use super::*;

    fn info(method: &str, path: &str) -> RequestInfo {
        let (path, query) = path.split_once('?').unwrap_or((path, ""));
        parse(path, &method.parse().unwrap(), &Query::parse(query).unwrap()).unwrap()
    }

    /// Columns: method, path, verb, group, namespace, resource, subresource, name. `-` means empty.
    const RESOURCES: &str = "
        GET /api/v1/namespaces list - - namespaces - -
        GET /api/v1/namespaces/a get - a namespaces - a
        PUT /api/v1/namespaces/a/finalize update - a namespaces finalize a
        GET /api/v1/namespaces/a/pods list - a pods - -
        GET /api/v1/namespaces/a/pods?watch= watch - a pods - -
        GET /api/v1/namespaces/a/pods?watch=False list - a pods - -
        GET /api/v1/watch/namespaces/a/pods watch - a pods - -
        GET /api/v1/namespaces/a/pods?fieldSelector=metadata.name%3Dx list - a pods - x
        HEAD /api/v1/namespaces/a/pods/x get - a pods - x
        GET /api/v1/namespaces/a/pods/x/exec?command=sh get - a pods exec x
        POST /api/v1/namespaces/a/pods/x/exec create - a pods exec x
        DELETE /apis/apps/v1/namespaces/a/deployments deletecollection apps a deployments - -
        PATCH /apis/apps/v1/namespaces/a/deployments/d/scale patch apps a deployments scale d
        GET /api/v1/nodes/n/proxy/run/x get - - nodes proxy n
        GET /api/v1/proxy/nodes/n proxy - - nodes - n
    ";

    #[test]
    fn parses_like_an_api_server() {
        for line in RESOURCES.lines().filter(|l| !l.trim().is_empty()) {
            let columns: Vec<&str> = line.split_whitespace().map(|c| c.trim_matches('-')).collect();
            let [method, path, want @ ..] = columns.as_slice() else {
                panic!("{line}");
            };
            let got = info(method, path);
            let have = [
                &*got.verb,
                &*got.group,
                &*got.namespace,
                &*got.resource,
                &*got.subresource,
                &*got.name,
            ];
            assert_eq!(have, want, "{method} {path}");
            assert!(got.is_resource, "{path}");
        }
    }

    #[test]
    fn parses_non_resource_paths() {
        for path in [
            "",
            "/",
            "/version",
            "/api",
            "/api/v1",
            "/apis/apps/v1",
            "/openapi/v3/apis/apps/v1",
            "/healthz",
            "/apis/",
        ] {
            let got = info("GET", path);
            assert!(!got.is_resource, "{path}");
            assert_eq!(got.path, if path.is_empty() { "/" } else { path });
        }
    }

    #[test]
    fn ambiguous_paths_are_rejected() {
        for bad in [
            "/api/v1/namespaces/a%2Fpods",
            "/api/v1/namespaces/a%5cb",
            "/api/v1/namespaces/a%00",
            "/api/v1/a%25b",
            "/api/v1/..",
            "/api/v1/../../x",
            "/api/v1/%2e%2e/secrets",
            "/api/v1/%2E",
            "/api/./v1",
            "/api//v1",
            "//api/v1",
            "/api/v1/a;b",
            "/api/v1/a%3bb",
            "/api/v1/a\\b",
            "/api/v1/%ff",
            "/api/v1/%",
            "/api/v1/a%0ab",
            "api/v1",
            "/api/v1//",
        ] {
            assert!(parse(bad, &Method::GET, &Query::default()).is_err(), "{bad}");
        }
        assert!(parse("/api/v1", &Method::TRACE, &Query::default()).is_err());
        assert!(parse("/api/v1/watch", &Method::GET, &Query::default()).is_err());
    }

    #[test]
    fn app_proxy_tail_is_forwarded_verbatim() {
        for path in [
            "/api/v1/namespaces/a/services/https:web:443/proxy/x%2Fy/..%2e//z;a",
            "/api/v1/namespaces/a/pods/p/proxy/",
            "/api/v1/nodes/n/proxy//metrics",
        ] {
            let got = info("GET", path);
            assert_eq!(got.path, path);
            assert!(got.is_app_proxy() && got.long_running() && got.may_upgrade(), "{path}");
        }
        // The same tail is rejected in any other path.
        assert!(
            parse(
                "/apis/x/v1/namespaces/a/pods/p/proxy/a%2Fb",
                &Method::GET,
                &Query::default()
            )
            .is_err()
        );
        // The part before the tail is still parsed strictly.
        assert!(
            parse(
                "/api/v1/namespaces/a%2Fb/pods/p/proxy/x",
                &Method::GET,
                &Query::default()
            )
            .is_err()
        );
    }

    #[test]
    fn path_is_re_encoded() {
        assert_eq!(
            info("GET", "/api/v1/namespaces/%61%20b/pods/system%3Ax").path,
            "/api/v1/namespaces/a%20b/pods/system:x"
        );
    }

    #[test]
    fn executing_requests_require_create() {
        assert_eq!(
            info("GET", "/api/v1/namespaces/a/pods/x/exec").verbs(),
            ["get", "create"]
        );
        assert_eq!(info("GET", "/api/v1/nodes/n/proxy/run").verbs(), ["get", "create"]);
        assert_eq!(info("GET", "/api/v1/proxy/nodes/n").verbs(), ["proxy", "create"]);
        assert_eq!(info("POST", "/api/v1/namespaces/a/pods/x/exec").verbs(), ["create"]);
        assert_eq!(info("GET", "/api/v1/namespaces/a/pods/x/log").verbs(), ["get"]);
    }

    #[test]
    fn only_streaming_endpoints_may_upgrade() {
        for yes in [
            "/api/v1/namespaces/a/pods/x/exec",
            "/api/v1/namespaces/a/pods?watch=1",
            "/api/v1/namespaces/a/pods/x/portforward",
            "/api/v1/namespaces/a/pods/x/log",
        ] {
            assert!(info("GET", yes).may_upgrade(), "{yes}");
        }
        for no in [
            "/api/v1/namespaces/a/pods",
            "/version",
            "/api/v1/namespaces/a/pods/x/status",
            "/apis/x/v1/namespaces/a/pods/x/exec",
        ] {
            assert!(!info("GET", no).may_upgrade(), "{no}");
        }
    }
}
