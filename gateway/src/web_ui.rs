//! The files of the web UI, and the response to a request for one of them. See
//! `docs/design/management-api.md#the-web-ui`.

use crate::deps::WebFiles;
use hanse_apiserver::body::{self, Response};
use hanse_apiserver::errors::unknown_path;
use hanse_apiserver::response;
use hanse_crypto::pki::sha256_hex;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{StatusCode, Uri};
use std::collections::HashMap;

/// Path of the UI's first page. All of its files are below it.
pub(crate) const ROOT: &str = "/ui/";
/// Directory of the files whose names contain a hash of their content.
const ASSETS: &str = "assets/";
/// The document that every page of the UI loads.
const INDEX: &str = "index.html";

/// The Content Security Policy, except for `script-src`.
const POLICY: &str = "default-src 'none'; style-src 'self' 'unsafe-inline'; connect-src 'self'; img-src 'self' data:; \
                      font-src 'self'; frame-ancestors 'none'; base-uri 'none'; form-action 'self'";

const SECURITY_HEADERS: [(&str, &str); 3] = [
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    // With `no-referrer`, browsers would send `Origin: null` on some of the UI's own requests.
    ("referrer-policy", "same-origin"),
];

/// One encoding of a file.
struct Representation {
    content: &'static [u8],
    etag: String,
}

impl Representation {
    fn new(content: &'static [u8]) -> Self {
        let etag = format!("\"{:.32}\"", sha256_hex(content));
        Self { content, etag }
    }
}

struct WebFile {
    media_type: &'static str,
    cache_control: &'static str,
    plain: Representation,
    gzip: Option<Representation>,
}

/// The files of the web UI, by their path below [`ROOT`].
pub(crate) struct WebUi(HashMap<&'static str, WebFile>);

impl WebUi {
    pub(crate) fn new(files: WebFiles) -> Self {
        let mut by_path = HashMap::new();
        for &(path, content) in files.iter().filter(|(path, _)| !path.ends_with(".gz")) {
            let gzip = files.iter().find(|(other, _)| other.strip_suffix(".gz") == Some(path));
            let file = WebFile {
                media_type: media_type(path),
                cache_control: if path.starts_with(ASSETS) {
                    "public, max-age=31536000, immutable"
                } else {
                    "no-cache"
                },
                plain: Representation::new(content),
                gzip: gzip.map(|&(_, compressed)| Representation::new(compressed)),
            };
            by_path.insert(path, file);
        }
        Self(by_path)
    }

    /// Returns the response to a `GET` request for a path below [`ROOT`].
    pub(crate) fn respond(&self, uri: &Uri, request: &HeaderMap) -> Response {
        let mut response = match self.find(uri.path()) {
            Some(file) => file.respond(request),
            None => response::failure(&unknown_path()),
        };

        let headers = response.headers_mut();
        for (name, value) in SECURITY_HEADERS {
            headers.insert(HeaderName::from_static(name), HeaderValue::from_static(value));
        }
        // HTTP/2 has the authority in the URI, and HTTP/1.1 in a header.
        let host = request.get(header::HOST).and_then(|value| value.to_str().ok());
        let authority = uri.authority().map(http::uri::Authority::as_str).or(host);
        headers.insert(header::CONTENT_SECURITY_POLICY, security_policy(authority));
        response
    }

    /// Returns the file at `path`. Any other path is a page of the UI, unless it is among the assets.
    fn find(&self, path: &str) -> Option<&WebFile> {
        let path = path.strip_prefix(ROOT)?;
        let is_file = path.starts_with(ASSETS) || self.0.contains_key(path);
        self.0.get(if is_file { path } else { INDEX })
    }
}

impl WebFile {
    fn respond(&self, request: &HeaderMap) -> Response {
        let gzip = self.gzip.as_ref().filter(|_| accepts_gzip(request));
        let selected = gzip.unwrap_or(&self.plain);

        // RFC 9110, section 13.1.2: the comparison is weak.
        let is_cached = list_items(request, header::IF_NONE_MATCH)
            .any(|tag| tag == "*" || tag.trim_start_matches("W/") == selected.etag);
        let mut response = if is_cached {
            response::with_body(StatusCode::NOT_MODIFIED, self.media_type, body::empty())
        } else {
            response::with_body(StatusCode::OK, self.media_type, body::full(selected.content))
        };

        let headers = response.headers_mut();
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static(self.cache_control));
        headers.insert(header::VARY, HeaderValue::from_static("Accept-Encoding"));
        if let Ok(etag) = HeaderValue::from_str(&selected.etag) {
            headers.insert(header::ETAG, etag);
        }
        if gzip.is_some() && !is_cached {
            headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        }
        response
    }
}

