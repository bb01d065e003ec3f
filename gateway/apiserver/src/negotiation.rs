//! Content negotiation: the response format from `Accept`, and the request body format from `Content-Type`.

use crate::errors::body_error;
use hanse_api::json::{self, Verbatim};
use hanse_api::status::{ApiResult, Reason, Status};
use http::HeaderMap;
use http::header::{ACCEPT, CONTENT_TYPE};
use serde_json::Value;
use serde_saphyr::budget::BudgetBreach;

/// Maximum number of media ranges to consider.
const MAX_RANGES: usize = 64;
/// Maximum nesting depth of a YAML body. The parser uses up to 26 KiB of stack per level, and a thread has 2 MiB.
const MAX_DEPTH: usize = 64;
/// Start of the message for a body that cannot be decoded.
const UNRECOGNIZED: &str = "the object provided is unrecognized (must be of type Object)";

/// Representation of the objects in a response. All are JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResponseFormat {
    /// The objects themselves.
    Objects,
    /// `meta.k8s.io/v1` Table (the version is echoed).
    Table(&'static str),
    /// `PartialObjectMetadata` or its list.
    Metadata(&'static str),
    /// `apidiscovery.k8s.io/v2`, for `/api` and `/apis` only.
    Discovery,
}

/// Returns the first supported format in the `Accept` header. Aggregated discovery is considered only if `discovery` is
/// true.
pub(crate) fn response_format(headers: &HeaderMap, discovery: bool) -> ApiResult<ResponseFormat> {
    let values: Vec<&str> = headers.get_all(ACCEPT).iter().filter_map(|v| v.to_str().ok()).collect();
    let mut ranges = values
        .iter()
        .flat_map(|v| v.split(','))
        .map(str::trim)
        .filter(|r| !r.is_empty())
        .take(MAX_RANGES)
        .peekable();
    if ranges.peek().is_none() {
        return Ok(ResponseFormat::Objects);
    }
    ranges.find_map(|r| parse_range(r, discovery)).ok_or_else(|| {
        Box::new(Status::new(
            Reason::NotAcceptable,
            "only the following media types are accepted: application/json, application/json;as=Table;v=v1;g=meta.k8s.io, \
             application/json;as=PartialObjectMetadata;v=v1;g=meta.k8s.io",
        ))
    })
}

fn parse_range(range: &str, discovery: bool) -> Option<ResponseFormat> {
    let mut parts = range.split(';').map(str::trim);
    let media = parts.next()?;
    if !matches!(
        media.to_ascii_lowercase().as_str(),
        "application/json" | "application/*" | "*/*"
    ) {
        return None;
    }

    let mut kind = "";
    let mut group = "";
    let mut version = "";
    for part in parts {
        match part.split_once('=') {
            Some(("as", v)) => kind = v,
            Some(("g", v)) => group = v,
            Some(("v", v)) => version = v,
            // `q=0` excludes the media type.
            Some(("q", v)) if v.trim_matches(['0', '.']).is_empty() => return None,
            _ => {}
        }
    }

    let meta_version = match version {
        "v1" => "v1",
        "v1beta1" => "v1beta1",
        _ => "",
    };
    match (kind, group) {
        ("", _) => Some(ResponseFormat::Objects),
        ("Table", "meta.k8s.io") if !meta_version.is_empty() => Some(ResponseFormat::Table(meta_version)),
        ("PartialObjectMetadata" | "PartialObjectMetadataList", "meta.k8s.io") if !meta_version.is_empty() => {
            Some(ResponseFormat::Metadata(meta_version))
        }
        ("APIGroupDiscoveryList", "apidiscovery.k8s.io") if discovery && version == "v2" => {
            Some(ResponseFormat::Discovery)
        }
        _ => None,
    }
}

/// Returns the body's media type in lower case, without parameters. Defaults to JSON.
pub fn content_type(headers: &HeaderMap) -> String {
    let text = headers
        .get(CONTENT_TYPE)
        .and_then(|v| v.to_str().ok())
        .unwrap_or_default();
    let media = text.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    if media.is_empty() {
        "application/json".into()
    } else {
        media
    }
}

/// Decodes an object from a request body.
///
/// # Errors
///
/// Returns an error if the media type is unsupported or the body is malformed.
pub fn decode(headers: &HeaderMap, body: &[u8]) -> ApiResult<Value> {
    match content_type(headers).as_str() {
        media @ ("application/json" | "application/yaml") => decode_as(media, body),
        other => Err(unsupported(other, "application/json, application/yaml")),
    }
}

/// Decodes an object as JSON or, for any other media type, as YAML.
pub(crate) fn decode_as(media: &str, body: &[u8]) -> ApiResult<Value> {
    let value = match media {
        "application/json" => json::parse(body).map_err(|error| body_error(UNRECOGNIZED, error))?,
        _ => decode_yaml(body)?,
    };
    if !value.is_object() {
        return Err(unrecognized("it is not an object".into()));
    }
    Ok(value)
}

fn decode_yaml(body: &[u8]) -> ApiResult<Value> {
    let text = std::str::from_utf8(body).map_err(|error| unrecognized(error.to_string()))?;
    hanse_api::yaml::check_merges(text).map_err(|error| unrecognized(error.0))?;

    let options = serde_saphyr::options! { budget: serde_saphyr::budget! { max_depth: MAX_DEPTH } };
    let Verbatim(value) = serde_saphyr::from_str_with_options(text, options).map_err(yaml_error)?;
    json::check_shape(&value, MAX_DEPTH).map_err(|error| body_error(UNRECOGNIZED, error))?;
    Ok(value)
}

/// Converts an error of the YAML parser: 422 if the body is nested too deeply, and otherwise 400.
fn yaml_error(error: serde_saphyr::Error) -> Box<Status> {
    match error.without_snippet() {
        serde_saphyr::Error::Budget {
            breach: BudgetBreach::Depth { .. },
            ..
        } => {
            let message = format!("the body of the request is invalid: nested deeper than {MAX_DEPTH} levels");
            Box::new(Status::new(Reason::Invalid, message))
        }
        _ => unrecognized(error.to_string()),
    }
}

fn unrecognized(reason: String) -> Box<Status> {
    Box::new(Status::new(Reason::BadRequest, format!("{UNRECOGNIZED}: {reason}")))
}

/// Returns the 415 error, which lists the supported media types.
pub(crate) fn unsupported(media: &str, supported: &str) -> Box<Status> {
    let message = format!(
        "the body of the request was in an unknown format ({media}) - accepted media types include: {supported}"
    );
    Box::new(Status::new(Reason::UnsupportedMediaType, message))
}

/// Reason why a body is left out of an audit event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Omitted(pub String);

/// Decodes a request body for the audit log, or returns the reason why it cannot be recorded.
///
/// # Errors
///
/// Returns the reason if the body is too large, or neither valid JSON nor valid YAML.
pub fn decode_for_audit(headers: &HeaderMap, body: &[u8], max_bytes: usize) -> Result<Value, Omitted> {
    let media = content_type(headers);
    if body.len() > max_bytes {
        return Err(Omitted(format!("more than {max_bytes} bytes")));
    }
    if media.contains("json") {
        return json::parse(body).map_err(|_| Omitted("invalid JSON".to_owned()));
    }
    if media.contains("yaml") {
        return decode_as("invalid YAML", body).map_err(|_| Omitted("it is no YAML".to_owned()));
    }
    Err(Omitted("neither JSON nor YAML".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accept(text: &str) -> HeaderMap {
        let mut map = HeaderMap::new();
        map.insert(ACCEPT, text.parse().unwrap());
        map
    }

    #[test]
    fn accept_header_selects_the_format() {
        let table = [
            ("application/json", ResponseFormat::Objects),
            ("*/*", ResponseFormat::Objects),
            (
                "application/vnd.kubernetes.protobuf,application/json",
                ResponseFormat::Objects,
            ),
            (
                "application/json;as=Table;v=v1;g=meta.k8s.io,application/json;as=Table;v=v1beta1;g=meta.k8s.io,application/json",
                ResponseFormat::Table("v1"),
            ),
            (
                "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json",
                ResponseFormat::Metadata("v1"),
            ),
            (
                "application/json;as=Unknown;v=v1;g=x,application/json",
                ResponseFormat::Objects,
            ),
            ("application/json;stream=watch", ResponseFormat::Objects),
            (
                "application/vnd.kubernetes.protobuf;as=Table;v=v1;g=meta.k8s.io, application/json;q=0.5",
                ResponseFormat::Objects,
            ),
        ];
        for (text, want) in table {
            assert_eq!(response_format(&accept(text), false).unwrap(), want, "{text}");
        }
        assert_eq!(
            response_format(&HeaderMap::new(), false).unwrap(),
            ResponseFormat::Objects
        );
        for bad in [
            "application/vnd.kubernetes.protobuf",
            "text/html",
            "application/json;q=0",
        ] {
            assert_eq!(response_format(&accept(bad), false).unwrap_err().code, 406, "{bad}");
        }
        let discovery = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json";
        assert_eq!(
            response_format(&accept(discovery), true).unwrap(),
            ResponseFormat::Discovery
        );
        assert_eq!(
            response_format(&accept(discovery), false).unwrap(),
            ResponseFormat::Objects
        );
    }

    #[test]
    fn bodies_are_decoded_by_media_type_within_limits() {
        let with = |media: &str, body: &str| {
            let mut map = HeaderMap::new();
            map.insert(CONTENT_TYPE, media.parse().unwrap());
            decode(&map, body.as_bytes())
        };
        assert_eq!(with("application/json; charset=utf-8", "{\"a\":1}").unwrap()["a"], 1);
        assert_eq!(with("application/yaml", "a:\n  b: [1, x]\n").unwrap()["a"]["b"][1], "x");
        assert_eq!(with("application/json", "{").unwrap_err().code, 400);
        assert_eq!(with("application/json", "[]").unwrap_err().code, 400);
        assert_eq!(with("application/yaml", "a: [").unwrap_err().code, 400);
        let deep = |n: usize| format!("{}{}", "{a: ".repeat(n), "}".repeat(n));
        assert!(with("application/yaml", &deep(50)).is_ok());
        let json = "{\"a\":".repeat(100_000);
        let nested = deep(100_000);
        assert!(with("application/yaml", &nested).is_err());
        assert_eq!(with("application/yaml", &deep(120)).unwrap_err().code, 422);
        assert_eq!(with("application/json", &json).unwrap_err().code, 422);
        let laughs = "a: &a [x,x,x,x,x,x,x,x,x]\nb: &b [*a,*a,*a,*a,*a,*a,*a,*a,*a]\nc: &c [*b,*b,*b,*b,*b,*b,*b,*b,*b]\n\
                      d: &d [*c,*c,*c,*c,*c,*c,*c,*c,*c]\ne: &e [*d,*d,*d,*d,*d,*d,*d,*d,*d]\nf: [*e,*e,*e,*e,*e,*e,*e,*e,*e]\n";
        assert_eq!(with("application/yaml", laughs).unwrap_err().code, 400);
        assert_eq!(
            with("application/vnd.kubernetes.protobuf", "k8s").unwrap_err().code,
            415
        );
        assert_eq!(decode(&HeaderMap::new(), b"{}").unwrap(), serde_json::json!({}));
    }
}