fn media_type(path: &str) -> &'static str {
    match path.rsplit('.').next().unwrap_or_default() {
        "html" => "text/html; charset=utf-8",
        "js" => "text/javascript; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "txt" => "text/plain; charset=utf-8",
        "json" | "map" => "application/json",
        "svg" => "image/svg+xml",
        "png" => "image/png",
        "woff2" => "font/woff2",
        _ => "application/octet-stream",
    }
}

/// Returns the comma-separated items of all headers called `name`.
fn list_items(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let values = headers.get_all(name).into_iter();
    let lists = values.filter_map(|value| value.to_str().ok());
    lists.flat_map(|list| list.split(',')).map(str::trim)
}

/// Returns true if `Accept-Encoding` lists gzip with a weight above zero (RFC 9110, section 12.5.3).
fn accepts_gzip(request: &HeaderMap) -> bool {
    list_items(request, header::ACCEPT_ENCODING).any(|item| {
        let (coding, weight) = item.split_once(';').unwrap_or((item, "q=1"));
        let weight = weight
            .split_once('=')
            .and_then(|(_, number)| number.parse::<f32>().ok());
        coding.trim_end().eq_ignore_ascii_case("gzip") && weight.is_some_and(|weight| weight > 0.0)
    })
}

/// Returns the Content Security Policy for a request to `authority`.
///
/// Proxied responses of tenants have the same origin as the UI, so scripts are limited to the directory of the assets.
/// A policy cannot name a path without its host, and cannot name an IPv6 address. In that case it allows the origin.
fn security_policy(authority: Option<&str>) -> HeaderValue {
    let scripts = match authority.filter(|authority| is_host_source(authority)) {
        Some(authority) => format!("https://{authority}{ROOT}{ASSETS}"),
        None => "'self'".to_owned(),
    };
    HeaderValue::try_from(format!("{POLICY}; script-src {scripts}")).unwrap_or(HeaderValue::from_static(POLICY))
}

/// Returns true if `authority` is a DNS name or an IPv4 address with an optional port, and so has no other meaning in a
/// policy.
fn is_host_source(authority: &str) -> bool {
    let (host, port) = authority.split_once(':').unwrap_or((authority, "443"));
    let is_label = |label: &str| !label.is_empty() && label.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-');
    host.split('.').all(is_label) && !port.is_empty() && port.bytes().all(|b| b.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_are_limited_to_the_assets_of_a_valid_authority() {
        for (authority, scripts) in [
            (Some("hanse.example.com"), "https://hanse.example.com/ui/assets/"),
            (Some("127.0.0.1:8443"), "https://127.0.0.1:8443/ui/assets/"),
            (Some("[::1]:8443"), "'self'"),
            (Some("*.example.com"), "'self'"),
            (Some("a.example 'unsafe-inline'"), "'self'"),
            (Some("a.example; script-src *"), "'self'"),
            (Some("a.example/kubernetes"), "'self'"),
            (Some("user@a.example"), "'self'"),
            (Some("a.example:*"), "'self'"),
            (Some("a.example:"), "'self'"),
            (Some(""), "'self'"),
            (None, "'self'"),
        ] {
            let expected = format!("{POLICY}; script-src {scripts}");
            assert_eq!(security_policy(authority).to_str().unwrap(), expected, "{authority:?}");
        }
    }

    #[test]
    fn gzip_is_accepted_unless_its_weight_is_zero() {
        for (encodings, accepted) in [
            ("gzip, deflate, br, zstd", true),
            ("br, GZIP ; q=0.5", true),
            ("gzip;q=0", false),
            ("gzip;q=0.000, br", false),
            ("gzip;q=high", false),
            ("br", false),
            ("", false),
        ] {
            let headers = HeaderMap::from_iter([(header::ACCEPT_ENCODING, HeaderValue::from_static(encodings))]);
            assert_eq!(accepts_gzip(&headers), accepted, "{encodings}");
        }
    }
}
